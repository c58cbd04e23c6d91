"""A watch of a database ends with its client."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import Unavailable


def test_a_watch_raises_once_its_client_is_closed() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("d").execute("CREATE TABLE t (b)")
            waiting = asyncio.ensure_future(anext(client.database("d").watch("t")))
            await asyncio.sleep(1)
        with pytest.raises(Unavailable, match="closed"):
            await waiting

    Cluster(1).run(test)
