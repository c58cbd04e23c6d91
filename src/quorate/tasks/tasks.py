"""`client.tasks`: starts, inspects, schedules and runs background tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final, Generic, ParamSpec, TypeVar, cast, overload

from msgspec.structs import replace

from quorate.errors import (
    InvalidRequest,
    QuorateError,
    QuotaExceeded,
    TaskCancelled,
    TaskFailed,
    TaskMissing,
)
from quorate.ledger.records import PlannedCall
from quorate.ledger.redaction import described
from quorate.ledger.task_records import BY_NAME, TASKS_MAX, StoredCall, TaskState, split_id
from quorate.recipes.changes import wait_for_change
from quorate.recipes.context import ClaimContext
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.ports import Randomness
from quorate.store.arguments import checked
from quorate.store.clock import store_time
from quorate.store.compare import value, version
from quorate.store.ownership import note_server
from quorate.store.types import Get, KeyValue, Operation, Put
from quorate.tasks import inspection, transitions
from quorate.tasks.calling import prepare
from quorate.tasks.definition import DEFAULT_QUEUE, Task, Timetable, start_of
from quorate.tasks.info import QueueInfo, ScheduleInfo, TaskInfo, schedule_info, task_info
from quorate.tasks.outbox.outboxes import Backlog, Outboxes
from quorate.tasks.outbox.sources import source_of
from quorate.tasks.queue import Entry, TaskQueue, limits_of, rules_in
from quorate.tasks.schedules import Schedules
from quorate.tasks.starts import FREE, TAKEN, Start
from quorate.tasks.timing import TaskNumbers, now_ms
from quorate.tasks.worker.worker import GRACE_SECONDS, Worker
from quorate.transactions import Misfit
from quorate.transactions.encoding import values
from quorate.transactions.steps.execution import Executor, LocalExecutor

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

CONCURRENCY: Final = 10
ARRIVAL_SECONDS: Final = 10.0
"""How long `result` waits for a task that the store does not have: it may be in an outbox."""
RECHECK_SECONDS: Final = 5.0
COUNTS_PER_QUOTA: Final = 50
"""While a queue fills, its producers count it about this often."""
_LEAVE_NAME_FREE: Final = (TaskState.FAILED, TaskState.CANCELLED)


@checked
class Tasks:
    """The background tasks of one store."""

    def __init__(self, context: ClaimContext, randomness: Randomness) -> None:
        self._context = context
        self._store = context.store
        self._randomness = randomness
        self._numbers = TaskNumbers(context.clock, randomness)
        self._queues: dict[str, TaskQueue] = {}
        self._quotas: dict[str, int] = {}
        self._is_server_noted = False
        self._outboxes = Outboxes(context.store)
        self._executor: Executor = LocalExecutor(context.scope)
        self._workers: dict[Worker, None] = {}

    @overload
    async def start[**Arguments, Result](
        self,
        task: Callable[Arguments, Coroutine[Any, Any, Result]],
        /,
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> TaskHandle[Result]: ...
    @overload
    async def start[**Arguments, Result](
        self,
        task: Callable[Arguments, Result],
        /,
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> TaskHandle[Result]: ...

    async def start(self, task: Any, /, *arguments: Any, **keywords: Any) -> TaskHandle[Any]:
        """Store a call for the workers, and return its handle without waiting for it.

        If its name is taken, the handle is that of the task which has it. Raises InvalidRequest for
        arguments that can't be stored, and QuotaExceeded if the queue is full.
        """
        start = start_of(task, arguments, keywords)
        queue, now = self._queue(start.queue), await self._start_time()
        number = self._numbers.next()
        operations = start.operations(queue.keys, number, now)
        if name := start.call.name_number:
            operations.append(Get(queue.keys.names + name.encode()))
        answer = await self._commit_within_quota(queue, operations)
        if name:
            number = cast("KeyValue", answer).value[1:].decode()
        return TaskHandle(self, queue.keys.task_id(number))

    def stage(
        self, task: Callable[..., Any], arguments: Sequence[object], keywords: Mapping[str, object]
    ) -> tuple[str, Callable[[], Awaitable[list[Operation]]]]:
        """Return a new task's id, and what makes its writes, for the commit of a transaction."""
        start = start_of(task, arguments, keywords)
        keys, number = self._queue(start.queue).keys, self._numbers.next()

        async def writes() -> list[Operation]:
            return start.operations(keys, number, await self._start_time())

        return start.task_id(number), writes

    def id_of(self, task: Task[..., Any]) -> str:
        """Return an id that stands for the last start of `function.using(name=...)`."""
        if not task.options.name:
            raise InvalidRequest("this task has no name: give it one with using(name=...)")
        call = StoredCall(task.path, b"", (), PlannedCall(), 0, 0, task.options.name)
        return self._queue(task.options.queue).keys.task_id(call.name_number)

    async def info(self, task_id: str) -> TaskInfo:
        """Return the state of a task. Raises TaskMissing."""
        queue, entry, call = await self._find(task_id)
        return task_info(queue.keys, entry, call)

    async def arguments(self, task_id: str) -> tuple[list[Any], dict[str, Any]]:
        """Return a task's positional and keyword arguments. Raises TaskMissing."""
        arguments, keywords = values.decode((await self._find(task_id))[2].arguments)
        return arguments, keywords

    async def result(self, task_id: str, timeout: float | None = None) -> Any:  # noqa: ASYNC109  also for threads
        """Wait for a task to finish, and return its result.

        Raises TaskFailed, TaskCancelled, TaskMissing, and TimeoutError after `timeout` seconds.
        """
        loop = asyncio.get_running_loop()
        began, was_seen = loop.time(), False
        queue, number = self._split(task_id)
        while True:
            revision = (await queue.page(queue.keys.rules, 1)).revision
            if (found := await self._look_up(queue, number)) is not None:
                if found[0].progress.state.is_finished:
                    return _result_of(task_id, found[0])
                if not found[1].keep_ms:
                    raise InvalidRequest(f"the task {task_id} has keep=0, so it leaves no result")
                awaited, was_seen = queue.keys.finished + found[0].number.encode(), True
            elif was_seen or loop.time() - began >= ARRIVAL_SECONDS:
                raise _missing(task_id)
            else:
                awaited = queue.keys.arrival(number)
            left = RECHECK_SECONDS if timeout is None else began + timeout - loop.time()
            if left <= 0:
                has_workers = (await queue.page(queue.keys.workers, 1)).items
                hint = "" if has_workers else ", and its queue has no worker: run `quorate worker`"
                raise TimeoutError(
                    f"the task {task_id} did not finish within {timeout} seconds{hint}"
                )
            async with stopping_after(min(left, RECHECK_SECONDS)):
                await wait_for_change(self._store, awaited, None, revision)

    async def cancel(self, task_id: str) -> bool:
        """Cancel a task. Return False if it has already succeeded or failed.

        If it is running, its worker ends it; `result` waits for that. Raises TaskMissing.
        """
        while True:
            queue, entry, _ = await self._find(task_id)
            progress = entry.progress
            if progress.state.is_finished:
                return progress.state is TaskState.CANCELLED
            news = []
            if progress.state is TaskState.RUNNING:
                new = replace(progress, is_cancelling=True)
                news = [Put(queue.keys.cancelled, entry.number.encode())]
            else:
                new = transitions.cancelled(progress, await now_ms(self._store))
            if await queue.move(entry, new, then=news):
                return True

    async def retry(self, task_id: str) -> None:
        """Run a failed or cancelled task again with all its tries, or a delayed one now.

        Raises TaskMissing, and InvalidRequest if it has succeeded, if its worker is still ending
        it, or if a newer task has its name.
        """
        while True:
            queue, entry, call = await self._find(task_id)
            state, name = entry.progress.state, entry.progress.name_number
            if entry.progress.is_cancelling:
                raise InvalidRequest(
                    f"the task {task_id} is still being cancelled: retry it once it has ended"
                )
            if state in {TaskState.READY, TaskState.RUNNING}:
                return
            if state is TaskState.SUCCEEDED:
                raise InvalidRequest(f"the task {task_id} has succeeded: start a new one")
            when, then = [], []
            if name and state.is_finished:
                key, own = queue.keys.names + name.encode(), entry.number.encode()
                holder = await self._store.get(key)
                if holder is None or holder.value[1:] != own:
                    raise InvalidRequest(f"a newer task has taken the name {call.name!r} since")
                when, then = [value(key) == FREE + own], [Put(key, TAKEN + own)]
            ready = transitions.retried(entry.progress, await now_ms(self._store))
            if await queue.move(entry, ready, when, then):
                return

    async def delete(self, task_id: str) -> None:
        """Delete a task that is not running, which frees its name.

        Raises TaskMissing, and InvalidRequest for a running task.
        """
        while True:
            queue, entry, _ = await self._find(task_id)
            if entry.progress.state is TaskState.RUNNING:
                raise InvalidRequest(f"the task {task_id} is running: cancel it first")
            if await queue.move(entry, None):
                return

    async def find(
        self, *, queue: str = "", state: str = "", search: str = "", limit: int = 100
    ) -> list[TaskInfo]:
        """Return the newest tasks of one queue, or of all. Ready ones are those that run next.

        `search` is a part of the function's path, or of the task's name. Raises InvalidRequest.
        """
        if limit < 1 or (state and state not in list(TaskState)):
            raise InvalidRequest(
                f"the limit must be at least 1, and the state one of {', '.join(TaskState)}"
            )
        wanted = TaskState(state) if state else None
        queues = await self._some_queues(queue)
        pages = await asyncio.gather(*(inspection.newest(q, wanted, search, limit) for q in queues))
        found = [each for page in pages for each in page]
        if wanted is TaskState.READY:
            return sorted(found, key=lambda each: (-each.priority, each.id[-26:]))[:limit]
        return sorted(found, key=lambda each: each.id[-26:], reverse=True)[:limit]

    async def ids(self, *, queue: str = "", state: str = "", search: str = "") -> list[str]:
        """Return the ids of all tasks that `find` would match, however many there are.

        Raises InvalidRequest.
        """
        if state and state not in list(TaskState):
            raise InvalidRequest(f"the state must be one of {', '.join(TaskState)}")
        wanted = TaskState(state) if state else None
        return [
            each.keys.task_id(entry.number)
            for each in await self._some_queues(queue)
            async for entry, _ in inspection.each_task(each, wanted, search)
        ]

    async def queues(self) -> list[QueueInfo]:
        """Return the queues that have tasks, schedules, limits or workers."""
        known, backlogs = await self._some_queues(), await self._outboxes.backlogs()
        names = sorted({*backlogs, *(each.name for each in known)})
        counts = (inspection.describe(self._queue(x), *backlogs.get(x, Backlog())) for x in names)
        return list(await asyncio.gather(*counts))

    async def limit(
        self,
        queue: str,
        *,
        concurrency: int | None = None,
        rate: float | None = None,
        per: float = 1.0,
        max_tasks: int = TASKS_MAX,
    ) -> None:
        """Replace the limits of a queue, which hold for all workers together.

        At most `concurrency` of its tasks run at a time, and `rate` start in `per` seconds, evenly
        spread. With `max_tasks` stored tasks, finished ones included, `start` is refused. Raises
        InvalidRequest.
        """
        limits = limits_of(concurrency, rate, per, max_tasks)
        await self._queue(queue).change_rules(lambda rules: replace(rules, **limits))
        self._quotas[queue] = (await self._queue(queue).check_quota()).max_tasks

    async def pause(self, queue: str) -> None:
        """Let workers start no more tasks of a queue. Those that run go on."""
        await self._queue(queue).change_rules(lambda rules: replace(rules, is_paused=True))

    async def resume(self, queue: str) -> None:
        """Let a paused queue run again, also one that a restore or a migration has paused."""
        ownership, _ = await inspection.ownership_of(self._store)
        changes = {"is_paused": False, "resumed_in": ownership.id}
        await self._queue(queue).change_rules(lambda rules: replace(rules, **changes))

    async def schedule(  # noqa: PLR0913  all but two are keywords
        self,
        name: str,
        task: Callable[..., Any],
        *,
        cron: str = "",
        zone: str = "UTC",
        every: float | timedelta = 0,
        overlap: bool = True,
        args: Sequence[object] = (),
        kwargs: Mapping[str, object] | None = None,
    ) -> None:
        """Let workers start a task at the times of a `cron` expression, or `every` so many seconds.

        It replaces a schedule with the same name. With `overlap=False`, a tick is skipped while the
        last task is unfinished. Raises InvalidRequest.
        """
        start = start_of(task, args, kwargs or {})
        stored = Timetable(cron=cron, zone=zone, every=every, overlap=overlap).stored(start)
        await self._start_time()
        await Schedules(self._queue(start.queue)).set(name, stored)
        for queue in await self._some_queues():
            if queue.name != start.queue:
                await Schedules(queue).set(name, None)

    async def unschedule(self, name: str) -> bool:
        """Delete a schedule. Return False if there is none."""
        return any([await Schedules(each).set(name, None) for each in await self._some_queues()])

    async def schedules(self) -> list[ScheduleInfo]:
        """Return all schedules."""
        return [
            schedule_info(queue.keys, name, schedule)
            for queue in await self._some_queues()
            for name, schedule in (await Schedules(queue).all()).items()
            if not schedule.orphaned_ms
        ]

    async def check(self, queue: str = "") -> list[Misfit]:
        """Return the unfinished tasks and the schedules that this process's code could not run.

        Call it with the code of a new release, before you deploy. It runs no task.
        """
        found: dict[str, Misfit] = {}

        def note(identifier: str, state: str, call: StoredCall) -> None:
            try:
                prepare(call)
            except Exception as error:  # noqa: BLE001  the validators of users' classes run
                found[identifier] = Misfit(identifier, call.name, state, described(error))

        def note_row(identifier: str, start: Start) -> None:
            if queue in {"", start.queue}:
                note(identifier, TaskState.READY, start.call)

        await self._outboxes.each_row(note_row)  # first, since a worker may move them meanwhile
        for each in await self._some_queues(queue):
            for name, schedule in (await Schedules(each).all()).items():
                if not schedule.is_declared:  # the new code replaces the others
                    note(name, "schedule", schedule.call)
            for state in (TaskState.DELAYED, TaskState.READY, TaskState.RUNNING):
                async for entry, call in inspection.each_task(each, state):
                    note(each.keys.task_id(entry.number), state, call)
        return list(found.values())

    def add_outbox(self, database: Any) -> None:
        """Let this client find and run the tasks that start in a database's transactions.

        `database` is a SQLAlchemy engine, a Django database alias, a URL, or one of the client's
        databases. A store in PostgreSQL needs no such call for its own database. The client can
        count, inspect and cancel the tasks there, but does not list them. A task in any other
        outbox raises TaskMissing until a worker has moved it; `result` waits ten seconds for that.
        """
        self._outboxes.add(source_of(database))

    def use_executor(self, children: Executor) -> None:
        """Let child processes run the tasks that `work` takes. The worker command does so."""
        self._executor = children

    async def work(
        self,
        *queues: str,
        concurrency: int = CONCURRENCY,
        grace: float = GRACE_SECONDS,
        timeout: float | None = None,  # noqa: ASYNC109  also for threads
    ) -> None:
        """Run the tasks and schedules of some queues in this process, until cancelled.

        By default it serves `default` and the queues of all imported tasks. Blocking tasks run in
        threads, which a timeout can't end: `quorate worker` uses child processes. Such a thread
        keeps its slot, and its task from other workers, until it returns or the client closes.
        When the worker is cancelled, or after `timeout` seconds, running tasks get `grace` seconds
        to finish. It logs to `quorate.worker`. Raises InvalidRequest.
        """
        if concurrency < 1 or grace < 0:
            raise InvalidRequest("the concurrency must be at least 1, and grace can't be negative")
        worker = Worker(self._context, self._randomness, self._numbers, self._executor, concurrency)
        self._workers[worker] = None
        try:
            async with stopping_after(timeout):
                await worker.run(queues, self._outboxes.sources, grace)
        finally:
            del self._workers[worker]

    async def close(self) -> None:
        """Stop the workers, which first let their running tasks finish."""
        for worker in list(self._workers):
            await worker.stop()

    async def _start_time(self) -> int:
        if not self._is_server_noted:  # so that the workers of a later dump know that it is one
            await note_server(self._store)
            self._is_server_noted = True
        self._numbers.set_time((await store_time(self._store)).now_ms)
        return await now_ms(self._store)

    async def _commit_within_quota(self, queue: TaskQueue, operations: list[Operation]) -> object:
        """Write unless the queue is full. Return the result of the last operation."""
        reads = [] if queue.name in self._quotas else [Get(queue.keys.rules)]
        has_room = [version(queue.keys.full) == 0]
        result = await self._store.commit(when=has_room, then=[*reads, *operations])
        if not result.succeeded:
            quota = self._quotas[queue.name] = (await queue.check_quota()).max_tasks
            if not (result := await self._store.commit(when=has_room, then=operations)).succeeded:
                raise QuotaExceeded(
                    f"the queue {queue.name!r} has {quota:,} tasks, finished ones included: run "
                    "more workers, give tasks a shorter `keep`, or raise `max_tasks`"
                )
        elif reads:
            self._quotas[queue.name] = rules_in(result.results[0])[0].max_tasks
        if self._randomness.uniform(0, self._quotas[queue.name]) <= COUNTS_PER_QUOTA:
            self._context.scope.clean_up(self._count(queue), "task-quota")
        return result.results[-1]

    async def _count(self, queue: TaskQueue) -> None:
        with suppress(QuorateError):  # a later start tries again
            self._quotas[queue.name] = (await queue.check_quota()).max_tasks

    def _queue(self, name: str) -> TaskQueue:
        if name not in self._queues:
            self._queues[name] = TaskQueue(self._store, name)
        return self._queues[name]

    async def _some_queues(self, name: str = "") -> list[TaskQueue]:
        """Return the queue with a name, or all."""
        self._queue(name or DEFAULT_QUEUE)  # an engine without tasks is refused
        names = [name] if name else await inspection.queue_names(self._store)
        return [self._queue(each) for each in names]

    def _split(self, task_id: str) -> tuple[TaskQueue, str]:
        if (parts := split_id(task_id)) is None:
            raise TaskMissing(f"{task_id[:80]!r} is not the id of a task")
        return TaskQueue(self._store, parts[0]), parts[1]

    async def _find(self, task_id: str) -> tuple[TaskQueue, Entry, StoredCall]:
        queue, number = self._split(task_id)
        if (found := await self._look_up(queue, number)) is None:
            raise _missing(task_id)
        return queue, *found

    async def _look_up(self, queue: TaskQueue, number: str) -> tuple[Entry, StoredCall] | None:
        found = await queue.find(number)
        # A name that is free again may have a newer task by now.
        is_free = found is not None and found[0].progress.state in _LEAVE_NAME_FREE
        if self._outboxes.sources and (found is None or (is_free and number.startswith(BY_NAME))):
            await self._outboxes.collect(queue, number)
            return await queue.find(number)
        return found


class TaskHandle(Generic[Result]):
    """A task that was started. Other processes can pass its `id` to `client.tasks`."""

    def __init__(self, tasks: Tasks, task_id: str) -> None:
        self._tasks = tasks
        self.id: str = task_id

    def __repr__(self) -> str:
        return f"<TaskHandle {self.id}>"

    async def result(self, timeout: float | None = None) -> Result:  # noqa: ASYNC109  also for threads
        """Wait for the task to finish, and return its result.

        Raises TaskFailed, TaskCancelled, TaskMissing, and TimeoutError after `timeout` seconds.
        """
        return cast("Result", await self._tasks.result(self.id, timeout))

    async def info(self) -> TaskInfo:
        """Return the task's state. Raises TaskMissing."""
        return await self._tasks.info(self.id)

    async def cancel(self) -> bool:
        """Cancel the task. Return False if it has already succeeded or failed."""
        return await self._tasks.cancel(self.id)


def _result_of(task_id: str, entry: Entry) -> Any:
    progress = entry.progress
    if progress.state is TaskState.SUCCEEDED:
        return values.decode(progress.result)
    if progress.state is TaskState.CANCELLED:
        raise TaskCancelled(f"the task {task_id} was cancelled")
    error = TaskFailed(f"the task {task_id} has failed: {progress.error}")
    if progress.traceback:
        error.add_note(progress.traceback)
    raise error


def _missing(task_id: str) -> TaskMissing:
    return TaskMissing(
        f"there is no task {task_id}: its record has expired, its transaction has not committed, "
        "or it waits in an outbox that this client does not know"
    )
