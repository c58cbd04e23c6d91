"""The workloads of simulated clients: they use the real client library, and record each answer.

A workload is a coroutine that runs until its client dies or the run ends. Errors that users must
expect are recorded as outcomes; any other error is a violation.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final, TypeAlias

from quorate.client.async_client import AsyncClient
from quorate.errors import Compacted, DiskFull, LockError, OutcomeUnknown, QuorateError, Unavailable
from quorate.node import Node
from quorate.simulation.history import (
    HoldLog,
    LeaseLog,
    Operation,
    OperationKind,
    Outcome,
    RunHistory,
    SeenEvent,
    WatchLog,
)
from quorate.simulation.plan import Plan
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND, Scheduler
from quorate.store.compare import mod_revision
from quorate.store.credentials import Credentials
from quorate.store.types import (
    CommitResult,
    EventKind,
    Put,
    Range,
    WatchDetail,
    WatchRequest,
    prefix_end,
)

KEYS: Final = tuple(b"k/%d" % number for number in range(5))
LOCKS: Final = ("locks/a", "locks/b")
PREFIX: Final = b"k/"
RECIPE_ERRORS: Final = (LockError, DiskFull, Unavailable, OutcomeUnknown, TimeoutError)
"""The errors that every user of a recipe must expect."""

Gateway: TypeAlias = Callable[[Node, Process], Awaitable[None]]
"""Begins to serve another protocol in the process of a node that has started."""


class WorkloadContext:
    """What workloads need from the simulation: the time, the history, and what clients share."""

    def __init__(
        self,
        scheduler: Scheduler,
        history: RunHistory,
        operations_max: int,
        until: int,
        connect: Callable[[str], AsyncClient],
    ) -> None:
        self.connect = connect
        """Opens one more connection for a client, by its name."""
        self.processes: dict[str, Process] = {}
        """The newest process of each simulated client."""
        self.pending: dict[str, Callable[[], str]] = {}
        """Functions that say what a client still waits for, by its name; "" for nothing."""
        self.scheduler = scheduler
        self.history = history
        self.until = until
        self.shared: list[LeaseLog] = []
        """Leases that other clients may renew and revoke."""
        self.is_whole: Callable[[], bool] = lambda: True
        """Returns whether all members of the cluster serve clients."""
        self.hosts: Callable[[], list[str]] = list
        """Returns the hosts of today's members."""
        self.nodes: Callable[[], list[Node]] = list
        """Returns those of them that serve clients."""
        self._left = operations_max
        self._values = 0

    def running(self) -> bool:
        """Whether clients should go on with their calls."""
        return self.scheduler.now < self.until and self._left > 0

    def new_value(self) -> bytes:
        """Return a value that no other write of the run has."""
        self._values += 1
        return b"v%d" % self._values

    def begin(
        self, client: str, kind: OperationKind, key: bytes, value: bytes = b"", expected: int = 0
    ) -> Operation:
        """Record the call of an operation."""
        self._left -= 1
        operation = Operation(client, kind, key, value, expected, self.scheduler.now)
        self.history.operations.append(operation)
        return operation

    def end(self, operation: Operation, outcome: Outcome) -> None:
        """Record the outcome of an operation."""
        operation.returned = self.scheduler.now
        operation.outcome = outcome


async def put(context: WorkloadContext, client: AsyncClient, name: str, key: bytes) -> int:
    """Put a new value and record the outcome; raises the client's errors."""
    operation = context.begin(name, OperationKind.PUT, key, context.new_value())
    try:
        operation.revision = await client.kv.put(key, operation.value)
    except OutcomeUnknown:
        context.end(operation, Outcome.UNKNOWN)
        raise
    except QuorateError:
        context.end(operation, Outcome.FAILED)
        raise
    context.end(operation, Outcome.OK)
    return operation.revision


class _Register:
    """One client's operations on a few keys, and the last mod revision that it saw of each."""

    def __init__(self, context: WorkloadContext, client: AsyncClient, name: str) -> None:
        self._context = context
        self._client = client
        self._name = name
        self._seen: dict[bytes, int] = {}

    async def put(self, key: bytes) -> None:
        with suppress(QuorateError):
            self._seen[key] = await put(self._context, self._client, self._name, key)

    async def get(self, key: bytes) -> None:
        operation = self._context.begin(self._name, OperationKind.GET, key)
        async with self._recording(operation):
            found = await self._client.kv.get(key)
            if found is not None:
                operation.found, operation.revision = found.value, found.mod_revision
            self._seen[key] = operation.revision

    async def delete(self, key: bytes) -> None:
        operation = self._context.begin(self._name, OperationKind.DELETE, key)
        async with self._recording(operation):
            result = await self._client.kv.delete(key)
            operation.succeeded, operation.revision = bool(result.deleted), result.revision

    async def swap(self, key: bytes) -> None:
        expected = self._seen.get(key, 0)
        value = self._context.new_value()
        operation = self._context.begin(self._name, OperationKind.SWAP, key, value, expected)
        async with self._recording(operation):
            result: CommitResult = await self._client.kv.commit(
                when=[mod_revision(key) == expected], then=[Put(key, value)]
            )
            operation.succeeded, operation.revision = result.succeeded, result.revision

    @asynccontextmanager
    async def _recording(self, operation: Operation) -> AsyncIterator[None]:
        try:
            yield
        except OutcomeUnknown:
            self._context.end(operation, Outcome.UNKNOWN)
        except QuorateError:
            self._context.end(operation, Outcome.FAILED)
        else:
            self._context.end(operation, Outcome.OK)


async def register(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Put, get, delete and swap a few keys."""
    keys = _Register(context, client, name)
    calls = (keys.put, keys.put, keys.get, keys.get, keys.swap, keys.delete)
    while context.running():
        await asyncio.sleep(rng.expovariate(4.0))
        burst = 1 if rng.random() < 0.9 else 4
        await asyncio.gather(*(rng.choice(calls)(rng.choice(KEYS)) for _ in range(burst)))


async def locker(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Take a lock, use the resource that it protects, and release it. Sometimes time out."""
    while context.running():
        await asyncio.sleep(rng.expovariate(1.0))
        lock_name = rng.choice(LOCKS)
        try:
            async with asyncio.timeout(rng.choice((0.3, 3.0, 20.0))):
                async with client.lock(lock_name, ttl=rng.choice((1.5, 3.0))) as held:
                    hold = HoldLog(name, lock_name, held.token, held.key, [])
                    context.history.holds.append(hold)
                    for _ in range(rng.choice((1, 2, 3, 30))):
                        held.check()
                        hold.accesses.append(context.scheduler.now)
                        await asyncio.sleep(rng.expovariate(5.0))
        except RECIPE_ERRORS:
            continue


async def leaseholder(
    context: WorkloadContext, client: AsyncClient, name: str, rng: Random
) -> None:
    """Attach a key to a lease, renew the lease for a while, then let it expire or revoke it."""
    number = 0
    while context.running():
        number += 1
        await asyncio.sleep(rng.expovariate(0.5))
        key = b"leased/%s/%d" % (name.encode(), number)
        sent = context.scheduler.now
        try:
            grant = await client.kv.grant(rng.choice((1.0, 2.0, 3.0)))
            log = LeaseLog(grant.id, key, int(grant.ttl * SECOND), sent)
            log.key_put = await client.kv.put(key, context.new_value(), lease=grant.id)
        except QuorateError:
            continue
        context.history.leases.append(log)
        context.shared.append(log)
        for _ in range(rng.randrange(8)):
            await asyncio.sleep(grant.ttl * rng.uniform(0.1, 0.5))
            if not await _renew(context, client, name, log):
                break
        if rng.random() < 0.2:
            await _revoke(client, log)


async def _renew(context: WorkloadContext, client: AsyncClient, name: str, log: LeaseLog) -> bool:
    """Renew a lease once; return whether that succeeded."""
    sent = context.scheduler.now
    try:
        await client.kv.keep_alive(log.lease)
    except QuorateError:
        return False
    else:
        log.proven_from = max(log.proven_from, sent)
        log.renewals.append((sent, name))
        return True
    finally:
        log.tried_until = context.scheduler.now


async def _revoke(client: AsyncClient, log: LeaseLog) -> None:
    log.revoked = True
    with suppress(QuorateError):
        await client.kv.revoke(log.lease)


async def renewer(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Renew the newest lease that another client has shared."""
    while context.running():
        await asyncio.sleep(rng.expovariate(5.0))
        if context.shared:
            await _renew(context, client, name, context.shared[-1])


async def visitor(context: WorkloadContext, _client: AsyncClient, name: str, rng: Random) -> None:
    """Connect, make one call, and disconnect, as a shell command does.

    So it finds the new leader while others are still connected to the old one.
    """
    while context.running():
        await asyncio.sleep(rng.expovariate(3.0))
        async with context.connect(name) as fresh:
            keys = _Register(context, fresh, name)
            if context.shared and rng.random() < 0.4:
                await _revoke(fresh, context.shared[-1])
            else:
                await rng.choice((keys.put, keys.get))(rng.choice(KEYS))


async def watcher(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Watch a prefix from now on, or from an earlier revision, and record every event."""
    while True:
        try:
            query = Range(PREFIX, prefix_end(PREFIX), limit=1)
            now = (await client.store.range(query)).revision
        except QuorateError:
            await asyncio.sleep(0.5)
            continue
        start = max(1, now + 1 - rng.choice((0, 0, 5, 50)))
        previous = rng.random() < 0.5
        detail = WatchDetail.PREVIOUS if previous else WatchDetail.EVENT
        log = WatchLog(name, start, PREFIX, previous)
        log.reached = start - 1
        context.history.watches.append(log)
        watch = client.store.watch(WatchRequest(PREFIX, prefix_end(PREFIX), start, detail))
        try:
            async for batch in watch:
                log.events.extend(
                    SeenEvent(
                        batch.revision,
                        event.kv.key,
                        event.kv.value,
                        event.kind is EventKind.DELETE,
                        event.previous,
                    )
                    for event in batch.events
                )
                log.reached = max(log.reached, batch.revision)
        except Compacted:
            log.compacted = True


Workload: TypeAlias = Callable[[WorkloadContext, AsyncClient, str, Random], Awaitable[None]]


@dataclass(frozen=True)
class Mix:
    """The clients of a simulation, one for each workload, and what they need."""

    workloads: Sequence[Workload]
    check: Callable[[RunHistory], Mapping[str, Sequence[str]]] = lambda _: {}
    """Returns the violations that the mix's own checkers find, by the checker's name."""
    map_functions: tuple[str, ...] = ()
    """The functions that clients may run on entries of maps, as "module:name"."""
    identities: Mapping[Workload, Credentials] = field(default_factory=dict)
    """The logins of clients, by workload; the others don't log in."""
    root: Credentials | None = None
    """The login for the final checks, if the workloads enable accounts."""
    gateway: Gateway | None = None
    adapt: Callable[[Plan], Plan] = lambda plan: plan
    """Changes the plan of a seed into one that suits the workloads."""


STORE: Final = Mix(
    (
        register,
        register,
        register,
        locker,
        locker,
        locker,
        leaseholder,
        leaseholder,
        renewer,
        visitor,
        watcher,
    )
)
"""Clients of keys, locks, leases and watches. `quorate simulate` runs this mix."""
