"""A row of the outbox becomes one task, whatever its database and the way to it do."""

from __future__ import annotations

import asyncio
import socket
import sqlite3
import subprocess
import sys
from contextlib import asynccontextmanager, closing, suppress
from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine
from tests.engines.conftest import started
from tests.engines.postgresql_servers import catch_up, crash, relayed, url_of
from tests.tasks.test_outbox import (
    Database,
    assert_only_committed_run,
    notes,
    own_store,
    ran,
    ships,
)
from tests.tasks.world import in_world
from tests.transactions.databases.servers import Standby
from tests.transactions.working import eventually

import quorate
from quorate import AsyncClient
from quorate.tasks import create_outbox
from quorate.tasks.outbox import postgresql, relay, sources, table
from quorate.tasks.queue import TaskQueue

__all__ = ["own_store", "started"]
ROWS = "SELECT count(*) FROM quorate_outbox"


def commit_tasks(url: str, *orders: object) -> list[str]:
    with psycopg.connect(url) as connection:
        connection.execute("SET synchronous_commit = on")
        create_outbox(connection)
        return [ships.start_in(connection, each) for each in orders]


def ask(url: str, statement: str) -> list:
    with psycopg.connect(url, autocommit=True) as connection:
        return table.execute(connection, statement)


@asynccontextmanager
async def relay_of(database, store_url: str = "memory:"):
    """Yield a relay that does only what the test says, its source, and the store's client."""
    source = sources.source_of(database)
    async with AsyncClient(store_url) as client:
        try:
            yield relay.Relay(TaskQueue(client.store, "default"), source), source, client
        finally:
            await source.close()
            if hasattr(database, "dispose") and (disposing := database.dispose()):
                await disposing


async def move(moving: relay.Relay) -> int:
    async def nothing() -> None: ...

    return await moving.move([], nothing)


def reached_by(driver: str, url: str):
    """Return a URL as it is, or an engine for it."""
    if driver == "libpq":
        return url
    create = create_async_engine if driver == "asyncpg" else create_engine
    return create(url.replace(":", f"+{driver}:", 1))


@in_world
async def test_a_row_is_moved_again_if_the_store_has_lost_its_task(world) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        quorate.task(notes).using(delay=5).start_in(connection, "once")
        moving = relay.Relay(TaskQueue(world.client.store, "default"), Database(connection))
        assert await move(moving) == 1
        for key in await world.keys():
            await world.client.store.delete(key)
        await moving.clean()
        world.worker().tasks._outboxes.add(Database(connection))
        await asyncio.sleep(30)
        assert (world.notes, table.take_all(connection)) == (["once"], [])


@pytest.mark.peer
@pytest.mark.slow
@pytest.mark.parametrize("moment", ["after the move", "before the deletion"])
def test_a_row_stays_if_a_failover_has_lost_its_move(started, moment: str) -> None:
    primary = started()
    commit_tasks(url_of(primary), 1)
    with quorate.Client(url_of(primary)) as client:
        client.kv.put("the store", "exists")
    standby = started(Standby(primary))
    catch_up(standby, primary)
    crash(standby)
    url = url_of(primary, standby, options="failover_wait=0")

    def fail_over() -> None:
        crash(primary)
        standby.start()
        standby.promote()

    async def main() -> None:
        async with relay_of(url, url) as (moving, source, client):
            run = source.run

            async def run_on_the_standby(*statements: str):
                if "DELETE" in statements[-1] and primary.process is not None:
                    await source.close()
                    await asyncio.to_thread(fail_over)
                return await run(*statements)

            assert await move(moving) == 1
            if moment == "after the move":
                await source.close()
                await asyncio.to_thread(fail_over)
            else:
                source.run = run_on_the_standby
                with pytest.raises(relay.OutboxError):
                    await moving.clean()
            await moving.clean()
            assert await move(moving) == 1
            await moving.clean()
            assert len(await client.tasks.find()) == 1

    asyncio.run(main())
    assert ask(url_of(standby), ROWS) == [(0,)]


@pytest.mark.peer
@pytest.mark.slow
@pytest.mark.parametrize("driver", ["libpq", "asyncpg"])
def test_a_deletion_outlasts_a_crash_though_commits_are_asynchronous(started, driver) -> None:
    server = started(None, "-c", "synchronous_commit=off", "-c", "wal_writer_delay=10s")
    commit_tasks(url_of(server), 1)

    async def main() -> None:
        async with relay_of(reached_by(driver, url_of(server))) as (moving, _, _):
            assert await move(moving) == 1
            await moving.clean()

    asyncio.run(main())
    crash(server)
    server.start()
    assert ask(url_of(server), ROWS) == [(0,)]


@pytest.mark.parametrize("create", [create_engine, create_async_engine])
def test_a_deletion_commits_on_an_engine_that_begins_its_own_transactions(create, tmp_path) -> None:
    engine = create(f"sqlite{'+aiosqlite' * (create is create_async_engine)}:///{tmp_path}/shop")
    listening = getattr(engine, "sync_engine", engine)
    event.listen(listening, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))

    async def main() -> None:
        async with relay_of(engine) as (moving, _, _):
            assert await move(moving) == 1
            await moving.clean()

    with closing(sqlite3.connect(tmp_path / "shop", isolation_level=None)) as connection:
        create_outbox(connection)
        ships.start_in(connection, 1)
        asyncio.run(main())
        assert table.execute(connection, ROWS) == [(0,)]


IN_DJANGO = """
import asyncio, sys
from django.conf import settings
from tests.tasks.test_outbox_failures import move, relay_of

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1], "AUTOCOMMIT": False}
settings.configure(DATABASES={"default": database})

async def main():
    async with relay_of("default") as (moving, _, _):
        assert await move(moving) == 1
        await moving.clean()

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_deletion_commits_in_django_without_autocommit(tmp_path, pytestconfig) -> None:
    with closing(sqlite3.connect(tmp_path / "shop", isolation_level=None)) as connection:
        create_outbox(connection)
        ships.start_in(connection, 1)
        line = [sys.executable, "-c", IN_DJANGO, str(tmp_path / "shop")]
        subprocess.run(line, cwd=pytestconfig.rootpath, check=True)
        assert table.execute(connection, ROWS) == [(0,)]


@in_world
async def test_a_row_that_a_deletion_leaves_is_reported_and_runs_once(world, caplog) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        connection.execute(
            "CREATE TRIGGER keeps BEFORE DELETE ON quorate_outbox BEGIN SELECT RAISE(IGNORE); END"
        )
        quorate.task(notes).start_in(connection, "once")
        world.worker().tasks._outboxes.add(Database(connection))
        await asyncio.sleep(30)
        connection.execute("DROP TRIGGER keeps")
        await asyncio.sleep(30)
        assert (world.notes, table.take_all(connection)) == (["once"], [])
    assert "still there after their deletion" in caplog.text


@pytest.mark.peer
@pytest.mark.parametrize("driver", ["libpq", "psycopg", "psycopg2", "asyncpg"])
def test_a_relay_makes_no_serializable_transaction_fail(own_store, driver: str) -> None:
    url = own_store()
    ask(url, "CREATE TABLE prices AS SELECT 1 AS price")
    name = url.rpartition("/")[2]
    ask(url, f"ALTER DATABASE {name} SET default_transaction_isolation = serializable")
    commit_tasks(url, 1)

    async def main() -> None:
        async with relay_of(reached_by(driver, url)) as (moving, source, _):
            with pytest.raises(relay.OutboxError, match="division by zero"):
                await relay.ask(source, "SELECT 1 / 0")  # it must leave no transaction open
            assert await move(moving) == 1
            await moving.clean()

    with psycopg.connect(url) as checkout:
        checkout.execute("SELECT price FROM prices")
        ask(url, "UPDATE prices SET price = 2")
        asyncio.run(main())
        ships.start_in(checkout, 2)
    assert ask(url, ROWS) == [(1,)]


@pytest.mark.peer
@pytest.mark.slow
def test_a_host_that_does_not_answer_is_passed_over(own_store) -> None:
    url = own_store()
    commit_tasks(url, 1)

    async def main(dead: socket.socket) -> None:
        both = url.replace("@", f"@127.0.0.1:{dead.getsockname()[1]},")
        async with relay_of(both) as (moving, source, _):
            assert await move(moving) == 1
            dead.accept()[0].close()
            await source.close()
            await moving.clean()

    with socket.create_server(("127.0.0.1", 0)) as dead:
        dead.setblocking(False)
        asyncio.run(main(dead))
        with pytest.raises(BlockingIOError):  # the next connection began with the other host
            dead.accept()


@pytest.mark.peer
@pytest.mark.slow
def test_a_silent_connection_is_replaced(own_store) -> None:
    url = own_store()
    commit_tasks(url, 1)

    async def main() -> None:
        async with relayed(url) as network, relay_of(network.url) as (moving, _, _):
            assert await moving.has_table()
            network.links[0].drops_requests = True
            with pytest.raises(relay.OutboxError, match="did not answer"):
                await move(moving)
            assert await move(moving) == 1

    asyncio.run(main())


@pytest.mark.peer
@pytest.mark.slow
def test_a_slow_statement_gets_more_time_in_its_next_try(own_store, monkeypatch) -> None:
    monkeypatch.setattr(postgresql, "SILENCE_SECONDS", 0.1)

    async def main(url: str) -> None:
        async with relay_of(url) as (_, source, _):
            for _ in range(10):
                with suppress(relay.OutboxError):
                    return await relay.ask(source, "SELECT 1 FROM pg_sleep(0.3)")
        return None

    assert asyncio.run(main(own_store())) == [(1,)]


@pytest.mark.slow
@in_world
async def test_large_rows_arrive_over_a_thin_link(world) -> None:
    class Far(Database):
        async def run(self, *statements: str):
            rows = await super().run(*statements)
            await asyncio.sleep(len(str(rows)) / 50_000)
            return rows

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        for each in range(20):
            size = 300_000 if each % 2 else 1
            quorate.task(notes).start_in(connection, (each, "x" * size))
        world.tasks._outboxes.add(Far(connection))
        seen = []
        await world.tasks._outboxes.each_row(lambda task_id, _: seen.append(task_id))
        assert len(seen) == 20
        world.worker(concurrency=1).tasks._outboxes.add(Far(connection))
        await asyncio.sleep(150)
        assert sorted(each for each, _ in world.notes) == list(range(20))
        assert table.take_all(connection) == []


@pytest.mark.peer
@pytest.mark.parametrize("driver", ["postgresql+psycopg2", "mysql+pymysql"])
def test_large_and_small_rows_are_moved_from_each_server(databases, driver: str) -> None:
    task, orders = ships.using(queue=uuid4().hex), ["a" * 500_000, "b" * 500_000, "c"]
    engine = create_engine(databases(driver))
    with engine.begin() as connection:
        create_outbox(connection)
        ids = [task.start_in(connection, each) for each in orders]
    ran.clear()
    assert_only_committed_run(task, "memory:", engine, ids, orders)
    engine.dispose()


@pytest.fixture
def role_named_as_the_store(own_store) -> tuple[str, str]:
    """The URL of a database, and that of its store. PostgreSQL looks in `"$user"` first."""
    url, role = own_store(), f"role_{uuid4().hex}"
    ask(url, f"CREATE ROLE {role} LOGIN")
    ask(url, f"ALTER DATABASE {url.rpartition('/')[2]} OWNER TO {role}")
    ask(url, f"GRANT CREATE ON SCHEMA public TO {role}")
    url = url.replace("postgres@", f"{role}@")
    return url, f"{url}?schema={role}"


@pytest.mark.peer
def test_the_stores_schema_gets_no_outbox_that_hides_another(role_named_as_the_store) -> None:
    url, store_url = role_named_as_the_store
    commit_tasks(url, 1)
    with quorate.Client(store_url) as client:
        client.kv.put("the store", "exists")
        commit_tasks(url, 2)
        assert [each.ready for each in client.tasks.queues()] == [2]
    assert ask(url, "SELECT count(*) FROM public.quorate_outbox") == [(2,)]


@pytest.mark.peer
def test_an_outbox_that_an_earlier_release_has_hidden_is_read(role_named_as_the_store) -> None:
    url, store_url = role_named_as_the_store
    ids = commit_tasks(url, 1)

    async def main() -> None:
        async with AsyncClient(store_url) as client:
            await client.kv.put("the store", "exists")
            ask(url, "CREATE TABLE quorate_outbox (LIKE public.quorate_outbox INCLUDING ALL)")
            ids.extend(commit_tasks(url, 2))
            assert [each.ready for each in await client.tasks.queues()] == [2]
            working = asyncio.create_task(client.tasks.work("default"))
            assert [await client.tasks.result(each, 60) for each in ids] == [1, 2]
            working.cancel()

    asyncio.run(main())


@pytest.mark.peer
def test_another_schema_gets_an_outbox_of_its_own(own_store) -> None:
    url = own_store()
    commit_tasks(url, 1)
    ask(url, "CREATE SCHEMA tenant")
    commit_tasks(f"{url}?options=-csearch_path%3Dtenant,public", 2)
    assert ask(url, "SELECT count(*) FROM tenant.quorate_outbox") == [(1,)]


@asynccontextmanager
async def working_on(database):
    """Run a worker with an outbox. Nothing else reads that, as a call for a result would."""
    ran.clear()
    async with AsyncClient("memory:") as client:
        client.tasks.add_outbox(database)
        working = asyncio.create_task(client.tasks.work("default"))
        try:
            yield
        finally:
            working.cancel()
            await asyncio.wait([working])
            if disposing := database.dispose():
                await disposing


@pytest.mark.peer
@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_worker_leaves_a_standby_when_its_address_leads_to_the_primary(
    started, driver: str, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(relay, "RETRY_SECONDS", 0.01)
    primary = started()
    commit_tasks(url_of(primary), 1)
    standby = started(Standby(primary))

    async def main() -> None:
        async with relayed(url_of(standby)) as network, working_on(reached_by(driver, network.url)):
            await eventually(lambda: network.connections >= 3)
            assert ran == []
            serve = network.serve
            network.serve = lambda _, *ends: serve(primary.port, *ends)
            await eventually(lambda: ran == [1])

    asyncio.run(main())
    assert caplog.text.count("read-only replica") == 1


@in_world
async def test_a_worker_seldom_connects_to_a_lasting_replica(world, monkeypatch, caplog) -> None:
    class Replica(Database):
        async def close(self) -> None:
            world.notes.append("closed")

    monkeypatch.setitem(table.DIALECTS, "sqlite", table.DIALECTS["sqlite"]._replace(is_primary="0"))
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        world.worker().tasks._outboxes.add(Replica(connection))
        await asyncio.sleep(300)
        assert 15 < len(world.notes) < 30
    assert caplog.text.count("read-only replica") == 1


@pytest.mark.peer
@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_worker_replaces_the_silent_connection_of_an_engine(
    own_store, driver: str, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(relay, "QUERY_SECONDS", 3600)
    monkeypatch.setattr(relay, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(sources, "CLOSE_SECONDS", 0.1)
    monkeypatch.setattr(sources, "SILENCE_SECONDS", 0.5)
    url = own_store()
    commit_tasks(url, 1)

    async def main() -> None:
        async with relayed(url) as network, working_on(reached_by(driver, network.url)):
            await eventually(lambda: ran == [1])
            for link in network.links:
                link.drops_requests = True
            commit_tasks(url, 2)
            await eventually(lambda: ran == [1, 2])

    asyncio.run(main())
    assert "did not answer" in caplog.text


@pytest.mark.peer
@pytest.mark.slow
def test_a_slow_statement_of_an_engine_gets_more_time(own_store, monkeypatch) -> None:
    monkeypatch.setattr(sources, "SILENCE_SECONDS", 0.1)
    engine = reached_by("psycopg", own_store())

    async def main() -> list:
        source, answers = sources.impatient(sources.source_of(engine)), []
        while len(answers) < 10 and not any(answers):
            try:
                answers.append(await relay.ask(source, "SELECT 1 FROM pg_sleep(0.3)"))
            except relay.OutboxError:
                answers.append(None)
            await source.close()
        return answers

    answers = asyncio.run(main())
    engine.dispose()
    assert (answers[0], answers[-1]) == (None, [(1,)])
