"""Runs the blocking calls of a library in threads, so that the event loop goes on."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from typing import Final, TypeVar

from quorate.errors import CLIENT_CLOSED, QuorateError, Unavailable

THREADS: Final = 32
"""How many requests a client has on their way to its object store."""
PAGE: Final = 1_000

Result = TypeVar("Result")


class Threads:
    """The threads of one object store. `translate` turns its library's errors into ours."""

    def __init__(
        self, url: str, timeout: float, translate: Callable[[Exception], QuorateError]
    ) -> None:
        self._url = url
        self._timeout = timeout
        self._translate = translate
        self._pool = ThreadPoolExecutor(THREADS, "quorate-objects")
        self._free = asyncio.Semaphore(THREADS)
        self._answered_at = 0.0
        self._is_closed = False
        self.setup = threading.Lock()
        """Held by the thread that connects for all."""

    async def run(self, call: Callable[..., Result], *arguments: object) -> Result:
        """Return the result of a call. Raises Unavailable if it takes longer than the timeout."""
        loop = asyncio.get_running_loop()
        try:
            await self._turn()
            try:
                if self._is_closed:
                    raise Unavailable(CLIENT_CLOSED)
                async with asyncio.timeout(self._timeout):
                    result = await loop.run_in_executor(self._pool, self._call, call, arguments)
            finally:
                self._free.release()
        except TimeoutError:
            raise Unavailable(f"{self._url} did not answer within {self._timeout:g} s") from None
        self._answered_at = loop.time()
        return result

    async def _turn(self) -> None:
        """Wait for a thread. That is no failure as long as earlier calls get their answers."""
        now = asyncio.get_running_loop().time
        while True:
            begun = now()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._timeout):
                    await self._free.acquire()
                    return
            if self._answered_at < begun:
                raise TimeoutError

    def _call(self, call: Callable[..., Result], arguments: tuple[object, ...]) -> Result:
        try:
            return call(*arguments)
        except QuorateError:
            raise
        except Exception as error:  # noqa: BLE001  each library has errors of its own
            # Without the cause, whose text and variables may have a secret.
            raise self._translate(error) from None

    async def pages(self, names: Iterator[str]) -> AsyncIterator[list[str]]:
        """Iterate over what a blocking iterator gives, some at a time."""
        while page := await self.run(lambda: list(islice(names, PAGE))):
            yield page

    async def close(self, end: Callable[[], None] = lambda: None) -> None:
        """Call `end` after the last running call. If one hangs, that happens after the return."""
        self._is_closed = True

        def finish() -> None:
            self._pool.shutdown(cancel_futures=True)
            end()

        last = ThreadPoolExecutor(1, "quorate-objects")
        try:
            ending = asyncio.get_running_loop().run_in_executor(last, finish)
        except RuntimeError:  # the interpreter is ending, and has joined all threads
            end()
            return
        last.shutdown(wait=False)
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout):
                await asyncio.shield(ending)
