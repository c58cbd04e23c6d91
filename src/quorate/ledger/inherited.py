"""Sets the open transactions of a copy apart from those that the copy will begin.

A branch has the id of its store in its name, and a copy gets a new id. So neither store mistakes
the other's branches for leftovers of its own. The transactions that were open keep the old id, in
their summaries. Workers leave them alone until the store owns that id.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from quorate.ledger.ledger import NO_SUMMARY
from quorate.ledger.records import (
    SUMMARY,
    decode_part,
    decode_transaction,
    encode,
    parked_key,
    part_key,
)
from quorate.store.transaction_keys import OPEN
from quorate.store.types import KeyValue, Put

NO_STORE_ID: Final = "none"
"""Stands for the id of a store that never needed one, since it had no branches."""


def summary_key(open_key: bytes) -> bytes:
    """Return the key of the summary of the transaction that has this key."""
    return part_key(open_key.removeprefix(OPEN).decode(errors="replace"), SUMMARY)


def progress_of(record: KeyValue | None, parts: Iterable[KeyValue]) -> object:
    """Return what is equal for a transaction in two stores, unless one has gone on with it."""
    if record is None:
        return None
    summary = summary_key(record.key)
    phase = decode_transaction(record.value).phase
    return phase, [(each.key, each.value) for each in parts if each.key != summary]


def parking(record: KeyValue, other: str) -> list[Put]:
    """Return the writes that leave a transaction to an operator, since `other` went on with it."""
    reason = (
        f"{other} went on with it, or finished it, after this store had got its records. Check "
        "what its parts have done, and then `forget` or `retry` it"
    )
    parked = replace(decode_transaction(record.value), owner="", parked=reason)
    identifier = record.key.removeprefix(OPEN).decode()
    return [Put(record.key, encode(parked)), Put(parked_key(identifier), b"")]


def marked_as_inherited(key: bytes, summary: KeyValue | None, store_id: str) -> Put:
    """Return the write of a summary with its origin. That of an earlier copy stays."""
    part = NO_SUMMARY if summary is None else decode_part(summary.value)
    return Put(key, encode(replace(part, origin=part.origin or store_id)))
