"""One user harms only itself, and one node with little space is no worse than a dead one."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from tests.conformance.cluster import Cluster, within
from tests.conformance.kinds import KINDS, every_kind
from tests.conformance.kinds.kind import Kind

from quorate.errors import QuorateError
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND

pytestmark = pytest.mark.slow

SHARED = "shared"
REQUESTS = 20
SILENCE_SECONDS = 7
"""What a frozen client may cost those that share its data: one limit of silence, and a moment."""


@every_kind
def test_a_client_that_freezes_with_many_open_requests_leaves_the_others_served(kind: Kind) -> None:
    is_over = []

    async def be_greedy(cluster: Cluster, process: Process, rounds: list[int]) -> None:
        async def work() -> None:
            while not is_over:
                with suppress(QuorateError):
                    await (kind.hold or kind.write)(client, SHARED, bytes(2_000))
                    await kind.read(client, SHARED)
                    rounds.append(1)

        async with cluster.client(process=process) as client:
            await asyncio.gather(*(work() for _ in range(REQUESTS)))

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=120) as client:
            await kind.write(client, SHARED, b"first")
            for each in KINDS:
                await each.write(client, f"own-{each.id}", b"first")
            neighbour, rounds = Process(cluster.world.network, "greedy", 1, VirtualFiles()), []
            greedy = neighbour.start(be_greedy(cluster, neighbour, rounds))
            while len(rounds) < 3:  # noqa: ASYNC110  in virtual time
                await asyncio.sleep(0.001)
            neighbour.loop.pause(3 * SILENCE_SECONDS * SECOND)
            for each in KINDS:
                with within(1):
                    await each.write(client, f"own-{each.id}", b"second")
                    assert await each.read(client, f"own-{each.id}") == b"second"
            with within(SILENCE_SECONDS):
                await kind.write(client, SHARED, b"second")
                assert await kind.read(client, SHARED) == b"second"
            # A process that is killed in the middle of a read would leave its generators open.
            is_over.append(True)
            while not greedy.done():  # noqa: ASYNC110  in virtual time
                await asyncio.sleep(1)

    Cluster().run(test)


@every_kind
@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
def test_a_disk_that_others_fill_stops_no_write_at_any_level(kind: Kind, *, leads: bool) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await kind.write(client, SHARED, b"first")
            await cluster.replicated(client)
            leader = await cluster.leader_of(kind.service)
            node = leader if leads else next(each for each in cluster.nodes if each is not leader)
            node.files.capacity = capacity = 2 * node.files.used
            for free in (capacity // 5, capacity // 50, 0):
                node.files.remove("/data/filler")
                node.files.allocate("/data/filler", capacity - node.files.used - free)
                for value in (b"%d and %d" % (free, number) for number in range(3)):
                    await asyncio.sleep(2)
                    with within(5):
                        await kind.write(client, SHARED, value)
                        assert await kind.read(client, SHARED) == value
                assert (await cluster.store(client).health()).available
            node.files.capacity = None
            assert (await cluster.replicated(client)).failures_tolerated == 1

    Cluster().run(test)


@pytest.mark.parametrize("is_one_way", [False, True])
def test_health_counts_a_cut_between_two_followers(*, is_one_way: bool) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            assert (await cluster.replicated(client)).failures_tolerated == 1
            leader, links = await cluster.leader_of("store"), cluster.world.network.links
            one, other = sorted(each.name for each in cluster.nodes if each is not leader)
            cuts = [(one, other)] if is_one_way else [(one, other), (other, one)]
            for cut in cuts:
                links.block(*cut)
            health = await cluster.run_on(leader, leader.node.health.report())
            assert (health.available, health.failures_tolerated) == (True, 0)
            assert [each.text.partition(":")[0] for each in health.problems] == [
                f"{one} and {other} can't reach each other"
            ]
            for cut in cuts:
                links.unblock(*cut)
            assert (await cluster.replicated(client)).failures_tolerated == 1

    Cluster().run(test)
