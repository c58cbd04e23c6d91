"""`MemoryStore`: an in-memory store for tests and single processes, with the logic of a cluster.

Invariant: writes, leases, watches and compaction run the same code as on a one-node cluster; only
the log and the network are missing. So code that works with it works with a cluster.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Sequence
from typing import Final, Protocol

from quorate.errors import InvalidRequest, LeaseNotFound, QuorateError
from quorate.kv.commands import (
    BATCH_FORMAT,
    Batch,
    Command,
    Compact,
    Enqueue,
    Envelope,
    GrantLease,
    Outcome,
    Refusal,
    RevokeLease,
    encode_batch,
    encode_commands,
)
from quorate.kv.compaction import CompactionPolicy
from quorate.kv.lessor import Lessor
from quorate.kv.machine import KeyValueMachine
from quorate.kv.refusals import error_of
from quorate.kv.watch_hub import WatchHub
from quorate.runtime.concurrency.loop_local import LoopLocal
from quorate.runtime.ports import Clock, Randomness
from quorate.runtime.real.ports import RealClock, RealRandomness
from quorate.store.clock import OwnClock
from quorate.store.port import Capabilities, Limits
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    Delete,
    DeleteRange,
    DeleteResult,
    Enqueued,
    Get,
    Grant,
    KeyValue,
    LeaseStatus,
    Operation,
    Put,
    Range,
    RangeResult,
    ReadConsistency,
    WatchBatch,
    WatchRequest,
)

PROGRESS_SECONDS: Final = 10.0
"""How long after a change a watch without events is told the new revision."""
TAKE_BYTES: Final = 1024 * 1024
"""How much a watch takes from the hub at once."""
NANOSECOND: Final = 1e-9
_SHORTEST_DELAY: Final = 0.001
_SWEEP: Final = 1024


class Wakeable(Protocol):
    """The methods of a watch that `MemorySpace` calls."""

    def wake(self) -> None:
        """Note that there are events to take."""

    def mark(self, revision: int) -> None:
        """Note that the watch has everything up to `revision`."""


class MemorySpace:
    """The shared state behind one or more `MemoryStore`s: data, leases and watches.

    After each command it does at once what a leader would do: sets the deadlines of leases, wakes
    watches, compacts old history.
    """

    def __init__(self, limits: Limits, clock: Clock, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.machine = KeyValueMachine(limits)
        self.hub = WatchHub(self.machine)
        self._clock = clock
        self._lessor = Lessor()
        self._lessor.promote(clock.monotonic(), self.machine, 0)
        self._policy = CompactionPolicy(limits)
        self._watches: dict[int, Wakeable] = {}
        self._last_subscriber = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0
        self._progress: asyncio.TimerHandle | None = None
        self._sweeping: asyncio.Handle | None = None

    def execute(self, command: Command) -> Outcome:
        """Apply one command and return its outcome. Raises its refusal."""
        (outcome,) = self._apply([command])
        self._after_command()
        if isinstance(outcome, Refusal):
            raise error_of(outcome)
        return outcome

    def renew(self, lease: int) -> int:
        """Renew a lease and return its ttl in ms; 0 when there is none."""
        result = self._lessor.renew(lease, self._clock.monotonic())
        if result.reset is not None:
            self._apply([result.reset])
        self._arm()
        return result.ttl_ms

    def remaining(self, lease: int) -> int | None:
        """Return the remaining time of a lease in ns; None if there is no such lease."""
        return self._lessor.remaining(lease, self._clock.monotonic())

    def open_watch(self, request: WatchRequest, watch: Wakeable) -> tuple[int, int]:
        """Open a watch; return its subscriber number and its first revision."""
        subscriber = self._last_subscriber + 1
        start = self.hub.open(subscriber, 0, request)
        self._last_subscriber = subscriber
        self._watches[subscriber] = watch
        return subscriber, start

    def close_watch(self, subscriber: int) -> None:
        """Close a watch. It may be closed already."""
        if self._watches.pop(subscriber, None) is not None:
            self.hub.close_subscriber(subscriber)

    def stop(self) -> None:
        """Stop all timers: nothing expires any more."""
        for timer in (self._timer, self._progress, self._sweeping):
            if timer is not None:
                timer.cancel()

    def _apply(self, commands: list[Command]) -> list[Outcome]:
        try:
            body = encode_commands(commands)
        except (TypeError, OverflowError) as error:
            raise InvalidRequest(f"the request can't be encoded: {error}") from error
        batch = Batch(
            BATCH_FORMAT, self._clock.wall() // 1_000_000, (Envelope("", 0, 0, 0, 0, 0, body),)
        )
        ((_, outcomes),) = self.machine.apply(self.machine.applied_index + 1, encode_batch(batch))
        self._lessor.sync(self._clock.monotonic())
        return outcomes

    def _after_command(self) -> None:
        """Compact, wake watches and set timers after a command."""
        machine, now = self.machine, self._clock.monotonic()
        history = machine.history
        self._policy.observe(now, machine.revision, history.replaced_bytes)
        target = self._policy.target(
            now,
            machine.compact_revision,
            history.history_bytes,
            data_bytes=machine.size_bytes - history.history_bytes,
            full_at=machine.full_at,
        )
        if target:
            self._apply([Compact(target)])
        for subscriber in self.hub.ready():
            self._watches[subscriber].wake()
        if self._watches and self._progress is None:
            self._progress = self.loop.call_later(PROGRESS_SECONDS, self._mark_progress)
        if self._sweeping is None and machine.sweep(_SWEEP):
            self._sweeping = self.loop.call_soon(self._sweep)
        self._arm()

    def _arm(self) -> None:
        """Set the timer to the next time at which a lease or old history expires."""
        deadline = self._lessor.next_deadline()
        history = self._policy.next_deadline()
        if deadline is None or (history is not None and history < deadline):
            deadline = history
        if deadline is None or (self._timer is not None and self._timer_at <= deadline):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        delay = (deadline - self._clock.monotonic()) / 1e9
        self._timer = self.loop.call_later(max(delay, _SHORTEST_DELAY), self._expire)

    def _expire(self) -> None:
        self._timer = None
        commands = self._lessor.due(self._clock.monotonic())
        if commands:
            self._apply(commands)
        self._after_command()

    def _mark_progress(self) -> None:
        self._progress = None
        for subscriber, watch in list(self._watches.items()):
            for _, revision in self.hub.progress(subscriber):
                watch.mark(revision)

    def _sweep(self) -> None:
        self._sweeping = None
        if self.machine.sweep(_SWEEP):
            self._sweeping = self.loop.call_soon(self._sweep)


_named: LoopLocal[MemorySpace] = LoopLocal()
"""The shared spaces by name, for each event loop; they live as long as the loop."""


class MemoryStore:
    """An in-memory store with its own data; `MemoryStore.named` returns one with shared data.

    It belongs to the event loop of its first call. The first store of a shared space decides about
    its `limits` and `clock`.
    """

    def __init__(
        self,
        *,
        limits: Limits | None = None,
        clock: Clock | None = None,
        randomness: Randomness | None = None,
        name: str = "",
    ) -> None:
        self._limits = limits or Limits()
        self._clock = clock or RealClock()
        self.server_clock = OwnClock(self._clock)
        self._randomness = randomness or RealRandomness()
        self._name = name
        # Derived classes may wait, for example to be slow in a test.
        at_once = type(self) is MemoryStore
        self._capabilities = Capabilities(engine="memory", answers_at_once=at_once)
        self._bound: MemorySpace | None = None
        self._watches: dict[MemoryWatch, None] = {}
        self._closed = False

    @classmethod
    def named(cls, name: str) -> MemoryStore:
        """Return a store that shares its data with others of that name in the same event loop."""
        return cls(name=name)

    @property
    def name(self) -> str:
        """The name of the shared data; empty for a private store."""
        return self._name

    @property
    def machine(self) -> KeyValueMachine:
        """The state behind the store. Don't change it."""
        return self._space().machine

    @property
    def capabilities(self) -> Capabilities:
        """The features of this engine: all."""
        return self._capabilities

    @property
    def limits_value_bytes(self) -> int:
        """The largest value in bytes."""
        return self._limits.value_bytes

    async def get(
        self,
        key: bytes,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,  # noqa: ARG002  # always is
    ) -> KeyValue | None:
        """Return the key's version, now or at `revision`; None when it is absent."""
        found = self._read(Get(key, revision))
        assert found is None or isinstance(found, KeyValue)
        return found

    async def range(
        self,
        query: Range,
        *,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,  # noqa: ARG002  # always is
    ) -> RangeResult:
        """Return one page of a range."""
        found = self._read(query)
        assert isinstance(found, RangeResult)
        return found

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision."""
        return self._write(Put(key, value, lease), int)

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        return self._write(Delete(key), DeleteResult)

    async def delete_range(self, start: bytes, end: bytes) -> DeleteResult:
        """Delete the keys in [start, end); an empty `end` means no upper bound."""
        return self._write(DeleteRange(start, end), DeleteResult)

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Run one branch atomically."""
        return self._write(Commit(tuple(when), tuple(then), tuple(otherwise)), CommitResult)

    async def enqueue(self, prefix: bytes, value: bytes, *, lease: int = 0) -> Enqueued:
        """Create a new key under `prefix`, after every other that was enqueued there."""
        return self._write(Enqueue(prefix, value, lease), Enqueued)

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease of `ttl` seconds, within the limits."""
        given = min(max(ttl, self._limits.lease_ttl_min), self._limits.lease_ttl_max)
        ttl_ms = int(given * 1000)
        lease = self._randomness.bits(62) + 1
        self._space().execute(GrantLease(lease, ttl_ms))
        return Grant(lease, ttl_ms / 1000)

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease and return its ttl in seconds."""
        ttl_ms = self._space().renew(lease)
        if not ttl_ms:
            raise LeaseNotFound(f"lease {lease:x} has expired or was revoked: grant a new one")
        return ttl_ms / 1000

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys in one step."""
        self._space().execute(RevokeLease(lease))

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return the remaining time of a lease, and its keys."""
        space = self._space()
        known = space.machine.lease_table.get(lease)
        remaining = space.remaining(lease)
        if known is None or remaining is None:
            raise LeaseNotFound(f"lease {lease:x} ended, or never existed")
        keys = space.machine.lease_table.keys(lease)
        return LeaseStatus(lease, known.ttl_ms / 1000, remaining * NANOSECOND, keys)

    def watch(self, request: WatchRequest) -> MemoryWatch:
        """Watch a key or a range, from now on or from a revision.

        If the revision was compacted, the iteration raises `Compacted`.
        """
        watch = MemoryWatch(self._space(), request, self._watches)
        self._watches[watch] = None
        return watch

    async def compact(self, revision: int) -> None:
        """Forget versions that were replaced at or before `revision`."""
        self._space().execute(Compact(revision))

    async def close(self) -> None:
        """Close all watches; further calls raise. Shared data stays for the other stores."""
        self._closed = True
        for watch in list(self._watches):
            await watch.close()
        if self._bound is not None and not self._name:
            self._bound.stop()

    def _space(self) -> MemorySpace:
        if self._closed:
            raise InvalidRequest("this store is closed: open another")
        if self._bound is None:
            loop = asyncio.get_running_loop()
            if not self._name:
                self._bound = MemorySpace(self._limits, self._clock, loop)
                return self._bound
            spaces = _named.of_running_loop()
            space = spaces.get(self._name)
            if space is None:
                space = spaces[self._name] = MemorySpace(self._limits, self._clock, loop)
            self._limits = space.machine.limits
            self._bound = space
        return self._bound

    def _read(self, operation: Get | Range) -> KeyValue | RangeResult | None:
        (found,) = self._space().machine.read((operation,))
        if isinstance(found, Refusal):
            raise error_of(found)
        return found

    def _write[Answer](self, command: Command, answer: type[Answer]) -> Answer:
        outcome = self._space().execute(command)
        assert isinstance(outcome, answer)
        return outcome


class MemoryWatch:
    """One open watch. Iterate over it from one task at a time."""

    def __init__(
        self, space: MemorySpace, request: WatchRequest, open_watches: dict[MemoryWatch, None]
    ) -> None:
        self._space = space
        self._open_watches = open_watches
        self._batches: deque[WatchBatch] = deque()
        self._waiting: asyncio.Future[None] | None = None
        self._error: QuorateError | None = None
        self._closed = False
        self._subscriber = 0
        self._handed = 0
        try:
            self._subscriber, start = space.open_watch(request, self)
        except QuorateError as error:
            self._error = error
        else:
            self._handed = start - 1

    @property
    def revision(self) -> int:
        """The last revision of which the program has read everything."""
        return self._handed

    def __aiter__(self) -> AsyncIterator[WatchBatch]:
        return self

    async def __anext__(self) -> WatchBatch:
        while True:
            if self._batches:
                batch = self._batches.popleft()
                self._handed = batch.revision
                return batch
            if self._closed:
                raise StopAsyncIteration
            self._take()
            if self._batches:
                continue
            if self._error is not None:
                error = self._error
                await self.close()
                raise error
            self._waiting = self._space.loop.create_future()
            try:
                await self._waiting
            finally:
                self._waiting = None

    def arrived(self, _events_max: int) -> list[WatchBatch]:
        """Return the batches that need no waiting."""
        if not self._closed and not self._batches:
            self._take()
        batches = list(self._batches)
        self._batches.clear()
        if batches:
            self._handed = batches[-1].revision
        return batches

    def check(self) -> None:
        """Raise the error that has ended the watch, if all batches before it were read."""
        if self._error is not None and not self._batches:
            raise self._error

    async def close(self) -> None:
        """Stop watching; iteration ends."""
        if self._closed:
            return
        self._closed = True
        self._batches.clear()
        self._open_watches.pop(self, None)
        self._space.close_watch(self._subscriber)
        self.wake()

    def wake(self) -> None:
        """Wake the reader: there are events, or the watch has ended."""
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)

    def mark(self, revision: int) -> None:
        """Report progress up to `revision` to the reader, after the buffered events."""
        if not self._closed and revision > self._handed:
            self._batches.append(WatchBatch(revision))
            self.wake()

    def _take(self) -> None:
        for _, batch in self._space.hub.take(self._subscriber, TAKE_BYTES):
            if isinstance(batch, Refusal):
                self._error = error_of(batch)
            else:
                self._batches.append(batch)
