"""`@task`: a function with the options by which workers run it."""

from __future__ import annotations

import copy
import functools
import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Final, Generic, ParamSpec, Self, TypedDict, TypeVar, Unpack, overload

from quorate.errors import InvalidRequest, LimitExceeded
from quorate.ledger.task_records import PRIORITIES, QueueKeys, StoredCall, StoredSchedule
from quorate.runtime.interpreter.callbacks import refuse_generator
from quorate.tasks.calling import check_arguments
from quorate.tasks.outbox import table
from quorate.tasks.starts import Start
from quorate.tasks.timing import YEARS_MAX_SECONDS, next_tick
from quorate.transactions.encoding import values
from quorate.transactions.encoding.annotations import origin_of
from quorate.transactions.encoding.imports import is_imported_by_worker
from quorate.transactions.steps.caller import check_timeout, planned_call
from quorate.transactions.steps.functions import parameters_of, path_of, shown
from quorate.transactions.steps.retries import ONCE, Retry

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

DEFAULT_QUEUE: Final = "default"
KEEP_SECONDS: Final = 3600.0
NAMED_KEEP_SECONDS: Final = 24 * 3600.0
ARGUMENT_BYTES_MAX: Final = 1024 * 1024
LAST_YEAR: Final = 3000
NAME_CHARACTERS_MAX: Final = 1024


class TaskOptions(TypedDict, total=False):
    """The options of `task`."""

    queue: str
    priority: int
    retry: Retry
    timeout: float | None
    keep: float | None


class StartOptions(TaskOptions, total=False):
    """The options of `Task.using`."""

    name: str
    delay: float | timedelta
    at: datetime | None


class ScheduleOptions(TypedDict, total=False):
    """When a task is started by itself."""

    cron: str
    zone: str
    every: float | timedelta
    overlap: bool


class DeclarationOptions(TaskOptions, ScheduleOptions, total=False):
    """All options of the decorator."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """How a call is run. Raises InvalidRequest."""

    queue: str = DEFAULT_QUEUE
    priority: int = 0
    retry: Retry = ONCE
    timeout: float | None = None
    keep: float | None = None
    name: str = ""
    delay: float | timedelta = 0
    at: datetime | None = None

    def __post_init__(self) -> None:
        QueueKeys(self.queue)
        given: Any = self
        if type(given.priority) is not int or self.priority not in PRIORITIES:
            raise InvalidRequest(f"the priority must be from -100 to 100, not {self.priority!r}")
        if not isinstance(given.retry, Retry):
            raise InvalidRequest(f"retry must be a policy like Retry(tries=5), not {self.retry!r}")
        if not isinstance(given.name, str) or len(self.name) > NAME_CHARACTERS_MAX:
            raise InvalidRequest(f"a name must be text of at most {NAME_CHARACTERS_MAX} characters")
        if self.at is not None and not (isinstance(given.at, datetime) and self.at.tzinfo):
            raise InvalidRequest(f"`at` must be a datetime with a time zone, not {self.at!r}")
        if self.at is not None and not 1970 < self.at.year < LAST_YEAR:
            raise InvalidRequest(f"`at` must be between 1971 and {LAST_YEAR - 1}, not {self.at}")
        if milliseconds(self.delay, "delay", may_be_negative=True) and self.at is not None:
            raise InvalidRequest("give a task either `delay` or `at`, not both")
        milliseconds(self.keep or 0, "keep")
        milliseconds(self.timeout or 0, "timeout")
        check_timeout(self.timeout)

    def start(
        self,
        path: str,
        function: Callable[..., Any],
        arguments: Sequence[object],
        keywords: Mapping[str, object],
        adapter: str = "",
    ) -> Start:
        """Return what the store needs to start a call. Raises InvalidRequest."""
        check_arguments(function, len(arguments), tuple(keywords))
        encoded = values.encode([list(arguments), dict(keywords)], f"an argument of {path}")
        if len(encoded) > ARGUMENT_BYTES_MAX:
            raise LimitExceeded(
                f"the arguments of {path} take {len(encoded):,} bytes, but the limit is "
                f"{ARGUMENT_BYTES_MAX:,}: pass an id or a file name instead"
            )
        keep = NAMED_KEEP_SECONDS if self.name else KEEP_SECONDS
        call = StoredCall(
            path,
            encoded,
            parameters_of((function,), arguments)[0],
            planned_call(self.retry, self.timeout and milliseconds(self.timeout, "timeout") / 1000),
            self.priority,
            milliseconds(keep if self.keep is None else self.keep, "keep"),
            self.name,
            adapter,
            inspect.iscoroutinefunction(function),
        )
        at_ms = 0 if self.at is None else math.ceil(self.at.timestamp() * 1000)
        return Start(
            self.queue, call, milliseconds(self.delay, "delay", may_be_negative=True), at_ms
        )


def milliseconds(given: object, what: str, *, may_be_negative: bool = False) -> int:
    """Return seconds or a timedelta in milliseconds, and a negative time as 0.

    Raises InvalidRequest.
    """
    seconds = given.total_seconds() if isinstance(given, timedelta) else given
    lowest = -YEARS_MAX_SECONDS if may_be_negative else 0
    if not isinstance(seconds, int | float) or not lowest <= seconds <= YEARS_MAX_SECONDS:
        raise InvalidRequest(f"{what} must be a number of seconds, up to 100 years, not {given!r}")
    return max(math.ceil(seconds * 1000), 0)


@dataclass(frozen=True, kw_only=True)
class Timetable:
    """When a schedule starts its task. Raises InvalidRequest."""

    cron: str = ""
    zone: str = "UTC"
    every: float | timedelta = 0
    overlap: bool = True

    def __post_init__(self) -> None:
        if bool(self.cron) == bool(milliseconds(self.every, "every")):
            raise InvalidRequest("a schedule needs either `cron` or `every`")
        if self.cron:
            next_tick(str(self.cron), str(self.zone), 0)

    def stored(self, start: Start, *, is_declared: bool = False) -> StoredSchedule:
        """Return the record of a schedule, without its next time. Raises InvalidRequest."""
        if start.call.name or start.delay_ms or start.at_ms:
            raise InvalidRequest("a scheduled task can't have a name or a delay")
        every_ms = milliseconds(self.every, "every")
        return StoredSchedule(
            start.call, self.cron, str(self.zone), every_ms, self.overlap, is_declared
        )


@dataclass(frozen=True)
class Declaration:
    """A task that the program's code has, with its schedule if it has one."""

    queue: str
    start: Callable[[], Start]
    timetable: Timetable | None = None


declarations: Final[dict[str, Declaration]] = {}
"""By the names of their schedules. Workers take their queues and schedules from this."""


def declared_schedules(queue: str) -> dict[str, StoredSchedule]:
    """Return the schedules that the imported code has for a queue. Raises InvalidRequest."""
    return {
        name: each.timetable.stored(each.start(), is_declared=True)
        for name, each in declarations.items()
        if each.timetable is not None and each.queue == queue
    }


class Task(Generic[Arguments, Result]):
    """A function that workers run after `client.tasks.start`. Calling it runs it here and now."""

    def __init__(self, function: Callable[Arguments, Result], options: Options) -> None:
        functools.update_wrapper(self, function)
        self.function: Callable[Arguments, Result] = function
        self.options: Options = options
        self._declared: Task[Arguments, Result] = self
        """The object that the module has in place of the function."""

    def __call__(self, *arguments: Arguments.args, **keywords: Arguments.kwargs) -> Result:
        """Run the function here and now."""
        return self.function(*arguments, **keywords)

    def __repr__(self) -> str:
        return f"<Task {shown(self.function)} in the queue {self.options.queue!r}>"

    def using(self, **options: Unpack[StartOptions]) -> Self:
        """Return the same task with other options. Raises InvalidRequest.

        It waits for `delay` seconds, or until `at`. With a `name`, starting it does nothing while
        its function has a task with that name that is unfinished, or has succeeded within `keep`.
        """
        other = copy.copy(self)
        other.options = replace(self.options, **_known(options, StartOptions))
        return other

    def start_in(
        self, connection: object, /, *arguments: Arguments.args, **keywords: Arguments.kwargs
    ) -> str:
        """Start the task if the connection's transaction commits, and return the task's id.

        `connection` is a connection or a session of SQLAlchemy, Django or a DB-API driver. Its
        database needs the table of `create_outbox`, and a worker that reaches it. Raises
        InvalidRequest, ConfigurationError if the table is missing, and the driver's errors.
        """
        return table.insert(connection, start_of(self, arguments, keywords))

    async def start_in_async(
        self, connection: object, /, *arguments: Arguments.args, **keywords: Arguments.kwargs
    ) -> str:
        """Do the same as `start_in`, on an async connection or session."""
        return await table.insert_async(connection, start_of(self, arguments, keywords))

    @property
    def path(self) -> str:
        """The name by which workers find the function. Raises InvalidRequest."""
        try:
            return path_of(self.function)
        except InvalidRequest:  # the decorator has replaced it
            return path_of(self._declared)


@overload
def task[**Arguments, Result](
    function: Callable[Arguments, Result], /
) -> Task[Arguments, Result]: ...
@overload
def task[**Arguments, Result](
    **options: Unpack[DeclarationOptions],
) -> Callable[[Callable[Arguments, Result]], Task[Arguments, Result]]: ...


def task(function: Any = None, /, **options: Unpack[DeclarationOptions]) -> Any:
    """Make a task of a function at the top level of a module, blocking or async.

    Start it with `client.tasks.start(function, *arguments)`, and run `quorate worker MODULE`. The
    worker imports the module, so a script needs `if __name__ == "__main__":`.
    Stored tasks name the function by its import path.

    Workers of its `queue` run it, highest `priority` first (-100 to 100). An error fails it, unless
    `retry` says otherwise; if its worker dies, it runs again. Each try is ended after `timeout`
    seconds. A success is remembered for `keep` seconds: an hour, or a day if it has a name.

    With `cron` (in the time `zone`) or `every` (seconds), workers start it by themselves. With
    `overlap=False`, they skip a tick while the last one is unfinished. Raises InvalidRequest.
    """
    given = _known(options, DeclarationOptions)
    when = {name: given.pop(name) for name in ScheduleOptions.__annotations__ if name in given}
    checked, timetable = Options(**given), Timetable(**when) if when else None

    def declare[**Arguments, Result](
        function: Callable[Arguments, Result],
    ) -> Task[Arguments, Result]:
        if not callable(function):
            raise InvalidRequest("write @task, or @task(queue=..., retry=...) with keywords")
        refuse_generator(function, shown(function))
        if timetable is not None:
            check_arguments(function, 0, ())
        made, (module, name) = Task(function, checked), origin_of(function)
        start = functools.partial(start_of, made, (), {})
        declarations[f"{module}.{name}"] = Declaration(checked.queue, start, timetable)
        return made

    return declare if function is None else declare(function)


def start_of(
    function: Callable[..., Any], arguments: Sequence[object], keywords: Mapping[str, object]
) -> Start:
    """Return what the store needs to start a task or a plain function. Raises InvalidRequest."""
    found = function if isinstance(function, Task) else Task(function, Options())
    path = found.path
    if is_imported_by_worker(module := path.partition(":")[0]) and not found.options.name:
        # Each import by a worker would start one more task, for which a worker imports it again.
        raise InvalidRequest(
            f"{module} starts its own task while a worker imports it: put that code below "
            '`if __name__ == "__main__":`, or give the task a name, so that it starts once'
        )
    return found.options.start(path, found.function, arguments, keywords)


def _known(options: Mapping[str, Any], kind: Any) -> dict[str, Any]:
    if unknown := [name for name in options if name not in kind.__optional_keys__]:
        known = ", ".join(sorted(kind.__optional_keys__))
        raise InvalidRequest(f"a task has no option {unknown[0]!r} here: there are {known}")
    return dict(options)
