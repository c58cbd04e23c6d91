"""Looks after a queue: its timers, the tasks of dead workers, and the deletion of old tasks.

The first of the queue's workers does this, and the second checks every second. Each change is
conditional, so it does no harm if several do it.
"""

from __future__ import annotations

import asyncio
import logging
import math
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.ledger.task_records import SCHEDULED, TaskState, read_timed_key, timed_key
from quorate.recipes.changes import read_range, wait_for_change
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.store.compare import version
from quorate.store.optional import read_page
from quorate.store.types import Compare, Content, Delete, KeyValue, Range, prefix_end, prefix_range
from quorate.tasks import transitions
from quorate.tasks.queue import Entry, TaskQueue
from quorate.tasks.schedules import Schedules
from quorate.tasks.timing import TaskNumbers, now_ms
from quorate.tasks.worker.membership import Membership, outlast

PAGE: Final = 200
DELETED_PER_COMMIT: Final = 20
"""Each task has up to six operations, and etcd accepts 128."""
ROUND_SECONDS: Final = 3.0
"""How often it looks for the tasks of dead workers, and for those that have expired."""
SCHEDULES_SECONDS: Final = 15.0
"""How often it compares the declared schedules with those of the running workers."""

logger: logging.Logger = logging.getLogger("quorate.worker")


async def keep(member: Membership, numbers: TaskNumbers) -> None:
    """Look after a queue whenever it is this worker's turn, until this is cancelled."""
    queue, loop = member.queue, asyncio.get_running_loop()
    round_at = schedules_at = 0.0

    async def step() -> None:
        nonlocal round_at, schedules_at
        is_first = await member.line.wait()
        if has_round := loop.time() >= round_at:
            round_at = loop.time() + ROUND_SECONDS
            await member.refresh()
        if member.is_held:
            await asyncio.sleep(ROUND_SECONDS)
            return
        if is_first and loop.time() >= schedules_at:
            await Schedules(queue).reconcile(member.schedules)
            schedules_at = loop.time() + SCHEDULES_SECONDS
        if has_round:
            await recover(queue, member.guard)
        next_ms, revision = await fire_timers(queue, numbers, member.guard)
        if has_round and is_first and await delete_expired(queue):
            round_at = min(round_at, loop.time())
        now = await now_ms(queue.store)
        seconds = min((next_ms - now) / 1000, round_at - loop.time())
        if is_first and seconds > 0:
            end = timed_key(queue.keys.timers, now + math.ceil(seconds * 1000))
            async with stopping_after(seconds):
                await wait_for_change(queue.store, queue.keys.timers, end, revision)

    while True:
        await outlast(step)
        await asyncio.sleep(0)  # a store in memory never lets other tasks run


async def keep_schedules(member: Membership) -> None:
    """Bring back a worker's schedules that were retired. The first worker may not know them."""
    while True:
        await asyncio.sleep(SCHEDULES_SECONDS)
        if not member.is_held:
            await outlast(partial(Schedules(member.queue).revive, member.schedules))


async def fire_timers(
    queue: TaskQueue, numbers: TaskNumbers, guard: list[Compare]
) -> tuple[float, int]:
    """Handle a page of the timers that are due. Return when the next is, and the revision."""
    prefix, now = queue.keys.timers, await now_ms(queue.store)
    page = await queue.page(prefix, 1, Content.KEYS)
    first = read_timed_key(prefix, page.items[0].key)[0] if page.items else math.inf
    if first <= now:
        due = await read_page(queue.store, Range(prefix, timed_key(prefix, now + 1), PAGE))
        await asyncio.gather(*map(partial(_fire, queue, numbers, guard, now), due.items))
    return first, page.revision


async def _fire(
    queue: TaskQueue, numbers: TaskNumbers, guard: list[Compare], now: int, timer: KeyValue
) -> None:
    due_ms, what = read_timed_key(queue.keys.timers, timer.key)
    if what.startswith(SCHEDULED):
        owner = queue.keys.schedules + what.removeprefix(SCHEDULED).encode()
        await Schedules(queue).tick(what.removeprefix(SCHEDULED), now, numbers.next, guard)
        found = await queue.store.get(owner)
    else:
        owner = queue.keys.delayed + what.encode()
        found = await queue.store.get(owner)
        if found is not None and (entry := Entry.of(found)).progress.due_ms == due_ms:
            await queue.move(entry, replace(entry.progress, state=TaskState.READY), guard)
    if found is None:  # a timer without its task would be read again and again
        await queue.store.commit(when=[version(owner) == 0], then=[Delete(timer.key)])


async def recover(queue: TaskQueue, guard: list[Compare]) -> None:
    """Give the running tasks of dead workers to others."""
    keys = queue.keys
    running, _ = await read_range(queue.store, prefix_range(keys.running))
    if not running:
        return
    # Read later: a worker has its key before its first claim.
    query = Range(keys.workers, prefix_end(keys.workers), content=Content.KEYS)
    living = {item.key for item in (await read_range(queue.store, query))[0]}
    now = await now_ms(queue.store)

    async def release(entry: Entry) -> None:
        worker = keys.workers + entry.progress.worker.encode()
        if worker in living:
            return
        reason = f"its worker {entry.progress.host} has died, or lost contact with the store"
        new = transitions.after_crash(entry.progress, reason, now)
        if await queue.move(entry, new, [version(worker) == 0, *guard]):
            logger.warning("task %s is %s: %s", keys.task_id(entry.number), new.state, reason)

    await asyncio.gather(*(release(Entry.of(item)) for item in running))


async def delete_expired(queue: TaskQueue) -> bool:
    """Delete a page of the finished tasks whose time is over. Return whether there are more."""
    keys = queue.keys
    expired = Range(keys.expiry, timed_key(keys.expiry, await now_ms(queue.store) + 1), PAGE)
    page = await read_page(queue.store, expired)

    async def delete(items: tuple[KeyValue, ...]) -> None:
        deletions = []
        for item in items:
            number = read_timed_key(keys.expiry, item.key)[1]
            others = (item.key, keys.finished + number.encode(), keys.failed + number.encode())
            deletions += [*map(Delete, others), *queue.deletions(number, item.value.decode())]
        # A task that somebody has retried since has no such entry any more.
        await queue.store.commit(when=[version(item.key) > 0 for item in items], then=deletions)

    starts = range(0, len(page.items), DELETED_PER_COMMIT)
    await asyncio.gather(*(delete(page.items[at : at + DELETED_PER_COMMIT]) for at in starts))
    return page.more
