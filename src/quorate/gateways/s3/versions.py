"""The versions of objects, in buckets that keep them.

The newest version of an object is the file at its path. The others are files in a hidden directory
of the bucket, by their key and their rank, the newest first. If the newest one is a delete marker,
it is there as well, without a rank in its name. So each change of an object replaces one of these
two names, and of two changes at the same time one is made again.

Other clients can put any file at the path, of any age and with any notes. So the versions behind it
decide whether it is the version `null` and what its rank is, and each notes its own age. Each
also notes where the version `null` is behind it. That stays true until this one is deleted, since
versions join the older ones only at the front.

Invariant: the commit that writes a version moves the one before it. So none is lost, or there
twice.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing, suppress
from typing import Final, NamedTuple

import msgspec

from quorate.errors import PathNotDirectory
from quorate.files.client.tree import HIDDEN, Found, Path, Stage, Tree
from quorate.files.entries import ROOT, VERSIONED, Entry, Kind, identity_of, key_of, parse_path
from quorate.files.retention import OBJECT_LOCK
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.leftovers import clear_way, is_vacant, mark_above, remove_below
from quorate.gateways.s3.locks import check_removal, default_notes
from quorate.gateways.s3.names import UPLOADS, no_bucket, path_of
from quorate.gateways.s3.object_metadata import (
    ACL,
    ACL_VERSION,
    MARKER,
    NONCURRENT,
    NULL_RANK,
    STATUS,
    Notes,
    text_in,
    with_note,
)
from quorate.store.types import Get

ENABLED, SUSPENDED = "Enabled", "Suspended"
NULL: Final = "null"
"""The id of versions that were written while their bucket kept none. An object has one at most."""
HEADER: Final = "x-amz-version-id"
MARKED: Final = "x-amz-delete-marker"
"""The header that says that the version is a delete marker."""
_LAST: Final = 2**64 - 1
_PAGE: Final = 100
_ID: Final = re.compile("[0-9a-f]{32}")
_ID_BEGINNING: Final = re.compile(b"[0-9a-f]{16}")


class Version(NamedTuple):
    """A version of an object, and where it is."""

    path: Path
    found: Found

    @property
    def id(self) -> str:
        """What clients call it."""
        return id_of(self.found.entry.attributes, self.found.revision)

    @property
    def is_marker(self) -> bool:
        """Whether it says that the object is deleted."""
        return self.path[1] == HIDDEN and MARKER in self.found.entry.attributes


def status_in(notes: Mapping[str, bytes]) -> str:
    """Return whether a bucket with these notes keeps versions, and "" if it never has."""
    status = text_in(notes, STATUS)
    return status if status in (ENABLED, SUSPENDED, "") else SUSPENDED


def id_of(notes: Mapping[str, bytes], revision: int) -> str:
    """Return what clients call a version that a revision of the store wrote."""
    if VERSIONED not in notes:
        return NULL
    if _ID_BEGINNING.fullmatch(notes[VERSIONED]):
        return f"{notes[VERSIONED].decode()}{revision:016x}"
    return id_at(revision)


def with_id(file: Version) -> Version:
    """Return a file that can't be the version `null`, since its key has one, with another id."""
    # The revision is not enough: it may have written several files that come to this key.
    beginning = identity_of(*file.found).hex().encode()
    return Version(file.path, with_note(file.found, VERSIONED, beginning))


def id_at(revision: int) -> str:
    """Return the same for versions that S3 has written, and that are not `NULL`."""
    return f"{revision:032x}"


def revision_in(version: str) -> int:
    """Return the revision that wrote a version. Raises S3Error if there can't be such an id."""
    if not _ID.fullmatch(version):
        raise S3Error("InvalidArgument", "Invalid version id specified")
    return int(version[16:], 16)


def rank_above(behind: int, version: Version) -> int:
    """Return where a version is in the order of its key, given the rank of the next older one.

    That is its revision, unless it is older than its key: a renamed directory brings such files.
    """
    return max(version.found.revision, behind + 1)


def rank_in(name: str) -> int:
    """Return the rank in the name of an older version."""
    return _LAST - int(name.rpartition("\0")[2], 16)


def name_of(key: str, rank: int) -> str:
    """Return the name of an older version in the hidden directory."""
    return f"{key}\0{_LAST - rank:016x}"


def key_in(name: str) -> tuple[str, bool]:
    """Return the key in a name there, and whether it is that of the newest version."""
    key, _, rank = name.rpartition("\0")
    return key, not rank


class Versions:
    """The versions of one object. Raises S3Error if no object can have this key."""

    def __init__(self, tree: Tree, bucket: str, key: str) -> None:
        self.path: Path = parse_path(path_of(bucket, key))
        self._tree = tree
        self._key = key
        self._hidden: Path = (bucket, HIDDEN)
        self._marker: Path = (bucket, HIDDEN, f"{key}\0")
        self._status = ""
        """What the bucket does, as the last change has found it."""

    async def stage(self) -> Stage:
        """Return an empty stage that has read what leads to the object."""
        stage = self._tree.stage()
        await stage.prepare([self.path])
        return stage

    async def status(self, stage: Stage) -> str:
        """Return whether the bucket keeps versions, and "" if it never has.

        Raises S3Error if the bucket is gone: a write must not create it again.
        """
        return status_in((await need_bucket(stage, self.path[0])).attributes)

    async def look(self, version: str) -> Version | None:
        """Return a version by its id, or with "" the newest one, as it is now."""
        while True:
            stage = await self.stage()
            found = await (self.find(stage, version) if version else self.newest(stage))
            if found is not None or not version:
                return found
            # It has moved past the search only if the newest version has changed meanwhile.
            if await self.newest(stage) == await self.newest(await self.stage()):
                return None

    def confirm(self, stage: Stage) -> None:
        """Let the commit check all that the stage has read, also if it changes nothing.

        A stage may read from a cache, and versions move between three names while it reads.
        """
        stage.operations.append(Get(key_of(ROOT, self.path[0])))

    async def newest(self, stage: Stage) -> Version | None:
        """Return the newest version, also if it is a delete marker."""
        file = await self._current(stage)
        if file is None and await self.status(stage):
            return await self._last_marker(stage)
        return file

    async def find(self, stage: Stage, version: str) -> Version | None:
        """Return a version by its id, or None."""
        for each in (await self._current(stage), await self._last_marker(stage)):
            if each is not None and each.id == version:
                return each
        if version != NULL:
            path = (*self._hidden, name_of(self._key, revision_in(version)))
            found = await stage.find(path)
            if found is not None and Version(path, found).id == version:
                return Version(path, found)
        return await (self._older_null(stage) if version == NULL else self._search(stage, version))

    async def make_room(self, stage: Stage, given: Mapping[str, bytes]) -> Notes:
        """Keep the newest version as an older one. Return what to add to the next one's notes."""
        bucket = await need_bucket(stage, self.path[0])
        return await self._step_back(stage) | default_notes(bucket.attributes, given, stage.now_ms)

    async def _step_back(self, stage: Stage) -> Notes:
        stage.obeys_locks = False  # with object lock, versioning is enabled: no version is lost
        self._status = await self.status(stage)
        await clear_way(self._tree, stage, self.path)
        if not self._status:
            return {}
        file = await self._current(stage)
        replaced = None if self._status == ENABLED else await self.find(stage, NULL)
        if replaced is not None and replaced.path != self.path:
            await stage.remove(replaced.path)
        marker = await self._last_marker(stage)
        # If there are both, another client has written the file after the deletion.
        kept = [each for each in (marker, file) if each is not None and each != replaced]
        rank, null_rank = await self._ranks(stage) if kept else (0, 0)
        for each in kept:
            rank = rank_above(rank, each)
            await self._keep(stage, each, rank, null_rank)
            null_rank = rank if each.id == NULL else null_rank
        if marker is not None:
            await stage.remove(marker.path)
        return {VERSIONED: b""} if self._status == ENABLED else {}

    def written(self, revision: int) -> dict[str, str]:
        """Return the headers about the version that a change has written."""
        return {HEADER: id_at(revision)} if self._status == ENABLED else {}

    async def copy(self, stage: Stage, source: Version, notes: Notes) -> Entry:
        """Let the object be a copy of a version. Its bytes stay where they are."""
        entry = source.found.entry
        # If only its metadata changes, it stays the file that programs have open or locked.
        is_same = source.path == self.path and not await self.status(stage)
        identity = identity_of(*source.found) if is_same else b""
        if not entry.shared and not is_same:
            entry = msgspec.structs.replace(entry, shared=True)
            # Only where its bytes may be used has changed: it keeps its version.
            kept = msgspec.structs.replace(entry, written=source.found.revision)
            await stage.change(source.path, kept)
        copy = msgspec.structs.replace(
            entry, id=identity, modified_ms=stage.now_ms, attributes=notes, written=0
        )
        return await self.put(stage, copy)

    async def put(self, stage: Stage, entry: Entry) -> Entry:
        """Let the object be this file, whose bytes are on the nodes already."""
        notes = {**entry.attributes, **await self.make_room(stage, entry.attributes)}
        entry = msgspec.structs.replace(entry, attributes=notes)
        await stage.put_copy(self.path, entry)
        return entry

    async def delete(self, stage: Stage) -> bool:
        """Delete the object. Return True if its versions stay, with a delete marker after them."""
        if await self.status(stage):
            await self.hide(stage)
            return True
        if await self.newest(stage) is not None:
            await mark_above(stage, self.path)
            await stage.discard(self.path)
        return False

    async def hide(self, stage: Stage) -> None:
        """Delete the object, but keep its versions: a delete marker is the newest one."""
        file = await self._current(stage)
        notes = await self._step_back(stage)
        if file is not None:
            is_kept = self._status == ENABLED or file.id != NULL
            await mark_above(stage, self.path)
            await (stage.remove if is_kept else stage.discard)(self.path)
        await self.mark(stage, notes)

    async def mark(self, stage: Stage, notes: Notes) -> None:
        """Give an object without a newest version a delete marker."""
        stage.counting.removes = True
        marker = Entry(Kind.FILE, b"", stage.now_ms, (), {MARKER: b"", **notes})
        await stage.put(self._marker, marker)

    async def note(self, stage: Stage, version: Version, changed: Notes) -> None:
        """Change some notes of a version; empty ones are removed. It stays the same version."""
        entry, revision = version.found
        stage.obeys_locks = False  # who changes the notes of a lock has checked that
        if ACL in changed:
            changed = changed | {ACL_VERSION: b"%d" % revision if changed[ACL] else b""}
        notes = with_notes(entry.attributes, changed)
        await stage.change(
            version.path, msgspec.structs.replace(entry, attributes=notes, written=revision)
        )

    async def bind_acl(self, notes: Mapping[str, bytes], revision: int) -> None:
        """Bind the list of a new version with these notes to the revision that has written it.

        That takes a second commit, since the first one does not know its own revision.
        """

        async def bind(stage: Stage) -> None:
            found = await self.newest(stage)
            if found is None or found.found.revision != revision:
                path = (*self._hidden, name_of(self._key, revision))
                older = await stage.find(path)
                found = Version(path, older) if older and older.revision == revision else None
            if found is not None and ACL in (now := found.found.entry.attributes):
                await self.note(stage, found, {ACL: now[ACL]})

        if ACL in notes and ACL_VERSION not in notes:
            await self._tree.change(bind, [self.path])

    async def remove(self, stage: Stage, version: str, *, bypasses: bool = False) -> Version | None:
        """Delete a version, and return what it was. After the newest, the next one takes its place.

        It stays noncurrent if its key is taken: by a directory, or by an object above it. Raises
        S3Error if it is locked; a caller that `bypasses` the mode GOVERNANCE may delete more.
        """
        removed = await self.find(stage, version)
        if removed is None:
            return None
        if OBJECT_LOCK in (await need_bucket(stage, self.path[0])).attributes:
            check_removal(removed.found.entry.attributes, stage.now_ms, bypasses=bypasses)
            stage.obeys_locks = False
        is_plain = removed.path == self.path and not await self.status(stage)
        if removed.path == self.path:
            await mark_above(stage, self.path)
            await (stage.discard if is_plain else stage.remove)(removed.path)
        else:
            await self.remove_hidden(stage, removed)
        if removed.path in (self.path, self._marker) and await self.newest(stage) is None:
            await clear_way(self._tree, stage, self.path)
            async with aclosing(self._older(stage)) as older:
                async for each in older:
                    if not each.is_marker and not await _is_free(stage, self.path):
                        break
                    # The commit demands that it is still there.
                    if found := await stage.find(each.path):
                        await stage.remove(each.path)
                        entry = _as_newest(found)
                        await stage.put(self._marker if each.is_marker else self.path, entry)
                        break
        return removed

    async def remove_hidden(self, stage: Stage, version: Version) -> None:
        """Delete a version that is not the file at the path."""
        file = await _file(stage, self.path) if version.id == NULL else None
        if file is not None and VERSIONED not in file.entry.attributes:
            # It must not inherit this id: a repeated request would delete it, too.
            await stage.change(self.path, with_id(Version(self.path, file)).found.entry)
        await stage.remove(version.path)

    async def has_older(self, stage: Stage) -> bool:
        """Return whether there are versions besides the newest one."""
        async with aclosing(self._older(stage)) as older:
            async for _ in older:
                return True
        return False

    async def _current(self, stage: Stage) -> Version | None:
        """Return the file at the path, with an id that no other version has."""
        found = await _file(stage, self.path)
        if found is None:
            return None
        file = Version(self.path, found)
        if file.id != NULL or not await self.status(stage):
            return file
        marker = await self._last_marker(stage)
        other = marker if marker and marker.id == NULL else await self._older_null(stage)
        # A reader finds the file itself there if a write has just moved it.
        if other is None or _as_newest(other.found) == _as_newest(found):
            return file
        return with_id(file)

    async def _last_marker(self, stage: Stage) -> Version | None:
        """Return the delete marker after which S3 has written nothing, or None."""
        found = await _file(stage, self._marker)
        return None if found is None else Version(self._marker, found)

    async def _keep(self, stage: Stage, version: Version, rank: int, null_rank: int) -> None:
        found = with_note(version.found, NONCURRENT, b"%d" % stage.now_ms)
        entry = with_note(found, NULL_RANK, b"%d" % null_rank).entry
        if MARKER in entry.attributes and not version.is_marker:
            # A program gave a file this attribute.
            notes = with_notes(entry.attributes, {MARKER: b""})
            entry = msgspec.structs.replace(entry, attributes=notes)
        await stage.put((*self._hidden, name_of(self._key, rank)), entry)

    async def _ranks(self, stage: Stage) -> tuple[int, int]:
        """Return the rank of the first older version, and that which `null` may have; or 0."""
        highest = 0
        for size in (1, _PAGE):  # only what earlier releases have kept needs more than the first
            async with aclosing(self._older(stage, size)) as older:
                async for each in older:
                    rank = rank_in(each.path[-1])
                    highest, noted = max(highest, rank), each.found.entry.attributes.get(NULL_RANK)
                    if each.id == NULL:
                        return highest, rank
                    if noted is not None and noted.isdigit():
                        return highest, int(noted)
                    if size == 1:
                        break
            if not highest:
                break
        return highest, 0

    async def _older_null(self, stage: Stage) -> Version | None:
        """Return the older version with the id `null`, or None."""
        _, rank = await self._ranks(stage)
        path = (*self._hidden, name_of(self._key, rank))
        found = await stage.find(path) if rank else None
        return Version(path, found) if found and Version(path, found).id == NULL else None

    async def _search(self, stage: Stage, version: str) -> Version | None:
        """Return an older version whose id does not tell its name, or None."""
        lowest = revision_in(version)
        async with aclosing(self._older(stage)) as older:
            async for each in older:
                if rank_in(each.path[-1]) < lowest:
                    break
                if each.id == version and (found := await stage.find(each.path)):
                    return Version(each.path, found)
        return None

    async def _older(self, stage: Stage, size: int = _PAGE) -> AsyncGenerator[Version, None]:
        """Iterate over all versions but the newest one, from new to old."""
        hidden = await stage.find(self._hidden)
        if hidden is None or not hidden.revision:
            return
        begin = f"{self._key}\0"
        async with aclosing(self._tree.pages(hidden.entry.id, after=begin, size=size)) as pages:
            async for page in pages:
                for name, found in page:
                    if not name.startswith(begin):
                        return
                    yield Version((*self._hidden, name), found)


def with_notes(notes: Mapping[str, bytes], changed: Mapping[str, bytes]) -> Notes:
    """Return notes of which some have other values, or are missing if these are empty."""
    others = {name: value for name, value in notes.items() if name not in changed}
    return others | {name: value for name, value in changed.items() if value}


async def need_bucket(stage: Stage, bucket: str) -> Entry:
    """Return the entry of a bucket. Raises S3Error if there is none."""
    found = await stage.find((bucket,))
    if found is None or found.entry.kind is not Kind.DIRECTORY:
        raise no_bucket(bucket)
    return found.entry


async def set_notes(stage: Stage, bucket: str, notes: Mapping[str, bytes]) -> None:
    """Change some notes of a bucket; empty ones are removed. Raises S3Error."""
    entry = await need_bucket(stage, bucket)
    noted = with_notes(entry.attributes, notes)
    await stage.change((bucket,), msgspec.structs.replace(entry, attributes=noted))


async def set_status(stage: Stage, bucket: str, status: str) -> None:
    """Let a bucket keep versions from now on, or no more of them. Raises S3Error."""
    if status != ENABLED and OBJECT_LOCK in (await need_bucket(stage, bucket)).attributes:
        raise S3Error("InvalidBucketState", "a bucket with object lock can't suspend versioning")
    await set_notes(stage, bucket, {STATUS: status.encode()})


async def remove_bucket(tree: Tree, bucket: str, stage: Stage) -> None:
    """Remove a bucket, with its unfinished uploads.

    Raises DirectoryNotEmpty if it has objects, or versions of them.
    """
    entry = await need_bucket(stage, bucket)
    hidden: Path = (bucket, HIDDEN)
    if await stage.find((*hidden, UPLOADS)) is not None:
        await stage.remove_tree((*hidden, UPLOADS))
    if await stage.find(hidden) is not None:
        await stage.remove_directory(hidden)
    if await is_vacant(tree.store, entry):
        await remove_below(tree, (bucket,), entry)
    await stage.remove_directory((bucket,))


def _as_newest(older: Found) -> Entry:
    """Return the entry of an older version that becomes the newest one again."""
    notes = with_notes(older.entry.attributes, {NONCURRENT: b"", NULL_RANK: b""})
    return msgspec.structs.replace(older.entry, attributes=notes, written=older.revision)


async def _is_free(stage: Stage, path: Path) -> bool:
    """Return whether a new file can get a path."""
    with suppress(PathNotDirectory):
        return await stage.find(path) is None
    return False


async def _file(stage: Stage, path: Path) -> Found | None:
    """Return the file at a path, or None."""
    with suppress(PathNotDirectory):
        found = await stage.find(path)
        return found if found is not None and found.entry.kind is Kind.FILE else None
    return None
