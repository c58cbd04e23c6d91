"""`Stream`: what Hrana calls a connection to a database.

Invariant: after a transaction was lost, no statement runs until the client ends that transaction.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import apsw
import msgspec

from quorate.errors import (
    InvalidRequest,
    OutcomeUnknown,
    QuorateError,
    StatementFailed,
    Unavailable,
)
from quorate.gateways.libsql.bounded_router import one_result
from quorate.gateways.libsql.errors import TRANSACTION_LOST, HranaError
from quorate.gateways.libsql.results import encode_columns
from quorate.gateways.libsql.statements import Bound, may_commit, parameter_names
from quorate.sql.client import pragmas
from quorate.sql.client.connection import DatabaseConnection
from quorate.sql.client.database import Database
from quorate.sql.client.syntax import CHANGES, CONTROLS, QUERIES, control_of, pragma_of, verb_of
from quorate.sql.requests import Rows, Statement
from quorate.sql.server.statements.describe import DESCRIBE, FUNCTION
from quorate.sql.settings import DEFAULTS

READ_ONLY: Final = re.compile(r"BEGIN\s+(?:TRANSACTION\s+)?READONLY\s*;?\s*", re.IGNORECASE)
"""libSQL's own way to begin a transaction."""
SILENT_PRAGMAS: Final = frozenset((*DEFAULTS, *pragmas.HEADER, "defer_foreign_keys"))
"""Pragmas that return no row when they are set."""
COUNTERS: Final = re.compile(r"last_insert_rowid|changes", re.IGNORECASE)
"""Finds statements that may depend on what the connection has run before."""
NO_COUNTERS: Final = (
    "SELECT json('{' || type) FROM main.sqlite_schema WHERE type IN ('table', 'trigger', 'view') "
    "AND (sql LIKE '%last_insert_rowid%(%' OR sql LIKE '%changes%()%')"
)
"""Fails if a trigger, a view or a default may do so."""
STATEMENT_SECONDS: Final = 600.0
"""How long a statement may take at most."""
NOTHING: Final = Rows((), [], 0, 0)


class StreamState(msgspec.Struct, array_like=True, frozen=True):
    """The state of a stream with which another node can go on."""

    settings: dict[str, int] = {}
    """Unlike in SQLite, and as in libSQL, foreign keys are on unless this says otherwise."""
    last_row: int = 0
    changed_in_all: int = 0
    is_lost: bool = False
    changed: int = 0
    timeout: float | None = None
    """What `PRAGMA busy_timeout` has set, in seconds."""


class Stream:
    """One connection to a database. Use it for one request at a time."""

    def __init__(self, database: Database, state: StreamState) -> None:
        self._database = database
        self._connection = connection = DatabaseConnection(database, timeout=state.timeout)
        self._timeout = state.timeout
        connection.changed = state.changed
        connection.settings = state.settings
        connection.last_row = state.last_row
        connection.changed_in_all = state.changed_in_all
        self._is_lost = state.is_lost
        self._is_read_only = self._has_changed_schema = False

    @property
    def has_local_state(self) -> bool:
        """Whether it may have temporary tables, which no other node can go on with."""
        return self._connection.has_temporary

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open, and not lost."""
        return self._connection.in_transaction

    @property
    def is_autocommit(self) -> bool:
        """False also in a lost transaction, or clients would skip its COMMIT as needless."""
        return not self._is_lost and not self._connection.needs_end

    @property
    def portable(self) -> StreamState:
        """What is left of it on another node, where its transaction would be lost."""
        own = self._connection
        return StreamState(
            own.settings,
            own.last_row,
            own.changed_in_all,
            not self.is_autocommit,
            own.changed,
            self._timeout,
        )

    async def run(self, statement: Bound) -> Rows:
        """Run a statement. Raises QuorateError."""
        text, connection = statement.text, self._connection
        if self._is_lost:
            return self._end_lost(text)
        if self.is_autocommit:
            self._is_read_only = READ_ONLY.fullmatch(text) is not None
            self._has_changed_schema = False
        if READ_ONLY.fullmatch(text):
            text = "BEGIN"
        elif self._is_read_only and not only_reads(text):
            raise StatementFailed("attempt to write a readonly database", apsw.SQLITE_READONLY)
        self._has_changed_schema |= verb_of(text) in ("CREATE", "ALTER", "DROP")
        commits = may_commit(text) or (self.is_autocommit and not only_reads(text))
        # Nothing reports that a client of HTTP has left, and its statement may never end.
        timer = asyncio.get_running_loop().call_later(STATEMENT_SECONDS, connection.interrupt)
        try:
            with one_result():
                rows = await connection.run(text, (statement.parameters,))
        except QuorateError as error:
            is_interrupted = isinstance(error.__cause__, asyncio.CancelledError)
            if commits and is_interrupted:
                connection.abandon()
                raise OutcomeUnknown(f"no answer within {STATEMENT_SECONDS:g} s") from error
            self._raise_if_lost(error)
            raise
        finally:
            timer.cancel()
        if verb_of(text) == "PRAGMA" and (pragma_of(text) or ("",))[0] == "busy_timeout":
            self._timeout = int(str(rows.rows[0][0])) / 1000
        return rows

    async def run_at_once(self, statements: Sequence[Bound]) -> list[Rows] | None:
        """Run statements as one transaction with one request, which holds the writer briefly.

        Return None, with nothing changed, if they have to run one by one: because that may differ,
        or to find which of them fails. Raises OutcomeUnknown and Unavailable.
        """
        connection = self._connection
        is_plain = all(DEFAULTS.get(name) == value for name, value in connection.settings.items())
        if not is_plain or not self.is_autocommit or self.has_local_state:
            return None
        if self._timeout is not None:
            return None
        for each in statements:
            if verb_of(each.text) not in QUERIES | CHANGES or COUNTERS.search(each.text):
                return None
        batch = tuple(
            Statement(each.text, (each.parameters,), last_row=connection.last_row)
            for each in (Bound(NO_COUNTERS), *statements)
        )
        try:
            _, *results = await self._database._run(batch)  # noqa: SLF001  `batch` takes no rowid
        except (InvalidRequest, StatementFailed) as error:
            if isinstance(error, StatementFailed) and error.code == apsw.SQLITE_INTERRUPT:
                raise
            return None
        for statement, result in zip(statements, results, strict=True):
            if verb_of(statement.text) in CHANGES:
                connection.changed = result.content.changed
            connection.last_row = result.content.last_row
            connection.changed_in_all += result.content.changed_in_all
        return [result.content for result in results]

    async def describe(self, text: str) -> dict[str, Any]:
        """Return a statement's parameters and columns, and whether it writes."""
        columns: list[list[str | None]] = []
        is_read_only, verb = only_reads(text), verb_of(text)
        pragma = pragma_of(text) if verb == "PRAGMA" else None
        if pragma is not None:
            # SQLite carries out many pragmas while it prepares them.
            if pragma.value is None or pragma.name not in SILENT_PRAGMAS:
                columns, _ = await self._prepare(f"PRAGMA {pragma.name}")
        elif verb in QUERIES | CHANGES:
            columns, is_read_only = await self._prepare(text)
        return {
            "params": [{"name": name} for name in parameter_names(text)],
            "cols": encode_columns(columns),
            "is_explain": verb == "EXPLAIN",
            "is_readonly": is_read_only,
        }

    async def close(self) -> None:
        """Roll the transaction back."""
        with suppress(QuorateError):
            await self._connection.roll_back()
        self._connection.abandon()

    async def _prepare(self, text: str) -> tuple[list[list[str | None]], bool]:
        try:
            if self._is_lost or not (self.has_local_state or self._has_changed_schema):
                # In the transaction it would count as a read, after which a write may fail.
                found = (await self._database.execute(DESCRIBE, (text,))).scalar()
            else:
                found = (await self.run(Bound(DESCRIBE, (text,)))).rows[0][0]
        except StatementFailed as error:
            if str(error) == f"no such function: {FUNCTION}":
                raise InvalidRequest(
                    "describing a statement requires all nodes to run the new release: upgrade "
                    "them first"
                ) from error
            raise
        columns, is_read_only = msgspec.json.decode(found)
        return columns, is_read_only

    def _raise_if_lost(self, error: QuorateError) -> None:
        if self._connection.needs_end and not self._connection.in_transaction:
            self._connection.abandon()
            self._is_lost = True
            if isinstance(error, OutcomeUnknown | Unavailable):
                raise HranaError(
                    TRANSACTION_LOST, f"the transaction was rolled back: run it again ({error})"
                ) from error

    def _end_lost(self, text: str) -> Rows:
        """Accept a ROLLBACK of the lost transaction, and refuse all else."""
        control = control_of(text) if verb_of(text) in CONTROLS else None
        if control == ("ROLLBACK", ""):
            self._is_lost = False
            return NOTHING
        raise HranaError(
            TRANSACTION_LOST, "the transaction was lost: roll it back, and run it again"
        )


def only_reads(text: str) -> bool:
    """Return whether a statement is of a kind that changes no database."""
    verb = verb_of(text)
    if verb != "PRAGMA":
        return verb in QUERIES or verb in CONTROLS
    pragma = pragma_of(text)
    return pragma is not None and not pragmas.writes(pragma)
