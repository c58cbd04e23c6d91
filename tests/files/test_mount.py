"""Programs that know nothing of Quorate use a mounted directory like any other."""

from __future__ import annotations

import asyncio
import errno
import mmap
import os
import random
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.files.mount_process import Mount
from tests.system import ordinary_user
from tests.teams.teams import ROOT, Team
from tests.waiting import until

import quorate
from quorate.local_cluster import LocalCluster

PROGRAMS = ("fusermount3", "fio", "rsync", "git")
MISSING = [name for name in PROGRAMS if shutil.which(name) is None]
NO_FUSE = "" if Path("/dev/fuse").exists() else "this machine has no /dev/fuse"
pytestmark = [
    pytest.mark.system,
    # Some systems keep /dev/fuse for root, and only root can give files away.
    pytest.mark.root,
    pytest.mark.skipif(
        bool(NO_FUSE or MISSING),
        reason=NO_FUSE or f"make peers installs what is missing: {', '.join(MISSING)}",
    ),
]
Run = Callable[..., str]


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with ordinary_user.directory() as directory:
        cluster = ordinary_user.drop_root(LocalCluster(directory, 3, 0))
        cluster.start()
        try:
            asyncio.run(cluster.ready())
            yield cluster.url
        finally:
            cluster.stop()


@pytest.fixture(scope="module")
def mounted(url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, str]]:
    """A directory, and its path in the cluster."""
    directory = tmp_path_factory.mktemp("mounted")
    path = f"mount-{os.getpid()}"
    with quorate.Client(url) as client:
        client.files.make_directory(path)
    mount = Mount(url, directory, path)
    yield directory, path
    assert mount.end() == 0
    assert not os.path.ismount(directory)


@pytest.fixture
def here(mounted: tuple[Path, str]) -> Iterator[Path]:
    """A new directory below the mounted one."""
    directory = Path(tempfile.mkdtemp(dir=mounted[0]))
    yield directory
    shutil.rmtree(directory)


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def names_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_random_writes_are_read_again(here: Path) -> None:
    job = ["--name=a", "--size=4m", "--rw=randwrite", "--bsrange=512-64k", "--fsync=50"]
    run("fio", *job, "--verify=crc32c", "--end_fsync=1", "--fallocate=none", cwd=here)
    run("fio", *job, "--verify=crc32c", "--verify_only=1", "--fallocate=none", cwd=here)


@pytest.mark.slow
def test_git_works_there(here: Path, tmp_path: Path) -> None:
    git = ("git", "-c", "user.name=a", "-c", "user.email=a@b", "-c", "init.defaultBranch=main")
    origin = tmp_path / "origin"
    run(*git, "init", "-q", origin, cwd=tmp_path)
    for number in range(5):
        (origin / f"{number}").write_text(f"{number}\n" * 1_000)
    run(*git, "add", ".", cwd=origin)
    run(*git, "commit", "-qm", "first", cwd=origin)
    run(*git, "clone", "-q", origin, "copy", cwd=here)
    copy = here / "copy"
    (copy / "0").write_text("changed")
    run(*git, "commit", "-qam", "second", cwd=copy)
    run(*git, "fsck", "--strict", cwd=copy)
    assert run(*git, "status", "--short", cwd=copy) == ""
    assert run(*git, "log", "--format=%s", cwd=copy).split() == ["second", "first"]


@pytest.mark.slow
def test_rsync_has_nothing_to_do_the_second_time(here: Path, tmp_path: Path) -> None:
    source, back = tmp_path / "source", tmp_path / "back"
    (source / "inner").mkdir(parents=True)
    (source / "a").write_bytes(random.Random(1).randbytes(100_000))
    (source / "a").chmod(0o751)
    (source / "inner/old").write_text("old")
    (source / "inner/link").symlink_to("old")
    os.utime(source / "inner/old", ns=(0, 123_456_789_012_345_678))
    os.utime(source / "inner", (1, 1_000))
    for start, end in ((source, here / "copy"), (here / "copy", back)):
        assert "inner/old" in run("rsync", "-ai", f"{start}/", end, cwd=here)
        assert run("rsync", "-ai", f"{start}/", end, cwd=here) == ""
    assert (back / "inner/old").stat().st_mtime_ns == 123_456_789_012_345_678
    assert (back / "a").read_bytes() == (source / "a").read_bytes()


def test_an_editor_replaces_a_file_that_others_have_open(here: Path) -> None:
    file = here / "text"
    file.write_text("old")
    with file.open() as reader:
        with (here / "text~").open("w") as new:
            new.write("new")
            new.flush()
            os.fsync(new.fileno())
        (here / "text~").rename(file)
        assert (reader.read(), file.read_text()) == ("old", "new")
    assert names_in(here) == ["text"]


def test_a_removed_file_lives_on_while_it_is_open(here: Path) -> None:
    file = here / "a"
    file.write_bytes(b"0123456789")
    with file.open("r+b") as opened:
        file.unlink()
        assert names_in(here) == []
        assert os.fstat(opened.fileno()).st_nlink == 0
        opened.seek(5)
        opened.write(b"x")
        opened.truncate(8)
        opened.seek(0)
        assert opened.read() == b"01234x67"
        assert os.fstat(opened.fileno()).st_size == 8


def test_files_grow_and_shrink(here: Path) -> None:
    file = here / "a"
    file.write_bytes(b"0123456789")
    os.truncate(file, 3)
    os.truncate(file, 6)
    assert file.read_bytes() == b"012\0\0\0"
    first, second = file.open("ab", 0), file.open("ab", 0)
    with first, second:
        for number in range(3):
            first.write(b"a%d" % number)
            second.write(b"b%d" % number)
    assert file.read_bytes() == b"012\0\0\0a0b0a1b1a2b2"
    with (here / "sparse").open("wb") as sparse:
        sparse.seek(1 << 40)
        sparse.write(b"end")
    assert (here / "sparse").stat().st_blocks < 10


def test_links_times_and_attributes_are_kept(here: Path) -> None:
    (here / "a").write_text("text")
    (here / "link").symlink_to("a")
    assert (here / "link").read_text() == "text"
    assert (here / "link").readlink() == Path("a")
    os.setxattr(here / "a", "user.note", b"\0\xff")
    assert os.listxattr(here / "a") == ["user.note"]
    (here / "a").chmod(0o4750)
    os.chown(here / "a", 5, 6)
    os.utime(here / "a", ns=(0, 1_234_567_890))
    (here / "a").rename(here / "b")
    found = (here / "b").stat()
    assert (found.st_uid, found.st_gid, found.st_mtime_ns) == (5, 6, 1_234_567_890)
    assert os.getxattr(here / "b", "user.note") == b"\0\xff"


def test_any_name_is_possible(here: Path) -> None:
    names = ["x" * 255, os.fsdecode(b"\xff\xfe no UTF-8"), "große Löwen", "line\nbreak"]
    for name in names:
        (here / name).write_bytes(os.fsencode(name))
    assert names_in(here) == sorted(names)
    assert (here / names[1]).read_bytes() == b"\xff\xfe no UTF-8"


def test_errors_have_the_numbers_of_posix(here: Path) -> None:
    (here / "file").write_text("")
    (here / "full/inner").mkdir(parents=True)

    def number(function: Callable[..., object], *arguments: object) -> str:
        with pytest.raises(OSError, match="Errno") as caught:
            function(*arguments)
        return errno.errorcode[caught.value.errno or 0]

    assert number(os.rmdir, here / "full") == "ENOTEMPTY"
    assert number(os.rmdir, here / "file") == "ENOTDIR"
    assert number(os.unlink, here / "full") == "EISDIR"
    assert number(os.rename, here / "file", here / "full") == "EISDIR"
    assert number(os.rename, here / "full", here / "full/inner/new") == "EINVAL"
    assert number(os.open, here / "file", os.O_CREAT | os.O_EXCL) == "EEXIST"
    assert number(os.open, here / "missing", os.O_RDONLY) == "ENOENT"
    assert number(os.link, here / "file", here / "hard") == "EPERM"
    assert number(os.mknod, here / "device", stat.S_IFCHR | 0o600, os.makedev(1, 3)) == "EPERM"
    assert number(os.setxattr, here / "file", "trusted.a", b"") == errno.errorcode[errno.ENOTSUP]


def test_a_full_quota_is_an_error_of_posix(here: Path, mounted: tuple[Path, str], url: str) -> None:
    with quorate.Client(url) as client:
        client.files.set_quota(mounted[1], max_bytes=1_000_000)
        try:
            (here / "fits").write_bytes(bytes(900_000))
            with pytest.raises(OSError, match="quota exceeded"):
                (here / "more").write_bytes(bytes(200_000))
            (here / "fits").unlink()
            (here / "more").write_bytes(bytes(200_000))
            space = os.statvfs(here)
            assert space.f_blocks * space.f_frsize <= 1_000_000
        finally:
            client.files.set_quota(mounted[1])


def test_python_and_programs_see_each_others_files(
    here: Path, mounted: tuple[Path, str], url: str
) -> None:
    path = f"{mounted[1]}/{here.name}"
    with quorate.Client(url) as client:
        files = client.files
        (here / "a").write_text("from the mount")
        assert files.read(f"{path}/a") == b"from the mount"
        for text in ("short", "a longer text"):
            files.write(f"{path}/a", text.encode())
            assert (here / "a").read_text() == text
        with (here / "a").open("a") as file:
            file.write("!")
            assert files.read(f"{path}/a") == b"a longer text"
        assert files.read(f"{path}/a") == b"a longer text!"
        with (here / "a").open("a") as file, files.open(f"{path}/a", "a") as other:
            file.write("1")
            other.write("2")
        assert (here / "a").read_text() == "a longer text!21"
        files.write(f"{path}/a", b"a longer text!")
        (here / "link").symlink_to("a")
        assert files.read(f"{path}/link") == b"a longer text!"
        kinds = {info.path.rpartition("/")[2]: info.kind.value for info in files.list(path)}
        assert kinds == {"a": "file", "link": "link"}


def test_the_command_line_shows_and_copies_links(
    here: Path, mounted: tuple[Path, str], url: str, tmp_path: Path
) -> None:
    (here / "link").symlink_to("a")
    command = (sys.executable, "-m", "quorate", "files")
    path = f"{mounted[1]}/{here.name}"
    assert "link -> a" in run(*command, "ls", "--url", url, path, cwd=tmp_path)
    run(*command, "cp", "--url", url, "-r", f"quorate:{path}", "copy", cwd=tmp_path)
    assert (tmp_path / "copy/link").readlink() == Path("a")


def test_a_killed_process_leaves_a_directory_that_can_be_mounted_again(
    url: str, mounted: tuple[Path, str], here: Path, tmp_path: Path
) -> None:
    path = f"{mounted[1]}/{here.name}"
    (here / "a").write_text("text")
    Mount(url, tmp_path, path).end(signal.SIGKILL)
    again = Mount(url, tmp_path, path)
    try:
        assert (tmp_path / "a").read_text() == "text"
        descriptor = os.open(tmp_path / "b", os.O_CREAT | os.O_WRONLY)
        os.write(descriptor, b"not closed")
    finally:
        assert again.end(signal.SIGINT) == 0
    with pytest.raises(OSError, match="not connected"):
        os.close(descriptor)
    assert names_in(tmp_path) == []
    assert (here / "b").read_text() == "not closed"


def test_memory_that_is_mapped_to_a_file_is_written_after_that_was_closed(here: Path) -> None:
    file = here / "a"
    file.write_bytes(bytes(10_000))
    with file.open("r+b") as opened:
        mapped = mmap.mmap(opened.fileno(), 10_000)
    mapped[5_000:5_005] = b"hello"
    mapped.close()
    assert file.read_bytes()[4_999:5_006] == b"\0hello\0"


class Twins:
    """The same file in a mounted and a local directory, which gets the same calls."""

    def __init__(self, *places: Path, chance: random.Random) -> None:
        self.places = places
        self.opened = [os.open(place, os.O_CREAT | os.O_RDWR) for place in places]
        self._chance = chance

    def _place(self) -> tuple[int, int]:
        """Return where to do something, and with how many bytes."""
        start = self._chance.randrange(os.fstat(self.opened[1]).st_size + 5_000)
        return start, int(2 ** self._chance.uniform(0, 18))

    def write(self) -> None:
        start, length = self._place()
        data = self._chance.randbytes(length)
        assert [os.pwrite(each, data, start) for each in self.opened] == [length] * 2

    def read(self) -> None:
        start, length = self._place()
        found, expected = (os.pread(each, length, start) for each in self.opened)
        assert found == expected

    def append(self) -> None:
        for place in self.places:
            with place.open("ab") as file:
                file.write(b"appended")

    def cut(self) -> None:
        size, _ = self._place()
        for each in self.opened:
            os.ftruncate(each, size)

    def write_mapped(self) -> None:
        start, _ = self._place()
        size = os.fstat(self.opened[1]).st_size
        for each in self.opened if size else ():
            with mmap.mmap(each, size) as mapped:
                mapped[start % size] = 7

    def rename(self) -> None:
        self.close()
        for place in self.places:
            place.rename(place.with_name("moved")).rename(place)
        self.opened = [os.open(place, os.O_RDWR) for place in self.places]

    def close(self) -> None:
        for each in self.opened:
            os.close(each)


@pytest.mark.parametrize(
    ("seed", "calls"),
    [(0, 100), *(pytest.param(seed, 400, marks=pytest.mark.soak) for seed in range(1, 30))],
)
def test_random_calls_do_what_they_do_on_a_local_disk(
    here: Path, mounted: tuple[Path, str], url: str, tmp_path: Path, seed: int, calls: int
) -> None:
    chance = random.Random(seed)
    twins = Twins(here / "file", tmp_path / "file", chance=chance)
    often = [twins.write, twins.read] * 4
    with quorate.Client(url) as client:
        for _ in range(calls):
            chance.choice([*often, twins.append, twins.cut, twins.write_mapped, twins.rename])()
            if chance.random() < 0.05:
                os.fsync(twins.opened[0])
                found = client.files.read(f"{mounted[1]}/{here.name}/file")
                assert found == (tmp_path / "file").read_bytes()
    twins.close()
    assert (here / "file").read_bytes() == (tmp_path / "file").read_bytes()


@pytest.mark.soak
def test_calls_fail_while_the_cluster_is_away_and_work_again_later(tmp_path: Path) -> None:
    directory = tmp_path / "mounted"
    directory.mkdir()
    cluster = ordinary_user.drop_root(LocalCluster(tmp_path / "nodes", 3, 0, 0))
    for node in cluster.nodes:
        node.start()
    processes = [node.process for node in cluster.nodes if node.process]
    asyncio.run(cluster.ready())
    mount = Mount(cluster.url, directory, "", "--timeout", "2")
    try:
        descriptor = os.open(directory / "a", os.O_CREAT | os.O_WRONLY)
        os.write(descriptor, b"written")
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        for call in (lambda: names_in(directory), lambda: os.fsync(descriptor)):
            with pytest.raises(OSError, match="Input/output error"):
                call()
        for process in processes:
            process.send_signal(signal.SIGCONT)
        until(lambda: works(lambda: os.fsync(descriptor)))
        os.close(descriptor)
        assert (directory / "a").read_bytes() == b"written"
        processes[0].kill()
        (directory / "b").write_bytes(bytes(3_000_000))
        assert (directory / "b").stat().st_size == 3_000_000
    finally:
        assert mount.end() == 0
        for process in processes:
            process.kill()
            process.wait()


def works(call: Callable[[], object]) -> bool:
    """Return whether a call raises no error."""
    try:
        call()
    except OSError:
        return False
    return True


def test_a_team_mounts_its_top_directory() -> None:
    with ordinary_user.directory() as directory, tempfile.TemporaryDirectory() as place:
        cluster = ordinary_user.drop_root(LocalCluster(directory, 1, 0))
        cluster.start()
        try:
            with quorate.Client(cluster.url, credentials=ROOT, timeout=60) as root:
                root.accounts.add_user("root", ROOT.password)
                root.accounts.grant_role("root", "root")
                root.accounts.enable()
                root.files.write("blue/file", b"blue")
                root.files.make_directory("red")
                root.files.keep_removed("red", 60)
                Team("red", cluster, root).client.close()
            mount = Mount(cluster.url, Path(place), "/", "--user", "red:red")
            try:
                own = Path(place, "red")
                assert list(Path(place).iterdir()) == [own]
                (own / "a").mkdir()
                (own / "a/file").write_bytes(b"red")
                (own / "a").rename(own / "b")
                with (own / "b/file").open("rb") as still_open:
                    shutil.rmtree(own / "b")
                    assert still_open.read() == b"red"
                assert os.statvfs(own).f_blocks
                with pytest.raises(PermissionError):
                    Path(place, "blue/file").read_bytes()
            finally:
                assert mount.end() == 0
        finally:
            cluster.stop()
