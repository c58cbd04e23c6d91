"""The storage of maps holds the same data as a dict, also after crashes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.engines import virtual_time
from tests.examples import share_of
from tests.runtime.wal_cases import segment_count

from quorate.errors import StorageFailed
from quorate.runtime.disk.storage import SLICE, SMALL_SLICE, SMALL_SLICE_BYTES, LoggedStorage
from quorate.runtime.host import Journal
from quorate.runtime.ports import Background, Files, Table
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.lmdb_table import LmdbTable
from quorate.runtime.real.ports import RealClock, ThreadBackground
from quorate.runtime.wal import Wal
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.table import VirtualTable

GROUP = 9
LOG = "/log"
TABLE = "/table"


class AtOnce(Background):
    """Background work that is done when it is asked for; the loop hears of it a turn later."""

    def start(self, done: Callable[..., None], function: Callable[..., object], *a: object) -> None:
        result: object = None
        failure: BaseException | None = None
        try:
            result = function(*a)
        except Exception as error:  # noqa: BLE001  whoever asked decides
            failure = error
        asyncio.get_running_loop().call_soon(done, result, failure)

    def close(self) -> None:
        """Nothing is left to do."""


class Stalled(AtOnce):
    """Background work that never gets its turn."""

    has_work = False

    def start(self, *_: object) -> None:
        self.has_work = True


def _fail(error: BaseException) -> None:
    raise AssertionError(error)


class Life:
    """One life of a process with a storage."""

    def __init__(
        self,
        files: Files,
        table: Callable[[], Table],
        *,
        log: str = LOG,
        recent_bytes: int = 2_000,
        recent_seconds: float = 60.0,
        background: Background | None = None,
        table_background: Background | None = None,
    ) -> None:
        background = background or AtOnce()
        self.wal, groups = Wal.open(files, log, segment_bytes=64 * 1024)
        self._journal = Journal(
            self.wal, background, RealClock(), on_fatal=_fail, on_disk_full=lambda: None
        )
        self.storage = LoggedStorage(
            GROUP,
            groups.get(GROUP),
            self._journal,
            table,
            table_background or background,
            on_fatal=_fail,
            recent_bytes=recent_bytes,
            recent_seconds=recent_seconds,
        )
        self.storage.open()

    def close(self) -> None:
        """End as a node does."""
        self._journal.close()
        self.storage.close()

    async def write(self, changes: list[tuple[bytes, bytes | None]]) -> None:
        written = asyncio.get_running_loop().create_future()
        self.storage.write(changes, lambda: written.set_result(None))
        await written


def _read(storage: LoggedStorage, prefix: bytes, limit: int) -> dict[bytes, bytes]:
    """Read all of a prefix, page by page."""
    found: dict[bytes, bytes] = {}
    after = b""
    while page := storage.scan(prefix, after, limit):
        assert len(page) <= limit
        found.update(page)
        after = page[-1][0]
    return found


KEYS = st.builds(lambda part, rest: bytes([0, part, rest]), st.integers(0, 1), st.integers(0, 20))
CHANGES = st.lists(st.tuples(KEYS, st.none() | st.binary(max_size=300)), max_size=30)


@pytest.mark.slow
@given(batches=st.lists(st.tuples(CHANGES, st.booleans()), max_size=12), limit=st.integers(1, 9))
@settings(max_examples=share_of(60))
def test_it_holds_the_same_data_as_a_dict_despite_moves_and_crashes(
    batches: list[tuple[list[tuple[bytes, bytes | None]], bool]], limit: int
) -> None:
    async def run() -> None:
        files = VirtualFiles()
        life = Life(files, lambda: VirtualTable(files, TABLE))
        expected: dict[bytes, bytes] = {}
        for changes, crashes in batches:
            await life.write(changes)
            for key, value in changes:
                expected.pop(key, None)
                if value is not None:
                    expected[key] = value
            if crashes:
                files = files.crash(lambda: False)
                life = Life(files, lambda files=files: VirtualTable(files, TABLE))  # type: ignore[misc]  # bound now
            for part in (b"\0\0", b"\0\1"):
                wanted = {key: expected[key] for key in sorted(expected) if key[:2] == part}
                assert list(_read(life.storage, part, limit).items()) == list(wanted.items())
            assert all(life.storage.get(key) == value for key, value in expected.items())

    asyncio.run(run())


def test_the_log_deletes_entries_that_the_table_has(tmp_path: Path) -> None:
    async def run() -> None:
        background = ThreadBackground()
        life = Life(
            RealFiles(),
            lambda: LmdbTable(str(tmp_path / "table")),
            log=str(tmp_path / "log"),
            recent_bytes=30_000,
            background=background,
        )
        for number in range(200):
            await life.write([(b"\0\0%d" % number, bytes(2_000))])
        assert len(_read(life.storage, b"\0\0", 50)) == 200
        life.close()
        assert segment_count(life.wal) < 4
        table = LmdbTable(str(tmp_path / "table"))
        assert table.size_bytes > 100 * 2_000
        table.close()

    asyncio.run(run())


def test_a_few_changes_also_move_to_the_table_in_time(tmp_path: Path) -> None:
    async def run() -> None:
        table = LmdbTable(str(tmp_path / "table"))
        life = Life(
            RealFiles(),
            lambda: table,
            log=str(tmp_path / "log"),
            background=ThreadBackground(),
            recent_seconds=0.01,
        )
        await life.write([(b"\0\0few", b"1")])
        for _ in range(500):
            await asyncio.sleep(0.01)
            if table.get(b"\0\0few") is not None:
                break
        assert table.get(b"\0\0few") == b"1"
        life.close()

    asyncio.run(run())


def test_a_power_cut_before_the_table_has_the_changes_loses_none() -> None:
    async def run() -> None:
        files, table_work = VirtualFiles(), Stalled()
        table = partial(VirtualTable, files, TABLE)
        # The move begins after several segments of the log, which could then be deleted.
        life = Life(files, table, recent_bytes=200_000, table_background=table_work)
        written = {b"\0\0%d" % number: bytes(20_000) for number in range(15)}
        for change in written.items():
            await life.write([change])
        assert table_work.has_work
        after = files.crash(lambda: False)
        storage = Life(after, partial(VirtualTable, after, TABLE)).storage
        assert [key for key, value in written.items() if storage.get(key) != value] == []

    asyncio.run(run())


class SlowDisk(AtOnce):
    """Table writes that take 10 ms each. `events` gets the number of changes in each."""

    def __init__(self) -> None:
        self.events: list[int] = []

    def start(self, done: Callable[..., None], function: Callable[..., object], *a: object) -> None:
        self.events.append(len(a[0]))
        asyncio.get_running_loop().call_later(0.01, super().start, done, function, *a)


def move_beside_writes(count: int, size: int, written_size: int | None) -> list[int]:
    """Move `count` values, beside a write every 10 ms. Return the events, with 0 for a write."""
    disk, files = SlowDisk(), VirtualFiles()

    async def run(_: object) -> None:
        table = VirtualTable(files, TABLE)
        # Without writes, the timer begins the move.
        room = count * size if written_size else 1 << 30
        life = Life(files, lambda: table, recent_bytes=room, table_background=disk)
        keys = [b"\0\0%05d" % number for number in range(count)]
        await life.write([(key, bytes(size)) for key in keys])
        while table.get(keys[-1]) is None:
            await asyncio.sleep(0.01 if written_size else 1)
            if written_size:
                disk.events.append(0)
                await life.write([(b"\0\1", bytes(written_size))])
        assert all(map(table.get, keys))
        life.close()

    virtual_time.run(run)
    return disk.events


@pytest.mark.parametrize(
    ("count", "size", "largest"), [(2_000, 200, SMALL_SLICE), (20, SMALL_SLICE_BYTES // 2, 2)]
)
def test_a_move_leaves_most_of_the_disk_to_single_writes(
    count: int, size: int, largest: int
) -> None:
    events = move_beside_writes(count, size, written_size=10)
    assert max(events) == largest
    assert events.count(0) >= 4 * (count // largest - 1)


@pytest.mark.parametrize("written_size", [None, 100_000])
def test_a_move_hurries_if_nobody_writes_or_the_next_is_soon_due(written_size: int | None) -> None:
    events = move_beside_writes(2 * SLICE, 100, written_size)
    assert max(events) == SLICE
    assert len(events) - events.count(0) <= 4


def test_a_reader_can_wait_until_a_value_is_durable() -> None:
    async def run() -> None:
        files = VirtualFiles()
        storage = Life(files, lambda: VirtualTable(files, TABLE)).storage
        said: list[str] = []
        told = asyncio.Event()

        def tell() -> None:
            said.append("new")
            told.set()

        storage.write([(b"\0\0new", b"1")], lambda: said.append("written"))
        storage.when_durable([b"\0\0old"], lambda: said.append("old"))
        storage.when_durable([b"\0\0new", b"\0\0old"], tell)
        assert said == ["old"]
        await told.wait()
        assert said == ["old", "written", "new"]
        storage.when_durable([b"\0\0new"], lambda: said.append("at once"))
        assert said[-1] == "at once"

    asyncio.run(run())


def test_a_damaged_value_is_not_returned(tmp_path: Path) -> None:
    table = LmdbTable(str(tmp_path))
    table.write([(b"key", b"a value that is long enough to be found")])
    table.close()
    path = tmp_path / "data.mdb"
    path.write_bytes(path.read_bytes().replace(b"long enough", b"wrong enoug"))
    table = LmdbTable(str(tmp_path))
    with pytest.raises(StorageFailed, match="the entry b'key' does not match"):
        table.get(b"key")
    with pytest.raises(StorageFailed, match="is damaged"):
        table.scan(b"a", b"z", 10)
    table.close()
