"""Branches in Quorate's own SQL databases, which prepare a transaction under a name."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Final, NamedTuple

from quorate.errors import BranchRefused, InvalidRequest, PermissionDenied, QuorateError
from quorate.sql.client.branches import commit_branch
from quorate.sql.client.database import Database, Transaction
from quorate.transactions.databases.guards import follow, statements_in
from quorate.transactions.savepoints import savepoints_of

NOT_ALONE: Final = (
    "a branch of a transaction can't be committed or prepared alone: leave that out, and the "
    "transaction commits all its branches"
)


class Vote(NamedTuple):
    """Whether the branch waits for a decision."""

    prepared: bool
    mark: str = ""


class _BranchTransaction(Transaction):
    """What the program gets of a branch. It can roll it back, which undoes the transaction."""

    async def commit(self) -> None:
        raise InvalidRequest(NOT_ALONE)

    async def prepare(self, name: str, *, keep_lock: bool = False) -> bool:
        del name, keep_lock
        raise InvalidRequest(NOT_ALONE)

    def _enter(self) -> None:
        """Take no provisional results: the end of a `with` does not learn what became of them."""

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None:
            await super().__aexit__(kind, error, trace)

    def check_usable(self, name: str) -> None:
        """Raise BranchRefused if the rest of the transaction would commit without this branch."""
        if self._ended:
            raise BranchRefused(
                f"the branch {name} can't be committed: the program has rolled it back"
            )


class DatabaseBranch:
    """A branch in a database of the cluster. Nobody else can write there until it ends."""

    def __init__(self, database: Database, name: str) -> None:
        self.connection = _BranchTransaction(database, database.transaction()._number)  # noqa: SLF001  the database draws it
        self._database = database
        self._name = name
        self._may_be_prepared = False
        methods = vars(self.connection)
        for method in ("execute", "executemany"):
            methods[method] = partial(self._execute, getattr(self.connection, method))
        methods["batch"] = partial(self._batch, self.connection.batch)

    async def _execute(
        self, execute: Callable[..., Awaitable[Any]], sql: str, *arguments: Any, **named: Any
    ) -> Any:
        self._follow(sql)
        return await execute(sql, *arguments, **named)

    async def _batch(self, batch: Callable[..., Awaitable[Any]], statements: Iterable[Any]) -> Any:
        statements = list(statements)
        for each in statements:
            self._follow(each[0] if isinstance(each, tuple | list) else each)
        return await batch(statements)

    def _follow(self, sql: object) -> None:
        if isinstance(sql, str):  # the database's client refuses anything else
            statement = next(statements_in(sql, "sqlite", backslashes=False))
            follow(statement, self._name, savepoints_of(self.connection))

    async def prepare(self, seconds: float) -> Vote:
        """Let the branch wait for the decision. It waits for no lock, so it needs no deadline."""
        del seconds
        self.connection.check_usable(self._name)
        self._may_be_prepared = True
        try:
            return Vote(await Transaction.prepare(self.connection, self._name, keep_lock=True))
        except PermissionDenied:
            self._may_be_prepared = False
            raise

    async def commit(self) -> None:
        """Commit the prepared branch."""
        await commit_branch(self._database, self._name)

    async def commit_alone(self, seconds: float) -> None:
        """Commit the open branch, since nothing else has to be committed with it."""
        del seconds
        self.connection.check_usable(self._name)
        await Transaction.commit(self.connection)

    async def rollback(self) -> None:
        """Roll the branch back, however far it is."""
        with suppress(QuorateError):  # without an answer, it ends by itself
            await self.connection.rollback()
        # A user without the right to write the database would be refused this for ever.
        if self._may_be_prepared:
            await self._database.rollback_prepared(self._name)

    async def abandon(self) -> None:
        """Roll it back: another process has undone the transaction, and may have come too early."""
        with suppress(QuorateError):
            await self.rollback()
