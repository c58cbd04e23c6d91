"""Workloads and checkers of semaphores, elections, queues, read-write and re-entrant locks.

Laws:

- A lease that ended never becomes valid again. So a client that was seen to hold a permit, lock or
  office at two times held it between them too.
- An acknowledged element of a queue was there once. It is gone only if one consumer has finished
  it, or may have.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from random import Random
from typing import Final

import msgspec

from quorate.client.async_client import AsyncClient
from quorate.errors import LockError, LockLost, OutcomeUnknown, QuorateError
from quorate.recipes import Claim, HeldLock
from quorate.simulation.checkers.base import GroundTruth, first_few, seconds, text
from quorate.simulation.history import Change, HoldLog, Outcome
from quorate.simulation.workloads import (
    LOCKS,
    RECIPE_ERRORS,
    WorkloadContext,
)


class SharedHold(HoldLog):
    """One time that a client held a semaphore, a read-write or re-entrant lock, or an election.

    `lock` begins with the kind.
    """

    nested: list[int] = msgspec.field(default_factory=list)
    """The tokens of a re-entrant lock that was taken again inside this hold."""


class ElementLog(msgspec.Struct):
    """One element of a queue: the outcome of its put, and the consumers that have finished it."""

    value: bytes
    put: Outcome = Outcome.UNKNOWN
    finished: list[str] = []
    doubtful: bool = False
    """Whether a consumer may have finished it without knowing."""


SEMAPHORE: Final = "semaphore/"
READ: Final = "rw/read/"
WRITE: Final = "rw/write/"
ELECTION: Final = "election/"
REENTRANT: Final = "re-entrant/"


def check_shares(holds: Sequence[SharedHold], permits: int = 2) -> list[str]:
    """Check that there were never too many holders. A semaphore has `permits`.

    The name of a hold's lock begins with its kind.
    """
    used = [hold for hold in holds if hold.accesses]
    return first_few(
        chain(
            _too_many([hold for hold in used if hold.lock.startswith(SEMAPHORE)], permits),
            _too_many([hold for hold in used if hold.lock.startswith(ELECTION)], 1),
            _too_many([hold for hold in used if hold.lock.startswith(WRITE)], 1),
            _too_many([hold for hold in used if hold.lock.startswith(REENTRANT)], 1),
            _met([hold for hold in used if hold.lock.startswith((READ, WRITE))]),
            _tokens(used),
            _nested(used),
        )
    )


def _too_many(holds: Sequence[SharedHold], most: int) -> Iterator[str]:
    """Check the number of holders at the beginning of each hold."""
    for hold in holds:
        begin = hold.accesses[0]
        beside = [
            other
            for other in holds
            if other.lock == hold.lock and other.accesses[0] <= begin < other.accesses[-1]
        ]
        if len(beside) > most:
            who = ", ".join(f"{other.client} ({other.token})" for other in beside)
            yield f"{hold.lock}: at {seconds(begin)} it was held by {who}: at most {most} may"


def _met(holds: Sequence[SharedHold]) -> Iterator[str]:
    """Check that no reader had the lock together with a writer."""
    for writer in holds:
        if not writer.lock.startswith(WRITE):
            continue
        reads = READ + writer.lock.removeprefix(WRITE)
        for reader in holds:
            apart = (
                reader.accesses[-1] < writer.accesses[0] or writer.accesses[-1] < reader.accesses[0]
            )
            if reader.lock == reads and not apart:
                yield (
                    f"{writer.lock}: {writer.client} wrote from {seconds(writer.accesses[0])}, "
                    f"while {reader.client} read from {seconds(reader.accesses[0])}"
                )


def _tokens(holds: Sequence[SharedHold]) -> Iterator[str]:
    """Check that no two holds had the same token."""
    holders: dict[int, SharedHold] = {}
    for hold in holds:
        first = holders.setdefault(hold.token, hold)
        if first is not hold:
            yield f"{hold.lock}: {first.client} and {hold.client} held by one token, {hold.token}"


def _nested(holds: Sequence[SharedHold]) -> Iterator[str]:
    """Check that a lock that was taken again kept its token."""
    for hold in holds:
        for token in hold.nested:
            if token != hold.token:
                yield (
                    f"{hold.lock}: {hold.client} took it once more and got token {token}, where it "
                    f"had {hold.token}"
                )


ELEMENTS: Final = b"queue/elements/"


def check_queue(elements: Sequence[ElementLog], changes: Sequence[Change]) -> list[str]:
    """Check that each element was finished once, or is still in the queue."""
    truth = GroundTruth(changes)
    places: dict[bytes, list[bytes]] = {}
    for change in changes:
        if change.kv.key.startswith(ELEMENTS) and change.kv.version:
            places.setdefault(change.kv.value, []).append(change.kv.key)
    return first_few(
        finding
        for element in elements
        for finding in _check_element(element, places.get(element.value, []), truth)
    )


def _check_element(element: ElementLog, keys: Sequence[bytes], truth: GroundTruth) -> Iterator[str]:
    name = text(element.value)
    if len(keys) > 1:
        yield f"the element {name} was put {len(keys)} times"
    if element.put is Outcome.OK and not keys:
        yield f"the element {name} was acknowledged, and was never there"
    if element.put is Outcome.FAILED and keys:
        yield f"the element {name} was said to have failed, and is there"
    if len(element.finished) > 1:
        yield f"the element {name} was finished by {' and by '.join(element.finished)}"
    if not keys:
        return
    there = bool(truth.of(keys[0])[-1].kv.version)
    if element.finished and there:
        yield f"the element {name} was finished by {element.finished[0]}, and is still there"
    if not there and not element.finished and not element.doubtful:
        yield f"the element {name} is gone, and nobody finished it"


PERMITS: Final = 2
TTL_SECONDS: Final = 2.0


async def sharer(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Hold a semaphore's permit, a read or write lock, or an office, for a while each."""
    while context.running():
        await asyncio.sleep(rng.expovariate(1.0))
        kind = rng.choice((SEMAPHORE, READ, READ, WRITE, ELECTION))
        try:
            async with asyncio.timeout(rng.choice((0.3, 3.0, 20.0))):
                await _hold(context, name, f"{kind}a", _claim(client, kind), rng)
        except QuorateError, TimeoutError:
            continue


def _claim(client: AsyncClient, kind: str) -> Claim:
    if kind == SEMAPHORE:
        return client.semaphore("semaphore", PERMITS, ttl=TTL_SECONDS)
    if kind == ELECTION:
        return client.election("election", "me", ttl=TTL_SECONDS)
    if kind == READ:
        return client.read_lock("rw", ttl=TTL_SECONDS)
    return client.write_lock("rw", ttl=TTL_SECONDS)


async def _hold(context: WorkloadContext, name: str, lock: str, claim: Claim, rng: Random) -> None:
    async with claim as held:
        hold = SharedHold(name, lock, held.token, held.key, [])
        context.history.logs(SharedHold).append(hold)
        for _ in range(rng.choice((1, 2, 3, 20))):
            held.check()
            hold.accesses.append(context.scheduler.now)
            await asyncio.sleep(rng.expovariate(5.0))


async def producer(context: WorkloadContext, client: AsyncClient, _name: str, rng: Random) -> None:
    """Put elements into the queue."""
    queue = client.queue("queue", ttl=TTL_SECONDS)
    while context.running():
        await asyncio.sleep(rng.expovariate(3.0))
        element = ElementLog(context.new_value())
        context.history.logs(ElementLog).append(element)
        try:
            await queue.put(element.value, priority=rng.randrange(3))
        except OutcomeUnknown:
            continue
        except QuorateError:
            element.put = Outcome.FAILED
        else:
            element.put = Outcome.OK


async def consumer(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Take elements and finish them, unless an error or timeout comes first."""
    queue = client.queue("queue", ttl=TTL_SECONDS)
    while context.running():
        element: ElementLog | None = None
        try:
            async with asyncio.timeout(rng.choice((1.0, 20.0))), queue.take() as taken:
                element = next(
                    each for each in context.history.logs(ElementLog) if each.value == taken.value
                )
                # Until `take` has ended, the element may be finished or not.
                element.doubtful = True
                await asyncio.sleep(rng.expovariate(5.0))
                taken.check()
        except LockLost, LockError:
            continue
        except QuorateError, TimeoutError:
            await asyncio.sleep(0.1)
        else:
            element.finished.append(name)


async def nester(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Take a re-entrant lock as two owners, each of them several times."""

    async def use(held: HeldLock, hold: SharedHold) -> None:
        hold.nested.append(held.token)
        for _ in range(rng.choice((1, 2, 8))):
            held.check()
            hold.accesses.append(context.scheduler.now)
            await asyncio.sleep(rng.expovariate(8.0))

    async def nest() -> None:
        lock_name = rng.choice(LOCKS)
        lock = client.reentrant_lock(lock_name, ttl=TTL_SECONDS)
        async with lock as outer:
            hold = SharedHold(name, f"{REENTRANT}{lock_name}", outer.token, outer.key, [])
            context.history.logs(SharedHold).append(hold)
            await use(outer, hold)
            async with client.reentrant_lock(lock_name, ttl=TTL_SECONDS) as inner:
                await use(inner, hold)
                once_more = await lock.acquire()
                try:
                    await use(once_more, hold)
                finally:
                    await lock.release()
                await use(inner, hold)
            await use(outer, hold)

    async def owner() -> None:
        while context.running():
            await asyncio.sleep(rng.expovariate(1.0))
            with suppress(*RECIPE_ERRORS):
                async with asyncio.timeout(rng.choice((0.5, 3.0, 20.0))):
                    await nest()

    await asyncio.gather(owner(), owner())
