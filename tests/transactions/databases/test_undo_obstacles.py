"""Settings, rights, constraints and other writers never make an automatic undo inexact."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

import pytest
from sqlalchemy import Engine, NullPool, create_engine
from sqlalchemy.exc import DBAPIError
from tests.transactions.databases.test_undo import allow
from tests.transactions.databases.test_undo_exactness import DRIVERS, run
from tests.waiting import until

from quorate import Client
from quorate.errors import ConfigurationError, InvalidRequest, RowChanged, TransactionConflict
from quorate.transactions.databases.undo import branch as branches
from quorate.transactions.databases.undo import restore
from quorate.transactions.databases.undo.catalogs import postgresql as catalog

pytestmark = pytest.mark.peer

SEAT: Final = "CREATE TABLE seat (id INT PRIMARY KEY, fee INT)"
BAG: Final = (
    "CREATE TABLE bag (id INT PRIMARY KEY, seat INT, FOREIGN KEY (seat) REFERENCES seat (id))"
)
CHECKS_OFF: Final = {
    "postgresql": "SET session_replication_role = replica",
    "mysql": "SET foreign_key_checks = 0",
    "sqlite": "PRAGMA foreign_keys = 0",
}
servers = pytest.mark.parametrize("engine", ["postgresql", "mysql"], indirect=True)
postgresql = pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
mariadb = pytest.mark.parametrize("engine", ["mysql"], indirect=True)
sqlite = pytest.mark.parametrize("engine", ["sqlite"], indirect=True)


@pytest.fixture(params=DRIVERS)
def engine(
    request: pytest.FixtureRequest, own_databases: Callable[[str], str], tmp_path: Path
) -> Iterator[Engine]:
    """An engine for a database that has only the table `seat`. Its connections are always new."""
    driver = DRIVERS[request.param]
    url = own_databases(driver) if driver else f"sqlite:///{tmp_path}/database"
    made = create_engine(url, poolclass=NullPool)
    run(made, SEAT, "INSERT INTO seat VALUES (1, 10)")
    yield made
    if request.param == "postgresql":
        schemas = run(
            made, "SELECT nspname FROM pg_namespace WHERE nspname !~ '^(pg|information)_'"
        )
        run(made, *(f"DROP SCHEMA {name} CASCADE" for (name,) in schemas))
        run(made, "CREATE SCHEMA public", "GRANT ALL ON SCHEMA public TO PUBLIC")
    elif driver:
        run(made, f"DROP DATABASE {made.url.database}", f"CREATE DATABASE {made.url.database}")


def like(engine: Engine, **arguments: Any) -> Engine:
    """Return an engine for the same database that connects with other arguments."""
    return create_engine(engine.url, poolclass=NullPool, connect_args=arguments)


def new_user(engine: Engine) -> tuple[str, Engine]:
    """Return a user without rights, and an engine that logs in as it."""
    name = f"user_{uuid4().hex[:12]}"
    run(engine, f"CREATE USER {name}")
    return name, create_engine(engine.url.set(username=name), poolclass=NullPool)


def commit(engine: Engine, *statements: str) -> Callable[[], None]:
    """Run statements with undo, where COMMIT commits. Return what undoes them all."""
    name = uuid4().hex

    async def change() -> int:
        branch = await branches.open_undoable(engine, name, allow)
        connection: Any = branch.connection
        try:
            for text in (*statements, "COMMIT"):
                if text == "COMMIT":
                    await asyncio.to_thread(connection.commit)
                else:
                    connection.exec_driver_sql(text)
        finally:
            await branch.rollback()
        return branch.number

    def undo() -> None:
        for number in range(last, 0, -1):
            asyncio.run(branches.undo(engine, name, number))

    last = asyncio.run(change())
    return undo


def rows(engine: Engine, table: str = "seat") -> list[tuple[Any, ...]]:
    return run(engine, f"SELECT * FROM {table} ORDER BY 1")


@postgresql
@pytest.mark.parametrize("has_other_row", [False, True])
def test_an_update_that_misses_a_row_whose_key_changes_is_a_conflict(
    engine: Engine, *, has_other_row: bool
) -> None:
    if has_other_row:
        run(engine, "INSERT INTO seat VALUES (5, 10)")
    waits = "SELECT 1 FROM pg_locks WHERE NOT granted AND {} = ANY (pg_blocking_pids(pid))"
    with ThreadPoolExecutor(1) as threads, engine.connect() as other:
        other.exec_driver_sql("UPDATE seat SET id = 2 WHERE id = 1")
        holder = other.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        update = threads.submit(commit, engine, "UPDATE seat SET fee = fee + 5")
        until(lambda: run(engine, waits.format(holder)))
        other.commit()
        with pytest.raises(TransactionConflict, match="key"):
            update.result()
    assert run(engine, "SELECT DISTINCT fee FROM seat") == [(10,)]


@pytest.mark.slow
@mariadb
def test_a_limit_for_queries_hides_no_rows_from_the_undo(engine: Engine) -> None:
    limited = like(engine, init_command="SET sql_select_limit = 1")
    upsert = "INSERT INTO seat VALUES (1, 0), (2, 0), (3, 0) ON DUPLICATE KEY UPDATE fee = 7"
    undo = commit(limited, upsert, "COMMIT", "UPDATE seat SET fee = 1", "DELETE FROM seat")
    undo()
    assert rows(engine) == [(1, 10)]


@pytest.mark.slow
@mariadb
def test_a_column_that_was_generated_in_a_time_zone_keeps_its_value(engine: Engine) -> None:
    tokyo, lima = (like(engine, init_command=f"SET time_zone = '{z}:00'") for z in ("+09", "-05"))
    run(tokyo, "ALTER TABLE seat ADD at TIMESTAMP NULL, ADD day DATE AS (DATE(at)) STORED")
    run(tokyo, "UPDATE seat SET at = '2024-03-01 02:00'")
    before = rows(engine)
    for statement in ("UPDATE seat SET fee = 0", "DELETE FROM seat"):
        commit(tokyo, statement)()
        with pytest.raises(InvalidRequest, match="could not be undone"):
            commit(lima, statement)
        assert rows(engine) == before


@pytest.mark.slow
def test_a_deposit_that_equals_the_withdrawal_is_not_taken_for_the_undo(engine: Engine) -> None:
    undo = commit(engine, "UPDATE seat SET fee = fee - 3")
    run(engine, "UPDATE seat SET fee = fee + 3")
    with pytest.raises(RowChanged, match="changed by somebody"):
        undo()


@sqlite
def test_without_foreign_keys_only_rows_of_others_keep_their_parent(engine: Engine) -> None:
    run(engine, BAG)
    undo = commit(
        engine, "INSERT INTO bag VALUES (1, 2)", "COMMIT", "INSERT INTO seat VALUES (2, 0)"
    )
    run(engine, "INSERT INTO bag VALUES (2, 2)")
    with pytest.raises(RowChanged, match="bag refer to"):
        undo()
    run(engine, "DELETE FROM bag WHERE id = 2")
    undo()
    assert (rows(engine), rows(engine, "bag")) == ([(1, 10)], [])


@postgresql
def test_trailing_spaces_come_back(engine: Engine) -> None:
    run(engine, "CREATE DOMAIN padded AS bpchar", "ALTER TABLE seat ADD a bpchar, ADD b padded")
    run(engine, "UPDATE seat SET a = 'a  ', b = 'b '", "INSERT INTO seat VALUES (2, 0)")
    commit(engine, "UPDATE seat SET a = 'a' WHERE id = 1", "COMMIT", "DELETE FROM seat")()
    assert rows(engine) == [(1, 10, "a  ", "b "), (2, 0, None, None)]


@postgresql
def test_a_record_without_trailing_spaces_is_undone(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(engine, "ALTER TABLE seat ADD a bpchar DEFAULT 'a  '")
    with monkeypatch.context() as earlier:
        earlier.setattr(catalog, "COLUMNS", catalog.COLUMNS.replace("modifier < 0", "false"))
        undo = commit(engine, "UPDATE seat SET fee = 0")
    vars(engine)[branches.CATALOG].tables.clear()
    undo()
    assert rows(engine) == [(1, 10, "a  ")]


@postgresql
def test_a_branch_with_a_role_of_its_own_is_committed_in_two_phases(engine: Engine) -> None:
    (role, _), (user, own) = new_user(engine), new_user(engine)
    run(engine, f"GRANT {role} TO {user}", f"GRANT ALL ON seat TO {role}")
    with Client("memory:") as client, client.transaction() as tx:
        connection = tx.enlist(own)
        connection.exec_driver_sql(f"SET LOCAL ROLE {role}")
        connection.exec_driver_sql("UPDATE seat SET fee = 0")
        tx.put("key", "value")
    until(lambda: rows(engine) == [(1, 0)])


@pytest.mark.slow
@mariadb
def test_triggers_let_others_write_to_locked_tables(engine: Engine) -> None:
    asyncio.run(branches.set_triggers(engine))
    run(engine, "LOCK TABLES seat WRITE", "INSERT INTO seat VALUES (2, 20)", "UNLOCK TABLES")
    commit(engine, "UPDATE seat JOIN seat other ON other.id = seat.id SET seat.fee = 0")()
    assert rows(engine) == [(1, 10), (2, 20)]
    asyncio.run(branches.set_triggers(engine, remove=True))
    assert run(engine, "SHOW TABLES LIKE 'quorate_changes'") == []


@pytest.mark.slow
@mariadb
def test_a_join_that_leaves_a_row_as_it_is_records_no_new_time(engine: Engine) -> None:
    run(engine, "ALTER TABLE seat ADD at TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6)")
    run(engine, BAG, "INSERT INTO bag VALUES (1, 1)")
    asyncio.run(branches.set_triggers(engine))
    joined = "UPDATE seat JOIN bag ON bag.seat = seat.id SET seat.fee = 0, bag.id = 2"
    commit(engine, "UPDATE seat SET fee = 0", joined)()
    assert rows(engine) == [(1, 10, None)]


@postgresql
def test_a_table_with_triggers_becomes_a_partition_and_is_recorded_once(engine: Engine) -> None:
    run(engine, "CREATE TABLE whole (id INT PRIMARY KEY, fee INT) PARTITION BY RANGE (id)")
    run(engine, "CREATE TABLE half (id INT PRIMARY KEY, fee INT) PARTITION BY RANGE (id)")
    asyncio.run(branches.set_triggers(engine))
    run(engine, "ALTER TABLE half ATTACH PARTITION seat FOR VALUES FROM (0) TO (9)")
    run(engine, "ALTER TABLE whole ATTACH PARTITION half FOR VALUES FROM (0) TO (9)")
    commit(engine, "DO 'BEGIN UPDATE whole SET fee = 0; END'")()
    assert rows(engine) == [(1, 10)]
    asyncio.run(branches.set_triggers(engine, remove=True))
    assert run(engine, "SELECT tgname FROM pg_trigger WHERE NOT tgisinternal") == []


@postgresql
def test_a_row_that_breaks_an_unvalidated_check_is_refused(engine: Engine) -> None:
    run(engine, "INSERT INTO seat VALUES (2, 0)", "ALTER TABLE seat ADD CHECK (fee > 0) NOT VALID")
    with pytest.raises(InvalidRequest, match="seat_fee_check"):
        commit(engine, "UPDATE seat SET fee = 5")
    commit(engine, "UPDATE seat SET fee = 5 WHERE id = 1")()
    assert rows(engine) == [(1, 10), (2, 0)]


@pytest.mark.slow
def test_an_orphan_is_changed_only_where_it_could_be_put_back(engine: Engine) -> None:
    dialect = engine.dialect.name
    run(engine, BAG, "ALTER TABLE bag ADD weight INT")
    run(engine, CHECKS_OFF[dialect], "INSERT INTO bag VALUES (1, 99, 0), (2, 1, 0)")
    checks_on = ["PRAGMA foreign_keys = 1"] if dialect == "sqlite" else []
    for statement in ("DELETE FROM bag", "UPDATE bag SET seat = 1"):
        with pytest.raises(InvalidRequest, match="could not be undone"):
            commit(engine, *checks_on, statement)
    commit(engine, *checks_on, "UPDATE bag SET weight = 1")()
    commit(engine, *checks_on, "DELETE FROM bag WHERE id = 2", "DELETE FROM seat")()
    assert rows(engine, "bag") == [(1, 99, 0), (2, 1, 0)]


@pytest.mark.slow
@servers
def test_an_insert_is_refused_until_its_user_may_delete(engine: Engine) -> None:
    commit(engine)  # which creates the table of records
    user, own = new_user(engine)
    run(engine, f"GRANT ALL ON quorate_undo TO {user}")
    run(engine, f"GRANT SELECT, INSERT, UPDATE ON seat TO {user}")
    with pytest.raises(InvalidRequest, match="denied"):
        commit(own, "INSERT INTO seat VALUES (2, 0)")
    commit(own, "UPDATE seat SET fee = 0")()
    run(engine, f"GRANT DELETE ON seat TO {user}")
    commit(own, "INSERT INTO seat VALUES (2, 0)")()
    assert rows(engine) == [(1, 10)]


@postgresql
def test_an_insert_is_refused_if_no_policy_lets_it_be_deleted(engine: Engine) -> None:
    user, own = new_user(engine)
    run(
        engine,
        f"GRANT CREATE ON SCHEMA public TO {user}; GRANT ALL ON seat TO {user}",
        "ALTER TABLE seat ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY reading ON seat FOR SELECT USING (true)",
        "CREATE POLICY adding ON seat FOR INSERT WITH CHECK (true)",
    )
    with pytest.raises(InvalidRequest, match="could not be undone"):
        commit(own, "INSERT INTO seat VALUES (2, 0)")
    assert rows(engine) == [(1, 10)]


@postgresql
def test_types_need_not_be_in_the_search_path_of_the_undo(engine: Engine) -> None:
    run(engine, "CREATE SCHEMA extensions", "CREATE EXTENSION ltree SCHEMA extensions")
    run(engine, "CREATE TABLE tree (path extensions.ltree PRIMARY KEY, more extensions.ltree[])")
    visible = "SET LOCAL search_path = public, extensions"
    commit(
        engine, visible, "INSERT INTO tree VALUES ('a')", "COMMIT", "UPDATE tree SET more = '{}'"
    )()
    assert rows(engine, "tree") == []


@postgresql
def test_users_with_schemas_of_their_own_have_their_own_records(engine: Engine) -> None:
    for user, own in (new_user(engine), new_user(engine)):
        run(engine, f"CREATE SCHEMA {user} AUTHORIZATION {user}")
        run(own, SEAT)
        commit(own, "INSERT INTO seat VALUES (1, 0)")
    ((name,),) = run(own, "SELECT name FROM quorate_undo WHERE name <> ''")
    ((database_id,),) = run(own, "SELECT settings FROM quorate_undo WHERE name = ''")
    asyncio.run(branches.undo(engine, name, 1, database_id))  # as a worker that sees both
    assert rows(own) == []


@postgresql
def test_a_user_without_rights_on_the_records_is_told_the_grant(engine: Engine) -> None:
    commit(engine)  # which creates the table of records
    user, own = new_user(engine)
    run(engine, f"GRANT CREATE ON SCHEMA public TO {user}")
    with pytest.raises(ConfigurationError, match="GRANT SELECT"):
        commit(own)


@pytest.mark.slow
@servers
def test_an_undo_reports_a_lock_that_stays(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    undo = commit(engine, "UPDATE seat SET fee = 0")
    with engine.connect() as hung, monkeypatch.context() as impatient:
        impatient.setattr(restore, "LOCK_SECONDS", 0.01 if engine.name == "postgresql" else 0)
        hung.exec_driver_sql("UPDATE seat SET fee = 1")
        with pytest.raises(DBAPIError, match=r"(?i)lock (wait )?timeout"):
            undo()
    undo()
    assert rows(engine) == [(1, 10)]


@sqlite
@pytest.mark.parametrize(("kind", "is_same"), [("BIGINT", True), ("TEXT", False)])
def test_a_type_counts_by_its_affinity(engine: Engine, kind: str, *, is_same: bool) -> None:
    undo = commit(engine, "UPDATE seat SET fee = 0")
    run(engine, f"CREATE TABLE copy (id INTEGER PRIMARY KEY, fee {kind})")
    run(engine, "INSERT INTO copy SELECT * FROM seat", "DROP TABLE seat")
    run(engine, "ALTER TABLE copy RENAME TO seat")
    with suppress(RowChanged):
        undo()
    assert rows(engine) == [(1, 10 if is_same else "0")]


@mariadb
def test_a_delete_is_refused_if_its_cascades_may_be_hidden(engine: Engine) -> None:
    commit(engine)  # which creates the table of records
    user, own = new_user(engine)
    run(engine, BAG.replace("(id))", "(id) ON DELETE CASCADE)"), "INSERT INTO bag VALUES (1, 1)")
    run(engine, f"GRANT ALL ON quorate_undo TO {user}", f"GRANT ALL ON seat TO {user}")
    with pytest.raises(InvalidRequest, match="may be hidden"):
        commit(own, "DELETE FROM seat")
    run(engine, f"GRANT SELECT, DELETE ON * TO {user}")
    with pytest.raises(InvalidRequest, match="cascade"):
        commit(own, "DELETE FROM seat")
    assert rows(engine, "bag") == [(1, 1)]


@mariadb
def test_a_trigger_is_found_without_the_privilege_for_triggers(engine: Engine) -> None:
    commit(engine)
    user, own = new_user(engine)
    run(engine, "CREATE TRIGGER t BEFORE UPDATE ON seat FOR EACH ROW SET NEW.fee = 1")
    run(engine, f"GRANT SELECT, INSERT, UPDATE, DELETE ON * TO {user}")
    with pytest.raises(InvalidRequest, match="triggers"):
        commit(own, "UPDATE seat SET fee = 0")


@pytest.mark.parametrize("engine", ["mysql", "sqlite"], indirect=True)
def test_a_migration_may_move_columns(engine: Engine) -> None:
    run(engine, "INSERT INTO seat VALUES (2, 20)")
    undo = commit(
        engine,
        "UPDATE seat SET fee = 11 WHERE id = 1",
        "DELETE FROM seat WHERE id = 2",
        "INSERT INTO seat VALUES (3, 30)",
    )
    run(
        engine,
        "CREATE TABLE moved (fee INT, id INT PRIMARY KEY)",
        "INSERT INTO moved SELECT fee, id FROM seat",
        "DROP TABLE seat",
        "ALTER TABLE moved RENAME TO seat",
    )
    undo()
    assert run(engine, "SELECT id, fee FROM seat ORDER BY id") == [(1, 10), (2, 20)]


@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
def test_a_local_commit_that_was_refused_may_be_caught(engine: Engine) -> None:
    run(engine, "ALTER TABLE seat ADD UNIQUE (fee) INITIALLY DEFERRED")
    with Client("memory:") as client, client.transaction() as tx:
        connection = tx.enlist(engine, undo=True)
        connection.exec_driver_sql("INSERT INTO seat VALUES (2, 10)")
        with pytest.raises(DBAPIError):
            connection.commit()
        connection.rollback()
        connection.exec_driver_sql("INSERT INTO seat VALUES (2, 20)")
    assert run(engine, "SELECT fee FROM seat ORDER BY id") == [(10,), (20,)]
