"""Parts of one client's transactions that databases commit in two phases."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, cast
from weakref import WeakValueDictionary

from msgspec.structs import replace

from quorate.errors import Unavailable
from quorate.ledger.branches import is_own
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import PartState, Phase
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Clock
from quorate.sql.client.branches import commit_branch
from quorate.sql.client.database import Database
from quorate.transactions.call import Call, Operation
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.enlisting.leftovers import Leftovers
from quorate.transactions.enlisting.own_databases import DatabaseBranch

if TYPE_CHECKING:  # most programs have no databases, and no SQLAlchemy
    from quorate.transactions.databases.two_phase import Branch
    from quorate.transactions.enlisting.engines import AnyEngine
    from quorate.transactions.enlisting.enlistments import Enlistments

WITHOUT: Final = frozenset({"sqlite"})
"""Databases without two-phase commit."""
FORGET_SECONDS: Final = 5.0
"""How long the proofs of commits are gathered. Deleting them takes a new connection."""
STRANGER_SECONDS: Final = 5.0
"""How long a branch stays prepared before a sweep rolls it back."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


class Branches:
    """The branches that are open in this process. Others are ended by their names."""

    def __init__(self, engines: Engines, scope: TaskScope, clock: Clock) -> None:
        self._engines = engines
        self._open: dict[str, dict[int, Branch | DatabaseBranch]] = {}
        self._proofs = Leftovers(scope, clock, FORGET_SECONDS, self._delete, self._delete_old)
        self._bodies: WeakValueDictionary[str, Enlistments] = WeakValueDictionary()

    def on_interrupt(self, transaction: str, enlistments: Enlistments) -> None:
        """Note whose statements `interrupt` cancels."""
        self._bodies[transaction] = enlistments

    async def interrupt(self, transaction: str) -> None:
        """Cancel the statements that the threads of a body wait for, in all its databases.

        Await it before the branches are ended: their connections go to other users then.
        """
        if (enlistments := self._bodies.get(transaction)) is not None:
            await enlistments.interrupt()

    async def open(
        self, transaction: str, part: int, engine: AnyEngine | Database
    ) -> Branch | DatabaseBranch:
        """Begin a branch."""
        name = await self._engines.part_name(transaction, part)
        branch: Branch | DatabaseBranch
        if isinstance(engine, Database):
            branch = DatabaseBranch(engine, name)
        else:
            from quorate.transactions.databases.two_phase import open_branch

            branch = await open_branch(engine, name)
        self._open.setdefault(transaction, {})[part] = branch
        return branch

    def limit_lock_waits(self, transaction: str) -> None:
        """Bound the waits of a transaction with several branches: no server sees its deadlocks."""
        branches = self._open.get(transaction, {})
        for branch in branches.values() if len(branches) > 1 else ():
            if not isinstance(branch, DatabaseBranch):
                branch.limit_lock_waits()

    def outside(self, transaction: str) -> dict[int, Branch]:
        """Return the open branches of a transaction that have a connection, by their parts."""
        branches = self._open.get(transaction, {}).items()
        return {number: each for number, each in branches if not isinstance(each, DatabaseBranch)}

    async def prepare(self, ledger: Ledger, branches: Sequence[int], seconds: float) -> None:
        """Prepare recorded branches, and note their votes. Raises BranchRefused."""
        preparing = (self._prepare(ledger.id, each, seconds) for each in branches)
        marks = await asyncio.gather(*preparing, return_exceptions=True)
        for number, mark in zip(branches, marks, strict=True):
            if isinstance(mark, BaseException):
                continue  # the other votes count: a branch that has ended needs no rollback
            state = PartState.ENDED if mark is None else PartState.DONE
            ledger.note(number, replace(ledger.parts[number], state=state, mark=mark or ""))
        for mark in marks:
            if isinstance(mark, BaseException):
                raise mark

    async def _prepare(self, transaction: str, part: int, seconds: float) -> str | None:
        """Return the mark of a branch, or None if it has nothing to commit."""
        vote = await self._open[transaction][part].prepare(seconds)
        if vote.prepared:
            return vote.mark
        self._take(transaction, part)
        return None

    async def commit_alone(self, transaction: str, part: int, seconds: float) -> None:
        """Commit a branch of this process in one phase."""
        branch = self._take(transaction, part)
        assert branch is not None
        await branch.commit_alone(seconds)

    def _take(self, transaction: str, part: int) -> Branch | DatabaseBranch | None:
        branches = self._open.get(transaction, {})
        branch = branches.pop(part, None)
        if not branches:
            self._open.pop(transaction, None)
        return branch

    async def end(self, call: Call, part: Part) -> None:
        """Commit or roll back a branch of any process."""
        undo = call.operation is Operation.UNDO
        branch = self._take(call.transaction, call.part)
        if branch is not None:
            await (branch.rollback() if undo else branch.commit())
            return
        engine = self._engines.of(part.action)
        origin = await self._engines.origin_of(call.transaction)
        name = await self._engines.part_name(call.transaction, call.part, origin)
        await _end_by_name(engine, name, None if undo else part.mark)

    def cut_unprepared(self, transaction: str) -> None:
        """Let the databases roll back what is still open, without waiting for anything."""
        for branch in self.outside(transaction).values():
            branch.cut_if_open()

    async def abandon(self, transaction: str) -> None:
        """Close the connections of a transaction that another process has undone."""
        for branch in self._open.pop(transaction, {}).values():
            await branch.abandon()

    async def leave(self, ledger: Ledger) -> None:
        """Let go of a transaction, however far it has come. What is prepared stays so."""
        for number, part in list(ledger.parts.items()):
            if part.kind is not PartKind.TWO_PHASE:
                continue
            # Those of the cluster's databases hold no connection.
            if not isinstance(self._open.get(ledger.id, {}).get(number), DatabaseBranch | None):
                await cast("Branch", self._take(ledger.id, number)).abandon()
            is_on_record = ledger.has_ended or ledger.is_recorded(number)
            is_committed = ledger.transaction.phase is Phase.COMMITTING
            if part.mark and part.state is PartState.ENDED and is_committed and is_on_record:
                name = await self._engines.part_name(ledger.id, number, ledger.summary.origin)
                self._proofs.add(part.action, (name, part.mark))

    async def _delete(self, database: str, proofs: list[tuple[str, str]], _: bool) -> None:  # noqa: FBT001  as `Leftovers` calls it
        from quorate.transactions.databases.two_phase import forget_branches

        await forget_branches(cast("AnyEngine", self._engines.of(database)), proofs)

    async def _delete_old(self, database: str) -> None:
        from quorate.transactions.databases.two_phase import forget_old_branches

        await forget_old_branches(cast("AnyEngine", self._engines.of(database)))

    async def sweep(self, database: str, engine: AnyEngine | Database) -> None:
        """End the prepared branches that nobody else would, and delete old proofs of commits.

        A process leaves such a branch if it was stopped for so long that its transaction was
        undone, then prepared it, and died. A standby has one if it took over without the branch's
        end. And a transaction may be parked since its database was away for long.
        """
        await self.end_orphans(database, engine)
        if not isinstance(engine, Database) and engine.dialect.name not in WITHOUT:
            await self._proofs.sweep(database)

    async def end_orphans(self, database: str, engine: AnyEngine | Database) -> None:
        """End the branches that `sweep` ends. Errors are logged."""
        try:
            names = await self._prepared(engine)
            decide = partial(
                self._engines.decision_about, is_own_database=isinstance(engine, Database)
            )
            decisions = {name: await decide(name) for name in names}
            if False in decisions.values():
                # It may be of a copy with the same id, which an earlier release has made.
                await asyncio.sleep(STRANGER_SECONDS)
            # Most of them were just being ended, and are gone by now.
            for name in await self._prepared(engine) if names else ():
                if (is_committed := decisions.get(name)) is not None:
                    await _end_by_name(engine, name, "" if is_committed else None)
                    end = "committed" if is_committed else "rolled back"
                    logger.warning("%s the leftover prepared branch %s in %s", end, name, database)
        except Exception as error:  # noqa: BLE001  drivers have errors of their own
            logger.warning("can't look for old branches in %s: %s", database, error)

    async def is_prepared(self, ledger: Ledger, number: int) -> bool:
        """Return whether a branch is still prepared. False if its database is out of reach."""
        database = ledger.parts[number].action
        if database not in self._engines:
            return False
        name = await self._engines.part_name(ledger.id, number, ledger.summary.origin)
        try:
            return name in await self._prepared(self._engines.of(database))
        except Exception as error:  # drivers have errors of their own
            if isinstance(error, Unavailable) and is_own(database):
                raise  # its nodes would roll the branch back
            return False

    async def _prepared(self, engine: AnyEngine | Database) -> list[str]:
        """Return the names of the prepared branches that belong to this store."""
        begins = await self._engines.owned_names_begin()
        if isinstance(engine, Database):
            name = await engine.prepared()
            return [name] if name and name.startswith(tuple(begins)) else []
        if engine.dialect.name in WITHOUT and not engine.dialect.driver.startswith("quorate"):
            return []
        from quorate.transactions.databases.two_phase import branches_in_doubt

        return [name for begin in begins for name in await branches_in_doubt(engine, begin)]


async def _end_by_name(engine: AnyEngine | Database, name: str, mark: str | None) -> None:
    """Commit a prepared branch that has a mark, and roll back one without."""
    if isinstance(engine, Database):
        await (engine.rollback_prepared(name) if mark is None else commit_branch(engine, name))
        return
    from quorate.transactions.databases import two_phase

    if mark is None:
        await two_phase.rollback_branch(engine, name)
    else:
        await two_phase.commit_branch(engine, name, mark)
