"""After any faults, all nodes agree again on the members and their metadata."""

from __future__ import annotations

import random

import pytest
from benchmarks.gossip.network import SECOND, Network
from tests.examples import share_of

from quorate.protocol.gossip import Announce, Join, Leave, MemberState

pytestmark = pytest.mark.slow

NODES = 8
HEALING = 600 * SECOND
"""Some twenty exchanges of whole states."""


def trouble(network: Network, chance: random.Random) -> None:
    """Let one thing happen to one node, and some time pass."""
    node = chance.randrange(NODES)
    match chance.randrange(6):
        case 0:
            network.kill(node)
        case 1 if node in network.killed:
            network.killed.remove(node)
            network.restart(node)
            network.step(node, Join(network.now, (str((node + 1) % NODES), "0")))
        case 2:
            network.apart = set(chance.sample(range(NODES), chance.randrange(NODES)))
        case 3:
            network.apart = set()
        case 4 if node not in network.killed:
            network.step(node, Announce(network.now, b"%d" % network.now))
        case 5 if node not in network.killed:
            network.step(node, Leave(network.now))
            network.run(3 * SECOND)
            network.kill(node)
    network.run(chance.randrange(30) * SECOND)


@pytest.mark.parametrize("seed", range(share_of(12)))
def test_all_nodes_agree_after_the_faults_end(seed: int) -> None:
    chance = random.Random(seed)
    network = Network(NODES, seed=seed, loss=0.1)
    for _ in range(15):
        trouble(network, chance)
    network.apart, network.loss = set(), 0.0
    running = [node for node in range(NODES) if node not in network.killed]
    for node in running:
        if len(list(network.nodes[node].members)) == 1:
            network.step(node, Join(network.now, tuple(map(str, range(NODES)))))
    network.run(HEALING)
    for node in running:
        own = network.nodes[node].own
        for other in running:
            assert network.nodes[other].member(node) == own, (node, other)
        for gone in network.killed:
            member = network.nodes[node].member(gone)
            assert member is None or member.state > MemberState.SUSPECT, (node, gone)
