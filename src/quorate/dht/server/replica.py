"""The replica of an owner: stores the newest record of each key, and answers other nodes.

Invariant: a reply leaves only when everything that it tells, written or read, is on disk. A
request that meets damage gets no reply, as if this owner were down.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, TypeAlias

import msgspec

from quorate.dht.messages import (
    Apply,
    Close,
    Compare,
    Compared,
    Copied,
    Copy,
    Decision,
    DigestPage,
    ListDigests,
    PaxosRequest,
    Purge,
    Reply,
    Request,
)
from quorate.dht.server.conflicts import decode_register, is_merging, is_serial, merged, taken_over
from quorate.dht.server.digests import PartitionDigests, digest_of, rows
from quorate.dht.server.hybrid_clock import HybridClock
from quorate.dht.server.pieces import PIECE_BYTES, next_piece
from quorate.dht.server.serial_replica import SerialReplica
from quorate.dht.server.tombstones import PurgeHorizons
from quorate.errors import TableDamaged
from quorate.protocol import paxos
from quorate.protocol.leaderless import (
    Fetch,
    Fetched,
    Keep,
    OtherView,
    Scan,
    Scanned,
    Store,
    Stored,
    decode_record,
    newest,
)
from quorate.protocol.leaderless.messages import COUNT_BITS
from quorate.protocol.paxos import Ballot, Proposal
from quorate.runtime.disk.storage import Change, Storage
from quorate.runtime.ports import PREFIX_BYTES

DIGESTS_MAX: Final = 1_000
COPIED_BYTES: Final = 256 * 1024
SCANNED_MAX: Final = 1_000
SERVED_MAX: Final = 10_000
"""How many changes are remembered to recognize repeated ones, which arrive soon if at all."""
WHOLE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Older nodes and clients need all records in one frame, which can't have more."""
_encode = msgspec.msgpack.Encoder().encode

Tell: TypeAlias = Callable[[Reply], None]
Listed: TypeAlias = Callable[[tuple[bytes, ...], bool], None]


class Replica:
    """Answers requests from a storage. `epoch()` is that of the placement that the node knows."""

    def __init__(self, storage: Storage, clock: HybridClock, epoch: Callable[[], int]) -> None:
        self._storage = storage
        self._epoch = epoch
        self._horizons = PurgeHorizons(storage)
        self._digests = PartitionDigests(storage)
        self.on_stored: Callable[[Sequence[Change]], None] = lambda _: None
        """Called with records when they are on disk."""
        self.on_written: Callable[[Sequence[Change]], None] = lambda _: None
        """Called with records as soon as reads see them."""
        self.losses = 0
        """How often this node dropped a partition, and with it perhaps records that it wrote."""
        self.is_damaged = False
        """Whether the disk has lost records. Then it answers only what a repair asks."""
        self._clock = clock
        self._served: dict[tuple[int, int], None] = {}
        self._serial = SerialReplica(storage, clock, self._horizons, self._write)
        self._handlers: dict[type, Callable[[Any, Tell], None]] = {
            Store: self._store,
            Keep: self._store,
            Fetch: self._fetch,
            Scan: self._scan,
            PaxosRequest: self._vote,
            Compare: self._compare,
            ListDigests: self._list_digests,
            Close: self._close,
            Purge: self._purge,
            Copy: self._copy,
        }

    def add(self, kind: type, handler: Callable[[Any, Tell], None]) -> None:
        """Let another part of the node handle a kind of request."""
        self._handlers[kind] = handler

    def receive(self, request: Request, answer: Tell) -> None:
        """Handle a request, and reply when the result is on disk."""
        if self.is_damaged and not _is_of_repair(request):
            return
        # Before the epoch is checked: one copy must not be refused while another is applied.
        if type(request) is Apply and self._is_repeated(request):
            return
        # Paxos requests have their own epoch.
        if not isinstance(request, PaxosRequest) and request.epoch != self._epoch():
            answer(OtherView(request.operation, self._epoch()))
            return
        try:
            self._handlers[type(request)](request, answer)
        except TableDamaged:
            return

    def _is_repeated(self, request: Apply) -> bool:
        """Note a change of a merging map, and return whether it has arrived before."""
        ticket = request.asker, request.operation
        if ticket in self._served:
            return True
        self._served[ticket] = None
        if len(self._served) > SERVED_MAX:
            del self._served[next(iter(self._served))]
        return False

    def read(self, keys: Sequence[bytes], done: Callable[[Sequence[bytes | None]], None]) -> None:
        """Read the first records, as far as a piece goes; `done` gets them once on disk."""
        try:
            records = self._first_records(keys, PIECE_BYTES)
        except TableDamaged:
            return
        self._storage.when_durable(keys, lambda: done(records))

    def list(
        self,
        prefix: bytes,
        after: bytes,
        limit: int,
        done: Listed,
    ) -> None:
        """List the next keys; `done` gets them once they are on disk, and if more may follow."""
        self._serial.flush()
        try:
            pairs, more = next_piece(self._storage, prefix, after, min(limit, SCANNED_MAX))
        except TableDamaged:
            return
        keys = tuple([key for key, _ in pairs])
        self._storage.when_durable(keys, lambda: done(keys, more))

    def note(self, decision: Decision) -> None:
        """Store a decision on a serial key."""
        self._serial.note(decision)

    def go_on(self, key: bytes) -> Proposal | None:
        """Return the last decision on a serial key if this node may propose the next at once."""
        return self._serial.go_on(key)

    def keep(self, records: Sequence[tuple[bytes, bytes]], done: Callable[[], None]) -> None:
        """Merge records that another owner sent into this replica."""
        self._serial.flush()
        changes: list[Change] = []
        known = self._storage.get_many([key for key, _ in records])
        for (key, record), held in zip(records, known, strict=True):
            if len(key) == PREFIX_BYTES:
                self._horizons.take(key, record)
            elif held is None:
                changes.append((key, taken_over(key, record)))
            elif held != record and (both := merged(key, held, record)) != held:
                changes.append((key, both))
        self._write(changes, done)

    def flush(self) -> None:
        """Write the pending registers of serial maps to the storage."""
        self._serial.flush()

    def map_dropped(self) -> None:
        """Note that the storage has lost the records of a map."""
        self.losses += 1
        self.forget_digests()

    def forget_digests(self) -> None:
        """Let the next comparison read the records again."""
        self._digests.clear()

    def close(self) -> None:
        """Stop the timers."""
        self._serial.close()

    def has_traces(self, partition: int, floor: int) -> bool:
        """Return True if a partition has tombstones or expired records from `floor` or before."""
        self._serial.flush()
        prefix = partition.to_bytes(PREFIX_BYTES)
        if not self._digests.may_end(prefix):
            return False
        found = rows(self._storage, prefix)
        return any(_kept(key, record, floor) != record for key, record in found)

    def count(self, partition: int, limit: int) -> int:
        """Return how many records a partition has here, or `limit` if there are more."""
        return sum(1 for _ in islice(rows(self._storage, partition.to_bytes(PREFIX_BYTES)), limit))

    def drop(self, partition: int) -> None:
        """Delete a partition that this node no longer owns."""
        if self.erase(partition):
            self.losses += 1

    def erase(self, partition: int) -> int:
        """Do what `drop` does, but leave `losses` to the caller. Return how many keys that were."""
        self._serial.flush()
        prefix = partition.to_bytes(PREFIX_BYTES)
        changes: list[Change] = [(key, None) for key, _ in rows(self._storage, prefix)]
        if not changes and self._storage.get(prefix) is None:
            return 0
        self._horizons.forget(prefix)
        self._write([*changes, (prefix, None)], _nothing)
        return len(changes) + 1

    def _store(self, request: Store | Keep, answer: Tell) -> None:
        changes: list[Change] = []
        overtaken: list[tuple[int, int]] = []
        get = self._storage.get
        horizons = self._horizons
        brings_old = type(request) is Keep
        for place, (key, record) in enumerate(request.records):
            held = get(key)
            if is_merging(key):
                both = record if held is None else merged(key, held, record)
                if both != held:
                    changes.append((key, both))
            elif held is None:
                floor = horizons.of(key)
                lowest = floor.purged if brings_old else floor.closed
                if lowest and decode_record(record).time <= lowest:
                    overtaken.append((place, lowest))
                else:
                    changes.append((key, record))
            elif held != record:
                before, after = decode_record(held), decode_record(record)
                if newest(before, after) is after:
                    changes.append((key, record))
                else:
                    overtaken.append((place, before.time))
        reply = Stored(request.operation, tuple(overtaken))
        if changes:
            self._write(changes, lambda: answer(reply))
        else:
            keys = [key for key, _ in request.records]
            self._storage.when_durable(keys, lambda: answer(reply))

    def _fetch(self, request: Fetch, answer: Tell) -> None:
        records = self._first_records(request.keys, request.max_bytes or WHOLE_BYTES_MAX)
        if request.max_bytes or len(records) == len(request.keys):
            reply = Fetched(request.operation, tuple(records))
            self._storage.when_durable(request.keys, lambda: answer(reply))

    def _first_records(self, keys: Sequence[bytes], room: int) -> Sequence[bytes | None]:
        get, records = self._storage.get, []
        for key in keys:
            records.append(record := get(key))
            if record is not None and (room := room - len(record)) <= 0:
                break
        return records

    def _scan(self, request: Scan, answer: Tell) -> None:
        def listed(keys: tuple[bytes, ...], more: bool) -> None:  # noqa: FBT001  as `list` calls it
            answer(Scanned(request.operation, keys, more))

        self.list(request.prefix, request.after, request.limit, listed)

    def _vote(self, question: PaxosRequest, answer: Tell) -> None:
        self._serial.answer(question, self._epoch(), answer)

    def _compare(self, request: Compare, answer: Tell) -> None:
        self._serial.flush()
        prefixes = (partition.to_bytes(PREFIX_BYTES) for partition in request.partitions)
        digests = tuple([self._digests.upto(prefix, request.upto) for prefix in prefixes])
        reply = Compared(request.operation, digests, self._clock.cluster.wall_ms, self.is_damaged)
        # Tombstones are deleted if the digests agree, so a crash must not undo what these tell.
        self._storage.synced(lambda: answer(reply))

    def _list_digests(self, request: ListDigests, answer: Tell) -> None:
        self._serial.flush()
        found = rows(self._storage, request.partition.to_bytes(PREFIX_BYTES), request.after)
        page = tuple((key, digest_of(key, record)[1]) for key, record in islice(found, DIGESTS_MAX))
        reply = DigestPage(request.operation, page, len(page) == DIGESTS_MAX)
        self._storage.synced(lambda: answer(reply))

    def _close(self, request: Close, answer: Tell) -> None:
        prefix = request.partition.to_bytes(PREFIX_BYTES)
        self._horizons.close(prefix, request.floor, lambda: answer(Stored(request.operation)))

    def _purge(self, request: Purge, answer: Tell) -> None:
        self._serial.flush()
        prefix = request.partition.to_bytes(PREFIX_BYTES)
        floor = request.floor
        changes: list[Change] = []
        for key, record in rows(self._storage, prefix):
            kept = _kept(key, record, floor)
            if kept != record:
                changes.append((key, kept))
        # In one write: a crash between the two could let an old value come back.
        changes.append(self._horizons.purge(prefix, floor))
        self._write(changes, lambda: answer(Stored(request.operation)))

    def _copy(self, request: Copy, answer: Tell) -> None:
        self._serial.flush()
        records: list[tuple[bytes, bytes]] = []
        size = copied = 0
        after = request.after
        for partition in (request.partition, *request.others):
            prefix = partition.to_bytes(PREFIX_BYTES)
            if not after and (floor := self._storage.get(prefix)) is not None:
                records.append((prefix, floor))
            for key, record in rows(self._storage, prefix, after):
                records.append((key, record))
                size += len(key) + len(record)
                if size >= COPIED_BYTES:
                    break
            copied += 1
            after = b""
            if size >= COPIED_BYTES:
                break
        reply = Copied(request.operation, tuple(records), size >= COPIED_BYTES, copied)
        self._storage.when_durable([key for key, _ in records], lambda: answer(reply))

    def _write(self, changes: Sequence[Change], done: Callable[[], None]) -> None:
        for prefix in {key[:PREFIX_BYTES] for key, _ in changes}:
            self._digests.changed(prefix)
        if changes:
            self.on_written(changes)
            self._storage.write(changes, partial(self._written, changes, done))
        else:
            done()

    def _written(self, changes: Sequence[Change], done: Callable[[], None]) -> None:
        done()
        self.on_stored(changes)


def _is_of_repair(request: Request) -> bool:
    return isinstance(request, Compare) or (isinstance(request, Copy) and request.repairs)


def _kept(key: bytes, record: bytes, floor: int) -> bytes | None:
    """Return a record as it is after a purge up to `floor`; None if nothing remains."""
    if is_serial(key):
        register = decode_register(record)
        after = paxos.purge(register, Ballot(floor, 0, 0))
        if after == register:
            return record
        return None if after is None else _encode(after)
    entry = decode_record(record)
    gone = entry.time <= floor and not entry.is_live(floor >> COUNT_BITS)
    return None if gone else record


def _nothing() -> None:
    """Do nothing: no reply waits for this write."""
