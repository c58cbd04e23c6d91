"""Whoever follows changes misses none, however often it stops to wait."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from random import Random
from typing import Any, NamedTuple

import pytest
from tests.waiting import next_items

import quorate
from quorate.recipes import Election, Membership

LAST = 30


class Writer(NamedTuple):
    """A client with what it is."""

    client: quorate.AsyncClient
    membership: Membership
    leadership: Election


Followed = tuple[
    Callable[[quorate.AsyncClient], AsyncGenerator[Any]],
    Callable[[Writer, int], Awaitable[object]],
    Callable[[Any], int],
]
FOLLOWED: dict[str, Followed] = {
    "configuration": (
        lambda client: client.config("a", 0).changes(),
        lambda writer, number: writer.client.config("a", 0).set(number),
        lambda version: version.value,
    ),
    "map": (
        lambda client: client.map("a", values=int).changes(),
        lambda writer, number: writer.client.map("a", values=int).put("key", number),
        lambda change: getattr(change, "value", 0),
    ),
    "members": (
        lambda client: client.group("a").changes(),
        lambda writer, number: writer.membership.update(str(number)),
        lambda change: int(change.member.data),
    ),
    "leaders": (
        lambda client: client.election("a").observe(),
        lambda writer, number: writer.leadership.proclaim(str(number)),
        lambda leader: int(leader.value) if leader else 0,
    ),
}


@pytest.mark.parametrize("followed", FOLLOWED.values(), ids=FOLLOWED)
@pytest.mark.parametrize("seed", range(3))
def test_a_deadline_that_passes_costs_no_change(followed: Followed, seed: int) -> None:
    follow, write, number_of = followed
    random = Random(seed)

    async def body() -> None:
        async with (
            quorate.AsyncClient("memory:") as client,
            client.group("a").join("0") as membership,
            (leadership := client.election("a", "0")),
        ):
            changes, writer = follow(client), Writer(client, membership, leadership)

            async def writing() -> None:
                for number in range(1, LAST + 1):
                    await write(writer, number)
                    await asyncio.sleep(random.choice((0, 0, 0.002)))

            begun = asyncio.ensure_future(writing())
            seen = [0]
            async with asyncio.timeout(20):
                while seen[-1] != LAST:
                    try:
                        async with asyncio.timeout(random.choice((0, 0.001, 0.004))):
                            seen.append(number_of(await anext(changes)))
                    except TimeoutError:
                        continue
            await begun
            await changes.aclose()
            assert seen == sorted(seen)

    asyncio.run(body())


def test_a_loop_over_changes_ends_after_its_timeout_and_goes_on() -> None:
    with quorate.Client("memory:") as client:
        config = client.config("a", 0)
        changes = config.changes(timeout=0.01)
        assert [version.value for version in next_items(changes)] == [0]
        config.set(1)
        assert [version.value for version in next_items(changes)] == [1]
        assert list(client.group("a").changes(timeout=0.01)) == []
        assert list(client.registry("a").changes(timeout=0.01)) == []
        assert next_items(client.election("a").observe(timeout=0.01)) == [None]
        assert len(next_items(client.map("a").changes(timeout=0.01))) == 1
