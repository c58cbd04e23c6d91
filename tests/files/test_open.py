"""Threads open files like those on disk, with all that Python offers for these."""

from __future__ import annotations

import asyncio
import csv
import io
import logging
import sys
import zipfile
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack

import pytest

import quorate
from quorate.client.generated.sync_files import SyncFiles
from quorate.errors import InvalidRequest, Unavailable


@pytest.fixture
def files() -> Iterator[SyncFiles]:
    with quorate.Client("memory:") as client:
        yield client.files


def test_text_is_read_and_written_by_line(files: SyncFiles) -> None:
    with files.open("a/words", "w") as written:
        assert isinstance(written, io.TextIOWrapper)
        written.writelines(["große\n", "Löwen\n"])
        assert not files.exists("a/words")
    with files.open("a/words") as read:
        assert list(read) == ["große\n", "Löwen\n"]
    with files.open("a/latin", "w", encoding="latin-1") as written:
        written.write("ß")
    assert files.read("a/latin") == b"\xdf"


def test_modules_of_python_use_the_files(files: SyncFiles) -> None:
    with files.open("rows.csv", "x", newline="") as table:
        csv.writer(table).writerows([["a", "b\nc"], ["1", "2"]])
    with files.open("rows.csv", newline="") as table:
        assert list(csv.reader(table)) == [["a", "b\nc"], ["1", "2"]]
    with files.open("all.zip", "wb") as archive, zipfile.ZipFile(archive, "w") as packed:
        packed.writestr("large", bytes(3_000_000))
        packed.writestr("small", "text")
    # This reads the end first.
    with files.open("all.zip", "rb") as found, zipfile.ZipFile(found) as unpacked:
        assert unpacked.read("small") == b"text"
        assert unpacked.read("large") == bytes(3_000_000)


def test_a_file_is_read_at_any_place_in_one_version(files: SyncFiles) -> None:
    data = bytes(range(256)) * 20_000
    files.write("a", data)
    with files.open("a", "rb") as file:
        files.write("a", b"new")
        assert file.seek(-3, io.SEEK_END) == len(data) - 3
        assert file.read() == data[-3:]
        file.seek(3_000_001)
        assert file.read(5) == data[3_000_001:3_000_006]
        file.seek(7)
        assert file.read() == data[7:]
        with pytest.raises(ValueError, match="-1"):
            file.seek(-1)
    with pytest.raises(FileNotFoundError):
        files.open("missing")


@pytest.mark.parametrize("mode", ["w", "wb"])
def test_an_error_in_a_with_publishes_nothing(files: SyncFiles, mode: str) -> None:
    files.write("a", b"old")
    new: str | bytes = "new" if mode == "w" else b"new"

    def fail() -> None:
        with files.open("a", mode) as file:
            file.write(new * 1_000_000)
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert files.read("a") == b"old"


def test_a_file_is_created_by_one(files: SyncFiles) -> None:
    slower = files.open("a", "xb")
    with files.open("a", "xb") as faster:
        faster.write(b"1")
    with pytest.raises(FileExistsError):
        slower.close()
    with pytest.raises(FileExistsError):
        files.open("a", "x")
    assert files.read("a") == b"1"


def test_a_file_that_could_not_be_written_does_not_appear() -> None:
    with quorate.Client("memory:") as client:
        file = client.files.open("a", "wb")
    with pytest.raises(InvalidRequest, match="closed"):
        file.write(bytes(2_000_000))
    with pytest.raises(Unavailable, match="a was not written: the client is closed"):
        file.close()
    assert file.closed


def test_a_file_that_nobody_closes_is_not_written(
    files: SyncFiles, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        files.open("a", "w").write("half")
    assert "a was not written, because it was never closed" in caplog.text
    assert not files.exists("a")


def test_files_are_changed_in_place(files: SyncFiles) -> None:
    with files.open("log", "a") as log:
        log.write("one\n")
    with files.open("log", "a") as log, files.open("log", "a") as other:
        other.write("two\n")
        log.write("three\n")
    assert sorted(files.read("log").split()) == [b"one", b"three", b"two"]
    with files.open("log", "r+b") as log:
        assert log.readline() == b"one\n"
        log.seek(0)
        log.write(b"ONE")
        log.seek(0, io.SEEK_END)
        log.write(b"end")
        log.truncate(log.tell() + 2)
        assert files.read("log")[:3] == b"one"
    assert files.read("log")[:3] == b"ONE"
    assert files.read("log")[-5:] == b"end\0\0"
    with files.open("log", "w+") as log:
        log.write("new")
        log.seek(0)
        assert log.read() == "new"
    assert files.read("log") == b"new"


def test_an_error_undoes_all_changes(files: SyncFiles) -> None:
    files.write("a", b"0123")

    def fail() -> None:
        with files.open("a", "r+b") as file:
            file.write(b"x" * 3_000_000)
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert files.read("a") == b"0123"
    with pytest.raises(FileNotFoundError):
        files.open("b", "r+")
    with pytest.raises(FileExistsError):
        files.open("a", "x+")


@pytest.mark.parametrize("mode", ["rw", "", "rbb", "+", "U"])
def test_other_modes_do_not_exist(files: SyncFiles, mode: str) -> None:
    with pytest.raises(InvalidRequest, match="mode"):
        files.open("a", mode)


def test_a_file_of_50_gb_with_few_bytes_costs_these_alone() -> None:
    size = 50_000_000_000
    with quorate.Client("memory:") as client:
        with client.files.open("a/large", "wb") as file:
            file.write(b"start")
        with client.files.open("a/large", "r+b") as file:
            file.seek(size - 3)
            file.write(b"end")
        assert client.files.info("a/large").size == size
        assert client.files.read("a/large", -5) == b"\0\0end"
        (disk,) = client.files.disks()
        assert disk.used == 8
        with client.files.open("a/large", "rb") as file:
            file.seek(size // 2)
            assert file.read(5) == bytes(5)


def test_only_written_bytes_are_written_back(files: SyncFiles) -> None:
    files.write("a", b"." * 1_000)
    with files.open("a", "r+b") as one:
        one.read(4)
        for place in (0, 900):
            one.seek(place)
            one.write(b"1")
        with files.open("a", "r+b") as two:
            two.seek(400)
            two.write(b"2")
    assert files.read("a").replace(b".", b"") == b"121"


def test_an_error_in_an_async_with_publishes_nothing(files: SyncFiles) -> None:
    async def fail() -> None:
        async with AsyncExitStack() as stack:
            stack.enter_context(files.open("a", "wb")).write(b"half")
            raise KeyError

    with pytest.raises(KeyError):
        asyncio.run(fail())
    assert not files.exists("a")


def test_an_exit_within_a_with_is_logged(
    files: SyncFiles, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(SystemExit), files.open("a", "w"):
        raise SystemExit(0)
    assert "a was not written, because its `with` block raised SystemExit(0)" in caplog.text


def test_no_file_has_a_negative_size(files: SyncFiles) -> None:
    files.write("a", b"precious")
    with files.open("a", "r+b") as file, pytest.raises(ValueError, match="invalid file offset -1"):
        file.truncate(-1)
    assert files.read("a") == b"precious"


@pytest.mark.parametrize("is_there", [False, True])
def test_of_two_who_open_a_file_to_write_and_read_the_last_to_close_wins(
    files: SyncFiles, *, is_there: bool
) -> None:
    if is_there:
        files.write("a/new", b"")
    with files.open("a/new", "w+b") as last, files.open("a/new", "w+b") as first:
        first.write(b"first and long")
        last.seek(1)
        last.write(b"last")
    assert files.read("a/new") == b"\0last"


def test_of_two_who_must_create_a_file_the_second_is_refused(files: SyncFiles) -> None:
    second = files.open("a/new", "x+b")
    with files.open("a/new", "x+b") as first:
        first.write(b"first")
    with pytest.raises(FileExistsError):
        second.close()
    assert files.read("a/new") == b"first"


@pytest.mark.parametrize("mode", ["w", "wb", "r+", "ab"])
def test_an_error_of_an_inner_exit_of_a_stack_publishes_nothing(mode: str) -> None:
    def write() -> None:
        with ExitStack() as stack:
            file = stack.enter_context(client.files.open("a/b", mode))
            stack.callback(lambda: 1 / 0)
            file.write(b"new" if "b" in mode else "new")

    with quorate.Client("memory:") as client:
        client.files.write("a/b", b"old")
        with pytest.raises(ZeroDivisionError):
            write()
        assert client.files.read("a/b") == b"old"


def test_text_is_not_published_after_an_interruption_in_pythons_buffer() -> None:
    def interrupt(_: object) -> None:
        raise KeyboardInterrupt

    with quorate.Client("memory:") as client:
        file = client.files.open("a/b", "w")
        file.write("kept by Python")
        file.buffer.write = interrupt
        with pytest.raises(KeyboardInterrupt):
            file.write("x" * 100_000)
        del file.buffer.write
        with pytest.raises(quorate.Unavailable, match="was not written"):
            file.close()
        assert not client.files.exists("a/b")


def test_no_line_is_skipped_after_an_interruption_in_the_decoder() -> None:
    def interrupt(frame, event: str, _) -> None:
        if event == "call" and frame.f_code.co_name == "decode":
            raise KeyboardInterrupt

    with quorate.Client("memory:") as client:
        client.files.write("a/b", b"".join(b"%d\n" % number for number in range(10_000)))
        with client.files.open("a/b", "r") as file:
            sys.setprofile(interrupt)
            with pytest.raises(KeyboardInterrupt):
                next(file)
            with pytest.raises(quorate.InvalidRequest, match="seek"):
                next(file)
            file.seek(0)
            assert list(map(int, file)) == list(range(10_000))
