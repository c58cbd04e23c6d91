"""Threads for blocking calls that still work after the main thread has ended.

From then on, every `ThreadPoolExecutor` refuses work, and so does `asyncio.to_thread`. But other
threads and `atexit` handlers may still use a client.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any


class LastingExecutor(ThreadPoolExecutor):
    """A pool that gives each call a thread of its own once Python has ended the pool's threads."""

    _is_closed = False

    def submit[Result](
        self, fn: Callable[..., Result], /, *args: Any, **kwargs: Any
    ) -> Future[Result]:
        """Start a call. Raises RuntimeError after `shutdown`."""
        future: Future[Result] = Future()
        # A pool that fails to start a thread has queued the call nevertheless.
        once = threading.Lock()

        def run() -> None:
            if once.acquire(blocking=False) and future.set_running_or_notify_cancel():
                try:
                    future.set_result(fn(*args, **kwargs))
                except BaseException as error:  # noqa: BLE001  the caller gets it
                    future.set_exception(error)

        try:
            super().submit(run)
        except RuntimeError:
            if self._is_closed:
                raise
            try:
                threading.Thread(target=run, name="quorate-late", daemon=True).start()
            except RuntimeError:
                run()  # `atexit` handlers may start no threads
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002  as in the base class
        """Take no more calls. Those that were submitted are made."""
        del cancel_futures
        self._is_closed = True
        super().shutdown(wait)


def start_thread[Result](call: Callable[[], Result]) -> Future[Result]:
    """Start a call in a thread of its own."""
    executor = LastingExecutor(1, "quorate-call")
    try:
        return executor.submit(call)
    finally:
        executor.shutdown(wait=False)


async def in_thread[Result](call: Callable[[], Result]) -> Result:
    """Return the result of a rare call that blocks."""
    return await asyncio.wrap_future(start_thread(call))
