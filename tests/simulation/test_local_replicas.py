"""The queries of a read scope fit into the order of all transactions, whatever fails."""

from __future__ import annotations

import asyncio
import dataclasses
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random

import apsw
import pytest
from tests.conformance.cluster import Cluster
from tests.seeds import rest_in_soak
from tests.sql.local_reads import count_local_reads

from quorate.client import AsyncClient
from quorate.errors import QuorateError, StatementFailed
from quorate.simulation.checkers.linearizability import check_linearizability
from quorate.simulation.history import Operation, OperationKind, Outcome
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import WorkloadContext
from quorate.simulation.workloads.databases import DATABASE, LAST, Transfer
from quorate.simulation.workloads.mixes import DATABASES
from quorate.simulation.world import World
from quorate.sql import read_scope

pytestmark = pytest.mark.slow


async def visitor(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Read the accounts of the bank in scopes. Each query counts from the start of its scope."""
    database, transfers = (
        client.database(DATABASE, local_replica=True),
        context.history.logs(Transfer),
    )
    while context.running():
        await asyncio.sleep(rng.expovariate(8.0))
        with read_scope():
            began = context.scheduler.now
            for _ in range(rng.choice((1, 2))):
                transfers.append(query := Transfer(name, len(transfers) + 1, began))
                try:
                    query.saw = tuple(row["last"] for row in await database.execute(LAST))
                    query.outcome = Outcome.OK
                except QuorateError:
                    query.outcome = Outcome.FAILED
                query.returned = context.scheduler.now


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", rest_in_soak(range(8), 1))
def test_scopes_are_in_order_with_transfers_under_all_faults(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    local = count_local_reads(monkeypatch)
    mix = dataclasses.replace(DATABASES, workloads=(*DATABASES.workloads, visitor, visitor))
    assert not World(draw_plan(seed), mix).run().violations
    assert local


class Register:
    """A database as one key. Its value is a number that grows, and serves as the revision."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.operations: list[Operation] = []
        self.is_over = False
        self._cluster = cluster
        self._rng = Random(seed)

    def _begin(self, client: str, kind: OperationKind, number: int = 0) -> Operation:
        now, value = self._cluster.world.scheduler.now, b"%d" % number if number else b""
        self.operations.append(Operation(client, kind, b"t", value, 0, now, revision=number))
        return self.operations[-1]

    def _end(self, operation: Operation) -> None:
        operation.returned, operation.outcome = self._cluster.world.scheduler.now, Outcome.OK

    async def change(self, path: Path) -> None:
        """Write, load and drop, and restart the leader in between."""
        numbers = count(1)
        events = ["load", "drop", "failover"] * 2
        self._rng.shuffle(events)
        async with self._cluster.client(timeout=60) as client:
            database = client.database("register")
            for event in events:
                for _ in range(25):
                    put = self._begin("writer", OperationKind.PUT, next(numbers))
                    await database.batch(_writing(put.revision))
                    self._end(put)
                    await asyncio.sleep(self._rng.expovariate(10.0))
                if event == "load":
                    put = self._begin("writer", OperationKind.PUT, next(numbers))
                    with closing(apsw.Connection(str(path))) as file:
                        file.execute(";".join(["PRAGMA synchronous = 0", *_writing(put.revision)]))
                    await database.load(path, replace=True)
                    self._end(put)
                elif event == "drop":
                    delete = self._begin("writer", OperationKind.DELETE)
                    delete.revision, delete.succeeded = next(numbers), await database.drop()
                    self._end(delete)
                else:
                    leader = await self._cluster.leader_of("databases")
                    leader.kill()
                    await database.execute("SELECT 1")
                    leader.start()
                    await self._cluster.replicated(client)
                await asyncio.sleep(0.2)
        self.is_over = True

    async def read(self, name: str) -> None:
        async with self._cluster.client(timeout=60) as client:
            database = client.database("register", local_replica=True)
            while not self.is_over:
                await asyncio.sleep(self._rng.expovariate(15.0))
                get = self._begin(name, OperationKind.GET)
                try:
                    with read_scope():
                        get.revision = (await database.execute("SELECT x FROM t")).scalar()
                    get.found = b"%d" % get.revision
                except StatementFailed as error:
                    assert "no such table" in str(error)  # noqa: PT017  it need not fail
                self._end(get)


def _writing(number: int) -> list[str]:
    return [
        "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, x)",
        f"REPLACE INTO t VALUES (1, {number})",
    ]


@pytest.mark.parametrize("seed", rest_in_soak(range(6), 1))
def test_scopes_are_linearizable_under_failovers_loads_and_drops(
    seed: int, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    local = count_local_reads(monkeypatch)

    async def test(cluster: Cluster) -> None:
        register = Register(cluster, seed)
        await asyncio.gather(register.change(tmp_path / "loaded.db"), *map(register.read, "AB"))
        found = check_linearizability(register.operations)
        assert not found.violations
        assert not found.undecided
        assert len(local) > len(register.operations) // 4

    Cluster().run(test)
