"""A node that repairs files never gives up a copy for nothing."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

import quorate
from quorate.errors import Unavailable
from quorate.files.client.chunk_router import NODE
from quorate.files.entries import extent_of, left_key
from quorate.files.server.repair import Cluster, Repair


def test_all_copies_stay_as_long_as_no_holders_are_known() -> None:
    unused: Any = None
    cluster = Cluster(1, lambda: (), lambda _: True, unused, unused, lambda: (1, 2, 3), unused)
    extent = extent_of(b"f" * 12, 5, [(1, 2, 3)])
    service: Any = SimpleNamespace(store=SimpleNamespace(has=lambda *_: True))
    repair = Repair(cluster, unused, unused, service, unused, unused)
    assert asyncio.run(repair._repaired(extent, unused, 3)) == extent


def test_a_file_gets_no_name_if_the_nodes_with_its_bytes_have_left() -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            writer = client.files.writer("a")
            await writer.write(b"1")
            await writer.finish()
            await client.kv.put(left_key(NODE), b"")
            with pytest.raises(Unavailable, match="write it again"):
                await writer.publish()
            with pytest.raises(Unavailable, match="write it again"):
                await client.files.write("a", b"1")
            assert not await client.files.exists("a")

    asyncio.run(run())
