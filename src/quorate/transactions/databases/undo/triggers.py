"""Row triggers that record what any statement changes, in a temporary table of its connection.

PostgreSQL and MariaDB get them by `install`, and they do nothing for other connections. In SQLite
they are temporary, and end with the statement.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from quorate.transactions.databases.undo.catalogs import (
    current_table,
    mysql,
    postgresql,
    references,
)
from quorate.transactions.databases.undo.changes import ROWS_MAX, Changes
from quorate.transactions.databases.undo.functions import Functions
from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.returning import packed, row_of
from quorate.transactions.databases.undo.statements import Statement
from quorate.transactions.databases.undo.tables import HOLE, Row, Table, refuse

COMMAND: Final = "`quorate transaction triggers`"
LOG: Final = "quorate_changes"
MYSQL_LOG: Final = (
    "(id BIGINT AUTO_INCREMENT PRIMARY KEY, source TEXT, old_row LONGTEXT, new_row LONGTEXT) "
    "ENGINE=InnoDB"
)
EVENTS: Final = {"INSERT": ("NEW",), "UPDATE": ("OLD", "NEW"), "DELETE": ("OLD",)}
FUNCTION: Final = f"""
CREATE OR REPLACE FUNCTION {HOLE}.quorate_undo() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    -- An attached partition has several of these triggers. The first one records.
    IF TG_NAME <> '{postgresql.TRIGGER}' THEN
        IF EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = TG_RELID AND tgname < TG_NAME
            AND {postgresql.IS_OWN_TRIGGER} AND tgenabled = 'A') THEN RETURN NULL; END IF;
    END IF;
    INSERT INTO pg_temp.{LOG} (source, old_row, new_row) VALUES (TG_RELID, OLD::text, NEW::text);
    RETURN NULL;
END $$
"""
IS_RECORDED: Final = (
    f"EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND {postgresql.IS_OWN_TRIGGER} "
    "AND tgenabled = 'A')"
)
WRITTEN: Final = f"""
SELECT n.nspname::text, c.relname::text, {IS_RECORDED}, mode <> 'RowExclusiveLock'
FROM pg_locks JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace
WHERE pid = pg_backend_pid() AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'SIReadLock')
    AND relkind IN ('r', 'p', 'f', 'm') AND relname <> '{LOG}' AND nspname <> 'pg_catalog'
"""
"""The tables that this transaction has locked to change them, and whether by more than DML."""
CATALOG_CHANGES: Final = """
SELECT sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)
    + pg_stat_get_xact_tuples_deleted(oid))::int8, current_setting('track_counts')::bool
FROM pg_class WHERE oid < 16384 AND relkind = 'r'
"""
TABLES: Final = {
    "postgresql": "SELECT nspname::text, relname::text FROM pg_class c JOIN pg_namespace n "
    "ON n.oid = relnamespace WHERE relkind IN ('r', 'p') AND relpersistence <> 't' "
    "AND c.oid >= 16384 AND (SELECT bool_or(tgparentid = 0) FROM pg_trigger WHERE tgrelid = c.oid "
    f"AND {postgresql.IS_OWN_TRIGGER}) IS NOT FALSE ORDER BY relispartition, 1, 2",
    "mysql": "SELECT table_schema, table_name FROM information_schema.tables "
    "WHERE table_schema = DATABASE() AND table_type <> 'VIEW' ORDER BY 2",
}


def tables_of(queries: Queries) -> list[tuple[str, ...]]:
    """Return the program's tables in a database."""
    return [
        each for each in queries.run(TABLES[queries.dialect]) if not each[1].startswith("quorate_")
    ]


def install(queries: Queries, name: tuple[str, ...]) -> None:
    """Give a table its triggers, or renew them. Raises InvalidRequest if undo refuses the table."""
    table = current_table(queries, name)
    if queries.dialect == "mysql":
        _drop_mysql_triggers(queries, name)
        # LOCK TABLES needs each table that a trigger names. The temporary one hides this one.
        queries.run(f"CREATE TABLE IF NOT EXISTS {queries.quoted(name[0], LOG)} {MYSQL_LOG}")
        for event, body in _mysql_bodies(table).items():
            own = mysql.TRIGGER + hashlib.sha256(f"{event} {name[1]}".encode()).hexdigest()[:24]
            trigger = queries.quoted(name[0], own)
            queries.run(f"DROP TRIGGER IF EXISTS {trigger}")  # a renamed table has kept it
            queries.run(
                f"CREATE TRIGGER {trigger} AFTER {event} ON {table.name} FOR EACH ROW {body}"
            )
    elif table.parts == name:  # partitions get those of their table
        remove(queries, name)
        schema = queries.quoted(name[0])
        queries.run(FUNCTION.replace(HOLE, schema))
        oid = table.version.partition(" ")[0]
        trigger = postgresql.TRIGGER + ("" if table.only else f"_{oid}")
        queries.run(
            f"CREATE TRIGGER {trigger} AFTER INSERT OR UPDATE OR DELETE ON {table.name} "
            "FOR EACH ROW WHEN (current_setting('quorate.recording', true) = 'on') "
            f"EXECUTE FUNCTION {schema}.quorate_undo()"
        )
        queries.run(f"ALTER TABLE {table.name} ENABLE ALWAYS TRIGGER {trigger}")


def remove(queries: Queries, name: tuple[str, ...]) -> None:
    """Take the triggers from a table."""
    if queries.dialect == "postgresql":
        for (trigger,) in queries.run(
            f"SELECT tgname::text FROM pg_trigger WHERE tgrelid = to_regclass({HOLE}) "
            f"AND {postgresql.IS_OWN_TRIGGER} AND tgparentid = 0",
            queries.quoted(*name),
        ):
            queries.run(f"DROP TRIGGER IF EXISTS {trigger} ON {queries.quoted(*name)}")
        with suppress(queries.error), queries.atomically():  # other tables may still need it
            queries.run(f"DROP FUNCTION IF EXISTS {queries.quoted(name[0])}.quorate_undo()")
        return
    _drop_mysql_triggers(queries, name)
    if not queries.run(
        f"SELECT 1 FROM information_schema.triggers WHERE trigger_schema = {HOLE} "
        f"AND INSTR(trigger_name, '{mysql.TRIGGER}') = 1",
        name[0],
    ):
        # DROP TABLE would take the connection's temporary table, if it has one.
        queries.run(f"DROP TEMPORARY TABLE IF EXISTS {queries.quoted(name[0], LOG)}")
        queries.run(f"DROP TABLE IF EXISTS {queries.quoted(name[0], LOG)}")


def _drop_mysql_triggers(queries: Queries, name: tuple[str, ...]) -> None:
    for trigger, _ in queries.run(mysql.TRIGGERS, *name):
        if trigger.startswith(mysql.TRIGGER):
            queries.run(f"DROP TRIGGER {queries.quoted(name[0], trigger)}")


@contextmanager
def recording(queries: Queries, changes: Changes, statement: Statement, why: str) -> Iterator[None]:
    """Log all that the body changes. Raises InvalidRequest, and then it has changed nothing."""
    record = {"postgresql": _postgresql, "mysql": _mysql, "sqlite": _sqlite}[queries.dialect]
    logged = len(changes.log)
    try:
        with queries.atomically("quorate_recording"), record(queries, changes, statement, why):
            yield
    except Exception:
        del changes.log[logged:]
        raise


@contextmanager
def _postgresql(
    queries: Queries, changes: Changes, statement: Statement, why: str
) -> Iterator[None]:
    if not queries.run(f"SELECT 1 FROM pg_trigger WHERE {postgresql.IS_OWN_TRIGGER} LIMIT 1"):
        statement.refuse(f"{why}, so it needs the triggers of {COMMAND}")
    if queries.run(f"SELECT to_regclass('pg_temp.{LOG}') IS NULL")[0][0]:
        queries.run(
            f"CREATE TEMPORARY TABLE {LOG} (id bigint GENERATED ALWAYS AS IDENTITY, source oid, "
            "old_row text, new_row text) ON COMMIT DELETE ROWS"
        )
        queries.run(f"GRANT ALL ON pg_temp.{LOG} TO PUBLIC")  # for functions of other roles
    queries.run("SET LOCAL quorate.recording = 'on'")
    catalog = queries.run(CATALOG_CHANGES)
    yield
    if queries.run(CATALOG_CHANGES) != catalog or not catalog[0][1]:
        statement.refuse("it changes definitions or large objects, or track_counts is off")
    if queries.run("SELECT current_setting('quorate.recording')") != [("on",)]:
        statement.refuse("it has reset the settings of the session")
    queries.run("SET LOCAL quorate.recording = 'off'")
    for schema, bare, is_recorded, is_altered in queries.run(WRITTEN):
        current_table(queries, (schema, bare))
        if is_altered or not is_recorded:
            reason = "is truncated or altered" if is_altered else f"lacks the triggers of {COMMAND}"
            statement.refuse(f"{why}, and the table {schema}.{bare} {reason}")
    changes.check_size(queries.run(f"SELECT count(*) FROM pg_temp.{LOG}")[0][0])
    found: list[tuple[Any, ...]] = []
    for oid, *name in queries.run(
        "SELECT c.oid::int8, nspname::text, relname::text FROM pg_class c JOIN pg_namespace n "
        f"ON n.oid = relnamespace WHERE c.oid IN (SELECT source FROM pg_temp.{LOG})"
    ):
        table, kind = current_table(queries, tuple(name)), queries.quoted(*name)
        old, new = (
            f"CASE WHEN {row} IS NOT NULL THEN (SELECT {packed(table, 'r.')} "
            f"FROM unnest(ARRAY[{row}::{kind}]) AS r) END AS {row}"
            for row in ("quorate_old", "quorate_new")
        )
        rows = queries.run(
            f"WITH gone (quorate_id, quorate_old, quorate_new) AS (DELETE FROM pg_temp.{LOG} "
            f"WHERE source = {oid} RETURNING id, old_row, new_row) "
            f"SELECT quorate_id, {table.settings} AS settings, {old}, {new} FROM gone"
        )
        found += [(*row, table) for row in rows]
    for _, settings, before, after, table in sorted(found, key=lambda row: row[0]):
        changes.add(table, settings, [(row_of(table, before), row_of(table, after))])


def _mysql_bodies(table: Table) -> dict[str, str]:
    """Return the statement of each of a table's triggers."""
    bodies = {}
    for event, rows in EVENTS.items():
        old, new = (
            f"COALESCE(JSON_ARRAY({', '.join(table.selection(f'{row}.'))}), '[]')"
            if row in rows
            else "NULL"
            for row in ("OLD", "NEW")
        )
        bodies[event] = (
            f"IF @quorate_recording THEN INSERT INTO {LOG} (source, old_row, new_row) "
            f"VALUES ('{table.label}', {old}, {new}); END IF"
        )
    return bodies


def _mysql_tables(queries: Queries, statement: Statement, why: str) -> dict[str, Table]:
    """Return all tables that a statement may change, by their labels. They must have triggers."""
    functions = Functions(queries)
    names = functions.reach(statement.names, with_views=True)
    if "IGNORE" in statement.words or any(map(functions.is_hidden, names)):
        statement.refuse(f"{why}, and it has IGNORE, or a function or view that can't be read")
    tables = {}
    for schema, bare, is_here in queries.run(
        "SELECT table_schema, table_name, table_schema = DATABASE() FROM information_schema.tables "
        f"WHERE table_schema NOT IN {mysql.SYSTEM}"
    ):
        if bare.lower() not in names or not (is_here or schema.lower() in names):
            continue
        kind = f"SELECT table_type FROM information_schema.tables WHERE {mysql.OF_TABLE}"
        if queries.run(kind, schema, bare) == [("VIEW",)]:
            continue
        table = current_table(queries, (schema, bare))
        installed = {body for _, body in queries.run(mysql.TRIGGERS, schema, bare)}
        if not is_here or installed != set(_mysql_bodies(table).values()):
            statement.refuse(
                f"{why}, and the table {table.name} lacks current triggers of {COMMAND}"
            )
        tables[table.label] = table
    return tables


@contextmanager
def _mysql(queries: Queries, changes: Changes, statement: Statement, why: str) -> Iterator[None]:
    tables = _mysql_tables(queries, statement, why)
    queries.run(f"CREATE TEMPORARY TABLE IF NOT EXISTS {LOG} {MYSQL_LOG}")
    queries.run("SET @quorate_recording = 1")
    try:
        yield
    finally:
        queries.run("SET @quorate_recording = NULL")
    rows = queries.run(
        f"SELECT source, old_row, new_row FROM {LOG} ORDER BY id LIMIT {ROWS_MAX + 1}"
    )
    queries.run(f"DELETE FROM {LOG}")
    changes.check_size(len(rows))
    keys = {label: references(queries, tables[label].parts) for label in {row[0] for row in rows}}
    settings = {label: queries.settings(tables[label]) for label in keys}
    replaced = {(label, before) for label, before, _ in rows}
    for label, before, after in rows:
        table = tables[label]
        if "[]" in (before, after):
            statement.refuse("a row is longer than half of max_allowed_packet")
        old, new = row_of(table, before), row_of(table, after)
        if (
            old
            and new
            and (label, after) not in replaced
            and _is_unwritten(queries, table, old, new)
        ):
            continue
        for key in keys[label] if old else ():
            places = map(table.place, key.parent_columns)
            is_moved = old and new and any(old.image[n] != new.image[n] for n in places)
            if (key.acts_on_update and is_moved) or (key.acts_on_delete and not new):
                refuse(table.name, "its changes cascade to other tables, which fires no triggers")
        changes.add(table, settings[label], [(old, new)])


def _is_unwritten(queries: Queries, table: Table, old: Row, new: Row) -> bool:
    """Return whether a join has shown the trigger a new ON UPDATE time, and left the row alone."""
    if not table.is_only_refreshed(old.image, new.image):
        return False
    return queries.rows_at(table, [table.key_of(new.image)]).get(new.name) == old


def _sqlite_tables(queries: Queries, statement: Statement) -> list[Table]:
    """Return all tables that a statement may change: its own, and where its changes cascade."""
    if not statement.table:
        statement.refuse("its table is not known")
    found = {}
    names = [statement.table]
    while names:
        table = current_table(queries, names.pop())
        if table.label not in found:
            found[table.label] = table
            names += [key.child for key in references(queries, table.parts)]
    return list(found.values())


@contextmanager
def _sqlite(queries: Queries, changes: Changes, statement: Statement, _why: str) -> Iterator[None]:
    tables = _sqlite_tables(queries, statement)
    width = max(len(table.selection()) for table in tables)
    log = f"{LOG}_{width}"
    columns = ", ".join(f"c{number}" for number in range(2 * width))
    queries.run(f"CREATE TEMP TABLE IF NOT EXISTS {log} (source, event, {columns})")
    for number, table in enumerate(tables):
        for event, rows in EVENTS.items():
            values = [
                value
                for row in ("OLD", "NEW")
                for value in [
                    *(table.selection(f"{row}.") if row in rows else ()),
                    *["NULL"] * width,
                ][:width]
            ]
            queries.run(
                f"CREATE TEMP TRIGGER quorate_{event}_{number} AFTER {event} ON {table.name} BEGIN "
                f"INSERT INTO {log} VALUES ({number}, '{event}', {', '.join(values)}); END"
            )
    # Without this, REPLACE fires no triggers for the rows that it deletes.
    ((recursive,),) = queries.run("PRAGMA recursive_triggers")
    queries.run("PRAGMA recursive_triggers = 1")
    try:
        yield
    finally:
        queries.run(f"PRAGMA recursive_triggers = {recursive}")
    found = queries.run(f"SELECT * FROM {log} ORDER BY rowid LIMIT {ROWS_MAX + 1}")
    queries.run(f"DELETE FROM {log}")
    changes.check_size(len(found))
    for number in range(len(tables)):
        for event in EVENTS:
            queries.run(f"DROP TRIGGER temp.quorate_{event}_{number}")
    ((settings,),) = queries.run(f"SELECT {tables[0].settings}")
    for number, event, *images in found:
        table = tables[number]
        used = len(table.keys) + len(table.columns)
        old = table.row(images[:used]) if event != "INSERT" else None
        new = table.row(images[width : width + used]) if event != "DELETE" else None
        changes.add(table, settings, [(old, new)])
