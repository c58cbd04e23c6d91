"""In PostgreSQL, keys that wait to be moved to the history are gone for every reader and writer."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest
from tests.node.conversation import serving
from tests.seeds import rest_in_soak, seeds_of_run

import quorate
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

from .postgresql_servers import sql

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
