"""Tests the placement of data on a simulated cluster: all nodes agree on it, also when some die."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import msgspec
import pytest

from quorate.engines.cluster import ClusterStore
from quorate.errors import InvalidRequest
from quorate.hosting.placement import PlacementDriver
from quorate.protocol.placement import View
from quorate.protocol.raft.membership import AddLearner, Configuration, Member, Remove
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.plan import draw_plan
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND
from quorate.simulation.world import World


class Patient(PlacementDriver):
    """A placement driver that reports moved data only when the test calls `finish`."""

    def ready(self, epoch: int) -> None:
        """Do nothing until `finish`."""

    def finish(self) -> None:
        assert self.view is not None
        super().ready(self.view.epoch)


class Cluster:
    """Three nodes and a client."""

    def __init__(self) -> None:
        plan = msgspec.structs.replace(draw_plan(1, nodes=3), faults=())
        self.world = World(plan)
        for machine in self.world.machines.values():
            machine.start()
        self.process = Process(self.world.network, "somebody", 1, VirtualFiles())
        self.store = self.call(self._connect())

    async def _connect(self) -> ClusterStore:
        addresses = [machine.address for machine in self.world.members()]
        return ClusterStore(addresses, timeout=30.0, ports=self.process.ports)

    def call[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        task = self.process.start(work)
        self.until(task.done)
        return task.result()

    def until(self, condition: Callable[[], bool]) -> None:
        scheduler = self.world.scheduler
        scheduler.run(scheduler.now + 60 * SECOND, condition)
        assert condition(), "not within a minute"

    def views(self) -> list[View | None]:
        """Return the placement that each running node sees; None if it has not started yet."""
        return [
            machine.node.ring.view if machine.node is not None and machine.serving else None
            for machine in self.world.members()
            if machine.running
        ]

    def agreed(self, epoch: int) -> View:
        """Wait until all nodes see the same placement, of this epoch."""
        self.until(lambda: all(view and view.epoch == epoch for view in self.views()))
        views = self.views()
        assert all(view == views[0] for view in views)
        assert views[0] is not None
        return views[0]

    def add(self, name: str) -> int:
        """Let a new machine join; return the node's id."""
        machine = self.world.new_machine(name)
        identifier = 1000 + len(self.world.machines)
        member = Member(identifier, name, machine.address)
        self.call(self.store.change_members(AddLearner(member)))
        machine.start()
        return identifier

    def prepare(self, node: int) -> None:
        """Let a node report that it has all of its data."""
        for machine in self.world.members():
            if machine.node is not None and machine.node.status(0).node_id == node:
                assert machine.process is not None
                assert isinstance(machine.node.ring, Patient)
                machine.process.loop.enter(machine.node.ring.finish)

    def leader(self) -> SimulatedNode:
        self.until(lambda: self.world.leader() is not None)
        leader = self.world.leader()
        assert leader is not None
        return leader


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr("quorate.node.assembly.PlacementDriver", Patient)
    # Nodes that are killed on purpose would fill the log.
    logging.disable(logging.CRITICAL)
    cluster = Cluster()
    yield cluster
    assert not cluster.world.history.violations
    cluster.world._end()
    logging.disable(logging.NOTSET)


def test_data_is_placed_when_a_client_first_asks_for_the_placement(cluster: Cluster) -> None:
    members = cluster.call(cluster.store.members()).members
    assert cluster.views() == [None, None, None]
    view = cluster.call(cluster.store.ring())
    assert cluster.agreed(1) == view
    assert [node.identifier for node in view.current.nodes] == [each.id for each in members]


def test_a_follower_can_start_the_placement(cluster: Cluster) -> None:
    leader = cluster.leader()
    follower = next(each for each in cluster.world.members() if each is not leader)
    assert follower.node is not None
    assert follower.process is not None
    follower.process.loop.enter(follower.node.ring.begin)
    cluster.agreed(1)


@pytest.mark.slow
def test_data_moves_to_a_new_node_although_the_leader_dies(cluster: Cluster) -> None:
    cluster.call(cluster.store.ring())
    newcomer = cluster.add("n4")
    view = cluster.agreed(2)
    assert view.awaited == {newcomer}

    # The new node tells the leader that it is ready, but the leader dies before this is committed.
    leader = cluster.leader()
    leader.kill()
    cluster.prepare(newcomer)
    ended = cluster.agreed(3)
    assert (ended.target, ended.current) == (None, view.target)

    leader.start()
    cluster.until(lambda: len(cluster.views()) == 4)
    assert cluster.agreed(3) == ended


def test_a_drained_node_has_no_data_until_its_weight_rises_again(cluster: Cluster) -> None:
    cluster.call(cluster.store.ring())
    newcomer = cluster.add("n4")
    cluster.agreed(2)
    cluster.prepare(newcomer)
    cluster.agreed(3)

    cluster.call(cluster.store.place_node(newcomer, weight=0.0))
    view = cluster.agreed(4)
    assert newcomer not in view.awaited
    for node in view.awaited:
        cluster.prepare(node)
    view = cluster.agreed(5)
    assert newcomer not in [node.identifier for node in view.current.nodes]

    cluster.call(cluster.store.place_node(newcomer, weight=2.0, zone="attic"))
    view = cluster.agreed(6)
    assert view.awaited == {newcomer}
    (placed,) = [node for node in view.wanted if node.identifier == newcomer]
    assert (placed.weight, placed.zone) == (2.0, "attic")


def test_a_removed_member_has_no_data(cluster: Cluster) -> None:
    members = [each.id for each in cluster.call(cluster.store.members()).members]
    cluster.call(cluster.store.ring())
    cluster.call(cluster.store.change_members(Remove(members[0])))
    removed = next(
        each
        for each in cluster.world.members()
        if each.node is not None and each.node.status(0).node_id == members[0]
    )
    removed.wanted = False
    # The remaining nodes may not know all that the others had committed.
    assert cluster.agreed(2).awaited == set(members[1:])
    for node in members[1:]:
        cluster.prepare(node)
    view = cluster.agreed(3)
    assert [node.identifier for node in view.current.nodes] == members[1:]


@pytest.mark.parametrize(
    ("weight", "complaint"),
    [
        (-1.0, "must be 0 or between"),
        (float("nan"), "must be 0 or between"),
        (1e300, "must be 0 or between"),
    ],
)
def test_an_invalid_weight_is_refused(cluster: Cluster, weight: float, complaint: str) -> None:
    node = cluster.call(cluster.store.members()).members[0].id
    with pytest.raises(InvalidRequest, match=complaint):
        cluster.call(cluster.store.place_node(node, weight=weight))


def test_unknown_nodes_and_draining_the_last_node_are_refused(
    cluster: Cluster,
) -> None:
    with pytest.raises(InvalidRequest, match="no member"):
        cluster.call(cluster.store.place_node(7, weight=2.0))
    first, second, third = (each.id for each in cluster.call(cluster.store.members()).members)
    cluster.call(cluster.store.place_node(first, weight=0.0))
    cluster.call(cluster.store.place_node(second, weight=0.0))
    with pytest.raises(InvalidRequest, match="no node would hold"):
        cluster.call(cluster.store.place_node(third, weight=0.0))


class Eager(PlacementDriver):
    """A placement driver that starts the placement as soon as possible."""

    def update(self) -> None:
        before = self.view
        super().update()
        self.begin()
        assert before is None or (self.view is not None and self.view.epoch >= before.epoch)


def run(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a world in which members are replaced, killed and cut off while data moves."""
    monkeypatch.setattr("quorate.node.assembly.PlacementDriver", Eager)
    logging.disable(logging.CRITICAL)
    world = World(draw_plan(seed))
    at_the_end: list[tuple[View | None, Configuration]] = []
    end = world._end

    def look() -> None:
        at_the_end.extend(
            (machine.node.ring.view, machine.group.raft.configuration)
            for machine in world.members()
            if machine.node is not None and machine.group is not None and machine.serving
        )
        end()

    monkeypatch.setattr(world, "_end", look)
    result = world.run()
    logging.disable(logging.NOTSET)
    assert not result.violations
    assert at_the_end
    for view, configuration in at_the_end:
        assert view is not None
        assert view.target is None
        assert tuple(node.identifier for node in view.current.nodes) == configuration.identifiers


@pytest.mark.slow
def test_data_is_on_all_members_after_all_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    run(3, monkeypatch)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(60))
def test_data_is_on_all_members_after_any_seed(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    run(seed, monkeypatch)
