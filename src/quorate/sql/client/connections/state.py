"""What a connection remembers between its statements: settings, counters and its transaction."""

from __future__ import annotations

import enum
import weakref
from collections.abc import (
    Sequence,
)
from typing import Final

from quorate.errors import (
    InvalidRequest,
    StatementFailed,
)
from quorate.kv.refusals import error_of
from quorate.sql.client.channel import Channel
from quorate.sql.client.database import CONSTRAINT
from quorate.sql.client.streamed_rows import StreamedRows
from quorate.sql.client.syntax import (
    CHANGES,
    verb_of,
)
from quorate.sql.entry import Value
from quorate.sql.names import quoted
from quorate.sql.requests import (
    ROLLED_BACK,
    Parameters,
    Rows,
    Statement,
)
from quorate.sql.settings import PRIVATE_MARK

READONLY: Final = 8
"""SQLITE_READONLY"""
ERROR: Final = 1
"""SQLITE_ERROR: the statement makes no sense, so it did nothing to its transaction."""
POSITION: Final = "SELECT quorate_position()"
"""Returns a value that changes with each entry of the database's log."""
DEFER: Final = "PRAGMA defer_foreign_keys = 1"
LOST: Final = "the transaction was lost: roll it back, and run it again"
OUTDATED: Final = (
    "database is locked: others have written since this transaction began to read, so roll it "
    "back, and run it again; BEGIN IMMEDIATE would have made them wait"
)


class Isolation(enum.Enum):
    """What a transaction holds on to from its beginning on."""

    READ_COMMITTED = enum.auto()
    """Nothing. Until its first write, each statement sees what was committed by then."""
    DEFERRED = enum.auto()
    """The state of its first read. The first write fails if others have written since."""
    IMMEDIATE = enum.auto()
    """The right to write: others wait."""
    SERIALIZABLE = enum.auto()
    """The same from its first statement on, for SQLAlchemy. A connection that may only read holds a
    state instead."""


class OpenTransaction:
    """A transaction of this connection."""

    def __init__(self, isolation: Isolation) -> None:
        self.isolation = isolation
        self.number = 0
        """Its number on the leader, once it has the writer."""
        self.is_private = False
        """Whether it is open in the private connection, without the writer."""
        self.is_lost = False
        """Whether its node has rolled it back. Its rest must not commit alone."""
        self.position: Value = None
        """The state that it has read."""
        self.savepoints: list[str] = []
        self.ends_with_savepoint = False
        """Whether a SAVEPOINT began it, whose release commits it."""
        self.is_early = isolation in (Isolation.READ_COMMITTED, Isolation.SERIALIZABLE)
        """Whether `sqlite3` would not have begun it yet: it waits for a change of rows."""
        self.temporary_before: bytes | None = None
        """The temporary objects that a rollback restores: see `statement_runner`."""

    @property
    def excludes_others(self) -> bool:
        """Whether even its queries need the writer."""
        return self.isolation in (Isolation.IMMEDIATE, Isolation.SERIALIZABLE)

    @property
    def is_implicit(self) -> bool:
        """Whether no node knows of it yet, so that each statement sees the latest state."""
        return self.isolation is Isolation.READ_COMMITTED and not (self.number or self.savepoints)


class ClientState:
    """The state of one connection. The nodes keep none of it, so each statement carries it."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.settings: dict[str, int] = {"foreign_keys": 0}
        self.last_row = self.changed = self.changed_in_all = 0
        """What `last_insert_rowid()`, `changes()` and `total_changes()` return."""
        self.transaction: OpenTransaction | None = None
        self.defers_keys = False
        self.is_read_only = False
        self.is_committing = False
        self.unread: weakref.ref[StreamedRows] | None = None
        """The result of the last statement, if the node may have more of it."""

    @property
    def lacks_lock(self) -> bool:
        """Whether a transaction is open that takes the write lock with its next statement."""
        opened = self.transaction
        return opened is not None and opened.excludes_others and not opened.number

    def abandon(self) -> None:
        """Roll back, and free all that a node keeps for this connection, without waiting for it."""
        if self.transaction is not None and self.transaction.number:
            self.channel.abandon(self.transaction.number)
        self.channel.close_private()
        self.forget_transaction(is_undone=True)

    def check_lost(self) -> None:
        """Raise StatementFailed if the transaction is lost."""
        if self.transaction is not None and self.transaction.is_lost:
            raise StatementFailed(LOST, ROLLED_BACK)

    def checked(self, statements: Sequence[Statement], results: list[Rows]) -> list[Rows]:
        """Take over the counters of results, and raise the error of the last one."""
        for statement, rows in zip(statements, results, strict=False):
            self.last_row = rows.last_row
            self.changed_in_all += rows.changed_in_all
            if rows.aftermath is not None:
                self.changed = rows.aftermath.changes
            elif verb_of(statement.text) in CHANGES:
                self.changed = rows.changed
        last = results[-1].aftermath if results else None
        if last is not None and last.error is not None:
            raise error_of(last.error)
        return results

    def statement(self, text: str, parameters: tuple[Parameters, ...] = ((),)) -> Statement:
        """Return a statement with the settings and counters of this connection."""
        counters = self.changed, self.changed_in_all
        return Statement(text, parameters, self.settings, self.last_row, counters)

    def no_rows(self) -> Rows:
        """Return the result of a statement that no node has run."""
        return Rows((), [], 0, self.last_row)

    def opening(self, transaction: OpenTransaction) -> list[Statement]:
        """Return what a transaction has run before a node knew of it."""
        texts = [f"SAVEPOINT {quoted(name)}" for name in transaction.savepoints]
        return [self.statement(text) for text in texts + [DEFER] * self.defers_keys]

    def forget_transaction(self, *, is_undone: bool) -> None:
        """Record the end of the transaction. If it `is_undone`, so are its temporary objects."""
        if is_undone and self.transaction is not None:
            self.channel.is_copy_old = False
            if self.transaction.temporary_before is not None:
                self.channel.close_private()
                self.channel.keep_copy(self.transaction.temporary_before)
        self.transaction, self.defers_keys = None, False
        if not self.channel.has_temporary:
            self.channel.close_private()

    def leave_private(self, transaction: OpenTransaction) -> None:
        """Give the private connection up. Raises StatementFailed if the transaction is lost so."""
        transaction.is_private = False
        self.channel.close_private()
        if self.channel.is_copy_old:
            transaction.is_lost = True
            self.check_lost()

    def on_rolled_back(self, transaction: OpenTransaction, code: int) -> None:
        """Note that a statement has ended its transaction."""
        if code & 0xFF == CONSTRAINT:
            self.forget_transaction(is_undone=True)  # the program's own SQL has asked for it
        else:
            transaction.is_lost = True


def is_from_older_node(error: InvalidRequest) -> bool:
    """Return whether a node has rejected a private connection. Such nodes give no code for it."""
    return f"no setting {PRIVATE_MARK!r}" in str(error)
