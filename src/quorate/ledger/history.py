"""What the store remembers of finished transactions, and how that is deleted again.

The commit that deletes a transaction's records writes its outcome. Each client that ends
transactions also deletes expired outcomes and names, so no worker is needed for that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from itertools import islice
from typing import Final

from quorate.errors import InvalidRequest, PermissionDenied, QuorateError
from quorate.ledger import legacy, records
from quorate.ledger.branches import is_own
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Finished, Named, Part, PartKind, encode
from quorate.ledger.redaction import redacted
from quorate.protocol.commit import Phase
from quorate.store import transaction_keys
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import (
    Compare,
    Delete,
    Direction,
    KeyValue,
    Operation,
    Put,
    Range,
    prefix_end,
)

NAMED_KEPT_MS: Final = 24 * 3600 * 1000
"""How long a transaction with a name, or a started plan, is remembered by default."""
UNNAMED_KEPT_MS: Final = 10 * 60 * 1000
KEEP_SECONDS_MAX: Final = 100 * 365 * 24 * 3600
STEPS_KEPT: Final = 20
PAGE: Final = 240
AT_ONCE: Final = 30
"""How many outcomes one commit deletes. Each has four keys, and etcd accepts 128 operations."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


def keep_ms(seconds: float, *, may_be_zero: bool) -> int:
    """Return for how long to remember a transaction. Raises InvalidRequest."""
    if not 0 <= seconds <= KEEP_SECONDS_MAX or not (seconds or may_be_zero):
        raise InvalidRequest(
            "the time to keep a transaction must be a positive number of seconds up to 100 years, "
            f"not {seconds}: only an unnamed transaction may use 0"
        )
    return max(int(seconds * 1000), 1) if seconds else 0


def decisions_kept_ms(store: Store) -> int:
    """Return for how long the commit of a branch in another system is on record at least."""
    # ZooKeeper reads a whole directory for each range, so it must stay small.
    return UNNAMED_KEPT_MS if store.capabilities.range_deletes else 0


def final_changes(store: Store, ledger: Ledger, phase: Phase, now_ms: int) -> list[Operation]:
    """Return the changes that go with the end of a transaction's records."""
    name, identifier, summary = ledger.transaction.name, ledger.id, ledger.summary
    kept = summary.keep_ms
    if kept is None:
        kept = NAMED_KEPT_MS if name else decisions_kept_ms(store)
    committed, until = phase is Phase.COMMITTING, now_ms + kept
    branches = (each for each in ledger.parts.values() if each.kind is PartKind.TWO_PHASE)
    # After a failover the branch may be prepared again. Only the sweep of branches sees it then.
    if committed and not all(is_own(each.action) for each in branches):
        kept = max(kept, decisions_kept_ms(store))
    if not ledger.begun or not kept:
        return []
    parts = islice(ledger.parts.items(), STEPS_KEPT)
    finished = Finished(
        committed,
        ledger.transaction.began_ms,
        now_ms,
        until,
        summary.error,
        summary.result if committed else b"",
        ledger.transaction.planned,
        tuple((number, _kind(part), _shown(part.action or part.confirm)) for number, part in parts),
        summary.traceback,
    )
    changes: list[Operation] = [
        Put(records.outcome_key(name, identifier), encode(finished)),
        Put(transaction_keys.BY_ID + identifier.encode(), name.encode()),
        Put(records.expiry_key(now_ms + kept, identifier), name.encode()),
    ]
    if name:
        key = records.name_key(name) if committed else records.undone_key(name)
        changes.append(Put(key, encode(Named(identifier, now_ms, until))))
    if name and not committed:
        changes.append(Delete(records.name_key(name)))
    return changes


def _kind(part: Part) -> PartKind:
    """Return a kind that earlier releases can read."""
    return PartKind.TWO_PHASE if part.kind is PartKind.DECIDING else part.kind


def _shown(target: str) -> str:
    return redacted(target, target) if "://" in target else target


def has_expired(named: Named, now_ms: int) -> bool:
    """Return whether a name is free again, although its key is still there."""
    return bool(named.ended_ms) and (named.until_ms or named.ended_ms + NAMED_KEPT_MS) <= now_ms


async def read_outcome(store: Store, name: str, identifier: str) -> Finished | None:
    """Return how a transaction has ended, or None if the store does not remember it."""
    found = await store.get(records.outcome_key(name, identifier))
    return None if found is None else records.decode_finished(found.value)


async def latest(
    store: Store, beginning: str, limit: int, now_ms: int
) -> list[tuple[str, str, Finished]]:
    """Return id, name and outcome of the newest finished transactions whose ids begin so."""
    start = transaction_keys.BY_ID + beginning.encode()
    end, more = prefix_end(start), True
    found: list[tuple[str, str, Finished]] = []
    while more and len(found) < limit:
        query = Range(start, end, min(limit - len(found), PAGE), direction=Direction.DESCENDING)
        page = await store.range(query)
        listed = [
            (x.key.removeprefix(transaction_keys.BY_ID).decode(), x.value.decode())
            for x in page.items
        ]
        read = await asyncio.gather(*(read_outcome(store, name, each) for each, name in listed))
        for each, outcome in zip(listed, read, strict=True):
            if outcome is not None and outcome.until_ms > now_ms:
                found.append((*each, outcome))
        more = page.more and bool(page.items)
        end = page.items[-1].key if more else end
    return found


async def delete_expired(store: Store, now_ms: int) -> None:
    """Delete the outcomes and names whose time is over. A failure is logged."""
    try:
        await _delete_range(store, transaction_keys.BY_EXPIRY, records.expiry_key(now_ms, "~"))
        await _delete_range(
            store, transaction_keys.ENDED, legacy.ended_key(now_ms - NAMED_KEPT_MS, "")
        )
    except QuorateError as error:
        logger.info(
            "can't delete the records of old transactions, and will try again later: %s", error
        )


async def _delete_range(store: Store, start: bytes, end: bytes) -> None:
    while True:
        page = await store.range(Range(start, end, PAGE))
        batches = (page.items[at : at + AT_ONCE] for at in range(0, len(page.items), AT_ONCE))
        await asyncio.gather(*(_delete(store, batch) for batch in batches))
        if not page.more or not page.items:
            return
        start = page.items[-1].key + b"\0"


async def _delete(store: Store, entries: Sequence[KeyValue]) -> None:
    """Delete what these entries of the index stand for. A name may have a new transaction."""
    when: list[Compare] = []
    keys: list[bytes] = []
    names: dict[bytes, set[str]] = {}
    for entry in entries:
        name, identifier = entry.value.decode(), entry.key.rpartition(b"-")[2].decode()
        by_id = transaction_keys.BY_ID + identifier.encode()
        keys += [entry.key, by_id, records.outcome_key(name, identifier)]
        for key in (records.name_key(name), records.undone_key(name)) if name else ():
            names.setdefault(key, set()).add(identifier)
    try:
        for found in filter(None, await asyncio.gather(*map(store.get, names))):
            if records.decode_named(found.value).id in names[found.key]:
                when.append(mod_revision(found.key) == found.mod_revision)
                keys.append(found.key)
        await store.commit(when=when, then=[Delete(key) for key in keys])
    except PermissionDenied:
        # The user may see some transactions that it may not end.
        for entry in entries if len(entries) > 1 else ():
            await _delete(store, [entry])
