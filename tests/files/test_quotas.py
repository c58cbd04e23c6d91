"""A top directory has no more than its quota, whoever writes, removes and moves its files."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

import quorate
from quorate.errors import DirectoryQuotaExceeded, InvalidRequest, PathMissing
from quorate.files.client.files import Files
from quorate.files.client.quota_accounting import QuotaAccounting
from quorate.files.client.quotas import DirectoryQuota
from quorate.files.server import garbage_collector


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_collector, "POLL_SECONDS", 0.001)


def with_files(body: Callable[[Files], Awaitable[None]]) -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            await body(client.files)

    asyncio.run(run())


async def used(files: Files, top: str = "a") -> tuple[int, int]:
    quota = await files.quota(top)
    assert quota is not None
    return quota.bytes, quota.files


async def becomes(files: Files, expected: tuple[int, int], top: str = "a") -> None:
    """Wait until the nodes have deleted what was removed."""
    async with asyncio.timeout(20):
        while await used(files, top) != expected:  # noqa: ASYNC110  nodes tell no event
            await asyncio.sleep(0.001)


def test_what_does_not_fit_never_appears() -> None:
    async def body(files: Files) -> None:
        await files.write("a/deep/one", b"1" * 600)
        await files.set_quota("a", max_bytes=1_000, max_files=4)
        assert await files.quota("a") == DirectoryQuota(600, 2, 1_000, 4)
        with pytest.raises(DirectoryQuotaExceeded, match="/a has 600 bytes and would get 401 more"):
            await files.write("a/two", b"2" * 401)
        assert not await files.exists("a/two")
        await files.write("a/two", b"2" * 400)
        with pytest.raises(DirectoryQuotaExceeded):
            async with await files.editor("a/two") as editor:
                await editor.write(b"more")
        async with files.transaction() as together:
            await together.write("a/deep/one", b"")
            await together.write("a/three", b"3" * 600)
        with pytest.raises(DirectoryQuotaExceeded, match="/a has 4 files"):
            await files.make_directory("a/four")
        assert await used(files) == (1_000, 4)
        await files.write("b/any", b"b" * 5_000)
        assert await files.quota("b") is None

    with_files(body)


def test_removing_always_works_and_frees_room() -> None:
    async def body(files: Files) -> None:
        for number in range(5):
            await files.write(f"a/{number % 2}/{number}", b"12345")
        await files.set_quota("a", max_bytes=1, max_files=1)
        assert await used(files) == (25, 7)
        with pytest.raises(DirectoryQuotaExceeded):
            await files.write("a/0/0", b"123456")
        await files.write("a/0/0", b"123")
        await files.remove("a/1/1")
        assert await used(files) == (18, 6)
        await files.remove("a/0", recursive=True)
        await becomes(files, (5, 2))
        await files.remove("a", recursive=True)
        await files.write("a/new", b"1" * 100)
        assert await files.quota("a") is None

    with_files(body)


def test_what_can_be_restored_counts_until_it_is_gone() -> None:
    async def body(files: Files) -> None:
        await files.write("a/file", b"1" * 10)
        await files.write("a/deep/file", b"1" * 10)
        await files.keep_removed("a", 3_600)
        await files.set_quota("a", max_bytes=20)
        await files.remove("a/file")
        await files.remove("a/deep", recursive=True)
        with pytest.raises(DirectoryQuotaExceeded):
            await files.write("a/new", b"1")
        await files.restore("a/deep")
        await files.restore("a/file")
        assert await used(files) == (20, 3)
        await files.remove("a/file")
        await files.remove("a/deep", recursive=True)
        await files.set_quota("a", max_bytes=30)
        assert await used(files) == (20, 3)
        await files.forget_removed("a/deep")
        await becomes(files, (10, 1))
        await files.forget_removed()
        await becomes(files, (0, 0))

    with_files(body)


def test_a_moved_directory_counts_where_it_is() -> None:
    async def body(files: Files) -> None:
        for number in range(3):
            await files.write(f"a/x/{number}/file", b"1" * 10)
        await files.make_directory("b")
        await files.set_quota("a", max_bytes=100)
        await files.set_quota("b", max_bytes=29)
        with pytest.raises(DirectoryQuotaExceeded):
            await files.rename("a/x", "b/x")
        await files.set_quota("b", max_bytes=30)
        await files.rename("a/x", "b/x")
        assert (await used(files), await used(files, "b")) == ((0, 0), (30, 7))
        await files.rename("b", "c")
        assert await used(files, "c") == (30, 7)
        await files.rename("c/x", "x")
        assert await used(files, "c") == (0, 0)
        await files.rename("x/0/file", "a/file")
        assert await used(files) == (10, 1)
        await files.rename("c", "a/c")
        await files.rename("a/c", "c")
        assert await files.quota("c") is None

    with_files(body)


@pytest.mark.slow
def test_many_writers_fill_a_directory_to_its_quota_and_no_further() -> None:
    async def body(files: Files) -> None:
        await files.make_directory("a")
        await files.set_quota("a", max_files=100)

        async def write(number: int) -> bool:
            try:
                await files.write(f"a/{number}", b"1")
            except DirectoryQuotaExceeded:
                return False
            return True

        written = await asyncio.gather(*map(write, range(150)))
        assert sum(written) == len(await files.list("a")) == 100
        assert await used(files) == (100, 100)

    with_files(body)


def test_what_older_clients_write_is_counted_later(monkeypatch: pytest.MonkeyPatch) -> None:
    async def count_nothing(*_: object) -> tuple[list[object], list[object]]:
        return [], []

    async def body(files: Files) -> None:
        await files.make_directory("a")
        await files.set_quota("a", max_bytes=10)
        with monkeypatch.context() as old:
            old.setattr(QuotaAccounting, "changes", count_nothing)
            await files.write("a/deep/old", b"1" * 50)
        assert await used(files) == (0, 0)
        await files.set_quota("a", max_bytes=60)
        assert await used(files) == (50, 2)
        with monkeypatch.context() as old:
            old.setattr(QuotaAccounting, "changes", count_nothing)
            await files.remove("a/deep/old")
        monkeypatch.setattr(garbage_collector, "RECOUNT_SECONDS", 0.0)
        await becomes(files, (0, 1))

    with_files(body)


def test_a_quota_is_for_a_top_directory() -> None:
    async def body(files: Files) -> None:
        await files.write("a/b/file", b"")
        for wrong in ("", "a/b"):
            with pytest.raises(InvalidRequest):
                await files.set_quota(wrong, max_bytes=1)
        with pytest.raises(InvalidRequest):
            await files.set_quota("a", max_bytes=-1)
        with pytest.raises(PathMissing):
            await files.set_quota("b", max_bytes=1)
        await files.set_quota("a", max_files=0)
        await files.set_quota("a")
        await files.write("a/c", b"")

    with_files(body)


def test_a_new_quota_counts_what_is_in_the_trash_already() -> None:
    async def body(files: Files) -> None:
        await files.write("a/one", b"1" * 100)
        await files.write("a/deep/two", b"2" * 20)
        await files.keep_removed("a", 3_600)
        await files.remove("a/one")
        await files.remove("a/deep", recursive=True)
        for most in (1_000, 50):
            await files.set_quota("a", max_bytes=most)
            assert await used(files) == (120, 3)
        await files.restore("a/one")
        assert await used(files) == (120, 3)
        await files.forget_removed("a")
        await becomes(files, (100, 1))

    with_files(body)
