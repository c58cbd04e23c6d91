"""Digests (hashes) of records and partitions, by which owners find out where their data differs.

The digest of a partition is the sum of its records' digests. It is cached until something in the
partition changes, so a comparison costs only what has changed since the last one.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

import msgspec

from quorate.dht.server.conflicts import decode_register, is_serial
from quorate.dht.server.pieces import pairs_under
from quorate.protocol.leaderless import decode_record
from quorate.runtime.disk.storage import Storage
from quorate.runtime.ports import PREFIX_BYTES

SUM_MASK: Final = (1 << 64) - 1
_encode = msgspec.msgpack.Encoder().encode


def digest_of(key: bytes, record: bytes) -> tuple[int, int]:
    """Return when a record was written, and its digest; both 0 for a key without a value yet.

    The digest of a Paxos register covers what was decided and accepted, but not its promises, which
    always differ.
    """
    if is_serial(key):
        register = decode_register(record)
        last = register.accepted or register.decided
        if last is None:
            return 0, 0
        time = max(last.ballot, last.stamp).number
        record = _encode((register.decided and register.decided.stamp, register.accepted))
    else:
        time = decode_record(record).time
    digest = blake2b(record, digest_size=8, key=key[-64:]).digest()
    return time, int.from_bytes(digest)


class PartitionDigests:
    """The digests of this node's partitions."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._known: dict[bytes, tuple[int, int, bool]] = {}
        """By unchanged partition: its newest time, its digest, and whether it has tombstones or
        records that expire."""

    def changed(self, key: bytes) -> None:
        """Forget the digest of the key's partition."""
        self._known.pop(key[:PREFIX_BYTES], None)

    def clear(self) -> None:
        """Forget all digests."""
        self._known.clear()

    def upto(self, prefix: bytes, time: int) -> int:
        """Return the digest of those records of a partition that were written until `time`."""
        known = self._known.get(prefix)
        if known is not None and known[0] <= time:
            return known[1]
        total = older = newest = 0
        ends = False
        for key, record in rows(self._storage, prefix):
            written, digest = digest_of(key, record)
            total += digest
            newest = max(newest, written)
            ends = ends or _ends(key, record)
            if written <= time:
                older += digest
        self._known[prefix] = newest, total & SUM_MASK, ends
        return older & SUM_MASK

    def may_end(self, prefix: bytes) -> bool:
        """Return False if a partition surely has neither tombstones nor records that expire."""
        known = self._known.get(prefix)
        return known is None or known[2]


def _ends(key: bytes, record: bytes) -> bool:
    if is_serial(key):
        decided = decode_register(record).decided
        return decided is None or decided.value is None
    entry = decode_record(record)
    return entry.value is None or entry.expires_ms > 0 or entry.idle_ms > 0


def rows(storage: Storage, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the records of a partition, without its purge horizon."""
    return pairs_under(storage, prefix, after or prefix)
