"""Runs users' statements on the SQLite file of a database.

The parts of a connection have files of their own: `rules` (what a statement may do),
`client_settings`, `counters`, `temporary`, `interruption`, and `capture/recorder`.
"""

from __future__ import annotations

import re
import weakref
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

import apsw
import msgspec

from quorate.errors import InvalidRequest, QuorateError, StatementFailed
from quorate.kv.commands import Refusal
from quorate.sql.client.syntax import is_vacuum
from quorate.sql.entry import Value
from quorate.sql.requests import (
    NEEDS_WRITER,
    NEXT_PART,
    ConnectionState,
    Parameters,
    Rows,
    Statement,
    encode_results,
)
from quorate.sql.server.capture.capture import StateCapture
from quorate.sql.server.capture.recorder import Recorder
from quorate.sql.server.capture.tables import OWN, RELOAD_SCHEMA
from quorate.sql.server.copies.checksums import connect
from quorate.sql.server.legacy import rowids
from quorate.sql.server.statements import brief, memory
from quorate.sql.server.statements.client_settings import ClientSettings
from quorate.sql.server.statements.counters import ChangeCounters
from quorate.sql.server.statements.errors import (
    FAILURES,
    NeedsWriterError,
    explained,
    is_of_the_file,
    leaves_what_stays,
    refusal_of_sql,
    result_too_large,
    stopped,
)
from quorate.sql.server.statements.functions import add_functions
from quorate.sql.server.statements.interruption import NEVER, Interruption, Stop
from quorate.sql.server.statements.rules import STATE_TABLE, Kind, Rules
from quorate.sql.server.statements.scripts import ScriptResult
from quorate.sql.server.statements.temporary import TemporaryObjects
from quorate.sql.server.statements.text_search import AnyOf, whole_word
from quorate.sql.server.statements.visible_schema import MENTION, VisibleSchema, restored
from quorate.sql.settings import NO_TRIGGERS

RESULT_BYTES_MAX: Final = 16 * 1024 * 1024
"""The most that the results of one request may have."""
_SQLITE_BYTES_MAX: Final = 2**31 - 1
PART_BYTES: Final = 4 * 1024 * 1024
"""In a connection's transaction, a result comes in parts of this size."""
LOG_BYTES_KEPT: Final = 64 * 1024 * 1024
"""SQLite's own log is cut to this size when it begins anew."""
VALUE_BYTES: Final = 16
"""What a value takes at least."""

NOT_CACHED: Final = AnyOf(
    *map(whole_word, ("pragma", "create", "drop", "alter", "analyze", "reindex")),
    "pragma_",
    r";\s*\S",
)
"""Texts that are prepared anew for each run. What these statements do depends on the schema, and
SQLite prepares a cached one again only after the rules have judged it. Run them in a transaction,
so that the schema stays the same."""
UNUSUAL: Final = AnyOf(*NOT_CACHED.patterns, *MENTION.patterns)
SEVERAL: Final = re.compile(r";\s*\S")
"""Finds texts that may have several statements."""
TEXT_KEPT: Final = 2_000
"""What is known about a shorter text is kept."""
NUMBERED: Final = "numbered_for_a_moment"
"""A name that no table of a loaded file has."""
POSITION: Final = f"SELECT value FROM main.{STATE_TABLE} WHERE key = 0"  # noqa: S608  a constant
EMPTY: Final = ":memory:"
"""In the place of a path: an empty database, for reading."""


def create_own_tables(sqlite: apsw.Connection) -> None:
    """Create the tables that every database has."""
    with sqlite:
        # SQLite lets nobody create tables with its prefix otherwise.
        sqlite.pragma("writable_schema", value=True)
        sqlite.execute(f"CREATE TABLE {STATE_TABLE}(key INTEGER PRIMARY KEY, value)")
        sqlite.pragma("writable_schema", value=False)
        # This leaves the table `sqlite_sequence` behind, so that it need not be looked for.
        sqlite.execute(f"CREATE TABLE {NUMBERED}(key INTEGER PRIMARY KEY AUTOINCREMENT)")
        sqlite.execute(f"DROP TABLE {NUMBERED}")


class UserConnection:
    """A connection that runs users' statements. Only one thread may use it at a time.

    To write, call `recorder.begin` first: it records what the transaction changes.
    """

    _script: ScriptResult | None = None
    """Set while a text with several statements runs."""

    def __init__(self, path: str, *, foreign_keys: bool) -> None:
        self.sqlite = connect(path)
        if path == EMPTY:
            create_own_tables(self.sqlite)
        self.sqlite.pragma("foreign_keys", foreign_keys)
        # The replica syncs and makes checkpoints; commits need not wait for that.
        self.sqlite.pragma("synchronous", "normal")
        self.sqlite.pragma("wal_autocheckpoint", 0)
        self.sqlite.pragma("journal_size_limit", LOG_BYTES_KEPT)
        self.has_savepoints = False
        """Whether the open transaction is one client's, over several requests."""
        self.private = 0
        """Its number, if it belongs to one client."""
        add_functions(self.sqlite)
        self.sqlite.create_scalar_function("quorate_position", self._position, 0)
        self.sqlite.create_scalar_function(
            "quorate_temporary", self._copy_temporary, 0, flags=apsw.SQLITE_DIRECTONLY
        )
        self._counters = ChangeCounters(self.sqlite)
        self._rules = rules = Rules(self.sqlite)
        self.own, self.trusted = rules.own, rules.trusted
        self.settings = ClientSettings(self.sqlite, rules, foreign_keys=foreign_keys)
        self.recorder = Recorder(self.sqlite, rules, self.settings)
        self.temporary = TemporaryObjects(self.sqlite, rules)
        self.interruption = Interruption(self.sqlite, rules)
        self._visible = VisibleSchema(self.sqlite, self.own)
        self._brief = brief.BriefTexts(self.sqlite)
        self._cursor = self._new_cursor()
        self._has_more = False
        """Whether the cursor has rows for `NEXT_PART`."""
        self._can_undo = False
        """Whether the running statement has a savepoint, in case its result is too large."""
        self._columns: tuple[Any, ...] = ()
        self._running = ""
        """The statement that was judged last."""
        self._follows_ends = self._is_readonly = self._only_changes_rows = False
        self._has_equal_rowids = self._is_joined = False
        memory.HEAP.add_connections(1)
        self._release_memory = weakref.finalize(self, memory.HEAP.add_connections, -1)

    def are_brief(self, statements: Sequence[Statement]) -> bool:
        """Return whether statements are worth a try on the event loop."""
        return self._brief.allow(statements) and self.settings.keep_like(statements)

    def read_all(self, statements: Sequence[Statement], stop: Stop) -> bytes:
        """Do as `run_all`, but take turns with other slow queries. The writer must not wait so."""
        return self.interruption.taking_turns(self.run_all, statements, stop)

    def run_all(self, statements: Sequence[Statement], stop: Stop = NEVER) -> bytes:
        """Run statements up to the first that fails, and return their encoded results.

        Raises as `run`. Their results may have `RESULT_BYTES_MAX` together.
        """
        room = brief.RESULT_BYTES_MAX if self.interruption.is_on_loop else RESULT_BYTES_MAX
        results: list[Rows] = []
        assert self.interruption.stop is None, "one request at a time"
        self.interruption.stop = stop
        try:
            for statement in statements:
                if stop.is_set:
                    raise stopped()
                rows, size = self.run(statement, room, follows=bool(results))
                room -= size
                results.append(rows)
                if rows.aftermath is not None and rows.aftermath.error is not None:
                    break
        finally:
            self.interruption.stop = None
        if self.private and results and not self.has_savepoints:
            results[-1] = self._with_temporary(results[-1])
        return encode_results(results)

    def run(
        self, statement: Statement, room: int = RESULT_BYTES_MAX, *, follows: bool = False
    ) -> tuple[Rows, int]:
        """Run a statement, and return its result with the size of that in bytes.

        If it `follows`, it goes on with the counters of the last one. Raises apsw.Error,
        InvalidRequest, LimitExceeded if the result has over `room` bytes, and NeedsWriterError if
        it writes and there is no capture. A result with a `ConnectionState` may have these.
        """
        sqlite, before = self.sqlite, self.sqlite.total_changes()
        if not follows:
            self._counters.adopt(statement)
        self.settings.adopt(statement.settings)
        last_row = sqlite.last_insert_rowid()
        self.recorder.ran_uncaptured |= self.recorder.capture is None
        rows: list[tuple[Value, ...]] = []
        size = changed = 0
        refusal, self._is_joined = None, False
        try:
            if NO_TRIGGERS in statement.settings:
                sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
            size, changed = self._run(statement, rows, room)
        except (*FAILURES, QuorateError, NeedsWriterError) as error:
            if self.interruption.is_on_loop:
                self._brief.gave_up(statement.text)
                raise brief.NotBriefError from error
            failure = self._explained(error)
            is_outcome = self.has_savepoints or (leaves_what_stays(error) and sqlite.in_transaction)
            is_outcome &= not is_of_the_file(error) and not isinstance(error, apsw.InterruptError)
            if statement.counters is None or not is_outcome:
                raise failure from None
            refusal, rows = refusal_of_sql(failure), []
        finally:
            if NO_TRIGGERS in statement.settings:
                sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 1)
            if "query_only" in statement.settings:  # it would stop the node's own writes
                self.settings.adopt({**statement.settings, "query_only": 0})
        aftermath = None if statement.counters is None else self._aftermath(refusal)
        in_all, new_row = sqlite.total_changes() - before, sqlite.last_insert_rowid()
        if self.interruption.is_on_loop and brief.may_have_drawn_rowid(
            statement, last_row, new_row
        ):
            self._brief.gave_up(statement.text)
            raise brief.NotBriefError
        return Rows(self._columns, rows, changed, new_row, in_all, aftermath, self._is_joined), size

    def _run(self, statement: Statement, rows: list[Any], room: int) -> tuple[int, int]:
        """Add a statement's rows to a list. Return their size, and how many rows it has changed."""
        text = statement.text
        if self._has_more:
            if text == NEXT_PART:
                return self._fetch(rows, room, in_parts=True), 0
            self._drop_rows()
        self._columns = ()
        is_usual = len(text) < TEXT_KEPT and _is_usual(text)
        if not is_usual and is_vacuum(text):
            self._free_pages()
            return 0, 0
        if not is_usual and UNUSUAL.search(text):
            return self._run_unusual(statement, rows, room)
        self._follow_ends(False)  # noqa: FBT003  a switch
        if not self.interruption.is_on_loop and self._brief.is_due(text):
            with self.trusted():
                self._brief.judge(text)
        # A private connection's temporary objects change what a text means.
        can_cache, before = not self.temporary.were_written, self._rules.preparations
        try:
            done = self._execute(statement, text, rows, room, can_cache=can_cache)
        finally:
            is_kept = self._rules.preparations == before
            if not is_kept and not self.interruption.is_on_loop:
                self._brief.prepared(text)
        if is_kept and is_usual and not (self.interruption.is_on_loop or self.private):
            self._brief.reused(text)
        return done

    def _run_unusual(self, statement: Statement, rows: list[Any], room: int) -> tuple[int, int]:
        """Do the same for a statement that is about the schema, or for several."""
        text, lists = statement.text, MENTION.search(statement.text)
        # Looking would fix the state that a private transaction sees. The rules guard that one.
        if self.recorder.capture is not None or not self.private:
            self.own(RELOAD_SCHEMA)
        self._script = script = ScriptResult(rows) if SEVERAL.search(text) else None
        self._follow_ends(script is not None)
        try:
            visible = self._visible.rewritten(text) if lists else text
            done = self._execute(statement, visible, rows, room)
        except apsw.Error as error:
            error.args = (restored(str(error)),)
            raise
        finally:
            self._script = None
        if script is not None and rows:
            self._columns = self._columns or script.columns
            self._is_joined = script.is_joined and len(statement.parameters) == 1
        if lists:
            rows[:] = self._visible.without_own(text, rows)
            self._columns = tuple((restored(name), kind) for name, kind in self._columns)
        if self.temporary.is_writing:
            self._check_temporary()
        return done

    def _execute(
        self,
        statement: Statement,
        text: str,
        rows: list[Any],
        room: int,
        *,
        can_cache: bool = False,
    ) -> tuple[int, int]:
        size = changed = 0
        in_parts = (
            self.has_savepoints
            and statement.counters is not None
            and not self.interruption.is_on_loop
        )
        sets = iter(statement.parameters)
        for parameters in sets:
            self._rules.forget()
            self._counters.begin_statement()
            self._running, self._only_changes_rows = "", False
            try:
                self._bound_values()
                self._cursor.execute(text, parameters, can_cache=can_cache)
                size += self._fetch(rows, room - size, in_parts=in_parts and self._is_readonly)
                self._end_statement(failed=False)
            except BaseException:
                self._drop_rows()
                raise
            finally:
                self._end_statement(failed=True)
                changed += self._count_changes()
            if self._columns and self._rules.saw_statement:
                self._describe_again()
            if can_cache and self._only_changes_rows and len(statement.parameters) > 1:
                changed += self._execute_again(text, sets)
        return size, changed

    def _execute_again(self, text: str, sets: Iterator[Parameters]) -> int:
        """Run the last statement for more sets, and return how many rows that has changed.

        Judging it again for each would take several times as long as running it.
        """
        changed = 0

        def counting() -> Iterator[Parameters]:
            nonlocal changed
            for parameters in sets:
                self._counters.begin_statement()
                yield parameters
                changed += self._count_changes()

        self._bound_values()
        try:
            self.sqlite.executemany(text, counting())
        except BaseException:
            self._count_changes()
            raise
        finally:
            self._end_statement(failed=False)
        return changed

    def _fetch(self, rows: list[Any], room: int, *, in_parts: bool) -> int:
        size, self._has_more = 0, False
        self._bound_values()
        for row in self._cursor:
            row_size = _size_of(row)
            size += row_size
            if (row_size if in_parts else size) > room:
                self._drop_rows()
                if self._can_undo:
                    self.own("ROLLBACK TO before_result")
                raise result_too_large(room)
            rows.append(row)
            if in_parts and size > PART_BYTES:
                self._has_more = True
                break
        return size

    def _bound_values(self) -> None:
        """Keep a user's statement from filling the node's memory with a value, until its end."""
        most = brief.VALUE_BYTES_MAX if self.interruption.is_on_loop else memory.COMPUTED_BYTES_MAX
        self.sqlite.limit(apsw.SQLITE_LIMIT_LENGTH, most)

    def _drop_rows(self) -> None:
        self._has_more = False
        with suppress(apsw.Error):
            self._cursor.close(True)  # noqa: FBT003  apsw's name for it is "force"
        self._cursor = self._new_cursor()

    def _new_cursor(self) -> apsw.Cursor:
        cursor = self.sqlite.cursor()
        cursor.exec_trace = self._before
        return cursor

    def _describe_again(self) -> None:
        """Correct the columns of a statement that SQLite has prepared anew, for a new schema."""

        def describe(cursor: apsw.Cursor, *_: object) -> bool:
            self._columns = cursor.get_description()
            return False

        cursor = self.sqlite.cursor()
        cursor.exec_trace = describe
        with self.trusted(), suppress(apsw.Error):
            cursor.execute(self._running, apsw._null_bindings, can_cache=False)  # type: ignore[attr-defined]  # noqa: SLF001  as apsw.ext.query_info does

    def _count_changes(self) -> int:
        """Return how many rows the last statement has changed."""
        if self._is_readonly or not self._running:
            return 0
        return self._counters.end_statement(self._running)

    def _aftermath(self, error: Refusal | None) -> ConnectionState:
        sqlite = self.sqlite
        if not self.private:
            return ConnectionState(
                self._counters.changes, sqlite.in_transaction, error, self._has_more
            )
        has_read = (
            self.has_savepoints and self.recorder.capture is None and sqlite.txn_state("main")
        )
        has_written = self.temporary.is_writing
        self.temporary.were_written |= has_written
        has_written &= error is None or error.detail != NEEDS_WRITER
        position, temporary = self._position() if has_read else None, self.private * has_written
        return ConnectionState(
            self._counters.changes,
            sqlite.in_transaction,
            error,
            self._has_more,
            position,
            temporary,
        )

    def _check_temporary(self) -> None:
        """Refuse temporary objects where other clients would see them."""
        if self.private:
            self.temporary.were_written = True
            if not self.sqlite.filename:
                raise NeedsWriterError  # so that the database is created
        elif not self.has_savepoints and self.temporary.exist():
            raise InvalidRequest(
                "a temporary table or view needs a connection or a transaction: use "
                "quorate.sql.connect(), or begin a transaction first"
            )

    def _with_temporary(self, last: Rows) -> Rows:
        """Return the last result before a commit, with the temporary objects if they changed."""
        if last.aftermath is None or not last.aftermath.changed_temporary:
            return last
        self.own("SAVEPOINT flush; RELEASE flush")  # full-text indexes hold rows in memory
        aftermath = msgspec.structs.replace(last.aftermath, temporary=self._copy_temporary())
        return msgspec.structs.replace(last, aftermath=aftermath)

    def _copy_temporary(self, *_: Value) -> bytes | None:
        """Return the temporary objects as a file: see `client.channel.COPY`."""
        return self.temporary.copy() if self.private else b""

    def _end_capture(self) -> None:
        if self._has_more:
            self._drop_rows()
        self.recorder.end()

    def roll_back(self) -> None:
        """Roll back the open transaction, if there is one."""
        self.has_savepoints = False
        self._end_capture()
        if self.sqlite.in_transaction:
            self.own("ROLLBACK")

    def end_deferral(self) -> None:
        """Take back `PRAGMA defer_foreign_keys`, before the transaction goes on for others."""
        if self._rules.saw_deferral:
            self._rules.saw_deferral = False
            self.sqlite.execute(f"PRAGMA defer_foreign_keys = 0{OWN}", can_cache=False)

    def close(self) -> None:
        """Close the connection. An open transaction is rolled back."""
        self._end_capture()
        self.sqlite.close()
        self._release_memory()

    def _explained(self, error: Exception) -> Exception:
        """Return the error to raise for one of a statement."""
        if not isinstance(error, FAILURES):
            return error
        return explained(error, denial=self._rules.refusal, is_slow=self.interruption.is_slow)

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
        """Return a value that changes with each write that the open transaction sees."""
        # Before the first entry it is the same as in a database that does not exist.
        for (state,) in self.own(POSITION):
            assert isinstance(state, bytes)
            version, index, *rest = msgspec.msgpack.decode(state)
            if version > 1:  # see `State.written`
                return str(rest[4]) if rest[4][0] else 0
            if index:
                return state
        return 0

    def _before(self, cursor: apsw.Cursor, text: str, _: Any) -> bool:
        """Decide about a prepared statement. SQLite runs it if this returns True."""
        self._end_statement(failed=False)
        self._running = text
        is_new = self._rules.saw_statement
        verdict = self._rules.judge(text, is_readonly=cursor.is_readonly)
        for table in filter(self._has_unequal_rowids, verdict.rowids_read):
            raise InvalidRequest(
                f"{table} has its own primary key, so its rowids differ between the nodes: "
                "upgrade all nodes, or use the primary key"
            )
        self._columns, self._is_readonly = cursor.get_description(), cursor.is_readonly
        if self._script is not None:
            self._script.begin_statement(self._columns)
        is_savepoint = verdict.kind in (Kind.SAVEPOINT, Kind.RELEASE, Kind.ROLLBACK_TO)
        if self.recorder.capture is None:
            is_control = is_savepoint or verdict.kind in (Kind.COMMIT, Kind.ROLLBACK)
            if verdict.kind is not Kind.QUERY and not (is_control and self.has_savepoints):
                self._running = ""
                raise NeedsWriterError
            self._allow_undo()
            self._rules.guards_schema = True
            self._bound_values()
            return True
        if verdict.kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK) or (
            is_savepoint and not self.has_savepoints
        ):
            raise InvalidRequest(
                "these statements are already in a transaction: leave out BEGIN, COMMIT, ROLLBACK"
            )
        self.recorder.before_statement(verdict, text, is_new=is_new)
        is_plain = verdict.kind is Kind.CHANGE and not self._columns
        self._only_changes_rows = is_plain and isinstance(self.recorder.capture, StateCapture)
        self._allow_undo()
        self._bound_values()
        return True

    def _allow_undo(self) -> None:
        """Set a savepoint before RETURNING, which makes all its changes before its first row."""
        if self.has_savepoints and self._columns and not self._is_readonly:
            self.own("SAVEPOINT before_result")
            self._can_undo = True

    def _free_pages(self) -> None:
        """Do what VACUUM is for, without rewriting the file."""
        if self.recorder.capture is None:
            raise NeedsWriterError
        if self.settings.current.get("query_only"):
            raise StatementFailed("attempt to write a readonly database", apsw.SQLITE_READONLY)
        with self.trusted():
            self.recorder.capture.free_pages()

    def _end_statement(self, *, failed: bool) -> None:
        # The node itself has to handle all that a loaded file has.
        self.sqlite.limit(apsw.SQLITE_LIMIT_LENGTH, _SQLITE_BYTES_MAX)
        if self._can_undo:
            self._can_undo = False
            if self.sqlite.in_transaction:
                # A full-text index writes now, which SQLite would count as the last statement.
                changes = self.sqlite.changes()
                self.own("RELEASE before_result")
                self._counters.pin(changes)
        self.recorder.after_statement(failed=failed)

    def _has_unequal_rowids(self, table: str) -> bool:
        """Return whether a table has hidden rowids, and these may differ between the copies."""
        self._has_equal_rowids = self._has_equal_rowids or bool(self.own(rowids.FIND))
        if self._has_equal_rowids or self.sqlite.filename == "":
            return False
        self.own(RELOAD_SCHEMA)
        return bool(self.own("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", table))


@lru_cache(maxsize=1_024)
def _is_usual(text: str) -> bool:
    return not is_vacuum(text) and not UNUSUAL.search(text)


@lru_cache(maxsize=1_024)
def _is_short_and_cached(text: str) -> bool:
    return not NOT_CACHED.search(text)


def is_cached(text: str) -> bool:
    """Return False for the texts that `NOT_CACHED` finds."""
    return _is_short_and_cached(text) if len(text) < TEXT_KEPT else not NOT_CACHED.search(text)


def _size_of(row: Sequence[Value]) -> int:
    return sum(
        VALUE_BYTES + len(value) if isinstance(value, str | bytes) else VALUE_BYTES for value in row
    )
