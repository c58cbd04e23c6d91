"""Runs one try of a user's function, for a task or a step: on the event loop or in a thread."""

from __future__ import annotations

import asyncio
import enum
import inspect
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final, Protocol, TypeAlias

from quorate.ledger.action import Action
from quorate.runtime.concurrency.tasks import TaskScope, ignore_error, shielded
from quorate.runtime.interpreter.callbacks import finished, refuse_unstarted
from quorate.runtime.interpreter.user_code import exits_as_errors
from quorate.transactions.encoding import values
from quorate.transactions.steps import threads
from quorate.transactions.steps.django_threads import closing_connections, own_thread
from quorate.transactions.steps.functions import Function, shown
from quorate.transactions.steps.own_sessions import own_app_context, own_thread_sessions
from quorate.transactions.steps.retries import Cause, Failure, failure_of

Outcome: TypeAlias = bytes | Failure
"""The encoded result, which is empty if nobody wants it, or why there is none."""
ThreadScope: TypeAlias = Callable[[], AbstractContextManager[None]]
"""Looks after the connections of the thread that runs a blocking function."""
STOPPED: Final = Failure(Cause.STOPPED, "it was stopped")
CANCELLED_ITSELF: Final = Failure(
    Cause.ERROR,
    "CancelledError: the function's own code has cancelled it",
    "",
    "asyncio.CancelledError",
)
_action: Final[ContextVar[Action | None]] = ContextVar("quorate.transactions.job", default=None)


class Job(Protocol):
    """One try of a stored call. It can be pickled, so a child process can run it too."""

    @property
    def keeps_result(self) -> bool:
        """Whether the result is stored."""

    @property
    def is_async(self) -> bool:
        """Whether a cancellation reaches the function."""

    async def run(self, action: Action) -> object:
        """Call the function with `call_function`. Raises FailedTryError."""


class Isolation(enum.Enum):
    """Whether a job gets a process to itself, which can be killed without harm to others."""

    SHARED = enum.auto()
    PREFERRED = enum.auto()
    REQUIRED = enum.auto()


class Execution(Protocol):
    """A job that has started."""

    @property
    def outcome(self) -> asyncio.Future[Outcome]:
        """Done only when its code has stopped running, also after `cancel` or `kill`."""

    def cancel(self) -> None:
        """Cancel an async function. A blocking one runs to its end."""

    def kill(self) -> None:
        """End the function as soon as that is possible."""


class Executor(Protocol):
    """Runs jobs: in this process, or in its children."""

    async def start(self, job: Job, isolation: Isolation = Isolation.SHARED) -> Execution:
        """Start a job. The wait for a process is over when this returns."""


class LocalExecution:
    """A job in this process. Python can't kill a thread, so `kill` only cancels it."""

    def __init__(self, job: Job, scope: TaskScope) -> None:
        self.outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._job = job
        self._scope = scope
        self._is_cancelled = False
        self._task = scope.spawn(self._run(), name="job")
        self._task.add_done_callback(self._report)

    def cancel(self) -> None:
        """Cancel an async function. A blocking one runs to its end."""
        if not self._is_cancelled:  # a second one would end the wait for the thread
            self._is_cancelled = True
            self._task.cancel()

    kill = cancel

    async def _run(self) -> Outcome:
        action = Action(keeps_result=True)
        _action.set(action)
        try:
            action.unrecorded[:] = [await self._job.run(action)]
        except asyncio.CancelledError:
            await action.wait()
            if not (self._is_cancelled or self._scope.is_closed):
                return CANCELLED_ITSELF
        except Exception as error:  # noqa: BLE001  users' functions raise what they like
            await action.wait()
            return STOPPED if self._is_cancelled else failure_of(error)
        return encoded_result(self._job, *action.unrecorded) if action.unrecorded else STOPPED

    def _report(self, task: asyncio.Task[Outcome]) -> None:
        self.outcome.set_result(STOPPED if task.cancelled() else task.result())


class JobThreads(ThreadPoolExecutor):
    """A loop's default executor, by which a job also lasts as long as its `asyncio.to_thread`."""

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """Start a call. The loop does so in the context of the caller."""
        future = super().submit(fn, *args, **kwargs)
        if (action := _action.get()) is not None:
            action.begin()
            asyncio.wrap_future(future).add_done_callback(partial(_end_of_thread, action))
        return future


def _end_of_thread(action: Action, thread: asyncio.Future[Any]) -> None:
    ignore_error(thread)  # the job has it
    action.end()


class LocalExecutor:
    """Runs jobs in this process."""

    def __init__(self, scope: TaskScope) -> None:
        self._scope = scope

    async def start(
        self,
        job: Job,
        isolation: Isolation = Isolation.SHARED,  # noqa: ARG002  there is one process
    ) -> Execution:
        """Start a job."""
        return LocalExecution(job, self._scope)


def encoded_result(job: Job, result: object) -> Outcome:
    """Return the outcome of a job whose function has returned."""
    try:
        return values.encode(result, "the function's result") if job.keeps_result else b""
    except Exception as error:  # noqa: BLE001  the serializers of users' classes run
        return failure_of(error)


@contextmanager
def only_errors() -> Iterator[None]:
    """Let whatever a function raises be a failure of its call, such as a panic of Rust."""
    try:
        with exits_as_errors():
            yield
    except Exception, asyncio.CancelledError, GeneratorExit, KeyboardInterrupt:
        raise  # the last three are meant for the task or the program
    except BaseException as error:
        raise RuntimeError(f"the function raised {error!r}") from error


async def call_function(
    function: Function,
    invoke: Callable[[], object | Awaitable[object]],
    action: Action,
    in_thread: ThreadScope = closing_connections,
) -> object:
    """Call `invoke`, which calls `function`: in a thread, unless the function is async.

    If this is cancelled, `action` runs until the thread has ended, and then gets its result.
    """

    def blocking() -> object:
        with in_thread(), own_thread_sessions(function), own_app_context():
            return invoke()

    if inspect.iscoroutinefunction(function):
        result, error = invoke(), None
    else:
        result, error = await _in_thread(blocking, action)
    if isinstance(error, GeneratorExit | KeyboardInterrupt):  # no signal reaches a thread
        raise RuntimeError(f"the function raised {error!r}") from error  # noqa: TRY004  no wrong type
    if error is not None:
        raise error
    if not inspect.isawaitable(result):
        refuse_unstarted(result, shown(function))
        return result
    with own_thread(action), own_app_context():
        return await finished(result, shown(function))


async def _in_thread(
    function: Callable[[], object], action: Action
) -> tuple[Any, BaseException | None]:
    """Return a function's result and error. After a cancellation, `action` gets the result."""
    loop, context = asyncio.get_running_loop(), copy_context()
    answer: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

    def job() -> Callable[[], None]:
        result = error = None
        try:
            result = context.run(function)
        except BaseException as raised:  # noqa: BLE001  the caller raises it
            error = raised

        def report() -> None:
            with suppress(RuntimeError):  # the loop was closed
                loop.call_soon_threadsafe(answer.set_result, (result, error))

        return report

    def ended_late(_: object) -> None:
        result, error = answer.result()
        if error is None and action.keeps_result and not inspect.isawaitable(result):
            action.unrecorded[:] = [result]
        action.end()

    threads.start(job)
    try:
        return await shielded(answer)
    except asyncio.CancelledError:
        action.begin()
        answer.add_done_callback(ended_late)
        raise
