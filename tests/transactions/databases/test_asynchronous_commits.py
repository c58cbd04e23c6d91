"""With `synchronous_commit = off`, a crash of PostgreSQL loses no part of a transaction."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import psycopg
import pytest
from sqlalchemy import create_engine, text
from tests.transactions.databases.servers import HOW_TO_GET, PostgreSql, is_installed

from quorate import Client

pytestmark = [pytest.mark.peer, pytest.mark.skipif(not is_installed(), reason=HOW_TO_GET)]

LAZY = ("-c", "synchronous_commit=off", "-c", "wal_writer_delay=10s", "-c", "autovacuum=off")


@pytest.fixture(scope="module")
def server() -> Iterator[PostgreSql]:
    server = PostgreSql()
    server.start(*LAZY)
    yield server
    server.remove()


@pytest.mark.parametrize("commits", [True, False])
def test_local_commits_and_their_undo_outlast_a_crash(server, commits) -> None:
    def sql(query: str) -> list:
        with psycopg.connect(f"postgresql://{server.address}", autocommit=True) as connection:
            cursor = connection.execute(query)
            return cursor.fetchall() if cursor.description else []

    sql("DROP TABLE IF EXISTS orders; CREATE TABLE orders (id int PRIMARY KEY)")
    engine = create_engine(f"postgresql+psycopg://{server.address}")
    with Client("memory:") as client:
        with suppress(ZeroDivisionError), client.transaction() as tx:
            connection = tx.enlist(engine, undo=True)
            sql("CHECKPOINT")
            connection.execute(text("INSERT INTO orders VALUES (1)"))
            connection.commit()
            if not commits:
                sql("CHECKPOINT")
                raise ZeroDivisionError
        server.kill()
        server.start(*LAZY)
        assert sql("TABLE orders") == ([(1,)] if commits else [])
    engine.dispose()
