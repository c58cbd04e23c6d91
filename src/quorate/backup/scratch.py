"""Tables that may outgrow memory. SQLite moves them to a nameless file in TMPDIR."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from quorate.errors import DiskFull, StorageFailed


class Scratch:
    """A temporary database with these tables. Methods raise DiskFull and StorageFailed."""

    def __init__(self, schema: str) -> None:
        self._connection = sqlite3.connect("")
        with _explaining():
            self._connection.executescript(f"PRAGMA journal_mode = OFF; {schema}")

    def run(self, statement: str, *parameters: object) -> Any:
        """Run a statement, and return its first row, or None."""
        with _explaining():
            return self._connection.execute(statement, parameters).fetchone()

    def run_each(self, statement: str, rows: Iterable[Sequence[object]]) -> None:
        """Run a statement for each row of parameters."""
        with _explaining():
            self._connection.executemany(statement, rows)

    def rows(self, query: str, *parameters: object) -> Iterator[Any]:
        """Iterate over the rows of a query."""
        with _explaining():
            # Not `yield from`: that closes the cursor at the end, when the database may be closed.
            for row in self._connection.execute(query, parameters):  # noqa: UP028  see above
                yield row

    def close(self) -> None:
        """Delete the tables."""
        self._connection.close()


@contextmanager
def _explaining() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        kind = DiskFull if error.sqlite_errorcode == sqlite3.SQLITE_FULL else StorageFailed
        raise kind(
            f"can't use a temporary file ({error}): set TMPDIR to a disk with free space"
        ) from error
