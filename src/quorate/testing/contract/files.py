"""What files do on every engine."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import TypeAlias
from uuid import uuid4

import pytest

from quorate.client.async_client import AsyncClient
from quorate.errors import (
    DirectoryNotEmpty,
    DirectoryQuotaExceeded,
    FileChanged,
    PathExists,
    PathMissing,
    UnsupportedByEngine,
)
from quorate.files.client.files import Files
from quorate.files.entries import BLOCK_BYTES
from quorate.testing.contract.base import PATIENCE_SECONDS

MIB = 1024 * 1024
Body: TypeAlias = Callable[[AsyncClient, Files, str], Awaitable[None]]
"""A test's body. It gets a client, its files, and the name of a top directory of its own."""


class FilesContract:
    """All tests for files. Subclasses override `open`.

    If `files.capabilities` exclude a feature, its test expects `UnsupportedByEngine`.
    """

    def open(self) -> AbstractAsyncContextManager[AsyncClient]:
        """Return a client of the files under test. They may have been used before."""
        raise NotImplementedError("override `open` to return a client with the files under test")

    def check(self, body: Body) -> None:
        """Open a client and run a test's body on it."""

        async def main() -> None:
            top = f"contract-{uuid4().hex}"
            async with asyncio.timeout(4 * PATIENCE_SECONDS), self.open() as client:
                await body(client, client.files, top)
                await client.files.drop(top)

        asyncio.run(main())

    def test_any_part_of_what_was_written_is_read(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            for size in (0, 1, BLOCK_BYTES, BLOCK_BYTES + 1, 4 * MIB + 5):
                data = Random(size).randbytes(size)  # noqa: S311  any bytes
                await files.write(f"{top}/file", data)
                assert await files.read(f"{top}/file") == data
                for start, end in ((1, 3), (BLOCK_BYTES - 1, BLOCK_BYTES + 1), (-9, None)):
                    assert await files.read(f"{top}/file", start, end) == data[start:end]
            assert max([len(part) async for part in files.stream(f"{top}/file")]) <= MIB

        self.check(body)

    def test_a_write_can_demand_a_new_file_or_a_version(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            first = await files.write(f"{top}/file", b"1", new=True)
            with pytest.raises(PathExists):
                await files.write(f"{top}/file", b"2", new=True)
            assert await files.write(f"{top}/file", b"3", expected=first) > first
            with pytest.raises(FileChanged):
                await files.write(f"{top}/file", b"4", expected=first)
            assert await files.read(f"{top}/file") == b"3"

        self.check(body)

    def test_directories_are_listed_renamed_and_removed(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            for name in ("c", "a b", "\u00e4"):
                await files.write(f"{top}/old/{name}", b"1")
            await files.rename(f"{top}/old", f"{top}/new")
            pages = [
                [each.path for each in page] async for page in files.pages(f"{top}/new", size=2)
            ]
            assert pages == [[f"{top}/new/a b", f"{top}/new/c"], [f"{top}/new/\u00e4"]]
            with pytest.raises(DirectoryNotEmpty):
                await files.remove(f"{top}/new")
            await files.make_directory(f"{top}/empty")
            await files.remove(f"{top}/empty")
            await files.remove(f"{top}/new", recursive=True)
            assert await files.list(top) == []

        self.check(body)

    def test_copies_and_joined_files_outlive_their_sources(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            for name in "ab":
                async with files.writer(f"{top}/{name}", part=True) as writer:
                    await writer.write(name.encode())
            await files.join([f"{top}/a", f"{top}/b", f"{top}/a"], f"{top}/joined")
            await files.copy(f"{top}/joined", f"{top}/copy")
            for name in ("a", "b", "joined"):
                await files.remove(f"{top}/{name}")
            assert await files.read(f"{top}/copy") == b"aba"

        self.check(body)

    def test_editors_change_a_file_in_place_and_keep_each_others_changes(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.write(f"{top}/file", b"0123456789")
            async with (
                await files.editor(f"{top}/file") as one,
                await files.editor(f"{top}/file") as other,
            ):
                await one.write(b"ab", 2)
                await other.write(b"z", 12)
            assert await files.read(f"{top}/file") == b"01ab456789\0\0z"

        self.check(body)

    def test_scattered_changes_and_appends_survive_compactions(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            expected = bytearray(range(256)) * 12_000
            await files.write(f"{top}/file", bytes(expected))
            async with await files.editor(f"{top}/file") as editor:
                for turn in range(40):
                    for start in range(turn * 5_000, len(expected) - 9, 200_000):
                        expected[start : start + 9] = b"%09d" % start
                        await editor.write(b"%09d" % start, start)
                    expected += b"appended"
                    await editor.write(b"appended")
                    await editor.publish()
                await files.copy(f"{top}/file", f"{top}/copy")
                await editor.truncate(300_000)
            assert await files.read(f"{top}/copy") == expected
            assert await files.read(f"{top}/file") == expected[:300_000]

        self.check(body)

    def test_an_editor_follows_its_file_through_renames(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.write(f"{top}/a/b/file", b"1")
            editor = await files.editor(f"{top}/a/b/file")
            for old, new in (("a", "c"), ("c/b/file", "d/moved")):
                await files.rename(f"{top}/{old}", f"{top}/{new}")
                await editor.write(b"2")
                await editor.publish()
            assert await files.read(f"{top}/d/moved") == b"122"
            await files.remove(f"{top}/d", recursive=True)
            await editor.write(b"3")
            with pytest.raises(FileChanged):
                await editor.publish()

        self.check(body)

    def test_a_reader_keeps_its_version(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.write(f"{top}/file", b"old")
            reader = await files.reader(f"{top}/file")
            await files.write(f"{top}/file", b"new")
            assert await reader.read() == b"old"

        self.check(body)

    def test_files_and_keys_appear_together_or_not_at_all(self) -> None:
        async def body(client: AsyncClient, files: Files, top: str) -> None:
            async def publish(second: str) -> None:
                async with files.transaction() as together:
                    await together.write(f"{top}/first", b"1")
                    await together.write(f"{top}/{second}", b"2", new=True)
                    together.put(top, second)

            await files.write(f"{top}/taken", b"0")
            with pytest.raises(PathExists):
                await publish("taken")
            assert not await files.exists(f"{top}/first")
            assert await client.store.get(top.encode()) is None
            await publish("free")
            assert await files.read(f"{top}/first") == b"1"
            assert (await client.store.delete(top.encode())).deleted

        self.check(body)

    def test_files_take_part_in_a_transaction(self) -> None:
        async def body(client: AsyncClient, files: Files, top: str) -> None:
            async with client.transaction() as transaction:
                await transaction.files.write(f"{top}/file", b"1")
                assert not await files.exists(f"{top}/file")
            assert await files.read(f"{top}/file") == b"1"

        self.check(body)

    def test_what_was_removed_can_be_restored(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.write(f"{top}/inner/file", b"1")
            await files.keep_removed(top, 3_600)
            await files.remove(f"{top}/inner", recursive=True)
            await files.restore(f"{top}/inner")
            assert await files.read(f"{top}/inner/file") == b"1"
            await files.remove(f"{top}/inner/file")
            await files.forget_removed(top)
            with pytest.raises(PathMissing):
                await files.restore(f"{top}/inner/file")

        self.check(body)

    def test_a_long_trash_follows_its_top_directory(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            paths = [f"{top}-old/{number}" for number in range(70)]
            await files.make_directory(f"{top}-old")
            await files.keep_removed(f"{top}-old", 3_600)
            for path in paths:
                await files.write(path, b"")
                await files.remove(path)
            await files.rename(f"{top}-old", top)
            assert len(await files.removed(top)) == len(paths)

        self.check(body)

    def test_a_quota_refuses_and_a_removed_directory_frees_it(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.write(f"{top}/inner/file", bytes(60))
            if not files.capabilities.quotas:
                with pytest.raises(UnsupportedByEngine, match="quotas"):
                    await files.set_quota(top, max_bytes=100)
                return
            await files.set_quota(top, max_bytes=100)
            with pytest.raises(DirectoryQuotaExceeded):
                await files.write(f"{top}/more", bytes(60))
            await files.remove(f"{top}/inner", recursive=True)
            while await files.quota(top) != (0, 0, 100, None):  # noqa: ASYNC110  a collector's work
                await asyncio.sleep(0.05)
            await files.write(f"{top}/more", bytes(60))

        self.check(body)

    def test_a_check_finds_nothing_wrong_with_good_files(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.write(f"{top}/file", bytes(BLOCK_BYTES + 1))
            for read in (False, True):
                # A slow node gets its copy later.
                while (report := await files.check(top, read=read)).problems:  # noqa: ASYNC110  no event
                    await asyncio.sleep(0.05)
                assert report.files == 1

        self.check(body)

    def test_a_watch_tells_of_new_names(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.make_directory(top)
            changes = files.watch(top)
            change = asyncio.ensure_future(anext(changes))
            while not change.done():  # nothing tells when the watch has begun
                await files.write(f"{top}/file", b"")
                await asyncio.sleep(0.01)
            assert change.result().path == f"{top}/file"
            await changes.aclose()

        self.check(body)

    def test_copies_and_disks_are_offered_or_refused_by_name(self) -> None:
        async def body(_: AsyncClient, files: Files, top: str) -> None:
            await files.make_directory(top)
            if files.capabilities.nodes:
                await files.set_copies(top, 1)
                assert await files.copies(top) == 1
                assert await files.disks()
                return
            with pytest.raises(UnsupportedByEngine, match="set_copies"):
                await files.set_copies(top, 1)
            with pytest.raises(UnsupportedByEngine, match="disks"):
                await files.disks()

        self.check(body)
