"""Timeouts that expire when a test says so.

A short timeout may expire too early on a busy machine. Give `LONG` instead, use the fixture
`deadlines`, and call `expire` once the code has reached the point at which it should time out.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import pytest
import uvloop

LONG: Final = 3_333
"""Seconds. The product has no timer of about this length."""

_expiries: deque[Callable[[], object]] = deque()


def expire() -> None:
    """Let all pending timers of `LONG` seconds expire now. Any thread may call this."""
    while _expiries:
        _expiries.popleft()()


@contextmanager
def recording_timers() -> Iterator[None]:
    """Remember the timers of `LONG` seconds that event loops set meanwhile."""
    call_at, call_later = asyncio.BaseEventLoop.call_at, uvloop.Loop.call_later

    def at(loop, when, *call, **options):
        return _recorded(loop, when - loop.time(), call_at(loop, when, *call, **options), *call)

    def later(loop, seconds, *call, **options):
        return _recorded(loop, seconds, call_later(loop, seconds, *call, **options), *call)

    with pytest.MonkeyPatch.context() as patch:
        # In asyncio `call_later` calls `call_at`, and in uvloop it is the other way round.
        patch.setattr(asyncio.BaseEventLoop, "call_at", at)
        patch.setattr(uvloop.Loop, "call_later", later)
        yield
    _expiries.clear()


def _recorded(
    loop: asyncio.AbstractEventLoop,
    seconds: float,
    timer: asyncio.TimerHandle,
    callback: Callable[..., object],
    *arguments: Any,
) -> asyncio.TimerHandle:
    def fire() -> None:
        if not timer.cancelled():
            timer.cancel()
            callback(*arguments)

    if abs(seconds - LONG) < 100:  # a client of gRPC rounds its timeout
        _expiries.append(partial(loop.call_soon_threadsafe, fire))
    return timer
