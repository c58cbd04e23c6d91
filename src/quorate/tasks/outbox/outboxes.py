"""The outboxes that one client knows, so that it sees tasks which no worker has taken yet."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from quorate.ledger.task_records import QUEUE_NAME
from quorate.store.port import Store
from quorate.tasks.inspection import ownership_of
from quorate.tasks.outbox.relay import (
    OutboxError,
    Relay,
    Row,
    Tables,
    ask,
    has_own_table,
    page_of,
    portions_of,
    with_tasks,
)
from quorate.tasks.outbox.sources import Source, sources_of_store
from quorate.tasks.outbox.table import TABLE, start_in_row
from quorate.tasks.queue import TaskQueue
from quorate.tasks.starts import Start

logger: logging.Logger = logging.getLogger("quorate.client")


class Backlog(NamedTuple):
    """The rows of one queue that wait for a worker."""

    rows: int = 0
    oldest_ms: int = 0


class Outboxes:
    """The databases that a program has named, and that of the store itself."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._own = sources_of_store(store)
        self._added: list[Source] = []

    def add(self, source: Source) -> None:
        """Add a database."""
        self._added.append(source)

    @property
    def sources(self) -> list[Source]:
        """All databases. Two with one address may still have different tables, by their schemas."""
        return [*self._added, *self._own]

    async def existing(self) -> list[str]:
        """Return the addresses of the databases that have the table."""
        found: list[str] = []

        async def note(source: Source) -> None:
            found.append(source.name)

        await self._visit(note)
        return found

    async def collect(self, queue: TaskQueue, number: str) -> None:
        """Move a task to the store now, by its number or that of its name, if an outbox has it."""

        async def move(source: Source) -> None:
            ownership, revision = await ownership_of(self._store)
            if not await queue.is_inherited(ownership, revision or 0):
                await Relay(queue, source).move_one(number)

        await self._visit(move)

    async def backlogs(self) -> dict[str, Backlog]:
        """Count the rows that are not in the store yet, by queue."""
        found: dict[str, Backlog] = {}

        async def count(source: Source) -> None:
            for (name,) in await ask(source, f"SELECT DISTINCT queue FROM {TABLE}"):
                if QUEUE_NAME.fullmatch(name):
                    rows, age_ms = await Relay(TaskQueue(self._store, name), source).backlog()
                    before = found.get(name, Backlog())
                    found[name] = Backlog(before.rows + rows, max(before.oldest_ms, age_ms))

        await self._visit(count)
        return found

    async def each_row(self, visit: Callable[[str, Start], None]) -> None:
        """Call a function with the id and the task of each row, also of some that were moved."""

        async def read(source: Source) -> None:
            for (name,) in await ask(source, f"SELECT DISTINCT queue FROM {TABLE}"):
                seq = 0
                while QUEUE_NAME.fullmatch(name) and (rows := await _page(source, name, seq)):
                    seq = rows[-1].seq
                    for portion in portions_of(rows):
                        for row in await with_tasks(source, name, portion):
                            with suppress(ValueError, msgspec.DecodeError):  # workers report it
                                visit(f"{name}-{row.number}", start_in_row(row.task))

        await self._visit(read)

    async def _visit(self, work: Callable[[Source], Awaitable[None]]) -> None:
        tables: Tables = {}
        for source in self.sources:
            try:
                if await has_own_table(source, tables):
                    await work(source)
            except OutboxError as error:
                logger.warning("can't read the outbox in %s: %s", source.name, error)
            finally:
                await source.close()  # programs that look now and then must not keep a connection


async def _page(source: Source, queue: str, after: int) -> list[Row]:
    return await page_of(source, queue, f"seq > {after} ORDER BY seq")
