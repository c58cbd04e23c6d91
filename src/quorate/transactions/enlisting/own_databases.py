"""Branches in Quorate's own SQL databases, which prepare a transaction under a name."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from quorate.errors import PermissionDenied, QuorateError
from quorate.sql.client.branches import commit_branch
from quorate.sql.client.database import Database, Transaction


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

    async def prepare(self, seconds: float) -> Vote:
        """Let the branch wait for the decision. It waits for no lock, so it needs no deadline."""
        del seconds
        self._may_be_prepared = True
        try:
            return Vote(await self.connection.prepare(self._name))
        except PermissionDenied:
            self._may_be_prepared = False
            raise

    async def commit(self) -> None:
        """Commit the prepared branch."""
        await commit_branch(self._database, self._name)

    async def commit_alone(self, seconds: float) -> None:
        """Commit the open branch, since nothing else has to be committed with it."""
        del seconds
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
