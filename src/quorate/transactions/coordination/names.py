"""The names of transactions: each is committed once, for as long as it is remembered."""

from __future__ import annotations

from functools import partial

from quorate.errors import TransactionExists
from quorate.ledger.history import has_expired, read_outcome
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import decode_named, name_key
from quorate.protocol.commit import Phase
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import Delete
from quorate.transactions.coordination.results import decode_outcome


async def holder_of(store: Store, name: str, now_ms: int) -> TransactionExists | None:
    """Return the error that describes the transaction with a name, or None if the name is free.

    A name whose time is over is freed.
    """
    key = name_key(name)
    while (found := await store.get(key)) is not None:
        named = decode_named(found.value)
        if has_expired(named, now_ms):
            await store.commit(when=[mod_revision(key) == found.mod_revision], then=[Delete(key)])
        elif named.ended_ms:
            outcome = await read_outcome(store, name, named.id)
            result, planned = (outcome.result, outcome.planned) if outcome else (b"", False)
            return _committed(name, named.id, result, planned=planned)
        else:
            ledger = await Ledger.read(store, named.id)
            if await store.get(key) != found:
                continue  # it has ended meanwhile, and its parts may have been gone
            if ledger is not None and ledger.transaction.phase is Phase.COMMITTING:
                planned = ledger.transaction.planned
                return _committed(name, named.id, ledger.summary.result, planned=planned)
            state = "is still open" if ledger else "was forgotten before its steps were undone"
            return TransactionExists(f"a transaction {name!r} {state}", identifier=named.id)
    return None


def _committed(name: str, identifier: str, result: bytes, *, planned: bool) -> TransactionExists:
    return TransactionExists(
        f"a transaction {name!r} was already committed",
        committed=True,
        identifier=identifier,
        read_result=partial(decode_outcome, result, planned=planned),
    )
