"""A long transaction of the application does not make each call dearer than the one before."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median

import psycopg
import pytest
from tests.waiting import until

import quorate
from quorate.engines.postgresql import schema
from quorate.engines.postgresql.requests import ReadPage, RenewLease, encode
from quorate.store import Content, Delete, Put, Range

from .postgresql_servers import schema_of, sql, url_of

pytestmark = [pytest.mark.peer, pytest.mark.system]

BUFFERS = (
    "SELECT sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class "
    "WHERE relnamespace = current_schema()::regnamespace"
)
MARKED_PAGES = "SELECT relallvisible, relpages FROM pg_class WHERE oid = 'keys'::regclass"
AS_AN_EARLIER_RELEASE_LEFT_IT = """
    DROP TABLE empty_ranges CASCADE;
    CREATE OR REPLACE VIEW state AS
    SELECT one, revision, era, began, ahead, origin, failed_over, writer, compacted, pruned,
        written, expiry, tidy_at, round, channel, xmin = writer AS is_same_era FROM head;
    ALTER TABLE head DROP generation, ADD PRIMARY KEY (one);
    ALTER TABLE sessions DROP generation, ADD PRIMARY KEY (id);
    ALTER TABLE leases DROP CONSTRAINT leases_pkey, ADD PRIMARY KEY (id);
    UPDATE quorate_format SET version = -1 WHERE version < 0"""


@contextmanager
def open_snapshot(url: str, query: str = "SELECT 1") -> Iterator[None]:
    with psycopg.connect(url.partition("?")[0]) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute(query)
        yield


def buffers_of(url: str, call: str) -> int:
    """Return how many buffers of the store's tables a call needs. It is rolled back."""
    with psycopg.connect(url.partition("?")[0]) as connection:
        connection.execute(f"SET search_path = {schema_of(url)}")
        era, session = connection.execute("SELECT era, id FROM head, sessions").fetchone()
        counts = []
        for number in (10**9, 10**9 + 1):  # the first one also plans
            connection.execute(f"SELECT {call.format(era=era, session=session, number=number)}")
            counts.append(connection.execute(BUFFERS).fetchone()[0])
        connection.rollback()
        return counts[1] - counts[0]


def read_of(*queries: object) -> str:
    return f"read_batch({{era}}, 0, '{encode(queries).decode()}')"


@pytest.mark.slow
def test_after_many_jobs_a_call_needs_no_more_buffers(postgresql_url: str) -> None:
    with quorate.Client(postgresql_url) as client:
        lease, queue = client.kv.grant(600).id, client.queue("jobs")
        pages = (ReadPage(Range(b"jobs/elements/", b"jobs/elements0", 8)), Range(b"jobs/", b"k"))
        commands = encode([RenewLease(lease), Put(b"k", b"", lease)]).decode()
        write = f"write_batch({{era}}, 0, 0, '{{{{}}}}', 0, {{session}}, {{number}}, '{commands}')"
        calls, costs = (read_of(*pages), write), []
        # Under the snapshot a vacuum removes nothing, but all reads after it need 10 more buffers.
        for table in ("keys", "empty_ranges"):
            sql(postgresql_url, f"ALTER TABLE {table} SET (autovacuum_enabled = false)")
        with open_snapshot(postgresql_url):
            for number in range(1, 1001):
                queue.put("job", priority=number % 2)
                client.kv.keep_alive(lease)
                with queue.take():
                    pass
                if number % 25 == 0:
                    costs.append([buffers_of(postgresql_url, each) for each in calls])
    # The server picks at random which writes let later calls skip the old rows, so the cost of a
    # single call varies. These medians are 725 jobs apart.
    read_before, write_before = map(median, zip(*costs[:11], strict=True))
    read, written = map(median, zip(*costs[-11:], strict=True))
    assert read < read_before + 30, costs
    assert written < write_before + 30, costs


@pytest.mark.slow
def test_reads_that_skip_deleted_keys_miss_none(postgresql_url: str) -> None:
    draw = random.Random(1)
    folders = (b"", b"a/", b"a/3/", b"a/3/1/", b"a/7/", b"b/", b"\xff\\/", b"c" * 1998 + b"/")
    keys = sorted(each + b"%d" % number for each in folders for number in range(12))

    async def body() -> None:
        async with quorate.AsyncClient(postgresql_url) as client:
            present: set[bytes] = set()
            for _ in range(300):
                added = draw.sample(keys, 10)
                await client.store.commit(then=[Put(key, b"") for key in added])
                present.update(added)
                ranges = [sorted(draw.sample([*keys, *folders[1:]], 2)) for _ in range(5)]
                pages = await asyncio.gather(*(client.store.range(Range(*e)) for e in ranges))
                for (start, end), page in zip(ranges, pages, strict=True):
                    expected = sorted(key for key in present if start <= key < end)
                    assert [each.key for each in page.items] == expected
                    counted = await client.store.range(Range(start, end, content=Content.COUNT))
                    assert counted.count == len(expected)
                gone = draw.sample(sorted(present), len(present) - 3)
                await client.store.commit(then=[Delete(key) for key in gone])
                present.difference_update(gone)

    asyncio.run(body())
    assert len(sql(postgresql_url, "SELECT FROM empty_ranges")) > 2


def test_a_count_needs_only_the_index(started) -> None:
    # On the shared server, another test's open transaction keeps VACUUM from marking the pages.
    url = url_of(started())

    def vacuum_marks_all_pages() -> bool:
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute(f"VACUUM {schema_of(url)}.keys")
        [(marked, pages)] = sql(url, MARKED_PAGES)
        return marked == pages > 100

    with quorate.Client(url) as client:
        for first in range(0, 5000, 1000):
            numbers = range(first, first + 1000)
            client.kv.commit(then=[Put(b"k/%06d" % each, b"v" * 500) for each in numbers])
        until(vacuum_marks_all_pages)
        assert buffers_of(url, read_of(Range(b"k/", b"k0", content=Content.COUNT))) < 100


def test_the_upgrade_keeps_the_era_and_the_locks_of_a_running_client(postgresql_url: str) -> None:
    with quorate.Client(postgresql_url) as running, running.lock("lock", ttl=600) as held:
        before = running.kv.put("k", "1")
        sql(postgresql_url, AS_AN_EARLIER_RELEASE_LEFT_IT)
        with open_snapshot(postgresql_url), quorate.Client(postgresql_url) as new:
            assert new.kv.put("k", "2") == before + 1
            assert running.kv.put("k", "3") == before + 2
            assert new.lock("lock").try_acquire() is None
        held.check()
    assert sql(postgresql_url, "SELECT -min(version) FROM quorate_format") == [(schema.UPGRADES,)]


def test_the_upgrade_does_not_wait_for_a_dump(
    postgresql_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    with quorate.Client(postgresql_url) as client:
        client.kv.put("k", "v")
    sql(postgresql_url, AS_AN_EARLIER_RELEASE_LEFT_IT)
    dump = open_snapshot(postgresql_url, f"SELECT FROM {schema_of(postgresql_url)}.leases")
    with dump, quorate.Client(postgresql_url) as client:
        assert client.kv.get("k").value == b"v"
    assert "can't upgrade" in caplog.text
    with quorate.Client(postgresql_url) as client:
        client.kv.put("k", "w")
    assert sql(postgresql_url, "SELECT -min(version) FROM quorate_format") == [(schema.UPGRADES,)]
