"""The parts of the blocking databases that are written by hand."""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AbstractContextManager, aclosing
from functools import partial
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from quorate.client._direct_sql import DirectDatabase, DirectTransaction
from quorate.client.blocks import guard, guarded
from quorate.client.direct import DirectCalls, call_directly, may_call_directly
from quorate.client.portal import iterate
from quorate.errors import StatementFailed
from quorate.runtime.interpreter.callbacks import plain_function
from quorate.sql.client.database import Database, Transaction, Tries
from quorate.sql.client.direct_calls import plan_commit
from quorate.sql.client.parameters import Given, plain, storable
from quorate.sql.client.result import Result
from quorate.sql.client.syntax import QUERIES, verb_of
from quorate.sql.local_replica.scopes import is_in_scope
from quorate.store.types import ReadConsistency

TransactionT = TypeVar("TransactionT", bound=AbstractContextManager[Any])


def may_write(sql: object) -> bool:
    """Return False for a query, which may be long and can be cancelled without a trace."""
    return not isinstance(sql, str) or verb_of(sql) not in QUERIES


class DatabaseBody(DirectCalls[Database], Generic[TransactionT]):
    """Runs functions as transactions, and gives results of any size in parts."""

    def _make_twin(self) -> Database:
        self._timeout = self._wrapped.timeout
        return DirectDatabase(self._portal, self._wrapped)

    @property
    def timeout(self) -> float:
        """How long a call may take, in seconds. You can change it."""
        return self._wrapped.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._wrapped.timeout = self._timeout = seconds

    def _read_locally(
        self, sql: str, parameters: Given, consistency: ReadConsistency
    ) -> Result | None:
        """Return the result of a query in a read scope, or None if the nodes have to run it."""
        replica, portal = self._wrapped._replica_for(consistency), self._portal  # noqa: SLF001  its own twin
        if replica is None or not is_in_scope() or may_write(sql):
            return None
        text, values = plain(sql), storable(parameters)
        on_loop = partial(portal.call, partial(replica.read, text, values, seconds=self.timeout))
        if may_call_directly(portal, self._wrapped.timeout):
            rows = replica.read_blocking(text, values, 0, portal.run, on_loop)
        else:  # the query has to wait for the thread's interrupted write
            rows = on_loop()
        return None if rows is None else Result(rows)

    def batches(
        self,
        sql: str,
        parameters: Given = (),
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
        timeout: float | None = None,
    ) -> Iterator[Result]:
        """Iterate over the rows of a query like `stream`, in batches of up to 2,000.

        There is always at least one batch, so you get the columns even if there are no rows.
        """

        async def each() -> AsyncGenerator[list[Result]]:
            batches = self._wrapped.batches(
                sql, parameters, consistency=consistency, timeout=timeout
            )
            async with aclosing(batches):
                async for rows in batches:
                    yield [rows]

        return iterate(self._portal, each())

    def transaction(self) -> TransactionT:
        """Return an interactive transaction, which can span several calls."""
        raise NotImplementedError

    def run[Returned](self, function: Callable[[TransactionT], Returned]) -> Returned:
        """Call a function with a transaction, and commit it. Return the function's result.

        If the transaction is lost, for example because its node failed, the function is called
        again.
        """
        function = plain_function(function, "run(): function")
        tries = Tries(time.monotonic, self._wrapped.timeout)
        while True:
            try:
                with self.transaction() as transaction:
                    return function(transaction)
            except StatementFailed as error:
                if not tries.allows_another(error):
                    raise


class TransactionBody(DirectCalls[Transaction]):
    """Commits at the end of a `with`, and rolls back after an exception."""

    def _make_twin(self) -> Transaction:
        self._timeout = self._wrapped._database.timeout  # noqa: SLF001  its own twin
        return DirectTransaction(self._portal, self._wrapped)

    def commit(self) -> None:
        """Commit the transaction. This also happens at the end of the `with`.

        If it fails, the transaction has ended, and another call raises the same error.
        """
        if not self._commit_directly():
            self._portal.call(self._wrapped.commit, goes_on=True)

    def _commit_directly(self) -> bool:
        is_direct = self._twin is not None and may_call_directly(self._portal, self._timeout)
        if not is_direct or (call := plan_commit(self._wrapped)) is None:
            return False
        call_directly(self._portal, call, goes_on=True)
        return True

    def __enter__(self) -> Self:
        self._wrapped._enter()  # noqa: SLF001  it waits for nothing, so it needs no portal
        guard(self, partial(self._portal.finish_later, self._wrapped.rollback))
        return self

    @guarded()
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None and self._commit_directly():
            return
        # Without a client nothing is left to roll back, but a commit must say that it has failed.
        end = self._portal.finish if error is None else self._portal.release
        end(lambda: self._wrapped.__aexit__(kind, error, trace))
