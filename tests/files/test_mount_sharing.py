"""A mount shows the same files as other mounts and clients, and each open file stays one file."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import mmap
import os
import stat
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.machinery import FileFinder, SourceFileLoader
from pathlib import Path

import pytest
from tests.files import test_mount
from tests.files.mount_process import Mount
from tests.files.test_mount import works
from tests.files.two_mounts import LOGIN, TOP, Machines, error_of, two_mounts
from tests.waiting import until

from quorate.drivers.mount.directories import WATCHED_MAX
from quorate.drivers.mount.listings import LISTED_MIN
from quorate.drivers.mount.write_back import BUSY_DELAYS, STREAM_BYTES, WriteBack

pytestmark = test_mount.pytestmark


@pytest.fixture(scope="module")
def mounts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with two_mounts(tmp_path_factory.mktemp("mounts")) as started:
        yield started


@pytest.fixture
def two(mounts: Machines) -> Machines:
    return mounts.inner()


@pytest.mark.parametrize("by", ["here", "there", "client"])
def test_replacing_a_file_changes_nothing_for_those_who_have_it_open(
    two: Machines, by: str
) -> None:
    old, new = b"A" * 3_000_000, b"B" * 2_000_000
    (two.here / "a").write_bytes(old)
    with (
        (two.here / "a").open("rb", 0) as reader,
        mmap.mmap(reader.fileno(), 0, prot=mmap.PROT_READ) as mapped,
    ):
        before = os.fstat(reader.fileno())
        if by == "client":
            two.client.files.write(f"{two.path}/a", new)
        else:
            place = two.here if by == "here" else two.there
            (place / "new").write_bytes(new)
            (place / "new").rename(place / "a")
        assert (two.here / "a").read_bytes() == new
        os.fchmod(reader.fileno(), 0o400)
        after, other = os.fstat(reader.fileno()), (two.here / "a").stat()
        assert (after.st_ino, after.st_size, after.st_nlink) == (before.st_ino, len(old), 0)
        assert other.st_ino != before.st_ino
        assert other.st_mode == before.st_mode
        assert reader.read() == mapped[:] == old


@pytest.mark.parametrize("last", [b"", b"last"])
def test_a_user_with_few_rights_reads_a_log_whose_directory_was_removed(
    two: Machines, last: bytes
) -> None:
    (two.there / "log").write_bytes(b"first")
    with (two.here / "log").open("rb", 0) as reader:
        append_to(two.there / "log", last)
        (two.there / "log").unlink()
        two.there.rmdir()
        until(lambda: os.fstat(reader.fileno()).st_nlink == 0)
        assert reader.read() == b"first" + last


def test_opening_never_fails_while_another_mount_replaces_the_file(two: Machines) -> None:
    def replace() -> None:
        for size in range(2, 40):
            (two.there / "new").write_bytes(bytes([size]) * size)
            (two.there / "new").rename(two.there / "a")

    (two.there / "a").write_bytes(b"\1")
    with ThreadPoolExecutor() as pool:
        replacing = pool.submit(replace)
        while not replacing.done():
            found = (two.here / "a").read_bytes()
            assert found == found[:1] * found[0]
        replacing.result()


def test_changes_in_place_show_at_the_next_open(two: Machines) -> None:
    (two.here / "a").write_bytes(b"0" * 9_000)
    with (two.here / "a").open("r+b", 0) as first, (two.there / "a").open("r+b", 0) as second:
        assert first.read() == second.read()
        os.pwrite(first.fileno(), b"1", 10)
        os.pwrite(second.fileno(), b"2", 11)
        os.fsync(second.fileno())
        expected = b"0" * 10 + b"12" + b"0" * 8_988
        assert (two.here / "a").read_bytes() == expected
        os.fsync(first.fileno())
        assert (two.there / "a").read_bytes() == expected


def test_extending_a_file_cuts_off_no_later_writes(two: Machines) -> None:
    with (two.here / "a").open("wb", 0) as first, (two.there / "a").open("r+b", 0) as second:
        first.truncate(2)
        os.pwrite(second.fileno(), b"2", 3)
        os.fsync(second.fileno())
        first.write(b"1")
    assert (two.there / "a").read_bytes() == b"1" + bytes(2) + b"2"


def append_to(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)


@pytest.mark.parametrize("size", [None, 0, 2, 4, 6])
def test_a_new_size_appears_in_its_call_and_never_again(two: Machines, size: int | None) -> None:
    (two.here / "a").write_bytes(b"old.")
    flags = os.O_WRONLY | os.O_APPEND | (os.O_TRUNC if size is None else 0)
    with os.fdopen(os.open(two.here / "a", flags), "wb", 0) as file:
        if size is not None:
            file.truncate(size)
        kept = b"old.\0\0"[: size or 0]
        assert (two.there / "a").read_bytes() == kept
        append_to(two.there / "a", b"there")
        file.write(b"here")
    assert (two.there / "a").read_bytes() == kept + b"therehere"


def test_sizes_are_set_on_the_newest_version(two: Machines) -> None:
    with (two.here / "a").open("wb", 0) as file:
        append_to(two.there / "a", b"there")
        os.posix_fallocate(file.fileno(), 0, 2)
        assert (two.there / "a").read_bytes() == b"there"
        append_to(two.there / "a", b" again")
        file.truncate(5)
        assert (two.there / "a").read_bytes() == b"there"
        version = two.client.files.info(f"{two.path}/a").version
        file.truncate(5)
        os.posix_fallocate(file.fileno(), 0, 5)
    assert two.client.files.info(f"{two.path}/a").version == version


@pytest.mark.parametrize("moved", ["old/a", "old"])
def test_bytes_appear_before_their_file_is_renamed(two: Machines, moved: str) -> None:
    (two.here / "old").mkdir()
    with (two.here / "old/a").open("wb", 0) as file:
        file.write(b"written")
        (two.here / moved).rename(two.here / "new")
        assert (two.there / "old/a".replace(moved, "new")).read_bytes() == b"written"


def test_bytes_appear_without_a_call_and_the_writer_gets_the_error(
    two: Machines, tmp_path: Path
) -> None:
    mount = two.mount(tmp_path, delay=0.01)
    try:
        descriptor = os.open(tmp_path / "a", os.O_CREAT | os.O_WRONLY)
        for expected in (b"x", b"xx"):
            os.write(descriptor, b"x")
            until(lambda expected=expected: (two.there / "a").read_bytes() == expected)
        (two.there / "a").unlink()
        until(lambda: not test_mount.works(lambda: os.write(descriptor, b"x")))
        assert error_of(os.write, descriptor, b"x") == "ESTALE"
        assert error_of(os.close, descriptor) == "ESTALE"
    finally:
        mount.end()


@pytest.mark.parametrize(("size", "due"), [(100, BUSY_DELAYS), (STREAM_BYTES // 4, 21)])
def test_steady_writes_are_published_in_time_but_a_stream_at_its_end(size: int, due: int) -> None:
    schedule = WriteBack(1, 0)
    for step in range(41):
        if step / 2 < schedule.due:
            schedule.wrote(size, step / 2)
    assert schedule.due == due


def test_appended_bytes_never_move_once_they_were_read(two: Machines) -> None:
    with (two.here / "a").open("ab", 0) as log, (two.here / "a").open("rb", 0) as follower:
        log.write(b"here.")
        seen = follower.read()
        append_to(two.there / "a", b"there.")
        os.fsync(log.fileno())
    assert seen == b"here."
    assert (two.there / "a").read_bytes() == b"here.there."


def test_refused_bytes_fail_their_writer_only_who_can_cut_them_off(two: Machines) -> None:
    (two.here / "a").write_bytes(b"old")
    two.client.files.set_quota(TOP, max_bytes=100_000_000)
    try:
        with (two.here / "a").open("r+b", 0) as file:
            assert error_of(file.truncate, 200_000_000) == "EDQUOT"
            os.fsync(file.fileno())  # the refused size is not tried again
            os.pwrite(file.fileno(), b"x", 200_000_000)
            append_to(two.there / "a", b"er")
            with (two.here / "a").open("rb", 0) as reader:
                assert reader.read(3) == b"old"
            assert error_of(os.fsync, file.fileno()) == "EDQUOT"
            file.truncate(2)
            os.pwrite(file.fileno(), b"x", 200_000_000)
            assert error_of(file.truncate, 150_000_000) == "EDQUOT"
            assert error_of(os.fsync, file.fileno()) == "EDQUOT"  # the byte went with that size
    finally:
        two.client.files.set_quota(TOP)
    assert (two.there / "a").read_bytes() == b"ol"


@pytest.mark.parametrize("moved", ["old/job", "old"])
def test_the_kernel_learns_where_a_directory_has_moved(two: Machines, moved: str) -> None:
    (two.here / "old/job").mkdir(parents=True)
    (two.here / "done").mkdir()
    directory = os.open(two.here / "old/job", os.O_RDONLY)
    (two.there / moved).rename(two.there / "done" / Path(moved).name)
    new = Path("done/job" if moved == "old/job" else "done/old/job")
    until(lambda: Path(f"/proc/self/fd/{directory}").readlink() == two.here / new)
    os.mkdir("../result", dir_fd=directory)
    os.fchmod(directory, 0o700)
    os.close(directory)
    assert (two.there / new.parent / "result").is_dir()


def test_a_link_is_current_after_a_long_listing(two: Machines) -> None:
    with two.client.files.transaction() as together:
        for number in range(LISTED_MIN):
            together.write(f"{two.path}/{number}", b"")
    for number in range(10):
        (two.there / "new").symlink_to(str(number))
        assert list(two.here.iterdir())
        (two.there / "new").rename(two.there / "current")
        assert (two.here / "current").readlink().name == str(number)


def test_calls_by_path_never_fail_while_another_mount_replaces_the_file(two: Machines) -> None:
    def replace() -> None:
        for _ in range(30):
            (two.there / "new").write_bytes(b"new")
            (two.there / "new").rename(two.there / "a")

    (two.there / "a").touch()
    with ThreadPoolExecutor() as pool:
        replacing = pool.submit(replace)
        while not replacing.done():
            os.utime(two.here / "a")
            os.truncate(two.here / "a", 1)
            (two.here / "a").chmod(0o600)
        replacing.result()


@pytest.mark.parametrize("mode", ["ab", "a+b"])
def test_appenders_on_two_mounts_keep_all_records_whole(two: Machines, mode: str) -> None:
    def append(number: int) -> list[bytes]:
        lines = [b"%d %d " % (number, each) + b"." * 1_500 + b"\n" for each in range(12)]
        with ((two.here, two.there)[number % 2] / "log").open(mode, 0) as file:
            for line in lines:
                file.write(line)
                os.fsync(file.fileno())
        return lines

    with ThreadPoolExecutor(4) as pool:
        written = sorted(line for lines in pool.map(append, range(4)) for line in lines)
    for place in (two.here, two.there):
        assert sorted((place / "log").read_bytes().splitlines(keepends=True)) == written


def test_programs_go_on_in_a_directory_that_another_mount_has_moved(two: Machines) -> None:
    (two.here / "old").mkdir()
    directory = os.open(two.here / "old", os.O_RDONLY)
    with (two.here / "old/log").open("w") as log:
        (two.there / "old").rename(two.there / "new")
        (two.there / "old").mkdir()
        log.write("line")
    os.mkdir("inner", dir_fd=directory)
    os.close(directory)
    assert (two.there / "new/log").read_text() == "line"
    assert (two.there / "new/inner").is_dir()
    until(lambda: not list((two.here / "old").iterdir()))


def test_a_change_of_metadata_leaves_the_other_fields_alone(two: Machines) -> None:
    with (two.here / "a").open("wb", 0) as file:
        file.write(b"unpublished")
        os.setxattr(file.fileno(), "user.here", b"1")
        os.fchmod(file.fileno(), 0o666)
        os.setxattr(two.there / "a", "user.there", b"2")
        (two.there / "a").chmod(0o600)
        os.fchown(file.fileno(), 5, -1)
        os.chown(two.there / "a", -1, 6)
        os.utime(file.fileno(), ns=(0, 1_234_567_891))
    for file_name in (two.here / "a", two.there / "a"):
        found = file_name.stat()
        assert (stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid) == (0o600, 5, 6)
        assert (found.st_mtime_ns, found.st_size) == (1_234_567_891, 11)
        assert sorted(os.listxattr(file_name)) == ["user.here", "user.there"]


@pytest.mark.parametrize("copy", ["cp -p", "cp -a", "rsync -aX", "rsync -aX --inplace"])
def test_a_copy_over_a_file_drops_what_described_its_bytes(
    two: Machines, tmp_path: Path, copy: str
) -> None:
    files, source = two.client.files, tmp_path / "a"
    files.write(f"{two.path}/a", b"old", attributes={"etag": b"of the old bytes"})
    source.write_bytes(b"other bytes")
    os.utime(source, (5, 5))
    subprocess.run([*copy.split(), source, two.here / "a"], check=True)
    info = files.info(f"{two.path}/a")
    assert (info.size, info.modified, dict(info.attributes)) == (11, 5, {})


def test_directories_have_the_times_and_links_of_local_ones(two: Machines, tmp_path: Path) -> None:
    def observe(place: Path) -> Iterator[tuple[int, bool]]:
        """Yield the links after each step, and whether it has changed the time."""
        for command in (
            *("mkdir a", "mkdir b", "touch f", "echo text >> f", "chmod 600 f", "chmod 700 ."),
            *("mv f g", "mv a b", "touch b/f", "mv b/a c", "ln -s x l", "mv -T l g", "rm -r b"),
        ):
            os.utime(place, (1, 1))
            subprocess.run(["sh", "-c", command], cwd=place, check=True)
            yield place.stat().st_nlink, place.stat().st_mtime != 1

    assert list(observe(two.here)) == list(observe(tmp_path))
    until(lambda: two.there.stat().st_nlink == tmp_path.stat().st_nlink)


def test_all_mounts_see_a_time_that_was_set_again(two: Machines) -> None:
    os.utime(two.here, (1, 1))
    assert two.there.stat().st_mtime == 1
    (two.here / "a").touch()
    until(lambda: two.there.stat().st_mtime != 1)
    os.utime(two.here, (1, 1))
    until(lambda: two.there.stat().st_mtime == 1)


def test_an_open_after_a_long_listing_gets_the_newest_file(two: Machines) -> None:
    with two.client.files.transaction() as together:
        for number in range(2 * LISTED_MIN):
            together.write(f"{two.path}/{number}", b"")
    assert {each.stat().st_size for each in two.here.iterdir()} == {0}
    two.client.files.write(f"{two.path}/1", b"new")
    assert (two.here / "1").read_bytes() == b"new"
    (two.here / "2").unlink()
    assert not (two.here / "2").exists()


def test_a_file_that_is_open_for_appending_can_be_mapped(two: Machines) -> None:
    with (two.here / "a").open("a+b", 0) as file:
        file.write(b"first")
        with mmap.mmap(file.fileno(), 0) as mapped:
            mapped[:1] = b"F"
        file.write(b" second")
    assert (two.there / "a").read_bytes() == b"First second"


def test_python_finds_a_module_that_another_client_has_just_written(two: Machines) -> None:
    finder = FileFinder(str(two.here), (SourceFileLoader, [".py"]))
    assert finder.find_spec("new") is None
    two.client.files.write(f"{two.path}/new.py", b"")
    assert finder.find_spec("new") is not None
    before = two.here.stat().st_mtime_ns
    two.client.files.remove(f"{two.path}/new.py")
    until(lambda: two.here.stat().st_mtime_ns > before)


def test_a_setgid_directory_passes_on_its_group(two: Machines, tmp_path: Path) -> None:
    def observe(place: Path) -> list[tuple[int, int]]:
        os.chown(place, -1, 50)
        place.chmod(0o2775)
        subprocess.run(["sh", "-c", "mkdir -p a/b; touch a/f; ln -s f a/l"], cwd=place, check=True)
        found = [(place / name).lstat() for name in ("a", "a/b", "a/f", "a/l")]
        return [(each.st_mode, each.st_gid) for each in found]

    assert observe(two.here) == observe(tmp_path)


def test_long_names_and_paths_are_refused(two: Machines) -> None:
    assert error_of((two.here / ("x" * 1_025)).touch) == "ENAMETOOLONG"
    name, directories = "x" * 1_000, [os.open(two.here, os.O_RDONLY)]
    for _ in range(4):
        os.mkdir(name, dir_fd=directories[-1])
        directories.append(os.open(name, os.O_RDONLY, dir_fd=directories[-1]))
    assert error_of(lambda: os.mkdir(name, dir_fd=directories[-1])) == "ENAMETOOLONG"
    for directory in directories:
        os.close(directory)


def test_flags_that_promise_more_are_refused(two: Machines) -> None:
    library = ctypes.CDLL(None, use_errno=True)
    here, exchange, keep_size, punch_hole = -100, 2, 1, 3
    (two.here / "b").touch()
    with (two.here / "a").open("wb") as file:
        for mode in (keep_size, punch_hole):
            assert library.fallocate(file.fileno(), mode, ctypes.c_long(0), ctypes.c_long(9)) == -1
            assert ctypes.get_errno() == errno.EOPNOTSUPP
    assert (
        library.renameat2(here, bytes(two.here / "a"), here, bytes(two.here / "b"), exchange) == -1
    )
    assert ctypes.get_errno() == errno.EINVAL
    assert error_of(os.open, two.here, os.O_TMPFILE | os.O_RDWR) == errno.errorcode[errno.ENOTSUP]


@pytest.mark.parametrize("flag", [0, os.O_APPEND])
def test_a_synchronous_write_appears_at_once(two: Machines, flag: int) -> None:
    with os.fdopen(
        os.open(two.here / "a", os.O_CREAT | os.O_WRONLY | os.O_SYNC | flag), "wb", 0
    ) as file:
        file.write(b"now")
        assert two.client.files.read(f"{two.path}/a") == b"now"


@pytest.fixture
def with_trash(two: Machines) -> Iterator[Machines]:
    two.client.files.keep_removed(TOP, 3_600)
    yield two
    two.client.files.keep_removed(TOP, 0)


@pytest.mark.parametrize("by_mount", [False, True])
def test_writes_to_an_open_file_appear_after_it_is_restored(
    with_trash: Machines, *, by_mount: bool
) -> None:
    files, path, here = with_trash.client.files, f"{with_trash.path}/a", with_trash.here / "a"
    if by_mount:
        here.write_bytes(b"1")
    else:
        files.write(path, b"1")
    with here.open("ab", buffering=0) as file:
        here.unlink()
        file.write(b"2")
        os.fsync(file)
        files.restore(path)
        file.write(b"3")
        os.fsync(file)
        assert files.read(path) == b"123"


def test_the_trash_has_what_was_written_before_the_removal(with_trash: Machines) -> None:
    files, path, here = with_trash.client.files, f"{with_trash.path}/a", with_trash.here / "a"
    with here.open("wb", 0) as file:
        file.write(b"before")
        here.unlink()
    files.restore(path)
    assert files.read(path) == b"before"


def test_a_file_can_be_removed_though_a_quota_refuses_its_bytes(with_trash: Machines) -> None:
    with_trash.client.files.set_quota(TOP, max_bytes=100_000_000)
    try:
        with (with_trash.here / "a").open("wb", 0) as file:
            os.pwrite(file.fileno(), b"x", 200_000_000)
            (with_trash.here / "a").unlink()
    finally:
        with_trash.client.files.set_quota(TOP)
    assert not (with_trash.there / "a").exists()


def increment(descriptor: int) -> int:
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    number = int(os.pread(descriptor, 9, 0)) + 1
    os.pwrite(descriptor, b"%d" % number, 0)
    fcntl.flock(descriptor, fcntl.LOCK_UN)
    return number


@pytest.mark.parametrize("is_cut", [False, True])
def test_a_lock_shows_the_newest_bytes_of_a_file_that_others_removed_and_restored(
    with_trash: Machines, *, is_cut: bool
) -> None:
    here, there = with_trash.here / "a", with_trash.there / "a"
    here.write_bytes(b"0")
    with here.open("r+b", 0) as mine:
        there.unlink()
        until(lambda: os.fstat(mine.fileno()).st_nlink == 0)
        if is_cut:
            assert error_of(mine.truncate, 0) == "ESTALE"
        with_trash.client.files.restore(f"{with_trash.path}/a")
        with there.open("r+b", 0) as theirs:
            turns = (theirs, theirs, mine, theirs, mine)
            assert [increment(each.fileno()) for each in turns] == [1, 2, 3, 4, 5]
        assert os.fstat(mine.fileno()).st_nlink == 1


def test_a_reader_follows_a_log_that_others_removed_and_restored(with_trash: Machines) -> None:
    here, there = with_trash.here / "a", with_trash.there / "a"
    here.write_bytes(b"1")
    with here.open("rb", 0) as reader:
        there.unlink()
        until(lambda: os.fstat(reader.fileno()).st_nlink == 0)
        with_trash.client.files.restore(f"{with_trash.path}/a")
        append_to(there, b"2")
        until(lambda: os.pread(reader.fileno(), 9, 0) == b"12")


def test_a_restore_creates_directories_with_the_modes_that_they_had(with_trash: Machines) -> None:
    inner = with_trash.here / "private" / "inner"
    inner.mkdir(parents=True)
    inner.chmod(0o750)
    inner.parent.chmod(0o700)
    (inner / "a").write_bytes(b"1")
    (inner / "a").unlink()
    inner.rmdir()
    inner.parent.rmdir()
    with_trash.client.files.restore(f"{with_trash.path}/private/inner/a")
    modes = [(with_trash.there / name).stat().st_mode for name in ("private", "private/inner")]
    assert list(map(stat.S_IMODE, modes)) == [0o700, 0o750]


def test_the_name_of_a_directory_is_free_once_another_mount_has_removed_it(two: Machines) -> None:
    for name in map(str, range(50)):
        (two.here / name).mkdir()
        assert (two.there / name).is_dir()
        (two.here / name).rmdir()
        (two.there / name).write_bytes(b"")


def data_in(descriptor: int) -> list[tuple[int, int]]:
    """Return the ranges between a file's holes, as `cp` finds them."""
    found, end = [], 0
    while works(lambda end=end: os.lseek(descriptor, end, os.SEEK_DATA)):
        start = os.lseek(descriptor, end, os.SEEK_DATA)
        found.append((start, end := os.lseek(descriptor, start, os.SEEK_HOLE)))
    assert error_of(os.lseek, descriptor, end, os.SEEK_DATA) == "ENXIO"
    return found


@pytest.mark.parametrize(("count", "each"), [(3, 4 << 20), (600, 4096)])
def test_programs_find_the_holes_of_a_file(two: Machines, count: int, each: int) -> None:
    written = [(number << 30, (number << 30) + each) for number in range(1, count + 1)]
    with (two.here / "a").open("wb", 0) as writer:
        for start, end in written:
            os.pwrite(writer.fileno(), bytes(end - start), start)
        assert data_in(writer.fileno()) == written
        writer.truncate(size := 1 << 50)
    with (two.there / "a").open("rb", 0) as reader:
        assert data_in(reader.fileno()) == written
        assert reader.seek(5, os.SEEK_HOLE) == 5
        for place in (-1, size):
            assert error_of(reader.seek, place, os.SEEK_HOLE) == "ENXIO"


def test_what_was_stored_into_a_mapping_is_no_hole(two: Machines) -> None:
    with (two.here / "a").open("w+b", 0) as file:
        file.truncate(3 * mmap.PAGESIZE)
        with mmap.mmap(file.fileno(), 0) as mapped:
            mapped[-1] = 1
            assert data_in(file.fileno()) == [(2 * mmap.PAGESIZE, 3 * mmap.PAGESIZE)]


def test_each_directory_of_a_deep_path_is_current(two: Machines) -> None:
    for number in range(30):
        (two.here / "a/b/c/d").mkdir(parents=True)
        assert all((two.there / "a/b/c/d").is_dir() for _ in range(2))
        gone = ("a/b", "a/b/c", "a/b/c/d")[number % 3]
        two.client.files.remove(f"{two.path}/{gone}", recursive=True)
        assert not (two.there / "a/b/c/d").exists()


def test_opening_to_write_never_fails_while_another_mount_creates_and_removes(
    two: Machines,
) -> None:
    def create_and_remove(directory: Path) -> None:
        for _ in range(100):
            (directory / "marker").write_bytes(b"")
            (directory / "marker").unlink(missing_ok=True)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(create_and_remove, (two.here, two.here, two.there)))


def test_a_directory_without_a_watch_costs_only_what_has_changed(
    two: Machines, tmp_path: Path
) -> None:
    with two.client.files.transaction() as together:
        for number in range(300):
            together.write(f"{two.path}/large/{number}", b"")
        for number in range(WATCHED_MAX):
            together.write(f"{two.path}/{number}/0", b"")
    mount = two.mount(tmp_path)

    def bytes_read() -> int:
        return int(Path(f"/proc/{mount.process.pid}/io").read_text().split()[1])

    def look_at(name: str) -> tuple[os.stat_result, int]:
        """Return a status and the bytes that it has cost, once all other directories were used."""
        for number in range(1, WATCHED_MAX):
            (tmp_path / str(number)).stat()
        before = bytes_read()
        status = (tmp_path / name).stat()
        return status, bytes_read() - before

    try:
        first, _ = look_at("large")
        look_at("0")
        two.client.files.write(f"{two.path}/1/0", b"a write elsewhere")
        same, large = look_at("large")
        _, small = look_at("0")
        assert large < 3 * small
        (two.here / "large/inner").mkdir()
        grown, _ = look_at("large")
        look_at("0")
        (two.here / "large/inner").rmdir()
        shrunk, _ = look_at("large")
    finally:
        mount.end()
    assert [each.st_nlink for each in (first, same, grown, shrunk)] == [2, 2, 3, 2]
    assert first.st_mtime_ns == same.st_mtime_ns < grown.st_mtime_ns < shrunk.st_mtime_ns


def test_on_a_shared_mount_files_from_python_take_after_their_directory(
    two: Machines, tmp_path: Path
) -> None:
    def shown(path: Path) -> tuple[int, int, int]:
        found = path.stat()
        return stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid

    for name, mode in {"team": 0o2770, "sticky": 0o1777}.items():
        (two.here / name).mkdir()
        os.chown(two.here / name, 4001, 4002)
        (two.here / name).chmod(mode)
        two.client.files.write(f"{two.path}/{name}/job/log", b"")
    mount = Mount(two.url, tmp_path, two.path, *LOGIN, "--allow-other")
    try:
        assert shown(tmp_path / "team/job") == (0o2775, 4001, 4002)
        assert shown(tmp_path / "team/job/log") == (0o664, 4001, 4002)
        assert shown(tmp_path / "sticky/job/log") == (0o644, 4001, 4002)
        assert shown(two.here / "team/job/log") == (0o644, os.getuid(), os.getgid())
        os.utime(tmp_path / "team/job/log")  # this stores what was shown
        assert shown(two.there / "team/job/log") == (0o664, 4001, 4002)
        (tmp_path / "team/job/new").touch()
        assert (tmp_path / "team/job/new").stat().st_gid == 4002
    finally:
        mount.end()
