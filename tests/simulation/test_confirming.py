"""Tests that only a leader that a quorum confirms answers its gateway, and renews leases."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import msgspec
import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import Unavailable
from quorate.gateways.etcd.node_state import LocalNode
from quorate.gateways.etcd.txn import PRESENT
from quorate.kv.commands import Refusal
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.plan import draw_plan
from quorate.simulation.scheduler import SECOND
from quorate.simulation.world import World
from quorate.store.types import RangeResult


@pytest.fixture
def world() -> Iterator[World]:
    """Three nodes without clients or faults."""
    world = World(msgspec.structs.replace(draw_plan(1, nodes=3), faults=()))
    for machine in world.machines.values():
        machine.start()
    yield world
    world._end()


def until(world: World, condition: Callable[[], bool]) -> None:
    world.scheduler.run(world.scheduler.now + 20 * SECOND, condition)
    assert condition()


def read(world: World, machine: SimulatedNode) -> RangeResult | Refusal | None:
    """Read from a node in the way its own gateway does."""
    assert machine.node is not None
    answers: list[RangeResult | Refusal | None] = []
    LocalNode(machine.node).read(PRESENT, answers.append)
    until(world, lambda: bool(answers))
    (answer,) = answers
    return answer


def test_a_leader_answers_its_own_gateway_until_it_is_cut_off(world: World) -> None:
    until(world, lambda: world.leader() is not None)
    leader = world.leader()
    assert leader is not None
    assert isinstance(read(world, leader), RangeResult)
    others = [each for each in world.machines.values() if each is not leader]
    assert [read(world, each) for each in others] == [None, None]

    for other in others:
        world.network.links.block(leader.name, other.name)
        world.network.links.block(other.name, leader.name)
    assert read(world, leader) is None


def test_a_leader_that_is_cut_off_from_its_followers_renews_no_lease() -> None:
    """The next leader would not know of the renewal, and could end the lease too early."""

    async def test(cluster: Cluster) -> None:
        leader = await cluster.leader_of("store")
        links = cluster.world.network.links
        async with cluster.client(first=leader) as client:
            lease = await client.kv.grant(60)
            await client.kv.keep_alive(lease.id)
            for other in (each for each in cluster.nodes if each is not leader):
                links.block(leader.name, other.name)
                links.block(other.name, leader.name)
                links.block(cluster.process.name, other.name)
            with pytest.raises(Unavailable):
                await client.kv.keep_alive(lease.id)

    Cluster(small=True).run(test)
