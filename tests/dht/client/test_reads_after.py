"""A read with `after` returns that version or a newer one, or fails."""

from __future__ import annotations

from contextlib import suppress

import pytest
from tests.conformance.cluster import Cluster

from quorate import MapConsistency
from quorate.errors import Unavailable


@pytest.mark.slow
def test_a_write_that_only_a_cut_off_node_has_is_not_read_as_the_old_value() -> None:
    async def test(cluster: Cluster) -> None:
        links, own = cluster.world.network.links, cluster.process.name
        lonely, *others = (node.name for node in cluster.nodes)
        async with cluster.client(timeout=20) as client:
            await cluster.replicated(client)
            seats = client.map("seats", values=str)
            await seats.put(1, "free", consistency=MapConsistency.ALL)
            for other in others:
                for pair in ((lonely, other), (other, lonely), (own, other)):
                    links.block(*pair)
            sold = await seats.put(1, "sold", consistency=MapConsistency.ONE)
            links.block(own, lonely)
            for other in others:
                links.unblock(own, other)
            assert await seats.get(1) == "free"
            with suppress(Unavailable):
                assert await seats.get_entry(1, after=sold) == ("sold", sold)

    Cluster().run(test)
