"""Watches the prepared transactions of the databases that a node leads: each stops all writes.

Those of dead processes are ended by their records in the store. The others are named in the health
and the log.
"""

from __future__ import annotations

import asyncio
import logging
import re
from dataclasses import dataclass
from typing import Final

import msgspec

from quorate.errors import QuorateError
from quorate.hosting.groups.group_set import GroupSet
from quorate.hosting.host import Host
from quorate.sql.server.copies.group_replica import DatabaseReplica

POLL_SECONDS: Final = 1.0
REPORT_POLLS: Final = 5
"""After so many polls, a transaction that stays prepared is reported."""
AT_ONCE: Final = 32
BRANCH: Final = re.compile(r"q-[0-9a-f]{12}-[0-9a-f]+-[0-9a-f]+")

logger: logging.Logger = logging.getLogger("quorate.node")


@dataclass
class _Waiting:
    """A transaction that was prepared at each poll since its first."""

    polls: int = 0
    is_busy: bool = False


class PreparedTransactions:
    """The watch of one node."""

    def __init__(self, host: Host, groups: GroupSet[DatabaseReplica]) -> None:
        self.blocked: dict[str, str] = {}
        """Why the writes to a database wait for long, by its name."""
        self._host = host
        self._groups = groups
        self._waiting: dict[tuple[str, str], _Waiting] = {}
        self._turns = asyncio.Semaphore(AT_ONCE)

    async def run(self) -> None:
        """Poll until this is cancelled."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            found = self._prepared().items()
            for database, _ in self._waiting.keys() - found:
                self.blocked.pop(database, None)
            self._waiting = {each: self._waiting.get(each) or _Waiting() for each in found}
            for (database, name), waiting in self._waiting.items():
                waiting.polls += 1
                # Nearly all end within milliseconds, and are never seen twice.
                if waiting.polls > 1 and not waiting.is_busy:
                    waiting.is_busy = True
                    self._host.scope.spawn(self._resolve(database, name, waiting), "prepared")

    def _prepared(self) -> dict[str, str]:
        """Return the name of the prepared transaction of each database that this node leads."""
        found = {}
        for name in self._groups.places:
            copy = self._groups.copy_of(name)
            if copy is not None and copy.leader == self._host.node_id:
                waiting = copy.replica.prepared  # a request would wake the group
                if waiting is not None:
                    found[name] = waiting
        return found

    async def _resolve(self, database: str, name: str, waiting: _Waiting) -> None:
        try:
            async with self._turns:
                reason = await self._end(database, name) if BRANCH.fullmatch(name) else None
        except (QuorateError, ValueError, msgspec.DecodeError) as error:  # or a damaged record
            reason = f"the node can't end it yet: {error}"
        finally:
            waiting.is_busy = False
        if reason is None:
            reason = (
                "this cluster's store does not have its decision: let its coordinator finish it, "
                "or find the decision and call commit_prepared or rollback_prepared of "
                f"client.database({database!r}) with that name"
            )
        is_current = self._waiting.get((database, name)) is waiting
        if reason and is_current and waiting.polls >= REPORT_POLLS:
            text = f"writes are waiting for the prepared transaction {name!r:.200}; {reason}"
            if database not in self.blocked:
                logger.warning("the database %r is blocked: %s", database, text)
            self.blocked[database] = text

    async def _end(self, database: str, name: str) -> str | None:
        """Call `Orphans.end` as root. Few nodes ever need that code."""
        from quorate.sql.client.standalone import connected
        from quorate.sql.server.prepared.orphans import Orphans

        host = self._host
        members = [each.address for each in host.store.configuration.members]
        async with connected(members, host.settings.tls, host.root_login(), host.ports) as client:
            return await Orphans(*client).end(database, name, host.time.stamp_ms)
