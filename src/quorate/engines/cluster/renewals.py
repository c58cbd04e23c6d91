"""Keeps the renewals of leases from waiting behind a client's own data.

A renewal that is late is sent again, on a second connection that carries nothing else. Most clients
never need it. A distant one opens it with its first lease, and sends each renewal on both, since
connecting would take too long once its link is full. To renew a lease twice does no harm.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from quorate.engines.cluster.leader_link import LeaderLink, Pending
from quorate.engines.cluster.progress import FAR_SECONDS

LATE_SECONDS: Final = 0.25


class Renewals:
    """The second connection beside `link`."""

    def __init__(self, link: LeaderLink) -> None:
        self._link = link
        self._second: LeaderLink | None = None

    def prepare(self) -> None:
        """Open the second connection now, if the leader is distant."""
        if self._second is None and self._link.round_trip > FAR_SECONDS:
            self._second = self._link.twin()
            self._second.connect()

    @contextmanager
    def hurrying(self, renewal: Pending) -> Iterator[None]:
        """Send a copy of a renewal if the body, which waits for its answer, takes too long."""
        loop, link = asyncio.get_running_loop(), self._link
        # Only the first connection reports failures: the second may be one too many for the node.
        copy = Pending(renewal.payload, renewal.succeed, lambda *_: None, renewal.deadline)

        timer: asyncio.TimerHandle

        def send_copy() -> None:
            nonlocal timer
            if link.connected:
                self._second = self._second or link.twin()
                self._second.submit(copy)
            else:
                timer = loop.call_later(LATE_SECONDS, send_copy)

        timer = loop.call_later(0 if link.round_trip > FAR_SECONDS else LATE_SECONDS, send_copy)
        try:
            yield
        finally:
            timer.cancel()
            if self._second is not None:
                self._second.forget(copy.id)

    async def close(self) -> None:
        """Close the second connection. The owner closes `link` first."""
        if self._second is not None:
            await self._second.close()
