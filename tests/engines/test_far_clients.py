"""A client gets its writes in, although another one writes during each of its round trips."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from urllib.parse import urlsplit
from uuid import uuid4

import pytest
from tests.shared_servers import SharedServers
from tests.waiting import PATIENCE_SECONDS

from quorate.engines.etcd import EtcdStore
from quorate.engines.zookeeper import ZooKeeperStore, tree
from quorate.errors import Unavailable
from quorate.store.compare import create_revision
from quorate.store.types import Content, Delete, Range, prefix_end, prefix_range

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.system]
ROUND_TRIP_SECONDS = 0.2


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


@asynccontextmanager
async def zookeeper_stores(url: str, seconds: float = 10) -> AsyncIterator[list[ZooKeeperStore]]:
    root = f"/{uuid4().hex}"
    stores = [ZooKeeperStore([urlsplit(url).netloc], root, timeout=seconds) for _ in range(2)]
    try:
        yield stores
    finally:
        for store in stores:
            await store.close()


async def delete_beside(near: ZooKeeperStore, far: ZooKeeperStore, meanwhile=None) -> bool:
    """Let `far` delete its key, while `near` tries to delete another one in each round trip."""
    token = await far.put(b"lock/far", b"")
    deletions: list[asyncio.Task[object]] = []

    async def delete() -> None:
        await near.put(key := b"lock/%d" % len(deletions), b"")
        deletions.append(asyncio.create_task(near.delete(key)))
        await asyncio.wait(deletions, timeout=ROUND_TRIP_SECONDS)
        if meanwhile and not deletions[-1].done():
            await meanwhile()

    overtake(far, "_send_multi", delete)
    try:
        own = create_revision(b"lock/far") == token
        return (await far.commit(when=[own], then=[Delete(b"lock/far")])).succeeded
    finally:
        assert all(result.deleted for result in await asyncio.gather(*deletions))


def test_on_zookeeper_deletions_make_way_for_a_commit(shared_servers: SharedServers) -> None:
    async def body(url: str) -> None:
        async with zookeeper_stores(url) as (near, far):
            assert await delete_beside(near, far)
            assert not (await near.range(Range())).items

    asyncio.run(body(shared_servers.zookeeper()))


def test_on_zookeeper_a_commit_that_hangs_stops_nobody_and_keeps_its_condition(
    shared_servers: SharedServers,
) -> None:
    async def body(url: str) -> None:
        async with zookeeper_stores(url) as (near, far):

            async def replace() -> None:
                await near.delete(b"lock/far")
                await near.put(b"lock/far", b"another's")

            assert not await delete_beside(near, far, replace)
            assert (await near.get(b"lock/far")).value == b"another's"

    asyncio.run(body(shared_servers.zookeeper()))


def test_on_zookeeper_a_read_that_keeps_starting_again_ends_at_its_timeout(
    shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tree, "ROUNDS_MAX", 10**9)

    async def body(url: str) -> None:
        async with zookeeper_stores(url, 2) as (near, far), asyncio.timeout(PATIENCE_SECONDS):
            overtake(far._session, "ask", lambda: near.put(b"jobs/a", b""))
            with pytest.raises(Unavailable, match="faster than they can be read"):
                await far.range(prefix_range(b"jobs/"))

    asyncio.run(body(shared_servers.zookeeper()))
