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
from quorate.transactions.steps.retries import Cause, Failure, Retry

FAILED_KEEP_MS: Final = 7 * 24 * 3600 * 1000
CANCELLED_KEEP_MS: Final = 24 * 3600 * 1000
RESULT_BYTES_MAX: Final = 1024 * 1024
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
        ended_ms=0,
    )


def after_try(
    progress: Progress, call: StoredCall, outcome: Outcome, now_ms: int, randomness: Randomness
) -> Progress:
    """Return the progress of a running task whose code has stopped."""
    if isinstance(outcome, bytes) and len(outcome) > RESULT_BYTES_MAX:
        outcome = Failure(
            Cause.PERMANENT,
            f"it has returned {len(outcome):,} bytes, but the limit is {RESULT_BYTES_MAX:,}: "
            "return an id or a file name instead",
        )
    if isinstance(outcome, bytes):
        done = replace(progress, result=outcome, error="", error_class="", traceback="")
        return _finished(done, TaskState.SUCCEEDED, now_ms, call.keep_ms)
    if outcome.cause is Cause.CRASH:
        return after_crash(progress, outcome.text, now_ms)
    if progress.is_cancelling:
        return cancelled(progress, now_ms)
    if outcome.cause in {Cause.STOPPED, Cause.POSTPONED}:
        return _waiting(progress, now_ms, outcome.retry_after)
    progress = replace(
        progress, error=outcome.text, error_class=outcome.error_class, traceback=outcome.traceback
    )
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


def after_crash(progress: Progress, reason: str, now_ms: int) -> Progress:
    """Return the progress of a running task whose process is gone."""
    if progress.is_cancelling:
        return cancelled(progress, now_ms)
    crashes = progress.crashes + 1
    progress = replace(progress, crashes=crashes, error=reason, error_class="", traceback="")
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
