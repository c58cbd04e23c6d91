"""Keeps the writes of one client to one key in the order of their calls.

Requests that are on their way together use different connections, and the server makes them in any
order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from quorate.engines.maps.calls import Call
from quorate.runtime.concurrency.tasks import ended


class KeyOrder:
    """A queue for each key that is being written. `new_call` begins a call."""

    def __init__(self, new_call: Callable[[], Call]) -> None:
        self._new_call = new_call
        self._loop = asyncio.get_running_loop()
        self._last: dict[tuple[bytes, bytes], asyncio.Future[float]] = {}
        """The end of each key's newest write. Its result is when its queue last got an answer."""
        self._running: dict[asyncio.Future[Any], None] = {}

    async def run[Result](
        self, name: bytes, keys: Iterable[bytes], write: Callable[[], Awaitable[Result]]
    ) -> Result:
        """Write some keys after their earlier writes. Raises Unavailable if these get no answers.

        A write that has begun keeps its turn until it ends, also if the caller is cancelled: no
        server could be told to forget it.
        """
        places = [(name, key) for key in keys]
        before = list(dict.fromkeys(self._last[place] for place in places if place in self._last))
        mine: asyncio.Future[float] = self._loop.create_future()
        self._last.update(dict.fromkeys(places, mine))

        def end(last: asyncio.Future[Any]) -> None:
            has_failed = last.cancelled() or last.exception() is not None
            is_answered = last in self._running and not has_failed
            self._running.pop(last, None)
            answered_at = self._loop.time() if is_answered else float("-inf")
            mine.set_result(max([answered_at, *(each.result() for each in before)]))
            for place in places:
                if self._last.get(place) is mine:
                    del self._last[place]

        try:
            if before:
                await self._wait_for(before)
        except BaseException:
            # Those behind this call must still wait for those in front of it.
            asyncio.gather(*before).add_done_callback(end)
            raise
        running = asyncio.ensure_future(write())
        self._running[running] = None
        running.add_done_callback(end)
        await ended(running)
        return running.result()

    async def _wait_for(self, before: list[asyncio.Future[float]]) -> None:
        call = self._new_call()
        for each in before:
            await ended(each)
        # A long queue is no failure, but its timeouts must not add up.
        call.until = max(call.until, *(each.result() + call.timeout for each in before))
        call.left()

    async def close(self) -> None:
        """Wait for the writes that go on. Call it after closing their connections."""
        for running in list(self._running):
            await ended(running)
