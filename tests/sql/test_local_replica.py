"""A local replica answers the queries of a read scope exactly as the nodes would."""

from __future__ import annotations

import asyncio
import errno
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import closing
from itertools import combinations, count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import apsw
import msgspec
import pytest
from tests.conformance.cluster import ROOT, Cluster, until
from tests.sql.local_reads import count_local_reads

from quorate import Access, AsyncClient, Credentials, Permission, ReadConsistency
from quorate.client import async_client
from quorate.errors import InvalidRequest, PermissionDenied, StatementFailed, Unavailable
from quorate.hosting.groups.replica import GroupLog
from quorate.runtime.concurrency.observations import OF_PROCESS
from quorate.sql import read_scope
from quorate.sql.client.connection import DatabaseConnection
from quorate.sql.client.database import Database
from quorate.sql.client.router import ClusterRouter
from quorate.sql.client.streams import read_parts
from quorate.sql.local_replica import reader
from quorate.sql.local_replica.directory import LOCK, PREFIX
from quorate.sql.local_replica.file import ReplicaFile
from quorate.sql.server import service
from quorate.sql.server.copies.page_budget import PAGES
from quorate.sql.server.reading import log_tail
from quorate.sql.server.statements.allowed_functions import ALLOWED
from quorate.sql.server.writing import entry_maker

pytestmark = pytest.mark.slow
READ = "SELECT x FROM t WHERE id = 1"
SETUP = ("CREATE TABLE t(id INTEGER PRIMARY KEY, x)", "INSERT INTO t VALUES (1, 0)")


class Shop:
    """A database with a local replica in one client, and a writer in another."""

    cluster: Cluster
    client: AsyncClient
    database: Database
    other: Database

    def __init__(self, monkeypatch: pytest.MonkeyPatch, directory: Path) -> None:
        self.directory = directory
        self.local = count_local_reads(monkeypatch)
        self.tails: list[Any] = []
        """The answers to the replica's requests."""
        self.copies = 0
        ask, open_file = ClusterRouter.ask_log, ReplicaFile.open

        async def recording(*given: Any, **named: Any) -> Any:
            self.tails.append(await ask(*given, **named))
            return self.tails[-1]

        def counting(*given: Any) -> None:
            self.copies += 1
            open_file(*given)

        monkeypatch.setattr(ClusterRouter, "ask_log", recording)
        monkeypatch.setattr(ReplicaFile, "open", counting)
        monkeypatch.setattr(tempfile, "tempdir", str(directory))

    def run(self, test: Callable[[], Awaitable[None]], **named: Any) -> None:
        async def main(cluster: Cluster) -> None:
            self.cluster = cluster
            async with cluster.client() as self.client, cluster.client() as other:
                self.other = other.database("shop")
                await self.other.batch(SETUP)
                self.database = self.client.database("shop", local_replica=True)
                await self.warm()
                await test()

        Cluster(**named).run(main)
        assert not self.files

    @property
    def files(self) -> list[Path]:
        return list(self.directory.glob(f"{PREFIX}*/replica.db"))

    async def read(self, text: str = READ) -> tuple[Any, bool]:
        """Return the first value of a query in a new scope, and whether it was read locally."""
        before = len(self.local)
        with read_scope():
            return (await self.database.execute(text)).scalar(), len(self.local) > before

    async def warm(self) -> None:
        async def is_local() -> bool:
            return (await self.read())[1]

        await until(is_local)

    async def write(self, value: object) -> None:
        await self.other.execute("UPDATE t SET x = ? WHERE id = 1", [value])


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Shop:
    return Shop(monkeypatch, tmp_path)


def test_a_scope_sees_what_was_written_before_it_with_one_request(shop: Shop) -> None:
    async def test() -> None:
        for value in range(1, 4):
            await shop.write(value)
            del shop.local[:], shop.tails[:]
            with read_scope():
                assert [(await shop.database.execute(READ)).scalar() for _ in range(20)] == [
                    value
                ] * 20
            assert (len(shop.local), len(shop.tails)) == (20, 1)
        await asyncio.sleep(30)  # virtual time
        assert (len(shop.tails), shop.copies) == (1, 1)

    shop.run(test)


def test_outside_a_scope_the_nodes_answer_also_for_a_task_that_it_began(shop: Shop) -> None:
    async def test() -> None:
        with read_scope():
            await shop.database.execute(READ)
            later = asyncio.ensure_future(shop.database.execute(READ))
        shop.local.clear()
        await later
        await shop.database.execute(READ)
        assert not shop.local

    shop.run(test)


@pytest.mark.parametrize("how", ["write", "failed write", "query", "stream", "nested", "wait"])
def test_a_scope_never_goes_back_behind_what_its_program_has_seen(shop: Shop, how: str) -> None:
    async def test() -> None:
        plain = shop.client.database("shop")
        with read_scope():
            assert (await shop.database.execute(READ)).scalar() == 0
            await (plain if how == "write" else shop.other).execute("UPDATE t SET x = 1")
            if how == "failed write":
                with pytest.raises(StatementFailed):
                    await plain.execute("INSERT INTO t SELECT x, 0 FROM t")
            elif how == "query":
                await plain.execute(READ)
            elif how == "stream":
                assert [row[0] async for row in plain.stream(READ)] == [1]
            elif how == "nested":
                await shop.read()
            elif how == "wait":
                await asyncio.sleep(0.2)  # virtual time
            shop.local.clear()
            assert (await shop.database.execute(READ)).scalar() == 1
            assert shop.local

    shop.run(test)


def test_a_node_that_is_cut_off_confirms_no_replica(shop: Shop) -> None:
    async def test() -> None:
        leader = await shop.cluster.leader_of("databases")
        behind = next(each for each in shop.cluster.nodes if each is not leader)
        shop.database._router._routes["shop"].leader = behind.address
        shop.other._router._routes["shop"].leader = leader.address
        assert await shop.read() == (0, True)
        shop.cluster.world.network.links.block(leader.name, behind.name)
        await shop.write(1)
        assert (await shop.read())[0] == 1

    shop.run(test)


def test_without_a_majority_a_stale_read_works_and_another_keeps_its_timeout(shop: Shop) -> None:
    async def test() -> None:
        for one, other in combinations(shop.cluster.nodes, 2):
            shop.cluster.world.network.links.block(one.name, other.name)
            shop.cluster.world.network.links.block(other.name, one.name)
        await asyncio.sleep(30)  # virtual time, as below
        now = asyncio.get_running_loop().time
        with read_scope():
            stale = await shop.database.execute(READ, consistency=ReadConsistency.STALE)
            assert stale.scalar() == 0
            for shop.database.timeout in (1, 100):
                began = now()
                with pytest.raises(Unavailable):
                    await shop.database.execute(READ)
                assert now() - began == pytest.approx(shop.database.timeout, abs=0.5)

    shop.run(test)


def test_a_node_sends_only_two_copies_at_a_time_and_the_others_wait(shop: Shop) -> None:
    async def test() -> None:
        await shop.other.execute("INSERT INTO t VALUES (2, zeroblob(3000000))")  # several parts
        router, current = shop.database._router, ReadConsistency.LINEARIZABLE
        copies = [read_parts(router, "shop", None, current, keeps_position=True) for _ in range(5)]
        begun = [asyncio.ensure_future(anext(each)) for each in copies]
        for sent in range(2, 6):
            await asyncio.sleep(30)  # virtual time, and more than the client's timeout
            assert sum(each.done() for each in begun) == sent
            done = [copy for copy, first in zip(copies, begun, strict=True) if first.done()]
            reading = next(each for each in done if each.ag_frame is not None)
            if sent % 2:
                assert [part async for part in reading][-1].ends
            else:
                await reading.aclose()
        assert all(each.result().size > 3_000_000 for each in begun)
        for each in copies:
            await each.aclose()

    shop.run(test)


def test_under_a_lock_a_scope_sees_what_the_last_holder_wrote(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    observations = iter([OF_PROCESS])  # the reader is like a real client, and the writer is not
    make = async_client.Observations
    monkeypatch.setattr(async_client, "Observations", lambda: next(observations, None) or make())

    async def test() -> None:
        with read_scope():
            await shop.database.execute(READ)
            await shop.write(1)
            async with shop.client.lock("till"):
                assert (await shop.database.execute(READ)).scalar() == 1

    shop.run(test)


def test_what_depends_on_the_node_or_the_connection_is_not_read_locally(shop: Shop) -> None:
    slow = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000) "
    for_nodes = (
        *("SELECT datetime('now')", "SELECT CURRENT_TIMESTAMP", "SELECT * FROM clock"),
        *("SELECT changes()", "SELECT last_insert_rowid()", "SELECT sqlite_version()"),
        *("SELECT quorate_position()", "SELECT count(*) FROM sqlite_master"),
        *("SELECT * FROM pragma_database_list", "SELECT count(*) FROM dbstat", "PRAGMA page_count"),
        *("EXPLAIN SELECT 1", "SELECT 1; DELETE FROM t WHERE 0", "SELECT zeroblob(5000000)"),
        "SELECT * FROM words('apple')",
        *(slow + "SELECT max(i) FROM n", "WITH a AS (SELECT 1) DELETE FROM t WHERE 0"),
    )
    local = (READ, "VALUES (1)", "SELECT sum(value) FROM json_each('[1]')", "SELECT md5('a')")

    async def test() -> None:
        await shop.other.execute("CREATE VIEW clock AS SELECT unixepoch()")
        await shop.other.execute("CREATE VIRTUAL TABLE words USING fts5(text)")
        await shop.warm()
        for text in for_nodes * 2:
            assert not (await shop.read(text))[1], text
        for text in local:
            assert await shop.read(text) == ((await shop.other.execute(text)).scalar(), True)
        with pytest.raises(InvalidRequest, match="belongs to the replica"):
            await shop.read("SELECT * FROM sqlite_quorate")
        with pytest.raises(StatementFailed, match="no such table"):
            await shop.read("SELECT * FROM missing")
        assert shop.copies == 1

    shop.run(test)


def test_a_function_of_the_nodes_is_not_replaced_by_that_of_sqlite(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ALLOWED, "_functions", {})
    monkeypatch.setattr(ALLOWED, "names", ())

    async def test() -> None:
        ALLOWED.allow("Soundex", lambda _: "theirs")
        ALLOWED.allow("printf", lambda _: "theirs")
        assert await shop.read("SELECT printf('ours')") == ("theirs", False)
        await shop.warm()
        assert await shop.read("SELECT printf('ours')") == ("theirs", False)

    shop.run(test)


@pytest.mark.parametrize(
    "before",
    [
        ["BEGIN", READ],
        ["BEGIN IMMEDIATE", "UPDATE t SET x = 1"],
        ["CREATE TEMP TABLE t AS SELECT 1 AS id, 2 AS x"],
        ["PRAGMA case_sensitive_like = 1"],
    ],
)
def test_a_connection_with_its_own_view_reads_from_the_nodes(shop: Shop, before: list[str]) -> None:
    async def test() -> None:
        connection = DatabaseConnection(shop.database)
        await connection.run_script(before)
        with read_scope():
            await shop.database.execute(READ)
            shop.local.clear()
            assert connection.usable_replica() is None
            await connection.run(READ)
        assert not shop.local
        await connection.close()

    shop.run(test)


def test_a_query_has_the_columns_of_the_new_schema(shop: Shop) -> None:
    async def test() -> None:
        await shop.read("SELECT * FROM t")
        await shop.other.execute("ALTER TABLE t ADD y DEFAULT 7")
        await shop.warm()
        with read_scope():
            found = await shop.database.execute("SELECT * FROM t")
        assert (found.columns, list(found)) == (("id", "x", "y"), [(1, 0, 7)])
        assert (shop.local[-1], shop.copies) == ("SELECT * FROM t", 1)

    shop.run(test)


def test_a_replica_far_behind_catches_up_while_the_nodes_answer(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_tail, "ANSWER_BYTES", 1_000)

    async def test() -> None:
        (await shop.cluster.leader_of("databases")).kill()  # the next one logs an empty entry
        for value in ("x" * 5_000, *range(20)):
            await shop.write(value)
        assert await shop.read() == (19, False)
        await shop.warm()
        assert (await shop.read(), shop.copies) == ((19, True), 1)
        assert max(len(each.entries or ()) for each in shop.tails) < 20

    shop.run(test)


@pytest.mark.parametrize(
    "event", ["drop", "load", "large", "chunks", "compacted", "wiped", "differs"]
)
def test_a_replica_that_cannot_follow_gets_a_new_copy(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    async def test() -> None:
        file = shop.database._replica._file
        if event == "drop":
            await shop.other.drop()
            with pytest.raises(StatementFailed, match="no such table"):
                await shop.read()
            assert not shop.files
            await shop.other.batch(SETUP)
        elif event == "load":
            await shop.other.save(shop.directory / "saved.db")
            await shop.other.load(shop.directory / "saved.db", replace=True)
        elif event in ("large", "chunks"):
            module = log_tail if event == "large" else entry_maker
            monkeypatch.setattr(module, "ENTRY_BYTES_MAX", 1_000)
            await shop.write("x" * 2_000)
        elif event == "compacted":
            monkeypatch.setattr(GroupLog, "load", lambda *given: given[-1](None))
        elif event == "wiped":  # the same numbers, in another history
            file.position = msgspec.structs.replace(file.position, time_ms=1)
        else:
            file._resources.writer.sqlite.execute("UPDATE t SET x = 'wrong'")
        await shop.write(1)
        assert await shop.read() == (1, False)
        await shop.warm()
        assert (await shop.read(), shop.copies, len(shop.files)) == ((1, True), 2, 1)

    shop.run(test)


def test_a_damaged_page_is_never_served(shop: Shop) -> None:
    async def test() -> None:
        await shop.other.batch(["CREATE TABLE u(x)", "INSERT INTO u VALUES ('right')"])
        await shop.warm()
        shop.database._replica._file._resources.writer.sqlite.wal_checkpoint()
        (path,) = shop.files
        with path.open("r+b") as file:
            file.seek(path.read_bytes().index(b"right"))
            file.write(b"wrong")
        assert await shop.read("SELECT x FROM u") == ("right", False)
        await shop.warm()
        assert (await shop.read("SELECT x FROM u"), shop.copies) == (("right", True), 2)

    shop.run(test)


def test_a_time_limit_that_interrupts_the_read_of_a_page_is_raised(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: object) -> bytes:
        raise TimeoutError(errno.ETIMEDOUT, "the time is over")

    async def test() -> None:
        await shop.write(1)
        with read_scope():
            await shop.database.execute("SELECT 1")
            with monkeypatch.context() as patch:
                patch.setattr(PAGES, "read", interrupted)
                with pytest.raises(TimeoutError):
                    shop.database._replica.read_now(READ, (), 0)
        assert (await shop.read(), shop.copies) == ((1, True), 1)

    shop.run(test)


def test_a_query_with_few_slow_steps_goes_to_the_nodes(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    query = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100) SELECT sum(i) FROM n"

    async def test() -> None:
        monkeypatch.setattr(reader, "CPU_SECONDS_MAX", 0.1)
        monkeypatch.setattr(reader, "time", SimpleNamespace(thread_time=count().__next__))
        assert await shop.read(query) == (5050, False)

    shop.run(test)


def test_a_database_above_the_limit_is_read_from_the_nodes(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        shop.client.database("shop", local_replica=100_000)
        await shop.other.drop()
        await shop.other.batch(SETUP)
        await shop.warm()
        await shop.other.execute("INSERT INTO t VALUES (2, zeroblob(200000))")
        for _ in range(5):
            assert await shop.read() == (0, False)
            await asyncio.sleep(10)  # virtual time
        assert not shop.files
        assert "over 100000 bytes" in caplog.text
        with pytest.raises(InvalidRequest, match="local_replica"):
            shop.client.database("shop", local_replica=-1)

    shop.run(test)


def test_nodes_of_an_earlier_release_answer_all_queries(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = service.DatabaseService._run

    def ignoring_the_field(self: Any, request: Any, *given: Any, **named: Any) -> None:
        run(self, msgspec.structs.replace(request, follows=None), *given, **named)

    async def test() -> None:
        monkeypatch.setattr(service.DatabaseService, "_run", ignoring_the_field)
        for value in range(1, 4):
            await shop.write(value)
            assert await shop.read() == (value, False)
            await asyncio.sleep(1)  # virtual time
        assert (shop.files, shop.copies) == ([], 1)

    shop.run(test)


def test_a_reader_gets_only_committed_rows_and_only_while_it_may(shop: Shop) -> None:
    async def write_secrets(database: Database) -> None:
        await database.execute("UPDATE t SET x = x + 1 RETURNING 'secret receipt'")
        transaction = database.transaction()
        await transaction.execute("UPDATE t SET x = 'secret row'")
        await transaction.prepare("secret name")

    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="password")
        async with cluster.client(login=ROOT) as root, cluster.client(login=ann) as client:
            await root.accounts.add_user(ann.user, ann.password)
            await root.accounts.add_role("readers")
            await root.accounts.grant_role(ann.user, "readers")
            permission = Permission.on_prefix("databases/shop/", Access.READ)
            await root.accounts.grant_permission("readers", permission)
            other = root.database("shop")
            shop.database = client.database("shop", local_replica=True)
            await other.batch(SETUP)
            await write_secrets(other)
            await shop.warm()
            await other.rollback_prepared("secret name")
            await write_secrets(other)
            assert await shop.read() == (2, True)
            assert b"secret" not in msgspec.msgpack.encode(shop.tails)
            for path in shop.files[0].parent.iterdir():
                assert b"secret" not in path.read_bytes()
            await other.commit_prepared("secret name")
            assert await shop.read() == ("secret row", True)
            await root.accounts.revoke_role(ann.user, "readers")
            await asyncio.sleep(1)  # virtual time, until all nodes know
            with pytest.raises(PermissionDenied):
                await shop.read()
            assert not shop.files

    Cluster().run(test)


def test_a_new_replica_deletes_the_files_of_a_killed_process_only(shop: Shop) -> None:
    dead, starting = (shop.directory / f"{PREFIX}{name}" for name in ("dead", "starting"))
    for directory, content in ((dead, "1"), (starting, "")):
        directory.mkdir()
        (directory / LOCK).write_text(content)
    (dead / "replica.db").touch()

    async def test() -> None:
        assert (dead.exists(), starting.exists()) == (False, True)
        async with shop.cluster.client() as second:
            shop.database = second.database("shop", local_replica=True)
            await shop.warm()
            assert len(shop.files) == 2

    shop.run(test)


def test_ten_times_the_database_costs_a_scope_no_more(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    pages, read = [], PAGES.read
    monkeypatch.setattr(PAGES, "read", lambda *given: pages.append(1) or read(*given))

    async def cost(rows: int) -> tuple[int, int, int]:
        """Return the requests, their bytes, and the pages that the client and the nodes read."""
        path = shop.directory / f"{rows}.db"
        with closing(apsw.Connection(str(path))) as file:
            file.execute(f"{SETUP[0]}; BEGIN")
            file.executemany("INSERT INTO t VALUES (?, zeroblob(50))", zip(range(rows)))
            file.execute("COMMIT")
        await shop.other.load(path, replace=True)
        await shop.write(0)
        await shop.warm()
        await shop.write(1)
        await asyncio.sleep(0.5)  # virtual time, until the followers have applied it
        del pages[:], shop.tails[:], shop.local[:]
        with read_scope():
            for key in range(0, rows, rows // 20):
                await shop.database.execute("SELECT x FROM t WHERE id = ?", [key])
        assert len(shop.local) == 20
        return len(shop.tails), len(msgspec.msgpack.encode(shop.tails)), len(pages)

    async def test() -> None:
        small, large = await cost(2_000), await cost(20_000)
        assert small[:2] == large[:2]
        assert 20 <= large[2] <= small[2] + 2

    shop.run(test)
