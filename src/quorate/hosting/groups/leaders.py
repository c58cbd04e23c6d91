"""Spreads the leaders of groups over the nodes again, after failovers have gathered them.

Each group has a preferred leader, which follows from its number. That node asks for the lead, since
only it knows whether it is fit. So a node that has given the lead up for a full disk does not get
it back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from quorate.hosting.groups.group_set import GroupSet
from quorate.hosting.groups.messages import WantsLead
from quorate.hosting.host import Host
from quorate.hosting.status import ServiceStatus
from quorate.kv.versions import HOSTING, RECOVERY_VERSION
from quorate.runtime.concurrency.backoff import backoff

CHECK_SECONDS: Final = 15.0
"""A node asks for a lead if it was fit for it at two checks in a row."""
PAUSE_SECONDS_MAX: Final = 600.0
"""The pause before it asks for the same lead again doubles up to this."""
ASK_SECONDS: Final = 0.02
"""The pause between two groups, so that their elections don't come all at once."""


class LeaderSpreading:
    """This node's part in it, for one kind. `status` returns the state of its copies."""

    def __init__(
        self, host: Host, groups: GroupSet[Any], status: Callable[[], ServiceStatus]
    ) -> None:
        self._host = host
        self._groups = groups
        self._status = status
        self._asked: dict[int, tuple[float, float]] = {}
        """By group, when this node may ask again, and the pause before that."""

    async def run(self) -> None:
        """Ask for the leads that are this node's, until this is cancelled."""
        before: set[int] = set()
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            now = asyncio.get_running_loop().time()
            self._asked = {g: e for g, e in self._asked.items() if now < e[0] + PAUSE_SECONDS_MAX}
            wanted = self._wanted()
            for group in sorted(wanted & before):
                if self._ask(group, now):
                    await asyncio.sleep(ASK_SECONDS)
            before = wanted

    def _wanted(self) -> set[int]:
        """Return the groups that another node leads, although this one should and could."""
        node, groups = self._host.node_id, self._groups
        found = {
            name: place.group
            for name, place in groups.places.items()
            if place.preferred_leader == node
            and (copy := groups.copy_of(name)) is not None
            and copy.leader not in (0, node)
        }
        if not found or self._host.journal.is_short:
            return set()
        status = self._status()
        return {g for name, g in found.items() if not (status.fault(name) or name in status.full)}

    def _ask(self, group: int, now: float) -> bool:
        host, copy = self._host, self._groups.hosted.get(group)
        allowed_at, pause = self._asked.get(group, (now, CHECK_SECONDS))
        if now < allowed_at or copy is None or copy.leader in (0, host.node_id):
            return False
        if (host.peers.version(copy.leader, HOSTING) or 0) < RECOVERY_VERSION:
            return False
        pause = backoff(pause, PAUSE_SECONDS_MAX, 1)
        self._asked[group] = now + pause, pause
        host.post(copy.leader, WantsLead(group))
        return True
