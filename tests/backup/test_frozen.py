"""The nodes hold a state for a client as long as it lives, and let go once it is frozen."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeAlias

import pytest
from tests.conformance.cluster import Cluster, until

from quorate import AsyncClient
from quorate.errors import Unavailable
from quorate.runtime.connections.silences import SILENCE_SECONDS
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND
from quorate.sql.client.snapshot import DatabaseSnapshot
from quorate.sql.requests import PinState

pytestmark = pytest.mark.slow

Wait: TypeAlias = Callable[[], Awaitable[None]]


async def save_database(client: AsyncClient, wait: Wait, path: str) -> None:
    await client.database("shop").execute("CREATE TABLE t(x)")
    async with await client.database("shop").snapshot() as snapshot:
        await wait()
        assert await snapshot.save(path)


async def save_as_an_earlier_release(client: AsyncClient, wait: Wait, path: str) -> None:
    shop = client.database("shop")
    await shop.execute("CREATE TABLE t(x)")
    node = await shop._router.find_node("shop", lambda number: PinState(number, "shop", 7))
    await wait()
    assert await DatabaseSnapshot(shop._router, "shop", node, 7).save(path)


async def save_znodes(client: AsyncClient, wait: Wait, _: str) -> None:
    await client.znodes.put("/a", b"1")
    async with client.znodes._router.snapshot() as snapshot:
        await wait()
        assert [page async for page in snapshot.pages()]


def run(save: Callable[..., Awaitable[None]], path: str, *, frozen_seconds: float) -> None:
    async def test(cluster: Cluster) -> None:
        process = Process(cluster.world.network, "backup", 1, VirtualFiles())

        async def wait() -> None:
            process.loop.pause(int(frozen_seconds * SECOND))
            await asyncio.sleep(3 * SILENCE_SECONDS)

        async def back_up() -> None:
            async with cluster.client(process=process) as client:
                await save(client, wait, path)

        async def is_done() -> bool:
            return task.done()

        task = process.start(back_up())
        await until(is_done)
        task.result()

    Cluster().run(test)


@pytest.mark.parametrize("save", [save_database, save_as_an_earlier_release, save_znodes])
def test_a_live_client_keeps_its_state_however_long_it_waits(save, tmp_path) -> None:
    run(save, str(tmp_path / "saved"), frozen_seconds=SILENCE_SECONDS * 0.75)


@pytest.mark.parametrize("save", [save_database, save_znodes])
def test_a_frozen_client_loses_its_state(save, tmp_path) -> None:
    with pytest.raises(Unavailable, match="idle for 60 s"):
        run(save, str(tmp_path / "saved"), frozen_seconds=SILENCE_SECONDS * 1.25)
