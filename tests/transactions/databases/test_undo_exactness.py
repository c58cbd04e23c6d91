"""Automatic undo as programs use it: raw cursors, migrations, policies, triggers and limits."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest
from psycopg.rows import dict_row
from sqlalchemy import Connection, Engine, create_engine, event
from sqlalchemy.exc import DBAPIError
from tests.waiting import until

from quorate import Client
from quorate.errors import InvalidRequest
from quorate.transactions.databases.undo import changes
from quorate.transactions.databases.undo.catalogs import postgresql as catalogs
from quorate.transactions.databases.undo.driver import driver_proxy
from quorate.transactions.enlisting import leftovers, undoable

pytestmark = pytest.mark.peer

DRIVERS: Final = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": ""}
KEYS: Final = {"postgresql": "SERIAL", "mysql": "INT AUTO_INCREMENT", "sqlite": "INTEGER"}
FIRST: Final = [(1, "a", 10), (2, "b", 20)]
NUMBERS: Final = count()
servers = pytest.mark.parametrize("engine", ["postgresql", "mysql"], indirect=True)
postgresql = pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
mariadb = pytest.mark.parametrize("engine", ["mysql"], indirect=True)


@pytest.fixture(params=DRIVERS)
def engine(
    request: pytest.FixtureRequest, own_databases: Callable[[str], str], tmp_path: Path
) -> Iterator[Engine]:
    """An engine whose database has the table `seat`."""
    driver = DRIVERS[request.param]
    made = create_engine(own_databases(driver) if driver else f"sqlite:///{tmp_path}/database")
    if not driver:
        event.listen(made, "connect", lambda own, _: own.execute("PRAGMA foreign_keys = ON"))
    key = KEYS[request.param]
    run(
        made,
        f"CREATE TABLE seat (id {key} PRIMARY KEY, code VARCHAR(9) UNIQUE, fee INT)",
        "INSERT INTO seat (code, fee) VALUES ('a', 10), ('b', 20)",
    )
    yield made
    run(made, "DROP TABLE IF EXISTS bag", "DROP TABLE seat")
    made.dispose()


@pytest.fixture
def client() -> Iterator[Client]:
    with Client("memory:") as made:
        yield made


def run(engine: Engine, *statements: str) -> list[tuple[Any, ...]]:
    """Commit statements without undo, and return the rows of the last one."""
    with engine.begin() as connection:
        results = [connection.exec_driver_sql(text) for text in statements]
        return list(map(tuple, results[-1])) if results[-1].returns_rows else []


def seats(engine: Engine) -> list[tuple[Any, ...]]:
    return run(engine, "SELECT * FROM seat ORDER BY id")


@contextmanager
def undone(client: Client, engine: Engine) -> Iterator[Connection]:
    """Give a connection whose changes are committed, and then undone."""
    with suppress(LookupError), client.transaction() as tx:
        connection = tx.enlist(engine, undo=True)
        yield connection
        connection.commit()
        raise LookupError


def parked(client: Client) -> str:
    return "".join(each.parked for each in client.transactions.unfinished())


def test_a_raw_cursor_shows_what_the_drivers_own_does(client: Client, engine: Engine) -> None:
    mark = "?" if engine.dialect.name == "sqlite" else "%s"
    upsert = "ON CONFLICT (code) DO UPDATE SET"
    upsert = "ON DUPLICATE KEY UPDATE" if engine.dialect.name == "mysql" else upsert
    statements = [
        ("INSERT INTO seat VALUES (7, {0}, 1), (8, '?', {0})", ("%", 2)),
        ("UPDATE seat SET fee = fee + {0} WHERE fee < {0}", (1, 15)),
        ("UPDATE seat SET fee = 0 WHERE id = {0}", (99,)),
        (f"INSERT INTO seat VALUES (9, 'a', {{0}}) {upsert} fee = {{0}}", (3, 4)),
        ("INSERT INTO seat VALUES (10, 'z', {0}) RETURNING code, fee", (5,)),
        ("SAVEPOINT mine", ()),
        ("DELETE FROM seat WHERE id > {0} RETURNING *", (9,)),
        ("ROLLBACK TO SAVEPOINT mine", ()),
        ("SELECT * FROM seat ORDER BY id", ()),
    ]

    def shown(driver: Any) -> list[Any]:
        cursor, seen = driver.cursor(), []
        for text, values in statements:
            cursor.execute(text.format(mark), values)
            names = [column[0] for column in cursor.description or ()]
            rows = [cursor.fetchone(), *cursor.fetchall(), cursor.fetchmany(5)] if names else []
            seen.append((names, rows, cursor.rowcount))
        cursor.executemany(f"DELETE FROM seat WHERE id > {mark}", [(8,), (1,)])
        return [*seen, cursor.rowcount]

    with engine.connect() as plain:
        expected = shown(plain.connection)
    with undone(client, engine) as connection:
        assert shown(driver_proxy(connection)) == expected
        driver_proxy(connection).commit()
        assert seats(engine) == [(1, "a", 4)]
    assert seats(engine) == FIRST


@pytest.mark.parametrize("engine", ["mysql", "sqlite"], indirect=True)
def test_a_cursor_has_the_id_of_its_new_row(client: Client, engine: Engine) -> None:
    with undone(client, engine) as connection:
        assert connection.exec_driver_sql("INSERT INTO seat (fee) VALUES (1)").lastrowid == 3
        both = connection.exec_driver_sql("INSERT INTO seat (fee) VALUES (1), (2)")
        assert both.lastrowid == (4 if engine.dialect.name == "mysql" else 5)


def test_the_end_of_the_body_commits_a_raw_cursor(client: Client, engine: Engine) -> None:
    with client.transaction() as tx:
        driver = tx.enlist(engine, undo=True).connection.driver_connection
        driver.cursor().execute("DELETE FROM seat WHERE id = 2")
    assert seats(engine) == FIRST[:1]
    with pytest.raises(InvalidRequest, match="has ended"):
        driver.cursor()


def test_the_drivers_other_ways_to_write_are_refused(client: Client, engine: Engine) -> None:
    method = {"postgresql": "transaction", "mysql": "query", "sqlite": "executescript"}
    with undone(client, engine) as connection:
        connection.exec_driver_sql("DELETE FROM seat")
        driver = connection.connection.cursor().connection
        with pytest.raises(InvalidRequest, match="could not record"):
            getattr(driver, method[engine.dialect.name])("DELETE FROM seat")
        with pytest.raises(InvalidRequest, match="commit or roll back"):
            driver.isolation_level = None
    assert seats(engine) == FIRST


@postgresql
def test_cursors_keep_their_kind(client: Client, engine: Engine) -> None:
    with undone(client, engine) as connection:
        cursor = driver_proxy(connection).cursor(row_factory=dict_row)
        cursor.execute("UPDATE seat SET fee = %(fee)s WHERE id = 1 RETURNING *", {"fee": 5})
        assert list(cursor) == [{"id": 1, "code": "a", "fee": 5}]
        with driver_proxy(connection).cursor(name="mine") as named:
            named.execute("SELECT fee FROM seat ORDER BY 1 FOR UPDATE")
            assert named.fetchall() == [(5,), (20,)]
    assert seats(engine) == FIRST


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
def test_no_foreign_key_acts_on_rows_of_others(client: Client, engine: Engine, action: str) -> None:
    key = f"FOREIGN KEY (seat) REFERENCES seat (id) ON DELETE {action}"
    with undone(client, engine) as connection:
        connection.exec_driver_sql("INSERT INTO seat VALUES (3, 'c', 0)")
        connection.commit()
        run(engine, f"CREATE TABLE bag (id INT PRIMARY KEY, seat INT, {key})")
        run(engine, "INSERT INTO bag VALUES (1, 3)")
    assert "bag refer to" in parked(client)
    assert run(engine, "SELECT * FROM bag") == [(1, 3)]


def test_a_column_that_is_added_meanwhile_keeps_its_values(client: Client, engine: Engine) -> None:
    with undone(client, engine) as connection:
        connection.exec_driver_sql("UPDATE seat SET fee = 0")
        connection.commit()
        run(engine, "ALTER TABLE seat ADD credit INT", "UPDATE seat SET credit = 500")
    assert seats(engine) == [(*row, 500) for row in FIRST]
    with undone(client, engine) as connection:
        connection.exec_driver_sql("DELETE FROM seat")
        connection.commit()
        run(engine, "ALTER TABLE seat RENAME COLUMN fee TO price")
    assert "columns of" in parked(client)
    assert seats(engine) == []


@postgresql
def test_what_the_pool_has_set_survives_a_changed_definition(
    client: Client, engine: Engine
) -> None:
    with undone(client, engine) as connection:
        connection.exec_driver_sql("UPDATE seat SET fee = 0")
    run(engine, "ALTER TABLE seat ADD credit INT")
    event.listen(engine, "checkout", lambda own, *_: own.execute("SET app.fee = 7"))
    with client.transaction() as tx:
        tx.enlist(engine, undo=True).exec_driver_sql(
            "UPDATE seat SET fee = current_setting('app.fee')::int"
        )
    assert run(engine, "SELECT DISTINCT fee FROM seat") == [(7,)]


@postgresql
@pytest.mark.parametrize("has_bag", [False, True])
def test_an_undo_sees_its_rows_as_its_tenant_did(
    client: Client, engine: Engine, *, has_bag: bool
) -> None:
    role = f"tenant_{os.getpid()}_{next(NUMBERS)}"
    with undone(client, engine):
        pass  # which creates the table of records
    run(
        engine,
        "CREATE TABLE bag (id INT PRIMARY KEY, seat INT REFERENCES seat ON DELETE CASCADE)",
        f"CREATE ROLE {role}; GRANT ALL ON seat, bag, quorate_undo TO {role}",
        "ALTER TABLE seat ENABLE ROW LEVEL SECURITY; ALTER TABLE bag ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON seat USING (fee::text = current_setting('app.fee', true))",
    )
    with undone(client, engine) as connection:
        connection.exec_driver_sql(f"SET LOCAL ROLE {role}; SET LOCAL app.fee = 5")
        connection.exec_driver_sql("INSERT INTO seat VALUES (3, 'c', 5)")
        connection.commit()
        if has_bag:
            run(engine, "INSERT INTO bag VALUES (1, 3)")
    assert ("hidden rows" in parked(client)) == has_bag
    assert len(seats(engine)) - len(FIRST) == len(run(engine, "SELECT * FROM bag")) == has_bag


@mariadb
def test_a_value_that_the_server_can_not_return_is_refused(client: Client, engine: Engine) -> None:
    run(engine, "ALTER TABLE seat ADD picture LONGBLOB")
    run(engine, "UPDATE seat SET picture = REPEAT('x', @@max_allowed_packet / 2 + 1) WHERE id = 1")
    with undone(client, engine) as connection, pytest.raises(InvalidRequest, match="longer than"):
        connection.exec_driver_sql("DELETE FROM seat")
    assert run(engine, "SELECT count(picture) FROM seat") == [(1,)]


def test_too_many_rows_are_refused_before_the_commit(
    client: Client, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "ROWS_MAX", 1)
    with pytest.raises(InvalidRequest, match="at most 1 rows"), client.transaction() as tx:
        connection = tx.enlist(engine, undo=True)
        with suppress(InvalidRequest):
            connection.exec_driver_sql("INSERT INTO seat (fee) VALUES (1), (2)")
    assert seats(engine) == FIRST


@pytest.mark.slow
def test_many_rows_that_wait_for_each_other_are_undone(client: Client, engine: Engine) -> None:
    rows = ", ".join(f"({number}, {number})" for number in range(1_200))
    run(engine, "CREATE TABLE bag (id INT PRIMARY KEY, place INT UNIQUE)")
    run(engine, f"INSERT INTO bag VALUES {rows}")
    with undone(client, engine) as connection:
        connection.exec_driver_sql("UPDATE bag SET place = -1 - place")
        connection.exec_driver_sql("UPDATE bag SET place = -place")
    until(lambda: not client.transactions.unfinished())  # a long undo ends in the background
    assert run(engine, "SELECT count(*) FROM bag WHERE place = id") == [(1_200,)]


@pytest.mark.slow
@servers
def test_the_command_lets_triggers_record_any_statement(
    client: Client, engine: Engine, tmp_path: Path
) -> None:
    url = engine.url.render_as_string(hide_password=False)
    (tmp_path / "shop.py").write_text(f"import sqlalchemy\nown = sqlalchemy.create_engine({url!r})")
    joined = "UPDATE seat SET fee = other.fee FROM seat other WHERE other.id = seat.id + 1"
    if engine.dialect.name == "mysql":
        joined = "UPDATE seat JOIN seat other ON other.id = seat.id + 1 SET seat.fee = other.fee"

    def command(*options: str) -> dict[str, str]:
        words = ["-m", "quorate", "transaction", "triggers", "shop", "--json", *options]
        lines = subprocess.check_output([sys.executable, *words], cwd=tmp_path).splitlines()
        return {each["table"].partition(".")[2]: each["state"] for each in map(json.loads, lines)}

    run(engine, "CREATE TABLE bag (weight INT)")
    states = command()
    assert (states["seat"], states["bag"]) == ("installed", "left out")
    with undone(client, engine) as connection:
        assert connection.exec_driver_sql(joined).rowcount == 1
        if engine.dialect.name == "postgresql":
            with driver_proxy(connection).cursor().copy("COPY seat FROM STDIN") as copy:
                copy.write_row((5, "e", 50))
            with pytest.raises(InvalidRequest, match="changes definitions"):
                connection.exec_driver_sql("DO 'BEGIN DROP TABLE bag; END'")
        connection.commit()
        assert seats(engine)[0] == (1, "a", 20)
    assert seats(engine) == FIRST
    assert command("--remove")["seat"] == "removed"
    with undone(client, engine) as connection, pytest.raises(InvalidRequest, match="triggers"):
        connection.exec_driver_sql(joined)


def test_a_record_of_the_first_format_is_undone(client: Client, engine: Engine) -> None:
    """The transaction has swapped two codes, deleted a row, and inserted one."""
    dialect = engine.dialect.name
    table = {"postgresql": "public.seat", "mysql": f"`{engine.url.database}`.`seat`"}
    label = {"postgresql": "public.seat", "mysql": f"{engine.url.database}.seat"}

    def image(number: int, code: str) -> list[object]:
        text = code.encode().hex().upper() if dialect == "mysql" else code
        return [number if dialect == "sqlite" else str(number), text, None]

    rows = [(1, "b", "a"), (2, "a", "b"), (3, "c", ""), (4, "", "d")]
    entries = [
        [key, f"{label.get(dialect, 'seat')}/{key}", *(image(key, c) if c else None for c in codes)]
        for key, *codes in rows
    ]
    record = msgspec.msgpack.encode(
        [[table.get(dialect, '"seat"'), ["id", "code", "fee"], entries]]
    )
    run(engine, "UPDATE seat SET fee = NULL", "INSERT INTO seat VALUES (4, 'd', NULL)")
    with undone(client, engine) as connection:
        connection.exec_driver_sql("UPDATE seat SET fee = 1")
        connection.commit()
        run(engine, "UPDATE seat SET fee = NULL")
        value = f"'\\x{record.hex()}'" if dialect == "postgresql" else f"X'{record.hex()}'"
        run(engine, f"UPDATE quorate_undo SET record = {value} WHERE record IS NOT NULL")
    assert seats(engine) == [(1, "b", None), (2, "a", None), (3, "c", None)]


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_records_are_deleted_without_a_worker(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = "SELECT count(*) FROM quorate_undo WHERE name <> ''"
    with Client("memory:") as client, client.transaction() as tx:
        tx.enlist(engine, undo=True).exec_driver_sql("UPDATE seat SET fee = 1")
    assert run(engine, records) == [(0,)]
    monkeypatch.setattr(undoable, "KEPT_MS", -60_000)
    monkeypatch.setattr(leftovers, "SWEEP_NANOSECONDS", 0)
    with Client("memory:") as client:
        for _ in range(3):
            with undone(client, engine) as connection:
                connection.exec_driver_sql("DELETE FROM seat")
        assert run(engine, records) == [(1,)]


@mariadb
def test_a_change_that_a_deadlock_has_rolled_back_is_not_undone(
    client: Client, engine: Engine
) -> None:
    with undone(client, engine) as connection, engine.connect() as other:
        # The server ends the transaction that has changed less.
        other.exec_driver_sql("INSERT INTO seat (fee) SELECT seq FROM seq_1_to_50")
        other.exec_driver_sql("UPDATE seat SET fee = 0 WHERE id = 1")
        connection.exec_driver_sql("UPDATE seat SET fee = 0 WHERE id = 2")
        with ThreadPoolExecutor(1) as threads:
            waiting = threads.submit(other.exec_driver_sql, "UPDATE seat SET fee = 0 WHERE id = 2")
            with pytest.raises(DBAPIError, match="Deadlock"):
                connection.exec_driver_sql("UPDATE seat SET fee = 0 WHERE id = 1")
            waiting.result()
        other.commit()
    assert seats(engine)[:2] == [(1, "a", 0), (2, "b", 0)]


TOUCH = (
    "CREATE OR REPLACE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {} END; $$",
    "CREATE TRIGGER touch BEFORE INSERT OR UPDATE ON seat FOR EACH ROW EXECUTE FUNCTION {}",
)


def stamp(engine: Engine, body: str, function: str = "touch()") -> None:
    run(engine, "ALTER TABLE seat ADD updated_at timestamptz DEFAULT '2020-01-01'")
    trigger = TOUCH[1].format(function)
    trigger = trigger if function == "touch()" else trigger.replace("INSERT OR ", "")
    run(engine, "CREATE EXTENSION IF NOT EXISTS moddatetime", TOUCH[0].format(body), trigger)


@postgresql
@pytest.mark.parametrize(
    ("body", "function"),
    [
        ("NEW.updated_at = now(); RETURN NEW;", "touch()"),
        (
            (
                "IF NEW IS DISTINCT FROM OLD THEN NEW.updated_at := now(); RETURN NEW; "
                "ELSE RETURN OLD; END IF;"
            ),
            "touch()",
        ),
        ("RETURN NEW;", "moddatetime(updated_at)"),
    ],
)
def test_a_trigger_that_sets_updated_at_does_not_fire_in_the_undo(
    client: Client, engine: Engine, body: str, function: str
) -> None:
    stamp(engine, body, function)
    before = seats(engine)
    with undone(client, engine) as connection:
        connection.exec_driver_sql("UPDATE seat SET fee = 0 WHERE id = 1")
        connection.exec_driver_sql("DELETE FROM seat WHERE id = 2")
        connection.exec_driver_sql("INSERT INTO seat (code) VALUES ('c')")
    assert (seats(engine), parked(client)) == (before, "")
    assert run(engine, "UPDATE seat SET fee = 1 RETURNING updated_at = now()") == [(True,)] * 2


@postgresql
def test_an_undo_that_turns_a_trigger_off_is_no_migration_to_other_transactions(
    client: Client, engine: Engine
) -> None:
    stamp(engine, "NEW.updated_at = now(); RETURN NEW;")
    version = "SELECT " + catalogs.version_of("'seat'::regclass::oid", is_partitioned=False)
    before = run(engine, version)
    with undone(client, engine) as connection:
        connection.exec_driver_sql("UPDATE seat SET fee = 0")
    assert run(engine, version) == before


@postgresql
@pytest.mark.parametrize(
    "body",
    [
        "NEW.code = 'x'; RETURN NEW;",
        "PERFORM pg_notify('seats', ''); RETURN NEW;",
        "DELETE FROM seat WHERE id = 2; RETURN NEW;",
        "RETURN NULL;",
    ],
)
def test_a_trigger_that_does_more_is_refused(client: Client, engine: Engine, body: str) -> None:
    stamp(engine, body)
    with undone(client, engine) as connection, pytest.raises(InvalidRequest, match="does more"):
        connection.exec_driver_sql("UPDATE seat SET fee = 0 WHERE id = 1")


@pytest.mark.slow
@mariadb
@pytest.mark.parametrize(
    "question", ["SELECT ROW_COUNT()", "SHOW WARNINGS", "SELECT @@warning_count"]
)
def test_a_question_about_the_last_change_is_refused_since_ours_came_later(
    client: Client, engine: Engine, question: str
) -> None:
    with undone(client, engine) as connection:
        connection.exec_driver_sql("UPDATE seat SET fee = 0")
        with pytest.raises(InvalidRequest, match="rowcount"):
            connection.exec_driver_sql(question)
        connection.exec_driver_sql("SELECT 1 AS row_count")
        connection.exec_driver_sql(question)
