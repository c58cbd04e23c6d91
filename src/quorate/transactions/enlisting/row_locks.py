"""Locks rows of databases until a transaction has ended, so that it can undo its changes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from quorate.errors import TransactionConflict
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind, row_keys
from quorate.store.compare import version
from quorate.store.types import Put
from quorate.transactions.coordination.coordinator import Coordinator

AT_ONCE: Final = 60
"""etcd accepts 128 operations in a commit, and as many conditions."""
PAUSES: Final = (0.01, 0.02, 0.04, 0.08, 0.15)
"""Seconds between attempts. The database has locked the rows as well, so that they are short."""


async def lock_rows(
    coordinator: Coordinator,
    ledger: Ledger,
    numbers: Sequence[int],
    part: Part,
    rows: Sequence[str],
) -> None:
    """Record a part, and lock the rows that it changes. `numbers` has one for each `AT_ONCE` rows.

    Raises TransactionConflict if another transaction has locked one of them for too long.
    """
    for place, number in enumerate(numbers):
        some = tuple(rows[place * AT_ONCE : (place + 1) * AT_ONCE])
        kind = PartKind.ROWS if place else part.kind
        keys = row_keys(some)
        free = [version(key) == 0 for key in keys]
        locks = [Put(key, ledger.id.encode()) for key in keys]
        for pause in (*PAUSES, None):
            ledger.note(number, replace(part, kind=kind, rows=some))
            if await coordinator.record_if(ledger, free, locks):
                break
            # It must not delete the keys of others at its end, which may come during the pause.
            ledger.note(number, replace(part, kind=kind, rows=()))
            if pause is None:
                raise TransactionConflict(
                    f"a local commit of the transaction {ledger.shown} was rolled back: another "
                    "unfinished transaction has changed the same rows"
                )
            await asyncio.sleep(pause)
