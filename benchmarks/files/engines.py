"""Measure files on PostgreSQL and MinIO beside JuiceFS on the same, and our nodes beside HDFS."""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Final

import uvloop
from hdfs_native import Client as HdfsClient
from hdfs_native import WriteOptions
from tests.files.objects.servers import BUCKET, ENVIRONMENT, KEY, SECRET, Hdfs, Minio
from tests.transactions.databases.servers import PostgreSql, Server

import quorate
from benchmarks import report, warm_up
from benchmarks.files.peers import (
    AT_ONCE,
    BLOCK,
    JUICEFS,
    Mounted,
    Peer,
    Quorate,
    insist,
    until_true,
)

SMALL: Final = 4096
EDITS: Final = "edits of 4 KiB, each synced, 1/s"
GOAL: Final = 1.0


class QuorateOnEngines(Quorate):
    """Names in PostgreSQL, and bytes in MinIO."""

    def __init__(self, database: PostgreSql, minio: Minio) -> None:
        self._url = f"postgresql://{database.address}"
        self._files = f"s3://{BUCKET}/quorate?endpoint={minio.address}"

    async def open(self) -> None:
        self._client = quorate.AsyncClient(self._url, files=self._files, timeout=60)
        await self._client.files.write("first", b"1")

    async def edit(self, path: str, places: Sequence[int], data: bytes) -> None:
        async with await self._client.files.editor(path) as editor:
            for place in places:
                await editor.write(data, place)
                await editor.publish()

    async def close(self) -> None:
        await self._client.close()


class JuiceFsOnEngines(Mounted):
    """The same servers. It has no cache on the local disk, as we have none."""

    name = "juicefs"

    def __init__(self, directory: Path, database: PostgreSql, minio: Minio) -> None:
        super().__init__(directory)
        self._names = f"postgres://{database.address}?sslmode=disable"
        self._bucket = f"{minio.address}/{BUCKET}"

    async def open(self) -> None:
        self.root.mkdir(parents=True)
        login = ("--access-key", KEY, "--secret-key", SECRET)
        store = ("--storage", "minio", "--bucket", self._bucket, *login)
        await insist(JUICEFS, "format", "--no-agent", *store, self._names, "bench")
        quiet = ("--no-usage-report", "--no-agent", "--metrics", "127.0.0.1:0")
        self.start(JUICEFS, "mount", *quiet, "--cache-size", "0", self._names, self.root)
        await until_true(self.root.is_mount)

    async def read(self, path: str) -> int:
        def read() -> int:
            with (self.root / path).open("rb", buffering=0) as file:
                # Or the kernel would answer with what was written a moment ago.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                return sum(map(len, iter(lambda: file.read(BLOCK), b"")))

        return await self._run(read)

    async def edit(self, path: str, places: Sequence[int], data: bytes) -> None:
        def edit() -> None:
            with (self.root / path).open("r+b", buffering=0) as file:
                for place in places:
                    os.pwrite(file.fileno(), data, place)
                    os.fsync(file.fileno())

        await self._run(edit)


class RealHdfs(Mounted):
    """Three data nodes, which sync each file when it is closed."""

    name = "hdfs"

    def __init__(self, directory: Path, server: Hdfs) -> None:
        super().__init__(directory)
        self._client = HdfsClient(f"hdfs://{server.address}")

    async def open(self) -> None:
        """Do nothing: it runs."""

    async def write(self, path: str, data: Sequence[bytes]) -> None:
        def write() -> None:
            with self._client.create(f"/{path}", WriteOptions(overwrite=True)) as file:
                for block in data:
                    file.write(block)

        await self._run(write)

    async def read(self, path: str) -> int:
        def read() -> int:
            with self._client.read(f"/{path}") as file:
                return sum(map(len, file.read_range_stream(0, file.size)))

        return await self._run(read)

    async def list(self, path: str) -> int:
        return await self._run(lambda: sum(1 for _ in self._client.list_status(f"/{path}")))

    async def close(self) -> None:
        self._threads.shutdown()


async def _rate(count: int, call: Callable[[int], Awaitable[object]], at_once: int = 1) -> float:
    """Return how many calls end in a second."""
    numbers, begin = iter(range(count)), time.perf_counter()

    async def work() -> None:
        for number in numbers:
            await call(number)

    await asyncio.gather(*(work() for _ in range(at_once)))
    return count / (time.perf_counter() - begin)


async def _measured(
    peer: Peer, turn: int, options: argparse.Namespace
) -> AsyncIterator[tuple[str, float]]:
    """Measure everything once."""
    block, size, count = Random(turn).randbytes(BLOCK), options.size, options.files
    large, small = f"large/{turn}", f"small/{turn}"
    yield "write, MiB/s", size * await _rate(1, lambda _: peer.write(large, [block] * size))
    yield "read, MiB/s", size * await _rate(1, lambda _: peer.read(large))
    writes = _rate(count, lambda each: peer.write(f"{small}/{each}", [block[:SMALL]]), AT_ONCE)
    yield "write 4 KiB, files/s", await writes
    yield "read 4 KiB, files/s", await _rate(count, lambda x: peer.read(f"{small}/{x}"), AT_ONCE)
    yield "list, names/s", count * await _rate(1, lambda _: peer.list(small))
    if isinstance(peer, QuorateOnEngines | JuiceFsOnEngines):
        places = Random(turn).sample(range(0, size * BLOCK, SMALL), options.edits)
        yield EDITS, len(places) * await _rate(1, lambda _: peer.edit(large, places, block[:SMALL]))


async def compare(
    title: str, method: str, peers: list[Peer], goal: float | None, options: argparse.Namespace
) -> report.Table:
    """Start some file systems, measure them in turn, and end them."""
    samples: report.Samples = {peer.name: {} for peer in peers}
    opened: list[Peer] = []
    try:
        for peer in peers:
            opened.append(peer)
            await peer.open()
            await peer.warm(s3=False)
        for turn in range(options.rounds):
            for peer in peers[:: -1 if turn % 2 else 1]:
                await warm_up.until_idle()
                async for what, rate in _measured(peer, turn, options):
                    samples[peer.name].setdefault(what, []).append(rate)
    finally:
        for peer in opened:
            await peer.close()
    metrics = [report.Metric(what, what, higher=True, floor=goal) for what in samples[Quorate.name]]
    return report.table(title, method, samples, metrics)


def _started(stack: ExitStack, server: Server, *options: str) -> Server:
    stack.callback(server.remove)
    server.start(*options)
    return server


def beside_juicefs(directory: Path, options: argparse.Namespace) -> report.Table:
    with ExitStack() as stack:
        servers = _started(stack, PostgreSql(), "-c", "fsync=on"), _started(stack, Minio())
        peers = [QuorateOnEngines(*servers), JuiceFsOnEngines(directory / "juicefs", *servers)]
        method = "Both use the same PostgreSQL and MinIO, and wait for them. JuiceFS is mounted."
        return uvloop.run(compare("Files on PostgreSQL and S3", method, peers, GOAL, options))


def beside_hdfs(directory: Path, options: argparse.Namespace) -> report.Table:
    with ExitStack() as stack:
        peers = [Quorate(directory / "nodes"), RealHdfs(directory, _started(stack, Hdfs(3)))]
        method = (
            "Both sync three copies. The HDFS servers share one process, and the HDFS client is "
            "native code."
        )
        return uvloop.run(compare("Files on nodes beside HDFS", method, peers, None, options))


def main() -> int:
    """Parse the command line and run."""
    tables = {"juicefs": beside_juicefs, "hdfs": beside_hdfs}
    parser = report.new_parser("files.engines", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--size", type=int, default=256, help="of the large file, in MiB")
    parser.add_argument("--files", type=int, default=2_000, help="the number of small files")
    parser.add_argument("--edits", type=int, default=300)
    parser.add_argument("--only", nargs="*", default=list(tables), choices=list(tables))
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    os.environ.pop("AWS_PROFILE", None)
    os.environ.update(ENVIRONMENT)
    with tempfile.TemporaryDirectory(prefix="files-", ignore_cleanup_errors=True) as directory:
        found = [tables[name](Path(directory), options) for name in options.only]
    return report.publish(found, options.output)


if __name__ == "__main__":
    sys.exit(main())
