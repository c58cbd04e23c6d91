"""On a hard mount, calls wait through an outage, happen once, and end when a signal stops them."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from threading import Event
from typing import NamedTuple

import pytest
from tests.files import test_mount
from tests.files.mount_process import Mount
from tests.files.two_mounts import error_of
from tests.seeds import rest_in_soak
from tests.system import ordinary_user
from tests.waiting import until

import quorate
from quorate.files.client.editor import HELD_BYTES
from quorate.files.entries import WRITERS
from quorate.local_cluster import LocalCluster
from quorate.store.types import prefix_end

pytestmark = test_mount.pytestmark


class Mounts(NamedTuple):
    """A node, and its files on a hard and an ordinary mount with the same timeout."""

    cluster: LocalCluster
    mount: Mount
    hard: Path
    soft: Path

    @contextmanager
    def outage(self, *, restarts: bool = False) -> Iterator[None]:
        """Freeze the node, so that what it is sent gets no answer."""
        (node,) = self.cluster.nodes
        os.kill(node.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            if restarts:
                node.kill()
                node.start()
            else:
                os.kill(node.pid, signal.SIGCONT)

    def outlast_the_timeout(self) -> None:
        for _ in range(2):
            assert error_of(os.stat, self.soft / "anything") == "EIO"


@pytest.fixture
def mounts(tmp_path: Path) -> Iterator[Mounts]:
    with ExitStack() as stack:
        nodes = stack.enter_context(ordinary_user.directory())
        cluster = ordinary_user.drop_root(LocalCluster(nodes, 1, 0))
        cluster.start()
        stack.callback(cluster.stop)
        asyncio.run(cluster.ready())
        with quorate.Client(cluster.url, timeout=60) as client:
            client.files.write("top/file", b"old")
        for name, more in (("soft", ()), ("hard", ("--hard",))):
            (tmp_path / name).mkdir()
            options = ("--timeout", "1.5", "--publish-delay", "0", *more)
            mount = Mount(cluster.url, tmp_path / name, "top", *options)
            stack.callback(mount.end)
        yield Mounts(cluster, mount, tmp_path / "hard", tmp_path / "soft")


def change_names(directory: Path, number: int) -> None:
    """Make calls that would each fail if they happened twice."""
    (directory / "new").mkdir()
    (directory / "new").rename(directory / str(number))
    (directory / "marker").touch(exist_ok=False)
    (directory / "marker").unlink()


def append(directory: Path, number: int) -> None:
    with (directory / "log").open("a") as log:
        log.write(f"{number}\n")


def append_in_sync(directory: Path, number: int) -> None:
    descriptor = os.open(directory / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_SYNC)
    os.write(descriptor, b"%d\n" % number)
    os.close(descriptor)


def overwrite(directory: Path, number: int) -> None:
    (directory / "file").write_text(str(number))
    assert (directory / "file").read_text() == str(number)


@pytest.mark.parametrize("outages", rest_in_soak([2, 12], 1))
def test_busy_programs_notice_nothing_and_nothing_happens_twice(
    mounts: Mounts, outages: int
) -> None:
    steps, stop = (change_names, append, append_in_sync, overwrite), Event()
    done = dict.fromkeys(steps, 0)

    def repeat(step) -> None:
        (directory := mounts.hard / step.__name__).mkdir()
        while not stop.is_set():
            step(directory, done[step])
            done[step] += 1

    def await_progress() -> None:
        before = dict(done)
        until(lambda: any(map(Future.done, running)) or all(done[x] > before[x] + 2 for x in steps))

    with ThreadPoolExecutor(len(steps)) as pool:
        running = [pool.submit(repeat, step) for step in steps]
        try:
            for _ in range(outages):
                await_progress()
                with mounts.outage():
                    mounts.outlast_the_timeout()
            await_progress()
        finally:
            stop.set()
    for each in running:
        each.result()
    names = {each.name for each in (mounts.hard / "change_names").iterdir()}
    assert names == {str(number) for number in range(done[change_names])}
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        for step in (append, append_in_sync):
            lines = client.files.read(f"top/{step.__name__}/log").split()
            assert list(map(int, lines)) == list(range(done[step]))


@contextmanager
def waiting_program(mounts: Mounts, code: str) -> Iterator[subprocess.Popen[str]]:
    """Start a program in an outage. When the block begins, it has waited for a whole timeout."""
    script = f"import os, signal, sys\nsignal.signal(signal.SIGUSR1, lambda *_: 0)\nprint()\n{code}"
    command = [sys.executable, "-u", "-c", script, mounts.hard / "file"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, text=True, **pipes) as program:
        try:
            program.stdout.readline()
            mounts.outlast_the_timeout()
            assert program.poll() is None
            yield program
        except BaseException:
            program.kill()
            raise


@pytest.mark.parametrize("number", rest_in_soak([signal.SIGINT, signal.SIGKILL, signal.SIGHUP], 2))
def test_a_signal_that_stops_a_program_ends_its_wait(mounts: Mounts, number: int) -> None:
    with mounts.outage(), waiting_program(mounts, "os.unlink(sys.argv[1])") as program:
        program.send_signal(number)
        assert program.wait(60) == -number
    assert (mounts.hard / "file").read_bytes() == b"old"


def test_a_call_outlasts_other_signals_and_a_restart(mounts: Mounts) -> None:
    with ExitStack() as stack:
        with mounts.outage(restarts=True):
            program = stack.enter_context(waiting_program(mounts, "os.unlink(sys.argv[1])"))
            program.send_signal(signal.SIGUSR1)
            mounts.outlast_the_timeout()
        assert program.wait(60) == 0
    assert not (mounts.hard / "file").exists()


def test_bytes_of_an_interrupted_fsync_appear_once(mounts: Mounts) -> None:
    script = "import os, sys\nfile = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)\n"
    script += "os.write(file, b' new')\nprint()\ninput()\nos.fsync(file)"
    command = [sys.executable, "-u", "-c", script, mounts.hard / "file"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        with mounts.outage():
            program.stdin.write(b"\n")
            program.stdin.flush()
            mounts.outlast_the_timeout()
            program.kill()
            assert program.wait(60) == -signal.SIGKILL
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        until(lambda: client.files.read("top/file") != b"old")
        assert client.files.read("top/file") == b"old new"


def test_the_mount_ends_in_an_outage_and_lets_its_programs_go(mounts: Mounts) -> None:
    with mounts.outage(), waiting_program(mounts, "os.stat(sys.argv[1])") as program:
        mounts.mount.process.terminate()
        assert mounts.mount.process.wait(60) == 0
        assert program.wait(60) == 1


@pytest.mark.soak
def test_a_holder_whose_lock_has_expired_meanwhile_is_told_so(mounts: Mounts) -> None:
    descriptor = os.open(mounts.hard / "file", os.O_WRONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    os.write(descriptor, b"new")
    with mounts.outage():
        assert error_of(os.fsync, descriptor) == "EIO"
    assert error_of(os.close, descriptor) == "EIO"
    assert (mounts.hard / "file").read_bytes() == b"old"


def test_bytes_whose_permit_has_expired_are_sent_again_or_else_reported(mounts: Mounts) -> None:
    async def expire_permits() -> None:
        async with quorate.AsyncClient(mounts.cluster.url, timeout=60) as client:
            await client.store.delete_range(WRITERS, prefix_end(WRITERS))

    data = Random(1).randbytes(HELD_BYTES + 100_000)
    with (mounts.hard / "kept").open("wb", 0) as kept:
        kept.write(data)
        descriptor = os.open(mounts.soft / "file", os.O_RDWR)
        os.write(descriptor, bytes(2 * HELD_BYTES))
        asyncio.run(expire_permits())
    is_same = (mounts.soft / "kept").read_bytes() == data
    assert is_same

    def is_loss_known() -> bool:
        """An fsync fails before it learns of the permit if the node is just deleting the bytes."""
        assert error_of(os.fsync, descriptor) == "EIO"
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        try:
            assert os.pread(descriptor, 1, 0) == bytes(1)
        except OSError as error:
            return error.errno == errno.EIO
        return False

    until(is_loss_known)
    assert error_of(os.close, descriptor) == "EIO"
    until(lambda: (mounts.soft / "file").stat().st_size == len(b"old"))
    (mounts.soft / "file").write_bytes(b"again")
    assert (mounts.hard / "file").read_bytes() == b"again"


def test_a_long_read_goes_on_after_an_outage(mounts: Mounts) -> None:
    data, part = Random(1).randbytes(24 << 20), 6 << 20
    with quorate.Client(mounts.cluster.url, timeout=60) as client:
        client.files.write("top/file", data)
    with (mounts.hard / "file").open("rb") as file, ThreadPoolExecutor(1) as pool:
        first = file.read(part)
        with mounts.outage():
            rest = pool.submit(file.read, len(data) - part)
            mounts.outlast_the_timeout()
        is_same = first + rest.result(60) == data
    assert is_same
