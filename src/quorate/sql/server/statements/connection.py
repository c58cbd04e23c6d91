"""Runs users' statements on the SQLite file of a database."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any, Final, TypeVar

import apsw
import msgspec

from quorate.errors import InvalidRequest, LimitExceeded, QuorateError, StatementFailed
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.sql.client.syntax import CHANGES, is_vacuum, verb_of
from quorate.sql.entry import Value
from quorate.sql.names import quoted
from quorate.sql.requests import (
    CORRUPT,
    NEEDS_WRITER,
    NEXT_PART,
    ConnectionState,
    Parameters,
    Rows,
    Statement,
    encode_results,
)
from quorate.sql.server.capture.capture import Capture, StateCapture
from quorate.sql.server.capture.key_triggers import KeyTriggers
from quorate.sql.server.capture.tables import OWN, RELOAD_SCHEMA, Layouts
from quorate.sql.server.copies.checksums import connect
from quorate.sql.server.copies.page_budget import PAGES
from quorate.sql.server.legacy import rowids
from quorate.sql.server.legacy.changeset_capture import ChangesetCapture
from quorate.sql.server.statements import brief
from quorate.sql.server.statements.allowed_functions import ALLOWED
from quorate.sql.server.statements.functions import add_functions
from quorate.sql.server.statements.rules import KEY_TRIGGER, OUTDATED, STATE_TABLE, Kind, Rules
from quorate.sql.server.statements.scripts import ScriptResult
from quorate.sql.server.statements.turns import TURNS
from quorate.sql.server.statements.visible_schema import MENTION, VisibleSchema, restored
from quorate.sql.settings import DEFAULTS, NO_TRIGGERS, PRIVATE_MARK

Result = TypeVar("Result")
RESULT_BYTES_MAX: Final = 16 * 1024 * 1024
"""The most that the results of one request may have."""
COMPUTED_BYTES_MAX: Final = 128 * 1024 * 1024
"""The most that a value or a row may have while a user's statement runs."""
_SQLITE_BYTES_MAX: Final = 2**31 - 1
PART_BYTES: Final = 4 * 1024 * 1024
"""In a connection's transaction, a result comes in parts of this size."""
LOG_BYTES_KEPT: Final = 64 * 1024 * 1024
"""SQLite's own log is cut to this size when it begins anew."""
VALUE_BYTES: Final = 16
"""What a value takes at least."""

TEMPORARY_BYTES_COPIED: Final = 1024 * 1024
"""A client keeps a copy of its temporary objects up to this size."""

NOT_CACHED: Final = re.compile(
    r"\b(pragma|create|drop|alter|analyze|reindex)\b|pragma_|;\s*\S", re.IGNORECASE
)
"""Texts that are prepared anew for each run. What these statements do depends on the schema, and
SQLite prepares a cached one again only after the rules have judged it. Run them in a transaction,
so that the schema stays the same."""
UNUSUAL: Final = re.compile(f"{NOT_CACHED.pattern}|{MENTION.pattern}", re.IGNORECASE)
SEVERAL: Final = re.compile(r";\s*\S")
"""Finds texts that may have several statements."""
TEXT_KEPT: Final = 2_000
"""What is known about a shorter text is kept."""
LIKE_SETTING: Final = "case_sensitive_like"
NUMBERED: Final = "numbered_for_a_moment"
"""A name that no table of a loaded file has."""
POSITION: Final = f"SELECT value FROM main.{STATE_TABLE} WHERE key = 0"  # noqa: S608  a constant
TEMPORARY: Final = (
    "SELECT type, name FROM temp.sqlite_schema WHERE type IN ('table', 'view', 'trigger') "  # noqa: S608  a constant
    f"AND name NOT LIKE 'sqlite!_%' ESCAPE '!' AND name NOT GLOB '{KEY_TRIGGER}*'"
)

END_STEPS: Final = 100_000
"""After so many steps of SQLite's machine, a statement notices that its connection ends."""


EMPTY: Final = ":memory:"
"""In the place of a path: an empty database, for reading."""


class NeedsTurnError(Exception):
    """The statement writes, and this connection may only read at the moment."""


class TooSlowError(Exception):
    """The statement took more steps than it may."""


class Stop:
    """Stops the statements of a request, within some milliseconds. Any thread may set it."""

    is_set = False


NEVER: Final = Stop()
FAILURES: Final = (apsw.Error, TypeError, UnicodeError, OverflowError, KeyError)
"""What running a statement raises."""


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

    To write, set `capture` first: it records what the transaction changes.
    """

    _script: ScriptResult | None = None
    """Set while a text with several statements runs."""
    _serves_user = False
    """Whether `run_all` is at work."""

    def __init__(self, path: str, *, foreign_keys: bool) -> None:
        self.sqlite = connect(path)
        if path == EMPTY:
            create_own_tables(self.sqlite)
        self.sqlite.pragma("foreign_keys", foreign_keys)
        # The replica syncs and makes checkpoints; commits need not wait for that.
        self.sqlite.pragma("synchronous", "normal")
        self.sqlite.pragma("wal_autocheckpoint", 0)
        self.sqlite.pragma("journal_size_limit", LOG_BYTES_KEPT)
        self.capture: Capture | None = None
        self._takes_turns = False
        self.has_savepoints = False
        """Whether the open transaction is one client's, over several requests."""
        self.private = 0
        """Its number, if it belongs to one client."""
        self.has_written_temporary = False
        self.has_other_like = False
        """Whether `PRAGMA case_sensitive_like` has run here. Nothing brings SQLite's own LIKE back,
        and a schema can't use the other one."""
        self._ran_uncaptured = False
        self._counted = (-1, 0)
        """The total after the last RETURNING in a transaction, and the rows that it has changed."""
        add_functions(self.sqlite)
        self._add_own_functions()
        self._visible = VisibleSchema(self.sqlite, self.own)
        self._allowed_version = 0
        self._rules = Rules(self.sqlite)
        self._cursor = self._new_cursor()
        self._has_more = False
        """Whether the cursor has rows for `NEXT_PART`."""
        self._can_undo = False
        """Whether the running statement has a savepoint, in case its result is too large."""
        self._changes = self._total_offset = self._total_before = 0
        """What makes `changes()` and `total_changes()` those of the client."""
        self._stop = NEVER
        self._columns: tuple[Any, ...] = ()
        self._settings: dict[str, int] = {} if foreign_keys else {"foreign_keys": 0}
        self._running = ""
        """The statement that was judged last."""
        self._follows_ends = self._is_readonly = self._only_changes_rows = False
        self._is_slow = False
        self._is_ended = False
        self.steps = 0
        """About how many steps of SQLite's machine its statements without a `limit` have taken."""
        self.limit(0)
        self._layouts = Layouts(self.sqlite)
        self._key_triggers: KeyTriggers | None = None
        self._has_equal_rowids = False
        self._brief = brief.BriefTexts(self.sqlite)
        self.is_on_loop = False
        """Whether `briefly` is at work."""
        self.effort = self._steps_left = 0
        """How much of its limits the last `briefly` has used; `STATEMENTS_MAX` is all."""

    def are_brief(self, statements: Sequence[Statement]) -> bool:
        """Return whether statements are worth a try on the event loop."""
        if self.has_other_like or not self._brief.allow(statements):
            return False
        return not any(each.settings.get(LIKE_SETTING) for each in statements)

    def briefly(self, function: Callable[..., Result], *arguments: object) -> Result:
        """Call a function that uses this connection, within the limits for the event loop.

        Raises NotBriefError if it exceeds one, and after any failure: only a thread reports those.
        """
        self.is_on_loop, self._rules.prepares = True, False
        self._steps_left, PAGES.left, PAGES.is_exceeded = brief.STEPS_MAX, brief.PAGES_MAX, False
        self.sqlite.set_progress_handler(self._takes_too_long, brief.STEPS_APART)
        try:
            result = function(*arguments)
        except Exception as error:
            raise brief.NotBriefError from error
        finally:
            left = min(self._steps_left / brief.STEPS_MAX, (PAGES.left or 0) / brief.PAGES_MAX)
            self.effort = int((1 - left) * brief.STATEMENTS_MAX)
            self.is_on_loop, self._rules.prepares, PAGES.left = False, True, None
            self.limit(0)
        if self._steps_left <= 0 or PAGES.is_exceeded:  # the function has handled the error
            raise brief.NotBriefError
        return result

    def _takes_too_long(self) -> bool:
        self._steps_left -= brief.STEPS_APART
        return not self._steps_left  # only once, so that the rollback can run

    def read_all(self, statements: Sequence[Statement], stop: Stop) -> bytes:
        """Do as `run_all`, but take turns with other slow queries. The writer must not wait so."""
        self._takes_turns = True
        try:
            return self.run_all(statements, stop)
        finally:
            self._takes_turns = False
            TURNS.leave(self)

    def run_all(self, statements: Sequence[Statement], stop: Stop = NEVER) -> bytes:
        """Run statements up to the first that fails, and return their encoded results.

        Raises as `run`. Their results may have `RESULT_BYTES_MAX` together.
        """
        room = brief.RESULT_BYTES_MAX if self.is_on_loop else RESULT_BYTES_MAX
        results: list[Rows] = []
        self._stop, self._serves_user = stop, True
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
            self._stop, self._serves_user = NEVER, False
        if self.private and results and not self.has_savepoints:
            results[-1] = self._with_temporary(results[-1])
        return encode_results(results)

    def run(
        self, statement: Statement, room: int = RESULT_BYTES_MAX, *, follows: bool = False
    ) -> tuple[Rows, int]:
        """Run a statement, and return its result with the size of that in bytes.

        If it `follows`, it goes on with the counters of the last one. Raises apsw.Error,
        InvalidRequest, LimitExceeded if the result has over `room` bytes, and NeedsTurnError if the
        statement writes and there is no capture. A result with an `ConnectionState` may have these.
        """
        sqlite, before = self.sqlite, self.sqlite.total_changes()
        if not follows:
            self._take_counters(statement)
        self._adopt(statement.settings)
        last_row = sqlite.last_insert_rowid()
        self._ran_uncaptured |= self.capture is None
        rows: list[tuple[Value, ...]] = []
        size = changed = 0
        refusal = None
        try:
            if NO_TRIGGERS in statement.settings:
                sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
            size, changed = self._run(statement, rows, room)
        except (*FAILURES, QuorateError, NeedsTurnError) as error:
            if self.is_on_loop:
                self._brief.gave_up(statement.text)
                raise brief.NotBriefError from error
            explained = self._explained(error) if isinstance(error, FAILURES) else error
            is_outcome = self.has_savepoints or (
                _leaves_what_stays(error) and sqlite.in_transaction
            )
            is_outcome &= not is_of_the_file(error) and not isinstance(error, apsw.InterruptError)
            if statement.counters is None or not is_outcome:
                raise explained from None
            refusal, rows = refusal_of_sql(explained), []
        finally:
            if NO_TRIGGERS in statement.settings:
                sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 1)
            if "query_only" in statement.settings:  # it would stop the node's own writes
                self._adopt({**statement.settings, "query_only": 0})
        aftermath = None if statement.counters is None else self._aftermath(refusal)
        in_all, new_row = sqlite.total_changes() - before, sqlite.last_insert_rowid()
        if self.is_on_loop and brief.may_have_drawn_rowid(statement, last_row, new_row):
            self._brief.gave_up(statement.text)
            raise brief.NotBriefError
        return Rows(self._columns, rows, changed, new_row, in_all, aftermath), size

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
        if not self.is_on_loop and self._brief.is_due(text):
            with self.trusted():
                self._brief.judge(text)
        # A private connection's temporary objects change what a text means.
        can_cache, before = not self.has_written_temporary, self._rules.preparations
        try:
            done = self._execute(statement, text, rows, room, can_cache=can_cache)
        finally:
            is_kept = self._rules.preparations == before
            if not is_kept and not self.is_on_loop:
                self._brief.prepared(text)
        if is_kept and is_usual and not (self.is_on_loop or self.private):
            self._brief.reused(text)
        return done

    def _run_unusual(self, statement: Statement, rows: list[Any], room: int) -> tuple[int, int]:
        """Do the same for a statement that is about the schema, or for several."""
        text, lists = statement.text, MENTION.search(statement.text) is not None
        # Looking would fix the state that a private transaction sees. The rules guard that one.
        if self.capture is not None or not self.private:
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
        if lists:
            rows[:] = self._visible.without_own(text, rows)
            self._columns = tuple((restored(name), kind) for name, kind in self._columns)
        if self.sqlite.txn_state("temp") == apsw.SQLITE_TXN_WRITE:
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
        sqlite, size, changed = self.sqlite, 0, 0
        in_parts = self.has_savepoints and statement.counters is not None and not self.is_on_loop
        sets = iter(statement.parameters)
        for parameters in sets:
            self._rules.forget()
            self._running, self._total_before = "", sqlite.total_changes()
            self._only_changes_rows = False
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
        changed, total_changes = 0, self.sqlite.total_changes

        def counting() -> Iterator[Parameters]:
            nonlocal changed
            for parameters in sets:
                self._total_before = total_changes()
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
                raise _too_large(room)
            rows.append(row)
            if in_parts and size > PART_BYTES:
                self._has_more = True
                break
        return size

    def _bound_values(self) -> None:
        """Keep a user's statement from filling the node's memory with a value, until its end."""
        most = brief.VALUE_BYTES_MAX if self.is_on_loop else COMPUTED_BYTES_MAX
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

    # What a client's connection has for itself.

    def _add_own_functions(self) -> None:
        def changes() -> int:
            # Within a trigger, an earlier statement of it may have changed rows.
            is_same = self.sqlite.total_changes() == self._total_before
            return self._changes if is_same else self.sqlite.changes()

        functions: tuple[tuple[str, Any, int], ...] = (
            ("changes", changes, apsw.SQLITE_INNOCUOUS),
            ("total_changes", self._total_changes, apsw.SQLITE_INNOCUOUS),
            ("quorate_position", self._position, 0),
            ("quorate_temporary", self._temporary, apsw.SQLITE_DIRECTONLY),
        )
        for name, function, flags in functions:
            self.sqlite.create_scalar_function(name, function, 0, flags=flags)

    def _total_changes(self) -> int:
        return self.sqlite.total_changes() + self._total_offset

    def _take_counters(self, statement: Statement) -> None:
        self.sqlite.set_last_insert_rowid(statement.last_row)
        self._changes, total = statement.counters or (0, 0)
        self._total_offset = total - self.sqlite.total_changes()

    def _count_changes(self) -> int:
        """Return how many rows the last statement has changed."""
        if self._is_readonly or not self._running:
            return 0
        if self.sqlite.total_changes() != self._total_before:
            total, changes = self._counted
            is_counted = total == self.sqlite.total_changes()
            self._changes = changes if is_counted else self.sqlite.changes()
            return self._changes
        if verb_of(self._running) in CHANGES:
            self._changes = 0
        return 0

    def _aftermath(self, error: Refusal | None) -> ConnectionState:
        sqlite = self.sqlite
        if not self.private:
            return ConnectionState(self._changes, sqlite.in_transaction, error, self._has_more)
        has_read = self.has_savepoints and self.capture is None and sqlite.txn_state("main")
        has_written = sqlite.txn_state("temp") == apsw.SQLITE_TXN_WRITE
        self.has_written_temporary |= has_written
        has_written &= error is None or error.detail != NEEDS_WRITER
        position, temporary = self._position() if has_read else None, self.private * has_written
        return ConnectionState(
            self._changes, sqlite.in_transaction, error, self._has_more, position, temporary
        )

    def _check_temporary(self) -> None:
        """Refuse temporary objects where other clients would see them."""
        if self.private:
            self.has_written_temporary = True
            if not self.sqlite.filename:
                raise NeedsTurnError  # so that the database is created
        elif not self.has_savepoints and self.own(TEMPORARY):
            raise InvalidRequest(
                "a temporary table or view needs a connection or a transaction: use "
                "quorate.sql.connect(), or begin a transaction first"
            )

    def _with_temporary(self, last: Rows) -> Rows:
        """Return the last result before a commit, with the temporary objects if they changed."""
        if last.aftermath is None or not last.aftermath.changed_temporary:
            return last
        self.own("SAVEPOINT flush; RELEASE flush")  # full-text indexes hold rows in memory
        aftermath = msgspec.structs.replace(last.aftermath, temporary=self._temporary())
        return msgspec.structs.replace(last, aftermath=aftermath)

    def _temporary(self) -> bytes | None:
        """Return the temporary objects as a file: see `client.channel.COPY`."""
        if not self.private or not self.own(TEMPORARY):
            return b""
        ((pages,),), ((size,),) = map(self.own, ("PRAGMA temp.page_count", "PRAGMA temp.page_size"))
        with self.trusted():
            return self.sqlite.serialize("temp") if pages * size <= TEMPORARY_BYTES_COPIED else None

    def begin_capture(self, committed: Layouts | None) -> Capture:
        """Record what the open transaction changes.

        `committed` reads the state before it. Without that, the effects are changesets.
        """
        if self._ran_uncaptured:
            # Prepared without a hook, a DELETE empties its table and reports no row. Setting an
            # authorizer makes SQLite prepare all statements again.
            self.sqlite.authorizer, self._ran_uncaptured = self.sqlite.authorizer, False
        with self.trusted():
            if committed is None:
                self.capture = ChangesetCapture(self.sqlite, lambda: self._settings)
            else:
                # A private connection's client would get the triggers with its temporary objects.
                if self._key_triggers is None and not self.private:
                    self._key_triggers = KeyTriggers(self.sqlite)
                triggers = None if self.private else self._key_triggers
                self.capture = StateCapture(self._layouts, committed, triggers)
        return self.capture

    def suits(self, statements: Sequence[Statement]) -> bool:
        """Return False if these statements need a new connection, because of an earlier client."""
        return not self.has_other_like or all(e.settings.get(LIKE_SETTING) for e in statements)

    def end_capture(self) -> None:
        """Stop recording, if it does."""
        if self._has_more:
            self._drop_rows()
        if self.capture is not None:
            self.capture.close()
            self.capture = None

    @contextmanager
    def trusted(self) -> Iterator[None]:
        """Let statements run on `sqlite` that no user wrote."""
        trusted, self._rules.trusts = self._rules.trusts, True
        try:
            yield
        finally:
            self._rules.trusts = trusted

    def roll_back(self) -> None:
        """Take the open transaction back, if there is one."""
        self.has_savepoints = False
        self.end_capture()
        if self.sqlite.in_transaction:
            self.own("ROLLBACK")

    def end_deferral(self) -> None:
        """Take back `PRAGMA defer_foreign_keys`, before the transaction goes on for others."""
        if self._rules.saw_deferral:
            self._rules.saw_deferral = False
            self.sqlite.execute(f"PRAGMA defer_foreign_keys = 0{OWN}", can_cache=False)

    def drop_temporary(self) -> None:
        """Drop what the user has created for the open transaction only."""
        temporary = self.own(TEMPORARY)
        if not temporary:
            return
        # With foreign keys, DROP deletes the rows first, which can fail or fire triggers.
        enforced = self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1)
        self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
        try:
            for kind, name in temporary:
                self.own(f"DROP {kind} IF EXISTS temp.{quoted(str(name))}")
        finally:
            self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, enforced)

    def limit(self, steps: int) -> None:
        """Let `run` raise TooSlowError after so many steps of SQLite's machine (0: never)."""
        self._is_slow = False
        if steps:
            self.sqlite.set_progress_handler(self._give_up, steps)
        else:
            self.sqlite.set_progress_handler(self._is_unwanted, END_STEPS)

    def interrupt(self) -> None:
        """Make the user's statement that runs now fail. Any thread may call this.

        The node's own statements go on: a failure of one of them would mean a damaged file.
        """
        with suppress(apsw.ConnectionClosedError):
            if self._serves_user and not self._rules.trusts:
                self.sqlite.interrupt()

    def end(self) -> None:
        """Make the statement that runs now fail, and all long ones that follow.

        Any thread may call this. An interrupt alone is lost if the next statement begins after it.
        """
        self._is_ended = True
        with suppress(apsw.ConnectionClosedError):
            self.sqlite.interrupt()

    def close(self) -> None:
        """Close the connection. An open transaction is rolled back."""
        self.end_capture()
        self.sqlite.close()

    def _explained(self, error: Exception) -> Exception:
        """Return the error to raise for one of a statement."""
        if isinstance(error, apsw.AuthError):
            refusal = self._rules.refusal or str(error)
            return NeedsTurnError() if refusal == OUTDATED else InvalidRequest(refusal)
        if isinstance(error, apsw.InterruptError):
            return TooSlowError() if self._is_slow else stopped()
        if isinstance(error, apsw.TooBigError):
            return LimitExceeded(
                f"string or blob too big: the statement needs a value or a row of over "
                f"{COMPUTED_BYTES_MAX} bytes: compute it in parts"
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
        if unknown := settings.keys() - DEFAULTS.keys() - {PRIVATE_MARK, NO_TRIGGERS}:
            raise InvalidRequest(f"connections have no setting {min(unknown)!r:.60}")
        for name, default in DEFAULTS.items():
            value = settings.get(name, default)
            if value == self._settings.get(name, default):
                continue
            if name == "foreign_keys":
                # Its PRAGMA does nothing in a transaction.
                self.sqlite.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, value)
            else:
                if name == LIKE_SETTING:
                    self.own(RELOAD_SCHEMA)
                    self.has_other_like = True
                with self.trusted():  # a kept statement would not be carried out again
                    self.sqlite.execute(f"PRAGMA {name} = {int(value)}", can_cache=False).fetchall()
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

    def _is_unwanted(self) -> bool:
        self.steps += END_STEPS
        if self._takes_turns:
            TURNS.take(self, self._is_stopped)
        return self._is_stopped()

    def _is_stopped(self) -> bool:
        return self._is_ended or self._stop.is_set

    def _give_up(self) -> bool:
        self._is_slow = True
        return True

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
        if self.capture is None:
            is_control = is_savepoint or verdict.kind in (Kind.COMMIT, Kind.ROLLBACK)
            if verdict.kind is not Kind.QUERY and not (is_control and self.has_savepoints):
                self._running = ""
                raise NeedsTurnError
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
        self._rules.trusts = True
        try:
            self.capture.before(verdict, text, is_new=is_new)
        finally:
            self._rules.trusts = False
        is_plain = verdict.kind is Kind.CHANGE and not self._columns
        self._only_changes_rows = is_plain and isinstance(self.capture, StateCapture)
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
        if self.capture is None:
            raise NeedsTurnError
        if self._settings.get("query_only"):
            raise StatementFailed("attempt to write a readonly database", apsw.SQLITE_READONLY)
        with self.trusted():
            self.capture.free_pages()

    def _end_statement(self, *, failed: bool) -> None:
        # The node itself has to handle all that a loaded file has.
        self.sqlite.limit(apsw.SQLITE_LIMIT_LENGTH, _SQLITE_BYTES_MAX)
        if self._can_undo:
            self._can_undo = False
            if self.sqlite.in_transaction:
                # A full-text index writes now, which SQLite would count as the last statement.
                changes = self.sqlite.changes()
                self.own("RELEASE before_result")
                self._counted = self.sqlite.total_changes(), changes
        if self.capture is not None:
            self._rules.trusts = True
            try:
                self.capture.after(failed=failed)
            finally:
                self._rules.trusts = False

    def _has_unequal_rowids(self, table: str) -> bool:
        """Return whether a table has hidden rowids, and these may differ between the copies."""
        self._has_equal_rowids = self._has_equal_rowids or bool(self.own(rowids.FIND))
        if self._has_equal_rowids or self.sqlite.filename == "":
            return False
        self.own(RELOAD_SCHEMA)
        return bool(self.own("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", table))

    def own(self, text: str, *parameters: Value) -> list[tuple[Value, ...]]:
        """Run a statement that no user wrote, and return its rows."""
        trusted, self._rules.trusts = self._rules.trusts, True
        try:
            return self.sqlite.execute(text + OWN, parameters).fetchall()
        finally:
            self._rules.trusts = trusted


def refusal_of_sql(error: BaseException) -> Refusal:
    """Return the refusal for a statement that failed. `detail` is SQLite's extended code."""
    if isinstance(error, QuorateError):
        return refusal_of(error)
    if isinstance(error, NeedsTurnError):
        return Refusal(RefusalCode.STATEMENT_FAILED, "the statement writes", NEEDS_WRITER)
    code = getattr(error, "extendedresult", 0) or apsw.SQLITE_ERROR
    return Refusal(RefusalCode.STATEMENT_FAILED, str(error), code)


def is_of_the_file(error: BaseException) -> bool:
    """Return whether an error is about this node's file, and not the outcome of a statement."""
    if isinstance(error, apsw.CorruptError):
        return getattr(error, "extendedresult", CORRUPT) == CORRUPT
    return isinstance(error, apsw.FullError | apsw.IOError)


def _leaves_what_stays(error: Exception) -> bool:
    """Return whether a failure leaves in a transaction just what SQLite would commit without one.

    After most errors SQLite does not undo the statement alone, as it counts on a rollback.
    """
    if isinstance(error, apsw.ConstraintError):
        return getattr(error, "extendedresult", 0) != apsw.SQLITE_CONSTRAINT_DATATYPE
    return isinstance(error, UnicodeError)  # of a result, after all changes


@lru_cache(maxsize=1_024)
def _is_usual(text: str) -> bool:
    return not is_vacuum(text) and UNUSUAL.search(text) is None


def stopped() -> StatementFailed:
    """Return the error of a statement that nobody waits for any more."""
    return StatementFailed(
        "interrupted: the statement was stopped, because it took longer than the client's "
        "timeout: make it faster, or raise the timeout",
        apsw.SQLITE_INTERRUPT,
    )


def _too_large(room: int) -> LimitExceeded:
    return LimitExceeded(
        f"the result has over {room} bytes: read it in parts, with LIMIT or a condition"
    )


def _size_of(row: Sequence[Value]) -> int:
    return sum(
        VALUE_BYTES + len(value) if isinstance(value, str | bytes) else VALUE_BYTES for value in row
    )
