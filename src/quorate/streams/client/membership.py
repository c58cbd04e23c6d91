"""`Membership`: a consumer's part in its group, as keys of the store on its lease.

There is no coordinator, so no failover of a node disturbs a group. Each member computes the shares
from the keys. It gives a partition up when the program is between its messages, together with the
offset, and only then can another member claim it. Each commit demands the owner's key, so a member
that was expelled commits nothing.
"""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from quorate.errors import (
    InvalidRequest,
    LeaseNotFound,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.recipes.changes import read_range, wait_for_change
from quorate.recipes.leases import SECOND, SharedLease
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.compare import create_revision, mod_revision, version
from quorate.store.types import Commit, Delete, KeyValue, Operation, Put, prefix_end, prefix_range
from quorate.streams import offsets
from quorate.streams.client.balance import shares
from quorate.streams.client.destination import Destination
from quorate.streams.client.fetcher import Fetcher
from quorate.streams.client.listing import has_no_keys, offsets_elsewhere
from quorate.streams.client.message import Assignment, Ownership
from quorate.streams.client.positions import Start, check_reached, is_earliest, offsets_at
from quorate.streams.client.starts import StartFinder
from quorate.streams.client.topic_ids import counts_in, encode_offset
from quorate.streams.topics import TopicRecord

COMMIT_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 0.2
OVERDUE_SHARE: Final = 0.55
"""With less of its ttl left, a lease should have been renewed."""
CATCH_UP_SECONDS: Final = 0.005
PARTITIONS_PER_COMMIT: Final = 20
"""etcd takes 128 operations."""

logger = logging.getLogger("quorate.client")


class Membership:
    """Keeps a fetcher's assignments equal to this member's share."""

    _starts: StartFinder

    def __init__(
        self, source: Destination, fetcher: Fetcher, group: str, start: Start, ttl: float
    ) -> None:
        self.is_settled = False
        """Whether it owns its share."""
        self.changed = asyncio.Event()
        """Set it to have everything looked at again."""
        self.on_step: Callable[[], None] = lambda: None
        self._context = source.context
        self._store = source.context.store
        self._source = source
        self._fetcher = fetcher
        self._group = group
        self._start = start
        self._ttl = ttl
        self._members = offsets.members_prefix(group, source.name)
        self._owners = offsets.owners_prefix(group, source.name)
        self._id = b""
        self._token = 0
        self._committed_at = source.context.clock.monotonic()
        self._lease: SharedLease | None = None
        self.first_partitions = 0
        """How many partitions the topic had when the consumer began."""
        if not self._store.capabilities.nested_commits:
            raise UnsupportedByEngine("consumer groups need quorate://, file:, memory: or etcd://")

    async def run(self, scope: TaskScope, topic: Callable[[], TopicRecord], *, waits: bool) -> None:
        """Take part until cancelled. It `waits` for a cluster that is away, or else raises."""
        scope.spawn(self._commit_regularly(), "group-commit")
        # A mistake in a start must not become the group's offset, so it is checked.
        broker = self._context.broker
        self._starts = StartFinder(broker, scope, self.changed.set, waits=waits, checks=True)
        while True:
            self.changed.clear()
            try:
                revision = await self._step(topic())
            except (Unavailable, OutcomeUnknown, LeaseNotFound) as error:
                if not waits and not isinstance(error, LeaseNotFound):
                    raise
                logger.warning(
                    "can't update the consumer group %r, and will try again: %s", self._group, error
                )
                await asyncio.sleep(RETRY_SECONDS)
                continue
            self.on_step()
            prefixes = (self._members, self._owners)
            watchers = [scope.spawn(self._watch(e, revision), "group-watch") for e in prefixes]
            watchers.append(scope.spawn(self._watch_lease(), "group-lease"))
            await self.changed.wait()
            for watcher in watchers:
                watcher.cancel()

    async def _watch(self, prefix: bytes, revision: int) -> None:
        try:
            await wait_for_change(self._store, prefix, prefix_end(prefix), revision)
        except QuorateError:
            await asyncio.sleep(RETRY_SECONDS)
        self.changed.set()

    async def _watch_lease(self) -> None:
        assert self._lease is not None
        await self._lease.lost.wait()
        self.changed.set()

    async def _step(self, topic: TopicRecord) -> int:
        """Do what the keys call for. Return the revision after which they may have changed."""
        if self._lease is None or not self._lease.proven or not self._token:
            await self._join()
        members, revision = await read_range(self._store, prefix_range(self._members))
        found, _ = await read_range(self._store, prefix_range(self._owners))
        order = sorted(members, key=lambda each: each.create_revision)
        ids = [each.key.removeprefix(self._members) for each in order]
        if self._id not in ids:
            self._token = 0
            raise LeaseNotFound("this consumer was removed from its group, and is rejoining")
        keys = {int(e): k for k in found if (e := k.key.removeprefix(self._owners)).isdigit()}
        owners = {index: each.value for index, each in keys.items()}
        share = shares(ids, owners, len(topic.shards))[self._id]
        assignments = self._fetcher.assignments
        self.is_settled = False
        for index, assignment in list(assignments.items()):
            assert assignment.owner is not None
            if index not in keys or keys[index].create_revision != assignment.owner.token:
                self._fetcher.remove(assignment)
            elif index not in share:
                assignment.is_leaving = True
        leaving = [e for e in assignments.values() if e.is_leaving and not e.is_busy]
        await self._give_up(leaving)
        for each in leaving:
            del owners[each.partition.index]
        mine = (index for index, owner in owners.items() if owner == self._id)
        await self._adopt(topic, {e: keys[e] for e in mine if e not in assignments and e in share})
        await self._claim([index for index in share if index not in owners])
        self.is_settled = all(index in assignments for index in share)
        unwanted = [
            keys[e] for e in owners if owners[e] == self._id and e not in (*share, *assignments)
        ]
        await self._commit_all([_deleting(each) for each in unwanted])
        return revision

    async def _join(self) -> None:
        if self._fetcher.assignments:
            logger.warning(
                "this consumer was removed from the group %r, and is rejoining: the cluster was "
                "unreachable, or the event loop was blocked, for its ttl of %g s",
                *(self._group, self._ttl),
            )
        await self.leave()
        # Before it joins, so that it takes no partition from members that have no mark.
        if await offsets_elsewhere(self._context, self._group, self._source.name):
            raise _offsets_elsewhere(self._source, self._group)
        self._lease = lease = await self._context.keeper.lease(self._ttl)
        in_kafka = bool(self._context.kafka)
        mark = offsets.member_mark(in_kafka=in_kafka)
        self._id = mark + b"%016x" % self._context.randomness.bits(64)
        put = Put(self._members + self._id, self._context.client, lease.id)
        has_no_others = version(offsets.kafka_key(self._group)) == 0
        has_one_topic = has_no_keys(self._members + offsets.member_mark(in_kafka=not in_kafka))
        result = await self._store.commit(when=[has_no_others, has_one_topic], then=[put])
        if not result.succeeded:
            if not (await self._store.commit(when=[has_one_topic])).succeeded:
                raise InvalidRequest(
                    f"the group {self._group!r} has consumers of {_namesake(self._source)}: use "
                    "another group, or stop them and seek this one"
                )
            raise InvalidRequest(
                f"the group {self._group!r} is in use by Kafka clients: Kafka and Quorate "
                "consumers can share its offsets, but can't be members at the same time"
            )
        await self._wait_for_kafka()
        self._token = result.revision

    async def _wait_for_kafka(self) -> None:
        """Wait until no transaction of Kafka's clients may still move the group's offsets."""
        prefix = offsets.pending_prefix(self._group)
        while True:
            pending, revision = await read_range(self._store, prefix_range(prefix))
            if not pending:
                return
            logger.info(
                "the consumer group %r is waiting for a Kafka client's transaction to finish",
                self._group,
            )
            await wait_for_change(self._store, prefix, prefix_end(prefix), revision)

    async def _claim(self, indexes: Sequence[int]) -> None:
        assert self._lease is not None
        is_member = create_revision(self._members + self._id) == self._token
        keys = [self._owners + b"%d" % index for index in indexes]
        puts = [Put(key, self._id, self._lease.id) for key in keys]
        await self._commit_all([Commit((is_member, version(e.key) == 0), (e,)) for e in puts])

    async def _adopt(self, topic: TopicRecord, keys: dict[int, KeyValue]) -> None:
        """Begin to read partitions that this member has claimed, at the group's offsets."""
        if not keys:
            return
        assert self._lease is not None
        stored = await committed_offsets(self._source, self._group, topic)
        if not stored.keys() >= keys.keys():
            outside = await self._context.broker.outside_offsets(self._group, topic)
            # Only a new group takes them over. Another member may be in the middle of that.
            if stored.items() < outside.items():
                logger.warning(
                    "the consumer group %r starts at the offsets that Kafka has for a group of "
                    "that name",
                    self._group,
                )
                await self._note_missing(topic, outside)
                stored = await committed_offsets(self._source, self._group, topic)
        if self._start != "earliest" and not stored.keys() >= keys.keys():
            await self._note_start(topic, max(stored, default=-1))
            stored = await committed_offsets(self._source, self._group, topic)
        # All that a new partition has was sent after the consumer began.
        starts = {e: self._start if e < self.first_partitions else "earliest" for e in keys}
        new = [index for index in keys if index not in stored]
        for start in (self._start, "earliest"):
            indexes = [e for e in new if e not in stored and starts[e] == start]
            stored |= await self._starts.find(topic, indexes, start)
        assignments = {}
        for index, key in keys.items():
            if index not in stored:
                continue  # its shard has not answered yet
            owner = Ownership(self._group, key.create_revision, weakref.ref(self._lease))
            place = topic.partition(index), topic.shards[index], stored[index]
            assignments[index] = Assignment(*place, self._source.codec.decode, owner)
            assignments[index].may_skip = index in new and is_earliest(starts[index], index)
        first = (assignments[index] for index in new if index in assignments)
        await self._commit_all([Commit((e.is_owned(),), (e.commit_of(e.done),)) for e in first])
        for assignment in assignments.values():
            self._fetcher.add(assignment)

    async def _note_start(self, topic: TopicRecord, highest: int) -> None:
        """Give offsets to the partitions above the `highest` one that has one.

        A new group writes its last partition first. So those above it were added later, and the
        group must not skip their messages.
        """
        count, broker = len(topic.shards), self._context.broker
        old = range(min(self.first_partitions, count))[::-1] if highest < 0 else range(0)
        added = range(max(highest + 1, len(old)), count)
        found = await offsets_at(broker, topic, old, self._start)
        if isinstance(self._start, int | Mapping):
            await check_reached(broker, topic, old, found)
        found += await offsets_at(broker, topic, added, "earliest")
        await self._note_missing(topic, dict(zip((*old, *added), found, strict=True)))

    async def _note_missing(self, topic: TopicRecord, found: Mapping[int, int]) -> None:
        """Give offsets to those of some partitions that have none, in this order."""
        puts = [
            Put(offsets.offset_key(self._group, topic.name, index), encode_offset(offset, topic.id))
            for index, offset in found.items()
        ]
        # A topic that Kafka's own tools have deleted leaves its offsets behind.
        prefix = offsets.offsets_prefix(self._group, topic.name)
        outdated = {
            each.key: each.mod_revision
            for each in (await read_range(self._store, prefix_range(prefix)))[0]
            if not counts_in(offsets.decode_committed(each.value), topic.id)
        }
        await self._commit_all(
            [Commit((mod_revision(e.key) == outdated.get(e.key, 0),), (e,)) for e in puts]
        )

    async def _give_up(self, assignments: Sequence[Assignment]) -> None:
        releases = []
        for each in assignments:
            release = Delete(each.is_owned().key)
            releases.append(Commit((each.is_owned(),), (_raising(each, each.done), release)))
        await self._commit_all(releases)
        for each in assignments:
            self._fetcher.remove(each)

    async def _commit_regularly(self) -> None:
        while True:
            await asyncio.sleep(COMMIT_SECONDS)
            await self._commit_offsets()

    async def _commit_offsets(self) -> None:
        due = [(e, e.done) for e in self._fetcher.assignments.values() if e.done > e.committed]
        with suppress(Unavailable, OutcomeUnknown):
            await self._commit_all([Commit((e.is_owned(),), (_raising(e, o),)) for e, o in due])
            for assignment, offset in due:
                assignment.committed = offset
        self._committed_at = self._context.clock.monotonic()

    async def catch_up(self) -> None:
        """Wait for what is overdue: each takes many turns of the loop, which was busy."""
        if self._context.clock.monotonic() - self._committed_at > 1.5 * COMMIT_SECONDS * SECOND:
            await self._commit_offsets()
        lease = self._lease
        while lease and lease.proven and lease.remaining < OVERDUE_SHARE * lease.ttl:  # noqa: ASYNC110  a renewal sets no event
            await asyncio.sleep(CATCH_UP_SECONDS)

    async def leave(self) -> None:
        """Commit what is done, and give up all partitions and the membership."""
        self.is_settled, self._token = False, 0
        for assignment in self._fetcher.assignments.values():
            assignment.is_leaving = True
        if not self._id:
            return
        await self._give_up(list(self._fetcher.assignments.values()))
        # Without the member's key no claim succeeds any more, also none that is still on its way.
        await self._store.delete(self._members + self._id)
        found, _ = await read_range(self._store, prefix_range(self._owners))
        await self._commit_all([_deleting(each) for each in found if each.value == self._id])
        self._id = b""

    def abandon(self) -> None:
        """Go on trying to leave, if that has failed: the client's lease would keep the keys."""

        async def leave() -> None:
            while self._id and self._lease is not None and self._lease.proven:
                with suppress(QuorateError):
                    await self.leave()
                await asyncio.sleep(COMMIT_SECONDS)

        if self._id:
            self._context.scope.clean_up(leave(), "group-leave")

    async def _commit_all(self, commits: Sequence[Operation]) -> None:
        for some in _in_parts(commits):
            await self._store.commit(then=some)


async def committed_offsets(source: Destination, group: str, topic: TopicRecord) -> dict[int, int]:
    """Return a group's offsets in a topic, by partition. Raises InvalidRequest."""
    prefix = offsets.offsets_prefix(group, topic.name)
    found, _ = await read_range(source.context.store, prefix_range(prefix))
    stored = [
        (each.key.removeprefix(prefix), offsets.decode_committed(each.value)) for each in found
    ]
    if any(each.is_in_kafka != bool(source.context.kafka) for _, each in stored):
        raise _offsets_elsewhere(source, group)
    return {int(key): e.offset for key, e in stored if key.isdigit() and counts_in(e, topic.id)}


def _namesake(source: Destination) -> str:
    where = "in the cluster, not in Kafka" if source.context.kafka else "in Kafka"
    return f"another topic {source.name!r}, which is {where}"


def _offsets_elsewhere(source: Destination, group: str) -> InvalidRequest:
    return InvalidRequest(
        f"the group {group!r} has offsets in {_namesake(source)}: use another group, or discard "
        "these offsets with topic.seek() or client.drop_consumer_group()"
    )


def _raising(assignment: Assignment, offset: int) -> Commit:
    """Return a commit that never lowers the offset: a transaction may have gone further."""
    return Commit((assignment.is_before(offset),), (assignment.commit_of(offset),))


def _deleting(key: KeyValue) -> Commit:
    return Commit((create_revision(key.key) == key.create_revision,), (Delete(key.key),))


def _in_parts[Each](items: Sequence[Each]) -> Iterator[Sequence[Each]]:
    for at in range(0, len(items), PARTITIONS_PER_COMMIT):
        yield items[at : at + PARTITIONS_PER_COMMIT]
