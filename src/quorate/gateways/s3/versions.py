"""What S3's requests do with the versions of objects.

`quorate.files.client.versions` says how these are stored, and keeps them for all other clients.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import aclosing, suppress
from typing import Final

import msgspec

from quorate.errors import PathNotDirectory
from quorate.files.client.tree import HIDDEN, Found, Path, Stage, Tree
from quorate.files.client.versions import (
    ENABLED,
    NONCURRENT,
    NULL,
    NULL_RANK,
    Version,
    VersionChain,
    file_at,
    id_at,
    name_of,
    rank_in,
    status_in,
    with_id,
    with_notes,
)
from quorate.files.entries import ROOT, Entry, Kind, identity_of, key_of, parse_path
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.leftovers import clear_way, is_vacant, mark_above, remove_below
from quorate.gateways.s3.locks import check_removal, default_notes
from quorate.gateways.s3.names import UPLOADS, no_bucket, path_of
from quorate.gateways.s3.object_metadata import ACL, ACL_VERSION, STATUS, Notes
from quorate.kv.retention import BYPASS_NAME, OBJECT_LOCK, VERSIONED
from quorate.store.types import Get

HEADER: Final = "x-amz-version-id"
MARKED: Final = "x-amz-delete-marker"
"""The header that says that the version is a delete marker."""
_ID: Final = re.compile("[0-9a-f]{32}")


def revision_in(version: str) -> int:
    """Return the revision that wrote a version. Raises S3Error if there can't be such an id."""
    if not _ID.fullmatch(version):
        raise S3Error("InvalidArgument", "Invalid version id specified")
    return int(version[16:], 16)


class Versions(VersionChain):
    """The versions of one object. Raises S3Error if no object can have this key."""

    def __init__(self, tree: Tree, bucket: str, key: str) -> None:
        super().__init__(tree.pages, parse_path(path_of(bucket, key)))
        self._tree = tree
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
        stage.keeps_versions = False
        self._status = await self.status(stage)
        await clear_way(self._tree, stage, self.path)
        if not self._status:
            return {}
        return await self.step_back(stage, self._status, await self._current(stage))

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
            stage.counting.removes = True  # but markers of missing objects must fit the quota
        await self.mark(stage, notes)

    async def note(self, stage: Stage, version: Version, changed: Notes) -> None:
        """Change some notes of a version; empty ones are removed. It stays the same version."""
        entry, revision = version.found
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

        Raises S3Error if that one's key is taken: by a directory, or by an object above it. Also if
        the version is locked; a caller that `bypasses` the mode GOVERNANCE may delete more.
        """
        removed = await self.find(stage, version)
        if removed is None:
            return None
        stage.keeps_versions = False
        if OBJECT_LOCK in (await need_bucket(stage, self.path[0])).attributes:
            check_removal(removed.found.entry.attributes, stage.passed_ms, bypasses=bypasses)
            if bypasses:
                await bypass(stage, self.path[0])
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
                        raise S3Error(
                            "OperationAborted",
                            "the previous version can't become current, since its key conflicts "
                            "with a folder or another object: delete that or the version first",
                        )
                    # The commit demands that it is still there.
                    if found := await stage.find(each.path):
                        await stage.remove(each.path)
                        entry = _as_newest(found)
                        await stage.put(self._marker if each.is_marker else self.path, entry)
                        break
        return removed

    async def remove_hidden(self, stage: Stage, version: Version) -> None:
        """Delete a version that is not the file at the path."""
        file = await file_at(stage, self.path) if version.id == NULL else None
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
        found = await file_at(stage, self.path)
        if found is None:
            return None
        file = Version(self.path, found)
        if file.id != NULL or not await self.status(stage):
            return file
        return await self.identified(stage, file)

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


async def need_bucket(stage: Stage, bucket: str) -> Entry:
    """Return the entry of a bucket. Raises S3Error if there is none."""
    found = await stage.find((bucket,))
    if found is None or found.entry.kind is not Kind.DIRECTORY:
        raise no_bucket(bucket)
    return found.entry


async def bypass(stage: Stage, bucket: str) -> None:
    """Tell the nodes that a commit means to override the mode GOVERNANCE or end a legal hold."""
    stage.operations.append(Get(key_of((await need_bucket(stage, bucket)).id, BYPASS_NAME)))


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
