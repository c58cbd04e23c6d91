"""An iterator over changes whose readers may give up waiting, and go on later."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from types import TracebackType
from typing import Any, Generic, TypeVar

from quorate.runtime.concurrency.tasks import ended

Item = TypeVar("Item")


class Changes(AsyncGenerator[Item, None], Generic[Item]):
    """Iterates over the items of `pages`.

    A deadline that ends a call would also end a plain generator, with what it was about to return.
    This one goes on with the next call. With a `timeout` a loop ends after so many seconds without
    an item, and another one goes on where it ended.
    """

    def __init__(self, pages: AsyncGenerator[list[Item], None], timeout: float | None) -> None:
        self._pages = pages
        self._timeout = timeout
        self._items: deque[Item] = deque()
        self._next: asyncio.Task[list[Item]] | None = None

    async def __anext__(self) -> Item:
        if not self._items:
            self._items.extend(await self.next_page())
        if not self._items:
            raise StopAsyncIteration
        return self._items.popleft()

    async def next_page(self) -> list[Item]:
        """Return all items that are there, after waiting for one. None are there at the end."""
        if self._items:
            page = list(self._items)
            self._items.clear()
            return page
        if self._next is None:
            # A task of its own, which is not cancelled together with this call.
            self._next = asyncio.create_task(_next_of(self._pages))
            self._next.add_done_callback(_see_error)
        try:
            async with asyncio.timeout(self._timeout):
                await ended(self._next)
        except TimeoutError:
            return []
        task, self._next = self._next, None
        return task.result()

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
        """End it."""
        task, self._next = self._next, None
        if task is not None:
            task.cancel()
            await ended(task)
        await self._pages.aclose()

    def __del__(self) -> None:
        if self._next is not None:
            with suppress(RuntimeError):  # its event loop is closed
                self._next.get_loop().call_soon_threadsafe(self._next.cancel)


async def singly(items: AsyncGenerator[Item, None]) -> AsyncGenerator[list[Item], None]:
    """Give each item as a page of its own."""
    async with aclosing(items):
        async for item in items:
            yield [item]


async def _next_of(pages: AsyncGenerator[list[Item], None]) -> list[Item]:
    async for page in pages:
        if page:
            return page
    return []


def _see_error(task: asyncio.Task[list[Item]]) -> None:
    """Keep asyncio from reporting an error that nobody waits for any more."""
    if not task.cancelled():
        task.exception()
