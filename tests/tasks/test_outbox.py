"""A task runs if and only if the application's own transaction commits, with every driver."""

from __future__ import annotations

import asyncio
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing, suppress
from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import AsyncAdaptedQueuePool
from tests.tasks.world import in_world, kill, note
from tests.transactions.working import eventually
from tests.waiting import until

import quorate
from quorate import AsyncClient, ConfigurationError, InvalidRequest
from quorate.cli.main import run
from quorate.tasks import create_outbox, create_outbox_async
from quorate.tasks.outbox import relay, sources, table
from quorate.tasks.queue import TaskQueue

ran: list[object] = []


@quorate.task
async def ships(order: object) -> object:
    ran.append(order)
    return order


@pytest.fixture
def task():
    ran.clear()
    return ships.using(queue=uuid4().hex)


@pytest.fixture
def own_store(shared_servers):
    """Return the URL of a store in a new database: others' stores must not see its outbox."""

    def create(*, pooled: bool = False) -> str:
        name = f"outbox_{uuid4().hex}"
        with psycopg.connect(
            f"postgresql://{shared_servers.postgresql()}", autocommit=True
        ) as admin:
            admin.execute(f"CREATE DATABASE {name}")
        server = shared_servers.pgbouncer() if pooled else shared_servers.postgresql()
        return f"postgresql://{server.rpartition('/')[0]}/{name}"

    return create


def assert_only_committed_run(task, store_url: str, database, ids: list[str], orders: list) -> None:
    async def main() -> None:
        async with AsyncClient(store_url) as client:
            if database is not None:
                client.tasks.add_outbox(database)
            working = asyncio.create_task(client.tasks.work(task.options.queue, concurrency=1))
            assert [await client.tasks.result(each, 60) for each in ids] == orders
            assert len(await client.tasks.find(queue=task.options.queue, limit=1000)) == len(orders)
            working.cancel()

    asyncio.run(main())
    assert ran == orders


HOSTILE = "'); DROP TABLE x; -- %s :name ? é"
DRIVERS = [
    "sqlite",
    *(
        pytest.param(each, marks=pytest.mark.peer)
        for each in ("postgresql+psycopg", "postgresql+psycopg2", "mysql+pymysql")
    ),
]


@pytest.mark.parametrize("through", ["connection", "session", "driver"])
@pytest.mark.parametrize("driver", [*DRIVERS, pytest.param("quorate", marks=pytest.mark.slow)])
def test_blocking_connections(
    driver: str, through: str, task, databases, tmp_path, monkeypatch
) -> None:
    local = {"sqlite": f"sqlite:///{tmp_path}/shop", "quorate": "quorate:///shop"}
    monkeypatch.setenv("QUORATE_URL", f"file:{tmp_path}/store")
    engine = create_engine(local.get(driver) or databases(driver))
    connect = {
        "connection": engine.connect,
        "session": lambda: Session(engine),
        "driver": engine.raw_connection,
    }
    with closing(connect[through]()) as opened:
        connection = opened.driver_connection if through == "driver" else opened
        create_outbox(connection)
        connection.commit()
        task.start_in(connection, "rolled back")
        connection.rollback()
        ids = [task.start_in(connection, HOSTILE)]
        table.execute(connection, "SAVEPOINT inner_block")
        task.start_in(connection, "in a savepoint")
        table.execute(connection, "ROLLBACK TO SAVEPOINT inner_block")
        ids.append(task.start_in(connection, "last"))
        connection.commit()
    assert_only_committed_run(task, "memory:", engine, ids, [HOSTILE, "last"])
    engine.dispose()


@pytest.mark.parametrize("through", ["connection", "session", "driver"])
@pytest.mark.parametrize(
    "driver",
    [
        "sqlite+aiosqlite",
        *(
            pytest.param(each, marks=pytest.mark.peer)
            for each in ("postgresql+asyncpg", "postgresql+psycopg", "mysql+aiomysql")
        ),
    ],
)
def test_async_connections(driver: str, through: str, task, databases, tmp_path) -> None:
    url = f"{driver}:///{tmp_path}/shop" if "sqlite" in driver else databases(driver)

    async def main() -> None:
        engine = create_async_engine(url)
        async with engine.begin() as connection:
            await create_outbox_async(connection)
        async with AsyncClient("memory:") as client:
            client.tasks.add_outbox(engine)
            working = asyncio.create_task(client.tasks.work(task.options.queue))
            for order in ("rolled back", "committed"):
                async with (
                    AsyncSession(engine) if through == "session" else engine.connect() as opened
                ):
                    connection = opened
                    await table.execute_async(opened, "SELECT 1")  # it begins the transaction
                    if through == "driver":
                        connection = (await opened.get_raw_connection()).driver_connection
                    started = await task.start_in_async(connection, order)
                    await (opened.commit() if order == "committed" else opened.rollback())
            assert await client.tasks.result(started, 60) == "committed"
            working.cancel()
        await engine.dispose()

    asyncio.run(main())
    assert ran == ["committed"]


@pytest.mark.parametrize("moment", ["do_connect", "checkout", "before_cursor_execute", "reset"])
def test_a_stopping_worker_returns_its_connection_to_an_async_pool(
    moment, task, tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr(sources, "CLOSE_SECONDS", 60)

    async def main() -> None:
        url = f"sqlite+aiosqlite:///{tmp_path}/shop"
        engine, discarded = create_async_engine(url, poolclass=AsyncAdaptedQueuePool), []
        async with AsyncClient("memory:") as client:
            client.tasks.add_outbox(engine)
            working = asyncio.create_task(client.tasks.work(task.options.queue))

            def stop(*_) -> None:
                working.cancel()

            event.listen(engine.sync_engine, moment, stop, once=True)
            event.listen(engine.sync_engine, "invalidate", lambda *_: discarded.append(moment))
            await asyncio.wait([working])
            left = engine.pool.checkedout(), engine.pool.checkedin(), discarded
        await engine.dispose()
        assert left == (0, 1, [])

    asyncio.run(main())


def test_an_async_engine_that_hangs_does_not_hold_a_stopping_worker(task, monkeypatch) -> None:
    monkeypatch.setattr(sources, "CLOSE_SECONDS", 0.01)

    async def main() -> None:
        answer = asyncio.get_running_loop().create_future()

        async def connect() -> None:
            working.cancel()
            await answer

        async with AsyncClient("memory:") as client:
            engine = create_async_engine("sqlite+aiosqlite://", async_creator=connect)
            client.tasks.add_outbox(engine)
            working = asyncio.create_task(client.tasks.work(task.options.queue))
            await asyncio.wait([working])
            assert answer.cancelled()

    asyncio.run(main())


def test_the_clusters_own_databases(task) -> None:
    with quorate.Client("memory:outbox") as client:
        database = client.database("shop")
        with database.transaction() as tx:
            create_outbox(tx)
            started = task.start_in(tx, 1)
        with pytest.raises(LookupError), database.transaction() as tx:  # noqa: PT012  it rolls back
            task.start_in(tx, 2)
            raise LookupError
        client.tasks.add_outbox(database)
        until(lambda: client.tasks.work(task.options.queue, timeout=0.05) or ran)
        assert (client.tasks.result(started, 60), ran) == (1, [1])


@pytest.mark.peer
@pytest.mark.parametrize("pooled", [False, True])
def test_a_store_in_postgresql_finds_the_outbox_beside_it(task, own_store, pooled) -> None:
    url = own_store(pooled=pooled)
    with psycopg.connect(url, prepare_threshold=None) as connection:
        create_outbox(connection)
        ids = [task.start_in(connection, each) for each in range(250)]
    assert_only_committed_run(task, url, None, ids, list(range(250)))


@pytest.mark.peer
@pytest.mark.parametrize("driver", ["postgresql+psycopg", "mysql+pymysql"])
def test_a_long_transaction_holds_up_no_other_and_its_task_is_found(
    driver, task, databases
) -> None:
    engine = create_engine(databases(driver))

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            client.tasks.add_outbox(engine)
            working = asyncio.create_task(client.tasks.work(task.options.queue))
            with engine.begin() as long:
                first = task.start_in(long, "long")
                with engine.begin() as short:
                    for each in range(3 * relay.PAGE):
                        task.start_in(short, each)
                await eventually(lambda: len(ran) == 3 * relay.PAGE)
            assert await client.tasks.result(first, 60) == "long"
            working.cancel()

    with engine.begin() as connection:
        create_outbox(connection)
    asyncio.run(main())
    engine.dispose()


@pytest.mark.peer
def test_an_engine_that_reads_uncommitted_rows_starts_no_task_early(task, databases) -> None:
    engine = create_engine(databases("mysql+pymysql"), isolation_level="READ UNCOMMITTED")
    with engine.begin() as connection:
        create_outbox(connection)
    with engine.connect() as open_transaction:
        task.start_in(open_transaction, "rolled back")
        with engine.begin() as connection:
            ids = [task.start_in(connection, "committed")]
        assert_only_committed_run(task, "memory:", engine, ids, ["committed"])
    engine.dispose()


@pytest.mark.peer
@pytest.mark.parametrize("options", ["", "-c search_path=empty"])
def test_an_engine_for_the_stores_database_neither_hides_its_outbox_nor_doubles_it(
    task, own_store, options: str
) -> None:
    url = own_store()
    engine = create_engine(url.replace(":", "+psycopg:", 1), connect_args={"options": options})
    with psycopg.connect(url) as connection:
        create_outbox(connection)
        ids = [task.start_in(connection, 1)]
    with quorate.Client(url) as client:
        client.tasks.add_outbox(engine)
        assert [x.ready for x in client.tasks.queues() if x.name == task.options.queue] == [1]
    assert_only_committed_run(task, url, engine, ids, [1])
    engine.dispose()


@pytest.mark.peer
def test_a_migration_does_not_leave_an_outbox_behind_unnoticed(own_store, tmp_path, capsys) -> None:
    url = own_store()
    with psycopg.connect(url) as connection:
        create_outbox(connection)
    with quorate.Client(url) as client:
        client.kv.put("a", "1")
    line = ["migrate", "--handover", "--once", url, f"file:{tmp_path}/new"]
    assert (run(line), "--outbox" in capsys.readouterr().err) == (2, True)
    assert run([*line, "--leave-outbox"]) == 0


@pytest.mark.peer
def test_a_missing_table_and_a_wrong_object_are_explained(task, shared_servers) -> None:
    url = shared_servers.postgresql_store().partition("?")[0]
    with psycopg.connect(url, options="-c search_path=empty") as connection:
        with pytest.raises(ConfigurationError, match="create_outbox"):
            task.start_in(connection, 1)
        connection.rollback()
    for wrong in (create_engine("sqlite://"), "default", None):
        with pytest.raises(InvalidRequest, match="connection"):
            task.start_in(wrong, 1)


@pytest.mark.parametrize("driver", DRIVERS[1:])
def test_a_transaction_of_the_client_starts_a_task_with_its_row(driver, task, databases) -> None:
    engine, orders = create_engine(databases(driver)), f"orders_{uuid4().hex}"
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE {orders} (id int)")
    with quorate.Client("memory:") as client:
        for order in (1, 2):
            with suppress(LookupError), client.transaction() as tx:
                tx.enlist(engine).exec_driver_sql(f"INSERT INTO {orders} VALUES ({order})")
                tx.start(task, order)
                if order == 1:
                    raise LookupError
        assert [each.arguments for each in client.tasks.find()] == ["2"]
    with engine.connect() as connection:
        assert connection.exec_driver_sql(f"SELECT id FROM {orders}").all() == [(2,)]
    engine.dispose()


def test_an_outbox_is_refused_where_a_commit_may_be_undone(task, tmp_path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/shop")
    with quorate.Client("memory:") as client, client.transaction() as tx:
        connection = tx.enlist(engine, undo=True)
        with pytest.raises(InvalidRequest, match=r"use tx\.start"):
            task.start_in(connection, 1)
    engine.dispose()


class Database:
    """SQLite as a source in virtual time. While it is `frozen`, answers don't arrive."""

    name, dialect = "shop", "sqlite"

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.connection = connection
        self.answers = asyncio.Event()
        self.answers.set()

    async def run(self, *statements: str):
        rows = [table.execute(self.connection, each) for each in statements][-1]
        await self.answers.wait()
        return rows

    async def close(self) -> None: ...


async def notes(what: object) -> None:
    note(what)


@in_world
async def test_a_client_sees_and_cancels_tasks_that_no_worker_has_taken(world, monkeypatch) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        world.tasks._outboxes.add(Database(connection))
        named = quorate.task(notes).using(name="a")
        unwanted = named.start_in(connection, "unwanted")
        assert await world.tasks.cancel(unwanted)
        assert named.start_in(connection, "wanted") == unwanted
        assert [each.ready for each in await world.tasks.queues()] == [1]
        with monkeypatch.context() as new_code:
            new_code.delitem(globals(), "notes")
            assert await world.tasks.check()
        assert (await world.tasks.info(unwanted)).state == "ready"
        assert [each.ready for each in await world.tasks.queues()] == [1]
        world.worker().tasks._outboxes.add(Database(connection))
        await asyncio.sleep(30)
        assert (world.notes, table.take_all(connection)) == (["wanted"], [])


@pytest.mark.slow
@in_world
async def test_a_high_priority_does_not_wait_behind_a_full_outbox(world) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        for priority in [0] * 1000 + [1]:
            quorate.task(notes).using(priority=priority).start_in(connection, priority)
        world.worker(concurrency=1).tasks._outboxes.add(Database(connection))
        await asyncio.sleep(10)
    assert world.notes.index(1) < relay.PAGE
    assert len(world.notes) == 1001


@in_world
async def test_two_databases_with_one_address_are_both_read(world) -> None:
    worker = world.worker()
    with ExitStack() as stack:
        for schema in range(3):
            connection = stack.enter_context(
                closing(sqlite3.connect(":memory:", isolation_level=None))
            )
            create_outbox(connection)
            quorate.task(notes).start_in(connection, schema)
            worker.tasks._outboxes.add(Database(connection))
        await asyncio.sleep(0.5)
    assert sorted(world.notes) == [0, 1, 2]


@in_world
async def test_a_relay_that_was_frozen_does_not_move_a_row_again(world) -> None:
    async def nothing() -> None: ...

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        quorate.task(keep=0)(notes).start_in(connection, "once")
        slow, queue = Database(connection), TaskQueue(world.client.store, "default")
        slow.answers.clear()
        moving = asyncio.create_task(relay.Relay(queue, slow).move([], nothing))
        await asyncio.sleep(1)
        world.worker().tasks._outboxes.add(Database(connection))
        await asyncio.sleep(30)
        assert (world.notes, table.take_all(connection)) == (["once"], [])
        slow.answers.set()
        await moving
        await asyncio.sleep(30)
    assert world.notes == ["once"]
    assert await world.keys() == [b"quorate.tasks/default/outbox/epoch"]


@in_world
async def test_rows_wait_in_the_outbox_while_their_queue_is_full(world) -> None:
    await world.tasks.limit("default", max_tasks=1)
    await world.tasks.start(quorate.task(keep=0)(notes).using(delay=60), "first")
    await world.tasks.limit("default", max_tasks=1)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        quorate.task(notes).start_in(connection, "second")
        world.worker().tasks._outboxes.add(Database(connection))
        await asyncio.sleep(90)
    assert world.notes == ["first", "second"]


@pytest.mark.parametrize("moment", [0.005, 0.007, 0.009, 0.011, 0.013, 5, 10.02, 10.1])
@in_world
async def test_each_row_is_moved_once_whenever_its_relay_dies(world, moment: float) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        create_outbox(connection)
        for each in range(5):
            quorate.task(keep=0)(notes).using(delay=100).start_in(connection, each)
        dying = world.worker()
        dying.tasks._outboxes.add(Database(connection))
        await asyncio.sleep(moment)
        await kill(dying)
        world.worker().tasks._outboxes.add(Database(connection))
        await asyncio.sleep(150)
    assert Counter(world.notes) == Counter(range(5))
    assert min(world.times) > 99
