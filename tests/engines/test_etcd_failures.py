"""The etcd engine while servers fail: watches miss nothing, and errors are accurate."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.engines.etcd import EtcdStore, endpoints, watches
from quorate.errors import Compacted, InvalidRequest, OutcomeUnknown, Unavailable
from quorate.store.types import Get, Put, Range, ReadConsistency, WatchRequest

from .etcd_servers import EtcdServers, etcdctl
from .servers import START_SECONDS
from .test_server_failures import put_for_certain

pytestmark = [pytest.mark.slow, pytest.mark.system, pytest.mark.timeout(180)]
STILL_SECONDS = 30.0
"""Far below the minute after which the pings of gRPC would find out."""


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[EtcdServers]:
    with EtcdServers(tmp_path) as started:
        yield started


@pytest.mark.soak
def test_a_watch_continues_at_another_server_without_gaps(servers: EtcdServers) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(servers.url) as client:
            revision = await client.kv.put("before", "")
            stream = client.kv.watch(prefix="k/", from_revision=revision + 1)
            seen: list[str] = []

            async def listen() -> None:
                async for event in stream:
                    seen.append(event.kv.key.decode())
                    if event.kv.key == b"k/end":
                        return

            listening = asyncio.ensure_future(listen())
            for server in range(servers.count):
                servers.kill(server)
                await put_for_certain(client, f"k/{server}", "")
                servers.start(server)
                await servers.ready()
            await put_for_certain(client, "k/end", "")
            async with asyncio.timeout(60):
                await listening
        # What had to be written twice is seen twice.
        assert list(dict.fromkeys(seen)) == ["k/0", "k/1", "k/2", "k/end"]

    asyncio.run(body())


@pytest.mark.slow
def test_a_watch_leaves_a_server_that_hangs(servers: EtcdServers) -> None:
    async def body() -> None:
        async with (
            quorate.AsyncClient(servers.url) as watcher,
            quorate.AsyncClient(f"etcd://{servers.addresses[1]}") as writer,
        ):
            revision = await watcher.kv.put("before", "")
            stream = aiter(watcher.kv.watch("k", from_revision=revision + 1))
            await put_for_certain(writer, "k", "seen")
            first = await anext(stream)
            assert first.kv.value == b"seen"
            # Its connections stay, and nothing on them ever ends.
            servers.pause(0)
            await put_for_certain(writer, "k", "seen too")
            async with asyncio.timeout(STILL_SECONDS):
                while (await anext(stream)).kv.value != b"seen too":
                    continue
            servers.resume(0)

    asyncio.run(body())


def test_a_compacted_read_tells_the_compacted_revision(servers: EtcdServers) -> None:
    async def body() -> None:
        store = EtcdStore(servers.addresses)
        first = await store.put(b"k", b"1")
        last = await store.put(b"k", b"2")
        await store.compact(last)
        with pytest.raises(Compacted) as caught:
            await store.get(b"k", revision=first)
        assert caught.value.compact_revision == last
        with pytest.raises(Compacted) as caught:
            async for _ in store.watch(WatchRequest(b"k", from_revision=first)):
                pass
        assert caught.value.compact_revision == last
        with pytest.raises(Compacted) as caught:
            await store.commit(then=[Get(b"k", first)])
        assert caught.value.compact_revision == last
        await store.close()

    asyncio.run(body())


def test_a_commit_that_writes_a_key_twice_is_refused(
    servers: EtcdServers,
) -> None:
    async def body() -> None:
        store = EtcdStore(servers.addresses)
        with pytest.raises(InvalidRequest, match="twice"):
            await store.commit(then=[Put(b"k", b"1"), Put(b"k", b"2")])
        await store.close()

    asyncio.run(body())


@pytest.mark.slow
def test_a_quiet_watch_survives_compaction(servers: EtcdServers) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(servers.url) as client:
            store = EtcdStore(servers.addresses)
            watch = store.watch(WatchRequest(b"quiet"))
            await watch.opened.wait()
            last = await store.put(b"other", b"")
            async for batch in watch:
                if batch.revision >= last:
                    break
            await store.compact(last)
            servers.kill(0)
            servers.start(0)
            await put_for_certain(client, "quiet", "heard")
            async for batch in watch:
                if batch.events:
                    assert batch.events[0].kv.value == b"heard"
                    break
            await store.close()

    asyncio.run(body())


def test_a_watch_of_the_future_keeps_its_connection(
    servers: EtcdServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    # After one silence the client asks, and after another it would connect again.
    monkeypatch.setattr(watches, "SILENCE_SECONDS", 1.0)

    async def body() -> None:
        store = EtcdStore(servers.addresses[:1])
        now = await store.put(b"k", b"")
        store.watch(WatchRequest(b"k", from_revision=now + 2))
        while watch_calls(servers, "msg_received") < 4:  # noqa: ASYNC110  the server counts
            await asyncio.sleep(0.01)
        assert watch_calls(servers, "started") == 1
        await store.close()

    asyncio.run(body())


def watch_calls(servers: EtcdServers, what: str) -> int:
    """Return how many streams of watches a server has `started`, or messages on them."""
    with urlopen(f"http://{servers.addresses[0]}/metrics") as page:
        text = page.read().decode()
    found = re.search(rf'grpc_server_{what}_total{{grpc_method="Watch".*}} (\d+)', text)
    return int(found[1]) if found else 0


def test_a_learner_among_the_servers_is_passed_over(tmp_path: Path) -> None:
    with EtcdServers(tmp_path / "voter", count=1) as voter:
        learner = EtcdServers(tmp_path / "learner", count=1)
        both = f"n0={voter.peers[0]},learner={learner.peers[0]}"
        etcdctl(voter, "member", "add", "learner", "--learner", f"--peer-urls={learner.peers[0]}")
        joining = ("--name", "learner", "--initial-cluster-state", "existing")
        learner.options = (*joining, "--initial-cluster", both)
        learner.start_all()

        async def body() -> None:
            alone = EtcdStore(learner.addresses, timeout=0.5)
            async with asyncio.timeout(START_SECONDS):
                while True:
                    # While the learner starts, or the machine is busy, its refusal comes after the
                    # deadline, and the client can't know that nothing was written.
                    with pytest.raises((Unavailable, OutcomeUnknown)) as caught:
                        await alone.put(b"k", b"")
                    if caught.type is Unavailable and "learner" in str(caught.value):
                        break
            await alone.close()
            store = EtcdStore([*learner.addresses, *voter.addresses], timeout=START_SECONDS)
            assert await store.put(b"k", b"") > 0
            await store.close()

        try:
            asyncio.run(body())
        finally:
            learner.kill_all()


def test_large_values_arrive_in_shorter_pages(
    shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [b"large/%02d" % number for number in range(12)]
    address = shared_servers.etcd().removeprefix("etcd://")

    async def body() -> None:
        store = EtcdStore([address], timeout=30)
        for name in names:
            await store.put(name, bytes(1_000_000))
        monkeypatch.setattr(endpoints, "ATTEMPT_SECONDS", 0.005)
        found: list[bytes] = []
        more = True
        start = b"large/"
        while more:
            page = await store.range(Range(start, b"large0"))
            found += [item.key for item in page.items]
            start, more = found[-1] + b"\0", page.more
        assert found == names
        await store.close()

    asyncio.run(body())


@pytest.mark.parametrize("harm", [EtcdServers.kill, EtcdServers.pause])
def test_calls_that_fail_together_move_on_by_one_server(servers: EtcdServers, harm) -> None:
    async def body() -> None:
        store = EtcdStore(servers.addresses, timeout=STILL_SECONDS)
        await store.put(b"k", b"v")
        harm(servers, 0)
        # With a step for each call, they would go all the way round.
        reads = (store.get(b"k", consistency=ReadConsistency.STALE) for _ in servers.addresses)
        assert [found.value for found in await asyncio.gather(*reads)] == [b"v"] * servers.count
        await store.close()

    async def replicate() -> None:
        for address in servers.addresses:
            store = EtcdStore([address], timeout=START_SECONDS)
            await store.put(b"k", b"v")
            await store.close()

    asyncio.run(replicate())
    asyncio.run(body())
