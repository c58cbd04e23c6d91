"""Waits for a socket that a library such as libpq reads and writes by itself, on any event loop.

The default loop of Windows has no `add_reader`. For such a loop, another one in a thread does the
waiting. The callbacks still run on the caller's loop.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import cache
from typing import Any

from quorate.platforms import forks
from quorate.platforms.loops import new_event_loop

Callback = Callable[[], object]


async def on_watching_loop[Result](work: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine that needs `add_reader`: on the running loop, if that has it."""
    if _can_watch(asyncio.get_running_loop()):
        return await work
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, _helper()))


def watch(descriptor: int) -> WatchedSocket:
    """Return a copy of a socket for the running loop. The original may be closed at any time."""
    loop = asyncio.get_running_loop()
    kind = WatchedSocket if _can_watch(loop) else _WatchedInThread
    copy = socket.dup(descriptor)
    forks.keep_from_children(descriptor)
    forks.keep_from_children(copy)
    return kind(loop, copy)


class WatchedSocket:
    """Calls functions for as long as a socket is readable or writable."""

    def __init__(self, loop: asyncio.AbstractEventLoop, descriptor: int) -> None:
        self._loop = loop
        self.descriptor = descriptor

    def add_reader(self, callback: Callback) -> None:
        """Call a function whenever there is something to read."""
        self._loop.add_reader(self.descriptor, callback)

    def add_writer(self, callback: Callback) -> None:
        """Call a function whenever there is room to write."""
        self._loop.add_writer(self.descriptor, callback)

    def remove_writer(self) -> None:
        """Stop calling the function of `add_writer`."""
        self._loop.remove_writer(self.descriptor)

    def close(self) -> None:
        """Stop all calls, and close the copy."""
        self._loop.remove_reader(self.descriptor)
        self._loop.remove_writer(self.descriptor)
        socket.close(self.descriptor)


class _WatchedInThread(WatchedSocket):
    """The helper reports each readiness once, and looks again after the callback has run."""

    def __init__(self, loop: asyncio.AbstractEventLoop, descriptor: int) -> None:
        super().__init__(loop, descriptor)
        self._helper = _helper()
        self._callbacks: dict[bool, Callback] = {}
        """By whether they write."""

    def add_reader(self, callback: Callback) -> None:
        self._callbacks[False] = callback
        self._ask(writes=False)

    def add_writer(self, callback: Callback) -> None:
        self._callbacks[True] = callback
        self._ask(writes=True)

    def remove_writer(self) -> None:
        self._callbacks.pop(True, None)

    def close(self) -> None:
        self._callbacks.clear()
        # In the helper's thread: its `select` would fail for a closed socket.
        self._helper.call_soon_threadsafe(WatchedSocket(self._helper, self.descriptor).close)

    def _ask(self, *, writes: bool) -> None:
        helper = self._helper

        def report() -> None:
            (helper.remove_writer if writes else helper.remove_reader)(self.descriptor)
            with suppress(RuntimeError):  # the caller's loop is closed
                self._loop.call_soon_threadsafe(call)

        def call() -> None:
            try:
                if writes in self._callbacks:
                    self._callbacks[writes]()
            finally:
                if writes in self._callbacks:
                    self._ask(writes=writes)

        add = helper.add_writer if writes else helper.add_reader
        helper.call_soon_threadsafe(add, self.descriptor, report)


def _can_watch(loop: asyncio.AbstractEventLoop) -> bool:
    with socket.socket() as one:
        try:
            loop.add_reader(one.fileno(), bool)
        except NotImplementedError:
            return False
        loop.remove_reader(one.fileno())
        return True


@cache
def _helper() -> asyncio.AbstractEventLoop:
    loop = new_event_loop()
    threading.Thread(target=loop.run_forever, name="quorate-sockets", daemon=True).start()
    return loop
