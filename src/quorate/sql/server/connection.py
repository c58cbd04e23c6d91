"""Runs users' statements on the SQLite file of a database."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import apsw

from quorate.errors import InvalidRequest, LimitExceeded, QuorateError, StatementFailed
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.sql.entry import NewRows, SchemaChange, Value
from quorate.sql.requests import Rows, Statement
from quorate.sql.server.allowed_functions import ALLOWED
from quorate.sql.server.capture import Capture
from quorate.sql.server.functions import add_functions
from quorate.sql.server.rules import REMEMBERED_MAX, STATE_TABLE, Kind, Rules, Verdict
from quorate.sql.settings import DEFAULTS

RESULT_BYTES_MAX: Final = 16 * 1024 * 1024
"""The most that the results of one request may have."""
LOG_BYTES_KEPT: Final = 64 * 1024 * 1024
"""SQLite's own log is cut to this size when it begins anew."""
VALUE_BYTES: Final = 16
"""What a value takes at least."""

VACUUM: Final = re.compile(r"\s*vacuum\s*;?\s*", re.IGNORECASE)
NOT_CACHED: Final = re.compile(
    r"\b(pragma|create|drop|alter|analyze|reindex)\b|pragma_|;\s*\S", re.IGNORECASE
)
"""Texts that are prepared anew for each run. What these statements do depends on the schema, and
SQLite prepares a cached one again only after the rules have judged it. Run them in a transaction,
so that the schema stays the same."""
SEVERAL: Final = re.compile(r";\s*\S")
"""Finds texts that may have several statements."""
LOOK: Final = "SELECT 1 FROM main.sqlite_schema LIMIT 0"
"""Lets a connection notice that others have changed the schema. PRAGMAs and `IF EXISTS` don't,
and they decide when they are prepared."""
FREE_PAGES: Final = "PRAGMA incremental_vacuum"
POSITION: Final = f"SELECT value FROM main.{STATE_TABLE} WHERE key = 0"  # noqa: S608  a constant
TEMPORARY: Final = (
    "SELECT type, name FROM temp.sqlite_schema WHERE type IN ('table', 'view', 'trigger') "
    "AND name NOT LIKE 'sqlite!_%' ESCAPE '!'"
)
OWN: Final = " -- quorate"
"""Ends statements that no user wrote. Statements with the same text would share what is prepared,
and the rules would not see the user's."""

END_STEPS: Final = 100_000
"""After so many steps of SQLite's machine, a statement notices that its connection ends."""


class NeedsTurnError(Exception):
    """The statement writes, and this connection may only read at the moment."""


class TooSlowError(Exception):
    """The statement took more steps than it may."""


class UserConnection:
    """A connection that runs users' statements. Only one thread may use it at a time.

    To write, set `capture` first: it records what the transaction changes.
    """

    def __init__(self, path: str, *, foreign_keys: bool) -> None:
        self.sqlite = apsw.Connection(path, flags=apsw.SQLITE_OPEN_READWRITE)
        self.sqlite.pragma("foreign_keys", foreign_keys)
        # The replica syncs and makes checkpoints; commits need not wait for that.
        self.sqlite.pragma("synchronous", "normal")
        self.sqlite.pragma("wal_autocheckpoint", 0)
        self.sqlite.pragma("journal_size_limit", LOG_BYTES_KEPT)
        self.capture: Capture | None = None
        self.has_savepoints = False
        """Whether users may set savepoints in the open transaction."""
        add_functions(self.sqlite)
        self.sqlite.create_scalar_function("quorate_position", self._position, 0)
        self._allowed_version = 0
        self._rules = Rules(self.sqlite)
        self._cursor = self.sqlite.cursor()
        self._cursor.exec_trace = self._before
        self._columns: tuple[Any, ...] = ()
        self._settings: dict[str, int] = {} if foreign_keys else {"foreign_keys": 0}
        self._described: dict[str, int] = {}
        """The version of the schema when a statement's columns were looked at."""
        self._running = ""
        """The statement that was judged last."""
        self._follows_ends = False
        self._is_slow = False
        self._is_ended = False
        self.limit(0)
        self._schema_change: tuple[Verdict, str, int] | None = None
        """The change of the schema that runs now: its verdict, its text, the version before."""

    def run(self, statement: Statement, room: int = RESULT_BYTES_MAX) -> tuple[Rows, int]:
        """Run a statement, and return its result with the size of that in bytes.

        Raises apsw.Error, InvalidRequest, LimitExceeded if the result has over `room` bytes, and
        NeedsTurnError if the statement writes and there is no capture.
        """
        rows: list[tuple[Value, ...]] = []
        size = changed = 0
        before = self.sqlite.total_changes()
        self.sqlite.set_last_insert_rowid(statement.last_row)
        self._adopt(statement.settings)
        self._columns = ()
        if VACUUM.fullmatch(statement.text):
            self._free_pages()
            return Rows((), [], 0, statement.last_row), 0
        asks_schema = NOT_CACHED.search(statement.text) is not None
        if asks_schema:
            self.own(LOOK)
        self._follow_ends(asks_schema and SEVERAL.search(statement.text) is not None)
        for parameters in statement.parameters:
            self._rules.forget()
            changed_before = self.sqlite.total_changes()
            try:
                for row in self._cursor.execute(
                    statement.text, parameters, can_cache=not asks_schema
                ):
                    size += _size_of(row)
                    if size > room:
                        raise _too_large(room)
                    rows.append(row)
                self._end_schema_change(failed=False)
                if self.sqlite.total_changes() != changed_before:
                    changed += self.sqlite.changes()
            except (apsw.Error, TypeError, UnicodeError, OverflowError, KeyError) as error:
                explained = self._explained(error)
                if explained is error:
                    raise
                raise explained from error
            finally:
                self._end_schema_change(failed=True)
        changed_in_all = self.sqlite.total_changes() - before
        last_row = self.sqlite.last_insert_rowid()
        return Rows(self._columns, rows, changed, last_row, changed_in_all), size

    def drop_temporary(self) -> None:
        """Drop what the user has created for the open transaction only."""
        for kind, name in self.own(TEMPORARY):
            self.own(f"DROP {kind} IF EXISTS temp.{quoted(str(name))}")

    def limit(self, steps: int) -> None:
        """Let `run` raise TooSlowError after so many steps of SQLite's machine (0: never)."""
        self._is_slow = False
        if steps:
            self.sqlite.set_progress_handler(self._stop, steps)
        else:
            self.sqlite.set_progress_handler(lambda: self._is_ended, END_STEPS)

    def interrupt(self) -> None:
        """Make the statement that runs now fail. Any thread may call this."""
        with suppress(apsw.ConnectionClosedError):
            self.sqlite.interrupt()

    def end(self) -> None:
        """Make the statement that runs now fail, and all long ones that follow.

        Any thread may call this. An interrupt alone is lost if the next statement begins after it.
        """
        self._is_ended = True
        self.interrupt()

    def close(self) -> None:
        """Close the connection. An open transaction is rolled back."""
        if self.capture is not None:
            self.capture.discard()
            self.capture = None
        self.sqlite.close()

    def _explained(self, error: Exception) -> Exception:
        """Return the error to raise for one of a statement."""
        if isinstance(error, apsw.AuthError):
            return InvalidRequest(self._rules.refusal or str(error))
        if isinstance(error, apsw.InterruptError):
            if self._is_slow:
                return TooSlowError()
            return StatementFailed(
                "the statement was stopped, because it took longer than its client waits",
                apsw.SQLITE_INTERRUPT,
            )
        if isinstance(error, UnicodeError):
            return StatementFailed(f"a text is not UTF-8: {error}")
        if isinstance(error, apsw.Error) and not isinstance(error, apsw.BindingsError):
            return error
        reason = f"there is no value for :{error.args[0]}" if isinstance(error, KeyError) else error
        return InvalidRequest(f"a parameter does not fit the statement: {reason}")

    def _adopt(self, settings: dict[str, int]) -> None:
        """Give this connection the settings of a client, and the functions that are allowed now."""
        if self._allowed_version != ALLOWED.version:
            self._allowed_version = ALLOWED.version
            ALLOWED.add_to(self.sqlite)
        if settings == self._settings:
            return
        if unknown := settings.keys() - DEFAULTS.keys():
            raise InvalidRequest(f"connections have no setting {min(unknown)!r:.60}")
        for name, default in DEFAULTS.items():
            value = settings.get(name, default)
            if value == self._settings.get(name, default):
                continue
            if name == "foreign_keys":
                # Its PRAGMA does nothing in a transaction.
                self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, value)
            else:
                self.own(f"PRAGMA {name} = {int(value)}")
        self._settings = settings

    def _follow_ends(self, wanted: bool) -> None:  # noqa: FBT001  a switch
        """Let the rules forget what each statement of a script prepares while it runs.

        A virtual table does that, and they would take it for a part of the next statement.
        """

        def ended(event: dict[str, Any]) -> None:
            if event["sql"].strip() == self._running.strip():
                self._rules.forget()

        if wanted != self._follows_ends:
            self._follows_ends = wanted
            mask = apsw.SQLITE_TRACE_PROFILE if wanted else 0
            self.sqlite.trace_v2(mask, ended if wanted else None)

    def _position(self, *_: Value) -> Value:
        """Return a value that changes with each log entry that the open transaction sees."""
        ((state,),) = self.own(POSITION)
        return state

    def _stop(self) -> bool:
        self._is_slow = True
        return True

    def _before(self, cursor: apsw.Cursor, text: str, bindings: Any) -> bool:
        """Decide about a prepared statement. SQLite runs it if this returns True."""
        self._end_schema_change(failed=False)
        self._running = text
        is_new = self._rules.saw_statement
        verdict = self._rules.judge(text, is_readonly=cursor.is_readonly)
        for table in filter(self._has_hidden_rowid, verdict.rowids_read):
            raise InvalidRequest(
                f"{table} has a primary key of its own, so that its rowids differ between the "
                "nodes: use the primary key"
            )
        if verdict.temporary and not self.has_savepoints:
            raise InvalidRequest(
                "a temporary table or view ends with its transaction: begin one before, or create "
                "one that stays"
            )
        self._columns = cursor.get_description()
        if self._columns:
            self._check_columns(text, bindings, is_new=is_new)
        if verdict.kind is Kind.QUERY:
            return True
        if self.capture is None:
            raise NeedsTurnError
        if verdict.kind is Kind.SCHEMA:
            self.capture.before_schema_change()
            self._schema_change = verdict, text, self._schema_version()
            # The session extension uses statements of its own.
            self._rules.forget()
        elif verdict.kind is not Kind.CHANGE:
            self._note_savepoint(self.capture, verdict)
        return True

    def _check_columns(self, text: str, bindings: Any, *, is_new: bool) -> None:
        """Correct the columns of a statement that was prepared before the schema changed."""
        version = self._schema_version()
        if not is_new and self._described.get(text) != version:

            def describe(cursor: apsw.Cursor, _: str, __: Any) -> bool:
                self._columns = cursor.get_description()
                return False

            cursor = self.sqlite.cursor()
            cursor.exec_trace = describe
            with suppress(apsw.ExecTraceAbort):
                cursor.execute(text, bindings, can_cache=False)
        if len(self._described) >= REMEMBERED_MAX:
            self._described.clear()
        self._described[text] = version

    def _note_savepoint(self, capture: Capture, verdict: Verdict) -> None:
        if not self.has_savepoints or verdict.kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK):
            raise InvalidRequest(
                "these statements are in a transaction already: leave out BEGIN, COMMIT, ROLLBACK"
            )
        if verdict.kind is Kind.SAVEPOINT:
            capture.begin_savepoint(verdict.name)
        elif verdict.kind is Kind.RELEASE:
            capture.release_savepoint(verdict.name)
        else:
            capture.roll_back_to(verdict.name)
        self._rules.forget()

    def _free_pages(self) -> None:
        """Do what VACUUM is for, without its new rowids, which would differ between the nodes."""
        if self.capture is None:
            raise NeedsTurnError
        self.capture.before_schema_change()
        self.own(FREE_PAGES)
        self.capture.after_schema_change(SchemaChange(FREE_PAGES))

    def _end_schema_change(self, *, failed: bool) -> None:
        if self._schema_change is None:
            return
        assert self.capture is not None
        (verdict, text, version), self._schema_change = self._schema_change, None
        changes: list[SchemaChange | NewRows] = []
        # "CREATE TABLE IF NOT EXISTS" changes nothing if the table exists.
        if not failed and not (verdict.name and version == self._schema_version()):
            if verdict.from_query:
                changes += self._copy_of(verdict.name)
            else:
                changes.append(SchemaChange(text))
            if verdict.creates_table:
                changes += self._forbid_null_keys(verdict.name)
        self.capture.after_schema_change(*changes)

    def _copy_of(self, table: str) -> tuple[SchemaChange, NewRows]:
        """Return a new table as a statement and its rows: its query may give others elsewhere."""
        ((statement,),) = self.own(
            "SELECT sql FROM main.sqlite_schema WHERE name = ? COLLATE NOCASE", table
        )
        rows = tuple(self.own(f"SELECT rowid, * FROM main.{quoted(table)}"))  # noqa: S608  quoted
        return SchemaChange(str(statement)), NewRows(table, rows)

    def _forbid_null_keys(self, table: str) -> list[SchemaChange]:
        """Make the columns of a primary key NOT NULL, as in other databases.

        SQLite allows NULL there by mistake, and its session extension loses such rows.
        """
        if not self._has_hidden_rowid(table):
            return []
        statements = [
            f"ALTER TABLE {quoted(table)} ALTER COLUMN {quoted(str(column))} SET NOT NULL"
            for (column,) in self.own(
                'SELECT name FROM pragma_table_info(?) WHERE pk AND NOT "notnull"', table
            )
        ]
        for statement in statements:
            self.own(statement)
        return [SchemaChange(statement) for statement in statements]

    def _schema_version(self) -> int:
        ((version,),) = self.own("PRAGMA schema_version")
        return int(str(version))

    def _has_hidden_rowid(self, table: str) -> bool:
        """Return whether a table has a primary key that is not its rowid."""
        self.own(LOOK)
        return bool(self.own("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", table))

    def own(self, text: str, *parameters: Value) -> list[tuple[Value, ...]]:
        """Run a statement that no user wrote, and return its rows."""
        self._rules.trusts = True
        try:
            return self.sqlite.execute(text + OWN, parameters).fetchall()
        finally:
            self._rules.trusts = False


def refusal_of_sql(error: BaseException) -> Refusal:
    """Return the refusal for a statement that failed. `detail` is SQLite's extended code."""
    if isinstance(error, QuorateError):
        return refusal_of(error)
    code = getattr(error, "extendedresult", 0) or apsw.SQLITE_ERROR
    return Refusal(RefusalCode.STATEMENT_FAILED, str(error), code)


def _too_large(room: int) -> LimitExceeded:
    return LimitExceeded(
        f"the result has over {room} bytes: read it in parts, with LIMIT or a condition"
    )


def quoted(name: str) -> str:
    """Return a name as it can be used in a statement."""
    return '"' + name.replace('"', '""') + '"'


def _size_of(row: Sequence[Value]) -> int:
    return sum(
        VALUE_BYTES + len(value) if isinstance(value, str | bytes) else VALUE_BYTES for value in row
    )
