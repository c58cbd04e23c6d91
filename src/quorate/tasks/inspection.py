"""Lists tasks and queues, for any process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from quorate.errors import PermissionDenied
from quorate.ledger.task_records import (
    QUEUE_NAME,
    ROOT,
    StoredCall,
    TaskState,
    decode_call,
    number_in,
)
from quorate.store.accounts import HasAccounts
from quorate.store.optional import read_page
from quorate.store.ownership import NO_RECORD, Ownership, read_ownership
from quorate.store.port import Store
from quorate.store.types import Content, Direction, KeyValue, Range, prefix_end
from quorate.tasks.info import QueueInfo, TaskInfo, task_info
from quorate.tasks.queue import Entry, TaskQueue
from quorate.tasks.timing import now_ms

PAGE: Final = 100


async def queue_names(store: Store) -> list[str]:
    """Return the queues that have keys. It reads one key of each.

    A user who may read only some queues gets those that its permissions name.
    """
    try:
        return await _names_with(store, ROOT)
    except PermissionDenied:
        if not isinstance(store, HasAccounts):
            raise
    roles = (await store.accounts.book()).roles
    starts = {each.start for role in roles for each in role.permissions if each.end is not None}
    own = (start for start in sorted(starts) if start.startswith(ROOT))
    return sorted({name for start in own for name in await _names_with(store, start)})


async def _names_with(store: Store, prefix: bytes) -> list[str]:
    names: list[str] = []
    start, end = prefix, prefix_end(prefix)
    while start < end:
        page = await read_page(store, Range(start, end, 1, content=Content.KEYS))
        if not page.items:
            break
        name = page.items[0].key.removeprefix(ROOT).partition(b"/")[0]
        names += filter(QUEUE_NAME.fullmatch, [name.decode(errors="replace")])
        start = max(prefix_end(ROOT + name + b"/"), page.items[0].key + b"\0")
    return names


async def ownership_of(store: Store) -> tuple[Ownership, int | None]:
    """Return a store's ownership and its revision, which is None if the user can't read it."""
    try:
        return await read_ownership(store)
    except PermissionDenied:  # roles on etcd need a permission for it
        return NO_RECORD, None


async def describe(queue: TaskQueue, outbox_rows: int, outbox_age_ms: int) -> QueueInfo:
    """Count the tasks of a queue. Those that are still in an outbox count as ready."""
    keys = queue.keys
    prefixes = (keys.ready, keys.delayed, keys.running, keys.failed, keys.workers)
    ready, delayed, running, failed, workers = await asyncio.gather(*map(queue.count, prefixes))
    rules, _ = await queue.rules()
    ownership, revision = await ownership_of(queue.store)
    oldest = now = await now_ms(queue.store)
    start, end = keys.ready, prefix_end(keys.ready)
    while items := (await read_page(queue.store, Range(start, end, 1))).items:
        oldest = min(oldest, Entry.of(items[0]).progress.due_ms)
        start = prefix_end(items[0].key.rpartition(b"/")[0] + b"/")  # the next priority
    return QueueInfo(
        name=queue.name,
        ready=ready + outbox_rows,
        delayed=delayed,
        running=running,
        failed=failed,
        oldest_wait=max(now - oldest, outbox_age_ms) / 1000,
        workers=workers,
        concurrency=rules.concurrency or None,
        rate=rules.rate or None,
        max_tasks=rules.max_tasks,
        paused=rules.is_paused or await queue.is_inherited(ownership, revision or 0),
    )


async def newest(
    queue: TaskQueue, state: TaskState | None, search: str, limit: int
) -> list[TaskInfo]:
    """Return the newest tasks in a state whose function or name contains a text."""
    found: list[TaskInfo] = []
    async with aclosing(each_task(queue, state, search, min(limit, PAGE))) as tasks:
        async for entry, call in tasks:
            found.append(task_info(queue.keys, entry, call))
            if len(found) == limit:
                break
    return found


async def each_task(
    queue: TaskQueue, state: TaskState | None, search: str = "", limit: int = PAGE
) -> AsyncGenerator[tuple[Entry, StoredCall]]:
    """Iterate over tasks, newest first; ready ones in the order in which they will run."""
    keys, store = queue.keys, queue.store
    start = keys.calls if state is None else keys.prefix_of(state)
    start = keys.failed if state is TaskState.FAILED else start
    end, is_forward = prefix_end(start), state is TaskState.READY

    async def read(item: KeyValue, revision: int) -> tuple[Entry, StoredCall] | None:
        number = number_in(item.key)
        entry = None if state in {None, TaskState.FAILED} else Entry.of(item)
        if entry is not None and entry.progress.state is not state:
            return None
        stored = item if state is None else await store.get(keys.call(number))
        call = None if stored is None else decode_call(stored.value)
        if call is None or search.casefold() not in f"{call.function}\n{call.name}".casefold():
            return None
        entry = entry or await queue.entry(number, call.priority, revision)
        return None if entry is None else (entry, call)

    while True:
        direction = Direction.ASCENDING if is_forward else Direction.DESCENDING
        page = await read_page(store, Range(start, end, limit, direction=direction))
        for found in await asyncio.gather(*(read(item, page.revision) for item in page.items)):
            if found is not None:
                yield found
        if not page.more:
            return
        last, limit = page.items[-1].key, PAGE
        start, end = (last + b"\0", end) if is_forward else (start, last)
