"""Plans the statements of a connection that a blocking caller can send in its own thread.

They are those that `StatementRunner` and `TransactionControl` would run with one plain request.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

from quorate.engines.cluster.direct_line import OpenLine
from quorate.sql.client.connections.calls import Calls
from quorate.sql.client.connections.state import ClientState, Isolation, OpenTransaction
from quorate.sql.client.database import Database
from quorate.sql.client.direct_calls import SqlCall, request_in_transaction, usual_rows
from quorate.sql.client.syntax import CHANGES, QUERIES, control_of, first_word, verb_of
from quorate.sql.requests import End, Parameters, Rows, RunInTransaction, RunStatements, Statement
from quorate.store.types import ReadConsistency

OnLoop: TypeAlias = Callable[[], Awaitable[Any]]
LOCKING_BEGINS: Final = (("BEGIN", "IMMEDIATE"), ("BEGIN", "EXCLUSIVE"))


class DirectStatements:
    """The direct calls of one connection. Each `plan` returns None if the loop is needed.

    `on_loop` is the call of the connection that does the same.
    """

    def __init__(self, database: Database, state: ClientState, calls: Calls) -> None:
        self._database = database
        self._state = state
        self._calls = calls

    def plan(self, text: str, parameters: Parameters, on_loop: OnLoop) -> SqlCall[Rows] | None:
        """Plan a statement."""
        verb, state = verb_of(text), self._state
        if verb not in QUERIES and verb not in CHANGES:
            return self._plan_control(text, on_loop) if verb in ("BEGIN", "COMMIT") else None
        turn, transaction = self._calls.turns, state.transaction
        if not self._is_plain():
            return None
        statements = (state.statement(text, (parameters,)),)
        if transaction is None:
            return self._alone(turn, statements, on_loop)
        if not transaction.number and verb in QUERIES and not transaction.excludes_others:
            is_snapshot = transaction.isolation is Isolation.DEFERRED
            return None if is_snapshot else self._alone(turn, statements, on_loop)
        return self._with_lock(turn, transaction, statements, End.NOT, on_loop)

    def plan_begin(self, on_loop: OnLoop) -> SqlCall[Rows] | None:
        """Plan a BEGIN IMMEDIATE that takes the write lock at once."""
        turn = self._calls.turns
        if not self._is_plain() or self._state.transaction is not None:
            return None
        return self._with_lock(turn, OpenTransaction(Isolation.IMMEDIATE), (), End.NOT, on_loop)

    def plan_commit(self, on_loop: OnLoop) -> SqlCall[Rows] | None:
        """Plan the commit of a transaction that has the write lock."""
        turn, transaction = self._calls.turns, self._state.transaction
        if not self._is_plain() or transaction is None or not transaction.number:
            return None
        return self._with_lock(turn, transaction, (), End.COMMIT, on_loop)

    def begin_here(self, isolation: Isolation) -> bool:
        """Begin a transaction that no node knows of yet. Return False if the loop has to."""
        turn, opened = self._calls.turns, OpenTransaction(isolation)
        return self._state.transaction is None and self._replace_transaction(turn, opened)

    def end_here(self) -> bool:
        """End a transaction that no node knows of. Return False if the loop has to."""
        turn, transaction = self._calls.turns, self._state.transaction
        is_unknown = transaction is not None and not transaction.number
        return is_unknown and self._replace_transaction(turn, None)

    def _replace_transaction(self, turn: int, transaction: OpenTransaction | None) -> bool:
        if not self._is_plain() or self._calls.turns != turn:
            return False
        self._calls.turns += 1
        self._state.transaction = transaction
        return True

    def _is_plain(self) -> bool:
        """Return whether no call is under way, and the nodes keep at most a write lock for it."""
        state, transaction = self._state, self._state.transaction
        if not (self._calls.is_idle and state.channel.is_plain and state.unread is None):
            return False
        if state.defers_keys or state.is_read_only or state.settings.get("query_only"):
            return False
        if transaction is None:
            return True
        if transaction.is_lost or transaction.temporary_before is not None:
            return False
        is_fresh = transaction.position is None and not transaction.savepoints
        return bool(transaction.number) or is_fresh

    def _plan_control(self, text: str, on_loop: OnLoop) -> SqlCall[Rows] | None:
        control = control_of(text)
        if control in LOCKING_BEGINS:
            return self.plan_begin(on_loop)
        return self.plan_commit(on_loop) if control == ("COMMIT", "") else None

    def _alone(
        self, turn: int, statements: tuple[Statement, ...], on_loop: OnLoop
    ) -> SqlCall[Rows] | None:
        database, channel = self._database, self._state.channel
        if (taken := channel.sender.take_line()) is None:
            return None
        line, numbers = taken
        request = RunStatements(
            line.next_id(),
            database.name,
            statements,
            ReadConsistency.LINEARIZABLE,
            database.timeout,
            *numbers,
            channel.wait,
            group=0 if verb_of(statements[0].text) in QUERIES else channel.sender.group,
        )
        return _Call(self, turn, self._state.transaction, line, request, on_loop)

    def _with_lock(
        self,
        turn: int,
        transaction: OpenTransaction,
        statements: tuple[Statement, ...],
        end: End,
        on_loop: OnLoop,
    ) -> SqlCall[Rows] | None:
        number, wait = transaction.number or secrets.randbits(62) + 1, self._state.channel.wait
        planned = request_in_transaction(
            self._database, number, statements, end, begins=not transaction.number, wait=wait
        )
        if planned is None:
            return None
        return _Call(self, turn, None if end is End.COMMIT else transaction, *planned, on_loop)


class _Call(SqlCall[Rows]):
    """A request that was planned at a `turn` of the connection, and the transaction after it."""

    def __init__(
        self,
        statements: DirectStatements,
        turn: int,
        transaction: OpenTransaction | None,
        line: OpenLine,
        request: RunStatements | RunInTransaction,
        on_loop: OnLoop,
    ) -> None:
        super().__init__(line, request, on_loop)
        self._state, self._calls = statements._state, statements._calls  # noqa: SLF001  of this module
        self._turn = turn
        self._transaction = transaction

    def _claim(self) -> bool:
        calls = self._calls
        if calls.turns != self._turn:  # another thread has used the connection
            return False
        calls.turns, calls.direct = self._turn + 1, self
        return True

    def release(self) -> None:
        """Let other calls have the line and the connection."""
        if self._calls.direct is self:
            self._calls.direct = None
        super().release()

    def _accept(self, answer: Any) -> None:
        state, request, transaction = self._state, self.request, self._transaction
        results = usual_rows(answer)
        if results is None or len(results) != len(request.statements):
            return
        rows, changed, is_change = state.no_rows(), state.changed, False
        if results:
            rows = results[0]
            if rows.aftermath is None:
                return
            changed = rows.aftermath.changes
            is_change = first_word(request.statements[0].text) in CHANGES
        number = request.transaction if type(request) is RunInTransaction else 0
        if self.is_adopted:
            return
        if transaction is not None and number:
            transaction.number = number
            transaction.is_early = transaction.is_early and not (
                is_change and not transaction.savepoints
            )
        state.transaction, state.last_row, state.changed = transaction, rows.last_row, changed
        state.changed_in_all += rows.changed_in_all
        self.result, self.is_accepted, self._calls.direct = rows, True, None
