"""Enforces S3's object lock on the keys of files, against every user and the nodes' own work.

Invariant: after each command, a locked version is still a version of the same object, with the same
id and bytes, and a lock that is no weaker. It may move between the object's path and the bucket's
hidden directory: see `quorate.files.client.versions`. Only nodes change where its chunks are.

A command is judged by the live keys and the time in its log entry, so all nodes decide alike.

A commit overrides `GOVERNANCE` or ends a legal hold by reading a reserved name in the bucket.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from quorate.kv.refusals import CommandRefusedError, permission_denied
from quorate.kv.retention import (
    GOVERNANCE,
    MARKER,
    OBJECT_LOCK,
    VERSIONED,
    VERSIONING,
    is_held,
    is_locked,
    retention_in,
)
from quorate.kv.scopes.file_index import (
    DIRECTORY,
    ENTRIES,
    FILE,
    ROOT,
    Entry,
    directory_in,
    name_in,
    read_entry,
)
from quorate.kv.state import State
from quorate.store.types import KeyValue, Put, prefix_end

_HIDDEN: Final = b"\0"
_UPLOADS: Final = b"\0uploads"
"""The hidden directory of unfinished uploads. These note a lock, but are not under it yet."""
_OLDER: Final = re.compile(rb"(.+)\0([0-9a-f]{16})", re.DOTALL)
_LAST_RANK: Final = 2**64 - 1
_SHOWN: Final = 64


class LockCheck:
    """Checks what one command does to the keys of files. `now_ms` has surely come."""

    def __init__(
        self,
        state: State,
        writes: dict[bytes, Put | None],
        now_ms: int,
        *,
        is_node: bool,
        bypasses: bool,
    ) -> None:
        self._state = state
        self._writes = writes
        self._now_ms = now_ms
        self._is_node = is_node
        self._bypasses = bypasses
        self._new: dict[bytes, Entry] = {}
        self._named: dict[bytes, list[bytes]] = {}
        """The keys that the command gives directories, by their ids."""
        for key, put in writes.items():
            if put is not None and (entry := read_entry(put.value)) is not None:
                self._new[key] = entry
                if entry.kind == DIRECTORY:
                    self._named.setdefault(entry.id, []).append(key)

    def run(self) -> None:
        """Raise `CommandRefusedError` if the writes break a lock."""
        for key in self._writes:
            if (version := self._state.history.live.get(key)) is not None:
                self._check_replaced(version)
        for key, new in self._new.items():
            if new.kind == DIRECTORY or is_locked(new.attributes, self._now_ms):
                self._check_written(key, new)

    def _check_replaced(self, version: KeyValue) -> None:
        old, new = read_entry(version.value), self._new.get(version.key)
        if old is None or old.kind != DIRECTORY:
            self._check_kept(version, old)
        elif new is None or new.kind != DIRECTORY or new.id != old.id:
            for inner, entry in self._below(old.id) if self._way(version.key) else ():
                self._check_kept(inner, entry)
        elif _is_locked_bucket(version.key, old) and (
            OBJECT_LOCK not in new.attributes
            or new.attributes.get(VERSIONING) != old.attributes.get(VERSIONING)
        ):
            raise _refusal(name_in(version.key), "the lock and versioning can't be turned off")

    def _check_written(self, key: bytes, new: Entry) -> None:
        """Refuse what would let a lease or the trash delete locked files later."""
        for each in self._way(key, after=True):
            version = self._writes.get(each) or self._state.history.live[each]
            if version.lease:
                raise _refusal(name_in(each), "it can't be attached to a lease")
        if new.kind == DIRECTORY:
            names = self._keys_of(new.id, after=True)
            if len(names) > 1 and any(self._way(each, after=True) for each in names):
                raise _refusal(name_in(key), "a directory can't have two names")

    def _check_kept(self, version: KeyValue, old: Entry | None) -> None:
        """Refuse the command unless a locked file stays, with its lock."""
        if old is None or old.kind != FILE or not is_locked(old.attributes, self._now_ms):
            return
        revision = old.written or version.mod_revision
        if (name := _object_at(self._way(version.key), 0)) is None:
            return
        kept = [
            new.attributes
            for key, new in self._new.items()
            if new.written == revision and self._is_same(old, new)
            if _object_at(self._way(key, after=True), 0 if key == version.key else revision) == name
        ]
        if is_held(old.attributes) and not any(self._bypasses or is_held(e) for e in kept):
            raise _refusal(name[1], "a legal hold protects this version")
        lock = retention_in(old.attributes)
        if lock is None or lock.until_ms <= self._now_ms:
            return
        if not (self._bypasses and lock.mode == GOVERNANCE) and not any(
            new is not None and new.mode == lock.mode and new.until_ms >= lock.until_ms
            for new in map(retention_in, kept)
        ):
            raise _refusal(name[1], f"a retention in the mode {lock.mode} protects this version")

    def _is_same(self, old: Entry, new: Entry) -> bool:
        """Return whether two entries are one version, as S3 shows it."""
        was, now = old.attributes, new.attributes
        return (
            (new.kind, new.modified_ms, new.layout) == (old.kind, old.modified_ms, old.layout)
            and [(e.id, e.size) for e in new.extents] == [(e.id, e.size) for e in old.extents]
            # A node deletes the chunks that no entry lists it for.
            and (self._is_node or new.extents == old.extents)
            and (VERSIONED not in was or now.get(VERSIONED) == was[VERSIONED])
            and (MARKER in was or MARKER not in now)
        )

    def _below(self, directory: bytes) -> Iterator[tuple[KeyValue, Entry | None]]:
        directories, seen = [directory], {directory}
        for each in directories:
            start = ENTRIES + each
            for version in self._state.history.live_ascending(start, prefix_end(start)):
                yield version, (entry := read_entry(version.value))
                if entry is not None and entry.kind == DIRECTORY and entry.id not in seen:
                    seen.add(entry.id)
                    directories.append(entry.id)

    def _way(self, key: bytes, *, after: bool = False) -> tuple[bytes, ...]:
        """Return the keys from a bucket with object lock down to a key; empty if it is in none.

        That is before the command, or `after` it. Any name of a directory counts.
        """
        ways: list[tuple[bytes, ...]] = [(key,)]
        seen: set[bytes] = set()
        for way in ways:
            first, directory = way[0], directory_in(way[0])
            if directory == ROOT:
                is_written = after and first in self._writes
                top = (
                    self._new[first]
                    if is_written
                    else read_entry(self._state.history.live[first].value)
                )
                if _is_locked_bucket(first, top):
                    return way
            elif directory not in seen and name_in(first) != _UPLOADS:
                seen.add(directory)
                ways += [(each, *way) for each in self._keys_of(directory, after=after)]
        return ()

    def _keys_of(self, directory: bytes, *, after: bool) -> list[bytes]:
        # Sorted, since their order in the index depends on when a node has built it.
        keys = sorted(self._state.current_file_index().directories.get(directory, ()))
        if not after:
            return keys
        return [each for each in keys if each not in self._writes] + self._named.get(directory, [])


def _is_locked_bucket(key: bytes, entry: Entry | None) -> bool:
    # No bucket's name begins with a dot. Earlier releases left half-restored ones under such names.
    is_bucket = directory_in(key) == ROOT and not name_in(key).startswith(b".")
    return is_bucket and entry is not None and OBJECT_LOCK in entry.attributes


def _object_at(way: tuple[bytes, ...], revision: int) -> tuple[bytes, bytes] | None:
    """Return the bucket and key under which S3 finds a version of this revision there, or None."""
    names = [name_in(key) for key in way]
    if len(names) == 3 and names[1] == _HIDDEN and (older := _OLDER.fullmatch(names[2])):
        is_found = _LAST_RANK - int(older[2], 16) >= revision
        return (names[0], older[1]) if is_found else None
    is_path = len(names) > 1 and not any(b"/" in name or b"\0" in name for name in names)
    return (names[0], b"/".join(names[1:])) if is_path else None


def _refusal(name: bytes, reason: str) -> CommandRefusedError:
    shown = name[:_SHOWN].decode(errors="backslashreplace")
    return permission_denied(f"{shown!r} is under S3's object lock: {reason}")
