"""A lock does not read what else is stored below its name."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from tests.engines.virtual_time import VirtualClock, run

from quorate.kv.history import History
from quorate.recipes import Election, Lock, Semaphore, WriteLock
from quorate.recipes.claim import FIRST_PAGE, Claim
from quorate.recipes.context import ClaimContext
from quorate.store.types import Put

from .counted import count_calls
from .virtual_clients import context_on

KINDS: dict[str, Callable[[ClaimContext], Claim]] = {
    "lock": lambda context: Lock(context, "mails"),
    "election": lambda context: Election(context, "mails"),
    "semaphore": lambda context: Semaphore(context, "mails", 1),
    "write lock": lambda context: WriteLock(context, "mails"),
}
OTHERS = (b"2026/", b"claims/80/", b"elements/80/", b"email-", b"failed/80/", b"sent/")


@pytest.mark.parametrize("kind", KINDS)
def test_a_handover_skips_the_other_keys(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    visited: list[object] = []
    ascending = History.live_ascending

    def visit(*arguments: Any) -> Any:
        for each in ascending(*arguments):
            visited.append(each)
            yield each

    async def body(clock: VirtualClock) -> None:
        store = context_on(clock).store
        for other in OTHERS:
            for first in range(0, 10_000, 1000):
                numbers = range(first, first + 1000)
                await store.commit(then=[Put(b"mails/%b%016x" % (other, n), b"") for n in numbers])
        monkeypatch.setattr(History, "live_ascending", visit)
        holder, waiter = (KINDS[kind](context_on(clock)) for _ in range(2))
        held = await holder.acquire()
        waiting = asyncio.create_task(waiter.acquire())
        await asyncio.sleep(1)
        assert not waiting.done()
        await held.release()
        assert (await waiting).token > held.token
        assert 0 < len(visited) < 10_000

    run(body)


def test_a_line_longer_than_a_page_keeps_its_order_among_other_keys() -> None:
    async def body(clock: VirtualClock) -> None:
        others = [Put(b"mails/%x/%d" % (n % 16, n), b"") for n in range(1000)]
        await context_on(clock).store.commit(then=others)
        observer = Election(context_on(clock), "mails")
        tokens: list[int] = []

        async def lead() -> None:
            async with Election(context_on(clock), "mails") as held:
                await asyncio.sleep(0.01)
                assert (await observer.leader()).token == held.token
                tokens.append(held.token)

        await asyncio.gather(*(lead() for _ in range(FIRST_PAGE + 10)))
        assert tokens == sorted(tokens)

    run(body)


@pytest.mark.parametrize("kind", KINDS)
def test_a_waiter_learns_its_position_when_it_joins(kind: str) -> None:
    async def body(clock: VirtualClock) -> None:
        context, calls = context_on(clock), Counter()
        async with KINDS[kind](context_on(clock)):
            count_calls(context.store, calls)
            waiting = asyncio.create_task(KINDS[kind](context).acquire())
            await asyncio.sleep(1)
            assert calls == {"commit": 1, "watch": 1}
        await waiting

    run(body)
