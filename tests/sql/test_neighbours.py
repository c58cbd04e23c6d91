"""A slow, frozen or greedy client of a database leaves the others served."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from tests.conformance.cluster import Cluster, within
from tests.shared_servers import SharedServers
from tests.sql.test_differences import NUMBERS
from tests.sql.test_replacing import holders
from tests.sql.test_service import Client

import quorate
from quorate.errors import LimitExceeded, QuorateError, StatementFailed, Unavailable
from quorate.runtime.real.ports import real_ports
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND
from quorate.sql.client.database import Database, Transaction
from quorate.sql.local import open_local
from quorate.sql.server.reading import readers
from quorate.sql.server.service import DatabaseService
from quorate.sql.server.statements import interruption, memory
from quorate.sql.server.statements.turns import Turns
from quorate.sql.server.writing import timeouts, writer

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


@pytest.mark.slow
@pytest.mark.parametrize(("programs", "requests"), [(1, 20), (10, 2)])
def test_frozen_programs_hold_the_writer_once_however_many_transactions_they_began(
    programs: int, requests: int
) -> None:
    async def sell(transaction: Transaction) -> None:
        await transaction.execute("UPDATE stock SET number = number - 1")
        await asyncio.sleep(2)

    async def serve(url: str, process: Process) -> None:
        async with quorate.AsyncClient(url, timeout=600, ports=process.ports) as client:
            await asyncio.gather(*(client.database("shop").run(sell) for _ in range(requests)))

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=600) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE stock AS SELECT 100 AS number")
            network, url = cluster.world.network, f"quorate://{cluster.nodes[0].address}"
            frozen = [Process(network, f"app-{n}", 1, VirtualFiles()) for n in range(programs)]
            tasks = [process.start(serve(url, process)) for process in frozen]
            await asyncio.sleep(1)
            for process in frozen:
                process.loop.pause(30 * SECOND)
            with within(timeouts.IDLE_SECONDS * 2 + 1):
                await shop.run(lambda each: each.execute("UPDATE stock SET number = number + 1"))
            while not all(task.done() for task in tasks):  # noqa: ASYNC110  other processes
                await asyncio.sleep(1)
            assert [task.result() for task in tasks] == [None] * programs
            assert (await shop.execute("SELECT number FROM stock")).scalar() == 81

    Cluster().run(test)


@pytest.mark.slow
def test_a_program_that_froze_while_it_waited_does_not_take_the_turn_of_a_healthy_one() -> None:
    async def work(url: str, process: Process, delay: float) -> None:
        async with quorate.AsyncClient(url, timeout=600, ports=process.ports) as client:
            await asyncio.sleep(delay)
            transaction = client.database("shop").transaction()
            await transaction.execute("UPDATE stock SET number = 0")
            await asyncio.sleep(1)
            await transaction.execute("SELECT 1")
            await asyncio.sleep(600)

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=600) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE stock AS SELECT 100 AS number")
            network, url = cluster.world.network, f"quorate://{cluster.nodes[0].address}"
            # The second one begins to wait after the last statement of the first one.
            frozen = {delay: Process(network, f"app{delay}", 1, VirtualFiles()) for delay in (0, 2)}
            for delay, process in frozen.items():
                process.start(work(url, process, delay))
            await asyncio.sleep(0.5)
            healthy = asyncio.create_task(shop.run(lambda each: each.execute("DELETE FROM stock")))
            await asyncio.sleep(2)
            for process in frozen.values():
                process.loop.pause(30 * SECOND)
            with within(timeouts.IDLE_SECONDS):
                await healthy

    Cluster().run(test)


@pytest.mark.slow
def test_a_question_about_prepared_transactions_does_not_wait_for_a_frozen_client() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as frozen, cluster.client() as client:
            await frozen.database("shop").transaction().execute("CREATE TABLE t(x)")
            with within(timeouts.IDLE_SECONDS + 1):
                assert await client.database("shop").prepared() is None

    Cluster().run(test)


@pytest.mark.slow
def test_a_database_waits_for_the_writer_as_long_as_its_own_timeout() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as frozen, cluster.client(timeout=2) as client:
            await frozen.database("shop").transaction().execute("CREATE TABLE t(x)")
            shop = client.database("shop")
            shop.timeout = 20
            await shop.execute("CREATE TABLE t(x)")

    Cluster().run(test)


def test_the_timeout_of_a_blocking_database_can_be_set() -> None:
    with quorate.Client("memory:", timeout=600) as client:
        shop = client.database("shop")
        shop.execute("CREATE TABLE t(x)")
        shop.timeout = 0.2
        with pytest.raises(QuorateError):
            shop.execute(ENDLESS)


@asynccontextmanager
async def service_in(directory: Path) -> AsyncIterator[DatabaseService]:
    service = open_local(str(directory / "shop.db"), real_ports(), print)
    try:
        await Client(service, 99).run("CREATE TABLE t(x)")
        yield service
    finally:
        service.close()


async def quietly(call: Awaitable[object]) -> None:
    with suppress(QuorateError):
        await call


@pytest.mark.slow
@pytest.mark.parametrize("is_same_client", [False, True])
def test_endless_queries_in_all_threads_leave_an_ordinary_one_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_same_client: bool
) -> None:
    monkeypatch.setattr(readers, "SLOW_MAX", 3)
    monkeypatch.setattr(readers, "CLIENT_SLOW_MAX", 2)
    monkeypatch.setattr(readers, "MEDIUM_STEPS", 1_000_000)

    async def test() -> None:
        async with service_in(tmp_path) as service:
            greedy = Client(service)
            reports = [asyncio.create_task(quietly(greedy.run(ENDLESS))) for _ in range(8)]
            await asyncio.sleep(0)
            # Another client gets a thread without a limit, the same one only the second limit.
            client, count = (greedy, 20_000) if is_same_client else (Client(service, 2), 200_000)
            (found,) = await client.run(f"{NUMBERS.format(count)} SELECT count(*) FROM n")
            assert found.rows == [(count,)]
            assert not any(each.done() for each in reports)
            service.left(greedy)
            await asyncio.gather(*reports)

    asyncio.run(test())


@pytest.mark.slow
def test_a_client_with_many_slow_writes_takes_turns_with_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "BATCH_STEPS", 100_000)
    slow = f"{NUMBERS.format(20_000)} INSERT INTO t SELECT count(*) FROM n"

    async def test() -> None:
        async with service_in(tmp_path) as service:
            greedy = Client(service)
            await asyncio.gather(
                *(greedy.run(slow) for _ in range(20)),
                Client(service, 2).run("INSERT INTO t VALUES ('other')"),
            )
            (found,) = await greedy.run("SELECT x FROM t")
            assert len(found.rows) == 21
            assert found.rows.index(("other",)) < 5

    asyncio.run(test())


def test_any_number_of_writes_may_pass_a_slow_query_of_their_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in ("client.sessions", "server.applying.replica"):
        monkeypatch.setattr(f"quorate.sql.{module}.SESSION_WINDOW", 8)

    async def test() -> None:
        async with quorate.AsyncClient("memory:", timeout=60) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(x)")
            report = asyncio.create_task(quietly(shop.execute(ENDLESS)))
            await asyncio.gather(*(shop.execute("INSERT INTO t VALUES (1)") for _ in range(30)))
            assert (await shop.execute("SELECT count(*) FROM t")).scalar() == 30
        await report

    asyncio.run(test())


@pytest.mark.parametrize("statement", [ENDLESS, f"INSERT INTO t {ENDLESS}"])
def test_a_statement_that_takes_too_long_is_reported_as_stopped(
    tmp_path: Path, statement: str
) -> None:
    async def test() -> None:
        async with quorate.AsyncClient(f"memory:{tmp_path.name}", timeout=60) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(x)")
            assert shop._statement_seconds < 60, "the node answers before its client gives up"
        async with service_in(tmp_path) as service:
            with pytest.raises(StatementFailed, match=r"was stopped.*raise the timeout"):
                await Client(service).run(statement, seconds=0.1)

    asyncio.run(test())


@pytest.mark.slow
def test_a_follower_with_a_full_disk_sends_those_on_who_wait_for_changes() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(x)")
            position, follower = await shop.position(), (await holders(cluster, shop))[1]
            await cluster.fill(client, follower)
            await shop.execute("INSERT INTO t VALUES (1)")
            url = f"quorate://{follower.address}"
            async with quorate.AsyncClient(url, ports=cluster.process.ports) as other:
                with within(2):
                    changes, _ = await other.database("shop").poll_changes("t", position)
                assert [each.after for each in changes] == [{"x": 1}]

    Cluster().run(test)


MEGABYTE = "hex(zeroblob(500000))"


@pytest.mark.parametrize(
    "value",
    [
        f"(SELECT group_concat({MEGABYTE}) FROM n)",
        f"(SELECT json_group_array({MEGABYTE}) FROM n)",
        "randomblob(200000000)",
        "zeroblob(200000000) || ''",
        "printf('%200000000d', 1)",
        f"replace(hex(zeroblob(100)), '0', {MEGABYTE})",
    ],
)
def test_a_statement_that_computes_a_huge_value_fails_alone(
    monkeypatch: pytest.MonkeyPatch, value: str
) -> None:
    monkeypatch.setattr(memory, "COMPUTED_BYTES_MAX", 2_000_000)
    query = f"{NUMBERS.format(200)} SELECT length({value})"
    with quorate.Client("memory:") as client:
        shop = client.database("shop")
        shop.execute("CREATE TABLE t(x)")
        for run in (shop.execute, lambda text: list(shop.stream(text))):
            with pytest.raises(LimitExceeded, match="2000000 bytes"):
                run(query)
        with pytest.raises(LimitExceeded):
            shop.execute(f"INSERT INTO t VALUES (0); INSERT INTO t {query}")
        shop.execute(f"INSERT INTO t SELECT length({MEGABYTE})")
        assert list(shop.execute("SELECT x FROM t")) == [(1_000_000,)]


def test_a_stored_value_above_that_limit_can_be_moved_and_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with quorate.Client("memory:") as client:
        shop = client.database("shop")
        shop.execute("CREATE TABLE t(x)")
        shop.execute("INSERT INTO t VALUES (zeroblob(3000000))")
        monkeypatch.setattr(memory, "COMPUTED_BYTES_MAX", 2_000_000)
        shop.execute("ALTER TABLE t RENAME TO u")
        shop.execute("DELETE FROM u WHERE length(x) > 2000000; INSERT INTO u VALUES (1)")
        assert list(shop.execute("SELECT x FROM u")) == [(1,)]


@pytest.mark.slow
def test_many_slow_queries_take_turns_and_all_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    running: list[int] = []

    class Counted(Turns):
        def _admit(self) -> None:
            super()._admit()
            running.append(len(self._running))

    monkeypatch.setattr(interruption, "TURNS", Counted(2, now=lambda: 0.0))

    async def test() -> None:
        async with service_in(tmp_path) as service:
            greedy, scan = Client(service), f"{NUMBERS.format(50_000)} SELECT count(*) FROM n"
            endless = [asyncio.create_task(quietly(greedy.run(ENDLESS))) for _ in range(3)]
            found = await asyncio.gather(*(Client(service, 2).run(scan) for _ in range(8)))
            assert [each.rows for (each,) in found] == [[(50_000,)]] * 8
            service.left(greedy)
            await asyncio.gather(*endless)

    asyncio.run(test())
    assert (max(running, default=None), running[-1:]) == (2, [0])


def test_a_query_that_is_stuck_in_one_step_loses_its_turn() -> None:
    seconds = iter([0.0, 0.0, 1.0])
    turns = Turns(1, now=lambda: next(seconds))
    turns.take("stuck", lambda: False)
    turns.take("next", lambda: False)
    assert not list(seconds)


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["SELECT {}", "CREATE TABLE huge AS SELECT {}"])
def test_a_row_of_many_huge_values_fails_before_it_fills_the_node(
    shared_servers: SharedServers, statement: str
) -> None:
    values = ", ".join(f"zeroblob({100_000_000 + number}) || ''" for number in range(200))
    with quorate.Client(shared_servers.cluster(), timeout=120) as client:
        shop = client.database("greedy")
        shop.execute("CREATE TABLE IF NOT EXISTS t(x)")
        with pytest.raises(LimitExceeded, match="out of memory"):
            shop.execute(statement.format(values))
        assert shop.execute("INSERT INTO t VALUES (1)").rowcount == 1
        shop.drop()


@pytest.mark.slow
def test_a_write_that_times_out_in_the_queue_says_so_and_never_runs() -> None:
    async def begin(database: Database) -> None:
        await database.transaction().execute("INSERT INTO t VALUES (2)")

    async def test(cluster: Cluster) -> None:
        shop, hurried = (cluster.client(timeout=each).database("shop") for each in (30, 3))
        await shop.execute("CREATE TABLE t(x)")
        for write in (hurried.execute("INSERT INTO t VALUES (1)"), begin(hurried)):
            async with shop.transaction() as transaction:
                await transaction.execute("INSERT INTO t VALUES (0)")
                with within(3), pytest.raises(Unavailable, match="other transactions held"):
                    await write
        await asyncio.sleep(1)
        assert list(await shop.execute("SELECT x FROM t")) == [(0,), (0,)]

    Cluster().run(test)
