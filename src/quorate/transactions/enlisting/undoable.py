"""Parts of one client's transactions that databases commit at once, and that can be undone."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakKeyDictionary

import msgspec

from quorate.errors import InvalidRequest
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import PartState
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Clock
from quorate.sql.client.database import Database
from quorate.transactions.call import Call
from quorate.transactions.coordination.coordinator import MILLISECOND, Coordinator
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.enlisting.leftovers import Leftovers
from quorate.transactions.enlisting.row_locks import AT_ONCE, lock_rows

if TYPE_CHECKING:  # most programs have no databases, and no SQLAlchemy
    from quorate.transactions.databases.undo.branch import UndoableBranch
    from quorate.transactions.enlisting.engines import AnyEngine

FORGET_SECONDS: Final = 1.0
"""How long the records of committed parts are gathered before they are deleted."""
KEPT_MS: Final = 24 * 3600 * 1000
"""How long the record of an undone part stays, since it also stops a commit that comes late."""
SWEPT_AT_ONCE: Final = 500


class UndoableBranches:
    """The connections in this process whose commits can be undone."""

    def __init__(self, engines: Engines, scope: TaskScope, clock: Clock) -> None:
        self._engines = engines
        self._clock = clock
        self._open: dict[str, list[UndoableBranch]] = defaultdict(list)
        self._held: WeakKeyDictionary[Ledger, set[str]] = WeakKeyDictionary()
        """The rows that each transaction has locked."""
        self._records = Leftovers(scope, clock, FORGET_SECONDS, self._delete, self._sweep)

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
                f"enlist the database {engine.name!r} without undo=True, or through a SQLAlchemy "
                "engine"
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

    async def commit(self, transaction: str, seconds: float) -> None:
        """Commit what is still open in so many seconds, and return the connections."""
        # A branch stays listed until it has ended, so that a later rollback finds it.
        while branches := self._open.get(transaction):
            await branches[-1].commit(seconds)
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
        await self._records.sweep_if_due(part.action)

    def _engine(self, database: str) -> AnyEngine:
        """Return an engine of SQLAlchemy: the cluster's own databases refuse `undo`."""
        return cast("AnyEngine", self._engines.of(database))

    def forget(self, ledger: Ledger) -> None:
        """Delete the undo records of a committed transaction soon, with those of others."""
        for part in ledger.parts.values():
            if part.kind is PartKind.UNDOABLE:
                self._records.add(part.action, part.mark.partition(":")[2])

    async def _delete(self, database: str, names: list[str], is_closing: bool) -> None:  # noqa: FBT001  as `Leftovers` calls it
        from quorate.transactions.databases.undo.branch import forget_undo

        # The engines of a client that closes may be disposed of already.
        await forget_undo(self._engine(database), names, keep=not is_closing)

    async def sweep(self, database: str, engine: AnyEngine | Database) -> None:
        """Delete the records of transactions that have ended long ago."""
        if not isinstance(engine, Database):
            await self._records.sweep(database)

    async def _sweep(self, database: str) -> None:
        for begin in await self._engines.owned_names_begin():
            await self._sweep_names(database, begin)

    async def _sweep_names(self, database: str, after: str) -> None:
        from quorate.transactions.databases.undo.branch import forget_undo, undo_records

        engine = self._engine(database)
        oldest = self._clock.wall() // MILLISECOND - KEPT_MS
        before = f"{after}{oldest:012x}"  # an id begins with its time
        while old := await undo_records(engine, after, before, SWEPT_AT_ONCE):
            ended = [name for name in old if await self._engines.has_ended(name)]
            await forget_undo(engine, ended)
            after = old[-1]
