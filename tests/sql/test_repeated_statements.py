"""A statement does what it does in SQLite, whatever the same text did on an earlier schema."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import Random

import apsw
import pytest
from tests.sql.test_replicas import Copies, query_of

from quorate.kv.commands import Refusal
from quorate.sql.requests import Statement
from quorate.sql.server.reading.readers import Reader
from quorate.sql.server.writing.writer import Write

TEXTS = (
    "CREATE TABLE t(a, b)",
    "CREATE TABLE IF NOT EXISTS t(a, b)",
    "create table if not exists copied as select * from t",
    "CREATE INDEX IF NOT EXISTS i ON t(a)",
    "CREATE VIEW IF NOT EXISTS v AS SELECT 1",
    "CREATE TRIGGER IF NOT EXISTS g AFTER INSERT ON t BEGIN UPDATE t SET a = a + 1; END",
    "CREATE VIRTUAL TABLE IF NOT EXISTS words USING fts5(body)",
    "DROP TABLE IF EXISTS t",
    "/* reset */ drop table if exists copied",
    "DROP TABLE IF EXISTS words",
    "DROP INDEX IF EXISTS i",
    "DROP VIEW IF EXISTS v",
    "DROP TRIGGER IF EXISTS g",
    "ALTER TABLE t ADD COLUMN c",
    "ALTER TABLE t DROP COLUMN c",
    "INSERT INTO t(a, b) VALUES (1, 2)",
    "INSERT INTO words VALUES ('word')",
    "SELECT count(*) FROM t",
    "SELECT count(*) FROM words",
)


def content(connection: apsw.Connection) -> dict[str, object]:
    found = connection.execute(
        "SELECT type, name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*' "
        "AND name NOT GLOB 'words_*'"
    ).fetchall()
    return {
        name: connection.execute(f"SELECT * FROM {name}").fetchall() if kind == "table" else kind
        for kind, name in found
    }


def run(copies: Copies, reader: Reader, texts: list[str]) -> bool:
    """Run statements as a node does: as a query first. Return whether they succeeded."""
    statements = tuple(map(Statement, texts))
    (outcome,) = reader.run([query_of(statements)], 0)
    if outcome is None:
        (outcome,) = copies.group(Write(statements, copies.number()))
    return not isinstance(outcome, Refusal)


@pytest.mark.slow
@pytest.mark.parametrize("as_script", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_all_copies_equal_a_sqlite_file(tmp_path: Path, seed: int, *, as_script: bool) -> None:
    chance, copies = Random(seed), Copies(tmp_path)
    batches = [chance.choices(TEXTS, k=chance.randint(1, 3)) for _ in range(60)]
    with (
        closing(Reader(copies.leader.path, None)) as reader,
        closing(apsw.Connection(":memory:")) as reference,
    ):
        for texts in chance.choices(batches, k=250):
            try:
                with reference:
                    reference.execute("; ".join(texts)).fetchall()
                succeeds = True
            except apsw.SQLError:
                succeeds = False
            assert run(copies, reader, ["; ".join(texts)] if as_script else texts) == succeeds
            assert content(copies.leader.sqlite) == content(reference), texts
            assert content(copies.follower.sqlite) == content(reference), texts


def test_rowids_may_be_read_as_soon_as_the_table_allows_it(tmp_path: Path) -> None:
    copies = Copies(tmp_path, upgraded=False)
    with closing(Reader(copies.leader.path, None)) as reader:
        for columns, allowed in [("a", True), ("a TEXT PRIMARY KEY", False), ("a", True)]:
            assert run(copies, reader, ["DROP TABLE IF EXISTS t", f"CREATE TABLE t({columns})"])
            assert run(copies, reader, ["SELECT rowid FROM t"]) == allowed
