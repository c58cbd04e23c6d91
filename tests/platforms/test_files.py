"""Files behave alike whichever calls the system has."""

from __future__ import annotations

import errno
import fcntl
import os
from contextlib import closing
from pathlib import Path, PurePath, PureWindowsPath

import fsspec
import msgspec
import pytest

from quorate import InvalidRequest
from quorate.files import file_copies
from quorate.platforms import file_names, files, procfs, syncs
from quorate.platforms.file_locks import holder_of, open_locked
from quorate.sorting.files.sources import expand
from quorate.transactions.encoding import values

F_FULLFSYNC = 51


@pytest.fixture(params=["", "pread preadv pwrite sendfile"], ids=["all calls", "as on Windows"])
def descriptor(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    for name in request.param.split():
        monkeypatch.delattr(os, name, raising=False)
    with files.opened(tmp_path / "file", os.O_RDWR | os.O_CREAT) as opened:
        yield opened


def test_an_offset_does_not_move_the_position(descriptor: int) -> None:
    os.write(descriptor, b"one\n")
    files.write_at(descriptor, b"three", 8)
    assert files.read_at(descriptor, 100, 8) == b"three"
    buffer = bytearray(3)
    assert (files.read_into(descriptor, memoryview(buffer), 0), buffer) == (3, b"one")
    os.write(descriptor, b"two\n")
    assert files.read_at(descriptor, 100, 0) == b"one\ntwo\nthree"


def test_a_range_is_copied_or_its_absence_is_reported(descriptor: int, tmp_path: Path) -> None:
    content = os.urandom(files.COPY_BYTES + 10)
    files.write_at(descriptor, content, 0)
    with (tmp_path / "copy").open("wb", buffering=0) as copy:
        files.copy_range(descriptor, copy.fileno(), 3, len(content))
        with pytest.raises(OSError, match="became shorter"):
            files.copy_range(descriptor, copy.fileno(), len(content), len(content) + 1)
    assert (tmp_path / "copy").read_bytes() == content[3:]


def test_an_allocated_file_takes_its_space(descriptor: int) -> None:
    files.allocate(descriptor, 1 << 20)
    found = os.fstat(descriptor)
    assert (found.st_size, found.st_blocks * 512 >= 1 << 20) == (1 << 20, True)


@pytest.mark.parametrize("sync", [syncs.sync, syncs.sync_data])
@pytest.mark.parametrize(
    ("failure", "expected"),
    [(0, ["full"]), (errno.ENOTSUP, ["full", "plain"]), (errno.EIO, ["full", "error"])],
)
def test_a_full_sync_falls_back_only_if_the_file_system_has_none(
    monkeypatch: pytest.MonkeyPatch, sync, failure: int, expected: list[str]
) -> None:
    happened = []

    def control(_: int, command: int) -> None:
        happened.append({F_FULLFSYNC: "full"}[command])
        if failure:
            raise OSError(failure, os.strerror(failure))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: happened.append("plain"))
    try:
        sync(99)
    except OSError:
        happened.append("error")
    assert happened == expected


def test_a_lock_is_seen_until_its_file_is_closed(tmp_path: Path) -> None:
    path = tmp_path / "lock"
    assert holder_of(path) is None
    held = open_locked(path, os.O_RDWR | os.O_CREAT)
    assert holder_of(path) == (os.getpid() if procfs.exists() else 0)
    with pytest.raises(BlockingIOError):
        open_locked(path, os.O_RDONLY, shared=True)
    os.close(held)
    assert holder_of(path) is None


def test_a_file_stays_if_no_link_can_take_its_place(tmp_path: Path, monkeypatch) -> None:
    def not_allowed(*_: object) -> None:
        raise PermissionError("a required privilege is not held by the client")

    (tmp_path / "file").write_text("kept")
    monkeypatch.setattr(os, "symlink", not_allowed)
    with pytest.raises(PermissionError):
        file_copies._make_link(tmp_path / "file", "elsewhere")
    assert (tmp_path / "file").read_text() == "kept"


@pytest.mark.parametrize(
    ("sent", "received"),
    [("reports\\may.csv", Path("reports/may.csv")), ("C:\\may.csv", PureWindowsPath("C:/may.csv"))],
)
def test_a_worker_reads_a_path_that_windows_has_recorded(sent: str, received: PurePath) -> None:
    stored = msgspec.msgpack.encode(["pathlib:WindowsPath", sent])
    assert values._unpack(msgspec.msgpack.encode(msgspec.msgpack.Ext(0, stored))) == received


def test_fsspec_does_not_flatten_two_spellings_into_one_file(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(file_names, "IGNORE_CASE", True)
    names = ["jan/Report.csv", "feb/report.csv"]
    cluster = fsspec.filesystem("quorate", cluster="memory:spellings", skip_instance_cache=True)
    with closing(cluster):
        cluster.pipe(dict.fromkeys(names, b"rows"))
        with pytest.raises(InvalidRequest, match="same name"):
            cluster.get(names, f"{tmp_path}/")
    assert list(tmp_path.iterdir()) == []


def test_a_sort_knows_its_old_output_by_another_spelling(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "Data").mkdir()
    (tmp_path / "data").mkdir(exist_ok=True)
    for name in ("in", "out"):
        (tmp_path / "Data" / name).touch()
    if not (tmp_path / "data/in").exists():  # as if the case were ignored
        (tmp_path / "data").rmdir()
        (tmp_path / "data").symlink_to("Data")
        monkeypatch.setattr(os.path, "realpath", os.path.abspath)
    assert expand([f"{tmp_path}/Data/*"], f"{tmp_path}/data/out") == (f"{tmp_path}/Data/in",)
