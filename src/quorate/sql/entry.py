"""What a database's log carries: one `Entry` for each group of transactions.

The leader runs the statements, and the entry has their effect: the difference of the schema and of
the rows. So random numbers, the current time and triggers have the same result on every node.

Until its `Upgrade`, a database has the formats 1 to 3: changesets of SQLite's session extension,
and the text of what changes the schema.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

import msgspec

from quorate.errors import LogDamaged

ENTRY_FORMAT: Final = 4
"""The version of this encoding. A node refuses entries of a newer one."""
ENTRY_BYTES_MAX: Final = 32 * 1024 * 1024
"""A transaction that changes more takes several entries."""
FORMAT_WITH_CHANGESETS: Final = 3
"""What releases can read that know no `Upgrade`."""
FORMAT_WITHOUT_ROWIDS: Final = 2
"""What releases can read that load no files. Only loaded databases need more."""
FORMAT_WITHOUT_PREPARED: Final = 1
"""What releases before two-phase commits can read, as long as nobody uses these."""

Value: TypeAlias = Any
"""A value as SQLite stores it: an int, float, str, bytes or None. (msgspec can't decode a union of
str and bytes.)"""
Row: TypeAlias = tuple[Value, ...]


class RowChanges(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """Inserted, updated and deleted rows: a changeset of SQLite's session extension."""

    changeset: bytes
    may_repeat: bool = False
    """Whether it may have a row twice. See `server/changesets.py`."""


class SchemaChange(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """A statement that changes the schema. Every node runs it."""

    statement: str
    legacy_alter_table: bool = False
    foreign_keys: bool = False
    """The leader's settings, if they decide what a renamed table's views and children refer to."""


class NewRows(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """The rows of a table that was created from a query. Each begins with its rowid."""

    table: str
    rows: tuple[tuple[Value, ...], ...]


class Sequences(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """The whole table of the highest numbers that AUTOINCREMENT has given out."""

    rows: tuple[tuple[Value, ...], ...]


class Rowids(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """What a changeset lacks about a table with hidden rowids. See `server/rowids.py`."""

    table: str
    removed: tuple[int, ...] = ()
    """The rowids of deleted or changed rows that had NULL in their primary key."""
    keyed: tuple[tuple[Value, ...], ...] = ()
    """The rowid and the primary key of each written row."""
    unkeyed: tuple[tuple[Value, ...], ...] = ()
    """The rowid and all values of each written row with NULL in its primary key."""


class Updated(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The changed columns of a row."""

    key: Row
    places: tuple[int, ...]
    new: Row
    old: Row
    """It lacks the columns that the transaction has added."""


class TableRows(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """Changed rows of a table, as `server/tables.py` reads them. Its parts follow each other."""

    table: str
    checksum: int
    """That of the whole rows that were inserted and updated."""
    inserted: list[Row]
    updated: list[Updated]
    deleted: list[tuple[Row, Row]]
    """The key and the old values of each. In a large transaction, these may be missing."""
    escaped: bool = False
    clears: bool = False
    """Whether all rows are deleted first."""
    old_checksum: int = 0
    """That of the whole rows that are updated and deleted, as they were."""
    old_width: int = 0
    """How many columns those had."""


class SchemaRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A row of `sqlite_schema`."""

    id: int
    kind: str
    name: str
    table: str
    text: bytes | None
    """The statement, in the file's encoding."""
    has_pages: bool


class SchemaBefore(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    """The changes of the schema that go before the rows."""

    removed: tuple[int, ...]
    changed: tuple[SchemaRow, ...]
    tables: tuple[SchemaRow, ...]
    """The new ones."""
    dropped: tuple[str, ...]
    """For the change feed: the names of the removed tables."""
    reshaped: tuple[str, ...]
    """For the change feed: the old and new names of those with another name or other columns."""


class SchemaAfter(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    """All that is new in the schema, and the version and the checksum of the whole."""

    created: tuple[SchemaRow, ...]
    version: int
    checksum: int


class SequenceRows(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """The changed rows of `sqlite_sequence`. Each begins with its rowid."""

    written: tuple[Row, ...]
    removed: tuple[int, ...] = ()
    clears: bool = False


class Upgrade(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    """Ends the transaction that makes hidden rowids equal. Later entries have no changesets."""


Effect: TypeAlias = (
    RowChanges
    | SchemaChange
    | NewRows
    | Sequences
    | Rowids
    | TableRows
    | SchemaBefore
    | SchemaAfter
    | SequenceRows
    | Upgrade
)


class Prepared(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """The effect of a transaction that waits for its decision. Nobody writes until then."""

    name: str
    parts: tuple[Effect, ...]


class Decided(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """The end of a prepared transaction. Its effect comes before this part, if it is committed."""

    name: str
    committed: bool


class Chunk(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """A piece of the encoded effects of a large transaction. Number 0 begins another one."""

    number: int
    content: bytes


class Spooled(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """Commits the chunks before it, which have so many effects. Any other entry ends them."""

    effects: int


class Check(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    """Lets every copy compute the digest of its content, as it is now."""


class Digest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=16):
    """What most copies had at the `Check` in the entry `index`, by table; "" is the schema."""

    index: int
    tables: dict[str, bytes]
    has_majority: bool = False
    """Whether a majority of the voters had it. Earlier releases sent the leader's own."""
    dispute: str = ""
    """Without a majority: where the copies that took part differ, if they do."""


Part: TypeAlias = Effect | Prepared | Decided | Chunk | Spooled | Check | Digest


class Receipt(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The outcome of one numbered write, so that a retried request does not run again.

    The numbers are those of `kv.sessions`.
    """

    session: int
    birth: int
    sequence: int
    acked_upto: int
    outcome: bytes


class Entry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The effect of a group of transactions.

    It was computed on the state after the entry `after`. If there is another entry in between, it
    has no effect.
    """

    format: int
    after: int
    time_ms: int
    """The leader's clock. It never goes back from one entry to the next."""
    parts: tuple[Part, ...]
    receipts: tuple[Receipt, ...]


class _Format(msgspec.Struct, array_like=True):
    format: int


def entry_format(parts: tuple[Part, ...]) -> int:
    """Return the lowest version that has these parts of a database before its `Upgrade`."""
    effects = (e for part in parts for e in (part.parts if isinstance(part, Prepared) else (part,)))
    if any(isinstance(effect, Rowids) for effect in effects):
        return FORMAT_WITH_CHANGESETS
    is_new = any(isinstance(part, Prepared | Decided) for part in parts)
    return FORMAT_WITHOUT_ROWIDS if is_new else FORMAT_WITHOUT_PREPARED


encode_entry = msgspec.msgpack.Encoder().encode
_decode_format = msgspec.msgpack.Decoder(_Format).decode
decode_effect = msgspec.msgpack.Decoder(Effect).decode
_decode_entry = msgspec.msgpack.Decoder(Entry).decode


def decode_entry(data: bytes) -> Entry:
    """Decode an entry. Raises LogDamaged if a newer release wrote it, or if it has no meaning."""
    try:
        version = _decode_format(data).format
        if version <= ENTRY_FORMAT:
            return _decode_entry(data)
    except msgspec.MsgspecError as error:
        raise LogDamaged(f"a database log entry is invalid: {error}") from error
    raise LogDamaged(
        f"an entry of a database has format {version}, this release reads up to {ENTRY_FORMAT}: "
        "start the release that wrote it, or a later one"
    )
