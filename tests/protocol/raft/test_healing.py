"""A member whose disk has lost acknowledged entries helps to elect nobody who lacks them."""

from __future__ import annotations

import msgspec
import pytest
from tests.examples import share_of
from tests.protocol.raft.network import CONFIG, MILLISECOND, Network, Node

from quorate.protocol.raft import Role
from quorate.protocol.raft.healing import after_loss
from quorate.protocol.raft.messages import TimeoutNow
from quorate.protocol.raft.step import Receive

SECOND = 1_000 * MILLISECOND


def lose_entries(node: Node, kept: int) -> None:
    node.crash()
    disk, last = node.disk, node.disk.entries[-1]
    disk.hard_state = after_loss(disk.hard_state, (last.term, last.index))
    del disk.entries[kept:]
    node.start()


@pytest.mark.parametrize("seed", range(share_of(50)))
def test_an_entry_survives_on_the_one_disk_that_still_has_it(seed: int) -> None:
    network = Network(seed)
    intact = network.elect()
    damaged, late = (node for node in network.nodes.values() if node is not intact)
    network.run(SECOND)
    late.crash()
    network.propose(intact, 1)
    network.run_until(lambda: network.values(intact) == [b"1"])
    intact.crash()
    lose_entries(damaged, kept=1)
    network.run(SECOND)  # else the entry may still be on its way to the late node
    late.start()
    network.run(3 * SECOND)
    assert Role.LEADER not in (damaged.raft.role, late.raft.role)
    intact.start()
    network.run_until(lambda: all(network.values(e) == [b"1"] for e in network.nodes.values()))
    network.run(SECOND)
    assert damaged.disk.hard_state.floor is None


def test_a_leader_that_rests_sends_the_lost_entries_again() -> None:
    network = Network(1, config=msgspec.structs.replace(CONFIG, quiesce_ns=200 * MILLISECOND))
    leader = network.elect()
    network.propose(leader, 1)
    network.run_until(lambda: all(node.raft.core.quiescent for node in network.nodes.values()))
    damaged = next(node for node in network.nodes.values() if node is not leader)
    lose_entries(damaged, kept=0)
    network.run_until(lambda: network.values(damaged) == [b"1"])


def test_it_does_not_lead_even_if_it_is_asked_to() -> None:
    network = Network(1)
    leader = network.elect()
    network.run(SECOND)
    damaged = next(node for node in network.nodes.values() if node is not leader)
    lose_entries(damaged, kept=0)
    damaged.raft.core.leader = leader.id
    damaged.step(Receive(network.now, leader.id, TimeoutNow(damaged.raft.term)))
    assert damaged.raft.role is Role.FOLLOWER
