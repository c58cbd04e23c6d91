"""A mount has named pipes and sockets, and programs get along without hard links."""

from __future__ import annotations

import os
import socket
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path

import fsspec
import pytest
from tests.files import test_mount
from tests.files.two_mounts import Machines, error_of, two_mounts
from tests.teams.teams import ROOT

from quorate.errors import PathMissing

pytestmark = test_mount.pytestmark


@pytest.fixture(scope="module")
def mounts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with two_mounts(tmp_path_factory.mktemp("mounts")) as started:
        yield started


@pytest.fixture
def two(mounts: Machines) -> Machines:
    return mounts.inner()


def run(*command: object) -> subprocess.CompletedProcess[str]:
    words, environment = list(map(str, command)), os.environ | {"LC_ALL": "C"}
    return subprocess.run(words, capture_output=True, text=True, check=False, env=environment)


def test_a_named_pipe_connects_the_programs_of_one_mount(two: Machines) -> None:
    os.mkfifo(two.here / "pipe", 0o640)
    assert (two.there / "pipe").stat().st_mode == stat.S_IFIFO | 0o640
    with subprocess.Popen(["cat", two.there / "pipe"], stdout=subprocess.PIPE) as reader:
        (two.there / "pipe").write_bytes(b"through")
        assert reader.communicate()[0] == b"through"
    reading = os.open(two.there / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    assert error_of(os.open, two.here / "pipe", os.O_WRONLY | os.O_NONBLOCK) == "ENXIO"
    os.close(reading)


def test_a_socket_connects_the_programs_of_one_mount(
    two: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(two.here)  # an address has at most 107 bytes
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind("socket")
        server.listen()
        (two.there / "socket").rename(two.there / "moved")
        client.connect("moved")
        with server.accept()[0] as served:
            client.sendall(b"hello")
            assert served.recv(5) == b"hello"
        monkeypatch.chdir(two.there)
        with socket.socket(socket.AF_UNIX) as far:
            assert error_of(far.connect, "moved") == "ECONNREFUSED"


def test_other_clients_keep_a_pipe_but_never_take_it_for_a_file(two: Machines) -> None:
    files = two.client.files
    os.mkfifo(two.here / "pipe")
    with pytest.raises(PathMissing):
        files.read(f"{two.path}/pipe")
    system = fsspec.filesystem("quorate", url=two.url, credentials=ROOT, skip_instance_cache=True)
    assert [each["type"] for each in system.ls(two.path)] == ["other"]
    system.close()
    files.rename(f"{two.path}/pipe", f"{two.path}/moved")
    assert (two.here / "moved").is_fifo()
    files.write(f"{two.path}/moved", b"a file")
    assert (two.here / "moved").read_bytes() == b"a file"


@pytest.mark.parametrize("command", [("cp", "-a"), ("rsync", "-a")], ids=" ".join)
def test_copies_of_a_tree_have_its_pipes_and_sockets(
    two: Machines, tmp_path: Path, command: tuple[str, str]
) -> None:
    os.mkfifo(tmp_path / "pipe")
    os.mknod(tmp_path / "socket", stat.S_IFSOCK | 0o600)
    for each in tmp_path.iterdir():
        os.utime(each, (1_000, 1_000))
    assert run(*command, f"{tmp_path}/.", two.here).returncode == 0
    for name in ("pipe", "socket"):
        copy, source = (two.there / name).stat(), (tmp_path / name).stat()
        assert (copy.st_mode, copy.st_mtime_ns) == (source.st_mode, source.st_mtime_ns)


def test_git_clones_a_repository_on_the_same_mount_and_finds_it_clean(two: Machines) -> None:
    origin, clone = two.here / "origin", two.here / "clone"
    run("git", "init", origin)
    for number in range(5):
        (origin / str(number)).write_text(str(number))
    run("git", "-C", origin, "add", ".")
    run("git", "-C", origin, "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-ma")
    assert run("git", "clone", origin, clone).returncode == 0
    assert (clone / "4").read_text() == "4"
    assert run("git", "-C", clone, "diff-index", "--quiet", "HEAD").returncode == 0
    assert run("git", "-C", clone, "fsck").returncode == 0


def test_rsync_copies_what_it_would_link_to_an_earlier_backup(
    two: Machines, tmp_path: Path
) -> None:
    (tmp_path / "file").write_text("same")
    run("rsync", "-a", f"{tmp_path}/", two.here / "first")
    linked = f"--link-dest={two.here}/first"
    assert run("rsync", "-a", linked, f"{tmp_path}/", two.here / "second").returncode == 0
    assert (two.there / "second/file").read_text() == "same"


@pytest.mark.parametrize(
    ("linking", "copying"),
    [(("cp", "-a"), ("cp", "-a", "--no-preserve=links")), (("rsync", "-aH"), ("rsync", "-a"))],
    ids=["cp", "rsync"],
)
def test_programs_that_insist_on_hard_links_say_so_and_can_be_told_to_copy(
    two: Machines, tmp_path: Path, linking: tuple[str, ...], copying: tuple[str, ...]
) -> None:
    (tmp_path / "one").write_text("same")
    (tmp_path / "two").hardlink_to(tmp_path / "one")
    refused = run(*linking, f"{tmp_path}/.", two.here / "linked")
    assert refused.returncode != 0
    assert "Operation not permitted" in refused.stderr
    assert run(*copying, f"{tmp_path}/.", two.here / "copied").returncode == 0
    assert [each.read_text() for each in (two.there / "copied").iterdir()] == ["same"] * 2
