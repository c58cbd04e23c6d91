"""Statements that a node recognizes or rewrites by their text mean what they do on a file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import apsw
import pytest

import quorate
import quorate.sql

SCHEMA = "CREATE TABLE k(sqlite_schema, sqlite_master); INSERT INTO k VALUES (1, 2)"
SCRIPTS = (
    "-- tidy up\nVACUUM",
    "/* job 7 */ VACUUM /**/ 'main' ; -- done",
    'VACUUM"MAIN"',
    "VACUUM other",
    "-- tidy up\nPRAGMA incremental_vacuum",
    "PRAGMA/**/[main] . 'incremental_vacuum'('5')",
    "/**/PRAGMA main.'table_list'(sqlite_quorate)",
    "INSERT INTO k(sqlite_schema) VALUES ('sqlite_master') | SELECT * FROM k",
    'INSERT INTO k VALUES ("sqlite_master", 1), (2, "sqlite_schema") | SELECT * FROM k',
    "UPDATE k SET sqlite_schema = 3, sqlite_master = 4 RETURNING sqlite_schema, sqlite_master",
    "INSERT INTO k SELECT name, 1 FROM sqlite_master RETURNING 1, sqlite_schema",
    "UPDATE k SET sqlite_master = name FROM sqlite_master | SELECT * FROM k",
    "SELECT 1 IS DISTINCT FROM sqlite_master, 1 IN (2, sqlite_schema) FROM k",
    "SELECT 1 FROM k ORDER BY 1, sqlite_master",
    "SELECT sqlite_master.sqlite_schema FROM k sqlite_master",
    "SELECT 'quorate_visible_x', 'FROM sqlite_master', 1 AS quorate_visible_y",
    "SELECT name FROM 'sqlite_master'",
    "SELECT name AS pragma FROM`SQLITE_SCHEMA`",
    """SELECT s.name FROM"sqlite_master"'s'""",
    "SELECT main.sqlite_master.name, sqlite_master.type FROM 'main' . /**/ sqlite_master",
    "SELECT name FROM k JOIN k AS j ON 1, (sqlite_master) LEFT JOIN sqlite_schema USING (name)",
    "SELECT (SELECT count(*) FROM Sqlite_Master), (1, 2, 3, 4, 5) IN sqlite_schema",
    "SELECT count(*) OVER w, sqlite_master.name FROM sqlite_master WINDOW w AS ()",
    "SELECT missing.name, sqlite_master.missing FROM sqlite_master",
    "SELECT name FROM temp.sqlite_master",
    "SELECT pragma_table_list.name FROM pragma_table_list('k')",
    "SELECT count(*) FROM pragma_table_list",
    "WITH a AS (SELECT * FROM sqlite_master), sqlite_master(x) AS (SELECT 1) SELECT * FROM a",
    "WITH sqlite_master AS (SELECT 1) SELECT name FROM main.sqlite_master",
    "SELECT name FROM (WITH sqlite_master AS (SELECT 1) SELECT 2), sqlite_master",
    "CREATE TABLE pragma_table_list(x) | SELECT * FROM pragma_table_list",
    "CREATE VIEW v AS SELECT sqlite_schema FROM k | SELECT sql FROM sqlite_master",
    (
        "CREATE TRIGGER g INSERT ON k BEGIN SELECT 1; SELECT 2 FROM sqlite_master; END "
        "| SELECT sql FROM sqlite_master"
    ),
    "DELETE FROM sqlite_master",
    "SELECT * FROM sqlite_master WHERE name = 'k",
)


@pytest.fixture
def file() -> Iterator[apsw.Connection]:
    with closing(apsw.Connection(":memory:")) as opened:
        opened.execute(SCHEMA)
        yield opened


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_text_means_what_it_does_on_a_file(file: apsw.Connection, script: str) -> None:
    def outcome(cursor: Any, text: str) -> Any:
        try:
            first = cursor.execute(text)
            names = [each[0] for each in first.description or ()]
        except apsw.ExecutionCompleteError:
            return []
        except (apsw.Error, quorate.sql.Error) as error:
            return str(error)
        rows = first.fetchall()
        return rows and (names, rows)

    with closing(quorate.sql.connect("memory:", isolation_level=None)) as connection:
        connection.executescript(SCHEMA)
        for text in script.split(" | "):
            assert outcome(connection.cursor(), text) == outcome(file.cursor(), text)


def test_each_statement_of_a_text_is_judged_alone() -> None:
    trigger = "CREATE TRIGGER g INSERT ON k BEGIN SELECT 1; SELECT 2 FROM sqlite_master; END"
    with quorate.Client("memory:") as client:
        found = client.database("shop").execute(
            f"CREATE TABLE k(x); {trigger}; SELECT sql FROM sqlite_master"
        )
        assert [sql for (sql,) in found] == ["CREATE TABLE k(x)", trigger]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SELECT 'ann' AS name; SELECT 100 AS balance", [{"balance": 100}]),
        ("SELECT 1 AS a, 2 AS b; SELECT 3 AS c WHERE 0", []),
        ("SELECT 1 AS a WHERE 0; SELECT 2 AS a", [{"a": 2}]),
        ("INSERT INTO t VALUES (7) RETURNING x; DELETE FROM t", [{"x": 7}]),
    ],
)
def test_no_row_appears_under_the_columns_of_another_query(text, expected) -> None:
    with quorate.Client("memory:") as client:
        shop = client.database("shop")
        shop.execute("CREATE TABLE t(x)")
        result = shop.execute(text)
        assert [dict(zip(result.columns, row, strict=True)) for row in result] == expected


def test_joining_the_rows_of_several_queries_is_deprecated() -> None:
    with quorate.Client("memory:") as client, pytest.warns(FutureWarning, match="use batch"):
        assert list(client.database("shop").execute("SELECT 1 AS a; SELECT 2 AS a")) == [(1,), (2,)]


@dataclass
class Sale:
    id: int


def test_of_two_columns_with_one_name_an_object_gets_the_same_as_a_row() -> None:
    with quorate.Client("memory:") as client:
        result = client.database("shop").execute("SELECT 100 AS id, 7 AS id")
    assert result.into(Sale) == [Sale(result[0]["id"])] == [Sale(100)]
