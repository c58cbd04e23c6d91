"""Open transactions in a backup, and the moment at which none is half committed.

A decision is one commit of the store, with the keys and files of its transaction. The cluster's
databases commit or undo their parts at other times. So a backup holds back the records of such
transactions, commits the branches that are decided, and only then fixes databases and store.
Transactions with messages for topics are held too, until the ends of the topics are known.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from quorate.backup.blocks import decoder_of
from quorate.backup.keys import put_all
from quorate.backup.manifest import Item
from quorate.backup.part import FULL, MomentLostError, Part, Restoring, Saving, run_all
from quorate.backup.records import RecordWriter
from quorate.errors import Compacted, InvalidRequest, PermissionDenied, QuorateError, RowChanged
from quorate.ledger import records
from quorate.ledger.branches import PREFIX, is_held, is_own_branch, part_name_in
from quorate.ledger.records import PartKind, is_decided
from quorate.protocol.commit import PartState
from quorate.recipes.changes import read_key, read_range, wait_for_change
from quorate.recipes.leases import LeaseKeeper
from quorate.sql.client.backup_part import Databases
from quorate.store.compare import create_revision, version
from quorate.store.port import Store
from quorate.store.transaction_keys import HOLD, OPEN, OWNERS, PARTS, ROOT, STORE
from quorate.store.types import (
    Content,
    Delete,
    Event,
    EventKind,
    Put,
    Range,
    WatchRequest,
    prefix_end,
)

TTL_SECONDS: Final = 3.0
"""How long decisions wait for a backup that has died."""
AT_ONCE: Final = 32
WATCH_SECONDS: Final = 60.0

_decode: Final = decoder_of(list[tuple[bytes, bytes]])


class Transactions(Part):
    """The records of transactions. After a restore they have no owners, so `work()` ends them."""

    name = "transactions"
    prefixes = (ROOT,)

    def __init__(self, store: Store, keeper: LeaseKeeper, databases: Databases) -> None:
        self._store = store
        self._keeper = keeper
        self._databases = databases
        self._committed: set[bytes] = set()
        """The keys of the decided branches that their databases have."""

    @asynccontextmanager
    async def fixing(self, saving: Saving) -> AsyncIterator[None]:
        """Hold back the transactions in the cluster's databases, and complete the decided ones."""
        try:
            since = await self._hold()
        except FULL:
            # A store that takes no keys takes no decisions either, unless room is made meanwhile.
            _, since = await read_key(self._store, HOLD)
            await self._commit_decided(saving, since)
            yield
            if (await read_key(self._store, HOLD))[1] != since:
                raise MomentLostError("the store is full, and keeps changing") from None
            return
        release = partial(
            self._store.commit, when=[create_revision(HOLD) == since], then=[Delete(HOLD)]
        )
        try:
            await self._commit_decided(saving, since)
            yield
        except BaseException:
            with suppress(QuorateError):
                await release()
            raise
        if not (await release()).succeeded:
            raise MomentLostError("this backup was out of contact with the cluster for too long")
        await self._check_held(since)

    async def save(self, saving: Saving) -> list[Item]:
        """Save the records. Earlier releases warn about the databases in the item's note."""
        decided = {x.key.removeprefix(OPEN): is_decided(x.value) for x in saving.state.below(OPEN)}
        writer, undoable = RecordWriter(saving.blocks), set()
        for each in saving.state.below(ROOT):
            value = each.value
            if each.key.startswith(PARTS):
                part = records.decode_part(value)
                if each.key in self._committed:
                    value = records.encode(msgspec.structs.replace(part, state=PartState.ENDED))
                elif part.kind is PartKind.UNDOABLE and not decided.get(each.key.split(b"/")[2]):
                    undoable.add(part.action)
            if not each.key.startswith((OPEN, OWNERS)):
                await writer.add((each.key, value))
        # Last, so that a worker finds no transaction before its parts.
        for each in saving.state.below(OPEN):
            await writer.add((each.key, each.value))
        item = await writer.finish(b"", msgspec.msgpack.encode(sorted(undoable)))
        return [msgspec.structs.replace(item, count=len(decided))]

    async def before_one(self, restoring: Restoring, part: Part) -> None:
        """Undo undecided transactions in a single database, since no worker will do so."""
        if part is not self._databases:
            return
        marks: list[tuple[bytes, str]] = []
        undecided: set[bytes] = set()
        for item in restoring.items:
            async for block in restoring.blocks.content(item):
                for key, value in _decode(block):
                    if key.startswith(OPEN) and not is_decided(value):
                        undecided.add(key.removeprefix(OPEN))
                    elif key.startswith(PARTS):
                        found = records.decode_part(value)
                        if found.kind is PartKind.UNDOABLE:
                            marks.append((key.split(b"/")[2], found.mark))
        # The keys of a transaction's parts are in the order of its commits.
        if latest_first := [mark for owner, mark in reversed(marks) if owner in undecided]:
            self._databases.amend = partial(_undo_all, latest_first)

    async def existing(self) -> str:
        """Name an open transaction."""
        page = await self._store.range(Range(OPEN, prefix_end(OPEN), content=Content.COUNT))
        return "an open transaction" if page.count else ""

    async def restore(self, restoring: Restoring) -> None:
        """Write the records."""
        for item in restoring.items:
            async for block in restoring.blocks.content(item):
                await put_all(restoring.fence, [Put(*record) for record in _decode(block)])
            if item.count:
                restoring.warnings.append(
                    f"{item.count} transactions were open: workers finish them after a handover"
                )

    async def _hold(self) -> int:
        """Create the key for which decisions wait, after other backups. Return its revision."""
        while True:
            lease = await self._keeper.lease(TTL_SECONDS)
            held = await self._store.commit(
                when=[version(HOLD) == 0], then=[Put(HOLD, b"", lease.id)]
            )
            if held.succeeded:
                return held.revision
            found = await self._store.get(HOLD)
            if found is not None and found.lease == lease.id:
                # An earlier try of this client has left it.
                await self._store.delete(HOLD)
            elif found is not None:
                await wait_for_change(self._store, HOLD, None, held.revision)

    async def _commit_decided(self, saving: Saving, revision: int) -> None:
        """Commit the branches that were decided at a revision."""
        found, _ = await read_range(self._store, Range(OPEN, prefix_end(OPEN), revision=revision))
        store_id = await self._store.get(STORE)

        async def commit(key: bytes) -> None:
            transaction = key.removeprefix(OPEN).decode()
            for number, part in (await self._parts(key, revision)).items():
                if store_id is not None and is_own_branch(part):
                    name = part_name_in(store_id.value.decode(), transaction, number)
                    database = part.action.removeprefix(PREFIX)
                    if await self._databases.commit_branch(saving, database, name):
                        self._committed.add(records.part_key(transaction, number))

        try:
            await run_all(commit, [each.key for each in found if is_decided(each.value)], AT_ONCE)
        except PermissionDenied as error:
            # Without the role root, the database's leader must see the decision for itself.
            raise MomentLostError(f"a decided transaction can't be completed: {error}") from error

    async def _check_held(self, since: int) -> None:
        """Raise MomentLostError if a client of an older release has not waited for the hold."""
        watch = self._store.watch(WatchRequest(OPEN, prefix_end(OWNERS), since + 1))
        try:
            async with asyncio.timeout(WATCH_SECONDS):
                async for batch in watch:
                    for event in batch.events:
                        if event.kv.key == HOLD:
                            return
                        if event.kv.key.startswith(OPEN) and await self._matters(event):
                            raise MomentLostError(
                                "clients on an older release keep committing transactions: "
                                "upgrade them"
                            )
        except (TimeoutError, Compacted) as error:
            raise MomentLostError("the store's latest changes can't be read") from error
        finally:
            await watch.close()

    async def _matters(self, event: Event) -> bool:
        """Return whether an event decides or ends what the saved databases may not have."""
        key, revision = event.kv.key, event.kv.mod_revision
        if event.kind is EventKind.DELETE:
            parts = await self._parts(key, revision - 1)
            return any(part.kind is PartKind.UNDOABLE for part in parts.values())
        return is_decided(event.kv.value) and any(
            map(is_held, (await self._parts(key, revision)).values())
        )

    async def _parts(self, key: bytes, revision: int) -> dict[int, records.Part]:
        """Return the parts of the transaction with a key, by their numbers."""
        prefix = records.parts_prefix(key.removeprefix(OPEN).decode())
        query = Range(prefix, prefix_end(prefix), revision=revision)
        found, _ = await read_range(self._store, query)
        return {int(each.key[len(prefix) :], 16): records.decode_part(each.value) for each in found}


def _undo_all(marks: Sequence[str], path: Path) -> None:
    """Undo the commits with these marks that a database's file has. Raises InvalidRequest."""
    import sqlite3

    try:
        with closing(sqlite3.connect(path)) as file:
            if not file.execute("PRAGMA table_info(quorate_undo)").fetchall():
                return
            rows = file.execute("SELECT name, number FROM quorate_undo WHERE record IS NOT NULL")
            there = {f"{number}:{name}": (name, number) for name, number in rows}
        if commits := [there[mark] for mark in dict.fromkeys(marks) if mark in there]:
            from quorate.transactions.databases.undo.saved_file import undo_in_file

            undo_in_file(path, commits)
    except (ImportError, RowChanged, sqlite3.Error) as error:
        raise InvalidRequest(
            f"the database has changes of an open transaction, which can't be undone ({error}): "
            "choose another backup, or restore everything and let a worker end the transaction"
        ) from error
