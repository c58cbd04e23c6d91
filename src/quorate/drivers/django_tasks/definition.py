"""Django's `Task` with Quorate's options, and how a worker calls one."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import datetime, timedelta
from functools import lru_cache, partial
from typing import Any, Final

from django.conf import settings
from django.utils import timezone

from quorate.drivers.django_tasks.api import InvalidTask, base, normalize_json, signals
from quorate.errors import InvalidRequest
from quorate.runtime.interpreter.signatures import signature_of
from quorate.tasks.calling import current_task
from quorate.tasks.definition import Declaration, Options, Timetable, declarations
from quorate.tasks.starts import Start
from quorate.transactions.steps.retries import ONCE, Retry, failure_of

ADAPTER: Final = "quorate.tasks.django.definition:as_function"
"""Stored with each task."""


@dataclass(frozen=True, kw_only=True)
class Task(base.Task):
    """A task of Django, with the options of `quorate.task`.

    `unique` is the name that only one task at a time can have. `database` is the alias whose
    transaction it joins.
    """

    retry: Retry = ONCE
    timeout: float | None = None
    keep: float | None = None
    cron: str = ""
    zone: str = ""
    every: float | timedelta = 0
    overlap: bool = True
    unique: str = ""
    delay: float | timedelta = 0
    database: str = ""

    def __post_init__(self) -> None:
        base.Task.__post_init__(self)
        try:
            options_of(self)
            if self.cron or self.every:
                when = {name: getattr(self, name) for name in ("cron", "zone", "every", "overlap")}
                declare(self.module_path, self, self.func.__module__, when)
        except InvalidRequest as error:
            raise InvalidTask(str(error)) from None

    def using(self, **changes: Any) -> Task:
        """Return the same task with other options: those of Django, and those of this class."""
        if unknown := changes.keys() - ({each.name for each in fields(self)} - {"func"}):
            raise TypeError(f"a task has no option {min(unknown)!r}")
        given: dict[str, Any] = {name: x for name, x in changes.items() if x is not None}
        given["cron"], given["every"] = "", 0  # only the decorated task declares a schedule
        return replace(self, **given)


def task(function: Callable[..., Any] | None = None, **options: Any) -> Any:
    """Do as `django.tasks.task`, and take the options of `Task` with any version and backend."""
    if function is None:
        return partial(task, **options)
    usual: dict[str, Any] = {"priority": 0, "queue_name": "default", "backend": "default"}
    return Task(func=function, run_after=None, **usual | options)


def options_of(task: Any) -> Options:
    """Return how Quorate runs a task of Django. Raises InvalidRequest."""
    at: datetime | None = task.run_after
    own = {
        name: getattr(task, name)
        for name in ("retry", "timeout", "keep", "delay")
        if hasattr(task, name)
    }
    return Options(
        queue=task.queue_name,
        priority=int(task.priority),
        name=getattr(task, "unique", ""),
        at=timezone.make_aware(at) if at is not None and timezone.is_naive(at) else at,
        **own,
    )


def start_of(task: Any, arguments: Sequence[object], keywords: Mapping[str, object]) -> Start:
    """Return what the store needs to start a task. Raises InvalidRequest and TypeError."""
    path = f"{task.func.__module__}:{task.func.__qualname__}"
    given = normalize_json(arguments), normalize_json(keywords)
    function = _bound(task.func, takes_context=task.takes_context)
    return options_of(task).start(path, function, *given, ADAPTER)


def declare(name: str, task: Any, module: str, schedule: Mapping[str, Any]) -> None:
    """Let workers store a schedule. By default its time zone is the project's."""
    when = {"zone": settings.TIME_ZONE} | {
        key: each for key, each in schedule.items() if each != ""
    }
    start = partial(start_of, task, when.pop("args", ()), when.pop("kwargs", {}))
    start()
    declarations[name] = Declaration(module, task.queue_name, start, Timetable(**when))


def new_result(task: Any, task_id: str, arguments: object, keywords: object, **known: Any) -> Any:
    """Return a `TaskResult`: that of a task which is ready, apart from what is `known`."""
    times = dict.fromkeys(("enqueued_at", "started_at", "last_attempted_at", "finished_at"))
    usual = {"status": base.TaskResultStatus.READY, "errors": [], "worker_ids": [], **times}
    given = {"args": arguments, "kwargs": keywords, "backend": task.backend}
    return base.TaskResult(task=task, id=task_id, **given, **usual | known)


@lru_cache(maxsize=1024)
def _bound(function: Callable[..., Any], *, takes_context: bool) -> Callable[..., Any]:
    """Return a function with the signature that the stored arguments must fit."""
    return partial(function, None) if takes_context else function


def as_function(task: Any) -> Callable[..., Any]:
    """Return a function that runs a task as Django's own backends do, with context and signals."""
    if not isinstance(task, base.Task):
        raise InvalidRequest(f"{task!r} is no longer a task of Django")
    return _as_function(task)


@lru_cache(maxsize=1024)
def _as_function(task: Any) -> Callable[..., Any]:
    sender = type(task.get_backend())

    def run(*arguments: Any, **keywords: Any) -> object:
        running, now = current_task(), timezone.now()
        times = {"started_at": now, "last_attempted_at": now, "worker_ids": [""] * running.tries}
        state = partial(new_result, task, running.id, arguments, keywords, **times)
        result = state(status=base.TaskResultStatus.RUNNING)
        signals.task_started.send(sender, task_result=result)
        context = [base.TaskContext(task_result=result)] if task.takes_context else []
        try:
            returned = normalize_json(task.call(*context, *arguments, **keywords))
        except Exception as error:
            if running.is_last_try(error):
                failure = failure_of(error)
                errors = [
                    base.TaskError(
                        exception_class_path=failure.error_class, traceback=failure.traceback
                    )
                ]
                failed = state(
                    status=base.TaskResultStatus.FAILED, errors=errors, finished_at=timezone.now()
                )
                signals.task_finished.send_robust(sender, task_result=failed)
            raise
        result = state(status=base.TaskResultStatus.SUCCESSFUL, finished_at=timezone.now())
        object.__setattr__(result, "_return_value", returned)
        signals.task_finished.send_robust(sender, task_result=result)
        return returned

    function = _bound(task.func, takes_context=task.takes_context)
    run.__signature__ = signature_of(function)  # type: ignore[attr-defined]  # for the check of arguments
    run.__qualname__ = task.func.__qualname__
    return run
