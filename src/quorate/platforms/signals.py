"""Handles signals on an event loop, and waits in a way that Ctrl-C can interrupt.

On Windows, Ctrl-C interrupts neither `select` nor the wait for a lock (see "Lock Objects" in the
documentation of `threading`). Python runs its handler only when the call has returned.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from operator import methodcaller
from threading import Lock, local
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


def ignore_except_in_forks(*numbers: signal.Signals) -> None:
    """Ignore signals in this process, but not in its forks: `multiprocessing` must end those."""

    def ignore(*_: object) -> None:
        """Unlike SIG_IGN, a handler is not passed on to other programs."""

    earlier = {number: signal.signal(number, ignore) for number in numbers}
    if sys.platform != "win32":
        forking = local()

        def hold() -> None:
            # A signal that reached the fork before it has its handlers back would be lost.
            forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

        def release() -> None:
            signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

        def restore() -> None:
            for number, handler in earlier.items():
                if signal.getsignal(number) is ignore:  # the program may have set its own
                    signal.signal(number, handler)
            release()

        os.register_at_fork(before=hold, after_in_parent=release, after_in_child=restore)
