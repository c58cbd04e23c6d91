"""Sends the calls of one turn of the event loop as one request."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from typing import Generic, TypeAlias, TypeVar

from quorate.errors import CLIENT_CLOSED, OutcomeUnknown, QuorateError, Unavailable
from quorate.protocol.leaderless import MapConsistency
from quorate.runtime.concurrency.tasks import ended

Item = TypeVar("Item")
Result = TypeVar("Result")
Group: TypeAlias = tuple[bytes, MapConsistency]
"""A map's name and a level. Only calls that agree on both share a request."""


class Together(Generic[Item, Result]):
    """`send` returns a result or an error for each item. `writes` says whether it changes data."""

    def __init__(
        self,
        send: Callable[
            [bytes, Sequence[Item], MapConsistency], Awaitable[Sequence[Result | QuorateError]]
        ],
        *,
        writes: bool,
    ) -> None:
        self._send = send
        self._closed_error = OutcomeUnknown if writes else Unavailable
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[Group, list[tuple[Item, asyncio.Future[Result]]]] = {}
        self._tasks: dict[asyncio.Task[None], list[tuple[Item, asyncio.Future[Result]]]] = {}

    def add(self, name: bytes, item: Item, level: MapConsistency) -> asyncio.Future[Result]:
        """Return the future of an item's result."""
        calls = self._waiting.get((name, level))
        if calls is None:
            calls = self._waiting[name, level] = []
            # Not in the first caller's context, whose `pymongo.timeout()` would end all calls.
            run = self._run((name, level))
            task = self._loop.create_task(run, name="maps-together", context=Context())
            self._tasks[task] = calls
            task.add_done_callback(self._end)
        future: asyncio.Future[Result] = self._loop.create_future()
        calls.append((item, future))
        return future

    async def _run(self, group: Group) -> None:
        calls = [call for call in self._waiting.pop(group) if not call[1].cancelled()]
        results = await self._send(group[0], [item for item, _ in calls], group[1])
        for (_, future), result in zip(calls, results, strict=True):
            if future.done():
                continue
            if isinstance(result, QuorateError):
                future.set_exception(result)
            else:
                future.set_result(result)

    def _end(self, task: asyncio.Task[None]) -> None:
        calls = self._tasks.pop(task)
        if error := self._closed_error(CLIENT_CLOSED) if task.cancelled() else task.exception():
            for _, future in calls:
                if not future.done():
                    future.set_exception(error)

    async def close(self) -> None:
        """End the calls that still wait."""
        self._waiting.clear()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        for task in tasks:
            await ended(task)
