"""`GroupCoordinator`: joins, syncs, heartbeats and timeouts of one group."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.frames import subscribed_topics
from quorate.protocol.consumer_groups.step import (
    Event,
    GroupRecord,
    Heartbeat,
    Identity,
    Join,
    Leave,
    Member,
    Output,
    Phase,
    Reply,
    Sync,
)

SESSION_MS: Final = range(1_000, 30 * 60_000 + 1)
"""A shorter session would not outlast a failover."""
PATIENCE_MS: Final = 60_000
"""So long a client may wait for a silent coordinator. Their defaults are up to 40 seconds."""
MEMBERS_MAX: Final = 1_000
PROTOCOLS_MAX: Final = 16
RECORD_BYTES_MAX: Final = 1280 * 1024
"""Of subscriptions and assignments together, so that a record fits into a value of the store."""
SUBSCRIPTIONS_AS_ONE: Final = 4
"""A member has a subscription for each assignor. So many count as one, since one is stored."""


class GroupCoordinator:
    """One group, from its stored record on. Each member has a whole session from `at` on."""

    def __init__(self, record: GroupRecord, at: int) -> None:
        self._phase = record.phase
        self._generation = record.generation
        self._protocol_type = record.protocol_type
        self._protocol = record.protocol
        self._members = {each.id: each for each in record.members}
        self._expires = {each.id: at + each.session_ms for each in record.members}
        self._unheard = set(self._members)
        """The members that may still wait for the last coordinator."""
        self._patience_ends = at + PATIENCE_MS
        self._invited: dict[str, int] = {}
        """The ids that were given out and not used yet, and when each expires."""
        self._waiting: dict[str, int] = {}
        """The ticket of each member whose join or sync waits. It sends no heartbeats meanwhile."""
        self._now = at
        self._deadline = self._end_of_phase()
        self._output = Output()
        self._must_store = False
        self._wake_at: int | None = at

    @property
    def record(self) -> GroupRecord:
        """The group as it is now."""
        members = tuple(self._members.values())
        return GroupRecord(
            self._phase, self._generation, self._protocol_type, self._protocol, members
        )

    def step(self, event: Event, at: int) -> Output:
        """Handle an event."""
        self._now, self._output, self._must_store = at, Output(), False
        if isinstance(event, Heartbeat):
            self._output.replies[event.ticket] = Reply(self._heartbeat(event.who))
            # It only postpones a timeout, and is too frequent to scan all members for it.
            self._output.wake_at = self._wake_at
            return self._output
        if isinstance(event, Join):
            self._join(event)
        elif isinstance(event, Sync):
            self._sync(event)
        elif isinstance(event, Leave):
            self._output.replies[event.ticket] = Reply(self._leave(event.who))
        else:
            self._expire()
        if self._phase is Phase.JOINING and len(self._waiting) == len(self._members):
            self._begin_generation()
        self._output.record = self._record_to_store() if self._must_store else None
        self._output.wake_at = self._wake_at = self._next_timeout()
        return self._output

    def _record_to_store(self) -> GroupRecord:
        """Return the record. A large one has only the subscriptions in use, as in Kafka."""
        record = self.record
        whole = sum(_size(each, is_whole=True) + len(each.assignment) for each in record.members)
        if whole <= RECORD_BYTES_MAX:
            return record
        return replace(record, members=tuple(e.only_for(self._protocol) for e in record.members))

    def commit_error(self, who: Identity, at: int, *, is_transactional: bool = False) -> ErrorCode:
        """Return why a client may not commit offsets now, or NONE. A commit is a sign of life."""
        if who.generation < 0 and not self._members:
            return ErrorCode.NONE
        if who.generation < 0 and not who.member and who.instance is None:
            # Older versions of the protocol name no member in a transaction.
            return ErrorCode.NONE if is_transactional else ErrorCode.UNKNOWN_MEMBER_ID
        if error := self._generation_error(who):
            return error
        if self._phase is Phase.SYNCING and not is_transactional:
            return ErrorCode.REBALANCE_IN_PROGRESS
        self._now = at
        self._renew(who.member)
        return ErrorCode.NONE

    def spare_unheard(self, at: int) -> None:
        """Begin the session anew for each member that has not been heard since the takeover."""
        for member in self._unheard & self._members.keys() if at < self._patience_ends else ():
            self._expires[member] = at + self._members[member].session_ms

    def _holder(self, instance: str | None) -> str:
        """Return the id of a static member, or ""."""
        if instance is None:
            return ""
        return next((each.id for each in self._members.values() if each.instance == instance), "")

    def _member_error(self, member: str, instance: str | None) -> ErrorCode:
        known = self._members.get(member)
        if known is not None and instance in (None, known.instance):
            return ErrorCode.NONE
        is_replaced = self._holder(instance)
        return ErrorCode.FENCED_INSTANCE_ID if is_replaced else ErrorCode.UNKNOWN_MEMBER_ID

    def _generation_error(self, who: Identity) -> ErrorCode:
        error = self._member_error(who.member, who.instance)
        if not error and who.generation != self._generation:
            return ErrorCode.ILLEGAL_GENERATION
        return error

    def _heartbeat(self, who: Identity) -> ErrorCode:
        if error := self._generation_error(who):
            return error
        self._renew(who.member)
        return ErrorCode.REBALANCE_IN_PROGRESS if self._phase is Phase.JOINING else ErrorCode.NONE

    def _join(self, join: Join) -> None:
        member, replies = join.member, self._output.replies
        earlier = member.id or self._holder(member.instance)
        if error := self._join_error(join, earlier):
            replies[join.ticket] = Reply(error, member.id)
        elif not member.id and member.instance is None and join.confirms_id:
            self._invited[join.new_id] = self._now + member.session_ms
            if len(self._invited) > MEMBERS_MAX:
                del self._invited[next(iter(self._invited))]
            replies[join.ticket] = Reply(ErrorCode.MEMBER_ID_REQUIRED, join.new_id)
        else:
            self._protocol_type = join.protocol_type
            self._admit(join, replace(member, id=member.id or join.new_id), earlier)

    def _join_error(self, join: Join, earlier: str) -> ErrorCode:
        member = join.member
        if member.session_ms not in SESSION_MS:
            return ErrorCode.INVALID_SESSION_TIMEOUT
        is_new = not member.id or (member.id in self._invited and member.instance is None)
        if not is_new and (error := self._member_error(member.id, member.instance)):
            return error
        others = [each for each in self._members.values() if each.id != earlier]
        if (
            not join.protocol_type
            or len(member.protocols) > PROTOCOLS_MAX
            or (others and join.protocol_type != self._protocol_type)
            or not _common_protocols([member, *others])
        ):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        assignments = (each.assignment for each in self._members.values())
        if len(others) >= MEMBERS_MAX or not _fits([member, *others], assignments):
            return ErrorCode.GROUP_MAX_SIZE_REACHED
        return ErrorCode.NONE

    def _admit(self, join: Join, member: Member, earlier: str) -> None:
        """Add a member, or put it in the place of the `earlier` one."""
        self._invited.pop(member.id, None)
        before = self._members.get(earlier)
        leader = next(iter(self._members), "")
        if before is None:
            self._members[member.id] = member
            needs_rebalance = True
        elif before.id == member.id:
            self._answer(member.id, Reply(ErrorCode.REBALANCE_IN_PROGRESS, member.id))
            self._members[member.id] = replace(member, assignment=before.assignment)
            # A leader joins again to have partitions assigned that are new.
            has_news = self._phase is Phase.STABLE and member.id == leader
            needs_rebalance = has_news or member.protocols != before.protocols
        else:
            self._replace(before, member)
            is_same = _topics(member, self._protocol) == _topics(before, self._protocol)
            # While syncing, the leader assigns to the old id.
            needs_rebalance = self._phase is Phase.SYNCING or not is_same
        self._renew(member.id)
        if needs_rebalance:
            self._rebalance()
        if self._phase is Phase.JOINING:
            self._waiting[member.id] = join.ticket
        elif join.can_skip and leader == earlier != member.id:
            reply = self._joined(member.id, member.id)
            self._output.replies[join.ticket] = replace(reply, is_assigned=True)
        else:
            # A restarted leader hears its old id, so that it computes no assignment in vain.
            self._output.replies[join.ticket] = self._joined(member.id, leader)

    def _replace(self, before: Member, member: Member) -> None:
        self._answer(before.id, Reply(ErrorCode.FENCED_INSTANCE_ID, before.id))
        del self._expires[before.id]
        heir = replace(member, assignment=before.assignment)
        members = (heir if each is before else each for each in self._members.values())
        self._members = {each.id: each for each in members}
        self._must_store = True

    def _joined(self, member: str, leader: str) -> Reply:
        members = tuple(self._members.values()) if member == leader else ()
        return Reply(ErrorCode.NONE, member, self._generation, self._protocol, leader, members)

    def _rebalance(self) -> None:
        if self._phase is Phase.SYNCING:
            self._members = {e.id: replace(e, assignment=b"") for e in self._members.values()}
        if self._phase is not Phase.JOINING:
            for member in list(self._waiting):
                self._answer(member, Reply(ErrorCode.REBALANCE_IN_PROGRESS))
            self._phase, self._deadline = Phase.JOINING, self._end_of_phase()

    def _begin_generation(self) -> None:
        self._generation += 1
        self._must_store = True
        if not self._members:
            self._phase, self._protocol = Phase.EMPTY, ""
            return
        members = list(self._members.values())
        common = _common_protocols(members)
        votes = Counter(
            next(name for name, _ in each.protocols if name in common) for each in members
        )
        self._protocol = votes.most_common(1)[0][0]
        self._phase, self._deadline = Phase.SYNCING, self._end_of_phase()
        for member in members:
            self._answer(member.id, self._joined(member.id, members[0].id))

    def _sync(self, sync: Sync) -> None:
        member = sync.who.member
        error = self._generation_error(sync.who)
        own = self._protocol_type, self._protocol
        if not error and any(
            e not in (None, mine) for e, mine in zip(sync.protocol, own, strict=True)
        ):
            error = ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if error := error or self._heartbeat(sync.who):
            self._output.replies[sync.ticket] = Reply(error)
            return
        self._answer(member, Reply(ErrorCode.REBALANCE_IN_PROGRESS))
        self._waiting[member] = sync.ticket
        if self._phase is Phase.SYNCING and member == next(iter(self._members)):
            if not _fits(self._members.values(), sync.assignments.values()):
                self._answer(member, Reply(ErrorCode.GROUP_MAX_SIZE_REACHED))
                return
            for each in list(self._members.values()):
                assignment = sync.assignments.get(each.id, b"")
                self._members[each.id] = replace(each, assignment=assignment)
            self._phase, self._must_store = Phase.STABLE, True
        if self._phase is Phase.STABLE:
            for waiting in list(self._waiting):
                self._answer(waiting, Reply(assignment=self._members[waiting].assignment))

    def _leave(self, who: Identity) -> ErrorCode:
        member = who.member or self._holder(who.instance)
        if self._invited.pop(member, None) is not None:
            return ErrorCode.NONE
        error = self._member_error(member, who.instance)
        if not error:
            self._remove(member)
        return error

    def _remove(self, member: str) -> None:
        self._answer(member, Reply(ErrorCode.UNKNOWN_MEMBER_ID, member))
        del self._members[member], self._expires[member]
        self._must_store = True
        self._rebalance()

    def _expire(self) -> None:
        now = self._now
        self._invited = {member: until for member, until in self._invited.items() if until > now}
        is_overdue = self._is_rebalancing() and self._deadline <= now
        silent = [member for member in self._members if member not in self._waiting]
        spares_static = is_overdue and self._phase is Phase.JOINING
        for member in silent:
            is_spared = spares_static and self._members[member].instance is not None
            if (is_overdue and not is_spared) or self._expires[member] <= now:
                self._remove(member)
        if spares_static and len(self._waiting) < len(self._members):
            self._go_on_without_static()

    def _go_on_without_static(self) -> None:
        """End a join that static members have missed. They keep their place for their session."""
        leader = next((each for each in self._members if each in self._waiting), None)
        if leader is None:
            self._deadline = self._end_of_phase()
        else:
            self._members = {leader: self._members[leader]} | self._members
            self._begin_generation()

    def _answer(self, member: str, reply: Reply) -> None:
        """Answer the request with which a member waits, if there is one."""
        if member in self._waiting:
            self._output.replies[self._waiting.pop(member)] = reply
            self._renew(member)

    def _renew(self, member: str) -> None:
        self._unheard.discard(member)
        self._expires[member] = self._now + self._members[member].session_ms

    def _is_rebalancing(self) -> bool:
        return self._phase in (Phase.JOINING, Phase.SYNCING)

    def _end_of_phase(self) -> int:
        return self._now + max((each.rebalance_ms for each in self._members.values()), default=0)

    def _next_timeout(self) -> int | None:
        times = [until for member, until in self._expires.items() if member not in self._waiting]
        times += [self._deadline] if self._is_rebalancing() else []
        return min([*times, *self._invited.values()], default=None)


def _common_protocols(members: list[Member]) -> set[str]:
    return set.intersection(*({name for name, _ in each.protocols} for each in members))


def _topics(member: Member, protocol: str) -> set[str] | bytes | None:
    """Return what a member subscribes to. The rest of its metadata changes with each restart."""
    metadata = dict(member.protocols).get(protocol)
    try:
        return None if metadata is None else set(subscribed_topics(metadata))
    except ValueError:
        return metadata


def _fits(members: Iterable[Member], assignments: Iterable[bytes]) -> bool:
    return sum(map(_size, members)) + sum(map(len, assignments)) <= RECORD_BYTES_MAX


def _size(member: Member, *, is_whole: bool = False) -> int:
    texts = member.instance or "", member.client_id, member.host
    sizes = [len(data) for _, data in member.protocols]
    size = sum(sizes) if is_whole else max([*sizes, sum(sizes) // SUBSCRIPTIONS_AS_ONE])
    size += sum(len(name.encode()) + 8 for name, _ in member.protocols)
    return size + 2 * sum(len(text.encode()) for text in texts)  # its id repeats one of them
