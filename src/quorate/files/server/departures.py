"""Fences a member that is about to leave, so that no new file relies on its copies.

Clients publish files while a member is removed. So the leader first puts a fence into the store:
from then on, no client counts the member's copies. Only replica sets that were counted after that
allow the removal. A fence of a member that has stayed is lifted, also by a later leader.
"""

from __future__ import annotations

import asyncio
from typing import Final

from quorate.files.entries import left_key
from quorate.files.server.repair import Cluster
from quorate.hosting.store_view import StoreState
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.types import Delete, Put

POLL_SECONDS: Final = 1.0
"""How often a node checks for fences to lift, and how long nobody must have asked for them."""
WAIT: Final = "the copies of new files are being counted: try again in a moment"


class Departures:
    """The removals of members, as the store's leader sees them."""

    def __init__(self, cluster: Cluster, machine: StoreState, scope: TaskScope) -> None:
        self._cluster = cluster
        self._machine = machine
        self._scope = scope
        self._fences: dict[int, asyncio.Task[bool]] = {}
        """The commits of this node's fences. An older fence may be about to be lifted."""
        self._asked: set[int] = set()
        """The members that were asked about since the last poll."""

    def removal_blocker(self, node: int, counted: int) -> str:
        """Return why a member can't be removed now, or "". Ask again soon: this takes steps.

        `counted` is the revision of the replica sets that allow the removal.
        """
        self._asked.add(node)
        members = self._cluster.members()
        if node not in members or len(members) == 1:
            return ""  # the removal itself will say what is wrong with it
        put = self._fences.get(node)
        if put is not None and not put.done():
            return WAIT
        fence = self._machine.history.live.get(left_key(node))
        if put is not None and put.result() and fence is not None:
            return "" if fence.mod_revision <= counted else WAIT
        commit = self._cluster.commit([Put(left_key(node), b"")])
        self._fences[node] = self._scope.spawn(commit, "files-fence")
        return WAIT

    async def run(self) -> None:
        """Lift the fences of members that have stayed."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            asked, self._asked = self._asked, set()
            self._fences = {node: put for node, put in self._fences.items() if node in asked}
            stayed = [left_key(node) for node in self._cluster.members() if node not in asked]
            if keys := [key for key in stayed if key in self._machine.history.live]:
                await self._cluster.commit([Delete(key) for key in keys])
