"""Branches in Quorate's own SQL databases, which prepare a transaction under a name."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from quorate.errors import BranchLost, PermissionDenied, QuorateError, StatementFailed
from quorate.protocol.commit import PartState
from quorate.sql.client.database import Database, Transaction
from quorate.transactions.ledger.records import TOPIC, Part, PartKind

PREFIX: Final = "quorate:"
"""How the names of these databases begin among all that take part in transactions."""


class Vote(NamedTuple):
    """Whether the branch waits for a decision."""

    prepared: bool
    mark: str = ""


class DatabaseBranch:
    """A branch in a database of the cluster. Nobody else can write there until it ends."""

    def __init__(self, database: Database, name: str) -> None:
        self.connection: Transaction = database.transaction()
        self._database = database
        self._name = name
        self._may_be_prepared = False

    async def prepare(self) -> Vote:
        """Let the branch wait for the decision."""
        self._may_be_prepared = True
        try:
            return Vote(await self.connection.prepare(self._name))
        except PermissionDenied:
            self._may_be_prepared = False
            raise

    async def commit(self) -> None:
        """Commit the prepared branch."""
        await commit_branch(self._database, self._name)

    async def commit_alone(self) -> None:
        """Commit the open branch, since nothing else has to be committed with it."""
        await self.connection.commit()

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


def is_own(database: str) -> bool:
    """Return whether a name stands for a `Database`. Those of engines may be URLs of a cluster."""
    return database.startswith(PREFIX) and not database.startswith(f"{PREFIX}//")


def is_own_branch(part: Part) -> bool:
    """Return whether a part is a branch in the cluster's databases that a commit has to end."""
    is_open = part.state not in (PartState.ENDED, PartState.FAILED)
    return is_open and part.kind is PartKind.TWO_PHASE and is_own(part.action)


def is_held(part: Part) -> bool:
    """Return whether a part may be in the cluster's databases or topics: backups hold it back."""
    if part.kind is PartKind.MESSAGE:
        return part.confirm.startswith(TOPIC)
    # An engine with undo may reach one under any name.
    return part.kind is PartKind.UNDOABLE or (
        part.kind is PartKind.TWO_PHASE and is_own(part.action)
    )


async def commit_branch(database: Database, name: str) -> None:
    """Commit a prepared branch of any process. Raises BranchLost if it is gone."""
    try:
        await database.commit_prepared(name)
    except StatementFailed as error:
        raise BranchLost(f"the branch {name} in {database.name!r} is lost: {error}") from error
