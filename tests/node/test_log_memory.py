"""Log and history take little memory, however much is written."""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from pathlib import Path

import pytest

from quorate import AsyncClient
from quorate.dht.server.service import MapTuning
from quorate.node.config import Tuning
from quorate.runtime.wal import RecoveredGroup

from .conversation import MEBIBYTE, serving

pytestmark = pytest.mark.slow


def test_a_small_store_keeps_little_of_its_log(tmp_path: Path) -> None:
    async def body() -> None:
        async with (
            serving(tmp_path) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            snapshots = tmp_path / "snapshots" / "1"
            written = 0
            while not list(snapshots.glob("snap-*")):
                await client.kv.put("one", bytes(MEBIBYTE // 4))
                written += MEBIBYTE // 4
            assert written < 32 * MEBIBYTE

    asyncio.run(body())


def test_a_snapshot_waits_until_it_is_more_than_a_copy_of_the_log(tmp_path: Path) -> None:
    async def body() -> None:
        async with (
            serving(tmp_path) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            for _ in range(50):
                await asyncio.gather(*(client.kv.put("one", bytes(4000)) for _ in range(100)))
            await client.kv.compact(node.machine.revision)
            async with asyncio.timeout(60):
                while not (taken := list((tmp_path / "snapshots" / "1").glob("snap-*.snap"))):  # noqa: ASYNC110  a snapshot tells no event
                    await asyncio.sleep(0)
            assert all(each.stat().st_size < MEBIBYTE for each in taken)

    asyncio.run(body())


@pytest.mark.slow
def test_old_versions_are_readable_without_taking_memory(tmp_path: Path) -> None:
    async def body(writes: range) -> None:
        async with (
            serving(tmp_path) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            for number in writes:
                await client.kv.put("one", bytes([number]) * MEBIBYTE)
            for number in range(0, 120, 17):
                found = await client.kv.get("one", revision=number + 2)
                assert found is not None
                assert found.value == bytes([number]) * MEBIBYTE
            assert tracemalloc.get_traced_memory()[0] < 48 * MEBIBYTE

    for writes in (range(120), range(0)):  # the second time after a restart
        tracemalloc.start()
        try:
            asyncio.run(body(writes))
        finally:
            tracemalloc.stop()


def test_evicted_entries_of_an_idle_store_do_not_keep_the_log_of_maps(tmp_path: Path) -> None:
    maps = MapTuning(partitions=4, recent_bytes=1000)
    tuning = Tuning(segment_bytes=4096, log_bytes=500, maps=maps)

    async def body() -> None:
        async with (
            serving(tmp_path, tuning=tuning) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            for number in range(10):
                await client.kv.put(f"{number}", "kept")
            oldest = min((tmp_path / "wal").glob("wal-0*"))
            async with asyncio.timeout(60):
                while oldest.exists():
                    await client.map("busy").put("one", bytes(3000))
        async with (
            serving(tmp_path, tuning=tuning) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            assert all([await client.kv.get(f"{number}") for number in range(10)])

    asyncio.run(body())


def test_compacted_history_leaves_the_memory_while_nobody_writes(tmp_path: Path) -> None:
    async def body() -> None:
        async with (
            serving(tmp_path) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            await asyncio.gather(*(client.kv.put("one", "") for _ in range(5000)))
            await client.kv.compact(node.machine.revision)
            async with asyncio.timeout(60):
                while node.machine.history.log_length():  # noqa: ASYNC110  freeing tells no event
                    await asyncio.sleep(0)

    asyncio.run(body())


def test_a_started_node_lets_go_of_the_log_that_it_has_read(tmp_path: Path) -> None:
    def held() -> dict[int, RecoveredGroup]:
        return {id(each): each for each in gc.get_objects() if isinstance(each, RecoveredGroup)}

    async def body() -> None:
        async with (
            serving(tmp_path) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            await client.kv.put("one", "")
        before = held()  # other tests of this process may have left some
        async with serving(tmp_path):
            assert not any(group.entries for key, group in held().items() if key not in before)

    asyncio.run(body())
