"""The timeout of a transaction's body, or of a block that has joined it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from quorate.runtime.concurrency.tasks import current_owner


class TimeLimit:
    """Cancels the body's task at the deadline, and calls `on_expiry`.

    The blocking client's body is a thread, which can't be cancelled: `on_expiry` has to end what it
    waits for.
    """

    def __init__(self, seconds: float, on_expiry: Callable[[float], None]) -> None:
        self._seconds = seconds
        self._on_expiry = on_expiry
        self._timer = asyncio.get_running_loop().call_later(seconds, on_expiry, seconds)
        self._deadline = asyncio.get_running_loop().time() + seconds
        is_task = isinstance(current_owner(), asyncio.Task)
        self._cancelling = asyncio.timeout_at(self._deadline) if is_task else None

    @property
    def seconds_left(self) -> float:
        """The time until the deadline, also after `stop`. It is negative once that has passed."""
        return self._deadline - asyncio.get_running_loop().time()

    async def start(self) -> None:
        """Let the limit apply to the current task. This never waits."""
        if self._cancelling is not None:
            await self._cancelling.__aenter__()

    async def stop(self, error: BaseException | None) -> bool:
        """End the limit. Return whether `error` is its own cancellation. This never waits."""
        self._timer.cancel()
        is_own = False
        if self._cancelling is not None:
            try:
                await self._cancelling.__aexit__(
                    None if error is None else type(error), error, None
                )
            except TimeoutError:
                is_own = True
        # A body that blocks the event loop keeps the timer from running.
        if is_own or asyncio.get_running_loop().time() >= self._deadline:
            self._on_expiry(self._seconds)
        return is_own
