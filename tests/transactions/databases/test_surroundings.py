"""A branch ends whatever its engine's options are, behind a pooler, and on a broken network."""

import asyncio
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import psycopg
import pytest
from sqlalchemy import Column, MetaData, NullPool, Table, Text, create_engine, event, make_url, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session
from tests.transactions.databases.accounts import RAISE, balances, execute, use
from tests.transactions.databases.relay import Relay
from tests.transactions.databases.servers import MariaDb, PgBouncer, PostgreSql
from tests.transactions.working import left_by_the_dead
from tests.waiting import until

from quorate import AsyncClient, Client
from quorate.errors import (
    BranchLost,
    BranchRefused,
    ConfigurationError,
    InvalidRequest,
    OutcomeUnknown,
)
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind
from quorate.local_cluster import LocalCluster
from quorate.protocol.commit import PartState, Phase
from quorate.transactions import Retry, transaction
from quorate.transactions.coordination import coordinator
from quorate.transactions.databases import postgresql, two_phase
from quorate.transactions.databases.connections import connect, release, sync_engine
from quorate.transactions.databases.two_phase import branches_in_doubt, commit_branch, open_branch
from quorate.transactions.enlisting import branches
from quorate.transactions.participant import participant

pytestmark = pytest.mark.peer

POSTGRESQL, MARIADB = "postgresql+psycopg", "mysql+pymysql"
DRIVERS = ["psycopg", "psycopg2", "psycopg_async", "asyncpg"]
UNPREPARED = {
    "psycopg": {"prepare_threshold": None},
    "psycopg_async": {"prepare_threshold": None},
    "asyncpg": {"statement_cache_size": 0, "prepared_statement_cache_size": 0},
}
APP, TENANT, WORKER = (f"{each}{os.getpid()}" for each in ("app", "tenant", "worker"))
WAITING = (
    "SELECT count(*) FROM pg_stat_activity "
    "WHERE datname = current_database() AND wait_event_type = 'Lock'"
)


def sql(url, *statements):
    with create_engine(url, isolation_level="AUTOCOMMIT", poolclass=NullPool).connect() as own:
        found = [own.exec_driver_sql(each) for each in statements][-1]
        return list(map(tuple, found)) if found.returns_rows else None


def unpooled(url):
    return create_engine(url, poolclass=NullPool)


def engine_for(url, driver, **options):
    create = create_async_engine if "async" in driver else create_engine
    return create(make_url(url).set(drivername=f"postgresql+{driver}"), **options)


@pytest.fixture(scope="session")
def app_role(databases):
    """Create the roles once: they belong to the server, and a process may return to this module."""
    sql(
        databases(POSTGRESQL),
        f"CREATE ROLE {TENANT}",
        f"CREATE ROLE {APP} LOGIN NOINHERIT IN ROLE {TENANT}",
        f"CREATE ROLE {WORKER} LOGIN IN ROLE {APP}",
    )
    return APP


@pytest.fixture(scope="module")
def bank(own_databases, app_role):
    url = make_url(own_databases(POSTGRESQL))
    sql(url, f"GRANT ALL ON SCHEMA public TO {app_role}")
    return url


@pytest.fixture
def pooled(bank):
    """The bank's URL behind a PgBouncer that has two sessions."""
    pooler = PgBouncer(bank.port, pool_size=2, users=[APP, WORKER])
    pooler.start()
    yield bank.set(port=pooler.port)
    pooler.remove()


@pytest.fixture(params=[POSTGRESQL, MARIADB])
def server(request, own_databases):
    """The URL of a database with one account."""
    url = make_url(own_databases(request.param))
    create = "CREATE TABLE account (id INT PRIMARY KEY, balance INT)"
    sql(url, "DROP TABLE IF EXISTS account", create, "INSERT INTO account VALUES (1, 0)")
    return url


@pytest.fixture
def relayed(server):
    """A relay before that database, and an engine that connects through it."""
    relay = Relay(server.port)
    engine = create_engine(server.set(port=relay.port), pool_size=1, max_overflow=0)
    yield relay, engine
    relay.close()
    engine.dispose()


@pytest.fixture
def client():
    with Client("memory:") as made:
        yield made


def words(url, phase: str) -> str:
    forms = {
        "prepare": ("PREPARE TRANSACTION", "XA PREPARE"),
        "commit": ("COMMIT PREPARED", "XA COMMIT"),
    }
    return forms[phase][url.get_backend_name() == "mysql"]


def deposit(client, engine, **options) -> None:
    with client.transaction(**options) as tx:
        tx.enlist(engine).execute(text(RAISE))
        tx.put("last", tx.id)


def is_unlocked(url) -> bool:
    with suppress(DBAPIError):
        return bool(sql(url, "SELECT * FROM account FOR UPDATE NOWAIT"))
    return False


# The engine's options


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_branch_has_the_engines_options_and_leaves_them_as_they_were(bank, driver) -> None:
    strict = {"isolation_level": "SERIALIZABLE"}
    show = (
        "SELECT current_setting('transaction_isolation'), current_setting('transaction_read_only')"
    )
    engine = engine_for(bank, driver, execution_options=strict, pool_size=1)

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            for each, expected in (
                (engine.execution_options(postgresql_readonly=True), "on"),
                (engine, "off"),
            ):
                async with client.transaction() as tx:
                    connection = await tx.enlist(each)
                    assert await execute(connection, show) == [("serializable", expected)]
                    if expected == "off":
                        await execute(connection, RAISE)
                    tx.put("last", tx.id)
            assert await client.transactions.unfinished() == []
        assert await balances(engine) == [1, 0]

    use(engine, body)


@pytest.mark.parametrize("driver", DRIVERS)
def test_the_pool_gets_back_a_connection_that_does_not_commit_by_itself(bank, driver) -> None:
    engine = engine_for(bank, driver, pool_size=1)

    async def body() -> None:
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            await execute(await tx.enlist(engine), RAISE)
            tx.put("last", tx.id)
        connection = await connect(engine)
        await execute(connection, RAISE)
        await release(connection)
        assert await balances(engine) == [1, 0]

    use(engine, body)


@pytest.mark.parametrize("driver", DRIVERS)
def test_what_a_listener_sets_for_the_transaction_applies_to_the_branch(bank, driver) -> None:
    engine = engine_for(bank, driver)

    async def body() -> None:
        @event.listens_for(sync_engine(engine), "checkout")
        def choose_tenant(driver, *_) -> None:
            driver.cursor().execute("SET LOCAL app.tenant = 'kim'")

        async with AsyncClient("memory:") as client, client.transaction() as tx:
            connection = await tx.enlist(engine)
            assert await execute(connection, "SHOW app.tenant") == [("kim",)]
            await execute(connection, RAISE)
            tx.put("last", tx.id)
        assert await balances(engine) == [1, 0]

    use(engine, body)


@pytest.mark.slow
def test_a_branch_that_lost_its_connection_is_committed_although_the_pool_is_full(
    client, server, relayed
) -> None:
    relay, engine = relayed
    with ThreadPoolExecutor() as customers:
        waiters = []
        relay.at(words(server, "commit"), lambda: waiters.append(customers.submit(engine.connect)))
        deposit(client, engine)
        assert client.transactions.unfinished() == []
        waiters[0].result().close()
    assert sql(server, "SELECT balance FROM account") == [(1,)]


# Behind a pooler


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_those_who_wait_for_a_branch_cannot_take_the_session_that_ends_it(
    bank, pooled, driver, end
) -> None:
    engine = engine_for(pooled, driver, connect_args=UNPREPARED.get(driver, {}))

    async def body() -> None:
        branch = await open_branch(engine, f"hot.{driver}.{end}")
        await execute(branch.connection, RAISE)
        waiters = asyncio.gather(*(asyncio.to_thread(sql, pooled, RAISE) for _ in range(3)))
        console = pooled.set(database="pgbouncer", drivername="postgresql").render_as_string()

        def queued() -> int:
            with psycopg.connect(console, autocommit=True) as own:
                found = psycopg.ClientCursor(own, row_factory=psycopg.rows.dict_row)
                return sum(each["cl_waiting"] for each in found.execute("SHOW POOLS"))

        await asyncio.to_thread(until, lambda: queued() == 2 and sql(bank, WAITING) == [(1,)])
        await branch.prepare(20)
        await getattr(branch, end)()
        await waiters  # which would fail at the server's lock timeout
        assert await balances(engine) == [3 + (end == "commit"), 0]

    use(engine, body)


@pytest.mark.slow
def test_a_role_of_the_branch_runs_its_deferred_triggers_and_stays_for_nobody(
    client, bank, pooled
) -> None:
    sql(
        bank,
        "CREATE TABLE note (id INT, checked_by TEXT)",
        f"GRANT ALL ON note TO {TENANT}",
        "CREATE FUNCTION sign() RETURNS trigger LANGUAGE plpgsql AS "
        "'BEGIN UPDATE note SET checked_by = current_user; RETURN NULL; END'",
        "CREATE CONSTRAINT TRIGGER sign AFTER INSERT ON note INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION sign()",
        "DROP TABLE IF EXISTS quorate_branches",
    )
    engine = create_engine(pooled.set(username=APP), connect_args=UNPREPARED["psycopg"])
    with client.transaction() as tx:
        tx.enlist(engine).exec_driver_sql(f"SET LOCAL ROLE {TENANT}; INSERT INTO note VALUES (1)")
        tx.put("last", tx.id)
    assert sql(bank, "SELECT * FROM note") == [(1, TENANT)]
    assert {sql(engine.url, "SELECT current_user")[0] for _ in range(4)} == {(APP,)}
    engine.dispose()


def test_another_user_becomes_the_owner_of_a_branch_only_on_a_direct_connection(
    bank, pooled
) -> None:
    async def body() -> None:
        branch = await open_branch(unpooled(bank.set(username=APP)), "owned")
        mark = (await branch.prepare(20)).mark
        await branch.abandon()
        with pytest.raises(InvalidRequest, match="connect as that role, or directly"):
            await commit_branch(unpooled(pooled.set(username=WORKER)), "owned", mark)
        await commit_branch(unpooled(bank.set(username=WORKER)), "owned", mark)
        assert await branches_in_doubt(unpooled(bank), "owned") == []

    asyncio.run(body())


def test_behind_a_pooler_a_branch_does_not_wait_for_a_lock_for_ever(client, bank, pooled) -> None:
    sql(bank, f"ALTER ROLE {WORKER} SET lock_timeout = 0")
    for url, limit in ((bank, "0"), (pooled, f"{postgresql.POOLED_LOCK_SECONDS}s")):
        engine = create_engine(url.set(username=WORKER))
        with client.transaction() as tx:
            assert tx.enlist(engine).scalar(text("SHOW lock_timeout")) == limit
        engine.dispose()


# Deadlines


@pytest.mark.parametrize("is_alone", [False, True])
def test_the_timeout_ends_a_deferred_check_that_waits_for_another_writer(
    client, bank, is_alone
) -> None:
    sql(bank, "CREATE TABLE IF NOT EXISTS member (name TEXT UNIQUE INITIALLY DEFERRED)")
    engine, add = create_engine(bank), text("INSERT INTO member VALUES ('kim')")
    with client.transaction() as tx:  # so that the timeout need not cover the first connections
        tx.enlist(engine)
    with engine.connect() as other:
        other.execute(add)
        with pytest.raises(TimeoutError), client.transaction(timeout=1) as tx:
            tx.enlist(engine).execute(add)
            if not is_alone:
                tx.put("last", tx.id)
    assert sql(bank, "SELECT * FROM member") == []
    assert asyncio.run(branches_in_doubt(engine, "q-")) == []
    engine.dispose()


def test_a_prepare_that_still_waits_in_the_server_never_succeeds_after_the_undo(bank) -> None:
    sql(bank, "CREATE TABLE IF NOT EXISTS member (name TEXT UNIQUE INITIALLY DEFERRED)")
    engine, add = create_engine(bank), text("INSERT INTO member VALUES ('lee')")

    async def body() -> None:
        branch = await open_branch(engine, "late")
        await execute(branch.connection, add.text)
        preparing = asyncio.ensure_future(branch.prepare(60))
        await asyncio.to_thread(until, lambda: sql(bank, WAITING) == [(1,)])
        await two_phase.rollback_branch(engine, "late")
        other.rollback()
        with pytest.raises(BranchRefused):
            await preparing
        assert await branches_in_doubt(engine, "late") == []

    with engine.connect() as other:
        other.execute(add)
        asyncio.run(body())
    engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize("is_run", [False, True])
def test_a_prepare_without_an_answer_is_undone_at_the_timeout(
    client, server, relayed, is_run
) -> None:
    relay, engine = relayed
    deposit(client, engine)
    relay.at(words(server, "prepare"), is_run=is_run, effect="silent")
    with pytest.raises(TimeoutError):
        deposit(client, engine, timeout=2)
    until(lambda: not client.transactions.unfinished())
    assert is_unlocked(server) or not relay.has_sprung.is_set()
    assert sql(server, "SELECT balance FROM account") == [(1,)]


@pytest.mark.slow
def test_a_statement_without_an_answer_ends_after_the_timeout(client, relayed) -> None:
    relay, engine = relayed
    relay.at("UPDATE account", is_run=True, effect="silent")
    with pytest.raises(TimeoutError):
        deposit(client, engine, timeout=2)
    assert engine.pool.checkedout() == 0


@pytest.mark.slow
def test_a_commit_in_one_phase_without_an_answer_has_an_unknown_outcome(client, relayed) -> None:
    relay, engine = relayed
    deposit(client, engine)
    with pytest.raises(OutcomeUnknown), client.transaction(timeout=3) as tx:
        tx.enlist(engine).execute(text(RAISE))
        relay.at("COMMIT", is_run=True, effect="silent")


@pytest.mark.slow
@pytest.mark.parametrize("is_run", [False, True])
def test_a_commit_without_an_answer_is_completed_on_another_connection(
    client, server, relayed, monkeypatch, is_run
) -> None:
    relay, engine = relayed
    deposit(client, engine)
    monkeypatch.setattr(two_phase, "ANSWER_SECONDS", 3)
    relay.at(words(server, "commit"), is_run=is_run, effect="silent")
    deposit(client, engine)
    until(lambda: not client.transactions.unfinished())
    assert sql(server, "SELECT balance FROM account") == [(2,)]


@pytest.mark.slow
def test_enlisting_gives_up_when_a_pooled_connection_has_gone_silent(client, server) -> None:
    relay = Relay(server.port)
    engine = create_engine(server.set(port=relay.port), max_overflow=-1)
    deposit(client, engine)
    vars(engine.dialect)[two_phase.SETUP].begin_seconds = 1
    event.listen(engine, "checkout", lambda driver, *_: driver.cursor().execute("SELECT 'ping'"))
    relay.at("'ping'", effect="silent")
    with pytest.raises(TimeoutError, match="did not answer"):
        deposit(client, engine)
    relay.close()
    engine.dispose()


def test_a_branch_that_was_never_prepared_needs_no_server_to_end(client, relayed) -> None:
    relay, engine = relayed
    relay.at("UPDATE account", lambda: setattr(relay, "to", None))
    with pytest.raises(DBAPIError):
        deposit(client, engine, name="order/7")
    assert client.transactions.unfinished() == []


# What proves a commit


@pytest.mark.slow
def test_the_proofs_go_with_their_transactions_and_old_ones_by_their_age(
    server, monkeypatch
) -> None:
    engine, count = create_engine(server), "SELECT count(*) FROM quorate_branches"
    sql(server, "DROP TABLE IF EXISTS quorate_branches")

    async def leave_a_proof() -> None:
        branch = await open_branch(engine, "left")
        await execute(branch.connection, RAISE)
        await branch.prepare(20)
        await branch.commit()

    asyncio.run(leave_a_proof())
    sql(server, "UPDATE quorate_branches SET changed = '2001-01-01'")
    monkeypatch.setattr(branches, "FORGET_SECONDS", 0.01)
    with Client("memory:") as client:
        for _ in range(3):
            deposit(client, engine)
        until(lambda: sql(server, count) == [(0,)])
    engine.dispose()


def test_the_id_of_a_transaction_proves_nothing_on_a_server_that_was_started_later(bank) -> None:
    ((committed,),) = sql(bank, "SELECT pg_current_xact_id()::text")
    ((started,),) = sql(bank, f"SELECT {postgresql.STARTED}")
    engine = unpooled(bank)
    asyncio.run(commit_branch(engine, "gone", f"{committed}/{started}/"))
    with pytest.raises(BranchLost, match="it is unknown whether it was committed"):
        asyncio.run(commit_branch(engine, "gone", f"{committed}/1/"))
    with pytest.raises(BranchLost, match="a standby took over"):
        asyncio.run(commit_branch(engine, "gone", f"{committed}/1/public"))


@pytest.mark.slow
def test_a_table_of_proofs_that_a_migration_has_dropped_is_made_again(client, server) -> None:
    engine = create_engine(server)
    deposit(client, engine)
    sql(server, "DROP TABLE quorate_branches")
    for _ in range(2):
        deposit(client, engine)
    assert sql(server, "SELECT balance FROM account") == [(3,)]
    assert sql(server, "SELECT count(*) FROM quorate_branches")
    engine.dispose()


@pytest.mark.slow
def test_a_worker_ends_the_branch_of_a_transaction_that_an_outage_has_parked(
    server, relayed, monkeypatch
) -> None:
    relay, engine = relayed
    monkeypatch.setattr(coordinator, "COMPLETION_RETRY", Retry(tries=1))
    relay.at(words(server, "commit"), lambda: setattr(relay, "to", None))

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            async with client.transaction() as tx:
                await execute(await tx.enlist(engine), RAISE)
                tx.put("last", tx.id)
            assert (await client.transactions.info(tx.id)).parked
            relay.to = server.port
            working = asyncio.ensure_future(client.transactions.work())
            await asyncio.to_thread(until, lambda: is_unlocked(server))
            working.cancel()

    asyncio.run(body())
    assert sql(server, "SELECT balance FROM account") == [(1,)]


# What follows a commit


def reserve(_url: str) -> None:
    pass


def capture(url: str) -> None:
    sql(url, "UPDATE account SET balance = balance * 10")


@pytest.mark.slow
def test_a_confirm_runs_after_the_databases_have_committed(client, server, relayed) -> None:
    _, engine = relayed
    for _ in range(5):
        with client.transaction() as tx:
            tx.enlist(engine).execute(
                text("INSERT INTO account SELECT max(id) + 1, 1 FROM account")
            )
            tx.run(reserve, server.render_as_string(), confirm=capture)
        assert sql(server, "SELECT count(*) FROM account WHERE balance = 1") == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize("comes_back", [True, False])
def test_a_commit_hook_never_runs_before_its_rows_can_be_seen(
    client, server, relayed, monkeypatch, comes_back
) -> None:
    relay, engine = relayed
    session, seen = Session(engine), []
    balance = "SELECT balance FROM account"
    event.listen(session, "after_commit", lambda _: seen.append(sql(server, balance)))
    monkeypatch.setattr(transaction, "COMPLETION_TIMEOUT_SECONDS", 0)
    monkeypatch.setattr(coordinator, "COMPLETION_RETRY", Retry(tries=1))
    relay.at(words(server, "commit"), lambda: comes_back or setattr(relay, "to", None))
    with client.transaction() as tx:
        tx.enlist(session).execute(text(RAISE))
        tx.put("last", tx.id)
    assert seen == [[(1,)]] * comes_back
    for name in asyncio.run(branches_in_doubt(unpooled(server), "q-")):
        asyncio.run(commit_branch(unpooled(server), name, ""))


@pytest.mark.slow
def test_a_commit_waits_for_the_synchronous_standby_whatever_the_statement_timeout() -> None:
    with ExitStack() as stack:
        primary = PostgreSql()
        stack.callback(primary.remove)
        primary.start("-c", "statement_timeout=1s")
        url = make_url(f"{POSTGRESQL}://{primary.address}")
        sql(url, "CREATE TABLE account AS SELECT 1 AS id, 0 AS balance")

        def wait_for(names: str) -> None:
            sql(
                url,
                f"ALTER SYSTEM SET synchronous_standby_names = '{names}'",
                "SELECT pg_reload_conf()",
            )

        async def body() -> None:
            branch = await open_branch(unpooled(url), "replicated")
            await execute(branch.connection, RAISE)
            await branch.prepare(20)
            wait_for("absent")
            until(lambda: sql(url, "SHOW synchronous_standby_names") == [("absent",)])
            committing = asyncio.ensure_future(branch.commit())
            query = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query ~ 'emit'"
            await asyncio.to_thread(until, lambda: committing.done() or sql(url, query))
            assert not committing.done()
            wait_for("")
            await committing

        asyncio.run(body())


def test_sessions_with_different_options_do_not_share_a_connection(client, bank) -> None:
    for tenant in "ab":
        sql(bank, f"CREATE SCHEMA {tenant}", f"CREATE TABLE {tenant}.entry (owner TEXT)")
    engine, entry = unpooled(bank), Table("entry", MetaData(), Column("owner", Text))
    sessions = {
        tenant: Session(engine, execution_options={"schema_translate_map": {None: tenant}})
        for tenant in "ab"
    }
    with client.transaction() as tx:
        connections = {tenant: tx.enlist(each).connection() for tenant, each in sessions.items()}
        for tenant, connection in connections.items():
            connection.execute(entry.insert().values(owner=tenant))
    assert [sql(bank, f"TABLE {tenant}.entry") for tenant in "ab"] == [[("a",)], [("b",)]]


def test_a_tenants_role_needs_no_right_on_the_tables_of_undo_and_of_participants(
    client, bank
) -> None:
    sql(bank, "CREATE TABLE memo (id INT PRIMARY KEY)", f"GRANT ALL ON memo TO {TENANT}, {APP}")
    engine = unpooled(bank.set(username=APP))

    def save(connection, number: int) -> None:
        connection.exec_driver_sql(f"SET LOCAL ROLE {TENANT}")
        connection.exec_driver_sql(f"INSERT INTO memo VALUES ({number})")

    with client.transaction() as tx:
        save(tx.enlist(engine, undo=True), 1)
        tx.run(participant(engine)(save), 2)
    assert sql(bank, "SELECT * FROM memo ORDER BY id") == [(1,), (2,)]


# Frozen servers


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_timeout_ends_a_statement_although_the_pooler_is_frozen(client, bank, driver) -> None:
    pooler = PgBouncer(bank.port)
    pooler.start()
    engine = engine_for(bank.set(port=pooler.port), driver, poolclass=NullPool)
    with client.transaction() as tx:
        tx.enlist(engine)
    try:
        with pytest.raises(TimeoutError), client.transaction(timeout=2) as tx:
            connection = tx.enlist(engine)
            pooler.process.send_signal(signal.SIGSTOP)
            connection.execute(text("SELECT 1"))
    finally:
        pooler.remove()


@pytest.mark.slow
def test_a_silent_store_keeps_no_row_locked_beyond_the_timeout(server, relayed, tmp_path) -> None:
    cluster, (_, engine) = LocalCluster(tmp_path, 1, 0), relayed
    cluster.start()
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        client = stack.enter_context(Client(cluster.url, timeout=100))
        deposit(client, engine)
        (node,) = cluster.nodes

        def thaw_once_unlocked() -> None:
            try:
                until(lambda: is_unlocked(server))
            finally:
                os.kill(node.pid, signal.SIGCONT)

        others = stack.enter_context(ThreadPoolExecutor())
        with pytest.raises(TimeoutError), client.transaction("order", timeout=3) as tx:
            tx.enlist(engine).execute(text(RAISE))
            os.kill(node.pid, signal.SIGSTOP)
            thawing = others.submit(thaw_once_unlocked)
        thawing.result()


def test_a_worker_refuses_two_databases_of_one_name(bank, databases) -> None:
    async def body() -> None:
        async with AsyncClient("memory:") as client:
            for url in (bank, databases(POSTGRESQL)):
                client.transactions.add(unpooled(url), "orders")
            for each in (client.transactions.work, client.transactions.check):
                with pytest.raises(InvalidRequest, match="two databases have the name orders"):
                    await each()

    asyncio.run(body())


@pytest.mark.slow
def test_a_read_only_mariadb_refuses_a_branch_that_wrote_and_gets_no_write_of_ours(client) -> None:
    mariadb = MariaDb()
    try:
        mariadb.start()
        url = make_url(f"{MARIADB}://{mariadb.address}")
        sql(url, "CREATE TABLE account AS SELECT 1 AS id, 0 AS balance")
        sql(url, "GRANT ALL ON test.* TO app@'127.0.0.1' IDENTIFIED BY 'word'")
        app = unpooled(url.set(username="app", password="word"))
        with pytest.raises(BranchRefused, match="read-only"), client.transaction() as tx:
            tx.enlist(app).execute(text(RAISE))
            tx.put("last", tx.id)
            sql(url, "SET GLOBAL read_only = 1")
        for engine in (app, unpooled(url)):
            with client.transaction() as tx:
                tx.put("last", str(tx.enlist(engine).scalar(text("SELECT balance FROM account"))))
        assert client.kv.get("last").value == b"0"
        assert sql(url, "SELECT * FROM quorate_branches") == sql(url, "XA RECOVER") == []

        async def prepared_as_on_a_replica() -> list[str]:
            sql(url, "SET GLOBAL read_only = 0")
            branch = await open_branch(unpooled(url), "replicated")
            await execute(branch.connection, RAISE)
            await branch.prepare(20)
            await branch.abandon()
            sql(url, "SET GLOBAL read_only = 1")
            return await branches_in_doubt(unpooled(url), "")

        assert asyncio.run(prepared_as_on_a_replica()) == []  # only the primary's worker ends it
        assert sql(url, "XA RECOVER")
    finally:
        mariadb.remove()


def test_a_commit_that_the_driver_gives_up_has_an_unknown_outcome(bank) -> None:
    engine = engine_for(bank, "asyncpg", connect_args={"command_timeout": 2})

    async def commit(client: AsyncClient) -> None:
        async with client.transaction() as tx:
            await execute(await tx.enlist(engine), RAISE)
            await execute(await tx.enlist(engine), "INSERT INTO slow VALUES (1)")

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            with pytest.raises(OutcomeUnknown):
                await commit(client)

    sql(
        bank,
        "CREATE TABLE slow (id INT)",
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql "
        "AS 'BEGIN PERFORM pg_sleep(60); END'",
        "CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON slow INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION slow()",
    )
    use(engine, body)


@pytest.mark.slow
def test_with_undo_an_insert_of_several_rows_reports_the_first_key(client, own_databases) -> None:
    url = make_url(own_databases(MARIADB))
    sql(url, "CREATE TABLE line (id INT AUTO_INCREMENT PRIMARY KEY, item INT)")
    with client.transaction() as tx:
        connection = tx.enlist(unpooled(url), undo=True)
        rows = [{"item": number} for number in range(3)]
        inserted = connection.execute(text("INSERT INTO line (item) VALUES (:item)"), rows)
        assert inserted.lastrowid == connection.scalar(text("SELECT LAST_INSERT_ID()")) == 1


@pytest.mark.parametrize("driver", ["aiomysql", "asyncmy"])
def test_the_async_drivers_of_mariadb_delete_proofs_too(own_databases, driver) -> None:
    url = make_url(own_databases(MARIADB))
    engine = create_async_engine(url.set(drivername=f"mysql+{driver}"))

    async def body() -> None:
        branch = await open_branch(engine, driver)
        mark = (await branch.prepare(20)).mark
        await branch.commit()
        await two_phase.forget_branches(engine, [(driver, mark)])
        with pytest.raises(BranchLost):
            await commit_branch(engine, driver, mark)

    use(engine, body)


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["aiomysql", "asyncmy"])
def test_a_timeout_frees_the_rows_of_an_async_driver_of_mariadb(own_databases, driver) -> None:
    url = make_url(own_databases(MARIADB))
    engine = create_async_engine(url.set(drivername=f"mysql+{driver}"))
    second = "SELECT * FROM account WHERE id = 2 FOR UPDATE"

    def is_free() -> bool:
        with suppress(DBAPIError):
            return bool(sql(url, f"{second} NOWAIT"))
        return False

    async def wait_with_a_lock(client: AsyncClient) -> None:
        async with client.transaction(timeout=1) as tx:
            connection = await tx.enlist(engine)
            await connection.execute(text("SET innodb_lock_wait_timeout = 3600"))
            await connection.execute(text(second))
            await connection.execute(text(RAISE))

    async def body() -> None:
        with unpooled(url).connect() as holder:
            holder.execute(text(RAISE))
            async with AsyncClient("memory:") as client:
                with pytest.raises(TimeoutError):
                    await wait_with_a_lock(client)
            await asyncio.to_thread(until, is_free)

    use(engine, body)


def test_a_sweep_leaves_time_to_the_branch_of_a_copy_of_the_store(bank, monkeypatch) -> None:
    monkeypatch.setattr(branches, "STRANGER_SECONDS", 600)
    engine = create_engine(bank)

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            context = client.transactions._context
            branch = await open_branch(
                engine, await context.engines.part_name(client.transaction().id, 1)
            )
            await execute(branch.connection, RAISE)
            await branch.prepare(20)
            sweeping = asyncio.create_task(context.branches.end_orphans("bank", engine))
            await asyncio.wait([sweeping], timeout=1)
            await branch.commit()
            sweeping.cancel()
        assert await balances(engine) == [1, 0]

    use(engine, body)


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_an_engine_in_the_pool_of_the_store_is_refused(pooled, driver) -> None:
    async def body() -> None:
        async with AsyncClient(pooled.set(drivername="postgresql").render_as_string()) as client:
            same, other = (
                engine_for(url, driver, poolclass=NullPool, connect_args=UNPREPARED[driver])
                for url in (pooled, pooled.set(username=APP))
            )
            async with client.transaction() as tx:
                with pytest.raises(ConfigurationError, match="share one pool"):
                    await tx.enlist(same)
                await tx.enlist(other)

    asyncio.run(body())


async def prepare_again(client, engine, transaction_id: str) -> str:
    """Leave a transaction's first branch prepared, as a standby has it that missed its end."""
    name = await client.transactions._engines.part_name(transaction_id, 1)
    branch = await open_branch(engine, name)
    await execute(branch.connection, RAISE)
    await branch.prepare(20)
    await branch.abandon()
    return name


def test_a_sweep_never_rolls_back_what_may_have_been_committed(bank, monkeypatch, caplog) -> None:
    monkeypatch.setattr(branches, "STRANGER_SECONDS", 0)
    engine = create_engine(bank)

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            sweep = client.transactions._context.branches.end_orphans
            async with client.transaction(keep=0) as tx:
                await execute(await tx.enlist(engine), RAISE)
                tx.put("last", tx.id)
            sql(bank, "DELETE FROM quorate_branches")
            await prepare_again(client, engine, tx.id)
            await sweep("bank", engine)
            assert await balances(engine) == [2, 0]
            forgotten = await prepare_again(client, engine, "0" * 26)
            await sweep("bank", engine)
            await commit_branch(engine, forgotten, "")
        assert await balances(engine) == [3, 0]

    use(engine, body)
    assert "needs manual resolution" in caplog.text


def test_a_committed_branch_is_not_skipped_while_it_is_prepared(bank) -> None:
    engine = create_engine(bank)

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            part = Part(PartKind.TWO_PHASE, PartState.DONE, action="bank")
            stuck = await left_by_the_dead(client, Phase.COMMITTING, part)
            await client.transactions._coordinator.park(await Ledger.read(client.store, stuck), "x")
            client.transactions.add(engine, "bank")
            name = await prepare_again(client, engine, stuck)
            try:
                with pytest.raises(InvalidRequest, match="still prepared"):
                    await client.transactions.skip(stuck, 1)
            finally:
                await commit_branch(engine, name, "")
            await client.transactions.skip(stuck, 1)

    use(engine, body)
