"""Two-phase commit on a connection, so that ORMs on it can take part in transactions."""

from __future__ import annotations

from quorate.drivers.dbapi.links import Link
from quorate.sql.client.branches import commit_branch
from quorate.store.transaction_keys import STORE


class TwoPhase:
    """Prepares a connection's transaction, and ends prepared ones. Methods raise QuorateError."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._database = link.connection.database

    def locate(self) -> tuple[str, str]:
        """Return the name of the database, and the id of its store, if that has one."""
        found = self._link.call(lambda: self._link.store.get(STORE))
        return self._database.name, "" if found is None else found.value.decode()

    def prepare(self, name: str, *, keep_lock: bool = False) -> bool:
        """Let the open transaction wait under a name, as `DatabaseConnection.prepare` does."""
        return self._link.call(lambda: self._link.connection.prepare(name, keep_lock=keep_lock))

    def keep_alive(self) -> None:
        """Let the open transaction not count as idle. Any thread may call it, and does not wait."""
        self._link.post(self._link.connection.keep_alive)

    def commit(self, name: str) -> None:
        """Commit a prepared transaction of any process. Raises BranchLost if it is gone."""
        self._link.call(lambda: commit_branch(self._database, name))

    def rollback(self, name: str) -> None:
        """Roll back a prepared transaction of any process, if there is one."""
        self._link.call(lambda: self._database.rollback_prepared(name))

    def prepared(self) -> str | None:
        """Return the name of the transaction that waits for its decision, or None."""
        return self._link.call(self._database.prepared)
