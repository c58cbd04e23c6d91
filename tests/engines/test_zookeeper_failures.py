"""The ZooKeeper engine while servers fail: lost locks are noticed, watches miss no key."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.codecs.zookeeper.records import Operation
from quorate.engines.zookeeper import ZooKeeperStore
from quorate.engines.zookeeper.connection import NOTHING, Request

from .test_server_failures import put_for_certain
from .zookeeper_servers import HOW_TO_GET, ZooKeeperServers, installed

pytestmark = [
    pytest.mark.system,
    pytest.mark.timeout(180),
    pytest.mark.skipif(not installed(), reason=HOW_TO_GET),
]
PATIENCE = 60


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[ZooKeeperServers]:
    with ZooKeeperServers(tmp_path) as started:
        yield started


@pytest.mark.slow
def test_a_client_that_a_restored_server_refuses_is_told_to_restart(tmp_path: Path) -> None:
    async def complaint(store: ZooKeeperStore) -> str:
        with pytest.raises(quorate.Unavailable) as caught:
            await store._session.ask([NOTHING], 0.2)
        return str(caught.value)

    async def body(servers: ZooKeeperServers) -> None:
        store = ZooKeeperStore(servers.addresses, timeout=PATIENCE)
        for _ in range(20):  # more than the new server will have written
            await store.put(b"k", b"lost")
        servers.kill_all()
        assert "restored" not in await complaint(store)
        shutil.rmtree(tmp_path / "n0" / "data")  # the oldest copy is an empty one
        servers.start_all()
        await servers.ready()
        async with asyncio.timeout(PATIENCE):
            while "restored from a backup, restart" not in await complaint(store):
                continue
        await store.close()

    with ZooKeeperServers(tmp_path, count=1) as servers:
        asyncio.run(body(servers))


def test_a_session_that_the_server_ended_cancels_the_locks_body(
    shared_servers: SharedServers,
) -> None:
    url = f"{shared_servers.zookeeper()}/ended"

    async def body() -> None:
        async with (
            quorate.AsyncClient(url) as client,
            quorate.AsyncClient(url) as other,
        ):
            started = asyncio.Event()

            async def hold() -> None:
                async with client.lock("orders", ttl=3):
                    started.set()
                    await asyncio.sleep(PATIENCE)

            holding = asyncio.ensure_future(hold())
            await started.wait()
            assert isinstance(client.store, ZooKeeperStore)
            for lease in client.store._leases.ids:
                await client.store._leases.get(lease).session.ask(
                    [Request(Operation.CLOSE_SESSION, b"")], PATIENCE
                )
            async with other.lock("orders", ttl=3) as held:
                held.check()
                with pytest.raises(quorate.LockLost):
                    await holding

    asyncio.run(body())


@pytest.mark.soak
def test_a_watch_continues_at_another_server_and_misses_no_key(servers: ZooKeeperServers) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(servers.url) as client:
            await client.kv.put("k/gone", "")
            stream = client.kv.watch(prefix="k/")
            seen: dict[str, bool] = {}
            revisions: list[int] = []

            async def listen() -> None:
                async for event in stream:
                    seen[event.kv.key.decode()] = not event.kind
                    revisions.append(event.kv.mod_revision)
                    if event.kv.key == b"k/end":
                        return

            listening = asyncio.ensure_future(listen())
            async with asyncio.timeout(PATIENCE):
                while not stream.revision:  # noqa: ASYNC110  it begins when the server says so
                    await asyncio.sleep(0.01)
            for server in range(servers.count):
                servers.kill(server)
                await put_for_certain(client, f"k/{server}", "")
                servers.start(server)
                await servers.ready()
            await client.kv.delete("k/gone")
            await put_for_certain(client, "k/end", "")
            async with asyncio.timeout(PATIENCE):
                await listening
            assert seen == {
                "k/0": True,
                "k/1": True,
                "k/2": True,
                "k/gone": False,
                "k/end": True,
            }
            assert revisions == sorted(revisions)

    asyncio.run(body())
