"""What becomes of a task when a try begins or ends, or somebody steps in. It only computes."""

from __future__ import annotations

import math
from typing import Final

from msgspec.structs import replace

from quorate.ledger.records import PlannedCall
from quorate.ledger.task_records import Progress, StoredCall, TaskState
from quorate.runtime.ports import Randomness
from quorate.tasks.timing import YEARS_MAX_SECONDS
from quorate.transactions.steps.execution import Outcome
from quorate.transactions.steps.functions import path_of
from quorate.transactions.steps.retries import Cause, Failure, Retry

FAILED_KEEP_MS: Final = 7 * 24 * 3600 * 1000
CANCELLED_KEEP_MS: Final = 24 * 3600 * 1000
RESULT_BYTES_MAX: Final = 1024 * 1024
EARLIER_ERRORS: Final = 10
EARLIER_CHARACTERS: Final = 200
CRASHES_MAX: Final = 5
"""A task fails once so many of its tries have died with their process, whatever its policy."""
INCOMPATIBLE_RETRY: Final = Retry(tries=70, pause=1, longest_pause=80)
"""About an hour: during a deploy, a worker with the right code may still be to come."""


def started(progress: Progress, worker: str, host: str, now_ms: int) -> Progress:
    """Return the progress of a task that a worker has claimed."""
    return replace(
        progress,
        state=TaskState.RUNNING,
        tries=progress.tries + 1,
        worker=worker,
        host=host,
        started_ms=now_ms,
        first_started_ms=progress.first_started_ms or now_ms,
        ended_ms=0,
    )


def after_try(
    progress: Progress, call: StoredCall, outcome: Outcome, now_ms: int, randomness: Randomness
) -> Progress:
    """Return the progress of a running task whose code has stopped."""
    if isinstance(outcome, bytes) and (problem := result_too_large(outcome)):
        outcome = Failure(Cause.PERMANENT, problem)
    if isinstance(outcome, bytes):
        done = replace(_with_error(progress, ""), result=outcome)
        return _finished(done, TaskState.SUCCEEDED, now_ms, call.keep_ms)
    if outcome.cause is Cause.CRASH:
        return after_crash(progress, outcome.text, now_ms)
    if progress.is_cancelling:
        return cancelled(progress, now_ms)
    if outcome.cause in {Cause.STOPPED, Cause.POSTPONED}:
        return _waiting(progress, now_ms, outcome.retry_after)
    progress = _with_error(progress, outcome.text, outcome.error_class, outcome.traceback)
    if outcome.cause is Cause.INCOMPATIBLE:
        # The function has not run, so that was no try.
        progress = replace(progress, rejections=progress.rejections + 1, tries=progress.tries - 1)
        pause = INCOMPATIBLE_RETRY.pause_after(outcome, progress.rejections, randomness)
    else:
        progress = replace(progress, failures=progress.failures + 1)
        pause = _backoff_of(call.policy).pause_after(outcome, progress.failures, randomness)
    if pause is None:
        return _finished(progress, TaskState.FAILED, now_ms, max(call.keep_ms, FAILED_KEEP_MS))
    return _waiting(progress, now_ms, pause)


def timed_out(call: StoredCall) -> Failure:
    """Return the failure of a try that has used up its timeout."""
    # By their paths, since only the process that runs a task imports its classes of errors.
    policy, kinds = call.policy, set(map(path_of, (TimeoutError, OSError, Exception)))
    is_wanted = not policy.only_for or not kinds.isdisjoint(policy.only_for)
    cause = Cause.ERROR if is_wanted and kinds.isdisjoint(policy.never_for) else Cause.PERMANENT
    text = f"TimeoutError: {call.function} took more than {policy.timeout:g} seconds"
    return Failure(cause, text, error_class="builtins.TimeoutError")


def result_too_large(encoded: bytes) -> str:
    """Return why a result can't be stored, or an empty text."""
    if len(encoded) <= RESULT_BYTES_MAX:
        return ""
    return (
        f"it has returned {len(encoded):,} bytes, but the limit is {RESULT_BYTES_MAX:,}: return an "
        "id or a file name instead"
    )


def after_crash(progress: Progress, reason: str, now_ms: int) -> Progress:
    """Return the progress of a running task whose process is gone."""
    if progress.is_cancelling:
        return cancelled(progress, now_ms)
    crashes = progress.crashes + 1
    progress = replace(_with_error(progress, reason), crashes=crashes)
    if crashes < CRASHES_MAX:
        return _waiting(progress, now_ms, 0)
    progress = replace(progress, error=f"{crashes} of its tries were lost; the last time, {reason}")
    return _finished(progress, TaskState.FAILED, now_ms, FAILED_KEEP_MS)


def cancelled(progress: Progress, now_ms: int) -> Progress:
    """Return the progress of a task that will not run again."""
    return _finished(progress, TaskState.CANCELLED, now_ms, CANCELLED_KEEP_MS)


def retried(progress: Progress, now_ms: int) -> Progress:
    """Return the progress of a task that should run now. A finished one gets all its tries anew."""
    if progress.state.is_finished:
        progress = replace(progress, failures=0, crashes=0, rejections=0, expires_ms=0)
    return replace(progress, state=TaskState.READY, due_ms=now_ms)


def _with_error(progress: Progress, text: str, kind: str = "", traceback: str = "") -> Progress:
    earlier = progress.earlier_errors
    if progress.error:
        earlier = (*earlier, (progress.error_class, progress.error[:EARLIER_CHARACTERS]))
    last = {"error": text, "error_class": kind, "traceback": traceback}
    return replace(progress, earlier_errors=earlier[-EARLIER_ERRORS:], **last)


def _waiting(progress: Progress, now_ms: int, seconds: float) -> Progress:
    pause_ms = math.ceil(min(seconds, YEARS_MAX_SECONDS) * 1000) if seconds > 0 else 0
    state = TaskState.DELAYED if pause_ms else TaskState.READY
    return replace(progress, state=state, ended_ms=now_ms, due_ms=now_ms + pause_ms)


def _finished(progress: Progress, state: TaskState, now_ms: int, keep_ms: int) -> Progress:
    return replace(
        progress, state=state, ended_ms=now_ms, expires_ms=now_ms + keep_ms, is_cancelling=False
    )


def _backoff_of(policy: PlannedCall) -> Retry:
    """Return a policy without its classes of errors: the process that ran the try has judged."""
    return Retry(
        tries=policy.tries,
        pause=policy.pause,
        longest_pause=policy.longest_pause,
        tries_in_outage=policy.tries_in_outage,
    )
