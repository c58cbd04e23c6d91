"""Runs the tasks of some queues, each in a slot that it holds only while its code runs."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from quorate.ledger.task_records import Progress, StoredCall, TaskState
from quorate.recipes.changes import read_key, read_range, wait_for_change
from quorate.recipes.context import ClaimContext
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import TaskScope, ended, resolve, shielded
from quorate.runtime.ports import Randomness
from quorate.store.ownership import need_same_server
from quorate.store.types import prefix_range
from quorate.tasks import transitions
from quorate.tasks.calling import TaskJob
from quorate.tasks.definition import DEFAULT_QUEUE, declarations, declared_schedules
from quorate.tasks.outbox.relay import Relay, Tables
from quorate.tasks.outbox.sources import Source
from quorate.tasks.queue import Entry, TaskQueue, rules_in
from quorate.tasks.schedules import Schedules
from quorate.tasks.timing import TaskNumbers, now_ms
from quorate.tasks.worker import keeper
from quorate.tasks.worker.feed import Claimed, Feed, is_same_try
from quorate.tasks.worker.membership import Membership, outlast
from quorate.transactions.current import enter
from quorate.transactions.steps.execution import STOPPED, Execution, Executor, Isolation, Outcome
from quorate.transactions.steps.retries import Cause, Failure

GRACE_SECONDS: Final = 25.0
"""Kubernetes waits 30 seconds before it kills a process."""
RELEASE_SECONDS: Final = 3.0
"""How long a stopping worker has to hand back the tasks that it has killed."""
SUSPECT_CRASHES: Final = 2
"""After so many lost tries a task gets a process to itself. One is common: machines fail."""

logger: logging.Logger = logging.getLogger("quorate.worker")


def declared_queues() -> list[str]:
    """Return the default queue, and those of the tasks that the program has imported."""
    return list(dict.fromkeys((DEFAULT_QUEUE, *(each.queue for each in declarations.values()))))


@dataclass(eq=False)
class _Slot:
    """A task that this worker has claimed."""

    feed: Feed
    entry: Entry
    starting: asyncio.Task[Execution] | None = None
    execution: Execution | None = None
    verdict: Failure | None = None
    """Why the worker has ended the try."""

    def end(self, verdict: Failure) -> None:
        self.verdict = self.verdict or verdict
        if self.execution is not None:
            self.execution.kill()
        elif self.starting is not None:
            self.starting.cancel()


class Worker:
    """Runs up to `concurrency` tasks at a time."""

    def __init__(
        self,
        context: ClaimContext,
        randomness: Randomness,
        numbers: TaskNumbers,
        executor: Executor,
        concurrency: int,
    ) -> None:
        self._context = context
        self._store = context.store
        self._randomness = randomness
        self._numbers = numbers
        self._executor = executor
        self._free = concurrency
        self._feeds: deque[Feed] = deque()
        self._slots: dict[_Slot, None] = {}
        self._tries: dict[asyncio.Task[None], tuple[Feed, str]] = {}
        """Each claims the task of this queue and number, runs it, and records its outcome."""
        loop = asyncio.get_running_loop()
        self._stopping: asyncio.Future[BaseException | None] = loop.create_future()
        self._stopped: asyncio.Future[None] = loop.create_future()
        self._scope = TaskScope(lambda _, error: resolve(self._stopping, error))

    async def run(self, queues: Sequence[str], outboxes: Sequence[Source], grace: float) -> None:
        """Work until this is cancelled or `stop` is called. Raises the errors that end a worker."""
        enter(None)  # tasks must not join a transaction around the caller
        members = [
            Membership(self._context, TaskQueue(self._store, name), declared_schedules(name))
            for name in dict.fromkeys(queues or declared_queues())
        ]
        taking: list[asyncio.Task[None]] = []
        try:
            for member in members:
                serving = self._serve(member, outboxes, taking)
                taking.append(self._scope.spawn(serving, name="task-queue"))
            if (error := await shielded(self._stopping)) is not None:
                raise error
        finally:
            resolve(self._stopping, None)
            for each in taking:
                each.cancel()
            try:
                await self._drain(grace)
            finally:
                await self._leave_when_idle(members, outboxes)

    async def stop(self) -> None:
        """Stop as if `run` were cancelled, and wait until it has returned."""
        resolve(self._stopping, None)
        await shielded(self._stopped)

    async def _serve(
        self, member: Membership, sources: Sequence[Source], taking: list[asyncio.Task[None]]
    ) -> None:
        await outlast(partial(need_same_server, self._store))
        await outlast(member.refresh)
        for name, schedule in member.schedules.items():
            await outlast(partial(Schedules(member.queue).set, name, schedule))
        feed = Feed(self._context, member, self._randomness, self._fill_slots, self._has_room)
        self._feeds.append(feed)
        # These go on while the worker stops: it has tasks and a key until the end.
        self._scope.spawn(keeper.keep(member, self._numbers), name="task-keeper")
        self._scope.spawn(self._follow_cancellations(feed), name="task-cancellations")
        self._scope.spawn(self._follow_lease(feed), name="task-lease")
        self._scope.spawn(outlast(partial(self._follow_rules, feed)), name="task-rules")
        if member.schedules:
            self._scope.spawn(keeper.keep_schedules(member), name="task-schedules")
        tables: Tables = {}
        for index, source in enumerate(sources):
            namesakes = sum(each.name == source.name for each in sources[:index])
            relaying = Relay(member.queue, source, tables).run(self._context, member, namesakes)
            taking.append(self._scope.spawn(relaying, name="task-outbox"))
        await feed.run()

    def _has_room(self) -> bool:
        return self._free > 0 and not self._stopping.done()

    def _fill_slots(self) -> None:
        """Claim a task for each free slot. The queues take turns."""
        empty = 0
        while self._has_room() and empty < len(self._feeds):
            feed = self._feeds[0]
            self._feeds.rotate(-1)
            if (entry := feed.take()) is None:
                empty += 1
                continue
            empty, self._free = 0, self._free - 1
            trying = self._scope.spawn(self._try(feed, entry), name="task")
            self._tries[trying] = feed, entry.number
            trying.add_done_callback(self._tries.pop)

    async def _try(self, feed: Feed, entry: Entry) -> None:
        try:
            if (claimed := await feed.claim(entry)) is None:
                return
            slot = _Slot(feed, claimed.entry)
            self._slots[slot] = None
            try:
                outcome = await self._execute(slot, claimed)
            finally:
                del self._slots[slot]
        finally:
            self._free += 1
            # Now, so that the next claim shares a request with the end of this task.
            self._fill_slots()
        await asyncio.sleep(0)
        await outlast(partial(self._record, slot, claimed.call, outcome))

    async def _execute(self, slot: _Slot, claimed: Claimed) -> Outcome:
        (entry, call), keys = claimed, slot.feed.member.queue.keys
        if slot.feed.cancelled_at > entry.revision:  # the news has overtaken the claim's answer
            await outlast(partial(self._reread, slot))
        if slot.entry.progress.is_cancelling:
            return STOPPED
        job = TaskJob.of(keys, entry.number, entry.progress, call)
        # In a shared process, its neighbours would die with it until they had all failed.
        is_suspect = entry.progress.crashes >= SUSPECT_CRASHES
        is_exclusive = slot.feed.rules.concurrency == 1  # it must end when the lease does
        isolation = Isolation.REQUIRED if is_suspect or is_exclusive else Isolation.SHARED
        starting = asyncio.create_task(self._executor.start(job, isolation))
        slot.starting = starting
        try:
            await ended(starting)
        finally:
            starting.cancel()
        if starting.cancelled():
            return STOPPED
        execution = slot.execution = starting.result()
        if slot.verdict is not None:
            execution.kill()
        timer = None
        if (seconds := call.policy.timeout) is not None:
            loop = asyncio.get_running_loop()
            timer = loop.call_later(seconds, lambda: slot.end(transitions.timed_out(call)))
        try:
            outcome = await shielded(execution.outcome)
        except asyncio.CancelledError:
            execution.kill()
            raise
        finally:
            if timer is not None:
                timer.cancel()
        # If it has succeeded all the same, it must not run again.
        return outcome if isinstance(outcome, bytes) else slot.verdict or outcome

    async def _record(self, slot: _Slot, call: StoredCall, outcome: Outcome) -> None:
        queue, now = slot.feed.member.queue, await now_ms(self._store)
        while True:
            entry = slot.entry
            new = transitions.after_try(entry.progress, call, outcome, now, self._randomness)
            if await queue.move(entry, new):
                if isinstance(outcome, Failure) and outcome.cause is Cause.INCOMPATIBLE:
                    slot.feed.step_back()
                _report(queue.keys.task_id(entry.number), call, new, outcome)
                return
            if not await self._reread(slot):
                return

    async def _reread(self, slot: _Slot) -> bool:
        """Read a running task's record again. Return whether it is still this worker's."""
        entry, keys = slot.entry, slot.feed.member.queue.keys
        found = await self._store.get(keys.running + entry.number.encode())
        if found is None or not is_same_try(Entry.of(found).progress, entry.progress):
            return False
        slot.entry = Entry.of(found)
        return True

    async def _check_slots(self, feed: Feed) -> None:
        """End the tries of tasks that were cancelled, or given to another worker."""

        async def check(slot: _Slot) -> None:
            if not await self._reread(slot) or slot.entry.progress.is_cancelling:
                slot.end(STOPPED)

        await asyncio.gather(*(check(slot) for slot in self._slots if slot.feed is feed))

    async def _follow_cancellations(self, feed: Feed) -> None:
        key = feed.member.queue.keys.cancelled

        async def follow() -> None:
            while True:
                found, revision = await read_key(self._store, key)
                feed.cancelled_at = 0 if found is None else found.mod_revision
                await self._check_slots(feed)
                await wait_for_change(self._store, key, None, revision)

        await outlast(follow)

    async def _follow_rules(self, feed: Feed) -> None:
        queue = feed.member.queue
        while True:
            found, revision = await read_key(self._store, queue.keys.rules)
            feed.is_exclusive = rules_in(found)[0].concurrency == 1
            await wait_for_change(self._store, queue.keys.rules, None, revision)

    async def _follow_lease(self, feed: Feed) -> None:
        member = feed.member
        while member.line.key is not None:
            await member.line.key.wait_lost()
            logger.warning("this worker's lease for the queue %s may have ended", member.queue.name)
            # A queue that runs one task at a time is a lock, which another worker may now get.
            if feed.is_exclusive or feed.rules.concurrency == 1:
                for slot in self._slots:
                    if slot.feed is feed:
                        slot.end(STOPPED)
            await outlast(member.refresh)
            feed.start_over()
            await outlast(partial(self._check_slots, feed))
            await outlast(partial(self._release_ended, feed))

    async def _release_ended(self, feed: Feed) -> None:
        """Hand back the tasks whose end a failover has lost. No keeper takes a live worker's."""
        queue = feed.member.queue
        running, _ = await read_range(self._store, prefix_range(queue.keys.running))
        # Looked at later: a try begins before its claim, and lasts until its end is recorded.
        tries, now = set(self._tries.values()), await now_ms(self._store)
        for entry in map(Entry.of, running):
            if entry.progress.worker == feed.member.name and (feed, entry.number) not in tries:
                reason = "the store has lost the record of its end"
                new = transitions.after_crash(entry.progress, reason, now)
                if await queue.move(entry, new):
                    task_id = queue.keys.task_id(entry.number)
                    logger.warning("task %s is %s: %s", task_id, new.state, reason)

    async def _drain(self, grace: float) -> None:
        """Wait for the running tasks. Kill those that take too long, and hand them back."""
        for slot in self._slots:
            if slot.execution is None:  # it still waits for a process
                slot.end(STOPPED)
        if self._slots:
            logger.info("waiting up to %g seconds for %d running tasks", grace, len(self._slots))
        try:
            await self._wait_for_tries(grace)
        finally:
            for slot in self._slots:
                slot.end(STOPPED)
            await self._wait_for_tries(RELEASE_SECONDS)

    async def _wait_for_tries(self, seconds: float | None) -> None:
        async with stopping_after(seconds):
            for each in list(self._tries):
                await ended(each)

    async def _leave_when_idle(self, members: list[Membership], sources: Sequence[Source]) -> None:
        """Leave the queues. If a thread can't be ended, its task stays ours until it returns."""

        async def leave() -> None:
            await self._scope.close()
            for member in members:
                member.line.leave()

        async def linger() -> None:
            try:
                await self._wait_for_tries(None)
            finally:
                await leave()

        try:
            if self._slots and self._context.scope.clean_up(linger(), name="task-threads"):
                logger.warning(
                    "%d tasks are still running in threads, which can't be interrupted",
                    len(self._slots),
                )
                await asyncio.sleep(0)  # once it has begun, closing the client ends it properly
            else:
                await leave()
            for source in sources:
                await source.close()
        finally:
            resolve(self._stopped, None)


def _report(task_id: str, call: StoredCall, progress: Progress, outcome: Outcome) -> None:
    name, seconds = f"{call.function} ({task_id})", (progress.ended_ms - progress.started_ms) / 1000
    if progress.state is TaskState.SUCCEEDED:
        logger.info("task %s succeeded in %.3f s", name, seconds)
    elif progress.state is TaskState.CANCELLED:
        logger.info("task %s was cancelled", name)
    elif isinstance(outcome, Failure) and outcome.cause in {Cause.STOPPED, Cause.POSTPONED}:
        logger.info("task %s is back in its queue", name)
    else:
        error = progress.traceback or progress.error
        if progress.state is TaskState.FAILED:
            logger.error("task %s failed after %d tries:\n%s", name, progress.tries, error)
        else:
            pause = (progress.due_ms - progress.ended_ms) / 1000
            logger.warning("task %s failed, and runs again in %.1f s:\n%s", name, pause, error)
