"""Takes the event loops of daemon threads out of uvloop before Python ends.

uvloop waits in C, and asks for the GIL when a timer is due. Between the end of the interpreter and
that of the process, this crashes it. A thread that waits for a lock of Python does no harm.

Any `atexit` handler may still use a client, so this has to come after all of them. That is when
`atexit` drops their arguments.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import threading
import weakref
from contextlib import suppress
from typing import Final

PARK_SECONDS: Final = 0.2
"""A loop that takes longer runs Python code, where the interpreter ends its thread safely."""
_loops: Final[weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, int]] = (
    weakref.WeakKeyDictionary()
)
"""With the process in which each one runs."""
_parked: Final[dict[asyncio.AbstractEventLoop, threading.Event]] = {}


def park_at_exit(loop: asyncio.AbstractEventLoop) -> None:
    """Block the loop of a daemon thread for good, once the last `atexit` handler has run."""
    _loops[loop] = os.getpid()


def is_parked(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether that has happened, so that nobody may wait for the loop."""
    return loop in _parked


def _park(parked: threading.Event) -> None:
    parked.set()
    threading.Event().wait()


class _AfterAllHandlers:
    def __del__(self) -> None:
        if threading.main_thread().is_alive():  # the handlers were only cleared, as after a fork
            return
        for reference in _loops.keyrefs():
            loop = reference()
            if loop is not None and _loops[loop] == os.getpid() and loop.is_running():
                _parked[loop] = threading.Event()
                with suppress(RuntimeError):  # it has just been closed
                    loop.call_soon_threadsafe(_park, _parked[loop])
        for parked in _parked.values():
            parked.wait(PARK_SECONDS)


atexit.register(id, _AfterAllHandlers())
