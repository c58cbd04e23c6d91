"""The event loops that Quorate starts by itself: those of commands, nodes and blocking clients."""

from __future__ import annotations

import asyncio
import selectors
import sys
import threading
import time
from collections.abc import Coroutine
from typing import Any, Final

from quorate.platforms.signals import CHECK_SECONDS

SELECT_MAX: Final = 512
"""How many sockets one `select` takes on Windows (FD_SETSIZE in CPython's selectmodule.c)."""
ROUND_SECONDS: Final = 0.001
"""The pause between two looks at more sockets than that."""


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a loop that can watch descriptors: uvloop's, which does not exist for Windows."""
    try:
        import uvloop
    except ImportError:
        return asyncio.SelectorEventLoop(_WindowsSelector() if sys.platform == "win32" else None)
    loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
    return loop


def run[Result](main: Coroutine[Any, Any, Result]) -> Result:
    """Do as `asyncio.run`, on a `new_event_loop`."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(main)


class _WindowsSelector(selectors.SelectSelector):
    """Takes any number of sockets, and lets the main thread notice Ctrl-C."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if threading.current_thread() is threading.main_thread():
            timeout = CHECK_SECONDS if timeout is None else min(timeout, CHECK_SECONDS)
        if len(self.get_map()) <= SELECT_MAX:
            return super().select(timeout)
        keys, ready = list(self.get_map().values()), []
        for start in range(0, len(keys), SELECT_MAX):
            with selectors.SelectSelector() as some:
                for key in keys[start : start + SELECT_MAX]:
                    some.register(key.fileobj, key.events, key.data)
                ready += some.select(0)
        if not ready and timeout != 0:
            time.sleep(ROUND_SECONDS)
        return ready
