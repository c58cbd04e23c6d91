"""The machine's clocks, in nanoseconds.

`time.monotonic` stops while a Linux machine or a Mac sleeps, so a lease must not be timed by it.

| system  | counts sleep            | never slewed            | source                             |
|---------|-------------------------|-------------------------|------------------------------------|
| Linux   | CLOCK_BOOTTIME          | CLOCK_MONOTONIC_RAW     | clock_gettime(2)                   |
| macOS   | CLOCK_MONOTONIC_RAW     | the same                | Libc, gen/clock_gettime.c          |
| Windows | QueryPerformanceCounter | the same                | "Acquiring high-resolution time    |
|         |                         |                         | stamps"; `perf_counter` reads it   |
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Final

_BOOT: Final[int | None] = getattr(time, "CLOCK_BOOTTIME", None)
_RAW: Final[int | None] = getattr(time, "CLOCK_MONOTONIC_RAW", None)
WITH_SLEEP: Final = _RAW if _BOOT is None else _BOOT
"""The ID of the clock that `with_sleep_ns` reads. Windows has none."""


def with_sleep_ns() -> int:
    """Return a time that never goes back, and that goes on while the machine sleeps."""
    # As `_read`, without a call: each request and each look at a lease comes here.
    if sys.platform != "win32" and WITH_SLEEP is not None:
        return time.clock_gettime_ns(WITH_SLEEP)
    return time.perf_counter_ns()


def steady_ns() -> int:
    """Return a time that nobody sets or slews. It leaves out `missed_sleep_ns`.

    To correct the time, chrony slews the other clocks by up to 8 %.
    """
    return _read(_RAW)


def missed_sleep_ns() -> int:
    """Return for how long the machine has slept without `steady_ns` counting it."""
    if _BOOT is None:
        return 0
    return _read(_BOOT) - _read(getattr(time, "CLOCK_MONOTONIC", None))


def thread_clock() -> Callable[[], int]:
    """Return a function by which any thread reads the CPU time of this one.

    Only Linux has such a clock. Elsewhere it is the time of the whole process.
    """
    if not hasattr(time, "pthread_getcpuclockid"):
        return time.process_time_ns
    clock = time.pthread_getcpuclockid(threading.get_ident())
    return lambda: _read(clock)


def _read(clock: int | None) -> int:
    if clock is not None and hasattr(time, "clock_gettime_ns"):
        now: int = time.clock_gettime_ns(clock)
        return now
    return time.perf_counter_ns()
