"""Whole databases move in from existing SQLite files, and out as such."""

from __future__ import annotations

import asyncio
import random
import sqlite3
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import pytest

import quorate
from quorate.errors import InvalidRequest, StatementFailed, StorageFailed
from quorate.sql.client.database import Database
from quorate.sql.client.dumping import dump
from quorate.sql.client.loading import MARK
from quorate.sql.requests import ROW_BYTES_MAX

EVERYTHING = """
CREATE TABLE person(id INTEGER PRIMARY KEY AUTOINCREMENT, name, boss REFERENCES person);
INSERT INTO person VALUES (1, 'Ann', 2), (2, 'Bob', 77), (9, 'Eve', NULL);
DELETE FROM person WHERE id = 9;
CREATE TABLE named(name TEXT PRIMARY KEY, x, twice AS (x * 2) STORED);
INSERT INTO named VALUES ('k', 1), ('l', x'00ff');
CREATE TABLE plain(rowid, x); INSERT INTO plain(_rowid_, rowid, x) VALUES (17, 'r', 1.5);
CREATE TABLE "odd ""name"(x, "sel ect"); INSERT INTO "odd ""name" VALUES ('it''s' || char(0), '');
CREATE TABLE pairs(a, b, PRIMARY KEY(a, b)) WITHOUT ROWID; INSERT INTO pairs VALUES (1, 2);
CREATE INDEX by_name ON person(name);
CREATE UNIQUE INDEX some ON named(x) WHERE x IS NOT NULL;
CREATE VIEW names AS SELECT name FROM person;
CREATE TABLE log(what);
CREATE TRIGGER noted AFTER INSERT ON named BEGIN INSERT INTO log VALUES (new.name); END;
CREATE VIRTUAL TABLE doc USING fts5(text); INSERT INTO doc(rowid, text) VALUES (5, 'hello world');
CREATE VIRTUAL TABLE area USING rtree(id, low, high); INSERT INTO area VALUES (9, 1.1, 2.2);
PRAGMA user_version = 42;
"""


OTHER_PROGRAM = """
import sqlite3, sys
file = sqlite3.connect(sys.argv[1], isolation_level=None)
file.execute("BEGIN EXCLUSIVE")
file.execute("INSERT INTO t VALUES (1)")
print("locked", flush=True)
sys.stdin.readline()
file.execute("COMMIT")
print("in use", flush=True)
sys.stdin.readline()
"""


def make(path: Path, script: str) -> Path:
    with closing(apsw.Connection(str(path))) as file:
        file.create_collation("german", lambda one, other: (one > other) - (one < other))
        file.execute(script)
    return path


def content(path: Path) -> dict[str, Any]:
    """Return the rows of all tables, and the rest of the schema."""
    with closing(apsw.Connection(str(path))) as file:
        schema = file.execute(
            "SELECT name, type, replace(sql, ' NOT NULL', '') FROM sqlite_schema "
            "WHERE type != 'index' OR sql NOT NULL"
        ).fetchall()
        found: dict[str, Any] = {"schema": sorted(schema, key=repr)}
        for name, kind, _ in schema:
            if kind == "table" and not str(name).startswith(("doc_", "area_")):
                quoted = str(name).replace('"', '""')
                found[str(name)] = sorted(file.execute(f'SELECT * FROM "{quoted}"'), key=repr)
        found["rowid"] = file.execute("SELECT _rowid_ FROM plain").fetchall()
        found["version"] = file.pragma("user_version")
        assert file.pragma("integrity_check") == "ok"
    return found


def with_database(body: Callable[[Database], Awaitable[None]]) -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:") as client:
            await body(client.database("shop"))

    asyncio.run(run())


async def tables(database: Database) -> list[str]:
    found = await database.execute(
        "SELECT name FROM sqlite_schema WHERE name NOT LIKE 'sqlite%' ORDER BY 1"
    )
    return [name for (name,) in found]


def test_a_file_is_the_same_after_a_load_and_a_save(tmp_path: Path) -> None:
    old = make(tmp_path / "old.db", EVERYTHING)
    steps: list[tuple[int, int]] = []

    async def body(database: Database) -> None:
        rows = await database.load(old, on_progress=lambda *step: steps.append(step))
        assert steps[-1] == (rows, rows)
        assert (await database.execute("SELECT * FROM doc('world')")).scalar() == "hello world"
        await database.execute("INSERT INTO person(name) VALUES ('Joe')")
        assert (await database.execute("SELECT max(id) FROM person")).scalar() == 10
        await database.execute("DELETE FROM person WHERE id = 10")
        await database.execute("UPDATE sqlite_sequence SET seq = 9 WHERE name = 'person'")
        await database.save(tmp_path / "new.db")

    with_database(body)
    assert content(tmp_path / "new.db") == content(old)


def test_rows_are_copied_without_the_checks_that_they_would_fail_now(tmp_path: Path) -> None:
    old = make(
        tmp_path / "old.db",
        "PRAGMA ignore_check_constraints = 1; CREATE TABLE parent(id INTEGER PRIMARY KEY);"
        "CREATE TABLE t(x CHECK (x > 0), parent REFERENCES parent); INSERT INTO t VALUES (-1, 7)",
    )

    async def body(database: Database) -> None:
        await database.load(old)
        assert [tuple(row) for row in await database.execute("SELECT * FROM t")] == [(-1, 7)]
        with pytest.raises(StatementFailed, match="CHECK constraint failed"):
            await database.execute("INSERT INTO t VALUES (-1, NULL)")
        with pytest.raises(StatementFailed, match="FOREIGN KEY constraint failed"):
            await database.execute("INSERT INTO t VALUES (1, 8)")

    with_database(body)


def test_a_saved_file_is_for_every_program(tmp_path: Path) -> None:
    async def body(database: Database) -> None:
        await database.execute("CREATE TABLE t(x)")
        await database.execute("INSERT INTO t VALUES ('a secret of nobody')")
        await database.save(tmp_path / "copy.db")

    with_database(body)
    assert [path.name for path in tmp_path.iterdir()] == ["copy.db"]
    assert b"quorate" not in (tmp_path / "copy.db").read_bytes()
    with closing(sqlite3.connect(tmp_path / "copy.db")) as file:
        assert file.execute("SELECT * FROM t").fetchall() == [("a secret of nobody",)]
        file.execute("INSERT INTO t VALUES (2)")


def test_a_dump_makes_the_same_database_again(tmp_path: Path) -> None:
    old = make(tmp_path / "old.db", EVERYTHING)
    make(tmp_path / "new.db", "\n".join(dump(str(old))))
    assert content(tmp_path / "new.db") == content(old)


def test_a_save_does_not_replace_a_database_in_use(tmp_path: Path) -> None:
    async def body(database: Database) -> None:
        with closing(sqlite3.connect(tmp_path / "used.db")) as file:
            file.execute("PRAGMA journal_mode = wal")
            file.execute("CREATE TABLE t(x)")
            with pytest.raises(InvalidRequest, match=r"in use, since .*used\.db-wal exists"):
                await database.save(tmp_path / "used.db")
        with pytest.raises(StorageFailed, match="No such file or directory"):
            await database.save(tmp_path / "absent" / "copy.db")

    with_database(body)


def no_file(path: Path) -> None:
    del path


def text(path: Path) -> None:
    path.write_text("id,name\n1,Ann\n")


def encrypted(path: Path) -> None:
    path.write_bytes(random.Random(1).randbytes(8_192))


def empty(path: Path) -> None:
    path.touch()


def directory(path: Path) -> None:
    path.mkdir()


def damaged(path: Path) -> None:
    make(path, "CREATE TABLE t(x); INSERT INTO t VALUES (zeroblob(100000))")
    content = bytearray(path.read_bytes())
    content[4_096:8_192] = b"\x55" * 4_096
    path.write_bytes(content)


def wrong_index(path: Path) -> None:
    make(
        path,
        "CREATE TABLE t(x, y); INSERT INTO t VALUES (1, 2); CREATE INDEX i ON t(x);"
        "PRAGMA writable_schema = 1;"
        "UPDATE sqlite_schema SET sql = 'CREATE INDEX i ON t(y)' WHERE name = 'i'",
    )


def cut_short(path: Path) -> None:
    make(path, "CREATE TABLE t(x); INSERT INTO t VALUES (zeroblob(100000))")
    path.write_bytes(path.read_bytes()[:50_000])


def own_collation(path: Path) -> None:
    make(path, "CREATE TABLE t(x); CREATE INDEX sorted ON t(x COLLATE german)")


def own_module(path: Path) -> None:
    make(
        path,
        "CREATE TABLE t(x); PRAGMA writable_schema = 1; INSERT INTO sqlite_schema "
        "VALUES ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING vectors(x)')",
    )


@pytest.mark.parametrize(
    ("prepare", "reason"),
    [
        (no_file, r"there is no file .*old\.db"),
        (text, r"old\.db is not a SQLite database$"),
        (encrypted, "encrypted: decrypt it first"),
        (empty, r"old\.db is empty"),
        (directory, r"old\.db is not a file"),
        (damaged, r"old\.db is damaged"),
        (wrong_index, r"old\.db is damaged .*index i"),
        (cut_short, r"old\.db is damaged"),
        (own_collation, "no such collation sequence: german"),
        (own_module, "no such module: vectors"),
    ],
)
def test_a_file_that_cannot_be_loaded_is_refused_by_name(
    prepare: Callable[[Path], None], reason: str, tmp_path: Path
) -> None:
    prepare(tmp_path / "old.db")

    async def body(database: Database) -> None:
        with pytest.raises(InvalidRequest, match=reason):
            await database.load(tmp_path / "old.db")
        assert await tables(database) == []

    with_database(body)


def test_a_file_in_use_is_read_unless_it_is_locked(tmp_path: Path) -> None:
    old = make(tmp_path / "old.db", "CREATE TABLE t(x)")
    command = [sys.executable, "-c", OTHER_PROGRAM, str(old)]
    with (
        quorate.Client("memory:") as client,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other,
    ):
        assert other.stdin is not None
        assert other.stdout is not None
        other.stdout.readline()
        with pytest.raises(InvalidRequest, match=r"old\.db is in use: another program"):
            client.database("shop").load(old)
        other.stdin.write(b"\n")
        other.stdin.flush()
        other.stdout.readline()
        assert client.database("shop").load(old) == 1
        other.stdin.close()


def test_only_an_empty_database_is_loaded(tmp_path: Path) -> None:
    old = make(tmp_path / "old.db", "CREATE TABLE t(x)")

    async def body(database: Database) -> None:
        await database.execute("CREATE TABLE mine(x)")
        with pytest.raises(InvalidRequest, match=r"shop already has tables \(mine\)"):
            await database.load(old)
        assert await tables(database) == ["mine"]

    with_database(body)


@pytest.mark.slow
def test_values_that_no_statement_could_carry_are_loaded(tmp_path: Path) -> None:
    values = f"(zeroblob({ROW_BYTES_MAX + 1})), (CAST(x'ff' AS TEXT))"
    old = make(
        tmp_path / "old.db", f"CREATE TABLE numbered(x); INSERT INTO numbered VALUES {values}"
    )

    async def body(database: Database) -> None:
        await database.load(old)
        found = await database.execute("SELECT octet_length(x) FROM numbered")
        assert [size for (size,) in found] == [ROW_BYTES_MAX + 1, 1]

    with_database(body)


def test_a_missing_database_does_not_replace_a_saved_file(tmp_path: Path) -> None:
    old = make(tmp_path / "old.db", "CREATE TABLE t(x)")
    before = old.read_bytes()

    async def body(database: Database) -> None:
        with pytest.raises(InvalidRequest, match="does not exist"):
            await database.save(old)

    with_database(body)
    assert old.read_bytes() == before


@pytest.mark.slow
def test_rows_are_inserted_while_a_node_cannot_load_files(tmp_path: Path) -> None:
    old = make(tmp_path / "old.db", EVERYTHING)
    indexed = make(tmp_path / "indexed.db", "CREATE VIRTUAL TABLE s USING fts5(x, content = t)")

    async def body(database: Database) -> None:
        with pytest.raises(InvalidRequest):
            await database._load_rows(str(indexed), lambda *_: None)
        await database._load_rows(str(old), lambda *_: None)
        await database.save(tmp_path / "new.db")

    with_database(body)
    assert content(tmp_path / "new.db") == content(old)


def test_a_cancelled_load_leaves_the_database_empty(tmp_path: Path) -> None:
    old = make(
        tmp_path / "old.db",
        "CREATE TABLE t(x); WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n "
        "LIMIT 50000) INSERT INTO t SELECT x FROM n",
    )

    async def body(database: Database) -> None:
        begun = asyncio.Event()
        load = asyncio.create_task(database.load(old, on_progress=lambda *_: begun.set()))
        await begun.wait()
        load.cancel()
        with pytest.raises(asyncio.CancelledError):
            await load
        assert await tables(database) == []
        assert await database.load(old) == 50_000

    with_database(body)


def test_a_load_begins_anew_where_an_earlier_one_was_killed(tmp_path: Path) -> None:
    old = make(tmp_path / "old.db", "CREATE TABLE t(x); INSERT INTO t VALUES (1)")

    async def body(database: Database) -> None:
        await database.batch(
            [f"CREATE TABLE {MARK}(file, what_to_do)", "CREATE TABLE t(x)", "CREATE TABLE u(x)"]
        )
        await database.load(old)
        assert await tables(database) == ["t"]
        assert (await database.execute("SELECT x FROM t")).scalar() == 1

    with_database(body)
