"""The ZooKeeper engine on a real server: tests beyond the common contract."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import random
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest
import trustme

import quorate
from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import ANY_VERSION, Acl, CreateMode, Operation
from quorate.engines.zookeeper import ZooKeeperStore
from quorate.engines.zookeeper.connection import Connection, Request
from quorate.engines.zookeeper.tree import DIRECTORY
from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    Unauthenticated,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.store.compare import create_revision, version
from quorate.store.types import Content, Delete, Put, Range, WatchRequest, prefix_end, prefix_range

from .certificates import certificate
from .zookeeper_servers import HOW_TO_GET, ZooKeeperServers, installed

pytestmark = [pytest.mark.system, pytest.mark.skipif(not installed(), reason=HOW_TO_GET)]
PATIENCE = 60


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeperServers]:
    with ZooKeeperServers(tmp_path_factory.mktemp("zookeeper"), 1) as started:
        yield started


async def foreign(store: ZooKeeperStore, operation: Operation, body: bytes) -> int:
    """Send a request as another program would, and return the error code."""
    (reply,) = await store._session.ask([Request(operation, body)], PATIENCE)
    return reply.code


@pytest.mark.slow
def test_a_condition_notices_a_key_that_was_deleted_and_created_again(
    server: ZooKeeperServers,
) -> None:
    """The new node has the same version: that of its directory is what differs."""

    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/anew")
        key = b"a/b"
        created = await store.put(key, b"")
        seen, _ = await store._read_nodes([key], store._turns.signs_of(["/anew/a"]))
        # What another client does between the look and the multi.
        await store.delete(key)
        await store.put(key, b"another's")
        looks = [seen]
        read_nodes = store._read_nodes

        async def stale_once(keys: list[bytes], signs: list[str]) -> object:
            return (looks.pop(), created) if looks else await read_nodes(keys, signs)

        store._read_nodes = stale_once  # type: ignore[method-assign,assignment]  # the race under test
        result = await store.commit(when=[create_revision(key) == created], then=[Delete(key)])
        assert not result.succeeded
        assert not looks
        found = await store.get(key)
        assert found is not None
        assert found.value == b"another's"
        await store.close()

    asyncio.run(body())


def test_a_read_that_close_overtakes_raises_unavailable(server: ZooKeeperServers) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/overtaken")
        await store.put(b"a/b/c", b"")
        # The read needs a round trip for each level, and the session ends after the first.
        reading = asyncio.create_task(store.range(prefix_range(b"a/")))
        await asyncio.sleep(0)
        await store.close()
        with pytest.raises(Unavailable, match="closed"):
            await reading

    asyncio.run(body())


@pytest.mark.slow
def test_a_page_is_the_beginning_of_its_range(server: ZooKeeperServers) -> None:
    async def body() -> None:
        store, chance = ZooKeeperStore(server.addresses, "/pages"), random.Random(1)
        names = [b"a", b"a!", b"a0", b"b", b"", b"%", b".", b"\xff", "é".encode()]

        def key() -> bytes:
            return b"/".join(chance.choices(names, k=chance.randint(1, 3))) + b"/k"

        # Some values are as long as the mark of a directory, and some directories are empty.
        kept = {key(): b"v" * chance.choice([1, len(DIRECTORY)]) for _ in range(80)}
        for each, value in kept.items():
            await store.put(each, value)
        for each in chance.sample(list(kept), 30):
            await store.delete(each)
            del kept[each]
        for _ in range(150):
            start, end = sorted([key(), key()])
            start, end = chance.choice([(start, end), (start[:1], b""), (start[:-1], end)])
            limit, content = chance.randint(1, 12), chance.choice([Content.FULL, Content.KEYS])
            page = await store.page(Range(start, end, limit, content=content))
            expected = sorted(each for each in kept if start <= each and (not end or each < end))
            assert [item.key for item in page.items] == expected[:limit]
            assert page.more == (len(expected) > limit)
        await store.close()

    asyncio.run(body())


@pytest.mark.slow
def test_a_worker_does_not_read_each_job_of_a_backlog(
    server: ZooKeeperServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(server.url) as client:
            jobs = client.queue("backlog")
            await asyncio.gather(*(jobs.put("job") for _ in range(1000)))
            sent, send = [], Connection.send
            monkeypatch.setattr(Connection, "send", lambda *call: sent.append(0) or send(*call))
            async with jobs.take():
                assert len(sent) < 200

    asyncio.run(body())


def test_a_client_says_once_that_the_server_has_cut_a_ttl(
    server: ZooKeeperServers, caplog: pytest.LogCaptureFixture
) -> None:
    with quorate.Client(server.url) as client:
        assert client.kv.grant(7.3).ttl >= 7.3
        assert "maxSessionTimeout" not in caplog.text
        assert client.kv.grant(300).ttl == client.kv.grant(400).ttl < 300
        assert caplog.text.count("maxSessionTimeout") == 1


def test_a_commit_can_depend_on_absent_keys(server: ZooKeeperServers) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/absent")
        await store.put(b"seen", b"")
        watch = store.watch(WatchRequest(b"lock/", prefix_end(b"lock/")))
        free = version(b"lock/holder") == 0
        assert (await store.commit(when=[free], then=[Put(b"work", b"1")])).succeeded
        await store.put(b"lock/holder", b"me")
        assert not (await store.commit(when=[free], then=[Put(b"work", b"2")])).succeeded
        async with asyncio.timeout(PATIENCE):
            async for batch in watch:
                # Nobody sees how it is found out that a key is not there.
                assert [event.kv.value for event in batch.events] == [b"me"]
                break
        await watch.close()
        await store.close()

    asyncio.run(body())


def test_no_key_is_put_under_another_key(server: ZooKeeperServers) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/nested")
        await store.put(b"a", b"value")
        with pytest.raises(UnsupportedByEngine, match="under another key"):
            await store.put(b"a/b", b"value")
        await store.close()

    asyncio.run(body())


def test_nodes_of_other_programs_are_visible_as_keys(server: ZooKeeperServers) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "")
        for path in ("/theirs", "/theirs/a", "/theirs/100%"):
            made = records.create(path, b"data", CreateMode.PERSISTENT, records.ANYONE)
            assert await foreign(store, Operation.CREATE, made) == 0
        found = await store.range(prefix_range(b"theirs"))
        # A name that no key has is not seen.
        assert [item.key for item in found.items] == [b"theirs", b"theirs/a"]
        await store.put(b"theirs", b"changed")
        with pytest.raises(UnsupportedByEngine, match="other keys under"):
            await store.delete(b"theirs")
        written = records.set_data("/theirs/a", b"theirs again", ANY_VERSION)
        assert await foreign(store, Operation.SET_DATA, written) == 0
        assert (await store.range(Range(b"theirs/a", b"theirs/b"))).items[
            0
        ].value == b"theirs again"
        whole = await store.range(Range())
        assert not [item for item in whole.items if item.key.startswith(b"zookeeper")]
        await store.close()

    asyncio.run(body())


def test_directories_are_not_keys_and_their_mark_is_refused_as_a_value(
    server: ZooKeeperServers,
) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/directories")
        await store.put(b"a/b/c", b"")
        found = await store.range(Range())
        assert [item.key for item in found.items] == [b"a/b/c"]
        assert await store.get(b"a/b") is None
        mark = await store._tree.read_nodes([store._paths.of(b"a/b")])
        assert mark[0][0] is not None
        with pytest.raises(InvalidRequest):
            await store.put(b"d", mark[0][0].data)
        await store.close()

    asyncio.run(body())


def test_a_user_owns_the_nodes_that_it_creates(server: ZooKeeperServers) -> None:
    address = server.addresses[0]

    async def body() -> None:
        async with quorate.AsyncClient(f"zookeeper://ann:secret@{address}/ann") as client:
            await client.kv.put("private/a", "1")
            async with client.lock("private/lock", ttl=2):
                pass
            async with quorate.AsyncClient(f"zookeeper://{address}/ann") as stranger:
                with pytest.raises(Unauthenticated):
                    await stranger.kv.put("private/a", "2")
                with pytest.raises(Unauthenticated):
                    await stranger.kv.get("private/a")
            found = await client.kv.get("private/a")
            assert found is not None
            assert found.value == b"1"

    asyncio.run(body())


def test_a_tenant_needs_no_rights_above_its_own_directory(server: ZooKeeperServers) -> None:
    async def body() -> None:
        operator = ZooKeeperStore(server.addresses, "", user=("operator", "secret"))
        digest = base64.b64encode(hashlib.sha1(b"ann:secret").digest()).decode()
        ann = Acl(records.ALL_PERMISSIONS, "digest", f"ann:{digest}")
        for path, acl in (("/closed", records.CREATOR), ("/closed/ann", ann)):
            made = records.create(path, b"", CreateMode.PERSISTENT, acl)
            assert await foreign(operator, Operation.CREATE, made) == 0
        await operator.close()
        url = f"zookeeper://ann:secret@{server.addresses[0]}/closed/ann"
        async with quorate.AsyncClient(url) as client:
            assert await client.kv.get("a") is None
            await client.kv.put("a", "1")
            store = cast("ZooKeeperStore", client.store)
            watch = store.watch(WatchRequest(b"deep/", prefix_end(b"deep/")))
            await watch.opened.wait()
            await client.kv.put("deep/er/b", "2")
            async for batch in watch:
                if batch.events:
                    assert batch.events[0].kv.value == b"2"
                    break
            assert [item.key for item in (await client.kv.range()).items] == [b"a", b"deep/er/b"]
            async with client.lock("orders", ttl=5) as held:
                assert held.token > 0

    asyncio.run(body())


def test_a_commit_that_is_too_large_in_all_is_refused_before_it_is_sent(
    server: ZooKeeperServers,
) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/large")
        half = bytes(600_000)
        with pytest.raises(LimitExceeded, match="split it into smaller writes"):
            await store.commit(then=[Put(b"a", half), Put(b"b", half)])
        assert await store.put(b"a", half) > 0
        await store.close()

    asyncio.run(body())


def test_keys_may_have_emoji_and_rare_characters(server: ZooKeeperServers) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/letters")
        keys = sorted(each.encode() for each in ("👋/🌍", "𠮷野家", "野", "\U0010ffff"))
        for key in keys:
            await store.put(key, key)
        found = (await store.range(Range())).items
        assert [(item.key, item.value) for item in found] == [(key, key) for key in keys]
        await store.close()

    asyncio.run(body())


def test_a_commit_can_use_one_lease_only(server: ZooKeeperServers) -> None:
    async def body() -> None:
        store = ZooKeeperStore(server.addresses, "/leases")
        one, two = await store.grant(5), await store.grant(5)
        with pytest.raises(UnsupportedByEngine, match="two leases"):
            await store.commit(then=[Put(b"a", b"", one.id), Put(b"b", b"", two.id)])
        assert (await store.range(Range())).count == 0
        for grant in (one, two):
            await store.revoke(grant.id)
        await store.close()

    asyncio.run(body())


def test_a_server_of_another_kind_is_reported_as_unavailable(server: ZooKeeperServers) -> None:
    """Garbage on the port: the client says that nobody answered, and goes elsewhere."""

    async def body() -> None:
        async def answer(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n" * 10)
            await writer.drain()
            writer.close()

        listening = await asyncio.start_server(answer, "127.0.0.1", 0)
        port = listening.sockets[0].getsockname()[1]
        alone = ZooKeeperStore([f"127.0.0.1:{port}"], timeout=0.5)
        with pytest.raises(quorate.Unavailable, match=str(port)):
            await alone.get(b"a")
        await alone.close()
        both = ZooKeeperStore([f"127.0.0.1:{port}", *server.addresses])
        assert await both.get(b"nothing") is None
        await both.close()
        listening.close()
        await listening.wait_closed()

    asyncio.run(body())


@pytest.mark.slow
def test_certificates_are_shown_and_checked_on_both_sides(tmp_path: Path) -> None:
    authority = trustme.CA()
    tls = certificate(authority, tmp_path, "quorate")

    async def body(started: ZooKeeperServers) -> None:
        async with (
            quorate.AsyncClient(started.url, tls=tls) as client,
            client.lock("orders", ttl=5) as held,
        ):
            assert held.token > 0
        stranger = certificate(trustme.CA(), tmp_path, "stranger")
        for wrong in (None, stranger):
            store = ZooKeeperStore(started.addresses, tls=wrong, timeout=1.0)
            with pytest.raises(quorate.Unavailable):
                await store.get(b"a")
            await store.close()

    with ZooKeeperServers(tmp_path, 1, tls) as started:
        asyncio.run(body(started))
