"""Repair and garbage collection never end unnoticed, and never hold a node up."""

from __future__ import annotations

import asyncio
import errno

import pytest
from tests.conformance.cluster import Cluster

from quorate.files.server import garbage_collector
from quorate.files.server.chunk_store import ChunkStore
from quorate.files.server.garbage_collector import GarbageCollector
from quorate.files.server.hosted import POLL_SECONDS, RETRY_SECONDS
from quorate.files.server.repair import Repair
from quorate.kv.history import History

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("work", [Repair, GarbageCollector])
def test_after_an_error_of_the_disk_it_is_logged_and_starts_again(
    work: type[Repair | GarbageCollector],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    starts, run = [], work.run

    async def fail_once(self: Repair | GarbageCollector) -> None:
        starts.append(self)
        if len(starts) == 1:
            raise OSError(errno.EIO, "the disk has failed")
        await run(self)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/a", b"content")
            await asyncio.sleep(POLL_SECONDS + RETRY_SECONDS)
            assert starts.count(starts[0]) == 2

    monkeypatch.setattr(work, "run", fail_once)
    Cluster().run(test)
    assert "failed, and is restarting" in caplog.text


def test_a_large_removal_is_followed_and_deleted_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Old versions may be on the disk, so no turn of the loop may read many of them."""
    monkeypatch.setattr(garbage_collector, "DROP_SLICE", 100)
    monkeypatch.setattr(garbage_collector, "GRACE_SECONDS", 2.0)
    past_at, drop = History._past_at, ChunkStore.drop
    turns: list[int] = []
    dropped: list[int] = []

    def counting(history: History, key: bytes, revision: int) -> int:
        if not turns or turns[-1] < 0:
            turns.append(0)
            asyncio.get_running_loop().call_soon(turns.append, -1)
        turns[-1] += 1
        return past_at(history, key, revision)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            async with client.files.transaction() as together:
                for number in range(400):
                    await together.write(f"scratch/{number}", b"small")
            monkeypatch.setattr(History, "_past_at", counting)
            await client.files.remove("scratch", recursive=True)
            await asyncio.sleep(10)
            assert 0 < max(turns) <= 2 * garbage_collector.OLD_SLICE
            assert dropped == [100] * 4

    monkeypatch.setattr(ChunkStore, "drop", lambda self, e: (dropped.append(len(e)), drop(self, e)))
    Cluster(1).run(test)
