"""Programs that use fsspec read and write the files of a cluster like those of any other store."""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import pickle
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import permutations
from pathlib import Path
from typing import Any

import fsspec
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from fsspec.tests import abstract
from tests.shared_servers import SharedServers

import quorate
from quorate.errors import InvalidRequest, PathExists
from quorate.files.fsspec_filesystem import QuorateFileSystem

pytestmark = pytest.mark.peer

FRAME = pd.DataFrame({"fruit": ["apples", "pears"], "count": [10, 3]})


@pytest.fixture
def fs() -> Iterator[Any]:
    system = QuorateFileSystem(cluster="memory:", skip_instance_cache=True)
    yield system
    system.close()


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def local_fs(self) -> Any:
        """That of fsspec's lowest version is defined in a way that pytest deprecates."""
        return fsspec.filesystem("file", auto_mkdir=True)

    @pytest.fixture
    def fs(self) -> Iterator[Any]:
        system = QuorateFileSystem(cluster="memory:", skip_instance_cache=True)
        yield system
        system.close()

    @pytest.fixture
    def fs_path(self) -> str:
        return "bucket"


@pytest.mark.slow
class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


@pytest.mark.slow
class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


@pytest.mark.slow
class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


if int(fsspec.__version__.partition(".")[0]) >= 2025:  # the lowest version lacks these tests

    class TestPipe(abstract.AbstractPipeTests, Fixtures):
        pass

    class TestOpen(abstract.AbstractOpenTests, Fixtures):
        pass


# Where the files are.


@pytest.fixture(params=["memory", pytest.param("file", marks=pytest.mark.soak), "cluster"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path, shared_servers: SharedServers) -> str:
    if request.param == "cluster":
        return shared_servers.cluster()
    return "memory:" if request.param == "memory" else f"file:{tmp_path}/store"


def test_the_environment_names_the_cluster(cluster: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_URL", cluster)
    with fsspec.open("quorate://fsspec/a/greeting.txt", "w") as file:
        file.write("hello")
    with fsspec.open("quorate://fsspec/a/greeting.txt") as file:
        assert file.read() == b"hello"
    system = fsspec.filesystem("quorate")
    assert system.ls("fsspec/a", detail=False) == ["fsspec/a/greeting.txt"]
    system.rm("fsspec", recursive=True)
    system.close()


def test_other_programs_see_the_files(shared_servers: SharedServers) -> None:
    url = shared_servers.cluster()
    system = fsspec.filesystem("quorate", url=url)
    with quorate.Client(url) as client:
        client.files.write("fsspec-seen/a", b"1")
        assert system.ls("fsspec-seen", detail=False) == ["fsspec-seen/a"]
        client.files.write("fsspec-seen/b", b"1")
        # Listings are not cached.
        assert len(system.ls("fsspec-seen")) == 2
        client.files.remove("fsspec-seen", recursive=True)
        assert not system.exists("fsspec-seen/a")
    system.close()


def test_each_user_has_a_file_system_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    def system(**options: Any) -> Any:
        return fsspec.filesystem("quorate", **options)

    logins = [{"token": "1"}, {"token": "2"}, {"user": "a", "password": "1"}]
    options = [{}, *({"credentials": quorate.Credentials(**login)} for login in logins)]
    systems = [system(**each) for each in options]
    assert len({id(each) for each in systems}) == 4
    assert system(credentials=quorate.Credentials(token="2")) is systems[2]
    assert system(credentials={"token": "2"}) is systems[2]
    monkeypatch.setenv("QUORATE_URL", "memory:")
    assert system() is not systems[0]


def test_a_file_system_can_be_sent_to_another_process() -> None:
    system = QuorateFileSystem(url="memory:", credentials=quorate.Credentials(token="1"))
    assert pickle.loads(pickle.dumps(system)) is system
    assert fsspec.AbstractFileSystem.from_json(system.to_json()) is system


def test_an_option_that_is_none_is_refused() -> None:
    with pytest.raises(TypeError, match="host"):
        fsspec.filesystem("quorate", host="10.0.0.1")


# Whole files.


def test_info_has_the_names_that_fsspec_expects(fs: Any) -> None:
    fs.pipe("a/b", b"123")
    info = fs.info("quorate://a/b")
    assert (info["name"], info["size"], info["type"]) == ("a/b", 3, "file")
    assert fs.info("a")["type"] == "directory"
    assert fs.ls("a/b") == [info]
    assert abs(fs.modified("a/b") - datetime.now(UTC)) < timedelta(minutes=1)
    assert fs.du("a") == 3
    assert not fs.exists("a/b/c")


def test_a_change_is_noticed_by_checksum_and_key(fs: Any) -> None:
    def marks() -> tuple[int, str]:
        return fs.checksum("a"), fs.ukey("a")

    fs.pipe("a", b"1")
    before = marks()
    assert marks() == before
    fs.pipe("a", b"2")
    assert not set(marks()) & set(before)


def test_ranges_are_those_of_python(fs: Any) -> None:
    fs.pipe("a", b"0123456789")
    for start, end in [(None, 3), (2, None), (-3, None), (2, -2), (-4, -2), (8, 20), (5, 5)]:
        assert fs.cat_file("a", start, end) == b"0123456789"[start:end]


def test_directories_are_moved_and_removed_in_one_step(fs: Any) -> None:
    versions = {}
    for name in ("x/1", "x/2", "x/y/3"):
        fs.pipe(f"a/{name}", b"")
        versions[f"b/{name}"] = fs.info(f"a/{name}")["version"]
    fs.mv("a", "b", recursive=True)
    # Nothing was written again.
    assert {name: fs.info(name)["version"] for name in fs.find("b")} == versions
    fs.mkdir("c")
    fs.mv("b", "c")
    assert len(fs.find("c/b/x")) == 3
    fs.mv("c/b/x/*", "d/")
    assert fs.ls("d", detail=False) == ["d/1", "d/2", "d/y"]
    with pytest.raises(IsADirectoryError):
        fs.rm("c")
    fs.rm(["c", "c/b", "d/*"], recursive=True)
    assert fs.ls("", detail=False) == ["d"]
    fs.rmdir("d")
    assert not fs.exists("d")


def test_files_are_removed_down_to_a_level(fs: Any) -> None:
    fs.pipe({"a/1": b"", "a/b/2": b""})
    fs.rm("a", recursive=True, maxdepth=1)
    assert fs.find("a") == ["a/b/2"]


def test_a_download_that_fails_leaves_the_older_file(fs: Any, tmp_path: Path) -> None:
    target = tmp_path / "file"
    target.write_bytes(b"old")
    fs.pipe("a", bytes(3_000_000))

    class Full(fsspec.Callback):
        def relative_update(self, inc: int = 1) -> None:
            raise KeyError(inc)

    with pytest.raises(KeyError):
        fs.get_file("a", str(target), callback=Full())
    assert target.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [target]


# Open files.


def write_and_fail(opened: Any, data: Any) -> None:
    with opened as file:
        file.write(data)
        raise KeyError


def test_an_open_file_is_one_version(fs: Any) -> None:
    old, new = b"old" * 100_000, b"new" * 100_000
    fs.pipe("a", old)
    with fs.open("a", block_size=1000) as file:
        assert file.read(3) == b"old"
        fs.pipe("a", new)
        file.seek(200_001)
        assert file.read(3) == b"old"
        assert file.seek(0, 2) == 300_000
    assert fs.cat("a") == new


@pytest.mark.parametrize("mode", ["w", "wb"])
@pytest.mark.parametrize("compression", [None, "gzip"])
def test_an_error_in_a_with_publishes_nothing(fs: Any, mode: str, compression: str | None) -> None:
    text: Any = "new" if mode == "w" else b"new"
    with fs.open("a", mode, compression=compression) as file:
        file.write(text)
    written = fs.cat("a")
    for opened in (
        fs.open("a", mode, compression=compression),
        fsspec.core.OpenFile(fs, "a", mode, compression=compression),
    ):
        with pytest.raises(KeyError):
            write_and_fail(opened, text * 1_000_000)
    assert fs.cat("a") == written
    with fs.open("a", mode.replace("w", "r"), compression=compression) as file:
        assert file.read() == text


def test_a_file_that_is_closed_while_an_error_is_handled_is_complete(fs: Any) -> None:
    file = fs.open("a", "wb")
    numbers = iter([b"1", b"2"])
    while not file.closed:
        try:
            file.write(next(numbers))
        except StopIteration:
            file.close()
    try:
        fs.cat("missing")
    except FileNotFoundError:
        with fs.open("report", "w") as report:
            report.write("it failed")
    assert fs.cat(["a", "report"]) == {"a": b"12", "report": b"it failed"}


def test_a_file_that_nobody_closes_is_not_written(
    fs: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        file = fs.open("a", "w")
        file.write("half")
        del file
        gc.collect()
    assert "a was not written, because it was never closed" in caplog.text
    assert not fs.exists("a")


def test_files_are_changed_in_place(fs: Any) -> None:
    with fs.open("a", "a") as file:
        file.write("one\n")
    with fs.open("a", "ab") as file:
        file.write(b"two\n")
    with fs.open("a", "r+b") as file:
        file.write(b"ONE")
        assert file.read() == b"\ntwo\n"
    assert fs.cat("a") == b"ONE\ntwo\n"
    with fs.transaction, pytest.raises(InvalidRequest, match="whole"):
        fs.open("a", "ab")


def test_exclusive_creation_has_one_winner(fs: Any) -> None:
    file = fs.open("a", "xb")
    file.write(b"slower")
    fs.pipe("a", b"faster")
    with pytest.raises(FileExistsError):
        file.close()
    assert fs.cat("a") == b"faster"
    fs.mkdir("d")
    with pytest.raises(IsADirectoryError):
        fs.open("d", "wb")
    with pytest.raises(InvalidRequest, match="the mode must be one of"):
        fs.open("a", "rwb")


def test_async_programs_use_it_in_their_own_loop() -> None:
    async def fail(system: Any) -> None:
        async with await system.open_async("a/b", "wb") as file:
            await file.write(b"half")
            raise KeyError

    async def run() -> None:
        system = QuorateFileSystem(cluster="memory:", asynchronous=True)
        async with await system.open_async("a/b", "wb") as file:
            await file.write(b"123")
        with pytest.raises(KeyError):
            await fail(system)
        async with await system.open_async("a/b") as file:
            assert [await file.read(2), await file.read()] == [b"12", b"3"]
        assert await system._cat_file("a/b") == b"123"
        assert [name async for name, _, _ in system._walk("")] == ["", "a"]
        await system._close()

    asyncio.run(run())
    asyncio.run(run())  # the first loop has ended


# Transactions.


def test_files_of_a_transaction_appear_together(fs: Any, tmp_path: Path) -> None:
    (tmp_path / "local").write_bytes(b"3")
    with fs.transaction:
        with fs.open("t/1", "w") as file:
            file.write("1")
        fs.pipe("t/2", b"2")
        fs.put_file(str(tmp_path / "local"), "t/3")
        with pytest.raises(KeyError):
            write_and_fail(fs.open("t/4", "w"), "4")
        assert not fs.exists("t")
    infos = fs.ls("t")
    assert [info["name"] for info in infos] == ["t/1", "t/2", "t/3"]
    assert len({info["version"] for info in infos}) == 1


def test_a_failing_transaction_leaves_nothing_behind(fs: Any) -> None:
    def publish(last: Callable[[], object]) -> None:
        with fs.transaction:
            with fs.open("t/1", "xb") as file:
                file.write(b"1")
            fs.pipe("t/2", b"2")
            last()

    with pytest.raises(ZeroDivisionError):
        publish(lambda: 1 / 0)
    assert not fs.exists("t")
    with pytest.raises(PathExists):
        publish(lambda: _write_elsewhere(fs, "t/1"))
    assert fs.find("t") == ["t/1"]
    fs.rm("t/1")
    left_open = []
    with pytest.raises(InvalidRequest, match="t/3 was not closed"):
        publish(lambda: left_open.append(fs.open("t/3", "wb")))
    left_open[0].close()
    assert fs.find("t") == []
    # Later writes don't wait for a transaction that has ended.
    fs.pipe("t/2", b"2")
    fs.start_transaction()
    fs.pipe("t/3", b"3")
    fs.end_transaction()
    assert fs.find("t") == ["t/2", "t/3"]


def _write_elsewhere(fs: Any, path: str) -> None:
    """Write a file past the transaction, as another program would."""

    async def write() -> None:
        await fs.client.files.write(path, b"other")

    fsspec.asyn.sync(fs.loop, write)


@pytest.mark.parametrize("letters", ["r+b", "w+b", "a+b", "ab", "wb", "r+t", "a+"])
def test_the_letters_of_a_mode_may_come_in_any_order(fs: Any, tmp_path: Path, letters: str) -> None:
    for mode in map("".join, permutations(letters)):
        fs.pipe("bucket/file", b"old")
        (tmp_path / "file").write_bytes(b"old")
        with fs.open("bucket/file", mode) as file, (tmp_path / "file").open(mode) as local:
            for each in (file, local):
                each.write(b"x" if "b" in mode else "x")
        assert fs.cat("bucket/file") == (tmp_path / "file").read_bytes(), mode


# Libraries.


def test_pyarrow_takes_a_url_with_its_prefix_for_fsspec(
    shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_URL", shared_servers.cluster())
    pq.write_table(pa.table(FRAME), "fsspec+quorate://arrow/table.parquet")
    assert pq.read_table("fsspec+quorate://arrow/table.parquet").num_rows == len(FRAME)


def test_pandas_pyarrow_and_polars_share_parquet_files(shared_servers: SharedServers) -> None:
    options = {"cluster": shared_servers.cluster()}
    FRAME.to_parquet("quorate://parquet/pandas.parquet", storage_options=options)
    read = pd.read_parquet("quorate://parquet/pandas.parquet", storage_options=options)
    pd.testing.assert_frame_equal(read, FRAME)
    system = fsspec.filesystem("quorate", **options)
    pq.write_table(pa.table(FRAME), "parquet/arrow.parquet", filesystem=system)
    assert ds.dataset("parquet", filesystem=system).count_rows() == 4
    ds.write_dataset(
        pa.table(FRAME),
        "parquet/parts",
        format="parquet",
        partitioning=["fruit"],
        filesystem=system,
    )
    assert len(system.find("parquet/parts")) == 2
    with fsspec.open("quorate://parquet/polars.parquet", "wb", **options) as file:
        pl.DataFrame(FRAME.to_dict("list")).write_parquet(file)
    with fsspec.open("quorate://parquet/polars.parquet", **options) as file:
        assert pl.read_parquet(file).rows() == [("apples", 10), ("pears", 3)]
    system.rm("parquet", recursive=True)
    system.close()


def test_a_parquet_file_that_fails_on_its_way_does_not_appear(fs: Any) -> None:
    table = pa.table(FRAME)

    def write() -> None:
        with pq.ParquetWriter("a.parquet", table.schema, filesystem=fs) as writer:
            writer.write_table(table)
            writer.write_table(table.drop_columns("count"))

    with pytest.raises(ValueError, match="schema"):
        write()
    assert not fs.exists("a.parquet")


def test_text_is_written_in_parts(fs: Any) -> None:
    rows = [{"number": number} for number in range(200_000)]
    with fs.open("rows.json", "w") as file:
        json.dump(rows, file)
    with fs.open("rows.json", "r") as file:
        assert json.load(file) == rows
