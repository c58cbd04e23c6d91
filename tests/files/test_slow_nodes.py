"""A slow node delays the writers of files no more than a dead one."""

from __future__ import annotations

import asyncio
from statistics import median

import pytest
from tests.conformance.cluster import Cluster
from tests.files.clusters import CONTENT, becomes, chunks_on, counts, holders, id_of

from quorate.files.requests import PIECE_BYTES

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("content", [b"small", CONTENT, bytes(3 * PIECE_BYTES)], ids=len)
def test_a_node_that_stutters_delays_few_writes_and_gets_its_copies_later(content: bytes) -> None:
    async def test(cluster: Cluster) -> None:
        async def stutter() -> None:
            while True:
                cluster.freeze(slow, seconds=0.9)
                await asyncio.sleep(1)

        async def write(path: str) -> float:
            await asyncio.sleep(0.13)
            begun = asyncio.get_running_loop().time()
            await client.files.write(path, content)
            return asyncio.get_running_loop().time() - begun

        async with cluster.client() as client:
            well = median([await write(f"well/{number}") for number in range(3)])
            leader = await cluster.leader_of("store")
            slow = next(each for each in cluster.nodes if each is not leader)
            stuttering = asyncio.create_task(stutter())
            times = [await write(f"ill/{number}") for number in range(20)]
            stuttering.cancel()
            assert median(times) < 2 * well
            assert max(times) < 0.3 + 4 * well

            await becomes(lambda: counts(client), (23, 0, 0))
            assert not (await client.files.check(read=True)).problems
            await asyncio.sleep(30)
            await write("well/again")
            assert len(await holders(client, "well/again")) == 3

    Cluster().run(test)


def test_a_file_names_only_the_nodes_that_have_answered() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/first", CONTENT)
            leader = await cluster.leader_of("store")
            slow = next(each for each in cluster.nodes if each is not leader)
            others = {id_of(each) for each in cluster.nodes if each is not slow}
            cluster.freeze(slow, seconds=1.5)
            await client.files.write("docs/second", CONTENT)
            assert await holders(client, "docs/second") == others
            assert len(chunks_on(slow)) == 1

    Cluster().run(test)


def test_a_write_waits_for_a_node_that_is_a_little_later_or_that_it_needs() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/first", CONTENT)
            leader = await cluster.leader_of("store")
            slow, other = (each for each in cluster.nodes if each is not leader)
            cluster.freeze(slow, seconds=0.2)
            await client.files.write("docs/second", CONTENT)
            assert len(await holders(client, "docs/second")) == 3

            other.files.capacity = other.files.used + len(CONTENT)
            # Longer than the grace, but gossip can't suspect it yet: then the store would be full.
            cluster.freeze(slow, seconds=0.9)
            await client.files.write("docs/third", 2 * CONTENT)
            assert await holders(client, "docs/third") == {id_of(leader), id_of(slow)}

    Cluster().run(test)
