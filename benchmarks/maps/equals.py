"""Measure maps beside Cassandra and MongoDB with three copies each, and as engines on them.

Every system syncs a write on a majority before it answers, and every read sees such a write.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import sys
import tempfile
import time
from collections.abc import Awaitable
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, Protocol
from uuid import uuid4

import uvloop
from cassandra import ConsistencyLevel
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile
from cassandra.query import tuple_factory
from pymongo import AsyncMongoClient, WriteConcern
from pymongo.read_concern import ReadConcern
from tests.engines.cassandra_servers import CassandraServers
from tests.engines.mongodb_servers import MongoServers

from benchmarks import report, tail, warm_up
from quorate import AsyncClient, MapWrites
from quorate.local_cluster import LocalCluster

KEYS: Final = 5_000
VALUE: Final = bytes(range(256))
IN_FLIGHT: Final = (1, 64, 256)
OPERATIONS: Final = ("put", "get", "compare and set")
ENGINES: Final = {"cassandra": "Cassandra", "mongodb": "MongoDB"}
SINGLE_PUTS: Final = "put, 1 in flight"
AHEAD: Final = 2.0
OF_THE_DRIVER: Final = 0.9
TIMEOUT_SECONDS: Final = 60
PATIENT: Final = dict.fromkeys(
    ("write_request_timeout", "read_request_timeout", "request_timeout", "cas_contention_timeout"),
    "30s",
)
"""Three nodes on a few cores miss Cassandra's own deadlines while Java is compiling."""
Rates = dict[str, dict[str, list[float]]]


class Driver(Protocol):
    """The three operations, as a user of one library would write them."""

    def put(self, key: int) -> Awaitable[object]: ...
    def get(self, key: int) -> Awaitable[bytes | None]: ...
    def swap(self, key: int, before: bytes | None, after: bytes) -> Awaitable[bool]: ...


class Maps(Driver):
    def __init__(self, client: AsyncClient) -> None:
        self._plain = client.map("plain")
        self._serial = client.map("serial", writes=MapWrites.SERIAL)

    def put(self, key: int) -> Awaitable[object]:
        return self._plain.put(key, VALUE)

    def get(self, key: int) -> Awaitable[bytes | None]:
        return self._plain.get(key)

    def swap(self, key: int, before: bytes | None, after: bytes) -> Awaitable[bool]:
        return self._serial.compare_and_set(key, before, after)


class BareCassandra(Driver):
    """Prepared statements on a table with a partition for each key."""

    def __init__(self, servers: CassandraServers, keyspace: str) -> None:
        profile = ExecutionProfile(
            consistency_level=ConsistencyLevel.QUORUM,
            request_timeout=TIMEOUT_SECONDS,
            row_factory=tuple_factory,
        )
        profiles = {EXEC_PROFILE_DEFAULT: profile}
        self.cluster = Cluster(
            servers.hosts, servers.port, protocol_version=4, execution_profiles=profiles
        )
        self._session = session = self.cluster.connect(keyspace, wait_for_all_pools=True)
        # A node that has just started may miss what another one tells it. With one id, all nodes
        # create the same table.
        for table in ("plain", "serial"):
            columns = f"(key int PRIMARY KEY, value blob) WITH ID = {uuid4()}"
            for host in self.cluster.metadata.all_hosts():
                session.execute(f"CREATE TABLE IF NOT EXISTS {table} {columns}", host=host)
        self._put = session.prepare("UPDATE plain SET value = ? WHERE key = ?")
        self._get = session.prepare("SELECT value FROM plain WHERE key = ?")
        self._swap = session.prepare("UPDATE serial SET value = ? WHERE key = ? IF value = ?")

    def _run(self, statement: Any, *values: object) -> asyncio.Future[Any]:
        loop = asyncio.get_running_loop()
        done = loop.create_future()
        self._session.execute_async(statement, values).add_callbacks(
            lambda rows: loop.call_soon_threadsafe(done.set_result, rows),
            lambda error: loop.call_soon_threadsafe(done.set_exception, error),
        )
        return done

    def put(self, key: int) -> Awaitable[object]:
        return self._run(self._put, VALUE, key)

    async def get(self, key: int) -> bytes | None:
        return (await self._run(self._get, key))[0][0]

    async def swap(self, key: int, before: bytes | None, after: bytes) -> bool:
        return (await self._run(self._swap, after, key, before))[0][0]


class BareMongo(Driver):
    def __init__(self, client: AsyncMongoClient[Any]) -> None:
        database = client.get_database(
            write_concern=WriteConcern("majority", j=True), read_concern=ReadConcern("linearizable")
        )
        self._plain, self._serial = database.plain, database.serial

    def put(self, key: int) -> Awaitable[object]:
        # A value that differs, or the server would write nothing.
        document = {"value": VALUE, "time": time.time_ns()}
        return self._plain.replace_one({"_id": key}, document, upsert=True)

    async def get(self, key: int) -> bytes | None:
        found = await self._plain.find_one({"_id": key})
        return found and found["value"]

    async def swap(self, key: int, before: bytes | None, after: bytes) -> bool:
        done = await self._serial.update_one(
            {"_id": key, "value": before}, {"$set": {"value": after}}, upsert=before is None
        )
        return bool(done.modified_count or done.did_upsert)


class Load:
    """Puts and gets random keys, and swaps all keys in turn, so that no two swaps compete."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._chance = Random(1)
        self._values: dict[int, bytes | None] = dict.fromkeys(range(KEYS))

    async def do(self, operation: str) -> None:
        if operation == "put":
            await self._driver.put(self._chance.randrange(KEYS))
        elif operation == "get":
            assert await self._driver.get(self._chance.randrange(KEYS)) == VALUE
        else:
            key = next(iter(self._values))
            before, after = self._values.pop(key), self._chance.randbytes(len(VALUE))
            assert await self._driver.swap(key, before, after)
            self._values[key] = after

    async def fill(self) -> None:
        """Write all keys, and read them."""
        keys = iter(range(KEYS))

        async def work() -> None:
            for key in keys:
                await self._driver.put(key)
                await self._driver.get(key)
                await self.do("compare and set")

        await asyncio.gather(*(work() for _ in range(32)))

    async def one_pass(self) -> list[float]:
        """Return the rates of a short turn of each operation."""
        rows = itertools.product(OPERATIONS, IN_FLIGHT[:2])
        return [await self.rate(*row, warm_up.ROW_SECONDS) for row in rows]

    async def rate(self, operation: str, in_flight: int, seconds: float) -> float:
        """Keep so many operations in flight; return how many ended in a second."""
        begin, done = time.perf_counter(), 0

        async def work() -> None:
            nonlocal done
            while time.perf_counter() - begin < seconds:
                await self.do(operation)
                done += 1

        await asyncio.gather(*(work() for _ in range(in_flight)))
        return done / (time.perf_counter() - begin)


async def measure(
    cluster: LocalCluster, servers: dict[str, Any], rounds: int, seconds: float
) -> Rates:
    """Measure our cluster, and each engine through its driver and through our maps."""
    async with AsyncExitStack() as stack:

        async def maps(store: str, place: str) -> Maps:
            client = AsyncClient(store, maps=place, timeout=TIMEOUT_SECONDS)
            return Maps(await stack.enter_async_context(client))

        drivers: dict[str, Driver] = {report.OURS: await maps(cluster.url, "")}
        if cassandra := servers.get("cassandra"):
            place = cassandra.new_keyspace()
            bare = drivers["cassandra"] = BareCassandra(cassandra, place.rpartition("/")[2])
            stack.callback(bare.cluster.shutdown)
            drivers["on cassandra"] = await maps("memory:", place)
        if mongodb := servers.get("mongodb"):
            place = mongodb.new_database()
            drivers["mongodb"] = BareMongo(await stack.enter_async_context(AsyncMongoClient(place)))
            drivers["on mongodb"] = await maps("memory:", place)
        loads = [(name, Load(driver)) for name, driver in drivers.items()]
        for name, load in loads:
            await load.fill()
            await warm_up.run(name, load.one_pass)
        rates: Rates = {name: {} for name in drivers}
        for number, operation, in_flight in itertools.product(range(rounds), OPERATIONS, IN_FLIGHT):
            for name, load in loads[:: -1 if number % 2 else 1]:
                await warm_up.until_idle()
                rate = await load.rate(operation, in_flight, seconds)
                rates[name].setdefault(f"{operation}, {in_flight} in flight", []).append(rate)
        puts = {x: partial(load.do, "put") for x, load in loads if x in (report.OURS, *ENGINES)}
        ours = cluster.nodes[0].directory.parent
        report.merge(rates, await tail.measure(SINGLE_PUTS, puts, 1, ours, tail.MAPS))
        return rates


def tables(rates: Rates) -> list[report.Table]:
    """Return the table of our cluster beside its equals, and one for each engine."""

    def metrics(floor: float) -> list[report.Metric]:
        labels = (f"{each}, {number} in flight" for each in OPERATIONS for number in IN_FLIGHT)
        return [report.Metric(label, label, higher=True, floor=floor) for label in labels]

    method = (
        f"Operations per second from one client, on {KEYS:,} keys with 256-byte values. Each "
        "system has three servers, and syncs a write on two of them before it answers. Cassandra "
        "reads and writes at QUORUM, with `commitlog_sync: batch`. MongoDB writes at majority, "
        "and its reads are linearizable. Both are used through their own drivers."
    )
    equals = {name: rates[name] for name in (report.OURS, *ENGINES) if name in rates}
    rows = [*metrics(AHEAD), *tail.metrics(SINGLE_PUTS)]
    found = [report.table("Maps beside their equals", method, equals, rows)]
    for name in filter(rates.__contains__, ENGINES):
        pair = {report.OURS: rates[f"on {name}"], "its driver": rates[name]}
        method = f'The same servers, through `maps="{name}://..."` and through the driver alone.'
        found.append(report.table(f"Maps on {ENGINES[name]}", method, pair, metrics(OF_THE_DRIVER)))
    return found


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("maps.equals", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="for each measurement")
    parser.add_argument("--engines", nargs="+", choices=ENGINES, default=list(ENGINES))
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="equals-")))
        known = {
            "cassandra": CassandraServers(home / "cassandra", for_speed=True, **PATIENT),
            "mongodb": MongoServers(home / "mongodb"),
        }
        servers = {name: stack.enter_context(known[name]) for name in options.engines}
        cluster = LocalCluster(home / "quorate", nodes=3, base_port=0)
        cluster.start()
        stack.callback(cluster.stop)
        uvloop.run(cluster.ready())
        rates = uvloop.run(measure(cluster, servers, options.rounds, options.seconds))
    return report.publish(tables(rates), options.output)


if __name__ == "__main__":
    sys.exit(main())
