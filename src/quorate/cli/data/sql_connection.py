"""The shell's connection to a database, for blocking callers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing
from typing import Any

from quorate.client.generated.sync_database import SyncDatabase
from quorate.client.portal import iterate
from quorate.sql.client.connection import DatabaseConnection
from quorate.sql.client.parameters import storable
from quorate.sql.client.result import Result


class ShellConnection:
    """A `DatabaseConnection` that checks foreign keys, unless a PRAGMA says otherwise."""

    def __init__(self, database: SyncDatabase) -> None:
        self._portal = database._portal  # noqa: SLF001  it shares the client's thread
        self._connection = DatabaseConnection(database._wrapped)  # noqa: SLF001  the same
        self._connection.settings = {}

    @property
    def needs_end(self) -> bool:
        """Whether a transaction is open or lost."""
        return self._connection.needs_end

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open, and not lost."""
        return self._connection.in_transaction

    @property
    def is_plain(self) -> bool:
        """Whether its statements mean the same on any other connection."""
        return not (self._connection.settings or self._connection.has_temporary)

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> Result:
        """Run a statement. Raises QuorateError."""
        return Result(self._portal.call(lambda: self._connection.run(sql, (storable(parameters),))))

    def batch(self, statements: Iterable[str | tuple[str, Sequence[Any]]]) -> list[Result]:
        """Run statements that change rows in the open transaction, up to the first that fails."""
        given = [
            (each, ()) if isinstance(each, str) else (each[0], storable(each[1]))
            for each in statements
        ]
        return list(map(Result, self._portal.call(lambda: self._connection.run_together(given))))

    def stream(self, query: str, query_timeout: float | None) -> Iterator[Result]:
        """Give the result of a query in parts. See `DatabaseConnection.stream`."""

        async def pages() -> AsyncGenerator[list[Result]]:
            async with aclosing(self._connection.stream(query, query_timeout)) as parts:
                async for part in parts:
                    yield [Result(part)]

        return iterate(self._portal, pages())

    def roll_back(self) -> None:
        """Roll the transaction back, if there is one."""
        self._portal.call(self._connection.roll_back)
