"""The rows of the table, and their goals."""

from __future__ import annotations

from typing import Final

from benchmarks import tail
from benchmarks.report import Metric

PUTS: Final = "puts/s, 256 in flight"
METRICS: Final = (
    Metric("put_ms", "put, one at a time (ms)", higher=False, limit=0.45),
    Metric("puts_64", "puts/s, 64 in flight", higher=True, floor=5),
    Metric("puts_256", PUTS, higher=True, floor=12),
    *tail.metrics(PUTS),
    Metric("puts_1024", "puts/s, 1024 in flight", higher=True),
    Metric("puts_64_connections", "puts/s, 64 connections", higher=True, floor=2),
    Metric("gets_64", "gets/s, 64 in flight", higher=True, floor=5),
    Metric("gets_256", "gets/s, 256 in flight", higher=True, floor=5),
    Metric("gets_1024", "gets/s, 1024 in flight", higher=True, floor=5),
    Metric("lock_pair_ms", "lock and release (ms)", higher=False, floor=3),
    Metric("lock_pairs_64", "lock pairs/s, 64 names", higher=True, floor=8),
    Metric("handovers", "handovers/s, 16 clients", higher=True, floor=5),
    Metric("jain", "handover fairness (Jain)", higher=True),
    Metric("watch_100_ms", "put to 100 watchers (ms)", higher=False),
    Metric("failover_s", "no writes after kill -9 (s)", higher=False, limit=0.4),
    Metric("cpu_100k", "CPU s per 100,000 puts", higher=False, limit=6.0),
    Metric("memory_mb", "memory per node (MB)", higher=False, floor=0.67),
)
