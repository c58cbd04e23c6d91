"""Decides when a member can leave without taking one of too few copies of a file with it.

Clients publish files while a member is removed. So the leader first puts a fence into the store:
from then on, no client counts the member's copies. Only then does it look at the files for the last
time. A fence of a member that has stayed is lifted, also by a later leader.
"""

from __future__ import annotations

import asyncio
from typing import Final

from quorate.files.entries import left_key
from quorate.files.server.garbage import Garbage
from quorate.files.server.repair import Cluster, Repair
from quorate.kv.machine import KeyValueMachine
from quorate.runtime.tasks import TaskScope
from quorate.store.types import Delete, Put

LOOK_SECONDS: Final = 1.0
"""How often a node looks for fences to lift, and how long nobody must have asked for them."""
WAIT: Final = "the copies of new files are being counted: try again in a moment"


class Departures:
    """The removals of members, as the store's leader sees them. Call `begin` and `close`."""

    def __init__(
        self,
        cluster: Cluster,
        machine: KeyValueMachine,
        garbage: Garbage,
        repair: Repair,
        scope: TaskScope,
    ) -> None:
        self._cluster = cluster
        self._machine = machine
        self._garbage = garbage
        self._repair = repair
        self._scope = scope
        self._fences: dict[int, asyncio.Task[bool]] = {}
        """The commits of this node's fences. An older fence may be about to be lifted."""
        self._asked: set[int] = set()
        """The members that were asked about since the last look."""
        self._task: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Start to look for fences of members that have stayed."""
        self._task = asyncio.get_running_loop().create_task(self._lift(), name="files-fences")

    def close(self) -> None:
        """Stop."""
        if self._task is not None:
            self._task.cancel()

    def why_stay(self, node: int) -> str:
        """Return why a member can't be removed now, or "". Ask again soon: this takes steps."""
        self._asked.add(node)
        if not self._garbage.catch_up():
            return WAIT
        if why := self._repair.why_stay(node):
            return why
        members = self._cluster.members()
        if node not in members or len(members) == 1:
            return ""  # the removal itself will say what is wrong with it
        fence = self._fences.get(node)
        if fence is not None and not fence.done():
            return WAIT
        if fence is not None and fence.result() and self._is_fenced(node):
            return ""
        put = self._cluster.commit([Put(left_key(node), b"")])
        self._fences[node] = self._scope.spawn(put, "files-fence")
        return WAIT

    def _is_fenced(self, node: int) -> bool:
        return left_key(node) in self._machine.history.live

    async def _lift(self) -> None:
        while True:
            await asyncio.sleep(LOOK_SECONDS)
            asked, self._asked = self._asked, set()
            self._fences = {node: put for node, put in self._fences.items() if node in asked}
            stayed = [node for node in self._cluster.members() if node not in asked]
            if keys := [left_key(node) for node in stayed if self._is_fenced(node)]:
                await self._cluster.commit([Delete(key) for key in keys])
