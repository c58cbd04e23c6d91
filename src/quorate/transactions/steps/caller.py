"""Runs a transaction's steps, with timeouts and retries."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Final

import msgspec

from quorate.errors import InvalidRequest, ServiceFailed, ServiceRefused, Unavailable
from quorate.ledger.action import Action
from quorate.ledger.records import Part, PartKind
from quorate.ledger.redaction import is_url, redacted
from quorate.runtime.concurrency.backoff import backoffs
from quorate.runtime.concurrency.tasks import shielded
from quorate.runtime.interpreter.callbacks import finished, refuse_unstarted
from quorate.runtime.interpreter.renamed import renamed
from quorate.runtime.interpreter.user_code import exits_as_errors
from quorate.runtime.ports import Randomness
from quorate.store.credentials import without_password
from quorate.transactions.call import Call, Operation
from quorate.transactions.steps import threads
from quorate.transactions.steps.attempt import attempting, find_attempt
from quorate.transactions.steps.django_threads import close_connections, own_thread
from quorate.transactions.steps.functions import (
    Function,
    arguments_for,
    error_at,
    function_at,
    path_of,
    result_of,
    shown,
    wants_result,
)
from quorate.transactions.steps.outages import is_outage
from quorate.transactions.steps.own_sessions import own_app_context, own_thread_sessions
from quorate.transactions.steps.services import Services
from quorate.transactions.steps.tracing import span


class Retry(msgspec.Struct, frozen=True, kw_only=True):
    """A retry policy: how many times a call is tried, and the backoff in seconds.

    Each pause is about twice as long as the one before. Errors of the types in `never_for` are not
    retried. A service's `Retry-After` extends a pause, up to five minutes.

    As long as a call fails with a lost connection, a timeout, or an HTTP status such as 429 or 503,
    it gets `tries_in_outage` attempts instead, if that is more.
    """

    tries: int = 1
    pause: float = 0.1
    longest_pause: float = 30.0
    never_for: tuple[type[Exception], ...] = ()
    tries_in_outage: int = 0

    def __post_init__(self) -> None:
        if self.tries < 1 or not 0 <= self.pause <= self.longest_pause:
            raise InvalidRequest(
                f"a call needs at least one attempt, and its pauses can't be negative: {self}"
            )

    @renamed(chance="randomness")
    def pauses(self, randomness: Randomness) -> Iterator[float]:
        """Yield the pause before each retry."""
        retries = max(self.tries, self.tries_in_outage) - 1
        for _, pause in zip(range(retries), backoffs(self.pause, self.longest_pause), strict=False):
            # Callers that failed together don't come back together.
            yield randomness.uniform(pause / 2, pause)


NON_RETRYABLE: Final = (InvalidRequest, ServiceRefused)
"""Errors that another try can't avoid."""
COMPLETION_RETRY: Final = Retry(tries=17)
"""For calls that commit or undo a part. The pauses take from two to five minutes together."""
LATE_SECONDS: Final = 5.0
"""How long a retry, and `close`, wait for the thread of a try that has timed out."""
LATE_CALLS_MAX: Final = 1_000
ONCE: Final = Retry()
DEFAULT_RETRY: Final = Retry(tries=5, tries_in_outage=13)
"""For services and for the steps of plans, which have to recognize a retry.

The pauses take about a second together. In an outage they take from 70 to 140 seconds, so that a
service can restart meanwhile."""
CHECK_SECONDS: Final = 5.0
"""How often a step that waits for its next try looks whether that is still wanted."""


def pause_after(error: Exception, pause: float) -> float:
    """Return the pause before the next try, which a service may have asked to be longer."""
    return max(pause, error.retry_after or 0.0) if isinstance(error, ServiceFailed) else pause


def current_call() -> Call:
    """Return the current call. Its `key` lets a service recognize a retry.

    Raises InvalidRequest outside of a function that a transaction calls.
    """
    call = find_call()
    if call is None:
        raise InvalidRequest("this code was not called by a transaction")
    return call


def find_call() -> Call | None:
    """Return the call that runs now, or None outside of a function that a transaction calls."""
    attempt = find_attempt()
    return None if attempt is None else attempt.call


def entered(call: Call) -> AbstractContextManager[None]:
    """Let `current_call` return a call in the body, which is one attempt of it."""
    return attempting(call)


def target_of(function: Function | str) -> str:
    """Return what the store keeps of a function or a service's URL. Raises InvalidRequest."""
    if not isinstance(function, str):
        return path_of(function)
    if not is_url(function):
        text = without_password(function)
        raise InvalidRequest(f"{text!r} is neither a function nor the http:// URL of a service")
    return function


def is_blocking(target: Function | str) -> bool:
    """Return whether a function or a service's URL is called in a thread."""
    return not isinstance(target, str) and not inspect.iscoroutinefunction(target)


def check_timeout(seconds: float | None) -> None:
    """Raise InvalidRequest unless this is a timeout, or None."""
    if seconds is not None and not seconds > 0:
        raise InvalidRequest(f"the timeout must be a positive number of seconds, not {seconds}")


class Caller:
    """Calls the functions and services of one client's transactions."""

    def __init__(self, services: Services, randomness: Randomness) -> None:
        self.services: Services = services
        self._randomness = randomness
        self._late: dict[str, Action] = {}
        """The calls with a try that has timed out, by their keys."""
        self._blocking = Action(keeps_result=False)
        """Counts the undos, confirms and messages that run in threads."""

    async def act(
        self,
        target: Function | str,
        arguments: Callable[[], Sequence[object]],
        call: Call,
        timeout: float | None,  # noqa: ASYNC109  of each try
        retry: Retry,
        action: Action,
    ) -> object:
        """Call a function or a service until it succeeds, or is not worth another try.

        A function that is not async runs in a thread. `action` runs until that has ended.
        """
        pauses, failures = retry.pauses(self._randomness), 0
        while True:
            given = arguments()
            try:
                return await self._try(target, given, {}, call, timeout, action)
            except Exception as error:
                pause, failures = next(pauses, None), failures + 1
                if pause is None or isinstance(error, (*NON_RETRYABLE, *retry.never_for)):
                    raise
                if failures >= retry.tries and not is_outage(error):
                    raise
                if isinstance(error, ServiceFailed) and error.retry_after is None:
                    raise
                await _pause(pause_after(error, pause), action)
                if action.is_stopped:
                    raise

    async def act_as_planned(self, call: Call, part: Part, action: Action) -> object:
        """Do what a planned part says, and return its result."""
        plan = part.planned
        assert plan is not None
        retry = Retry(
            tries=plan.tries,
            pause=plan.pause,
            longest_pause=plan.longest_pause,
            never_for=tuple(map(error_at, plan.never_for)),
            tries_in_outage=plan.tries_in_outage,
        )
        target = part.action if is_url(part.action) else function_at(part.action)
        with _only_errors():
            arguments = partial(arguments_for, target, part)  # a try may change them
            return await self.act(target, arguments, call, plan.timeout, retry, action)

    async def end(self, call: Call, part: Part, *unrecorded: object) -> None:
        """Call what confirms or undoes a part, once. `unrecorded` is a result that `part` lacks."""
        path = part.undo if call.operation is Operation.UNDO else part.confirm
        target = path if is_url(path) else function_at(path)
        named = {}
        if not isinstance(target, str) and part.kind is PartKind.CALL and wants_result(target):
            named["result"] = unrecorded[0] if unrecorded else result_of(part, target)
        timeout = part.planned.timeout if part.planned else part.timeout
        # A try that has timed out may still run. The next one should not overlap with it.
        tries = self._late.get(call.key) or Action(keeps_result=True)
        await _wait_briefly(tries)
        if self._blocking.is_stopped:
            await asyncio.Event().wait()  # until the client cancels its tasks
        if not tries.unrecorded:
            with _only_errors(), self._blocking.counted() if is_blocking(target) else nullcontext():
                await self._try(target, arguments_for(target, part), named, call, timeout, tries)
        if part.order:
            await tries.wait()  # or it could take effect after the next message
        if not tries.is_running:
            self._late.pop(call.key, None)

    async def close(self) -> None:
        """Begin no further undo, confirm or message, and wait for those that run in threads.

        The threads of calls that have timed out only get a moment.
        """
        await self._blocking.stop()
        await asyncio.gather(*map(_wait_briefly, self._late.values()))

    def _note_late(self, call: Call, action: Action) -> None:
        if len(self._late) >= LATE_CALLS_MAX:
            self._late = {key: each for key, each in self._late.items() if each.is_running}
        self._late[call.key] = action

    async def _try(
        self,
        target: Function | str,
        arguments: Sequence[object],
        named: dict[str, object],
        call: Call,
        timeout: float | None,  # noqa: ASYNC109  of this try
        action: Action,
    ) -> object:
        if isinstance(target, str):
            calling = self.services.post(target, arguments, call, action, has_timeout=bool(timeout))
        else:
            calling = _run(target, arguments, named, call, action)
        if timeout is None:
            return await calling
        try:
            async with asyncio.timeout(timeout) as limit:
                return await calling
        except TimeoutError:
            if not limit.expired():
                raise
            self._note_late(call, action)
            name = redacted(target, target) if isinstance(target, str) else shown(target)
            raise TimeoutError(f"{name} took more than {timeout} seconds") from None


@contextmanager
def _only_errors() -> Iterator[None]:
    """Let whatever a function raises be a failure of its call, such as a panic of Rust."""
    try:
        with exits_as_errors():
            yield
    except (Exception, asyncio.CancelledError, GeneratorExit, KeyboardInterrupt):
        raise  # the last three are meant for the task or the program
    except BaseException as error:
        raise RuntimeError(f"the function raised {error!r}") from error


async def _pause(seconds: float, action: Action) -> None:
    """Wait, unless the action is stopped. Raises TransactionLost if others have cancelled it."""
    while not action.is_stopped:
        await asyncio.sleep(min(seconds, CHECK_SECONDS))
        if action.check is not None and not action.is_stopped:
            with suppress(Unavailable):
                await action.check()
        if (seconds := seconds - CHECK_SECONDS) <= 0:
            return


async def _wait_briefly(action: Action) -> None:
    if action.is_running:
        with suppress(TimeoutError):
            async with asyncio.timeout(LATE_SECONDS):
                await action.wait()


async def _run(
    function: Function,
    arguments: Sequence[object],
    named: dict[str, object],
    call: Call,
    action: Action | None,
) -> object:
    def blocking() -> object:
        with own_thread_sessions(function), own_app_context():
            return function(*arguments, **named)

    with entered(call), span(call, shown(function)):
        if inspect.iscoroutinefunction(function):
            result, error = function(*arguments, **named), None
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
    function: Callable[[], object], action: Action | None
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
        close_connections()

        def report() -> None:
            with suppress(RuntimeError):  # the loop was closed
                loop.call_soon_threadsafe(answer.set_result, (result, error))

        return report

    def ended_late(_: object) -> None:
        assert action is not None
        result, error = answer.result()
        if error is None and action.keeps_result and not inspect.isawaitable(result):
            action.unrecorded[:] = [result]
        action.end()

    threads.start(job)
    try:
        return await shielded(answer)
    except asyncio.CancelledError:
        if action is not None:
            action.begin()
            answer.add_done_callback(ended_late)
        raise
