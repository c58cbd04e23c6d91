"""The rows of a large result, which come from the node when a cursor asks for them."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import suppress

from quorate.errors import QuorateError, StatementFailed
from quorate.sql.client.spooled_rows import SpooledRows
from quorate.sql.entry import Row
from quorate.sql.requests import INTERRUPT, Rows


class StreamedRows:
    """The `first` rows, and the `parts` that follow. Dropping it ends the query on the node."""

    def __init__(self, first: list[Row], parts: AsyncGenerator[Rows]) -> None:
        self.fetched: deque[list[Row] | SpooledRows] = deque([first])
        """What has come. The reader takes it, in its own thread."""
        self.is_wanted = True
        """False once its reader is gone. Who has passed it on may still refer to it."""
        self._is_complete = False
        self._parts = parts
        self._error: BaseException | None = None

    async def fetch(self) -> None:
        """Get the next part, unless there is one. Raises what has ended the query, each time."""
        if not self.fetched and (part := await self._next_part()) is not None:
            self.fetched.append(part)

    async def spool(self) -> None:
        """Get all parts, into a temporary file. An error waits until the reader gets to it."""
        if not self.is_wanted:
            await self.close()
            return
        rest = SpooledRows(())
        try:
            with suppress(QuorateError):
                while (part := await self._next_part()) is not None:
                    rest.extend(part)
        finally:
            self.fetched.append(rest)

    async def close(self) -> None:
        """End the query on the node."""
        if not self._is_complete:
            self._error = self._error or StatementFailed("interrupted", INTERRUPT)
            await self._parts.aclose()

    async def _next_part(self) -> list[Row] | None:
        if self._error is not None:
            raise self._error
        try:
            part = await anext(self._parts, None)
        except BaseException as error:
            is_known = isinstance(error, QuorateError)
            self._error = error if is_known else StatementFailed("interrupted", INTERRUPT)
            raise
        self._is_complete = part is None
        return None if part is None else part.rows


class RowReader:
    """Iterates over streamed rows in a blocking program. `fetch` waits for their `fetch`."""

    def __init__(self, rows: StreamedRows, fetch: Callable[[], object]) -> None:
        self._rows = rows
        self._fetch = fetch
        self._part: Iterator[Row] = iter(())

    def __del__(self) -> None:
        self._rows.is_wanted = False

    def __iter__(self) -> RowReader:
        return self

    def __next__(self) -> Row:
        while (row := next(self._part, None)) is None:
            if not self._rows.fetched:
                self._fetch()
            if not self._rows.fetched:
                raise StopIteration
            self._part = iter(self._rows.fetched.popleft())
        return row
