"""Keeps the pauses of Python's garbage collector short in a process with very many objects.

A full collection visits every object: seconds for the streams and watches that a node allows. So
the survivors of a slow one are frozen, and later ones skip them. A frozen object is still freed
with its last reference. Only frozen cycles stay, until the heap has doubled.
"""

from __future__ import annotations

import gc
import sys
import time
from typing import Final

NEW_OBJECTS: Final = 10_000
"""The garbage collector runs after this many new objects. By default it runs much more often, while
thousands of requests are in progress: that took a tenth of the time of a put."""
MIDDLE_RUNS: Final = 0
"""A full collection may follow each one of the middle generation. With Python's default of ten, a
million objects would pile up between two, and the pause would exceed the watchdog's limit."""
SLOW_SECONDS: Final = 0.05
GROWTH_BLOCKS: Final = 5_000_000
"""About 400 MB. Frozen cycles are not worth a long pause before the heap has grown by as much."""
_FULL: Final = 2


class Collector:
    """Tunes the garbage collector of this process."""

    def __init__(self) -> None:
        self._began = 0.0
        self._blocks = 0
        """The size of the heap when it last had no frozen garbage."""
        self._has_thawed = False

    def start(self) -> None:
        """Freeze what the process has loaded, and watch all later collections."""
        gc.collect()
        gc.freeze()
        gc.set_threshold(NEW_OBJECTS, gc.get_threshold()[1], MIDDLE_RUNS)
        self._blocks = sys.getallocatedblocks()
        gc.callbacks.append(self._on_collection)

    def _on_collection(self, phase: str, details: dict[str, int]) -> None:
        if details["generation"] != _FULL:
            return
        if phase == "start":
            self._began = time.thread_time()
        elif self._has_thawed:
            self._has_thawed, self._blocks = False, sys.getallocatedblocks()
            gc.freeze()
        elif time.thread_time() - self._began >= SLOW_SECONDS:
            if sys.getallocatedblocks() > 2 * self._blocks + GROWTH_BLOCKS:
                self._has_thawed = True
                gc.unfreeze()
            else:
                gc.freeze()
