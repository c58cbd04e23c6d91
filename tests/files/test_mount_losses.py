"""Written bytes appear once, or their writer is told. Either way, the file goes on working."""

from __future__ import annotations

import asyncio
import fcntl
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from tests.files import test_mount, test_mount_outages
from tests.files.test_mount import works
from tests.files.test_mount_outages import Mounts
from tests.files.two_mounts import error_of
from tests.waiting import until

import quorate
from quorate.errors import FileDamaged
from quorate.files.client.editor import HELD_BYTES
from quorate.files.entries import WRITERS
from quorate.store.types import prefix_end

pytestmark = test_mount.pytestmark
mounts = test_mount_outages.mounts
APPEND = os.O_WRONLY | os.O_APPEND
MIB = 1 << 20


@contextmanager
def opened(path: Path, flags: int) -> Iterator[int]:
    descriptor = os.open(path, flags)
    try:
        yield descriptor
    finally:
        with suppress(OSError):
            os.close(descriptor)


def stored(mounts: Mounts) -> bytes:
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        return client.files.read("top/file")


def append(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)


def test_a_refused_unlock_drops_the_bytes_of_its_own_program_and_keeps_those_of_others(
    mounts: Mounts,
) -> None:
    path = mounts.hard / "file"
    with quorate.Client(mounts.cluster.url, timeout=60) as client, ExitStack() as stack:
        client.files.set_quota("top", max_bytes=100)
        locker, logger = (stack.enter_context(opened(path, APPEND)) for _ in range(2))
        fcntl.flock(locker, fcntl.LOCK_EX)
        os.write(locker, bytes(200))
        assert error_of(fcntl.flock, locker, fcntl.LOCK_UN) == "EDQUOT"
        assert error_of(os.fsync, locker) == "EDQUOT"
        append(path, b" new")  # this writer has lost nothing
        assert error_of(os.fsync, logger) == "EDQUOT"
        for writer in (locker, logger):
            os.fsync(writer)  # each is told once

        fcntl.flock(locker, fcntl.LOCK_SH)
        os.write(logger, b"x" * 200)
        fcntl.flock(locker, fcntl.LOCK_UN)  # a reader's lock has nothing to do with these bytes
        client.files.set_quota("top")
        os.fsync(logger)
    assert stored(mounts) == b"old new" + b"x" * 200


def test_a_lock_stays_for_other_mounts_until_the_bytes_that_it_covered_have_appeared(
    mounts: Mounts,
) -> None:
    path = mounts.hard / "file"
    with quorate.Client(mounts.cluster.url, timeout=60) as client, ExitStack() as stack:
        client.files.set_quota("top", max_bytes=100)
        locker, logger = (stack.enter_context(opened(path, APPEND)) for _ in range(2))
        elsewhere = stack.enter_context(opened(mounts.soft / "file", os.O_RDONLY))
        fcntl.flock(locker, fcntl.LOCK_EX)
        os.write(locker, b" locked ")
        os.write(logger, b"x" * 200)
        assert error_of(fcntl.flock, locker, fcntl.LOCK_UN) == "EDQUOT"
        fcntl.flock(logger, fcntl.LOCK_SH)  # a weaker lock does not take its place
        assert error_of(fcntl.flock, elsewhere, fcntl.LOCK_SH | fcntl.LOCK_NB) == "EAGAIN"
        client.files.set_quota("top")
        fcntl.flock(logger, fcntl.LOCK_UN)
        fcntl.flock(elsewhere, fcntl.LOCK_SH)
        assert os.pread(elsewhere, 300, 0) == b"old locked " + b"x" * 200
        os.fsync(logger)


def test_a_chunk_whose_only_copy_is_gone_is_reported_as_damage(mounts: Mounts) -> None:
    (node,) = mounts.cluster.nodes
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        for name in ("a", "b"):
            client.files.write(f"top/{name}", bytes(MIB))
        for chunk in list(node.directory.rglob("chunks/**/*-0")):
            chunk.unlink()
        with pytest.raises(FileDamaged, match=r"can't read its copy.*No such file"):
            client.files.read("top/a")
    assert error_of((mounts.hard / "b").read_bytes) == "EIO"


def test_a_lease_that_ends_before_a_lock_is_granted_costs_nothing(mounts: Mounts) -> None:
    path = mounts.hard / "file"
    (mounts.hard / "other").touch()
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        holder = stack.enter_context(opened(mounts.hard / "other", os.O_RDONLY))
        logger = stack.enter_context(opened(path, APPEND))
        waiter = stack.enter_context(opened(path, os.O_RDONLY))
        fcntl.flock(holder, fcntl.LOCK_EX)
        os.write(logger, b" new")
        with mounts.outage():
            locked = pool.submit(fcntl.flock, waiter, fcntl.LOCK_SH)
            assert error_of(fcntl.flock, holder, fcntl.LOCK_UN) == "EIO"  # the lease has ended
        locked.result(60)
        os.fsync(logger)
    assert stored(mounts) == b"old new"


def test_a_reader_waits_until_appended_bytes_have_their_place(mounts: Mounts) -> None:
    path = mounts.hard / "file"
    (mounts.soft / "file").write_bytes(b"")
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        log = stack.enter_context(opened(path, APPEND))
        follower = stack.enter_context(opened(path, os.O_RDONLY | os.O_DIRECT))
        os.write(log, b"here.")
        append(mounts.soft / "file", b"away.")
        with mounts.outage():
            seen = pool.submit(os.read, follower, 5)
            mounts.outlast_the_timeout()
            mounts.outlast_the_timeout()
        assert seen.result(60) == b"away."
    assert stored(mounts) == b"away.here."


def test_an_idle_reader_does_not_keep_expired_bytes(mounts: Mounts) -> None:
    async def expire_permits() -> None:
        async with quorate.AsyncClient(mounts.cluster.url, timeout=60) as client:
            await client.store.delete_range(WRITERS, prefix_end(WRITERS))

    path = mounts.soft / "file"
    with opened(path, os.O_RDONLY) as reader:
        writer = os.open(path, APPEND)
        os.write(writer, bytes(2 * HELD_BYTES))
        asyncio.run(expire_permits())
        assert error_of(os.close, writer) == "EIO"
        until(lambda: path.stat().st_size == len(b"old"))
        append(path, b" new")
        assert os.pread(reader, 100, 0) == b"old new"


def test_a_removed_file_leaves_little_of_its_overwritten_bytes_on_the_disks(mounts: Mounts) -> None:
    with (
        quorate.Client(mounts.cluster.url, timeout=60) as client,
        opened(mounts.hard / "file", os.O_RDWR) as scratch,
    ):
        (mounts.hard / "file").unlink()
        for number in range(12):
            os.pwrite(scratch, bytes([number]) * (10 * MIB), 0)
        until(lambda: client.files.disks()[0].used < 50 * MIB)
        os.posix_fadvise(scratch, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(scratch, 20 * MIB, 0) == bytes([11]) * (10 * MIB)


def stream(descriptor: int, mebibytes: int) -> None:
    for _ in range(mebibytes):
        os.write(descriptor, bytes(MIB))


def test_a_stream_ends_at_the_quota_and_keeps_what_was_accepted(mounts: Mounts) -> None:
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        client.files.set_quota("top", max_bytes=len(b"old") + 12 * MIB)
        with opened(mounts.hard / "file", APPEND) as log:
            assert error_of(stream, log, 30) == "EDQUOT"
            os.fsync(log)
            assert client.files.info("top/file").size == len(b"old") + 12 * MIB


def test_a_removed_file_needs_room_in_the_quota_until_it_is_closed(mounts: Mounts) -> None:
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        client.files.set_quota("top", max_bytes=20 * MIB)
        with opened(mounts.hard / "log", APPEND | os.O_CREAT) as log:
            with opened(mounts.hard / "file", os.O_RDWR) as scratch:
                (mounts.hard / "file").unlink()
                assert error_of(stream, scratch, 30) == "EDQUOT"
                os.pwrite(scratch, bytes(10 * MIB), 0)  # this needs no more room
                assert error_of(stream, log, 10) == "EDQUOT"
            until(lambda: works(lambda: stream(log, 1)))


@pytest.mark.parametrize("flags", [os.O_RDONLY, os.O_RDWR], ids=["read only", "may write"])
def test_bytes_that_close_refuses_are_gone_though_a_reader_has_the_file_open(
    mounts: Mounts, flags: int
) -> None:
    path, rotated = mounts.hard / "file", mounts.hard / "rotated"
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        client.files.set_quota("top", max_bytes=100)
        with opened(path, flags) as reader:
            assert error_of(append, path, bytes(200)) == "EDQUOT"
            until(lambda: path.read_bytes() == b"old")
            path.rename(rotated)
            client.files.set_quota("top")
            append(rotated, b" new")
            os.fsync(reader)
            assert os.pread(reader, 300, 0) == b"old new"
        assert client.files.read("top/rotated") == b"old new"


def test_refused_bytes_stay_while_one_of_their_writers_has_the_file_open(mounts: Mounts) -> None:
    path = mounts.hard / "file"
    with quorate.Client(mounts.cluster.url, timeout=60) as client, opened(path, APPEND) as log:
        client.files.set_quota("top", max_bytes=100)
        os.write(log, b"x" * 200)
        assert error_of(append, path, b"y") == "EDQUOT"
        client.files.set_quota("top")
        os.fsync(log)
    assert stored(mounts).startswith(b"old" + b"x" * 200)
