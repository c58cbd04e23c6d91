"""The health is current, whichever node a client asks first."""

from __future__ import annotations

import asyncio

import pytest

from .cluster import Cluster, within
from .kinds.store import STORE


def test_it_shows_a_setting_that_a_follower_has_not_applied_yet() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await cluster.replicated(client)
            for copies, node in enumerate(cluster.nodes * 2, start=4):
                async with cluster.client(first=node) as other:
                    await cluster.store(client).set_copies(copies)
                    assert (await cluster.store(other).health()).copies == copies

    Cluster().run(test)


@pytest.mark.parametrize("seconds", [0, 0.3, 30])
def test_a_removed_node_that_still_runs_does_not_speak_for_the_cluster(seconds: float) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await cluster.replicated(client)
            leader = await cluster.leader_of(STORE.id)
            removed = next(each for each in cluster.nodes if each is not leader)
            await cluster.drain(client, removed)
            await cluster.remove_now(client, removed)
            await cluster.store(client).set_copies(5)
            await asyncio.sleep(seconds)  # virtual time
            async with cluster.client(first=removed) as other:
                health = await cluster.store(other).health()
            assert health.copies == 5
            assert [each.up for each in health.nodes] == [True] * 3

    Cluster(4).run(test)


def test_a_frozen_leader_does_not_hold_up_the_report() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await cluster.replicated(client)
        leader = await cluster.leader_of(STORE.id)
        follower = next(each for each in cluster.nodes if each is not leader)
        cluster.freeze(leader)
        async with cluster.client(first=follower, timeout=30) as client:
            with within(8):
                health = await cluster.store(client).health()
        assert [each.name for each in health.nodes if not each.up] == [leader.name]

    Cluster().run(test)
