"""The rules of buckets that the store enforces below all clients.

Object lock holds against every command. Versions and quotas are kept by the commits that clients of
files make, so a plain put or delete, which would get around them, is refused.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from quorate.kv.commands import Enqueue
from quorate.kv.history import History
from quorate.kv.object_lock import LockCheck
from quorate.kv.refusals import permission_denied
from quorate.kv.retention import BYPASS_NAME, OBJECT_LOCK, VERSIONING
from quorate.kv.scopes.directory_rules import QUOTA
from quorate.kv.scopes.file_index import ENTRIES, ID_BYTES, QUOTAS, ROOT, directory_in, name_in
from quorate.kv.state import State
from quorate.store.types import Delete, DeleteRange, Get, Put, prefix_end

LOCK_MARK: Final = OBJECT_LOCK.encode()
_MARKS: Final = (LOCK_MARK, VERSIONING.encode(), b"\xa5" + QUOTA.encode())
"""A quota is found with the head of its name in MessagePack, since the word alone is common."""
_TOPS: Final = ENTRIES + ROOT
_END: Final = prefix_end(ENTRIES)


def marks_in(history: History) -> set[bytes]:
    """Return the names of the attributes with rules that any top directory may have."""
    tops = history.live_ascending(_TOPS, prefix_end(_TOPS))
    return {mark for each in tops for mark in _MARKS if mark in each.value}


def may_add_marks(log_entry: bytes, known: set[bytes]) -> bool:
    """Return whether a log entry may give a top directory a rule that none had."""
    return _TOPS in log_entry and any(mark in log_entry for mark in _MARKS if mark not in known)


class BucketRules:
    """Checks the commands of a user, or of a node. Its methods raise `CommandRefusedError`.

    `now_ms` is a time that has surely come; None saves the work where no bucket has object lock.
    """

    def __init__(self, state: State, now_ms: int | None, *, is_node: bool) -> None:
        self._state = state
        self._now_ms = now_ms
        self._is_node = is_node

    def check_commit(self, operations: Iterable[object]) -> None:
        """Check the operations that a commit is about to run."""
        if self._now_ms is None:
            return
        writes, bypasses = self._writes_of(operations)
        if writes:
            state, is_node = self._state, self._is_node
            LockCheck(state, writes, self._now_ms, is_node=is_node, bypasses=bypasses).run()

    def check_plain(self, command: object) -> None:
        """Check a command that is no commit."""
        if type(command) is Put and not command.key.startswith(ENTRIES):
            return  # the usual one
        writes, _ = self._writes_of((command,))
        if not writes:
            return
        self.check_commit((command,))
        index = self._state.current_file_index()
        for key, put in writes.items():
            if put is None and index.entry(key) is None:
                continue  # no file is lost, and this is how users get rid of a malformed key
            directory = directory_in(key)
            inside = name_in(key)[:ID_BYTES] if directory == QUOTAS else directory
            name = name_in(key) if directory == ROOT else index.top_of(inside)
            top = None if name is None else index.entry(_TOPS + name)
            if top is not None and (VERSIONING in top.attributes or QUOTA in top.attributes):
                raise permission_denied(
                    "these keys hold files in a top directory with S3 versioning or a quota: "
                    "change them as files"
                )

    def _writes_of(self, operations: Iterable[object]) -> tuple[dict[bytes, Put | None], bool]:
        """Return what happens to the keys of files, and whether a bypass was asked for."""
        history, bypasses = self._state.history, False
        writes: dict[bytes, Put | None] = {}
        for each in operations:
            if type(each) is Put or type(each) is Delete:
                if each.key.startswith(ENTRIES):
                    writes[each.key] = each if type(each) is Put else None
            elif type(each) is DeleteRange:
                start, end = max(each.start, ENTRIES), min(each.end or _END, _END)
                writes |= dict.fromkeys(history.live_keys(start, end) if start < end else ())
            elif type(each) is Enqueue and each.prefix.startswith(ENTRIES):
                key = each.prefix + b"%016x" % (history.revision + 1)
                writes[key] = Put(key, each.value, each.lease)
            elif type(each) is Get:
                bypasses |= each.key.endswith(BYPASS_NAME.encode())
        return writes, bypasses
