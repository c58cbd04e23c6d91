"""The coordinator of a consumer group, in Kafka's classic protocol."""

from __future__ import annotations

from itertools import count
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.protocol.consumer_groups import (
    Event,
    GroupCoordinator,
    GroupRecord,
    Heartbeat,
    Identity,
    Join,
    Leave,
    Member,
    Phase,
    Reply,
    Sync,
    Tick,
    machine,
)
from quorate.streams.coordinator.records import encode_group

SESSION, REBALANCE = 1_000, 5_000


def subscription(topic: bytes, rest: bytes = b"") -> bytes:
    return b"\0\0\0\0\0\1" + len(topic).to_bytes(2) + topic + rest


class Host:
    """Runs a coordinator, and keeps the latest reply to each client."""

    def __init__(self) -> None:
        self.now, self.writes = 0, 0
        self.stored = GroupRecord()
        self.replies: dict[str, Reply] = {}
        self.open: dict[int, str] = {}
        self.tickets = count()
        self.fail_over()

    def fail_over(self) -> None:
        self.group = GroupCoordinator(self.stored, self.now)
        self.open.clear()
        self.step(Tick())

    def step(self, event: Event) -> None:
        output = self.group.step(event, self.now)
        if output.record is not None:
            self.stored, self.writes = output.record, self.writes + 1
        for ticket, reply in output.replies.items():
            self.replies[self.open.pop(ticket)] = reply
            assert reply.generation <= self.stored.generation
        self.wake_at = output.wake_at

    def ask(self, name: str, kind: Any, *arguments: Any) -> Reply | None:
        ticket = next(self.tickets)
        self.open[ticket] = name
        self.step(kind(ticket, *arguments))
        return None if ticket in self.open else self.replies[name]

    def wait(self, ms: int) -> None:
        end = self.now + ms
        while self.wake_at is not None and self.wake_at <= end:
            self.now = max(self.now, self.wake_at)
            self.step(Tick())
        self.now = end

    def join(
        self, name: str, *, new: bool = False, kind: str = "consumer", confirms: bool = False, **own
    ) -> Reply | None:
        settings = {"instance": None, "session_ms": SESSION, "protocols": (("range", b"m"),)} | own
        member = Member(
            "" if new else name, client_id="", host="", rebalance_ms=REBALANCE, **settings
        )
        return self.ask(name, Join, member, kind, name, confirms)

    def who(self, name: str, instance: str | None = None) -> Identity:
        return Identity(name, instance, self.group.record.generation)

    def sync(self, name: str, **assignments: bytes) -> Reply | None:
        return self.ask(name, Sync, self.who(name), assignments)

    def beat(self, name: str, instance: str | None = None) -> ErrorCode:
        return self.ask(name, Heartbeat, self.who(name, instance)).error

    def leave(self, name: str, instance: str | None = None) -> ErrorCode:
        return self.ask(name, Leave, Identity(name, instance)).error

    @property
    def members(self) -> list[str]:
        return [each.id for each in self.group.record.members]


def syncing(**settings: Any) -> Host:
    """Return a group of the leader a, and of b, which has the settings."""
    host = Host()
    host.join("a", new=True)
    host.join("b", new=True, **settings)
    host.join("a")
    return host


def stable(**settings: Any) -> Host:
    host = syncing(**settings)
    host.sync("a", a=b"0", b=b"1")
    return host


def test_the_first_member_leads_at_once() -> None:
    host = Host()
    reply = host.join("a", new=True)
    assert (reply.generation, reply.leader, reply.protocol) == (1, "a", "range")
    assert [each.metadata("range") for each in reply.members] == [b"m"]
    assert host.sync("a", a=b"all").assignment == b"all"
    assert host.stored.phase is Phase.STABLE


def test_a_newcomer_waits_until_the_others_have_joined_again() -> None:
    host = stable()
    assert host.join("c", new=True) is None
    assert host.beat("a") == host.sync("b").error == ErrorCode.REBALANCE_IN_PROGRESS
    assert host.join("a") is None
    assert host.join("b").members == ()
    assert len(host.replies["a"].members) == 3
    assert host.sync("c") is None
    host.sync("a", c=b"2")
    assert (host.replies["c"].assignment, host.sync("b").assignment) == (b"2", b"")


def test_a_client_that_confirms_its_id_is_no_member_before() -> None:
    host = stable()
    for name in "cde":
        reply = host.join(name, new=True, confirms=True)
        assert (reply.error, reply.member) == (ErrorCode.MEMBER_ID_REQUIRED, name)
    assert (host.beat("a"), host.leave("d")) == (ErrorCode.NONE, ErrorCode.NONE)
    assert host.join("c") is None
    host.wait(SESSION)
    assert host.join("d").error == host.join("e").error == ErrorCode.UNKNOWN_MEMBER_ID


def test_heartbeats_are_not_stored_and_a_silent_member_is_expelled() -> None:
    host = stable()
    writes, who = host.writes, host.who("b")
    host.wait(SESSION - 1)
    assert (host.beat("a"), host.writes) == (ErrorCode.NONE, writes)
    host.wait(1)
    assert [each.id for each in host.stored.members] == ["a"]
    assert host.beat("b") == host.group.commit_error(who, 0) == ErrorCode.UNKNOWN_MEMBER_ID


def test_the_next_coordinator_keeps_generation_and_assignment() -> None:
    host = stable()
    host.now += 100 * SESSION
    host.fail_over()
    host.wait(SESSION - 1)
    assert (host.beat("a"), host.sync("b").assignment) == (ErrorCode.NONE, b"1")
    assert host.stored.generation == 2


@pytest.mark.parametrize("phase", [Phase.JOINING, Phase.SYNCING])
def test_a_member_that_only_sends_heartbeats_does_not_hold_up_a_rebalance(phase: Phase) -> None:
    host = syncing()
    waits = (
        host.sync("b") if phase is Phase.SYNCING else host.join("b", protocols=(("range", b""),))
    )
    assert waits is None
    for _ in range(REBALANCE // 500):
        host.beat("a")
        host.wait(500)
    assert host.members == ["b"]
    assert not host.open


def test_the_group_is_empty_when_the_last_member_has_left() -> None:
    host = stable()
    assert host.leave("a") == host.leave("b") == ErrorCode.NONE
    assert (host.stored.phase, host.stored.members, host.wake_at) == (Phase.EMPTY, (), None)
    assert host.leave("b") == ErrorCode.UNKNOWN_MEMBER_ID


def test_a_retried_join_causes_a_rebalance_only_with_news_or_from_the_leader() -> None:
    host = stable()
    assert host.join("b").generation == 2
    assert host.sync("b").assignment == b"1"
    assert host.join("a") is None
    assert syncing().join("a").generation == 2


def test_a_retry_takes_the_place_of_a_request_that_waits() -> None:
    host = syncing()
    assert host.sync("b") is host.sync("b") is None
    assert (len(host.open), host.replies["b"].error) == (1, ErrorCode.REBALANCE_IN_PROGRESS)


def test_the_members_vote_for_an_assignor_that_all_know() -> None:
    host = Host()
    first, second = (("x", b""), ("y", b""), ("z", b"")), (("z", b""), ("y", b""))
    host.join("a", new=True, protocols=first)
    host.join("b", new=True, protocols=second)
    host.join("c", new=True, protocols=second)
    assert host.join("a", protocols=first).protocol == "z"


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"session_ms": 1}, ErrorCode.INVALID_SESSION_TIMEOUT),
        ({"kind": "connect"}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": ()}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": (("sticky", b""),)}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": (("range", bytes(2**21)),)}, ErrorCode.GROUP_MAX_SIZE_REACHED),
    ],
)
def test_a_refused_join_leaves_the_group_alone(settings: dict[str, Any], error: ErrorCode) -> None:
    host = stable()
    assert host.join("c", new=True, **settings).error == error
    assert host.beat("a") == ErrorCode.NONE


def test_a_large_group_is_stored_with_the_subscriptions_in_use() -> None:
    wide = subscription(b"t", bytes(500_000))
    protocols, host = (("range", wide), ("roundrobin", wide)), Host()
    host.join("a", new=True, protocols=protocols)
    host.join("b", new=True, protocols=protocols)
    assert len(host.join("a", protocols=protocols).members) == 2
    assert len(encode_group(host.stored)) < machine.RECORD_BYTES_MAX
    host.fail_over()
    assert [each.metadata("range") for each in host.stored.members] == [wide, wide]
    assert host.sync("a", a=bytes(400_000)).error == ErrorCode.GROUP_MAX_SIZE_REACHED
    assert host.sync("a", a=bytes(200_000)).error == ErrorCode.NONE


def test_members_ids_and_assignments_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "MEMBERS_MAX", 2)
    assert stable().join("c", new=True).error == ErrorCode.GROUP_MAX_SIZE_REACHED
    assert syncing().sync("a", a=bytes(2**21)).error == ErrorCode.GROUP_MAX_SIZE_REACHED
    host = Host()
    for name in "abc":
        host.join(name, new=True, confirms=True)
    assert (host.join("a").error, host.join("b").error) == (ErrorCode.UNKNOWN_MEMBER_ID, 0)


def test_a_static_member_restarts_without_a_rebalance_and_fences_its_old_self() -> None:
    host = stable(instance="pod", protocols=(("range", subscription(b"t", b"owned")),))
    restarted = {"instance": "pod", "protocols": (("range", subscription(b"t")),)}
    assert host.join("b2", new=True, confirms=True, **restarted).generation == 2
    host.fail_over()
    assert (host.sync("b2").assignment, host.beat("a")) == (b"1", ErrorCode.NONE)
    assert (
        host.beat("b", "pod") == host.join("b", **restarted).error == ErrorCode.FENCED_INSTANCE_ID
    )
    assert host.leave("", "pod") == ErrorCode.NONE
    assert host.members == ["a"]


def test_a_static_member_that_misses_a_rebalance_keeps_its_place_for_its_session() -> None:
    host = Host()
    host.join("a", new=True, instance="pod", session_ms=4 * REBALANCE)
    host.sync("a", a=b"all")
    host.join("b", new=True, session_ms=10 * REBALANCE)
    host.wait(REBALANCE)
    assert (host.replies["b"].leader, host.members) == ("b", ["b", "a"])
    host.sync("b", a=b"0", b=b"1")
    assert host.join("a", instance="pod", session_ms=SESSION).leader == "b"
    assert host.sync("a").assignment == b"0"
    host.wait(SESSION)
    assert host.members == ["b"]


def test_a_rebalance_goes_on_while_only_silent_static_members_are_left() -> None:
    host = stable(instance="pod", session_ms=3 * REBALANCE)
    host.leave("a")
    host.wait(2 * REBALANCE)
    assert (host.members, host.group.record.phase) == (["b"], Phase.JOINING)
    host.wait(REBALANCE)
    assert host.stored.phase is Phase.EMPTY


def test_a_restarted_static_leader_is_told_to_skip_the_assignment_if_it_can() -> None:
    host = Host()
    host.join("a", new=True, instance="pod")
    host.sync("a", a=b"all")
    member = replace(host.group.record.members[0], id="", assignment=b"")
    reply = host.ask("a2", lambda ticket: Join(ticket, member, "consumer", "a2", can_skip=True))
    assert (reply.leader, reply.is_assigned, reply.generation) == ("a2", True, 1)


def test_a_member_that_believes_in_another_protocol_gets_no_assignment() -> None:
    host = stable()
    reply = host.ask("b", Sync, host.who("b"), {}, ("consumer", "sticky"))
    assert reply.error == ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_a_restarted_static_leader_is_not_asked_for_an_assignment() -> None:
    host = Host()
    host.join("a", new=True, instance="pod")
    host.sync("a", a=b"0")
    reply = host.join("a2", new=True, instance="pod")
    assert (reply.leader, reply.members, host.sync("a2").assignment) == ("a", (), b"0")


def test_a_static_member_causes_a_rebalance_with_other_topics_or_during_one() -> None:
    host = stable(instance="pod", protocols=(("range", subscription(b"t")),))
    other = (("range", subscription(b"u")),)
    assert host.join("b2", new=True, instance="pod", protocols=other) is None
    host = syncing(instance="pod")
    host.sync("b")
    assert host.join("b2", new=True, instance="pod") is None
    assert host.replies["b"].error == ErrorCode.FENCED_INSTANCE_ID


def test_who_may_commit() -> None:
    outsider, host = Identity(""), stable()
    assert Host().group.commit_error(outsider, 0) == ErrorCode.NONE
    assert host.group.commit_error(outsider, 0) == ErrorCode.UNKNOWN_MEMBER_ID
    assert host.group.commit_error(outsider, 0, is_transactional=True) == ErrorCode.NONE
    assert host.group.commit_error(Identity("a", None, 1), 0) == ErrorCode.ILLEGAL_GENERATION
    host.join("c", new=True)
    assert (
        host.group.commit_error(host.who("a"), 0) == ErrorCode.NONE
    )  # before it gives partitions up
    host = syncing()
    assert host.group.commit_error(host.who("a"), 0) == ErrorCode.REBALANCE_IN_PROGRESS


ACTIONS = ("new", "static", "join", "sync", "beat", "leave", "wait", "fail_over")


@given(st.lists(st.tuples(st.sampled_from(ACTIONS), st.integers(0, 3)), max_size=40))
def test_after_any_history_all_get_an_answer_and_silent_members_go(steps: list[Any]) -> None:
    host = Host()
    for number, (action, pick) in enumerate(steps):
        name = [*host.members, *"wxyz"][pick]
        if action in ("new", "static"):
            host.join(f"m{number}", new=True, instance=f"i{pick}" if action == "static" else None)
        elif action == "wait":
            host.wait(400 * pick)
        elif action == "fail_over":
            host.fail_over()
        else:
            getattr(host, action)(name)
        if host.group.record.phase is Phase.STABLE:
            assert host.group.record == host.stored
    host.wait(10 * REBALANCE)
    assert (host.open, host.stored.members, host.wake_at) == ({}, (), None)


def alone() -> Host:
    host = Host()
    host.join("a", new=True)
    host.sync("a", a=b"all")
    return host


def test_a_commit_keeps_a_member_in_its_group() -> None:
    host = alone()
    for _ in range(5):
        host.wait(SESSION - 1)
        assert host.group.commit_error(host.who("a"), host.now) == ErrorCode.NONE
    host.wait(SESSION)
    assert not host.members


def test_a_member_that_may_wait_for_a_frozen_coordinator_is_spared_for_a_while() -> None:
    unheard, heard = alone(), alone()
    for host in (unheard, heard):
        host.fail_over()
    heard.beat("a")
    while unheard.now < machine.PATIENCE_MS:
        assert unheard.members
        assert bool(heard.members) == (heard.now < SESSION)
        for host in (unheard, heard):
            host.group.spare_unheard(host.now)
            host.wait(SESSION // 2)
    unheard.group.spare_unheard(unheard.now)
    unheard.wait(SESSION)
    assert not unheard.members
