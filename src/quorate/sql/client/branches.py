"""Commits the branch that a transaction over several databases has prepared in one of them."""

from __future__ import annotations

from quorate.errors import BranchLost, StatementFailed
from quorate.sql.client.database import Database


async def commit_branch(database: Database, name: str) -> None:
    """Commit a prepared branch of any process. Raises BranchLost if it is gone."""
    try:
        await database.commit_prepared(name)
    except StatementFailed as error:
        raise BranchLost(f"the branch {name} in {database.name!r} is lost: {error}") from error
