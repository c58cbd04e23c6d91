"""Measure one blocking call after the other, as a script or a web application makes them."""

from __future__ import annotations

import asyncio
import logging
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import quorate
from benchmarks import report, warm_up
from benchmarks.blocking import costs
from benchmarks.blocking.clients import ASYNC, CLIENTS, KEYS, VALUE, calls_of
from benchmarks.blocking.rates import measure, of_many
from benchmarks.coordination.peers import ZooKeeper
from benchmarks.database import peers as databases
from benchmarks.streams.peers import Redis

LOG: Final = "CREATE TABLE log(who INTEGER, id INTEGER, name VARCHAR(50), PRIMARY KEY (who, id))"
GOALS: Final = {
    "SQL insert": 0.9,
    "SQL read": 0.3,
    "SQL transfer": 0.6,
    of_many("SQL transfer"): 0.5,
}
METHOD: Final = (
    "Sequential calls per second. Every system has three nodes, and acknowledges a write once "
    "two have it. The clients are `Client` and our PEP 249 driver, psycopg, PyMySQL, kazoo and "
    "redis-py. Redis does not wait for the replica's sync, and reads without asking a majority. "
    "`AsyncClient` is shown, but not compared."
)


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("blocking", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.7, help="for each measurement")
    parser.add_argument("--only", nargs="*", default=list(CLIENTS), help="some of the systems")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with (
        tempfile.TemporaryDirectory(prefix="blocking-", ignore_cleanup_errors=True) as directory,
        started(Path(directory), options.only) as (addresses, nodes),
    ):
        samples = measure(addresses, options.rounds, options.seconds)
        calls = calls_of(report.OURS, addresses[report.OURS])
        warm_up.until_idle_blocking()
        tables = [table(samples, list(calls)), costs.table(calls, nodes)]
    return report.publish(tables, options.output)


@contextmanager
def started(directory: Path, names: Sequence[str]) -> Iterator[tuple[dict[str, str], list[int]]]:
    """Run the systems that are installed. Give their addresses, and the processes of our nodes."""
    with asyncio.Runner() as runner, ExitStack() as stack:
        addresses: dict[str, str] = {}
        ours, *others = databases.available(directory)
        for peer in (ours, *(each for each in others if each.name in {*names} & CLIENTS.keys())):
            stack.callback(lambda peer=peer: runner.run(peer.close()))
            runner.run(peer.open())
            addresses[peer.name] = runner.run(peer.prepare(LOG))
        _fill(addresses[report.OURS])
        addresses[ASYNC] = addresses[report.OURS]
        if ZooKeeper.name in names and ZooKeeper.available():
            ensemble = ZooKeeper(directory / ZooKeeper.name)
            stack.callback(ensemble.stop)
            ensemble.start()
            addresses[ensemble.name] = ensemble.endpoints[runner.run(ensemble.ready())]
        if Redis.name in names and shutil.which("redis-server"):
            cache = Redis(directory / Redis.name)
            stack.callback(lambda: runner.run(cache.close()))
            runner.run(cache.open())
            addresses[cache.name] = str(cache.primary)
        yield addresses, ours.pids


def _fill(url: str) -> None:
    with quorate.Client(url) as client:
        client.topic("events").create()
        client.map("prices").put_many({f"key{number}": VALUE for number in range(KEYS)})
        for number in range(KEYS):
            client.kv.put(f"key{number}", VALUE)


def table(samples: report.Samples, labels: Sequence[str]) -> report.Table:
    """Return the table of the measurements."""
    against = tuple(name for name in samples if name != ASYNC)
    metrics = [
        report.Metric(each, each, higher=True, floor=GOALS.get(each), against=against)
        for each in (*labels, *map(of_many, labels))
    ]
    return report.table("One call at a time", METHOD, samples, metrics)


if __name__ == "__main__":
    sys.exit(main())
