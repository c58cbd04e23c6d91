"""Gossip between a few nodes: joining, leaving, probes, suspicions and deaths."""

from __future__ import annotations

import random

import msgspec
import pytest
from benchmarks.gossip.network import SECOND, Network

from quorate.errors import ConfigurationError, FrameInvalid, LimitExceeded
from quorate.protocol.gossip import (
    Announce,
    Datagram,
    Gossip,
    GossipConfig,
    Join,
    Leave,
    Member,
    MemberState,
    Output,
    Receive,
    ReceiveState,
    StateReply,
    StateRequest,
    TimerFired,
    decode_datagram,
    decode_state,
    encode_datagram,
    encode_state,
)
from quorate.protocol.gossip.messages import (
    Ack,
    Alive,
    Dead,
    Message,
    Nack,
    News,
    Ping,
    PingRequest,
    Suspected,
)

ALIVE, SUSPECT, DEAD, LEFT = MemberState
LONG = 400 * SECOND
"""Enough for states to be exchanged several times among a few nodes."""


def beliefs(network: Network, about: int) -> set[MemberState | None]:
    """What all nodes that still run believe of one."""
    found = set()
    for node, gossip in enumerate(network.nodes):
        if node not in network.killed and node != about:
            member = gossip.member(about)
            found.add(None if member is None else member.state)
    return found


class Alone:
    """One node in the hands of the test, which plays all others: 2, 3, 4 and so on."""

    def __init__(self, others: int = 4, config: GossipConfig | None = None) -> None:
        self.at = 0
        self.answered = False
        self.gossip = Gossip(
            cluster=1,
            own=Member(1, "1"),
            at=0,
            draw=random.Random(1).random,
            config=config or GossipConfig(),
        )
        members = tuple(Member(node, str(node)) for node in range(2, 2 + others))
        self.output = self.gossip.step(ReceiveState(0, StateReply(1, 2, members)))

    def hear(self, *news: News, message: Message | None = None, sender: int = 2) -> Output:
        datagram = Datagram(1, sender, message, news)
        self.output = self.gossip.step(Receive(self.at, str(sender), datagram))
        return self.output

    def wait(self, seconds: float) -> list[tuple[str, Datagram]]:
        """Let time pass, and return what was sent meanwhile."""
        until = self.at + int(seconds * SECOND)
        sent = []
        while self.output.deadline and self.output.deadline <= until:
            self.at = self.output.deadline
            self.output = self.gossip.step(TimerFired(self.at))
            sent += self.output.datagrams
            for _, ping in messages(self.output.datagrams, Ping) if self.answered else ():
                self.hear(message=Ack(ping.sequence))
        self.at = until
        return sent

    def wait_for_ping(self) -> tuple[str, Ping]:
        while True:
            for address, datagram in self.wait(0.05):
                if isinstance(datagram.message, Ping):
                    return address, datagram.message

    def state(self, node: int) -> MemberState | None:
        member = self.gossip.member(node)
        return None if member is None else member.state


def messages(sent: list[tuple[str, Datagram]], kind: type[Message]) -> list[tuple[str, Message]]:
    return [(to, each.message) for to, each in sent if isinstance(each.message, kind)]


def test_nodes_find_one_another_through_one_address() -> None:
    network = Network(6, strangers=True)
    for node in range(1, 6):
        network.step(node, Join(network.now, ("0",)))
    network.run(5 * SECOND)
    for node in range(6):
        assert beliefs(network, node) == {ALIVE}


def test_all_nodes_learn_of_a_death_and_suspect_no_other_node() -> None:
    network = Network(10)
    network.run(5 * SECOND)
    network.kill(3)
    network.run(network.config.known_to_all_ns(10))
    assert beliefs(network, 3) == {DEAD}
    assert {verdict.subject for verdict in network.verdicts} == {3}


@pytest.mark.slow
def test_lost_datagrams_declare_no_node_dead() -> None:
    network = Network(10, loss=0.2)
    network.run(LONG)
    assert network.verdicts == []


def test_the_sides_of_a_partition_declare_each_other_dead_and_reunite() -> None:
    network = Network(7)
    network.apart = {0, 1}
    network.run(60 * SECOND)
    assert beliefs(network, 0) == beliefs(network, 5) == {ALIVE, DEAD}
    network.apart = set()
    network.run(LONG)
    for node in range(7):
        assert beliefs(network, node) == {ALIVE}


def test_a_node_that_was_cut_off_alone_comes_back() -> None:
    network = Network(5)
    network.apart = {4}
    network.run(60 * SECOND)
    assert beliefs(network, 4) == {DEAD}
    network.apart = set()
    network.run(LONG)
    for node in range(5):
        assert beliefs(network, node) == {ALIVE}


def test_a_node_that_leaves_is_marked_as_left_and_not_dead() -> None:
    network = Network(5)
    network.run(SECOND)
    network.step(2, Leave(network.now))
    network.step(2, Leave(network.now))
    network.run(5 * SECOND)
    assert network.left == {2}
    network.kill(2)
    network.run(60 * SECOND)
    assert beliefs(network, 2) == {LEFT}
    assert network.verdicts == []


def test_a_single_node_leaves_at_once() -> None:
    network = Network(1)
    network.step(0, Leave(network.now))
    network.run(SECOND)
    assert network.left == {0}


def test_a_leaving_node_no_longer_refutes_news() -> None:
    alone = Alone()
    alone.gossip.step(Leave(alone.at))
    alone.hear(Suspected(1, 1, 3))
    assert alone.gossip.own.incarnation == 1
    alone.wait(60.0)
    assert alone.output.deadline == 0


def test_a_node_that_left_can_come_back_as_a_new_process() -> None:
    network = Network(4)
    network.step(2, Leave(network.now))
    network.run(5 * SECOND)
    network.restart(2)
    network.step(2, Join(network.now, ("0",)))
    network.run(5 * SECOND)
    assert beliefs(network, 2) == {ALIVE}


def test_all_nodes_get_the_metadata_of_a_node() -> None:
    network = Network(8)
    network.step(5, Announce(network.now, b"load 0.7"))
    network.run(5 * SECOND)
    records = [gossip.member(5) for gossip in network.nodes]
    assert {record.metadata for record in records if record} == {b"load 0.7"}
    with pytest.raises(LimitExceeded, match="513 bytes"):
        network.nodes[5].step(Announce(network.now, bytes(513)))


def test_a_failed_probe_is_repeated_through_others_then_the_node_is_suspected() -> None:
    alone = Alone()
    address, ping = alone.wait_for_ping()
    assert address == str(ping.node)
    requests = messages(alone.wait(0.6), PingRequest)
    assert {to for to, _ in requests} == {"2", "3", "4", "5"} - {address}
    assert {request for _, request in requests} == {PingRequest(ping.sequence, ping.node, address)}
    assert alone.state(ping.node) is ALIVE
    alone.wait(0.5)
    assert alone.state(ping.node) is SUSPECT


def test_an_answer_through_another_node_is_enough() -> None:
    alone = Alone()
    _, ping = alone.wait_for_ping()
    alone.wait(0.6)
    alone.hear(message=Ack(ping.sequence), sender=2)
    alone.wait(0.5)
    assert alone.state(ping.node) is ALIVE


def test_a_node_gets_less_healthy_when_its_helpers_are_silent_too() -> None:
    for nacks, health in ((3, 0), (1, 2), (0, 3)):
        alone = Alone()
        _, ping = alone.wait_for_ping()
        alone.wait(0.6)
        for helper in range(nacks):
            alone.hear(message=Nack(ping.sequence), sender=2 + helper)
        alone.hear(message=Nack(ping.sequence + 1))
        alone.wait(0.45)
        assert alone.gossip.health == health


def test_an_unhealthy_node_probes_slowly_and_recovers_by_answers() -> None:
    alone = Alone()
    alone.wait(60.0)
    assert alone.gossip.health == 8
    assert len(messages(alone.wait(90.0), Ping)) <= 11
    for node in range(2, 6):
        alone.hear(Alive(node, 9, str(node), b""))
    for doubt in range(7, -1, -1):
        _, ping = alone.wait_for_ping()
        alone.hear(message=Ack(ping.sequence))
        assert alone.gossip.health == doubt


def test_a_node_probes_for_others() -> None:
    alone = Alone()
    request = PingRequest(77, 4, "4")
    ((address, datagram),) = alone.hear(message=request, sender=3).datagrams
    assert address == "4"
    assert isinstance(datagram.message, Ping)
    assert messages(alone.wait(0.5), Nack) == [("3", Nack(77))]
    answered = alone.hear(message=Ack(datagram.message.sequence), sender=4)
    assert messages(answered.datagrams, Ack) == [("3", Ack(77))]
    assert alone.hear(message=Ack(datagram.message.sequence), sender=4).datagrams == []

    alone.hear(message=request, sender=3)
    alone.wait(20.0)
    assert alone.hear(message=Ack(datagram.message.sequence + 1), sender=4).datagrams == []


def test_a_ping_for_the_previous_owner_of_the_address_is_not_answered() -> None:
    alone = Alone()
    assert messages(alone.hear(message=Ping(5, 1)).datagrams, Ack) == [("2", Ack(5))]
    assert alone.hear(message=Ping(5, 9)).datagrams == []


def test_datagrams_of_other_clusters_and_own_ones_are_ignored() -> None:
    alone = Alone()
    for datagram in (Datagram(2, 3, Ping(5, 1)), Datagram(1, 1, Ping(5, 1))):
        assert alone.gossip.step(Receive(0, "3", datagram)).datagrams == []
    stranger = StateRequest(2, 9, (Member(9, "9"),))
    assert alone.gossip.step(ReceiveState(0, stranger)).reply is None
    assert alone.state(9) is None


def test_a_suspected_node_refutes_the_suspicion() -> None:
    alone = Alone()
    assert alone.gossip.own.incarnation == 1
    alone.hear(Suspected(1, 1, 3))
    assert alone.gossip.own.incarnation == 2
    alone.hear(Dead(1, 2, 3), Dead(1, 1, 3), Suspected(1, 2, 3))
    assert alone.gossip.own.incarnation == 3
    alone.hear(Suspected(4, 1, 3))
    alone.hear(Alive(4, 1, "4", b""))
    assert alone.state(4) is SUSPECT
    alone.hear(Alive(4, 2, "4", b""), Suspected(4, 1, 5))
    assert alone.state(4) is ALIVE


def test_a_suspected_node_is_told_of_the_suspicion_first() -> None:
    alone = Alone()
    alone.hear(Suspected(2, 1, 3))
    ((_, datagram),) = alone.hear(message=Ping(1, 1)).datagrams
    assert datagram.news[0] == Suspected(2, 1, 1)
    alone.hear(Dead(2, 1, 3))
    ((_, datagram),) = alone.hear(message=Ping(1, 1)).datagrams
    assert datagram.news[0] == Dead(2, 1, 1)
    alone.hear(Alive(2, 2, "2", b""))
    alone.hear(Dead(2, 2, 2))
    ((_, datagram),) = alone.hear(message=Ping(1, 1)).datagrams
    assert datagram.news[0] == Dead(2, 2, 2)


@pytest.mark.parametrize(("accusers", "seconds"), [(1, 24.0), (2, 11.4), (3, 4.0), (4, 4.0)])
def test_more_confirmations_shorten_a_suspicion(accusers: int, seconds: float) -> None:
    alone = Alone(others=8)
    alone.answered = True
    for accuser in range(3, 3 + accusers):
        alone.hear(Suspected(2, 1, accuser), Suspected(2, 1, accuser))
    alone.wait(seconds - 0.1)
    assert alone.state(2) is SUSPECT
    alone.wait(0.2)
    assert alone.state(2) is DEAD


def test_in_a_small_cluster_a_suspicion_needs_no_confirmation() -> None:
    alone = Alone(others=2)
    alone.hear(Suspected(2, 1, 1))
    alone.wait(4.1)
    assert alone.state(2) is DEAD


def test_a_suspicion_of_a_later_incarnation_starts_again() -> None:
    alone = Alone(others=2)
    alone.hear(Suspected(2, 1, 3))
    alone.wait(3.0)
    alone.hear(Suspected(2, 5, 3))
    alone.wait(3.0)
    assert alone.state(2) is SUSPECT


def test_old_states_do_not_revive_dead_members() -> None:
    alone = Alone(config=GossipConfig(tombstone_ns=1000 * SECOND))
    alone.hear(Dead(2, 1, 3))
    stale = StateReply(1, 3, (Member(2, "2"), Member(7, "7", state=DEAD)))
    alone.gossip.step(ReceiveState(alone.at, stale))
    assert alone.state(2) is DEAD
    assert alone.state(7) is None
    alone.hear(Alive(2, 2, "2", b""))
    alone.wait(10.0)
    alone.hear(Dead(2, 2, 2))
    alone.wait(995.0)
    assert alone.state(2) is LEFT
    alone.wait(10.0)
    assert alone.state(2) is None
    assert 2 not in {member.node for member in alone.gossip.members}


def test_a_member_dead_for_another_node_can_refute_it() -> None:
    alone = Alone()
    members = (Member(2, "2", state=DEAD), Member(3, "3", state=LEFT))
    alone.gossip.step(ReceiveState(alone.at, StateReply(1, 5, members)))
    assert (alone.state(2), alone.state(3)) == (SUSPECT, LEFT)


def test_the_record_of_an_earlier_run_is_overruled() -> None:
    alone = Alone()
    alone.hear(Alive(1, 1, "old", b""))
    assert alone.gossip.own == Member(1, "1", incarnation=2)
    alone.hear(Alive(1, 9, "old", b""))
    assert alone.gossip.own == Member(1, "1", incarnation=10)
    alone.hear(Alive(1, 10, "1", b""))
    assert alone.gossip.own.incarnation == 10


def test_no_datagram_is_too_long() -> None:
    alone = Alone()
    news = [
        Alive(node, 1, f"node-{node}.example:7400", bytes(node % 500)) for node in range(9, 300)
    ]
    alone.hear(*news)
    sizes = [len(encode_datagram(datagram)) for _, datagram in alone.wait(20.0)]
    assert 1300 < max(sizes) <= 1400


def test_messages_can_be_decoded_and_invalid_bytes_are_refused() -> None:
    news = (Alive(1, 2, "a", b"x"), Suspected(1, 2, 3), Dead(1, 2, 1))
    for message in (None, Ping(1, 2), PingRequest(1, 2, "a"), Ack(1), Nack(1)):
        datagram = Datagram(1, 2, message, news)
        assert decode_datagram(encode_datagram(datagram)) == datagram
    members = (Member(1, "a", 3, LEFT, b"x"),)
    for state in (StateRequest(1, 2, members), StateReply(1, 2, members)):
        assert decode_state(encode_state(state)) == state
    for garbage in (b"", b"\xff", b"\x94\x01\x02\xc0", msgspec.msgpack.encode({"a": 1})):
        with pytest.raises(FrameInvalid):
            decode_datagram(garbage)
        with pytest.raises(FrameInvalid):
            decode_state(garbage)


def test_an_incarnation_that_has_no_next_is_refused() -> None:
    with pytest.raises(FrameInvalid, match="int"):
        decode_datagram(encode_datagram(Datagram(1, 2, None, (Suspected(1, 2**62, 3),))))


def test_presets_follow_their_formulas() -> None:
    lan, wan, local = GossipConfig(), GossipConfig.wan(), GossipConfig.local()
    assert [each.suspicion_ns(1000) // SECOND for each in (local, lan, wan)] == [9, 12, 90]
    assert lan.suspicion_ns(5) == 4 * SECOND
    assert lan.transmissions(1000) == 16
    assert [lan.exchange_ns(count) // SECOND for count in (5, 32, 33, 1000)] == [30, 30, 60, 180]


@pytest.mark.parametrize(
    "wrong",
    [
        {"probe_timeout_ns": 2 * SECOND},
        {"tombstone_ns": 0},
        {"suspicion_span": 0},
        {"datagram_bytes": 600},
    ],
)
def test_contradicting_settings_are_refused(wrong: dict[str, int]) -> None:
    with pytest.raises(ConfigurationError):
        GossipConfig(**wrong)
