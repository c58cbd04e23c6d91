"""Helpers for asyncio tasks and callbacks.

Invariant for `TaskScope`: it keeps a strong reference to each running task, reports every failure,
and does everything in the order in which the tasks were started, because a simulated run must be
repeatable. (`asyncio.TaskGroup` and `asyncio.wait` keep tasks in sets, whose order varies.)
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Final


class TaskScope:
    """Owns tasks, and cancels them on `close`.

    `on_error` gets the name and the exception of each task that fails. `closed` makes the error
    that `spawn` raises after `close`.
    """

    def __init__(
        self,
        on_error: Callable[[str, BaseException], None],
        closed: Callable[[], Exception] | None = None,
    ) -> None:
        self._on_error = on_error
        self._closed_error = closed
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._closed = False

    def __len__(self) -> int:
        return len(self._tasks)

    @property
    def is_closed(self) -> bool:
        """Whether it takes no more tasks."""
        return self._closed

    def spawn[Result](
        self, coroutine: Coroutine[Any, Any, Result], name: str
    ) -> asyncio.Task[Result]:
        """Start a task. Raises an error after `close`, and RuntimeError if no event loop runs."""
        if self._closed:
            coroutine.close()
            if self._closed_error is not None:
                raise self._closed_error()
            raise RuntimeError(f"task {name!r} was spawned after its scope was closed")
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            coroutine.close()
            raise
        task = loop.create_task(coroutine, name=name)
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        return task

    def clean_up(self, coroutine: Coroutine[Any, Any, object], name: str) -> bool:
        """Start a task that is of no use after `close`. Return False if it is too late for it."""
        if self._closed:
            coroutine.close()
            return False
        self.spawn(coroutine, name)
        return True

    async def wait[Result](self, task: asyncio.Task[Result]) -> Result:
        """Return the result of a task of this scope, which goes on if the caller is cancelled.

        If `close` cancels the task, this raises the same error as `spawn` then.
        """
        try:
            return await shielded(task)
        except asyncio.CancelledError:
            caller = asyncio.current_task()
            assert caller is not None
            if not self._closed or self._closed_error is None or caller.cancelling():
                raise
            raise self._closed_error() from None

    def cancel(self) -> None:
        """Cancel all tasks like `close`, but don't wait for them."""
        self._closed = True
        for task in self._tasks:
            task.cancel()

    async def close(self) -> None:
        """Cancel all tasks in the order of their start, and wait for them.

        May be called twice, and also by one of the tasks, which is then not cancelled.
        """
        self._closed = True
        current = asyncio.current_task()
        ending = [task for task in self._tasks if task is not current]
        for task in ending:
            task.cancel()
        for task in ending:
            await ended(task)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            self._on_error(task.get_name(), error)


def logged_by(logger: logging.Logger) -> Callable[[str, BaseException], None]:
    """Return an `on_error` for a `TaskScope` that logs each failure."""
    return lambda name, error: logger.error("the background task %s failed", name, exc_info=error)


def resolve[Result](future: asyncio.Future[Result], result: Result) -> None:
    """Set the result of a future, unless it is done, as when its waiter was cancelled."""
    if not future.done():
        future.set_result(result)


def ignore_error(future: asyncio.Future[Any]) -> None:
    """Retrieve the error that nobody waits for any more, so that asyncio does not log it."""
    if not future.cancelled():
        future.exception()


def shielded[Result](work: Awaitable[Result]) -> asyncio.Future[Result]:
    """Return a future with the outcome of `work`, which goes on if that future is cancelled.

    On Python 3.14, `asyncio.shield` reports a later error of the work as an uncaught one, even if
    somebody handles it.
    """
    inner = asyncio.ensure_future(work)
    if inner.done():
        return inner
    outer: asyncio.Future[Result] = inner.get_loop().create_future()

    def pass_on(_: object) -> None:
        if inner.cancelled():
            outer.cancel()
            return
        error = inner.exception()
        if outer.cancelled():
            return
        if error is None:
            outer.set_result(inner.result())
        else:
            outer.set_exception(error)

    def let_go(_: object) -> None:
        if not inner.done():
            inner.remove_done_callback(pass_on)

    inner.add_done_callback(pass_on)
    outer.add_done_callback(let_go)
    return outer


async def ended(task: asyncio.Future[Any]) -> None:
    """Wait until a task has ended, however it does. If the caller is cancelled, it goes on."""
    # Awaiting the task itself would mix up its cancellation with the caller's.
    if task.done():
        return
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def wake(_: asyncio.Future[Any]) -> None:
        if not ended.done():
            ended.set_result(None)

    task.add_done_callback(wake)
    try:
        await ended
    finally:
        task.remove_done_callback(wake)


async def wait_for_one(seconds: float | None, *tasks: asyncio.Future[Any]) -> None:
    """Wait until one of some tasks has ended, or the time is over. It cancels none of them."""
    has_ended = asyncio.Event()

    def wake(_: asyncio.Future[Any]) -> None:
        has_ended.set()

    for each in tasks:
        each.add_done_callback(wake)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await has_ended.wait()
    finally:
        for each in tasks:
            each.remove_done_callback(wake)


async def end_process(process: asyncio.subprocess.Process, seconds: float) -> None:
    """Wait for a process that was told to stop, and kill it if it takes too long."""
    try:
        async with asyncio.timeout(seconds):
            await process.wait()
    except TimeoutError:
        process.kill()
        await process.wait()


async def result_of[Result](begin: Callable[[Callable[[Result], None]], object]) -> Result:
    """Call `begin` with a callback, and return the value that the callback gets."""
    told: asyncio.Future[Result] = asyncio.get_running_loop().create_future()

    def tell(result: Result) -> None:
        if not told.done():  # the caller was cancelled
            told.set_result(result)

    begin(tell)
    return await told


async def outcome_of(begin: Callable[[Callable[[Any, BaseException | None], None]], object]) -> Any:
    """Call `begin` with a callback, and return the result or raise the error that it gets."""

    def tell(told: Callable[[tuple[Any, BaseException | None]], None]) -> None:
        begin(lambda result, error: told((result, error)))

    result, error = await result_of(tell)
    if error is not None:
        raise error
    return result


async def end_of(begin: Callable[[Callable[[], None]], None]) -> None:
    """Call `begin` with a callback, and return when the callback is called."""

    def tell(told: Callable[[None], None]) -> None:
        begin(lambda: told(None))

    await result_of(tell)


# The owner of a call, for re-entrant locks: a task, or a thread that uses the blocking client.
#
# The blocking client runs each call in a new task, and registers the calling thread as its owner. A
# context variable can't be used, because child tasks would inherit it.

_OWNERS: Final[dict[asyncio.Task[object], object]] = {}


def current_owner() -> object:
    """Return the current caller: its task or thread, or the owner set by `in_the_name_of`."""
    # Not `except RuntimeError`, which would also catch that of a signal handler.
    loop: asyncio.AbstractEventLoop | None = asyncio._get_running_loop()  # noqa: SLF001  exported
    task = None if loop is None else asyncio.current_task(loop)
    if task is None:
        # The object, not its id: another thread may get the same id when this one has ended.
        return threading.current_thread()
    return _OWNERS.get(task, task)


async def in_the_name_of[Result](
    owner: object, function: Callable[[], Awaitable[Result]]
) -> Result:
    """Await `function()`. Meanwhile, `current_owner` returns `owner` in this task."""
    task = asyncio.current_task()
    assert task is not None
    _OWNERS[task] = owner
    try:
        return await function()
    finally:
        del _OWNERS[task]
