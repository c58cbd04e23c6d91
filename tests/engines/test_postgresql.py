"""The engine for PostgreSQL is a good guest: few connections, few queries, and small tables."""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
import sys

import psycopg
import pytest
from tests.transactions.databases.servers import PgBouncer
from tests.waiting import PATIENCE_SECONDS

import quorate
from quorate.engines.postgresql import watches
from quorate.engines.postgresql.requests import ReadPage, encode
from quorate.errors import Compacted, InvalidRequest, Unavailable
from quorate.store import Get, Put, Range, WatchDetail, WatchRequest, prefix_end
from quorate.testing.contract.base import following

from .postgresql_servers import eventually, relayed, schema_of, sql

pytestmark = [pytest.mark.peer, pytest.mark.system]


async def fill(client: quorate.AsyncClient, count: int, value: bytes = b"") -> None:
    for first in range(0, count, 1000):
        numbers = range(first, min(first + 1000, count))
        await client.store.commit(then=[Put(b"k/%06d" % each, value) for each in numbers])


def test_keys_of_4096_random_bytes_keep_their_order(postgresql_url: str) -> None:
    draw = random.Random(1)
    stem = draw.randbytes(4000)
    keys = [stem + draw.randbytes(96) for _ in range(20)] + [draw.randbytes(4096), stem]
    with quorate.Client(postgresql_url) as client:
        for key in keys:
            client.kv.put(key, key)
        assert [item.value for item in client.kv.items()] == sorted(keys)
        assert client.kv.range(keys[0], limit=1).items[0].key == keys[0]


def test_calls_at_once_share_transactions_and_two_connections(postgresql_url: str) -> None:
    async def body() -> None:
        async with relayed(postgresql_url) as relay, quorate.AsyncClient(relay.url) as client:
            async with client.kv.watch(prefix="k"):
                await asyncio.gather(*(client.kv.put(f"k{each}", "") for each in range(500)))
                await asyncio.gather(*(client.kv.get(f"k{each}") for each in range(500)))
            assert relay.connections == 2

    asyncio.run(body())
    assert sql(postgresql_url, "SELECT count(*), count(DISTINCT xmin::text) FROM keys") == [
        (500, 2)
    ]


def test_the_workers_of_one_client_do_not_try_the_same_jobs(postgresql_url: str) -> None:
    async def work(queue) -> None:
        for _ in range(5):
            async with queue.take():
                pass

    async def body() -> None:
        async with relayed(postgresql_url) as relay, quorate.AsyncClient(relay.url) as client:
            queue = client.queue("jobs")
            await asyncio.gather(*(queue.put("") for _ in range(150)))
            relay.sent.clear()
            await asyncio.gather(*(work(queue) for _ in range(30)))
            # Taking a job is up to four nested commits, and finishing it is one.
            assert relay.sent.count(b"[15,") < 150 * 8

    asyncio.run(body())


def test_a_request_that_the_server_refuses_harms_no_other_in_its_batch(postgresql_url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url) as client:
            await client.kv.put("first", "")
            sql(postgresql_url, "ALTER TABLE keys ADD CHECK (key <> 'b')")
            puts = (client.kv.put(key, "") for key in "abc")
            a, b, c = await asyncio.gather(*puts, return_exceptions=True)
            assert isinstance(b, Unavailable)
            assert "23514" in str(b)
            assert c == a + 1

    asyncio.run(body())


def test_answers_too_large_for_one_reply_all_arrive(postgresql_url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url, timeout=PATIENCE_SECONDS) as client:
            values = {b"%d" % each: bytes([each]) * 1_000_000 for each in range(8)}
            await asyncio.gather(*(client.kv.put(*each) for each in values.items()))
            found = await asyncio.gather(*map(client.kv.get, values))
            assert [each.value for each in found] == list(values.values())
            commits = (client.store.commit(then=[Put(b"n", b""), Get(key)]) for key in values)
            results = await asyncio.gather(*commits)
            assert [each.results[1].value for each in results] == list(values.values())
            assert (await client.kv.get("n")).version == len(values)
            page = await client.kv.range()
            assert (len(page.items), page.count, page.more) == (4, 9, True)

    asyncio.run(body())


def test_a_page_of_a_long_range_reads_only_its_own_rows(postgresql_url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url) as client:
            await fill(client, 3000)

    asyncio.run(body())
    queries = encode([ReadPage(Range(b"k/", limit=10))]).decode()
    ((rows,),) = sql(
        postgresql_url,
        f"SELECT read_batch(era, 0, '{queries}') FROM head;"
        "SELECT pg_stat_get_xact_tuples_returned('keys_pkey'::regclass)",
    )
    assert 10 < rows < 50


def test_a_thousand_watches_share_their_queries(postgresql_url: str) -> None:
    async def body() -> None:
        async with relayed(postgresql_url) as relay, quorate.AsyncClient(relay.url) as client:
            opened = [client.store.watch(WatchRequest(b"k/%06d" % each)) for each in range(1000)]
            await fill(client, 1000, b"new")
            for number, watch in enumerate(opened):
                ((event,),) = [batch.events for batch in await following(watch, 1)]
                assert event.kv.key == b"k/%06d" % number
            assert relay.sent.count(b"read_batch(") < 100

    asyncio.run(body())


def test_a_notification_wakes_only_clients_that_watch_its_keys(
    postgresql_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "CHECK_SECONDS", 10 * PATIENCE_SECONDS)

    async def body() -> None:
        async with (
            relayed(postgresql_url) as relay,
            quorate.AsyncClient(relay.url) as watcher,
            quorate.AsyncClient(postgresql_url) as writer,
        ):
            watch = watcher.store.watch(WatchRequest(b"wanted"))
            await watch.started()
            before = relay.sent.count(b"read_batch(")
            for _ in range(50):
                await writer.kv.put("other", "")
            revision = await writer.kv.put("wanted", "")
            assert [batch.revision for batch in await following(watch, 1)] == [revision]
            assert relay.sent.count(b"read_batch(") - before < 10

    asyncio.run(body())


@pytest.mark.slow
def test_no_waiter_for_a_lock_misses_its_notification(
    postgresql_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "CHECK_SECONDS", 10 * PATIENCE_SECONDS)

    async def count() -> None:
        async with quorate.AsyncClient(postgresql_url) as client:
            for _ in range(20):
                async with client.lock("a", ttl=10 * PATIENCE_SECONDS):
                    await client.kv.put("n", "")

    async def body() -> None:
        async with asyncio.timeout(PATIENCE_SECONDS):
            await asyncio.gather(*(count() for _ in range(6)))

    asyncio.run(body())
    assert sql(postgresql_url, "SELECT version FROM keys") == [(120,)]


def test_behind_a_pooler_watches_poll_and_leave_nothing_in_its_sessions(
    postgresql_url: str, started, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "CHECK_SECONDS", 10 * PATIENCE_SECONDS)
    port = int(postgresql_url.partition("/postgres?")[0].rpartition(":")[2])
    pooler = started(PgBouncer(port, pool_size=1))
    url = f"postgresql://{pooler.address}?schema={schema_of(postgresql_url)}"

    async def body() -> None:
        async with quorate.AsyncClient(url) as watcher, quorate.AsyncClient(url) as writer:
            watch = watcher.store.watch(WatchRequest(b"wanted"))
            await watch.started()
            async with writer.lock("one server connection is enough"):
                revision = await writer.kv.put("wanted", "")
            assert [batch.revision for batch in await following(watch, 1)] == [revision]

    asyncio.run(body())
    with psycopg.connect(f"postgresql://{pooler.address}", autocommit=True) as next_user:
        left = next_user.execute(
            "SELECT * FROM pg_listening_channels() "
            "UNION ALL SELECT name FROM pg_prepared_statements "
            "UNION ALL SELECT locktype FROM pg_locks WHERE locktype = 'advisory' "
            "AND pid = pg_backend_pid() UNION ALL SELECT name FROM pg_settings "
            "WHERE source = 'session' AND name NOT IN ('application_name', 'client_encoding')"
        )
        assert left.fetchall() == []


@pytest.mark.slow
def test_a_revision_larger_than_a_reply_comes_as_one_batch(postgresql_url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url, timeout=PATIENCE_SECONDS) as client:
            first = await client.kv.put("first", "")
            await fill(client, 11_000, b"v" * 500)
            await client.store.delete_range(b"k/", prefix_end(b"k/"))
            request = WatchRequest(b"k/", prefix_end(b"k/"), first, WatchDetail.PREVIOUS)
            batches = await following(client.store.watch(request), 12)
            assert [len(batch.events) for batch in batches] == [1000] * 11 + [11_000]
            assert {event.previous.value for event in batches[-1].events} == {b"v" * 500}

    asyncio.run(body())


def test_a_watch_whose_reader_falls_behind_misses_nothing(
    postgresql_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.engines.resumable_watch.BUFFER_BATCHES_MAX", 10)

    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url) as client:
            slow, quick = (client.store.watch(WatchRequest(b"k")) for _ in range(2))
            revisions = await asyncio.gather(*(client.kv.put("k", "") for _ in range(100)))
            for watch in (quick, slow):
                assert [batch.revision for batch in await following(watch, 100)] == revisions

    asyncio.run(body())


def test_the_lease_of_a_dead_client_ends_though_the_others_only_watch(postgresql_url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url) as dead:
            put = await dead.kv.put("k", "", lease=(await dead.kv.grant(2)).id)
        async with quorate.AsyncClient(postgresql_url) as other:
            (batch,) = await following(other.store.watch(WatchRequest(b"k", None, put + 1)), 1)
            assert batch.events[0].kv.version == 0

    asyncio.run(body())


def test_all_tables_shrink_by_themselves(postgresql_url: str) -> None:
    async def pass_rounds(client: quorate.AsyncClient, count: int) -> None:
        """Make the store think that time has passed, and let a client that only reads notice."""
        for _ in range(count):
            sql(postgresql_url, AGE)
            await client.kv.get("any")
            await eventually(lambda: sql(postgresql_url, "SELECT FROM head WHERE tidy_at > now()"))

    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url) as client:
            first = await client.kv.put("kept", "1")
            await fill(client, 3000)
            await client.store.delete_range(b"k/", prefix_end(b"k/"))
            await pass_rounds(client, 1)
            assert (await client.kv.get("kept", revision=first)).value == b"1"
            await pass_rounds(client, 2)
            # The history is deleted in slices, which go on after the round has begun.
            await eventually(lambda: sql(postgresql_url, SIZES) == [(1, 0, 0, 1)])
            with pytest.raises(Compacted):
                await client.kv.get("kept", revision=first)
            sql(postgresql_url, "UPDATE sessions SET round = round - 60")
            await pass_rounds(client, 1)
            assert sql(postgresql_url, SIZES) == [(1, 0, 0, 0)]
            await client.kv.put("kept", "2")
            assert (await client.kv.get("kept")).version == 2

    asyncio.run(body())


AGE = (
    "UPDATE rounds SET at = at - interval '5 min';"
    "UPDATE head SET tidy_at = now(), writer = pg_current_xact_id()::xid"
)
SIZES = "SELECT " + ", ".join(
    f"(SELECT count(*) FROM {table})" for table in ("keys", "history", "rounds", "sessions")
)
FORKING = """
import os, sys, quorate
with quorate.Client(sys.argv[1]) as parent, parent.lock("parent") as held:
    parent.kv.get("opens the second connection")
    for _ in range(3):
        if (child := os.fork()) == 0:
            with quorate.Client(sys.argv[1]) as own:
                own.counter("visits").add()
            parent.close()
            del parent, held
            import gc; gc.collect()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
    held.check()
    print(parent.counter("visits").add())
"""


@pytest.mark.slow
def test_forked_workers_leave_the_connections_of_their_parent_alone(postgresql_url: str) -> None:
    async def body() -> None:
        async with relayed(postgresql_url) as relay:
            command = [sys.executable, "-W", "ignore", "-c", FORKING, f"{relay.url}"]
            done = await asyncio.to_thread(subprocess.run, command, capture_output=True, check=True)
            assert (done.stdout, done.stderr) == (b"4\n", b"")
            assert relay.connections <= 2 + 3 * 2

    asyncio.run(body())


def test_a_closed_client_leaves_no_descriptor_and_takes_no_call(postgresql_url: str) -> None:
    async def body() -> None:
        await asyncio.to_thread(int)
        before = len(os.listdir("/proc/self/fd"))  # noqa: PTH208  only counted
        async with quorate.AsyncClient(postgresql_url) as client, client.lock("a"):
            await client.kv.get("a")
        assert len(os.listdir("/proc/self/fd")) <= before  # noqa: PTH208  only counted
        with pytest.raises(InvalidRequest):
            await client.kv.get("a")

    asyncio.run(body())
