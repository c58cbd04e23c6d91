"""Schedules. Each is a timer that starts a task and sets the next timer, in one commit.

So each tick starts once without a leader. Ticks that were missed while no worker ran start only
one task.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.errors import InvalidRequest
from quorate.ledger.task_records import (
    SCHEDULED,
    StoredSchedule,
    decode_schedule,
    encode,
    timed_key,
)
from quorate.recipes.changes import read_range
from quorate.store.compare import mod_revision
from quorate.store.types import Compare, Delete, KeyValue, Operation, Put, prefix_range
from quorate.tasks.queue import TaskQueue
from quorate.tasks.starts import Start
from quorate.tasks.timing import next_tick, now_ms

NAME_BYTES_MAX: Final = 256

logger: logging.Logger = logging.getLogger("quorate.worker")


class Schedules:
    """The schedules of one queue."""

    def __init__(self, queue: TaskQueue) -> None:
        self._queue = queue
        self._store = queue.store
        self._keys = queue.keys

    async def all(self) -> dict[str, StoredSchedule]:
        """Return the schedules by name."""
        found, _ = await read_range(self._store, prefix_range(self._keys.schedules))
        start = len(self._keys.schedules)
        return {item.key[start:].decode(): decode_schedule(item.value) for item in found}

    async def set(self, name: str, wanted: StoredSchedule | None) -> bool:
        """Store a schedule, or delete it. Return whether there was one. Raises InvalidRequest.

        If its timetable stays the same, so does its next tick.
        """
        key = self._key(name)
        while True:
            found = await self._store.get(key)
            old = None if found is None else decode_schedule(found.value)
            new = wanted
            if new is not None and old is not None and _timetable(old) == _timetable(new):
                new = replace(new, next_ms=old.next_ms, last_task=old.last_task)
            elif new is not None:
                now = await now_ms(self._store)
                new = replace(new, next_ms=_next_after(replace(new, next_ms=now), now))
            if new == old or await self._replace(name, found, new):
                return old is not None

    async def declare(self, wanted: Mapping[str, StoredSchedule]) -> None:
        """Store the schedules that the code has, and delete those that it had."""
        for name, schedule in wanted.items():
            await self.set(name, schedule)
        for name, schedule in (await self.all()).items():
            # A worker that has not imported the module can't tell.
            if name not in wanted and schedule.declared_in in sys.modules:
                await self.set(name, None)
                logger.info("deleted the schedule %s, which the code no longer has", name)

    async def tick(
        self, name: str, now: int, new_number: Callable[[], str], when: Sequence[Compare]
    ) -> None:
        """Start a schedule's task if it is due, unless another worker does."""
        found = await self._store.get(self._key(name))
        if found is None or (schedule := decode_schedule(found.value)).next_ms > now:
            return
        last = None if schedule.overlaps else await self._queue.find(schedule.last_task or "-")
        starting: list[Operation] = []
        if last is None or last[0].progress.state.is_finished:
            schedule = replace(schedule, last_task=new_number())
            start = Start(self._queue.name, schedule.call)
            starting = start.operations(self._keys, schedule.last_task, now)
        following = replace(schedule, next_ms=_next_after(schedule, now))
        if await self._replace(name, found, following, when, starting) and not starting:
            logger.warning("the schedule %s skips a tick: its last task has not finished", name)

    async def _replace(
        self,
        name: str,
        found: KeyValue | None,
        new: StoredSchedule | None,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
    ) -> bool:
        def timer(schedule: StoredSchedule) -> bytes:
            return timed_key(self._keys.timers, schedule.next_ms, SCHEDULED + name)

        key = self._key(name)
        writes: dict[bytes, Put | Delete] = {key: Delete(key)}
        if found is not None:
            old_timer = timer(decode_schedule(found.value))
            writes[old_timer] = Delete(old_timer)
        if new is not None:
            writes |= {key: Put(key, encode(new)), timer(new): Put(timer(new), b"")}
        unchanged = mod_revision(key) == (0 if found is None else found.mod_revision)
        result = await self._store.commit(when=[unchanged, *when], then=[*writes.values(), *then])
        return result.succeeded

    def _key(self, name: str) -> bytes:
        if not name or not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX:
            raise InvalidRequest(f"a schedule's name must be 1 to {NAME_BYTES_MAX} bytes of text")
        return self._keys.schedules + name.encode()


def _timetable(schedule: StoredSchedule) -> object:
    return schedule.cron, schedule.zone, schedule.every_ms


def _next_after(schedule: StoredSchedule, now: int) -> int:
    if schedule.cron:
        return next_tick(schedule.cron, schedule.zone, now)
    return now + schedule.every_ms - (now - schedule.next_ms) % schedule.every_ms
