"""A client's session expires while a write is on its way. The write still happens at most once."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import OutcomeUnknown
from quorate.store.port import Limits


def test_a_write_whose_answer_was_lost_is_not_repeated_in_a_new_session() -> None:
    async def test(cluster: Cluster) -> None:
        links, own, (node,) = cluster.world.network.links, cluster.process.name, cluster.nodes
        async with cluster.client(timeout=60) as client:
            await client.kv.put("the session", "begins")
            links.block(node.name, own)
            write = asyncio.ensure_future(client.kv.put("key", "value"))
            await asyncio.sleep(0.5)  # virtual time, in which the node applies it
            links.block(own, node.name)
            await asyncio.sleep(20)
            links.calm()
            with pytest.raises(OutcomeUnknown, match="session"):
                await write
            assert (await client.kv.get("key")).version == 1

    Cluster(1, limits=Limits(session_ttl=2.0), small=True).run(test)
