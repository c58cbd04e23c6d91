"""When a node reads all that it has stored, and how slowly.

Damage that nobody reads stays unnoticed until the other copies have some, too. So each kind of
data is scrubbed soon after a start, since power cuts and repairs are when disks go wrong, and then
once a day.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from quorate.runtime.ports import Clock

START_SECONDS: Final = 20.0
"""How long a node that has started leaves its disks to others."""
INTERVAL_SECONDS: Final = 24 * 3600.0
PAUSE: Final = 4
"""After each piece, a scrub rests for this many times as long as the piece took."""


async def paced[Result](piece: Awaitable[Result]) -> Result:
    """Await one piece of a scrub, which reads about a megabyte, and then rest."""
    now = asyncio.get_running_loop().time
    begun = now()
    result = await piece
    await asyncio.sleep((now() - begun) * PAUSE)
    return result


class ScrubSchedule:
    """Runs the scrubs of one kind of data."""

    def __init__(self, scrub: Callable[[], Awaitable[None]], clock: Clock) -> None:
        self.finished_ms = 0
        """When the last scrub ended, in Unix ms; 0: none has since the start."""
        self._scrub = scrub
        self._clock = clock
        self._turn = asyncio.Lock()

    async def run(self) -> None:
        """Scrub whenever it is due."""
        await asyncio.sleep(START_SECONDS)
        while True:
            await self.scrub()
            await asyncio.sleep(INTERVAL_SECONDS)

    async def scrub(self) -> None:
        """Scrub now, or after the scrub that runs."""
        async with self._turn:
            await self._scrub()
        self.finished_ms = self._clock.wall() // 1_000_000
