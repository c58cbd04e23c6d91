"""Changes of a merging map are right also if their coordinator lacks earlier ones."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from tests.conformance.cluster import Cluster

from quorate import AsyncClient
from quorate.dht.client.routes import Routes

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """It keeps no hints, and its first node coordinates while it runs."""
    cluster = Cluster(small=True)
    first, second, _ = cluster.nodes
    monkeypatch.setattr("quorate.dht.server.hinted_handoff.HINTS_MAX", 0)
    monkeypatch.setattr(
        Routes, "address_of", lambda *_: (first if first.running else second).address
    )
    return cluster


@asynccontextmanager
async def client_of_all(cluster: Cluster) -> AsyncIterator[AsyncClient]:
    """A client once all nodes serve. Its first call, which goes to any node, is over."""
    async with cluster.client() as client:
        await cluster.replicated(client)
        await client.map("any").get("key")
        yield client


def test_a_removal_covers_an_addition_that_its_coordinator_has_missed(cluster: Cluster) -> None:
    async def test(cluster: Cluster) -> None:
        node = cluster.nodes[0]
        async with client_of_all(cluster):
            node.kill()
        async with cluster.client() as client:
            await client.merging_map("carts").set("tags").add("sale")
        node.start()
        async with client_of_all(cluster) as client:
            tags = client.merging_map("carts").set("tags")
            await tags.remove("sale")
            assert not await tags.get()

    cluster.run(test)


def test_an_increment_counts_after_its_coordinator_has_lost_the_one_before(
    cluster: Cluster,
) -> None:
    async def test(cluster: Cluster) -> None:
        node = cluster.nodes[0]
        async with client_of_all(cluster) as client:
            visits = client.merging_map("pages").counter("visits")
            await visits.increment()
            await asyncio.sleep(0.1)  # virtual time, until all disks have it
            node.process.disk_speed.slow = 1e6
            # The first write occupies the disk, so that nothing of the second reaches it.
            unanswered = []
            for counter in (client.merging_map("pages").counter("other"), visits):
                unanswered.append(asyncio.ensure_future(counter.increment()))
                await asyncio.sleep(0.05)
            node.cut_power()
            await asyncio.gather(*unanswered, return_exceptions=True)
        async with cluster.client() as client:
            assert await client.merging_map("pages").counter("visits").get() == 2
        node.start()
        async with client_of_all(cluster) as client:
            visits = client.merging_map("pages").counter("visits")
            await visits.increment()
            assert await visits.get() == 3

    cluster.run(test)
