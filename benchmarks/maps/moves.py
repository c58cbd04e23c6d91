"""Measure how fast a node that is drained hands over its part of a map. Needs no other systems."""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from pathlib import Path
from typing import Final

import uvloop

from quorate import AsyncClient
from quorate.engines.cluster import ClusterStore
from quorate.local_cluster import LocalCluster

PUT_BYTES: Final = 2_500_000
"""So much is written at once before the move."""


def main() -> None:
    """Parse the command line and run."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.maps.moves", description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="moves-", ignore_cleanup_errors=True) as directory:
        value = bytes(options.value_bytes)
        moved = uvloop.run(moved_per_second(Path(directory), options.keys, value))
    print(f"{moved / 1e6:.0f} MB a second")


async def moved_per_second(directory: Path, keys: int, value: bytes) -> float:
    """Let one of four nodes give its part of a map away; return how many bytes a second move."""
    cluster = LocalCluster(directory, nodes=4, base_port=0)
    cluster.start()
    try:
        await cluster.ready()
        async with AsyncClient(cluster.url) as client:
            store = client.store
            assert isinstance(store, ClusterStore)
            data = client.map("bench")
            together = PUT_BYTES // len(value)
            for first in range(0, keys, together):
                await data.put_many(dict.fromkeys(range(keys)[first : first + together], value))
            member = (await store.members()).members[-1]
            begin = time.perf_counter()
            await store.place_node(member.id, weight=0.0)
            while any(node.identifier == member.id for node in (await store.ring()).current.nodes):  # noqa: ASYNC110  another process tells no event
                await asyncio.sleep(0.02)
            taken = time.perf_counter() - begin
            statuses = await client.maps.statuses()
            return sum(status.copied_bytes for status in statuses.values()) / taken
    finally:
        await asyncio.to_thread(cluster.stop)


if __name__ == "__main__":
    main()
