"""While very many keys or znodes are deleted, another client keeps its lock."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from tests.engines.postgresql_servers import sql
from tests.gateways.zookeeper.ensembles import Nodes
from tests.gateways.zookeeper.raw_client import Connection, Op, Session
from tests.shared_servers import SharedServers

from quorate import AsyncClient
from quorate.local_cluster import LocalCluster
from quorate.store import Put, Range, WatchRequest
from quorate.testing.contract.base import following
from quorate.tree.znodes import Znode

pytestmark = [pytest.mark.system, pytest.mark.slow]
MILLION, LONG = 1_000_000, 600
SIZES = [(25_000, 60), pytest.param(MILLION, 2, marks=[pytest.mark.soak, pytest.mark.timeout(900)])]
"""How many keys, and the ttl of the lock."""


@pytest.fixture(params=["cluster", pytest.param("postgresql", marks=pytest.mark.peer)])
def url(
    request: pytest.FixtureRequest, count: int, shared_servers: SharedServers, tmp_path: Path
) -> Iterator[str]:
    if request.param == "postgresql":
        yield shared_servers.postgresql_store()
    elif count < MILLION:
        yield shared_servers.cluster()
    else:
        cluster = LocalCluster(tmp_path, 3, 0)
        try:
            cluster.start()
            asyncio.run(cluster.ready())
            yield cluster.url
        finally:
            cluster.stop()


async def fill(client: AsyncClient, url: str, count: int, lease: int) -> None:
    if url.startswith("postgresql"):
        rows = f"SELECT convert_to('doomed/' || n, 'UTF8') AS k FROM generate_series(1, {count}) n"
        sql(url, f"INSERT INTO keys SELECT 1, 1, 1, {lease}, k, '', k, 'value' FROM ({rows}) AS r")
        return
    for first in range(0, count, 1000):
        puts = [Put(b"doomed/%d" % n, b"value", lease) for n in range(first, first + 1000)]
        await client.kv.commit(then=puts)


async def slowest(call: Callable[[], Awaitable[object]], done: asyncio.Event) -> float:
    """Repeat a call until an event, and return the seconds of the slowest."""
    seconds = 0.0
    while not done.is_set():
        began = time.monotonic()
        await call()
        seconds = max(seconds, time.monotonic() - began)
        await asyncio.sleep(0.02)
    return seconds


@pytest.mark.parametrize(("count", "ttl"), SIZES)
@pytest.mark.parametrize("how", ["range", "lease"])
def test_another_client_keeps_its_lock(url: str, how: str, count: int, ttl: float) -> None:
    async def delete(client: AsyncClient, lease: int) -> None:
        watch = client.store.watch(WatchRequest(b"doomed/999"))
        await watch.started()
        if how == "range":
            assert (await client.kv.delete_range(prefix="doomed/")).deleted == count
        else:
            await client.kv.revoke(lease)
        assert await client.kv.get("doomed/999") is None
        # On PostgreSQL, the event comes only when the last row is gone, which takes a while.
        while url.startswith("postgresql") and await asyncio.to_thread(sql, url, "TABLE deletions"):
            await client.kv.get("doomed/1")
        await following(watch, 1)
        assert not (await client.store.range(Range(b"doomed/", b"doomed0"))).count
        await client.kv.compact(await client.kv.put("after", ""))

    async def body() -> None:
        async with AsyncClient(url, timeout=60) as client, AsyncClient(url, timeout=60) as other:
            lease, own = (await client.kv.grant(LONG)).id, (await other.kv.grant(LONG // 3)).id
            await fill(client, url, count, lease * (how == "lease"))
            done = asyncio.Event()
            async with other.lock("held during a deletion", ttl=ttl) as held:
                calls = lambda: other.kv.keep_alive(own), lambda: other.kv.put("other", "")
                waits = asyncio.gather(*(slowest(each, done) for each in calls))
                await delete(client, lease)
                done.set()
                print("slowest renewal and put:", await waits)  # noqa: T201  a figure, no verdict
                assert not held.lost

    asyncio.run(body())


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_a_session_outlives_a_restore_and_a_deletion_of_a_million_znodes(
    tmp_path: Path,
) -> None:
    async def body(nodes: Nodes, session: Connection) -> None:
        done = asyncio.Event()
        pings = asyncio.ensure_future(
            slowest(lambda: asyncio.to_thread(session.call, Op.PING), done)
        )
        async with AsyncClient(nodes.cluster.url, timeout=120) as client:
            load = client.znodes.router.load()
            for number in range(MILLION):
                await load.add(f"/{number}" if number else "", Znode())
            await load.publish("/doomed", replace=False, zxid=0)
            assert await client.znodes.delete("/doomed", recursive=True) == MILLION
        done.set()
        print("slowest ping:", await pings)  # noqa: T201  a figure, no verdict

    with Nodes(tmp_path) as nodes, Connection(nodes.addresses[0], Session(6000)) as session:
        asyncio.run(body(nodes, session))
