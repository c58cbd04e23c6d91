"""Changes in place cost what they change, and a file takes little more space than it shows."""

from __future__ import annotations

import asyncio
import random

import pytest
from tests.files.test_editor import compact_often, with_files
from tests.seeds import rest_in_soak

from quorate.drivers.mount.metadata import Owner, status_of
from quorate.errors import DiskFull
from quorate.files.client import download
from quorate.files.client import editor as editing
from quorate.files.client.files import Files
from quorate.files.client.indexes import IndexReader
from quorate.files.client.layout import Layout
from quorate.files.client.tree import Stage
from quorate.files.client.upload import Upload
from quorate.files.entries import INDEXED, Entry, encode_entry

pytestmark = pytest.mark.slow

KIB, MIB = 1 << 10, 1 << 20
PAGE = 4 * KIB


class Sent:
    """Counts the bytes that go into extents."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.bytes = 0
        write = Upload.write

        async def counted(upload: Upload, data: bytes) -> None:
            self.bytes += len(data)
            await write(upload, data)

        monkeypatch.setattr(Upload, "write", counted)


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Sent:
    return Sent(monkeypatch)


def stored(entry: Entry) -> int:
    return sum(extent.size for extent in entry.extents)


def has_index(entry: Entry) -> bool:
    return any(part.extent >= INDEXED for part in entry.layout)


async def entry_of(files: Files, name: str) -> Entry:
    return (await files._file(name)).entry


async def large_file(files: Files, name: str, mebibytes: int) -> None:
    """Make a file of copies of one extent, which takes no memory."""
    await files.write("part", bytes(min(mebibytes, 64) * MIB))
    parts = [f"part{number}" for number in range(max(mebibytes // 64, 1))]
    for part in parts:
        await files.copy("part", part)
    await files.join(parts, name)


@pytest.mark.parametrize(
    ("mebibytes", "writes", "per_publish"),
    [
        (4096, 5_000, 5_000),
        (4096, 5_000, 50),
        (8, 1_200, 1),
        pytest.param(4096, 100_000, 100, marks=pytest.mark.soak),
        pytest.param(16, 30_000, 1, marks=pytest.mark.soak),
    ],
)
def test_scattered_pages_cost_a_few_times_their_size(
    sent: Sent, mebibytes: int, writes: int, per_publish: int
) -> None:
    async def body(files: Files) -> None:
        await large_file(files, "image", mebibytes)
        chance, editor, pages = random.Random(1), await files.editor("image"), {}
        sent.bytes = 0
        for number in range(1, writes + 1):
            start = chance.randrange(mebibytes * MIB // PAGE) * PAGE
            pages[start] = number.to_bytes(4) * KIB
            await editor.write(pages[start], start)
            if not number % per_publish:
                await editor.publish()
                assert len(encode_entry(editor.found.entry)) < 25_000
                assert stored(editor.found.entry) < 3.1 * editor.size
        assert sent.bytes < 4.5 * writes * PAGE
        assert has_index(editor.found.entry)
        for start in chance.sample(sorted(pages), 200):
            assert await files.read("image", start, start + PAGE) == pages[start]

    with_files(body)


@pytest.mark.parametrize("earlier", [100, 31 * KIB, 900 * KIB, MIB])
def test_small_appends_do_not_move_the_large_ones_before_them(sent: Sent, earlier: int) -> None:
    async def body(files: Files) -> None:
        editor = await files.editor("log", create=True)
        for size, count in ((earlier, 63), (KIB, 40), (32 * KIB, 1)):
            sent.bytes = 0
            for _ in range(count):
                await editor.write(bytes(size))
                await editor.publish()
            assert sent.bytes <= 3 * size * count + 64 * KIB

    with_files(body)


def test_a_long_log_keeps_a_small_entry(sent: Sent) -> None:
    async def body(files: Files) -> None:
        editor = await files.editor("log", create=True)
        lines = [b"%099d\n" % number for number in range(1_500)]
        for line in lines:
            await editor.write(line)
            await editor.publish()
        assert await files.read("log") == b"".join(lines)
        assert sent.bytes < 3 * editor.size
        assert len(editor.found.entry.extents) < 64
        assert not has_index(editor.found.entry)

    with_files(body)


@pytest.mark.parametrize("has_scattered_pages", [False, True])
@pytest.mark.parametrize("change", ["truncate", "overwrite", "truncate and extend"])
def test_bytes_that_a_file_no_longer_shows_are_freed(
    change: str, *, has_scattered_pages: bool
) -> None:
    async def body(files: Files) -> None:
        expected = bytearray(random.Random(1).randbytes(MIB) * 16)
        await files.write("a", bytes(expected))
        editor = await files.editor("a")
        for page in range(0, 2_400 * has_scattered_pages, 4):
            expected[page * PAGE : (page + 1) * PAGE] = bytes(PAGE)
            await editor.write(bytes(PAGE), page * PAGE)
        await editor.publish()
        if change == "overwrite":
            # Each pass leaves a little of the one before it.
            for left in range(1, 9):
                expected[left * KIB :] = data = bytes([left]) * (len(expected) - left * KIB)
                await editor.write(data, left * KIB)
                await editor.publish()
        else:
            await editor.truncate(KIB)
            await editor.truncate(KIB if change == "truncate" else len(expected))
            await editor.publish()
            expected = expected[:KIB].ljust(editor.size, b"\0")
        assert await files.read("a") == expected
        assert stored(editor.found.entry) <= 3 * (len(expected) if change == "overwrite" else KIB)

    with_files(body)


def test_a_sparse_file_with_an_index_frees_what_was_overwritten() -> None:
    async def body(files: Files) -> None:
        chance, editor = random.Random(1), await files.editor("a", create=True)
        for _ in range(12):
            for number in range(1_000):
                if chance.random() < 0.9:
                    await editor.write(bytes(PAGE), number << 30)
            await editor.publish()
            assert stored(editor.found.entry) < 4 * 1_000 * PAGE
        assert has_index(editor.found.entry)
        shown = status_of(editor.found.entry, 1, Owner(0, 0))
        assert shown.blocks * 512 < 4 * 1_000 * PAGE

    with_files(body)


@pytest.mark.parametrize("stride", [2 * PAGE, 1 << 30])
def test_short_cuts_of_a_file_with_an_index_cost_what_they_cut_off(
    monkeypatch: pytest.MonkeyPatch, stride: int
) -> None:
    async def counted(*arguments):
        expanded.append(len(found := await expand(*arguments)))
        return found

    async def body(files: Files) -> None:
        editor = await files.editor("a", create=True)
        for number in range(2_000):
            await editor.write(bytes(PAGE), number * stride)
        await editor.publish()
        monkeypatch.setattr(IndexReader, "expand", counted)
        for left in range(1_990, 0, -10):
            await editor.truncate(left * stride)
            await editor.publish()
            assert stored(editor.found.entry) < 4 * left * PAGE + 200 * KIB
        assert sum(expanded) < 20 * 4_000

    expand, expanded = IndexReader.expand, []
    with_files(body)


def test_of_many_who_append_at_once_few_merge_the_same_extents(sent: Sent) -> None:
    async def body(files: Files) -> None:
        async def append() -> None:
            for _ in range(16):
                async with await files.editor("log") as editor:
                    await editor.write(bytes(20_000))

        await files.write("log", b"")
        await asyncio.gather(*(append() for _ in range(12)))
        assert sent.bytes < 5 * (await files.info("log")).size

    with_files(body)


def test_editors_that_were_open_together_leave_little_garbage() -> None:
    async def body(files: Files) -> None:
        await files.write("a", bytes(MIB))
        for number, editor in enumerate([await files.editor("a") for _ in range(12)], 1):
            await editor.write(bytes(MIB - number * PAGE), 0)
            await editor.publish()
            assert stored(editor.found.entry) < 3.1 * MIB

    with_files(body)


def test_small_changes_move_neither_the_parts_of_a_file_nor_what_lies_between_them(
    sent: Sent,
) -> None:
    async def body(files: Files) -> None:
        for number in range(130):
            async with files.writer(str(number), part=True) as writer:
                await writer.write(bytes(MIB))
        await files.join([str(number) for number in range(130)], "a")
        sent.bytes = 0
        async with await files.editor("a") as editor:
            await editor.write(bytes(MIB))
            for number in range(2_000):
                await editor.write(bytes(100), number * 1_000)
        assert sent.bytes < 2 * MIB

    with_files(body)


def test_a_merge_costs_what_the_other_writer_has_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a large change would never be faster than a program that appends all the time."""

    async def body(files: Files) -> None:
        async def overtaken(stage, path, *arguments, **options) -> None:
            if len(counts) < 3:
                monkeypatch.setattr(Stage, "put", put)
                async with await files.editor("a") as other:
                    await other.write(b"line")
                monkeypatch.setattr(Stage, "put", overtaken)
                counts.append(len(puts))
            await put(stage, path, *arguments, **options)

        await files.write("a", bytes(4 * MIB))
        editor, counts, puts = await files.editor("a"), [], []
        for number in range(2_000):
            await editor.write(b"x", number * 1_000)
        put, place = Stage.put, Layout.put
        monkeypatch.setattr(Stage, "put", overtaken)
        monkeypatch.setattr(Layout, "put", lambda *given: puts.append(place(*given)))
        await editor.publish()
        assert counts[2] - counts[1] < 50
        assert (
            await files.read("a")
            == (b"x" + bytes(999)) * 2_000 + bytes(4 * MIB - 2_000_000) + b"line" * 3
        )

    with_files(body)


def test_a_file_can_be_cut_off_on_a_full_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    async def full(*_: object) -> None:
        raise DiskFull("no room")

    async def body(files: Files) -> None:
        await files.write("a", b"x" * MIB)
        monkeypatch.setattr(Upload, "finish", full)
        async with await files.editor("a") as editor:
            await editor.truncate(3)
        assert await files.read("a") == b"xxx"

    with_files(body)


@pytest.mark.parametrize("seed", rest_in_soak(range(40), 2))
def test_racing_writers_copies_and_joins_keep_all_bytes_and_revive_no_extent(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reference is a bytearray that gets each writer's changes when it publishes them."""
    monkeypatch.setattr(editing, "HELD_BYTES", 300)
    monkeypatch.setattr(editing, "CROWDED", 4)
    compact_often(monkeypatch)
    chance = random.Random(seed)
    expected = bytearray(chance.randbytes(5_000))
    now: set[bytes] = set()
    dropped: set[bytes] = set()

    async def change(editor: editing.FileEditor) -> None:
        cut = chance.randrange(1_000, 8_000) if chance.random() < 0.04 else None
        if cut is not None:
            await editor.truncate(cut)
        sizes = chance.choices((2, 9, 40, 700), (5, 9, 9, 1), k=chance.choice((1, 1, 3, 25)))
        writes = [(chance.randbytes(size), chance.randrange(6_000)) for size in sizes]
        for data, start in writes:
            await editor.write(data, start)
        await editor.publish()
        if cut is not None:
            expected[:] = expected[:cut].ljust(cut, b"\0")
        for data, start in writes:
            expected[:] = expected.ljust(start, b"\0")
            expected[start : start + len(data)] = data
        extents = {extent.id for extent in editor.found.entry.extents}
        assert not extents & dropped, "the nodes may have deleted it"
        dropped.update(now - extents)
        now.clear()
        now.update(extents)

    async def body(files: Files) -> None:
        await files.write("a", bytes(expected))
        editors, indexed, old = [await files.editor("a") for _ in range(3)], 0, b""
        for turn in range(80):
            await asyncio.gather(*map(change, chance.sample(editors, chance.randint(1, 3))))
            assert await files.read("a") == expected
            indexed += has_index(await entry_of(files, "a"))
            if turn % 8 == 0:
                old = bytes(expected)
                await files.copy("a", "old")
            elif turn % 8 == 2:
                await files.copy("a", "new")
                await files.join(["new", "old"], "both")
                async with await files.editor("both") as editor:
                    await editor.write(b"!")
                assert await files.read("both") == expected + old + b"!"
                assert (await files.locations("both"))[-1].end == editor.size
        assert indexed > 10

    with_files(body)


@pytest.mark.parametrize("size", [10 * MIB, 100 * KIB])
def test_what_was_overwritten_or_cut_off_leaves_the_disks_without_a_publish(size: int) -> None:
    async def body(files: Files) -> None:
        async def used() -> int:
            return sum(disk.used for disk in await files.disks())

        editor, kept = await files.editor("scratch", create=True), b""
        for number in range(1, 13):
            await editor.write(bytes([number]) * (10 * MIB), len(kept))
            await editor.truncate(size)
            kept += bytes([number])
            assert await editor.read() == kept + bytes([number]) * (size - len(kept))
            assert await used() < 4 * size + 20 * MIB
        await editor.publish()
        assert await files.read("scratch", 0, len(kept)) == kept

    with_files(body)


def test_a_read_keeps_the_unpublished_bytes_that_it_has_begun_with(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def body(files: Files) -> None:
        async def slow(*arguments):
            reading.set()
            await cut.wait()
            for _ in range(100):
                await asyncio.sleep(0)
            return await read(*arguments)

        editor = await files.editor("scratch", create=True)
        await editor.write(b"x" * (20 * MIB))
        reading, cut, read = asyncio.Event(), asyncio.Event(), download._read_extent
        monkeypatch.setattr(download, "_read_extent", slow)
        reader = asyncio.create_task(editor.read(0, 3))
        await reading.wait()
        cut.set()
        await editor.truncate(0)
        assert await reader == b"xxx"

    with_files(body)
