"""What a transaction writes to the store when a database decides it: on record first, then applied.

The database frees its locks before these writes happen, so a later transaction may get to the same
key first. Each therefore joins a lane for the key while it holds its locks. The writer of the key
removes those before it from the lane, and they leave the key alone.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

import msgspec

from quorate.errors import LimitExceeded
from quorate.ledger.ledger import PART_RESERVE_BYTES
from quorate.ledger.records import Part, encode, lane_key, lane_prefix, transaction_key
from quorate.recipes.changes import read_range
from quorate.store.compare import version
from quorate.store.port import Store
from quorate.store.transaction_keys import LANES
from quorate.store.types import Commit, Compare, Delete, Operation, Put, prefix_range

_decode: Final = msgspec.msgpack.Decoder(list[Operation]).decode


class StoreWrites(NamedTuple):
    """What the body of a transaction wants of the store."""

    changes: Sequence[Operation]
    keys: Collection[bytes]
    """Those of `tx.put` and `tx.delete`, which other transactions may write as well."""
    checks: Sequence[Operation]
    """What makes the store refuse messages that the user may not send."""
    has_conditions: bool
    has_counters: bool
    has_files: bool

    def obstacle(self, store: Store) -> str:
        """Return what keeps a database from deciding, or an empty text."""
        if self._later() and not store.capabilities.nested_commits:
            return f"writes keys, which {store.capabilities.engine} can't check in advance"
        # These may fail until the store's own commit, which would be too late.
        conditional = {
            "tx.require or tx.consume": self.has_conditions,
            "tx.add": self.has_counters,
            "tx.files": self.has_files,
        }
        return " and ".join(f"uses {name}" for name, is_used in conditional.items() if is_used)

    def recorded(
        self, store: Store, transaction: str, number: int, part: Part
    ) -> tuple[Part, list[Operation]]:
        """Return the deciding part with the changes, and what to write with it.

        The store refuses that if it would refuse the changes. Raises LimitExceeded.
        """
        later = self._later()
        encoded, limit = encode(later), store.limits_value_bytes - PART_RESERVE_BYTES
        if len(encoded) > limit:
            raise LimitExceeded(
                f"the transaction writes {len(encoded):,} bytes to the store, but the limit is "
                f"{limit:,} when its database decides: write less, or use a file"
            )
        lanes = tuple({_lane_of(each) for each in later if _key_of(each) in self.keys})
        # Ordered messages take their places now, in the order of the database's locks.
        now = [*filter(_is_place_in_lane, self.changes), *self.checks]
        now += (Put(lane_key(lane, transaction, number), b"") for lane in lanes)
        if later:  # a store also checks a branch that never runs
            now.append(Commit((version(transaction_key(transaction)) < 0,), tuple(later)))
        return msgspec.structs.replace(part, arguments=encoded, lanes=tuple(sorted(lanes))), now

    def _later(self) -> list[Operation]:
        return [each for each in self.changes if not _is_place_in_lane(each)]


async def still_to_write(
    store: Store, transaction: str, number: int, part: Part
) -> tuple[list[Compare], list[Operation]]:
    """Return the conditions and changes that apply a committed part, without leaving its lanes."""
    reads = (read_range(store, prefix_range(lane_prefix(lane))) for lane in part.lanes)
    when: list[Compare] = []
    earlier: list[Operation] = []
    overtaken = set()
    for lane, (places, _) in zip(part.lanes, await asyncio.gather(*reads), strict=True):
        own = lane_key(lane, transaction, number)
        keys = [each.key for each in sorted(places, key=lambda each: each.create_revision)]
        if own in keys:
            when.append(version(own) > 0)
            earlier += map(Delete, keys[: keys.index(own)])
        else:
            overtaken.add(lane)
    changes = (each for each in _decode(part.arguments) if _lane_of(each) not in overtaken)
    return when, [*changes, *earlier]


def as_bytes(text: bytes | str) -> bytes:
    """Return a key or a value as it is now."""
    given: object = text
    if isinstance(given, bytearray | memoryview):  # it may change before the commit
        return bytes(given)
    return text.encode() if isinstance(text, str) else text


def _key_of(change: Operation) -> bytes:
    return change.key if isinstance(change, Put | Delete) else b""


def _lane_of(change: Operation) -> str:
    return "key-" + hashlib.sha256(_key_of(change)).hexdigest()[:32]


def _is_place_in_lane(change: Operation) -> bool:
    return _key_of(change).startswith(LANES)
