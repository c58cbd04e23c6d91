"""Recipes notice changes that happen between two of their reads."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import pytest

from quorate.engines.memory import MemoryStore
from quorate.recipes import Group, LeaseKeeper, Queue, queues
from quorate.recipes.context import ClaimContext
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.real.ports import RealClock
from quorate.store.types import (
    CommitResult,
    Compare,
    Operation,
    Range,
    RangeResult,
    ReadConsistency,
)

PATIENCE = 60.0


class Interrupted(MemoryStore):
    """A store in which something happens right before one of the reads to come."""

    def __init__(self) -> None:
        super().__init__()
        self.interruption: Callable[[Range], Awaitable[bool]] | None = None

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        if self.interruption is not None and await self.interruption(query):
            self.interruption = None
        return await super().range(query, consistency=consistency)


class Overtaken(MemoryStore):
    """A store in which others come first, right before the commit that is next."""

    def __init__(self) -> None:
        super().__init__()
        self.others: Callable[[], Awaitable[None]] | None = None

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        others, self.others = self.others, None
        if others is not None:
            await others()
        return await super().commit(when=when, then=then, otherwise=otherwise)


def workshop_on(store: MemoryStore) -> ClaimContext:
    errors: list[BaseException] = []
    scope = TaskScope(lambda _, error: errors.append(error))
    clock = RealClock()
    return ClaimContext(store, LeaseKeeper(store, clock, scope), LocalTurns(), scope, clock)


def test_an_element_returned_during_the_search_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(queues, "SCAN_ELEMENTS", 1)

    async def body() -> None:
        store = Interrupted()
        queue = Queue(workshop_on(store), "q")
        await queue.put("first")
        await queue.put("second")
        first, second = queue.take(), queue.take()
        await first.__aenter__()
        await second.__aenter__()
        elements = (await store.range(Range(b"q/elements/", b"q/elements0"))).items

        async def give_back(query: Range) -> bool:
            if query.start <= elements[0].key or not query.start.startswith(b"q/elements/"):
                return False
            claim = elements[0].key.replace(b"/elements/", b"/claims/")
            await store.delete(claim)
            return True

        store.interruption = give_back
        async with asyncio.timeout(PATIENCE), Queue(workshop_on(store), "q").take() as again:
            assert again.value == b"first"

    asyncio.run(body())


@pytest.mark.parametrize("overtakers", range(queues.AT_ONCE + 2))
def test_a_worker_that_lost_a_race_takes_the_next_element(overtakers: int) -> None:
    async def body() -> None:
        store = Overtaken()
        queue = Queue(workshop_on(store), "q")
        elements = queues.AT_ONCE + 2
        for number in range(elements):
            await queue.put(str(number))
        first = [Queue(workshop_on(store), "q").take() for _ in range(overtakers)]

        async def overtake() -> None:
            for taking in first:
                await taking.__aenter__()

        store.others = overtake
        async with asyncio.timeout(PATIENCE), queue.take() as element:
            assert element.value == str(overtakers).encode()
        for taking in first:
            await taking.__aexit__(None, None, None)
        assert await queue.size() == elements - overtakers - 1

    asyncio.run(body())


def test_a_new_view_has_no_member_that_just_left() -> None:
    async def body() -> None:
        store = Interrupted()
        await store.put(b"g/members/ghost", b"")
        group = Group(workshop_on(store), "g")
        async with group.view() as view:
            assert [member.id for member in view.members] == ["ghost"]

            async def leave(_: Range) -> bool:
                await store.delete(b"g/members/ghost")
                return True

            store.interruption = leave
            async with asyncio.timeout(PATIENCE):
                while view.members:  # noqa: ASYNC110  it follows by itself
                    await asyncio.sleep(0.01)

    asyncio.run(body())
