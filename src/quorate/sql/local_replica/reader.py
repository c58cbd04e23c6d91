"""Runs queries on a local replica, in the caller's thread.

It runs only what a node would allow too, and would answer in the same way. Everything else is left
to the nodes. That includes every error, so its message and its code are always theirs.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable
from typing import Any, Final, TypeAlias

import apsw

from quorate.sql.client.syntax import verb_of
from quorate.sql.requests import Parameters, Rows
from quorate.sql.server.copies.checksums import connect
from quorate.sql.server.statements.connection import SEVERAL, VALUE_BYTES
from quorate.sql.server.statements.functions import add_functions
from quorate.sql.server.statements.visible_schema import MENTION

RESULT_BYTES_MAX: Final = 4 * 1024 * 1024
"""The nodes can send a larger result in parts."""
STEPS_MAX: Final = 1_000_000
CPU_SECONDS_MAX: Final = 0.1
"""A longer query needs timeouts, and must not block an event loop. Long texts make steps slow."""
STEPS_APART: Final = 200
TEXTS_MAX: Final = 1_024
"""How many texts are remembered."""
FUNCTIONS_OF_NODES: Final = frozenset(
    (
        *("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"),
        *("current_date", "current_time", "current_timestamp"),
        *("changes", "total_changes", "last_insert_rowid", "load_extension", "fts5_source_id"),
    )
)
"""They depend on the node's clock, time zone or build, or on the connection."""
TABLES_OF_NODES: Final = frozenset(("dbstat", "bytecode", "tables_used"))
PREFIXES_OF_NODES: Final = ("sqlite_", "pragma_", "quorate_")
"""Such functions and tables describe the file, the connection, or SQLite itself."""

Columns: TypeAlias = tuple[tuple[str, str | None], ...]


class NotLocalError(Exception):
    """Only the nodes can run this text, with any parameters."""


class _Guard:
    """SQLite's callbacks for one connection."""

    def __init__(self, functions: Collection[str]) -> None:
        self._functions = FUNCTIONS_OF_NODES.union(functions)
        self.steps = 0
        self._until = 0.0
        self.is_slow = self.has_denied = False
        self.columns: Columns = ()

    def authorize(self, operation: int, table: str | None, function: str | None, *_: Any) -> int:
        if operation == apsw.SQLITE_READ:
            name = (table or "").lower()
            is_local = name not in TABLES_OF_NODES and not name.startswith(PREFIXES_OF_NODES)
        elif operation == apsw.SQLITE_FUNCTION:
            name = (function or "").lower()
            is_local = name not in self._functions and not name.startswith(PREFIXES_OF_NODES)
        else:
            is_local = operation in (apsw.SQLITE_SELECT, apsw.SQLITE_RECURSIVE)
        self.has_denied |= not is_local
        return apsw.SQLITE_OK if is_local else apsw.SQLITE_DENY

    def is_too_slow(self) -> bool:
        now = time.thread_time()
        if not self.steps:
            self._until = now + CPU_SECONDS_MAX
        self.steps += STEPS_APART
        self.is_slow = self.steps > STEPS_MAX or now > self._until
        return self.is_slow

    def describe(self, cursor: apsw.Cursor, *_: object) -> bool:
        self.columns = cursor.get_description()
        return True


class Reader:
    """A connection for one thread at a time, and for one schema. Raises apsw.Error.

    `functions` are the names of those that the nodes have from their users, in small letters.
    """

    def __init__(self, path: str, functions: Collection[str]) -> None:
        self._sqlite = sqlite = connect(path)
        # A forked child closes its parent's connections, and must not write to the file then.
        sqlite.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        add_functions(sqlite)
        sqlite.limit(apsw.SQLITE_LIMIT_LENGTH, RESULT_BYTES_MAX)
        self._guard = guard = _Guard(functions)
        sqlite.authorizer = guard.authorize
        sqlite.set_progress_handler(guard.is_too_slow, STEPS_APART)
        self._columns: dict[str, Columns] = {}

    def run(self, text: str, parameters: Parameters, last_row: int) -> Rows | None:
        """Return the result of a query, or None if the nodes have to run it this time.

        Raises NotLocalError, and apsw.Error if the file can't be read.
        """
        guard, columns, cursor = self._guard, self._columns.get(text), self._sqlite.cursor()
        if columns is None:
            is_query = verb_of(text) in ("SELECT", "VALUES")
            if not is_query or SEVERAL.search(text) or MENTION.search(text) or "\0" in text:
                raise NotLocalError
            cursor.exec_trace = guard.describe
        guard.steps, guard.is_slow, guard.has_denied = 0, False, False
        try:
            rows = _fetch(cursor.execute(text, parameters))
        except apsw.CorruptError, apsw.NotADBError, apsw.IOError, apsw.CantOpenError:
            raise
        except (apsw.Error, UnicodeError, KeyError, MemoryError) as error:
            if guard.has_denied or guard.is_slow:
                raise NotLocalError from error
            return None
        finally:
            cursor.close(True)  # noqa: FBT003  apsw's name for it is "force"
        if columns is None:
            if len(self._columns) >= TEXTS_MAX:
                self._columns.clear()
            columns = self._columns[text] = guard.columns
        return Rows(columns, rows, 0, last_row)

    def close(self) -> None:
        """Close the connection."""
        self._sqlite.close(True)  # noqa: FBT003  apsw's name for it is "force"


def _fetch(cursor: Iterable[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
    rows, size = [], 0
    for row in cursor:
        rows.append(row)
        for value in row:
            size += VALUE_BYTES + len(value) if type(value) in (str, bytes) else VALUE_BYTES
        if size > RESULT_BYTES_MAX:
            raise NotLocalError
    return rows
