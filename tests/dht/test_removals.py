"""Members can't be removed faster than their map entries are copied."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import MembershipRefused

ENTRIES = dict.fromkeys(range(200), b"value")


@pytest.mark.slow
def test_removing_two_dead_owners_at_once_is_refused() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await client.map("users").put_many(ENTRIES)
            await cluster.replicated(client)
            dead = cluster.nodes[:2]
            for node in dead:
                node.kill()
            await client.kv.put("the store", "has a leader")
            removals = (cluster.remove_now(client, node) for node in dead)
            outcomes = await asyncio.gather(*removals, return_exceptions=True)
            assert any(isinstance(each, MembershipRefused) for each in outcomes)
            for node, outcome in zip(dead, outcomes, strict=True):
                if outcome is not None:
                    with pytest.raises(MembershipRefused, match="maps"):
                        await cluster.remove_now(client, node)
                    node.start()
            await cluster.replicated(client)
            assert dict([each async for each in client.map("users").items()]) == ENTRIES

    Cluster(5, copies=3).run(test)
