"""Reads an existing SQLite file, row by row: its schema, rows and settings."""

from __future__ import annotations

import os
import re
import stat
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import apsw
import msgspec

from quorate.errors import InvalidRequest, LimitExceeded, QuorateError
from quorate.sql.names import ROWID_NAMES, quoted
from quorate.sql.plain_file import damaged
from quorate.sql.requests import ROW_BYTES_MAX, Statement

BEGIN_BYTES: Final = 4096
BUSY_MS: Final = 2_000
"""How long to wait for another program that writes to the file."""
BATCH_ROWS: Final = 5_000
BATCH_BYTES: Final = 1024 * 1024
MODULE: Final = re.compile(r"(?is)CREATE\s+VIRTUAL\s+TABLE\s.*?\sUSING\s+(\w+)")
NO_CONTENT: Final = re.compile(r"""\bcontent\s*=\s*(?:''|""|\s*[,)])""", re.IGNORECASE)


class Item(msgspec.Struct, frozen=True):
    """A part of the schema, as SQLite keeps it."""

    kind: str
    name: str
    text: str


class Table(msgspec.Struct, frozen=True):
    """A table whose rows are copied."""

    name: str
    columns: tuple[str, ...]
    """What is read and written: the columns that are not computed, and the rowid if it counts."""
    rows: int


class SqliteFile:
    """The SQLite file at `path`, as it is now. Others may go on to use it. All methods block.

    Raises InvalidRequest if it can't be loaded, and says why.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        check_size(path)
        try:
            self._sqlite = apsw.Connection(path, flags=apsw.SQLITE_OPEN_READONLY)
            self._sqlite.set_busy_timeout(BUSY_MS)
            # One transaction sees one state of the file.
            self._ask("BEGIN")
            self.schema = [
                Item(*row)
                for row in self._ask(
                    "SELECT type, name, sql FROM sqlite_schema WHERE sql NOT NULL "
                    "AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND name NOT IN "
                    "(SELECT name FROM pragma_table_list WHERE type = 'shadow') ORDER BY rowid"
                )
            ]
            self._check_schema()
            self.tables = [self._table(item) for item in self.schema if item.kind == "table"]
        except apsw.Error as error:
            raise explained(error, path) from error

    @property
    def rows(self) -> int:
        """How many rows all tables have together."""
        return sum(table.rows for table in self.tables)

    def batches(self, table: Table) -> Iterator[list[tuple[Any, ...]]]:
        """Give the rows of a table, up to `BATCH_ROWS` at a time."""
        names = ", ".join(map(quoted, table.columns))
        batch: list[tuple[Any, ...]] = []
        size = done = 0
        try:
            for row in self._sqlite.execute(f"SELECT {names} FROM {quoted(table.name)}"):  # noqa: S608  quoted
                row_size = sum(len(value) for value in row if isinstance(value, str | bytes))
                if row_size > ROW_BYTES_MAX:
                    raise LimitExceeded(
                        f"{self.path}: row {done + 1} of the table {table.name} has {row_size} "
                        f"bytes, the limit is {ROW_BYTES_MAX}: keep such values in files"
                    )
                if len(batch) == BATCH_ROWS or (batch and size + row_size > BATCH_BYTES):
                    yield batch
                    batch, size = [], 0
                batch.append(row)
                size += row_size
                done += 1
        except UnicodeDecodeError as error:
            raise InvalidRequest(
                f"{self.path}: the table {table.name} has text that is not UTF-8, in one of the "
                f"rows after row {done}: correct it, or store it as a blob ({error})"
            ) from error
        except apsw.Error as error:
            raise explained(error, self.path) from error
        if batch:
            yield batch

    def settings(self) -> list[Statement]:
        """Return statements for what is neither schema nor row: numbers given out, and versions."""
        statements = []
        if self._ask("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'"):
            sequences = self._ask("SELECT name, seq FROM sqlite_sequence")
            statements += [
                Statement("DELETE FROM sqlite_sequence"),
                Statement("INSERT INTO sqlite_sequence VALUES (?, ?)", tuple(sequences)),
            ]
        for name in ("user_version", "application_id"):
            ((value,),) = self._ask(f"PRAGMA {name}")
            statements.append(Statement(f"PRAGMA {name} = {value}"))
        return [statement for statement in statements if statement.parameters]

    @property
    def is_analyzed(self) -> bool:
        """Whether it has the statistics of ANALYZE."""
        return bool(self._ask("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_stat1'"))

    def close(self) -> None:
        """Close the file."""
        self._sqlite.close()

    def _ask(self, text: str, *parameters: Any) -> list[tuple[Any, ...]]:
        return self._sqlite.execute(text, parameters).fetchall()

    def _check_schema(self) -> None:
        for item in self.schema:
            module = MODULE.match(item.text)
            if module and module[1].lower().startswith("fts") and NO_CONTENT.search(item.text):
                raise InvalidRequest(
                    f"{self.path}: the full-text table {item.name} does not keep its text, so it "
                    "can't be copied: drop it there, and fill a new one after the load"
                )
            if item.kind == "table" and not module:
                self._check_keys(item.name)

    def _check_keys(self, table: str) -> None:
        """Raise InvalidRequest for a row without a primary key, which SQLite allows by mistake."""
        if not self._has_own_key(table):
            return
        key = [
            name for (name,) in self._ask("SELECT name FROM pragma_table_info(?) WHERE pk", table)
        ]
        missing = " OR ".join(f"{quoted(name)} IS NULL" for name in key)
        if self._ask(f"SELECT 1 FROM {quoted(table)} WHERE {missing} LIMIT 1"):  # noqa: S608  quoted
            raise InvalidRequest(
                f"{self.path}: the table {table} has rows with NULL in the primary key "
                f"({', '.join(key)}), which can't be replicated: give them a value, or delete them"
            )

    def _has_own_key(self, table: str) -> bool:
        """Return whether a table has a primary key that is not its rowid."""
        return bool(self._ask("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", table))

    def _table(self, item: Item) -> Table:
        found = self._ask("SELECT name, pk FROM pragma_table_xinfo(?) WHERE hidden = 0", item.name)
        names = [name for name, _ in found]
        module = MODULE.match(item.text)
        if module:
            has_rowid = not module[1].lower().startswith("rtree")
        else:
            has_rowid = not self._has_own_key(item.name) and not any(key for _, key in found)
        if has_rowid:
            taken = {name.lower() for name in names}
            names[:0] = [name for name in ROWID_NAMES if name not in taken][:1]
        ((rows,),) = self._ask(f"SELECT count(*) FROM {quoted(item.name)}")  # noqa: S608  quoted
        return Table(item.name, tuple(names), rows)


def explained(error: apsw.Error, path: str) -> QuorateError:
    """Return the error to raise if SQLite can't read a file."""
    if isinstance(error, apsw.NotADBError):
        return _no_database(path)
    if isinstance(error, apsw.BusyError | apsw.LockedError):
        return InvalidRequest(
            f"{path} is in use: another program is writing to it; stop that program first"
        )
    if isinstance(error, apsw.CorruptError):
        return damaged(path, str(error))
    if isinstance(error, apsw.ReadOnlyError | apsw.CantOpenError):
        return InvalidRequest(
            f"{path} can't be read as it is ({error}): the last program that used it did not "
            "close it properly, or you may not write to its directory; copy it with the files "
            "beside it, and open the copy once with sqlite3"
        )
    return InvalidRequest(f"{path} can't be loaded: {error}")


def check_size(path: str) -> None:
    """Raise InvalidRequest if there is no file with content.

    Until SQLite has found that it is no database, the file must not be opened in another way: to
    close it would release the locks that this process may have on it.
    """
    try:
        status = Path(path).stat()
    except FileNotFoundError:
        raise InvalidRequest(f"there is no file {path}") from None
    except OSError as error:
        raise InvalidRequest(f"{path} can't be read: {error.strerror}") from error
    if not stat.S_ISREG(status.st_mode):
        raise InvalidRequest(f"{path} is not a file")
    if not status.st_size:
        raise InvalidRequest(f"{path} is empty")


def _no_database(path: str) -> InvalidRequest:
    with Path(path).open("rb") as file:
        begin = file.read(BEGIN_BYTES)
        size = os.fstat(file.fileno()).st_size
    # What is encrypted looks random, and has whole pages.
    if len(begin) == BEGIN_BYTES and size % 512 == 0 and len(zlib.compress(begin)) >= len(begin):
        return InvalidRequest(
            f"{path} is not a SQLite database, or it is encrypted: decrypt it first, for example "
            "with sqlcipher_export()"
        )
    return InvalidRequest(f"{path} is not a SQLite database")
