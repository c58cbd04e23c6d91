"""Finds the top directory of a directory or an extent, for the rights on top directories.

An entry's key has only the id of its directory, so this index maps ids back to the keys that name
them. Invariant: apart from `former` and `moves`, it is a function of the live keys. So nodes decide
alike, whenever each has built it. Only clusters in which such rights are used have one.

The types repeat the format of `quorate.files.entries`, which lies above the machine. They refuse
unknown fields: skipping one could fail or not by the depth of the stack.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

import msgspec

from quorate.kv.history import History
from quorate.store.types import KeyValue, prefix_end

ENTRIES: Final = b"quorate.files/"
WRITERS: Final = b"quorate.writers/"
ID_BYTES: Final = 8
ROOT: Final = bytes(8)
TRASH: Final = bytes(7) + b"\1"
OPEN: Final = bytes(7) + b"\2"
KEPT: Final = bytes(7) + b"\3"
QUOTAS: Final = bytes(7) + b"\4"
FILE: Final = 0
DIRECTORY: Final = 1
LINK: Final = 2
REMOVED_FROM: Final = "removed.from"
NONCE_BYTES: Final = 10
"""The random part of an extent's id. The rest is the tag of its top directory."""
TAG_BYTES: Final = 2
FORMER_MAX: Final = 100_000
_CHANGES_AT_ONCE: Final = 1_000


class Extent(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """Bytes that were written together."""

    id: bytes
    size: int
    nodes: tuple[int, ...]
    places: bytes
    copies: int


class Entry(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A file, directory or link."""

    kind: int
    id: bytes = b""
    modified_ms: int = 0
    extents: tuple[Extent, ...] = ()
    attributes: dict[str, bytes] = {}
    shared: bool = False
    written: int = 0
    layout: tuple[tuple[int, int, int], ...] = ()
    posix: tuple[int, ...] | None = None


_decode: Final = msgspec.msgpack.Decoder(Entry).decode


def read_entry(value: bytes) -> Entry | None:
    """Return the entry that a value encodes, or None."""
    try:
        return _decode(value)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def extent_id(nonce: bytes, top: bytes) -> bytes:
    """Return the id of new bytes. Its tag tells whose they are while no entry has them."""
    return nonce + blake2b(nonce + top, digest_size=TAG_BYTES).digest()


def directory_in(key: bytes) -> bytes:
    """Return the id of the directory in an entry's key."""
    return key[len(ENTRIES) : len(ENTRIES) + ID_BYTES]


def name_in(key: bytes) -> bytes:
    """Return the name in an entry's key."""
    return key[len(ENTRIES) + ID_BYTES :]


def removed_from(entry: Entry | None) -> bytes | None:
    """Return the top directory from which something was removed, if it says so."""
    path = None if entry is None else entry.attributes.get(REMOVED_FROM)
    return None if path is None else path.partition(b"/")[0]


class FileIndex:
    """The keys that name each directory and each extent. Call `follow` before using it."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._seen = -1
        self.directories: dict[bytes, tuple[bytes, ...]] = {}
        self.extents: dict[bytes, tuple[bytes, ...]] = {}
        self.former: OrderedDict[bytes, bytes] = OrderedDict()
        """The last key of extents that lost it lately, for those who still read them."""
        self.moves = 0
        """Rises when a directory may have got another top directory."""

    def follow(self) -> None:
        """Catch up with the history. That is cheap unless it was compacted in between."""
        history = self._history
        if self._seen == history.revision:
            return
        if self._seen < history.compact_revision:
            for _ in self.build():
                pass
        else:
            changed = self._changed_keys()
            for key in changed:
                if (before := history.at(key, self._seen)) is not None:
                    self._remove(before)
            for key in changed:
                if (now := history.live.get(key)) is not None:
                    self._add(now)
        self._seen = history.revision

    def build(self) -> Iterator[None]:
        """Read all entries, in short steps. The history must not change meanwhile."""
        self.directories, self.extents = {}, {}
        self.moves += 1
        versions = self._history.live_ascending(ENTRIES, prefix_end(ENTRIES))
        for count, version in enumerate(versions, 1):
            self._add(version)
            if not count % _CHANGES_AT_ONCE:
                yield
        self._seen = self._history.revision

    def entry(self, key: bytes) -> Entry | None:
        """Return the entry that a key has now."""
        version = self._history.live.get(key)
        return None if version is None else read_entry(version.value)

    def has_keys(self, prefix: bytes) -> bool:
        """Return whether any key begins with `prefix`."""
        return next(self._history.live_ascending(prefix, prefix_end(prefix)), None) is not None

    def path_to(self, directory: bytes) -> list[bytes]:
        """Return the keys that lead to a directory, innermost first, as far as they are unique."""
        path: dict[bytes, None] = {}
        while len(keys := self.directories.get(directory, ())) == 1 and keys[0] not in path:
            path[keys[0]] = None
            directory = directory_in(keys[0])
        return list(path)

    def top_of(self, directory: bytes) -> bytes | None:
        """Return the name of a directory's top directory; None if it is deleted or unknown."""
        path = self.path_to(directory)
        return self._top_at(path[-1]) if path else None

    def top_of_key(self, key: bytes) -> bytes | None:
        """Return the top directory to which the entry with this key belongs, or None."""
        return self.top_of(directory_in(key)) or self._top_at(key)

    def _top_at(self, key: bytes) -> bytes | None:
        directory = directory_in(key)
        if directory == ROOT:
            return name_in(key)
        return removed_from(self.entry(key)) if directory in (KEPT, OPEN) else None

    def _changed_keys(self) -> dict[bytes, None]:
        keys: dict[bytes, None] = {}
        revision = self._seen
        while changes := self._history.changes(revision + 1, _CHANGES_AT_ONCE):
            keys.update((each.key, None) for each in changes if each.key.startswith(ENTRIES))
            revision = changes[-1].mod_revision
        return keys

    def _add(self, version: KeyValue) -> None:
        entry, key = read_entry(version.value), version.key
        if entry is None:
            return
        if entry.kind == DIRECTORY:
            self.directories[entry.id] = (*self.directories.get(entry.id, ()), key)
        for extent in dict.fromkeys(each.id for each in entry.extents):
            self.extents[extent] = (*self.extents.get(extent, ()), key)

    def _remove(self, version: KeyValue) -> None:
        entry, key = read_entry(version.value), version.key
        if entry is None:
            return
        if entry.kind == DIRECTORY:
            _discard(self.directories, entry.id, key)
            self.moves += 1
        for extent in entry.extents:
            _discard(self.extents, extent.id, key)
            self.former[extent.id] = key
            if len(self.former) > FORMER_MAX:
                self.former.popitem(last=False)


def _discard(index: dict[bytes, tuple[bytes, ...]], identifier: bytes, key: bytes) -> None:
    if rest := tuple(each for each in index.pop(identifier, ()) if each != key):
        index[identifier] = rest
