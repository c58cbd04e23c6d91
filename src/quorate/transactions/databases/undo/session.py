"""Runs the statements of one connection so that their changes are known, or refuses them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Final, TypeAlias

from quorate.errors import InvalidRequest, TransactionConflict
from quorate.transactions.current import check_may_write
from quorate.transactions.databases.roles import as_role
from quorate.transactions.databases.undo import (
    given_keys,
    inserts,
    pinning,
    records,
    returning,
    trials,
    triggers,
)
from quorate.transactions.databases.undo.catalogs import current_table, mysql, references
from quorate.transactions.databases.undo.changes import Changes, name_of, net
from quorate.transactions.databases.undo.executions import Execution, Outcome
from quorate.transactions.databases.undo.functions import Functions
from quorate.transactions.databases.undo.queries import NO_LIMIT, Queries, sqlstate
from quorate.transactions.databases.undo.statements import Kind, Statement, analyse
from quorate.transactions.databases.undo.tables import Reference, Table, refuse
from quorate.transactions.savepoints import Savepoints

Begin: TypeAlias = Callable[[Any, int, Sequence[str]], Callable[[], None]]
"""Begins to claim the rows of a local commit, and returns what waits for the end of that."""
CHANGING: Final = frozenset({Kind.INSERT, Kind.UPDATE, Kind.DELETE, Kind.OTHER})
AGGREGATES: Final = frozenset({"COUNT", "SUM", "MIN", "MAX", "AVG", "GROUP_CONCAT"})
ABOUT_THE_LAST: Final = {
    "mysql": ({"ROW_COUNT"}, {"WARNINGS", "WARNING_COUNT"}),
    "sqlite": ({"CHANGES"}, set[str]()),
}
"""The functions, and the words of SHOW and of variables, that tell about the last change."""
LOCAL: Final = None
"""The name of the local transaction among its savepoints."""
LOCK_TIMEOUT: Final = 1205
ROLLED_BACK: Final = (1213, 1206, 1020)
"""InnoDB's errors for a deadlock, too many locks, and a row that is newer than the snapshot."""
UNCERTAIN: Final = ("08", "40003", "53", "57", "58", "XX")
"""PostgreSQL's errors of the connection or the server, which may follow a commit."""
BACKSLASHES: Final = {
    "postgresql": "SELECT current_setting('standard_conforming_strings') = 'off'",
    "mysql": "SELECT INSTR(@@sql_mode, 'NO_BACKSLASH_ESCAPES') = 0",
}
"""Whether a backslash in a string takes the next character with it."""


def _key_names(table: Table) -> set[str]:
    return {column.name.lower() for column in table.key_columns}


def _asks_about_the_last(statement: Statement) -> bool:
    functions, words = ABOUT_THE_LAST.get(statement.dialect, ((), ()))
    return not statement.words.isdisjoint([*functions, *words]) and any(
        (token.word in functions and statement.word(place + 1) == "(")
        or (token.word in words and statement.word(place - 1) in {"SHOW", ")", "@"})
        for place, token in enumerate(statement.tokens)
    )


class Session:
    """The local transactions of one connection."""

    def __init__(
        self, queries: Queries, transaction: str, claim: Begin, savepoints: Savepoints
    ) -> None:
        self._savepoints = savepoints
        self._is_unit = False
        """Whether the local transaction is an atomic block of Django, or has tried to write."""
        self.is_in_block: Callable[[], bool] = lambda: False
        """Says whether it is a `with` block of SQLAlchemy."""
        self.queries = queries
        self.number = 0
        """How many local transactions have changed something, or have tried to."""
        self.is_closed = False
        self.marking = ""
        """The query by which a local transaction lets others find its session, if it needs one."""
        self.doubt: BaseException | None = None
        """The error of a local commit that may have happened all the same."""
        self._transaction = transaction
        self._claim = claim
        self._has_set = False
        """Whether the program has changed a setting, which may be its role."""
        self._has_followed = False
        """Whether statements of our own have followed the program's last change."""
        self.reset()

    def reset(self) -> None:
        """Forget the local transaction, which has ended."""
        self.changes = Changes()
        self._functions = Functions(self.queries)
        self._tables: dict[tuple[str, ...], Table] = {}
        """The tables whose definitions this transaction has checked."""
        self._references: dict[Table, list[Reference]] = {}
        self._is_marked = False
        self._is_fresh = True
        """Whether nothing has run yet, so that a rollback loses nothing."""

    def begin_local(self, *, is_unit: bool = False) -> None:
        """Note that a local transaction is open, with which messages and keys are rolled back."""
        self._is_unit |= is_unit
        if not self._savepoints.open:
            self._savepoints.begin(LOCAL, lambda: self._is_unit or self.is_in_block())

    def _end_local(self, *, is_committed: bool) -> None:
        if not is_committed:
            self._savepoints.roll_back_to(LOCAL)
        self._savepoints.release(LOCAL)
        self._is_unit = False

    @property
    def has_work(self) -> bool:
        """Whether a local transaction is open."""
        return not self._is_fresh

    def analyse(self, text: str, *, percent: bool) -> Statement:
        """Return what a statement is. Raises InvalidRequest if it must not run."""
        self.check_open()
        queries = self.queries
        asks = "\\" in text and queries.dialect in BACKSLASHES
        backslashes = asks and bool(queries.run(BACKSLASHES[queries.dialect])[0][0])
        statement = analyse(text, queries.dialect, percent=percent, backslashes=backslashes)
        if self.changes.failure and statement.kind is not Kind.ROLLBACK:
            statement.refuse(f"roll back first, since {self.changes.failure}")
        if self._has_followed and _asks_about_the_last(statement):
            statement.refuse("the undo's own statements have run since: use the cursor's rowcount")
        return statement

    def check_open(self) -> None:
        """Raise InvalidRequest if the connection is back in its pool."""
        if self.is_closed:
            raise InvalidRequest(
                "this connection's transaction has ended: enlist it in another one"
            )

    def execute(
        self, statement: Statement, cursor: Any, parameters: Any, as_it_is: Callable[[], object]
    ) -> Outcome | None:
        """Run a statement. Return what its cursor has to show, or None if it shows that itself."""
        execution = Execution(self.queries, self.changes, statement, cursor, parameters)
        try:
            why = self._needs_triggers(statement)
            self.begin_local(is_unit=bool(why) or statement.kind in CHANGING)
            if why or statement.kind in {*CHANGING, Kind.LOCK, Kind.SAVEPOINT}:
                self._mark()
            if why or statement.kind in CHANGING:
                check_may_write(self._transaction)
                self._begin()
                self._change(execution, why)
                return execution.outcome
            if statement.kind is Kind.LOCK:
                return self._lock(execution, as_it_is)
            self._read(execution, as_it_is)
            self._has_followed &= self.queries.dialect == "sqlite"  # where queries don't count
        except BaseException as error:
            self._failed(error, has_changed=execution.has_changed)
            raise
        finally:
            self._is_fresh = False
        return None

    def execute_many(self, statement: Statement, cursor: Any, sets: Iterable[Any]) -> Outcome:
        """Run a statement once for each set of parameters."""
        # The drivers of MySQL make one INSERT of all sets, which fails as a whole.
        is_one = self.queries.dialect == "mysql" and statement.kind is Kind.INSERT
        first: int | None = None
        last, count, logged = Outcome(), 0, len(self.changes.log)
        try:
            with self.queries.atomically("quorate_many") if is_one else nullcontext():
                for each in sets:
                    plain = partial(cursor.execute, statement.text, each)
                    last = self.execute(statement, cursor, each, plain) or last
                    count, first = count + last.rowcount, first or last.lastrowid
        except Exception:
            if is_one:
                del self.changes.log[logged:]
            raise
        if is_one and first and first != last.lastrowid:  # one INSERT reports its first key
            self.queries.run(f"SELECT LAST_INSERT_ID({int(first)})")
            return Outcome(rowcount=count, lastrowid=first)
        return Outcome(rowcount=count, lastrowid=last.lastrowid)

    @contextmanager
    def streaming(self, statement: Statement) -> Iterator[None]:
        """Let the body run a statement by other means than `execute`, such as COPY."""
        why = self._needs_triggers(statement)
        self._is_fresh = False
        if not why and statement.kind is Kind.READ:
            yield
            return
        check_may_write(self._transaction)
        self.begin_local(is_unit=True)
        self._mark()
        self._begin()
        with triggers.recording(self.queries, self.changes, statement, why or "it is streamed"):
            yield

    def commit(self) -> None:
        """Claim the changed rows, write down how to undo the changes, and commit."""
        self.check_open()
        changes, number = self.changes, self.number
        self.reset()
        try:
            self._record(changes)
        except BaseException:
            self._end_local(is_committed=False)
            # At once: nobody should wait for the local locks while this one waits for others.
            with suppress(self.queries.error):
                self.queries.driver.rollback()
            raise
        try:
            self.queries.driver.commit()
        except BaseException as error:
            if self.number > number and not self._is_refusal(error):
                self.doubt = error
            raise
        self._end_local(is_committed=True)

    def _is_refusal(self, error: BaseException) -> bool:
        """Return whether the error of a COMMIT proves that it has not happened."""
        if not isinstance(error, self.queries.error):
            return False
        if self.queries.dialect == "postgresql":
            return bool(sqlstate(error)) and not sqlstate(error).startswith(UNCERTAIN)
        if self.queries.dialect == "mysql":
            return bool(error.args) and error.args[0] in ROLLED_BACK
        is_busy = getattr(error, "sqlite_errorname", "") == "SQLITE_BUSY"
        return is_busy or self.queries.breaks_constraint(error)

    def _mark(self) -> None:
        if self.marking and not self._is_marked:
            self.queries.run(self.marking)
            self._is_marked = True

    def rollback(self) -> None:
        """Roll back the local transaction."""
        if not self.is_closed:
            self.reset()
            self._end_local(is_committed=False)
            self.queries.driver.rollback()

    def _record(self, changes: Changes) -> None:
        if changes.failure:
            raise InvalidRequest(f"the local transaction was rolled back, since {changes.failure}")
        changed = net(changes.log)
        names = dict.fromkeys([*map(name_of, changes.log), *changes.locked])
        if not names:
            return
        record = records.encode(self.queries, changes) if changed else b""
        trials.check(self.queries, self._transaction, changes, changed)
        self.number += 1
        self._has_followed = True
        database = self.queries.catalog.database
        # The claim and the record take their time together.
        wait = self._claim(
            self.queries.driver, self.number, [f"{database}/{each}" for each in names]
        )
        try:
            if record:
                with self._as_own_role():
                    records.write(self.queries, self._transaction, self.number, record)
        finally:
            wait()

    def _as_own_role(self) -> AbstractContextManager[None]:
        queries = self.queries
        if queries.dialect != "postgresql" or not self._has_set:
            return nullcontext()
        return as_role(queries.catalog.defaults["role"], lambda text: queries.run(text)[0][0])

    def _begin(self) -> None:
        queries = self.queries
        if queries.dialect == "sqlite":
            if getattr(queries.sqlite, "text_factory", str) is not str:
                raise InvalidRequest("automatic undo needs a connection without a text_factory")
            queries.begin()
            return
        mode = getattr(queries.driver, "get_autocommit", None)
        if (mode() if mode else getattr(queries.driver, "autocommit", False)) is True:
            raise InvalidRequest("automatic undo needs a connection without autocommit")

    def _needs_triggers(self, statement: Statement) -> str:
        """Return why only triggers can tell what a statement changes, or an empty text."""
        if statement.callable_names and (
            writer := self._functions.writer(statement.callable_names)
        ):
            if self.queries.dialect == "postgresql":
                reached = self._functions.reach(statement.callable_names)
                if hidden := next(filter(self._functions.escapes, reached), ""):
                    statement.refuse(f"the changes of the function {hidden} can't be recorded")
            return f"the function {writer} may change rows"
        return statement.reason

    def _read(self, execution: Execution, as_it_is: Callable[[], object]) -> None:
        statement, changes = execution.statement, self.changes
        name = statement.table[0] if statement.table else ""
        name = name if self.queries.dialect == "postgresql" else name.lower()
        if statement.kind is Kind.SAVEPOINT:
            self._begin()  # in SQLite, the release of a first savepoint would commit
        as_it_is()
        if statement.kind is Kind.SAVEPOINT:
            changes.savepoint(name)
            self._savepoints.begin(name)
        elif statement.kind is Kind.RELEASE:
            changes.release(name)
            self._savepoints.release(name)
        elif statement.kind is Kind.ROLLBACK:
            changes.roll_back_to(name)
            self._savepoints.roll_back_to(name)
        if (
            statement.kind is Kind.ROLLBACK
            or "set_config" in statement.names
            or "SET" in statement.words
        ):
            self._has_set = True
            # Locks on tables may be gone, or names may mean other tables.
            self._tables.clear()
            self._references.clear()

    def _lock(self, execution: Execution, as_it_is: Callable[[], object]) -> Outcome | None:
        """Run a SELECT ... FOR UPDATE, and note its rows."""
        statement, queries = execution.statement, self.queries
        table, start = self._table(statement.table), statement.source[0] - 1
        own, rest = statement.own(queries.selection(table)), statement.part(start, statement.end)
        text, width = f"{statement.part(0, start)}, {own} {rest}", len(table.selection())
        outcome = None
        if queries.dialect == "mysql" and AGGREGATES & {
            each.word for each in statement.tokens[:start]
        }:
            if statement.find("LIMIT", "OFFSET", "FETCH", after=start) == statement.end:
                lock = statement.find("FOR", "LOCK", after=start)
                rest = (
                    f"{statement.part(start, lock)}{NO_LIMIT} {statement.part(lock, statement.end)}"
                )
            found = execution.read(f"SELECT {own} {rest}", execution.values((start, statement.end)))
            as_it_is()
        elif getattr(execution.cursor, "name", None):  # a cursor of the server keeps its rows
            with closing(queries.driver.cursor()) as execution.cursor:
                found = execution.read(text, execution.parameters, width)
            as_it_is()
        else:
            found = execution.change(text, execution.parameters, width)
            outcome = execution.outcome
        self.changes.check_size(len(found))
        self.changes.locked += [table.row(row).name for row in found]
        return outcome

    def _table(self, name: tuple[str, ...]) -> Table:
        if name not in self._tables:
            self._tables[name] = current_table(self.queries, name)
        return self._tables[name]

    def _change(self, execution: Execution, why: str) -> None:
        statement, queries = execution.statement, self.queries
        if not why and self._is_fresh and self._try_at_once(execution):
            return
        if not why:
            table = self._table(statement.table)
            why = self._beyond_the_table(statement, table) or self._run(execution, table)
        self._has_followed = bool(why) or queries.dialect == "mysql"
        if why:
            try:
                with triggers.recording(queries, self.changes, statement, why):
                    execution.change(statement.text, execution.parameters)
            except Exception:
                execution.has_changed = False  # it was rolled back
                raise

    def _try_at_once(self, execution: Execution) -> bool:
        """Run PostgreSQL's first statement by a remembered definition, which its rows confirm.

        Return False if they don't: it was rolled back then.
        """
        statement, queries = execution.statement, self.queries
        table = queries.catalog.tables.get(statement.table)
        if table is None or queries.dialect != "postgresql" or table.functions or table.cascades:
            return False
        if not queries.is_idle:  # an event of the pool may have run SET
            return False
        try:
            is_current = returning.run(execution, table)
        except InvalidRequest:
            is_current = False  # the refusal may be by the old definition
        except queries.error as error:
            if not sqlstate(error).startswith(("42", "0A")):  # such as a column that is gone
                raise
            is_current = False
        if is_current:
            self._tables[statement.table] = table
            return True
        self.rollback()
        execution.changes, execution.has_changed = self.changes, False
        return False

    def _beyond_the_table(self, statement: Statement, table: Table) -> str:
        """Return why a change may do more than its own rows can tell, or an empty text."""
        dialect = self.queries.dialect
        if table.functions and (writer := self._functions.writer(table.functions)):
            return f"the function {writer} may change rows"
        if dialect == "sqlite" and (
            table.has_conflict_clause
            or statement.replaces
            or statement.upserts
            or "FAIL" in statement.modifiers
            or any(each.kind == "mark" and each.text[1:].isdigit() for each in statement.tokens)
        ):
            return "it may affect other rows"
        if statement.upserts and "IGNORE" in statement.modifiers:
            statement.refuse("it has both IGNORE and ON DUPLICATE KEY UPDATE")
        deletes = statement.kind is Kind.DELETE or statement.replaces
        # Before version 15, PostgreSQL deletes a row that moves to another partition.
        deletes |= table.is_partitioned and bool(statement.assigned & _key_names(table))
        moved = {c.name.lower() for c in table.may_change(statement.assigned) if c.is_indexed}
        if not (deletes or moved) or table.cascades is False:
            return ""
        if table not in self._references:
            if dialect == "mysql":
                mysql.check_sees_all_tables(self.queries, table.parts)
            self._references[table] = references(self.queries, table.parts)
        for key in self._references[table]:
            is_moved = any(column.lower() in moved for column in key.parent_columns)
            if (deletes and key.acts_on_delete) or (is_moved and key.acts_on_update):
                if dialect == "mysql":
                    refuse(
                        table.name, "its changes cascade to other tables, which fires no triggers"
                    )
                return "its changes cascade to other tables"
        return ""

    def _run(self, execution: Execution, table: Table) -> str:
        """Run a change of one table. If only triggers could tell its rows, return why."""
        queries = self.queries
        if queries.dialect == "postgresql":
            if not returning.run(execution, table):
                self._tables.clear()
                raise TransactionConflict(
                    f"{table.name} was altered just now, or the key of one of its rows has "
                    "changed: roll back, and try again"
                )
            return ""
        settings = queries.settings(table)
        if execution.statement.kind is not Kind.INSERT:
            is_done = pinning.run(execution, table, settings)
            return "" if is_done else "it changes primary keys other than one by one"
        has_returning = queries.dialect == "sqlite" or queries.is_mariadb
        (inserts if has_returning else given_keys).run(execution, table, settings)
        return ""

    def _failed(self, error: BaseException, *, has_changed: bool) -> None:
        """Keep the log true after an error."""
        if has_changed or not isinstance(error, Exception):
            self.changes.failure = f"a statement failed halfway ({error!r})"
        if isinstance(error, self.queries.error) and self._was_rolled_back(error):
            self.reset()
            self._savepoints.roll_back_to(LOCAL)

    def _was_rolled_back(self, error: Exception) -> bool:
        """Return whether the database has ended the whole transaction, as after a deadlock."""
        queries = self.queries
        if queries.dialect == "sqlite":
            return not queries.sqlite.in_transaction
        code = error.args[0] if queries.dialect == "mysql" and error.args else 0
        if code == LOCK_TIMEOUT:
            return bool(queries.run("SELECT @@innodb_rollback_on_timeout")[0][0])
        return code in ROLLED_BACK
