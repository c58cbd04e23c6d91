"""Each call of a transaction acts once in a service's database, also if it is repeated or late."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from datetime import timedelta
from itertools import count
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from quorate.errors import InvalidRequest
from quorate.transactions.databases.barrier import Barrier

pytestmark = pytest.mark.peer

BARRIER = Barrier()
NUMBERS = count()


@pytest.fixture(params=["postgresql+psycopg", "mysql+pymysql", "sqlite"])
def engine(
    request: pytest.FixtureRequest, databases: Callable[[str], str], tmp_path: Path
) -> Iterator[Engine]:
    """The database of a service, in which calls are counted."""
    is_sqlite = request.param == "sqlite"
    url = f"sqlite:///{tmp_path}/database" if is_sqlite else databases(request.param)
    made = create_engine(url)
    with made.begin() as connection:
        BARRIER.create(connection)
    yield made
    made.dispose()


@pytest.fixture
def name() -> str:
    """A name that no other transaction has."""
    return f"Test {os.getpid()} {next(NUMBERS)}"


def call(engine: Engine, name: str, operation: str, **options: bool) -> bool:
    with engine.begin() as connection:
        return BARRIER.is_first(connection, name, 1, operation, **options)


def test_repeated_calls_act_once(engine: Engine, name: str) -> None:
    for operation in ("act", "confirm", "undo"):
        assert call(engine, name, operation)
        assert not call(engine, name, operation)
    assert call(engine, name.upper(), "act")


def test_an_undo_without_its_action_does_nothing_and_stops_it(engine: Engine, name: str) -> None:
    assert not call(engine, name, "undo")
    assert not call(engine, name, "act")


def test_an_action_that_was_rolled_back_did_not_act(engine: Engine, name: str) -> None:
    with pytest.raises(ValueError, match="full"), engine.begin() as connection:
        assert BARRIER.is_first(connection, name, 1, "act")
        raise ValueError("full")
    assert not call(engine, name, "undo")
    assert call(engine, f"{name} with mails", "undo", has_other_effects=True)
    assert not call(engine, f"{name} with mails", "undo", has_other_effects=True)


def test_an_undo_waits_for_the_action_that_is_running(engine: Engine, name: str) -> None:
    undone: list[bool] = []
    with engine.begin() as connection:
        assert BARRIER.is_first(connection, name, 1, "act")
        undo = threading.Thread(target=lambda: undone.append(call(engine, name, "undo")))
        undo.start()
    undo.join()
    assert undone == [True]


def test_old_calls_are_forgotten(engine: Engine, name: str) -> None:
    assert call(engine, name, "act")
    with engine.begin() as connection:
        BARRIER.forget(connection, timedelta(days=1))
    assert not call(engine, name, "act")
    with engine.begin() as connection:
        assert BARRIER.forget(connection, timedelta(days=-1))
    assert call(engine, name, "act")


def test_autocommit_is_refused(engine: Engine, name: str) -> None:
    careless = engine.execution_options(isolation_level="AUTOCOMMIT")
    with careless.connect() as connection, pytest.raises(InvalidRequest, match="autocommit"):
        BARRIER.is_first(connection, name, 1, "act")


def test_sessions_of_both_kinds_can_ask(engine: Engine, name: str) -> None:
    async def ask() -> None:
        drivers = {"sqlite": "sqlite+aiosqlite", "mysql": "mysql+aiomysql"}
        driver = drivers.get(engine.dialect.name, engine.url.drivername)
        waiting = create_async_engine(engine.url.set(drivername=driver))
        async with AsyncSession(waiting) as session, session.begin():
            assert await session.run_sync(BARRIER.is_first, name, 1, "confirm")
        await waiting.dispose()

    with Session(engine) as session, session.begin():
        assert BARRIER.is_first(session, name, 1, "act")
        assert not BARRIER.is_first(session, name, 1, "act")
        # What follows in the same transaction is not harmed.
        assert session.scalar(text("SELECT 1"))
    asyncio.run(ask())
