"""Reads and writes the records of one transaction.

Each write demands that the transaction's own key is as this process left it. So if another process
has taken the transaction over, nothing is written, and `TransactionLost` is raised.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from quorate.errors import (
    LimitExceeded,
    OutcomeUnknown,
    QuorateError,
    TransactionLost,
)
from quorate.ledger.action import Action
from quorate.ledger.branches import is_held
from quorate.ledger.owner import Presence
from quorate.ledger.records import (
    NEEDS_VALUES,
    SUMMARY,
    Part,
    PartKind,
    Transaction,
    decode_named,
    decode_part,
    decode_transaction,
    encode,
    is_typed,
    lane_key,
    name_key,
    parked_key,
    part_key,
    parts_prefix,
    row_keys,
    transaction_key,
)
from quorate.protocol.commit import PartState, Phase
from quorate.recipes.changes import read_key, wait_for_change
from quorate.store.compare import mod_revision, value, version
from quorate.store.port import Store
from quorate.store.transaction_keys import HOLD, OPEN
from quorate.store.types import (
    CommitResult,
    Compare,
    Delete,
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Range,
    prefix_end,
)

WITH_BACKUPS: Final = ("quorate", "file")
"""The engines whose backups hold transactions back."""
AT_ONCE: Final = 100
"""How many keys one commit deletes. etcd accepts 128 operations."""
PART_RESERVE_BYTES: Final = 16 * 1024
"""Of a part's value, for its targets and its error."""
NO_SUMMARY: Final = Part(PartKind.CALL, PartState.ENDED, action=NEEDS_VALUES)


class Ledger:
    """The records of one transaction, as this process has read or written them."""

    def __init__(self, store: Store, identifier: str, transaction: Transaction) -> None:
        self._store = store
        self.owner: Presence | None = None
        """Set if this process owns the transaction."""
        self.is_over: bool = False
        """Whether this process has nothing more to do for it."""
        self.may_postpone: bool = False
        """Whether a worker has taken it, which gives it up while it waits for a retry."""
        self.has_ended: bool = False
        """Whether its records were deleted."""
        self.id: str = identifier
        self.transaction: Transaction = transaction
        self.parts: dict[int, Part] = {}
        self.summary: Part = NO_SUMMARY
        """The transaction's result, why it is undone, and how long it is remembered."""
        self.actions: dict[int, Action] = {}
        """The actions that this process has begun."""
        self.pending: dict[asyncio.Task[Any], None] = {}
        """Writes that go on even if their callers are cancelled."""
        self.was_lost_open: bool = False
        """Whether another process has changed the record before this one wrote a decision."""
        self.had_no_answer: bool = False
        """Whether the store has left a write without an answer."""
        self._recorded = transaction.phase
        self._has_summary = False
        self._is_held = False
        """Whether it has a part for which backups hold it back."""
        self._revision = 0
        self._writes = 0
        self._unsettled: dict[bytes, Transaction] = {}
        """What this process may have written to the transaction's key, without an answer."""
        self.written_at: int = 0
        """The revision of the store's last change for this transaction."""
        self._unwritten: dict[int, None] = {}
        """Parts whose newest state is only in this process."""
        self._writing = asyncio.Lock()
        self.beginning: asyncio.Lock = asyncio.Lock()
        """Held during the first write."""

    @classmethod
    async def read(cls, store: Store, identifier: str) -> Ledger | None:
        """Return the records of a transaction, or None if it has ended."""
        found = await store.get(transaction_key(identifier))
        return None if found is None else await cls.of(store, found)

    @classmethod
    async def of(cls, store: Store, found: KeyValue) -> Ledger:
        """Return the records of the transaction whose own key was read."""
        identifier = found.key.removeprefix(OPEN).decode()
        ledger = cls(store, identifier, decode_transaction(found.value))
        ledger._revision = found.mod_revision
        await ledger._read_parts()
        return ledger

    async def take_over(self, transaction: Transaction, then: Sequence[Operation] = ()) -> None:
        """Write the transaction, and read its parts again. Raises TransactionLost.

        Another process may have changed the parts until now. From now on, it can't.
        """
        await self.write(transaction, then=then)
        await self._read_parts()

    async def _read_parts(self) -> None:
        prefix = parts_prefix(self.id)
        start, more = prefix, True
        while more:
            page = await self._store.range(Range(start, prefix_end(prefix)))
            for item in page.items:
                self.parts[int(item.key[len(prefix) :], 16)] = decode_part(item.value)
            more = page.more
            start = page.items[-1].key + b"\0" if page.items else start
        self._is_held = any(map(is_held, self.parts.values()))
        if SUMMARY in self.parts:
            self.summary, self._has_summary = self.parts.pop(SUMMARY), True

    @property
    def begun(self) -> bool:
        """Whether the store knows the transaction."""
        return self._revision > 0

    @property
    def owners(self) -> set[str]:
        """The names under which this process owns the transaction, or may own it."""
        possible = (self.transaction, *self._unsettled.values())
        return {transaction.owner for transaction in possible} - {""}

    def note(self, number: int, part: Part) -> None:
        """Change a part. The store gets it with the next write."""
        self.parts[number] = part
        self._unwritten[number] = None
        self._is_held |= is_held(part)
        if not self._has_summary and (is_typed(part.arguments) or is_typed(part.result)):
            self.summarize()

    def checked(self, part: Part) -> Part:
        """Return a part. Raises LimitExceeded if it is too large: no later write would succeed."""
        size, limit = len(part.arguments) + len(part.result), self._store.limits_value_bytes
        if size > limit - PART_RESERVE_BYTES:
            raise LimitExceeded(
                f"the arguments and result of a step take {size:,} bytes, but the limit is "
                f"{limit - PART_RESERVE_BYTES:,}: pass a file name instead"
            )
        return part

    def summarize(self, **changes: Any) -> None:
        """Change fields of the summary. The store gets it with the next write."""
        self.summary = msgspec.structs.replace(self.summary, **changes)
        self._has_summary = True
        self._unwritten[SUMMARY] = None

    def is_recorded(self, number: int) -> bool:
        """Return whether the store has the newest state of a part."""
        return number not in self._unwritten

    def leave(self) -> None:
        """Note that this process has nothing more to do for the transaction."""
        self.is_over = True
        self.release()

    def release(self) -> None:
        """Note that the transaction does not need its owner any more."""
        if self.owner is not None:
            self.owner.transactions.discard(self.id)
            self.owner = None

    async def check_owned(self) -> None:
        """Raise TransactionLost if another process has decided about the transaction."""
        async with self._writing:
            if self.begun and not self._unsettled:
                self._check_own(await self._store.get(transaction_key(self.id)))

    async def flush(self) -> None:
        """Write all parts that were noted, unless another write has taken them along.

        Raises TransactionLost.
        """
        async with self._writing:
            if self._unwritten:
                await self._write(None)

    async def write(
        self,
        transaction: Transaction,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
    ) -> bool:
        """Write the transaction, and all parts that were noted.

        Return False if a condition in `when` does not hold; then nothing was written. Raises
        TransactionLost.
        """
        async with self._writing:
            return await self._write(transaction, when, then)

    async def end(self, when: Sequence[Compare] = (), then: Sequence[Operation] = ()) -> bool:
        """Delete all records, since nothing is left to do.

        Return False if a condition in `when` does not hold; then nothing was written. Raises
        TransactionLost, and OutcomeUnknown if the store does not tell whether it has happened.
        """
        async with self._writing:
            if not self.begun:
                return await self._commit(None, when, then, ends=True)
            if not self.ends_at_once:
                await self._free_rows()
            keys = self._keys()
            while len(keys) > AT_ONCE:
                assert self.transaction.phase is not Phase.OPEN
                await self._commit(None, (), [Delete(key) for key in keys[:AT_ONCE]])
                keys = keys[AT_ONCE:]
            deletions: list[Operation] = [Delete(key) for key in keys]
            if self._store.capabilities.range_deletes:
                prefix = parts_prefix(self.id)
                deletions.append(DeleteRange(prefix, prefix_end(prefix)))
            deletions.append(Delete(transaction_key(self.id)))
            if self.transaction.parked:
                deletions.append(Delete(parked_key(self.id)))
            return await self._commit(None, when, (*deletions, *then), ends=True)

    async def free_rows(self) -> None:
        """Let other transactions lock the rows of this one. Raises TransactionLost."""
        async with self._writing:
            await self._free_rows()

    async def _free_rows(self) -> None:
        batch: list[int] = []
        operations = 0
        for number in [number for number, part in self.parts.items() if part.rows]:
            needed = len(self.parts[number].rows) + 1
            if operations + needed > AT_ONCE:
                await self._free_rows_of(batch)
                batch, operations = [], 0
            batch.append(number)
            operations += needed
        if batch:
            await self._free_rows_of(batch)

    async def _free_rows_of(self, numbers: Sequence[int]) -> None:
        """Delete locks together with their record, and never those that another one has by now."""
        freed = {each: msgspec.structs.replace(self.parts[each], rows=()) for each in numbers}
        locks = [row_keys(self.parts[each].rows) for each in numbers]
        still_own = [value(keys[-1]) == self.id.encode() for keys in locks]
        records = [Put(part_key(self.id, number), encode(part)) for number, part in freed.items()]
        deletions = [Delete(key) for keys in locks for key in keys]
        if not await self._commit(None, still_own, (*records, *deletions)) and len(numbers) > 1:
            for number in numbers:
                await self._free_rows_of([number])
        self.parts.update(freed)

    @property
    def ends_at_once(self) -> bool:
        """Whether one commit can delete all records."""
        return not self.begun or len(self._keys()) <= AT_ONCE

    def _keys(self) -> list[bytes]:
        """Return the keys that have to be deleted one by one."""
        keys = [key for part in self.parts.values() for key in row_keys(part.rows)]
        keys += [
            lane_key(order, self.id, number)
            for number, part in self.parts.items()
            for order in filter(None, (part.order, *part.lanes))
        ]
        if not self._store.capabilities.range_deletes:
            keys += [part_key(self.id, number) for number in (*self.parts, SUMMARY)]
        return keys

    async def _write(
        self,
        transaction: Transaction | None,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
    ) -> bool:
        changed = {number: self.parts.get(number, self.summary) for number in self._unwritten}
        puts = [Put(part_key(self.id, number), encode(part)) for number, part in changed.items()]
        if not await self._commit(transaction, when, (*puts, *then)):
            return False
        for number, part in changed.items():
            if self.parts.get(number, self.summary) is part:
                del self._unwritten[number]
        return True

    async def _commit(
        self,
        transaction: Transaction | None,
        when: Sequence[Compare],
        then: Sequence[Operation],
        *,
        ends: bool = False,
    ) -> bool:
        key = transaction_key(self.id)
        unknown: OutcomeUnknown | None = None
        attempts: set[bytes] = set()
        while True:
            conditions = (mod_revision(key) == self._revision, *when)
            operations = then
            if transaction is not None:
                written = self._written(transaction)
                attempts.add(written)
                transaction = self._unsettled[written]
                operations = (Put(key, written), *then)
            result = await self._attempt(conditions, operations, unknown)
            if isinstance(result, OutcomeUnknown):
                unknown, self.had_no_answer = result, True
            elif result.succeeded:
                self._wrote(transaction, result.revision)
                return self._done(result.revision, ends=ends)
            found, revision = await self._look(key, unknown)
            if found is not None and self._wrote_before(found, transaction or self.transaction):
                if found.value not in attempts:
                    continue  # this write comes after that one
                return self._done(found.mod_revision, ends=False)
            if ends and found is None and await self._has_ended(unknown):
                return self._done(revision, ends=True)
            self._check_own(found)
            if not isinstance(result, OutcomeUnknown):
                return False
            if not ends:
                # From now on, the attempt that got no answer can't succeed late.
                transaction = transaction or self.transaction

    def _done(self, revision: int, *, ends: bool) -> bool:
        self.written_at = revision
        if ends:
            self.has_ended = True
            self.leave()
        return True

    def _written(self, transaction: Transaction) -> bytes:
        """Return what to write to the transaction's key: each time something else.

        So a write that got no answer can be recognized.
        """
        self._writes = max(self._writes, self.transaction.writes) + 1
        transaction = msgspec.structs.replace(transaction, writes=self._writes)
        written = encode(transaction)
        self._unsettled[written] = transaction
        return written

    def _wrote_before(self, found: KeyValue, wanted: Transaction) -> bool:
        """Return whether the key has a write that had got no answer, and take that as known.

        An earlier one must have wanted the same end.
        """
        earlier = self._unsettled.get(found.value)
        if earlier is None or earlier.phase is not wanted.phase:
            return False
        self._wrote(earlier, found.mod_revision)
        return True

    def _check_own(self, found: KeyValue | None) -> None:
        """Raise TransactionLost if the transaction's key is not as this process left it."""
        if (found.mod_revision if found is not None else 0) != self._revision:
            self.was_lost_open = self._recorded is Phase.OPEN
            self.leave()
            raise TransactionLost(
                f"another process has taken over the transaction {self.shown}, and will finish it"
            )

    async def _attempt(
        self, when: Sequence[Compare], then: Sequence[Operation], unknown: OutcomeUnknown | None
    ) -> CommitResult | OutcomeUnknown:
        try:
            if self._is_held and self._store.capabilities.engine in WITH_BACKUPS:
                return await self._commit_after_hold(when, then)
            return await self._store.commit(when=when, then=then)
        except OutcomeUnknown as error:
            return error
        except QuorateError as error:
            raise unknown or error from None  # the earlier attempt may have arrived, or still do so

    async def _commit_after_hold(
        self, when: Sequence[Compare], then: Sequence[Operation]
    ) -> CommitResult:
        """Commit, but not while a backup fixes its moment."""
        while True:
            result = await self._store.commit(when=[version(HOLD) == 0, *when], then=then)
            if result.succeeded or not (await self._store.commit(when=when)).succeeded:
                return result
            hold, revision = await read_key(self._store, HOLD)
            if hold is not None:
                await wait_for_change(self._store, HOLD, None, revision)

    def _wrote(self, transaction: Transaction | None, revision: int) -> None:
        if transaction is not None:
            self.transaction, self._revision = transaction, revision
            self._recorded = transaction.phase
            self._unsettled.clear()

    async def _look(
        self, key: bytes, unknown: OutcomeUnknown | None
    ) -> tuple[KeyValue | None, int]:
        """Return a key, and the store's revision."""
        try:
            page = await self._store.range(Range(key, key + b"\0", 1))
        except QuorateError as error:
            raise unknown or error from None
        return (page.items[0] if page.items else None), page.revision

    async def _has_ended(self, unknown: OutcomeUnknown | None) -> bool:
        """Return whether this process has ended the transaction, which the store does not have.

        Raises OutcomeUnknown if another process may have done so, in the other way.
        """
        if self.transaction.phase is not Phase.OPEN:
            return True  # it has done the same
        if unknown is None:
            return False
        if self.transaction.name:
            found, _ = await self._look(name_key(self.transaction.name), unknown)
            return found is not None and decode_named(found.value).id == self.id
        if self.begun and self.owner is not None and self.owner.is_proven:
            return True
        raise unknown

    @property
    def shown(self) -> str:
        """The transaction's name for messages."""
        return repr(self.transaction.name) if self.transaction.name else self.id
