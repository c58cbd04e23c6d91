"""Stops a node whose disk hangs, so that the others take over what it leads.

Such a node still sends heartbeats and accepts clients, but can finish no write. That is worse than
a dead node. It stays up if the others can't go on without it: then the disk may still come back.
"""

from __future__ import annotations

import asyncio
from typing import Final

from quorate.errors import StorageFailed
from quorate.hosting.host import Host
from quorate.hosting.log_care import POLL_SECONDS
from quorate.node.monitoring.survey import Survey
from quorate.protocol.quorum import quorum_size
from quorate.store.health import DISK_FULL

STOP_AFTER_SECONDS: Final = 15


async def stop_if_disk_hangs(host: Host, survey: Survey) -> None:
    """Watch the node's logs for as long as it runs."""
    grace_seconds = 0.0
    while True:
        await asyncio.sleep(POLL_SECONDS)
        if not host.hanging_logs:
            grace_seconds = 0
        elif not await _is_spare(host, survey):
            # Shared storage comes back to one node after another, and the last one must not exit.
            grace_seconds = STOP_AFTER_SECONDS
        elif grace_seconds > 0:
            grace_seconds -= POLL_SECONDS
        elif _has_hung_too_long(host):
            host.fail(
                StorageFailed(
                    f"the disk of {host.directory} has not finished a write for "
                    f"{STOP_AFTER_SECONDS} seconds; the other nodes continue without this one"
                )
            )
            return


def _has_hung_too_long(host: Host) -> bool:
    return max(host.hanging_logs.values(), default=0) >= STOP_AFTER_SECONDS


async def _is_spare(host: Host, survey: Survey) -> bool:
    """Return whether a majority of the voters is up, and has disks that answer."""
    reports = await survey.run()
    voters = host.store.configuration.voters
    disks = [reports[node].disks for node in voters if node in reports and node != host.node_id]
    working = sum(not each or each[0].fault in ("", DISK_FULL) for each in disks)
    return working >= quorum_size(len(voters))
