"""Deletes the rows that committed transactions have left in databases, many at a time."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Generic, TypeVar

from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Clock

SWEEP_NANOSECONDS: Final = 3600 * 10**9
"""How often a client that is no worker looks for old rows, in the databases that it uses."""
CLOSING_SECONDS: Final = 2.0
"""How long a client that closes tries to delete its last rows."""
Row = TypeVar("Row")

logger: logging.Logger = logging.getLogger("quorate.transactions")


class Leftovers(Generic[Row]):
    """The rows of one kind, which are gathered for some `seconds`. Errors are logged.

    `delete` gets a database's name, rows, and whether the client is closing. `sweep` deletes what
    dead processes have left in a database.
    """

    def __init__(
        self,
        scope: TaskScope,
        clock: Clock,
        seconds: float,
        delete: Callable[[str, list[Row], bool], Awaitable[None]],
        sweep: Callable[[str], Awaitable[None]],
    ) -> None:
        self._scope = scope
        self._clock = clock
        self._seconds = seconds
        self._delete = delete
        self._sweep = sweep
        self._rows: dict[str, dict[Row, None]] = defaultdict(dict)
        self._swept: dict[str, int] = {}

    def add(self, database: str, row: Row) -> None:
        """Delete a row soon."""
        if not self._rows:
            self._scope.clean_up(self._delete_soon(), name="transaction-leftovers")
        self._rows[database][row] = None

    async def sweep(self, database: str) -> None:
        """Delete the old rows of a database."""
        self._swept[database] = self._clock.monotonic()
        try:
            await self._sweep(database)
        except Exception as error:  # noqa: BLE001  drivers have errors of their own
            logger.warning("can't look for old transaction rows in %s: %s", database, error)

    async def sweep_if_due(self, database: str) -> None:
        """Do what `sweep` does, unless that was done in the last hour."""
        last = self._swept.get(database)
        if last is None or self._clock.monotonic() - last >= SWEEP_NANOSECONDS:
            await self.sweep(database)

    async def _delete_soon(self) -> None:
        try:
            await asyncio.sleep(self._seconds)
        except asyncio.CancelledError:
            # A short program would leave all its rows.
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOSING_SECONDS):
                    await self._delete_all(is_closing=True)
            raise
        for database in await self._delete_all(is_closing=False):
            await self.sweep_if_due(database)

    async def _delete_all(self, *, is_closing: bool) -> list[str]:
        gathered, self._rows = self._rows, defaultdict(dict)
        for database, rows in gathered.items():
            try:
                await self._delete(database, list(rows), is_closing)
            except Exception as error:  # noqa: BLE001  drivers have errors of their own
                logger.warning("can't delete old transaction rows in %s: %s", database, error)
        return list(gathered)
