"""Keeps results of any size out of a node's memory.

A connection reads a large result in parts, and joins them. Here it is stopped between two requests.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, cast

from quorate.client.async_client import AsyncClient
from quorate.errors import LimitExceeded
from quorate.runtime.real.ports import real_ports
from quorate.sql.client.database import Database
from quorate.sql.client.router import Make, SqlRouter
from quorate.sql.requests import StatementsRan, decode_results
from quorate.sql.server.statements.connection import RESULT_BYTES_MAX, VALUE_BYTES

SMALL_BYTES: Final = 1024
"""A smaller answer is no part of a large result."""
TOO_LARGE: Final = (
    f"the result has over {RESULT_BYTES_MAX} bytes: read it in parts, with LIMIT or a condition"
)


@dataclass
class _Received:
    """What one statement has got so far. The last answer is counted only if more is asked for."""

    size: int = 0
    last: bytes = b""

    def check(self) -> None:
        last, self.last = self.last, b""
        if len(last) > SMALL_BYTES:
            values = sum(len(each.rows) * len(each.columns) for each in decode_results(last))
            self.size += max(len(last), values * VALUE_BYTES)
            if self.size > RESULT_BYTES_MAX:
                raise LimitExceeded(TOO_LARGE)


_received: Final[ContextVar[_Received | None]] = ContextVar("received", default=None)


@contextmanager
def one_result() -> Iterator[None]:
    """Count all answers that this task gets in the body as parts of one result."""
    token = _received.set(received := _Received())
    try:
        yield
    finally:
        received.last = b""  # tasks that the body has started may still ask
        _received.reset(token)


class BoundedRouter:
    """A router that raises LimitExceeded instead of fetching more than one answer may have."""

    def __init__(self, router: SqlRouter) -> None:
        self._router = router

    def __getattr__(self, name: str) -> Any:
        return getattr(self._router, name)

    async def ask(self, database: str, make: Make, **options: Any) -> StatementsRan:
        """Return the answer of the node that leads the database."""
        received = _received.get() or _Received()
        received.check()
        answer = await self._router.ask(database, make, **options)
        received.last = answer.results
        return answer

    async def open_line(self, _database: str, _make: Make, **_options: Any) -> Any:
        """Refuse: a connection opens a stream only for a result that was too large."""
        raise LimitExceeded(TOO_LARGE)


def bounded_database(client: AsyncClient, name: str) -> Database:
    """Return a database whose connections refuse a result that one answer can't hold."""
    router = BoundedRouter(client._database_router())  # noqa: SLF001  no program needs it
    return Database(cast("SqlRouter", router), real_ports().randomness, name)
