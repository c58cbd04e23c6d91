"""Measure maps beside Redis and etcd."""

from __future__ import annotations

import asyncio
import itertools
import logging
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import uvloop

from benchmarks import report, warm_up
from benchmarks.maps.moves import moved_per_second
from benchmarks.maps.peers import KEYS, EtcdTransactions, Peer, Quorate, Redis

IN_FLIGHT: Final = (1, 64, 256)
Sizes = dict[str, tuple[float, float]]
"""What a key takes on a node's disk and in its memory, its 256 bytes included."""
Samples = dict[tuple[str, str, int], list[float]]

COMPARED: Final = {
    "put ONE": ("redis everysec", "put"),
    "put QUORUM": ("redis always", "put"),
    "get ONE": ("redis everysec", "get"),
    "get QUORUM": ("redis always", "get"),
    "compare and set": ("etcd", "compare and set"),
    "put if absent": ("etcd", "put if absent"),
    "kv put": ("redis always", "put"),
}
"""Of our operations: whose, and which, it is compared with."""
GOALS: Final = {
    ("put QUORUM", 256): 1.0,
    ("get ONE", 1): 0.5,
    ("get ONE", 64): 0.5,
    ("get ONE", 256): 0.5,
    ("compare and set", 1): 1.0,
    ("compare and set", 64): 1.0,
    ("compare and set", 256): 1.5,
    ("put if absent", 1): 1.0,
    ("put if absent", 64): 1.5,
    ("put if absent", 256): 1.0,
}
MOVED_SIZES: Final = (256, 4000)
"""The bytes of the values that a drained node hands over."""
MOVED: Final = 200e6
"""How many bytes a second it must hand over."""


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("maps", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="for each measurement")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="maps-", ignore_cleanup_errors=True) as directory:
        samples, sizes = uvloop.run(measure(Path(directory), options.rounds, options.seconds))
        moved = {
            size: uvloop.run(moved_per_second(Path(directory) / f"{size}", KEYS, bytes(size)))
            for size in MOVED_SIZES
        }
    return report.publish([_rates(samples), _costs(sizes, moved)], options.output)


async def measure(directory: Path, rounds: int, seconds: float) -> tuple[Samples, Sizes]:
    """Start all peers, measure them in turn, and end them."""
    peers: list[Peer] = [
        Quorate(directory / "quorate"),
        Redis(directory / "always", "always"),
        Redis(directory / "everysec", "everysec"),
        EtcdTransactions(directory / "etcd"),
    ]
    samples: Samples = {}
    sizes: Sizes = {}
    try:
        for peer in peers:
            await peer.open()
            memory = peer.memory_bytes()
            await peer.fill(KEYS)
            disk, plain = peer.disk_bytes(), peer.memory_bytes()
            sizes[peer.name] = disk / KEYS, (plain - memory) / KEYS
            await peer.fill_serial(KEYS)
            if isinstance(peer, Quorate):
                grown = peer.disk_bytes() - disk, peer.memory_bytes() - plain
                sizes["quorate, serial"] = grown[0] / KEYS, grown[1] / KEYS
            await warm_up.run(peer.name, partial(_one_pass, peer))
        for number in range(rounds):
            for peer in peers[number % len(peers) :] + peers[: number % len(peers)]:
                for operation, in_flight in itertools.product(peer.operations, IN_FLIGHT):
                    await warm_up.until_idle()
                    rate = await _rate(peer, operation, in_flight, seconds)
                    samples.setdefault((peer.name, operation, in_flight), []).append(rate)
    finally:
        for peer in peers:
            await peer.close()
    return samples, sizes


async def _one_pass(peer: Peer) -> list[float]:
    # `put if absent` would leave a faster system with more keys to be measured on.
    operations = [each for each in peer.operations if each != "put if absent"]
    return [await _rate(peer, each, 64, warm_up.ROW_SECONDS) for each in operations]


async def _rate(peer: Peer, operation: str, in_flight: int, seconds: float) -> float:
    """Keep so many operations on random keys in flight; return how many ended in a second."""
    chance = Random(in_flight)
    begin = time.perf_counter()
    done = 0

    async def work() -> None:
        nonlocal done
        while time.perf_counter() - begin < seconds:
            await peer.do(operation, chance.randrange(KEYS))
            done += 1

    await asyncio.gather(*(work() for _ in range(in_flight)))
    return done / (time.perf_counter() - begin)


def _rates(samples: Samples) -> report.Table:
    found: report.Samples = {}
    metrics = []
    for operation, in_flight in itertools.product(Quorate.operations, IN_FLIGHT):
        label = f"{operation}, {in_flight} in flight"
        for peer, theirs in ((report.OURS, operation), COMPARED[operation]):
            found.setdefault(peer, {})[label] = samples[peer, theirs, in_flight]
        goal = GOALS.get((operation, in_flight))
        metrics.append(report.Metric(label, label, higher=True, floor=goal))
    method = (
        f"Operations per second from one client, on {KEYS:,} keys with 256-byte values. Quorate "
        "and etcd have three nodes, each with its own copy on disk. Redis is a single server "
        "without replicas, which syncs `always` or `everysec`. `kv put` goes to the store."
    )
    return report.table("Maps", method, found, metrics)


def _costs(sizes: Sizes, moved: dict[int, float]) -> report.Table:
    found: dict[str, list[float]] = {}
    for kind, name in (("plain", "quorate"), ("serial", "quorate, serial")):
        for where, size in zip(("on disk", "in memory"), sizes[name], strict=True):
            found[f"{kind} map: bytes {where} for each key"] = [size]
    metrics = [report.Metric(label, label, higher=False) for label in found]
    for size, rate in moved.items():
        label = f"drain, values of {size:,} bytes (MB/s)"
        found[label] = [rate / 1e6]
        metrics.append(report.Metric(label, label, higher=True, limit=MOVED / 1e6))
    method = (
        "How much space a key with a 256-byte value takes on each node, and how fast a draining "
        "node hands over its data."
    )
    return report.table("Maps: space and drain", method, {report.OURS: found}, metrics)


if __name__ == "__main__":
    sys.exit(main())
