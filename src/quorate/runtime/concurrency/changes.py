"""Iterators whose readers may give up waiting. They go on later, or say that they can't."""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from functools import wraps
from types import TracebackType
from typing import Any, Final, Generic, TypeVar, cast

from quorate.errors import InvalidRequest
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import ended, ignore_error
from quorate.runtime.interpreter.process_bound import OwningProcess, not_picklable

Item = TypeVar("Item")

CUT_SHORT: Final = (
    "this iteration was interrupted or has failed, so the rest of its items would be missing: "
    "start a new one"
)


@not_picklable
class Changes(AsyncGenerator[Item], Generic[Item]):
    """Iterates over the items of `pages`.

    A deadline that ends a call would also end a plain generator, with what it was about to return.
    This one goes on with the next call. With a `timeout` a loop ends after so many seconds without
    an item, and another one goes on where it ended.
    """

    _next: asyncio.Task[list[Item]] | None = None
    """Python also finalizes an object whose constructor was interrupted."""

    def __init__(
        self,
        pages: AsyncGenerator[list[Item]],
        timeout: float | None,
        is_moving: Callable[[], bool] | None = None,
    ) -> None:
        self._is_moving = is_moving
        self._pages = pages
        self._timeout = timeout
        self._process = OwningProcess()
        self._items: deque[Item] = deque()

    async def __anext__(self) -> Item:
        if not self._items:
            self._items.extend(await self.next_page())
        if not self._items:
            raise StopAsyncIteration
        return self._items.popleft()

    async def next_page(self) -> list[Item]:
        """Return all items that are there, after waiting for one. None are there at the end."""
        self._process.check()
        if self._items:
            page = list(self._items)
            self._items.clear()
            return page
        task = self.fetch()
        async with stopping_after(self._timeout, self._is_moving):
            await ended(task)
        if not task.done():
            return []
        self._next = None
        return task.result()

    def fetch(self) -> asyncio.Task[list[Item]]:
        """Begin to get the next page. Raises RuntimeError if no event loop runs."""
        if self._next is None:
            # A task of its own, which is not cancelled together with a call that waits for it.
            self._next = asyncio.get_running_loop().create_task(_next_of(self._pages))
            self._next.add_done_callback(ignore_error)
        return self._next

    async def asend(self, value: None) -> Item:
        """Return the next item."""
        del value
        return await anext(self)

    async def athrow(
        self,
        kind: type[BaseException] | BaseException,
        value: BaseException | object = None,
        trace: TracebackType | None = None,
        /,
    ) -> Any:
        """End it, and raise the error."""
        del trace
        await self.aclose()
        raise value if isinstance(value, BaseException) else kind

    async def aclose(self) -> None:
        """End it. In a forked child it does nothing: its task is the parent's."""
        if not self._process.is_current:
            return
        task, self._next = self._next, None
        if task is not None:
            task.cancel()
            await ended(task)
        await self._pages.aclose()

    def __del__(self, is_exiting: Callable[[], bool] = sys.is_finalizing) -> None:
        # At exit, Python may have cleared the globals of all our modules.
        if not is_exiting() and self._next is not None and self._process.is_current:
            with suppress(RuntimeError):  # its event loop is closed
                self._next.get_loop().call_soon_threadsafe(self._next.cancel)


def whole_or_error[Function: Callable[..., Any]](function: Function) -> Function:
    """Decorate an async generator, so that it raises InvalidRequest after a cancelled `anext`.

    The cancellation ends it, and it would otherwise seem to be complete.
    """

    @wraps(function)
    def start(*given: object, **named: object) -> AsyncGenerator[Any]:
        return _WholeOrError(function(*given, **named))

    return cast("Function", start)


@not_picklable
class _WholeOrError(AsyncGenerator[Item]):
    def __init__(self, items: AsyncGenerator[Item]) -> None:
        self._items = items
        self._is_cut = False

    async def __anext__(self) -> Item:
        if self._is_cut:
            raise InvalidRequest(CUT_SHORT)
        try:
            return await self._items.__anext__()
        except asyncio.CancelledError:
            self._is_cut = True
            raise

    async def asend(self, value: None) -> Item:
        del value
        return await anext(self)

    async def athrow(self, *error: Any) -> Item:
        return await self._items.athrow(*error)

    async def aclose(self) -> None:
        await self._items.aclose()


async def singly[Item](items: AsyncGenerator[Item]) -> AsyncGenerator[list[Item]]:
    """Give each item as a page of its own."""
    async with aclosing(items):
        async for item in items:
            yield [item]


async def _next_of[Item](pages: AsyncGenerator[list[Item]]) -> list[Item]:
    async for page in pages:
        if page:
            return page
    return []
