"""Measure files and S3 beside other file systems."""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Iterator
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

import psutil
import uvloop

from benchmarks import report, warm_up
from benchmarks.files import s3_load
from benchmarks.files.peers import AT_ONCE, BLOCK, Floor, JuiceFs, OneCopy, Peer, Quorate, available

KIB: Final = 1 << 10
SMALL: Final = 4 * KIB
CACHES: Final = Path("/proc/sys/vm/drop_caches")


class Goal(NamedTuple):
    """How many times as fast as others ours should be."""

    times: float
    than_disk: bool = False
    """Compared with the disk alone, not with the best other file system."""


GOALS: Final = {
    "write, MiB/s": Goal(0.8, than_disk=True),
    "read, MiB/s": Goal(2),
    "write 4 KiB, files/s": Goal(1, than_disk=True),
    "read 4 KiB, files/s": Goal(1),
    "list, names/s": Goal(1),
    "S3 list, keys/s": Goal(1),
    **{
        f"S3 {verb} {size}, {unit}/s": Goal(2)
        for size, unit in (("4 KiB", "objects"), ("1 MiB", "objects"), ("64 MiB", "objects"))
        for verb in ("put", "get")
    },
}
ONE_NODE_GOALS: Final = dict.fromkeys(
    ("S3 put 1 MiB, objects/s", "S3 put 64 MiB, objects/s", "S3 get 64 MiB, objects/s"), 1.5
)


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("files", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--size", type=int, default=1024, help="of the large file, in MiB")
    parser.add_argument("--files", type=int, default=10_000, help="the number of small files")
    parser.add_argument("--seconds", type=float, default=3.0, help="for each measurement of S3")
    parser.add_argument("--only", nargs="*", default=[], help="the names of some file systems")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="files-", ignore_cleanup_errors=True) as directory:
        peers = [
            peer
            for peer in available(Path(directory))
            if not options.only or peer.name in options.only
        ]
        rates = uvloop.run(measure(peers, options))
    return report.publish([table(peers, rates), *one_node_tables(rates)], options.output)


Rates = dict[tuple[str, str], float]


async def measure(peers: list[Peer], options: argparse.Namespace) -> Rates:
    """Start all, measure them in turn, and end them."""
    samples: dict[tuple[str, str], list[float]] = {}
    opened: list[Peer] = []
    try:
        for peer in peers:
            opened.append(peer)
            await peer.open()
            await peer.warm(s3=True)
        for number in range(options.rounds):
            turn = number % len(peers)
            for peer in peers[turn:] + peers[:turn]:
                await warm_up.until_idle()
                async for what, rate in _measured(peer, number, options):
                    samples.setdefault((peer.name, what), []).append(rate)
    finally:
        for peer in opened:
            await peer.close()
    return {place: median(found) for place, found in samples.items()}


async def _measured(peer: Peer, turn: int, options: argparse.Namespace):  # noqa: ANN202  an async generator of names and rates
    """Measure everything once."""
    block = Random(turn).randbytes(BLOCK)
    data = [block] * options.size
    used = _cpu_seconds()
    yield "write, MiB/s", options.size / await _seconds(peer.write(f"large/{turn}", data))
    yield "CPU seconds per GiB written", (_cpu_seconds() - used) * 1024 / options.size
    _forget()
    yield "read, MiB/s", options.size / await _seconds(peer.read(f"large/{turn}"))

    count, files = options.files, f"small/{turn}"
    writes = (peer.write(f"{files}/{each}", [block[:SMALL]]) for each in range(count))
    yield "write 4 KiB, files/s", count / await _seconds(_together(writes, AT_ONCE))
    _forget()
    reads = (peer.read(f"{files}/{each}") for each in range(count))
    yield "read 4 KiB, files/s", count / await _seconds(_together(reads, AT_ONCE))
    yield "list, names/s", count / await _seconds(peer.list(files))
    if peer.s3:
        yield (
            "S3 list, keys/s",
            await s3_load.keys_listed(s3_load.client_of(peer.s3), files, count, options.seconds),
        )
    for size, bytes_of in s3_load.SIZES.items() if peer.s3 else ():
        client = s3_load.client_of(peer.s3)
        async for verb, done, seconds in s3_load.puts_and_gets(
            client, block, bytes_of, options.seconds
        ):
            yield f"S3 {verb} {size}, objects/s", done / seconds


async def _seconds(work: Awaitable[object]) -> float:
    begin = time.perf_counter()
    await work
    return time.perf_counter() - begin


async def _together(calls: Iterator[Awaitable[object]], at_once: int) -> None:
    """Do all calls, some at a time."""

    async def work() -> None:
        for call in calls:
            await call

    await asyncio.gather(*(work() for _ in range(at_once)))


def _cpu_seconds() -> float:
    """Return what this machine has used in all."""
    times = psutil.cpu_times()
    return times.user + times.system


def _forget() -> None:
    """Let the system forget what it has of files in memory, so that they are read from the disk."""
    if os.access(CACHES, os.W_OK):
        os.sync()
        CACHES.write_text("3")


def table(peers: list[Peer], rates: Rates) -> report.Table:
    """Return the table of the measurements."""
    others = tuple(peer.name for peer in peers if not isinstance(peer, Floor | Quorate))
    samples: report.Samples = {peer.name: {} for peer in peers}
    for (name, what), rate in rates.items():
        samples[name][what] = [rate]
    metrics = []
    for what in dict.fromkeys(what for _, what in rates):
        goal = GOALS.get(what)
        against = (Floor.name,) if goal and goal.than_disk else others
        floor = goal.times if goal else None
        metrics.append(report.Metric(what, what, "CPU" not in what, floor, against=against))
    method = (
        f"Quorate syncs three copies, and `{OneCopy.name}` is a single node of it. JuiceFS keeps "
        f"one copy, and leaves it in the page cache. `{Floor.name}` writes three copies without a "
        "server: write ratios are relative to it. Reads come from the page cache unless the "
        "benchmark runs as root."
    )
    return report.table("Files and S3", method, samples, metrics)


def one_node_tables(rates: Rates) -> Iterator[report.Table]:
    """Give the table of the two that keep one copy, if both were measured."""
    names = {Quorate.name: OneCopy.name, JuiceFs.name: JuiceFs.name}
    if all((peer, what) in rates for peer in names.values() for what in ONE_NODE_GOALS):
        samples: report.Samples = {
            shown: {what: [rates[peer, what]] for what in ONE_NODE_GOALS}
            for shown, peer in names.items()
        }
        metrics = [
            report.Metric(what, what, higher=True, floor=goal)
            for what, goal in ONE_NODE_GOALS.items()
        ]
        method = "The same run, with one copy on both sides. Only Quorate syncs it."
        yield report.table("S3 on one node", method, samples, metrics)


if __name__ == "__main__":
    sys.exit(main())
