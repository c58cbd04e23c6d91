"""Placement: distinct nodes and zones, shares by weight, and no needless movement."""

from __future__ import annotations

from collections import Counter
from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.protocol.placement import (
    Move,
    PlacedNode,
    Placement,
    decode_placement,
    encode_placement,
    first_placement,
    moves_between,
    next_placement,
)
from quorate.protocol.placement.balancer import quotas, spread_over

PARTITIONS = 256


def equal_nodes(count: int, zones: int = 1) -> list[PlacedNode]:
    return [PlacedNode(each + 1, zone=f"zone {each % zones}") for each in range(count)]


def held(placement: Placement) -> Counter[int]:
    return Counter(node for row in placement.rows for node in row)


def moved(before: Placement, after: Placement) -> int:
    return sum(len(move.gained) for move in moves_between(before, after))


def least_moved(before: Placement, after: Placement) -> int:
    """What has to move whatever one does: all that nodes hold more of than before."""
    return (held(after) - held(before)).total()


clusters = st.lists(
    st.builds(
        PlacedNode,
        st.integers(1, 40),
        st.sampled_from([0.1, 0.5, 1.0, 1.0, 2.0, 3.7]),
        st.sampled_from(["a", "b", "c", "d"]),
    ),
    min_size=1,
    max_size=12,
    unique_by=lambda node: node.identifier,
)


def check(placement: Placement) -> None:
    """Distinct nodes, zones as even as their sizes allow, every node at its quota."""
    nodes = placement.nodes
    sizes = Counter(node.zone for node in nodes)
    zones = {node.identifier: node.zone for node in nodes}
    width = min(placement.replicas, len(nodes))
    for row in placement.rows:
        assert len(set(row)) == len(row) == width
        used = Counter(zones[node] for node in row)
        fullest = max(used.values())
        assert all(used[zone] >= min(size, fullest - 1) for zone, size in sizes.items())
    expected = quotas(nodes, spread_over(nodes, width), len(placement.rows))
    assert held(placement) == Counter(expected)


@settings(max_examples=share_of(50))
@given(clusters, clusters, st.integers(1, 5), st.integers(1, 5))
def test_any_cluster_can_become_any_other(
    one: list[PlacedNode], other: list[PlacedNode], replicas: int, later: int
) -> None:
    before = first_placement(one, partitions=32, replicas=replicas)
    check(before)
    after = next_placement(before, other, replicas=later)
    check(after)
    assert after is before or after.epoch == before.epoch + 1


@pytest.mark.slow
@settings(max_examples=share_of(30))
@given(st.integers(1, 30), st.integers(1, 4), st.integers(1, 4))
def test_a_joining_node_takes_its_share_and_nothing_else_moves(
    count: int, replicas: int, zones: int
) -> None:
    zones = zones if count % zones == 0 else 1
    before = first_placement(equal_nodes(count), partitions=PARTITIONS, replicas=replicas)
    after = next_placement(before, equal_nodes(count + 1))
    share = PARTITIONS * min(replicas, count + 1) / (count + 1)
    for amount in held(after).values():
        assert abs(amount - share) <= max(0.05 * share, 1.0)
    assert moved(before, after) <= 1.05 * least_moved(before, after)
    back = next_placement(after, equal_nodes(count))
    assert moved(after, back) <= 1.05 * least_moved(after, back)


@pytest.mark.slow
def test_a_sixth_node_moves_a_sixth_of_the_data() -> None:
    before = first_placement(equal_nodes(5, zones=5))
    after = next_placement(before, equal_nodes(6, zones=6))
    sixth = 4096 * 3 / 6
    assert moved(before, after) <= 1.05 * sixth
    assert all(abs(amount - sixth) <= 0.05 * sixth for amount in held(after).values())


@pytest.mark.slow
def test_nodes_are_first_equally_often_and_rarely_change() -> None:
    before = first_placement(equal_nodes(5, zones=5))
    after = next_placement(before, equal_nodes(6, zones=6))
    for placement, share in ((before, 4096 / 5), (after, 4096 / 6)):
        firsts = Counter(row[0] for row in placement.rows)
        assert all(abs(often - share) <= 0.1 * share for often in firsts.values())
    changed = sum(old[0] != new[0] for old, new in zip(before.rows, after.rows, strict=True))
    assert changed <= 1.5 * 4096 / 6


def test_a_node_with_twice_the_weight_holds_twice_as_much() -> None:
    nodes = [PlacedNode(1, 2.0), *(PlacedNode(each) for each in range(2, 8))]
    amounts = held(first_placement(nodes, partitions=800))
    assert amounts[1] == 600
    assert {amounts[node] for node in range(2, 8)} == {300}


def test_a_node_too_heavy_for_its_share_holds_every_partition_once() -> None:
    nodes = [PlacedNode(1, 100.0), *(PlacedNode(each) for each in range(2, 6))]
    assert held(first_placement(nodes, partitions=100)) == {1: 100, 2: 50, 3: 50, 4: 50, 5: 50}


def test_replacing_a_node_moves_only_what_it_held() -> None:
    before = first_placement(equal_nodes(5), partitions=PARTITIONS)
    after = next_placement(before, [*equal_nodes(4), PlacedNode(9, zone="zone 0")])
    gone = held(before)[5]
    assert moved(before, after) <= 1.05 * gone
    assert all(move.lost.count(5) or move.lost for move in moves_between(before, after))


def test_a_table_is_the_same_in_every_process_and_release() -> None:
    encoded = encode_placement(first_placement(equal_nodes(7, zones=3), partitions=64))
    assert sha256(encoded).hexdigest()[:16] == "99846243fe6faee6"


def test_a_change_that_changes_nothing_keeps_the_epoch() -> None:
    before = first_placement(equal_nodes(4), partitions=8)
    assert next_placement(before, equal_nodes(4)[::-1]) is before
    assert list(moves_between(before, before)) == []


def test_moves_say_which_nodes_copy_and_which_delete() -> None:
    before = Placement(1, 2, (), ((1, 2), (2, 3)))
    after = Placement(2, 2, (), ((1, 2), (4, 3)))
    assert list(moves_between(before, after)) == [Move(1, (4,), (2,))]


def test_a_table_can_be_encoded_and_decoded() -> None:
    placement = first_placement([PlacedNode(2**62, 1.5, "north"), PlacedNode(7)], partitions=16)
    assert decode_placement(encode_placement(placement)) == placement
    assert set(placement.owners(b"any key")) == {7, 2**62}


def test_foreign_bytes_and_later_formats_are_refused() -> None:
    with pytest.raises(InvalidRequest, match="not a placement table"):
        decode_placement(b"\x93abc")
    encoded = encode_placement(first_placement(equal_nodes(1), partitions=1))
    assert encoded[1] == 1
    with pytest.raises(InvalidRequest, match="format 2"):
        decode_placement(encoded[:1] + b"\x02" + encoded[2:])


def test_what_makes_no_sense_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="0 nodes"):
        first_placement([])
    with pytest.raises(ConfigurationError, match="0 replicas"):
        first_placement(equal_nodes(3), replicas=0)
    with pytest.raises(ConfigurationError, match="0 partitions"):
        first_placement(equal_nodes(3), partitions=0)
    with pytest.raises(ConfigurationError, match="twice"):
        first_placement([PlacedNode(1), PlacedNode(1, 2.0)])
    with pytest.raises(ConfigurationError, match="weight"):
        PlacedNode(1, -1.0)
