"""A client gets its writes in, although another one writes during each of its round trips."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from uuid import uuid4

import pytest
from tests.shared_servers import SharedServers
from tests.waiting import PATIENCE_SECONDS

from quorate.engines.etcd import EtcdStore
from quorate.errors import Unavailable
from quorate.store.types import Content, Range, prefix_end, prefix_range

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.system]


def overtake(owner: object, method: str, other: Callable[[], Awaitable[object]]) -> None:
    """Let something else happen while each call of a method is on its way."""
    send = getattr(owner, method)

    async def late(*arguments, **named):
        await other()
        return await send(*arguments, **named)

    setattr(owner, method, late)


@asynccontextmanager
async def etcd_store(url: str, seconds: float = PATIENCE_SECONDS) -> AsyncIterator[EtcdStore]:
    store = EtcdStore([url.removeprefix("etcd://")], timeout=seconds)
    try:
        yield store
    finally:
        await store.close()


@pytest.mark.parametrize("per_round_trip", [1, 3, 20])
def test_on_etcd_an_element_gets_in_behind_those_that_overtook_it(
    shared_servers: SharedServers, per_round_trip: int
) -> None:
    prefix = uuid4().hex.encode() + b"/"

    async def body(url: str) -> None:
        async with etcd_store(url) as near, etcd_store(url) as far:

            async def produce() -> None:
                for _ in range(per_round_trip):
                    await near.put(prefix[:-1], b"")  # not every revision is an element's
                    await near.enqueue(prefix, b"near")

            overtake(far, "commit", produce)
            async with asyncio.timeout(PATIENCE_SECONDS):
                entries = [await far.enqueue(prefix, b"far") for _ in range(2)]
            items = (await near.range(prefix_range(prefix))).items
            assert [item.key for item in items if item.value == b"far"] == [e.key for e in entries]
            assert list(items) == sorted(items, key=lambda item: item.create_revision)
            # Earlier releases take the next revision, which must be higher than all numbers.
            assert all(int(item.key[-16:], 16) <= item.create_revision for item in items)
            assert entries[-1].order == int(items[-1].key[-16:], 16)

    asyncio.run(body(shared_servers.etcd()))


def test_on_etcd_an_element_that_never_gets_in_is_given_up(shared_servers: SharedServers) -> None:
    prefix = uuid4().hex.encode() + b"/"

    async def body(url: str) -> None:
        async with etcd_store(url) as near, etcd_store(url, 2) as far:
            overtake(far, "commit", lambda: near.enqueue(prefix, b"near"))
            puts = (far.enqueue(prefix, bytes(600_000)) for _ in range(100))
            async with asyncio.timeout(PATIENCE_SECONDS):
                outcomes = await asyncio.gather(*puts, return_exceptions=True)
            assert {type(each) for each in outcomes} == {Unavailable}
            assert "nothing was written" in str(outcomes[0])
            assert {item.value for item in (await near.range(prefix_range(prefix))).items} == {
                b"near"
            }

    asyncio.run(body(shared_servers.etcd()))


def test_on_etcd_the_elements_of_one_client_do_not_race(shared_servers: SharedServers) -> None:
    prefix = uuid4().hex.encode() + b"/"

    async def body(url: str) -> None:
        async with etcd_store(url) as store:
            commits: list[None] = []
            overtake(store, "commit", lambda: asyncio.sleep(0, commits.append(None)))
            await asyncio.gather(*(store.enqueue(prefix, b"") for _ in range(30)))
            found = await store.range(Range(prefix, prefix_end(prefix), content=Content.COUNT))
            assert found.count == len(commits) == 30

    asyncio.run(body(shared_servers.etcd()))
