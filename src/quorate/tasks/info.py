"""What programs, the command line and the console are shown of tasks, queues and schedules."""

from __future__ import annotations

from datetime import datetime

import msgspec

from quorate.ledger.redaction import redacted
from quorate.ledger.task_records import QueueKeys, StoredCall, StoredSchedule, TaskState
from quorate.tasks.queue import Entry
from quorate.tasks.timing import as_datetime
from quorate.transactions.encoding import values


class TaskInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a task. Arguments and result are shortened text, without passwords of URLs."""

    id: str
    queue: str
    name: str
    function: str
    arguments: str
    state: TaskState
    priority: int
    tries: int
    """How often it was started."""
    created: datetime
    due: datetime
    """When it became ready, or will."""
    run_after: datetime | None
    """The time that `delay` or `at` has asked for."""
    first_started: datetime | None
    started: datetime | None
    """When its last try began."""
    ended: datetime | None
    """When its last try ended, or when it was cancelled."""
    duration: float | None
    """How many seconds its last try took."""
    worker: str
    """The host and process id of the worker that runs it, or ran it last."""
    result: str
    error: str
    """Why its last try has failed."""
    error_class: str
    traceback: str
    earlier_errors: tuple[tuple[str, str], ...]
    """The class and the text of up to ten errors before that."""


class QueueInfo(msgspec.Struct, frozen=True, kw_only=True):
    """How many tasks a queue has in each state, and its limits."""

    name: str
    ready: int
    """With the rows in the outboxes that the client knows."""
    delayed: int
    running: int
    failed: int
    oldest_wait: float
    """How many seconds the next ready task has waited; with several priorities, the longest."""
    workers: int
    concurrency: int | None
    rate: float | None
    """Starts per second."""
    max_tasks: int
    paused: bool
    """Whether somebody has paused it, or a restore has, so that its tasks don't run twice."""


class ScheduleInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A schedule."""

    name: str
    queue: str
    function: str
    arguments: str
    cron: str
    zone: str
    every: float | None
    next_tick: datetime
    last_task: str
    """The id of the task that it started last, or empty."""


def task_info(keys: QueueKeys, entry: Entry, call: StoredCall) -> TaskInfo:
    """Describe a task."""
    progress = entry.progress
    has_run = progress.started_ms and progress.ended_ms and progress.state != TaskState.CANCELLED
    return TaskInfo(
        id=keys.task_id(entry.number),
        queue=keys.queue,
        name=call.name,
        function=call.function,
        arguments=_shown_arguments(call),
        state=progress.state,
        priority=progress.priority,
        tries=progress.tries,
        created=as_datetime(progress.created_ms),
        due=as_datetime(progress.due_ms),
        run_after=as_datetime(progress.run_after_ms) if progress.run_after_ms else None,
        first_started=as_datetime(progress.first_started_ms) if progress.first_started_ms else None,
        started=as_datetime(progress.started_ms) if progress.started_ms else None,
        ended=as_datetime(progress.ended_ms) if progress.ended_ms else None,
        duration=max(progress.ended_ms - progress.started_ms, 0) / 1000 if has_run else None,
        worker=progress.host,
        result=redacted(values.shown(progress.result)) if progress.result else "",
        error=progress.error,
        error_class=progress.error_class,
        traceback=progress.traceback,
        earlier_errors=progress.earlier_errors,
    )


def schedule_info(keys: QueueKeys, name: str, schedule: StoredSchedule) -> ScheduleInfo:
    """Describe a schedule."""
    return ScheduleInfo(
        name=name,
        queue=keys.queue,
        function=schedule.call.function,
        arguments=_shown_arguments(schedule.call),
        cron=schedule.cron,
        zone=schedule.zone,
        every=schedule.every_ms / 1000 or None,
        next_tick=as_datetime(schedule.next_ms),
        last_task=schedule.last_task and keys.task_id(schedule.last_task),
    )


def _shown_arguments(call: StoredCall) -> str:
    arguments, keywords = values.as_plain_data(call.arguments)
    return redacted(
        ", ".join([*map(repr, arguments), *(f"{k}={v!r}" for k, v in keywords.items())])
    )
