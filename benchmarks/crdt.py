"""Measure the size of CRDT values and their deltas, and the time of a change."""

from __future__ import annotations

import sys
import timeit
from functools import partial

from benchmarks import report
from quorate.protocol.crdt import Actor, AddElements, apply, join


def main() -> int:
    """Parse the command line and run."""
    options = report.new_parser("crdt", __doc__).parse_args()
    actor, change = Actor(1, 1), AddElements((-1,))
    found: dict[str, list[float]] = {}
    for size in (1, 1_000):
        state = apply(None, AddElements(tuple(range(size))), actor)
        delta = apply(state, change, actor)
        found[f"set of {size:,}: bytes"] = [len(state)]
        found[f"set of {size:,}: bytes of a delta"] = [len(delta)]
        for work in (partial(apply, state, change, actor), partial(join, state, delta)):
            times = [each / 100 * 1e6 for each in timeit.repeat(work, number=100)]
            found[f"set of {size:,}: {work.func.__name__} (µs)"] = times
    metrics = [report.Metric(name, name, higher=False) for name in found]
    method = "One integer is added to a set that one actor has written."
    table = report.table("Values that merge (CRDTs)", method, {report.OURS: found}, metrics)
    return report.publish([table], options.output)


if __name__ == "__main__":
    sys.exit(main())
