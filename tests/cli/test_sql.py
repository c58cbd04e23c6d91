"""`quorate sql` runs statements, scripts and a shell, and moves files in and out."""

from __future__ import annotations

import json
import os
import select
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from tests.shared_servers import SharedServers

from .commands import Done, here

pytestmark = pytest.mark.system
NUMBERS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT x FROM n"
ENDLESS = f"SELECT x FROM ({NUMBERS})"


@pytest.fixture
def name(shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the name of a new database of the shared cluster."""
    monkeypatch.setenv("QUORATE_URL", shared_servers.cluster())
    return f"cli-{uuid4().hex[:8]}"


@pytest.fixture
def sql(name: str, capfd: pytest.CaptureFixture[str]) -> Sql:
    return Sql(name, capfd)


class Sql:
    """Runs `quorate sql` on a database."""

    def __init__(self, name: str, capfd: pytest.CaptureFixture[str]) -> None:
        self.name = name
        self._capfd = capfd

    def __call__(self, *arguments: str) -> Done:
        return here(self._capfd, "sql", self.name, *arguments)

    def script(self, text: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "quorate", "sql", self.name],
            input=text,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )


def test_rows_are_printed_for_people_and_programs(sql: Sql) -> None:
    sql(
        "CREATE TABLE t(id, text); INSERT INTO t VALUES (1, 'a\tb'), (2, NULL), (3, ''), (4, x'ff')"
    )
    assert sql("SELECT * FROM t").out == "1\ta\\tb\n2\t\n3\t\n4\tx'ff'\n"
    assert sql("SELECT * FROM t", "--csv").out == "id,text\n1,a\tb\n2,\n3,\"\"\n4,x'ff'\n"
    rows = [json.loads(line) for line in sql("SELECT * FROM t", "--json").out.splitlines()]
    assert [row["text"] for row in rows] == ["a\tb", None, "", "/w=="]
    joined = sql("SELECT 1 AS id, 2 AS id", "--json").out
    assert json.loads(joined) == {"id": 1, "id:1": 2}


def test_what_fails_says_so_with_its_exit_code(sql: Sql) -> None:
    unknown = sql("SELECT 1")
    assert (unknown.code, f"there is no database {sql.name!r}" in unknown.error) == (2, True)
    sql("CREATE TABLE t(x)")
    assert (sql("SELEC").code, sql("SELECT a FROM t").code) == (1, 1)
    assert (sql("SELECT 1", "--csv", "--json").code, sql(".import x").code) == (2, 2)


@pytest.mark.slow
def test_a_script_may_span_lines_and_stops_at_the_first_error(sql: Sql) -> None:
    done = sql.script(
        "-- a comment; with a semicolon\nCREATE TABLE t(x);\nBEGIN;\nINSERT INTO t\nVALUES (';');\n"
        "COMMIT;\nCREATE TRIGGER two AFTER INSERT ON t WHEN new.x != 2 BEGIN\n"
        "  INSERT INTO t VALUES (2);\nEND;\nINSERT INTO t VALUES (1);\n.tables\nSELECT x FROM t"
    )
    assert (done.stdout, done.stderr) == ("t\n;\n1\n2\n", "")
    done = sql.script("BEGIN; DELETE FROM t; SELEC; COMMIT;")
    assert (done.returncode, done.stderr) == (1, 'quorate: near "SELEC": syntax error\n')
    assert sql("SELECT count(*) FROM t").out == "3\n"


@pytest.mark.slow
def test_many_statements_of_a_script_travel_together(sql: Sql) -> None:
    rows = "\n".join(f"INSERT INTO t VALUES ({number});" for number in range(1_000))
    begin = f"CREATE TABLE t(x UNIQUE);\nBEGIN;\n{rows}\n"
    done = sql.script(f"{begin}DELETE FROM t WHERE x > 998 RETURNING x;\nINSERT INTO t VALUES (0);")
    assert done.stderr == "quorate: INSERT INTO t VALUES (0): UNIQUE constraint failed: t.x\n"
    assert done.stdout == "999\n"
    assert sql("SELECT count(*) FROM t").out == "0\n"
    done = sql.script(f"{begin.replace('CREATE TABLE t(x UNIQUE);', '')}COMMIT;")
    assert (done.stderr, sql("SELECT count(*) FROM t").out) == ("", "1000\n")


@pytest.mark.slow
def test_a_dump_is_a_script(sql: Sql, name: str, capfd: pytest.CaptureFixture[str]) -> None:
    sql(
        "CREATE TABLE child(parent REFERENCES parent); CREATE TABLE parent(id INTEGER PRIMARY KEY);"
        "INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)"
    )
    dump = sql(".dump").out
    other = Sql(f"{name}-copy", capfd)
    assert other.script(dump).stderr == ""
    assert other(".dump").out == dump
    assert "REFERENCES parent" in other(".schema CHILD").out


@pytest.mark.slow
def test_the_largest_rows_of_a_dump_are_read_back(
    sql: Sql, name: str, capfd: pytest.CaptureFixture[str]
) -> None:
    sql("CREATE TABLE t AS SELECT randomblob(15000000), printf('%.20000c', '''') || 'x', x'00'")
    dump = sql(".dump").out
    other = Sql(f"{name}-copy", capfd)
    assert other.script(dump).stderr == ""
    is_same = other(".dump").out == dump
    assert is_same


def test_files_are_loaded_and_saved(sql: Sql, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "old.db")) as file:
        file.executescript("CREATE TABLE t(x); INSERT INTO t VALUES (1), (2)")
    loaded = sql("--load", str(tmp_path / "old.db"))
    assert (loaded.code, loaded.out.startswith("2 rows loaded from")) == (0, True)
    assert sql("--load", str(tmp_path / "old.db")).code == 2
    sql("DELETE FROM t")
    assert sql("--load", str(tmp_path / "old.db"), "--replace").code == 0
    assert "has a majority" in sql("--recover", "--force").error
    saved = sql("--save", str(tmp_path / "new.db"), "--json")
    assert json.loads(saved.out)["bytes"] > 0
    assert "leaves out keys, maps, files" in saved.error
    with closing(sqlite3.connect(tmp_path / "new.db")) as file:
        assert file.execute("SELECT x FROM t").fetchall() == [(1,), (2,)]


def test_a_file_that_is_missing_is_named(capfd: pytest.CaptureFixture[str]) -> None:
    wrong = here(capfd, "sql", "--load", "copis/", "--url", "memory:")
    assert (wrong.code, wrong.error) == (2, "quorate: there is no file copis\n")


def test_a_query_without_end_is_stopped_after_the_timeout(sql: Sql) -> None:
    sql("CREATE TABLE t(x)")
    stopped = sql(f"SELECT max(x) FROM ({NUMBERS})", "--timeout", "1")
    assert (stopped.code, stopped.out) == (1, "")
    assert "its next rows took too long" in stopped.error
    assert sql("SELECT 1").out == "1\n"


@pytest.mark.slow
def test_all_databases_are_saved_and_loaded_together(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    old, new, copies = f"file:{tmp_path}/old", f"file:{tmp_path}/new", tmp_path / "copies"
    for name in ("shop", "a/b c"):
        assert here(capfd, "sql", name, "CREATE TABLE t(x)", "--url", old).code == 0
    done = here(capfd, "sql", "--save", f"{copies}/", "--url", old)
    assert (done.code, len(done.out.splitlines())) == (0, 2)
    assert {file.name for file in copies.iterdir()} == {"shop.db", "a%2Fb c.db"}
    assert here(capfd, "sql", "--load", str(copies), "--url", new).code == 0
    found = json.loads(here(capfd, "sql", "--list", "--json", "--url", new).out)["databases"]
    assert {each["name"] for each in found} == {"shop", "a/b c"}


def test_databases_are_listed_with_their_places(
    sql: Sql, capfd: pytest.CaptureFixture[str]
) -> None:
    sql("CREATE TABLE t(x)")
    found = json.loads(here(capfd, "sql", "--list", "--json").out)["databases"]
    (mine,) = (each for each in found if each["name"] == sql.name)
    assert len(mine["nodes"]) == 3
    assert mine["leader"] in mine["nodes"]
    assert mine["bytes"] > 0
    assert sql.name in here(capfd, "sql", "--list").out


TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"
"""Runs a command on a terminal of its own."""


class Shell:
    """A shell on a terminal, and a user who types."""

    def __init__(self, process: subprocess.Popen[bytes], name: str) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._in, self._out = process.stdin.fileno(), process.stdout.fileno()
        self._name = name

    def type(self, text: str, prompt: str = "> ") -> str:
        """Type some text, and return what is shown until the next prompt."""
        os.write(self._in, text.encode())
        end = f"{self._name}{prompt}"
        shown = self.read(end)
        while "\t" in text and end not in shown.partition("\n")[2]:
            shown += self.read(end)  # after a completion, libedit draws the line again
        return shown

    def read(self, end: str) -> str:
        """Return what is shown, up to some text."""
        shown = ""
        until = time.monotonic() + 60
        while end not in shown:
            assert time.monotonic() < until, shown
            if select.select([self._out], [], [], 1)[0]:
                read = os.read(self._out, 65_536)
                assert read, shown
                shown += read.decode().replace("\r\n", "\n")
        return shown


@contextmanager
def shell(name: str, directory: Path) -> Iterator[Shell]:
    with subprocess.Popen(
        [sys.executable, "-c", TERMINAL, sys.executable, "-m", "quorate", "sql", name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "XDG_STATE_HOME": str(directory), "TERM": "dumb", "COLUMNS": "80"},
    ) as process:
        try:
            talking = Shell(process, name)
            talking.read("> ")
            yield talking
            os.write(talking._in, b"\x04")
            assert process.wait(30) == 0
        finally:
            process.kill()


@pytest.mark.slow
def test_the_shell_serves_a_user_without_a_home(name: str) -> None:
    # As in a container that runs with an id which /etc/passwd does not have.
    nameless = "import os; os.getuid = lambda: 54321; from quorate.cli.main import main; main()"
    with subprocess.Popen(
        [sys.executable, "-c", TERMINAL, sys.executable, "-c", nameless, "sql", name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={key: os.environ[key] for key in os.environ.keys() - {"HOME", "XDG_STATE_HOME"}},
    ) as process:
        try:
            user = Shell(process, name)
            user.read(f"{name}> ")
            os.write(user._in, b".quit\n")
            assert process.wait(30) == 0
        finally:
            process.kill()


@pytest.mark.slow
def test_the_shell_talks_with_a_user(name: str, tmp_path: Path) -> None:
    with shell(name, tmp_path) as user:
        user.type("CREATE TABLE fruit(kind, number INTEGER);\n")
        user.type("INSERT INTO fruit VALUES (char(27) || '[31m', 7), ('b', 12);\n")
        shown = user.type("SELECT *\nFROM fruit;\n")
        assert (
            "kind      number\n--------  ------\n\\x1b[31m       7\nb             12\n(2 rows, "
        ) in shown
        assert "\x1b[31m" not in user.type(".dump\n")
        assert "number\n------\n" in user.type("SELECT numb\t FROM fru\t;\n")
        user.type("BEGIN;\n", "*> ")
        assert "(2 changed, " in user.type("DELETE FROM fruit;\n", "*> ")
        assert "error: near" in user.type("SELEC;\n", "*> ")
        user.type("ROLLBACK;\n")
        assert "(2 rows, " in user.type("SELECT * FROM fruit;\n")
    history = (tmp_path / "quorate" / "sql-history").read_text()
    assert "SELECT * FROM fruit;\n" in history.replace(r"\040", " ")  # libedit escapes spaces


@pytest.mark.slow
def test_an_interrupt_stops_the_statement_and_not_the_shell(name: str, tmp_path: Path) -> None:
    with shell(name, tmp_path) as user:
        os.write(user._in, f"{ENDLESS};\n".encode())
        user.read("\n10000\n")
        user.type("\x03")
        assert "(1 row, " in user.type("SELECT 1;\n")


def test_a_script_has_the_pragmas_and_temporary_tables_of_one_connection(sql: Sql) -> None:
    done = sql(
        """
        CREATE TABLE parent(id INTEGER PRIMARY KEY);
        CREATE TABLE child(parent REFERENCES parent ON DELETE CASCADE);
        INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1), (1);
        CREATE TEMP TABLE noted AS SELECT changes() AS rows;
        PRAGMA foreign_keys = OFF;
        BEGIN IMMEDIATE; DROP TABLE parent; COMMIT;
        SELECT count(*), (SELECT rows FROM noted) FROM child;
        """
    )
    assert done.out == "2\t2\n"
