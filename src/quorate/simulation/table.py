"""`VirtualTable`: the `Table` port on a simulated disk."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
from itertools import islice
from typing import Any, Final

import msgspec
from google_crc32c import value as checksum
from sortedcontainers import SortedDict

from quorate.errors import TableDamaged
from quorate.runtime.disk.disk_errors import disk_errors
from quorate.runtime.ports import EVERYTHING, Files, Gap, Table

_SUM_BYTES: Final = 4
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[dict[bytes, bytes], tuple[Gap, ...]]).decode


class VirtualTable(Table):
    """A sorted table in one file with one checksum, so any damage costs all entries.

    Each write replaces the file, so it is as atomic as a commit of LMDB.
    """

    def __init__(self, files: Files, directory: str) -> None:
        self._files = files
        self._directory = directory
        self._path = f"{directory}/data"
        self._intact: Any = SortedDict()
        self._gaps: Sequence[Gap] = ()
        self._size = 0
        files.make_directory(directory)
        if files.exists(self._path):
            encoded = self._read()
            self._size = len(encoded) + _SUM_BYTES
            if encoded:
                rows, self._gaps = _decode(encoded)
                self._intact.update(rows)

    @property
    def _rows(self) -> Any:
        if self._intact is None:
            raise TableDamaged(f"{self._path} is damaged")
        return self._intact

    def _read(self) -> bytes:
        with disk_errors(self._path), closing(self._files.open(self._path)) as file:
            stored = file.read(0, file.size())
        if stored[:_SUM_BYTES] == checksum(stored[_SUM_BYTES:]).to_bytes(_SUM_BYTES):
            return stored[_SUM_BYTES:]
        self._intact = None
        return b""

    def get(self, key: bytes) -> bytes | None:
        """Return a value."""
        found: bytes | None = self._rows.get(key)
        return found

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs with start <= key < end, in order."""
        keys = islice(self._rows.irange(start, end, inclusive=(True, False)), limit)
        return [(key, self._rows[key]) for key in keys]

    def write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write pairs durably; the value None deletes a key."""
        after = dict(self._rows)
        for key, value in changes:
            if value is None:
                after.pop(key, None)
            else:
                after[key] = value
        self._replace(after, self._gaps)

    def check(self, start: bytes) -> bytes | None:
        """Verify the whole file."""
        if self._size:
            self._read()
        self.get(start)
        return None

    def salvage(self) -> None:
        """Give up all entries."""
        self._replace({}, (EVERYTHING,))

    @property
    def is_new(self) -> bool:
        """Whether the table has no file."""
        return not self._size

    @property
    def gaps(self) -> Sequence[Gap]:
        """The ranges of keys in which a salvage has lost entries."""
        return self._gaps

    def close_gaps(self) -> None:
        """Note that the lost entries were written again."""
        self._replace(dict(self._rows), ())

    def _replace(self, rows: Mapping[bytes, bytes], gaps: Sequence[Gap]) -> None:
        encoded = _encode((rows, gaps))
        with disk_errors(self._path):
            with closing(self._files.create(f"{self._path}.new")) as file:
                file.write(0, checksum(encoded).to_bytes(_SUM_BYTES) + encoded)
                file.sync()
            self._files.rename(f"{self._path}.new", self._path)
            self._files.sync_directory(self._directory)
        self._intact, self._gaps = SortedDict(rows), gaps
        self._size = len(encoded) + _SUM_BYTES

    @property
    def size_bytes(self) -> int:
        """The size of the file in bytes."""
        return self._size

    def close(self) -> None:
        """Do nothing: no file stays open."""
