"""Knows the next ready tasks of one queue, and claims them for a worker.

A busy worker reads a page of the queue's head, and claims from it while it is fresh. An idle one
stands in line, and only the first in line watches the queue: it claims a new task straight from
the event. A queue with limits is read before each claim, and its claims take turns by one key.

Each of these claims writes the key `admission` and demands its old revision, so the count of
running tasks that a worker has read can only have fallen.
"""

from __future__ import annotations

import asyncio
import bisect
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from quorate.errors import Compacted, LeaseNotFound, OutcomeUnknown
from quorate.ledger.task_records import Progress, Rules, StoredCall, TaskState, decode_call
from quorate.recipes.changes import wait_for_change
from quorate.recipes.context import ClaimContext
from quorate.recipes.standby import Standby
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import ended, ignore_error, resolve, wait_for_one
from quorate.runtime.ports import Randomness
from quorate.store.clock import REFRESH_MS
from quorate.store.compare import mod_revision
from quorate.store.optional import may_lose_writes
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    Event,
    EventKind,
    Get,
    KeyValue,
    Operation,
    Put,
    WatchRequest,
    prefix_end,
)
from quorate.tasks import transitions
from quorate.tasks.queue import Entry
from quorate.tasks.timing import now_ms
from quorate.tasks.worker.membership import TTL_SECONDS, Membership, logger, outlast

PAGE: Final = 64
FRESH_SECONDS: Final = 0.05
"""How long a page serves. A task with a higher priority may be passed over for so long."""
READ_SHARE: Final = 10
"""A page serves at least so many times as long as it took to read."""
LINGER_SECONDS: Final = 0.02
"""How long the first in line lets a task wait for its own slot before it wakes the next worker."""
RECHECK_SECONDS: Final = 30.0
HELD_SECONDS: Final = 2.0
CALL_BYTES_IN_CLAIM: Final = 8 * 1024
"""A larger call is read after the claim: answers to writes are stored, in case they get lost."""
RATE_SLACK_MS: Final = 50
"""A start that came this late does not put off the next one."""
SPREAD_DECAY: Final = 0.98
CLAIMS_PER_COMMIT: Final = 16
"""Each has up to six operations and conditions, and etcd accepts 128."""


class Claimed(NamedTuple):
    """A task that this worker may run."""

    entry: Entry
    call: StoredCall


class _Answer(NamedTuple):
    """The result of a commit of claims."""

    result: CommitResult
    was_repeated: bool
    """Whether an earlier attempt got no answer, and so may have claimed the tasks."""


class _Group(NamedTuple):
    """Claims that share a commit, so that the store checks the worker's conditions once."""

    when: list[Compare]
    claims: dict[str, Commit]
    answer: asyncio.Task[_Answer]


class Feed:
    """The ready tasks of one queue. It reads them if the worker `has_room`, and calls `offer`."""

    def __init__(
        self,
        context: ClaimContext,
        member: Membership,
        randomness: Randomness,
        offer: Callable[[], None],
        has_room: Callable[[], bool],
    ) -> None:
        self.member = member
        self.rules = Rules()
        self.is_exclusive = False
        """Whether the queue runs one task at a time. A busy worker's `rules` may be older."""
        self.cancelled_at = 0
        """The revision at which a running task of the queue was last cancelled."""
        self._queue = member.queue
        self._store = context.store
        self._keys = member.queue.keys
        self._randomness = randomness
        self._offer = offer
        self._has_room = has_room
        self._loop = asyncio.get_running_loop()
        self._line = Standby(context, self._keys.idle, TTL_SECONDS)
        self._heads: list[KeyValue] = []
        self._fresh_until = 0.0
        self._tried: dict[bytes, int] = {}
        """The keys that this worker has claimed, or tries to, with their revisions."""
        self._claims = 0
        self._steps_back = False
        self._group: _Group | None = None
        """The one that has not been sent yet."""
        self._spread = 1.0
        """Among how many tasks it chooses. It grows when other workers are quicker."""
        self._rules_revision = -1
        self._admission: KeyValue | None = None
        self._admitted_by = 0.0
        """When this worker first read that key as it is now, in the event loop's time."""
        self._wanted = asyncio.Event()
        self._must_read: asyncio.Future[None] = self._loop.create_future()

    def take(self) -> Entry | None:
        """Return a task to claim now. If none is known, look for more."""
        if not self._heads or self._loop.time() >= self._fresh_until:
            self._wanted.set()
            return None
        index = int(self._randomness.uniform(0, min(int(self._spread), len(self._heads)) - 0.01))
        same_priority = self._heads[0].key.rpartition(b"/")[0]
        item = self._heads.pop(index if self._heads[index].key.startswith(same_priority) else 0)
        self._tried[item.key] = item.mod_revision
        try:
            entry = Entry.of(item)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            logger.warning("skipping the key %r, which is not a task: %s", item.key, error)
            return self.take()
        self._claims += 1
        return entry

    async def claim(self, entry: Entry) -> Claimed | None:
        """Claim what `take` has returned. Return None if that is not possible now."""
        claimed = None
        try:
            claimed = await self._claim(entry)
        finally:
            self._claims -= 1
            if claimed is None:
                key = self._keys.progress(entry.number, TaskState.READY, entry.progress.priority)
                self._tried.pop(key, None)
            self._wanted.set()
        return claimed

    def step_back(self) -> None:
        """Go to the end of the line, so that another worker gets the next task."""
        self._steps_back = True
        resolve(self._must_read, None)

    def start_over(self) -> None:
        """Read the queue again. After a failover, a claimed task may be back as it was."""
        self._tried = {}
        resolve(self._must_read, None)

    async def run(self) -> None:
        """Keep the next tasks at hand, until this is cancelled."""
        try:
            await outlast(self._follow)
        finally:
            self._heads = []
            self._line.leave()

    async def _follow(self) -> None:
        is_first = False
        while True:
            # In line it must listen even if the worker is busy, since those behind rely on it.
            while self._line.key is None and not self._needs_tasks():
                self._wanted.clear()
                await self._wanted.wait()
            if self._steps_back:
                self._line.leave()
                is_first = self._steps_back = False
            revision, blocked = await self._read()
            if found := len(self._heads):
                self._offer()
                # A watch tells only of newer tasks, so it can't follow a full page.
                if not is_first or self._heads or found >= PAGE or self.rules.restricts_starts:
                    self._line.leave()
                    is_first = False
                    continue
            if not is_first:
                is_first = bool(await self._unless_interrupted(self._line.wait))
            elif blocked or self.rules.restricts_starts:
                await self._unless_interrupted(partial(self._wait, revision, blocked))
            elif await self._unless_interrupted(partial(self._watch, revision)):
                self._line.leave()
                is_first = False

    def _needs_tasks(self) -> bool:
        is_used_up = not self._heads or self._loop.time() >= self._fresh_until
        is_admitting = self._claims > 0 and self.rules.restricts_starts
        return is_used_up and self._has_room() and not is_admitting

    async def _unless_interrupted(self, wait: Callable[[], Coroutine[Any, Any, object]]) -> object:
        waiting = self._loop.create_task(wait())
        try:
            await wait_for_one(RECHECK_SECONDS, waiting, self._must_read)
        finally:
            waiting.cancel()
            waiting.add_done_callback(ignore_error)
            await ended(waiting)
        return None if waiting.cancelled() else waiting.result()

    async def _read(self) -> tuple[int, float]:
        """Read the head of the queue. Return the revision, and for how long limits block it."""
        self._heads = []
        if self._must_read.done():
            self._must_read = self._loop.create_future()
        if self._rules_revision < 0 or self.rules.restricts_starts or self.member.is_held:
            if self._rules_revision < 0 or self.member.is_held:
                await self.member.refresh()
            return await self._read_with_rules()
        began = self._loop.time()
        page = await self._queue.page(self._keys.ready, PAGE + self._claims)
        now = self._loop.time()
        self._fresh_until = now + max(FRESH_SECONDS, (now - began) * READ_SHARE)
        self._heads = self._untried(page.items)
        return page.revision, 0.0

    async def _read_with_rules(self) -> tuple[int, float]:
        page = await self._queue.page(self._keys.ready, 1 + self._claims)
        (self.rules, self._rules_revision), admission = await asyncio.gather(
            self._queue.rules(), self._store.get(self._keys.admission)
        )
        if admission != self._admission:
            self._admission, self._admitted_by = admission, self._loop.time()
        if self.member.is_held:
            return page.revision, HELD_SECONDS
        if not self.rules.restricts_starts:
            return await self._read()
        heads = self._untried(page.items)
        if blocked := await self._seconds_blocked() if heads else 0.0:
            return page.revision, blocked
        self._heads, self._fresh_until = heads[:1], self._loop.time() + 1
        return page.revision, 0.0

    async def _seconds_blocked(self) -> float:
        rules = self.rules
        # Counted after the admission was read: a start since then fails this worker's claim.
        if rules.is_paused or (
            rules.concurrency and await self._queue.count(self._keys.running) >= rules.concurrency
        ):
            return math.inf
        if (seconds := (self._next_start_ms() - await now_ms(self._store)) / 1000) <= 0:
            return 0.0
        # The store's clock may have been set back by hours since the last start. Going on sooner
        # would exceed the rate, since not all workers would have read the new time yet.
        latest = self._admitted_by + 1 / rules.rate + REFRESH_MS / 1000
        return max(min(seconds, latest - self._loop.time()), 0.0)

    def _next_start_ms(self) -> float:
        if self._admission is None or not self.rules.rate:
            return 0.0
        return float(self._admission.value) + 1000 / self.rules.rate

    def _untried(self, items: tuple[KeyValue, ...]) -> list[KeyValue]:
        tried = self._tried
        self._tried = {x.key: x.mod_revision for x in items if tried.get(x.key) == x.mod_revision}
        return [item for item in items if item.key not in self._tried]

    async def _wait(self, revision: int, blocked: float) -> None:
        """Wait for a new task, or else until the limits may allow a start."""
        keys = self._keys
        if blocked == math.inf:
            await wait_for_change(self._store, keys.rules, prefix_end(keys.running), revision)
            return
        async with stopping_after(blocked or None):
            start = keys.rules if blocked else keys.ready
            await wait_for_change(self._store, start, keys.rules + b"\0", revision)

    async def _watch(self, revision: int) -> bool:
        """Offer new tasks as they come. Return True if the worker has no room for one.

        Return False if the queue has to be read again.
        """
        watch = self._store.watch(
            WatchRequest(self._keys.ready, self._keys.rules + b"\0", revision + 1)
        )
        self._fresh_until = math.inf
        try:
            with suppress(Compacted):
                async for batch in watch:
                    if not all(map(self._apply, batch.events)):
                        self._rules_revision = -1
                        return False
                    self._offer()
                    if self._heads:
                        await asyncio.sleep(LINGER_SECONDS)
                        # More tasks may have come meanwhile. A read shows all of them at once,
                        # where the watch would have them linger one after another.
                        return bool(self._heads)
        finally:
            self._fresh_until = 0.0
            await watch.close()
        return False

    def _apply(self, event: Event) -> bool:
        """Follow a change of a ready task. Return False if the rules have changed instead."""
        item = event.kv
        index = bisect.bisect_left(self._heads, item.key, key=lambda each: each.key)
        if index < len(self._heads) and self._heads[index].key == item.key:
            del self._heads[index]
        self._tried.pop(item.key, None)
        if event.kind is EventKind.PUT and item.key != self._keys.rules:
            self._heads.insert(index, item)
        return item.key != self._keys.rules

    async def _claim(self, entry: Entry) -> Claimed | None:
        member, keys = self.member, self._keys
        now = await outlast(partial(now_ms, self._store))
        progress = transitions.started(entry.progress, member.name, member.host, now)
        when = [*member.guard, mod_revision(keys.rules) == self._rules_revision]
        then: list[Operation] = self._queue.changes(entry, progress)
        if self.rules.restricts_starts:
            turn = 0 if self._admission is None else self._admission.mod_revision
            when.append(mod_revision(keys.admission) == turn)
            allowed_ms = self._next_start_ms()
            start_ms = allowed_ms if abs(now - allowed_ms) < RATE_SLACK_MS else now
            then.append(Put(keys.admission, b"%.3f" % start_ms))
        if self.rules.concurrency == 1 and may_lose_writes(self._store) and member.line.key:
            # A worker whose claim was lost goes on for as long as it trusts its lease.
            then.append(Put(keys.turn, b"", member.line.key.lease))
        if progress.call_bytes <= CALL_BYTES_IN_CLAIM:
            then.append(Get(keys.call(entry.number)))
        attempt = Commit((self._queue.unchanged(entry),), tuple(then))
        group = self._group_for(entry, when)
        place = len(group.claims)
        group.claims[entry.number] = attempt
        result, was_repeated = await group.answer
        inner = result.results[place] if result.succeeded else None
        if isinstance(inner, CommitResult) and inner.succeeded:
            self._spread = max(self._spread * SPREAD_DECAY, 1.0)
            running = Entry(entry.number, progress, result.revision)
            return await outlast(partial(self._with_call, running, inner.results[-1]))
        if was_repeated:
            key = keys.progress(entry.number, TaskState.RUNNING, progress.priority)
            found = await outlast(partial(self._store.get, key))
            if found is not None and is_same_try(Entry.of(found).progress, progress):
                return await outlast(partial(self._with_call, Entry.of(found), None))
        self._after_miss(is_outdated=inner is None)
        return None

    def _group_for(self, entry: Entry, when: list[Compare]) -> _Group:
        group = self._group
        if (
            group is None
            or group.when != when
            or len(group.claims) == CLAIMS_PER_COMMIT
            or entry.number in group.claims
            or self.rules.restricts_starts  # each such claim takes a turn of its own
        ):
            claims: dict[str, Commit] = {}
            # Not by the loop's factory, which may start it at once. It ends with its claims.
            answer = asyncio.Task(self._commit(when, claims))
            group = self._group = _Group(when, claims, answer)
        return group

    async def _commit(self, when: list[Compare], claims: dict[str, Commit]) -> _Answer:
        self._group, was_repeated = None, False

        async def commit() -> CommitResult:
            nonlocal was_repeated
            try:
                return await self._store.commit(when=when, then=list(claims.values()))
            except OutcomeUnknown:
                was_repeated = True
                raise
            except LeaseNotFound:  # the worker's key is gone too, or has another lease by now
                return CommitResult(succeeded=False, revision=0, results=())

        return _Answer(await outlast(commit), was_repeated)

    async def _with_call(self, entry: Entry, found: object) -> Claimed | None:
        if not isinstance(found, KeyValue):
            found = await self._store.get(self._keys.call(entry.number))
        if not isinstance(found, KeyValue):  # somebody has deleted the key by hand
            await self._queue.move(entry, None)
            return None
        return Claimed(entry, decode_call(found.value))

    def _after_miss(self, *, is_outdated: bool) -> None:
        if is_outdated:
            self._rules_revision = -1
            resolve(self._must_read, None)
        elif self._spread < PAGE / 2:
            self._spread = self._spread * 2 + 2
        else:
            self._spread = PAGE
        if is_outdated or (self._fresh_until != math.inf and self._randomness.bits(1)):
            self._heads = []  # others may have taken these too


def is_same_try(one: Progress, other: Progress) -> bool:
    """Return whether two records of a running task are about the same claim."""
    return (one.worker, one.tries, one.started_ms) == (other.worker, other.tries, other.started_ms)
