"""What `.dump` prints makes the same database again, when the shell runs it."""

from __future__ import annotations

import io
import struct
from collections.abc import Iterator
from contextlib import closing, redirect_stdout, suppress
from pathlib import Path
from random import Random
from typing import Any

import apsw
import pytest

import quorate
from quorate.cli.data.sql import _run_lines
from quorate.cli.data.sql_output import OutputFormat
from quorate.cli.data.sql_session import Session
from quorate.client.generated.sync_database import SyncDatabase
from quorate.errors import InvalidRequest
from quorate.sql.client.dumping import dump

from .grammar import Grammar, quoted, relations_of

pytestmark = pytest.mark.slow
TEXTS = "CREATE TABLE t(a); INSERT INTO t VALUES ('tea'), ('pot');"
FILL = "INSERT INTO f(rowid, a) VALUES (1, 'tea');"
SEARCH = "SELECT rowid FROM f WHERE f MATCH 'tea OR pot'"
MORE = f"INSERT INTO f(rowid, a) VALUES (9, 'tea'); {SEARCH}"
SEARCHED = (
    "fts5(a)",
    "fts5(a, content='')",
    "fts5(a, content='', contentless_delete=1)",
    "fts5(a, b UNINDEXED, content='', contentless_unindexed=1)",
    "fts5(a, content=t)",
    "fts4(a, content='')",
    "fts4(content=t)",
    "fts3(a)",
)
DATABASES = [
    *((f"{TEXTS} CREATE VIRTUAL TABLE f USING {each}; {FILL}", MORE) for each in SEARCHED),
    (
        (
            "CREATE TABLE f_content(a); INSERT INTO f_content VALUES ('tea');"
            f"CREATE VIRTUAL TABLE f USING fts5(a, content=f_content); {FILL}"
        ),
        "SELECT * FROM f('tea')",
    ),
    (
        "CREATE VIRTUAL TABLE f USING fts4(a, languageid=l); INSERT INTO f(a, l) VALUES ('x', 3)",
        "SELECT a FROM f WHERE f MATCH 'x' AND l = 3",
    ),
    (
        (
            f"CREATE VIRTUAL TABLE f USING fts5(a); {FILL} INSERT INTO f(f, rank) "
            "VALUES ('rank', 'bm25(9.0)'); CREATE VIRTUAL TABLE w USING fts5vocab(f, row)"
        ),
        "SELECT rank, term FROM f('tea'), w",
    ),
    (
        (
            f"CREATE VIRTUAL TABLE f USING fts4(a); {FILL} CREATE VIRTUAL TABLE w USING fts4aux(f);"
            "CREATE VIRTUAL TABLE s USING dbstat;"
            'CREATE VIRTUAL TABLE k USING "fts3tokenize"(simple)'
        ),
        "SELECT * FROM w",
    ),
    (
        (
            "CREATE VIRTUAL TABLE g USING geopoly(a);"
            "INSERT INTO g(rowid, _shape, a) VALUES (7, '[[0,0],[1,0],[1,1],[0,0]]', 'x')"
        ),
        "SELECT rowid, * FROM g WHERE geopoly_overlap(_shape, '[[0,0],[2,0],[2,2],[0,0]]')",
    ),
    (
        (
            "CREATE TABLE t(a TEXT PRIMARY KEY, rowid AS (1));"
            "INSERT INTO t(oid, a) VALUES (5, NULL),"
            "(8, 'a' || char(13, 10) || '.quit'), (9, ';' || char(10) || '.quit' || char(10))"
        ),
        "SELECT oid, * FROM t",
    ),
    (
        (
            "CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO t VALUES (7);"
            "DELETE FROM t; CREATE INDEX i ON t(a) -- why\n; CREATE VIEW v AS SELECT 1 /* open"
        ),
        "INSERT INTO t VALUES (NULL) RETURNING a",
    ),
]


@pytest.fixture
def client() -> Iterator[quorate.Client]:
    with quorate.Client("memory:") as opened:
        yield opened


def shell(database: SyncDatabase, script: str) -> str:
    with redirect_stdout(io.StringIO()) as printed:
        _run_lines(Session(database, OutputFormat.PLAIN), io.StringIO(script))
    return printed.getvalue()


def content(database: SyncDatabase, path: Path) -> dict[str, Any]:
    """Return the schema, and the rows of ordinary tables with their rowids, bit for bit."""
    database.save(path)
    with closing(apsw.Connection(str(path))) as file:
        schema = "SELECT type, name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_stat*'"
        listed: Any = file.execute("PRAGMA main.table_list").fetchall()
        shadows = {name for _, name, kind, *_ in listed if kind == "shadow"}
        found: dict[str, Any] = {
            "": {row for row in file.execute(schema) if row[1] not in shadows and row[2]},
            "versions": (file.pragma("user_version"), file.pragma("application_id")),
        }
        for _, name, kind, _, without_rowid, _ in listed:
            if kind in ("table", "virtual") and not name.startswith(("sqlite_sc", "sqlite_st")):
                info: Any = file.execute(f"PRAGMA table_info({quoted(name)})").fetchall()
                columns = [quoted(each[1]) for each in info]
                columns += [] if without_rowid or name == "sqlite_sequence" else ["_rowid_"]
                values = ", ".join(f"typeof({each}), hex({each})" for each in columns)
                query = f"SELECT {values} FROM {quoted(name)}"
                with suppress(apsw.SQLError):  # an index without its content
                    found[name] = sorted(file.execute(query))
    return found


@pytest.mark.parametrize(("schema", "query"), DATABASES)
def test_a_restored_database_answers_as_the_original(
    client: quorate.Client, schema: str, query: str
) -> None:
    old, new = client.database("old"), client.database("new")
    shell(old, schema)
    shell(new, shell(old, ".dump"))
    assert shell(new, query) == shell(old, query) != ""


def test_numbers_keep_every_bit(client: quorate.Client) -> None:
    drawn = struct.unpack("2000d", Random(1).randbytes(16_000))
    numbers = [*drawn, -0.0, 5e-324, float("inf"), float("-inf"), -(2**63), 1.0]
    old, new = client.database("old"), client.database("new")
    old.execute("CREATE TABLE t(a)")
    old.executemany("INSERT INTO t VALUES (?)", [(each,) for each in numbers])
    shell(new, shell(old, ".dump"))
    before, after = ([repr(a) for (a,) in each.execute("SELECT a FROM t")] for each in (old, new))
    assert after == before


def test_a_table_that_can_not_be_read_is_named_before_any_output(tmp_path: Path) -> None:
    with closing(apsw.Connection(str(tmp_path / "old.db"))) as file:
        file.execute(f"{TEXTS} CREATE VIRTUAL TABLE f USING fts4(content=t); DROP TABLE t")
    with pytest.raises(InvalidRequest, match="the table f can't be dumped"):
        next(dump(str(tmp_path / "old.db")))


@pytest.mark.parametrize(
    "seed", [*range(12), *(pytest.param(n, marks=pytest.mark.soak) for n in range(12, 200))]
)
def test_a_drawn_database_comes_back(client: quorate.Client, tmp_path: Path, seed: int) -> None:
    rng = Random(seed)
    with closing(apsw.Connection(str(tmp_path / "drawn.db"))) as file:
        file.pragma("synchronous", "off")
        file.pragma("ignore_check_constraints", seed % 2)
        for step in range(150):
            grammar = Grammar(rng, relations_of(file))
            drawn = grammar.definition() if step < 10 or step % 4 == 0 else grammar.write()
            with suppress(apsw.Error, UnicodeDecodeError):
                file.executemany(drawn.text, drawn.parameters).fetchall()
    old, new = client.database("old"), client.database("new")
    old.load(tmp_path / "drawn.db")
    shell(new, shell(old, ".dump"))
    assert content(new, tmp_path / "new.db") == content(old, tmp_path / "old.db")
