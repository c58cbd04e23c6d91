"""Programs for sqlite3 work on a database of several nodes: only `connect` has another argument."""

from __future__ import annotations

import asyncio
import gc
import os
import sqlite3
import subprocess
import sys
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import date
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

import quorate.sql
from quorate.drivers.dbapi import links
from quorate.sql.client import spooled_rows
from quorate.sql.server.capture import table_diff
from quorate.sql.server.writing import timeouts

Connect = Callable[..., Any]


@pytest.fixture
def url() -> str:
    return f"memory:{uuid4().hex}/shop"


@pytest.fixture
def connect(url: str) -> Iterator[Connect]:
    """Return a function that opens one more connection to the same database."""
    opened: list[Any] = []

    def open_another(**named: Any) -> Any:
        opened.append(quorate.sql.connect(url, **named))
        return opened[-1]

    yield open_another
    for each in opened:
        each.close()


def test_a_change_begins_a_transaction_that_others_see_once_it_is_committed(
    connect: Connect,
) -> None:
    one, other = connect(), connect()
    one.execute("CREATE TABLE stock(fruit, number)")
    one.execute("INSERT INTO stock VALUES ('apples', 10)")
    assert one.in_transaction
    assert one.execute("SELECT * FROM stock").fetchall() == [("apples", 10)]
    assert other.execute("SELECT * FROM stock").fetchall() == []
    one.commit()
    assert other.execute("SELECT * FROM stock").fetchall() == [("apples", 10)]


def test_leaving_a_with_commits_and_an_exception_rolls_back(connect: Connect) -> None:
    connection = connect()
    connection.execute("CREATE TABLE t(x UNIQUE)")
    with connection:
        connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(sqlite3.IntegrityError) as caught, connection:  # noqa: PT012  one transaction
        connection.execute("INSERT INTO t VALUES (2)")
        connection.execute("INSERT INTO t VALUES (1)")
    assert caught.value.sqlite_errorname == "SQLITE_CONSTRAINT_UNIQUE"
    assert connection.execute("SELECT x FROM t").fetchall() == [(1,)]


def test_rows_types_and_numbers_are_as_in_sqlite3(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The default adapter and converter are deprecated.
    monkeypatch.setitem(sqlite3.adapters, (date, sqlite3.PrepareProtocol), date.isoformat)
    monkeypatch.setitem(sqlite3.converters, "DATE", lambda text: date.fromisoformat(text.decode()))
    connection = connect(detect_types=sqlite3.PARSE_DECLTYPES)
    connection.row_factory = sqlite3.Row
    connection.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, day DATE)")
    cursor = connection.execute("INSERT INTO t(day) VALUES (:day)", {"day": date(2030, 1, 31)})
    assert (cursor.lastrowid, cursor.rowcount) == (1, 1)
    cursor = connection.executemany("INSERT INTO t(day) VALUES (?)", [(None,)] * 2_500)
    assert cursor.rowcount == 2_500
    row = connection.execute("SELECT id, day FROM t").fetchone()
    assert isinstance(row, sqlite3.Row)
    assert dict(row) == {"id": 1, "day": date(2030, 1, 31)}
    assert connection.total_changes == 2_501


def test_rows_that_a_trigger_changes_don_t_count(connect: Connect) -> None:
    connection = connect()
    connection.executescript(
        """
        CREATE TABLE t(x); CREATE TABLE log(x);
        CREATE TRIGGER noted AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.x); END;
        """
    )
    assert connection.execute("INSERT INTO t VALUES (1), (2)").rowcount == 2
    assert connection.total_changes == 4


def test_a_transaction_that_only_reads_holds_nobody_up(connect: Connect) -> None:
    reader, writer = connect(isolation_level=None), connect(isolation_level=None)
    writer.execute("CREATE TABLE t(x)")
    reader.execute("BEGIN")
    assert reader.execute("SELECT count(*) FROM t").fetchone() == (0,)
    writer.execute("INSERT INTO t VALUES (1)")
    assert reader.execute("SELECT count(*) FROM t").fetchone() == (0,)
    # What it has read is old now, so that it can't write any more.
    with pytest.raises(sqlite3.OperationalError, match="database is locked") as caught:
        reader.execute("INSERT INTO t VALUES (2)")
    assert caught.value.sqlite_errorcode == sqlite3.SQLITE_BUSY_SNAPSHOT
    reader.execute("ROLLBACK")
    reader.execute("INSERT INTO t VALUES (2)")
    assert writer.execute("SELECT x FROM t").fetchall() == [(1,), (2,)]


@pytest.mark.slow
@pytest.mark.parametrize("start", ["", "BEGIN", "BEGIN IMMEDIATE", "CREATE TEMP TABLE mine(x)"])
def test_a_result_of_any_size_is_read_in_any_state(connect: Connect, start: str) -> None:
    connection = connect(isolation_level=None)
    connection.execute("CREATE TABLE t(x)")
    connection.executemany("INSERT INTO t VALUES (?)", [(number,) for number in range(20)])
    connection.execute(start)
    rows = connection.execute("SELECT x, zeroblob(1000000) FROM t").fetchall()
    assert rows == [(number, bytes(1_000_000)) for number in range(20)]


def test_reading_a_missing_database_in_a_transaction_keeps_its_state(connect: Connect) -> None:
    reader, writer = connect(autocommit=False), connect()
    for _ in range(2):
        assert reader.execute("SELECT * FROM sqlite_master").fetchall() == []
    writer.execute("CREATE TABLE t(x)")
    with pytest.raises(sqlite3.OperationalError, match="run it again"):
        reader.execute("SELECT * FROM sqlite_master")
    with pytest.raises(sqlite3.OperationalError, match="run it again"):
        reader.commit()
    assert reader.in_transaction, "the next one has begun"
    assert reader.execute("SELECT name FROM sqlite_master").fetchall() == [("t",)]


@pytest.mark.parametrize("autocommit", [True, False])
def test_a_temporary_table_may_be_the_first_of_a_database(
    connect: Connect, *, autocommit: bool
) -> None:
    connection = connect(autocommit=autocommit)
    connection.execute("CREATE TEMP TABLE t AS SELECT 1 AS x")
    connection.commit()
    assert connection.execute("SELECT x FROM t").fetchall() == [(1,)]


def test_a_private_connection_never_drops_what_it_did_not_know_of(connect: Connect) -> None:
    mine, other = connect(isolation_level=None), connect(isolation_level=None)
    mine.executescript("CREATE TEMP TABLE own(x); BEGIN; INSERT INTO own VALUES (1)")
    other.execute("CREATE TABLE late(x)")
    mine.execute("DROP TABLE IF EXISTS late")
    assert other.execute("SELECT * FROM late").fetchall() == []
    mine.execute("COMMIT")
    assert other.execute("SELECT * FROM sqlite_master").fetchall() == []
    assert mine.execute("SELECT * FROM own").fetchall() == [(1,)]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM sqlite_master WHERE 'sqlite_master' = lower('SQLITE_MASTER') AND sql = ''",
        'SELECT (SELECT count(*) FROM main."SQLITE_MASTER"), count(*) FROM [sqlite_schema] AS s',
        "SELECT sqlite_master.name FROM sqlite_master ORDER BY rowid -- create",
        "SELECT name FROM temp.sqlite_master UNION ALL SELECT tbl_name FROM sqlite_master",
        "SELECT name FROM pragma_table_list ORDER BY 1",
        "SELECT name, ncol FROM pragma_table_list('T')",
        "SELECT m.name, c.name FROM sqlite_master m, pragma_table_info(m.name) c",
        "PRAGMA main.table_list",
    ],
)
def test_the_schema_has_only_what_a_file_would_have(connect: Connect, query: str) -> None:
    def answer(connection: Any) -> object:
        cursor = connection.execute(query)
        return cursor.description, sorted(cursor)

    connection = connect()
    with closing(sqlite3.connect(":memory:")) as file:
        for text in ("SELECT 1", "CREATE TABLE t(x)"):
            file.execute(text)
            connection.execute(text)
            assert answer(connection) == answer(file)


def test_a_script_goes_on_with_the_counters_of_its_last_statement(connect: Connect) -> None:
    connection = connect()
    connection.executescript(
        """
        CREATE TABLE t(x); BEGIN; INSERT INTO t VALUES (0), (0); INSERT INTO t VALUES (changes());
        INSERT INTO t VALUES (last_insert_rowid()); INSERT INTO t VALUES (total_changes()); COMMIT;
        """
    )
    assert connection.execute("SELECT x FROM t").fetchall() == [(0,), (0,), (2,), (3,), (4,)]


def test_without_a_transaction_the_sets_before_a_failure_stay(connect: Connect) -> None:
    connection = connect(isolation_level=None)
    connection.execute("CREATE TABLE t(x UNIQUE)")
    with pytest.raises(sqlite3.IntegrityError):
        connection.executemany("INSERT INTO t VALUES (?)", [(1,), (2,), (1,), (3,)])
    assert connection.execute("SELECT x FROM t").fetchall() == [(1,), (2,)]


@pytest.mark.parametrize("columns", ["(x INTEGER PRIMARY KEY)", "(x INT) STRICT"])
@pytest.mark.parametrize("clause", ["", "OR IGNORE"])
def test_without_a_transaction_a_statement_that_fails_leaves_no_row(
    connect: Connect, columns: str, clause: str
) -> None:
    connection = connect(isolation_level=None)
    connection.execute(f"CREATE TABLE t{columns}")
    with pytest.raises(sqlite3.IntegrityError):
        connection.execute(f"INSERT {clause} INTO t VALUES (1), ('no number')")
    assert connection.execute("SELECT x FROM t").fetchall() == []


def test_optimize_analyzes_what_needs_it_and_else_waits_for_nobody(connect: Connect) -> None:
    connection, holder = connect(timeout=0), connect()
    connection.executescript("CREATE TABLE t(x UNIQUE); INSERT INTO t VALUES (1); PRAGMA optimize")
    assert connection.execute("SELECT tbl FROM sqlite_stat1").fetchall() == [("t",)]
    holder.execute("BEGIN IMMEDIATE")
    assert connection.execute("PRAGMA optimize").fetchall() == []
    assert connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall() == [(0, 0, 0)]
    assert connection.execute("PRAGMA busy_timeout = 30").fetchall() == [(30,)]


def test_data_version_changes_when_another_connection_has_written(connect: Connect) -> None:
    watcher, versions = connect(), []
    for text in ("CREATE TABLE t(x)", "SELECT 1", "DROP TABLE t"):
        connect().execute(text)
        versions += watcher.execute("PRAGMA data_version").fetchone()
    assert versions[0] == versions[1] != versions[2]


def test_a_savepoint_outside_of_a_transaction_is_one(connect: Connect) -> None:
    one, other = connect(isolation_level=None), connect()
    one.execute("CREATE TABLE t(x)")
    for text in (
        "SAVEPOINT outer",
        "INSERT INTO t VALUES (1)",
        "SAVEPOINT inner",
        "INSERT INTO t VALUES (2)",
        "ROLLBACK TO inner",
    ):
        one.execute(text)
    assert other.execute("SELECT x FROM t").fetchall() == []
    one.execute("RELEASE outer")
    assert not one.in_transaction
    assert other.execute("SELECT x FROM t").fetchall() == [(1,)]


def test_settings_are_those_of_one_connection(connect: Connect) -> None:
    strict, careless = connect(isolation_level=None), connect(isolation_level=None)
    strict.execute("CREATE TABLE parent(id INTEGER PRIMARY KEY)")
    strict.execute("CREATE TABLE child(parent REFERENCES parent)")
    strict.execute("PRAGMA foreign_keys = ON")
    for _ in range(2):
        with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
            strict.execute("INSERT INTO child VALUES (7)")
        careless.execute("INSERT INTO child VALUES (7)")
    assert strict.execute("PRAGMA foreign_keys").fetchone() == (1,)
    assert careless.execute("PRAGMA journal_mode = DELETE").fetchone() == ("wal",)


def test_a_transaction_that_sqlite_rolls_back_is_over(connect: Connect) -> None:
    connection = connect()
    connection.execute("CREATE TABLE t(x UNIQUE ON CONFLICT ROLLBACK)")
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(sqlite3.IntegrityError):
        connection.execute("INSERT INTO t VALUES (1)")
    assert not connection.in_transaction
    assert connection.execute("SELECT * FROM t").fetchall() == []


def test_whoever_waits_too_long_for_a_transaction_is_told_that_the_database_is_locked(
    connect: Connect,
) -> None:
    holder, waiting = connect(), connect(timeout=0.2)
    holder.execute("CREATE TABLE t(x)")
    holder.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(sqlite3.OperationalError, match="database is locked"):
        waiting.execute("INSERT INTO t VALUES (2)")
    holder.commit()
    waiting.execute("INSERT INTO t VALUES (3)")
    waiting.commit()
    assert holder.execute("SELECT x FROM t").fetchall() == [(1,), (3,)]


def test_a_transaction_ends_with_a_connection_that_nobody_has_any_more(
    connect: Connect, url: str
) -> None:
    other = connect()
    other.execute("CREATE TABLE t(x)")
    forgotten = quorate.sql.connect(url)
    forgotten.execute("INSERT INTO t VALUES (1)")
    del forgotten
    other.execute("INSERT INTO t VALUES (2)")
    assert other.execute("SELECT x FROM t").fetchall() == [(2,)]


def test_a_transaction_that_was_lost_can_be_run_again(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timeouts, "IDLE_SECONDS", 0.05)
    silent, other = connect(), connect()
    silent.execute("CREATE TABLE t(x)")
    silent.execute("INSERT INTO t VALUES (1)")
    other.execute("INSERT INTO t VALUES (2)")
    other.commit()
    with pytest.raises(sqlite3.OperationalError, match="run it again") as caught:
        silent.execute("INSERT INTO t VALUES (3)")
    assert caught.value.sqlite_errorname == "SQLITE_ABORT_ROLLBACK"
    for text in ("INSERT INTO t VALUES (3)", "SELECT 1", "BEGIN", "PRAGMA foreign_keys = 1"):
        with pytest.raises(sqlite3.OperationalError, match="roll it back"):
            silent.execute(text)
    assert silent.in_transaction
    silent.rollback()
    silent.execute("INSERT INTO t VALUES (3)")
    silent.commit()
    assert other.execute("SELECT x FROM t").fetchall() == [(2,), (3,)]


def test_garbage_is_collected_while_another_thread_opens_a_connection(
    connect: Connect, url: str
) -> None:
    connect()  # so that there still is a client
    forgotten = quorate.sql.connect(url)
    forgotten.itself = forgotten
    del forgotten
    collector = threading.Thread(target=gc.collect)
    with links._lock:
        collector.start()
        collector.join(10)
        assert not collector.is_alive()


def test_parts_of_a_large_value_are_read_and_written(connect: Connect) -> None:
    connection = connect()
    connection.execute("CREATE TABLE t(x)")
    connection.execute("INSERT INTO t VALUES (zeroblob(1000000))")
    with connection.blobopen("t", "x", 1) as blob:
        blob.seek(-3, os.SEEK_END)
        blob.write(b"end")
        blob[0:2] = b"\xff\x00"
        assert (len(blob), blob[:3], blob[-3:]) == (1_000_000, b"\xff\x00\x00", b"end")
    assert connection.execute("SELECT typeof(x), length(x) FROM t").fetchone() == ("blob", 10**6)


@pytest.mark.parametrize("by_another", [False, True])
def test_an_open_blob_fails_once_its_value_has_changed(
    connect: Connect, *, by_another: bool
) -> None:
    connection = connect()
    with connection:
        connection.execute("CREATE TABLE t(x)")
        connection.execute("INSERT INTO t VALUES (CAST('old value' AS BLOB))")
    blob, second = (connection.blobopen("t", "x", 1) for _ in range(2))
    second.write(b"our")
    connection.execute("INSERT INTO t VALUES (1)")
    connection.commit()
    assert blob.read(3) == b"our"
    with connect() if by_another else connection as changing:
        changing.execute("UPDATE t SET x = CAST('new thing' AS BLOB) WHERE rowid = 1")
    for call in (blob.read, lambda: blob.write(b"!")):
        with pytest.raises(sqlite3.OperationalError, match="has changed"):
            call()
    assert connection.execute("SELECT x FROM t").fetchone() == (b"new thing",)


def test_without_autocommit_a_transaction_is_always_open(connect: Connect) -> None:
    connection, other = connect(autocommit=False), connect()
    assert connection.in_transaction
    connection.execute("CREATE TABLE t(x)")
    connection.rollback()
    assert connection.in_transaction
    connection.execute("CREATE TABLE u(x)")
    connection.commit()
    tables = "SELECT name FROM sqlite_master WHERE name IN ('t', 'u')"
    assert other.execute(tables).fetchall() == [("u",)]


def test_a_connection_belongs_to_its_thread(connect: Connect) -> None:
    caught: list[Exception] = []
    mine, everybodys = connect(), connect(check_same_thread=False)

    def use(connection: Any) -> None:
        try:
            connection.execute("SELECT 1")
        except sqlite3.ProgrammingError as error:
            caught.append(error)

    for connection in (mine, everybodys):
        thread = threading.Thread(target=use, args=(connection,))
        thread.start()
        thread.join()
    assert len(caught) == 1


@pytest.mark.parametrize(
    ("before", "verb"),
    [
        ("", ""),
        ("", "INSERT INTO t"),
        ("BEGIN", ""),
        ("BEGIN", "INSERT INTO t"),
        ("CREATE TEMP TABLE own(x)", "INSERT INTO own"),
    ],
)
def test_interrupt_stops_the_statement_of_another_thread(
    connect: Connect, before: str, verb: str
) -> None:
    connection = connect(check_same_thread=False, isolation_level=None)
    connection.executescript(f"CREATE TABLE t(x); {before}")
    stopped = threading.Event()

    def stop() -> None:
        while not stopped.wait(0.01):
            connection.interrupt()

    endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT max(x) FROM n"
    thread = threading.Thread(target=stop)
    thread.start()
    try:
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            connection.execute(f"{verb} {endless}")
    finally:
        stopped.set()
        thread.join()
    connection.rollback()
    connection.execute("INSERT INTO t VALUES ('the node has stopped it too')")


def test_a_dump_makes_the_same_database_in_a_file(connect: Connect) -> None:
    connection = connect()
    connection.executescript("CREATE TABLE t(x TEXT); INSERT INTO t VALUES ('it''s; here');")
    with closing(sqlite3.connect(":memory:")) as copy:
        copy.executescript("\n".join(connection.iterdump()))
        assert copy.execute("SELECT * FROM t").fetchall() == [("it's; here",)]


def test_a_dump_with_a_filter_has_only_what_matches(connect: Connect) -> None:
    connection = connect()
    connection.executescript("CREATE TABLE sale(x); CREATE TABLE t(x); INSERT INTO sale VALUES (7)")
    assert list(connection.iterdump(filter="sa%")) == [
        "BEGIN TRANSACTION;",
        "CREATE TABLE sale(x);",
        'INSERT INTO "sale" VALUES(7);',
        "COMMIT;",
    ]


@pytest.mark.parametrize(("size", "error"), [(1.0, TypeError), (1 << 64, OverflowError)])
def test_a_wrong_size_for_fetchmany_is_refused_and_costs_no_row(
    connect: Connect, size: object, error: type[Exception]
) -> None:
    cursor = connect().execute("VALUES (1), (2)")
    with pytest.raises(error):
        cursor.fetchmany(size)
    cursor.arraysize = size
    with pytest.raises(error):
        cursor.fetchmany()
    assert cursor.fetchmany(-1) == [(1,), (2,)]


@pytest.mark.parametrize(("autocommit", "expected"), [(False, ["ROLLBACK"]), (True, [])])
def test_closing_traces_the_rollback_of_a_connection_without_autocommit(
    connect: Connect, *, autocommit: bool, expected: list[str]
) -> None:
    connection, traced = connect(autocommit=autocommit), list[str]()
    connection.set_trace_callback(traced.append)
    connection.close()
    connection.close()
    assert traced == expected


def test_a_bad_trace_callback_does_not_keep_a_transaction_open(connect: Connect) -> None:
    connection = connect(autocommit=False)
    connection.execute("CREATE TABLE t(x)")
    connection.set_trace_callback(lambda _: asyncio.sleep(0))
    connection.close()
    connect(timeout=1).execute("CREATE TABLE t(x)")


def test_a_backup_is_a_database_of_sqlite3(connect: Connect) -> None:
    connection = connect()
    connection.executescript("CREATE TABLE t(x); INSERT INTO t VALUES (7);")
    with closing(sqlite3.connect(":memory:")) as copy:
        connection.backup(copy)
        assert copy.execute("SELECT * FROM t").fetchall() == [(7,)]


def test_a_text_that_is_none_leaves_the_transaction_open(connect: Connect) -> None:
    connection = connect()
    connection.execute("CREATE TABLE t(x)")
    connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(sqlite3.OperationalError, match="is not UTF-8"):
        connection.execute("SELECT CAST(x'ff' AS TEXT)")
    assert connection.execute("SELECT x FROM t").fetchall() == [(1,)]


def test_statements_call_functions_of_python(connect: Connect) -> None:
    def halved(number: int) -> float:
        return number / 2

    one, other = connect(), connect()
    other.execute("CREATE TABLE t(x)")
    one.create_function("halved", 1, halved)
    other.execute("INSERT INTO t VALUES (halved(5))")
    other.commit()
    assert other.execute("SELECT x FROM t WHERE halved(x) > 1").fetchall() == [(2.5,)]
    with pytest.raises(sqlite3.OperationalError, match=r"halved\(\) raised TypeError"):
        one.execute("SELECT halved('a')")
    with pytest.raises(sqlite3.OperationalError, match="unsafe use"):
        one.execute("CREATE INDEX i ON t(halved(x))")
    one.create_function("halved", 1, None)
    with pytest.raises(sqlite3.OperationalError, match="no such function"):
        one.execute("SELECT halved(1)")


def test_a_program_may_define_its_own_uuidv7(tmp_path: Path) -> None:
    # In another process, because a function stays known to all databases of this one.
    program = (
        "import quorate.sql; c = quorate.sql.connect('memory:'); "
        "c.create_function('uuidv7', 0, lambda: 'mine'); "
        "print(*c.execute('SELECT uuidv7()').fetchone()); c.close()"
    )
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert printed == "mine\n"


def test_what_nodes_can_t_do_is_refused_with_a_reason(connect: Connect) -> None:
    connection = connect()
    with pytest.raises(sqlite3.NotSupportedError, match="can't run on the nodes"):
        connection.create_aggregate("f", 0, object)
    for method in (connection.getconfig, connection.setconfig):
        with pytest.raises(sqlite3.NotSupportedError, match="use PRAGMA foreign_keys"):
            method(sqlite3.SQLITE_DBCONFIG_ENABLE_FKEY)
    with pytest.raises(sqlite3.ProgrammingError, match="one statement at a time"):
        connection.execute("SELECT 1; SELECT 2")


@pytest.mark.slow
def test_the_url_of_a_directory_names_the_database(tmp_path: Path) -> None:
    url = f"file:{tmp_path}/store?database=shop"
    connection = quorate.sql.connect(url)
    connection.execute("CREATE TABLE t(x)")
    connection.close()
    connection = quorate.sql.connect(url)
    assert connection.execute("SELECT * FROM t").fetchall() == []
    connection.close()


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("shop.db", "invalid database URL"),
        (
            "quorate://me:secret@127.0.0.1:7400",
            "^'quorate://me@127.0.0.1:7400' has no database name",
        ),
        ("memory:a/b?mode=ro", "unknown option 'mode'"),
    ],
)
def test_a_wrong_url_is_refused(url: str, reason: str) -> None:
    with pytest.raises(sqlite3.ProgrammingError, match=reason):
        quorate.sql.connect(url)


@pytest.mark.slow
def test_clients_of_a_cluster_need_no_sqlite_of_their_own() -> None:
    code = (
        "import sys, quorate.sql; assert 'quorate.client' not in sys.modules; "
        "quorate.sql.connect; assert 'apsw' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["one answer", "stream", "transaction"])
def test_a_cursor_keeps_a_large_result_out_of_memory(
    connect: Connect, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    monkeypatch.setattr(spooled_rows, "MEMORY_BYTES", 100_000)
    if way != "one answer":
        monkeypatch.setattr("quorate.sql.server.statements.connection.RESULT_BYTES_MAX", 200_000)
        monkeypatch.setattr("quorate.sql.server.statements.connection.PART_BYTES", 200_000)
    connection, count = connect(isolation_level=None), 20_000
    connection.execute(
        f"CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n "
        f"WHERE i < {count}) SELECT i, printf('%050d', i) FROM n"
    )
    connection.executescript("BEGIN" if way == "transaction" else "")
    tracemalloc.start()
    try:
        cursor = connection.execute("SELECT * FROM t")
        connection.execute("DELETE FROM t WHERE i = 1")
        gc.collect()
        held = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert held < count * 40
    assert cursor.fetchall() == [(each, f"{each:050}") for each in range(1, count + 1)]


COUNTING = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) "


@pytest.fixture
def small_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("RESULT_BYTES_MAX", "PART_BYTES"):
        monkeypatch.setattr(f"quorate.sql.server.statements.connection.{name}", 20_000)


@pytest.mark.usefixtures("small_answers")
@pytest.mark.parametrize("begin", ["", "BEGIN", "BEGIN IMMEDIATE"])
def test_a_cursor_fetches_rows_when_they_are_wanted(connect: Connect, begin: str) -> None:
    connection = connect(isolation_level=None)
    connection.executescript(f"CREATE TABLE t(x); {begin}")
    endless = connection.execute(f"{COUNTING} SELECT i FROM n")
    assert endless.fetchmany(9_000) == [(each,) for each in range(1, 9_001)]
    endless.close()
    connection.execute("INSERT INTO t VALUES (1)")
    connection.commit()
    endless = connection.execute(f"{COUNTING} SELECT i FROM n")
    assert connect().execute("SELECT * FROM t").fetchall() == [(1,)]
    connection.close()


@pytest.mark.usefixtures("small_answers")
@pytest.mark.parametrize("begin", ["", "BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_an_error_in_a_late_row_is_raised_when_the_cursor_gets_there(
    connect: Connect, begin: str, *, is_interrupted: bool
) -> None:
    connection = connect(isolation_level=None)
    connection.executescript(f"CREATE TABLE t(x); {begin}")
    cursor = connection.execute(f"{COUNTING} SELECT json(iif(i < 9000, i, 'bad')) FROM n")
    if is_interrupted:
        connection.commit()
        assert connection.execute("SELECT 1").fetchall() == [(1,)]
    assert len(cursor.fetchmany(5_000)) == 5_000
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match="malformed JSON"):
            cursor.fetchall()


def test_a_change_that_gets_no_lock_leaves_no_immediate_transaction(connect: Connect) -> None:
    one, other = connect(), connect(isolation_level="IMMEDIATE", timeout=0)
    one.executescript("CREATE TABLE t(x); BEGIN IMMEDIATE")
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        other.execute("INSERT INTO t VALUES (1)")
    assert not other.in_transaction


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t VALUES (zeroblob(1001))",
        "UPDATE t SET x = hex(x)",
        "CREATE TABLE u AS SELECT zeroblob(1001)",
    ],
)
def test_a_statement_cannot_store_a_value_above_the_limit(
    connect: Connect, monkeypatch: pytest.MonkeyPatch, statement: str
) -> None:
    connection = connect(isolation_level=None)
    connection.execute("CREATE TABLE t AS SELECT zeroblob(2000) AS x")
    monkeypatch.setattr(table_diff, "ROW_BYTES_MAX", 1000)
    with pytest.raises(sqlite3.Error, match="the limit is 1000"):
        connection.execute(statement)
    connection.execute("UPDATE t SET x = substr(x, 2)")  # it was too large before
    assert connection.execute("SELECT length(x) FROM t").fetchall() == [(1999,)]
