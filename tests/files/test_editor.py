"""Files are changed in place: whatever is written, cut off or joined, the bytes are right."""

from __future__ import annotations

import asyncio
import random
import zipfile
from collections.abc import Awaitable, Callable

import pytest

import quorate
from quorate.errors import FileChanged, PathExists, PathMissing
from quorate.files.client import compaction, download, indexes
from quorate.files.client import editor as editing
from quorate.files.client.files import Files
from quorate.files.client.layout import Layout
from quorate.files.entries import HOLE, Slice, encode_entry

Body = Callable[[Files], Awaitable[None]]


def with_files(body: Body) -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            await body(client.files)

    asyncio.run(run())


def compact_often(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (
        *(("SLICES_MAX", 4), ("EXTENTS_MAX", 6), ("FAN_IN", 4), ("LEAST_CLASS_BYTES", 32)),
        *(("TINY_BYTES", 4), ("SPARE_BYTES", 100)),
    ):
        monkeypatch.setattr(compaction, name, value)
    monkeypatch.setattr(indexes, "BLOCK_BYTES", 4 * indexes.RECORD.size)
    monkeypatch.setattr(download, "INDEXED_BYTES", 1_000)


@pytest.mark.parametrize("seed", range(20))
def test_a_layout_does_what_a_bytearray_does(seed: int) -> None:
    chance = random.Random(seed)
    sources = [chance.randbytes(300) for _ in range(5)]
    expected, parts = bytearray(), Layout()
    for _ in range(200):
        source, first = chance.randrange(5), chance.randrange(250)
        size, start = chance.randrange(50), chance.randrange(len(expected) + 20)
        if chance.random() < 0.1:
            expected = expected[:start].ljust(start, b"\0")
            parts.truncate(start)
        elif size:
            expected = expected.ljust(start, b"\0")
            expected[start : start + size] = sources[source][first : first + size]
            parts.put(start, Slice(source, first, size))
        begin = chance.randrange(len(expected) + 1)
        end = chance.randrange(begin, len(expected) + 10)
        found = b"".join(
            bytes(part.size)
            if part.extent == HOLE
            else sources[part.extent][part.first : part.first + part.size]
            for _, part in parts.between(begin, end)
        )
        assert found == expected[begin:end]
        assert parts.size == len(expected)


@pytest.mark.parametrize("seed", range(10))
def test_a_file_does_what_a_bytearray_does(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With small limits, so that bytes leave the memory, and slices are joined, all the time."""
    monkeypatch.setattr(editing, "HELD_BYTES", 3_000)
    monkeypatch.setattr(editing, "PIECE_BYTES", 700)
    compact_often(monkeypatch)

    async def body(files: Files) -> None:
        chance = random.Random(seed)
        expected = bytearray()
        editor = await files.editor("a", create=True)
        for _ in range(300):
            start, size = chance.randrange(len(expected) + 100), chance.randrange(1_500)
            action = chance.random()
            if action < 0.5:
                data = chance.randbytes(size)
                expected = expected.ljust(start, b"\0")
                expected[start : start + size] = data
                await editor.write(data, start)
            elif action < 0.6:
                data = chance.randbytes(size)
                expected += data
                await editor.write(data)
            elif action < 0.7:
                expected = expected[:start].ljust(start, b"\0")
                await editor.truncate(start)
            elif action < 0.8:
                await editor.publish()
                assert await files.read("a") == expected
                assert (await files.info("a")).size == len(expected)
            else:
                assert await editor.read(start, start + size) == expected[start : start + size]
        await editor.publish()
        assert await files.read("a") == expected

    with_files(body)


@pytest.mark.slow
def test_many_small_writes_leave_a_small_entry() -> None:
    async def body(files: Files) -> None:
        chance = random.Random(1)
        expected = bytearray(chance.randbytes(3_000_000))
        await files.write("a", bytes(expected))
        editor = await files.editor("a")
        for _ in range(300):
            start, data = chance.randrange(len(expected) - 100), chance.randbytes(100)
            expected[start : start + 100] = data
            await editor.write(data, start)
            await editor.publish()
            assert len(encode_entry(editor.found.entry)) < 20_000
        assert await files.read("a") == expected

    with_files(body)


def test_changes_appear_together_or_not_at_all() -> None:
    async def body(files: Files) -> None:
        await files.write("a", b"0123456789")

        async def fail() -> None:
            async with await files.editor("a") as editor:
                await editor.write(b"x", 3)
                raise KeyError

        with pytest.raises(KeyError):
            await fail()
        async with await files.editor("a") as editor:
            await editor.write(b"x", 3)
            await editor.write(b"y", 12)
            assert await files.read("a") == b"0123456789"
            assert await editor.read() == b"012x456789\0\0y"
        assert await files.read("a") == b"012x456789\0\0y"
        with pytest.raises(PathMissing):
            await files.editor("b")

    with_files(body)


def test_of_two_who_append_none_loses_anything() -> None:
    async def body(files: Files) -> None:
        await files.write("log", b"start ")
        editors = [await files.editor("log") for _ in range(10)]
        for number, editor in enumerate(editors):
            await editor.write(b"%d " % number)
        await asyncio.gather(*(editor.publish() for editor in editors))
        assert sorted((await files.read("log")).split()) == [
            *(b"%d" % n for n in range(10)),
            b"start",
        ]

    with_files(body)


def test_two_may_change_different_places() -> None:
    async def body(files: Files) -> None:
        await files.write("a", b"0123456789")
        first, second = await files.editor("a"), await files.editor("a")
        await first.write(b"x", 1)
        await first.truncate(8)
        await second.write(b"y", 5)
        await first.publish()
        await second.publish()
        assert await files.read("a") == b"0x234y67"

    with_files(body)


def test_a_file_that_was_replaced_stays_as_it_is() -> None:
    async def body(files: Files) -> None:
        await files.write("a", b"old")
        editor, late = await files.editor("a"), await files.editor("b", create=True)
        await editor.write(b"x", 0)
        await late.write(b"x")
        await files.write("a", b"new")
        await files.write("b", b"new")
        with pytest.raises(FileChanged):
            await editor.publish()
        with pytest.raises(PathExists):
            await late.publish()
        assert await files.read("a") == await files.read("b") == b"new"

    with_files(body)


def test_copies_and_joined_files_keep_the_bytes_of_a_changed_one() -> None:
    async def body(files: Files) -> None:
        for name in "ab":
            async with files.writer(name, part=True) as writer:
                await writer.write(b"abcdefgh")
            async with await files.editor(name) as editor:
                await editor.write(name.upper().encode(), 4)
                await editor.truncate(10)
        await files.join(["a", "b"], "whole")
        editor = await files.editor("a")
        await files.copy("a", "copy")
        await editor.write(b"!", 0)
        await editor.publish()
        # The nodes must not delete what the copy has, too.
        assert editor.found.entry.shared
        await editor.truncate(0)
        await editor.publish()
        assert await files.read("whole") == b"abcdAfgh\0\0abcdBfgh\0\0"
        assert await files.read("copy") == b"abcdAfgh\0\0"
        assert [place.end for place in await files.locations("copy")][-1] == 10

    with_files(body)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_writers_keep_the_bytes_of_each_other_through_compactions(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reference is a bytearray that gets each writer's changes when it publishes them."""
    monkeypatch.setattr(editing, "HELD_BYTES", 300)
    compact_often(monkeypatch)

    async def body(files: Files) -> None:
        chance = random.Random(seed)
        expected = bytearray(chance.randbytes(500))
        await files.write("a", bytes(expected))
        editors = [await files.editor("a") for _ in range(4)]

        async def publish(
            editor: editing.FileEditor, writes: list[tuple[bytes, int | None]]
        ) -> None:
            for data, start in writes:
                await editor.write(data, start)
            if chance.random() < 0.5:
                await editor.finish()
            await editor.publish()
            for data, start in writes:
                first = len(expected) if start is None else start
                expected[first : first + len(data)] = data

        for _ in range(100):
            await asyncio.gather(
                *(
                    publish(
                        editor,
                        [
                            (
                                chance.randbytes(chance.randint(1, 90)),
                                None if editor in editors[:2] else chance.randrange(400),
                            )
                            for _ in range(chance.randint(1, 3))
                        ],
                    )
                    for editor in chance.sample(editors, chance.randint(1, 4))
                )
            )
            assert await files.read("a") == expected
        assert len((await files._file("a")).entry.extents) < 60

    with_files(body)


@pytest.mark.slow
def test_two_programs_that_append_to_a_missing_file_keep_all_lines() -> None:
    with quorate.Client("memory:") as client:
        for number in range(80):
            with client.files.open("log", "a") as first, client.files.open("log", "a") as second:
                first.write(f"first {number}\n")
                second.write(f"second {number}\n")
        assert client.files.read("log").decode().splitlines() == [
            f"{who} {number}" for number in range(80) for who in ("second", "first")
        ]


def test_extending_a_file_never_cuts_it() -> None:
    async def body(files: Files) -> None:
        await files.write("a", b"")
        for size, expected in ((2, b"abc"), (8, b"abcabc\0\0")):
            async with await files.editor("a") as editor:
                await editor.extend(size)
                async with await files.editor("a") as other:
                    await other.write(b"abc")
            assert await files.read("a") == expected

    with_files(body)


def test_programs_that_count_on_the_ways_of_a_local_file_work() -> None:
    with quorate.Client("memory:") as client:
        with client.files.open("a.zip", "w+b") as file, zipfile.ZipFile(file, "a") as archive:
            archive.writestr("member", b"1")
        for mode in ("wt", "at"):
            with client.files.open("text", mode) as file:
                file.write(mode)
        with client.files.open("text", "rt") as text, client.files.open("text", "rb") as file:
            assert (text.read(), zipfile.is_zipfile(file)) == ("wtat", False)
