"""Gossip among many nodes: deaths are known in time, and slow nodes cause few false ones."""

from __future__ import annotations

import pytest
from benchmarks.gossip.experiments import PLAIN_SWIM, watch_deaths, watch_slow_nodes
from benchmarks.gossip.network import SECOND

from quorate.protocol.gossip import GossipConfig

pytestmark = pytest.mark.slow

SMALL = 100
LARGE = pytest.param(1000, marks=[pytest.mark.soak, pytest.mark.timeout(900)])


@pytest.mark.parametrize("nodes", [SMALL, LARGE])
def test_a_death_is_known_to_all_within_the_time_of_the_formula(nodes: int) -> None:
    for death in watch_deaths(nodes, 5):
        assert death.all <= GossipConfig().known_to_all_ns(nodes)


@pytest.mark.parametrize("nodes", [SMALL, LARGE])
def test_with_lifeguard_slow_nodes_declare_few_live_nodes_dead(nodes: int) -> None:
    plain, guarded = (
        watch_slow_nodes(nodes, config, stalled=16 * SECOND, well=4 * SECOND, lasts=40 * SECOND)
        for config in (PLAIN_SWIM, GossipConfig())
    )
    assert plain.verdicts >= 10
    assert guarded.verdicts * 10 <= plain.verdicts
