"""Schedules. Each is a timer that starts a task and sets the next timer, in one commit.

So each tick starts once without a leader. Ticks that were missed while no worker ran start only
one task.

A schedule that the code declares holds while a running worker declares it: each worker's key lists
its own. So after a deploy the new code's schedules are in force, in whatever order workers came
and went.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from hashlib import blake2b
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
ORPHAN_KEPT_MS: Final = 3600 * 1000
"""A worker that declares a schedule again within this time makes up for its missed tick."""
POSTPONED_MS: Final = 60_000
"""How soon a tick is tried again that a worker could not compute."""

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
                first_ms = _next_after(replace(new, next_ms=now), now)
                new = replace(new, next_ms=first_ms, last_task=old.last_task if old else "")
            if new == old or await self._replace(name, found, new):
                return old is not None

    async def reconcile(self, own: Mapping[str, StoredSchedule]) -> None:
        """Retire the declared schedules that no running worker has, and store the missing ones."""
        stored = await self.all()
        if not own and not any(each.is_declared for each in stored.values()):
            return
        # Read later: a worker has its key before it stores its schedules.
        workers, _ = await read_range(self._store, prefix_range(self._keys.workers))
        declared = {each for worker in workers for each in worker.value.split()}
        now = await now_ms(self._store)
        for name in {**stored, **own}:
            old = stored.get(name)
            if old is not None and not old.is_declared:
                continue
            if old is not None and _fingerprint(name, old) in declared:
                if old.orphaned_ms:
                    await self.set(name, replace(old, orphaned_ms=0))
            elif old is None or name in own:
                await self.set(name, own[name])
            elif not old.orphaned_ms:
                await self.set(name, replace(old, orphaned_ms=now))
                logger.info("the schedule %s has ended: no running worker declares it", name)
            elif now - old.orphaned_ms > ORPHAN_KEPT_MS:
                await self.set(name, None)

    async def revive(self, own: Mapping[str, StoredSchedule]) -> None:
        """Store a worker's schedules in place of retired ones with the same names."""
        for name, old in (await self.all()).items():
            if old.orphaned_ms and name in own:
                await self.set(name, own[name])

    async def tick(
        self, name: str, now: int, new_number: Callable[[], str], when: Sequence[Compare]
    ) -> None:
        """Start a schedule's task if it is due, unless another worker does."""
        found = await self._store.get(self._key(name))
        schedule = None if found is None else decode_schedule(found.value)
        if schedule is None or schedule.next_ms > now or schedule.orphaned_ms:
            return
        try:
            next_ms = _next_after(schedule, now)
        except InvalidRequest as error:  # its zone is newer than this machine's list
            logger.error("the schedule %s must wait: %s, or upgrade tzdata", name, error)  # noqa: TRY400  the text says it all
            await self._replace(name, found, replace(schedule, next_ms=now + POSTPONED_MS), when)
            return
        last = None if schedule.overlaps else await self._queue.find(schedule.last_task or "-")
        starting: list[Operation] = []
        if last is None or last[0].progress.state.is_finished:
            schedule = replace(schedule, last_task=new_number())
            start = Start(self._queue.name, schedule.call)
            starting = start.operations(self._keys, schedule.last_task, now)
        following = replace(schedule, next_ms=next_ms)
        if await self._replace(name, found, following, when, starting) and not starting:
            logger.warning(
                "the schedule %s skipped a tick, because its last task has not finished", name
            )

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
            writes[key] = Put(key, encode(new))
        if new is not None and not new.orphaned_ms:
            writes[timer(new)] = Put(timer(new), b"")
        unchanged = mod_revision(key) == (0 if found is None else found.mod_revision)
        result = await self._store.commit(when=[unchanged, *when], then=[*writes.values(), *then])
        return result.succeeded

    def _key(self, name: str) -> bytes:
        if not name or not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX:
            raise InvalidRequest(f"a schedule's name must be 1 to {NAME_BYTES_MAX} bytes of text")
        return self._keys.schedules + name.encode()


def fingerprints(schedules: Mapping[str, StoredSchedule]) -> bytes:
    """Return what a worker's key says of the schedules that its code declares."""
    return b" ".join(_fingerprint(name, each) for name, each in schedules.items())


def _fingerprint(name: str, schedule: StoredSchedule) -> bytes:
    declared = replace(schedule, next_ms=0, last_task="", orphaned_ms=0)
    return blake2b(name.encode() + encode(declared), digest_size=8).hexdigest().encode()


def _timetable(schedule: StoredSchedule) -> object:
    return schedule.cron, schedule.zone, schedule.every_ms


def _next_after(schedule: StoredSchedule, now: int) -> int:
    if schedule.cron:
        return next_tick(schedule.cron, schedule.zone, now)
    return now + schedule.every_ms - (now - schedule.next_ms) % schedule.every_ms
