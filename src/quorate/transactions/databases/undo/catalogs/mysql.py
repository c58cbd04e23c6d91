"""What the catalog of MariaDB or MySQL says of a table."""

from __future__ import annotations

import re
from typing import Any, Final

from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.tables import (
    HOLE,
    TOO_LONG,
    Column,
    Reference,
    Table,
    label_of,
    parents_of,
    refuse,
)

TRIGGER: Final = "quorate_undo_"
"""How the names of our own triggers begin."""
TABLE_DENIED: Final = 1142
NO_SUCH_TABLE: Final = 1146
SYSTEM: Final = "('sys', 'mysql', 'performance_schema', 'information_schema')"
OF_TABLE: Final = f"table_schema = {HOLE} AND table_name = {HOLE}"
TRIGGERS: Final = f"""
SELECT trigger_name, action_statement FROM information_schema.triggers
WHERE event_object_schema = {HOLE} AND event_object_table = {HOLE}
"""
COLUMNS: Final = f"""
SELECT column_name, data_type, column_type, character_set_name, collation_name,
    COALESCE(generation_expression, ''), LOWER(extra), privileges
FROM information_schema.columns WHERE {OF_TABLE} ORDER BY ordinal_position
"""
INDEXES: Final = f"""
SELECT index_name, column_name, sub_part, non_unique
FROM information_schema.statistics WHERE {OF_TABLE} ORDER BY index_name, seq_in_index
"""
REFERENCES: Final = f"""
SELECT constraint_schema, table_name, constraint_name,
    delete_rule NOT IN ('RESTRICT', 'NO ACTION'), update_rule NOT IN ('RESTRICT', 'NO ACTION')
FROM information_schema.referential_constraints
WHERE constraint_schema NOT IN {SYSTEM}
    AND unique_constraint_schema = {HOLE} AND referenced_table_name = {HOLE}
"""
REFERRING: Final = f"""
SELECT column_name, referenced_column_name FROM information_schema.key_column_usage
WHERE {OF_TABLE} AND constraint_name = {HOLE} AND referenced_column_name IS NOT NULL
ORDER BY ordinal_position
"""
PARENTS: Final = f"""
SELECT constraint_name, column_name, referenced_column_name,
    referenced_table_schema, referenced_table_name
FROM information_schema.key_column_usage WHERE {OF_TABLE} AND referenced_column_name IS NOT NULL
"""
ZONE: Final = "CONCAT(JSON_OBJECT('time_zone', @@time_zone))"
BINARY: Final = re.compile("binary|blob|geom|^(multi)?(point|linestring|polygon)$|vector")
INTEGERS: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "bit"})


def literal(value: Any) -> str:
    """Return SQL for an image. It has only digits, signs and letters."""
    return "NULL" if value is None else "'" + value.replace("'", "''") + "'"


def version(queries: Queries, name: tuple[str, ...]) -> str:
    """Return a table's definition, which can't change until the transaction ends."""
    quoted = queries.quoted(*name)
    try:
        queries.run(f"SELECT 1 FROM {quoted} LIMIT 0 FOR UPDATE")
    except queries.error as error:
        if error.args[:1] == (NO_SUCH_TABLE,):
            refuse(".".join(name), "there is no such table")
        raise
    definition = queries.run(f"SHOW CREATE TABLE {quoted}")[0][1]
    if not definition.startswith("CREATE TABLE"):
        refuse(".".join(name), "only permanent tables can be changed")
    schema = _schema(queries, name)
    if any(not each.startswith(TRIGGER) for each, _ in queries.run(TRIGGERS, schema, name[-1])):
        refuse(".".join(name), "it has triggers, whose changes would not be undone")
    return f"{schema} {re.sub(' AUTO_INCREMENT=[0-9]+', '', definition)}"


def _schema(queries: Queries, name: tuple[str, ...]) -> str:
    return name[0] if len(name) > 1 else str(queries.run("SELECT DATABASE()")[0][0])


def describe(queries: Queries, name: tuple[str, ...], version: str) -> Table:
    """Read a table's definition."""
    ((schema, bare, engine),) = queries.run(
        f"SELECT table_schema, table_name, engine FROM information_schema.tables WHERE {OF_TABLE}",
        *(_schema(queries, name), name[-1]),
    )
    if engine != "InnoDB":
        refuse(".".join(name), f"{engine} has no transactions")
    indexes = queries.run(INDEXES, schema, bare)
    rows = queries.run(COLUMNS, schema, bare)
    names = [row[0] for row in rows]
    unique: dict[str, list[tuple[str, int | None]]] = {}
    for index, column, prefix, is_plain in indexes:
        if not int(is_plain) and column in names:
            unique.setdefault(index, []).append((column, prefix))
    if "PRIMARY" not in unique:
        refuse(".".join(name), "it has no primary key")
    indexed = {row[1] for row in indexes}
    zoned = _zoned(queries, rows)
    return Table(
        (schema, bare),
        queries.quoted(schema, bare),
        label_of(schema, bare),
        tuple(
            _column(queries, row, is_indexed=row[0] in indexed, is_zoned=row[0] in zoned)
            for row in rows
        ),
        tuple(names.index(column) for column, _ in unique["PRIMARY"]),
        literal,
        version,
        unique=tuple(map(tuple, unique.values())),
        settings=ZONE if zoned else "'{}'",
        parents=parents_of(queries.run(PARENTS, schema, bare)),
        needs_trial=bool(zoned) or not _has_rights(queries, queries.quoted(schema, bare), rows),
    )


def _zoned(queries: Queries, rows: list[tuple[Any, ...]]) -> set[str]:
    """Return the stored generated columns whose values may depend on the session's time zone."""
    signs = ["unixtime(", "unix_timestamp("]
    signs += [queries.quoted(row[0]).lower() for row in rows if row[1] == "timestamp"]
    zoned: set[str] = set()
    for name, kind, *_, expression, extra, _ in rows:
        # With ANSI_QUOTES, the expression has other quotes.
        text = expression.lower().replace('"', "`")
        if text and (kind == "timestamp" or any(sign in text for sign in signs)):
            signs.append(queries.quoted(name).lower())  # later columns may be made of it
            zoned |= {name} if "stored" in extra else set()
    return zoned


def _has_rights(queries: Queries, table: str, rows: list[tuple[Any, ...]]) -> bool:
    """Return whether the user may change the table in every way."""
    try:
        queries.run(f"EXPLAIN DELETE FROM {table} WHERE 0 = 1 LIMIT 1")
    except queries.error as error:
        if not queries.is_denied(error):
            raise
        return False
    return all({"select", "insert", "update"} <= set(row[-1].split(",")) for row in rows)


def _column(queries: Queries, row: tuple[Any, ...], *, is_indexed: bool, is_zoned: bool) -> Column:
    name, kind, whole_type, charset, collation, is_generated, extra, _ = row
    image, restored = _conversions(kind, whole_type, charset, collation)
    identity = image
    if charset is not None:
        has_padding = "0900" not in collation and "nopad" not in collation
        identity = f"HEX(WEIGHT_STRING({f'RTRIM({HOLE})' if has_padding else HOLE}))"
    if image.startswith("HEX"):
        # Beyond max_allowed_packet, HEX gives NULL and only a warning.
        image = f"IF({HOLE} IS NULL, NULL, COALESCE({image}, '{TOO_LONG}'))"
    return Column(
        name,
        queries.quoted(name),
        f"{whole_type} {collation}",
        # A generated value may depend on the time.
        "NULL" if is_generated and not (is_indexed or is_zoned) else image,
        restored,
        identity,
        is_generated=bool(is_generated),
        is_refreshed="on update" in extra,
        is_counter="auto_increment" in extra,
        is_invisible="invisible" in extra,
        is_indexed=is_indexed,
        is_zoned=is_zoned,
    )


def _conversions(
    kind: str, whole_type: str, charset: str | None, collation: str
) -> tuple[str, str]:
    """Return the SQL from a value to its image, and back."""
    if charset is not None:
        # The bytes as they are, whatever the connection's character set.
        image = f"HEX(RTRIM({HOLE}))" if kind == "char" else f"HEX({HOLE})"
        return image, f"CONVERT(UNHEX({HOLE}) USING {charset}) COLLATE {collation}"
    if BINARY.search(kind):
        return f"HEX({HOLE})", f"UNHEX({HOLE})"
    if kind in INTEGERS:
        sign = "UNSIGNED" if "unsigned" in whole_type or kind == "bit" else "SIGNED"
        return f"CAST({HOLE} + 0 AS CHAR)", f"CAST({HOLE} AS {sign})"
    text = f"CAST({HOLE} AS CHAR)"
    # The text of a float has fewer digits than its value.
    double = (f"CAST({HOLE} + 0e0 AS CHAR)", f"({HOLE} + 0e0)")
    return {
        "json": (
            f"HEX(CAST({HOLE} AS CHAR CHARACTER SET utf8mb4))",
            f"CONVERT(UNHEX({HOLE}) USING utf8mb4)",
        ),
        "decimal": (text, f"CAST({HOLE} AS {whole_type.split(' ', 1)[0]})"),
        "float": double,
        "double": double,
        # Its text depends on the time zone of the connection. The zero date has no number.
        "timestamp": (
            f"CAST(COALESCE(UNIX_TIMESTAMP({HOLE}), IF({HOLE} IS NULL, NULL, 0)) AS CHAR)",
            f"IF({HOLE} = 0, 0, FROM_UNIXTIME(CAST({HOLE} AS DECIMAL(20, 6))))",
        ),
    }.get(kind, (text, HOLE))


def references(queries: Queries, table: tuple[str, ...], *, every: bool = False) -> list[Reference]:
    """Return the foreign keys with actions that refer to a table, or `every` one."""
    found = []
    for schema, child, key, on_delete, on_update in queries.run(REFERENCES, *table):
        if every or on_delete or on_update:
            own, other = zip(*queries.run(REFERRING, schema, child, key), strict=True)
            found.append(Reference((schema, child), own, other, bool(on_delete), bool(on_update)))
    return found


def check_sees_all_tables(queries: Queries, table: tuple[str, ...]) -> None:
    """Refuse a table whose database may have others with hidden foreign keys to it."""
    # Only a user with a privilege on the whole database is told that a table does not exist.
    try:
        queries.run(f"EXPLAIN DELETE FROM {queries.quoted(table[0], 'quorate_no_such_table')}")
    except queries.error as error:
        if error.args[:1] == (TABLE_DENIED,):
            refuse(
                ".".join(table),
                "foreign keys to it may be hidden from this user: GRANT SELECT, DELETE ON "
                f"{queries.quoted(table[0])}.*",
            )
        if error.args[:1] != (NO_SUCH_TABLE,):
            raise
