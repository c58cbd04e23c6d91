"""The parts of the blocking client and its recipes that are written by hand."""

from __future__ import annotations

import asyncio
import functools
import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import copy_context
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from quorate.client.event_stream import EventStream
from quorate.client.portal import Portal, Resuming
from quorate.recipes.registry import CHECK
from quorate.runtime.interpreter.callbacks import finished, refuse_generator
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.store.types import Event

Wrapped = TypeVar("Wrapped")


@not_picklable
class Blocking(Generic[Wrapped]):
    """The base of the generated classes, which call an async object through a portal."""

    def __init__(self, portal: Portal, wrapped: Wrapped) -> None:
        self._portal = portal
        self._wrapped = wrapped


@not_picklable
class Events(Resuming[Event]):
    """The events of a watch, for a `for` loop; also a context manager that closes it.

    Once it has started, no event is missed, even between two loops. With a `timeout`, a loop ends
    after that many seconds without an event, and the next loop resumes where it stopped.
    """

    def __init__(self, portal: Portal, stream: EventStream) -> None:
        super().__init__(portal, functools.partial(_next_event, stream))
        self._stream = stream
        portal.call(stream.started)

    @property
    def revision(self) -> int:
        """The last revision whose events have all been returned."""
        # An event stays here if the call that fetched it was interrupted.
        waiting = list(self._ready)
        return waiting[0].kv.mod_revision - 1 if waiting else self._stream.revision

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
        self._portal.release(self._stream.close)


async def _next_event(stream: EventStream) -> list[Event]:
    event = await anext(stream, None)
    return [] if event is None else [event]


def in_thread(check: Callable[[], object] | None) -> Callable[[], Awaitable[bool]] | None:
    """Return an async function that runs a health check in a thread, also an async one.

    On the client's own loop, a check that blocks would hold up the renewal of all leases.
    """
    if check is None:
        return None
    refuse_generator(check, CHECK)

    def run(verdict: Future[Any]) -> None:
        try:
            result = check()
            is_async = inspect.isawaitable(result)
            verdict.set_result(asyncio.run(finished(result, CHECK)) if is_async else result)
        except Exception as error:  # noqa: BLE001  it is passed on
            verdict.set_exception(error)

    def start() -> Awaitable[bool]:
        verdict: Future[Any] = Future()
        verdict.set_running_or_notify_cancel()
        # Not in a pool, whose threads the interpreter would wait for: a check may hang.
        work = functools.partial(copy_context().run, run, verdict)
        threading.Thread(target=work, name="quorate-health-check", daemon=True).start()
        return asyncio.wrap_future(verdict)

    return start
