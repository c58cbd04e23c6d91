"""Finds the partitions of a table, and so the maps that it may have.

Cassandra adds up the tombstones of all partitions that one request passes, and fails it at
`tombstone_failure_threshold`. So the ring is read in ranges, and a range that fails is halved.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Any, Final

from quorate.engines.cassandra.session import TRIES, ReadTooLarge, Session
from quorate.errors import UnsupportedByEngine

STATEMENT: Final = (
    "SELECT DISTINCT map, bucket FROM {table} "
    "WHERE token(map, bucket) > ? AND token(map, bucket) <= ?"
)
RINGS: Final = {"Murmur3Partitioner": (-(2**63), 2**63 - 1), "RandomPartitioner": (-1, 2**127)}
"""The token before the first one, and the last one."""
FIRST_RANGES: Final = 16
SMALLEST_SHARE: Final = 2**32
"""So small a part of the ring has only one partition, so halving it would not help."""
PARTITIONS_PER_PAGE: Final = 1_000


async def buckets_by_map(session: Session, prepared: Any) -> dict[bytes, set[int]]:
    """Return the buckets that have rows. `prepared` is the `STATEMENT`."""
    if session.partitioner not in RINGS:
        raise UnsupportedByEngine(f"maps can't be listed in a Cassandra with {session.partitioner}")
    first, last = RINGS[session.partitioner]
    edges = [first + (last - first) * part // FIRST_RANGES for part in range(FIRST_RANGES + 1)]
    waiting = list(pairwise(edges))
    found: dict[bytes, set[int]] = {}
    while waiting:
        start, end = waiting.pop()
        statement, position = prepared.bind((start, end)), None
        statement.fetch_size = PARTITIONS_PER_PAGE
        may_shrink = end - start > (last - first) // SMALLEST_SHARE
        tries = 1 if may_shrink else TRIES
        try:
            while True:
                result = await session.execute(
                    session.call(), statement, scan_tries=tries, paging_state=position
                )
                for name, bucket in result.current_rows:
                    found.setdefault(name, set()).add(bucket)
                if not (position := result.paging_state):
                    break
        except ReadTooLarge:
            if not may_shrink:
                raise
            middle = (start + end) // 2
            waiting += [(start, middle), (middle, end)]
    return found
