"""What belongs to a connection, and how long it waits, while nodes fail. The time is virtual."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from tests.conformance.cluster import ROOT, Cluster, within

from quorate import AsyncClient, Credentials
from quorate.engines.cluster import pool
from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    PermissionDenied,
    StatementFailed,
    Unavailable,
)
from quorate.kv.commands import RefusalCode
from quorate.runtime.transport.handshake import ANY_NODE_LOGIN, PROTOCOL_VERSION, Hello
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.scheduler import SECOND
from quorate.sql.client.connection import DatabaseConnection
from quorate.sql.requests import BUSY, ROLLED_BACK
from quorate.sql.server.statements import private
from quorate.sql.server.statements.private import SILENCE_SECONDS
from quorate.store.accounts import Access, Permission

pytestmark = pytest.mark.slow

READ_SHOP = Permission(Access.READ, b"databases/shop/", b"databases/shop0")


class Shop:
    """A database with a table `t` that has the row 'main'."""

    def __init__(self, cluster: Cluster, client: AsyncClient) -> None:
        self.cluster = cluster
        self.client = client
        self.database = client.database("shop")

    def connect(self, timeout: float | None = None) -> DatabaseConnection:
        return DatabaseConnection(self.client.database("shop"), timeout=timeout)

    async def leader(self) -> SimulatedNode:
        await self.database.execute("SELECT 1")
        about = await self.database.about()
        return next(each for each in self.cluster.nodes if about and each.address == about.leader)

    async def fail_over(self) -> None:
        leader = await self.leader()
        leader.kill()
        await self.database.execute("SELECT 1")
        leader.start()
        await self.cluster.replicated(self.client)


def in_shop(test: Callable[[Shop], Awaitable[None]]) -> None:
    async def run(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop = Shop(cluster, client)
            await shop.database.batch(["CREATE TABLE t(x)", "INSERT INTO t VALUES ('main')"])
            await test(shop)

    Cluster().run(run)


async def values(connection: DatabaseConnection, table: str = "t") -> list[Any]:
    return [x for (x,) in (await connection.run(f"SELECT x FROM {table}")).rows]


@pytest.mark.parametrize("begin", [[], ["BEGIN"], ["BEGIN IMMEDIATE"]])
def test_temporary_objects_outlive_transactions_and_leaders_and_are_private(
    begin: list[str],
) -> None:
    async def test(shop: Shop) -> None:
        mine, other = shop.connect(), shop.connect()
        await mine.run_script(
            [
                *begin,
                "CREATE TEMP TABLE t(x)",
                "CREATE TRIGGER temp.g INSERT ON main.t BEGIN INSERT INTO t SELECT new.x; END",
                "INSERT INTO main.t VALUES (1)",
            ]
        )
        await mine.commit()
        await other.run("INSERT INTO t VALUES (2)")
        await shop.fail_over()
        await mine.run("INSERT INTO main.t VALUES (3)")
        assert await values(mine) == [1, 3]
        assert await values(other) == ["main", 1, 2, 3]

    in_shop(test)


def test_large_temporary_tables_that_were_lost_never_give_way_to_others() -> None:
    async def test(shop: Shop) -> None:
        connection = shop.connect()
        await connection.run("CREATE TEMP TABLE t AS SELECT zeroblob(2000000) AS x")
        assert await values(connection) == [bytes(2_000_000)]
        await shop.fail_over()
        for text in ("SELECT * FROM t", "DELETE FROM t", "BEGIN IMMEDIATE", "DROP TABLE t"):
            with pytest.raises(StatementFailed, match=r"temporary tables .* were lost"):
                await connection.run(text)
        assert await values(shop.connect()) == ["main"]

    in_shop(test)


def test_a_write_to_both_kinds_of_tables_is_in_both_or_says_so_whenever_the_leader_dies() -> None:
    async def test(shop: Shop) -> None:
        for moment in range(12):
            connection = shop.connect()
            await connection.run_script(
                [
                    "DELETE FROM t",
                    "CREATE TEMP TABLE log(x)",
                    "CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log VALUES (1); END",
                ]
            )
            leader = await shop.leader()
            shop.cluster.world.scheduler.after(moment * SECOND // 2_500, leader.kill)
            await connection.run("INSERT INTO t VALUES (1)")
            await asyncio.sleep(1)
            assert await values(shop.connect()) == [1]
            (log,) = await asyncio.gather(values(connection, "log"), return_exceptions=True)
            assert log == [1] or "were lost" in str(log)
            leader.start()
            await shop.cluster.replicated(shop.client)

    in_shop(test)


@pytest.mark.parametrize(
    "script",
    [
        ["INSERT INTO z VALUES ('new')"],
        ["BEGIN", "INSERT INTO z VALUES ('new')", "COMMIT"],
        ["BEGIN", "INSERT INTO z VALUES ('new')", "INSERT INTO t VALUES ('new')", "COMMIT"],
    ],
)
def test_small_temporary_tables_survive_whenever_the_leader_dies(script: list[str]) -> None:
    async def test(shop: Shop) -> None:
        connection, done = shop.connect(), 0
        await connection.run("CREATE VIRTUAL TABLE temp.z USING fts5(x)")
        for moment in (*range(14), 100):  # the last one is after the answer
            assert await values(connection, "z('new')") == ["new"] * done
            await connection.run_script(script[:-1])
            leader = await shop.leader()
            shop.cluster.world.scheduler.after(moment * SECOND // 4_000, leader.kill)
            (error,) = await asyncio.gather(connection.run(script[-1]), return_exceptions=True)
            if isinstance(error, BaseException):
                assert getattr(error, "code", error) == ROLLED_BACK
            else:
                done += 1
            await asyncio.sleep(1)
            leader.start()
            await shop.cluster.replicated(shop.client)
        assert await values(connection, "z('new')") == ["new"] * done != []
        assert (await values(connection)).count("new") == done * (len(script) == 4)

    in_shop(test)


def test_the_answer_to_a_write_brings_the_temporary_tables() -> None:
    async def test(shop: Shop) -> None:
        connection = shop.connect()
        await connection.run("CREATE TEMP TABLE log(x)")
        await connection.run(
            "CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.x); END"
        )
        assert (await connection.run("INSERT INTO t VALUES (1)")).aftermath.temporary
        assert (await connection.run("DELETE FROM t")).aftermath.temporary is None
        await shop.fail_over()
        assert await values(connection, "log") == [1]

    in_shop(test)


def test_temporary_tables_need_neither_the_writer_nor_the_right_to_write() -> None:
    async def test(shop: Shop) -> None:
        await shop.cluster.enable_accounts()
        login = Credentials(user="ann", password="secret")
        async with shop.cluster.client(login=ROOT) as root, shop.cluster.client(login=login) as ann:
            await root.accounts.add_user(login.user, login.password)
            await root.accounts.add_role("readers")
            await root.accounts.grant_permission("readers", READ_SHOP)
            await root.accounts.grant_role(login.user, "readers")
            writer = DatabaseConnection(root.database("shop"))
            reader = DatabaseConnection(ann.database("shop"), timeout=0)
            await writer.run_script(["BEGIN", "INSERT INTO t VALUES ('later')"])
            await reader.run_script(["CREATE TEMP VIEW v AS SELECT x FROM t", "BEGIN"])
            assert await values(reader, "v") == ["main"]
            await writer.commit()
            with pytest.raises(PermissionDenied):
                await reader.run("DELETE FROM t")
            assert await values(reader, "v") == ["main"]
            await reader.commit()
            assert await values(reader, "v") == ["main", "later"]

    in_shop(test)


@pytest.mark.parametrize("schema", ["main", "temp"])
@pytest.mark.parametrize("module", ["fts3", "fts5"])
def test_query_only_does_not_stop_the_commit_of_earlier_writes(schema: str, module: str) -> None:
    async def test(shop: Shop) -> None:
        connection = shop.connect()
        await connection.run(f"CREATE VIRTUAL TABLE {schema}.z USING {module}(x)")
        script = ["BEGIN", "INSERT INTO z VALUES ('new')", "PRAGMA query_only = 1", "COMMIT"]
        await connection.run_script(script)
        await shop.fail_over()
        assert await values(connection, "z WHERE z MATCH 'new'") == ["new"]

    in_shop(test)


@pytest.mark.parametrize(
    "text",
    [
        "CREATE TABLE temp.t(x)",
        "CREATE VIRTUAL TABLE temp.f USING fts5(x)",
        "CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM t; END",
        "CREATE TRIGGER temp.g AFTER INSERT ON t BEGIN DELETE FROM t; END",
    ],
)
def test_a_call_without_a_connection_leaves_no_temporary_object(text: str) -> None:
    async def test(shop: Shop) -> None:
        with pytest.raises(InvalidRequest, match="needs a connection or a transaction"):
            await shop.database.execute(text)
        await shop.database.execute("INSERT INTO t VALUES (1)")
        assert await values(shop.connect()) == ["main", 1]

    in_shop(test)


@pytest.mark.parametrize("loss", ["failover", "silence"])
def test_a_transaction_that_reads_sees_one_state_or_fails(loss: str) -> None:
    async def test(shop: Shop) -> None:
        async def lose() -> None:
            await (shop.fail_over() if loss == "failover" else asyncio.sleep(SILENCE_SECONDS + 1))

        reader = shop.connect()
        await reader.run("BEGIN")
        assert await values(reader) == ["main"]
        await lose()
        assert await values(reader) == ["main"], "nothing has changed, so it goes on"
        await shop.database.execute("DELETE FROM t")
        assert await values(reader) == ["main"]
        await lose()
        for text in ("SELECT * FROM t", "SELECT 1", "INSERT INTO t VALUES (1)"):
            with pytest.raises(StatementFailed) as caught:
                await reader.run(text)
            assert caught.value.code == ROLLED_BACK
        await reader.roll_back()
        assert await values(reader) == []

    in_shop(test)


def test_beyond_the_limit_a_transaction_reads_until_others_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(private, "PRIVATES_MAX", 1)

    async def test(shop: Shop) -> None:
        first, second, third = (shop.connect() for _ in range(3))
        for reader in (first, second):
            await reader.run_script(["BEGIN", "SELECT * FROM t", "SELECT * FROM t"])
        with pytest.raises(LimitExceeded, match="end some of them first"):
            await third.run("CREATE TEMP TABLE t(x)")
        await third.run("DELETE FROM t")
        with pytest.raises(StatementFailed, match="others have written"):
            await values(second)
        assert await values(first) == ["main"]
        await first.commit()
        await asyncio.sleep(1)
        await third.run("CREATE TEMP TABLE t(x)")

    in_shop(test)


def test_a_write_that_is_stopped_fails_only_if_it_has_no_effect() -> None:
    async def test(shop: Shop) -> None:
        connection, outcomes = shop.connect(), set()
        await connection.run("DELETE FROM t")
        holder = shop.connect()
        for moment in range(10):
            if not moment:
                await holder.run("BEGIN IMMEDIATE")
            asyncio.get_running_loop().call_later((moment + 1) / 5_000, connection.stop)
            insert = connection.run("INSERT INTO t VALUES (?)", ((moment,),))
            (outcome,) = await asyncio.gather(insert, return_exceptions=True)
            await holder.roll_back()
            await asyncio.sleep(1)
            has_failed = isinstance(outcome, StatementFailed)
            assert (moment in await values(connection)) != has_failed
            outcomes.add(has_failed)
        assert outcomes == {True, False}

    in_shop(test)


@pytest.mark.parametrize("text", ["BEGIN IMMEDIATE", "INSERT INTO t VALUES ('never')"])
@pytest.mark.parametrize("timeout", [0, 0.5, 5])
def test_the_timeout_limits_the_wait_and_leaves_the_other_alone(timeout: float, text: str) -> None:
    async def test(shop: Shop) -> None:
        holder, waiter = shop.connect(), shop.connect(timeout)
        await holder.run_script(["BEGIN", "INSERT INTO t VALUES (1)"])
        await asyncio.sleep(20)
        begun = asyncio.get_running_loop().time()
        with pytest.raises(StatementFailed, match="database is locked") as caught:
            await waiter.run(text)
        assert timeout <= asyncio.get_running_loop().time() - begun < timeout + 0.1
        assert (caught.value.code, waiter.needs_end) == (BUSY, False)
        await holder.commit()
        assert await values(waiter) == ["main", 1]

    in_shop(test)


@pytest.mark.parametrize("begin", [[], ["BEGIN"]])
def test_a_statement_may_take_longer_than_all_timeouts(begin: list[str]) -> None:
    async def test(shop: Shop) -> None:
        connection, process = shop.connect(0), (await shop.leader()).process
        assert process is not None
        await connection.run_script([*begin, "INSERT INTO t VALUES (1)"])
        usual = process.disk_speed.draw
        # The node's next piece of work in a thread takes a minute.
        delays = iter([60 * SECOND])
        process.disk_speed.draw = lambda rng: next(delays, 0) or usual(rng)
        begun = asyncio.get_running_loop().time()
        await connection.run("INSERT INTO t VALUES (2)")
        assert asyncio.get_running_loop().time() - begun >= 60
        await connection.commit()
        assert await values(connection) == ["main", 1, 2]

    in_shop(test)


@pytest.mark.parametrize("text", ["SELECT * FROM t", "BEGIN IMMEDIATE"])
def test_a_new_connection_waits_for_a_node_that_is_busy_with_a_long_commit(text: str) -> None:
    async def test(shop: Shop) -> None:
        leader = await shop.leader()
        follower = next(each for each in shop.cluster.nodes if each is not leader)
        assert follower.process is not None
        follower.process.disk_speed.base_ns = 20 * SECOND
        await shop.database.execute("DELETE FROM t")
        ports = shop.cluster.process.ports
        async with AsyncClient(f"quorate://{follower.address}", ports=ports) as client:
            assert (await DatabaseConnection(client.database("shop")).run(text)).rows == []

    in_shop(test)


@pytest.mark.parametrize("fault", ["kill", "freeze"])
@pytest.mark.parametrize("spared", ["none", "leader", "follower"])
def test_a_cluster_without_a_majority_fails_in_bounded_time(fault: str, spared: str) -> None:
    async def test(shop: Shop) -> None:
        scripts = (["SELECT 1"], ["DELETE FROM t"], ["BEGIN", "DELETE FROM t", "COMMIT"])
        connections = [shop.connect(0) for _ in scripts]
        for connection in connections:
            await connection.run("UPDATE t SET x = random()")
        leader = await shop.leader()
        follower = next(each for each in shop.cluster.nodes if each is not leader)
        for node in shop.cluster.nodes:
            if node is not {"leader": leader, "follower": follower}.get(spared):
                node.kill() if fault == "kill" else shop.cluster.freeze(node)
        for connection, script in zip(connections, scripts, strict=True):
            with within(15), pytest.raises((Unavailable, OutcomeUnknown)) as caught:
                await connection.run_script(script)
            assert "locked" not in str(caught.value)

    in_shop(test)


def test_an_earlier_client_commits_once_although_the_leader_is_deposed_meanwhile(monkeypatch):
    # Its hello, and the only refusals after which it tries again.
    monkeypatch.setattr(pool, "HELLO", Hello(PROTOCOL_VERSION, features=ANY_NODE_LOGIN))
    monkeypatch.setattr(pool, "RETRYABLE", {RefusalCode.NOT_LEADER, RefusalCode.UNAVAILABLE})

    async def test(shop: Shop) -> None:
        leader = await shop.leader()
        followers = [each for each in shop.cluster.nodes if each is not leader]
        for node in followers:
            node.kill()
        inserting = asyncio.ensure_future(shop.database.execute("INSERT INTO t VALUES ('once')"))
        await asyncio.sleep(4)
        for node in followers:
            node.start()
        await inserting
        assert len(await shop.database.execute("SELECT * FROM t WHERE x = 'once'")) == 1

    in_shop(test)


def test_a_branch_that_only_read_does_not_vote_on_a_deposed_leader() -> None:
    async def test(shop: Shop) -> None:
        transaction = shop.database.transaction()
        await transaction.execute("SELECT * FROM t")
        leader = await shop.leader()
        shop.cluster.freeze(*(each for each in shop.cluster.nodes if each is not leader))
        with pytest.raises((StatementFailed, Unavailable, OutcomeUnknown)):
            await transaction.prepare("branch")

    in_shop(test)
