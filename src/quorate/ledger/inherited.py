"""Sets the open transactions of a copy apart from those that the copy will begin.

A branch has the id of its store in its name, and a copy gets a new id. So neither store mistakes
the other's branches for leftovers of its own. The transactions that were open keep the old id, in
their summaries. Workers leave them alone until the store owns that id.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from quorate.ledger.ledger import NO_SUMMARY
from quorate.ledger.records import SUMMARY, decode_part, encode, part_key
from quorate.store.transaction_keys import OPEN
from quorate.store.types import KeyValue, Put

NO_STORE_ID: Final = "none"
"""Stands for the id of a store that never needed one, since it had no branches."""


def summary_key(open_key: bytes) -> bytes:
    """Return the key of the summary of the transaction that has this key."""
    return part_key(open_key.removeprefix(OPEN).decode(errors="replace"), SUMMARY)


def marked_as_inherited(key: bytes, summary: KeyValue | None, store_id: str) -> Put:
    """Return the write of a summary with its origin. That of an earlier copy stays."""
    part = NO_SUMMARY if summary is None else decode_part(summary.value)
    return Put(key, encode(replace(part, origin=part.origin or store_id)))
