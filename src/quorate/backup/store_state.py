"""The store's state at one moment, read from a snapshot in bounded memory."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterator
from sqlite3 import IntegrityError

from quorate.backup.scratch import Scratch
from quorate.kv.accounts import AccountsImage
from quorate.kv.change_log import VERSION_BYTES
from quorate.kv.snapshot import Changes, Frame, FrameReader, Header, Leases, Versions, damaged_frame
from quorate.store.types import KeyValue, prefix_end

_COLUMNS = "key, value, created, modified, version, lease"


class StoreState:
    """Keys, leases and accounts, without the history. Close it when done."""

    def __init__(self) -> None:
        self.revision: int = 0
        self.accounts: AccountsImage | None = None
        self._tables = Scratch(
            f"CREATE TABLE version({_COLUMNS}, UNIQUE (key));"
            "CREATE TABLE lease(id INTEGER PRIMARY KEY, ttl_ms)"
        )

    async def read(self, snapshot: AsyncIterable[bytes]) -> None:
        """Read a whole snapshot. It waits for nothing else, so no chunks pile up in memory."""
        frames = FrameReader()
        async for chunk in snapshot:
            for frame in frames.feed(chunk):
                try:
                    self._load(frame)
                except (OverflowError, IntegrityError) as error:
                    raise damaged_frame(error) from error
        frames.check_end()

    def below(self, prefix: bytes) -> Iterator[KeyValue]:
        """Iterate over the keys with a prefix, in order."""
        query = "SELECT * FROM version WHERE key >= ? AND key < ? ORDER BY key"
        return (KeyValue(*row) for row in self._tables.rows(query, prefix, prefix_end(prefix)))

    def by_age(self) -> Iterator[KeyValue]:
        """Iterate over all keys in the order in which they were created."""
        # Sorted without the values, which would need their room once more.
        for (row,) in self._tables.rows("SELECT rowid FROM version ORDER BY created, key"):
            yield KeyValue(*self._tables.run("SELECT * FROM version WHERE rowid = ?", row))

    @property
    def size_bytes(self) -> int:
        """What all keys count for the store's quota."""
        query = "SELECT total(length(key) + length(value) + ?) FROM version"
        return int(self._tables.run(query, VERSION_BYTES)[0])

    def leases(self) -> Iterator[tuple[int, int]]:
        """Iterate over the ids of all leases, each with its time to live."""
        return self._tables.rows("SELECT * FROM lease")

    def close(self) -> None:
        """Free the state."""
        self._tables.close()

    def _load(self, frame: Frame) -> None:
        if isinstance(frame, Header):
            self.revision = frame.revision
        elif isinstance(frame, AccountsImage):
            self.accounts = frame
        elif isinstance(frame, Leases):
            leases = ((each.id, each.ttl_ms) for each in frame.items)
            self._tables.run_each("INSERT INTO lease VALUES (?, ?)", leases)
        elif isinstance(frame, Versions | Changes):
            last = {each.key: each for each in frame.items}.values()
            deleted = ((each.key,) for each in last if not each.version)
            self._tables.run_each("DELETE FROM version WHERE key = ?", deleted)
            self._tables.run_each(
                "INSERT OR REPLACE INTO version VALUES (?, ?, ?, ?, ?, ?)",
                (
                    (x.key, x.value, x.create_revision, x.mod_revision, x.version, x.lease)
                    for x in last
                    if x.version
                ),
            )
