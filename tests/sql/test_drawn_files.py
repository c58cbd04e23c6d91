"""A drawn SQLite file is loaded and written to, and stays equal to the same file under SQLite."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import Any

import apsw
import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import StatementFailed

pytestmark = pytest.mark.slow

KEYS = (
    "a INTEGER PRIMARY KEY, b, c{more})",
    "a INTEGER PRIMARY KEY AUTOINCREMENT, b, c{more})",
    "a INTEGER PRIMARY KEY DESC, b, c{more})",
    "a INT PRIMARY KEY, b, c{more})",
    "a TEXT PRIMARY KEY COLLATE NOCASE, b UNIQUE, c{more})",
    "a TEXT NOT NULL PRIMARY KEY, b, c{more})",
    "a, b, c{more}, PRIMARY KEY(b, a))",
    "a, b, c UNIQUE{more}, PRIMARY KEY(a DESC, b))",
    "a, b, c{more}, PRIMARY KEY(a, b)) WITHOUT ROWID",
    "a ANY PRIMARY KEY, b ANY, c ANY) STRICT",
    "a, b, c{more})",
    "a UNIQUE, b REAL, c TEXT{more})",
)
COLUMNS = (
    "",
    ", d DEFAULT 'new'",
    ", d AS (b || c) STORED",
    ", d AS (length(c))",
    ", d CHECK (c IS NOT 3)",
    ", d DEFAULT 77 REFERENCES parent",
    ", rowid DEFAULT 5",
)
FOLLOW = (
    "CREATE TRIGGER {t}_in AFTER INSERT ON {t} BEGIN "
    "INSERT INTO {t}_s(rowid, c) VALUES (new._rowid_, new.c); END"
)
EXTRAS = (
    "CREATE INDEX {t}_i ON {t}(c DESC, b)",
    "CREATE UNIQUE INDEX {t}_u ON {t}(lower(c)) WHERE b > 2",
    "CREATE VIEW {t}_v AS SELECT a FROM {t}",
    "CREATE TRIGGER {t}_t AFTER UPDATE ON {t} BEGIN INSERT INTO log VALUES (new.a); END",
    "ANALYZE {t}",
)
SEARCHES = (
    "fts5(c)",
    "fts5(c, content = '')",
    "fts5(c, content = '', columnsize = 0)",
    "fts5(c, content = '', contentless_delete = 1)",
    "fts5(c, content = {t}, content_rowid = _rowid_, tokenize = trigram)",
    "fts4(c)",
    "fts4(c, content={t})",
    "fts3(c)",
)
VALUES = ("NULL", "1", "2", "3", "4", "5", "2.5", "'x'", "'X'", "'é y'", "'zebra'", "x'4100'")
WRITES = (
    "INSERT INTO {t}(a, b, c) VALUES ({0}, {1}, {2}), ({2}, {0}, {1}), ({3}, {3}, {0})",
    "INSERT OR IGNORE INTO {t}(a, b, c) VALUES ({0}, {1}, {2}), ({3}, {2}, {1}), ({1}, {0}, {3})",
    "REPLACE INTO {t}(a, b, c) VALUES ({0}, {1}, {2}), ({3}, {2}, {1})",
    "REPLACE INTO {t}(a, b, c) SELECT a, b, c FROM {t} ORDER BY a DESC, b",
    "UPDATE {t} SET b = {0} WHERE c IS NOT {1}",
    "UPDATE OR REPLACE {t} SET a = {0}, c = {2} WHERE b IS {1}",
    "UPDATE OR REPLACE {t} SET _rowid_ = 9 - _rowid_ WHERE a IS NOT {0}",
    "DELETE FROM {t} WHERE a IS {0} OR b IS {1}",
    "INSERT INTO area VALUES (NULL, 1.5, 2.5)",
    "ALTER TABLE {t} ADD COLUMN e DEFAULT {0}",
    "CREATE INDEX IF NOT EXISTS {t}_later ON {t}(b)",
    "DELETE FROM {t}",
)
TABLES = ("t0", "t1", "t2", "t3")


def draw_write(rng: Random) -> str:
    return rng.choice(WRITES).format(*rng.choices(VALUES, k=4), t=rng.choice(TABLES))


def draw_file(rng: Random, path: Path) -> apsw.Connection:
    """Return the connection of a program that is using a new file."""
    file = apsw.Connection(str(path))
    file.pragma("synchronous", "off")
    file.pragma("page_size", rng.choice((512, 1024, 4096, 65536)))
    file.pragma("encoding", rng.choice(("UTF-8", "UTF-8", "UTF-16le", "UTF-16be")))
    file.pragma("auto_vacuum", rng.randrange(3))
    file.pragma("journal_mode", rng.choice(("wal", "delete")))
    file.pragma("user_version", rng.randrange(1000))
    file.pragma("application_id", rng.randrange(1000))
    file.execute(
        "CREATE TABLE parent(id INTEGER PRIMARY KEY AUTOINCREMENT); CREATE TABLE log(what);"
        "CREATE VIRTUAL TABLE area USING rtree(id, low, high)"
    )
    for table in TABLES:
        definition = rng.choice(KEYS).format(more=rng.choice(COLUMNS))
        statements = [f"CREATE TABLE {table}({definition}", *rng.sample(EXTRAS, 2)]
        if "WITHOUT" not in definition and rng.random() < 0.6:
            search = rng.choice(SEARCHES)
            statements += [f"CREATE VIRTUAL TABLE {table}_s USING {search}", FOLLOW]
            if search.startswith("fts5"):
                statements.append("CREATE VIRTUAL TABLE {t}_w USING fts5vocab({t}_s, instance)")
        for statement in statements:
            file.execute(statement.format(t=table))
    file.pragma("ignore_check_constraints", value=True)
    for _ in range(60):
        run(file, [draw_write(rng)])
    file.pragma("ignore_check_constraints", value=False)
    file.pragma("foreign_keys", value=True)
    return file


def run(file: apsw.Connection, statements: list[str]) -> bool:
    with suppress(apsw.Error):
        with file:
            for statement in statements:
                file.execute(statement)
        return True
    return False


def content(path: Path) -> dict[str, Any]:
    """Return all that a file has. Full-text indexes count by their terms, not by their segments."""
    with closing(apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as file:
        pragmas = ("user_version", "application_id", "page_size", "encoding")
        found: dict[str, Any] = {name: file.pragma(name) for name in pragmas}
        schema = "SELECT name, sql FROM sqlite_schema WHERE name != 'sqlite_quorate' ORDER BY 1"
        found["schema"] = file.execute(schema).fetchall()
        tables: Any = file.execute(
            "SELECT name, wr, type FROM pragma_table_list WHERE schema = 'main' AND type != 'view'"
        ).fetchall()
        for name, without_rowid, kind in tables:
            if name.endswith("_s"):
                query = f"SELECT rowid FROM {name} WHERE {name} MATCH 'zebra'"
            elif kind == "shadow" or name in ("sqlite_quorate", "sqlite_schema"):
                continue
            else:
                hides = without_rowid or kind == "virtual" or name == "sqlite_sequence"
                query = f"SELECT {'' if hides else '_rowid_, '}* FROM {name}"
            found[name] = sorted(map(repr, file.execute(query)))
    return found


def copies_of(cluster: Cluster) -> list[Path]:
    """Return the newest database file of each node that runs."""
    found = []
    for node in cluster.nodes:
        if node.process is not None and node.node is not None:
            directory = node.process.ports.local.directory(f"{node.config.data_dir}/databases")
            # The simulated disk does not list directories, so a restart leaves those of old groups.
            found += sorted(Path(directory).glob("*/*.db"))[-1:]
    return found


@pytest.mark.parametrize(
    "seed", [*range(5), *(pytest.param(each, marks=pytest.mark.slow) for each in range(5, 40))]
)
def test_all_copies_of_a_loaded_file_follow_sqlite(seed: int, tmp_path: Path) -> None:
    rng, original, saved = Random(seed), tmp_path / "original.db", tmp_path / "saved.db"

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = client.database("drawn")
            await database.load(original)
            for _ in range(50):
                statements = [draw_write(rng) for _ in range(rng.choice((1, 1, 3)))]
                if run(reference, statements):
                    await database.batch(statements)
                else:
                    with pytest.raises(StatementFailed):
                        await database.batch(statements)
            await database.save(saved)
            assert content(saved) == content(original)
            await asyncio.sleep(1)  # of virtual time, for the followers
            assert [content(each) for each in copies_of(cluster)] == [content(original)] * 3
            assert not (await cluster.store(client).health()).problems
            await database.load(saved, replace=True)
            await database.save(saved)
            assert content(saved) == content(original)

    with closing(draw_file(rng, original)) as reference:
        Cluster().run(test)
