"""Tests that a follower catches up while clients go on writing."""

from __future__ import annotations

import asyncio
from random import Random

import msgspec
import pytest

from quorate.client import AsyncClient
from quorate.node.config import Tuning
from quorate.protocol.raft import RaftConfig
from quorate.simulation.plan import draw_plan
from quorate.simulation.scheduler import SECOND
from quorate.simulation.workloads import Mix, WorkloadContext
from quorate.simulation.world import World

pytestmark = pytest.mark.slow

AWAY = (2 * SECOND, 3 * SECOND)
END_SECONDS = 6


async def write(context: WorkloadContext, client: AsyncClient, name: str, _: Random) -> None:
    number = 0
    while context.scheduler.now < END_SECONDS * SECOND:
        number += 1
        await client.kv.put(f"{name}/{number % 100}", "x" * 100)
        await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    ("tuning", "snapshot_entries"),
    [
        # The snapshot has many chunks, and the leader makes the next one before all are sent.
        pytest.param(Tuning(raft=RaftConfig(chunk_bytes=500), gossip=None), 10, id="snapshot"),
        pytest.param(
            Tuning(raft=RaftConfig(append_bytes_max=500), log_bytes=1000, gossip=None),
            100_000,
            id="log on disk",
        ),
    ],
)
def test_a_follower_gets_what_has_left_the_memory_of_the_leader(
    tuning: Tuning, snapshot_entries: int
) -> None:
    plan = msgspec.structs.replace(
        draw_plan(1, nodes=3, seconds=END_SECONDS, kinds=()),
        tuning=tuning,
        snapshot_entries=snapshot_entries,
        drift=(1.0,),
        preemption=0,
    )
    world = World(plan, Mix((write,) * 2))
    reached = []

    def leave() -> None:
        away = next(name for name in world.machines if world.machines[name] is not world.leader())
        others = [name for name in (*world.machines, *world.clients) if name != away]
        links = [*((away, other) for other in others), *((other, away) for other in others)]
        for link in links:
            world.network.links.block(*link)
            world.scheduler.at(AWAY[1], world.network.links.unblock, *link)
        world.scheduler.at(AWAY[1], note_what_it_lacks, away)

    def note_what_it_lacks(away: str) -> None:
        leader = world.leader()
        assert leader is not None
        assert leader.node is not None
        world.scheduler.after(SECOND, look, away, leader.node.applied_index)

    def look(away: str, wanted: int) -> None:
        node = world.machines[away].node
        assert node is not None
        reached.append(node.applied_index >= wanted)

    world.scheduler.at(AWAY[0], leave)
    assert not world.run().violations
    assert reached == [True]
