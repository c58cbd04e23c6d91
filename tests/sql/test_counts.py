"""What a statement and a transaction cost: round trips, log entries, syncs, and calls of threads.

The simulator counts them, so the result does not depend on the machine.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import pytest
from tests.conformance.cluster import Cluster
from tests.sql.test_replacing import holders

from quorate.simulation.process import VirtualBackground
from quorate.sql.client.connection import DatabaseConnection, Isolation
from quorate.sql.client.database import Database
from quorate.sql.server.service import DatabaseService

pytestmark = pytest.mark.slow

ROUNDS = 20
READ = "SELECT balance FROM account WHERE id = ?"
MOVE = "UPDATE account SET balance = balance + 1 WHERE id = ?"
TRANSFER = ((READ, (1,)), (READ, (2,)), (MOVE, (1,)), (MOVE, (2,)))


class Cost(NamedTuple):
    round_trips: float
    entries: float
    syncs: float
    """Of all nodes. The follower that no commit waits for syncs many entries at once."""
    threads: float
    """How often the leader has handed SQLite's work to a thread."""


async def insert(database: Database) -> None:
    await database.execute("INSERT INTO account VALUES (NULL, ?)", (0,))


async def read(database: Database) -> None:
    await database.execute(READ, (1,))


async def transfer(database: Database) -> None:
    async with database.transaction() as transaction:
        for text, values in TRANSFER:
            await transaction.execute(text, values)


async def transfers_of_32_clients(database: Database) -> None:
    await asyncio.gather(*(transfer(database) for _ in range(32)))


async def empty_transaction(database: Database) -> None:
    async with database.transaction():
        pass


async def on_connection(database: Database, statements: Any, *begin: Any, **named: Any) -> None:
    connection = DatabaseConnection(database)
    await connection.begin(*begin, **named)
    for text, values in statements:
        await connection.run(text, (values,))
    await connection.commit()


async def serializable_transfer(database: Database) -> None:
    await on_connection(database, TRANSFER, Isolation.SERIALIZABLE)


async def atomic_transfer(database: Database) -> None:
    await on_connection(database, TRANSFER, Isolation.IMMEDIATE, at_once=False)


async def empty_atomic(database: Database) -> None:
    await on_connection(database, (), Isolation.IMMEDIATE, at_once=False)


async def transfer_after_begin_immediate(database: Database) -> None:
    await on_connection(database, TRANSFER, Isolation.IMMEDIATE)


Operation = Callable[[Database], Awaitable[None]]
COSTS: dict[Operation, Cost] = {
    insert: Cost(1, 1, 2, 0),
    read: Cost(1, 0, 0, 0),
    transfer: Cost(5, 1, 2, 0),
    transfers_of_32_clients: Cost(160, 10, 21, 0),
    empty_transaction: Cost(0, 0, 0, 0),
    serializable_transfer: Cost(5, 1, 2, 0),
    atomic_transfer: Cost(5, 1, 2, 0),
    empty_atomic: Cost(0, 0, 0, 0),
    transfer_after_begin_immediate: Cost(6, 1, 2, 0),
}


def cost_of(operation: Operation, monkeypatch: pytest.MonkeyPatch) -> Cost:
    requests, calls, counts = Counter(), Counter(), []
    serve, start = DatabaseService.serve, VirtualBackground.start

    def count_request(service: Any, request: Any, *others: Any, **named: Any) -> None:
        requests.update(all=1)
        serve(service, request, *others, **named)

    def count_call(thread: Any, done: Any, function: Any, *arguments: Any) -> None:
        calls[thread._process] += getattr(function, "func", function).__module__.startswith(
            "quorate.sql"
        )
        start(thread, done, function, *arguments)

    async def measure(cluster: Cluster) -> None:
        async with cluster.client() as client:
            bank = client.database("bank")
            await bank.execute("CREATE TABLE account(id INTEGER PRIMARY KEY, balance)")
            await bank.execute("INSERT INTO account VALUES (1, 0), (2, 0)")
            await cluster.replicated(client)
            await asyncio.sleep(2)  # the leader chooses its fastest follower
            await insert(bank)
            leader = (await holders(cluster, bank))[0]
            for rounds in (5, ROUNDS):
                for _ in range(rounds):
                    await operation(bank)
                syncs, asked = sum(node.files.sync_count for node in cluster.nodes), requests["all"]
                entries, _ = await bank.position()
                requests.update(all=-1)
                counts.append(Cost(asked, entries, syncs, calls[leader.process]))

    monkeypatch.setattr(DatabaseService, "serve", count_request)
    monkeypatch.setattr(VirtualBackground, "start", count_call)
    Cluster().run(measure)
    return Cost(*((after - before) / ROUNDS for before, after in zip(*counts, strict=True)))


@pytest.mark.parametrize("operation", COSTS, ids=lambda operation: operation.__name__)
def test_an_operation_costs_what_is_listed(
    operation: Operation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If it has become cheaper, lower its numbers, so that the gain is kept."""
    found, listed = cost_of(operation, monkeypatch), COSTS[operation]
    assert found.round_trips == listed.round_trips
    assert found._asdict() == pytest.approx(listed._asdict(), rel=0.2, abs=0.15)
