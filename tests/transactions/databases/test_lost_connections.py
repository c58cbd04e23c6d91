"""A connection that is lost leaves neither locks nor a commit that the program does not know of."""

from contextlib import closing

import pytest
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.exc import DBAPIError
from tests.transactions.databases.accounts import RAISE, execute, use
from tests.transactions.databases.relay import Relay
from tests.transactions.databases.servers import PgBouncer
from tests.transactions.databases.test_surroundings import (
    DRIVERS,
    MARIADB,
    POSTGRESQL,
    UNPREPARED,
    engine_for,
    is_unlocked,
    sql,
    unpooled,
)
from tests.waiting import until

from quorate import AsyncClient, Client
from quorate.errors import BranchRefused

pytestmark = pytest.mark.peer


@pytest.fixture
def bank(own_databases):
    return make_url(own_databases(POSTGRESQL))


@pytest.fixture
def pooled(bank):
    pooler = PgBouncer(bank.port)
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


@pytest.mark.parametrize("undo", [False, True])
def test_a_lost_connection_leaves_no_locks(client, server, relayed, undo) -> None:
    lose_connection(client, *relayed, undo=undo)
    until(lambda: is_unlocked(server))


@pytest.mark.slow
@pytest.mark.parametrize("undo", [False, True])
def test_behind_a_pooler_only_the_lost_transaction_is_ended(client, bank, pooled, undo) -> None:
    create = "CREATE TABLE account (id INT PRIMARY KEY, balance INT)"
    sql(bank, "DROP TABLE IF EXISTS account", create, "INSERT INTO account VALUES (1, 0)")
    with closing(Relay(pooled.port)) as relay, unpooled(pooled).connect() as other:
        engine = create_engine(pooled.set(port=relay.port), connect_args=UNPREPARED["psycopg"])
        with client.transaction() as tx:
            tx.enlist(engine, undo=undo).execute(text(RAISE))
        other.execute(text("SELECT 1"))  # it has the session that has served the engine
        lose_connection(client, relay, engine, undo=undo)
        until(lambda: is_unlocked(bank))
        other.execute(text("SELECT 1"))
        engine.dispose()


@pytest.mark.parametrize("driver", DRIVERS)
def test_every_driver_ends_a_session_that_it_has_given_up(bank, driver) -> None:
    relay = Relay(bank.port)
    engine = engine_for(bank.set(port=relay.port), driver)

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            for undo in (False, True):
                with pytest.raises((DBAPIError, OSError)):
                    async with client.transaction() as tx:
                        connection = await tx.enlist(engine, undo=undo)
                        await execute(connection, RAISE)
                        relay.at("SELECT 777", effect="vanished")
                        await execute(connection, "SELECT 777")
                until(lambda: is_unlocked(bank))

    with closing(relay):
        use(engine, body)


def lose_connection(client, relay, engine, *, undo: bool) -> None:
    with pytest.raises(DBAPIError), client.transaction() as tx:
        connection = tx.enlist(engine, undo=undo)
        connection.execute(text(RAISE))
        relay.at("SELECT 777", effect="vanished")
        connection.execute(text("SELECT 777"))


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_local_commit_without_an_answer_undoes_the_transaction(
    client, server, relayed, has_arrived
) -> None:
    relay, engine = relayed
    with pytest.raises(BranchRefused, match="may have happened"), client.transaction() as tx:
        connection = tx.enlist(engine, undo=True)
        connection.execute(text(RAISE))
        relay.at("COMMIT", is_run=has_arrived, effect="vanished")
        with pytest.raises(DBAPIError):
            connection.commit()
        connection.rollback()
    assert client.transactions.unfinished() == []
    assert sql(server, "SELECT balance FROM account") == [(0,)]
