"""A row of the growth test: a function that prepares something of a size, and measures its work.

    @grows(100)
    async def putting_keys(run: Run) -> None:
        with run.measured():
            for number in range(run.size):
                await run.client.kv.put(f"key/{number}", b"value")

A coroutine runs in a simulated cluster. A plain function has only `run.directory`.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from tests.conformance.cluster import Cluster
from tests.growth.meter import NOISE, left_in, left_on, metered

from quorate import AsyncClient

FACTOR = 10
GROWING = 14.0
"""Ten times the work may cost so many times as much: sorting it takes a little more than ten."""
CONSTANT = 1.5
CPU_LEEWAY = 2.0
"""CPU time is the one measure that depends on the machine, by its caches and its other work."""
CPU_SAMPLES = 3
"""It counts only if it grows too much in so many pairs of runs.

Steady load slows both runs of a pair alike, and a burst spoils only one pair.
"""


class Run:
    """One run of a row. A row may add a measure of its own to `costs`, which has no noise."""

    cluster: Cluster
    client: AsyncClient

    def __init__(self, size: int, directory: Path) -> None:
        self.size = size
        self.directory = directory
        self.costs: Counter[str] = Counter()

    def measured(self) -> AbstractContextManager[None]:
        """Count the cost of the body, with all that the nodes do meanwhile."""
        return metered(self.costs, self._left)

    def _left(self) -> int:
        nodes = self.cluster.nodes if hasattr(self, "cluster") else []
        return left_in(self.directory) + sum(left_on(node.files) for node in nodes)


@dataclass(frozen=True)
class Row:
    """What `grows` and `stays` make of a function."""

    ratio: float
    size: int
    work: Callable[[Run], Any]
    quick: bool = False
    """Whether `make test` has it. `make proof` has the others."""
    flat: tuple[str, ...] = ()
    """Measures that must not grow at all, such as "left" where all is deleted again."""
    cluster: Callable[[], Cluster] = Cluster

    def costs(self, size: int, directory: Path) -> Counter[str]:
        """Run the row at a size."""
        directory.mkdir()
        run = Run(size, directory)

        async def in_cluster(cluster: Cluster) -> None:
            async with cluster.client() as client:
                run.cluster, run.client = cluster, client
                await client.store.get(b"connect")
                await self.work(run)

        if inspect.iscoroutinefunction(self.work):
            self.cluster().run(in_cluster)
        else:
            self.work(run)
        assert run.costs["calls"], "the row has measured nothing"
        return run.costs

    def excess(self, small: Counter[str], large: Counter[str]) -> dict[str, tuple[int, int]]:
        """Return the measures that have grown too much, with both values."""
        found = {}
        for name in large:
            ratio = CONSTANT if name in self.flat else self.ratio
            ratio *= CPU_LEEWAY if name == "cpu_ms" else 1
            if large[name] > max(small[name], 0) * ratio + NOISE.get(name, 0):
                found[name] = round(small[name]), round(large[name])
        return found


def grows(size: int, **options: Any) -> Callable[[Callable[[Run], Any]], Row]:
    """Make a row whose work grows with the size: ten times of it may cost ten times as much."""
    return partial(Row, GROWING, size, **options)


def stays(size: int, **options: Any) -> Callable[[Callable[[Run], Any]], Row]:
    """Make a row that does the same work on a thing of the size: it may not cost more."""
    return partial(Row, CONSTANT, size, **options)


async def at_once(calls: Iterable[Awaitable[object]], count: int = 200) -> None:
    """Await calls, `count` at a time. That prepares large things quickly."""
    remaining = iter(calls)
    while some := list(islice(remaining, count)):
        await asyncio.gather(*some)


def alone() -> Cluster:
    """Return a cluster of one node, which costs less where copies don't matter."""
    return Cluster(1)
