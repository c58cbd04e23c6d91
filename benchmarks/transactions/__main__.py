"""Measure transactions beside their peers."""

from __future__ import annotations

import asyncio
import logging
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

import uvloop
from dbos import DBOS
from sqlalchemy.ext.asyncio import create_async_engine

from benchmarks import report, warm_up
from benchmarks.transactions import contestants
from benchmarks.transactions.contestants import Work
from benchmarks.transactions.servers import PostgreSql
from quorate import AsyncClient
from quorate.local_cluster import LocalCluster

GOALS = {
    ("saga of three steps", 1): 5.0,
    ("saga of three steps", 64): 10.0,
    ("two databases, two phases", 1): 1 / 1.3,
    ("two databases, two phases", 64): 1 / 1.3,
    ("one database, with undo", 1): 1 / 2,
    ("one database, with undo", 64): 1 / 2,
}
"""How many times the peer's rate ours has to be, by the line and how many run at once."""
PEERS = ("DBOS", "by hand", "a local transaction")


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("transactions", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="for each measurement")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        # PostgreSQL runs as another user.
        Path(name).chmod(0o755)
        table = uvloop.run(measure(Path(name), options.rounds, options.seconds))
    return report.publish([table], options.output)


async def measure(directory: Path, rounds: int, seconds: float) -> report.Table:
    """Measure each line beside its peer, in turns."""
    server = PostgreSql(directory / "postgresql")
    cluster = LocalCluster(directory / "nodes", 3, 0, None, None)
    cluster.start()
    await cluster.ready()
    engines = [
        create_async_engine(f"postgresql+asyncpg://{server.address(name)}", pool_size=70)
        for name in ("one", "two")
    ]
    for engine in engines:
        await contestants.create(engine)
    samples: report.Samples = {name: {} for name in (report.OURS, *PEERS)}
    metrics = []
    try:
        async with AsyncClient(cluster.url) as client:
            pairs = (
                (contestants.quorate_saga(client), contestants.dbos_saga(server.address("one"))),
                (
                    contestants.quorate_two_phase(client, engines),
                    contestants.two_phase_by_hand(engines),
                ),
                (contestants.quorate_undoable(client, engines[0]), contestants.local(engines[0])),
            )
            lines = dict.fromkeys(line for line, _ in GOALS)
            for line, peer, pair in zip(lines, PEERS, pairs, strict=True):
                for name, work in zip((report.OURS, peer), pair, strict=True):
                    await warm_up.run(name, partial(one_pass, work, 64))
                for in_flight in (1, 64):
                    label, goal = f"{line}, {in_flight} at once", GOALS[line, in_flight]
                    both = await beside(pair, in_flight, rounds, seconds)
                    samples[report.OURS][label], samples[peer][label] = both
                    metrics.append(report.Metric(label, label, higher=True, floor=goal))
    finally:
        for engine in engines:
            await engine.dispose()
        DBOS.destroy()
        for node in cluster.nodes:
            node.kill()
        server.close()
    method = (
        "Transactions per second, with three nodes and PostgreSQL on one disk. `by hand` is a "
        "two-phase commit that keeps no record of its decision."
    )
    return report.table("Transactions", method, samples, metrics)


async def beside(
    pair: tuple[Work, Work], in_flight: int, rounds: int, seconds: float
) -> tuple[list[float], list[float]]:
    """Return the rates of both, measured in turns."""
    samples: tuple[list[float], list[float]] = ([], [])
    for number in range(rounds):
        for place in (0, 1) if number % 2 else (1, 0):
            await warm_up.until_idle()
            samples[place].append(await rate(pair[place], in_flight, seconds))
    return samples


async def one_pass(work: Work, in_flight: int) -> list[float]:
    """Return the rate of a short turn."""
    return [await rate(work, in_flight, warm_up.ROW_SECONDS)]


async def rate(work: Work, in_flight: int, seconds: float) -> float:
    """Return how often a second something runs, with so many at once."""
    await asyncio.gather(*(work() for _ in range(in_flight)))
    done = 0
    begin = time.perf_counter()

    async def repeat() -> None:
        nonlocal done
        while time.perf_counter() - begin < seconds:
            await work()
            done += 1

    await asyncio.gather(*(repeat() for _ in range(in_flight)))
    return done / (time.perf_counter() - begin)


if __name__ == "__main__":
    sys.exit(main())
