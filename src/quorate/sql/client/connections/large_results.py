"""Puts together a result that comes in parts."""

from __future__ import annotations

import weakref
from collections.abc import (
    AsyncGenerator,
)
from contextlib import aclosing

from msgspec.structs import replace

from quorate.sql.client.connections.state import (
    ClientState,
)
from quorate.sql.client.spooled_rows import SpooledRows
from quorate.sql.client.streamed_rows import StreamedRows
from quorate.sql.requests import (
    Rows,
    Statement,
)


async def read_stream(state: ClientState, query: Statement, *, streams: bool = False) -> Rows:
    """Run a query outside of any transaction, however large its result is."""
    parts = state.channel.stream(query, None)
    part = await anext(parts)
    first = Rows(part.columns, part.rows, 0, state.last_row)
    return await joined(state, first, parts, streams=streams)


async def joined(
    state: ClientState, first: Rows, parts: AsyncGenerator[Rows], *, streams: bool
) -> Rows:
    """Return a result whose first part has come. If it `streams`, the rest is fetched on demand."""
    if streams:
        streamed = StreamedRows(first.rows, parts)
        state.unread = weakref.ref(streamed)
        return replace(first, rows=streamed)
    rows = SpooledRows(first.rows) if state.channel.spools else first.rows
    async with aclosing(parts):
        async for part in parts:
            rows.extend(part.rows)
    return replace(first, rows=rows)
