"""What a node does only for the sake of earlier releases.

Their clients recover a database themselves: they inspect its copies, export the best one, and load
it. And their nodes could delete the copies of a majority, which leaves a database to revive.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import Final, TypeAlias

from quorate.errors import QuorateError
from quorate.hosting.groups.group_set import GroupSet
from quorate.hosting.groups.hosted_group import HostedGroup
from quorate.hosting.groups.messages import AskCopy
from quorate.hosting.groups.recovery.online import ELECTION_SECONDS, BetterCopyError, OnlineRecovery
from quorate.hosting.groups.recovery.survey import state_of
from quorate.hosting.host import Host
from quorate.hosting.service import Caller
from quorate.kv.requests import Failed, RecoverGroup
from quorate.runtime.monitoring.throttled_log import ThrottledLog
from quorate.sql.requests import CopyInspected, ExportCopy, InspectCopy
from quorate.sql.server.copies.group_replica import DatabaseReplica
from quorate.sql.server.copies.recovery import write_whole
from quorate.sql.server.reading.pins import Pins
from quorate.sql.server.reading.readers import CLOSED
from quorate.sql.server.reading.streams import read_file

Copy: TypeAlias = HostedGroup[DatabaseReplica]
POLL_SECONDS: Final = 3.0

logger = logging.getLogger("quorate.groups")


def inspect_copy(request: InspectCopy, copy: Copy | None, host: Host, caller: Caller) -> None:
    """Say how far a copy is, and whether it reaches a majority in time."""

    async def answer() -> None:
        state = await state_of(copy, AskCopy(0, 0, request.seconds))
        found = CopyInspected(request.id, host.address_of(host.node_id))
        if copy is not None and state.is_usable:
            found = CopyInspected(
                request.id,
                found.address,
                copy.place.group,
                state.has_majority,
                state.term,
                state.index,
                copy.replica.last_write_ms,
                not state.is_intact,
            )
        caller.reply(found)

    host.scope.spawn(answer(), "inspect-copy")


def export_copy(
    request: ExportCopy, copy: Copy | None, host: Host, pins: Pins, caller: Caller
) -> None:
    """Send a copy with all entries of its log. The lost majority may have committed them."""
    if copy is None or not copy.serves or copy.place.group != request.group:
        caller.reply(Failed(request.id, CLOSED))
        return
    write = partial(write_whole, copy.replica.path, copy.replica.unapplied(), host)
    stream = pins.send(request.database, partial(read_file, write, plain=False), caller.client)
    stream.read(request.id, request.seconds, caller.reply)


async def revive_abandoned(
    groups: GroupSet[DatabaseReplica], recovery: OnlineRecovery[DatabaseReplica]
) -> None:
    """Recover each abandoned database whose last leader is this node, until this is cancelled.

    When the followers could not apply an entry, earlier releases gave up their copies, though the
    group could not commit that any more. The last leader has every write, and nobody to elect it.
    """
    failures = ThrottledLog(logger)
    while True:
        await asyncio.sleep(POLL_SECONDS)
        for name in groups.abandoned():
            try:
                await recovery.recover(RecoverGroup(0, name, force=True, seconds=ELECTION_SECONDS))
            except (QuorateError, BetterCopyError) as error:
                failures.error(f"the database {name!r} can't be recovered yet: {error}")
