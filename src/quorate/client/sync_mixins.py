"""The parts of the blocking client and its recipes that are written by hand."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from types import TracebackType
from typing import Any, Self

from quorate.client.event_stream import EventStream
from quorate.client.portal import Portal
from quorate.recipes.registry import CHECK
from quorate.runtime.interpreter.callbacks import finished, refuse_generator
from quorate.store.types import Event


class Events:
    """The events of a watch, for a `for` loop; also a context manager that closes it.

    Once it has started, no event is missed, even between two loops. With a `timeout`, a loop ends
    after that many seconds without an event, and the next loop resumes where it stopped.
    """

    def __init__(self, portal: Portal, stream: EventStream) -> None:
        self._portal = portal
        self._stream = stream
        portal.call(stream.started)

    @property
    def revision(self) -> int:
        """The last revision whose events have all been returned."""
        return self._stream.revision

    def __iter__(self) -> Iterator[Event]:
        return self

    def __next__(self) -> Event:
        event = self._portal.call(self._next_event)
        if event is None:
            raise StopIteration
        return event

    async def _next_event(self) -> Event | None:
        return await anext(self._stream, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop watching."""
        self._portal.call(self._stream.close)


def in_thread(check: Callable[[], object] | None) -> Callable[[], Awaitable[bool]] | None:
    """Return an async function that runs a health check in a thread, also an async one.

    On the client's own loop, a check that blocks would hold up the renewal of all leases.
    """
    if check is None:
        return None
    refuse_generator(check, CHECK)

    def run() -> Any:
        result = check()
        return asyncio.run(finished(result, CHECK)) if inspect.isawaitable(result) else result

    return functools.partial(asyncio.to_thread, run)
