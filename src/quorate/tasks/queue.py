"""Reads and moves the tasks of one queue in the store."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from quorate.errors import InvalidRequest, UnsupportedByEngine
from quorate.ledger.task_records import (
    BY_NAME,
    TASKS_MAX,
    Progress,
    QueueKeys,
    Rules,
    StoredCall,
    TaskState,
    decode_call,
    decode_progress,
    decode_rules,
    encode,
    number_in,
)
from quorate.store.compare import mod_revision, value
from quorate.store.optional import read_page
from quorate.store.ownership import Ownership
from quorate.store.port import Store
from quorate.store.types import (
    Commit,
    Compare,
    Content,
    Delete,
    KeyValue,
    Operation,
    Put,
    Range,
    RangeResult,
    prefix_end,
)
from quorate.tasks.starts import FREE, TAKEN, puts_of

_STATES: Final = (TaskState.DELAYED, TaskState.READY, TaskState.RUNNING, TaskState.SUCCEEDED)
"""One for each key that a task's progress may have."""


class Entry(NamedTuple):
    """A task's progress, as it was read or written."""

    number: str
    progress: Progress
    revision: int

    @classmethod
    def of(cls, item: KeyValue) -> Entry:
        """Return what a key of a task's progress says."""
        return cls(number_in(item.key), decode_progress(item.value), item.mod_revision)


def supports_tasks(store: Store) -> bool:
    """Return whether an engine can keep tasks."""
    able = store.capabilities
    return able.nested_commits and able.otherwise_branch and able.past_revisions


class TaskQueue:
    """One queue. Raises InvalidRequest for its name, and UnsupportedByEngine."""

    def __init__(self, store: Store, name: str) -> None:
        if not supports_tasks(store):
            raise UnsupportedByEngine(
                f"{store.capabilities.engine} can't keep tasks, since it would read a whole queue "
                "for each: use plans, or another engine"
            )
        self.store = store
        self.name = name
        self.keys = QueueKeys(name)

    async def find(self, number: str) -> tuple[Entry, StoredCall] | None:
        """Return a task by its number or that of its name, or None if there is none."""
        if number.startswith(BY_NAME):
            named = await self.store.get(self.keys.names + number.encode())
            return None if named is None else await self.find(named.value[1:].decode())
        page = await self.page(self.keys.call(number), 1)
        if not page.items:
            return None
        call = decode_call(page.items[0].value)
        entry = await self.entry(number, call.priority, page.revision)
        return None if entry is None else (entry, call)

    async def entry(self, number: str, priority: int, revision: int) -> Entry | None:
        """Return a task's progress at a revision, in whichever state it was."""
        keys = (self.keys.progress(number, state, priority) for state in _STATES)
        found = await asyncio.gather(*(self.store.get(key, revision=revision) for key in keys))
        return next((Entry.of(item) for item in found if item is not None), None)

    async def page(self, prefix: bytes, limit: int, content: Content = Content.FULL) -> RangeResult:
        """Return the first keys with a prefix."""
        query = Range(prefix, prefix_end(prefix), limit, content=content)
        return await read_page(self.store, query)

    async def count(self, prefix: bytes) -> int:
        """Return how many keys have a prefix."""
        query = Range(prefix, prefix_end(prefix), content=Content.COUNT)
        return (await self.store.range(query)).count

    def unchanged(self, entry: Entry) -> Compare:
        """Return the condition that a task is still as it was read."""
        key = self.keys.progress(entry.number, entry.progress.state, entry.progress.priority)
        return mod_revision(key) == entry.revision

    def changes(self, entry: Entry, new: Progress | None) -> list[Operation]:
        """Return the writes that give a task a new progress. None deletes the task."""
        if new is not None and new.state.is_finished and new.expires_ms <= new.ended_ms:
            new = None
        keys, number = self.keys, entry.number
        puts = [] if new is None else puts_of(keys, number, new)
        kept = {put.key for put in puts}
        old = (put.key for put in puts_of(keys, number, entry.progress))
        changes: list[Operation] = [*(Delete(key) for key in old if key not in kept), *puts]
        name = entry.progress.name_number
        if new is None:
            changes += self.deletions(number, name)
        elif name and (new.is_cancelling or new.state in {TaskState.FAILED, TaskState.CANCELLED}):
            key, own = keys.names + name.encode(), number.encode()
            changes.append(Commit((value(key) == TAKEN + own,), (Put(key, FREE + own),)))
        return changes

    def deletions(self, number: str, name: str) -> list[Operation]:
        """Return the deletions of a task's call, and of its name unless another task has that."""
        call = Delete(self.keys.call(number))
        if not name:
            return [call]
        key, own = self.keys.names + name.encode(), number.encode()
        if_free = Commit((value(key) == FREE + own,), (Delete(key),))
        return [call, Commit((value(key) == TAKEN + own,), (Delete(key),), (if_free,))]

    async def move(
        self,
        entry: Entry,
        new: Progress | None,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
    ) -> bool:
        """Give a task a new progress. Return False if it has changed, or `when` does not hold."""
        result = await self.store.commit(
            when=[self.unchanged(entry), *when], then=[*self.changes(entry, new), *then]
        )
        return result.succeeded

    async def rules(self) -> tuple[Rules, int]:
        """Return the queue's limits, and the revision of their key."""
        return rules_in(await self.store.get(self.keys.rules))

    async def change_rules(self, change: Callable[[Rules], Rules]) -> None:
        """Replace the queue's limits by what a function makes of them."""
        while True:
            rules, revision = await self.rules()
            if (changed := change(rules)) == rules:
                return
            when = [mod_revision(self.keys.rules) == revision]
            put = Put(self.keys.rules, encode(changed))
            if (await self.store.commit(when=when, then=[put])).succeeded:
                return

    async def check_quota(self) -> Rules:
        """Count the tasks, and mark the queue as full or not. Return its limits."""
        (rules, _), count, mark = await asyncio.gather(
            self.rules(), self.count(self.keys.calls), self.store.get(self.keys.full)
        )
        if count >= rules.max_tasks and mark is None:
            await self.store.put(self.keys.full, b"")
        elif count < rules.max_tasks and mark is not None:
            await self.store.delete(self.keys.full)
        return rules

    async def is_inherited(self, ownership: Ownership, revision: int) -> bool:
        """Return whether the queue has work of a store's original, which nobody has resumed.

        `revision` is that of the ownership's record, which a restore or a migration writes last.
        """
        if not ownership.is_copy:
            return False
        if ownership.is_unfinished:
            return True
        if (await self.rules())[0].resumed_in == ownership.id:
            return False
        keys = self.keys
        for prefix in (keys.schedules, keys.delayed, keys.running, keys.ready, keys.outbox):
            old = Range(prefix, prefix_end(prefix), 1, max_mod_revision=revision)
            if (await read_page(self.store, old)).items:
                return True
        return False


def limits_of(
    concurrency: int | None = None,
    rate: float | None = None,
    per: float = 1.0,
    max_tasks: int = TASKS_MAX,
) -> dict[str, Any]:
    """Return the fields of `Rules` for the arguments of `limit`. Raises InvalidRequest."""
    for name, given, kind in (
        *(("concurrency", concurrency, int), ("max_tasks", max_tasks, int)),
        *(("rate", rate, int | float), ("per", per, int | float)),
    ):
        if given is not None and not (isinstance(given, kind) and 0 < given < math.inf):
            raise InvalidRequest(f"{name} must be a number above 0, not {given!r}")
    return {"concurrency": concurrency or 0, "rate": (rate or 0) / per, "max_tasks": max_tasks}


def rules_in(found: object) -> tuple[Rules, int]:
    """Return the limits in a queue's key, and its revision. Without the key there are none."""
    if not isinstance(found, KeyValue):
        return Rules(), 0
    return decode_rules(found.value), found.mod_revision
