"""A member that comes back with an empty disk costs the cluster no acknowledged write."""

from __future__ import annotations

import asyncio
from copy import deepcopy
from random import Random

import msgspec
import pytest

from quorate.client import AsyncClient
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import Mix, WorkloadContext
from quorate.simulation.world import World

pytestmark = pytest.mark.slow

WRITES = 100


def test_it_does_not_vote_for_a_member_that_lacks_writes() -> None:
    """One of three was away during the writes, one lost its disk, and the third stops."""
    plan = msgspec.structs.replace(draw_plan(1, nodes=3, seconds=12, kinds=()), drift=(1.0,))
    acknowledged: list[int] = []
    read: list[int] = []

    async def write(_context: WorkloadContext, client: AsyncClient, _: str, __: Random) -> None:
        await asyncio.sleep(2)
        old, lost, up = world.machines.values()
        old.kill()
        for number in range(WRITES):
            await client.kv.put(f"acknowledged/{number}", "x")
            acknowledged.append(number)
        lost.kill()
        lost.files = VirtualFiles()
        lost.damaged = True
        lost.start()
        await asyncio.sleep(1)
        up.kill()
        old.start()
        await asyncio.sleep(3)
        up.start()
        found = await client.kv.range(prefix="acknowledged/")
        read.append(found.count)

    world = World(plan, Mix((write,)))
    assert not world.run().violations
    assert len(acknowledged) == WRITES
    assert read == [WRITES]
    refusal = world.machines["n2"].refusal
    assert refusal is not None
    assert "lost its data" in str(refusal)


def test_an_older_copy_of_a_disk_is_refused() -> None:
    """One of three comes back with its directory as it was before the writes."""
    plan = msgspec.structs.replace(draw_plan(1, nodes=3, seconds=8, kinds=()), drift=(1.0,))

    async def write(_context: WorkloadContext, client: AsyncClient, _: str, __: Random) -> None:
        await asyncio.sleep(2)
        rolled_back = next(each for each in world.machines.values() if each is not world.leader())
        rolled_back.kill()
        copy = deepcopy(rolled_back.files)
        rolled_back.start()
        await asyncio.sleep(1)
        for number in range(WRITES):
            await client.kv.put(f"acknowledged/{number}", "x")
        await asyncio.sleep(1)
        rolled_back.kill()
        rolled_back.files = copy
        rolled_back.damaged = True
        rolled_back.start()
        await asyncio.sleep(1)
        refused.append(str(rolled_back.refusal))

    refused: list[str] = []
    world = World(plan, Mix((write,)))
    assert not world.run().violations
    assert "is an older copy of its data" in refused[0]


@pytest.mark.parametrize(("part", "is_refused"), [("snapshots", False), ("wal", True)])
def test_a_disk_is_healed_of_a_lost_part_unless_that_had_its_votes(
    part: str, *, is_refused: bool
) -> None:
    plan = msgspec.structs.replace(
        draw_plan(1, nodes=3, seconds=8, kinds=()), drift=(1.0,), snapshot_entries=20
    )

    async def write(_context: WorkloadContext, client: AsyncClient, _: str, __: Random) -> None:
        await asyncio.sleep(2)
        for number in range(2 * WRITES):
            await client.kv.put(f"acknowledged/{number}", "x")
        follower = next(each for each in world.machines.values() if each is not world.leader())
        follower.kill()
        for path in follower.files.paths():
            if f"/{part}/" in path:
                follower.files.remove(path)
        follower.damaged = True
        follower.start()
        await asyncio.sleep(1)
        refused.append(str(follower.refusal))

    refused: list[str] = []
    world = World(plan, Mix((write,)))
    violations = world.run().violations
    assert "remove" in refused[0] if is_refused else (refused, violations) == (["None"], ())


@pytest.mark.parametrize("seed", [15, 81, 144, 177])
def test_two_empty_disks_are_no_new_cluster_while_the_third_member_runs(seed: int) -> None:
    plan = msgspec.structs.replace(draw_plan(seed, nodes=3, seconds=6, kinds=()), drift=(1.0,))

    async def write(_context: WorkloadContext, client: AsyncClient, _: str, __: Random) -> None:
        await asyncio.sleep(2)
        for number in range(WRITES):
            await client.kv.put(f"acknowledged/{number}", "x")
        await asyncio.sleep(1)
        lost = list(world.machines.values())[:2]
        for machine in lost:
            machine.kill()
            machine.files = VirtualFiles()
            machine.damaged = True
        for machine in lost:
            machine.start()
        await asyncio.sleep(2)
        left = world.machines["n3"].node
        kept.append(0 if left is None else left.machine.revision)

    kept: list[int] = []
    world = World(plan, Mix((write,)))
    world.run()
    assert kept
    assert kept[0] > WRITES
