"""What a transaction does inside a savepoint is rolled back with it, and nothing is so twice."""

import asyncio
from contextlib import contextmanager, suppress

import pytest
from sqlalchemy import create_engine, func, select, text
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from tests.transactions.databases import test_sessions
from tests.transactions.databases.test_sessions import Base, Parcel
from tests.transactions.working import all_ended
from tests.waiting import until

from quorate import AsyncClient, Client
from quorate.errors import BranchRefused, InvalidRequest
from quorate.transactions.databases import postgresql as postgresql_branches

pytestmark = pytest.mark.peer
client, depot = test_sessions.client, test_sessions.depot
postgresql = pytest.mark.parametrize("depot", ["postgresql+psycopg"], indirect=True)
INSERT = "INSERT INTO parcel (id, grams) VALUES (9, 9)"
calls = []
Scoped = scoped_session(sessionmaker())


@pytest.fixture(autouse=True)
def _fresh():
    calls.clear()


def book(name):
    calls.append(f"book {name}")


def cancel(name):
    calls.append(f"cancel {name}")


def mail(name):
    calls.append(f"mail {name}")


@contextmanager
def by_hand(execute):
    execute("SAVEPOINT Mine")
    try:
        yield
    except LookupError:
        execute("ROLLBACK TO SAVEPOINT mine")
        raise
    execute("RELEASE SAVEPOINT mine")


def order_twice(client, enlist):
    """Use a transaction in two blocks, of which the first is rolled back."""
    topic, counter = client.topic("orders"), client.counter("orders")
    with client.transaction("import") as tx:
        block = enlist(tx)
        tx.put("gone", "")
        for name in ("sold out", "tea"):
            with suppress(LookupError), block():
                tx.run(book, name, undo=cancel)
                tx.send(mail, name, order="all")
                tx.send(topic, name.encode())
                tx.put(name, "")
                tx.add(counter)
                if name == "sold out":
                    tx.delete("gone")
                    tx.set_result(name)
                    raise LookupError
    until(lambda: not client.transactions.unfinished())
    assert calls == ["book sold out", "cancel sold out", "book tea", "mail tea"]
    assert [each.value for each in topic.consume(wait=False)] == [b"tea"]
    assert [bool(client.kv.get(key)) for key in ("sold out", "tea", "gone")] == [False, True, True]
    assert (counter.get(), client.transactions.result("import")) == (1, None)


BLOCKS = {
    "connection": lambda connection: connection.begin_nested,
    "session": lambda connection: Session(connection).begin_nested,
    "cursor": lambda connection: lambda: by_hand(connection.connection.cursor().execute),
}


@pytest.mark.parametrize("way", BLOCKS)
def test_a_savepoint_takes_messages_keys_and_steps_along(client, depot, way) -> None:
    order_twice(client, lambda tx: BLOCKS[way](tx.enlist(depot.engine, undo=depot.undo)))


@postgresql
def test_so_does_a_block_of_psycopg(client, depot) -> None:
    order_twice(client, lambda tx: tx.enlist(depot.engine).connection.driver_connection.transaction)


@pytest.mark.parametrize("is_session", [False, True])
def test_so_does_a_local_transaction_with_undo(client, depot, is_session) -> None:
    target = sessionmaker(depot.engine) if is_session else depot.engine
    order_twice(client, lambda tx: tx.enlist(target, undo=True).begin)


@pytest.mark.slow
def test_so_does_a_savepoint_in_a_database_of_quorate(tmp_path) -> None:
    def enlist(tx):
        branch = tx.enlist(own.database("shop"))
        return lambda: by_hand(branch.execute)

    with Client(f"file:{tmp_path}/store") as own:
        own.database("shop").execute("CREATE TABLE t (x)")
        order_twice(own, enlist)


@pytest.mark.parametrize("is_session", [False, True])
def test_a_local_transaction_that_a_read_has_begun_counts_from_its_first_write(
    client, depot, is_session
) -> None:
    with client.transaction() as tx:
        local = tx.enlist(sessionmaker(depot.engine) if is_session else depot.engine, undo=True)
        for key, statement in (("read", "SELECT 1"), ("written", INSERT)):
            local.execute(text(statement))
            tx.put(key, "")
        local.rollback()
    assert [bool(client.kv.get(key)) for key in ("read", "written")] == [True, False]


@postgresql
def test_a_savepoint_takes_along_its_own_tasks_messages_and_no_others(depot) -> None:
    engine = create_async_engine(depot.engine.url.set(drivername="postgresql+asyncpg"))
    inside, sent = asyncio.Event(), asyncio.Event()

    async def send(tx, name):
        tx.send(mail, name)

    async def fail(tx):
        session = await tx.enlist(async_sessionmaker(engine))
        with suppress(LookupError):
            async with session.begin_nested():
                await asyncio.create_task(send(tx, "child"))
                inside.set()
                await sent.wait()
                raise LookupError

    async def main():
        async with AsyncClient("memory:") as own:
            async with own.transaction() as tx:
                failing = asyncio.create_task(fail(tx))
                await inside.wait()
                await send(tx, "other")
                sent.set()
                await failing
            await all_ended(own)
        await engine.dispose()

    asyncio.run(main())
    assert calls == ["mail other"]


@postgresql
def test_what_can_not_be_cancelled_alone_undoes_the_transaction(client, depot) -> None:
    client.topic("in").send(b"1")
    message = next(messages := client.topic("in").consume(group="g"))
    with pytest.raises(InvalidRequest, match="inside a savepoint"), client.transaction() as tx:
        savepoint = tx.enlist(depot.engine).begin_nested()
        tx.consume(message)
        savepoint.rollback()
    messages.close()


async def write_in_step(way):
    (session,) = calls
    if way == "statement":
        await session.execute(text(INSERT))
    elif way == "commit":
        await session.commit()
    elif way != "read":
        session.add(Parcel(grams=2))
    if way != "pending":
        return list(await session.scalars(select(Parcel.grams)))
    return None


async def nothing(_):
    pass


@postgresql
@pytest.mark.parametrize(
    ("way", "undo"),
    [(way, undo) for way in ("statement", "flush", "pending", "read") for undo in (False, True)]
    + [("commit", False)],
)
def test_a_step_with_an_undo_may_only_read_from_an_enlisted_session(depot, way, undo) -> None:
    engine = create_async_engine(depot.engine.url)
    session = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
    calls.append(session)

    async def main():
        try:
            async with AsyncClient("memory:") as own, own.transaction() as tx:
                (await tx.enlist(session, undo=undo)).add(Parcel(grams=1))
                assert await tx.run(write_in_step, way, undo=nothing) == [1]
        finally:
            await engine.dispose()

    if way == "read":
        asyncio.run(main())
    else:
        with pytest.raises(InvalidRequest, match="a step with an undo can't write"):
            asyncio.run(main())
    assert depot.grams() == [1] * (way == "read")


def leave_in_session(way):
    if way == "pending":
        Scoped.add(Parcel(grams=9))
    else:
        Scoped.execute(text("SELECT 1" if way == "read" else INSERT))
    if way == "commit":
        Scoped.commit()


def test_a_step_that_leaves_changes_in_its_session_fails(client, depot) -> None:
    Scoped.configure(bind=depot.engine)
    with client.transaction() as tx:
        for way in ("pending", "statement"):
            with pytest.raises(InvalidRequest, match="which would be lost"):
                tx.run(leave_in_session, way)
        for way in ("read", "commit"):
            tx.run(leave_in_session, way)
    assert depot.grams() == [9]


@postgresql
def test_a_query_that_writes_counts_as_a_write_of_a_failed_block(client, depot) -> None:
    with depot.engine.begin() as connection:
        connection.exec_driver_sql(
            f"CREATE OR REPLACE FUNCTION weigh() RETURNS void AS '{INSERT}' LANGUAGE sql"
        )

    def fail_after(query):
        factory = sessionmaker(depot.engine)
        with client.transaction() as tx, suppress(LookupError), tx.enlist(factory) as session:
            session.execute(select(query))
            raise LookupError

    fail_after(func.version())
    with pytest.raises(BranchRefused, match="after it had written"):
        fail_after(func.weigh())
    assert depot.grams() == []


@postgresql
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_raw_cursor_can_not_commit(client, depot, driver) -> None:
    engine = create_engine(depot.engine.url.set(drivername=f"postgresql+{driver}"), pool_size=1)
    with pytest.raises(InvalidRequest, match="not possible"), client.transaction() as tx:
        tx.enlist(engine).connection.cursor().execute(f"{INSERT}; COMMIT")
    assert depot.grams() == []
    with engine.connect() as afterwards:
        afterwards.connection.cursor().execute(f"{INSERT}; COMMIT")
    engine.dispose()
    assert depot.grams() == [9]


@postgresql
@pytest.mark.parametrize("driver", ["psycopg_async", "asyncpg"])
def test_nor_can_an_async_driver(depot, driver) -> None:
    engine = create_async_engine(depot.engine.url.set(drivername=f"postgresql+{driver}"))

    async def main():
        async with AsyncClient("memory:") as own, own.transaction() as tx:
            raw = (await (await tx.enlist(engine)).get_raw_connection()).driver_connection
            with pytest.raises(InvalidRequest, match="not possible"):
                await raw.execute(f"{INSERT}; COMMIT")
        await engine.dispose()

    asyncio.run(main())
    assert depot.grams() == []


@postgresql
def test_a_wait_that_may_be_a_deadlock_of_two_databases_ends(client, depot, monkeypatch) -> None:
    monkeypatch.setattr(postgresql_branches, "DEADLOCK_SECONDS", 0.01)
    other = create_engine(depot.engine.url)
    with depot.engine.connect() as holder:
        holder.execute(text(INSERT))
        with pytest.raises(OperationalError, match="lock timeout"), client.transaction() as tx:
            first, _ = tx.enlist(depot.engine), tx.enlist(other)
            first.execute(text("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"))
            first.execute(text(INSERT))
    other.dispose()


@postgresql
def test_alembic_leaves_the_tables_of_transactions_alone(client, depot) -> None:
    from alembic.autogenerate import compare_metadata
    from alembic.migration import MigrationContext

    from quorate.transactions.alembic import include_name

    with client.transaction() as tx:
        tx.enlist(depot.engine)
    for options, is_dropped in (({}, True), ({"include_name": include_name}, False)):
        with depot.engine.connect() as connection:
            context = MigrationContext.configure(connection, opts=options)
            changes = compare_metadata(context, Base.metadata)
        assert ("quorate_branches" in str(changes)) == is_dropped


@postgresql
@pytest.mark.parametrize("failing", [["SELECT 1 / 0", "RELEASE s"], ["SELECT 1 / 0; RELEASE s"]])
def test_a_release_that_has_not_run_keeps_no_keys(client, depot, failing) -> None:
    with client.transaction() as tx:
        connection = tx.enlist(depot.engine)
        connection.exec_driver_sql("SAVEPOINT s")
        tx.put("paid", "yes")
        for statement in failing:
            with pytest.raises(DBAPIError):
                connection.exec_driver_sql(statement)
        connection.exec_driver_sql("ROLLBACK TO s")
    assert client.kv.get("paid") is None
