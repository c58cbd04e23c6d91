"""A database answers many clients at once, as if one came after the other."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import apsw
import pytest
from tests.waiting import until

from quorate.errors import StatementFailed
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.real.ports import real_ports
from quorate.sql.local import open_local
from quorate.sql.requests import (
    DatabaseRequest,
    End,
    Rows,
    RunInTransaction,
    RunStatements,
    Statement,
    decode_results,
)
from quorate.sql.server.service import DatabaseService
from quorate.sql.server.writing import timeouts
from quorate.store.types import ReadConsistency


class Client:
    """A client with a numbered session of its own."""

    def __init__(self, service: DatabaseService, session: int = 1) -> None:
        self.service = service
        self.session = session
        self.sequence = 0
        self.transactions = 0

    async def run(self, *texts: str, seconds: float = 30.0) -> list[Rows]:
        self.sequence += 1
        return await self.ask(
            RunStatements(
                1,
                "shop",
                tuple(map(Statement, texts)),
                ReadConsistency.LINEARIZABLE,
                seconds,
                self.session,
                0,
                self.sequence,
                self.sequence - 1,
            )
        )

    async def begin(self, *texts: str) -> list[Rows]:
        self.transactions += 1
        return await self.go_on(*texts, begins=True)

    async def go_on(
        self, *texts: str, end: End = End.NOT, begins: bool = False, again: bool = False
    ) -> list[Rows]:
        self.sequence += not again
        return await self.ask(
            RunInTransaction(
                1,
                "shop",
                self.transactions,
                begins,
                tuple(map(Statement, texts)),
                end,
                30.0,
                self.session,
                0,
                self.sequence,
                self.sequence - 1,
            )
        )

    async def ask(self, request: DatabaseRequest) -> list[Rows]:
        answer = await result_of(partial(self.service.serve, request, owner=self))
        if isinstance(answer, Failed):
            raise error_of(answer.refusal)
        if answer.results == b"lost":
            raise LookupError("the transaction was lost")
        return decode_results(answer.results)


def with_database(tmp_path: Path, body: Callable[[DatabaseService], Awaitable[None]]) -> None:
    async def run() -> None:
        service = open_local(
            str(tmp_path / "shop.db"), real_ports(), lambda error: pytest.fail(str(error))
        )
        try:
            await body(service)
        finally:
            service.close()

    asyncio.run(run())


def test_writes_of_many_clients_all_take_effect(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        clients = [Client(service, session) for session in range(1, 51)]
        await clients[0].run("CREATE TABLE t(x INTEGER)", "INSERT INTO t VALUES (0)")
        await asyncio.gather(*(each.run("UPDATE t SET x = x + 1") for each in clients * 4))
        assert (await clients[0].run("SELECT x FROM t"))[0].rows == [(200,)]

    with_database(tmp_path, body)


def test_a_transaction_sees_its_own_writes_and_nobody_else_does(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        one, other = Client(service, 1), Client(service, 2)
        await one.run("CREATE TABLE t(x)")
        await one.begin("INSERT INTO t VALUES (1)")
        assert (await one.go_on("SELECT count(*) FROM t"))[0].rows == [(1,)]
        assert (await other.run("SELECT count(*) FROM t"))[0].rows == [(0,)]
        later = asyncio.ensure_future(other.run("INSERT INTO t VALUES (2)"))
        await one.go_on("INSERT INTO t VALUES (3)", end=End.COMMIT)
        await later
        assert (await other.run("SELECT x FROM t ORDER BY rowid"))[0].rows == [(1,), (3,), (2,)]

    with_database(tmp_path, body)


def test_savepoints_take_back_a_part(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        client = Client(service)
        await client.run("CREATE TABLE t(x)")
        await client.begin("INSERT INTO t VALUES (1)", "SAVEPOINT a", "INSERT INTO t VALUES (2)")
        await client.go_on("CREATE TABLE u(y)", "SAVEPOINT b", "DELETE FROM t", "ROLLBACK TO a")
        await client.go_on("INSERT INTO t VALUES (3)", "RELEASE a", end=End.COMMIT)
        assert (await client.run("SELECT x FROM t"))[0].rows == [(1,), (3,)]
        with pytest.raises(StatementFailed, match="no such table: u"):
            await client.run("SELECT * FROM u")

    with_database(tmp_path, body)


def test_a_statement_that_fails_leaves_the_transaction_open(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        client = Client(service)
        await client.run("CREATE TABLE t(x UNIQUE)")
        await client.begin("INSERT INTO t VALUES (1)")
        with pytest.raises(StatementFailed, match="UNIQUE constraint failed"):
            await client.go_on("INSERT INTO t VALUES (1)")
        await client.go_on(end=End.COMMIT)
        assert (await client.run("SELECT x FROM t"))[0].rows == [(1,)]

    with_database(tmp_path, body)


def test_a_silent_transaction_makes_room_for_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(service: DatabaseService) -> None:
        silent, other = Client(service, 1), Client(service, 2)
        await silent.run("CREATE TABLE t(x)")
        await silent.begin("INSERT INTO t VALUES (1)")
        await other.run("INSERT INTO t VALUES (2)")
        with pytest.raises(StatementFailed, match="rolled back"):
            await silent.go_on("INSERT INTO t VALUES (3)")
        with pytest.raises(LookupError):
            await silent.go_on(end=End.COMMIT)
        assert (await other.run("SELECT x FROM t"))[0].rows == [(2,)]

    monkeypatch.setattr(timeouts, "IDLE_SECONDS", 0.05)
    with_database(tmp_path, body)


def test_a_transaction_ends_with_its_client(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        gone, waits, other = Client(service, 1), Client(service, 2), Client(service, 3)
        await gone.run("CREATE TABLE t(x)")
        await gone.begin("INSERT INTO t VALUES (1)")
        behind = asyncio.ensure_future(waits.begin("INSERT INTO t VALUES (2)"))
        await asyncio.sleep(0)
        service.left(waits)
        service.left(gone)
        await other.run("INSERT INTO t VALUES (3)")
        assert (await other.run("SELECT x FROM t"))[0].rows == [(3,)]
        behind.cancel()

    with_database(tmp_path, body)


def test_a_commit_whose_answer_was_lost_is_found_again(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        client = Client(service)
        await client.run("CREATE TABLE t(x)")
        await client.begin("INSERT INTO t VALUES (1)")
        assert await client.go_on(end=End.COMMIT) == []
        assert await client.go_on(end=End.COMMIT, again=True) == []
        assert (await client.run("SELECT x FROM t"))[0].rows == [(1,)]

    with_database(tmp_path, body)


def test_statements_without_end_are_stopped(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        client = Client(service)
        await client.run("CREATE TABLE t(x)")
        endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) "
        for text in ("SELECT count(*) FROM n", "INSERT INTO t SELECT max(x) FROM n"):
            with pytest.raises(StatementFailed, match="took longer"):
                await client.run(endless + text, seconds=0.05)
        await client.run("INSERT INTO t VALUES (1)")
        assert (await client.run("SELECT x FROM t"))[0].rows == [(1,)]

    with_database(tmp_path, body)


@pytest.mark.parametrize(
    "text", ["INSERT INTO t VALUES ({0})", "CREATE TABLE t{0}(x); INSERT INTO t VALUES ({0})"]
)
def test_a_timeout_at_any_point_of_a_write_stops_only_that_write(tmp_path: Path, text: str) -> None:
    async def body(service: DatabaseService) -> None:
        client, writer, written, left = Client(service), service._writer, [], 0
        await client.run("CREATE TABLE t(x)")

        def statement_begins(_: object) -> None:
            nonlocal left
            if (left := left - 1) == 0:
                writer.interrupt()

        def is_traced() -> bool:
            try:
                writer._shared.sqlite.trace_v2(apsw.SQLITE_TRACE_STMT, statement_begins, id="test")
            except apsw.ThreadingViolationError:  # the table's commit follows its answer
                return False
            return True

        await client.run("SELECT count(*) FROM t")
        until(is_traced)
        for point in itertools.count(1):
            left = point
            try:
                await client.run(text.format(point))
                written.append((point,))
            except StatementFailed as error:
                if "took longer" not in str(error):
                    raise
            # The commit follows the answer, and must not count towards the next point.
            await client.run("SELECT count(*) FROM t")
            if left > 0:
                break
        assert 1 < len(written) < point
        assert (await client.run("SELECT x FROM t"))[0].rows == written

    with_database(tmp_path, body)


@pytest.mark.slow
def test_a_rollback_stops_the_statement_that_runs(tmp_path: Path) -> None:
    async def body(service: DatabaseService) -> None:
        client = Client(service)
        await client.run("CREATE TABLE t(x)")
        await client.begin("SELECT 1")
        endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) "
        runs = asyncio.ensure_future(client.go_on(f"INSERT INTO t {endless} SELECT x FROM n"))
        log = tmp_path / "shop.db-wal"
        while log.stat().st_size < 1_000_000:  # noqa: ASYNC110  threads tell no event
            await asyncio.sleep(0.01)
        async with asyncio.timeout(15):
            # SQLite itself rolls back after an interrupted write.
            with pytest.raises(StatementFailed, match="rolled back"):
                await client.go_on(end=End.ROLL_BACK)
        with pytest.raises(StatementFailed):
            await runs
        assert (await client.run("SELECT count(*) FROM t"))[0].rows == [(0,)]

    with_database(tmp_path, body)


def test_a_database_opens_as_it_was_left(tmp_path: Path) -> None:
    async def write(service: DatabaseService) -> None:
        await Client(service).run("CREATE TABLE t(x)", "INSERT INTO t VALUES (1)")

    async def read(service: DatabaseService) -> None:
        await Client(service, 2).run("INSERT INTO t VALUES (2)")
        assert (await Client(service, 2).run("SELECT x FROM t"))[0].rows == [(1,), (2,)]

    with_database(tmp_path, write)
    with_database(tmp_path, read)
