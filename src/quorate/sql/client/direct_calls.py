"""Statements of a `Database` or a `Transaction` that a blocking caller sends in its own thread."""

# ruff: noqa: SLF001  these are the other half of two methods of `database.py`

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Generic, TypeVar

import msgspec

from quorate.engines.cluster.direct_call import DirectCall
from quorate.engines.cluster.direct_line import OpenLine
from quorate.runtime.concurrency.observations import OF_PROCESS
from quorate.sql.client.database import READS_COUNTER, Database, Transaction
from quorate.sql.client.result import Result
from quorate.sql.client.syntax import CHANGES, verb_of
from quorate.sql.requests import (
    End,
    Rows,
    RunInTransaction,
    RunStatements,
    Statement,
    StatementsRan,
    decode_results,
)
from quorate.store.types import ReadConsistency

Returned = TypeVar("Returned")


def usual_rows(answer: Any) -> list[Rows] | None:
    """Return the results in an answer, if they are whole and no statement has failed."""
    if type(answer) is not StatementsRan:
        return None
    try:
        results = decode_results(answer.results)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None  # it has none, as for a lost commit
    for rows in results:
        after = rows.aftermath
        if rows.is_joined or (after and (after.error or after.has_more or after.changed_temporary)):
            return None
    return results


class SqlCall(DirectCall[Returned], Generic[Returned]):
    """A numbered request to a database. The call on the loop takes over its numbers."""

    def __init__(
        self,
        line: OpenLine,
        request: RunStatements | RunInTransaction,
        on_loop: Callable[[], Awaitable[Returned]],
    ) -> None:
        super().__init__(line, request)
        self._on_loop = on_loop

    def ask(self) -> None:
        """Send the request, and let read scopes see what it may have written or shown."""
        observation = object()
        try:
            super().ask()
        finally:
            OF_PROCESS.last = observation  # no signal handler can run before an assignment

    async def on_loop(self) -> Returned:
        """Run the same call on the loop."""
        return await self._on_loop()


def plan_alone(
    database: Database, statements: tuple[Statement, ...], consistency: ReadConsistency
) -> SqlCall[list[Result]] | None:
    """Return the call for statements that are a transaction of their own, if there is a line."""
    if not statements or (taken := database._sender.take_line()) is None:
        return None
    line, numbers = taken
    request = RunStatements(
        line.next_id(),
        database.name,
        statements,
        consistency,
        database._statement_seconds,
        *numbers,
        group=database._sender.group,
        queue_ms=database._queue_ms(0.0),
    )
    return _Alone(line, request, lambda: database._run(statements, consistency))


def request_in_transaction(
    database: Database, number: int, statements: tuple[Statement, ...], end: End, **fields: Any
) -> tuple[OpenLine, RunInTransaction] | None:
    """Take the line, and return it with the request. `fields` have to include `begins`."""
    if (taken := database._sender.take_line()) is None:
        return None
    line, (session, birth, sequence, acked_upto) = taken
    return line, RunInTransaction(
        id=line.next_id(),
        database=database.name,
        transaction=number,
        statements=statements,
        end=end,
        seconds=database._statement_seconds,
        session=session,
        birth=birth,
        sequence=sequence,
        acked_upto=acked_upto,
        group=database._sender.group,
        queue_ms=database._queue_ms(0.0),
        **fields,
    )


def plan_statement(
    transaction: Transaction, statements: tuple[Statement, ...]
) -> SqlCall[list[Result]] | None:
    """Return the call for one statement of a transaction that is in its usual state."""
    if len(statements) != 1 or READS_COUNTER.search(statements[0].text):
        return None
    if not _is_usual(transaction):
        return None
    planned = request_in_transaction(
        transaction._database,
        transaction._number,
        statements,
        End.NOT,
        begins=not transaction._begun,
        takes_provisional=transaction._on_provisional is not None,
    )
    if planned is None:
        return None
    call = _InTransaction(*planned, lambda: transaction._run(statements))
    call.transaction = transaction
    return call


def plan_commit(transaction: Transaction) -> SqlCall[None] | None:
    """Return the call that commits a transaction which is in its usual state."""
    if not (transaction._begun and _is_usual(transaction)):
        return None
    database, number = transaction._database, transaction._number
    planned = request_in_transaction(database, number, (), End.COMMIT, begins=False)
    if planned is None:
        return None
    call = _Commit(*planned, transaction.commit)
    call.transaction = transaction
    return call


def _is_usual(transaction: Transaction) -> bool:
    """Return whether it is open, its last request went well, and no other is on its way."""
    is_quiet = transaction._has_lock or not transaction._begun
    is_over = transaction._ended or transaction._is_cut or transaction._is_lost
    return is_quiet and not is_over and transaction._conflict is None


class _Alone(SqlCall[list[Result]]):
    def _accept(self, answer: Any) -> None:
        if results := usual_rows(answer):
            self.result, self.is_accepted = list(map(Result, results)), True


class _InTransaction(SqlCall[list[Result]]):
    transaction: Transaction

    def _accept(self, answer: Any) -> None:
        if not (results := usual_rows(answer)):
            return
        transaction, rows, result = self.transaction, results[0], Result(results[0])
        is_change = verb_of(self.request.statements[0].text) in CHANGES
        transaction._begun = transaction._has_lock = True
        transaction._is_provisional = answer.is_provisional
        transaction._last_row = rows.last_row or transaction._last_row
        transaction._changed_in_all += rows.changed_in_all
        transaction._changed = rows.changed if is_change else transaction._changed
        self.result, self.is_accepted = [result], True


class _Commit(SqlCall[None]):
    transaction: Transaction

    def _accept(self, answer: Any) -> None:
        if usual_rows(answer) is not None:
            self.transaction._ended, self.transaction._is_provisional = True, False
            self.result, self.is_accepted = None, True
