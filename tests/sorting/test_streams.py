"""`quorate sort` works in a pipeline, and pipes and devices stay what they are."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.cli.commands import here

import quorate
from quorate.errors import ConfigurationError, DiskFull
from quorate.sorting import generate_records

COMMAND = [sys.executable, "-m", "quorate", "sort"]


@pytest.mark.slow
def test_standard_input_is_sorted_to_standard_output() -> None:
    lines = "".join(f"{number} x\n" for number in (10, 9, 9, 100))
    done = subprocess.run(
        [*COMMAND, "-nru"], input=lines, capture_output=True, text=True, check=True
    )
    assert done.stdout == "100 x\n10 x\n9 x\n"
    assert not done.stderr


@pytest.mark.slow
def test_a_file_that_the_shell_opened_is_continued(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("b\na\n")
    output.write_text("before\n")
    with output.open("a") as file:
        subprocess.run([*COMMAND, path], stdout=file, check=True)
    assert output.read_text() == "before\na\nb\n"
    assert sorted(each.name for each in tmp_path.iterdir()) == ["in", "out"]


@pytest.mark.slow
def test_a_reader_that_stops_early_is_no_error(tmp_path: Path) -> None:
    path = tmp_path / "in"
    path.write_text("line\n" * 100_000)
    reading, writing = os.pipe()
    os.close(reading)
    done = subprocess.run([*COMMAND, path], stdout=writing, stderr=subprocess.PIPE, check=False)
    os.close(writing)
    assert (done.returncode, done.stderr) == (141, b"")


def test_a_named_pipe_stays_one(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    os.mkfifo(source)
    os.mkfifo(target)
    found: list[str] = []
    helpers = [
        threading.Thread(target=source.write_text, args=("b\na\n",), daemon=True),
        threading.Thread(target=lambda: found.append(target.read_text()), daemon=True),
    ]
    for helper in helpers:
        helper.start()
    quorate.sort(source, target)
    for helper in helpers:
        helper.join()
    assert found == ["a\nb\n"]
    assert target.is_fifo()
    with pytest.raises(ConfigurationError, match="is a pipe or a device"):
        quorate.sort(tmp_path / "absent", target, files=2)


def test_sockets_are_read_and_written_as_pipes_are() -> None:
    # Node.js gives them to the programs that it starts.
    (source, writer), (target, reader) = socket.socketpair(), socket.socketpair()
    with source, writer, target, reader:
        writer.sendall(b"b\na\n")
        writer.shutdown(socket.SHUT_WR)
        quorate.sort(f"/dev/fd/{source.fileno()}", f"/dev/fd/{target.fileno()}")
        assert reader.recv(100) == b"a\nb\n"


def test_a_full_directory_for_temporary_files_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "in").write_text("b\na\n")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    with pytest.raises(DiskFull, match="or set TMPDIR to another directory"):
        quorate.sort(tmp_path / "in", "/dev/stdout")


def test_a_sort_that_waits_for_a_pipe_can_be_cancelled(tmp_path: Path) -> None:
    source = tmp_path / "source"
    os.mkfifo(source)

    async def cancel_when_it_reads() -> None:
        sorting = asyncio.create_task(quorate.sort_async(source, tmp_path / "out"))
        writer = await asyncio.to_thread(os.open, source, os.O_WRONLY)
        sorting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await sorting
        os.close(writer)

    asyncio.run(cancel_when_it_reads())
    assert list(tmp_path.iterdir()) == [source]


def test_check_tells_whether_a_file_is_sorted(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "in"
    path.write_text("9\n10\n10\n")
    assert here(capsys, "sort", "-c", "-n", str(path)) == (0, "", "")
    assert (
        here(capsys, "sort", "-c", str(path)).error == f"quorate: {path}: row 2 is out of order\n"
    )
    assert (
        here(capsys, "sort", "-cnu", str(path)).error == f"quorate: {path}: 1 keys are repeated\n"
    )


def test_options_of_lines_work_for_files_with_columns(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "in.csv"
    path.write_text("a,b\n1,10\n2,9\n")
    assert here(capfd, "sort", "-t,", "-k2n", str(path)).out == "a,b\n2,9\n1,10\n"
    assert here(capfd, "sort", "-rn", "--key", "b", str(path)).out == "a,b\n1,10\n2,9\n"
    assert here(capfd, "sort", "-r", "--key", "b:desc", str(path)).out == "a,b\n2,9\n1,10\n"
    assert "-f, -V and -b are for lines" in here(capfd, "sort", "-f", "--key", "b", str(path)).error


@pytest.mark.slow
@pytest.mark.parametrize("name", ["link", "/dev/./stdout", "/proc/thread-self/fd/1", "all"])
def test_a_file_that_standard_output_appends_to_is_never_replaced(
    tmp_path: Path, name: str
) -> None:
    (tmp_path / "in").write_text("b\na\n")
    (tmp_path / "all").write_text("before\n")
    (tmp_path / "link").symlink_to("/dev/stdout")
    with (tmp_path / "all").open("a") as file:
        subprocess.run([*COMMAND, "in", "-o", name], stdout=file, cwd=tmp_path, check=True)
    assert (tmp_path / "all").read_text() == "before\na\nb\n"


def test_records_are_appended_to_an_open_file(tmp_path: Path) -> None:
    (tmp_path / "all").write_text("before")
    with (tmp_path / "all").open("a") as file:
        assert generate_records(f"/dev/fd/{file.fileno()}", 2) == 200
    assert (tmp_path / "all").stat().st_size == 206
