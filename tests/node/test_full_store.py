"""A full store says so, and takes writes again as soon as it has room."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest

from quorate import AsyncClient
from quorate.engines.cluster import ClusterStore
from quorate.errors import QuotaExceeded
from quorate.kv.commands import Alarm, AlarmKind
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.store.port import Limits

from .conversation import serving

pytestmark = pytest.mark.slow

KIBIBYTE = 1024
SMALL = Limits(quota_bytes=100 * KIBIBYTE)


async def fill(client: AsyncClient) -> None:
    async def put_many() -> None:
        for number in range(100):
            await client.kv.put(f"many/{number}", bytes(10 * KIBIBYTE))

    with pytest.raises(QuotaExceeded, match="compact, delete, or raise the quota"):
        await put_many()


def test_a_full_store_takes_writes_after_a_deletion(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def body() -> None:
        async with serving(tmp_path, limits=SMALL) as node:
            address = node.config.address
            store = ClusterStore([address])
            async with AsyncClient(f"quorate://{address}") as client:
                assert await store.alarms() == ()
                await fill(client)
                status = node.status(0)
                assert status.store_bytes >= status.quota_bytes == SMALL.quota_bytes
                assert await store.alarms() == (Alarm(status.node_id, AlarmKind.NO_SPACE),)
                assert "the store is full" in caplog.text
                await client.kv.delete("many/1")
                await client.kv.put("next", "value")
                assert await store.alarms() == ()
            await store.close()

    asyncio.run(body())


def test_old_versions_never_fill_a_store(tmp_path: Path) -> None:
    async def body() -> None:
        async with (
            serving(tmp_path, limits=SMALL) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            for _ in range(50):
                await client.kv.put("one", bytes(10 * KIBIBYTE))

    asyncio.run(body())


def test_all_members_take_the_quota_of_one(tmp_path: Path) -> None:
    quota = 4 * KIBIBYTE * KIBIBYTE

    async def body() -> None:
        ports = dict(zip("ab", free_ports(2), strict=True))
        peers = tuple(f"{name}=127.0.0.1:{port}" for name, port in ports.items())
        nodes = [
            Node(
                NodeConfig(
                    name=name,
                    data_dir=str(tmp_path / name),
                    listen=f"127.0.0.1:{port}",
                    peers=peers,
                    quota_bytes=quota if name == "a" else 0,
                )
            )
            for name, port in ports.items()
        ]
        for node in nodes:
            await node.start()
        store = ClusterStore([node.config.address for node in nodes], timeout=60)
        if (await store.status()).name != "a":
            await store.transfer_leadership(nodes[0].status(0).node_id)
        async with asyncio.timeout(60):
            while {node.status(0).quota_bytes for node in nodes} != {quota}:  # noqa: ASYNC110  nothing tells
                await asyncio.sleep(0.02)
        await store.close()
        for node in nodes:
            await node.stop()
        # It is part of the data.
        config = msgspec.structs.replace(nodes[1].config, quota_bytes=0)
        alone = Node(config)
        await alone.start()
        assert alone.status(0).quota_bytes == quota
        await alone.stop()

    asyncio.run(body())
