"""Readers of a log bypass the kernel's cache, whose last page can show zeros while the log grows.

`posix/test_like_a_local_disk.py` races such readers against appenders, but seldom hits that moment.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import platform
import re
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from tests.files import test_mount
from tests.files.two_mounts import Machines, two_mounts
from tests.waiting import until

from quorate.drivers.mount.growing_files import YOUNG_MS, may_grow
from quorate.files.entries import Entry, Kind, extent_of
from quorate.files.requests import PIECE_BYTES

pytestmark = [
    *test_mount.pytestmark,
    pytest.mark.skipif(
        [*map(int, re.findall(r"\d+", platform.release())[:2])] < [6, 6],
        reason="before Linux 6.6, a file that bypasses the cache can't be mapped",
    ),
]


@pytest.fixture(scope="module")
def mounts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with two_mounts(tmp_path_factory.mktemp("mounts")) as started:
        yield started


@pytest.fixture
def two(mounts: Machines) -> Machines:
    return mounts.inner()


def append(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)


def is_last_page_cached(path: Path) -> bool:
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        pages = ctypes.create_string_buffer(-(-len(mapping) // mmap.PAGESIZE))
        start = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapping)))
        assert ctypes.CDLL(None).mincore(start, ctypes.c_size_t(len(mapping)), pages) == 0
    return bool(pages.raw[-1] & 1)


@pytest.mark.parametrize(
    "before", [[0], [10], [PIECE_BYTES + 10, 10]], ids=["empty", "new", "large"]
)
def test_a_reader_follows_a_log_without_the_cache(two: Machines, before: list[int]) -> None:
    for size in before:
        append(two.here / "log", b"x" * size)
    with (two.there / "log").open("rb", 0) as log:
        assert log.read() == b"x" * sum(before)
        append(two.here / "log", b"line\n")
        seen = []
        until(lambda: seen.append(log.read(100)) or any(seen))  # no `stat` tells it of the size
        assert b"".join(seen) == b"line\n"
        assert not is_last_page_cached(two.there / "log")


def test_a_large_file_that_was_written_in_one_go_is_cached(two: Machines) -> None:
    (two.here / "table").write_bytes(data := b"x" * (PIECE_BYTES + 10))
    assert (two.there / "table").read_bytes() == data
    assert is_last_page_cached(two.there / "table")


@pytest.mark.parametrize(("sizes", "grows"), [([], True), ([10], False), ([10, 10], True)])
def test_an_old_file_counts_as_a_log_unless_it_was_written_in_one_go(
    sizes: list[int], *, grows: bool
) -> None:
    extents = tuple(extent_of(b"id", size, [(1,)]) for size in sizes)
    assert may_grow(Entry(Kind.FILE, extents=extents), YOUNG_MS) is grows


def test_a_reader_can_map_a_log(two: Machines) -> None:
    append(two.here / "log", b"line\n")
    with (two.there / "log").open("rb") as log:
        for flags in (mmap.MAP_SHARED, mmap.MAP_PRIVATE):
            with mmap.mmap(log.fileno(), 0, flags, mmap.PROT_READ) as mapping:
                assert mapping[:] == b"line\n"


def test_small_reads_see_each_write_on_their_mount(two: Machines) -> None:
    random, expected = Random(1), bytearray()
    with (two.here / "log").open("wb", 0) as writer, (two.here / "log").open("rb", 0) as reader:
        for _ in range(50):
            start, data = random.randint(0, len(expected)), random.randbytes(30_000)
            os.pwrite(writer.fileno(), data, start)
            expected[start : start + len(data)] = data
            for _ in range(20):
                start, size = random.randint(0, len(expected)), random.randint(1, 5000)
                assert os.pread(reader.fileno(), size, start) == expected[start : start + size]
