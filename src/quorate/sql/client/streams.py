"""Reads results and files of any size from a node, one part after the other."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Final

from quorate.errors import QuorateError, StatementFailed
from quorate.sql.client.router import Make, SqlRouter, StreamLink
from quorate.sql.requests import OpenStream, ReadStream, SqlAnswer, Statement, StreamPart
from quorate.store.types import ReadConsistency

INTERRUPTED: Final = 9
"""SQLite's code for a statement that was stopped."""


async def read_parts(  # noqa: PLR0913  the fields of its request
    router: SqlRouter,
    database: str,
    statement: Statement | None,
    consistency: ReadConsistency,
    patience: float | None = None,
    *,
    patient: bool = False,
    keeps_position: bool = False,
) -> AsyncGenerator[StreamPart]:
    """Give the parts of a query's result, or of the whole database as a file.

    The next part is fetched while the caller works with one. The node holds one state of the
    database until the end, or until the generator is closed. Raises StatementFailed if the next
    rows take longer than `patience` seconds. A `patient` one waits for a node that is behind.
    """
    # The node shows that it works before the client gives up.
    seconds = router.timeout / 2

    def open_stream(request: int) -> OpenStream:
        return OpenStream(request, database, statement, consistency, seconds, keeps_position)

    until = _end_of(patience)
    async with _stopping_at(until):
        line, answer = await router.open_line(database, open_stream, patient=patient)
    async with aclosing(_parts(line, answer, database, seconds, patience, until)) as parts:
        async for part in parts:
            yield part


async def read_from_node(
    router: SqlRouter, database: str, node: str, make: Make
) -> AsyncGenerator[StreamPart]:
    """Give the parts of a stream that a request opens on one node."""
    line, answer = await router.line_to(node, make)
    async with aclosing(_parts(line, answer, database, router.timeout / 2)) as parts:
        async for part in parts:
            yield part


async def _parts(
    line: StreamLink,
    answer: SqlAnswer,
    database: str,
    seconds: float,
    patience: float | None = None,
    until: float | None = None,
) -> AsyncGenerator[StreamPart]:
    following: asyncio.Task[StreamPart] | None = None
    try:
        assert isinstance(answer, StreamPart)
        part = answer
        while not part.ends:
            following = asyncio.create_task(_read(line, database, seconds))
            if part.content:
                yield part
                until = _end_of(patience)
            async with _stopping_at(until):
                part = await following
        yield part
    finally:
        if following is not None:
            following.cancel()
            with suppress(asyncio.CancelledError, QuorateError):
                await following
        await line.close()


def _end_of(patience: float | None) -> float | None:
    return None if patience is None else asyncio.get_running_loop().time() + patience


@asynccontextmanager
async def _stopping_at(until: float | None) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout_at(until):
            yield
    except TimeoutError as error:
        raise StatementFailed(
            "the query was stopped, because its next rows took too long", INTERRUPTED
        ) from error


async def _read(line: StreamLink, database: str, seconds: float) -> StreamPart:
    answer = await line.ask(lambda request: ReadStream(request, database, seconds))
    assert isinstance(answer, StreamPart)
    return answer
