"""The twins of a `Database` and a `Transaction`, whose statements block: see `direct.py`."""

from __future__ import annotations

from functools import partial
from typing import Final

from quorate.client.direct import call_directly
from quorate.client.portal import Portal
from quorate.sql.client.database import Database, Transaction
from quorate.sql.client.direct_calls import plan_alone, plan_statement
from quorate.sql.client.result import Result
from quorate.sql.client.syntax import QUERIES, verb_of
from quorate.sql.requests import Statement
from quorate.store.types import ReadConsistency

SETS_MAX: Final = 100
"""More sets of parameters hardly fit into a request on the line, and would be encoded in vain."""


class DirectDatabase(Database):
    """Has only the methods that run statements with one request."""

    def __init__(self, portal: Portal, original: Database) -> None:
        self._portal = portal
        self._original = original

    async def _run(
        self,
        statements: tuple[Statement, ...],
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> list[Result]:
        database = self._original
        # A query may be long, and can be cancelled without a trace.
        goes_on = any(verb_of(each.text) not in QUERIES for each in statements)
        is_small = sum(len(each.parameters) for each in statements) <= SETS_MAX
        if is_small and (call := plan_alone(database, statements, consistency)):
            return call_directly(self._portal, call, goes_on=goes_on)
        on_loop = partial(database._run, statements, consistency)  # noqa: SLF001  its own twin
        return self._portal.call(on_loop, goes_on=goes_on)


class DirectTransaction(Transaction):
    """Has only `execute`."""

    def __init__(self, portal: Portal, original: Transaction) -> None:
        self._portal = portal
        self._original = original

    async def _run(self, statements: tuple[Statement, ...]) -> list[Result]:
        if (call := plan_statement(self._original, statements)) is not None:
            return call_directly(self._portal, call, goes_on=False)
        return self._portal.call(partial(self._original._run, statements))  # noqa: SLF001  its own twin
