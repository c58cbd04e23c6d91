"""Slow collections are not repeated, and frozen garbage does not stay for ever."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
import gc, weakref
from quorate.runtime.interpreter import collector

class Cycle:
    def __init__(self):
        self.me = self

collector.SLOW_SECONDS, collector.GROWTH_BLOCKS = 0, 0
collector.Collector().start()
cycle = Cycle()
seen = weakref.ref(cycle)
gc.collect()
assert not any(each is cycle for each in gc.get_objects()), "a survivor is visited again"
del cycle
gc.collect()
assert seen() is not None
grown = [object() for _ in range(2 * sys.getallocatedblocks())]
gc.collect()
gc.collect()
assert seen() is None, "frozen garbage has outlived a doubling of the heap"
assert gc.get_freeze_count()
"""


def test_survivors_are_skipped_until_the_heap_has_doubled() -> None:
    subprocess.run([sys.executable, "-c", f"import sys\n{PROGRAM}"], check=True)
