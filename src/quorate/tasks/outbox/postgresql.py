"""An outbox in a PostgreSQL that a URL names, reached in the same way as a store there."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from quorate.engines.postgresql.address import Address
from quorate.engines.postgresql.connection import Connection, ConnectionFailedError
from quorate.tasks.outbox.patience import SILENCE_SECONDS, Patience

CONNECT_SECONDS: Final = 5.0
"""For each server, unless the URL has a `connect_timeout`."""
WITHOUT_OWN_SCHEMA: Final = (
    "SELECT set_config('search_path', "
    """replace(current_setting('search_path'), '"$user"', 'pg_catalog'), true)"""
)


class LibpqSource:
    """The server of an address that takes writes. Its transactions begin with `first`."""

    dialect = "postgresql"

    def __init__(self, name: str, address: Address, *first: str) -> None:
        self.name = name
        self._address = address
        self._first = first
        self._connection: Connection | None = None
        self._preferred = 0
        self._patience = Patience(SILENCE_SECONDS)
        self._in_use = asyncio.Lock()

    async def run(self, *statements: str) -> Sequence[Any]:
        """Run statements, and return the rows of the last. Raises the errors of a connection."""
        async with self._in_use:
            if self._connection is None or not self._connection.is_open:
                self._connection = await self._connect()
            script = (
                # Serializable reads would make the application's transactions fail.
                "BEGIN ISOLATION LEVEL READ COMMITTED",
                # A server's process that waits for a lock does not notice that we gave up.
                f"SET LOCAL lock_timeout = {round(self._patience.seconds * 900)}",
                *self._first,
                *statements,
                "COMMIT",
            )
            with self._patience.trying():
                return await self._connection.rows(
                    ";".join(script).encode(), self._patience.seconds
                )

    async def close(self) -> None:
        """Close its connection. The next `run` opens another."""
        async with self._in_use:  # the relays of all queues share it
            if self._connection is not None:
                self._connection.close()

    async def _connect(self) -> Connection:
        """Try each server once, beginning with the one that worked last."""
        self._address.refresh()
        count, failures = len(self._address), []
        for server in [(self._preferred + step) % count for step in range(count)]:
            parameters = self._address.parameters(server) | {"target_session_attrs": "read-write"}
            self._preferred = server + 1  # also if the caller's time is up before this server's
            try:
                connection = await Connection.open(parameters, CONNECT_SECONDS)
            except ConnectionFailedError as failure:
                failures.append(str(failure))
            else:
                self._preferred = server
                return connection
        raise ConnectionFailedError("; ".join(dict.fromkeys(failures)))
