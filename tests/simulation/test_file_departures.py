"""A member leaves only if every file keeps two copies, also one that is written just then."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

import msgspec
import pytest

from quorate.client import AsyncClient
from quorate.engines.cluster import ClusterStore
from quorate.errors import MembershipRefused, Unavailable
from quorate.files.entries import left_key
from quorate.protocol.raft.membership import Remove
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import Mix, WorkloadContext
from quorate.simulation.world import World

pytestmark = pytest.mark.slow


def run(scene: Callable[[World, AsyncClient], Awaitable[None]]) -> None:
    """Play a scene on three nodes that have a file, without planned faults."""
    calm = draw_plan(1, nodes=3, seconds=30, kinds=())
    plan = msgspec.structs.replace(calm, drift=(1.0,), client_timeout=5.0)
    ended: list[bool] = []

    async def play(_context: WorkloadContext, client: AsyncClient, _: str, __: Random) -> None:
        await asyncio.sleep(2)
        await client.files.write("first", b"1")
        await asyncio.sleep(2)
        await scene(world, client)
        ended.append(True)

    world = World(plan, Mix((play,)))
    assert not world.run().violations
    assert ended


def id_of(machine: SimulatedNode) -> int:
    assert machine.node is not None
    return machine.node.status(0).node_id


def followers(world: World) -> list[SimulatedNode]:
    return [each for each in world.machines.values() if each is not world.leader()]


async def holders(client: AsyncClient, path: str) -> set[int]:
    (place,) = await client.files.locations(path)
    return set(place.nodes)


@pytest.mark.parametrize("head_start", [0.1, 0.003, 0.002, 0.001, 0.0, -0.05])
def test_a_member_does_not_take_one_of_two_copies_of_a_new_file(head_start: float) -> None:
    async def scene(world: World, client: AsyncClient) -> None:
        leaver, far = followers(world)
        store = client.store
        assert isinstance(store, ClusterStore)
        world.network.links.block("c0", far.name)
        writer = client.files.writer("new")
        await writer.write(b"2")
        await writer.finish()
        await client.kv.put("k", b"")  # the session has ended while the writer waited for `far`

        async def publish() -> bool:
            await asyncio.sleep(max(0, -head_start))
            with suppress(Unavailable):
                await writer.publish()
                return True
            return False

        async def remove() -> bool:
            await asyncio.sleep(max(0, head_start))
            with suppress(MembershipRefused):
                await store.change_members(Remove(id_of(leaver)))
                leaver.kill()
                leaver.wanted = False
                return True
            return False

        published, removed = await asyncio.gather(publish(), remove())
        assert published or removed
        if published and removed:
            assert id_of(far) in await holders(client, "new")

    run(scene)


def test_the_copies_of_a_member_count_again_if_it_has_stayed() -> None:
    """The leader that put the fence has failed before it could remove the member."""

    async def scene(world: World, client: AsyncClient) -> None:
        stayed, _ = followers(world)
        await client.kv.put(left_key(id_of(stayed)), b"")
        await client.files.write("fenced", b"2")
        assert id_of(stayed) not in await holders(client, "fenced")
        await asyncio.sleep(2)
        await client.files.write("later", b"3")
        assert id_of(stayed) in await holders(client, "later")

    run(scene)
