"""What SQLite's catalog says of a table."""

from __future__ import annotations

import hashlib
import math
import re
from typing import Any, Final

from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.tables import (
    HOLE,
    Column,
    Reference,
    Table,
    label_of,
    parents_of,
    refuse,
)

DEFINITION: Final = f"""
SELECT type, name, sql FROM main.sqlite_master WHERE tbl_name = {HOLE} COLLATE NOCASE UNION ALL
SELECT 'temporary ' || type, name, sql FROM sqlite_temp_master WHERE tbl_name = ?1 COLLATE NOCASE
"""
COLUMNS: Final = f"SELECT name, type, pk, hidden FROM pragma_table_xinfo({HOLE}, 'main')"
COLLATIONS: Final = f"""
SELECT x.name, x.coll FROM pragma_index_list({HOLE}, 'main') i, pragma_index_xinfo(i.name, 'main') x
WHERE i.origin = 'pk' AND x."key"
"""
REFERENCES: Final = f"""
SELECT m.name, f.id, f."from",
    COALESCE(f."to", (SELECT name FROM pragma_table_info(f."table") WHERE pk = f.seq + 1)),
    f.on_delete NOT IN ('RESTRICT', 'NO ACTION'), f.on_update NOT IN ('RESTRICT', 'NO ACTION')
FROM main.sqlite_master m, pragma_foreign_key_list(m.name, 'main') f
WHERE m.type = 'table' AND f."table" = {HOLE} COLLATE NOCASE
    AND ({HOLE} OR (SELECT foreign_keys FROM pragma_foreign_keys))
ORDER BY m.name, f.id, f.seq
"""
PARENTS: Final = f"""
SELECT f.id, f."from",
    COALESCE(f."to", (SELECT name FROM pragma_table_info(f."table") WHERE pk = f.seq + 1), ''),
    f."table"
FROM pragma_foreign_key_list({HOLE}, 'main') f
"""
IDENTITIES: Final = {
    "NOCASE": f"CASE typeof({HOLE}) WHEN 'text' THEN quote(lower({HOLE})) ELSE quote({HOLE}) END",
    "RTRIM": f"CASE typeof({HOLE}) WHEN 'text' THEN quote(rtrim({HOLE})) ELSE quote({HOLE}) END",
}
SETTINGS: Final = (
    """(SELECT '{"foreign_keys": "' || foreign_keys || '"}' FROM pragma_foreign_keys)"""
)
CONFLICT_CLAUSE: Final = re.compile(r"\bCONFLICT\b", re.IGNORECASE)
STEP_BITS: Final = 62
AFFINITIES: Final = {
    "INT": "INTEGER",
    "CHAR|CLOB|TEXT": "TEXT",
    "BLOB|^$": "BLOB",
    "REAL|FLOA|DOUB": "REAL",
    "^ANY$": "ANY",  # which converts nothing in a STRICT table
}
"""SQLite's rules, in their order."""


def affinity(declared: str) -> str:
    """Return how a column of a type stores values. The type's spelling means nothing else."""
    return next((own for rule, own in AFFINITIES.items() if re.search(rule, declared)), "NUMERIC")


def literal(value: Any) -> str:
    """Return SQL for exactly this value."""
    if value is None:
        return "NULL"
    if isinstance(value, str):
        return "('" + value.replace("'", "''").replace("\0", "' || char(0) || '") + "')"
    if isinstance(value, int):
        return str(value)
    if not isinstance(value, float):
        return f"X'{bytes(value).hex()}'"
    if math.isinf(value) or not value:
        return str(value).replace("inf", "9e999")
    # SQLite may round a decimal number wrongly. Powers of two are exact.
    fraction, exponent = math.frexp(value)
    whole, rest = divmod(abs(exponent - 53), STEP_BITS)
    factors = [f"{int(fraction * 2**53)} * 1.0", *[str(2**STEP_BITS)] * whole, str(2**rest)]
    return f"({(' * ' if exponent >= 53 else ' / ').join(factors)})"


def version(queries: Queries, name: tuple[str, ...]) -> str:
    """Return a hash of a table's definition."""
    found = queries.run(DEFINITION, name[-1])
    kinds, shown = {row[0] for row in found}, ".".join(name)
    if "table" not in kinds or (len(name) > 1 and name[0].lower() != "main"):
        refuse(shown, "there is no such table in the main file")
    if kinds & {"temporary table", "temporary view"}:
        refuse(shown, "a temporary table has the same name")
    if any(kind.endswith("trigger") for kind in kinds):
        refuse(shown, "it has triggers, whose changes would not be undone")
    if any(row[0] == "table" and row[2].upper().startswith("CREATE VIRTUAL") for row in found):
        refuse(shown, "it is a virtual table")
    return hashlib.sha256(repr(found).encode()).hexdigest()


def describe(queries: Queries, name: tuple[str, ...], version: str) -> Table:
    """Read a table's definition."""
    bare, sql = next(row[1:] for row in queries.run(DEFINITION, name[-1]) if row[0] == "table")
    rows = queries.run(COLUMNS, bare)
    keys = sorted((row[2], place) for place, row in enumerate(rows) if row[2])
    if not keys:
        refuse(bare, "it has no primary key")
    collations = dict(queries.run(COLLATIONS, bare))
    columns = tuple(
        Column(
            column,
            queries.quoted(column),
            kind.upper(),
            f"+{HOLE}",  # the sign keeps the driver from converting values by the column's type
            HOLE,
            IDENTITIES.get(collations.get(column, "").upper(), f"quote({HOLE})"),
            is_generated=hidden > 1,
            collation=f" COLLATE {queries.quoted(collations[column])}"
            if column in collations
            else "",
        )
        for column, kind, _, hidden in rows
    )
    return Table(
        (bare,),
        f"main.{queries.quoted(bare)}",
        label_of(bare.lower()),
        columns,
        tuple(place for _, place in keys),
        literal,
        version,
        settings=SETTINGS,
        has_conflict_clause=bool(CONFLICT_CLAUSE.search(sql)),
        parents=parents_of(queries.run(PARENTS, bare)),
    )


def references(queries: Queries, table: tuple[str, ...], *, every: bool = False) -> list[Reference]:
    """Return the foreign keys that refer to a table and act on this connection, or `every` one."""
    found: dict[tuple[str, int], Reference] = {}
    rows = queries.run(REFERENCES, table[-1], int(every))
    for child, number, own, other, on_delete, on_update in rows:
        if every or on_delete or on_update:
            empty = Reference((child,), (), (), bool(on_delete), bool(on_update))
            known = found.get((child, number), empty)
            found[child, number] = known._replace(
                columns=(*known.columns, own), parent_columns=(*known.parent_columns, other)
            )
    return list(found.values())
