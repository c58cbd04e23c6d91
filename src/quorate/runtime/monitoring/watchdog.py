"""Notices when something holds the event loop for long, and finds out what it is.

It goes by the CPU time of the loop's thread, so a busy machine or a frozen process is no stall.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.platforms.clocks import thread_clock
from quorate.runtime.monitoring.throttled_log import ThrottledLog

STALL_SECONDS: Final = 0.5
"""Not much longer, and the other nodes elect new leaders."""
BEAT_SECONDS: Final = 0.1
FILE_VARIABLE: Final = "QUORATE_STALLS"
"""The environment variable that names a file, to which each stall is added with its stack."""
FRAMES: Final = 12

logger = logging.getLogger("quorate.node")


class Watchdog:
    """Counts and logs the stalls of an event loop."""

    def __init__(self, stall_seconds: float = STALL_SECONDS) -> None:
        self.stalls = 0
        self.stalled_seconds = 0.0
        self._stall_seconds = stall_seconds
        self._log = ThrottledLog(logger)
        self._beat_at = 0.0
        """The CPU time of the loop's thread when the loop last ran the timer."""
        self._stack = (0.0, "")
        """Where the loop was held after a beat."""
        self._timer: asyncio.TimerHandle | None = None
        self._closed = threading.Event()

    def start(self) -> None:
        """Watch the running loop, until `close`."""
        self._beat_at = time.thread_time()
        self._beat()
        arguments = threading.get_ident(), thread_clock()
        threading.Thread(None, self._watch, "quorate-watchdog", arguments, daemon=True).start()

    def close(self) -> None:
        """Stop watching."""
        self._closed.set()
        if self._timer is not None:
            self._timer.cancel()

    def _beat(self) -> None:
        before, self._beat_at = self._beat_at, time.thread_time()
        self._timer = asyncio.get_running_loop().call_later(BEAT_SECONDS, self._beat)
        if (seconds := self._beat_at - before) < self._stall_seconds:
            return
        self.stalls += 1
        self.stalled_seconds += seconds
        where = f", at\n{self._stack[1]}" if self._stack[0] == before else ""
        self._log.warning(f"this node was unresponsive for {seconds:.1f} s of CPU time{where}")
        if path := os.environ.get(FILE_VARIABLE):
            with suppress(OSError), Path(path).open("a", encoding="utf-8") as file:
                file.write(f"process {os.getpid()} held its loop for {seconds:.2f} s{where}\n")

    def _watch(self, thread: int, clock: Callable[[], int]) -> None:
        seen, seen_at = self._beat_at, clock()
        while not self._closed.wait(BEAT_SECONDS):
            beat = self._beat_at
            if beat != seen:
                seen, seen_at = beat, clock()
            elif (clock() - seen_at) / 1e9 >= self._stall_seconds / 4 and self._stack[0] != beat:
                frame = sys._current_frames().get(thread)  # noqa: SLF001  documented in spite of its name
                self._stack = beat, "".join(traceback.format_stack(frame, FRAMES)).rstrip()
