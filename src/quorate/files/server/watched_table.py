"""Notices damage in the table of chunks, whichever call and thread meets it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from quorate.errors import TableDamaged
from quorate.runtime.ports import Gap, Table


class WatchedTable(Table):
    """A table that remembers its damage until it is salvaged."""

    def __init__(self, table: Table) -> None:
        self.damage = ""
        self.is_barred = False
        """Set it before a salvage, which nobody may disturb: all calls then raise TableDamaged."""
        self._table = table

    def _watch[Result](self, call: Callable[..., Result], *arguments: object) -> Result:
        if self.is_barred:
            raise TableDamaged(f"{self.damage}; it is being repaired")
        try:
            return call(*arguments)
        except TableDamaged as error:
            self.damage = self.damage or str(error)
            raise

    def get(self, key: bytes) -> bytes | None:
        """Return a value, or None."""
        return self._watch(self._table.get, key)

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs with start <= key < end, in order."""
        return self._watch(self._table.scan, start, end, limit)

    def write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write pairs durably; the value None deletes a key."""
        self._watch(self._table.write, changes)

    def check(self, start: bytes) -> bytes | None:
        """Verify a piece. Return the next `start`, or None at the end."""
        return self._watch(self._table.check, start)

    def shrink(self) -> None:
        """Give the space of deleted entries back."""
        self._watch(self._table.shrink)

    def salvage(self) -> None:
        """Keep only the intact entries, and lift the bar. Raises DiskFull and StorageFailed."""
        try:
            self._table.salvage()
            self.damage = ""
        finally:
            self.is_barred = False

    @property
    def gaps(self) -> Sequence[Gap]:
        """The ranges of keys in which a salvage has lost entries."""
        return self._table.gaps

    def close_gaps(self) -> None:
        """Note that the owner knows what it has lost."""
        self._watch(self._table.close_gaps)

    @property
    def size_bytes(self) -> int:
        """The used disk space."""
        return self._table.size_bytes

    @property
    def reusable_bytes(self) -> int:
        """The space of deleted entries."""
        return self._table.reusable_bytes

    def close(self) -> None:
        """Close the files."""
        self._table.close()
