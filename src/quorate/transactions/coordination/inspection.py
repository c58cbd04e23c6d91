"""Reads the states and results of transactions, for any process."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import Any, Final, NamedTuple

from quorate.errors import InvalidRequest, PermissionDenied, TransactionMissing, TransactionUndone
from quorate.ledger import history, records
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Finished
from quorate.protocol.commit import Phase
from quorate.recipes.changes import read_key, read_range, wait_for_change
from quorate.store.clock import store_time
from quorate.store.port import Store
from quorate.store.transaction_keys import OPEN
from quorate.store.types import prefix_range
from quorate.transactions import info
from quorate.transactions.coordination.results import decode_outcome
from quorate.transactions.info import PartInfo, TransactionInfo

ID: Final = re.compile(r"[0-9a-f]{26}")


class Outcome(NamedTuple):
    """A finished transaction."""

    id: str
    name: str
    finished: Finished


class Inspection:
    """Reads the transactions of one store."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def find(self, transaction: str) -> Ledger | Outcome:
        """Return the transaction with an id or a name. Raises TransactionMissing."""
        if not ID.fullmatch(transaction):
            found = await self._by_name(transaction)
        elif (found := await self._by_id(transaction)) is None:
            with suppress(PermissionDenied):  # a team has no right to such a name
                found = await self._by_name(transaction)
        if found is None:
            raise TransactionMissing(
                f"there is no transaction {transaction!r}, or its record has expired"
            )
        return found

    async def info(self, transaction: str) -> TransactionInfo:
        """Return the state of a transaction. Raises TransactionMissing."""
        found = await self.find(transaction)
        if isinstance(found, Outcome):
            return info.finished_info(*found)
        return info.unfinished_info(found.id, found.transaction, found.summary)

    async def parts(self, transaction: str) -> list[PartInfo]:
        """Return the parts of a transaction. Raises TransactionMissing."""
        found = await self.find(transaction)
        if isinstance(found, Outcome):
            return info.finished_parts(found.finished)
        return info.unfinished_parts(found)

    async def result(self, transaction: str, seconds: float | None) -> Any:
        """Wait until a transaction has ended, or is decided and parked. Return its result."""
        found = await self.find(transaction)
        until = None if seconds is None else asyncio.get_running_loop().time() + seconds
        while isinstance(found, Ledger) and not (
            found.transaction.parked and found.transaction.phase is not Phase.OPEN
        ):
            try:
                async with asyncio.timeout_at(until):
                    await self._changes(found)
            except TimeoutError:
                raise TimeoutError(
                    f"the transaction {found.shown} did not finish within {seconds} seconds"
                ) from None
            found = await self.find(found.id)
        if isinstance(found, Outcome):
            ended = found.finished
            if ended.committed:
                return decode_outcome(ended.result, planned=ended.planned)
            raise TransactionUndone(f"the transaction {transaction!r} was undone: {ended.error}")
        if found.transaction.phase is Phase.COMMITTING:
            return decode_outcome(found.summary.result, planned=found.transaction.planned)
        raise TransactionUndone(
            f"the transaction {transaction!r} failed ({found.summary.error}), and its undo needs "
            f"manual resolution: see quorate transaction info {found.id}"
        )

    async def unfinished(self) -> list[TransactionInfo]:
        """Return all transactions that have not ended."""
        found, _ = await read_range(self._store, prefix_range(OPEN))
        return [
            info.unfinished_info(
                item.key.removeprefix(OPEN).decode(), records.decode_transaction(item.value)
            )
            for item in found
        ]

    async def finished(self, limit: int, id_prefix: str) -> list[TransactionInfo]:
        """Return the newest finished transactions. Raises InvalidRequest."""
        if limit < 1:
            raise InvalidRequest(f"the limit must be a positive number, not {limit}")
        found = await history.latest(self._store, id_prefix, limit, await self._now_ms())
        return [info.finished_info(*each) for each in found]

    async def was_committed(self, name: str) -> bool | None:
        """Return whether a transaction with this name was committed; None while it is open."""
        while (found := await self._store.get(records.name_key(name))) is not None:
            named = records.decode_named(found.value)
            if named.ended_ms:
                return not history.has_expired(named, await self._now_ms())
            record = await self._store.get(records.transaction_key(named.id))
            if record is not None:
                return records.decode_transaction(record.value).phase is Phase.COMMITTING or None
            if await self._store.get(found.key) == found:
                return None
        return False

    async def _changes(self, ledger: Ledger) -> None:
        """Wait until a transaction's key is not as it was read."""
        key = records.transaction_key(ledger.id)
        found, revision = await read_key(self._store, key)
        if found is not None and records.decode_transaction(found.value) == ledger.transaction:
            await wait_for_change(self._store, key, None, revision)

    async def _by_name(self, name: str) -> Ledger | Outcome | None:
        for key in (records.name_key(name), records.undone_key(name)) if name else ():
            named = await self._store.get(key)
            if named and (found := await self._by_id(records.decode_named(named.value).id)):
                return found
        return None

    async def _by_id(self, identifier: str) -> Ledger | Outcome | None:
        ledger = await Ledger.read(self._store, identifier)
        # If it has ended meanwhile, its parts were gone.
        if ledger is not None and await self._store.get(records.transaction_key(identifier)):
            return ledger
        found = await history.latest(self._store, identifier, 1, await self._now_ms())
        return Outcome(*found[0]) if found else None

    async def _now_ms(self) -> int:
        return (await store_time(self._store)).now_ms
