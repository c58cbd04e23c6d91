"""A call that waits for the cluster holds up no other file, and no program or mount that ends."""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.files import test_mount, test_mount_outages
from tests.files.mount_process import Mount
from tests.files.test_mount_outages import Mounts
from tests.waiting import PATIENCE_SECONDS, until

import quorate
from quorate.drivers.mount.session import BACKGROUND
from quorate.files.entries import ENTRIES, decode_entry, encode_entry
from quorate.recipes.changes import read_range
from quorate.store.types import prefix_range

pytestmark = test_mount.pytestmark
mounts = test_mount_outages.mounts

LOST = b"lost" * 1_000_000


@contextmanager
def program(mounts: Mounts, name: str, code: str) -> Iterator[subprocess.Popen[bytes]]:
    """Start a program with an open `file` of the hard mount. The block begins at its `pause()`."""
    script = "import fcntl, os, sys\ndef pause(): print(flush=True); input()\n"
    script += f"file = os.open(sys.argv[1], os.O_RDWR)\n{code}"
    command = [sys.executable, "-c", script, mounts.hard / name]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, bufsize=0, **pipes) as started:
        try:
            assert started.stdout.readline() == b"\n"
            yield started
        except BaseException:
            # A kill may not be enough.
            subprocess.run(["umount", "-f", "-l", mounts.hard], check=False)
            raise
        finally:
            started.kill()


def waits_for_a_page(process: int) -> bool:
    places = [each.read_text() for each in Path(f"/proc/{process}/task").glob("*/wchan")]
    return any("folio" in each or "page" in each for each in places)


def write_and_lose(mounts: Mounts) -> None:
    """Write the file `lost`, and let its entry name bytes that no node has."""

    async def run() -> None:
        async with quorate.AsyncClient(mounts.cluster.url, timeout=60) as client:
            await client.files.write("top/lost", LOST)
            entries, _ = await read_range(client.store, prefix_range(ENTRIES))
            (found,) = [each for each in entries if each.key.endswith(b"lost")]
            entry = decode_entry(found.value)
            extents = tuple(replace(each, id=each.id[::-1]) for each in entry.extents)
            await client.store.put(found.key, encode_entry(replace(entry, extents=extents)))

    asyncio.run(run())


def test_a_synchronous_write_that_bypasses_the_cache_is_published(mounts: Mounts) -> None:
    file = os.open(mounts.soft / "file", os.O_WRONLY | os.O_APPEND | os.O_DSYNC)
    try:
        fcntl.fcntl(file, fcntl.F_SETFL, 0)
        os.pwrite(file, b"new", 0)
        with quorate.Client(mounts.cluster.url, timeout=60) as client:
            assert client.files.read("top/file") == b"new"
    finally:
        os.close(file)


def test_the_mount_ends_while_an_unlock_waits_for_a_read(mounts: Mounts, tmp_path: Path) -> None:
    unlock = "fcntl.flock(file, fcntl.LOCK_EX); pause(); fcntl.flock(file, fcntl.LOCK_UN)"
    write_and_lose(mounts)
    (spare := tmp_path / "spare").mkdir()
    with (
        program(mounts, "lost", "pause(); os.read(file, 1)") as reader,
        program(mounts, "lost", unlock) as holder,
    ):
        # A mount that hangs has given its directory back, and can only be aborted by another one.
        subprocess.run(["mount", "--bind", mounts.hard, spare], check=True)
        try:
            reader.stdin.write(b"\n")
            until(lambda: waits_for_a_page(reader.pid))
            holder.stdin.write(b"\n")
            until(lambda: waits_for_a_page(mounts.mount.process.pid))
            mounts.mount.process.terminate()
            assert mounts.mount.process.wait(PATIENCE_SECONDS) == 0
            assert reader.wait(PATIENCE_SECONDS) == 1
        finally:
            subprocess.run(["umount", "-f", "-l", spare], check=False)


def test_changes_of_a_file_whose_read_waits_hold_up_no_other_unlock(mounts: Mounts) -> None:
    unlock = "fcntl.flock(file, fcntl.LOCK_EX); pause(); fcntl.flock(file, fcntl.LOCK_UN)"
    write_and_lose(mounts)
    with (
        program(mounts, "lost", "pause(); os.pread(file, 1, 1 << 20)") as reader,
        program(mounts, "file", unlock) as holder,
    ):
        reader.stdin.write(b"\n")
        until(lambda: waits_for_a_page(reader.pid))
        for count in range(34):  # more than the threads of Python's usual pool
            with (mounts.soft / "lost").open("r+b", buffering=0) as file:
                file.write(b"%d" % count)
            assert (mounts.hard / "lost").stat().st_size == len(LOST)
        holder.stdin.write(b"\n")
        assert holder.wait(PATIENCE_SECONDS) == 0
        assert len(list(Path(f"/proc/{mounts.mount.process.pid}/task").iterdir())) < 30


def test_reads_of_a_dead_program_make_room_for_others(mounts: Mounts) -> None:
    code = (
        f"for n in range({BACKGROUND}): os.posix_fadvise(file, n << 14, 1, os.POSIX_FADV_WILLNEED)"
    )
    write_and_lose(mounts)
    (mounts.soft / "file").write_bytes(bytes(1 << 20))  # a small one is read in the foreground
    with program(mounts, "lost", f"{code}\npause()") as dead:
        dead.kill()
        with program(mounts, "file", "pause(); assert os.read(file, 1 << 20)") as reader:
            reader.stdin.write(b"\n")
            assert reader.wait(PATIENCE_SECONDS) == 0


@pytest.mark.parametrize(
    ("code", "number"),
    [
        ("os.write(file, b'new'); pause(); os.read(0, 1)", signal.SIGUSR1),
        ("pause(); os.read(file, 1)", signal.SIGINT),
    ],
)
def test_a_signal_ends_a_wait_that_the_kernel_does_not_interrupt(
    mounts: Mounts, code: str, number: int
) -> None:
    with program(mounts, "file", code) as stopped, mounts.outage():
        stopped.stdin.write(b"\n")
        mounts.outlast_the_timeout()
        assert stopped.poll() is None
        stopped.send_signal(number)
        assert stopped.wait(PATIENCE_SECONDS) != 0
    if "write" in code:
        until(lambda: (mounts.soft / "file").read_bytes() == b"new")


def test_a_signal_ends_the_mount_whichever_thread_gets_it(mounts: Mounts) -> None:
    process = mounts.mount.process
    threads = {int(each.name) for each in Path(f"/proc/{process.pid}/task").iterdir()}
    assert ctypes.CDLL(None).tgkill(process.pid, min(threads - {process.pid}), signal.SIGTERM) == 0
    assert process.wait(PATIENCE_SECONDS) == 0


def test_an_ignored_hangup_stays_ignored(mounts: Mounts, tmp_path: Path) -> None:
    (directory := tmp_path / "nohup").mkdir()
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        mount = Mount(mounts.cluster.url, directory, "top")
    finally:
        signal.signal(signal.SIGHUP, before)
    try:
        status = Path(f"/proc/{mount.process.pid}/status").read_text()
        assert int(status.partition("SigIgn:")[2].split()[0], 16) & 1 << signal.SIGHUP - 1
        mount.process.send_signal(signal.SIGHUP)
        assert (directory / "file").read_bytes() == b"old"
    finally:
        assert mount.end() == 0


def test_a_mount_that_ends_with_unpublished_bytes_fails(mounts: Mounts) -> None:
    with program(mounts, "file", "os.write(file, b'new'); pause()"), mounts.outage():
        mounts.mount.process.terminate()
        assert mounts.mount.process.wait(PATIENCE_SECONDS) == 1
