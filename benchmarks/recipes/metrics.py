"""The lines of the two tables, and their goals."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from benchmarks.report import Metric

RECIPES: Final = ("lock", "semaphore", "election", "queue")
WHAT: Final = {
    "lock": "lock",
    "semaphore": "semaphore of 4",
    "election": "election",
    "queue": "queue",
}


def _metrics() -> Iterator[Metric]:
    for recipe in RECIPES:
        what = WHAT[recipe]
        yield Metric(f"{recipe}_ms", f"{what}: one pair (ms)", higher=False, floor=1)
        yield Metric(f"{recipe}_pairs", f"{what}: pairs/s", higher=True, floor=1)
        yield Metric(f"{recipe}_trips", f"{what}: round trips", higher=False)
        many = f"{what}, 16 clients"
        yield Metric(f"{recipe}_clients", f"{many}: pairs/s", higher=True, floor=1)
        yield Metric(f"{recipe}_clients_trips", f"{many}: round trips", higher=False)
        yield Metric(f"{recipe}_workers", f"{what}, 16 tasks: pairs/s", higher=True, floor=1)
        if recipe == "lock":
            yield Metric("lock_apart", "lock, 16 names: pairs/s", higher=True, floor=1)


METRICS: Final = tuple(_metrics())

EMBEDDED: Final = (
    Metric("memory_pair_us", "memory: lock (µs)", higher=False),
    Metric("memory_call_us", "memory: each take or release", higher=False),
    Metric("memory_commits_us", "memory: its two commits alone", higher=False),
    Metric("memory_recipe_us", "memory: what the recipe adds", higher=False, limit=15),
    Metric("memory_recipe_part", "memory: the same, in commits", higher=False, limit=1.1),
    Metric("memory_blocking_us", "memory: through the blocking client", higher=False),
    Metric("file_ms", "file: lock (ms)", higher=False),
    Metric("file_syncs", "file: fdatasyncs", higher=False, limit=2.05),
    Metric("file_sync_ms", "file: one fdatasync alone (ms)", higher=False),
)
