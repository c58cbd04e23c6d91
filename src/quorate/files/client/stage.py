"""Gathers changes of the names of files, and commits them.

A `Stage` gathers changes, and one commit makes all of them visible together. The commit demands
that nothing has changed that the stage has seen: the directories on the way, and the names
themselves. If something has, the change is made again from the beginning. So two clients can never
build a circle of directories, nor put a file into a directory that is being deleted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.errors import (
    DirectoryNotEmpty,
    FileChanged,
    InvalidRequest,
    PathExists,
    PathIsDirectory,
    PathMissing,
    PathNotDirectory,
    PermissionDenied,
)
from quorate.files.client.file_time import FileTime
from quorate.files.client.quota_accounting import Counts, QuotaAccounting, entries_at
from quorate.files.client.removed import TopDirectoryRemoval, path_in
from quorate.files.client.upload import Permit, PermitEnded
from quorate.files.entries import (
    ENTRIES,
    IMPLIED,
    KEEP_SECONDS,
    KEPT,
    OWN_COPIES,
    REMOVED_FROM,
    REMOVED_MODES,
    ROOT,
    TRASH,
    Entry,
    Extent,
    Kind,
    Posix,
    arriving,
    content_of,
    decode_entry,
    directory_in,
    encode_entry,
    encode_name,
    extent_of,
    identity_of,
    key_of,
    left_key,
    name_in,
)
from quorate.files.quotas import COUNTED_IN, Limits, Usage, content, with_limits
from quorate.kv.retention import OBJECT_LOCK, is_locked
from quorate.runtime.interpreter.callbacks import awaited
from quorate.runtime.ports import Clock, Randomness
from quorate.store.port import Store
from quorate.store.types import (
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    Get,
    KeyValue,
    Operation,
    Put,
    prefix_end,
)

MILLISECOND: Final = 1_000_000
RECENT: Final = 1_000 * MILLISECOND
"""How long a change may rely on what was read before."""
NEW_FILES: Final = 8
"""After so many new files, the next is expected to be new. A wrong guess costs a commit."""
COPIES_MIN: Final = 2
"""How many nodes must have new bytes when they get a name."""
KNOWN_MAX: Final = 10_000
"""How many directories a client remembers."""
DIRECTORIES_MAX: Final = 900
"""How many directories can be counted in one step, as a commit has 1,024 conditions."""
COMMIT_KEYS: Final = 1_010
"""How many keys a commit can change, or depend on, besides its permits and nodes."""
HIDDEN: Final = "\0"
"""A name that no path can have. It belongs to its directory, but no listing shows it."""

Path: TypeAlias = tuple[str, ...]
Publish: TypeAlias = Callable[[Sequence[Compare], Sequence[Operation]], Awaitable[int]]
"""Does changes if all conditions hold, and returns the revision, or 0 if one does not."""


class Found(NamedTuple):
    """A file or directory, and the revision of the store that wrote it."""

    entry: Entry
    revision: int


def found_in(version: KeyValue) -> Found:
    """Return what a key of an entry stands for."""
    entry = decode_entry(version.value)
    return Found(entry, entry.written or version.mod_revision)


class Directories:
    """The ids of directories that a client has seen. They only save time: each is read again."""

    def __init__(self) -> None:
        self._ids: dict[Path, bytes] = {(): ROOT}

    def learn(self, path: Path, directory: bytes) -> None:
        """Remember a directory."""
        if len(self._ids) >= KNOWN_MAX:
            self._ids = {(): ROOT}
        self._ids[path] = directory

    def key_of(self, path: Path) -> bytes:
        """Return the key that a path had lately; empty if that is unknown."""
        directory = self._ids.get(path[:-1])
        return b"" if directory is None or not path else key_of(directory, path[-1])

    def expected(self, path: Path) -> list[bytes]:
        """Return the keys that lead to a path, as far as the directories are known."""
        keys = []
        for length in range(len(path)):
            directory = self._ids.get(path[:length])
            if directory is None:
                break
            keys.append(key_of(directory, path[length]))
        return keys


class RecentCache:
    """What a client has read or written a moment ago.

    A change begins with it, and saves a request. If something was changed by others since, the
    commit finds out.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._versions: dict[bytes, tuple[int, KeyValue | None]] = {}
        self._new_files = 0
        """How many files in a row were put where none had been."""

    def note_put(self, *, is_new: bool) -> None:
        """Note whether a file that is put has replaced another."""
        self._new_files = self._new_files + 1 if is_new else 0

    def guess_absent(self, key: bytes) -> None:
        """Let an unknown file count as missing, if this client has only written new ones lately."""
        if self._new_files >= NEW_FILES and not self.of([key]):
            self.learn(key, None)

    def learn(self, key: bytes, version: KeyValue | None) -> None:
        """Remember the version of a key, or None if it does not exist."""
        if len(self._versions) >= KNOWN_MAX:
            self._versions = {}
        self._versions[key] = self._clock.monotonic() + RECENT, version

    def of(self, keys: Iterable[bytes]) -> dict[bytes, KeyValue | None]:
        """Return what is known of some keys."""
        now = self._clock.monotonic()
        found = ((key, self._versions.get(key)) for key in keys)
        return {key: each[1] for key, each in found if each is not None and now < each[0]}


class NameCache(NamedTuple):
    """What a client has seen of names. It saves time, and the commits find out what has changed."""

    directories: Directories
    recent: RecentCache
    counts: Counts
    time: FileTime


class Stage:
    """Changes that become visible together."""

    def __init__(self, store: Store, known: NameCache, chance: Randomness) -> None:
        self._store = store
        self._known, self._recent, counts, self._time = known
        self.left: set[int] = set()
        """Nodes that are leaving the cluster, or have left. One may stay after all."""
        self.may_be_old: bool = False
        """Whether anything was not read just now."""
        self.is_first_try: bool = False
        """Whether the change is made again if its commit fails, and then reads everything."""
        self._chance = chance
        self._read: dict[bytes, KeyValue | None] = {}
        self._relied: dict[bytes, None] = {}
        """The keys that must not have changed."""
        self._settled: dict[bytes, int] = {}
        """Directories in which nothing may be newer than a revision."""
        self._written: dict[bytes, Entry | None] = {}
        self._has_empty = False
        self._created: set[bytes] = set()
        """The ids of new directories. Nobody else knows them, so they are empty."""
        self._implied: list[Path] = []
        """Those of them that are only created because a path leads through them, parents first."""
        self.permits: dict[Permit, None] = {}
        """Without their keys, the commit must not happen."""
        self._staying: dict[int, None] = {}
        """Nodes that must not have."""
        self.conditions: list[Compare] = []
        """What must hold of other keys."""
        self.operations: list[Operation] = []
        """Changes of other keys, in the same commit."""
        self.counting: QuotaAccounting = QuotaAccounting(store, counts)
        self.is_counted: bool = True
        """Whether quotas count the changes."""
        self.paths: dict[Path, bytes] = {}
        """The keys of the paths that get or lose an entry."""
        self.keeps_versions: bool = True
        """Whether to add versions where a bucket keeps them. S3's gateway makes its own."""
        self.obeys_locks: bool = True
        """Whether `check_locks` refuses anything."""
        self.departures: dict[str, TopDirectoryRemoval] = {}
        """The top directories that give up their names. Their removed files must follow."""

    @property
    def now_ms(self) -> int:
        """The time to note in new entries."""
        return self._time.stamp_ms

    @property
    def passed_ms(self) -> int:
        """The time that decides whether a lock has ended."""
        return self._time.passed_ms

    @property
    def written(self) -> Mapping[bytes, Entry | None]:
        """The new entries by their keys. None deletes a key."""
        return self._written

    @property
    def created(self) -> AbstractSet[bytes]:
        """The ids of the directories that it creates."""
        return self._created

    @property
    def makes_a_top(self) -> bool:
        """Whether it creates a name in the directory that has all others."""
        return any(directory_in(key) == ROOT and not self._read.get(key) for key in self._written)

    @property
    def surplus_directories(self) -> list[Path]:
        """The new directories that have to exist beforehand, if the commit is too large with them.

        Empty if that would not help: each one then adds a condition on a name in it.
        """
        count = len(self._written) + len(self.operations) - COMMIT_KEYS
        is_enough = 0 < count <= len(self._implied) and len(self._relied) + count <= COMMIT_KEYS
        return self._implied[:count] if is_enough else []

    async def find(self, path: Path) -> Found | None:
        """Return what is at a path, with this stage's changes, or None."""
        if not path:
            return Found(Entry(Kind.DIRECTORY, ROOT), 0)
        parent = await self._directory(path[:-1])
        if parent is None:
            return None
        return await self._look(key_of(parent, path[-1]))

    async def find_each(self, path: Path) -> list[Found]:
        """Return what each name of a path stands for, from the top, as far as the path leads."""
        directory = ROOT
        way: list[Found] = []
        for length, name in enumerate(path, 1):
            found = await self._look(key_of(directory, name))
            if found is None:
                break
            way.append(found)
            if found.entry.kind is not Kind.DIRECTORY:
                break
            directory = found.entry.id
            self._known.learn(path[:length], directory)
        return way

    def seen(self, key: bytes) -> KeyValue | None:
        """Return the version of a key, if this stage has read one."""
        return self._read.get(key)

    async def version_at(self, path: Path) -> KeyValue:
        """Return the key and value that the commit relies on. Raises PathMissing."""
        version = self._read.get((await self._place(path))[0])
        assert version is not None
        return version

    async def put(
        self, path: Path, entry: Entry, *, new: bool = False, expected: int | None = None
    ) -> None:
        """Put a file at a path, in place of an older one. Missing directories are created.

        Raises PathExists if there is one and it must be `new`, FileChanged if its entry is not of
        the `expected` revision, and PathIsDirectory.
        """
        if not path:
            raise PathIsDirectory("this is the root directory")
        key = key_of(await self._make_directories(path[:-1]), path[-1])
        found = await self._look(key)
        self._recent.note_put(is_new=found is None)
        if found is not None and found.entry.kind is Kind.DIRECTORY:
            raise PathIsDirectory(f"{shown(path)} is a directory")
        if found is not None and new:
            raise PathExists(f"{shown(path)} already exists")
        if expected is not None and (found is None or found.revision != expected):
            raise FileChanged(f"{shown(path)} no longer has the expected version")
        is_alike = found is not None and found.entry.kind is entry.kind  # a link's mode is 777
        if found is not None and is_alike and found.entry.posix is not None and entry.posix is None:
            # A file that only its owner may read stays one.
            mode, user, group, *_ = msgspec.structs.astuple(found.entry.posix)
            entry = msgspec.structs.replace(entry, posix=Posix(mode, user, group))
        if not entry.id and not entry.extents:
            if self._has_empty:
                # The revision is all that tells such files apart: see `identity_of`.
                entry = msgspec.structs.replace(entry, id=self._chance.bits(64).to_bytes(8))
            self._has_empty = True
        self._write(path, key, entry)

    async def put_copy(self, path: Path, entry: Entry) -> None:
        """Put a copy of a file, like `put`. As with `cp`, a file that is there keeps its mode."""
        there = await self.find(path)
        posix = entry.posix and Posix(entry.posix.mode, entry.posix.user, entry.posix.group)
        if there is not None and there.entry.kind is entry.kind and there.entry.posix is not None:
            posix = None
        await self.put(path, msgspec.structs.replace(entry, posix=posix))

    async def make_directory(
        self, path: Path, *, exist_ok: bool, attributes: Mapping[str, bytes] | None = None
    ) -> None:
        """Create a directory, with those that lead to it. Raises PathExists."""
        if not path:
            if exist_ok:
                return
            raise PathExists("/ already exists")
        parent = await self._make_directories(path[:-1])
        found = await self._look(key_of(parent, path[-1]))
        if found is None:
            self._create(parent, path, attributes)
        elif found.entry.kind is not Kind.DIRECTORY or not exist_ok:
            raise PathExists(f"{shown(path)} already exists")
        elif attributes and IMPLIED in found.entry.attributes:
            noted = {name: each for name, each in found.entry.attributes.items() if name != IMPLIED}
            made = msgspec.structs.replace(found.entry, attributes={**noted, **attributes})
            self._written[key_of(parent, path[-1])] = made

    async def remove(self, path: Path) -> None:
        """Remove a file. Raises PathMissing and PathIsDirectory."""
        key, found = await self._place(path)
        if found.entry.kind is Kind.DIRECTORY:
            raise PathIsDirectory(f"{shown(path)} is a directory")
        self._write(path, key, None)

    async def remove_directory(self, path: Path) -> None:
        """Remove an empty directory. Raises PathMissing, PathNotDirectory, DirectoryNotEmpty."""
        key, found = await self._place(path)
        await self._need_empty(path, found.entry)
        self._written[key] = None
        self._depart(path, found.entry, None)

    async def remove_tree(self, path: Path, *, frees: bool = False) -> None:
        """Remove a file or a directory with all that is in it: no path leads there any more.

        Quotas count what is in a directory until the nodes have deleted it, unless this `frees` its
        room at once. For that, all of it is read.
        """
        key, found = await self._place(path)
        _check_unlocked(path, found.entry)
        self._write(path, key, None)
        self._depart(path, found.entry, None)
        if found.entry.kind is Kind.DIRECTORY:
            number = f"{self.now_ms:013x}-{self._chance.bits(64):016x}"
            removed = self._counted_still(key, found.entry)
            if frees:
                await self._recount(found.entry, self.counting.top_of(directory_in(key)), b"")
                removed = found.entry
            self._written[key_of(TRASH, number)] = removed

    async def kept_seconds(self, path: Path) -> int:
        """Return how long something that is removed from a path can be restored."""
        top = await self._look(key_of(ROOT, path[0])) if len(path) > 1 else None
        return 0 if top is None else int(top.entry.attributes.get(KEEP_SECONDS, b"0"))

    async def discard(self, path: Path, *, recursive: bool = False) -> None:
        """Remove a file, or a whole directory, but keep it as long as its top directory says.

        Nothing else may have got its bytes in this stage. Raises PathMissing and PathIsDirectory.
        """
        key, found = await self._place(path)
        if found.entry.kind is Kind.DIRECTORY and not recursive:
            raise PathIsDirectory(f"{shown(path)} is a directory")
        seconds = await self.kept_seconds(path)
        if not seconds:
            await self.remove_tree(path)
            return
        self._write(path, key, None)
        until = self.now_ms + 1_000 * seconds
        removed = self._counted_still(key, found.entry)
        noted = {**removed.attributes, REMOVED_FROM: encode_name("/".join(path))}
        above = [await self.find(path[:length]) for length in range(1, len(path))]
        modes = [None if each is None else each.entry.posix for each in above]
        if any(modes):
            noted[REMOVED_MODES] = msgspec.msgpack.encode(modes)
        # It stays the file that programs have open. Its revision shows when it was removed.
        kept = msgspec.structs.replace(removed, id=identity_of(*found), attributes=noted, written=0)
        self._written[key_of(KEPT, f"{until:013x}-{self._chance.bits(64):016x}")] = kept

    async def restore(self, number: str, path: Path) -> None:
        """Give something that was removed its path again. Raises PathMissing and PathExists."""
        kept = key_of(KEPT, number)
        found = await self._look(kept)
        if found is None:
            raise PathMissing(f"{shown(path)} can no longer be restored")
        await self._restore_directories(path[:-1], found.entry)
        key = key_of(await self._make_directories(path[:-1]), path[-1])
        if await self._look(key) is not None:
            raise PathExists(f"{shown(path)} already exists")
        counted_in = found.entry.attributes.get(COUNTED_IN, b"")
        await self._recount(found.entry, counted_in, self.counting.top_of(directory_in(key)))
        noted = {
            name: each
            for name, each in found.entry.attributes.items()
            if name not in (REMOVED_FROM, REMOVED_MODES, COUNTED_IN)
        }
        self._written[kept] = None
        entry = msgspec.structs.replace(found.entry, attributes=noted, written=0)
        self._write(path, key, arriving(entry, self.now_ms))

    async def _restore_directories(self, path: Path, removed: Entry) -> None:
        """Create the missing directories above something removed, with their modes and owners."""
        noted = removed.attributes.get(REMOVED_MODES)
        modes = msgspec.msgpack.decode(noted, type=list[Posix | None]) if noted else []
        # They count from the end, since the top directory may have moved into another one.
        for length, posix in enumerate(modes, len(path) - len(modes) + 1):
            if length > 0 and posix is not None and await self.find(path[:length]) is None:
                await self._make_directories(path[:length])
                key, made = await self._place(path[:length])
                posix_now = Posix(posix.mode, posix.user, posix.group)
                self._written[key] = msgspec.structs.replace(made.entry, posix=posix_now)

    async def count_removed(self, top: Path, keys: Sequence[bytes]) -> None:
        """Let a top directory's quota count these removed entries, but not yet what is in them."""
        counted_in = self.counting.top_of(await self._directory(top) or b"")
        self.counting.removes = True  # they stay, even if they don't fit
        self._read |= zip(keys, await asyncio.gather(*map(self._store.get, keys)), strict=True)
        for key in keys:
            if counted_in and (found := await self._look(key)) is not None:
                noted = {**found.entry.attributes, COUNTED_IN: counted_in}
                self._written[key] = msgspec.structs.replace(
                    found.entry, attributes=noted, written=found.revision
                )

    async def forget(self, number: str) -> None:
        """Delete something that was removed. Raises PathMissing."""
        kept = key_of(KEPT, number)
        found = await self._look(kept)
        if found is None:
            raise PathMissing("this can no longer be restored")
        self._written[kept] = None
        if found.entry.kind is Kind.DIRECTORY:
            self._written[key_of(TRASH, number)] = found.entry

    async def take_along(self, removed: Iterable[KeyValue], departure: TopDirectoryRemoval) -> None:
        """Let removed files follow their top directory: they end with it, or get its new path."""
        target, counted_in = departure.target, b""
        if target is not None:
            there = await self.find(target)
            if there is None or there.entry.id != departure.directory:
                raise FileChanged(f"{shown(target)} was moved again or removed in the meantime")
            counted_in = self.counting.top_of(await self._directory(target[:1]) or b"")
        for version in removed:
            self._read[version.key], self._relied[version.key] = version, None
            number = name_in(version.key)
            if target is None:
                await self.forget(number)
                continue
            entry, revision = found_in(version)
            path = encode_name("/".join((*target, *path_in(entry)[1:])))
            # A new key, whose age tells it from those of a directory that had the name before.
            key = key_of(KEPT, f"{number.partition('-')[0]}-{self._chance.bits(64):016x}")
            self._written[version.key] = None
            noted = {**entry.attributes, REMOVED_FROM: path}
            before = noted.pop(COUNTED_IN, b"")
            noted |= {COUNTED_IN: counted_in} if counted_in else {}
            self._written[key] = msgspec.structs.replace(entry, attributes=noted, written=revision)
            if before != counted_in and entry.kind is Kind.DIRECTORY:
                # No path leads into it, so its content stays as it is while its key does.
                use, _ = await content(entries_at(self._store, 0), [entry.id])
                self.counting.move(use, before, counted_in)

    def _depart(self, path: Path, entry: Entry, target: Path | None) -> None:
        """Note that something leaves its path, if it is a top directory."""
        if len(path) == 1 and entry.kind is Kind.DIRECTORY:
            self.departures.setdefault(path[0], TopDirectoryRemoval(entry.id, target))

    async def way_to(self, path: Path) -> tuple[list[bytes], Found | None]:
        """Return the keys on which a path depends, and what is there. The stage must be new."""
        found = await self.find(path)
        return list(self._relied), found

    async def rename(self, source: Path, target: Path, *, replace: bool = True) -> None:
        """Give a file or directory another path, however much is in it.

        Missing directories are created. Raises the errors of POSIX: a file replaces a file, and a
        directory an empty directory.
        """
        if target[: len(source)] == source and target != source:
            raise InvalidRequest(f"{shown(source)} can't be moved into itself")
        from_key, moved = await self._place(source)
        parent = await self._make_directories(target[:-1])
        key = key_of(parent, target[-1]) if target else b""
        there = await self._look(key) if key else Found(Entry(Kind.DIRECTORY, ROOT), 0)
        if key == from_key:
            return
        _check_unlocked(source, moved.entry)
        if there is not None:
            if not replace:
                raise PathExists(f"{shown(target)} already exists")
            if moved.entry.kind is Kind.DIRECTORY:
                await self._need_empty(target, there.entry)
            elif there.entry.kind is Kind.DIRECTORY:
                raise PathIsDirectory(f"{shown(target)} is a directory")
            self._depart(target, there.entry, None)
        self._depart(source, moved.entry, target)
        old, new = directory_in(from_key), directory_in(key)
        if old == ROOT != new and moved.entry.kind is Kind.DIRECTORY:
            await self._drop_hidden(source, self.counting.top_of(new))
        await self._recount(moved.entry, self.counting.top_of(old), self.counting.top_of(new))
        noted = moved.entry.attributes
        if new != ROOT:
            noted = with_limits(moved.entry, None)
            if moved.entry.kind is Kind.DIRECTORY:
                noted.pop(OWN_COPIES, None)
        entry = msgspec.structs.replace(
            moved.entry, id=identity_of(*moved), written=0, attributes=noted
        )
        self._write(source, from_key, None)
        # The objects of a renamed bucket keep their keys and their rules.
        self._write(target, key, entry if old == new == ROOT else arriving(entry, self.now_ms))

    async def _drop_hidden(self, top: Path, counted_in: bytes) -> None:
        """Remove the empty hidden directories of a top directory that moves into another one.

        Raises InvalidRequest if they have files: S3 reaches these only in top directories.
        """
        hidden = await self.find((*top, HIDDEN))
        if hidden is None:
            return
        page = await self._store.range(content_of(hidden.entry.id, limit=2))
        paths = [*((*top, HIDDEN, name_in(item.key)) for item in page.items), (*top, HIDDEN)]
        try:
            for path in paths:
                await self.remove_directory(path)
        except DirectoryNotEmpty, PathNotDirectory, PathMissing:
            raise InvalidRequest(
                f"{shown(top)} has S3 versions or unfinished uploads, which only a top directory "
                "can have: delete them first, or move its files"
            ) from None
        self.counting.move(Usage(0, len(paths)), counted_in, b"")  # `_recount` still finds them

    def staying(self, extent: Extent) -> Extent:
        """Return new bytes without the copies of nodes that have left the cluster since.

        Nobody else misses these copies, since the bytes have no name yet. Raises PermitEnded if too
        few are left.
        """
        rows = [
            tuple(node for node in extent.holders(chunk) if node not in self.left)
            for chunk in range(extent.chunks)
        ]
        if any(len(row) < min(COPIES_MIN, extent.copies) for row in rows):
            raise PermitEnded(
                "the nodes that stored the file's data have left the cluster: write it again"
            )
        self._staying |= dict.fromkeys(node for row in rows for node in row)
        return extent_of(extent.id, extent.size, rows)

    async def change(self, path: Path, entry: Entry) -> None:
        """Replace the entry of what is at a path. Raises PathMissing."""
        key, _ = await self._place(path)
        self._write(path, key, entry)

    def _write(self, path: Path, key: bytes, entry: Entry | None) -> None:
        self._written[key], self.paths[path] = entry, key

    async def names_in(self, directory: bytes, limit: int) -> Sequence[KeyValue]:
        """Return the first stored entries of a directory. The commit demands that none is added."""
        page = await self._store.range(content_of(directory, limit=limit))
        self._settled.setdefault(directory, page.revision)
        items = [*page.items]
        while page.more and len(items) < limit:  # a page is also limited in bytes
            after = name_in(items[-1].key)
            page = await self._store.range(content_of(directory, after, limit - len(items)))
            items += page.items
        return items

    def replace(self, seen: Iterable[KeyValue], written: Mapping[bytes, Entry | None]) -> None:
        """Write or delete keys as they are, if those that were `seen` stay."""
        for version in seen:
            self._read[version.key], self._relied[version.key] = version, None
        self._written |= written

    async def limit(self, path: Path, limits: Limits | None, missing: Usage | None = None) -> None:
        """Change the quota of a top directory, and add to its count what is `missing` there."""
        key, found = await self._place(path)
        entry = msgspec.structs.replace(
            found.entry, attributes=with_limits(found.entry, limits), written=0
        )
        self._written[key] = entry
        self.counting.enter(ROOT, path[0], entry, 0)
        if missing is not None:
            self.counting.correct(entry.id, missing)

    async def count(self) -> None:
        """Let the commit count what it adds to top directories that have a quota.

        Raises DirectoryQuotaExceeded.
        """
        counts, operations = await self.counting.changes(self._written, self._read)
        self.operations += operations
        for key, before, entry in counts:
            self._read[key], self._written[key], self._relied[key] = before, entry, None

    def check_locks(self) -> None:
        """Raise PermissionDenied if a locked file loses its content.

        For those who commit a stage by themselves. `change` keeps that content as a version.
        """
        for key, new in self._written.items():
            version = self._read.get(key) if self.obeys_locks else None
            old = None if version is None else decode_entry(version.value)
            is_changed = old is not None and (new is None or new.extents != old.extents)
            if old is not None and is_changed and is_locked(old.attributes, self.now_ms):
                raise PermissionDenied(f"{name_in(key)!r} is under S3's object lock")

    def end(self, revision: int) -> None:
        """Note the end of the commit, with its revision, or 0 if there was none."""
        self.counting.end(self._written if revision else {}, revision)

    def _counted_still(self, key: bytes, removed: Entry) -> Entry:
        """Return something removed with the note of which top directory still counts it."""
        if top := self.counting.top_of(directory_in(key)):
            noted = {**removed.attributes, COUNTED_IN: top}
            return msgspec.structs.replace(removed, attributes=noted)
        return removed

    async def _recount(self, moved: Entry, old: bytes, new: bytes) -> None:
        """Count what is in a moved directory where it is now. The commit demands that it stays."""
        if old == new or moved.kind is not Kind.DIRECTORY:
            return
        revision = (await self._store.range(content_of(moved.id, limit=1))).revision
        use, directories = await content(entries_at(self._store, revision), [moved.id])
        if len(directories) > DIRECTORIES_MAX:
            raise InvalidRequest(
                f"can't move {len(directories):,} directories to another top directory at once "
                f"when a quota applies; the limit is {DIRECTORIES_MAX}: move some of them first"
            )
        self._settled |= dict.fromkeys(directories, revision)
        self.counting.move(use, old, new)

    async def commit(self, publish: Publish | None = None) -> int:
        """Make the changes visible. Return the revision, or 0 if something has changed before.

        `publish` makes them part of a larger commit. Raises PermitEnded.
        """
        if not self._written and not self.operations:
            # Without a commit, nothing checks what this was decided on.
            return 0 if self.may_be_old else 1
        conditions = [
            *self.conditions,
            *(
                Compare(permit.key, CompareTarget.VERSION, CompareOperator.GREATER, 0)
                for permit in self.permits
            ),
            *(
                Compare(
                    key,
                    CompareTarget.MOD_REVISION,
                    CompareOperator.EQUAL,
                    0 if (seen := self._read[key]) is None else seen.mod_revision,
                )
                for key in self._relied
            ),
            *(
                Compare(
                    ENTRIES + directory,
                    CompareTarget.MOD_REVISION,
                    CompareOperator.LESS,
                    revision + 1,
                    end=prefix_end(ENTRIES + directory),
                )
                for directory, revision in self._settled.items()
            ),
        ]
        conditions += [
            Compare(left_key(node), CompareTarget.VERSION, CompareOperator.EQUAL, 0)
            for node in self._staying
        ]
        changes: list[Operation] = [
            Delete(key) if entry is None else Put(key, encode_entry(entry))
            for key, entry in self._written.items()
            if entry is not None or self._read.get(key) is not None
        ]
        changes += self.operations
        look = [
            *(Get(permit.key) for permit in self.permits),
            *(Get(left_key(node)) for node in self._staying),
        ]
        if publish is None:
            result = await self._store.commit(when=conditions, then=changes, otherwise=look)
            revision = result.revision if result.succeeded else 0
        elif not (revision := await awaited(publish(conditions, changes), "publish")):
            result = await self._store.commit(then=look)
        if revision:
            for key, entry in self._written.items():
                value = None if entry is None else encode_entry(entry)
                new = None if value is None else KeyValue(key, value, 0, revision, 1)
                self._recent.learn(key, new)
            return revision
        found = dict(zip((*self.permits, *self._staying), result.results, strict=True))
        self.left.update(node for node in self._staying if found[node] is not None)
        for permit in self.permits:
            permit.ended |= found[permit] is None
        if any(permit.ended for permit in self.permits):
            raise PermitEnded(
                "this client was out of contact with the cluster for too long: write the file again"
            )
        return 0

    async def prepare(self, paths: Iterable[Path], *, fresh: bool = True) -> None:
        """Read what leads to some paths with one request, as far as it is known."""
        keys = dict.fromkeys(key for path in paths for key in self._known.expected(path))
        if not fresh:
            self._read.update(self._recent.of(keys))
            self.may_be_old, self.is_first_try = bool(self._read), True
        missing = [key for key in keys if key not in self._read]
        found = await asyncio.gather(*map(self._store.get, missing), return_exceptions=True)
        for key, version in zip(missing, found, strict=True):
            if isinstance(version, PermissionDenied):
                continue  # the key was a guess: its directory may be another team's by now
            if isinstance(version, BaseException):
                raise version
            self._read[key] = version
            self._recent.learn(key, version)

    async def _look(self, key: bytes) -> Found | None:
        """Return what is at a key. The commit demands that it stays so."""
        if key in self._written:
            entry = self._written[key]
            return None if entry is None else Found(entry, entry.written)
        if directory_in(key) in self._created:
            self._read[key] = None
            return None
        if key not in self._read:
            self._read[key] = await self._store.get(key)
        self._relied[key] = None
        found = self._read[key]
        return None if found is None else found_in(found)

    async def _directory(self, path: Path) -> bytes | None:
        """Return the id of a directory, or None. Raises PathNotDirectory."""
        directory = ROOT
        for length, name in enumerate(path, 1):
            found = await self._look(key_of(directory, name))
            if found is None:
                return None
            if found.entry.kind is not Kind.DIRECTORY:
                raise PathNotDirectory(f"{shown(path[:length])} is a file, not a directory")
            self.counting.enter(directory, name, *found)
            directory = found.entry.id
            self._known.learn(path[:length], directory)
        return directory

    async def _make_directories(self, path: Path) -> bytes:
        """Return the id of a directory. It and its parents are created if they are missing."""
        directory = ROOT
        for length, name in enumerate(path, 1):
            found = await self._look(key_of(directory, name))
            if found is None:
                noted = {IMPLIED: b""} if length > 1 else {}
                directory = self._create(directory, path[:length], noted)
                self._implied.append(path[:length])
            elif found.entry.kind is not Kind.DIRECTORY:
                raise PathNotDirectory(f"{shown(path[:length])} is a file, not a directory")
            else:
                self.counting.enter(directory, name, *found)
                directory = found.entry.id
                self._known.learn(path[:length], directory)
        return directory

    def _create(
        self, parent: bytes, path: Path, attributes: Mapping[str, bytes] | None = None
    ) -> bytes:
        directory = self._chance.bits(64).to_bytes(8)
        entry = Entry(Kind.DIRECTORY, directory, self.now_ms, attributes=attributes or {})
        self._written[key_of(parent, path[-1])] = entry
        self._created.add(directory)
        self.counting.enter(parent, path[-1], entry, 0)
        return directory

    async def _place(self, path: Path) -> tuple[bytes, Found]:
        """Return the key and entry of something that exists. Raises PathMissing."""
        if not path:
            raise InvalidRequest("/ can't be removed, renamed or replaced")
        parent = await self._directory(path[:-1])
        key = key_of(parent, path[-1]) if parent is not None else b""
        found = await self._look(key) if key else None
        if found is None:
            raise PathMissing(f"{shown(path)} does not exist")
        return key, found

    async def _need_empty(self, path: Path, entry: Entry) -> None:
        """Raise an error unless this is an empty directory. The commit demands that it stays so."""
        if entry.kind is not Kind.DIRECTORY:
            raise PathNotDirectory(f"{shown(path)} is a file, not a directory")
        start = ENTRIES + entry.id
        # At least one of so many stays, whatever else this stage removes.
        page = await self._store.range(content_of(entry.id, limit=len(self._written) + 1))
        left = [item for item in page.items if self._written.get(item.key, item) is not None]
        created = [key for key, new in self._written.items() if key.startswith(start) and new]
        if left or created:
            raise DirectoryNotEmpty(f"the directory {shown(path)} is not empty")
        self._settled[entry.id] = page.revision


def _check_unlocked(path: Path, entry: Entry) -> None:
    """Raise PermissionDenied for a bucket with object lock, which would take its versions along."""
    # No bucket's name begins with a dot. Earlier releases left half-restored ones under such names.
    is_bucket = len(path) == 1 and entry.kind is Kind.DIRECTORY and not path[0].startswith(".")
    if is_bucket and OBJECT_LOCK in entry.attributes:
        raise PermissionDenied(
            f"{path[0]!r} may have files under S3's object lock: it can't be moved or removed as a "
            "whole. Delete its objects and their versions with an S3 client"
        )


def shown(path: Path) -> str:
    """Return a path for messages."""
    return "/" + "/".join(path)
