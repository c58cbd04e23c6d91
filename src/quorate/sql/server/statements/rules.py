"""Decides what each SQL statement may do, and how its effect reaches the other nodes.

SQLite's authorizer names everything that a statement touches when it is prepared. Prepared
statements are kept, so `Rules` remembers what it found by the text.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import apsw
import msgspec

from quorate.sql.client.pragmas import writes as pragma_writes
from quorate.sql.client.syntax import Pragma
from quorate.sql.entry import Value
from quorate.sql.server.capture.tables import OWN
from quorate.sql.settings import DEFAULTS

REMEMBERED_MAX: Final = 4_096
"""How many statements are remembered: more than a connection keeps prepared."""
OUTDATED: Final = "the schema has changed since the statement was judged"
STATE_TABLE: Final = "sqlite_quorate"
"""The table with the state of the replica. Tools skip it, because of SQLite's prefix."""
KEY_FUNCTION: Final = "quorate_touched"
KEY_TRIGGER: Final = "quorate keys "
"""The function of the triggers in `key_triggers`, and how their names begin."""


class Kind(enum.Enum):
    """What a statement does."""

    QUERY = enum.auto()
    """It changes nothing that other nodes must know."""
    CHANGE = enum.auto()
    """It changes rows."""
    SCHEMA = enum.auto()
    """It changes the schema: every node runs its text."""
    BEGIN = enum.auto()
    COMMIT = enum.auto()
    ROLLBACK = enum.auto()
    SAVEPOINT = enum.auto()
    RELEASE = enum.auto()
    ROLLBACK_TO = enum.auto()


class Verdict(msgspec.Struct, frozen=True):
    """What is known about a statement.

    `name` is that of the savepoint, or of what is created, dropped or altered.
    """

    kind: Kind
    name: str = ""
    writes: bool = False
    """Whether it needs the right to write."""
    creates_table: bool = False
    from_query: bool = False
    """Whether the rows of the new table come from a query."""
    rowids_read: tuple[str, ...] = ()
    """The tables whose rowids it reads. Whether it may do so changes with the schema."""
    drops_table: bool = False
    """Whether it drops an ordinary table. Foreign keys may then change the rows of others."""
    tables_written: tuple[str, ...] = ()
    """The tables whose rows it may change, also by triggers."""


_SCHEMA: Final = frozenset(
    (
        apsw.SQLITE_CREATE_INDEX,
        apsw.SQLITE_CREATE_TABLE,
        apsw.SQLITE_CREATE_TRIGGER,
        apsw.SQLITE_CREATE_VIEW,
        apsw.SQLITE_CREATE_VTABLE,
        apsw.SQLITE_DROP_INDEX,
        apsw.SQLITE_DROP_TABLE,
        apsw.SQLITE_DROP_TRIGGER,
        apsw.SQLITE_DROP_VIEW,
        apsw.SQLITE_DROP_VTABLE,
        apsw.SQLITE_ALTER_TABLE,
        apsw.SQLITE_REINDEX,
        apsw.SQLITE_ANALYZE,
    )
)
_CREATE_TEMPORARY: Final = (
    apsw.SQLITE_CREATE_TEMP_TABLE,
    apsw.SQLITE_CREATE_TEMP_TRIGGER,
    apsw.SQLITE_CREATE_TEMP_VIEW,
)
_TRANSACTIONS: Final = {
    "BEGIN": Kind.BEGIN,
    "COMMIT": Kind.COMMIT,
    "ROLLBACK": Kind.ROLLBACK,
}
_SAVEPOINTS: Final = {
    "BEGIN": Kind.SAVEPOINT,
    "RELEASE": Kind.RELEASE,
    "ROLLBACK": Kind.ROLLBACK_TO,
}
_QUESTIONS: Final = frozenset(
    (
        "collation_list",
        "compile_options",
        "database_list",
        "foreign_key_check",
        "foreign_key_list",
        "function_list",
        "index_info",
        "index_list",
        "index_xinfo",
        "integrity_check",
        "module_list",
        "pragma_list",
        "quick_check",
        "table_info",
        "table_list",
        "table_xinfo",
    )
)
"""Pragmas whose argument says what is asked."""
_OF_THE_NODE: Final = frozenset(("shrink_memory", "wal_checkpoint"))
"""Pragmas for work that nodes do by themselves."""
_CHANGES: Final = (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE)
_TEMPORARY: Final = "temp"


class Rules:
    """Watches the statements that a connection prepares."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._sqlite = connection
        self._known: dict[str, Verdict] = {}
        self._kind = Kind.QUERY
        self._name = ""
        self._table_created = ""
        self._selects = False
        self._changes = False
        self._temporary = self._drops_table = False
        self.saw_statement = False
        """Whether a user's statement was prepared since `forget`, and not kept from before."""
        self._rowids_read: set[str] = set()
        self._written: set[str] = set()
        self.saw_deferral = False
        """Whether `PRAGMA defer_foreign_keys` was set."""
        self.guards_schema = False
        """Set while a statement runs that was judged to only read. SQLite prepares it again if the
        schema has changed, and `DROP TABLE IF EXISTS` may then find its table."""
        self.refusal = ""
        """Why the last refused statement was refused."""
        self.trusts = False
        """Set while a statement is prepared that no user wrote."""
        self.prepares = True
        """If not, only those statements of users run that SQLite has kept."""
        self.preparations = 0
        """Grows whenever a user's statement is prepared."""
        self._pragmas = frozenset(name for (name,) in connection.execute("PRAGMA pragma_list"))
        connection.authorizer = self._authorize

    def judge(self, text: str, *, is_readonly: bool) -> Verdict:
        """Return what a statement does. Call it once it is prepared, and before it runs."""
        if not self.saw_statement:
            known = self._known.pop(text, None)
            if known is not None:
                self._known[text] = known  # the last one to be forgotten
                return known
        verdict = self._conclude(is_readonly=is_readonly)
        if len(self._known) >= REMEMBERED_MAX:
            del self._known[next(iter(self._known))]
        self._known[text] = verdict
        return verdict

    def _conclude(self, *, is_readonly: bool) -> Verdict:
        kind, name, selects, changes = self._kind, self._name, self._selects, self._changes
        created, rowids = self._table_created, tuple(sorted(self._rowids_read))
        drops_table, written = self._drops_table, tuple(sorted(self._written))
        self.forget()
        if kind is Kind.SCHEMA:
            return Verdict(
                kind,
                created or name,
                writes=True,
                creates_table=bool(created),
                from_query=bool(created) and selects,
                rowids_read=rowids,
                drops_table=drops_table,
            )
        if kind is Kind.QUERY and changes and not is_readonly:  # R-trees prepare writes early
            return Verdict(Kind.CHANGE, writes=True, rowids_read=rowids, tables_written=written)
        writes = kind is Kind.BEGIN and not is_readonly
        return Verdict(kind, name, writes=writes, rowids_read=rowids)

    @contextmanager
    def trusted(self) -> Iterator[None]:
        """Let statements run on the connection that no user wrote."""
        trusted, self.trusts = self.trusts, True
        try:
            yield
        finally:
            self.trusts = trusted

    def own(self, text: str, *parameters: Value) -> list[tuple[Value, ...]]:
        """Run a statement that no user wrote, and return its rows."""
        trusted, self.trusts = self.trusts, True
        try:
            return self._sqlite.execute(text + OWN, parameters).fetchall()
        finally:
            self.trusts = trusted

    def forget(self) -> None:
        """Forget what was noted about a statement that could not be prepared."""
        self._kind = Kind.QUERY
        self._name = self._table_created = ""
        self._selects = self._changes = self._temporary = self.saw_statement = False
        self._drops_table = self.guards_schema = False
        self._rowids_read, self._written = set(), set()

    def _authorize(  # noqa: C901, PLR0911, PLR0912  one line for each rule
        self,
        operation: int,
        first: str | None,
        second: str | None,
        database: str | None,
        trigger: str | None,
    ) -> int:
        if self.trusts:
            return apsw.SQLITE_OK
        self.saw_statement = True
        self.preparations += 1
        if not self.prepares:
            return self._refuse("the statement has to be prepared in a thread")
        if first == STATE_TABLE:
            return self._refuse(f"{STATE_TABLE} belongs to the replica")
        if operation == apsw.SQLITE_READ:
            if second == "ROWID" and first is not None and database == "main":
                self._rowids_read.add(first)
        elif operation == apsw.SQLITE_SELECT:
            self._selects = True
        elif operation in _CHANGES:
            # For a temporary trigger, SQLite names the schema of its table.
            self._changes = self._changes or (database != _TEMPORARY and not self._temporary)
            if database == "main" and first is not None:
                self._written.add(first)
        elif operation in _CREATE_TEMPORARY:
            self._temporary = True
        elif operation in _SCHEMA:
            return self._note_schema(operation, first, second, database)
        elif operation == apsw.SQLITE_TRANSACTION:
            self._kind = _TRANSACTIONS[first or ""]
        elif operation == apsw.SQLITE_SAVEPOINT:
            self._kind, self._name = _SAVEPOINTS[first or ""], second or ""
        elif operation == apsw.SQLITE_PRAGMA:
            return self._check_pragma((first or "").lower(), second, database)
        elif operation in (apsw.SQLITE_ATTACH, apsw.SQLITE_DETACH):
            return self._refuse("a database can't attach other databases, or files on a node")
        elif operation == apsw.SQLITE_FUNCTION and second == KEY_FUNCTION:
            if not (trigger or "").startswith(KEY_TRIGGER):
                return self._refuse(f"{KEY_FUNCTION} belongs to the replica")
        elif operation == apsw.SQLITE_FUNCTION and second == "load_extension":
            return self._refuse("SQL can't load extensions")
        return apsw.SQLITE_OK

    def _note_schema(
        self, operation: int, first: str | None, second: str | None, database: str | None
    ) -> int:
        # ALTER TABLE names the database first.
        if _TEMPORARY not in (database, first if operation == apsw.SQLITE_ALTER_TABLE else None):
            if self.guards_schema:
                return self._refuse(OUTDATED)
            self._kind = Kind.SCHEMA
            self._drops_table |= operation == apsw.SQLITE_DROP_TABLE
            if operation == apsw.SQLITE_CREATE_TABLE:
                self._table_created = self._table_created or first or ""
            if operation == apsw.SQLITE_ALTER_TABLE:
                self._name = second or ""
            elif operation not in (apsw.SQLITE_ANALYZE, apsw.SQLITE_REINDEX):
                self._name = self._name or first or ""
        return apsw.SQLITE_OK

    def _check_pragma(self, name: str, value: str | None, database: str | None) -> int:
        if name in _OF_THE_NODE or name not in self._pragmas:
            return apsw.SQLITE_IGNORE  # as SQLite does with unknown ones
        if name == "incremental_vacuum":
            return self._refuse("PRAGMA incremental_vacuum must be run as a separate statement")
        if pragma_writes(Pragma(name, value)):
            if database == _TEMPORARY:
                return self._refuse(f"PRAGMA {name} can't be changed for temporary tables")
            self._kind = Kind.SCHEMA
        elif name == "defer_foreign_keys":  # which ends with the transaction
            self.saw_deferral = True
        elif value is not None and name not in _QUESTIONS and name != "optimize":
            return self._refuse(
                (
                    f"PRAGMA {name} applies to a single connection: open one with "
                    "quorate.sql.connect()"
                )
                if name in DEFAULTS or name == "busy_timeout"
                else f"PRAGMA {name} can't be changed: the nodes choose how files are stored"
            )
        return apsw.SQLITE_OK

    def _refuse(self, reason: str) -> int:
        self.refusal = reason
        return apsw.SQLITE_DENY
