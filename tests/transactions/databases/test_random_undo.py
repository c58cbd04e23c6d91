"""Random local transactions are undone, and leave the tables as they were before."""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pytest
from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError
from tests.seeds import rest_in_soak
from tests.transactions.databases.accounts import autocommit, use
from tests.transactions.databases.conftest import engine_for

from quorate.transactions.databases.connections import AnyEngine, run
from quorate.transactions.databases.undo.branch import open_undoable, undo

pytestmark = pytest.mark.slow

SEEDS: Final = int(os.environ.get("UNDO_SEEDS", "12"))
COMMITS: Final = 3
STATEMENTS: Final = 8
DRIVERS: Final = ("postgresql+psycopg", "postgresql+asyncpg", "mysql+pymysql", "sqlite")
TEXTS: Final = ("", "a", "A", "b ", "Ä'%s", 'x"\\', ":1 $1 ?", "long " * 50)
TYPES: Final = {
    "postgresql": {
        "id": "SERIAL",
        "moment": "TIMESTAMPTZ DEFAULT CURRENT_TIMESTAMP",
        "data": "JSON",
        "bytes": "BYTEA",
        "ratio": "REAL",
        "twice": "INTEGER GENERATED ALWAYS AS (number * 2) STORED",
    },
    "mysql": {
        "id": "INTEGER AUTO_INCREMENT",
        "moment": "TIMESTAMP(3) DEFAULT CURRENT_TIMESTAMP(3) ON UPDATE CURRENT_TIMESTAMP(3)",
        "data": "JSON",
        "bytes": "BLOB",
        "ratio": "FLOAT",
        "twice": "INTEGER GENERATED ALWAYS AS (number * 2) STORED",
    },
    "sqlite": {
        "id": "INTEGER",
        "moment": "TEXT DEFAULT CURRENT_TIMESTAMP",
        "data": "TEXT COLLATE NOCASE",
        "bytes": "BLOB",
        "ratio": "REAL",
        "twice": "INTEGER GENERATED ALWAYS AS (number * 2) STORED",
    },
}


def create(connection: Connection) -> None:
    """Create a table with a key from the database, and one whose key has two columns."""
    types = TYPES[connection.dialect.name]
    columns = ", ".join(f"{name} {kind}" for name, kind in types.items() if name != "id")
    for statement in (
        "DROP TABLE IF EXISTS thing",
        "DROP TABLE IF EXISTS pair",
        f"CREATE TABLE thing (id {types['id']} PRIMARY KEY, number INTEGER UNIQUE, {columns})",
        (
            "CREATE TABLE pair (a VARCHAR(300) NOT NULL, b INTEGER NOT NULL, word VARCHAR(300), "
            "PRIMARY KEY (b, a))"
        ),
    ):
        connection.exec_driver_sql(statement)


class Statements:
    """Makes up statements with the placeholders of a driver."""

    def __init__(self, seed: int, connection: Connection) -> None:
        self._random = random.Random(seed)
        self._connection = connection
        self._dialect = connection.dialect.name

    def run(self) -> None:
        """Run one statement. Forget it if it breaks a constraint."""
        choices = (
            *(self._insert, self._insert_pairs, self._update, self._delete),
            *(self._upsert, self._upsert_thing, self._replace),
        )
        with suppress(IntegrityError), self._connection.begin_nested() as savepoint:
            for _ in range(self._random.randint(1, 2)):
                self._random.choice((*choices, self._move))()
            if self._random.random() < 0.1:
                savepoint.rollback()

    def _insert(self) -> None:
        names = ["number", "ratio", "data", "bytes"]
        rows = [self._thing() for _ in range(self._random.randint(1, 3))]
        if self._random.random() < 0.4:
            names.append("id")
            rows = [(*row, self._number()) for row in rows]
        if self._random.random() < 0.3:
            names, rows = names[1:], [row[1:] for row in rows]
        self._insert_rows("thing", names, rows)

    def _insert_pairs(self) -> None:
        rows = [(self._text(), self._number(), self._text()) for _ in range(2)]
        self._insert_rows("pair", ["a", "b", "word"], rows)

    def _update(self) -> None:
        number = self._number()
        if self._random.random() < 0.5:
            self._execute(
                "UPDATE thing SET number = number + 100, ratio = ratio / 3 WHERE id < ", number
            )
        else:
            self._execute("UPDATE pair SET word = ", self._text(), " WHERE b >= ", number)

    def _delete(self) -> None:
        self._execute(
            "DELETE FROM thing WHERE number = ", self._number(), " OR id = ", self._number()
        )

    def _move(self) -> None:
        new, old = self._number() + 50, self._number()
        self._execute("UPDATE thing SET id = ", new, ", number = ", new, " WHERE id = ", old)

    def _upsert(self) -> None:
        key, word = (self._text(), self._number()), self._text()
        end = (
            "ON DUPLICATE KEY UPDATE word = VALUES(word)"
            if self._dialect == "mysql"
            else "ON CONFLICT (b, a) DO UPDATE SET word = excluded.word"
        )
        self._execute(
            *(
                "INSERT INTO pair (a, b, word) VALUES (",
                key[0],
                ", ",
                key[1],
                ", ",
                word,
                f") {end}",
            )
        )

    def _upsert_thing(self) -> None:
        """Insert a row with a new key, or update the one with the same number."""
        end = (
            "ON DUPLICATE KEY UPDATE ratio = 5"
            if self._dialect == "mysql"
            else "ON CONFLICT (number) DO UPDATE SET ratio = 5"
        )
        self._execute("INSERT INTO thing (number, ratio) VALUES (", self._number(), f", 1) {end}")

    def _replace(self) -> None:
        """Delete the rows that are in the way, or leave the new row out."""
        heads = {"mysql": ("REPLACE", "INSERT IGNORE"), "sqlite": ("REPLACE", "INSERT OR IGNORE")}
        head = self._random.choice(heads.get(self._dialect, ("INSERT",)))
        end = ") ON CONFLICT DO NOTHING" if self._dialect == "postgresql" else ")"
        number, key = self._number(), self._number()
        self._execute(f"{head} INTO thing (number, id) VALUES (", number, ", ", key, end)

    def _insert_rows(
        self, table: str, names: Sequence[str], rows: Sequence[tuple[Any, ...]]
    ) -> None:
        parts: list[Any] = []
        between = f"INSERT INTO {table} ({', '.join(names)}) VALUES ("
        for row in rows:
            for value in row:
                parts += [between, value]
                between = ", "
            between = "), ("
        self._execute(*parts, ")")

    def _thing(self) -> tuple[Any, ...]:
        ratio = self._random.choice((None, 0.1, 1e30, self._random.random()))
        data = '{"b": 1,  "a": [2]}'
        return (self._number(), ratio, data, self._random.choice((None, b"", b"\x00\xff'")))

    def _number(self) -> int:
        return self._random.randint(1, 12)

    def _text(self) -> str:
        return self._random.choice(TEXTS)

    def _execute(self, *parts: Any) -> None:
        """Run a statement. Every second part is a value."""
        style = self._connection.dialect.paramstyle
        marks = {"pyformat": "%s", "format": "%s", "qmark": "?"}
        text, values = "", []
        for place, part in enumerate(parts):
            if place % 2:
                values.append(part)
                text += marks.get(style) or f"${len(values)}"
            else:
                text += part
        self._connection.exec_driver_sql(text, tuple(values))


def dump(connection: Connection) -> list[Any]:
    """Return all that is in the tables."""
    queries = ("SELECT * FROM thing ORDER BY id", "SELECT * FROM pair ORDER BY b, a, word")
    return [list(map(tuple, connection.exec_driver_sql(query))) for query in queries]


async def allow(_number: int, _rows: Sequence[str]) -> None:
    """Claim rows that nobody else has."""


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("seed", rest_in_soak(range(SEEDS), 2))
def test_the_tables_are_as_before(
    driver: str, seed: int, databases: Callable[[str], str], tmp_path: Path
) -> None:
    is_sqlite = driver == "sqlite"
    engine = engine_for(f"sqlite:///{tmp_path}/database" if is_sqlite else databases(driver))

    async def body() -> None:
        name = f"random {os.getpid()} {driver} {seed}"
        async with autocommit(engine) as connection:
            await run(connection, create)
        states = [await read(engine)]
        numbers = [0]
        branch = await open_undoable(engine, name, allow)
        statements = await run(branch.connection, lambda connection: Statements(seed, connection))
        try:
            for _ in range(COMMITS):
                for _ in range(STATEMENTS):
                    await run(branch.connection, lambda _: statements.run())
                await run(branch.connection, Connection.commit)
                states.append(await read(engine))
                numbers.append(branch.number)
        finally:
            await branch.rollback()
        for place in range(COMMITS, 0, -1):
            assert await read(engine) == states[place]
            if numbers[place] != numbers[place - 1]:
                await undo(engine, name, numbers[place])
            assert await read(engine) == states[place - 1]

    use(engine, body)


async def read(engine: AnyEngine) -> list[Any]:
    """Return all that others see."""
    async with autocommit(engine) as connection:
        return await run(connection, dump)
