"""Ends work that would otherwise run until it is cancelled, which a thread can't do."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

CHECK_SECONDS: Final = 0.25


@asynccontextmanager
async def stopping_after(
    seconds: float | None, is_moving: Callable[[], bool] | None = None
) -> AsyncIterator[None]:
    """Cancel the body of an `async with` after some time, and go on without an error.

    While `is_moving` returns True then, the body gets more time: what it waits for is arriving.
    """
    loop, limit = asyncio.get_running_loop(), asyncio.timeout(None if is_moving else seconds)
    timer: asyncio.TimerHandle | None = None

    def check(has_moved: Callable[[], bool]) -> None:
        nonlocal timer
        if has_moved():
            timer = loop.call_later(CHECK_SECONDS, check, has_moved)
        else:
            limit.reschedule(loop.time())

    try:
        async with limit:
            if is_moving is not None and seconds is not None:
                timer = loop.call_later(seconds, check, is_moving)
            yield
    except TimeoutError:
        if not limit.expired():  # the body's own error
            raise
    finally:
        if timer is not None:
            timer.cancel()
