"""A watch of a directory misses no change between its call and the directory's end."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from tests.conformance.cluster import Cluster

import quorate
from quorate.engines.resumable_watch import ResumableWatch
from quorate.errors import PathMissing
from quorate.store.types import WatchBatch


def test_a_blocking_watch_has_begun_when_its_call_returns() -> None:
    with quorate.Client("memory:") as client:
        client.files.make_directory("t")
        changes = client.files.watch("t", timeout=5)
        client.files.write("t/a", b"")
        assert next(changes).path == "t/a"


def test_an_async_watch_begins_before_the_next_call_of_its_client() -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            await client.files.write("t/a", b"")
            await client.files.watch("t").aclose()  # one that never begins holds up nothing
            changes = client.files.watch("t", timeout=5)
            await client.files.remove("t/a")
            assert await anext(changes) == ("t/a", None)
            await changes.aclose()

    asyncio.run(run())


@pytest.mark.slow
def test_changes_that_are_slow_to_arrive_come_before_the_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    prompt = ResumableWatch.__aiter__

    async def late(watch: ResumableWatch) -> AsyncIterator[WatchBatch]:
        async for batch in prompt(watch):
            await asyncio.sleep(0 if watch.request.end is None else 1)  # in virtual time
            yield batch

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.make_directory("t/in")
            monkeypatch.setattr(ResumableWatch, "__aiter__", late)
            changes = client.files.watch("t/in", timeout=1)
            assert await anext(changes, None) is None
            await client.files.write("t/in/last", b"")
            await client.files.rename("t/in", "t/out")
            seen = []
            with pytest.raises(PathMissing):  # noqa: PT012  a loop
                while True:
                    async for change in changes:
                        seen.append(change.path)  # noqa: PERF401  the loop raises
            assert seen == ["t/in/last"]

    Cluster().run(test)
