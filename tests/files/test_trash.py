"""What was removed can be restored for as long as its top directory says."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

import quorate
from quorate.errors import InvalidRequest, PathExists, PathMissing
from quorate.files.client import removed
from quorate.files.client.files import Files
from quorate.files.entries import ENTRIES, KEPT
from quorate.files.server import garbage_collector
from quorate.files.server.trash import next_step
from quorate.store.types import prefix_range


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_collector, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(garbage_collector, "GRACE_SECONDS", 0.001)


def with_files(body: Callable[[Files], Awaitable[None]]) -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            await body(client.files)

    asyncio.run(run())


def test_removed_files_and_directories_come_back_with_all_they_had() -> None:
    async def body(files: Files) -> None:
        await files.write("a/one", b"1" * 100_000, attributes={"kind": b"text"})
        await files.write("a/deep/two", b"2")
        await files.keep_removed("a", 3_600)
        await files.remove("a/one")
        await files.remove("a/deep", recursive=True)
        found = {each.path: each.size for each in await files.removed("a")}
        assert found == {"a/one": 100_000, "a/deep": 0}
        assert await files.removed("a/deep/two") == []
        report = await files.check()
        assert (report.files, report.problems, report.surplus) == (2, [], 0)
        await files.restore("a/one")
        await files.restore("a/deep")
        assert await files.read("a/one") == b"1" * 100_000
        assert (await files.info("a/one")).attributes == {"kind": b"text"}
        assert await files.read("a/deep/two") == b"2"
        assert await files.removed() == []

    with_files(body)


def test_a_file_comes_back_unless_there_is_a_new_one() -> None:
    async def body(files: Files) -> None:
        await files.write("a/x", b"1")
        await files.keep_removed("a", 3_600)
        await files.remove("a/x")
        await files.write("a/x", b"2")
        with pytest.raises(PathExists):
            await files.restore("a/x")
        await files.rename("a/x", "a/y")
        await files.restore("a/x")
        assert await files.read("a/x") == b"1"
        with pytest.raises(PathMissing):
            await files.restore("a/x")
        await files.remove("a/x", for_good=True)
        assert await files.removed() == []
        for wrong in ("a/x", "", "b"):
            with pytest.raises((InvalidRequest, PathMissing)):
                await files.keep_removed(wrong, 1)

    with_files(body)


@pytest.mark.slow
def test_what_was_kept_long_enough_leaves_nothing() -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            files = client.files
            for number in range(20):
                await files.write(f"a/{number % 3}/{number}", b"1")
            await files.write("a/file", b"1")
            await files.keep_removed("a", 1)
            await files.remove("a/file")
            for number in range(3):
                await files.remove(f"a/{number}", recursive=True)
            assert len(await files.removed()) == 4
            async with asyncio.timeout(20):
                while (await files.disks())[0].chunks:  # noqa: ASYNC110  nodes tell no event
                    await asyncio.sleep(0.001)
            assert (await client.store.range(prefix_range(ENTRIES + KEPT))).count == 0
            await files.keep_removed("a", 0)
            await files.write("a/file", b"1")
            await files.remove("a/file")
            assert await files.removed() == []

    asyncio.run(run())


def test_a_directory_that_is_restored_while_its_time_ends_keeps_its_files() -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            files, machine = client.files, client.store.machine
            await files.write("a/deep/one", b"1")
            await files.keep_removed("a", 3_600)
            await files.remove("a/deep", recursive=True)
            planned = await next_step(machine, now_ms=1 << 62)
            assert planned
            await files.restore("a/deep")
            await client.store.commit(then=planned)
            while steps := await next_step(machine, now_ms=0):
                await client.store.commit(then=steps)
            assert await files.read("a/deep/one") == b"1"

    asyncio.run(run())


def test_the_file_that_was_removed_last_comes_back_although_it_expires_first() -> None:
    async def body(files: Files) -> None:
        for data, seconds in ((b"old", 7_200), (b"new", 3_600)):
            await files.write("a/x", data)
            await files.keep_removed("a", seconds)
            await files.remove("a/x")
        await files.rename("a", "b")
        await files.set_quota("b", max_files=10)
        await files.restore("b/x")
        assert await files.read("b/x") == b"new"

    with_files(body)


@pytest.mark.parametrize("had_quota", [False, True])
def test_a_quota_counts_the_trash_of_a_top_directory_that_moves_into_it(
    monkeypatch: pytest.MonkeyPatch, *, had_quota: bool
) -> None:
    monkeypatch.setattr(removed, "AT_ONCE", 2)

    async def body(files: Files) -> None:
        for name in ("1", "2", "deep/3", "deep/er/4"):
            await files.write(f"a/{name}", bytes(10))
        await files.keep_removed("a", 3_600)
        await files.set_quota("a", max_bytes=100 if had_quota else None)
        for name in ("1", "2", "deep"):
            await files.remove(f"a/{name}", recursive=True)
        await files.make_directory("b")
        await files.set_quota("b", max_bytes=100)
        await files.rename("a", "b/a")
        assert await files.quota("b") == (40, 7, 100, None)
        await files.restore("b/a/deep")
        assert await files.quota("b") == (40, 7, 100, None)

    with_files(body)
