"""Groups all files of the cluster by their top directory and by the nodes that have them.

Health and repair judge these groups, of which there are far fewer than files. The inventory follows
the store's changes, and reads a directory again only if that has got another top directory. It
also knows the way back from a file to its path.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from itertools import islice
from typing import NamedTuple, TypeAlias

from quorate.files.entries import (
    ENTRIES,
    KEPT,
    OPEN,
    REMOVED_FROM,
    ROOT,
    Entry,
    Kind,
    content_of,
    copies_in,
    directory_in,
    encode_name,
    identity_of,
    name_in,
)
from quorate.files.requests import FilePath, LocateFile
from quorate.files.server.garbage_collector import SLICE, entry_in
from quorate.hosting.store_view import StoreState
from quorate.kv.history import History

Replicas: TypeAlias = tuple[int, ...]
"""The nodes that should have a chunk, in ascending order."""


class Group(NamedTuple):
    """What some files have in common."""

    top: str
    """The name of their top directory; empty if they are in none."""
    replicas: tuple[Replicas, ...]
    """The different sets of nodes that their chunks are on. An empty file has none."""


class Inventory:
    """The files that a path leads to, or that can be restored or are still open."""

    def __init__(self, machine: StoreState) -> None:
        self.groups: dict[Group, int] = {}
        """How many files each group has."""
        self.copies: dict[str, int] = {}
        """The top directories that have their own number of copies."""
        self.revision = -1
        """The revision of the store up to which all changes are known."""
        self.on_file: Callable[[bytes, Entry | None], None] = lambda _key, _entry: None
        """Called with each file that is new, changed or gone."""
        self._machine = machine
        self._history: History | None = None
        self._lock = asyncio.Lock()
        self._files: dict[bytes, Group] = {}
        self._interned: dict[Group, Group] = {}
        self._directories: dict[bytes, bytes] = {}
        """The id of each directory, by its key."""
        self._tops: dict[bytes, tuple[str, bytes]] = {}
        """The top directory and the key of each directory, by its id."""
        self._keys: dict[bytes, bytes] = {}
        """The keys of the files whose entries have an id, by this id."""
        self._ids: dict[bytes, bytes] = {}
        """The reverse."""
        self._unread: dict[bytes, None] = {}
        """The directories whose content has to be read."""

    def group_of(self, key: bytes) -> Group | None:
        """Return the group of the file with this key, or None if there is no such file."""
        return self._files.get(key)

    async def files_in(self, groups: Collection[Group]) -> list[bytes]:
        """Return the keys of the files of some groups. Call it within `current`.

        It looks at all files. That is seldom needed, and saves a list for each group.
        """
        keys: list[bytes] = []
        files = iter(self._files.items())
        while groups and (some := list(islice(files, SLICE))):
            keys += [key for key, group in some if group in groups]
            await asyncio.sleep(0)
        return keys

    async def locate(self, request: LocateFile) -> FilePath:
        """Return the path that a file or directory has now."""
        async with self.current():
            _, of_directory = self._tops.get(request.identity, ("", b""))
            for key in (request.key, self._keys.get(request.identity, of_directory)):
                version = self._machine.history.live.get(key)
                entry = None if version is None else entry_in(version)
                if version is None or entry is None:
                    continue
                if identity_of(entry, entry.written or version.mod_revision) == request.identity:
                    return FilePath(request.id, self.revision, self._path_of(key))
            return FilePath(request.id, self.revision, ())

    def _path_of(self, key: bytes) -> tuple[bytes, ...]:
        """Return the names that lead to a key; none if it is in a removed directory."""
        names = [encode_name(name_in(key))]
        while (directory := directory_in(key)) != ROOT:
            if directory not in self._tops or len(names) > len(self._tops):
                return ()
            key = self._tops[directory][1]
            names.append(encode_name(name_in(key)))
        return tuple(reversed(names))

    @asynccontextmanager
    async def current(self) -> AsyncIterator[None]:
        """Catch up with the store, a slice in each turn. Nothing changes until the block ends."""
        async with self._lock:
            while not self._follow() or self._unread:
                await self._read_directories()
                await asyncio.sleep(0)
            yield

    def _follow(self) -> bool:
        """Apply some of the store's changes. Return whether those were the last ones."""
        history = self._machine.history
        if history is not self._history or self.revision < history.compact_revision:
            self._reset(history)
        changes = history.changes(self.revision + 1, SLICE)
        self._update([each.key for each in changes if each.key.startswith(ENTRIES)])
        self.revision = changes[-1].mod_revision if changes else history.revision
        return self.revision >= history.revision

    def _reset(self, history: History) -> None:
        self._history, self.revision = history, history.revision
        self.groups, self.copies, self._files, self._interned = {}, {}, {}, {}
        self._directories, self._tops, self._keys, self._ids = {}, {}, {}, {}
        self._unread = dict.fromkeys((ROOT, KEPT, OPEN))

    async def _read_directories(self) -> None:
        """Read about a slice of entries, or one large directory in slices."""
        budget = SLICE
        while self._unread and budget > 0:
            directory, _ = self._unread.popitem()
            inside = content_of(directory)
            start = inside.start
            try:
                while True:
                    found = self._machine.history.live_ascending(start, inside.end)
                    keys = [each.key for each in islice(found, SLICE)]
                    self._update(keys)
                    budget -= len(keys) + 1
                    if len(keys) < SLICE:
                        break
                    start = keys[-1] + b"\0"
                    await asyncio.sleep(0)
            except asyncio.CancelledError:
                self._unread[directory] = None
                raise

    def _update(self, keys: list[bytes]) -> None:
        """Note what some keys have now."""
        live = self._machine.history.live
        before = [(key, self._directories.pop(key)) for key in keys if key in self._directories]
        for key in dict.fromkeys(keys):
            version = live.get(key)
            entry = None if version is None else entry_in(version)
            self._note(key, entry)
        # Only now, so that a directory that was renamed within its top directory is not read again.
        for key, directory in before:
            known = self._tops.get(directory)
            if known is not None and known[1] == key and self._directories.get(key) != directory:
                del self._tops[directory]
                self._unread[directory] = None

    def _note(self, key: bytes, entry: Entry | None) -> None:
        if (group := self._files.pop(key, None)) is not None:
            self.groups[group] -= 1
            if not self.groups[group]:
                del self.groups[group], self._interned[group]
        if (identity := self._ids.pop(key, b"")) and self._keys.get(identity) == key:
            del self._keys[identity]
        if directory_in(key) == ROOT:
            self.copies.pop(name_in(key), None)
            if entry is not None and (copies := copies_in(entry)):
                self.copies[name_in(key)] = copies
        top = None if entry is None else self._top_of(key, entry)
        if entry is not None and top is not None and entry.kind is Kind.FILE:
            group = Group(top, replicas_of(entry))
            group = self._files[key] = self._interned.setdefault(group, group)
            self.groups[group] = self.groups.get(group, 0) + 1
            if entry.id and directory_in(key) not in (KEPT, OPEN):
                self._keys[entry.id], self._ids[key] = key, entry.id
            self.on_file(key, entry)
            return
        self.on_file(key, None)
        if entry is not None and top is not None and entry.kind is Kind.DIRECTORY:
            known = self._tops.get(entry.id)
            if known is None or known[0] != top:
                self._unread[entry.id] = None
            self._tops[entry.id], self._directories[key] = (top, key), entry.id

    def _top_of(self, key: bytes, entry: Entry) -> str | None:
        """Return the top directory of an entry; None if it is in the trash, or not known yet."""
        directory = directory_in(key)
        if directory == ROOT:
            return name_in(key) if entry.kind is Kind.DIRECTORY else ""
        if directory in (KEPT, OPEN):
            path = entry.attributes.get(REMOVED_FROM, b"")
            return path.partition(b"/")[0].decode("utf-8", "surrogateescape")
        known = self._tops.get(directory)
        return None if known is None else known[0]


def replicas_of(entry: Entry) -> tuple[Replicas, ...]:
    """Return the different sets of nodes that the chunks of a file are on."""
    rows = (extent.holders(chunk) for extent in entry.extents for chunk in range(extent.chunks))
    return tuple(sorted({tuple(sorted(row)) for row in rows}))
