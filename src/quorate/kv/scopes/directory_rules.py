"""What a user with rights on some top directories may do with the keys and chunks of files.

Clients write entries themselves, and the nodes act on them: they empty the trash, count quotas and
delete chunks. So a write is checked for where it goes, and for all that its value refers to.

Invariants: an entry gets a directory only if that is new, or moves there from the user's own. It
gets an extent only if the user may read it, or has written it. Entries that have the same extent
are all marked as shared, or the end of one would delete the bytes of the others.
"""

from __future__ import annotations

import re
from typing import Final

from quorate.kv.accounts import Rights
from quorate.kv.history import History
from quorate.kv.refusals import CommandRefusedError, permission_denied
from quorate.kv.scopes.file_index import (
    DIRECTORY,
    ENTRIES,
    FILE,
    ID_BYTES,
    KEPT,
    LINK,
    NONCE_BYTES,
    OPEN,
    QUOTAS,
    ROOT,
    TAG_BYTES,
    TRASH,
    WRITERS,
    Entry,
    Extent,
    FileIndex,
    directory_in,
    extent_id,
    name_in,
    read_entry,
    removed_from,
)
from quorate.kv.scopes.rules import Visible, Writes, is_within, nothing
from quorate.store.types import Put, prefix_end

CHUNK_BYTES: Final = 64 * 1024 * 1024
QUOTA: Final = "quota"
OWN_COPIES: Final = "copies"
COUNTED_IN: Final = "quota.directory"
_PERMIT: Final = re.compile(rb"[0-9a-f]{1,16}")
_KEPT_NAME: Final = re.compile(rb"[0-9a-f]{13}-[0-9a-f]{16}")
_COUNT: Final = re.compile(rb"-?[0-9]{1,19} -?[0-9]{1,19}")
_RESERVED: Final = bytes(7)
"""How the ids of the directories begin that no entry names."""


class DirectoryRules:
    """The `ScopeRules` for files. `index` has followed the history to its end."""

    def __init__(self, history: History, index: FileIndex, rights: Rights) -> None:
        self._history = history
        self._index = index
        self._granted = rights.directories
        self._reads_all = rights.readable.covers(ENTRIES, prefix_end(ENTRIES))

    def may_read_extent(self, extent: bytes) -> bool:
        """Return whether the user may read the chunks of an extent. Nodes may differ in this."""
        if tops := self._tops_with(extent):
            return any(map(self._may_read, tops))
        # It was replaced a moment ago, or this node has not applied its entry yet.
        key = self._index.former.get(extent)
        is_former = key is not None and self._may_read(self._index.top_of_key(key))
        return is_former or self._is_tagged(extent, writes=False)

    def may_write_extent(self, extent: bytes) -> bool:
        """Return whether the user may write or drop the chunks of an extent."""
        tops = self._tops_with(extent)
        return self._is_tagged(extent, writes=True) and all(map(self._may_write, tops))

    def view(self, start: bytes, end: bytes | None, revision: int) -> Visible | None:
        """Return which keys of a range the user sees at a revision (0: now); None: all."""
        if start.startswith(WRITERS) and end is None:
            return None  # whether a permit has ended, or a node has left
        directory = directory_in(start)
        prefix = ENTRIES + directory
        if directory == QUOTAS:
            directory = name_in(start)[:ID_BYTES]
            prefix += directory
        if len(directory) != ID_BYTES or not is_within(prefix, start, end):
            raise _refusal("read", None)
        if prefix == ENTRIES + ROOT:
            if end is None and not self._may_read(name_in(start)):
                raise _refusal("read", name_in(start))
            return None if end is None else lambda each: self._may_read(name_in(each.key))
        if prefix == ENTRIES + KEPT:
            return lambda each: self._may_read(removed_from(read_entry(each.value)))
        top = self._index.top_of(directory)
        if top is None and not revision:
            return nothing  # it is being created, or was removed
        if not self._may_read(top) or (revision and not self._was_there(directory, revision)):
            raise _refusal("read", None)
        return None

    def check_range_delete(self, start: bytes, end: bytes) -> None:  # noqa: ARG002  none is allowed
        """Refuse it: clients delete a range only when a quota ends."""
        raise _quota_refusal()

    def check_writes(self, writes: Writes) -> None:
        """Refuse the writes of a commit, unless all are allowed."""
        entries: dict[bytes, Entry | None] = {}
        for key, put in writes.items():
            if key.startswith(WRITERS):
                self._check_permit(key, put)
            else:
                entries[key] = None if put is None else _parsed(put)
        named: dict[bytes, bytes] = {}
        holders: dict[bytes, list[Entry]] = {}
        for key, entry in entries.items():
            if entry is not None and entry.kind == DIRECTORY:
                self._check_directory(entry.id, entries)
                if named.setdefault(entry.id, key) != key:
                    raise permission_denied("a directory can't have two names")
            if entry is not None:
                for extent in dict.fromkeys(each.id for each in entry.extents):
                    holders.setdefault(extent, []).append(entry)
        for key, entry in entries.items():
            self._check_place(key, entry, named)
        for extent, new in holders.items():
            self._check_extent(extent, new, entries)

    def _may_read(self, top: bytes | None) -> bool:
        return self._reads_all or top in self._granted

    def _may_write(self, top: bytes | None) -> bool:
        return top is not None and self._granted.get(top, False)

    def _need_write(self, top: bytes | None, *, shown: bool = False) -> None:
        """Refuse unless the user may write `top`. Its name is told only if the user knows it."""
        if not self._may_write(top):
            raise _refusal("write", top if shown or self._may_read(top) else None)

    def _tops_with(self, extent: bytes) -> list[bytes]:
        tops = map(self._index.top_of_key, self._index.extents.get(extent, ()))
        return [top for top in tops if top is not None]

    def _is_tagged(self, extent: bytes, *, writes: bool) -> bool:
        return len(extent) == NONCE_BYTES + TAG_BYTES and any(
            extent == extent_id(extent[:NONCE_BYTES], top)
            for top, writable in self._granted.items()
            if writable or not writes
        )

    def _was_there(self, directory: bytes, revision: int) -> bool:
        """Return whether a directory had its path at a revision, and so the same owner."""
        for key in self._index.path_to(directory):
            version = self._history.at(key, revision)
            entry = None if version is None else read_entry(version.value)
            if entry is None or entry.kind != DIRECTORY or entry.id != directory:
                return False
            directory = directory_in(key)
        return True

    def _check_permit(self, key: bytes, put: Put | None) -> None:
        """Check a permit to publish, whose value is the top directory that it is for."""
        if not _PERMIT.fullmatch(key[len(WRITERS) :]):
            raise _refusal("write", None)
        if (before := self._history.live.get(key)) is not None:
            self._need_write(before.value)
        if put is not None:
            self._need_write(put.value or None, shown=True)

    def _check_place(self, key: bytes, entry: Entry | None, named: dict[bytes, bytes]) -> None:
        """Check where a write goes. `named` has the new keys of directories."""
        directory, exists = directory_in(key), key in self._history.live
        if directory == QUOTAS:
            self._need_write(self._index.top_of(name_in(key)[:ID_BYTES]))
            if entry is None or not exists or not _is_count(entry):
                raise _quota_refusal()
        elif exists:
            self._need_write(self._index.top_of_key(key), shown=directory == ROOT)
        elif entry is None and (top := self._index.top_of(directory)) is not None:
            self._need_write(top)  # or the answer would report whether the name exists
        if directory == ROOT:
            self._check_top(key, entry)
        if entry is None:
            return
        counted_in = entry.attributes.get(COUNTED_IN)
        if counted_in is not None and self._index.has_keys(ENTRIES + QUOTAS + counted_in):
            self._need_write(self._index.top_of(counted_in))
        if directory in (KEPT, OPEN):
            self._need_write(removed_from(entry), shown=True)
        elif directory not in (ROOT, TRASH, QUOTAS):
            self._check_parents(directory, named)

    def _check_top(self, key: bytes, entry: Entry | None) -> None:
        self._need_write(name_in(key), shown=True)
        if entry is not None and entry.kind != DIRECTORY:
            raise permission_denied(
                "this user may have a top directory of this name, but not a file"
            )
        if _quota_of(self._index.entry(key)) != _quota_of(entry):
            raise _quota_refusal()
        if _copies_of(self._index.entry(key)) != _copies_of(entry):
            raise permission_denied(
                "only users with rights on all files may change the number of copies of a top "
                "directory, or remove or rename one that has its own"
            )

    def _check_parents(self, directory: bytes, named: dict[bytes, bytes]) -> None:
        """Refuse a directory that is another team's, or that the commit leaves without a path."""
        seen: set[bytes] = set()
        while directory not in seen:
            seen.add(directory)
            key = named.get(directory)
            if key is None:
                keys = self._index.directories.get(directory, ())
                if len(keys) != 1:
                    break
                key = keys[0]
                if directory_in(key).startswith(_RESERVED):
                    self._need_write(self._index.top_of_key(key))
            directory = directory_in(key)
            if directory.startswith(_RESERVED):
                return  # a key that the commit writes has its own check
        raise _refusal("write", None)

    def _check_directory(self, directory: bytes, entries: dict[bytes, Entry | None]) -> None:
        """Check that an entry may name a directory."""
        keys = self._index.directories.get(directory, ())
        # The writes of these keys have their own checks.
        if any(key not in entries for key in keys):
            raise permission_denied("a directory can't have two names")
        has_keys = self._index.has_keys
        if not keys and (has_keys(ENTRIES + directory) or has_keys(ENTRIES + QUOTAS + directory)):
            raise _refusal("write", None)

    def _check_extent(
        self, extent: bytes, new: list[Entry], entries: dict[bytes, Entry | None]
    ) -> None:
        """Check that the entries `new` may have an extent."""
        keys = self._index.extents.get(extent, ())
        if keys and not any(map(self._may_read, self._tops_with(extent))):
            raise _refusal("read", None)
        if not keys and not self._is_tagged(extent, writes=True):
            raise _refusal("write", None)
        holders = [*new, *(self._index.entry(key) for key in keys if key not in entries)]
        if len(holders) > 1 and not all(each is not None and each.shared for each in holders):
            raise permission_denied("files that have the same bytes must all be marked as shared")


def _parsed(put: Put) -> Entry:
    """Return the entry that is written. Refuse one that the nodes' own work would fail at."""
    entry, directory = read_entry(put.value), directory_in(put.key)
    if (
        entry is None
        or not name_in(put.key)
        or entry.kind not in (FILE, DIRECTORY, LINK)
        or (entry.posix is not None and not 3 <= len(entry.posix) <= 5)
        or not all(map(_is_whole, entry.extents))
        or (put.lease and directory != OPEN)
        or (directory == KEPT and not _KEPT_NAME.fullmatch(name_in(put.key)))
        or (directory == TRASH and entry.kind != DIRECTORY)
        or (entry.kind == DIRECTORY and not _is_directory(entry, directory))
    ):
        raise permission_denied(
            "a user with rights on top directories may write only valid entries of files"
        )
    return entry


def _is_directory(entry: Entry, parent: bytes) -> bool:
    return len(entry.id) == ID_BYTES and not entry.id.startswith(_RESERVED) and parent != OPEN


def _is_whole(extent: Extent) -> bool:
    chunks = -(-extent.size // CHUNK_BYTES)
    return (
        extent.size > 0
        and extent.copies > 0
        and len(extent.places) == chunks * extent.copies
        and max(extent.places) < len(extent.nodes)
    )


def _is_count(entry: Entry) -> bool:
    is_plain = entry.kind == FILE and not entry.extents
    return is_plain and _COUNT.fullmatch(entry.attributes.get("use", b"")) is not None


def _quota_of(entry: Entry | None) -> tuple[bytes, bytes] | None:
    quota = None if entry is None else entry.attributes.get(QUOTA)
    return None if entry is None or quota is None else (entry.id, quota)


def _copies_of(entry: Entry | None) -> bytes | None:
    return None if entry is None else entry.attributes.get(OWN_COPIES)


def _refusal(verb: str, top: bytes | None) -> CommandRefusedError:
    if top is None:
        return permission_denied(
            f"no role of this user allows to {verb} files outside its top directories"
        )
    name = top[:64].decode(errors="backslashreplace")
    return permission_denied(f"no role of this user allows to {verb} the top directory {name!r}")


def _quota_refusal() -> CommandRefusedError:
    return permission_denied(
        "only users with rights on all files may change a quota, or remove or rename a top "
        "directory that has one"
    )
