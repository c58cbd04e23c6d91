"""The transactions of `QuorateFileSystem`, and which one a call belongs to.

A transaction belongs to the context that started it, so tasks and `asyncio.to_thread` inherit it.
Plain threads don't. One that uses the same file system object may be a worker of the transaction or
serve another request, and either guess could lose or half publish files. So it can change nothing.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from fsspec.asyn import sync
from fsspec.transaction import Transaction

from quorate.errors import InvalidRequest
from quorate.files.client.writers import FileTransaction, FileWriter


class _Origin(NamedTuple):
    """Where a blocking call came from. It runs in another thread, with a copy of its context."""

    thread: int
    is_pyarrow_worker: bool = False


_origin: Final[ContextVar[_Origin | None]] = ContextVar("fsspec_origin", default=None)
_started: Final[ContextVar[tuple[FsspecTransaction, ...]]] = ContextVar("fsspec_open", default=())


class Transactions:
    """The open transactions of one file system object. Those with the same `peers` share them."""

    def __init__(self, peers: object) -> None:
        self.peers = peers
        self.open: list[FsspecTransaction] = []
        self._thread = threading.get_ident()

    def note_caller(self) -> None:
        """Call this in the thread of a blocking call, before that goes to the event loop."""
        _origin.set(_Origin(threading.get_ident(), bool(self.open) and _is_pyarrow_worker()))

    def current(self) -> FsspecTransaction | None:
        """Return the transaction that the caller is known to work for."""
        for each in reversed(_started.get()):
            if each.is_open and each.registry.peers is self.peers:
                return each
        origin, candidates = _origin.get(), [*self.open]
        if origin is not None and origin.is_pyarrow_worker and len(candidates) == 1:
            # Its threads can't be given a context. They work for the thread that made this object.
            (only,) = candidates
            return only if only.thread == self._thread and only.is_running else None
        return None

    def for_change(self) -> FsspecTransaction | None:
        """Return the transaction of a change. Raises InvalidRequest if that is unclear."""
        found, origin = self.current(), _origin.get() or _Origin(threading.get_ident())
        if found is None and not all(each.is_other_task(origin.thread) for each in [*self.open]):
            raise InvalidRequest(
                "another thread has a transaction on this file system object. To work in it, run "
                "this thread's function with contextvars.copy_context().run. To work outside of "
                "it, call fsspec.filesystem in this thread"
            )
        return found

    def refuse(self, change: str) -> None:
        """Raise InvalidRequest in a transaction, whose rollback would not undo this change."""
        if self.for_change() is not None:
            raise InvalidRequest(f"{change} can't be part of a transaction: do it before or after")


class FsspecTransaction(Transaction):
    """Publishes all files that are written meanwhile in one step, or none of them."""

    def __init__(self, fs: Any, **options: Any) -> None:
        super().__init__(fs, **options)
        self.fs: Any = fs
        self.files: Any = []
        """Keeps open files from the garbage collector, which would give them up unnoticed."""
        self.registry: Transactions = fs.transactions
        self.directories: set[str] = set()
        """Those that it will create."""
        self.is_open = False
        self.thread, self._task = threading.get_ident(), _current_task()
        self._together: FileTransaction | None = None
        self._unfinished: dict[FileWriter, str] = {}

    @property
    def is_callers(self) -> bool:
        """Whether the calling thread and task have started it, and not only inherited it."""
        return (self.thread, self._task) == (threading.get_ident(), _current_task())

    @property
    def is_running(self) -> bool:
        """Whether its thread is not busy with another task."""
        return self._task is None or asyncio.current_task(self._task.get_loop()) is self._task

    def is_other_task(self, thread: int) -> bool:
        """Return whether it is a live task's in this thread, and so no concern of the others."""
        return thread == self.thread and self._task is not None and not self._task.done()

    def start(self) -> None:
        """Begin it for the calling thread or task. Raises InvalidRequest."""
        if self.is_open:
            raise InvalidRequest("transactions can't be nested")
        if self.fs.loop is None:
            raise InvalidRequest(
                "an asynchronous file system has no transactions: use client.files.transaction()"
            )
        self.is_open, self.thread, self._task = True, threading.get_ident(), _current_task()
        self.registry.open.append(self)
        _started.set((*(each for each in _started.get() if each.is_open), self))

    def writer(
        self, path: str, *, new: bool
    ) -> tuple[FileWriter, Callable[[], Coroutine[Any, Any, None]]]:
        """Return a writer, and what to call when all is written."""
        writer = self._begun().writer(path, new=new)
        self._unfinished[writer] = path

        async def finish() -> None:
            self._unfinished.pop(writer, None)
            await writer.finish()

        return writer, finish

    def make_directory(self, path: str) -> None:
        """Let a directory appear with the files, and those that lead to it."""
        self._begun().make_directory(path)
        while path:
            self.directories.add(path)
            path = path.rpartition("/")[0]

    async def together(self) -> FileTransaction:
        """Return the client's transaction. Raises InvalidRequest if this one has ended."""
        return self._begun()

    def _begun(self) -> FileTransaction:
        if not self.is_open:
            raise InvalidRequest("the transaction ended before this change could join it")
        self._together = self._together or self.fs.client.files.open_transaction()
        return self._together

    def complete(self, commit: bool = True) -> None:
        """Publish the files, or give them up. Either way, the transaction has ended."""
        if self.is_open:
            self.is_open = False
            try:
                sync(self.fs.loop, self._end, commit=commit)
            finally:
                self.registry.open.remove(self)
                self.files, self.fs, self._together, self._unfinished = [], None, None, {}

    async def _end(self, *, commit: bool) -> None:
        if self._together is None:
            return
        still_open = [path for writer, path in self._unfinished.items() if not writer.given_up]
        if commit and not still_open:
            await self._together.publish()
            return
        await self._together.give_up()
        if commit:
            names = ", ".join(still_open)
            raise InvalidRequest(f"nothing was written, since {names} was not closed in time")


def _current_task() -> asyncio.Task[Any] | None:
    with suppress(RuntimeError):  # no event loop runs in this thread
        return asyncio.current_task()
    return None


def _is_pyarrow_worker() -> bool:
    """Return whether this thread has entered Python from pyarrow's native code."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
    return frame is not None and frame.f_globals.get("__name__") == "pyarrow.fs"
