"""A mount gives the errors, times, modes and names of a local directory, also when processes race.

`differences.py` lists the exceptions. For the long form:

    sudo pytest -m "soak and root" tests/files/posix
"""

from __future__ import annotations

import asyncio
import fcntl
import mmap
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from multiprocessing.pool import Pool
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile, mkdtemp
from typing import NamedTuple

import pytest
from tests.files.mount_process import NEEDS_FUSE, Mount
from tests.files.posix.differences import manual
from tests.files.posix.machine import Machine
from tests.files.posix.races import Races, follow_a_log, racers
from tests.seeds import rest_in_soak, seeds_of_run
from tests.system import ordinary_user
from tests.waiting import until

import quorate
from quorate.local_cluster import LocalCluster

pytestmark = pytest.mark.linux

MANUAL = Path(__file__).parents[3] / "docs/how-to/mount.md"


class Directories(NamedTuple):
    """An empty local directory, and an empty one of the cluster on each mount."""

    local: Path
    mounted: list[Path]


@pytest.fixture(scope="module")
def places() -> Iterator[Path]:
    """Has a local directory and two mounts, which all users can reach."""
    with ExitStack() as stack:
        nodes = stack.enter_context(ordinary_user.directory())
        cluster = ordinary_user.drop_root(LocalCluster(nodes, 1, 0))
        cluster.start()
        stack.callback(cluster.stop)
        asyncio.run(cluster.ready())
        with quorate.Client(cluster.url, timeout=60) as client:
            client.files.make_directory("top")
        places = Path(stack.enter_context(TemporaryDirectory()))
        places.chmod(0o755)
        (places / "local").mkdir(0o755)
        options = ("--allow-other", "--publish-delay", "0", "--timeout", "60")
        for name in ("one", "two"):
            (places / name).mkdir()
            stack.callback(Mount(cluster.url, places / name, "top", *options).end)
        yield places


@pytest.fixture(params=[("one",), ("one", "two")], ids=["one mount", "two mounts"])
def directories(places: Path, request: pytest.FixtureRequest) -> Directories:
    local = Path(mkdtemp(dir=places / "local"))
    mounted = [places / name / local.name for name in request.param]
    mounted[0].mkdir()
    for each in (local, mounted[0]):
        each.chmod(0o777)
    return Directories(local, mounted)


@pytest.fixture(scope="module")
def pool() -> Iterator[Pool]:
    with racers() as pool:
        yield pool


@NEEDS_FUSE
@pytest.mark.system
@pytest.mark.root
class TestAMount:
    @pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(30), 2))
    def test_calls_have_the_results_of_local_ones(
        self, directories: Directories, seed: int
    ) -> None:
        Machine(*directories, seed).run(steps=80)

    @pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(12), 1))
    def test_two_racing_calls_act_one_after_the_other(
        self, directories: Directories, pool: Pool, seed: int
    ) -> None:
        races = Races(pool, *directories, seed)
        for _ in range(60):
            races.duel()

    @pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(12), 1))
    def test_racing_processes_get_only_the_errors_of_local_ones(
        self, directories: Directories, pool: Pool, seed: int
    ) -> None:
        races = Races(pool, *directories, seed)
        for _ in range(12):
            races.crowd(repeats=25)

    def test_readers_of_a_growing_log_get_only_what_was_appended(
        self, directories: Directories
    ) -> None:
        local, mounted = directories
        on_mounts = follow_a_log([mounted[0], mounted[-1]], mounted[-1], lines=200)
        assert on_mounts == follow_a_log([local, local], local, lines=200) == set()


class Sides(NamedTuple):
    """One file, as two programs reach it."""

    here: Path
    there: Path


@pytest.fixture(params=[("local", "local"), ("one", "one"), ("one", "two")], ids="-".join)
def sides(places: Path, request: pytest.FixtureRequest) -> Sides:
    name = Path(mkdtemp(dir=places / request.param[0])).name
    return Sides(*(places / each / name / "file" for each in request.param))


Lock = Callable[[object, int], object]


def append(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)


def sent_from(descriptor: int, start: int) -> bytes:
    """Unlike `read`, `sendfile` goes by the size that the kernel has, and never asks for it."""
    with TemporaryFile() as copy:
        os.sendfile(copy.fileno(), descriptor, start, 1000)
        return os.pread(copy.fileno(), 1000, 0)


@NEEDS_FUSE
@pytest.mark.system
@pytest.mark.root
@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
class TestAfterALock:
    @pytest.mark.parametrize("is_replaced", [False, True])
    def test_a_file_shows_that_it_has_lost_its_name(
        self, sides: Sides, lock: Lock, *, is_replaced: bool
    ) -> None:
        with sides.here.open("ab") as file:
            assert os.fstat(file.fileno()).st_nlink == 1
            if is_replaced:
                sides.there.with_name("new").touch()
                sides.there.with_name("new").rename(sides.there)
            else:
                sides.there.unlink()
            lock(file, fcntl.LOCK_EX)
            status = os.fstat(file.fileno())
            assert status.st_nlink == 0
            sides.there.touch()
            assert not os.path.samestat(status, sides.here.stat())

    def test_a_file_has_its_newest_mode_and_time(self, sides: Sides, lock: Lock) -> None:
        with sides.here.open("ab") as file:
            os.fstat(file.fileno())
            sides.there.chmod(0o640)
            os.utime(sides.there, (5, 5))
            lock(file, fcntl.LOCK_EX)
            status = os.fstat(file.fileno())
            assert (status.st_mode & 0o777, status.st_mtime) == (0o640, 5)

    @pytest.mark.parametrize("size", [9, 4096, 4097])
    def test_an_append_tells_where_it_has_ended(self, sides: Sides, lock: Lock, size: int) -> None:
        with sides.here.open("ab", 0) as first, sides.there.open("ab", 0) as second:
            for number, file in enumerate([first, second] * 3, 1):
                lock(file, fcntl.LOCK_EX)
                file.write(b"x" * size)
                assert file.tell() == number * size
                lock(file, fcntl.LOCK_UN)

    @pytest.mark.parametrize("size", [0, 3])
    def test_an_append_tells_that_also_if_the_file_was_cut(
        self, sides: Sides, lock: Lock, size: int
    ) -> None:
        with sides.here.open("ab", 0) as file:
            file.write(b"x" * 100)
            os.fsync(file)
            os.truncate(sides.there, size)
            lock(file, fcntl.LOCK_EX)
            file.write(b"y")
            assert file.tell() == size + 1

    @pytest.mark.parametrize("is_moved", [False, True])
    @pytest.mark.parametrize("size", [2 << 20, (2 << 20) + 10, (2 << 20) - 99])
    def test_sendfile_gets_what_was_appended(
        self, sides: Sides, lock: Lock, size: int, *, is_moved: bool
    ) -> None:
        sides.there.write_bytes(b"x" * size)
        with sides.here.open("rb", 0) as file:
            file.read()
            append(sides.there, b"y" * 100)
            if is_moved:
                sides.there.rename(sides.there.with_name("moved"))
            lock(file, fcntl.LOCK_SH)
            assert sent_from(file.fileno(), size - 1) == b"x" + b"y" * 100

    def test_a_mapping_keeps_its_last_byte(self, sides: Sides, lock: Lock) -> None:
        with sides.here.open("w+b", 0) as file:
            append(sides.there, b"abc")
            sides.here.stat()
            with mmap.mmap(file.fileno(), 3) as mapping:
                mapping[2:] = b"C"
                lock(file, fcntl.LOCK_EX)
                assert mapping[:] == b"abC"
        assert sides.here.read_bytes() == b"abC"


@NEEDS_FUSE
@pytest.mark.system
@pytest.mark.root
class TestAFileThatIsOpen:
    def test_another_open_has_its_newest_size(self, sides: Sides) -> None:
        with sides.here.open("w+b"):
            for number in range(200):
                append(sides.there, b"y")
                again = os.open(sides.here, os.O_RDWR)  # Python's `open` would call `fstat`
                sent = sent_from(again, number)
                os.close(again)
                assert sent == b"y"

    @pytest.mark.parametrize("size", [6, 2 << 20], ids=["log", "cached"])
    @pytest.mark.parametrize("last", [b"", b"last\n"])
    @pytest.mark.parametrize("end", ["removed", "replaced", "rotated", "with its directory"])
    def test_it_is_read_to_its_end_once_its_name_is_gone(
        self, sides: Sides, size: int, last: bytes, end: str
    ) -> None:
        path = sides.there
        path.write_bytes(b"x" * size)
        with sides.here.open("rb", 0) as reader:
            reader.read()
            if end == "rotated":
                path = path.rename(path.with_name("older"))
            append(path, last)
            if end == "replaced":
                path.with_name("new").write_bytes(b"another file")
                path.with_name("new").rename(path)
            else:
                path.unlink()
            if end == "with its directory":
                path.parent.rmdir()
            if end in ("rotated", "with its directory"):  # no name tells of the removal
                until(lambda: not os.fstat(reader.fileno()).st_nlink)
            else:
                assert sides.here.exists() == (end == "replaced")
            assert [os.read(reader.fileno(), 100) for _ in range(2)] == [last, b""]


def test_the_manual_shows_each_difference_and_no_other() -> None:
    section = MANUAL.read_text().partition("## Differences from a local disk\n")[2]
    lines = section.partition("\n#")[0].splitlines()
    assert [each for each in lines if each.startswith(("| ", "- "))][1:] == manual()
