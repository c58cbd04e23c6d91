"""Runs async code for blocking callers, on an event loop in a separate thread.

Invariant: whoever waits gets an answer or an error. If the waiting thread is interrupted, by Ctrl-C
or by an exception of a signal handler, its call is cancelled; if it had succeeded already, it is
undone. Only what ends a `with`, such as a release or a rollback, goes on.
"""

from __future__ import annotations

import asyncio
import math
import os
import sys
import threading
import time
import warnings
import weakref
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from functools import partial
from typing import Any, Final, Generic, TypeVar, cast

from quorate.errors import ConfigurationError, InvalidRequest, QuorateError, Unavailable
from quorate.platforms.loops import new_event_loop
from quorate.platforms.processes import after_fork
from quorate.platforms.signals import acquire
from quorate.runtime.concurrency.changes import Changes
from quorate.runtime.concurrency.lasting_threads import LastingExecutor
from quorate.runtime.concurrency.tasks import current_owner, ended, in_the_name_of

Result = TypeVar("Result")
Thing = TypeVar("Thing")
Cleanup = Callable[[], Coroutine[Any, Any, None]]

END_SECONDS: Final = 1.0
"""How long tasks that are still running may take to end when the loop stops."""


class ForkedError(InvalidRequest):
    """A client is used in another process than the one that has made it."""


class LoopThread:
    """A thread that runs an event loop."""

    def __init__(self) -> None:
        ready: Future[asyncio.AbstractEventLoop] = Future()
        self.thread: threading.Thread = threading.Thread(
            target=_run_loop, args=(ready,), name="quorate-client", daemon=True
        )
        self.thread.start()
        self.loop: asyncio.AbstractEventLoop = ready.result()
        self.process: int = os.getpid()


_shared: list[LoopThread] = []
_sharing: Final = threading.Lock()


def _unlock_in_child() -> None:
    """Another thread may have held the lock at the fork, and does not exist in the child."""
    if _sharing.locked():
        _sharing.release()


after_fork(_unlock_in_child)


def _shared_thread() -> LoopThread:
    """Return the thread that all clients of `memory:NAME` share, like their data."""
    with _sharing:
        if not _shared or _shared[0].process != os.getpid():
            _shared[:] = [LoopThread()]
        return _shared[0]


class Portal:
    """Runs the async code of one client on an event loop in another thread.

    If nothing refers to the portal any more, the thread ends, after `cleanup` has run there. The
    thread of clients that share their data lives as long as the process.
    """

    def __init__(self, *, shares_data: bool = False) -> None:
        _refuse_green_threads()
        used = _shared_thread() if shares_data else LoopThread()
        self._shares = shares_data
        self._thread = used.thread
        self._loop = used.loop
        self._process = used.process
        self._calls: dict[_Call[Any], None] = {}
        self._ended = False
        self._interrupted_at = -math.inf
        self._cleanup: list[Cleanup] = []
        self._finalizer = weakref.finalize(
            self, _end_unclosed, self._process, self._loop, self._cleanup, stops=not shares_data
        )
        self._finalizer.atexit = False

    @property
    def is_open(self) -> bool:
        """Whether the loop runs in this process."""
        return self._thread.is_alive() and not self._ended and self._process == os.getpid()

    @property
    def is_own_thread(self) -> bool:
        """Whether the caller runs in the loop's thread, as a garbage collection may."""
        return threading.current_thread() is self._thread

    def allows_direct_calls(self, timeout: float) -> bool:
        """Return whether this thread may send a request by itself.

        It must not overtake the write of an interrupted call, which may take `timeout` seconds.
        """
        return (
            not self._ended
            and threading.get_ident() != self._thread.ident
            and time.monotonic() > self._interrupted_at + timeout + 1
            and self._process == os.getpid()
        )

    def note_interruption(self) -> None:
        """Note that a caller has left a call, which may go on."""
        self._interrupted_at = time.monotonic()

    def clean_up_with(self, cleanup: Cleanup) -> None:
        """Set what runs on the loop if the client is garbage and was never closed."""
        self._cleanup.append(cleanup)

    def call(
        self,
        function: Callable[[], Coroutine[Any, Any, Result]],
        undo: Callable[[Result], Coroutine[Any, Any, object]] | None = None,
    ) -> Result:
        """Call `function` on the loop, wait for its coroutine, and return the result.

        If the waiting thread is interrupted, the coroutine is cancelled. If it had a result
        already, `undo` is called with that. For re-entrant locks both count as the calling thread.
        """
        self._check_caller()
        call = _Call(current_owner(), function, undo)
        try:
            return self._wait(call)
        except BaseException:
            if not call.failed:
                self.note_interruption()
                self.post(call.abandon)
            raise

    def finish(self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Do the same as `call` for a release or a rollback: an interruption does not stop it."""
        call = None
        try:
            call = _Call(current_owner(), function, None)
            self._check_caller()
            return self._wait(call)
        except BaseException as error:
            if not (isinstance(error, QuorateError) or (call is not None and call.failed)):
                self.note_interruption()
                self.post(partial(self._start, call or _Call(current_owner(), function, None)))
            raise

    def _check_caller(self) -> None:
        if self.is_own_thread:
            raise InvalidRequest(
                "a callback can't call the client that invoked it, because that would deadlock: "
                "use another client in the callback"
            )
        if self._process != os.getpid():
            raise ForkedError(
                "the client was created before this process was forked, and its thread stayed in "
                "the parent: create a new client in each process"
            )

    def _wait(self, call: _Call[Result]) -> Result:
        try:
            self._calls[call] = None
            self._begin(call)
            return call.wait()
        finally:
            self._calls.pop(call, None)

    def _begin(self, call: _Call[Result]) -> None:
        with suppress(RuntimeError):  # the loop has just been closed
            self._loop.call_soon_threadsafe(self._start, call)
        if self._ended:
            call.fail(InvalidRequest("the client is closed: create a new one"))

    def _start(self, call: _Call[Result]) -> None:
        # A loop that has stopped runs a little longer, to clean up. Nothing may begin then.
        if not self._ended:
            call.begin()

    def run(self, function: Callable[[], Result]) -> Result:
        """Call a plain function on the loop, where async objects must be created and changed."""

        async def run() -> Result:
            return function()

        return self.call(run)

    def wait_for(self, function: Callable[[], Awaitable[Result]]) -> Result:
        """Do the same as `call`, for a function that returns a future."""

        async def wait() -> Result:
            return await function()

        return self.call(wait)

    def post(self, function: Callable[[], object]) -> None:
        """Call a plain function on the loop, without waiting for it."""
        if self.is_open:
            with suppress(RuntimeError):  # the loop has just been closed
                self._loop.call_soon_threadsafe(function)

    def close(self) -> None:
        """End the loop and its thread. Everybody who still waits gets an error."""
        is_first = self._finalizer.detach() is not None
        if self._process != os.getpid():
            return
        # From here on no call begins, so all that have begun are in this list.
        self._ended = True
        waiting = list(self._calls)
        if self._shares:
            for call in waiting:
                self._loop.call_soon_threadsafe(call.abandon)
        elif self._thread.is_alive():
            if is_first:  # a second stop would end the loop's cleanup
                self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
        for call in waiting:
            call.fail(
                Unavailable("the client was closed while this call was waiting for a response")
            )


class _Call(Generic[Result]):
    """A function that runs on the loop, while another thread waits for the result.

    Except for `wait` and `fail`, its methods run on the loop.
    """

    def __init__(
        self,
        owner: object,
        function: Callable[[], Coroutine[Any, Any, Result]],
        undo: Callable[[Result], Coroutine[Any, Any, object]] | None,
    ) -> None:
        self._outcomes: list[tuple[Result | None, BaseException | None]] = []
        """Result or error. The first one counts."""
        # Not a `Future`: an exception of a signal handler may leave its condition locked, and then
        # the loop would wait for that.
        self._ended = threading.Lock()
        self._ended.acquire()
        self._owner = owner
        self._function = function
        self._undo = undo
        self._task: asyncio.Task[Result] | None = None
        self._abandoned = self._is_resolved = False

    @property
    def failed(self) -> bool:
        """Whether the caller got the error of the function itself."""
        return bool(self._outcomes) and self._outcomes[0][1] is not None

    def wait(self) -> Result:
        """Wait for the end, and return the result. Raises the error of the function."""
        acquire(self._ended)
        result, error = self._outcomes[0]
        if error is None:
            return cast("Result", result)
        try:
            raise error
        finally:
            # Otherwise the error would refer to itself, by its traceback.
            del error

    def begin(self) -> None:
        """Start the function, unless it has been started."""
        if self._task is not None:
            return
        work = in_the_name_of(self._owner, self._function)
        self._task = asyncio.get_running_loop().create_task(work)
        self._task.add_done_callback(self._resolve)

    def abandon(self) -> None:
        """Cancel the function, or undo what it did: nobody waits for it any more."""
        if self._abandoned:
            return
        self._abandoned = True
        if self._task is not None and self._is_resolved:
            self._resolve(self._task)
        elif self._task is not None:
            self._task.cancel()

    def fail(self, error: QuorateError) -> None:
        """End the wait with an error."""
        self._end(None, error)

    def _resolve(self, task: asyncio.Task[Result]) -> None:
        self._is_resolved = True
        error = None if task.cancelled() else task.exception()
        if self._abandoned:
            if self._undo is not None and not task.cancelled() and error is None:
                undo, result = self._undo, task.result()
                undoing = in_the_name_of(self._owner, lambda: _quietly(undo(result)))
                _undoing.add(made := asyncio.get_running_loop().create_task(undoing))
                made.add_done_callback(_undoing.discard)
        elif task.cancelled():
            self.fail(
                Unavailable("the client was closed while this call was waiting for a response")
            )
        elif error is not None:
            self._end(None, error)
        else:
            self._end(task.result(), None)

    def _end(self, result: Result | None, error: BaseException | None) -> None:
        self._outcomes.append((result, error))
        with suppress(RuntimeError):  # it has ended before
            self._ended.release()


_undoing: Final[set[asyncio.Task[None]]] = set()
"""Event loops don't keep their tasks alive."""


async def _quietly(work: Coroutine[Any, Any, object]) -> None:
    with suppress(QuorateError):
        await work


def _run_loop(ready: Future[asyncio.AbstractEventLoop]) -> None:
    try:
        loop = new_event_loop()
    except (OSError, RuntimeError) as error:
        reason = f"the client can't start ({error}): close other clients, or raise the limit"
        ready.set_exception(Unavailable(f"{reason} of open files (ulimit -n)"))
        return
    asyncio.set_event_loop(loop)
    # Drivers use it too, such as that of MongoDB for the handshakes of TLS.
    loop.set_default_executor(LastingExecutor(thread_name_prefix="asyncio"))
    ready.set_result(loop)
    try:
        loop.run_forever()
        tasks = asyncio.all_tasks(loop)
        for task in tasks:
            task.cancel()
        loop.run_until_complete(_all_ended(tasks))
        loop.run_until_complete(loop.shutdown_asyncgens())
    finally:
        loop.close()


async def _all_ended(tasks: set[asyncio.Task[Any]]) -> None:
    """Wait for the end of tasks that were cancelled, but not for ever."""
    with suppress(TimeoutError):
        async with asyncio.timeout(END_SECONDS):
            for task in tasks:
                await ended(task)


def _end_unclosed(
    process: int, loop: asyncio.AbstractEventLoop, cleanup: list[Cleanup], *, stops: bool
) -> None:
    """Free what an unclosed client has. Its garbage may be collected in any thread."""
    if process != os.getpid():
        return

    async def end() -> None:
        for work in cleanup:
            await _quietly(work())
        if stops:
            loop.stop()

    def begin() -> None:
        _ending.add(task := loop.create_task(end()))
        task.add_done_callback(_ending.discard)

    with suppress(RuntimeError):  # the process ends
        loop.call_soon_threadsafe(begin)
    warnings.warn(
        "a client was never closed: use it in a `with` block", ResourceWarning, stacklevel=2
    )


_ending: Final[set[asyncio.Task[None]]] = set()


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
def entered(portal: Portal, entering: AbstractAsyncContextManager[Thing]) -> Iterator[Thing]:
    """Use an async context manager in a blocking `with`."""

    async def leave_after(error: BaseException) -> None:
        await entering.__aexit__(type(error), error, error.__traceback__)

    # If this is interrupted, the body does not run, which is no success of it.
    thing = portal.call(entering.__aenter__, lambda _: leave_after(asyncio.CancelledError()))
    try:
        yield thing
    except BaseException as error:
        raised = error
        # The error of the body is the one to see.
        with suppress(QuorateError):
            portal.finish(lambda: leave_after(raised))
        raise

    async def leave() -> None:
        await entering.__aexit__(None, None, None)

    portal.finish(leave)


class follow(Iterator[Thing]):  # noqa: N801  it is used like `iterate`
    """Iterate over changes in a blocking `for`. After a timeout, another one goes on."""

    def __init__(self, portal: Portal, changes: AsyncGenerator[Thing, None]) -> None:
        assert isinstance(changes, Changes)
        self._portal = portal
        self._changes: Changes[Thing] = changes
        self._ready: deque[Thing] = deque()

    def __next__(self) -> Thing:
        if not self._ready:
            self._ready.extend(self._portal.call(self._changes.next_page))
        if not self._ready:
            raise StopIteration
        return self._ready.popleft()

    def close(self) -> None:
        """End it."""
        # Once the client is closed, its generators have ended.
        if self._portal.is_open:
            self._portal.call(self._changes.aclose)


def iterate(portal: Portal, pages: AsyncGenerator[Sequence[Thing], None]) -> Iterator[Thing]:
    """Iterate over the items of an async generator of pages, in a blocking `for`."""
    # An interrupted read needs a moment to end, and a generator that runs can't be closed.
    reading = asyncio.Lock()

    async def next_page() -> Sequence[Thing] | None:
        async with reading:
            return await anext(pages, None)

    async def close() -> None:
        async with reading:
            await pages.aclose()

    try:
        while (page := portal.call(next_page)) is not None:
            yield from page
    finally:
        if portal.is_open:
            portal.call(close)


def collected(given: Any) -> Any:
    """Read an iterator or a blocking map in the caller's thread; return anything else unchanged.

    They may call a blocking client, which is impossible on the client's own event loop.
    """
    if isinstance(given, Iterator):
        return list(given)
    if hasattr(given, "_portal") and hasattr(given, "items"):
        return dict(given.items())
    return given
