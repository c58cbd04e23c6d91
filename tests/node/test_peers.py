"""Which peers a node connects to and accepts, besides the members in its log."""

from __future__ import annotations

from quorate.node.members.peers import KnownPeers
from quorate.protocol.raft import Member

ONE, TWO, THREE = (Member(node, f"n{node}", f"n{node}:7400") for node in (1, 2, 3))


def test_a_removed_member_is_refused() -> None:
    known = KnownPeers(1, ())
    known.update((ONE, TWO, THREE), 1)
    known.update((ONE, TWO), 9)
    assert not known.is_welcome(3)
    assert 3 not in known.addresses


def test_a_member_is_accepted_again_if_its_removal_is_taken_back() -> None:
    known = KnownPeers(1, ())
    known.update((ONE, TWO, THREE), 1)
    known.update((ONE, TWO), 9)
    known.update((ONE, TWO, THREE), 1)
    assert known.is_welcome(3)
    assert known.addresses[3] == "n3:7400"


def test_a_member_whose_addition_is_taken_back_may_still_lead_and_gets_answers() -> None:
    known = KnownPeers(1, ())
    known.update((ONE, TWO), 1)
    known.update((ONE, TWO, THREE), 9)
    known.update((ONE, TWO), 1)
    assert known.is_welcome(3)
    assert known.addresses[3] == "n3:7400"


def test_a_node_connects_to_peers_that_introduce_themselves() -> None:
    known = KnownPeers(1, ())
    known.update((ONE, TWO), 1)
    assert known.introduce(3, "elsewhere:7400")
    assert known.addresses[3] == "elsewhere:7400"
    known.update((ONE, TWO, THREE), 9)
    assert known.addresses[3] == "n3:7400"
    known.update((ONE, TWO), 12)
    assert not known.is_welcome(3)


def test_invalid_addresses_are_not_remembered() -> None:
    known = KnownPeers(1, ())
    assert not known.introduce(3, "nowhere")
    assert known.addresses == {}
