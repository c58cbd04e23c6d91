"""Parts of one client's transactions that databases commit at once, and that can be undone."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakKeyDictionary

import msgspec

from quorate.errors import InvalidRequest
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import PartState
from quorate.runtime.ports import Clock
from quorate.runtime.tasks import TaskScope
from quorate.sql.client.database import Database
from quorate.transactions.call import Call
from quorate.transactions.coordination.coordinator import MILLISECOND, Coordinator
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.enlisting.row_locks import AT_ONCE, lock_rows

if TYPE_CHECKING:  # most programs have no databases, and no SQLAlchemy
    from quorate.transactions.databases.undo.branch import UndoableBranch
    from quorate.transactions.enlisting.engines import AnyEngine

FORGET_SECONDS: Final = 1.0
"""How long the records of committed parts are gathered before they are deleted."""
KEPT_MS: Final = 24 * 3600 * 1000
"""How long the record of an undone part stays, since it also stops a commit that comes late."""
SWEEP_MS: Final = 3600 * 1000
"""How often a client that is no worker looks for old records, in the databases that it uses."""
SWEPT_AT_ONCE: Final = 500
CLOSING_SECONDS: Final = 2.0
"""How long a client that closes tries to delete its last records."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


class UndoableBranches:
    """The connections in this process whose commits can be undone."""

    def __init__(self, engines: Engines, scope: TaskScope, clock: Clock) -> None:
        self._engines = engines
        self._scope = scope
        self._clock = clock
        self._open: dict[str, list[UndoableBranch]] = defaultdict(list)
        self._held: WeakKeyDictionary[Ledger, set[str]] = WeakKeyDictionary()
        """The rows that each transaction has locked."""
        self._committed: dict[str, dict[str, None]] = defaultdict(dict)
        """By database, the names of parts whose records are not needed any more."""
        self._swept: dict[str, int] = {}
        """By database, when old records were looked for."""

    async def open(
        self,
        coordinator: Coordinator,
        ledger: Ledger,
        engine: AnyEngine | Database,
        next_number: Callable[[], int],
        follow: Callable[[int], tuple[int, ...]],
    ) -> Any:
        """Return a connection.

        `next_number` numbers a new part. `follow` lets it come after all that ran, and returns
        these.
        """
        if isinstance(engine, Database):
            raise InvalidRequest(
                f"the database {engine.name!r} takes part without undo=True, or by an engine of "
                "SQLAlchemy"
            )
        database = self._engines.add(engine)
        name = await self._engines.part_name(ledger.id, next_number())

        held = self._held.setdefault(ledger, set())

        async def claim(number: int, rows: Sequence[str]) -> None:
            """Record a local commit, and keep its rows from other transactions."""
            new = [row for row in rows if row not in held]
            numbers = [next_number() for _ in range(0, max(len(new), 1), AT_ONCE)]
            part = Part(
                PartKind.UNDOABLE,
                PartState.DONE,
                follow(numbers[0]),
                action=database,
                result=msgspec.msgpack.encode(rows[0].partition("/")[0]),  # the database's id
                mark=f"{number}:{name}",
            )
            try:
                await lock_rows(coordinator, ledger, numbers, part, new)
            finally:
                parts = (ledger.parts[each] for each in numbers if each in ledger.parts)
                held.update(row for each in parts for row in each.rows)

        from quorate.transactions.databases.undo.branch import open_undoable

        branch: UndoableBranch = await open_undoable(engine, name, claim)
        self._open[ledger.id].append(branch)
        return branch.connection

    def share(self, transaction: str, connection: object) -> bool:
        """Return whether a further caller may use a connection, and count it if so."""
        branches = self._open.get(transaction, ())
        return any(each.connection is connection and each.share() for each in branches)

    async def commit(self, transaction: str) -> None:
        """Commit what is still open, and return the connections to their pools."""
        # A branch stays listed until it has ended, so that a later rollback finds it.
        while branches := self._open.get(transaction):
            await branches[-1].commit()
            del branches[-1:]
        self._open.pop(transaction, None)

    async def roll_back(self, transaction: str) -> None:
        """Roll back what is still open, and return the connections to their pools."""
        async with AsyncExitStack() as stack:  # which goes on with the others if it is cancelled
            for branch in self._open.pop(transaction, ()):
                stack.push_async_callback(branch.rollback)

    async def undo(self, call: Call, part: Part) -> None:
        """Undo a local commit of any process."""
        await self.roll_back(call.transaction)
        number, _, name = part.mark.partition(":")
        database_id = msgspec.msgpack.decode(part.result) if part.result else ""
        from quorate.transactions.databases.undo.branch import undo

        await undo(self._engine(part.action), name, int(number), database_id)
        await self._sweep_if_due(part.action)

    def _engine(self, database: str) -> AnyEngine:
        """Return an engine of SQLAlchemy: the cluster's own databases refuse `undo`."""
        return cast("AnyEngine", self._engines.of(database))

    def forget(self, ledger: Ledger) -> None:
        """Delete the undo records of a committed transaction soon, with those of others."""
        for part in ledger.parts.values():
            if part.kind is PartKind.UNDOABLE:
                if not self._committed:
                    self._scope.clean_up(self._forget(), name="transaction-undo-records")
                self._committed[part.action][part.mark.partition(":")[2]] = None

    async def _forget(self) -> None:
        try:
            await asyncio.sleep(FORGET_SECONDS)
        except asyncio.CancelledError:
            # A short program would leave all its records. Its engines may be disposed of already.
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOSING_SECONDS):
                    await self._delete_committed(keep=False)
            raise
        for database in await self._delete_committed(keep=True):
            await self._sweep_if_due(database)

    async def _delete_committed(self, *, keep: bool) -> list[str]:
        committed, self._committed = self._committed, defaultdict(dict)
        for database, names in committed.items():
            try:
                from quorate.transactions.databases.undo.branch import forget_undo

                await forget_undo(self._engine(database), list(names), keep=keep)
            except Exception as error:  # noqa: BLE001  drivers have errors of their own
                logger.warning("old undo records stay in %s: %s", database, error)
        return list(committed)

    async def sweep(self) -> None:
        """Delete the records of transactions that have ended long ago."""
        for database, engine in self._engines:
            if not isinstance(engine, Database):
                await self._sweep(database)

    async def _sweep_if_due(self, database: str) -> None:
        last = self._swept.get(database)
        if last is None or self._clock.wall() // MILLISECOND - last >= SWEEP_MS:
            await self._sweep(database)

    async def _sweep(self, database: str) -> None:
        now = self._swept[database] = self._clock.wall() // MILLISECOND
        try:
            engine = self._engine(database)
            after = await self._engines.names_begin()
            before = f"{after}{now - KEPT_MS:012x}"  # an id begins with its time
            from quorate.transactions.databases.undo.branch import forget_undo, undo_records

            while old := await undo_records(engine, after, before, SWEPT_AT_ONCE):
                ended = [name for name in old if await self._engines.has_ended(name)]
                await forget_undo(engine, ended)
                after = old[-1]
        except Exception as error:  # noqa: BLE001  drivers have errors of their own
            logger.warning("can't look for old undo records in %s: %s", database, error)
