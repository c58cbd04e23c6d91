"""A node keeps chunks whole: in any order of their pieces, and over a restart."""

from __future__ import annotations

import asyncio
import random
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.errors import DiskFull, TableDamaged
from quorate.files.checksums import are_right, sums_of
from quorate.files.entries import BLOCK_BYTES
from quorate.files.memory import InlineBackground, MemoryTable
from quorate.files.requests import PIECE_BYTES as PIECE
from quorate.files.requests import (
    ChunkBlocks,
    ChunkWritten,
    DropChunks,
    FileRequest,
    ReadChunk,
    WriteChunk,
)
from quorate.files.server.chunk_store import ChunkStore, Claim, DiskChunks, MemoryChunks, Row
from quorate.files.server.service import QUICK_READ_NS, THREAD_READS_NS, FileService, Tell
from quorate.files.server.watched_table import WatchedTable
from quorate.kv.commands import RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.ports import Space
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.lmdb_table import LmdbTable

FILE = b"f" * 12
DATA = random.Random(1).randbytes(5 * PIECE + 100_001)


def write(offset: int, data: bytes, *, ends: bool) -> WriteChunk:
    return WriteChunk(1, FILE, 0, offset, sums_of(data), ends, 1, 1, data)


async def ask(service: FileService, request: FileRequest) -> object:
    def submit(tell: Tell) -> None:
        service.serve(request, tell)

    return await result_of(submit)


async def read(service: FileService, offset: int, size: int) -> bytes:
    answer = await ask(service, ReadChunk(1, FILE, 0, offset, size))
    assert isinstance(answer, ChunkBlocks)
    assert are_right(answer.data, answer.sums)
    return bytes(answer.data)


@pytest.fixture(params=["disk", "memory"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> ChunkStore:
    if request.param == "memory":
        return MemoryChunks(MemoryTable())
    return disk(tmp_path)


def disk(path: Path) -> DiskChunks:
    (path / "table").mkdir(exist_ok=True)
    return DiskChunks(RealFiles(), LmdbTable(str(path / "table")), [str(path / "chunks")])


def on_disk(path: Path) -> list[str]:
    return [each.name for each in path.glob("chunks/*/*")]


@pytest.mark.parametrize("seed", range(3))
def test_pieces_may_arrive_in_any_order_and_twice(store: ChunkStore, seed: int) -> None:
    async def run() -> None:
        service = FileService(store, lambda _: InlineBackground())
        offsets = list(range(0, len(DATA), PIECE))
        last = offsets.pop()
        for offset in random.Random(seed).choices(offsets, k=3) + random.Random(seed).sample(
            offsets, len(offsets)
        ):
            await ask(service, write(offset, DATA[offset : offset + PIECE], ends=False))
        assert await ask(service, write(last, DATA[last:], ends=True)) == ChunkWritten(1)
        for offset in (*offsets, last):
            assert await read(service, offset, PIECE) == DATA[offset : offset + PIECE]

    asyncio.run(run())


def test_a_small_chunk_is_read_without_a_thread_unless_the_disk_is_slow(store: ChunkStore) -> None:
    class Reader(InlineBackground):
        calls = 0

        def start(self, *arguments: Any) -> None:
            self.calls += 1
            super().start(*arguments)

    now = step = 0

    def monotonic() -> int:
        nonlocal now
        return (now := now + step)

    async def run() -> None:
        nonlocal now, step
        reader, clock, calls = Reader(), SimpleNamespace(monotonic=monotonic), []
        service = FileService(store, lambda x: reader if "read" in x else InlineBackground(), clock)
        await ask(service, write(0, b"small", ends=True))
        for pause, step in ((0, 1), (0, QUICK_READ_NS + 1), (0, 1), (THREAD_READS_NS, 1)):  # noqa: B007  the clock uses it
            now += pause
            assert await read(service, 0, BLOCK_BYTES) == b"small"
            calls.append(reader.calls)
        assert calls == [0, 0, 1, 1]

    asyncio.run(run())


def test_a_late_piece_neither_damages_a_chunk_nor_puts_its_file_at_risk(store: ChunkStore) -> None:
    async def body() -> None:
        service = FileService(store, lambda _: InlineBackground())
        for begin in (0, PIECE):
            piece = DATA[begin : begin + PIECE]
            await ask(service, write(begin, piece, ends=begin > 0))
        service.unpublished.clear()  # its name is published
        assert isinstance(await ask(service, write(0, DATA[:PIECE], ends=False)), ChunkWritten)
        assert not service.unpublished
        assert await read(service, 0, 2 * PIECE) == DATA[: 2 * PIECE]

    asyncio.run(body())


def test_a_chunk_that_lacks_a_piece_is_refused(store: ChunkStore) -> None:
    async def run() -> None:
        service = FileService(store, lambda _: InlineBackground())
        await ask(service, write(0, DATA[:PIECE], ends=False))
        answer = await ask(service, write(2 * PIECE, DATA[:PIECE], ends=True))
        assert isinstance(answer, Failed)
        assert isinstance(await ask(service, ReadChunk(1, FILE, 0, 0, 1)), Failed)

    asyncio.run(run())


def test_a_damaged_piece_is_refused(store: ChunkStore) -> None:
    async def run() -> None:
        wrong = WriteChunk(1, FILE, 0, 0, sums_of(b"right"), True, 1, 1, b"wrong")
        answer = await ask(FileService(store, lambda _: InlineBackground()), wrong)
        assert isinstance(answer, Failed)

    asyncio.run(run())


def test_chunks_survive_a_restart_and_rests_do_not(tmp_path: Path) -> None:
    async def run() -> None:
        service = FileService(disk(tmp_path), lambda _: InlineBackground())
        await ask(service, write(0, DATA[:PIECE], ends=True))
        service.store.write(b"g" * 12, 0, 0, b"rest")
        service.close()
        again = FileService(disk(tmp_path), lambda _: InlineBackground())
        assert await read(again, 0, PIECE) == DATA[:PIECE]
        assert on_disk(tmp_path) == [f"{FILE.hex()}-0"]
        again.drop([FILE])
        await asyncio.sleep(0)
        assert not on_disk(tmp_path)
        again.close()

    asyncio.run(run())


def test_a_full_disk_refuses_by_name(store: ChunkStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise DiskFull("no space left for the file")

    async def run() -> None:
        monkeypatch.setattr(store, "add", full)
        answer = await ask(
            FileService(store, lambda _: InlineBackground()), write(0, b"small", ends=True)
        )
        assert isinstance(answer, Failed)
        assert (answer.refusal.code, answer.refusal.message) == (
            RefusalCode.STORAGE,
            "no space left for the file",
        )

    asyncio.run(run())


class Slow(InlineBackground):
    """Works at once, and tells of it when the test wants."""

    def __init__(self) -> None:
        self.finished: list[Callable[[], None]] = []

    def start(
        self, done: Callable[..., None], function: Callable[..., object], *given: Any
    ) -> None:
        super().start(lambda *told: self.finished.append(partial(done, *told)), function, *given)


async def turns() -> None:
    """Let all do what they can do now."""
    for _ in range(20):
        await asyncio.sleep(0)


def test_a_piece_that_comes_again_during_a_sync_changes_nothing(store: ChunkStore) -> None:
    async def run() -> None:
        syncs = Slow()
        service = FileService(store, lambda name: syncs if "sync" in name else InlineBackground())
        answers: list[object] = []
        pieces = [
            write(offset, DATA[offset : offset + PIECE], ends=offset > 0) for offset in (0, PIECE)
        ]
        for piece in pieces:
            service.serve(piece, answers.append)
        await turns()
        for piece in pieces:
            service.serve(piece, answers.append)
        assert answers == [ChunkWritten(1)]
        syncs.finished.pop()()
        await turns()
        assert answers == [ChunkWritten(1)] * 4
        assert await read(service, 0, 2 * PIECE) == DATA[: 2 * PIECE]

    asyncio.run(run())


def test_a_file_that_is_given_up_during_a_sync_leaves_nothing(store: ChunkStore) -> None:
    async def run() -> None:
        syncs = Slow()
        service = FileService(store, lambda name: syncs if "sync" in name else InlineBackground())
        answers: list[object] = []
        service.serve(write(0, DATA[:PIECE], ends=True), answers.append)
        await turns()
        service.serve(DropChunks(2, FILE), answers.append)
        syncs.finished.pop()()
        await turns()
        assert answers[0] == ChunkWritten(2)
        assert isinstance(answers[1], Failed)
        assert list(store.stored()) == []

    asyncio.run(run())


def test_chunks_spread_over_disks_and_are_there_again_with_their_disk(tmp_path: Path) -> None:
    disks = [tmp_path / "a", tmp_path / "b", tmp_path / "old"]
    (tmp_path / "table").mkdir()

    class Uneven(RealFiles):
        """The disk with fewer files has more room."""

        def space(self, path: str) -> Space:
            return Space(100 << 30, (100 - sum(1 for _ in Path(path).glob("*/*"))) << 30)

    def open_store(count: int) -> DiskChunks:
        table = LmdbTable(str(tmp_path / "table"))
        return DiskChunks(Uneven(), table, list(map(str, disks)), count)

    async def run() -> None:
        old = FileService(open_store(3), lambda _: InlineBackground())
        for number in range(6):
            file = bytes([number]) * 12
            request = WriteChunk(1, file, 0, 0, sums_of(DATA[:PIECE]), True, 1, 1, DATA[:PIECE])
            await ask(old, request)
        assert [len(list(disk.glob("*/*"))) for disk in disks] == [2, 2, 2]
        assert old.store.space() == Space(300 << 30, 294 << 30)
        old.close()

        disks[0].rename(tmp_path / "away")
        store = open_store(2)
        assert len(list(store.stored())) == 4
        store.close()
        shutil.rmtree(disks[0])
        (tmp_path / "away").rename(disks[0])
        store = open_store(2)
        assert len(list(store.stored())) == 6
        for stored in store.stored():
            found = store.read(stored.file, 0, 0, PIECE)
            assert found is not None
            assert found[0] == DATA[:PIECE]
        store.drop([stored.file for stored in store.stored()])
        store.close()

    asyncio.run(run())
    assert not list(tmp_path.glob("*/*/*-0"))


def test_a_start_deletes_only_unfinished_chunks(tmp_path: Path) -> None:
    """The table is new, as after a restore, and the disk has files of others."""

    async def run() -> None:
        service = FileService(disk(tmp_path), lambda _: InlineBackground())
        await ask(service, write(0, DATA[:PIECE], ends=True))
        service.store.write(b"g" * 12, 0, 0, b"rest")
        service.close()

    asyncio.run(run())
    shutil.rmtree(tmp_path / "table")
    (tmp_path / "chunks" / "66" / "notes.txt").touch()
    disk(tmp_path).close()
    assert sorted(on_disk(tmp_path)) == [f"{FILE.hex()}-0", "notes.txt"]


def test_a_chunk_whose_row_was_written_just_before_a_crash_is_there(tmp_path: Path) -> None:
    async def run() -> None:
        service = FileService(disk(tmp_path), lambda _: InlineBackground())
        await ask(service, write(0, DATA[:PIECE], ends=True))
        service.close()
        chunk = tmp_path / "chunks" / FILE[:1].hex() / f"{FILE.hex()}-0"
        chunk.rename(chunk.with_name(f"{FILE.hex()}ff-0"))
        again = FileService(disk(tmp_path), lambda _: InlineBackground())
        assert await read(again, 0, PIECE) == DATA[:PIECE]
        again.close()

    asyncio.run(run())


def test_a_damaged_chunk_stays_until_a_whole_copy_replaces_it(store: ChunkStore) -> None:
    async def run() -> None:
        service = FileService(store, lambda _: InlineBackground())
        pieces = [write(at, DATA[at : at + PIECE], ends=at > 0) for at in (0, PIECE)]
        for piece in pieces:
            await ask(service, piece)
        store.mark_damaged(FILE, 0)
        for piece in pieces:
            assert not store.has(FILE, 0)
            assert await read(service, 0, 2 * PIECE) == DATA[: 2 * PIECE]
            await ask(service, piece)
        assert store.has(FILE, 0)
        assert await read(service, 0, 2 * PIECE) == DATA[: 2 * PIECE]

    asyncio.run(run())


def test_a_late_chunk_does_not_put_the_other_chunks_of_its_file_at_risk(store: ChunkStore) -> None:
    async def body() -> None:
        service = FileService(store, lambda _: InlineBackground())
        await ask(service, write(0, b"first", ends=True))
        service.unpublished.clear()  # its name is published
        await ask(service, WriteChunk(1, FILE, 1, 0, sums_of(b"late"), True, 1, 1, b"late"))
        assert not service.unpublished

    asyncio.run(body())


@pytest.mark.parametrize("part", [b"d", b"r"], ids=["bytes", "row"])
def test_a_salvage_drops_only_the_small_chunk_whose_entry_is_damaged(tmp_path: Path, part) -> None:
    path, ids = tmp_path / "table/data.mdb", [bytes([65 + each]) * 12 for each in range(3)]

    def opened() -> tuple[DiskChunks, WatchedTable]:
        table = WatchedTable(LmdbTable(str(path.parent)))
        return DiskChunks(RealFiles(), table, [f"{tmp_path}/chunks"]), table

    store, table = opened()
    store.add([(file, 0, Row(5, Claim(1, 1), b"sums", b"small")) for file in ids])
    content = path.read_bytes()
    with path.open("r+b") as file:
        file.seek(content.index(part + ids[1]) + len(part + ids[1]) + 6)
        file.write(b"??")
    with pytest.raises(TableDamaged):
        store.read(ids[1], 0, 0, 5)
    assert table.damage
    table.salvage()
    store.rescan()
    assert [store.has(file, 0) for file in ids] == [True, False, True]
    assert (store.totals(), len(table.scan(b"d", b"e", 9)), table.gaps) == ((10, 2), 2, ())
    store.close()
