"""Runs a test's background tasks in the test's own thread, and lets the test skip time."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from typing import Any, Final

from quorate.client.sync_client import Client
from quorate.ledger.task_records import TaskState
from quorate.runtime.interpreter.callbacks import finished
from quorate.runtime.real.ports import RealClock, RealRandomness
from quorate.tasks import inspection, timing, transitions
from quorate.tasks.calling import TaskJob
from quorate.tasks.definition import declared_schedules, milliseconds
from quorate.tasks.info import TaskInfo, task_info
from quorate.tasks.outbox import table
from quorate.tasks.queue import Entry, TaskQueue
from quorate.tasks.schedules import Schedules
from quorate.tasks.worker import keeper
from quorate.tasks.worker.worker import declared_queues
from quorate.transactions.steps import threads
from quorate.transactions.steps.execution import Outcome, encoded_result
from quorate.transactions.steps.retries import FailedTryError

TRIES_MAX: Final = 100_000
"""For one call. More than this means that tasks start each other without end."""


class TaskRunner:
    """Runs the tasks of a store when the test asks for it. Timeouts and limits don't apply."""

    def __init__(self, client: Client) -> None:
        self.client: Client = client
        """A client of the test's store. Others can open QUORATE_URL."""
        self._store = client._wrapped.store  # noqa: SLF001  it works below the public API
        self._randomness = RealRandomness()
        self._numbers = timing.TaskNumbers(RealClock(), self._randomness)
        self._connections: list[object] = []

    def add_outbox(self, connection: object) -> None:
        """Take tasks from the outbox on a blocking connection or session, even uncommitted ones.

        Django's databases need no such call.
        """
        table.create_outbox(connection)
        self._connections.append(connection)

    def start_schedules(self) -> None:
        """Store the schedules that the imported code declares, as a worker does when it starts."""
        for backend in _django_backends():
            backend.load_tasks()
        for queue in declared_queues():
            for name, schedule in declared_schedules(queue).items():
                self._call(partial(Schedules(TaskQueue(self._store, queue)).set, name, schedule))

    def waiting(self) -> list[TaskInfo]:
        """Return the tasks that are ready or delayed, oldest first."""
        self._empty_outboxes()
        find = partial(self.client.tasks.find, limit=TRIES_MAX)
        return sorted([*find(state="ready"), *find(state="delayed")], key=lambda x: x.id[-26:])

    def run(self, *, raises: bool = True) -> list[TaskInfo]:
        """Run all tasks that are due, also those that they start. Return the state after each try.

        Raises the error of a task that fails for good, unless `raises` is false.
        """
        return self.advance(0, raises=raises)

    def advance(self, seconds: float | timedelta, *, raises: bool = True) -> list[TaskInfo]:
        """Skip time for delays, retries and schedules, and do as `run` at each of their times."""
        __tracebackhide__ = True
        until_ms = timing.skipped.milliseconds + milliseconds(seconds, "the time to skip")
        tries: list[TaskInfo] = []
        while len(tries) < TRIES_MAX:
            self._empty_outboxes()
            found = self._call(self._next)
            if not isinstance(found, float):
                tries.append(self._try(*found, raises=raises))
            elif timing.skipped.milliseconds < until_ms:
                timing.skipped.milliseconds = int(
                    min(timing.skipped.milliseconds + found, until_ms)
                )
            else:
                return tries
        raise AssertionError(f"the tasks don't come to an end: {tries[-1].function} ran last")

    async def _next(self) -> tuple[TaskQueue, Entry] | float:
        """Return the task to run now, or else how many milliseconds it is until the next timer."""
        queues = [
            TaskQueue(self._store, name) for name in await inspection.queue_names(self._store)
        ]
        ready, wait_ms = [], float("inf")
        for queue in queues:
            while True:
                now = await timing.now_ms(self._store)
                if (due_ms := (await keeper.fire_timers(queue, self._numbers, []))[0]) > now:
                    break
            wait_ms = min(wait_ms, float(due_ms - now))
            while await keeper.delete_expired(queue):
                pass
            ready += [(queue, Entry.of(x)) for x in (await queue.page(queue.keys.ready, 1)).items]
        return min(ready, key=lambda x: (-x[1].progress.priority, x[1].number), default=wait_ms)

    def _try(self, queue: TaskQueue, entry: Entry, *, raises: bool) -> TaskInfo:
        __tracebackhide__ = True
        now = partial(self._call, partial(timing.now_ms, self._store))
        self._call(partial(queue.move, entry, transitions.started(entry.progress, "", "", now())))
        found = self._call(partial(queue.find, entry.number))
        assert found is not None
        entry, call = found
        job = TaskJob.of(queue.keys, entry.number, entry.progress, call)
        outcome: Outcome
        try:
            with job.trying() as prepared, _running_commit_hooks():
                outcome, cause = encoded_result(job, _completed(prepared.invoke())), None
        except FailedTryError as error:
            outcome, cause = error.failure, error.__cause__
        entry = (self._call(partial(queue.find, entry.number)) or found)[0]  # it may be cancelled
        new = transitions.after_try(entry.progress, call, outcome, now(), self._randomness)
        self._call(partial(queue.move, entry, new))
        if raises and (new.state is TaskState.FAILED or new.rejections):
            raise cause or AssertionError(new.error)
        return task_info(queue.keys, Entry(entry.number, new, 0), call)

    def _empty_outboxes(self) -> None:
        for connection in (*self._connections, *_django_connections()):
            for number, start in table.take_all(connection):
                keys = TaskQueue(self._store, start.queue).keys
                now = self._call(partial(timing.now_ms, self._store))
                self._call(partial(self._store.commit, then=start.operations(keys, number, now)))

    def _call[Result](self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        return self.client._portal.call(function)  # noqa: SLF001  as above


@contextmanager
def task_runner(url: str = "memory:") -> Iterator[TaskRunner]:
    """Provide a runner for a store of the test's own, as the fixture `quorate_tasks` does."""
    with Client(url) as client:
        backends = [type(each) for each in _django_backends()]
        for backend in backends:
            backend.client_in_test = client
        try:
            yield TaskRunner(client)
        finally:
            timing.skipped.milliseconds = 0
            for backend in backends:
                backend.client_in_test = None


@contextmanager
def _running_commit_hooks() -> Iterator[None]:
    """Call what the body gives to Django's `on_commit`: the test's transaction never commits."""
    with ExitStack() as stack:
        for connection in _django_connections():
            if connection.in_atomic_block:
                from django.test import TestCase

                capture = TestCase.captureOnCommitCallbacks(using=connection.alias, execute=True)
                stack.enter_context(capture)
        yield


def _completed(result: Any) -> object:
    """Return the result of a function of either kind, also in an async test."""
    if not inspect.isawaitable(result):
        return result
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return asyncio.run(finished(result, "the task"))
    return threads.in_background(lambda: asyncio.run(finished(result, "the task"))).result()


def _django_backends() -> list[Any]:
    if "quorate.drivers.django_tasks" not in sys.modules:
        return []
    from quorate.drivers.django_tasks.backend import configured_backends

    return list(configured_backends())


def _django_connections() -> list[Any]:
    """Return those that the test has used. pytest-django forbids the others."""
    aliases = {alias for backend in _django_backends() for alias in backend.databases}
    opened = (sys.modules["django.db"].connections[alias] for alias in sorted(aliases))
    return [each for each in opened if each.connection is not None and _is_allowed(each)]


def _is_allowed(connection: Any) -> bool:
    try:
        connection.ensure_connection()
    except RuntimeError:
        return False
    return True
