"""The coordinator of Kafka's transactions.

Invariants:

1. A partition is in the record before it takes batches of the transaction.
2. One commit of the store decides a transaction, and writes those of its offsets that no later
   one has overtaken.
3. Markers follow the decision, and are retried until all are written. The next transaction begins
   only then, with a higher serial, so a late `Begin` or `End` does no harm.
4. No transaction commits while a backup reads the store and the ends of the partitions.

Every change demands the record's last revision. So any node may go on where another has stopped.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.recipes.changes import read_key, read_range, wait_for_change
from quorate.store import mod_revision, version
from quorate.store.clock import store_time
from quorate.store.port import Store
from quorate.store.transaction_keys import HOLD
from quorate.store.types import Compare, Delete, Get, KeyValue, Operation, prefix_range
from quorate.streams.client.broker import Broker
from quorate.streams.commands import Begin, ClientCommand, Code, End
from quorate.streams.coordinator.errors import RecordChangedError, RefusedError
from quorate.streams.coordinator.keys import TRANSACTIONS, key_of, name_of
from quorate.streams.coordinator.records import (
    ENDING,
    PendingOffset,
    State,
    Transaction,
    decode_pending,
    decode_transaction,
    operations,
)
from quorate.streams.offsets import pending_prefix
from quorate.streams.topics import Partition

TIMEOUT_MS_MAX: Final = 15 * 60_000
EPOCH_MAX: Final = 0x7FFF - 2
"""Leaves one epoch to fence with."""
PARTITIONS_MAX: Final = 2_000
OFFSETS_MAX: Final = 900
GROUPS_MAX: Final = 100
"""Offsets and groups must fit into the deciding commit."""
COMMANDS_PER_WRITE: Final = 1_000

Owner: TypeAlias = tuple[int, int]
"""A producer and its epoch."""
Places: TypeAlias = Sequence[tuple[int, Partition]]
"""Partitions, each with its shard."""


async def pending_offsets(store: Store, group: str) -> tuple[dict[str, set[tuple[str, int]]], int]:
    """Return the partitions for which each transactional id has an offset, and the revision."""
    prefix = pending_prefix(group)
    found, revision = await read_range(store, prefix_range(prefix))
    pending = {}
    for each in found:
        with suppress(msgspec.DecodeError):  # the group's users can write here
            pending[name_of(prefix, each.key)] = set(decode_pending(each.value))
    return pending, revision


class TransactionalId:
    """One id, for the time of one request. Its methods raise RefusedError and our own errors."""

    def __init__(self, name: str, store: Store, broker: Broker) -> None:
        self._name = name
        self._store = store
        self._broker = broker
        self._key = key_of(TRANSACTIONS, name)
        self._revision = 0
        self.record: Transaction | None = None

    async def load(self) -> None:
        """Read the record."""
        if (found := await self._store.get(self._key)) is not None:
            self.record, self._revision = decode_transaction(found.value), found.mod_revision

    async def owned_by(self, owner: Owner) -> Transaction:
        """Return the record, if this producer is its current owner."""
        record = self.record
        if record is not None and record.successor == owner[0]:
            record = await self._finished()
        if record is None or record.producer != owner[0]:
            raise RefusedError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        if record.epoch != owner[1]:
            raise RefusedError(ErrorCode.PRODUCER_FENCED)
        return record

    async def take_over(self, timeout_ms: int, known: Owner | None) -> Transaction:
        """Give the id to a new producer, or a new epoch to a `known` one. What is open aborts."""
        record = await self._finished()
        if record is not None:
            earlier = None if record.state is State.OPEN else record.renewed_from
            if known not in (None, record.next_owner, earlier):
                raise RefusedError(ErrorCode.PRODUCER_FENCED)
        if record is not None and record.state is State.OPEN:
            await self._decide(record, commits=False, renews=True)
            record = await self._finished()
        if record is not None and known is not None and known == record.renewed_from:
            producer, epoch = record.next_owner
        elif record is None or record.epoch >= EPOCH_MAX:
            producer, epoch = await self._broker.new_producer(), 0
        else:
            producer, epoch = record.producer, record.epoch + 1
        serial, known = (record.serial, known) if record else (0, None)
        now_ms = await self._stamp_ms()
        return await self._save(
            Transaction(producer, epoch, timeout_ms, now_ms, serial=serial, renewed_from=known)
        )

    async def note_partitions(self, wanted: Places) -> Callable[[Partition], Begin]:
        """Open a transaction unless one is. Return what makes a partition take its batches."""
        record = await self._opened()
        partitions = tuple(dict.fromkeys((*record.partitions, *wanted)))
        if len(partitions) > PARTITIONS_MAX:
            raise RefusedError(ErrorCode.POLICY_VIOLATION)
        await self._save(replace(record, partitions=partitions))
        return lambda each: Begin(each, record.producer, record.epoch, record.serial)

    async def add_partitions(self, wanted: Places) -> dict[Partition, Code]:
        """Open a transaction unless one is, and let partitions take its batches."""
        return await self._write(wanted, await self.note_partitions(wanted))

    async def add_offsets(self, offsets: Sequence[PendingOffset], when: Sequence[Compare]) -> None:
        """Open a transaction unless one is, and give it offsets of one group, on conditions."""
        record = await self._opened()
        merged = {each.place: each for each in (*record.offsets, *await self._noted(offsets))}
        if len(merged) > OFFSETS_MAX or len({group for group, _, _ in merged}) > GROUPS_MAX:
            raise RefusedError(ErrorCode.INVALID_COMMIT_OFFSET_SIZE)
        await self._save(replace(record, offsets=tuple(merged.values())), when)

    async def drop_offsets(self, is_deleted: Callable[[PendingOffset], bool]) -> None:
        """Keep the transaction from bringing back offsets that are being deleted."""
        if (record := self.record) is not None:
            kept = tuple(each for each in record.offsets if not is_deleted(each))
            await self._save(replace(record, offsets=kept))

    async def end(self, owner: Owner, *, commits: bool) -> None:
        """Commit or abort the open transaction. A retry finds it done."""
        record = await self.owned_by(owner)
        if record.state is State.OPEN:
            await self._decide(record, commits=commits, renews=False)
        elif record.state not in _states(commits=commits):
            raise RefusedError(ErrorCode.INVALID_TXN_STATE)

    async def end_epoch(self, owner: Owner, *, commits: bool) -> Owner:
        """End a transaction together with its epoch, and return the next one.

        This is version 2 of the protocol, in which no late request can reach a later transaction.
        """
        record = self.record
        if record and record.renewed_from == owner and record.state not in (State.NONE, State.OPEN):
            if commits and record.is_fenced:  # Kafka Streams survives this code, and not Kafka's
                raise RefusedError(ErrorCode.PRODUCER_FENCED)
            if record.state not in _states(commits=commits):
                raise RefusedError(ErrorCode.INVALID_TXN_STATE)
            return record.next_owner
        record = await self.owned_by(owner)
        if commits and record.state is not State.OPEN:
            raise RefusedError(ErrorCode.INVALID_TXN_STATE)
        return (await self._decide(await self._opened(), commits=commits, renews=True)).next_owner

    async def abort(self) -> None:
        """Abort the open transaction, if there is one. Its producer needs a new epoch then."""
        if self.record is not None and self.record.state is State.OPEN:
            await self._decide(replace(self.record, is_fenced=True), commits=False, renews=True)
        await self._finished()

    async def maintain(self) -> None:
        """Abort a transaction that is overdue, write missing markers, and forget an unused id."""
        time = await store_time(self._store)
        if self.record is not None and self.record.is_overdue(time.now_ms, time.stamp_ms):
            await self.abort()
        elif self.record is not None and self.record.is_expired(time.now_ms):
            unchanged = mod_revision(self._key) == self._revision
            await self._store.commit(when=[unchanged], then=[Delete(self._key)])
        else:
            await self._finished()

    async def _stamp_ms(self) -> int:
        return (await store_time(self._store)).stamp_ms

    async def _noted(self, offsets: Sequence[PendingOffset]) -> list[PendingOffset]:
        """Return the offsets with all that decides later whether they are still the newest."""
        if not offsets:
            return []
        pending, revision = await pending_offsets(self._store, offsets[0].group)
        places = {(each.topic, each.index) for each in offsets}
        rivals = [name for name, held in pending.items() if name != self._name and held & places]
        earlier = defaultdict(list)
        for name in rivals:
            found = await self._store.get(key_of(TRANSACTIONS, name), revision=revision)
            for each in decode_transaction(found.value).offsets if found else ():
                earlier[each.place].append(each.committed)
        return [replace(e, noted=revision, earlier=tuple(earlier[e.place])) for e in offsets]

    async def _decide(self, record: Transaction, *, commits: bool, renews: bool) -> Transaction:
        decided = replace(record, state=_states(commits=commits)[0], offsets=())
        if renews:
            successor = await self._broker.new_producer() if record.epoch >= EPOCH_MAX else -1
            before = record.producer, record.epoch
            decided = replace(
                decided, epoch=record.epoch + 1, renewed_from=before, successor=successor
            )
        while commits:
            try:
                return await self._commit(decided, record.offsets)
            except RecordChangedError:
                hold, revision = await read_key(self._store, HOLD)
                if hold is None:
                    raise
                await wait_for_change(self._store, HOLD, None, revision)
        return await self._save(decided)

    async def _commit(self, decided: Transaction, offsets: Sequence[PendingOffset]) -> Transaction:
        when: list[Compare] = [version(HOLD) == 0]
        writes: list[Operation] = []
        if offsets:
            read = await self._store.commit(then=[Get(each.key) for each in offsets])
            for offset, current in zip(offsets, read.results, strict=True):
                assert current is None or isinstance(current, KeyValue)
                if offset.replaces(current):
                    when.append(
                        mod_revision(offset.key) == (current.mod_revision if current else 0)
                    )
                    writes.append(offset.operation())
        return await self._save(decided, when, writes)

    async def _opened(self) -> Transaction:
        record = await self._finished()
        assert record is not None
        if record.state is State.OPEN:
            return record
        # By the clock too: after a recovery, partitions may know later serials than the store.
        now = await self._stamp_ms()
        serial = max(record.serial + 1, now)
        return replace(
            record, state=State.OPEN, serial=serial, changed_ms=now, began_ms=now, is_fenced=False
        )

    async def _finished(self) -> Transaction | None:
        """Write the markers of a decided transaction, and return the record."""
        record = self.record
        if record is None or record.state not in ENDING:
            return record
        commits = record.state is State.COMMITTING
        codes = await self._write(
            record.partitions,
            lambda each: End(each, record.producer, record.epoch, record.serial, commits),
        )
        if not {Code.OK, Code.UNKNOWN_PARTITION, Code.FENCED}.issuperset(codes.values()):
            raise RecordChangedError
        producer, epoch = record.next_owner
        ended = replace(
            record, state=_states(commits=commits)[1], changed_ms=await self._stamp_ms()
        )
        return await self._save(
            replace(ended, producer=producer, epoch=epoch, successor=-1, partitions=())
        )

    async def _save(
        self, record: Transaction, when: Sequence[Compare] = (), also: Sequence[Operation] = ()
    ) -> Transaction:
        if record != self.record:
            result = await self._store.commit(
                when=[mod_revision(self._key) == self._revision, *when],
                then=[*operations(self._name, self.record, record), *also],
            )
            if not result.succeeded:
                raise RecordChangedError
            self.record, self._revision = record, result.revision
        return record

    async def _write(
        self, places: Iterable[tuple[int, Partition]], make: Callable[[Partition], ClientCommand]
    ) -> dict[Partition, Code]:
        shards: defaultdict[int, list[Partition]] = defaultdict(list)
        for shard, partition in places:
            shards[shard].append(partition)
        codes: dict[Partition, Code] = {}

        async def write(shard: int, partitions: list[Partition]) -> None:
            for at in range(0, len(partitions), COMMANDS_PER_WRITE):
                some = partitions[at : at + COMMANDS_PER_WRITE]
                outcomes = await self._broker.write(shard, list(map(make, some)))
                codes.update(zip(some, (each.code for each in outcomes), strict=True))

        # A shard without a leader must not keep the markers from the others.
        writes = (write(*each) for each in shards.items())
        for error in await asyncio.gather(*writes, return_exceptions=True):
            if error is not None:
                raise error
        return codes


def _states(*, commits: bool) -> tuple[State, State]:
    """Return the states of a transaction with some outcome, before and after its markers."""
    return (State.COMMITTING, State.COMMITTED) if commits else (State.ABORTING, State.ABORTED)
