"""Branches in Quorate's own SQL databases, which prepare a transaction under a name."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from quorate.errors import BranchRefused, InvalidRequest, PermissionDenied, QuorateError, Refused
from quorate.sql.client.branches import commit_branch
from quorate.sql.client.database import Database, Transaction
from quorate.sql.client.result import Result
from quorate.sql.lexer import statements_of, tokens_of
from quorate.sql.requests import Statement
from quorate.transactions.databases.guards import Control, control_in
from quorate.transactions.savepoints import savepoints_of

NOT_ALONE: Final = (
    "a branch of a transaction can't be committed or prepared alone: leave that out, and the "
    "transaction commits all its branches"
)
UNSURE: Final = (
    "a statement has failed, and nobody knows which savepoints were rolled back. Run SAVEPOINT, "
    "RELEASE and ROLLBACK TO each on its own"
)


class Vote(NamedTuple):
    """Whether the branch waits for a decision."""

    prepared: bool
    mark: str = ""


class _BranchTransaction(Transaction):
    """What the program gets of a branch. It can roll it back, which undoes the transaction."""

    def __init__(self, database: Database, name: str) -> None:
        super().__init__(database, database.transaction()._number)  # noqa: SLF001  the database draws it
        self._name = name
        self._is_unsure = False

    async def commit(self) -> None:
        raise InvalidRequest(NOT_ALONE)

    async def prepare(self, name: str, *, keep_lock: bool = False) -> bool:
        del name, keep_lock
        raise InvalidRequest(NOT_ALONE)

    def _enter(self) -> None:
        """Take no provisional results: the end of a `with` does not learn what became of them."""

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        if isinstance(error, BaseException):
            await super().__aexit__(type(error), error, None)

    async def _run(self, statements: tuple[Statement, ...]) -> list[Result]:
        """Send each text about savepoints alone: an error does not say which ones have run."""
        texts = (map(tokens_of, statements_of(each.text)) for each in statements)
        controls = [[control_in(each, self._name) for each in text] for text in texts]
        results: list[Result] = []
        start = 0
        for index in (index for index, found in enumerate(controls) if any(found)):
            if start < index:
                results += await super()._run(statements[start:index])
            results += await self._run_controls(statements[index], controls[index])
            start = index + 1
        if start < len(statements) or not statements:
            results += await super()._run(statements[start:])
        return results

    async def _run_controls(self, text: Statement, parts: list[Control | None]) -> list[Result]:
        savepoints, controls = savepoints_of(self), list(filter(None, parts))
        try:
            results = await super()._run((text,))
        except QuorateError as error:
            if len(parts) == 1 and isinstance(error, Refused):
                raise
            # Any of them may have run. A savepoint too many does no harm, unless it hides another.
            for verb, name in controls:
                if verb == "SAVEPOINT":
                    savepoints.begin(name)
                count = sum(each.name == name for each in savepoints.open)
                self._is_unsure |= count > (0 if verb == "ROLLBACK" else 1)
            raise
        for control in controls:
            savepoints.note(*control)
        return results

    def check_usable(self) -> None:
        """Raise BranchRefused if the rest of the transaction may not fit what the branch holds."""
        if self._ended or self._is_unsure:
            reason = "the program has rolled it back" if self._ended else UNSURE
            raise BranchRefused(f"the branch {self._name} can't be committed: {reason}")


class DatabaseBranch:
    """A branch in a database of the cluster. Nobody else can write there until it ends."""

    def __init__(self, database: Database, name: str) -> None:
        self.connection = _BranchTransaction(database, name)
        self._database = database
        self._name = name
        self._may_be_prepared = False

    async def prepare(self, seconds: float) -> Vote:
        """Let the branch wait for the decision. It waits for no lock, so it needs no deadline."""
        del seconds
        self.connection.check_usable()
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
        self.connection.check_usable()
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
