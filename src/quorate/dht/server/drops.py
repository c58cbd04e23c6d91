"""Dropped maps on one node: hides their records at once, and deletes them in the background.

A drop is committed in the store's log together with a new epoch of the placement. Owners refuse
requests of other epochs, so no record passes between a node that has applied a drop and one that
has not. Invariant: a node applies a drop before it uses that epoch, and applies it once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from quorate.dht.keys import map_of, past
from quorate.dht.requests import DropMap, FencedWrite, PutKeys
from quorate.dht.server.pieces import pairs_under
from quorate.runtime.concurrency.tasks import end_of
from quorate.runtime.disk.storage import LOCAL, SLICE, Change, Storage
from quorate.runtime.ports import PREFIX_BYTES

APPLIED: Final = LOCAL + b"last-drop"
"""Key: the epoch of the last drop that this node has applied."""
PENDING: Final = LOCAL + b"drop"
"""Key prefix: the maps whose old records are not all deleted. A partition's number after a map
says that the records there are new ones."""
REMEMBERED_MAX: Final = 10_000
"""How many drops are remembered for operations that began before them, which end in seconds."""


class Drop(msgspec.Struct, frozen=True, array_like=True):
    """The decision that a map has nothing from before an epoch. `prefix` is that of its keys."""

    prefix: bytes
    epoch: int
    forgotten: int = 0
    """The epoch of the newest drop that had left the log by then. Older nodes ignore it."""


encode_drops = msgspec.msgpack.Encoder().encode
decode_drops = msgspec.msgpack.Decoder(tuple[Drop, ...]).decode


class DroppingStorage:
    """A `Storage` without the records of dropped maps, also while these are still on the disk.

    It does not inherit from the protocol: releases compile that, which forbids such subclasses.
    """

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self.last_drop = int.from_bytes(storage.get(APPLIED) or b"")
        """The epoch of the last drop of any map."""
        self._epochs: dict[bytes, int] = {}
        self._forgotten = self.last_drop
        """The epoch of the last drop that is not in `_epochs`."""
        self._pending: dict[bytes, set[bytes]] = {}
        """By map that has old records: the partitions where new ones have replaced these."""
        for key in self._keys(PENDING):
            prefix = map_of(key[len(PENDING) :])
            renewed = self._pending.setdefault(prefix, set())
            if partition := key[len(PENDING) + len(prefix) :]:
                renewed.add(partition)

    @property
    def size_bytes(self) -> int:
        """The used disk space, without the log."""
        return self._storage.size_bytes

    def get(self, key: bytes) -> bytes | None:
        """Return the current value of a key, or None."""
        return None if self._pending and self._hidden(key) else self._storage.get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the current value of each key."""
        return [self.get(key) for key in keys] if self._pending else self._storage.get_many(keys)

    def scan(self, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs after the key `after` whose keys start with `prefix`."""
        if not self._pending:
            return self._storage.scan(prefix, after, limit)
        pairs: list[tuple[bytes, bytes]] = []
        while not self._hidden(prefix):
            for key, record in self._storage.scan(prefix, after, limit - len(pairs)):
                if hidden := self._hidden(key):
                    after = past(key[:PREFIX_BYTES] + hidden)
                    break
                pairs.append((key, record))
            else:
                break
        return pairs

    def write(self, changes: Sequence[Change], done: Callable[[], None]) -> None:
        """Apply changes. A dropped map first loses its old records in the partitions written."""
        if self._pending:
            for key, _ in changes:
                if prefix := self._hidden(key):
                    partition = key[:PREFIX_BYTES]
                    self.delete(self._keys(partition + prefix))
                    self._pending[prefix].add(partition)
                    self._storage.write(((PENDING + prefix + partition, b"1"),), _nothing)
        self._storage.write(changes, done)

    def when_durable(self, keys: Sequence[bytes], done: Callable[[], None]) -> None:
        """Call `done` when the current values of these keys are durable."""
        self._storage.when_durable(keys, done)

    def synced(self, done: Callable[[], None]) -> None:
        """Call `done` when all earlier writes are durable."""
        self._storage.synced(done)

    def drop(self, drop: Drop, done: Callable[[], None]) -> None:
        """Hide all records of a map. `done` is called when that is durable."""
        notes = self._notes(drop.prefix)
        self._pending[drop.prefix] = set()
        self.last_drop = drop.epoch
        self._epochs.pop(drop.prefix, None)
        self._epochs[drop.prefix] = drop.epoch
        if len(self._epochs) > REMEMBERED_MAX:
            self._forgotten = self._epochs.pop(next(iter(self._epochs)))
        applied = (APPLIED, drop.epoch.to_bytes(8))
        self._storage.write([*notes, (PENDING + drop.prefix, b"1"), applied], done)

    def dropped_since(self, key: bytes, epoch: int) -> bool:
        """Return whether a key's map was dropped after an epoch that this process has used."""
        return self.last_drop > epoch and self._epochs.get(map_of(key[PREFIX_BYTES:]), 0) > epoch

    def rejects(self, write: FencedWrite) -> bool:
        """Return whether a map may have been dropped after the epoch of a client's write to it."""
        if not 0 < write.epoch < self.last_drop:
            return False
        if isinstance(write, PutKeys):
            keys = [each[0] for each in write.encoded_keys]
        else:
            keys = [write.prefix if isinstance(write, DropMap) else write.encoded_key]
        return any(self._epochs.get(map_of(key), self._forgotten) > write.epoch for key in keys)

    async def reclaim(self, partitions: int) -> None:
        """Delete all hidden records, at the pace of the disk. It writes nothing but deletions."""
        while self._pending:
            prefix, renewed = next(iter(self._pending.items()))
            deleted = 0
            for number in range(partitions):
                partition = number.to_bytes(PREFIX_BYTES)
                if self._pending[prefix] is not renewed:
                    break  # it was dropped again
                if partition not in renewed:
                    deleted += 1 + self.delete(self._keys(partition + prefix))
                if deleted >= SLICE:
                    deleted = 0
                    await end_of(self._storage.synced)
                    await asyncio.sleep(0)
            if self._pending[prefix] is renewed:
                self._storage.write([*self._notes(prefix), (PENDING + prefix, None)], _nothing)
                del self._pending[prefix]

    def delete(self, keys: Iterator[bytes]) -> int:
        """Delete keys, in log entries of a limited size. Return their number."""
        changes: list[Change] = [(key, None) for key in keys]
        for start in range(0, len(changes), SLICE):
            self._storage.write(changes[start : start + SLICE], _nothing)
        return len(changes)

    def _notes(self, prefix: bytes) -> list[Change]:
        """Return the deletion of the notes about a map's partitions."""
        return [(PENDING + prefix + each, None) for each in sorted(self._pending.get(prefix, ()))]

    def _hidden(self, key: bytes) -> bytes:
        """Return the prefix of a key's map if its records in that partition are old, else b""."""
        partition, prefix = key[:PREFIX_BYTES], map_of(key[PREFIX_BYTES:])
        renewed = self._pending.get(prefix)
        return b"" if renewed is None or partition in renewed or partition == LOCAL else prefix

    def _keys(self, prefix: bytes) -> Iterator[bytes]:
        return keys_under(self._storage, prefix)


def keys_under(storage: Storage, prefix: bytes) -> Iterator[bytes]:
    """Iterate over the keys with a prefix."""
    return (key for key, _ in pairs_under(storage, prefix, b""))


def _nothing() -> None:
    """Do nothing: the log keeps the order of writes, and no reply waits for this one."""
