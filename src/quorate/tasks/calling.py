"""Calls a task's function with its stored arguments, in whichever process runs it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from quorate.errors import InvalidRequest
from quorate.ledger.action import Action
from quorate.ledger.task_records import Progress, QueueKeys, StoredCall
from quorate.runtime.interpreter.signatures import signature_of
from quorate.transactions.encoding import values
from quorate.transactions.steps.caller import retry_of
from quorate.transactions.steps.django_threads import reusing_connections
from quorate.transactions.steps.execution import call_function, only_errors
from quorate.transactions.steps.functions import Function, check_parameters, function_at, shown
from quorate.transactions.steps.retries import ONCE, Cause, FailedTryError, Retry, failure_of


class RunningTask(NamedTuple):
    """What a task can know about itself."""

    id: str
    """The same in each try, so it serves as an idempotency key."""
    queue: str
    name: str
    tries: int
    """How often it was started, including this time."""
    failures: int = 0
    """How many of the earlier tries count against its retry policy."""
    retry: Retry = ONCE

    def is_last_try(self, error: Exception) -> bool:
        """Return whether the task fails for good if it raises this error now."""
        failure = failure_of(error, self.retry)
        is_over = not self.retry.allows_another(failure, self.failures + 1)
        return is_over and failure.cause is not Cause.POSTPONED


_current: Final[ContextVar[RunningTask | None]] = ContextVar("quorate.tasks.running", default=None)


def current_task() -> RunningTask:
    """Return the task that runs now. Raises InvalidRequest outside of a worker."""
    running = _current.get()
    if running is None:
        raise InvalidRequest("this code was not called by a worker")
    return running


class Prepared(NamedTuple):
    """A stored call with the code of this process."""

    function: Function
    invoke: Callable[[], Any]
    retry: Retry


def prepare(call: StoredCall) -> Prepared:
    """Import what a call needs. Raises InvalidRequest if the code does not fit it."""
    found = function_at(call.function)
    function = function_at(call.adapter)(found) if call.adapter else unwrapped(found)
    arguments, keywords = values.decode(call.arguments)
    check_arguments(function, len(arguments), tuple(keywords))
    check_parameters(function, call.parameters, dict(enumerate(arguments)))
    return Prepared(function, partial(function, *arguments, **keywords), retry_of(call.policy))


def unwrapped(found: Function) -> Function:
    """Return the function of a `Task`, or else the plain function itself."""
    function: Function = vars(found).get("function", found) if hasattr(found, "using") else found
    return function


@lru_cache(maxsize=1024)
def check_arguments(function: Function, count: int, keywords: tuple[str, ...]) -> None:
    """Raise InvalidRequest unless a function takes that many arguments and these keywords."""
    try:
        signature_of(function).bind(*[None] * count, **dict.fromkeys(keywords))
    except TypeError as error:
        raise InvalidRequest(f"{shown(function)} can't take these arguments: {error}") from None
    except ValueError:  # some built-in functions have no signature
        return


class TaskJob(NamedTuple):
    """The `Job` for one try of a task."""

    running: RunningTask
    call: StoredCall

    @classmethod
    def of(cls, keys: QueueKeys, number: str, progress: Progress, call: StoredCall) -> TaskJob:
        """Return the job for a task that was claimed."""
        task_id = keys.task_id(number)
        return cls(
            RunningTask(task_id, keys.queue, call.name, progress.tries, progress.failures), call
        )

    @property
    def keeps_result(self) -> bool:
        """Whether the result is stored."""
        return self.call.keep_ms > 0

    @property
    def is_async(self) -> bool:
        """Whether a cancellation reaches the function."""
        return self.call.is_async

    async def run(self, action: Action) -> object:
        """Call the function. Raises FailedTryError."""
        with self.trying() as prepared, only_errors():
            return await call_function(
                prepared.function, prepared.invoke, action, reusing_connections
            )

    @contextmanager
    def trying(self) -> Iterator[Prepared]:
        """Let the body call the function as this task. Its errors become FailedTryError."""
        try:
            prepared = prepare(self.call)
        except Exception as error:
            failure = replace(failure_of(error), cause=Cause.INCOMPATIBLE)
            raise FailedTryError(failure) from error
        token = _current.set(self.running._replace(retry=prepared.retry))
        try:
            yield prepared
        except Exception as error:
            raise FailedTryError(failure_of(error, prepared.retry)) from error
        finally:
            _current.reset(token)
