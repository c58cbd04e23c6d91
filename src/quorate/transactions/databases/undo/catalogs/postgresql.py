"""What PostgreSQL's catalog says of a table."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from typing import Any, Final

from quorate.transactions.databases.undo.catalogs.stamps import stamps_of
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

TRIGGER: Final = "quorate_undo"
IS_OWN_TRIGGER: Final = f"tgname ~ '^{TRIGGER}(_[0-9]+)?$'"
"""A partitioned table adds its oid: its partitions get its trigger, and may have their own."""
FAMILY: Final = (
    "(SELECT c.oid UNION SELECT relid FROM pg_partition_tree(c.oid) "
    "UNION SELECT relid FROM pg_partition_ancestors(c.oid))"
)
"""The table `c`, its partitions, and those of which it is a partition."""
OTHER_TRIGGERS: Final = (
    f"tgrelid IN {FAMILY} AND NOT tgisinternal AND tgenabled <> 'D' AND NOT {IS_OWN_TRIGGER}"
)
TABLE: Final = f"""
SELECT c.oid::int8, n.nspname::text, c.relname::text, c.relkind::text, c.relpersistence::text,
    EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid),
    EXISTS (SELECT FROM pg_trigger WHERE {OTHER_TRIGGERS}),
    EXISTS (SELECT FROM pg_class WHERE oid IN {FAMILY} AND relkind = 'f'),
    c.relrowsecurity, c.relhassubclass,
    (SELECT string_agg(concat(pg_get_expr(polqual, c.oid), pg_get_expr(polwithcheck, c.oid)), ' ')
        FROM pg_policy WHERE polrelid = c.oid),
    concat((SELECT string_agg(pg_get_expr(adbin, c.oid), ' ') FROM pg_attrdef
            WHERE adrelid = c.oid),
        (SELECT string_agg(pg_get_expr(conbin, c.oid), ' ') FROM pg_constraint
            WHERE conrelid = c.oid)),
    (SELECT indrelid::regclass::text FROM pg_index WHERE indisprimary
        AND indrelid = pg_partition_root(c.oid) AND indrelid <> c.oid
        AND has_table_privilege(indrelid, 'SELECT'))
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = to_regclass({HOLE})
"""
COLUMNS: Final = f"""
SELECT a.attname::text,
    CASE WHEN n.nspname <> 'pg_catalog' AND pg_type_is_visible(t.oid)
        THEN quote_ident(n.nspname) || '.' ELSE '' END || format_type(a.atttypid, a.atttypmod),
    t.typname::text, a.atttypmod,
    a.attgenerated <> '', array_position((i.indkey::int2[])[0:i.indnkeyatts - 1], a.attnum),
    (WITH RECURSIVE base (id, modifier) AS (SELECT a.atttypid, a.atttypmod UNION ALL
            SELECT typbasetype, typtypmod FROM pg_type JOIN base ON oid = id WHERE typtype = 'd')
        SELECT bool_or(id = 'pg_catalog.bpchar'::regtype AND modifier < 0) FROM base),
    (SELECT min(oprnamespace::regnamespace::text)
        FROM pg_index u, unnest(u.indkey::int2[], u.indclass::oid[]) AS k (number, class)
            JOIN pg_opclass c ON c.oid = k.class
            JOIN pg_amop ON amopfamily = opcfamily AND amopstrategy = 3
                AND amoplefttype = opcintype AND amoprighttype = opcintype
            JOIN pg_operator o ON o.oid = amopopr AND oprname = '='
        WHERE u.indrelid = a.attrelid AND u.indisunique AND k.number = a.attnum
            AND oprnamespace <> 'pg_catalog'::regnamespace)
FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
    JOIN pg_namespace n ON n.oid = t.typnamespace
    LEFT JOIN pg_index i ON i.indrelid = a.attrelid AND i.indisprimary
WHERE a.attrelid = {HOLE} AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum
"""
"""Types have their schemas, since an undo may have another search path."""
PADDED: Final = " with spaces"
"""Marks the type of a bpchar without a length. Records without the mark lack trailing spaces."""
REFERENCES: Final = f"""
SELECT n.nspname::text, child.relname::text,
    (SELECT json_agg(attname ORDER BY array_position(conkey, attnum))::text FROM pg_attribute
        WHERE attrelid = conrelid AND attnum = ANY (conkey)),
    (SELECT json_agg(attname ORDER BY array_position(confkey, attnum))::text FROM pg_attribute
        WHERE attrelid = confrelid AND attnum = ANY (confkey)),
    confdeltype IN ('c', 'n', 'd'), confupdtype IN ('c', 'n', 'd')
FROM pg_class c, pg_constraint JOIN pg_class child ON child.oid = conrelid
    JOIN pg_namespace n ON n.oid = child.relnamespace
WHERE c.oid = to_regclass({HOLE}) AND contype = 'f' AND conparentid = 0 AND confrelid IN {FAMILY}
    AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd'))
"""
PARENTS: Final = f"""
SELECT f.oid::int8, own.attname::text, other.attname::text, nspname::text, relname::text
FROM pg_constraint f, unnest(conkey, confkey) AS k (own_number, other_number),
    pg_attribute own, pg_attribute other, pg_class p JOIN pg_namespace n ON n.oid = relnamespace
WHERE conrelid = {HOLE} AND contype = 'f' AND conparentid = 0 AND p.oid = confrelid
    AND own.attrelid = conrelid AND own.attnum = own_number
    AND other.attrelid = confrelid AND other.attnum = other_number
"""
NEEDS_TRIAL: Final = f"""
SELECT NOT (has_table_privilege(who, c.oid, 'SELECT') AND has_table_privilege(who, c.oid, 'INSERT')
        AND has_table_privilege(who, c.oid, 'UPDATE') AND has_table_privilege(who, c.oid, 'DELETE'))
    OR EXISTS (SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
        WHERE attrelid = c.oid AND (NOT has_schema_privilege(who, typnamespace, 'USAGE')
            OR t.oid IN (SELECT contypid FROM pg_constraint WHERE NOT convalidated)))
    OR EXISTS (SELECT FROM pg_constraint WHERE NOT convalidated
        AND CASE contype WHEN 'f' THEN confrelid ELSE conrelid END IN {FAMILY})
FROM pg_class c, (SELECT COALESCE(CAST({HOLE} AS text)::name, current_user) AS who) AS given
WHERE c.oid = {HOLE}
"""
OWN_FUNCTIONS: Final = f"""
SELECT lower(proname) FROM pg_proc
WHERE proname = ANY (string_to_array({HOLE}, ' ')::name[]) AND oid >= 16384
"""
IDENTITIES: Final = {
    "numeric": f"trim_scale({HOLE})::text",  # 1.0 and 1.00 are equal
    "citext": f"lower({HOLE}::text)",
    "timestamptz": f"to_json({HOLE} AT TIME ZONE 'UTC')::text",
    "timestamp": f"to_json({HOLE})::text",
    "date": f"to_json({HOLE})::text",
}
"""How types differ whose equal values can have several texts."""
PLAIN_TYPES: Final = frozenset(
    {"int2", "int4", "int8", "numeric", "bool", "text", "varchar", "bpchar", "uuid"}
    | {"json", "jsonb"}
)
SETTINGS: Final = (
    *("TimeZone", "DateStyle", "IntervalStyle", "extra_float_digits", "bytea_output"),
    "lc_monetary",
)
"""What the texts of all other types may depend on."""


def literal(value: Any) -> str:
    """Return SQL for a text or None."""
    if value is None:
        return "NULL"
    return "E'" + str(value).replace("\\", "\\\\").replace("'", "''") + "'"


def version_of(oid: str, *, is_partitioned: bool) -> str:
    """Return SQL for a text that each change of a table's definition changes.

    A change writes new versions of rows in the catalog. Foreign keys to the table are triggers.
    These count by their content, since an undo may turn some off and on again.
    """
    own = f"= {oid}"
    tree = f"IN {FAMILY.replace('c.oid', oid)}" if is_partitioned else own
    parts = (
        f"(SELECT sum(xmin::text::int8) FROM pg_catalog.{catalog} WHERE {column} {tables})"
        for catalog, column, tables in (
            ("pg_class", "oid", tree),
            ("pg_attribute", "attrelid", own),
            ("pg_index", "indrelid", own),
            ("pg_attrdef", "adrelid", own),
            ("pg_policy", "polrelid", own),
        )
    )
    triggers = (
        "(SELECT sum(hashtext(concat(oid, tgname, tgenabled, tgfoid, tgtype, tgargs))) "
        f"FROM pg_catalog.pg_trigger WHERE tgrelid {tree})"
    )
    return f"concat_ws(' ', {oid}, {', '.join(parts)}, {triggers})"


def version(queries: Queries, name: tuple[str, ...]) -> str:
    """Return the version of a table's definition."""
    ((found,),) = queries.run(
        f"SELECT (SELECT CASE WHEN relkind = 'p' OR relispartition "
        f"THEN {version_of('c.oid', is_partitioned=True)} "
        f"ELSE {version_of('c.oid', is_partitioned=False)} END "
        f"FROM pg_class c WHERE c.oid = to_regclass({HOLE}))",
        queries.quoted(*name),
    )
    if found is None:
        refuse(".".join(name), "there is no such table")
    return str(found)


def describe(queries: Queries, name: tuple[str, ...], version: str) -> Table:
    """Read a table's definition. A partition is described as its whole table."""
    shown = ".".join(name)
    (found,) = queries.run(TABLE, queries.quoted(*name))
    if root := found[-1]:
        (found,) = queries.run(TABLE, root)
    oid, schema, bare, kind, persistence, has_rules, has_triggers, is_foreign, hides, *rest = found
    has_heirs, policies, expressions, _ = rest
    if kind not in {"r", "p"} or persistence == "t" or is_foreign:
        refuse(shown, "only permanent tables of this database can be changed")
    if has_rules:
        refuse(shown, "it has rules, whose changes would not be undone")
    stamps = stamps_of(queries, oid, shown, OTHER_TRIGGERS) if has_triggers else ()
    rows = queries.run(COLUMNS, oid)
    keys = sorted((row[5], place) for place, row in enumerate(rows) if row[5] is not None)
    if not keys:
        refuse(shown, "it has no primary key")
    settings = [] if PLAIN_TYPES.issuperset(row[2] for row in rows) else list(SETTINGS)
    called = re.findall(r'([\w$]+)"?\(', f"{policies} {expressions}")
    called += [stamp.function for stamp in stamps]  # which can be replaced without a new version
    if hides:
        settings += ["role", *_settings_of_policies(queries, policies or "")]
    pairs = (f"{literal(each)}, current_setting({literal(each)}, true)" for each in settings)
    return Table(
        (schema, bare),
        queries.quoted(schema, bare),
        label_of(schema, bare),
        tuple(_column(queries, row) for row in rows),
        tuple(place for _, place in keys),
        literal,
        version,
        only="ONLY " if kind == "r" else "",
        settings=f"json_build_object({', '.join(pairs)})::text" if settings else "'{}'::text",
        functions=frozenset(each for (each,) in queries.run(OWN_FUNCTIONS, " ".join(called))),
        hides_rows=hides,
        cascades=bool(references(queries, (schema, bare))),
        is_partitioned=kind == "p" or _is_partition(queries, oid),
        is_inherited=kind == "r" and has_heirs,
        parents=parents_of(queries.run(PARENTS, oid)),
        needs_trial=hides
        or queries.run(NEEDS_TRIAL, queries.catalog.defaults.get("role"), oid)[0][0],
        stamps=stamps,
    )


def _is_partition(queries: Queries, oid: int) -> bool:
    return bool(queries.run(f"SELECT relispartition FROM pg_class WHERE oid = {oid}")[0][0])


def _settings_of_policies(queries: Queries, policies: str) -> list[str]:
    """Return the settings that policies read, also in the functions that they call."""
    called = " ".join(re.findall(r'([\w$]+)"?\(', policies))
    bodies = queries.run(OWN_FUNCTIONS.replace("lower(proname)", "prosrc"), called)
    text = " ".join([policies, *(body for (body,) in bodies)])
    return sorted(set(re.findall(r"current_setting\(\s*'(\w+\.[\w.]+)'", text)))


def _column(queries: Queries, row: tuple[Any, ...]) -> Column:
    name, whole_type, kind, modifier, is_generated, _, is_padded, operator_schema = row
    return Column(
        name,
        queries.quoted(name),
        f"{kind} {modifier}{PADDED if is_padded else ''}",
        f"textin(bpcharout({HOLE}))" if is_padded else f"{HOLE}::text",
        f"CAST(CAST({HOLE} AS text) AS {whole_type})",
        IDENTITIES.get(kind, f"{HOLE}::text"),
        is_generated=is_generated,
        operator_schema=operator_schema or "",
    )


def as_recorded(table: Table, names: list[str], types: list[str] | None) -> Table:
    """Return a table whose images are those of a record, which may lack trailing spaces."""
    recorded = dict(zip(names, types or [""] * len(names), strict=True))
    columns = tuple(
        column._replace(type=column.type.removesuffix(PADDED), image=f"{HOLE}::text")
        if column.type.endswith(PADDED) and not recorded.get(column.name, PADDED).endswith(PADDED)
        else column
        for column in table.columns
    )
    return table if columns == table.columns else replace(table, columns=columns)


def references(queries: Queries, table: tuple[str, ...]) -> list[Reference]:
    """Return the foreign keys with actions that refer to a table."""
    return [
        Reference((schema, child), tuple(json.loads(own)), tuple(json.loads(other)), *actions)
        for schema, child, own, other, *actions in queries.run(REFERENCES, queries.quoted(*table))
    ]
