"""Notes the keys of the rows that a transaction touches, as SQLite's preupdate hook reports them.

A key stays noted when its statement or savepoint is rolled back. That does no harm, since only the
difference between two states is sent. Keys beyond a limit move to a temporary file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count
from typing import Final

import apsw
import msgspec

from quorate.sql.entry import Row
from quorate.sql.server.capture.tables import Layout, encode_row

KEYS_IN_MEMORY: Final = 200_000
KEY_BYTES_IN_MEMORY: Final = 32 * 1024 * 1024
_INSERT: Final = apsw.SQLITE_INSERT
_SPILL: Final = (
    "PRAGMA journal_mode = off; BEGIN; "
    "CREATE TABLE touched(number, key, existed, PRIMARY KEY(number, key)) WITHOUT ROWID"
)
_decode_key: Final = msgspec.msgpack.Decoder(Row).decode


class TouchedTable:
    """The touched keys of one table. `layout` is that before the transaction; None if it is new."""

    def __init__(self, number: int, layout: Layout | None) -> None:
        self.number = number
        self.layout = layout
        self.knows_keys = layout is not None and bool(layout.key)
        """If not, any row may have changed."""
        self.keys: dict[int | bytes, bool] = {}
        """Rowids or encoded keys, and whether the row may have been there before."""
        self.unexplained = 0
        """How many changes have no key from SQLite, and none from a trigger either."""

    @property
    def has_all_keys(self) -> bool:
        """Whether no other row can have changed."""
        return self.knows_keys and not self.unexplained


class TouchedRows:
    """Listens on a connection until `close`. `layout_of` returns None for a table that is new."""

    def __init__(
        self, connection: apsw.Connection, layout_of: Callable[[str], Layout | None]
    ) -> None:
        self._connection = connection
        self._layout_of = layout_of
        self.tables: dict[str, TouchedTable] = {}
        self.count = 0
        """How many changes SQLite has reported, also of temporary tables."""
        self.known_deletions: set[str] = set()
        """The tables whose triggers report all deleted keys, so that these need not be counted."""
        self._numbers = count()
        self._room = KEY_BYTES_IN_MEMORY
        self._key_bytes = KEY_BYTES_IN_MEMORY // KEYS_IN_MEMORY
        self._spilled: apsw.Connection | None = None
        connection.preupdate_hook(self._note)

    @property
    def has_spilled(self) -> bool:
        """Whether keys are in the temporary file."""
        return self._spilled is not None

    def keys_of(self, table: TouchedTable) -> Iterator[tuple[Row, bool]]:
        """Return the keys of a table, each with whether its row may have been there before."""
        if self._spilled is None:
            found: Iterator[Row] = iter(sorted(table.keys.items()))
        else:
            self._spill()
            found = self._spilled.execute(
                "SELECT key, existed FROM touched WHERE number = ? ORDER BY key", (table.number,)
            )
        for key, existed in found:
            yield (key,) if isinstance(key, int) else _decode_key(key), existed

    def explain(self, name: str, keys: Sequence[Row] | None, changes: int) -> None:
        """Take keys from a trigger, for so many changes. None: they can't be read."""
        table = self.tables.get(name) or self._add_table(name)
        table.knows_keys &= keys is not None
        table.unexplained -= changes
        for key in keys if keys and table.knows_keys else ():
            self._add_key(table, key)

    def listen(self, *, listens: bool) -> None:
        """Stop to listen for a while, or go on."""
        self._connection.preupdate_hook(self._note if listens else None)

    def close(self) -> None:
        """Stop to listen."""
        self._connection.preupdate_hook(None)
        if self._spilled is not None:
            self._spilled.close(True)  # noqa: FBT003  apsw's name for it is "force"

    def _note(self, change: apsw.PreUpdate) -> None:
        self.count += 1
        if change.database_name != "main":
            return
        name = change.table_name
        table = self.tables.get(name) or self._add_table(name)
        if not table.knows_keys:
            return
        assert table.layout is not None
        if not table.layout.has_rowid:
            self._note_key(table, table.layout.key_columns, change)
        elif change.opcode == _INSERT:
            table.keys.setdefault(change.rowid_new, False)
        else:
            table.keys.setdefault(change.rowid, True)
            table.keys.setdefault(change.rowid_new, False)
        self._room -= self._key_bytes
        if self._room < 0:
            self._spill()

    def _add_table(self, name: str) -> TouchedTable:
        table = self.tables[name] = TouchedTable(next(self._numbers), None)
        # If this fails, the table is known as one in which anything may have changed.
        table = self.tables[name] = TouchedTable(table.number, self._layout_of(name))
        return table

    def _note_key(self, table: TouchedTable, columns: list[int], change: apsw.PreUpdate) -> None:
        try:
            rows = [row for row in (change.old, change.new) if row is not None]
        except apsw.RangeError:  # it has virtual columns: see `key_triggers`
            is_deletion = change.opcode == apsw.SQLITE_DELETE
            table.unexplained += not (is_deletion and change.table_name in self.known_deletions)
            return
        except UnicodeError:
            table.knows_keys = False
            return
        for row in rows:
            self._add_key(table, [row[place] for place in columns])

    def _add_key(self, table: TouchedTable, values: Iterable[object]) -> None:
        key = encode_row(list(map(_normal, values)))
        table.keys[key] = True
        self._room -= len(key)

    def _spill(self) -> None:
        if self._spilled is None:
            self._spilled = apsw.Connection("")
            self._spilled.execute(_SPILL).fetchall()
        for table in self.tables.values():
            knows_keys, table.knows_keys = table.knows_keys, False  # while the disk may fail
            self._spilled.executemany(
                f"INSERT OR IGNORE INTO touched VALUES ({table.number}, ?, ?)",  # noqa: S608  a number
                sorted(table.keys.items()),
            )
            table.keys, table.knows_keys = {}, knows_keys
        self._room = KEY_BYTES_IN_MEMORY


def _normal(value: object) -> object:
    """Return one value for all that are the same key: 1 for 1.0."""
    if isinstance(value, float) and value.is_integer() and -(2**63) <= value < 2**63:
        return int(value)
    return value
