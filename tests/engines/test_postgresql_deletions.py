"""In PostgreSQL, keys that wait to be moved to the history are gone for every reader and writer."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import psycopg
import pytest
from tests.node.conversation import serving
from tests.seeds import rest_in_soak, seeds_of_run
from tests.waiting import until

import quorate
from quorate.engines.postgresql.requests import encode
from quorate.engines.postgresql.schema import LOCK_CLASS
from quorate.kv.commands import GrantLease, RevokeLease
from quorate.store import (
    Commit,
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    DeleteRange,
    Get,
    Put,
    Range,
    Store,
    WatchRequest,
)
from quorate.store.types import Direction, WatchDetail

from .postgresql_servers import schema_of, sql

pytestmark = [pytest.mark.peer, pytest.mark.system, pytest.mark.slow]
KEYS = [b"k/%03d" % number for number in range(150)]
LEASES = (1, 2)
SHORT_SLICES = (
    "CREATE OR REPLACE FUNCTION slice_rows() RETURNS bigint LANGUAGE sql IMMUTABLE AS 'SELECT 2'"
)


def drawn(random: Random, revision: int) -> Commit:
    low, high = sorted(random.sample(KEYS[::10], 2))
    key, past = random.choice(KEYS), max(revision - random.randrange(4), 0)
    is_empty = Compare(low, CompareTarget.VERSION, CompareOperator.EQUAL, 0, high)
    is_absent = Compare(key, CompareTarget.VERSION, CompareOperator.EQUAL, 0)
    writes = random.choice([
        [Put(each, b"%d" % random.randrange(99), random.choice((0, 1, 1, 2))) for each in KEYS],
        [Put(key, b"one")],
        [Delete(key)],
        [DeleteRange(low, high)],
        [Put(b"k/", b""), DeleteRange(low, high), Delete(key), DeleteRange(KEYS[60], KEYS[99])],
    ])  # fmt: skip
    reads = [Get(key), Get(key, past), Range(low, high, revision=past)]
    reads.append(Range(low, high, limit=3, direction=Direction.DESCENDING))
    return Commit((), (Commit((is_empty,)), Commit((is_absent,)), *writes, *reads))


async def story(store: Store, seed: int, first: int) -> list[object]:
    """Return all that a client sees of random work, from the revision `first` on."""
    random, seen, revision = Random(seed), [], await store.raise_revision(first)
    ranges = (b"k", b"l"), (KEYS[70], None)
    watches = [store.watch(WatchRequest(*e, first + 1, WatchDetail.PREVIOUS)) for e in ranges]
    for lease in LEASES:
        await store.grant_lease(lease, 600)
    for _ in range(60):
        if random.random() < 0.15:
            await store.revoke(lease := random.choice(LEASES))
            await store.grant_lease(lease, 600)
        result = await store.commit(then=drawn(random, revision * (revision > first + 4)).then)
        revision = result.revision
        seen += result, (await store.time_to_live(1)).keys
    last = await store.put(KEYS[70], b"last")
    for watch in watches:
        async for batch in watch:
            seen += sorted(batch.events, key=lambda event: event.kv.key)
            if batch.events and batch.revision == last:
                break
    return seen


@pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(10), 1))
def test_deletions_in_slices_look_like_those_of_a_node(
    postgresql_url: str, seed: int, tmp_path: Path
) -> None:
    async def body() -> None:
        async with (
            quorate.AsyncClient(postgresql_url) as client,
            serving(tmp_path) as node,
            quorate.AsyncClient(f"quorate://{node.config.address}") as reference,
        ):
            await client.kv.get("k")
            sql(postgresql_url, SHORT_SLICES)
            expected = await story(reference.store, seed, 1 << 60)
            assert await story(client.store, seed, 1 << 60) == expected

    asyncio.run(body())


def test_a_large_deletion_moves_only_slices_in_its_own_transaction(postgresql_url: str) -> None:
    with quorate.Client(postgresql_url) as client:
        client.kv.commit(then=[Put(key, b"") for key in KEYS])
    script = """SELECT delete_range('k', 'l', (SELECT revision + 1 FROM head), 0);
        SELECT move_slice(); SELECT count(*), (SELECT count(*) FROM live_keys()) FROM keys"""
    assert sql(postgresql_url, f"{SHORT_SLICES}; {script}") == [(len(KEYS) - 2, 0)]


def batch_of(*commands: object) -> str:
    arguments = f"era, 0, 0, '{{}}', 0, begin_session(state), 1, '{encode(commands).decode()}'"
    return f"SELECT write_batch({arguments}) FROM state"


def deleted_after(url: str, meanwhile: str) -> int:
    """Delete KEYS, let statements run while that waits for the lock, and return its count."""
    waiters = "SELECT FROM pg_locks WHERE objid = 'head'::regclass AND NOT granted"
    with quorate.Client(url, timeout=60) as client, ThreadPoolExecutor() as pool:
        client.kv.get("k")
        puts = tuple(Put(key, b"", int(key < KEYS[40])) for key in KEYS)
        sql(url, f"{SHORT_SLICES}; {batch_of(GrantLease(1, 600_000), Commit((), puts))}")
        # Otherwise the waiter could be the client's first call for a session, or its upkeep.
        sql(url, "UPDATE head SET tidy_at = now() + '1 hour', writer = pg_current_xact_id()::xid")
        client.kv.put("outside", "")
        with psycopg.connect(url.partition("?")[0]) as other:
            other.execute(f"SET search_path = {schema_of(url)}")
            other.execute(f"SELECT pg_advisory_xact_lock({LOCK_CLASS}, 'head'::regclass::integer)")
            deletion = pool.submit(client.kv.commit, then=[DeleteRange(b"k", b"l")])
            until(lambda: sql(url, waiters))
            other.execute(meanwhile)
        [result] = deletion.result().results
        assert sql(url, "SELECT FROM keys_in('k', 'l')") == []
        return result.deleted


def test_a_large_range_is_not_counted_under_the_lock(postgresql_url: str) -> None:
    # The history does not have this row, so only another count would find it.
    unrecorded = "INSERT INTO keys VALUES (1, 1, 1, 0, 'k/x', '', 'k/x', '')"
    assert deleted_after(postgresql_url, unrecorded) == len(KEYS)


PRUNE = """DELETE FROM history;
    UPDATE head SET pruned = revision, compacted = revision, writer = pg_current_xact_id()::xid"""
MEANWHILE = {
    "puts": (batch_of(Put(b"k", b""), Put(b"k", b""), Put(KEYS[0], b""), Put(b"l", b"")), 1),
    "deletes": (batch_of(DeleteRange(KEYS[0], KEYS[5]), Put(KEYS[0], b""), Delete(b"outside")), -4),
    "a large delete": (batch_of(DeleteRange(KEYS[0], KEYS[50]), Put(KEYS[9], b"")), -49),
    "the same delete": (batch_of(DeleteRange(b"k", b"l")), -len(KEYS)),
    "the end of a lease": (batch_of(RevokeLease(1)), -40),
    "a pruned put": (f"{batch_of(Put(b'k', b''))}; {PRUNE}", 1),
}


@pytest.mark.parametrize("what", MEANWHILE)
def test_the_count_includes_what_happened_while_it_waited(postgresql_url: str, what: str) -> None:
    statements, change = MEANWHILE[what]
    assert deleted_after(postgresql_url, statements) == len(KEYS) + change


def test_a_batch_that_is_sent_again_does_not_count_again(postgresql_url: str) -> None:
    with quorate.Client(postgresql_url) as client:
        client.kv.put("k", "")
    commands = encode([DeleteRange(b"k", b"l")]).decode()
    batch = f"SELECT write_batch(era, 0, 0, '{{}}', 0, id, 99, '{commands}') FROM state, sessions"
    waiters = (
        "SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))"
    )
    with ThreadPoolExecutor() as pool, psycopg.connect(postgresql_url.partition("?")[0]) as first:
        first.execute(f"SET search_path = {schema_of(postgresql_url)}; {batch}")
        assert first.execute("SELECT counts_made_ahead()").fetchall() != [(None,)]
        copy = pool.submit(sql, postgresql_url, f"{batch}; SELECT counts_made_ahead()")
        until(lambda: first.execute(waiters).fetchall())
    assert copy.result() == [(None,)]
