"""The backend for `django.tasks`: it writes to the outbox, and reads results from the store."""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, ClassVar, Final
from urllib.parse import quote, urlencode

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules, import_string

from quorate.client.sync_client import Client
from quorate.drivers.django_tasks.api import (
    BaseTaskBackend,
    InvalidTask,
    base,
    exceptions,
    signals,
    task_backends,
)
from quorate.drivers.django_tasks.definition import Task, declare, new_result, start_of, task_of
from quorate.errors import InvalidRequest, TaskMissing
from quorate.ledger.task_records import QueueKeys, TaskState
from quorate.platforms.forks import free_in_child
from quorate.tasks.outbox import table
from quorate.tasks.queue import limits_of
from quorate.tasks.starts import Start
from quorate.transactions.encoding import values
from quorate.transactions.steps.functions import function_at

APP: Final = "quorate.drivers.django_tasks"
OPTIONS: Final = ("URL", "DATABASES", "LIMITS", "SCHEDULES")
_STATUSES: Final = {
    TaskState.RUNNING: base.TaskResultStatus.RUNNING,
    TaskState.SUCCEEDED: base.TaskResultStatus.SUCCESSFUL,
    TaskState.FAILED: base.TaskResultStatus.FAILED,
    TaskState.CANCELLED: base.TaskResultStatus.FAILED,
}
_OF_DJANGO: Final = frozenset(
    {"pool", "isolation_level", "assume_role", "server_side_binding", "cursor_factory"}
    | {"prepare_threshold", "context"}
)
"""Options of a database that libpq does not know."""

_clients: Final[dict[tuple[int, str | None], Client]] = {}
_opening: Final = threading.Lock()
free_in_child(_opening)


class Backend(BaseTaskBackend):
    """Runs Django's tasks by Quorate's workers."""

    task_class = Task
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True
    client_in_test: ClassVar[Client | None] = None
    """Set by the fixture `quorate_tasks`, so that no test reads the project's real store."""

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := [name for name in self.options if name not in OPTIONS]:
            raise ImproperlyConfigured(
                f"TASKS[{alias!r}] has an unknown option {unknown[0]!r}: there are {OPTIONS}"
            )
        self.databases: list[str] = list(self.options.get("DATABASES", [DEFAULT_DB_ALIAS]))
        self.limits: dict[str, dict[str, Any]] = dict(self.options.get("LIMITS", {}))

    @property
    def url(self) -> str | None:
        """The store: the option `URL`, or QUORATE_URL, or the project's own PostgreSQL."""
        # Tests must not use the real store. Django's runner gives them an outbox for mail.
        if hasattr(sys.modules.get("django.core.mail"), "outbox"):
            return "memory:"
        given = self.options.get("URL") or os.environ.get("QUORATE_URL")
        return given or _url_of(connections[self.databases[0]])

    @property
    def client(self) -> Client:
        """This process's client of the store, for `client.tasks.cancel(result.id)` and the like."""
        if self.client_in_test is not None:
            return self.client_in_test
        key = os.getpid(), self.url
        with _opening:
            if key not in _clients:
                _clients[key] = Client(key[1])
                atexit.register(_close, key)
                for alias in self.databases if key[1] != "memory:" else ():
                    _clients[key].tasks.add_outbox(alias)
            return _clients[key]

    def enqueue(self, task: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
        """Start a task if the surrounding transaction commits; outside of one, now."""
        self.validate_task(task)
        database = getattr(task, "database", "") or self.databases[0]
        if database not in self.databases:
            raise InvalidTask(
                f"no worker would look in {database!r}: add it to the option DATABASES"
            )
        task_id = table.insert(connections[database], start_of(task, args, kwargs))
        result = new_result(task, task_id, args, kwargs, enqueued_at=timezone.now())
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Return the state of a task. Raises TaskResultDoesNotExist."""
        # First the outbox: a row is deleted only after the store has its task.
        found = (self._waiting_in(connections[alias], result_id) for alias in self.databases)
        waiting = next(filter(None, found), None)
        with suppress(TaskMissing):
            return self._stored_result(result_id)
        if waiting is None:
            raise exceptions.TaskResultDoesNotExist(result_id)
        _, start, age_ms = waiting  # its transaction is still open
        task, given = _task_at(start.call.function, result_id), values.decode(start.call.arguments)
        enqueued_at = timezone.now() - timedelta(milliseconds=age_ms)
        return new_result(task, result_id, *given, enqueued_at=enqueued_at)

    def check(self, **_: object) -> list[checks.CheckMessage]:
        """Report a missing app, and options that are invalid."""
        if not apps.is_installed(APP):
            return [checks.Error("add 'quorate.tasks.django' to INSTALLED_APPS", id="quorate.E001")]
        try:
            self._read_options()
        except ImproperlyConfigured as error:
            return [checks.Error(str(error), id="quorate.E002")]
        return []

    def load_tasks(self) -> None:
        """Import the module `tasks` of each app, and note the schedules, for a worker."""
        autodiscover_modules("tasks")
        self._read_options()

    def _read_options(self) -> None:
        """Declare the schedules. Raises ImproperlyConfigured for them and for the other options."""
        if any(each.url != self.url for each in configured_backends()):
            raise ImproperlyConfigured("all of Quorate's backends in TASKS must have the same URL")
        for queue, limits in self.limits.items():
            try:
                limits_of(**limits)
            except (InvalidRequest, TypeError) as error:
                raise ImproperlyConfigured(
                    f"the LIMITS of {queue!r} are invalid: {error}"
                ) from error
        for name, schedule in self.options.get("SCHEDULES", {}).items():
            when = dict(schedule)
            try:
                declare(name, import_string(when.pop("task")), when)
            except (InvalidRequest, ImportError, LookupError, TypeError, AttributeError) as error:
                raise ImproperlyConfigured(
                    f"the schedule {name!r} is invalid: {error!r}"
                ) from error

    def _waiting_in(self, connection: Any, result_id: str) -> tuple[str, Start, int] | None:
        """Do as `table.find`, but pass over a row that was moved: it may outlast its task."""
        if (row := table.find(connection, result_id)) is None:
            return None
        number, start, _ = row
        if self.client.kv.get(table.marker_of(QueueKeys(start.queue), number)) is not None:
            return None
        # A worker may have deleted the row since, and then its marker.
        return table.find(connection, result_id)

    def _stored_result(self, result_id: str) -> Any:
        tasks = self.client.tasks
        info = tasks.info(result_id)
        task = _task_at(info.function, result_id)
        task = task.using(priority=info.priority, run_after=_local(info.run_after))
        if info.queue in self.queues or not self.queues:
            task = task.using(queue_name=info.queue)
        raised = [*info.earlier_errors]
        if info.state is TaskState.CANCELLED:
            raised.append(("quorate.TaskCancelled", "it was cancelled"))
        elif info.error:
            raised.append((info.error_class, info.traceback or info.error))
        errors = [
            base.TaskError(exception_class_path=path or "quorate.TaskFailed", traceback=text)
            for path, text in raised
        ]
        result = new_result(
            task,
            result_id,
            *tasks.arguments(result_id),
            status=_STATUSES.get(info.state, base.TaskResultStatus.READY),
            enqueued_at=_local(info.created),
            started_at=_local(info.first_started),
            last_attempted_at=_local(info.started),
            finished_at=_local(info.ended) if info.state.is_finished else None,
            errors=errors,
            worker_ids=[info.worker] * info.tries,
        )
        if info.state is TaskState.SUCCEEDED:
            object.__setattr__(result, "_return_value", tasks.result(result_id))
        return result


def configured_backends() -> Iterator[Backend]:
    """Iterate over the project's backends that are Quorate's."""
    return (each for each in task_backends.all() if isinstance(each, Backend))


def _task_at(path: str, result_id: str) -> Any:
    try:
        return task_of(function_at(path))
    except InvalidRequest as error:
        raise exceptions.TaskResultDoesNotExist(f"{result_id}: {error}") from error


def _local(moment: datetime | None) -> datetime | None:
    return moment if moment is None or settings.USE_TZ else timezone.make_naive(moment)


def _close(key: tuple[int, str | None]) -> None:
    if key[0] == os.getpid():
        _clients.pop(key).close()


def _url_of(connection: Any) -> str | None:
    """Return the URL of a database of Django if it is a PostgreSQL."""
    if connection.vendor != "postgresql":
        return None
    given = {name: str(each or "") for name, each in connection.settings_dict.items()}
    own = connection.settings_dict["OPTIONS"].items()
    query = {name: each for name, each in own if name not in _OF_DJANGO}
    host, port = given["HOST"], given["PORT"]
    if not host.replace(".", "").replace("-", "").isalnum():  # a socket, IPv6 or several hosts
        query |= {name: each for name, each in (("host", host), ("port", port)) if each}
        host = port = ""
    login = ":".join(quote(given[name], safe="") for name in ("USER", "PASSWORD")).rstrip(":")
    place = f"{login}{'@' * bool(login)}{host}{':' * bool(port)}{port}"
    url = f"postgresql://{place}/{quote(given['NAME'], safe='')}"
    return f"{url}?{urlencode(query, quote_via=quote)}" if query else url
