"""A client whose clock is wrong knows the time of its store's servers."""

from __future__ import annotations

import asyncio
import time
from types import SimpleNamespace

import pytest
from tests.conformance.cluster import Cluster
from tests.shared_servers import SharedServers

from quorate import AsyncClient
from quorate.node.members.clocks import ClockExchange
from quorate.runtime.real.ports import RealClock
from quorate.store.clock import MILLISECOND, REFRESH_MS, StoreClock, store_time
from quorate.store.types import Range

from .zookeeper_servers import HOW_TO_GET, installed

DAY_MS = 86_400_000
DAY_NS = DAY_MS * 1_000_000
PEER = (pytest.mark.peer, pytest.mark.system)


@pytest.mark.parametrize("days", [9, -9])
@pytest.mark.parametrize(
    "server",
    [
        pytest.param("cluster", marks=pytest.mark.system),
        pytest.param("zookeeper_gateway", marks=pytest.mark.system),
        pytest.param("postgresql_store", marks=PEER),
        pytest.param("etcd", marks=PEER),
        pytest.param(
            "zookeeper", marks=(*PEER, pytest.mark.skipif(not installed(), reason=HOW_TO_GET))
        ),
    ],
)
def test_every_engine_tells_its_servers_time_and_writes_no_key_for_it(
    server: str, days: int, shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = getattr(shared_servers, server)()
    monkeypatch.setattr(RealClock, "wall", lambda _: time.time_ns() + days * DAY_NS)

    async def test() -> None:
        async with AsyncClient(url, timeout=60) as client:
            found, _ = await asyncio.gather(store_time(client.store), client.store.get(b"other"))
            assert round((found.now_ms - time.time() * 1000) / DAY_MS) == 0
            assert round((found.stamp_ms - time.time() * 1000) / DAY_MS) == 0
            assert not (await client.store.range(Range(b"%", b"&"))).items

    asyncio.run(test())


@pytest.mark.parametrize(("error_ms", "behind_ms"), [(DAY_MS, 250), (-DAY_MS, 250), (0, 0)])
def test_a_wrong_clock_adds_nothing_to_a_time_in_whole_seconds(
    error_ms: int, behind_ms: int
) -> None:
    true_ms = 9 * DAY_MS + 250
    own = SimpleNamespace(monotonic=lambda: 0, wall=lambda: (true_ms + error_ms) * MILLISECOND)

    async def ask() -> tuple[int, int]:
        return 9 * DAY_MS, 9 * DAY_MS

    found = asyncio.run(StoreClock(ask, own, resolution_ms=1_000).read())
    assert found.now_ms == true_ms - behind_ms


async def days_off(cluster: Cluster, client: AsyncClient) -> tuple[int, int]:
    await asyncio.sleep(REFRESH_MS / 1000 + 5)
    found, clock = await store_time(client.store), cluster.process.clock
    true_ms = (clock.wall() - clock.wall_offset_ns) // 1_000_000
    return round((found.now_ms - true_ms) / DAY_MS), round((found.stamp_ms - true_ms) / DAY_MS)


@pytest.mark.slow
def test_the_time_of_a_cluster_is_that_of_most_nodes() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            leader = await cluster.leader_of("store")
            leader.process.clock.wall_offset_ns = cluster.process.clock.wall_offset_ns = 9 * DAY_NS
            assert await days_off(cluster, client) == (0, 0)
            for node in cluster.nodes:
                node.process.clock.wall_offset_ns = 2 * DAY_NS
            assert await days_off(cluster, client) == (2, 2)

    Cluster().run(test)


@pytest.mark.slow
def test_a_leader_that_hears_no_clocks_is_compared_with_the_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ClockExchange, "send", lambda *_: None)  # as nodes of earlier releases

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            leader = await cluster.leader_of("store")
            leader.process.clock.wall_offset_ns = 9 * DAY_NS
            assert await days_off(cluster, client) == (0, 9)
            leader.process.clock.wall_offset_ns = -9 * DAY_NS
            assert await days_off(cluster, client) == (-9, 0)

    Cluster().run(test)
