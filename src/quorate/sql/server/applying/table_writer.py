"""Writes a transaction's rows of one table to a copy, and verifies them.

Ordinary statements write most parts. They may fail, or store something else than the leader has:

- The rows are a net difference, so no order need satisfy a unique index.
- SQLite applies types and NOT NULL, and computes generated columns. The leader's rows may be older
  than these, or computed with other settings.

The rows of such a part are taken out, and inserted after all others: if need be, past the table's
definition.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from tempfile import SpooledTemporaryFile
from typing import IO, Final

import apsw
import msgspec

from quorate.sql.entry import Row, TableRows, Updated
from quorate.sql.plain_file import STATEMENT_ERRORS
from quorate.sql.server.applying.spool import frame, read_frames
from quorate.sql.server.capture.schema_diff import bare_table
from quorate.sql.server.capture.tables import Layout, ask, checksum_of, encode_row

DEFERRED_BYTES_IN_MEMORY: Final = 8 * 1024 * 1024
_decode_row: Final = msgspec.msgpack.Decoder(Row).decode


def write_table(connection: apsw.Connection, layout: Layout, parts: Iterable[TableRows]) -> None:
    """Apply all parts of a table. Raises apsw.Error if the rows are not the leader's afterwards."""
    writer = _TableWriter(connection, layout)
    try:
        for part in parts:
            writer.write(part)
        writer.finish()
    finally:
        writer.forget_deferred()


class _TableWriter:
    def __init__(self, connection: apsw.Connection, layout: Layout) -> None:
        self._connection = connection
        self._layout = layout
        self._deferred: IO[bytes] | None = None
        self._deferred_checksum = 0

    def write(self, part: TableRows) -> None:
        if part.escaped and not self._layout.escaped:
            self._layout = self._layout.escape()
        layout = self._layout
        if part.clears:
            layout.clear()
            self.forget_deferred()
        updated, deleted = [each.key for each in part.updated], [key for key, _ in part.deleted]
        old = list(layout.find_all(updated + deleted)) if updated or deleted else []
        if checksum_of(row[: part.old_width] for row in old) != part.old_checksum:
            raise self._differs()
        if deleted:
            layout.delete(deleted)
        if layout.key and self._write_in_place(part, updated):
            return
        self._deferred = self._deferred or SpooledTemporaryFile(DEFERRED_BYTES_IN_MEMORY)  # noqa: SIM115  see `forget_deferred`
        self._deferred_checksum += part.checksum
        for row in (*map(_changed, old, part.updated, strict=False), *part.inserted):
            self._deferred.write(frame(encode_row(row)))

    def finish(self) -> None:
        connection, layout = self._connection, self._layout
        if self._deferred is None:
            return
        ask(connection, "SAVEPOINT deferred")
        is_right = False
        with suppress(*STATEMENT_ERRORS):
            layout.insert(self._deferred_rows())
            is_right = self._has_deferred_rows()
        if not is_right:
            ask(connection, "ROLLBACK TO deferred")
            with bare_table(connection, layout.table, layout.bare_definition) as name:
                layout.insert_bare(name, self._deferred_rows())
            if not self._has_deferred_rows():
                raise self._differs()
        ask(connection, "RELEASE deferred")

    def forget_deferred(self) -> None:
        if self._deferred is not None:
            self._deferred.close()
            self._deferred, self._deferred_checksum = None, 0

    def _write_in_place(self, part: TableRows, updated: list[Row]) -> bool:
        """Write a part's rows, and return True. If that fails, delete them."""
        layout = self._layout
        count = 0

        def counting() -> Iterator[Row]:
            nonlocal count
            for row in part.inserted:
                yield row
                count += 1  # SQLite asks for the next, so it has this one

        inserted = layout.keys_of(part.inserted)
        with suppress(*STATEMENT_ERRORS):
            for places, changes in groupby(part.updated, lambda change: change.places):
                layout.update(places, ((each.key, each.new) for each in changes))
            if part.inserted:
                layout.insert(counting())
            if checksum_of(layout.find_distinct(updated + inserted)) == part.checksum:
                return True
        layout.delete(updated + inserted[:count])
        return False

    def _has_deferred_rows(self) -> bool:
        layout = self._layout
        keys = map(layout.key_of, self._deferred_rows())
        # A table without a key comes whole.
        rows = layout.find_all(keys) if layout.key else layout.scan()
        return checksum_of(rows) == self._deferred_checksum

    def _deferred_rows(self) -> Iterator[Row]:
        assert self._deferred is not None
        self._deferred.seek(0)
        return map(_decode_row, read_frames(self._deferred.read))

    def _differs(self) -> apsw.Error:
        return apsw.MismatchError(f"the table {self._layout.table} has other rows")


def _changed(old: Row, change: Updated) -> Row:
    row = list(old)
    for place, value in zip(change.places, change.new, strict=True):
        row[place] = value
    return tuple(row)
