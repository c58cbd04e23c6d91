"""Maps that can't start for lack of space say so, and start once there is some."""

from __future__ import annotations

import asyncio
import dataclasses
from pathlib import Path

import pytest

from quorate import AsyncClient, Unavailable
from quorate.dht.server import lifecycle
from quorate.errors import DiskFull
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.runtime.ports import Table
from quorate.runtime.real.lmdb_table import LmdbTable
from quorate.runtime.real.ports import real_ports


def test_maps_start_when_the_disk_has_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "RETRY_SECONDS", 0.05)
    full = True

    def open_table(path: str) -> Table:
        if full:
            raise DiskFull(f"no space left for {path}")
        return LmdbTable(path)

    async def body() -> None:
        nonlocal full
        (port,) = free_ports(1)
        address = f"127.0.0.1:{port}"
        config = NodeConfig(
            name="a", data_dir=str(tmp_path), listen=address, peers=(f"a={address}",)
        )
        node = Node(config, ports=dataclasses.replace(real_ports(), tables=open_table))
        await node.start()
        async with AsyncClient(f"quorate://{address}", timeout=2) as client:
            with pytest.raises(Unavailable, match="no space left"):
                await client.map("users").put("ann", b"1")
            await client.kv.put("the store", "works")
        full = False
        async with AsyncClient(f"quorate://{address}", timeout=30) as client:
            await client.map("users").put("ann", b"2")
            assert await client.map("users").get("ann") == b"2"
        assert not node.failed.done()
        await node.stop()

    asyncio.run(body())
