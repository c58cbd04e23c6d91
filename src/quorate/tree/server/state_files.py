"""The files of one copy of the tree: a snapshot, after which the node's log goes on."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from quorate.errors import SnapshotDamaged
from quorate.hosting.groups.replica import Base
from quorate.runtime.disk.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.ports import Files
from quorate.tree.state import TreeState, decode_state, encode_state

STATE: Final = "state"


class StateFiles:
    """The snapshot below a copy's `directory`. All calls block, and raise StorageError."""

    def __init__(self, files: Files, directory: str) -> None:
        self.size_bytes = 0
        self._store = SnapshotStore(files, f"{directory}/{STATE}")
        for _ in range(3):  # the names of the copy, of its kind, and of `state` itself
            files.sync_directory(directory)
            directory = directory.rpartition("/")[0] or "/"

    def read(self) -> tuple[Base, TreeState] | None:
        """Return the state and its position in the log, or None for a new copy."""
        meta = self._store.latest()
        if self._store.damaged:
            raise SnapshotDamaged(f"{self._store.damaged[0]} is damaged")
        if meta is None:
            return None
        self.size_bytes = meta.size
        base = Base(meta.index, meta.term, meta.configuration)
        return base, decode_state(self._store.read_chunks(meta))

    def chunks(self) -> Iterator[bytes]:
        """Read the file again, and verify each chunk. Raises SnapshotDamaged."""
        meta = self._store.latest()
        if meta is None:
            raise SnapshotDamaged("the file of the znodes is gone")
        yield from self._store.read_chunks(meta)

    def write(self, base: Base, state: TreeState) -> None:
        """Replace the state, durably."""
        writer = self._store.begin(SnapshotMeta(0, base.index, base.term, base.configuration))
        try:
            for chunk in encode_state(state):
                writer.write(chunk)
        except BaseException:
            writer.abort()
            raise
        self.size_bytes = writer.commit().size
        self._store.prune(keep=1)
