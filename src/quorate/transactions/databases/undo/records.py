"""The table `quorate_undo`: what each local transaction changed, in the same database.

A row is written in the local transaction itself. An undo that comes before the commit writes the
row first, so that the late commit fails.
"""

from __future__ import annotations

import secrets
import zlib
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.errors import BranchRefused, ConfigurationError, InvalidRequest
from quorate.sql.lexer import tokens_of
from quorate.transactions.databases.postgresql import DURABLE
from quorate.transactions.databases.undo.changes import Change, Changes
from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.tables import HOLE, Image, Row

COMPRESSED_FROM: Final = 4096
"""Bytes from which on a record is compressed."""
NAME_MAX: Final = 255
"""The length of a transaction's name, in characters."""
CREATE: Final = {
    "postgresql": "CREATE TABLE IF NOT EXISTS quorate_undo (name TEXT NOT NULL, "
    "number INTEGER NOT NULL, settings TEXT, record BYTEA, PRIMARY KEY (name, number))",
    "mysql": "CREATE TABLE IF NOT EXISTS quorate_undo (name VARCHAR(255) CHARACTER SET utf8mb4 "
    "COLLATE utf8mb4_bin NOT NULL, number INT NOT NULL, settings TEXT, record LONGBLOB, "
    "PRIMARY KEY (name, number)) ENGINE=InnoDB",
    "sqlite": "CREATE TABLE IF NOT EXISTS quorate_undo (name TEXT NOT NULL, "
    "number INTEGER NOT NULL, settings TEXT, record BLOB, PRIMARY KEY (name, number)) "
    "WITHOUT ROWID",
}
FIND: Final = {
    "postgresql": "SELECT quote_ident(nspname) || '.quorate_undo' FROM pg_class c "
    "JOIN pg_namespace n ON n.oid = relnamespace "
    "WHERE relname = 'quorate_undo' AND relkind = 'r' AND has_schema_privilege(n.oid, 'USAGE') "
    "AND has_table_privilege(c.oid, 'SELECT') AND has_table_privilege(c.oid, 'INSERT') "
    "AND has_table_privilege(c.oid, 'UPDATE') ORDER BY c.oid",
    "mysql": "SELECT CONCAT('`', REPLACE(table_schema, '`', '``'), '`.quorate_undo') "
    "FROM information_schema.tables "
    "WHERE table_schema = DATABASE() AND table_name = 'quorate_undo'",
    "sqlite": "SELECT 'main.quorate_undo' FROM main.sqlite_master WHERE name = 'quorate_undo'",
}
DEFAULTS: Final = {
    "postgresql": {"role": "current_user::text"},
    "mysql": {"time_zone": "@@time_zone", "foreign_key_checks": "@@foreign_key_checks + 0"},
    "sqlite": {},
}
VERSION: Final = 2
UPGRADE: Final = "quorate_undo_has_a_newer_format_so_upgrade_this_worker"
"""What a reader of the first format takes for a table, and names in its error."""
BYTES_MAX: Final = 256 * 2**20
PACKET_MIN: Final = 2**18
"""Below this, nobody's max_allowed_packet is in the way."""
CREATION_LOCK: Final = 0x71756F72756E646F
ATTEMPTS: Final = 5


class Shape(msgspec.Struct, array_like=True):
    """A table as it was when its rows were recorded."""

    parts: tuple[str, ...]
    columns: list[str]
    types: list[str] | None
    """None in the first format."""
    settings: str


class Record(msgspec.Struct, array_like=True):
    """What a local transaction has changed."""

    tables: dict[str, Shape]
    """By their labels."""
    log: list[Change]


class _Entry(msgspec.Struct, array_like=True):
    """In the first format, a table with one change for each row. Then, the envelope of a record."""

    name: str
    columns: list[str]
    rows: list[tuple[int, str, Image | None, Image | None]]
    version: int = 1
    record: msgspec.Raw = msgspec.Raw(b"\xc0")


_encoder = msgspec.msgpack.Encoder()
_entries = msgspec.msgpack.Decoder(list[_Entry])
_record = msgspec.msgpack.Decoder(Record)


def record_of(changes: Changes) -> Record:
    """Return the record of a local transaction."""
    used = {change.table for change in changes.log}
    tables = {
        label: Shape(
            table.parts,
            [column.name for column in table.columns],
            [column.type for column in table.columns],
            settings,
        )
        for label, (table, settings) in changes.tables.items()
        if label in used
    }
    return Record(tables, changes.log)


def encode(queries: Queries, changes: Changes) -> bytes:
    """Return the bytes of a record. Raises InvalidRequest if it is too large."""
    record = _encoder.encode([(UPGRADE, (), (), VERSION, record_of(changes))])
    size, limit = len(record), BYTES_MAX
    if size >= COMPRESSED_FROM:
        record = zlib.compress(record, 1)
    if queries.dialect == "mysql" and size >= PACKET_MIN:
        # The record has to fit into a statement as text, and so has each row at the undo.
        rows = (row for change in changes.log for row in change[1:] if row)
        size = max(2 * len(record), *(len(_encoder.encode(row)) for row in rows))
        limit = int(queries.run("SELECT @@max_allowed_packet")[0][0]) - PACKET_MIN // 4
    if size > limit:
        raise InvalidRequest(
            f"the undo record takes {size:,} bytes, and this database can take {limit:,}: commit "
            "in smaller steps, or enlist without undo=True"
        )
    return record


def write(queries: Queries, name: str, number: int, record: bytes) -> None:
    """Write a record. Raises BranchRefused if its local transaction was undone already."""
    # As text, since some drivers of MySQL can't write binary values.
    is_text = queries.dialect == "mysql"
    try:
        queries.run(
            f"INSERT INTO {queries.catalog.undo_table} (name, number, record) "
            f"VALUES ({HOLE}, {HOLE}, {f'UNHEX({HOLE})' if is_text else HOLE})"
            + (f" RETURNING ({DURABLE})" if queries.dialect == "postgresql" else ""),
            *(name, number, record.hex() if is_text else record),
        )
    except queries.error as error:
        if not queries.breaks_constraint(error):
            queries.catalog.database = ""  # the table may be gone: the next branch looks for it
            raise
        raise BranchRefused(
            f"the transaction {name} was undone before this commit: nothing was changed"
        ) from error


def take(queries: Queries, name: str, number: int) -> Record | None:
    """Return a record, and mark it as undone. None if there is nothing to undo.

    If its local transaction has not committed yet, it never will.
    """
    table, own = queries.catalog.undo_table, f"name = {HOLE} AND number = {HOLE}"
    is_mysql = queries.dialect == "mysql"
    end = "ON DUPLICATE KEY UPDATE number = number" if is_mysql else "ON CONFLICT DO NOTHING"
    queries.run(f"INSERT INTO {table} (name, number) VALUES ({HOLE}, {HOLE}) {end}", name, number)
    ((record, settings),) = queries.run(
        f"SELECT {'HEX(record)' if is_mysql else 'record'}, settings FROM {table} WHERE {own}"
        + ("" if queries.dialect == "sqlite" else " FOR UPDATE"),
        *(name, number),
    )
    if record is None:
        return None
    queries.run(f"UPDATE {table} SET record = NULL WHERE {own}", name, number)
    return _decode(queries, name, bytes.fromhex(record) if is_mysql else bytes(record), settings)


def rows_of(queries: Queries, name: str) -> set[str]:
    """Return the rows that a transaction has changed in SQLite, and that are not yet undone."""
    found = queries.run(
        f"SELECT record, settings FROM {queries.catalog.undo_table} "
        f"WHERE name = {HOLE} AND record IS NOT NULL",
        name,
    )
    logs = (_decode(queries, name, bytes(record), settings).log for record, settings in found)
    return {row.name for log in logs for change in log for row in change[1:] if row}


def _decode(queries: Queries, name: str, record: bytes, settings: str | None) -> Record:
    # Compressed data begins with another byte than an array of MessagePack.
    entries = _entries.decode(zlib.decompress(record) if record[:1] == b"x" else record)
    if entries[0].version > VERSION:
        raise InvalidRequest(
            f"a newer Quorate has written the undo record {name}: upgrade this one"
        )
    if entries[0].version == VERSION:
        return _record.decode(entries[0].record)
    return _of_first_format(queries, entries, settings or "{}")


def _of_first_format(queries: Queries, entries: list[_Entry], settings: str) -> Record:
    tables, log = {}, []
    for entry in entries:
        tokens = tokens_of(entry.name, queries.dialect, percent=False, backslashes=False)
        parts = tuple(token.name for token in tokens if token.name)
        tables[entry.name] = Shape(parts, entry.columns, None, settings)
        for order, name, *images in entry.rows:
            old, new = (None if image is None else Row(name, image) for image in images)
            log.append((order, Change(entry.name, old, new)))
    return Record(tables, [change for _, change in sorted(log, key=lambda each: each[0])])


def forget(queries: Queries, names: Sequence[str]) -> None:
    """Delete all that is known of some transactions."""
    delete = f"DELETE FROM {queries.catalog.undo_table} WHERE name"
    if queries.dialect == "postgresql":  # one statement for all counts, which is prepared once
        queries.run(f"{delete} = ANY (CAST({HOLE} AS text[]))", list(names))
    else:
        queries.run(f"{delete} IN ({', '.join(HOLE * len(names))})", *names)


def names(queries: Queries, after: str, before: str, limit: int) -> list[str]:
    """Return the first transactions with records here whose names are between two texts."""
    found = queries.run(
        f"SELECT DISTINCT name FROM {queries.catalog.undo_table} "
        f"WHERE name > {HOLE} AND name < {HOLE} ORDER BY name LIMIT {limit}",
        *(after, before),
    )
    return [str(name) for (name,) in found]


def find_table(queries: Queries) -> bool:
    """Return whether the user has such a table, and remember its whole name.

    The program may use another schema than the one in which it was created.
    """
    found = queries.run(FIND[queries.dialect])
    if found:
        queries.catalog.undo_table = found[0][0]
    return bool(found)


def table_with(queries: Queries, database_id: str) -> str:
    """Return the table that has an id, or an empty text. In PostgreSQL, each user may have one."""
    tables = (str(table) for (table,) in queries.run(FIND[queries.dialect]))
    return next((table for table in tables if _id_in(queries, table) == database_id), "")


def _id_in(queries: Queries, table: str) -> str:
    found = queries.run(f"SELECT settings FROM {table} WHERE name = '' AND number = 0")
    return str(found[0][0]) if found else ""


def prepare_table(queries: Queries) -> None:
    """Find or create the table, and read the id of the database. Others may do so at once."""
    for attempt in range(1, ATTEMPTS + 1):
        try:
            database = _prepare(queries)
            queries.driver.commit()
        except queries.error as error:
            queries.driver.rollback()
            if attempt == ATTEMPTS or not queries.breaks_constraint(error):
                raise
        else:
            queries.catalog.database = database
            return


def _prepare(queries: Queries) -> str:
    """Return a name of this database that is the same for every URL and every process.

    The first process makes it up, and keeps it in a row that belongs to no transaction.
    """
    if queries.dialect == "postgresql":
        # IF NOT EXISTS does not see a table that another transaction is creating.
        queries.run("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        queries.run(f"SELECT pg_advisory_xact_lock({CREATION_LOCK})::text")
    if not find_table(queries):
        queries.run(CREATE[queries.dialect])
        if not find_table(queries):
            raise ConfigurationError(
                "the table quorate_undo belongs to another user of the database: GRANT SELECT, "
                "INSERT, UPDATE, DELETE ON quorate_undo to this one"
            )
    queries.catalog.defaults = {
        setting: str(queries.run(f"SELECT {value}")[0][0])
        for setting, value in DEFAULTS[queries.dialect].items()
    }
    table = queries.catalog.undo_table
    if found := _id_in(queries, table):
        return found
    made = secrets.token_hex(8)
    queries.run(f"INSERT INTO {table} (name, number, settings) VALUES ('', 0, {HOLE})", made)
    return made
