"""`quorate files` handles the cluster's files as the commands of a system handle its own."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.client.generated.sync_files import SyncFiles
from quorate.files.file_copies import ClusterPath, LocalPath, copy

from .commands import Done, here

HOME = f"command-line-{os.getpid()}"
"""Other processes test on the same cluster."""
TREE = {"1": b"one", "inner/2": bytes(2_000_000), "inner/deep/große Löwen": b"3"}


@pytest.fixture
def files(shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch) -> Iterator[SyncFiles]:
    url = shared_servers.cluster()
    monkeypatch.setenv("QUORATE_URL", url)
    with quorate.Client(url) as client:
        client.files.make_directory(HOME)
        yield client.files
        client.files.remove(HOME, recursive=True)


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    for name, data in TREE.items():
        path = tmp_path / "tree" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    (tmp_path / "tree/empty").mkdir()
    return tmp_path / "tree"


def run(capsys: pytest.CaptureFixture[str], *arguments: str) -> Done:
    done = here(capsys, "files", *arguments)
    assert done.code == 0, done.error
    return done


def refused(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    """Return the line with which a command refuses its arguments."""
    done = here(capsys, "files", *arguments)
    assert done.code == 2
    assert done.error.count("\n") == 1
    return done.error


def local(directory: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in directory.rglob("*")
        if path.is_file()
    }


def remote(files: SyncFiles, path: str) -> dict[str, bytes]:
    start = len(path) + 1
    return {
        info.path[start:]: files.read(info.path)
        for info in files.walk(path)
        if info.kind.value == "file"
    }


@pytest.mark.slow
@pytest.mark.usefixtures("files")
def test_a_file_is_copied_both_ways(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "report.csv").write_bytes(b"a,b\n")
    run(capsys, "cp", f"{tmp_path}/report.csv", f"quorate:{HOME}/")
    run(capsys, "cp", f"quorate:{HOME}/report.csv", f"quorate:{HOME}/other/copy.csv")
    run(capsys, "cp", f"quorate:{HOME}/other/copy.csv", f"{tmp_path}/back/")
    assert (tmp_path / "back/copy.csv").read_bytes() == b"a,b\n"
    assert run(capsys, "cat", f"{HOME}/report.csv", f"{HOME}/report.csv").out == "a,b\na,b\n"
    assert run(capsys, "cp", f"quorate:{HOME}/report.csv", "-").out == "a,b\n"


@pytest.mark.slow
def test_directories_are_copied_both_ways(
    files: SyncFiles, tree: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    done = run(capsys, "cp", "-r", str(tree), f"quorate:{HOME}/a", "--json")
    assert json.loads(done.out) == {"files": 3, "bytes": sum(map(len, TREE.values()))}
    assert remote(files, f"{HOME}/a") == TREE
    assert files.exists(f"{HOME}/a/empty")
    # A directory that exists gets the copy, as with cp.
    run(capsys, "cp", "-r", f"quorate:{HOME}/a", f"quorate:{HOME}")
    run(capsys, "cp", "-r", f"quorate:{HOME}/a", f"quorate:{HOME}/b")
    run(capsys, "cp", "-r", f"quorate:{HOME}/a", f"quorate:{HOME}/b")
    assert remote(files, f"{HOME}/b/a") == TREE
    run(capsys, "cp", "-r", f"quorate:{HOME}/a", str(tmp_path / "back"))
    assert local(tmp_path / "back") == TREE
    assert (tmp_path / "back/empty").is_dir()


def test_a_copy_that_fails_leaves_nothing(files: SyncFiles, tree: Path) -> None:
    before = sorted(tree.parent.rglob("*"))

    async def fail() -> None:
        def stop(done: int, total: int) -> None:
            if done > total // 2:
                raise KeyError

        async with quorate.AsyncClient() as client:
            place = ClusterPath(client.files, f"{HOME}/a")
            with pytest.raises(KeyError):
                await copy([LocalPath(tree)], place, stop, recursive=True)
            await copy([LocalPath(tree)], place, lambda *_: None, recursive=True)
            with pytest.raises(KeyError):
                await copy([place], LocalPath(tree.parent / "b"), stop, recursive=True)

    asyncio.run(fail())
    assert [info.path for info in files.list(HOME)] == [f"{HOME}/a"]
    assert sorted(tree.parent.rglob("*")) == before


@pytest.mark.slow
@pytest.mark.system
def test_an_interrupted_copy_leaves_nothing(files: SyncFiles) -> None:
    command = [sys.executable, "-m", "quorate", "files", "cp", "-", f"quorate:{HOME}/a"]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as running:
        assert running.stdin is not None
        # More than a pipe holds, so it is reading.
        running.stdin.write(bytes(3_000_000))
        running.stdin.flush()
        running.send_signal(signal.SIGINT)
        assert running.wait(30) == 130
    assert files.list(HOME) == []


@pytest.mark.slow
@pytest.mark.system
def test_standard_input_may_be_a_pipe_or_a_file(files: SyncFiles, tree: Path) -> None:
    command = [sys.executable, "-m", "quorate", "files", "cp", "-", f"quorate:{HOME}/a"]
    subprocess.run(command, input=b"1" * 3_000_000, check=True)
    assert files.read(f"{HOME}/a") == b"1" * 3_000_000
    for path in (tree / "inner/2", Path("/dev/null")):
        with path.open("rb") as file:
            subprocess.run(command, stdin=file, check=True)
        assert files.read(f"{HOME}/a") == path.read_bytes()


def test_directories_are_listed_and_measured(
    files: SyncFiles, capsys: pytest.CaptureFixture[str]
) -> None:
    files.write(f"{HOME}/a/1", bytes(2048))
    files.write(f"{HOME}/b", b"")
    assert run(capsys, "ls", HOME).out == "a/\nb\n"
    assert run(capsys, "ls", "-l", f"{HOME}/a").out.split()[:2] == ["2.0", "KiB"]
    (row,) = map(json.loads, run(capsys, "ls", f"quorate:{HOME}/b", "--json").out.splitlines())
    assert (row["path"], row["kind"], row["bytes"]) == (f"{HOME}/b", "file", 0)
    assert run(capsys, "du", HOME).out.split() == ["2.0", "KiB", "2", "files", HOME]
    done = run(capsys, "du", f"{HOME}/a/1", "--json")
    assert json.loads(done.out) == {"path": f"{HOME}/a/1", "files": 1, "bytes": 2048}


@pytest.mark.slow
def test_files_are_moved_and_removed(files: SyncFiles, capsys: pytest.CaptureFixture[str]) -> None:
    run(capsys, "mkdir", f"{HOME}/a/b", f"{HOME}/c")
    files.write(f"{HOME}/1", b"")
    run(capsys, "mv", f"{HOME}/1", f"{HOME}/2")
    run(capsys, "mv", f"{HOME}/2", f"{HOME}/a", f"{HOME}/c")
    assert run(capsys, "ls", f"{HOME}/c").out == "2\na/\n"
    run(capsys, "rm", f"{HOME}/c/2")
    assert "not empty" in refused(capsys, "rm", f"{HOME}/c")
    run(capsys, "rm", "-r", f"{HOME}/c")
    assert files.list(HOME) == []


@pytest.mark.slow
def test_a_wrong_argument_gets_one_line(
    files: SyncFiles, tree: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "does not exist" in refused(capsys, "cat", f"{HOME}/missing")
    assert "missing does not exist" in refused(capsys, "cp", "missing", "quorate:a")
    assert "copy it with -r" in refused(capsys, "cp", str(tree), "quorate:a")
    assert "must be in the cluster" in refused(capsys, "cp", "a", "b")
    assert "within this machine" in refused(capsys, "cp", str(tree), f"quorate:{HOME}", "b")
    assert "needs a target file" in refused(capsys, "cp", "-", "quorate:a/")
    (tree / "circle").symlink_to(tree)
    assert "link" in refused(capsys, "cp", "-r", str(tree), f"quorate:{HOME}/a")
    assert files.list(HOME) == []


def test_names_can_only_be_read_on_a_terminal(
    files: SyncFiles, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    name = "red\x1b[31m\nline"
    files.write(f"{HOME}/{name}", b"")
    assert run(capsys, "ls", HOME).out == f"{name}\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert run(capsys, "ls", HOME).out == "red\\x1b[31m\\nline\n"
    assert "\\x1b" in refused(capsys, "ls", f"{HOME}/{name}/below")


@pytest.mark.slow
def test_removed_files_are_listed_and_restored(
    files: SyncFiles, capsys: pytest.CaptureFixture[str]
) -> None:
    files.write(f"{HOME}/report", b"text")
    run(capsys, "trash", HOME, "--days", "0.5")
    run(capsys, "rm", f"{HOME}/report")
    assert run(capsys, "trash", HOME).out.endswith(f" {HOME}/report\n")
    assert json.loads(run(capsys, "trash", "--json", HOME).out)["size"] == 4
    run(capsys, "restore", f"{HOME}/report")
    assert run(capsys, "cat", f"{HOME}/report").out == "text"
    assert "nothing to restore" in refused(capsys, "restore", f"{HOME}/report")


def test_a_quota_is_set_shown_and_removed(
    files: SyncFiles, capsys: pytest.CaptureFixture[str]
) -> None:
    files.write(f"{HOME}/report", b"text")
    run(capsys, "quota", HOME, "--bytes", "2K", "--files", "9")
    shown = " ".join(run(capsys, "quota", HOME).out.split())
    assert shown == f"4 bytes of 2.0 KiB 1 of 9 files {HOME}"
    assert json.loads(run(capsys, "quota", HOME, "--json").out)["max_files"] == 9
    run(capsys, "quota", HOME, "--none")
    assert run(capsys, "quota", HOME).out == ""


def test_the_nodes_tell_their_room_and_whether_copies_are_missing(
    files: SyncFiles, capsys: pytest.CaptureFixture[str]
) -> None:
    files.write(f"{HOME}/report", b"text")
    rows = [json.loads(line) for line in run(capsys, "df", "--json").out.splitlines()]
    assert [row["node"] for row in rows] == ["node1", "node2", "node3"]
    assert all(0 < row["free"] <= row["total"] for row in rows)
    assert "free of" in run(capsys, "df").out
    assert run(capsys, "check", HOME, "--read").out == "files: 1, problems: 0\n"
