"""Tests of gossip between simulated nodes that die, leave or are cut off."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import msgspec
import pytest

from quorate.protocol.gossip import GossipConfig, MemberState
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.plan import draw_plan
from quorate.simulation.scheduler import SECOND
from quorate.simulation.world import Result, World

ALIVE, SUSPECT, DEAD, LEFT = MemberState


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Nodes that are killed on purpose would fill the log."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def gossiping(seed: int, nodes: int, *, calm: bool = True) -> World:
    plan = draw_plan(seed, nodes=nodes)
    tuning = msgspec.structs.replace(plan.tuning, gossip=GossipConfig())
    faults = () if calm else plan.faults
    return World(msgspec.structs.replace(plan, tuning=tuning, faults=faults))


@contextmanager
def running(nodes: int, busy: str = "") -> Iterator[World]:
    """Run nodes without clients or planned faults. The node `busy` uses half of its processor."""
    world = gossiping(1, nodes)
    for machine in world.machines.values():
        machine.start()
        process = machine.process
        if machine.name == busy and process is not None:
            half = partial(lambda clock: clock.monotonic() // 2, process.clock)
            process.ports = dataclasses.replace(process.ports, processor=half)
    try:
        until(world, 20, lambda: believed(world) == dict.fromkeys(world.machines, ALIVE))
        yield world
    finally:
        assert not world.history.violations
        world._end()


def until(world: World, seconds: float, condition: Callable[[], bool]) -> float:
    """Let time pass until the condition holds; return how many seconds it took."""
    begin = world.scheduler.now
    world.scheduler.run(begin + int(seconds * SECOND), condition)
    assert condition(), f"not within {seconds} s"
    return (world.scheduler.now - begin) / SECOND


def believed(world: World, observers: str = "") -> dict[str, MemberState] | None:
    """Return the member states that all running nodes agree on; None while they differ.

    `observers` has the names of the nodes to ask; "" asks all.
    """
    views = []
    for machine in world.machines.values():
        if machine.node is None or not machine.serving:
            continue
        if not observers or machine.name in observers:
            views.append(
                {
                    member.address.partition(":")[0]: member.state
                    for member in machine.node.gossip.protocol.members
                }
            )
    return views[0] if views and all(view == views[0] for view in views) else None


@pytest.mark.slow
def test_all_others_see_that_a_node_dies_and_comes_back() -> None:
    with running(5) as world:
        victim = world.machines["n3"]
        everybody = dict.fromkeys(world.machines, ALIVE)
        victim.kill()
        took = until(world, 30, lambda: believed(world) == {**everybody, "n3": DEAD})
        assert took <= GossipConfig().known_to_all_ns(5) / SECOND
        victim.start()
        # When its connections open, states are exchanged at once, without waiting for a probe.
        until(world, 5, lambda: believed(world) == everybody)


@pytest.mark.slow
def test_the_sides_of_a_partition_see_each_other_dead_and_later_alive() -> None:
    with running(5) as world:
        everybody = dict.fromkeys(world.machines, ALIVE)
        few, many = ("n1", "n2"), ("n3", "n4", "n5")
        cuts = [
            (here, there)
            for one in few
            for other in many
            for here, there in ((one, other), (other, one))
        ]
        for cut in cuts:
            world.network.links.block(*cut)
        expected_few = {**everybody, **dict.fromkeys(many, DEAD)}
        expected_many = {**everybody, **dict.fromkeys(few, DEAD)}
        until(
            world,
            120,
            lambda: (
                believed(world, "n1 n2") == expected_few
                and believed(world, "n3 n4 n5") == expected_many
            ),
        )
        for cut in cuts:
            world.network.links.unblock(*cut)
        until(world, 30, lambda: believed(world) == everybody)


def test_a_node_that_stops_cleanly_has_left_and_was_never_suspected() -> None:
    with running(3) as world:
        leaver = world.machines["n2"]
        assert leaver.node is not None
        assert leaver.process is not None
        stopped = leaver.process.start(leaver.node.stop())
        until(world, 5, stopped.done)
        assert stopped.exception() is None
        leaver.kill()
        everybody = dict.fromkeys(world.machines, ALIVE)
        until(world, 5, lambda: believed(world) == {**everybody, "n2": LEFT})
        for machine in world.members():
            if machine.node is not None:
                assert machine.node.gossip.counters()["gossip_suspicions_total"] == 0


def test_a_node_that_pauses_for_three_seconds_is_suspected_but_not_dead() -> None:
    with running(3) as world:
        paused = world.machines["n1"]
        assert paused.process is not None
        paused.process.loop.pause(3 * SECOND)
        until(world, 10, lambda: state_of(world, paused) is SUSPECT)
        until(world, 10, lambda: believed(world) == dict.fromkeys(world.machines, ALIVE))


def test_a_node_tells_the_others_how_busy_it_is() -> None:
    with running(3, busy="n2") as world:
        observer = world.machines["n1"].node
        assert observer is not None

        def loads() -> dict[str, float]:
            return {each.name: each.load for each in observer.gossip.members(0).members}

        until(world, 15, lambda: loads() == {"n1": 0.0, "n2": 0.5, "n3": 0.0})


def state_of(world: World, machine: SimulatedNode) -> MemberState | None:
    """Return the state in which node n3 sees another node."""
    observer = world.machines["n3"].node
    assert observer is not None
    for member in observer.gossip.protocol.members:
        if member.address == machine.address:
            return member.state
    return None


@pytest.mark.slow
def test_no_node_is_seen_dead_when_only_datagrams_are_lost() -> None:
    with running(3) as world:
        for machine in world.machines.values():
            assert machine.process is not None
            machine.process.host.sockets.clear()

        def someone_is_dead() -> bool:
            return any(
                member.state is DEAD
                for machine in world.machines.values()
                if machine.node is not None
                for member in machine.node.gossip.protocol.members
            )

        world.scheduler.run(world.scheduler.now + 60 * SECOND, someone_is_dead)
        assert not someone_is_dead()


def run(seed: int) -> Result:
    return gossiping(seed, 0, calm=False).run()


@pytest.mark.slow
def test_a_run_with_gossip_has_no_violation_and_repeats_with_its_seed() -> None:
    first = run(11)
    assert not first.violations
    assert run(11).trace == first.trace


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(100))
def test_no_seed_with_gossip_has_a_violation(seed: int) -> None:
    assert not run(seed).violations
