"""SQL databases for threads.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from os import PathLike

from quorate.client.database_mixins import DatabaseBody, TransactionBody
from quorate.client.portal import Portal, collected, follow, iterate
from quorate.sql.client.database import Database, Given, OnProgress, Position, Transaction
from quorate.sql.client.listing import DatabaseInfo
from quorate.sql.client.result import Result, Row
from quorate.sql.requests import ChangedRow
from quorate.store.types import ReadConsistency


class SyncTransaction(TransactionBody):
    """A transaction over several calls: use it with `with`."""

    def __init__(self, portal: Portal, wrapped: Transaction) -> None:
        self._portal = portal
        self._wrapped: Transaction = wrapped

    def execute(self, sql: str, parameters: Given = ()) -> Result:
        """Run a statement. If SQLite refuses it, the transaction stays open."""
        return self._portal.call(lambda: self._wrapped.execute(sql, parameters))

    def executemany(self, sql: str, rows: Iterable[Given]) -> Result:
        """Run a statement once for each set of parameters."""
        rows = collected(rows)
        return self._portal.call(lambda: self._wrapped.executemany(sql, rows))

    def batch(self, statements: Iterable[str | tuple[str, Given]]) -> list[Result]:
        """Run several statements with one request. If one fails, the others before it have run."""
        statements = collected(statements)
        return self._portal.call(lambda: self._wrapped.batch(statements))

    def commit(self) -> None:
        """Make the changes. The end of the `with` does this, too."""
        self._portal.call(self._wrapped.commit)

    def prepare(self, name: str) -> bool:
        """Let the transaction wait until it is committed or rolled back by its `name`.

        This is for transactions over several databases. Until then, nobody else can write. Return
        False if it has changed nothing: then it has ended.
        """
        return self._portal.call(lambda: self._wrapped.prepare(name))

    def rollback(self) -> None:
        """Take the changes back. An exception in the `with` does this, too."""
        self._portal.call(self._wrapped.rollback)


class SyncDatabase(DatabaseBody[SyncTransaction]):
    """A SQL database (SQLite's dialect), kept by several nodes of the cluster.

    It is created when it is first used. Every call is a transaction of its own; `transaction` and
    `batch` join several statements.
    """

    def __init__(self, portal: Portal, wrapped: Database) -> None:
        self._portal = portal
        self._wrapped: Database = wrapped
        self.name: str = wrapped.name
        self.timeout: float = wrapped.timeout

    def execute(
        self,
        sql: str,
        parameters: Given = (),
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> Result:
        """Run a statement. Raises StatementFailed if SQLite refuses it."""
        return self._portal.call(
            lambda: self._wrapped.execute(sql, parameters, consistency=consistency)
        )

    def executemany(self, sql: str, rows: Iterable[Given]) -> Result:
        """Run a statement once for each set of parameters: for all, or for none."""
        rows = collected(rows)
        return self._portal.call(lambda: self._wrapped.executemany(sql, rows))

    def batch(self, statements: Iterable[str | tuple[str, Given]]) -> list[Result]:
        """Run several statements as one transaction, with one request.

        A statement with parameters is a tuple of both.
        """
        statements = collected(statements)
        return self._portal.call(lambda: self._wrapped.batch(statements))

    def stream(
        self,
        sql: str,
        parameters: Given = (),
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
        timeout: float | None = None,
    ) -> Iterator[Row]:
        """Iterate over the rows of a query, however many there are.

        All rows are from the moment at which the query began. Others can read and write meanwhile.
        Raises Unavailable if the node is lost, or if you keep it waiting for 5 minutes, and
        StatementFailed if the next rows take longer than `timeout` seconds.
        """
        return iterate(
            self._portal,
            self._wrapped.batches(sql, parameters, consistency=consistency, timeout=timeout),
        )

    def about(self) -> DatabaseInfo | None:
        """Return where the database is, and how large; None if it does not exist yet."""
        return self._portal.call(self._wrapped.about)

    def save(self, path: str | PathLike[str], *, on_progress: OnProgress | None = None) -> int:
        """Write the database to a SQLite file, as it is now, and return the file's size in bytes.

        Others can read and write meanwhile. `on_progress` gets the number of bytes that are
        written, and of all. Raises DiskFull and StorageFailed.
        """
        return self._portal.call(lambda: self._wrapped.save(path, on_progress=on_progress))

    def load(self, path: str | PathLike[str], *, on_progress: OnProgress | None = None) -> int:
        """Copy an existing SQLite file into this empty database, and return the number of its rows.

        The file may be in use. `on_progress` gets the number of rows that are copied, and of all.
        If a load is interrupted, the database is empty again, or the error says what to do. Raises
        InvalidRequest if the file can't be loaded, or if the database has tables already.
        """
        return self._portal.call(lambda: self._wrapped.load(path, on_progress=on_progress))

    def position(self) -> Position:
        """Return the position of the last change, for `changes`."""
        return self._portal.call(self._wrapped.position)

    def changes(
        self, table: str = "", *, since: Position | None = None, timeout: float | None = None
    ) -> Iterator[ChangedRow]:
        """Iterate over the changes of a table's rows, or of all rows: in order, and each once.

        Without `since` it begins with the changes after the first call. With the `position` of a
        change it goes on after that one. Raises Compacted if the nodes don't keep the changes since
        then any more: then read the tables again. A loop ends after `timeout` seconds without a
        change, and another one goes on where it ended.
        """
        return follow(self._portal, self._wrapped.changes(table, since=since, timeout=timeout))

    def transaction(self) -> SyncTransaction:
        """Return a transaction over several calls, for use with `with`.

        Leaving the body commits, an exception rolls back. Others can't write meanwhile: be quick.
        """
        made = self._portal.run(self._wrapped.transaction)
        return SyncTransaction(self._portal, made)

    def commit_prepared(self, name: str) -> None:
        """Commit a transaction that was prepared with this name. Any client may do so, repeatedly.

        Raises StatementFailed if there is none, and there was none lately.
        """
        self._portal.call(lambda: self._wrapped.commit_prepared(name))

    def rollback_prepared(self, name: str) -> None:
        """Roll back a transaction that was prepared with this name, if there is one."""
        self._portal.call(lambda: self._wrapped.rollback_prepared(name))

    def prepared(self) -> str | None:
        """Return the name of the transaction that waits for its decision, or None."""
        return self._portal.call(self._wrapped.prepared)
