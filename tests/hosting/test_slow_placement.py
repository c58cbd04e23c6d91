"""A cluster places its maps even if computing the table costs a leader its lead."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster

from quorate.protocol.placement.balancer import Balancer

pytestmark = pytest.mark.slow

STALL_NS = 3_000_000_000


def slow_down_the_balancer(monkeypatch: pytest.MonkeyPatch, cluster: Cluster) -> list[object]:
    """Let each computation hold its node as a small share of a core does. Return who computed."""
    balance, computers = Balancer.balance, []

    def slowly(self: Balancer) -> object:
        loop = asyncio.get_running_loop()
        (node,) = (each for each in cluster.nodes if each.process and each.process.loop is loop)
        computers.append(node.name)
        loop.pause(STALL_NS)
        # Virtual time stands still within a callback, so what it sends is held back separately.
        for stream in node.process.host.streams:
            stream.stall(cluster.world.scheduler.now + STALL_NS)
        return balance(self)

    monkeypatch.setattr(Balancer, "balance", slowly)
    return computers


def test_each_leader_computes_the_first_table_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=60) as client:
            computers = slow_down_the_balancer(monkeypatch, cluster)
            await client.map("prices").put("tea", b"3")
            assert len(computers) == len(set(computers))

    Cluster(4).run(test)


def test_each_leader_computes_a_move_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=60) as client:
            await client.map("prices").put("tea", b"3")
            leader = await cluster.leader_of("maps")
            leaving = next(each for each in cluster.nodes if each is not leader)
            computers = slow_down_the_balancer(monkeypatch, cluster)
            await cluster.remove(client, leaving)
            await cluster.replicated(client)
            assert len(computers) == len(set(computers)) > 0
            assert await client.map("prices").get("tea") == b"3"

    Cluster(4).run(test)
