"""What is kept of a failed try, and whether and when to try again. Tasks and steps share this."""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import Final

import msgspec

from quorate.errors import InvalidRequest, RetryLater, ServiceFailed, ServiceRefused
from quorate.ledger.records import Part, Retrying
from quorate.ledger.redaction import ReportedError, described, traceback_of
from quorate.runtime.concurrency.backoff import backoff
from quorate.runtime.interpreter.renamed import renamed
from quorate.runtime.ports import Randomness
from quorate.transactions.steps.outages import is_outage

NON_RETRYABLE: Final = (InvalidRequest, ServiceRefused)
"""Errors that another try can't avoid."""


class Cause(enum.Enum):
    """Why a try has failed, as far as that matters for the next one."""

    ERROR = enum.auto()
    OUTAGE = enum.auto()
    """A service that the call needs is down."""
    ABANDONED = enum.auto()
    """A blocking step has used up its timeout. What it began, here or in a service, may go on."""
    PERMANENT = enum.auto()
    """Another try would fail in the same way."""
    POSTPONED = enum.auto()
    """The function has raised RetryLater."""
    INCOMPATIBLE = enum.auto()
    """The code of this process does not fit the stored call. The function has not run."""
    CRASH = enum.auto()
    """Its process has died."""
    STOPPED = enum.auto()
    """It was cancelled or killed on purpose."""


class Failure(msgspec.Struct, frozen=True):
    """A failed try. Unlike an exception, it can be stored and sent to another process."""

    cause: Cause
    text: str
    traceback: str = ""
    error_class: str = ""
    retry_after: float = 0.0
    """How many seconds the next try has to wait at least."""
    is_invalid_request: bool = False


class FailedTryError(ReportedError):
    """Carries a failure that is already described, such as one in a child process."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.text, failure.traceback)
        self.failure = failure


class Retry(msgspec.Struct, frozen=True, kw_only=True):
    """A retry policy: how many times a call is tried, and the backoff in seconds.

    Each pause is about twice as long as the one before. Errors of the types in `never_for` are not
    retried. With `only_for`, only errors of these types are. A service's `Retry-After` extends a
    pause, up to five minutes.

    As long as a call fails with a lost connection, a timeout, or an HTTP status such as 429 or 503,
    it gets `tries_in_outage` attempts instead, if that is more. A blocking step that exceeds its
    own timeout gets the longest pause in their place, so that its tries don't pile up.
    """

    tries: int = 1
    pause: float = 0.1
    longest_pause: float = 30.0
    never_for: tuple[type[Exception], ...] = ()
    tries_in_outage: int = 0
    only_for: tuple[type[Exception], ...] = ()

    def __post_init__(self) -> None:
        if self.tries < 1 or self.pause < 0:
            raise InvalidRequest(
                f"a call needs at least one attempt, and its pauses can't be negative: {self}"
            )
        if not self.pause <= self.longest_pause:
            raise InvalidRequest(f"longest_pause can't be shorter than the first pause: {self}")

    @renamed(chance="randomness")
    def pauses(self, randomness: Randomness) -> Iterator[float]:
        """Yield the pause before each retry."""
        for failures in range(1, max(self.tries, self.tries_in_outage)):
            yield self._pause(failures, randomness)

    def allows_another(self, failure: Failure, failures: int) -> bool:
        """Return whether there is a try after this many failures, the last of which is given."""
        tries = max(self.tries, self.tries_in_outage if failure.cause is Cause.OUTAGE else 0)
        return failure.cause is not Cause.PERMANENT and failures < tries

    def pause_after(self, failure: Failure, failures: int, randomness: Randomness) -> float | None:
        """Return the pause after this many failures, the last of which is given. None: give up."""
        if not self.allows_another(failure, failures):
            return None
        if failure.cause is Cause.ABANDONED and self.tries_in_outage > self.tries:
            return randomness.uniform(self.longest_pause / 2, self.longest_pause)
        return max(self._pause(failures, randomness), failure.retry_after)

    def _pause(self, failures: int, randomness: Randomness) -> float:
        pause = backoff(self.pause, self.longest_pause, failures - 1)
        # Callers that failed together don't come back together.
        return randomness.uniform(pause / 2, pause)


ONCE: Final = Retry()


class TryTimeoutError(TimeoutError):
    """A blocking function has used up its own timeout."""


TryTimeoutError.__name__ = TimeoutError.__name__  # what users catch, and what records show


def failure_of(error: Exception, retry: Retry = ONCE, *urls: str) -> Failure:
    """Describe an error, without the passwords of `urls`. `retry` says which are permanent."""
    if isinstance(error, FailedTryError):
        return error.failure
    kind = TimeoutError if isinstance(error, TryTimeoutError) else type(error)
    asks_to_wait = isinstance(error, ServiceFailed | RetryLater)
    return Failure(
        _cause_of(error, retry),
        described(error, *urls),
        traceback_of(error, *urls),
        f"{kind.__module__}.{kind.__qualname__}",
        (getattr(error, "retry_after", None) or 0.0) if asks_to_wait else 0.0,
        isinstance(error, InvalidRequest),
    )


def _cause_of(error: Exception, retry: Retry) -> Cause:
    if isinstance(error, RetryLater):
        return Cause.POSTPONED
    if (
        isinstance(error, (*NON_RETRYABLE, *retry.never_for))
        or (retry.only_for and not isinstance(error, retry.only_for))
        or (isinstance(error, ServiceFailed) and error.retry_after is None)
    ):
        return Cause.PERMANENT
    if isinstance(error, TryTimeoutError):
        return Cause.ABANDONED
    return Cause.OUTAGE if is_outage(error) else Cause.ERROR


def with_failure(part: Part, failure: Failure, retrying: Retrying | None = None) -> Part:
    """Return a part with its last error. Without `retrying`, its tries are over."""
    return msgspec.structs.replace(
        part, error=failure.text, traceback=failure.traceback, retrying=retrying
    )
