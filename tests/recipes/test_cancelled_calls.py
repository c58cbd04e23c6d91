"""Whatever is interrupted, at any moment, nothing stays claimed."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from random import Random
from types import FrameType
from typing import Any

import pytest

import quorate
from quorate.engines.memory import MemoryStore
from quorate.errors import LockTimeout
from quorate.recipes import Election, Group, Lock, Queue, ReadLock, Semaphore, WriteLock
from quorate.recipes.barriers import DoubleBarrier
from quorate.recipes.context import ClaimContext
from quorate.store.types import CommitResult, Compare, Operation, Range, RangeResult

from .test_lost_moments import workshop_on

MOMENTS = range(40)


class DistantStore(MemoryStore):
    """A store whose requests and answers take a while."""

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        await asyncio.sleep(0)
        result = await super().commit(when=when, then=then, otherwise=otherwise)
        await asyncio.sleep(0)
        return result

    async def range(self, query: Range, **more: Any) -> RangeResult:
        await asyncio.sleep(0)
        found = await super().range(query, **more)
        await asyncio.sleep(0)
        return found


Enter = Callable[[ClaimContext], AbstractAsyncContextManager[Any]]
CLAIMS: dict[str, Enter] = {
    "lock": lambda context: Lock(context, "a"),
    "election": lambda context: Election(context, "a"),
    "semaphore": lambda context: Semaphore(context, "a", 1),
    "read lock": lambda context: ReadLock(context, "a"),
    "write lock": lambda context: WriteLock(context, "a"),
    "queue": lambda context: Queue(context, "a").take(),
    "group": lambda context: Group(context, "a").join(),
}


async def nothing_is_claimed(store: MemoryStore) -> None:
    """Wait until no key has a lease. What a claim leaves must go soon, not with its lease."""
    async with asyncio.timeout(5):
        while any(item.lease for item in (await store.range(Range())).items):  # noqa: ASYNC110  the keys go in the background
            await asyncio.sleep(0.001)


@pytest.mark.parametrize("kind", CLAIMS)
def test_a_cancelled_call_leaves_nothing(kind: str) -> None:
    async def body() -> None:
        for moment in MOMENTS:
            store = DistantStore()
            context = workshop_on(store)
            await Queue(context, "a").put("element")

            async def enter(context: ClaimContext = context) -> None:
                async with CLAIMS[kind](context):
                    await asyncio.sleep(3600)

            entering = asyncio.create_task(enter())
            for _ in range(moment):
                await asyncio.sleep(0)
            entering.cancel()
            with suppress(asyncio.CancelledError):
                await entering
            await nothing_is_claimed(store)
            assert await Queue(context, "a").size() == 1

    asyncio.run(body())


def test_a_party_that_did_not_wait_to_the_end_does_not_count() -> None:
    async def body() -> None:
        store = DistantStore()
        with pytest.raises(LockTimeout):
            await DoubleBarrier(workshop_on(store), "a", 2).enter(timeout=0.01)
        await nothing_is_claimed(store)

    asyncio.run(body())


class SoftTimeLimitError(Exception):
    """What a signal handler raises, such as that of Celery."""


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_an_exception_of_a_signal_handler_leaves_nothing() -> None:
    chance = Random(7)

    def interrupt(_: int, __: FrameType | None) -> None:
        raise SoftTimeLimitError

    def work_until_interrupted(claim: AbstractContextManager[object]) -> None:
        # Python ignores exceptions within the callback of a weak reference: then try again.
        signal.setitimer(signal.ITIMER_REAL, chance.uniform(0.00005, 0.002), 5)
        with claim:
            time.sleep(60)

    before = signal.signal(signal.SIGALRM, interrupt)
    try:
        with quorate.Client("memory:") as client:
            queue = client.queue("jobs", ttl=10, tries=0)
            queue.put("element")
            for _ in range(30):
                for claim in (client.lock("a", ttl=10), queue.take()):
                    with pytest.raises(SoftTimeLimitError):
                        work_until_interrupted(claim)
                    signal.setitimer(signal.ITIMER_REAL, 0)
                # A signal may come within contextlib, after `take` has yielded and before the body
                # begins. Then its end is the end of the object, as in `with queue.take():`.
                del claim
                with client.lock("a", ttl=10), queue.take(timeout=30) as element:
                    queue.put(element.value)
            assert queue.size() == 1
    finally:
        signal.signal(signal.SIGALRM, before)
