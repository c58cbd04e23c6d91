"""Drawn calls of PEP 249 have the same outcomes with the driver as with `sqlite3` on a file."""

from __future__ import annotations

import array
import enum
import random
import re
import sqlite3
from collections import OrderedDict, UserList, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from tests.seeds import rest_in_soak, seeds_of_run

import quorate.sql

Role = enum.Enum("Role", {"ADMIN": "admin"}, type=str)
Level = enum.IntEnum("Level", {"HIGH": 3})


def disguised(kind: type, value: object) -> object:
    """Return a value of a subclass whose conversions all say something else."""
    lies = {"__str__": "lie", "__int__": 99, "__index__": 99, "__float__": 9.9, "__bytes__": b"lie"}
    methods = {name: lambda _, lie=lie: lie for name, lie in lies.items()}
    return type("Disguised", (kind,), methods)(value)


class Conforming:
    def __conform__(self, _: object) -> object:
        return Role.ADMIN


GOOD = (
    *(None, 1, 2, 3, 4, -(1 << 63), True, 1.5, float("nan"), "", "a;b", "ä\0", b"", b"abcd"),
    *(Role.ADMIN, Level.HIGH, bytearray(b"xyz"), memoryview(b"view"), array.array("h", [1, 2])),
    *(disguised(str, "text"), disguised(int, 5), disguised(float, 2.5), disguised(bytes, b"\xff")),
    Conforming(),
)
BAD = (object(), Decimal(1), [1], 1 << 63, "\ud800")
SCHEMA = """
    CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE, b CHECK (b IS NOT 4));
    CREATE TABLE log(x);
    CREATE TABLE file(data CHECK (data IS NOT 'xycd'), name UNIQUE);
    INSERT INTO file VALUES ('abcd', 'a'), (x'00010203', 'b'), (NULL, 'c'), (7, 'd');
    CREATE TRIGGER g AFTER UPDATE ON file BEGIN INSERT INTO log VALUES (';'); END;
"""
CHANGES = (
    ("INSERT INTO t(a, b) VALUES (:a, :b)", "ab"),
    ("/* ; */ insert or ignore into t(a) values (@a); -- :b", "a"),
    ("INSERT OR ROLLBACK INTO t(a, b) VALUES (?2, ?1)", "12"),
    ("INSERT INTO t(id) VALUES (?)", "a"),
    ("REPLACE INTO t(a, b) VALUES ($a, :a)", "aa"),
    ("UPDATE t SET b = :ä$b WHERE id % 2", ["ä$b"]),
    ("DELETE FROM t WHERE a = :a OR b = :a", "a"),
    ("WITH replace(v) AS (VALUES (:a)) INSERT INTO log SELECT v FROM replace", "a"),
    ("INSERT INTO log VALUES (abs(-9223372036854775807 - (:a IS 1)))", "a"),
    ("INSERT INTO later VALUES (:a)", "a"),
)
OTHERS = (
    ("SELECT :a AS a, typeof(:a) AS [:b]", "a"),
    (disguised(str, "SELECT * FROM t ORDER BY id DESC"), ""),
    ("WITH replace AS (SELECT 1) SELECT * FROM replace", ""),
    ("SELECT x FROM log", ""),
    *((text, "") for text in ("BEGIN", "BEGIN IMMEDIATE", "COMMIT", "ROLLBACK", "", "-- nothing")),
    *((f'{verb} ""', "") for verb in ("SAVEPOINT", "ROLLBACK TO", "RELEASE")),
    *((text, "") for text in ("CREATE TABLE later(x)", "DROP TABLE later", "SELECT 1; SELECT 2")),
    ("PRAGMA count_changes = OFF", ""),
)
WRONG = ("SELECT * FROM missing", "INSERT INTO", "UPDATE t SET missing = 1", "SELECT '\0'")
SCRIPTS = (
    "INSERT INTO log VALUES ('a;b'); -- ;\n;; INSERT INTO log VALUES (2)",
    "BEGIN; INSERT INTO log VALUES (3);",
    "INSERT INTO log VALUES (4); SELECT missing; INSERT INTO log VALUES (5);",
    "CREATE TRIGGER h AFTER DELETE ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; END; DROP TRIGGER h",
)
LEVELS = ("", None, "IMMEDIATE", "deferred")
CONTENT = ("SELECT * FROM t", "SELECT * FROM log", "SELECT * FROM file")


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except Exception as error:  # noqa: BLE001  its class is what is compared
        return type(error)


class User:
    """Draws calls. Two with the same seed draw the same ones."""

    def __init__(self, connect: Callable[[], Any], seed: int) -> None:
        self.connect, self.random = connect, random.Random(seed)
        self.connection = connect()
        self.cursor = self.connection.executescript(SCHEMA)
        self.drawn: list[Any] = []

    def draw(self, choices: Any) -> Any:
        self.drawn.append(self.random.choice(choices))
        return self.drawn[-1]

    def parameters(self, text: str, names: Any) -> Any:
        values = [self.draw(BAD if self.random.random() < 0.05 else GOOD) for _ in names]
        named = dict(zip(names, values, strict=True))
        sequences = (values, tuple(values), deque(values), UserList(values)) * 4
        dicts = (named, {**named, "unused": BAD}, OrderedDict(named), defaultdict(int)) * 2
        if re.search(r"[:@$][^\W\d]", text):
            # For names, sqlite3 refuses a sequence. We accept it.
            return self.draw((*dicts, {}, None, frozenset(), 1))
        return self.draw((*sequences, *dicts, [*values, 1], {}, "x", None, frozenset(), 1))

    def execute(self) -> Any:
        text, names = self.draw(CHANGES + OTHERS)
        self.cursor.execute(
            text, self.parameters(text, names) if names else self.draw(((), {"a": 1}))
        )
        # An open query of `sqlite3` would see later changes, and lock its tables.
        return self.cursor.fetchall()

    def execute_wrong(self) -> None:
        self.query()
        self.cursor.execute(self.draw(WRONG))

    def executemany(self) -> Any:
        text, names = self.draw(CHANGES)
        sets = [self.parameters(text, names) for _ in range(self.draw(range(5)))]
        between = self.draw((int, int, self.connection.commit, self.content, lambda: 1 / 0))
        seen = []

        def generate() -> Iterator[Any]:
            for each in sets:
                yield each
                seen.append(between())

        self.cursor.executemany(text, sets if self.draw((True, False)) else generate())
        return seen

    def executescript(self) -> None:
        self.cursor.executescript(self.draw(SCRIPTS))

    def fetch(self) -> Any:
        how, *size = self.draw((["fetchone"], ["fetchall"], ["fetchmany"], ["fetchmany", 2]))
        return getattr(self.cursor, how)(*size)

    def query(self) -> Any:
        return self.cursor.execute("SELECT * FROM (VALUES (1), (2), (3), (4))").fetchone()

    def end(self) -> None:
        getattr(self.connection, self.draw(("commit", "rollback")))()

    def set_level(self) -> None:
        self.connection.isolation_level = self.draw(LEVELS)

    def read_old_text(self) -> Any:
        self.connection.text_factory = self.draw((bytes, lambda data: data.decode("latin-1")))
        try:
            text = "SELECT CAST(x'e4f6' AS TEXT) AS old, ?, * FROM file ORDER BY name DESC; -- ;"
            return self.cursor.execute(text, [self.draw(GOOD)]).fetchall()
        finally:
            self.connection.text_factory = str

    def write_blob(self) -> Any:
        place = (
            self.draw(("data", "data", "data", "name", "missing")),
            self.draw((1, 1, 2, 3, 4, 5)),
        )
        before = self.connection.total_changes
        with self.connection.blobopen("file", *place, readonly=self.draw((0, 0, 0, 1))) as blob:
            blob.seek(self.draw((0, 0, 1, 9)))
            blob.write(self.draw((b"xy", b"\0", b"too long")))
            return blob.read(), blob[:], self.connection.total_changes - before

    def reconnect(self) -> Any:
        self.connection.close()
        closed = outcome(self.cursor.fetchall), outcome(self.connection.commit)
        self.connection = self.connect()
        self.cursor = self.connection.cursor()
        return closed

    def content(self) -> Any:
        return [self.connection.execute(text).fetchall() for text in CONTENT]

    def step(self) -> Any:
        self.drawn = []
        often = ("execute", "execute", "executemany", "fetch", "end") * 3
        rarely = ("execute_wrong", "executescript", "query", "set_level", "read_old_text")
        result = outcome(getattr(self, self.draw((*often, *rarely, "write_blob", "reconnect"))))
        state = self.cursor.description, self.cursor.rowcount, self.connection.in_transaction
        return result, state, self.content()


@pytest.mark.slow
@pytest.mark.parametrize("seed", rest_in_soak(seeds_of_run(40), 4))
@pytest.mark.filterwarnings("ignore:binding .* is a named parameter:DeprecationWarning")
def test_drawn_calls_have_the_outcomes_of_sqlite3(seed: int, tmp_path: Path) -> None:
    def open_file() -> sqlite3.Connection:
        # A cached statement would fail only after its BEGIN, if its table is gone.
        return sqlite3.connect(tmp_path / "file.db", cached_statements=0)

    url = f"memory:drawn-{seed}/main"
    with closing(quorate.sql.connect(url)):  # keeps the database
        file, ours = User(open_file, seed), User(lambda: quorate.sql.connect(url), seed)
        try:
            for _ in range(200):
                expected, got = file.step(), ours.step()
                assert repr(got) == repr(expected), file.drawn
        finally:
            file.connection.close()
            ours.connection.close()


@pytest.fixture
def connection() -> Iterator[Any]:
    with closing(quorate.sql.connect("memory:")) as opened:
        opened.execute("CREATE TABLE t(a UNIQUE)")
        yield opened


def test_a_database_stores_the_values_of_subclasses() -> None:
    values = [Role.ADMIN, disguised(int, 5), disguised(float, 2.5), disguised(bytes, b"b")]
    with quorate.Client("memory:") as client:
        database = client.database("main")
        assert tuple(database.execute("SELECT ?, ?, ?, ?", values)[0]) == ("admin", 5, 2.5, b"b")
        assert tuple(database.execute("SELECT :admin", {Role.ADMIN: 1})[0]) == (1,)


def test_an_iterator_whose_rows_were_lost_in_a_failure_is_refused(connection: Any) -> None:
    rows = iter([(1,), (1,), (2,)])
    with pytest.raises(sqlite3.IntegrityError):
        connection.executemany("INSERT INTO t VALUES (?)", rows)
    with pytest.raises(sqlite3.NotSupportedError, match="read ahead"):
        connection.executemany("INSERT INTO t VALUES (?)", rows)


def test_a_function_that_the_nodes_would_replace_is_refused_where_it_is_called(
    connection: Any,
) -> None:
    connection.executescript(
        "CREATE VIEW v AS SELECT md5(a) FROM t; CREATE VIEW w AS SELECT * FROM v"
    )
    connection.create_function("regexp", 2, lambda *_: True)
    connection.create_function("MD5", 1, str)
    for text in (
        "DELETE FROM t WHERE a REGEXP 'a'",
        "SELECT \"md5\" /**/ ('a')",
        "SELECT * FROM w",
    ):
        with pytest.raises(sqlite3.NotSupportedError, match="--sql-function"):
            connection.execute(text)
        with pytest.raises(sqlite3.NotSupportedError, match="--sql-function"):
            connection.executescript(text)
    assert connection.execute("SELECT 'md5(a)' AS md5 FROM t").fetchall() == []


def test_each_connection_calls_its_own_function(connection: Any) -> None:
    with closing(quorate.sql.connect("memory:")) as other:
        connection.create_function("whose", 0, lambda: "mine")
        connection.create_function("whose", 1, lambda value: value)
        other.create_function("whose", 0, lambda: "other")
        assert connection.execute("SELECT whose(), whose(1)").fetchall() == [("mine", 1)]
        assert other.execute("SELECT whose()").fetchall() == [("other",)]


def test_calls_that_read_nothing_let_a_transaction_write_after_others() -> None:
    url = "memory:unread/main"
    with closing(quorate.sql.connect(url)) as one, closing(quorate.sql.connect(url)) as other:
        one.execute("CREATE TABLE t(a)")
        one.executemany("INSERT INTO t VALUES (?)", [])
        one.create_function("md5", 1, str)
        with other:
            other.execute("INSERT INTO t VALUES (1)")
        assert one.execute("INSERT INTO t VALUES (2)").rowcount == 1


def test_a_progress_handler_stops_a_statement(connection: Any) -> None:
    connection.set_progress_handler(lambda: 1, 1000)
    with pytest.raises(sqlite3.OperationalError, match="interrupted"):
        connection.execute("WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT sum(i) FROM n")
    connection.set_progress_handler(None, 0)
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
