"""Runs a transaction's steps, with timeouts and retries."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import Final, NamedTuple

from quorate.errors import InvalidRequest, Unavailable
from quorate.ledger.action import Action
from quorate.ledger.records import Part, PartKind, PlannedCall
from quorate.ledger.redaction import is_url, redacted
from quorate.runtime.concurrency.tasks import shielded
from quorate.runtime.ports import Randomness
from quorate.store.credentials import without_password
from quorate.transactions.call import Call, Operation
from quorate.transactions.encoding import values
from quorate.transactions.steps.attempt import attempting, find_attempt
from quorate.transactions.steps.execution import (
    Executor,
    Isolation,
    Outcome,
    call_function,
    only_errors,
)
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
from quorate.transactions.steps.retries import (
    ONCE,
    Cause,
    FailedTryError,
    Failure,
    Retry,
    TryTimeoutError,
    failure_of,
)
from quorate.transactions.steps.services import Services
from quorate.transactions.steps.tracing import span

COMPLETION_RETRY: Final = Retry(tries=17)
"""For calls that commit or undo a part. The pauses take from two to five minutes together."""
LATE_SECONDS: Final = 5.0
"""How long a retry, and `close`, wait for the thread of a try that has timed out."""
LATE_CALLS_MAX: Final = 1_000
OVERLAP_MAX: Final = 2
"""How many tries of one call may run at the same time, if their threads outlive the timeout."""
CRASHES_MAX: Final = 4
"""How many child processes one call may end. It runs alone in all but the first."""
DEFAULT_RETRY: Final = Retry(tries=5, tries_in_outage=13)
"""For services and for the steps of plans, which have to recognize a retry.

The pauses take about a second together. In an outage they take from 70 to 140 seconds, so that a
service can restart meanwhile."""
CHECK_SECONDS: Final = 5.0
"""How often a step that waits for its next try looks whether that is still wanted."""
POSTPONE_SECONDS: Final = 0.5
"""For a longer pause, a worker gives up the transaction and its slot."""


class CrashingCallError(InvalidRequest):
    """A function ends every process that runs it."""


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


def retry_of(plan: PlannedCall) -> Retry:
    """Return the policy of a planned step. Raises InvalidRequest."""
    return Retry(
        tries=plan.tries,
        pause=plan.pause,
        longest_pause=plan.longest_pause,
        never_for=tuple(map(error_at, plan.never_for)),
        tries_in_outage=plan.tries_in_outage,
        only_for=tuple(map(error_at, plan.only_for)),
    )


def planned_call(retry: Retry, timeout: float | None) -> PlannedCall:
    """Return what the store keeps of a policy. Raises InvalidRequest."""
    return PlannedCall(
        timeout=timeout,
        tries=retry.tries,
        pause=retry.pause,
        longest_pause=retry.longest_pause,
        never_for=tuple(map(path_of, retry.never_for)),
        tries_in_outage=retry.tries_in_outage,
        only_for=tuple(map(path_of, retry.only_for)),
    )


class RecordedCall(NamedTuple):
    """The `Job` for one of a part's functions."""

    call: Call
    part: Part

    @property
    def path(self) -> str:
        """The function or the service that is called."""
        if self.call.operation is Operation.ACT:
            return self.part.action
        return self.part.undo if self.call.operation is Operation.UNDO else self.part.confirm

    @property
    def keeps_result(self) -> bool:
        """Whether the result is stored."""
        return self.call.operation is Operation.ACT

    @property
    def is_async(self) -> bool:
        """Whether a cancellation reaches the function."""
        return not is_blocking(function_at(self.path))

    def named_arguments(self, target: Function | str, *unrecorded: object) -> dict[str, object]:
        """Return the action's result for an undo or a confirm that takes it."""
        is_end = self.call.operation is not Operation.ACT and self.part.kind is PartKind.CALL
        if isinstance(target, str) or not is_end or not wants_result(target):
            return {}
        return {"result": unrecorded[0] if unrecorded else result_of(self.part, target)}

    async def run(self, action: Action) -> object:
        """Call the function. Raises FailedTryError."""
        plan = self.part.planned if self.call.operation is Operation.ACT else None
        try:
            with only_errors():
                function = function_at(self.path)
                given = arguments_for(function, self.part), self.named_arguments(function)
                return await _run(function, *given, self.call, action)
        except Exception as error:  # noqa: BLE001  users' functions raise what they like
            retry = ONCE if plan is None else retry_of(plan)
            raise FailedTryError(failure_of(error, retry, *self.part.targets)) from None


class Caller:
    """Calls the functions and services of one client's transactions."""

    def __init__(self, services: Services, randomness: Randomness) -> None:
        self.services: Services = services
        self.children: Executor | None = None
        """If it is set, it runs the functions that records name."""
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
        failures = 0
        while True:
            try:
                return await self._try(target, arguments(), {}, call, timeout, action)
            except Exception as error:
                if (failures := failures + 1) >= max(retry.tries, retry.tries_in_outage):
                    raise
                pause = retry.pause_after(failure_of(error, retry), failures, self._randomness)
                if pause is None:
                    raise
                await wait_for_retry(pause, action)
                if action.is_stopped:
                    raise

    async def try_recorded(
        self, call: Call, part: Part, action: Action, *unrecorded: object
    ) -> object:
        """Call one of a part's targets, once. `unrecorded` is a result that `part` lacks."""
        job = RecordedCall(call, part)
        target = job.path if is_url(job.path) else function_at(job.path)
        timeout = part.planned.timeout if part.planned else part.timeout
        if self.children is not None and not isinstance(target, str) and not unrecorded:
            return await self._try_in_child(self.children, job, timeout, action)
        with only_errors():
            given = arguments_for(target, part), job.named_arguments(target, *unrecorded)
            return await self._try(target, *given, call, timeout, action)

    async def end(self, call: Call, part: Part, *unrecorded: object) -> None:
        """Call what confirms or undoes a part, once. `unrecorded` is a result that `part` lacks."""
        path = RecordedCall(call, part).path
        blocks = not is_url(path) and is_blocking(function_at(path))
        # A try that has timed out may still run. The next one should not overlap with it.
        tries = self._late.get(call.key) or Action(keeps_result=True)
        await _wait_briefly(tries)
        if self._blocking.is_stopped:
            await asyncio.Event().wait()  # until the client cancels its tasks
        if not tries.unrecorded:
            with self._blocking.counted() if blocks else nullcontext():
                await self.try_recorded(call, part, tries, *unrecorded)
        if part.order:
            await tries.wait()  # or it could take effect after the next message
        if not tries.is_running:
            self._late.pop(call.key, None)

    def has_late_try(self, call: Call) -> bool:
        """Return whether a try that has timed out still runs, or has succeeded since."""
        late = self._late.get(call.key)
        return late is not None and (late.is_running or bool(late.unrecorded))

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
        if timeout is not None:
            await _wait_for_room(action, timeout, target)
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
            raise _timeout_error(target, timeout) from None

    async def _try_in_child(
        self,
        children: Executor,
        job: RecordedCall,
        timeout: float | None,  # noqa: ASYNC109  of this try
        action: Action,
    ) -> object:
        function, isolation = function_at(job.path), Isolation.SHARED
        if timeout is not None:
            await _wait_for_room(action, timeout, function)
            isolation = Isolation.SHARED if job.is_async else Isolation.PREFERRED
        last_crash = ""
        for _ in range(CRASHES_MAX):
            execution = await children.start(job, isolation)
            try:
                async with asyncio.timeout(timeout):
                    outcome = await shielded(execution.outcome)
            except TimeoutError:
                execution.kill()
                _follow_late(execution.outcome, action)
                self._note_late(job.call, action)
                raise _timeout_error(function, timeout) from None
            except asyncio.CancelledError:
                execution.cancel()
                _follow_late(execution.outcome, action)
                raise
            if not isinstance(outcome, Failure):
                return values.decode(outcome) if outcome else None
            if outcome.cause is not Cause.CRASH:
                raise FailedTryError(outcome)
            last_crash = outcome.text
            isolation = Isolation.REQUIRED  # another call in that process may be to blame
        raise CrashingCallError(
            f"{job.path} ends its process: {CRASHES_MAX} were lost while it ran, and it ran alone "
            f"in all but the first. The last time, {last_crash}. Look for a crash or a lack of "
            "memory"
        )


def _timeout_error(target: Function | str, seconds: float | None) -> TimeoutError:
    name = redacted(target, target) if isinstance(target, str) else shown(target)
    kind = TryTimeoutError if is_blocking(target) else TimeoutError
    return kind(f"{name} took more than {seconds} seconds")


async def _wait_for_room(action: Action, seconds: float, target: Function | str) -> None:
    """Keep tries that time out from piling up. Raises TimeoutError in place of another one."""
    if action.late_tries >= OVERLAP_MAX:
        await asyncio.sleep(seconds)
    if action.late_tries >= OVERLAP_MAX:
        raise _timeout_error(target, seconds)


def _follow_late(outcome: asyncio.Future[Outcome], action: Action) -> None:
    """Let an action run until a job has ended, and give it the result if there is one."""

    def ended(_: object) -> None:
        if isinstance(result := outcome.result(), bytes) and action.keeps_result:
            with suppress(InvalidRequest):
                action.unrecorded[:] = [values.decode(result) if result else None]
        action.end()

    action.begin()
    outcome.add_done_callback(ended)


async def wait_for_retry(seconds: float, action: Action) -> None:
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
    action: Action,
) -> object:
    with entered(call), span(call, shown(function)):
        return await call_function(function, partial(function, *arguments, **named), action)
