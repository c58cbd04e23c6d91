"""Parts of one client's transactions that databases commit in two phases."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from quorate.ledger.records import Part
from quorate.sql.client.branches import commit_branch
from quorate.sql.client.database import Database
from quorate.transactions.call import Call, Operation
from quorate.transactions.enlisting.engines import Engines
from quorate.transactions.enlisting.own_databases import DatabaseBranch

if TYPE_CHECKING:  # most programs have no databases, and no SQLAlchemy
    from quorate.transactions.databases.two_phase import Branch
    from quorate.transactions.enlisting.engines import AnyEngine
    from quorate.transactions.enlisting.enlistments import Enlistments

WITHOUT: Final = frozenset({"sqlite"})
"""Databases without two-phase commit."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


class Branches:
    """The branches that are open in this process. Others are ended by their names."""

    def __init__(self, engines: Engines) -> None:
        self._engines = engines
        self._open: dict[tuple[str, int], Branch | DatabaseBranch] = {}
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
        self._open[transaction, part] = branch
        return branch

    async def prepare(self, transaction: str, part: int) -> str | None:
        """Prepare a branch of this process. Return its mark, or None if it has nothing to commit.

        Raises BranchRefused.
        """
        vote = await self._open[transaction, part].prepare()
        if vote.prepared:
            return vote.mark
        del self._open[transaction, part]
        return None

    async def commit_alone(self, transaction: str, part: int) -> None:
        """Commit a branch of this process, since nothing else has to be committed with it."""
        await self._open.pop((transaction, part)).commit_alone()

    async def end(self, call: Call, part: Part) -> None:
        """Commit or roll back a branch of any process."""
        undo = call.operation is Operation.UNDO
        branch = self._open.pop((call.transaction, call.part), None)
        if branch is not None:
            await (branch.rollback() if undo else branch.commit())
            return
        engine = self._engines.of(part.action)
        name = await self._engines.part_name(call.transaction, call.part)
        if isinstance(engine, Database):
            await (engine.rollback_prepared(name) if undo else commit_branch(engine, name))
            return
        from quorate.transactions.databases import two_phase

        if undo:
            await two_phase.rollback_branch(engine, name)
        else:
            await two_phase.commit_branch(engine, name, part.mark)

    async def abandon(self, transaction: str) -> None:
        """Close the connections of a transaction that another process ends."""
        for key in [each for each in self._open if each[0] == transaction]:
            await self._open.pop(key).abandon()

    async def sweep(self) -> None:
        """Roll back the prepared branches that no transaction has.

        A process leaves one if it was stopped for so long that its transaction was undone, then
        prepared the branch, and died.
        """
        for database, engine in self._engines:
            await self.sweep_one(database, engine)

    async def sweep_one(self, database: str, engine: AnyEngine | Database) -> None:
        """Do what `sweep` does, in one database. Errors are logged."""
        try:
            for name in await self._prepared(engine):
                # The record is deleted after the last branch was committed.
                if await self._engines.has_ended(name):
                    logger.warning("%s had the branch %s of no transaction", database, name)
                    if isinstance(engine, Database):
                        await engine.rollback_prepared(name)
                    else:
                        from quorate.transactions.databases.two_phase import rollback_branch

                        await rollback_branch(engine, name)
        except Exception as error:  # noqa: BLE001  drivers have errors of their own
            logger.warning("can't look for old branches in %s: %s", database, error)

    async def _prepared(self, engine: AnyEngine | Database) -> list[str]:
        """Return the names of the prepared branches that belong to this store."""
        if isinstance(engine, Database):
            name = await engine.prepared()
            return [name] if name and name.startswith(await self._engines.names_begin()) else []
        begin = await self._engines.names_begin()
        if engine.dialect.name in WITHOUT and not engine.dialect.driver.startswith("quorate"):
            return []
        from quorate.transactions.databases.two_phase import branches_in_doubt

        return await branches_in_doubt(engine, begin)
