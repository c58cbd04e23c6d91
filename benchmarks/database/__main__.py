"""Measure databases beside PostgreSQL, Galera and rqlite."""

from __future__ import annotations

import asyncio
import itertools
import logging
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

import uvloop

from benchmarks import report, tail, warm_up
from benchmarks.database.peers import ACCOUNTS, LOST, NAME, Peer, available

ROWS: Final = 100_000
BATCH: Final = 1_000
CREATED: Final = 11
LOAD_GOAL: Final = 1
INSERTS: Final = "insert, 64 in flight"


class Line(NamedTuple):
    """A line of the table: an operation, how many at a time, and what it is compared with."""

    operation: str
    in_flight: int
    theirs: tuple[str, ...]
    """The operations of others that count as the same."""
    goal: float | None


LINES: Final = (
    Line("insert", 1, ("insert",), 1.2),
    Line("insert", 64, ("insert",), 3),
    Line("insert", 256, ("insert",), 2),
    Line("transfer_at_once", 1, ("transfer", "transfer_at_once"), 1),
    Line("transfer_at_once", 64, ("transfer", "transfer_at_once"), 2),
    Line("read", 1, ("read",), 1),
    Line("read", 64, ("read",), 3),
    Line("transfer", 1, ("transfer",), 0.9),
    Line("transfer", 64, ("transfer",), 0.6),
)
METHOD: Final = (
    "Operations per second from one Python process. Quorate, Galera and rqlite have three nodes; "
    "all sync their writes. `sqlite` is one local file, which is not compared. A transfer takes "
    "five requests. `transfer_at_once` takes one, and for that row the other systems show the "
    "faster of the two methods."
)
FLOOR: Final = "sqlite"
"""It keeps no copies, so that it is shown but not compared."""
Rates = dict[tuple[str, str, int], float]


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("database", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="for each measurement")
    parser.add_argument("--only", nargs="*", default=[], help="the names of some databases")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="databases-", ignore_cleanup_errors=True) as directory:
        peers = available(Path(directory))
        if options.only:
            peers = [peer for peer in peers if peer.name in options.only]
        ours = Path(directory, report.OURS)
        found = uvloop.run(measure(peers, options.rounds, options.seconds, ours))
    return report.publish([table([peer.name for peer in peers], *found)], options.output)


async def measure(
    peers: list[Peer], rounds: int, seconds: float, ours: Path
) -> tuple[Rates, dict[tuple[str, str], float], report.Samples]:
    """Start all, measure them in turn, and end them. `ours` is the directory of our cluster."""
    samples: dict[tuple[str, str, int], list[float]] = {}
    once: dict[tuple[str, str], float] = {}
    keys = itertools.count()
    opened = []
    try:
        for peer in peers:
            opened.append(peer)
            await peer.open()
            await warm_up.run(peer.name, partial(_one_pass, peer, keys))
        for number in range(rounds):
            turn = number % len(peers)
            for peer in peers[turn:] + peers[:turn]:
                for operation, in_flight in _measured(peer):
                    await warm_up.until_idle()
                    rate = await _rate(peer, operation, in_flight, seconds, keys)
                    samples.setdefault((peer.name, operation, in_flight), []).append(rate)
        # SQLite's calls never let the event loop run.
        inserts = {x.name: partial(_insert, x, keys) for x in peers if x.name != FLOOR}
        tails = await tail.measure(INSERTS, inserts, 64, ours, tail.DATABASES)
        for peer in peers:
            await warm_up.until_idle()
            once[peer.name, "load"] = await _load(peer)
            if "create" in peer.operations:
                once[peer.name, "create"] = await _create(peer)
            if "kill_leader" in peer.operations:
                once[peer.name, "failover"] = await _fail_over(peer, keys)
    finally:
        for peer in opened:
            await peer.close()
    return {place: median(found) for place, found in samples.items()}, once, tails


async def _one_pass(peer: Peer, keys: itertools.count[int]) -> list[float]:
    operations = dict.fromkeys(operation for operation, _ in _measured(peer))
    return [await _rate(peer, each, 64, warm_up.ROW_SECONDS, keys) for each in operations]


async def _insert(peer: Peer, keys: itertools.count[int]) -> None:
    await peer.insert(next(keys))


def _measured(peer: Peer) -> list[tuple[str, int]]:
    found = [(line.operation, line.in_flight) for line in LINES]
    return [each for each in found if each[0] in peer.operations]


async def _rate(
    peer: Peer, operation: str, in_flight: int, seconds: float, keys: itertools.count[int]
) -> float:
    """Keep so many operations in flight; return how many ended in a second."""
    chance = Random(in_flight)
    calls: dict[str, Callable[[], Awaitable[None]]] = {
        "insert": lambda: peer.insert(next(keys)),
        "transfer": lambda: peer.transfer(*chance.sample(range(ACCOUNTS), 2)),
        "transfer_at_once": lambda: peer.transfer_at_once(*chance.sample(range(ACCOUNTS), 2)),
        "read": lambda: peer.read(chance.randrange(ACCOUNTS)),
    }
    call = calls[operation]
    begin = time.perf_counter()
    done = 0

    async def work() -> None:
        nonlocal done
        while time.perf_counter() - begin < seconds:
            await call()
            done += 1

    await asyncio.gather(*(work() for _ in range(in_flight)))
    return done / (time.perf_counter() - begin)


async def _load(peer: Peer) -> float:
    """Return how many seconds it takes to load many rows."""
    begin = time.perf_counter()
    for first in range(0, ROWS, BATCH):
        await peer.load([(key, NAME, key) for key in range(first, first + BATCH)])
    return time.perf_counter() - begin


async def _create(peer: Peer) -> float:
    """Return how many seconds it takes to create a database with a table."""
    seconds = []
    for number in range(CREATED):
        begin = time.perf_counter()
        await peer.create(f"new{number}")
        seconds.append(time.perf_counter() - begin)
    return median(seconds)


async def _fail_over(peer: Peer, keys: itertools.count[int]) -> float:
    """Kill the leader, and return after how many seconds a write succeeds."""
    await peer.insert(next(keys))
    begin = time.perf_counter()
    await peer.kill_leader()
    while True:
        try:
            await peer.insert(next(keys))
        except LOST:
            await asyncio.sleep(0.01)
        else:
            return time.perf_counter() - begin


def table(
    peers: list[str], rates: Rates, once: dict[tuple[str, str], float], tails: report.Samples
) -> report.Table:
    """Return the table of the measurements."""
    against = tuple(name for name in peers if name != FLOOR)
    samples: report.Samples = {name: {} for name in peers}
    metrics = []
    for line in LINES:
        label = f"{line.operation}, {line.in_flight} in flight"
        metrics.append(report.Metric(label, label, higher=True, floor=line.goal, against=against))
        for name, found in samples.items():
            same = (line.operation,) if name == report.OURS else line.theirs
            places = [(name, operation, line.in_flight) for operation in same]
            found[label] = sorted(rates[place] for place in places if place in rates)[-1:]
    metrics += tail.metrics(INSERTS, against)
    report.merge(samples, tails)
    for what, label in (
        ("load", f"load {ROWS:,} rows, {BATCH:,} at a time (s)"),
        ("create", "create a database with a table (s)"),
        ("failover", "no writes after kill -9 (s)"),
    ):
        goal = LOAD_GOAL if what == "load" else None
        metrics.append(report.Metric(what, label, higher=False, floor=goal, against=against))
    for (name, what), seconds in once.items():
        samples[name][what] = [seconds]
    return report.table("SQL databases", METHOD, samples, metrics)


if __name__ == "__main__":
    sys.exit(main())
