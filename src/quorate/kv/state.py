"""The whole replicated state in one object, so that a snapshot replaces it in one step.

Invariant: a key is attached to the lease that its current version names, and to no other.
"""

from __future__ import annotations

from quorate.kv.accounts import Accounts
from quorate.kv.change_log import ChangeLog
from quorate.kv.commands import Alarm
from quorate.kv.history import History
from quorate.kv.leases import LeaseTable
from quorate.kv.scopes.file_index import FileIndex
from quorate.kv.sessions import SessionTable
from quorate.kv.steps import Steps, in_order, listed
from quorate.store.types import KeyValue


class State:
    """Versions, leases, sessions, users, alarms and internal registers as of `applied_index`."""

    __slots__ = (
        "accounts",
        "alarms",
        "applied_index",
        "file_index",
        "history",
        "leases",
        "sessions",
        "system",
        "time_ms",
    )

    def __init__(self, session_window: int, log: ChangeLog | None = None) -> None:
        self.history = History(log)
        self.leases = LeaseTable()
        self.sessions = SessionTable(session_window)
        self.accounts = Accounts()
        self.alarms: dict[Alarm, None] = {}
        self.system: dict[str, tuple[int, bytes]] = {}
        """The version and value of each internal register that was ever written."""
        self.applied_index = 0
        self.time_ms = 0
        self.file_index: FileIndex | None = None
        """Derived from the history once it is needed, and in no snapshot."""

    def current_file_index(self) -> FileIndex:
        """Return the index of the files as they are now. The first call reads all entries."""
        if self.file_index is None:
            self.file_index = FileIndex(self.history)
        self.file_index.follow()
        return self.file_index

    def put(self, key: bytes, value: bytes, lease: int, revision: int) -> None:
        """Write a key at `revision`. `lease` must exist, or be 0 for none."""
        previous = self.history.put(key, value, lease, revision)
        if lease or (previous is not None and previous.lease):
            self.reattach(key, previous, lease)

    def reattach(self, key: bytes, previous: KeyValue | None, lease: int) -> None:
        """Detach a key from the lease of its previous version, and attach it to `lease`."""
        if previous is not None and previous.lease:
            if previous.lease == lease:
                return
            self.leases.detach(previous.lease, key)
        if lease:
            self.leases.attach(lease, key)

    def delete(self, key: bytes, revision: int) -> int:
        """Delete a key at `revision`. Return 1 if it existed, else 0."""
        previous = self.history.delete(key, revision)
        if previous is None:
            return 0
        if previous.lease:
            self.leases.detach(previous.lease, key)
        return 1

    def delete_range(self, start: bytes, end: bytes, revision: int) -> int:
        """Delete the keys in [start, end) at `revision`, and return their number."""
        doomed = list(self.history.live_keys(start, end))
        self._detach(self.history.delete_all(doomed, revision))
        return len(doomed)

    def _detach(self, deleted: list[KeyValue]) -> None:
        for version in deleted:
            if version.lease:
                self.leases.detach(version.lease, version.key)

    def end_lease(self, lease: int, revision: int) -> int:
        """End an existing lease, delete its keys at `revision`, and return their number."""
        keys = self.leases.keys(lease)
        self.history.delete_all(keys, revision)
        self.leases.remove(lease)
        return len(keys)

    def draft(self) -> Steps[State]:
        """Return a state with a draft of the history (see `History.draft`), and the same leases."""
        draft = State(0)
        draft.history, draft.leases = (yield from self.history.draft()), self.leases
        return draft

    def delete_range_in_steps(self, start: bytes, end: bytes, revision: int) -> Steps[int]:
        """Do what `delete_range` does, in a draft."""
        doomed = yield from listed(self.history.live_keys(start, end))
        for deleted in self.history.delete_in_steps(doomed, revision):
            self._detach(deleted)
            yield
        return len(doomed)

    def empty_lease_in_steps(self, lease: int, revision: int) -> Steps[None]:
        """Delete the keys of a lease that is about to be removed, in a draft."""
        doomed = yield from in_order(self.leases.attached(lease))
        for _ in self.history.delete_in_steps(doomed, revision):
            yield
