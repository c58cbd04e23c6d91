"""`Blob`: reads and writes parts of one value, as `sqlite3.Blob`."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, MutableMapping
from operator import index
from types import TracebackType
from typing import Any, Final, Self

from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.sql.entry import Value
from quorate.sql.names import folded, quoted
from quorate.sql.settings import NO_TRIGGERS

SIZE_MAX: Final = (1 << 31) - 1
"""No value of SQLite is larger."""
STAMP: Final = "hex(quorate_position()) || ' ' || total_changes()"
"""Changes with each write that the connection sees. Until then, the value need not be hashed."""
READ: Final = (
    f"SELECT substr(CAST(b.{{column}} AS BLOB), ?1, ?2), {STAMP}, "  # noqa: S608  a constant
    f"iif({STAMP} = ?4, ?5, sha1(hex(b.{{column}}))) FROM {{table}} AS b WHERE b.rowid = ?3"
)
SIZE: Final = (
    "SELECT length(CAST(b.{column} AS BLOB)), typeof(b.{column}), sha1(hex(b.{column})) "
    "FROM {table} AS b WHERE b.rowid = ?"
)
WRITE: Final = (
    "UPDATE {table} AS b SET {column} = CAST(substr(CAST(b.{column} AS BLOB), 1, ?1) || ?2 "
    "|| substr(CAST(b.{column} AS BLOB), ?1 + length(?2) + 1) AS {type}) "
    "WHERE b.rowid = ?3 AND sha1(hex(b.{column})) = ?4 RETURNING sha1(hex({column}))"
)
INDEXED: Final = (
    "SELECT 1 FROM pragma_index_list(?1, ?3) AS i, pragma_index_info(i.name, ?3) AS c "
    "WHERE c.name = ?2 COLLATE NOCASE OR c.cid = -2"
)
"""Finds the indexes that may have a column. As for SQLite, all with an expression do."""
TRIGGERS: Final = (
    "SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE"
)


CHANGED: Final = "the row has changed: open the blob again"


class ValueVersion:
    """The content that the open blobs of one connection expect a value to have."""

    def __init__(self, digest: Value) -> None:
        self.digest = digest
        self.stamp: Value = None
        """The `STAMP` at which it had that content."""


@not_picklable
class Blob:
    """A fixed-size value in one row, like `sqlite3.Blob`.

    `place` holds its schema, table and column. `run` executes a statement with extra settings, and
    returns its rows. The blobs of a connection share `versions`, so that each sees what the others
    write. After any other change of the value, all calls raise OperationalError.
    """

    def __init__(
        self,
        run: Callable[[str, tuple[Value, ...], dict[str, int]], list[tuple[Value, ...]]],
        place: tuple[str, str, str],
        row: int,
        *,
        readonly: bool,
        versions: MutableMapping[object, ValueVersion] | None = None,
    ) -> None:
        versions = {} if versions is None else versions
        schema, table, column = place
        self._run = run
        self._place = {"column": quoted(column), "table": f"{quoted(schema)}.{quoted(table)}"}
        self._row = row
        self._readonly = readonly
        self._offset = 0
        self._is_closed = False
        found = run(SIZE.format(**self._place), (row,), {})
        if not found:
            raise sqlite3.OperationalError(f"no such rowid: {row}")
        size, kind, digest = found[0]
        if kind not in ("text", "blob"):
            raise sqlite3.OperationalError(f"cannot open value of type {kind!s}")
        self._size, self._place["type"] = int(size or 0), str(kind)
        key = (*map(folded, place), row)
        version = versions.get(key)
        if version is None or version.digest != digest:
            version = versions[key] = ValueVersion(digest)
        self._version = version
        if not readonly and run(INDEXED, (table, column, schema), {}):
            raise sqlite3.OperationalError("cannot open indexed column for writing")
        self._settings = {"ignore_check_constraints": 1}
        """What lets an UPDATE change only bytes."""
        if not readonly and run(TRIGGERS, (table,), {}):
            self._settings[NO_TRIGGERS] = 1  # only then, since older nodes refuse it

    def read(self, length: int = -1, /) -> bytes:
        """Read this many bytes from the current position, or all that remain."""
        self._check()
        rest = self._size - self._offset
        length = rest if length < 0 else min(length, rest)
        data = self._read(self._offset, length)
        self._offset += length
        return data

    def write(self, data: bytes, /) -> None:
        """Write at the current position. Raises ValueError beyond the end."""
        self._check()
        content = bytes(memoryview(data))
        if len(content) > self._size - self._offset:
            raise ValueError("data longer than blob")
        self._write(self._offset, content)
        self._offset += len(content)

    def seek(self, offset: int, origin: int = os.SEEK_SET, /) -> None:
        """Change the current position. Raises ValueError outside of the value."""
        self._check()
        starts = {os.SEEK_SET: 0, os.SEEK_CUR: self._offset, os.SEEK_END: self._size}
        if origin not in starts:
            raise ValueError("'origin' should be os.SEEK_SET, os.SEEK_CUR, or os.SEEK_END")
        place = starts[origin] + offset
        if place > SIZE_MAX:
            raise OverflowError("seek offset results in overflow")
        if not 0 <= place <= self._size:
            raise ValueError("offset out of blob range")
        self._offset = place

    def tell(self) -> int:
        """Return the current position."""
        self._check()
        return self._offset

    def close(self) -> None:
        """Close the blob."""
        self._is_closed = True

    def __len__(self) -> int:
        self._check()
        return self._size

    def __getitem__(self, key: Any) -> Any:
        self._check()
        if not isinstance(key, slice):
            return self._read(self._place_of(key), 1)[0]
        start, stop, step = self._range_of(key)
        first, last = min(start, stop), max(start, stop)
        data = self._read(first, last - first) if first < last else b""
        return data[::step] if start <= stop else b""

    def __setitem__(self, key: Any, value: Any) -> None:
        self._check()
        if not isinstance(key, slice):
            place = self._place_of(key)
            number = index(value)
            if not 0 <= number < 256:
                raise ValueError("byte must be in range(0, 256)")
            self._write(place, bytes((number,)))
            return
        start, stop, step = self._range_of(key)
        content = bytes(_plain(value))
        if len(content) != len(range(start, stop, step)):
            raise IndexError("Blob slice assignment is wrong size")
        if content:
            data = bytearray(self._read(start, stop - start))
            data[::step] = content
            self._write(start, bytes(data))

    def __delitem__(self, key: Any) -> None:
        raise TypeError("Blob doesn't support item deletion")

    def __iter__(self) -> Any:
        raise TypeError("'Blob' object is not iterable")

    def __contains__(self, key: object) -> bool:
        raise TypeError("argument of type 'Blob' is not iterable")

    def __enter__(self) -> Self:
        self._check()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._check()
        self.close()

    def _read(self, start: int, length: int) -> bytes:
        if not length:
            return b""
        version = self._version
        values = start + 1, length, self._row, version.stamp, version.digest
        found = self._run(READ.format(**self._place), values, {})
        if not found or found[0][2] != version.digest or len(found[0][0] or b"") != length:
            raise sqlite3.OperationalError(CHANGED)
        version.stamp = found[0][1]
        return bytes(found[0][0])

    def _write(self, start: int, data: bytes) -> None:
        if self._readonly:
            raise sqlite3.OperationalError("attempt to write a readonly database")
        values = start, data, self._row, self._version.digest
        written = self._run(WRITE.format(**self._place), values, self._settings)
        if not written:
            raise sqlite3.OperationalError(CHANGED)
        self._version.digest, self._version.stamp = written[0][0], None

    def _place_of(self, key: Any) -> int:
        try:
            place = index(key)
        except TypeError:
            raise TypeError("Blob indices must be integers") from None
        if abs(place) > SIZE_MAX:
            raise IndexError("cannot fit 'int' into an index-sized integer")
        place += self._size if place < 0 else 0
        if not 0 <= place < self._size:
            raise IndexError("Blob index out of range")
        return place

    def _range_of(self, key: slice) -> tuple[int, int, int]:
        try:
            return key.indices(self._size)
        except TypeError:
            raise TypeError("Blob slice indices must be integers") from None

    def _check(self) -> None:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed blob.")


def _plain(value: Any) -> memoryview:
    view = memoryview(value)
    if not view.contiguous:
        raise BufferError("memoryview: underlying buffer is not C-contiguous")
    return view
