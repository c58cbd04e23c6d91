"""Loads an existing SQLite file into an empty database, while some node runs an older release.

The rows travel in many transactions, so that a file may be larger than memory. Until the last one,
the database has the table `MARK`. A load that finds it knows that an earlier one was interrupted,
and begins anew.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final, TypeAlias

from quorate.errors import InvalidRequest, QuorateError, StatementFailed
from quorate.sql.client.inserts import inserts
from quorate.sql.client.loading import FOUND, MARK, check_empty
from quorate.sql.client.result import Result
from quorate.sql.client.sqlite_file import Item, SqliteFile, Table
from quorate.sql.names import quoted
from quorate.sql.requests import Statement

Run: TypeAlias = Callable[[tuple[Statement, ...]], Awaitable[list[Result]]]
"""Runs statements as one transaction."""
OnProgress: TypeAlias = Callable[[int, int], object]
"""Gets how much is done, and how much there is in all."""

Row: TypeAlias = tuple[Any, ...]

SETTINGS: Final = {"foreign_keys": 0}
"""The parents of rows may come later. Checks stay on: older followers would refuse such rows."""
USES_ROWIDS: Final = re.compile(
    r"(?is)CREATE\s+(VIRTUAL\s.*\bcontent\s*=|(TRIGGER|VIEW)\s.*\b(rowid|_rowid_|oid)\b)"
)
SENT_MAX: Final = 3
"""How many batches of rows are on their way at a time."""


async def load_file(database: str, run: Run, path: str, on_progress: OnProgress) -> int:
    """Copy the file at `path` into a database, and return how many rows it has.

    Raises InvalidRequest if the file can't be loaded, or if the database is not empty. If anything
    fails, the database is empty again, or the error says what to do.
    """
    # SQLite files are read in one thread, and closed there.
    thread = ThreadPoolExecutor(1, "quorate-load")
    loop = asyncio.get_running_loop()
    file = await loop.run_in_executor(thread, SqliteFile, path)
    try:
        for item in file.schema:
            if USES_ROWIDS.match(item.text):
                raise InvalidRequest(
                    f"{path}: the {item.kind} {item.name} depends on rowids, which only the new "
                    "release keeps: upgrade all nodes first"
                )
        await _clear(database, run)
        loading = _Loading(file, run, thread, on_progress)
        try:
            await loading.run()
        except BaseException as error:
            try:
                await _drop_all(run)
            except QuorateError as trouble:
                reason = str(error) or type(error).__name__
                raise QuorateError(
                    f"the load of {path} was interrupted ({reason}), and {database} has a part of "
                    "it: load the file again, which starts over"
                ) from trouble
            raise
        return file.rows
    finally:
        thread.submit(file.close)
        thread.shutdown(wait=False)


async def _clear(database: str, run: Run) -> None:
    """Remove what an interrupted load has left. Raises InvalidRequest for anything else."""
    (found,) = await run((Statement(FOUND),))
    check_empty(database, found)
    if found:
        await _drop_all(run)


async def _drop_all(run: Run) -> None:
    (found,) = await run((Statement(FOUND),))
    # The mark goes last: it was created first.
    await run(
        tuple(Statement(f"DROP {kind} {quoted(name)}", settings=SETTINGS) for kind, name in found)
    )


class _Loading:
    """One load of a file."""

    def __init__(
        self, file: SqliteFile, run: Run, thread: ThreadPoolExecutor, on_progress: OnProgress
    ) -> None:
        self._file = file
        self._run = run
        self._thread = thread
        self._on_progress = on_progress
        self._done = 0
        self._total = file.rows

    async def run(self) -> None:
        """Copy everything."""
        schema = self._file.schema
        await self._run(
            (
                Statement(f"CREATE TABLE {MARK}(file, what_to_do)"),
                Statement(
                    f"INSERT INTO {MARK} VALUES (?, 'load the file again: it begins anew')",  # noqa: S608  a constant
                    ((self._file.path,),),
                ),
            )
        )
        for item in schema:
            if item.kind == "table":
                await self._create(item)
        for table in self._file.tables:
            await self._copy(table)
        # Indexes are built faster from all rows, and triggers must not run for them.
        for kind in ("index", "view", "trigger"):
            for item in schema:
                if item.kind == kind:
                    await self._create(item)
        if await self._read(lambda: self._file.is_analyzed):
            await self._run((Statement("ANALYZE"),))
        settings = await self._read(self._file.settings)
        await self._run((*settings, Statement(f"DROP TABLE {MARK}")))

    async def _create(self, item: Item) -> None:
        try:
            await self._run((Statement(item.text, settings=SETTINGS),))
        except StatementFailed as error:
            raise self._explained(f"the {item.kind} {item.name}", error) from error

    async def _copy(self, table: Table) -> None:
        """Copy the rows of a table. Some batches are on their way at the same time."""
        batches = self._file.batches(table)
        sent: deque[asyncio.Task[None]] = deque()
        try:
            while (rows := await self._read(lambda: next(batches, None))) is not None:
                sent.append(asyncio.create_task(self._send(table, rows)))
                if len(sent) == SENT_MAX:
                    await sent.popleft()
            while sent:
                await sent.popleft()
        except StatementFailed as error:
            raise self._explained(f"a row of the table {table.name}", error) from error
        finally:
            for task in sent:
                task.cancel()
                with suppress(asyncio.CancelledError, QuorateError):
                    await task

    async def _send(self, table: Table, rows: list[Row]) -> None:
        statements = inserts(table.name, table.columns, rows)
        await self._run(
            tuple(Statement(text, tuple(given), settings=SETTINGS) for text, given in statements)
        )
        self._done += len(rows)
        self._on_progress(self._done, self._total)

    async def _read[Answer](self, function: Callable[[], Answer]) -> Answer:
        return await asyncio.get_running_loop().run_in_executor(self._thread, function)

    def _explained(self, what: str, error: StatementFailed) -> StatementFailed:
        return StatementFailed(f"{self._file.path}: {what} was refused: {error}", error.code)
