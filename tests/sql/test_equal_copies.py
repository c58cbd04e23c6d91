"""Followers write the leader's rows and nothing else: no clause or setting of theirs takes part."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import apsw
import pytest
from tests.conformance.cluster import Cluster
from tests.sql.test_drawn_files import copies_of

from quorate.errors import QuorateError, StatementFailed
from quorate.sql.client.connection import DatabaseConnection

pytestmark = pytest.mark.slow

CLAUSES = ("", *(f"ON CONFLICT {each}" for each in ("IGNORE", "REPLACE", "FAIL", "ROLLBACK")))
ACTIONS = ("CASCADE", "SET NULL", "SET DEFAULT", "NO ACTION")
TABLES = (
    "(a INTEGER PRIMARY KEY {0}, b UNIQUE {1}, c {2})",
    "(a NOT NULL, b UNIQUE {1}, c {2}, PRIMARY KEY(a) {0})",
    "(a, b, c {2}, PRIMARY KEY(a) {0}, UNIQUE(b) {1}) WITHOUT ROWID",
    "(a UNIQUE {0}, b UNIQUE {1}, c {2}, d AS (a + b))",
)
WRITES = (
    "INSERT INTO {t}(a, b, c) VALUES ({0}, {1}, NULL), ({1}, {2}, NULL), ({2}, {0}, NULL)",
    "REPLACE INTO {t}(a, b, c) VALUES ({0}, {1}, NULL), ({2}, {2}, NULL)",
    "UPDATE {t} SET c = (SELECT max(a) FROM {u} WHERE a <= {t}.b)",
    "UPDATE {t} SET b = -b; UPDATE {t} SET b = 7 + b",
    "UPDATE {t} SET a = a + 10 WHERE b > {0}",
    "DELETE FROM {t} WHERE a > {0}",
)
NAMES = ("t0", "t1", "t2")


def draw_table(rng: Random, name: str, parent: str) -> str:
    reference = f"REFERENCES {parent}(a) ON DELETE {rng.choice(ACTIONS)}"
    return f"CREATE TABLE {name}" + rng.choice(TABLES).format(*rng.choices(CLAUSES, k=2), reference)


def draw_step(rng: Random) -> list[str]:
    table, other = rng.sample(NAMES, 2)
    writes = (
        part.format(*rng.choices(range(1, 7), k=3), t=table, u=other)
        for write in rng.choices(WRITES, k=4)
        for part in write.split(";")
    )
    match rng.randrange(8):
        case 0:
            return [f"DROP TABLE IF EXISTS {table}", draw_table(rng, table, other)]
        case 1:
            return [
                f"PRAGMA {rng.choice(('legacy_alter_table', 'foreign_keys'))} = {rng.randrange(2)}"
            ]
        case 2:
            return [
                f"CREATE VIEW IF NOT EXISTS v AS SELECT a FROM {table}",
                f"ALTER TABLE {table} RENAME TO old",
                draw_table(rng, table, other),
                "DROP TABLE old",
            ]
        case _:
            return ["BEGIN", *writes, "COMMIT"]


def content(path: Path) -> dict[str, object]:
    with closing(apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as file:
        query = "SELECT name, sql, type FROM sqlite_schema WHERE name NOT LIKE 'sqlite%'"
        return {
            name: (
                sql,
                kind == "table" and sorted(map(repr, file.execute(f"SELECT * FROM {name}"))),
            )
            for name, sql, kind in file.execute(query).fetchall()
        }


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(each, marks=pytest.mark.soak) for each in range(4, 60))]
)
def test_all_copies_are_equal_after_every_step(seed: int) -> None:
    rng = Random(seed)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            connection = DatabaseConnection(client.database("drawn"))
            await connection.run("PRAGMA foreign_keys = 1")
            for name, parent in zip(NAMES, (*NAMES[1:], NAMES[0]), strict=True):
                await connection.run(draw_table(rng, name, parent))
            for _ in range(60):
                statements = draw_step(rng)
                for statement in statements:
                    with suppress(StatementFailed):
                        await connection.run(statement)
                await connection.roll_back()
                await asyncio.sleep(0.3)  # of virtual time, for the followers
                first, *others = map(content, copies_of(cluster))
                assert others == [first, first], statements

    Cluster().run(test)


@pytest.mark.parametrize("loss", ["silence", "death of the leader"])
def test_after_a_lost_transaction_every_statement_fails_until_its_end(loss: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = client.database("bank")
            connection = DatabaseConnection(database)
            await connection.run_script(["CREATE TABLE t(v)", "BEGIN", "SAVEPOINT inner"])
            await connection.run("INSERT INTO t VALUES ('first half')")
            if loss == "silence":
                waiting = asyncio.ensure_future(database.execute("DELETE FROM t"))
                await asyncio.gather(waiting, asyncio.sleep(120), return_exceptions=True)
            else:
                leader = (await database.about()).leader
                next(each for each in cluster.nodes if each.address == leader).kill()
            insert = "INSERT INTO t VALUES ('second half')"
            for statement in (insert, "ROLLBACK TO inner", insert, "SELECT * FROM t", "COMMIT"):
                with pytest.raises(QuorateError):
                    await connection.run(statement)
            await connection.roll_back()
            assert (await connection.run("SELECT * FROM t")).rows == []

    Cluster().run(test)
