"""SQL databases for threads.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from os import PathLike

from quorate.client.database_mixins import DatabaseBody, TransactionBody
from quorate.client.portal import Portal, collected, follow, iterate
from quorate.runtime.renamed import deprecated
from quorate.sql.client.checking import CopyCheck
from quorate.sql.client.database import Database, OnProgress, Position, Transaction
from quorate.sql.client.listing import DatabaseInfo
from quorate.sql.client.parameters import Given
from quorate.sql.client.recovery import DatabaseRecovery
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
        """Make the changes. The end of the `with` does this, too.

        If it fails, the transaction has ended, and another call raises the same error.
        """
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

    It reads as empty until its first write or `transaction` creates it. Every call is a
    transaction of its own; `transaction` and `batch` join several statements.
    """

    def __init__(self, portal: Portal, wrapped: Database) -> None:
        self._portal = portal
        self._wrapped: Database = wrapped
        self.name: str = wrapped.name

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

    def info(self) -> DatabaseInfo | None:
        """Return where the database is, and how large; None if it does not exist yet."""
        return self._portal.call(self._wrapped.info)

    @deprecated("use info", category=None)
    def about(self) -> DatabaseInfo | None:
        """Call `info`."""
        return self.info()

    def drop(self) -> bool:
        """Delete the database with all its rows, for good. Return False if it did not exist.

        Open transactions are rolled back. It works also if the database is unavailable. Raises
        InvalidRequest while a node runs an older release.
        """
        return self._portal.call(self._wrapped.drop)

    def set_copies(self, copies: int | None) -> None:
        """Give the database its own number of copies; None: that of the cluster.

        Raises InvalidRequest if it does not exist, and while a node runs an older release.
        """
        self._portal.call(lambda: self._wrapped.set_copies(copies))

    def save(
        self,
        path: str | PathLike[str],
        *,
        on_progress: OnProgress | None = None,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> int:
        """Write the database to a SQLite file, as it is now, and return the file's size in bytes.

        Others can read and write meanwhile. `on_progress` gets the number of bytes that are
        written, and of all. STALE saves any copy, also one that is left of a lost majority. Raises
        DiskFull, StorageFailed, StatementFailed if it finds no intact copy, and InvalidRequest if a
        missing database would replace a file.
        """
        return self._portal.call(
            lambda: self._wrapped.save(path, on_progress=on_progress, consistency=consistency)
        )

    def load(
        self,
        path: str | PathLike[str],
        *,
        on_progress: OnProgress | None = None,
        replace: bool = False,
    ) -> int:
        """Make a copy of a SQLite file this database, at once. Return the number of its rows.

        The file may be in use. `on_progress` gets how many of the rows are sent, and their number.
        The database must be empty, unless you `replace` it: then it may be in use or unavailable.
        Raises InvalidRequest if it is not empty, or if the file can't be loaded. After any error
        but OutcomeUnknown, the database is unchanged.
        """
        return self._portal.call(
            lambda: self._wrapped.load(path, on_progress=on_progress, replace=replace)
        )

    def check(self) -> list[CopyCheck]:
        """Compare the content of all copies with the leader's, and check their files.

        Others can write meanwhile. A copy that differs is kept as a file, and replaced. Raises
        InvalidRequest if the database does not exist or a node runs an older release.
        """
        return self._portal.call(self._wrapped.check)

    def recover(self, *, force: bool = False) -> DatabaseRecovery:
        """Bring the database back from its best copy, after most of its copies were lost.

        Without `force` it changes nothing, and only returns which copy it would take. Writes that
        only the lost copies have are gone for good. Raises InvalidRequest if the database has a
        majority or does not exist, and Unavailable if no copy can be reached.
        """
        return self._portal.call(lambda: self._wrapped.recover(force=force))

    def position(self) -> Position:
        """Return the position of the last change, for `watch`."""
        return self._portal.call(self._wrapped.position)

    def watch(
        self, table: str = "", *, since: Position | None = None, timeout: float | None = None
    ) -> Iterator[ChangedRow]:
        """Iterate over the changes of a table's rows, or of all rows: in order, and each once.

        Without `since` it begins with the changes after the first call. With the `position` of a
        change it goes on after that one. Raises Compacted if the nodes don't keep the changes since
        then any more: then read the tables again. A loop ends after `timeout` seconds without a
        change, and another one goes on where it ended.
        """
        return follow(self._portal, self._wrapped.watch(table, since=since, timeout=timeout))

    @deprecated("use watch", category=None)
    def changes(
        self, table: str = "", *, since: Position | None = None, timeout: float | None = None
    ) -> Iterator[ChangedRow]:
        """Call `watch`."""
        return self.watch(table, since=since, timeout=timeout)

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
