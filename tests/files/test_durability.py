"""A file gets its name only when its bytes are on enough disks, and they stay there until then."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster
from tests.files.clusters import CONTENT

from quorate.errors import DiskFull
from quorate.files.server import garbage_collector
from quorate.files.server.chunk_store import DiskChunks


def test_a_written_file_outlasts_the_loss_of_all_that_was_not_synced() -> None:
    async def test(cluster: Cluster) -> None:
        (node,) = cluster.nodes
        async with cluster.client() as client:
            await client.files.write("report", CONTENT)
        node.kill()
        node.files = node.files.crash(lambda: False)
        node.start()
        async with cluster.client() as client:
            assert await client.files.read("report") == CONTENT

    Cluster(1, small=True).run(test)


def test_a_file_that_only_a_minority_can_store_gets_no_name(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    write = DiskChunks.write

    async def test(cluster: Cluster) -> None:
        def write_on_first_node(chunks: DiskChunks, *piece) -> None:
            if chunks._files is not cluster.nodes[0].files:
                raise DiskFull("no space left")
            write(chunks, *piece)

        monkeypatch.setattr(DiskChunks, "write", write_on_first_node)
        async with cluster.client() as client:
            await cluster.replicated(client)
            with pytest.raises(DiskFull):
                await client.files.write("report", CONTENT)
            assert not await client.files.exists("report")

    Cluster(small=True).run(test)


def test_the_bytes_of_a_slow_writer_are_no_garbage(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            writer = client.files.writer("report")
            await writer.write(CONTENT)
            await writer.finish()
            await asyncio.sleep(20)  # virtual time, for several sweeps
            await writer.publish()
            assert await client.files.read("report") == CONTENT

    monkeypatch.setattr(garbage_collector, "GRACE_SECONDS", 1.0)
    monkeypatch.setattr(garbage_collector, "SWEEP_SECONDS", 2.0)
    Cluster(1, small=True).run(test)
