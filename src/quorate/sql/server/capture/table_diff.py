"""Compares a table before and after a transaction, and returns the difference in parts."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import repeat, zip_longest
from typing import Final, TypeAlias
from zlib import crc32

import msgspec

from quorate.errors import LimitExceeded
from quorate.sql.entry import ENTRY_BYTES_MAX, Row, TableRows, Updated, Value
from quorate.sql.requests import ROW_BYTES_MAX
from quorate.sql.server.capture.tables import Layout, encode_row

PART_BYTES: Final = 256 * 1024
COMPARED_BYTES_MAX: Final = 64 * 1024 * 1024
"""A table whose changed keys are unknown is compared in memory up to this size, else sent whole."""
_OBJECT_BYTES: Final = 80

Pair: TypeAlias = tuple[Row | None, Row | None]
"""A row before and after the transaction."""
Keys: TypeAlias = Callable[[], Iterable[tuple[Row, bool]]]
"""Returns the keys of all rows that may differ, and whether each may have been there before."""
_decode_row: Final = msgspec.msgpack.Decoder(Row).decode


def whole_table(layout: Layout, *, is_new: bool = False) -> Iterator[TableRows]:
    """Return the parts that replace all rows of a table. They may follow any others of it.

    Raises LimitExceeded if the table `is_new`, and has too large a value.
    """
    try:
        yield from _all_rows(layout, is_new=is_new)
    except UnicodeDecodeError:
        yield from _all_rows(layout.escape(), is_new=is_new)


def changed_rows(before: Layout, after: Layout, keys: Keys | None) -> Iterator[TableRows]:
    """Return the parts that change a table from one state to the other.

    Without `keys`, all rows are compared. Raises LimitExceeded if a value has become too large.
    """
    has_begun = False
    try:
        try:
            for part in _parts(after, _pairs(before, after, keys)):
                has_begun = True
                yield part
        except UnicodeDecodeError:
            before, after = before.escape(), after.escape()
            if has_begun:
                yield from _all_rows(after)
            else:  # only a rowid is the same in both layouts
                yield from _parts(after, _pairs(before, after, keys if after.has_rowid else None))
    except _TooLargeError:
        yield from whole_table(after)


def new_rows(before: Layout, after: Layout, keys: Keys) -> Iterator[TableRows]:
    """Do what `changed_rows` does, but faster, if none of the rows was there before."""
    has_begun = False
    try:
        for part in _parts(
            after, zip(repeat(None), after.find_distinct([key for key, _ in keys()]))
        ):
            has_begun = True
            yield part
    except UnicodeDecodeError:
        yield from _all_rows(after.escape()) if has_begun else changed_rows(before, after, keys)


class _TooLargeError(Exception):
    """The table can't be compared in memory."""


def _pairs(before: Layout, after: Layout, keys: Keys | None) -> Iterable[Pair]:
    if keys is not None:
        return ((before.find(key) if was else None, after.find(key)) for key, was in keys())
    old, new = _encoded_rows(before), _encoded_rows(after)
    gone = {before.key_of(row): row for row in map(_decode_row, sorted(old - new))}
    come = {after.key_of(row): row for row in map(_decode_row, sorted(new - old))}
    return ((gone.get(key), come.get(key)) for key in gone | come)


def _encoded_rows(layout: Layout) -> set[bytes]:
    rows, room = set(), COMPARED_BYTES_MAX
    for row in map(encode_row, layout.scan()):
        rows.add(row)
        room -= len(row) + _OBJECT_BYTES
        if room < 0:
            raise _TooLargeError
    return rows


def _all_rows(layout: Layout, *, is_new: bool = False) -> Iterator[TableRows]:
    rows: list[Row] = []
    size = checksum = 0
    clears = True
    for row in layout.scan():
        encoded = encode_row(row)
        if is_new and len(encoded) > ROW_BYTES_MAX:
            _check_values(layout, row, ())
        rows.append(row)
        size += len(encoded)
        checksum += crc32(encoded)
        if size >= PART_BYTES:
            yield TableRows(layout.table, checksum, rows, [], [], layout.escaped, clears)
            rows, size, checksum, clears = [], 0, 0, False
    if rows or clears:
        yield TableRows(layout.table, checksum, rows, [], [], layout.escaped, clears)


def _parts(layout: Layout, pairs: Iterable[Pair]) -> Iterator[TableRows]:
    rest, old_bytes = iter(pairs), 0
    while True:
        inserted: list[Row] = []
        updated: list[Updated] = []
        deleted: list[tuple[Row, Row]] = []
        size = checksum = old_checksum = old_width = 0
        for old, new in rest:
            before = b"" if old is None else encode_row(old)
            after = b"" if new is None else encode_row(new)
            if before == after:
                continue
            if new is not None and len(after) > ROW_BYTES_MAX:
                _check_values(layout, new, old or ())
            checksum += crc32(after)
            size += len(before) + len(after)
            if old is None:
                assert new is not None
                inserted.append(new)
            else:
                old_checksum, old_width = old_checksum + crc32(before), len(old)
                if new is not None:
                    updated.append(_update(layout.key_of(old), old, new))
                else:  # old values are for the change feed, which reports only single entries
                    deleted.append((layout.key_of(old), () if old_bytes > ENTRY_BYTES_MAX else old))
                    old_bytes += len(before)
            if size >= PART_BYTES:
                break
        if not size:
            return
        rows = inserted, updated, deleted
        yield TableRows(
            layout.table,
            checksum,
            *rows,
            layout.escaped,
            old_checksum=old_checksum,
            old_width=old_width,
        )


def _check_values(layout: Layout, new: Row, old: Row) -> None:
    """Refuse a value that no client could read. One that was as large before may stay."""

    def size(value: Value) -> int:
        if isinstance(value, str):
            return len(value) // 2 if layout.escaped else len(value)
        return len(value) if isinstance(value, bytes) else 0

    for value, before in zip_longest(new, old):
        if size(value) > max(ROW_BYTES_MAX, size(before)):
            raise LimitExceeded(
                f"a value for {layout.table} is {size(value)} bytes, but the limit is "
                f"{ROW_BYTES_MAX}: store it in parts, or in a file"
            )


def _update(key: Row, old: Row, new: Row) -> Updated:
    """Return the change of a row. The new one is longer if columns were added."""
    places = [at for at, value in enumerate(new) if at >= len(old) or _differs(old[at], value)]
    olds = tuple([old[at] for at in places if at < len(old)])
    return Updated(key, tuple(places), tuple([new[at] for at in places]), olds)


def _differs(one: Value, other: Value) -> bool:
    return type(one) is not type(other) or one != other or (one == 0 and str(one) != str(other))
