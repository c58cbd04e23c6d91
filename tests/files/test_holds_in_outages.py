"""The time in which a node is frozen does not count against the clients that hold its files."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import QuorateError
from quorate.files.server.garbage_collector import GRACE_SECONDS
from quorate.simulation.scheduler import SECOND

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("open_seconds", [20, 110])
def test_a_removed_file_stays_for_its_reader_and_goes_after_it(open_seconds: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/a", b"content")
            reader = await client.files.reader("docs/a")
            await client.files.remove("docs/a")
            await asyncio.sleep(open_seconds)
            cluster.freeze(*cluster.nodes, seconds=70)
            # A client has given up its connections by then, and comes back a moment later.
            cluster.process.loop.pause(75 * SECOND)
            await asyncio.sleep(70 + 3 * GRACE_SECONDS)
            assert await reader.read() == b"content"
            reader.release()
            await asyncio.sleep(3 * GRACE_SECONDS)
            with pytest.raises(QuorateError):
                await reader.read()

    Cluster().run(test)
