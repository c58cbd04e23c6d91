"""Runs the blocking calls of a library in threads, so that the event loop goes on.

They are not those of `concurrent.futures`: a call that hangs there keeps the program from ending.
"""

from __future__ import annotations

import asyncio
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any, Final

from quorate.errors import CLIENT_CLOSED, QuorateError, Unavailable
from quorate.runtime.concurrency.backoff import backoffs
from quorate.runtime.concurrency.tasks import wait_for_one

THREADS: Final = 32
"""How many requests a client has on their way to its object store."""
SLOW_BYTES_PER_SECOND: Final = 500_000
BUFFERED_SECONDS_MAX: Final = 50.0
CLOSE_SECONDS: Final = 2.0
FIRST_PAUSE_SECONDS: Final = 0.1
LAST_PAUSE_SECONDS: Final = 2.0
TRIES_AT_ONCE: Final = 3
"""So many copies of a call may hang before its timeout ends."""


class Threads:
    """The threads of one object store. `translate` turns its library's errors into ours."""

    def __init__(
        self, url: str, timeout: float, translate: Callable[[Exception], QuorateError]
    ) -> None:
        self._url = url
        self._timeout = timeout
        self._translate = translate
        self._calls: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = (
            SimpleQueue()
        )
        self._threads = self._running = self._sent = 0
        self._idle = asyncio.Event()
        self._idle.set()
        self._free = asyncio.Semaphore(THREADS)
        self._answered_at = 0.0
        self._moved_at = 0.0
        self._own = threading.local()
        self.is_closed = False
        self.setup = threading.Lock()
        """Held by the thread that connects for all."""

    async def run[Result](self, call: Callable[..., Result], *arguments: object) -> Result:
        """Return the result of a call. Raises Unavailable if it takes longer than the timeout."""
        try:
            await self._turn()
            async with asyncio.timeout(self._timeout):
                return await self._start(partial(call, *arguments))
        except TimeoutError:
            raise self._silence() from None

    async def patiently[Result](
        self, call: Callable[..., Result], *given: object, sent: int = 0
    ) -> Result:
        """Like `run`, but repeat a call for as long as the timeout if it fails or is throttled."""
        until, pauses = float("inf"), backoffs(FIRST_PAUSE_SECONDS, LAST_PAUSE_SECONDS)
        while True:
            try:
                return await self._transfer(partial(call, *given), sent)
            except TimeoutError:
                raise self._silence() from None
            except Unavailable:
                until, pause = min(until, time.monotonic() + self._timeout), next(pauses)
                if time.monotonic() + pause >= until or self.is_closed:
                    raise
            await asyncio.sleep(random.uniform(pause / 2, pause))  # noqa: S311  no secret

    async def _transfer[Result](self, call: Callable[[], Result], sent: int) -> Result:
        """Return the result of a call. The timeout only counts while no call has `moved` any bytes.

        Calls share a link, which may be slow. Buffers on the way hide the progress of the bytes
        that are `sent`, so these add some time. A call that stalls is started again. Its first try
        goes on, since the place may only be slow, and each has to end by itself if it is stuck.
        """

        def tracked() -> Result:
            self._own.progress = progress
            return call()

        await self._turn()
        begun, patience = time.monotonic(), self._timeout / (TRIES_AT_ONCE + 1)
        progress = SimpleNamespace(at=begun)
        tries = [self._start(tracked)]
        self._sent += sent
        try:
            while not (done := [each for each in tries if each.done()]):
                now = time.monotonic()
                buffered = min(self._sent / SLOW_BYTES_PER_SECOND, BUFFERED_SECONDS_MAX)
                if now >= max(begun, self._moved_at + buffered) + self._timeout:
                    raise TimeoutError
                has_stalled = now >= progress.at + buffered + patience
                if has_stalled and len(tries) < TRIES_AT_ONCE and not self._free.locked():
                    await self._free.acquire()
                    progress.at = now
                    tries.append(self._start(tracked))
                await wait_for_one(patience / 2, *tries)
            return min(done, key=lambda each: each.exception() is not None).result()
        finally:
            self._sent -= sent
            for each in tries:
                each.cancel()

    def moved(self) -> None:
        """Note that the call which this thread runs `patiently` has sent or received bytes."""
        self._moved_at = self._own.progress.at = time.monotonic()

    def _silence(self) -> Unavailable:
        return Unavailable(f"{self._url} did not answer within {self._timeout:g} s")

    async def _turn(self) -> None:
        """Wait for a thread. That is no failure as long as earlier calls get their answers."""
        while True:
            begun = time.monotonic()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._timeout):
                    await self._free.acquire()
                    return
            if max(self._answered_at, self._moved_at) < begun and not self._sent:
                raise TimeoutError

    def _start[Result](self, call: Callable[[], Result]) -> asyncio.Future[Result]:
        if self.is_closed:
            self._free.release()
            raise Unavailable(CLIENT_CLOSED)
        if self._running >= self._threads:
            self._threads += 1
            threading.Thread(target=self._work, name="quorate-objects", daemon=True).start()
        self._running += 1
        self._idle.clear()
        done: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._calls.put((call, done))
        return done

    def _work(self) -> None:
        while (job := self._calls.get()) is not None:
            self._do(*job)
            del job  # it may have megabytes

    def _do(self, call: Callable[[], Any], done: asyncio.Future[Any]) -> None:
        result, failure = None, None
        try:
            result = call()
        except QuorateError as error:
            failure = error
        except Exception as error:  # noqa: BLE001  each library has errors of its own
            failure = self._translate(error)  # without the cause, which may have a secret
        with suppress(RuntimeError):  # the loop is closed
            done.get_loop().call_soon_threadsafe(self._end, done, result, failure)

    def _end(self, done: asyncio.Future[Any], result: object, failure: Exception | None) -> None:
        # Only now, and not when the caller gives up: a place that hangs must not get ever more.
        self._free.release()
        self._running -= 1
        self._answered_at = time.monotonic()
        if not self._running:
            self._idle.set()
        if done.done():
            return
        if failure is None:
            done.set_result(result)
        else:
            done.set_exception(failure)

    async def close(self) -> None:
        """End the threads. One that hangs ends after the return."""
        self.is_closed = True
        for _ in range(self._threads):
            self._calls.put(None)
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS):
                await self._idle.wait()
