"""Runs async code for blocking callers, on an event loop in a separate thread.

Invariant: whoever waits gets an answer or an error. If the waiting thread is interrupted, by Ctrl-C
or by an exception of a signal handler, its call is cancelled; if it had succeeded already, it is
undone. Only short writes go on, and what ends a `with`, such as a release or a rollback. The
thread's next call begins when all that has ended.

Python runs a signal handler at the entry of a function, after a call of C code, and at the end of
each turn of a loop. It runs none between assignments, or when a Python function returns. So where
an exception must not come between two steps, this module has no call between them.

A finalizer in the loop's own thread can't wait, so its release runs in the background. While Python
shuts down, releases are skipped and other calls raise InvalidRequest.
`runtime/interpreter/with_blocks.py` ends a block whose `__exit__` was interrupted at its entry.
"""

from __future__ import annotations

import _thread
import asyncio
import logging
import math
import os
import sys
import threading
import time
import warnings
import weakref
from collections import deque
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterator,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Final, Generic, Protocol, Self, TypeVar, cast

from quorate.client.blocks import contextmanager, under_lock
from quorate.errors import ConfigurationError, InvalidRequest, QuorateError, Unavailable
from quorate.platforms.forks import free_in_child
from quorate.platforms.loops import new_event_loop
from quorate.platforms.signals import acquire
from quorate.runtime.concurrency.changes import CUT_SHORT, Changes
from quorate.runtime.concurrency.exit_parking import is_parked, park_at_exit
from quorate.runtime.concurrency.lasting_threads import LastingExecutor
from quorate.runtime.concurrency.tasks import current_owner, ended, in_the_name_of
from quorate.runtime.interpreter.process_bound import not_picklable

Result = TypeVar("Result")
Thing = TypeVar("Thing")
Cleanup = Callable[[], Coroutine[Any, Any, object]]

END_SECONDS: Final = 1.0
"""How long tasks that are still running may take to end when the loop stops."""
SETTLE_SECONDS: Final = 2.0
"""How long closing waits for interrupted calls, so that Ctrl-C also works without a server."""
CANCEL_SECONDS: Final = 5.0
"""How long the next call waits for a cancelled one, which may wait for a handler that is stuck."""
CLOSED: Final = "the client is closed: create a new one"
CLOSED_MEANWHILE: Final = "the client was closed while this call was waiting for a response"
EXITING: Final = (
    "Python is shutting down, and runs no other threads: use the client before the program ends, "
    "or in an `atexit` handler"
)
_CONTAINERS: Final = frozenset({tuple, list, dict, set, bytearray})

logger: logging.Logger = logging.getLogger("quorate.client")


class ForkedError(InvalidRequest):
    """A client is used in another process than the one that has made it."""


class _Closable(Protocol):
    async def close(self) -> None: ...


class LoopThread:
    """A thread that runs an event loop.

    It puts itself into `kept`, since an exception may come when its constructor returns.
    """

    loop: asyncio.AbstractEventLoop

    def __init__(self, kept: list[LoopThread] | None = None) -> None:
        self.process: int = os.getpid()
        self.has_ended: bool = False
        self._is_wanted = True
        self._is_serving = False
        self._failure: Exception | None = None
        self._started = threading.Lock()
        self._started.acquire()
        self.thread: threading.Thread = threading.Thread(
            target=self._run, name="quorate-client", daemon=True
        )
        try:
            # An interrupted `Thread.start` may keep a lock for which the new thread waits for ever.
            # Signal handlers only run in the main thread, so another one calls it.
            _thread.start_new_thread(self._start, ())
            acquire(self._started)
        except BaseException:
            self.stop()
            raise
        if self._failure is not None:
            raise self._failure
        if kept is not None:
            kept[:] = [self]

    def stop(self) -> None:
        """Let the thread end, without waiting for it. Any thread may call this, repeatedly."""
        self._is_wanted = False
        if hasattr(self, "loop"):
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(self._stop_serving)

    def _stop_serving(self) -> None:
        # Only once: uvloop stops a turn later, so a second call could end the loop's cleanup.
        if self._is_serving:
            self._is_serving = False
            self.loop.stop()

    def _start(self) -> None:
        try:
            self.thread.start()
        except RuntimeError as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        if isinstance(error, OSError | RuntimeError):
            error = Unavailable(
                f"the client can't start ({error}): close other clients, or raise the "
                "limit of open files (ulimit -n)"
            )
        self._failure = error
        self._started.release()

    def _run(self) -> None:
        try:
            loop = self.loop = new_event_loop()
            asyncio.set_event_loop(loop)
            # Drivers use it too, such as that of MongoDB for the handshakes of TLS.
            loop.set_default_executor(LastingExecutor(thread_name_prefix="asyncio"))
            park_at_exit(loop)
        except Exception as error:  # noqa: BLE001  the constructor waits, and raises it
            if hasattr(self, "loop"):
                self.loop.close()
            self._fail(error)
            return
        self._started.release()
        try:
            self._serve()
            tasks = asyncio.all_tasks(loop)
            for task in tasks:
                task.cancel()
            loop.run_until_complete(_all_ended(tasks))
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            self.has_ended = True
            loop.close()

    def _serve(self) -> None:
        self._is_serving = True
        while self._is_wanted:
            try:
                self.loop.run_forever()
                break
            except (KeyboardInterrupt, SystemExit) as error:
                # asyncio lets these two end the loop, but leases and other calls depend on it.
                logger.warning("a callback raised %r, which does not stop the client", error)
        self._is_serving = False


_shared: list[LoopThread] = []
_sharing: Final = threading.Lock()
free_in_child(_sharing)


def _shared_thread() -> LoopThread:
    """Return the thread that all clients of `memory:NAME` share, like their data."""

    def find() -> LoopThread:
        if not _shared or _shared[0].process != os.getpid():
            LoopThread(_shared)
        return _shared[0]

    return under_lock(_sharing, find)


@not_picklable
class Portal:
    """Runs the async code of one client on an event loop in another thread.

    If nothing refers to the portal any more, the thread ends, after `cleanup` has run there. The
    thread of clients that share their data lives as long as the process.
    """

    def __init__(self, *, shares_data: bool = False) -> None:
        _refuse_green_threads()
        if sys.is_finalizing():
            raise InvalidRequest(EXITING)
        self._shares = shares_data
        self._calls: dict[_Call[Any], None] = {}
        self._left: dict[_Call[Any], None] = {}
        """The calls that nobody waits for, until they have ended or were undone."""
        self._ended = False
        self._interrupted_at = -math.inf
        self._cleanup: list[Cleanup] = []
        self._closing = asyncio.Lock()
        own: list[LoopThread] = []
        try:
            used = self._used = _shared_thread() if shares_data else LoopThread(own)
            self._loop = used.loop
            self._process = used.process
            self._finalizer = weakref.finalize(
                self, _end_unclosed, used, self._cleanup, stops=not shares_data
            )
            self._finalizer.atexit = False
        except BaseException:
            for each in own:
                each.stop()
            raise

    @property
    def is_open(self) -> bool:
        """Whether the loop runs in this process."""
        is_over = self._ended or self._used.has_ended or self._is_exiting
        return not is_over and self._process == os.getpid()

    @property
    def _is_exiting(self) -> bool:
        return sys.is_finalizing() or is_parked(self._loop)

    @property
    def is_own_thread(self) -> bool:
        """Whether the caller runs in the loop's thread, as a garbage collection may."""
        return threading.get_ident() == self._used.thread.ident and not self._used.has_ended

    @property
    def can_wait(self) -> bool:
        """Whether the loop can run while the caller waits. For a finalizer it often can't."""
        return not (self.is_own_thread or self._is_exiting)

    def allows_direct_calls(self, timeout: float) -> bool:
        """Return whether this thread may send a request by itself.

        It must not overtake the write of an interrupted call, which may take `timeout` seconds.
        """
        return (
            not (self._ended or self._left)
            and threading.get_ident() != self._used.thread.ident
            and time.monotonic() > self._interrupted_at + timeout + 1
            and self._process == os.getpid()
        )

    def open[Closable: _Closable](self, make: Callable[[], Closable]) -> Closable:
        """Make a client on the loop. It is closed when the portal is closed, or is garbage."""

        def open_there() -> Closable:
            self._cleanup.append((made := make()).close)
            return made

        return self.run(open_there)

    def call[Result](
        self,
        function: Callable[[], Coroutine[Any, Any, Result]],
        undo: Callable[[Result], Coroutine[Any, Any, object]] | None = None,
        *,
        goes_on: bool = False,
    ) -> Result:
        """Call `function` on the loop, wait for its coroutine, and return the result.

        If the waiting thread is interrupted, the coroutine is cancelled. If it had a result
        already, `undo` is called with that. For re-entrant locks both count as the calling thread.

        A short write `goes_on` instead: cancelling would not call its request back, and only hide
        when it has arrived.
        """
        self._check_caller()
        call = _Call(function, undo, self._left, goes_on=goes_on)
        try:
            return self._wait(call)
        except BaseException as error:
            if error is not call.error:
                self._left[call] = None
                self._interrupted_at = time.monotonic()
                self.post(partial(self._settle, call))
            else:
                call.forget_error()
            raise

    def finish[Result](self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Do the same as `call` for a release or a rollback: an interruption does not stop it.

        In the loop's own thread it raises InvalidRequest, and the function runs later.
        """
        call = None
        try:
            call = _Call(function, None, self._left, goes_on=True)
            self._check_caller()
            return self._wait(call)
        except BaseException as error:
            if call is None:
                self.finish_later(function)
            elif error is not call.error:
                self._leave(call)
            else:
                call.forget_error()
            raise

    def finish_later(self, function: Cleanup) -> None:
        """Begin what `finish` does. Not this call waits for it, but the thread's next one."""
        self._leave(_Call(function, None, self._left, goes_on=True))

    def release(self, function: Cleanup) -> None:
        """Do the same as `finish`, also for a finalizer, which may run where nobody can wait."""
        if self.is_own_thread:
            self.finish_later(function)
        elif self.is_open:  # else the client has released everything, or its leases will end
            self.finish(function)

    async def settled(self, thread: int) -> None:
        """Wait until the calls have ended that a thread has left."""
        for call in list(self._left):
            if call.thread == thread:
                await ended(self._settle(call))

    def _leave(self, call: _Call[Any]) -> None:
        if self.is_open:
            self._left[call] = None
            self.post(partial(self._settle, call))

    def _settle(self, call: _Call[Any]) -> asyncio.Task[None]:
        """Return the task that ends a call which nobody waits for."""
        if call.settling is None:
            if call.goes_on:
                self._start(call)
            call.abandon()
        assert call.settling is not None
        call.settling.add_done_callback(lambda _: self._left.pop(call, None))
        return call.settling

    def _check_caller(self) -> None:
        if self._process != os.getpid():
            raise ForkedError(
                "the client was created before this process was forked, and its thread stayed in "
                "the parent: create a new client in each process"
            )
        if self._is_exiting:
            raise InvalidRequest(EXITING)
        if self.is_own_thread:
            raise InvalidRequest(
                "a callback can't call the client that invoked it, because that would deadlock: "
                "use another client in the callback"
            )

    def _wait[Result](self, call: _Call[Result]) -> Result:
        try:
            self._calls[call] = None
            self._begin(call)
            return call.wait()
        finally:
            self._calls.pop(call, None)

    def _begin[Result](self, call: _Call[Result]) -> None:
        try:
            self._loop.call_soon_threadsafe(self._start, call)
        except RuntimeError:
            if not self._used.has_ended:  # it is a signal handler's
                raise
        if self._ended or self._used.has_ended:
            call.fail(InvalidRequest(CLOSED))

    def _start[Result](self, call: _Call[Result]) -> None:
        # A loop that has stopped runs a little longer, to clean up. Nothing may begin then.
        if not self._ended:
            call.begin(self._settle)

    def run[Result](self, function: Callable[[], Result]) -> Result:
        """Call a plain function on the loop, where async objects must be created and changed."""

        async def run() -> Result:
            return function()

        return self.call(run)

    def wait_for[Result](self, function: Callable[[], Awaitable[Result]]) -> Result:
        """Do the same as `call`, for a function that returns a future."""

        async def wait() -> Result:
            return await function()

        return self.call(wait)

    def post(self, function: Callable[[], object]) -> None:
        """Call a plain function on the loop, without waiting for it."""
        if self.is_open:
            try:
                self._loop.call_soon_threadsafe(function)
            except RuntimeError:
                if not self._used.has_ended:  # it is a signal handler's
                    raise

    def close(self) -> None:
        """Clean up, and end the loop and its thread. Everybody who still waits gets an error.

        If the caller is interrupted or can't wait, all that happens without it.
        """
        try:
            if self._process != os.getpid() or sys.is_finalizing():
                self._finalizer.detach()
            elif self.is_own_thread:
                self.close_later()
            else:
                self._close()
        except BaseException:
            self.close_later()
            raise

    def close_later(self) -> None:
        """Do the same without waiting for it."""

        async def close() -> None:
            try:
                await self._clean_up()
            finally:
                self._fail(self._stop())

        if self.is_open:
            self._leave(_Call(close, None, self._left, goes_on=True, patience=SETTLE_SECONDS))
        elif self._ended:
            self._fail(self._stop())

    def _close(self) -> None:
        if self._cleanup and self.is_open:
            try:
                self._wait(_Call(self._clean_up, None, self._left, patience=SETTLE_SECONDS))
            except QuorateError:
                if self.is_open:  # else another thread has closed it meanwhile
                    raise
        waiting = self._stop()
        if not self._shares:
            self._used.thread.join()
        self._fail(waiting)

    async def _clean_up(self) -> None:
        # One run at a time, since an interrupted `close` is followed by another.
        async with self._closing:
            for work in self._cleanup:
                await work()

    def _stop(self) -> list[_Call[Any]]:
        """Let no more calls begin, stop those that have, and return them."""
        self._finalizer.detach()
        self._ended = True
        waiting = list(self._calls)
        if self._shares:
            for call in waiting:
                call.goes_on = False
                self._loop.call_soon_threadsafe(self._settle, call)
        else:
            self._used.stop()
        return waiting

    @staticmethod
    def _fail(waiting: list[_Call[Any]]) -> None:
        for call in waiting:
            call.fail(Unavailable(CLOSED_MEANWHILE))


class _Call(Generic[Result]):
    """A function that runs on the loop, while another thread waits for the result.

    It begins when those of the `left` calls are settled that are of the same thread, or after
    `patience` seconds. Except for `wait`, `forget_error` and `fail`, its methods run on the loop.
    """

    def __init__(
        self,
        function: Callable[[], Coroutine[Any, Any, Result]],
        undo: Callable[[Result], Coroutine[Any, Any, object]] | None,
        left: dict[_Call[Any], None],
        *,
        goes_on: bool = False,
        patience: float | None = None,
    ) -> None:
        self.thread = threading.get_ident()
        self.goes_on = goes_on
        self.settling: asyncio.Task[None] | None = None
        self.error: BaseException | None = None
        """What `wait` has raised as the outcome. Any other exception is an interruption."""
        self._outcomes: list[tuple[Result | None, BaseException | None]] = []
        """Result or error. The first one counts."""
        # Not a `Future`: an exception of a signal handler may leave its condition locked, and then
        # the loop would wait for that.
        self._ended = threading.Lock()
        self._ended.acquire()
        self._owner = current_owner()
        self._function = function
        self._undo = undo
        self._earlier = [each for each in list(left) if each.thread == self.thread] if left else []
        self._patience = patience
        self._has_begun = False
        self._task: asyncio.Task[None] | None = None
        self._results: list[Result] = []
        self._failures: list[Exception] = []

    def wait(self) -> Result:
        """Wait for the end, and return the result. Raises the error of the function."""
        acquire(self._ended)
        result, self.error = self._outcomes[0]
        if self.error is None:
            return cast("Result", result)
        raise self.error

    def forget_error(self) -> None:
        """Break the reference cycle of the raised error, which would keep a dropped lock held."""
        self.error = None
        self._outcomes.clear()

    def begin(self, settle: Callable[[_Call[Any]], asyncio.Task[None]]) -> None:
        """Start the function, unless it has been started or abandoned."""
        if not self._has_begun and self.settling is None:
            self._has_begun = True
            earlier, self._earlier = list(map(settle, self._earlier)), []
            work = in_the_name_of(self._owner, partial(self._run, earlier))
            self._task = asyncio.get_running_loop().create_task(work)
            self._task.add_done_callback(self._resolve)

    async def _run(self, earlier: list[asyncio.Task[None]]) -> None:
        if earlier:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._patience):
                    for task in earlier:
                        await ended(task)
        try:
            self._results.append(await self._function())
        except (KeyboardInterrupt, SystemExit) as error:  # a task would also throw them at the loop
            self._end(None, error)
        except Exception as error:  # noqa: BLE001  the task would keep it in a reference cycle
            self._failures.append(error)

    def abandon(self) -> None:
        """Cancel the function, or undo what it did, unless it goes on: nobody waits for it."""
        if self._task is not None and not self.goes_on:
            self._task.cancel()
        self.settling = _spawn(in_the_name_of(self._owner, self._settle))

    async def _settle(self) -> None:
        if self._task is not None:
            has_effect = self.goes_on or self._undo is not None
            with suppress(TimeoutError):
                async with asyncio.timeout(None if has_effect else CANCEL_SECONDS):
                    await ended(self._task)
        if self._results and self._undo is not None:
            await _quietly(self._undo(self._results[0]))

    def fail(self, error: QuorateError) -> None:
        """End the wait with an error."""
        self._end(None, error)

    def _resolve(self, task: asyncio.Task[None]) -> None:
        # Freeing a task runs a callback, which would swallow a Ctrl-C in the caller's thread.
        self._task = None
        error = None if task.cancelled() else task.exception()
        if task.cancelled() or self.settling is not None:
            self.fail(Unavailable(CLOSED_MEANWHILE))
        elif error is not None:
            self._end(None, error)
        elif self._failures:
            self._end(None, self._failures.pop())
        elif self._results:
            self._end(self._results[0], None)

    def _end(self, result: Result | None, error: BaseException | None) -> None:
        self._outcomes.append((result, error))
        with suppress(RuntimeError):  # it has ended before
            self._ended.release()


_background: Final[set[asyncio.Task[None]]] = set()
"""Event loops don't keep their tasks alive."""


def _spawn(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    _background.add(task := asyncio.get_running_loop().create_task(work))
    task.add_done_callback(_background.discard)
    return task


async def _quietly(work: Coroutine[Any, Any, object]) -> None:
    with suppress(QuorateError):
        await work


async def _all_ended(tasks: set[asyncio.Task[Any]]) -> None:
    """Wait for the end of tasks that were cancelled, but not for ever."""
    with suppress(TimeoutError):
        async with asyncio.timeout(END_SECONDS):
            for task in tasks:
                await ended(task)


def _end_unclosed(used: LoopThread, cleanup: list[Cleanup], *, stops: bool) -> None:
    """Free what an unclosed client has. Its garbage may be collected in any thread."""
    if used.process != os.getpid():
        return

    async def end() -> None:
        for work in cleanup:
            await _quietly(work())
        if stops:
            used.stop()

    with suppress(RuntimeError):  # the process ends
        used.loop.call_soon_threadsafe(lambda: _spawn(end()))
    if cleanup:  # else it was interrupted while it was made, and nobody could have closed it
        warnings.warn(
            "a client was never closed: use it in a `with` block", ResourceWarning, stacklevel=2
        )


def _refuse_green_threads() -> None:
    """Raise ConfigurationError if gevent or eventlet has replaced Python's threads.

    The client's event loop would then wait for the thread that waits for it.
    """
    gevent, eventlet = map(sys.modules.get, ("gevent.monkey", "eventlet.patcher"))
    for name, is_patched in (
        ("gevent", gevent is not None and gevent.is_module_patched("threading")),
        ("eventlet", eventlet is not None and eventlet.is_monkey_patched("thread")),
    ):
        if is_patched:
            raise ConfigurationError(
                f"the blocking client needs real threads, which {name} has replaced: use workers "
                "with threads (gunicorn --worker-class gthread, celery --pool threads)"
            )


@contextmanager
def entered[Thing](portal: Portal, entering: AbstractAsyncContextManager[Thing]) -> Iterator[Thing]:
    """Use an async context manager in a blocking `with`."""
    has_left = False

    async def leave(error: BaseException | None) -> None:
        nonlocal has_left
        if not has_left:
            has_left = True
            kind, trace = (None, None) if error is None else (type(error), error.__traceback__)
            await entering.__aexit__(kind, error, trace)

    def give_up(_: object = None) -> Coroutine[Any, Any, None]:
        return leave(asyncio.CancelledError())

    # If this is interrupted, the body does not run, which is no success of it.
    thing = portal.call(entering.__aenter__, give_up)
    try:
        try:
            yield thing
        except BaseException as error:
            # The error of the body is the one to see.
            with suppress(QuorateError):
                portal.finish(partial(leave, error))
            raise
        portal.finish(partial(leave, None))
    finally:
        if not has_left:
            portal.finish_later(give_up)


class Resuming(Iterator[Thing]):
    """Iterates over the pages of `next_page`, and goes on after an interruption.

    An empty page ends a loop. `next_page` must lose nothing if it is cancelled.
    """

    def __init__(self, portal: Portal, next_page: Callable[[], Awaitable[list[Thing]]]) -> None:
        self._portal = portal
        self._next_page = next_page
        # The loop puts items and errors here, since the result of an interrupted call is dropped.
        self._ready: deque[Thing] = deque()
        self._error: Exception | None = None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Thing:
        ready = self._ready
        if not ready:
            try:
                self._portal.call(self._fill)
            except Exception as error:
                if error is self._error:
                    self._error = None
                raise
        if not ready:
            raise StopIteration
        item = ready[0]
        del ready[0]  # an exception may come when `popleft` returns
        return item

    async def _fill(self) -> None:
        if self._error is not None:
            raise self._error
        try:
            if not self._ready:
                self._ready.extend(await self._next_page())
        except Exception as error:
            self._error = error
            raise


@not_picklable
class follow(Resuming[Thing]):  # noqa: N801  it is used like `iterate`
    """Iterate over changes in a blocking `for`. After a timeout, another one goes on."""

    def __init__(self, portal: Portal, changes: AsyncGenerator[Thing]) -> None:
        assert isinstance(changes, Changes)
        super().__init__(portal, changes.next_page)
        self._changes: Changes[Thing] = changes

    def close(self) -> None:
        """End it."""
        self._portal.release(self._changes.aclose)


@not_picklable
class WholeOrError(Generator[Thing]):
    """A generator that raises again after an exception. A plain one would seem to be complete."""

    def __init__(self, items: Generator[Thing]) -> None:
        self._items = items
        self._is_cut = False

    def __next__(self) -> Thing:
        if self._is_cut:
            raise InvalidRequest(CUT_SHORT)
        self._is_cut = True
        for item in self._items:  # an exception may come when `next` returns
            self._is_cut = False
            return item
        self._is_cut = False
        raise StopIteration

    def send(self, value: None, /) -> Thing:
        """Return the next item."""
        del value
        return self.__next__()

    def throw(self, *error: Any) -> Thing:
        """Raise an error in the generator."""
        return self._items.throw(*error)

    def close(self) -> None:
        """End it."""
        self._items.close()


def iterate[Thing](portal: Portal, pages: AsyncGenerator[Sequence[Thing]]) -> Iterator[Thing]:
    """Iterate over the items of an async generator of pages, in a blocking `for`."""
    # Another thread may close it while an interrupted read ends, and a running one can't be closed.
    reading = asyncio.Lock()

    async def next_page() -> Sequence[Thing] | None:
        async with reading:
            return await anext(pages, None)

    async def close() -> None:
        async with reading:
            await pages.aclose()

    def items() -> Generator[Thing]:
        try:
            while (page := portal.call(next_page)) is not None:
                yield from page
        except BaseException:
            portal.release(close)
            raise

    return WholeOrError(items())


def collected(given: Any) -> Any:
    """Read an iterator or a blocking map in the caller's thread; return anything else unchanged.

    They may call a blocking client, which is impossible on the client's own event loop.
    """
    if isinstance(given, Iterator):
        return list(map(_as_it_is_now, given))
    if hasattr(given, "_portal") and hasattr(given, "items"):
        return dict(given.items())
    return given


def _as_it_is_now(item: Any) -> Any:
    """Copy the containers in an item, since a generator may fill the same one again."""
    kind = type(item)
    if kind not in _CONTAINERS:
        return item
    if kind is bytearray or _CONTAINERS.isdisjoint(
        map(type, item.values() if kind is dict else item)
    ):
        return kind(item)
    if kind is dict:
        return {name: _as_it_is_now(value) for name, value in item.items()}
    return kind(map(_as_it_is_now, item))
