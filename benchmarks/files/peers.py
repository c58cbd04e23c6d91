"""The file systems that are measured: ours, others with their servers, and the disk alone."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

import quorate
from benchmarks import warm_up
from benchmarks.files import s3_load
from quorate.local_cluster import LocalCluster, free_ports

START_SECONDS: Final = 60.0
BLOCK: Final = 1 << 20
AT_ONCE: Final = 64
GLUSTER_HOST: Final = "10.99.0.1"
"""An address in a network that only GlusterFS is in."""
JUICEFS: Final = Path(sys.executable).with_name("juicefs")


class Peer(ABC):
    """A file system that runs on this machine."""

    name: str
    s3 = ""
    """The address of its S3 door, if it has one."""

    @abstractmethod
    async def open(self) -> None:
        """Start it."""

    @abstractmethod
    async def write(self, path: str, data: Sequence[bytes]) -> None:
        """Write a file, and wait until it is on the disks."""

    @abstractmethod
    async def read(self, path: str) -> int:
        """Read a file, and return its size."""

    @abstractmethod
    async def list(self, path: str) -> int:
        """Return how many names with their sizes a directory has."""

    @abstractmethod
    async def close(self) -> None:
        """End it."""

    async def warm(self, *, s3: bool) -> None:
        """Warm it with all kinds of work, also by S3 if `s3`. The passes replace the same files."""
        block, small = os.urandom(BLOCK), [f"warm/small/{each}" for each in range(AT_ONCE)]
        works: list[Callable[[], Awaitable[object]]] = [
            lambda: self.write("warm/large", [block] * 8),
            lambda: self.read("warm/large"),
            lambda: asyncio.gather(*(self.write(path, [block[:4096]]) for path in small)),
            lambda: asyncio.gather(*map(self.read, small)),
            lambda: self.list("warm/small"),
        ]
        signer = s3_load.client_of(self.s3) if s3 and self.s3 else None

        async def one_pass() -> Sequence[float]:
            rates = []
            for work in works:
                began = time.perf_counter()
                await work()
                rates.append(1 / (time.perf_counter() - began))
            return rates + (await s3_load.one_pass(signer) if signer else [])

        await warm_up.run(self.name, one_pass)


class Quorate(Peer):
    """Three nodes, and their files."""

    name = "quorate"
    nodes = 3

    def __init__(self, directory: Path) -> None:
        self._cluster = LocalCluster(directory, self.nodes, 0, s3_port=0)

    async def open(self) -> None:
        self._cluster.start()
        await self._cluster.ready()
        self.s3 = f"http://{self._cluster.nodes[0].s3}"
        self._client = quorate.AsyncClient(self._cluster.url, timeout=60)

    async def write(self, path: str, data: Sequence[bytes]) -> None:
        async with self._client.files.writer(path) as writer:
            for block in data:
                await writer.write(block)

    async def read(self, path: str) -> int:
        return sum([len(part) async for part in self._client.files.stream(path)])

    async def list(self, path: str) -> int:
        return len(await self._client.files.list(path))

    async def close(self) -> None:
        await self._client.close()
        self._cluster.stop()


class OneCopy(Quorate):
    """A single node, which keeps one copy, as JuiceFS does. That does not wait for the disk."""

    name = "one copy"
    nodes = 1


class Mounted(Peer):
    """Files in a directory of this machine, with a thread for each that is in use."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.root = directory / "mounted"
        self.processes: list[subprocess.Popen[bytes]] = []
        self._threads = ThreadPoolExecutor(AT_ONCE)

    async def write(self, path: str, data: Sequence[bytes]) -> None:
        await self._run(lambda: write_to(self.root / path, data))

    async def read(self, path: str) -> int:
        def read() -> int:
            size = 0
            with (self.root / path).open("rb", buffering=0) as file:
                while block := file.read(BLOCK):
                    size += len(block)
            return size

        return await self._run(read)

    async def list(self, path: str) -> int:
        def look() -> int:
            with os.scandir(self.root / path) as found:
                return sum(entry.stat().st_size >= 0 for entry in found)

        return await self._run(look)

    async def close(self) -> None:
        self._threads.shutdown()
        with suppress(subprocess.CalledProcessError):
            await asyncio.to_thread(subprocess.run, ["umount", "-l", self.root], check=True)
        for process in reversed(self.processes):
            process.send_signal(signal.SIGTERM)
            process.wait()

    def start(self, *command: object) -> subprocess.Popen[bytes]:
        """Start a server."""
        with (self.directory / "log").open("ab") as log:
            process = subprocess.Popen([str(each) for each in command], stdout=log, stderr=log)
        self.processes.append(process)
        return process

    def _run(self, work: Callable[[], int | None]) -> Awaitable[int]:
        return asyncio.get_running_loop().run_in_executor(self._threads, work)  # type: ignore[arg-type]  # writes have no result


class Floor(Mounted):
    """Three copies on the same disk, each synced, without any server."""

    name = "disk"

    async def open(self) -> None:
        for copy in ("mounted", "second", "third"):
            (self.directory / copy).mkdir(parents=True)

    async def write(self, path: str, data: Sequence[bytes]) -> None:
        def write() -> None:
            for copy in ("mounted", "second", "third"):
                write_to(self.directory / copy / path, data)

        await self._run(write)

    async def close(self) -> None:
        """Do nothing: nothing runs."""


class JuiceFs(Mounted):
    """JuiceFS with Redis and a local directory. It keeps one copy."""

    name = "juicefs"

    async def open(self) -> None:
        self.root.mkdir(parents=True)
        redis, door = free_ports(2)
        place = f"redis://127.0.0.1:{redis}/1"
        database = ("--port", redis, "--bind", "127.0.0.1", "--dir", self.directory)
        self.start("redis-server", *database, "--appendonly", "yes", "--appendfsync", "everysec")
        store = ("--storage", "file", "--bucket", f"{self.directory}/objects/")
        await insist(JUICEFS, "format", *store, place, "bench")
        cache = ("--cache-dir", self.directory / "cache", "--no-usage-report")
        self.start(JUICEFS, "mount", *cache, place, self.root)
        os.environ.update(MINIO_ROOT_USER="benchmark", MINIO_ROOT_PASSWORD="benchmark")
        self.start(JUICEFS, "gateway", *cache, "--multi-buckets", place, f"127.0.0.1:{door}")
        self.s3 = f"http://127.0.0.1:{door}"
        await until_true(self.root.is_mount)


class GlusterFs(Mounted):
    """GlusterFS with three replicas, in a network of its own."""

    name = "glusterfs"

    async def open(self) -> None:
        self.root.mkdir(parents=True)
        state = self.directory / "state"
        (self.directory / "bricks").mkdir()
        state.mkdir()
        settings = self.directory / "glusterd.vol"
        settings.write_text(
            "volume management\n type mgmt/glusterd\n"
            f" option working-directory {state}\n option transport-type socket\n"
            "end-volume\n"
        )
        # It refuses loopback addresses.
        network = f"ip link set lo up; ip address add {GLUSTER_HOST} dev lo"
        daemon = f"{network}; exec glusterd --no-daemon --volfile {settings}"
        self._server = self.start("unshare", "--net", "sh", "-c", daemon)
        bricks = [f"{GLUSTER_HOST}:{self.directory}/bricks/{each}" for each in range(3)]
        await self._gluster("volume", "create", "bench", "replica", "3", *bricks, "force")
        await self._gluster("volume", "start", "bench")
        await self._inside("mount", "-t", "glusterfs", f"{GLUSTER_HOST}:/bench", self.root)
        await until_true(self.root.is_mount)

    async def close(self) -> None:
        with suppress(TimeoutError):
            await self._gluster("volume", "stop", "bench", "force")
        await super().close()

    async def _gluster(self, *arguments: str) -> None:
        await self._inside("gluster", "--mode=script", *arguments)

    async def _inside(self, *command: object) -> None:
        await insist("nsenter", "--net", "--target", self._server.pid, *command)


def write_to(path: Path, data: Sequence[bytes]) -> None:
    """Write a file, and sync it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb", buffering=0) as file:
        for block in data:
            file.write(block)
        os.fsync(file.fileno())


async def insist(*command: object) -> None:
    """Run a command until it succeeds. Raises TimeoutError with what it said last."""
    line = [str(each) for each in command]
    until = time.monotonic() + START_SECONDS
    while True:
        done = await asyncio.to_thread(subprocess.run, line, capture_output=True, check=False)
        if not done.returncode:
            return
        if time.monotonic() > until:
            raise TimeoutError(f"{line}: {(done.stdout + done.stderr).decode()[-500:]}")
        await asyncio.sleep(0.5)


async def until_true(is_true: Callable[[], bool]) -> None:
    async with asyncio.timeout(START_SECONDS):
        while not is_true():  # noqa: ASYNC110  another process tells no event
            await asyncio.sleep(0.1)


def available(directory: Path) -> list[Peer]:
    """Return ours, the disk alone, and the others that are installed on this machine."""
    peers: list[Peer] = [
        Quorate(directory / "quorate"),
        OneCopy(directory / "one"),
        Floor(directory / "disk"),
    ]
    if JUICEFS.exists() and shutil.which("redis-server"):
        peers.append(JuiceFs(directory / "juicefs"))
    if shutil.which("glusterd") and os.getuid() == 0:
        peers.append(GlusterFs(directory / "glusterfs"))
    return peers
