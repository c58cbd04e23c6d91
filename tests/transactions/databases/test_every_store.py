"""Parts in databases work whatever store has the records."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, text

from quorate import Client

pytestmark = pytest.mark.slow

BOOK = text("INSERT INTO booked VALUES (:name)")


@pytest.fixture(params=["postgresql+psycopg", "mysql+pymysql", "sqlite"])
def engine(
    request: pytest.FixtureRequest, databases: Callable[[str], str], tmp_path: Path
) -> Iterator[Engine]:
    is_file = request.param == "sqlite"
    engine = create_engine(f"sqlite:///{tmp_path}/file" if is_file else databases(request.param))
    with engine.begin() as connection:
        connection.execute(text("DROP TABLE IF EXISTS booked"))
        connection.execute(text("CREATE TABLE booked (name VARCHAR(20) PRIMARY KEY)"))
    yield engine
    engine.dispose()


def booked(engine: Engine) -> list[str]:
    with engine.connect() as connection:
        return list(connection.execute(text("SELECT name FROM booked")).scalars())


def test_a_database_ends_as_the_store_decides(url: str, engine: Engine) -> None:
    ways = (True,) if engine.dialect.name == "sqlite" else (False, True)
    with Client(url) as client:
        for undo in ways:
            with client.transaction() as tx:
                tx.enlist(engine, undo=undo).execute(BOOK, {"name": f"undo {undo}"})
                tx.put("booked/last", "yes")
            with pytest.raises(ValueError, match="no"), client.transaction() as tx:
                tx.enlist(engine, undo=undo).execute(BOOK, {"name": "never"})
                tx.put("booked/last", "never")
                raise ValueError("no")
        assert sorted(booked(engine)) == sorted(f"undo {undo}" for undo in ways)
