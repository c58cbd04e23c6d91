"""Draws statements from SQLite's grammar. They name what exists, mostly, so that most of them run.

Few names and few values make conflicts likely. Nothing depends on chance or on the time.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, NamedTuple

import apsw

TABLES = ("t", "u", "p", "T", "odd name", 'q"uote', "select", "é", "rowid", "w_data", "main")
"""None is a table of a virtual one: what a damaged index does depends on what SQLite has cached."""
VIEWS = ("v", "w", "u")
VIRTUAL = ("f", "g", "t")
INDEXES = ("i", "j", "k", "t")
TRIGGERS = ("x", "y", "z", "t")
COLUMNS = ("a", "b", "c", "d", "rowid", "_rowid_", "oid", "my col", "A", "order", "sqlite_schema")
SAVEPOINTS = ("s", "S", "one", '"a ""b"""', "[é]", "[É]")
TYPES = ("", "", "INTEGER", "INT", "TEXT", "REAL", "NUMERIC", "BLOB", "VARCHAR(3)")
STRICT_TYPES = ("ANY", "ANY", "INTEGER", "INT", "TEXT", "REAL", "BLOB")
COMMON_VALUES = ("1", "2", "3", "4", "5", "NULL", "'x'", "'X'")
ODD_VALUES = (
    *("1.0", "2.5", "0", "0.0", "-0.0", "-1", "9e999", "4611686018427387904", "'1'", "''", "'x '"),
    *("'é zebra'", "'zebra x y'", "x''", "x'00'", "x'78'", "'a' || char(0) || 'b'"),
    *("CAST(x'ff' AS TEXT)", "CAST(x'78c3' AS TEXT)", "zeroblob(5000)", "printf('%.5000c', 'y')"),
)
PARAMETERS = (1, 2, 3, 1.0, -0.0, None, "x", "a\0b", b"\xff", -(1 << 62))
RESOLUTIONS = ("ROLLBACK", "ABORT", "FAIL", "IGNORE", "REPLACE", "REPLACE")
ACTIONS = ("CASCADE", "CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION")
COLLATIONS = ("NOCASE", "RTRIM", "BINARY")
MODULES = (
    "fts5(a, b)",
    "fts5(a, b UNINDEXED, tokenize = trigram)",
    "fts5(a, b, content = '')",
    "fts5(a, content = '', contentless_delete = 1)",
    "fts5(a, b, content = {table})",
    "fts5(a, prefix = 2, detail = none, columnsize = 0)",
    "fts4(a, b)",
    "fts4(a, b, content={table})",
    "fts3(a, b)",
    "rtree(a, b, c)",
    "rtree_i32(a, b, c, +d)",
)
SEARCH_COMMANDS = ("rebuild", "optimize", "delete-all", "integrity-check")
SWITCHES = (
    *("foreign_keys", "foreign_keys", "defer_foreign_keys", "recursive_triggers"),
    *("legacy_alter_table", "ignore_check_constraints", "case_sensitive_like"),
    *("reverse_unordered_selects", "automatic_index"),
)
QUESTIONS = ("table_xinfo", "index_list", "foreign_key_list", "foreign_key_check")
ABOUT_SCHEMA = (
    "SELECT type, name, tbl_name, sql FROM sqlite_master WHERE name != 'sqlite_sequence'",
    "SELECT count(*) FROM main.sqlite_schema AS s WHERE s.name != 'sqlite_sequence'",
    "SELECT name, sql FROM sqlite_temp_master WHERE name NOT GLOB 'sqlite_s[et]*'",
    "SELECT name, type FROM pragma_table_list WHERE name NOT GLOB 'sqlite_s[et]*'",
    "SELECT name FROM 'sqlite_master' WHERE name != 'sqlite_sequence'",
    """SELECT "sqlite_master", 'FROM sqlite_master', 1 AS sqlite_schema, 'quorate_visible_x'""",
    "SELECT (SELECT count(*) FROM [sqlite_master] WHERE sqlite_master.name != 'sqlite_sequence')",
    "WITH sqlite_master(sqlite_schema) AS (SELECT 1) SELECT * FROM sqlite_master",
    "SELECT name AS pragma FROM (SELECT 1), main.'sqlite_schema' WHERE name != 'sqlite_sequence'",
)
VACUUMS = ("VACUUM", "-- tidy up\nVACUUM", "/* 7 */ vacuum/**/[main]; -- done", 'VACUUM"main"')


class Relation(NamedTuple):
    """A table or a view, with quoted names."""

    name: str
    columns: tuple[str, ...]
    kind: str = "table"
    schema: str = "main"


class Drawn(NamedTuple):
    """A statement with its sets of parameters."""

    text: str
    parameters: tuple[tuple[Any, ...], ...] = ((),)


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def relations_of(file: apsw.Connection) -> list[Relation]:
    """Return what a connection sees, without SQLite's own tables and those of virtual tables."""
    found = []
    listed: Any = file.execute("PRAGMA table_list").fetchall()
    for schema, name, kind, *_ in sorted(listed):
        if kind != "shadow" and not name.startswith("sqlite_"):
            columns: Any = ()
            with suppress(apsw.Error):  # a view of what was dropped
                columns = file.execute(f"PRAGMA {schema}.table_info({quoted(name)})").fetchall()
            names = tuple(quoted(each[1]) for each in columns) or ("a",)
            found.append(Relation(quoted(name), names, kind, schema))
    return found


class Grammar:
    """Draws statements for a database that has these relations."""

    def __init__(self, rng: Random, relations: list[Relation]) -> None:
        self._rng = rng
        self._relations = relations

    # Words.

    def one(self, *choices: Any) -> Any:
        return self._rng.choice(choices)

    def maybe(self, text: str, chance: float = 0.3) -> str:
        return text if self._rng.random() < chance else ""

    def some(self, draw: Callable[[], str], most: int = 3) -> str:
        return ", ".join(draw() for _ in range(self._rng.randint(1, most)))

    def name(self, names: tuple[str, ...]) -> str:
        """Draw a name, the first three more often."""
        return quoted(self.one(*names, *names[:3] * 4))

    def relation(self, *kinds: str) -> Relation:
        fitting = [each for each in self._relations if not kinds or each.kind in kinds]
        if fitting and self._rng.random() < 0.96:
            return self._rng.choice(fitting)
        return Relation(self.name(TABLES), ("a", "b"))

    def qualified(self, relation: Relation) -> str:
        return self.maybe(f"{relation.schema}.", 0.15) + relation.name

    def subset(self, columns: tuple[str, ...]) -> list[str]:
        return self._rng.sample(columns, min(len(columns), self.one(1, 1, 2)))

    def column(self, relation: Relation) -> str:
        return str(self.one(*relation.columns * 5, self.one("rowid", "_rowid_", "oid")))

    def value(self) -> str:
        return str(self.one(*(ODD_VALUES if self._rng.random() < 0.2 else COMMON_VALUES)))

    def expression(self, column: str) -> str:
        forms = ("{0}", "{1}", "{1}", "{0} + 1", "6 - {0}", "{0} * 1.0", "upper({0})", "-{0}")
        forms += ("coalesce({0}, {1})", "substr({0} || {1}, 1, 9)", "CAST({0} AS INTEGER) % 100")
        return str(self.one(*forms).format(column, f"({self.value()})"))

    def condition(self, column: str) -> str:
        operator = self.one("=", "IS", "IS NOT", "IS NOT", "<", ">", ">=", "LIKE")
        return f"{column} {operator} {self.one(*COMMON_VALUES)}"

    def where(self, relation: Relation) -> str:
        return self.maybe(f" WHERE {self.condition(self.column(relation))}", 0.7)

    def select(self, width: int) -> str:
        """Draw a query whose order no plan changes."""
        source = self.relation()
        values = ", ".join(self.expression(self.column(source)) for _ in range(width))
        order = ", ".join(f"quote({each}), hex({each})" for each in source.columns)
        condition = self.condition(self.column(source))
        return f"SELECT {values} FROM {source.name} WHERE {condition} ORDER BY {order} LIMIT 6"

    # The schema.

    def create(self, kind: str, names: tuple[str, ...]) -> str:
        where = self.one(*("{} {}",) * 9, "TEMP {} {}", self.one("{} {}temp.", "{} {}main."))
        return f"CREATE {where.format(kind, self.maybe('IF NOT EXISTS '))}{self.name(names)}"

    def conflict(self) -> str:
        return self.maybe(f" ON CONFLICT {self.one(*RESOLUTIONS)}")

    def reference(self) -> str:
        parent = self.relation("table")
        return (
            f" REFERENCES {parent.name}{self.maybe(f'({parent.columns[0]})')}"
            + self.maybe(f" ON DELETE {self.one(*ACTIONS)}", 0.7)
            + self.maybe(f" ON UPDATE {self.one(*ACTIONS)}", 0.5)
            + self.maybe(" DEFERRABLE INITIALLY DEFERRED")
        )

    def constraints(self, name: str, first: str) -> str:
        generated = f" AS ({self.expression(first)}){self.one('', ' STORED')}"
        return (
            self.maybe(f" NOT NULL{self.conflict()}", 0.1)
            + self.maybe(f" UNIQUE{self.conflict()}", 0.2)
            + self.maybe(f" CHECK ({name} IS NOT 4)", 0.1)
            + self.maybe(f" COLLATE {self.one(*COLLATIONS)}", 0.15)
            + self.maybe(self.reference(), 0.2)
            + self.maybe(self.one(generated, f" DEFAULT {self.one(*COMMON_VALUES, '1.0')}"))
        )

    def table_body(self) -> str:
        names = ["a", "b", "c"][: self.one(1, 2, 3, 3)]
        if self.maybe("odd names"):
            names = self._rng.sample(COLUMNS, self.one(2, 3, 4))
        first, *others = columns = tuple(map(quoted, names))
        strict = self.maybe("STRICT", 0.15)
        types = STRICT_TYPES if strict else TYPES
        collation = self.maybe(f" COLLATE {self.one(*COLLATIONS)}")
        plain, key = self.one(*types) + collation, f"PRIMARY KEY{self.maybe(' DESC', 0.1)}"
        head = self.one(
            f"INTEGER {key}{self.conflict()}",
            f"INTEGER PRIMARY KEY{self.conflict()} AUTOINCREMENT",
            f"{plain} {key}{self.conflict()}",
            plain,
            plain + self.maybe(self.reference()),
        )
        parts = [f"{first} {head}"]
        parts += (f"{each} {self.one(*types)}{self.constraints(each, first)}" for each in others)
        if "PRIMARY" not in head and self.maybe("a key", 0.5):
            keys = (each + self.maybe(" COLLATE NOCASE", 0.15) for each in self.subset(columns))
            parts.append(f"PRIMARY KEY({', '.join(keys)}){self.conflict()}")
        may_lack_rowid = "PRIMARY" in "".join(parts) and "AUTO" not in head
        parts.append(self.maybe(f"UNIQUE({', '.join(self.subset(columns))}){self.conflict()}", 0.1))
        parts.append(self.maybe(f"FOREIGN KEY({columns[-1]}){self.reference()}", 0.1))
        options = (strict, self.maybe("WITHOUT ROWID", 0.3 * may_lack_rowid))
        return f"({', '.join(filter(None, parts))}) {', '.join(filter(None, options))}"

    def create_table(self) -> str:
        if self.maybe("from a query", 0.12):
            return f"{self.create('TABLE', TABLES)} AS {self.select(2)}"
        return self.create("TABLE", TABLES) + self.table_body()

    def create_virtual_table(self) -> str:
        module = self.one(*MODULES).format(table=self.relation("table").name)
        name = self.maybe("IF NOT EXISTS ") + self.maybe("temp.", 0.1) + self.name(VIRTUAL)
        return f"CREATE VIRTUAL TABLE {name} USING {module}"

    def create_index(self) -> str:
        table = self.relation("table")
        forms = ("{}", "{}", "{} DESC", "{} COLLATE NOCASE", "lower({})", "{} % 2")
        keys = ", ".join(self.one(*forms).format(each) for each in self.subset(table.columns))
        return (
            f"CREATE {self.maybe('UNIQUE ', 0.5)}INDEX {self.maybe('IF NOT EXISTS ')}"
            f"{self.name(INDEXES)} ON {table.name}({keys})"
            + self.maybe(f" WHERE {self.one(*table.columns)} > 2")
        )

    def create_view(self) -> str:
        return f"{self.create('VIEW', VIEWS)}(a, b) AS {self.select(2)}"

    def create_trigger(self) -> str:
        target = self.relation("table", "view")
        column = self.one(*target.columns)
        event = self.one("INSERT", "INSERT", "DELETE", "UPDATE", f"UPDATE OF {column}")
        row = f"{'old' if event == 'DELETE' else 'new'}.{column}"
        time = "INSTEAD OF" if target.kind == "view" else self.one("BEFORE", "AFTER", "AFTER")
        other = self.relation()
        changed = self.one(*other.columns)
        failure = self.one("IGNORE", *(f"{each}, 'raised'" for each in RESOLUTIONS[:3]))
        actions = (
            f"INSERT {self.resolution()}INTO {other.name}({changed}) VALUES ({row})",
            f"UPDATE {other.name} SET {changed} = {row}{self.where(other)}",
            f"DELETE FROM {other.name} WHERE {changed} IS {row}",
            f"SELECT RAISE({failure}) WHERE {row} = 3",
        )
        return (
            f"{self.create('TRIGGER', TRIGGERS)} {time} {event} ON {target.name}"
            f"{self.maybe(f' WHEN {self.condition(row)}')} "
            f"BEGIN {'; '.join(self._rng.sample(actions, self.one(1, 2)))}; END"
        )

    def alter(self) -> str:
        table = self.relation(*self.one(("table",), ("table",), ()))
        old, new = self.one(*table.columns), self.name(COLUMNS[::-1])
        change = self.one(
            f"RENAME TO {self.name(TABLES[::-1])}",
            f"RENAME COLUMN {old} TO {new}",
            f"ADD COLUMN {new} {self.one(*TYPES)}{self.constraints(new, old)}",
            f"ADD {new} {self.one(*STRICT_TYPES)} DEFAULT {self.one(*COMMON_VALUES)}",
            f"DROP COLUMN {old}",
            f"ALTER COLUMN {old} {self.one('SET', 'DROP')} NOT NULL",
            self.one(f"ADD CONSTRAINT named CHECK ({old} IS NOT 5)", "DROP CONSTRAINT named"),
        )
        return f"ALTER TABLE {self.qualified(table)} {change}"

    def drop(self) -> str:
        kind, name = self.one(
            ("TABLE", self.qualified(self.relation("table", "virtual"))),
            ("TABLE", self.name(TABLES)),
            ("VIEW", self.name(VIEWS)),
            ("INDEX", self.name(INDEXES)),
            ("TRIGGER", self.name(TRIGGERS)),
        )
        return f"DROP {kind} {self.maybe('IF EXISTS ', 0.6)}{name}"

    def maintain(self) -> str:
        table = self.maybe(f" {self.relation('table').name}", 0.5)
        vacuum = self.one(*VACUUMS)
        return str(self.one(f"ANALYZE{table}", f"REINDEX{table}", "REINDEX NOCASE", vacuum))

    def definition(self) -> Drawn:
        creations = (self.create_virtual_table, self.create_index, self.create_view, self.maintain)
        common = (self.create_table, self.create_trigger, self.alter, self.drop)
        return Drawn(self.one(*creations, *common * 2)())

    def rebuild(self) -> list[Drawn]:
        """Draw the steps by which migrations change a table."""
        table = self.relation("table")
        steps = (
            f"CREATE TABLE rebuilt{self.table_body()}",
            f"INSERT OR IGNORE INTO rebuilt(a) {self.select(1)}",
            f"DROP TABLE {table.name}",
            f"ALTER TABLE rebuilt RENAME TO {table.name}",
        )
        return list(map(Drawn, steps))

    # Rows.

    def resolution(self) -> str:
        return self.maybe(f"OR {self.one(*RESOLUTIONS)} ", 0.4)

    def returning(self) -> str:
        return self.maybe(" RETURNING *", 0.1)

    def insert(self) -> Drawn:
        table = self.relation()
        columns = [each for each in table.columns if self.maybe("given", 0.85)]
        if not columns or self.maybe("with its rowid", 0.08):
            columns.append(self.column(table))
        head = f"INSERT {self.resolution()}INTO {self.qualified(table)}"
        if self.maybe("no values", 0.04):
            return Drawn(f"{head} DEFAULT VALUES")
        head += f"({', '.join(columns)})"
        if self.maybe("parameters", 0.15):
            count = self.one(1, 1, 3)
            sets = (tuple(self._rng.choices(PARAMETERS, k=len(columns))) for _ in range(count))
            return Drawn(f"{head} VALUES ({', '.join('?' * len(columns))})", tuple(sets))
        rows = "VALUES " + self.some(lambda: f"({', '.join(self.value() for _ in columns)})", 4)
        changed = self.one(*table.columns)
        upsert = self.one("NOTHING", f"UPDATE SET {changed} = excluded.{self.one(*table.columns)}")
        return Drawn(
            f"{head} {self.maybe(self.select(len(columns)), 0.15) or rows}"
            f"{self.maybe(f' ON CONFLICT DO {upsert}', 0.15)}{self.returning()}"
        )

    def update(self) -> Drawn:
        table = self.relation()
        sets = self.some(lambda: f"{self.column(table)} = {self.expression(self.column(table))}", 2)
        return Drawn(
            f"UPDATE {self.resolution()}{self.qualified(table)} SET {sets}"
            f"{self.where(table)}{self.returning()}"
        )

    def delete(self) -> Drawn:
        table = self.relation()
        start = self.maybe(self.one("WITH n AS (SELECT 1) ", "/* SELECT */ "), 0.2)
        return Drawn(f"{start}DELETE FROM {table.name}{self.where(table)}{self.returning()}")

    def command(self) -> Drawn:
        name = self.relation("virtual").name
        return Drawn(f"INSERT INTO {name}({name}) VALUES ('{self.one(*SEARCH_COMMANDS)}')")

    def write(self) -> Drawn:
        draws = (*(self.insert,) * 10, *(self.update,) * 5, *(self.delete,) * 2, self.command)
        drawn: Drawn = self.one(*draws)()
        return drawn

    def query(self) -> Drawn:
        table, search = self.relation(), self.relation("virtual").name
        return Drawn(
            self.one(
                f"SELECT * FROM {self.qualified(table)}",
                f"SELECT {self.one('rowid', '_rowid_', 'oid')}, * FROM {table.name}",
                f"SELECT count(*) FROM {table.name}{self.where(table)}",
                f"SELECT _rowid_ FROM {search} WHERE {search} MATCH '{self.one('x', 'zeb*')}'",
                "SELECT changes(), last_insert_rowid()",
                "SELECT total_changes()",
                self.one(*ABOUT_SCHEMA),
                f"PRAGMA {self.one(*QUESTIONS)}({table.name})",
            )
        )

    # The connection.

    def pragma(self) -> Drawn:
        switch = self.one("ON", "1", "true", "'yes'", "OFF", "0", "no")
        text = self.one(
            *(self.one("{} = {}", "main.{}({})").format(self.one(*SWITCHES), switch),) * 5,
            self.one(*SWITCHES, "user_version", "application_id", "query_only", "busy_timeout"),
            f"{self.one('user_version', 'application_id')} = {self.one(0, 1, 7, -1)}",
            f"query_only = {self.one(0, 0, 0, 1)}",
            self.one(
                "shrink_memory", "checkpoint_fullfsync = 1", "cache_size = 500", "unknown = 1"
            ),
        )
        return Drawn(f"{self.maybe('/* why */', 0.1)}PRAGMA {text}")

    def control(self, *, in_transaction: bool) -> Drawn:
        name = self.one(*SAVEPOINTS, *SAVEPOINTS[:1] * 6)
        begins = ("BEGIN", "BEGIN", "BEGIN IMMEDIATE", "begin exclusive transaction")
        ends = ("COMMIT", "COMMIT", "END TRANSACTION", "ROLLBACK", f"RELEASE {name}")
        likely = (*ends, f"ROLLBACK TO {name}") if in_transaction else begins
        return Drawn(self.one(*likely * 4, *(f"SAVEPOINT {name}",) * 5, "BEGIN", "COMMIT"))
