"""Django's `Task` with Quorate's options, and how a worker calls one."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import datetime, timedelta
from functools import lru_cache, partial
from typing import Any, Final, cast

from asgiref.sync import sync_to_async
from django.conf import settings
from django.utils import timezone

from quorate.drivers.django_tasks.api import InvalidTask, base, normalize_json, signals
from quorate.errors import InvalidRequest, LimitExceeded
from quorate.runtime.interpreter.signatures import signature_of
from quorate.tasks.calling import current_task
from quorate.tasks.definition import Declaration, Options, Timetable, declarations
from quorate.tasks.starts import Start
from quorate.tasks.transitions import result_too_large
from quorate.transactions.encoding import values
from quorate.transactions.steps.retries import ONCE, Retry, failure_of

ADAPTER: Final = "quorate.tasks.django.definition:as_function"
"""Stored with each task."""
_by_function: Final[dict[object, Task]] = {}
"""The first task of each function, for those that did not replace it in its module."""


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
            if _by_function.setdefault(self.func, self) is self:
                declarations[self.module_path] = Declaration(
                    self.queue_name, partial(start_of, self, (), {})
                )
            if self.cron or self.every:
                when = {name: getattr(self, name) for name in ("cron", "zone", "every", "overlap")}
                declare(self.module_path, self, when)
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


def declare(name: str, task: Any, schedule: Mapping[str, Any]) -> None:
    """Let workers store a schedule. By default its time zone is the project's."""
    when = {"zone": settings.TIME_ZONE} | {
        key: each for key, each in schedule.items() if each != ""
    }
    start = partial(start_of, task, when.pop("args", ()), when.pop("kwargs", {}))
    start()
    declarations[name] = Declaration(task.queue_name, start, Timetable(**when))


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


def task_of(found: Any) -> Any:
    """Return the task that a stored path has led to. Raises InvalidRequest."""
    task = found if isinstance(found, base.Task) else _by_function.get(found)
    if task is None:
        raise InvalidRequest(f"{found!r} is not a task of Django")
    return task


def as_function(found: Any) -> Callable[..., Any]:
    """Return a function that runs a task as Django's own backends do, with context and signals."""
    return _as_function(task_of(found))


class _Try:
    """One try of a task, as Django's signals and context show it."""

    def __init__(self, task: Any, arguments: Sequence[object], keywords: object) -> None:
        self._running, now = current_task(), timezone.now()
        self._sender = type(task.get_backend())
        known = {
            "started_at": now,
            "last_attempted_at": now,
            "worker_ids": [""] * self._running.tries,
        }
        self._state = partial(new_result, task, self._running.id, arguments, keywords, **known)
        result = self._state(status=base.TaskResultStatus.RUNNING)
        context = [base.TaskContext(task_result=result)] if task.takes_context else []
        self.arguments = [*context, *arguments]
        signals.task_started.send(self._sender, task_result=result)

    def succeed(self, returned: object) -> None:
        result = self._state(status=base.TaskResultStatus.SUCCESSFUL, finished_at=timezone.now())
        object.__setattr__(result, "_return_value", returned)
        signals.task_finished.send_robust(self._sender, task_result=result)

    def fail(self, error: Exception) -> None:
        if self._running.is_last_try(error):
            failure = failure_of(error)
            errors = [
                base.TaskError(
                    exception_class_path=failure.error_class, traceback=failure.traceback
                )
            ]
            result = self._state(
                status=base.TaskResultStatus.FAILED, errors=errors, finished_at=timezone.now()
            )
            signals.task_finished.send_robust(self._sender, task_result=result)


def _as_stored(returned: object) -> object:
    """Return a result as JSON's types. Raises InvalidRequest, which is not retried."""
    try:
        plain = normalize_json(returned)
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"the task's result is not JSON: {error}") from error
    if problem := result_too_large(values.encode(plain, "the task's result")):
        raise LimitExceeded(problem)
    return plain


@lru_cache(maxsize=1024)
def _as_function(task: Any) -> Callable[..., Any]:
    def run(*arguments: Any, **keywords: Any) -> object:
        attempt = _Try(task, arguments, keywords)
        try:
            returned = _as_stored(task.func(*attempt.arguments, **keywords))
        except Exception as error:
            attempt.fail(error)
            raise
        attempt.succeed(returned)
        return returned

    async def run_async(*arguments: Any, **keywords: Any) -> object:
        # The receivers of signals may use the ORM.
        attempt = await sync_to_async(_Try)(task, arguments, keywords)
        try:
            returned = _as_stored(await task.func(*attempt.arguments, **keywords))
        except Exception as error:
            await sync_to_async(attempt.fail)(error)
            raise
        await sync_to_async(attempt.succeed)(returned)
        return returned

    function: Any = run_async if inspect.iscoroutinefunction(task.func) else run
    # So that the stored arguments are checked against the task's own parameters.
    function.__signature__ = signature_of(_bound(task.func, takes_context=task.takes_context))
    function.__qualname__ = task.func.__qualname__
    return cast("Callable[..., Any]", function)
