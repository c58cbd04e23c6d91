"""Commits the branch that a transaction over several databases has prepared in one of them."""

from __future__ import annotations

from quorate.errors import BranchLost, OutcomeUnknown, StatementFailed
from quorate.sql.client.database import Database
from quorate.sql.requests import FORGOTTEN


async def commit_branch(database: Database, name: str) -> None:
    """Commit a prepared branch of any process. Raises BranchLost if it is gone."""
    try:
        await database.commit_prepared(name)
    except (StatementFailed, OutcomeUnknown) as error:
        if isinstance(error, OutcomeUnknown) and not is_forgotten(error):
            raise
        raise BranchLost(f"the branch {name} in {database.name!r} is lost: {error}") from error


def is_forgotten(error: OutcomeUnknown) -> bool:
    """Return whether a commit failed because the database has no trace of its branch."""
    return isinstance(error.__cause__, StatementFailed) and error.__cause__.code == FORGOTTEN
