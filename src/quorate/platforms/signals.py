"""Handles signals on an event loop, and waits in a way that Ctrl-C can interrupt.

On Windows, Ctrl-C interrupts neither `select` nor the wait for a lock (see "Lock Objects" in the
documentation of `threading`). Python runs its handler only when the call has returned.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Callable
from operator import methodcaller
from threading import Lock
from typing import Final

CHECK_SECONDS: Final = 0.1
"""How long a wait on Windows lasts at most, before Python gets to look for a signal."""


def named(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of some signals that this system has."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


def handle(number: int, callback: Callable[[], object]) -> None:
    """Let the running loop call a function at each such signal. It must be in the main thread."""
    loop = asyncio.get_running_loop()

    def pass_on(*_: object) -> None:
        if loop.is_closed():
            sys.exit(128 + number)
        loop.call_soon_threadsafe(callback)

    try:
        loop.add_signal_handler(number, callback)
    except NotImplementedError:
        signal.signal(number, pass_on)


def restore_interrupt() -> None:
    """Let Ctrl-C raise KeyboardInterrupt again, after `handle`."""
    try:
        asyncio.get_running_loop().remove_signal_handler(signal.SIGINT)
    except NotImplementedError:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def _acquire_in_steps(lock: Lock) -> None:
    while not lock.acquire(timeout=CHECK_SECONDS):
        pass


acquire: Final[Callable[[Lock], object]] = (
    _acquire_in_steps if sys.platform == "win32" else methodcaller("acquire")
)
"""Waits for a lock until it has it, or a signal handler raises an error."""
