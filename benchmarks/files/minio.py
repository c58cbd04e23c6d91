"""Measure S3 on one node beside MinIO on one disk."""

from __future__ import annotations

import argparse
import logging
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import psutil
import uvloop
from tests.files.objects.servers import KEY, SECRET, Minio

import quorate
from benchmarks import report, warm_up
from benchmarks.files import s3_load
from quorate.gateways.s3.access_keys import add_key
from quorate.local_cluster import LocalCluster

GOALS: Final = {"put 4 KiB": 1.5, "get 4 KiB": 1.5, "put 1 MiB": 1.0, "put 64 MiB": 1.0}
METHOD: Final = (
    "One node compared with MinIO with one disk. Both keep one copy, sync it before they answer, "
    "compute its MD5, and check the signature of each request. Objects are read from the page "
    "cache."
)


class Server(NamedTuple):
    """A running server."""

    name: str
    client: Any
    process: psutil.Process

    def cpu_seconds(self) -> float:
        """Return what it has used so far."""
        times = self.process.cpu_times()
        return times.user + times.system


@asynccontextmanager
async def our_node() -> AsyncIterator[Server]:
    """Run a node with accounts."""
    with tempfile.TemporaryDirectory(prefix="s3-", ignore_cleanup_errors=True) as directory:
        cluster = LocalCluster(Path(directory), 1, 0, s3_port=0)
        cluster.start()
        try:
            await cluster.ready()
            async with quorate.AsyncClient(cluster.url, timeout=60) as client:
                await client.accounts.add_user("root", SECRET)
                await client.accounts.grant_role("root", "root")
                key = await add_key(client, "root")
                await client.accounts.enable()
            (node,) = cluster.nodes
            assert node.process is not None
            signer = s3_load.client_of(f"http://{node.s3}", key.id, key.secret)
            yield Server("quorate", signer, psutil.Process(node.process.pid))
        finally:
            cluster.stop()


@asynccontextmanager
async def real_minio() -> AsyncIterator[Server]:
    """Run a MinIO with its defaults, by which it syncs each object."""
    minio = Minio()
    try:
        minio.start()
        assert minio.process is not None
        signer = s3_load.client_of(minio.address, KEY, SECRET)
        yield Server("minio", signer, psutil.Process(minio.process.pid))
    finally:
        minio.remove()


async def measure(options: argparse.Namespace) -> report.Samples:
    """Measure both in turns, since the speed of a machine drifts."""
    samples: report.Samples = {}
    async with our_node() as ours, real_minio() as theirs:
        for server in (ours, theirs):
            await warm_up.run(server.name, partial(s3_load.one_pass, server.client))
        for turn in range(options.rounds):
            block = Random(turn).randbytes(1 << 20)
            for size in options.sizes:
                for server in (theirs, ours) if turn % 2 else (ours, theirs):
                    await warm_up.until_idle()
                    found = samples.setdefault(server.name, {})
                    async for what, value in _measured(server, block, size, options.seconds):
                        found.setdefault(what, []).append(value)
    return samples


async def _measured(
    server: Server, block: bytes, size: str, seconds: float
) -> AsyncIterator[tuple[str, float]]:
    used = server.cpu_seconds()
    load = s3_load.puts_and_gets(server.client, block, s3_load.SIZES[size], seconds)
    async for verb, done, took in load:
        before, used = used, server.cpu_seconds()
        yield f"{verb} {size}, objects/s", done / took
        yield f"{verb} {size}, CPU ms of the server", 1000 * (used - before) / done


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("files.minio", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="for each measurement")
    parser.add_argument("--sizes", nargs="+", default=s3_load.SIZES, choices=s3_load.SIZES)
    options = parser.parse_args()
    if not Minio.program.exists():
        parser.error("MinIO is not installed: run `make peers`")
    logging.disable(logging.CRITICAL)
    samples = uvloop.run(measure(options))
    metrics = [
        report.Metric(what, what, "CPU" not in what, GOALS.get(what.removesuffix(", objects/s")))
        for what in samples["quorate"]
    ]
    table = report.table("S3 beside MinIO", METHOD, samples, metrics)
    return report.publish([table], options.output)


if __name__ == "__main__":
    sys.exit(main())
