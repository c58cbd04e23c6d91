"""A client of the store that asks for very much work leaves the node to the others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import uvloop
from tests.node.conversation import serving

from quorate import LimitExceeded
from quorate.engines.cluster.store import ClusterStore
from quorate.kv import scans
from quorate.node.clients import scan_queue
from quorate.store.types import Compare, CompareOperator, CompareTarget, Put, Range, RangeOrder

pytestmark = pytest.mark.slow

KEYS = 5_000
ALL_EXIST = Compare(b"k/", CompareTarget.VERSION, CompareOperator.GREATER, 0, b"k0")
OLDEST = Range(b"k/", b"k0", limit=1, order=RangeOrder.CREATE_REVISION)


@asynccontextmanager
async def neighbours(directory: Path) -> AsyncIterator[tuple[ClusterStore, ClusterStore]]:
    async with serving(directory) as node:
        greedy, other = (ClusterStore([node.config.address], timeout=120) for _ in range(2))
        try:
            for first in range(0, KEYS, 1000):
                keys = range(first, first + 1000)
                await greedy.commit(then=[Put(b"k/%05d" % each, b"v") for each in keys])
            await other.put(b"own", b"")
            yield greedy, other
        finally:
            await greedy.close()
            await other.close()


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scans, "WRITE_VISITS_MAX", 4 * KEYS)
    monkeypatch.setattr(scan_queue, "RUNNING_VISITS", KEYS)


def test_others_are_served_between_the_ranges_of_one_request(tmp_path: Path) -> None:
    async def test() -> None:
        async with neighbours(tmp_path) as (greedy, other):
            pages = asyncio.gather(*(greedy.range(OLDEST) for _ in range(1000)))
            for _ in range(10):
                await other.get(b"own")
            assert (await other.range(OLDEST)).count == KEYS
            assert not pages.done()
            assert {page.items[0].key for page in await pages} == {b"k/00000"}

    uvloop.run(test())


def test_commits_that_are_too_much_together_all_happen_once_between_other_writes(tmp_path) -> None:
    async def test() -> None:
        async with neighbours(tmp_path) as (greedy, other):
            commits = asyncio.gather(
                *(greedy.commit(when=[ALL_EXIST], then=[Put(b"count", b"")]) for _ in range(300))
            )
            for _ in range(5):
                await other.put(b"own", b"")
            assert not commits.done()
            assert all(each.succeeded for each in await commits)
            assert (await other.get(b"count")).version == 300

    uvloop.run(test())


def test_a_write_stays_behind_a_waiting_commit_of_its_client(tmp_path: Path) -> None:
    async def test() -> None:
        async with neighbours(tmp_path) as (greedy, _):
            writes = []
            for _ in range(20):
                for when in ([ALL_EXIST], []):
                    commit = greedy.commit(when=when, then=[Put(b"count", b"")])
                    writes.append(asyncio.create_task(commit))
                    for _ in range(3):  # each leaves in a batch of its own
                        await asyncio.sleep(0)
            revisions = [each.revision for each in await asyncio.gather(*writes)]
            assert revisions == sorted(revisions)

    uvloop.run(test())


@pytest.mark.parametrize("scan", [{"when": [ALL_EXIST] * 6}, {"otherwise": [OLDEST] * 6}])
def test_a_commit_that_visits_too_many_keys_is_refused_alone(tmp_path: Path, scan) -> None:
    async def test() -> None:
        async with neighbours(tmp_path) as (greedy, _):
            refused, written = await asyncio.gather(
                greedy.commit(then=[Put(b"refused", b"")], **scan),
                greedy.put(b"beside", b""),
                return_exceptions=True,
            )
            assert isinstance(refused, LimitExceeded)
            assert "keys that the ranges of a commit visit" in str(refused)
            assert (await greedy.get(b"beside")).mod_revision == written
            assert await greedy.get(b"refused") is None

    uvloop.run(test())


def test_a_range_of_any_size_can_be_compared(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(scans, "WRITE_VISITS_MAX", 10)

    async def test() -> None:
        async with neighbours(tmp_path) as (greedy, _):
            assert (await greedy.commit(when=[ALL_EXIST])).succeeded

    uvloop.run(test())
