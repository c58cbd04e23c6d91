"""Turns any change of files in a bucket with versioning into versions, as S3's requests do.

What is replaced becomes an older version, and what is removed or moved away gets a delete marker.
What arrives is a new version, with the bucket's default retention. All that joins the commit of the
change itself, so object lock never has to refuse it.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Final

from msgspec.structs import replace

from quorate.errors import InvalidRequest
from quorate.files.client.stage import HIDDEN, Found, Path, Stage, found_in, shown
from quorate.files.client.versions import (
    ETAG,
    Pages,
    Version,
    VersionChain,
    etag_in,
    status_in,
    with_note,
    with_notes,
)
from quorate.files.entries import (
    ID_BYTES,
    NAME_BYTES_MAX,
    ROOT,
    Entry,
    Kind,
    decode_entry,
    identity_of,
    key_of,
    name_in,
)
from quorate.files.retention import default_in, default_retention
from quorate.kv.retention import LEGAL_HOLD, RETENTION, VERSIONED, VERSIONING, is_locked
from quorate.store.types import KeyValue

NAMES_MAX: Final = 200
"""The largest directory that moves or ends in one commit. A file needs up to five conditions."""
_MARK: Final = VERSIONING.encode()
_OF_ONE_VERSION: Final = dict.fromkeys((VERSIONED, RETENTION, LEGAL_HOLD), b"")


async def keep_versions(stage: Stage, pages: Pages) -> None:
    """Add versions to the changes of a stage. Raises InvalidRequest for a large directory."""
    paths = {path: key for path, key in stage.paths.items() if _bucket_of(stage, path)}
    if paths:
        # A rename adds the bytes once more, as a copy does. Only a removal is free of the quota.
        stage.counting.removes |= not any(map(stage.written.get, stage.paths.values()))
        await _Changes(stage, pages).keep(paths)


class _Changes:
    """What one stage does to the objects of buckets with versioning."""

    def __init__(self, stage: Stage, pages: Pages) -> None:
        self._stage = stage
        self._pages = pages
        self._leaving: dict[Path, Found] = {}
        self._arriving: dict[Path, bytes] = {}
        """The keys of the new files."""
        self._leaving_directories: set[bytes] = set()

    async def keep(self, paths: Mapping[Path, bytes]) -> None:
        stage = self._stage
        changed = {path: key for path, key in paths.items() if not self._stays(key)}
        for path, key in changed.items():
            if (old := stage.seen(key)) is not None:
                await self._leave(path, found_in(old))
        for path, key in changed.items():
            if (new := stage.written[key]) is not None:
                await self._arrive(path, key, new)
        objects = [path for path in {**self._leaving, **self._arriving} if _is_object(path)]
        old_versions = {
            path: await VersionChain(self._pages, path).identified(stage, Version(path, found))
            for path in objects
            if (found := self._leaving.get(path)) is not None and not self._is_placeholder(path)
        }
        heirs = self._heirs()
        for path in objects:
            version = old_versions.get(path)
            await self._step_back(path, version and self._apart(version, heirs))

    def _stays(self, key: bytes) -> bool:
        """Return whether a key keeps its directory, or its version with other metadata."""
        seen, new = self._stage.seen(key), self._stage.written[key]
        if seen is None or new is None:
            return False
        old, revision = found_in(seen)
        if old.kind is Kind.DIRECTORY:
            return new.id == old.id
        is_retimed = new.modified_ms != old.modified_ms and is_locked(old.attributes, 0)
        return new.written == revision and not is_retimed

    async def _leave(self, path: Path, old: Found) -> None:
        if old.entry.kind is Kind.FILE:
            self._leaving[path] = old
        elif old.entry.kind is Kind.DIRECTORY:
            self._leaving_directories.add(old.entry.id)
            for inner, file in (await self._files_below(path, old.entry)).items():
                self._leaving[inner] = found_in(file)

    async def _arrive(self, path: Path, key: bytes, new: Entry) -> None:
        if new.kind is Kind.FILE:
            self._arriving[path] = key
        elif new.kind is Kind.DIRECTORY and (
            new.id in self._leaving_directories
            or default_in(_bucket_of(self._stage, path))
            # Any other one replaces and locks nothing. A large one brings versions `null`.
            or await self._is_small(new)
        ):
            for inner, file in (await self._files_below(path, new)).items():
                self._arriving[inner] = file.key

    async def _is_small(self, directory: Entry) -> bool:
        if directory.id in self._stage.created:
            return False  # its files are among the stage's own changes
        directories, room = [directory.id], NAMES_MAX
        for identity in directories:
            entries = [found_in(x).entry for x in await self._stage.names_in(identity, room + 1)]
            directories += [each.id for each in entries if each.kind is Kind.DIRECTORY]
            if (room := room - len(entries)) < 0:
                return False
        return True

    async def _files_below(self, path: Path, directory: Entry) -> dict[Path, KeyValue]:
        """Return the files in a directory that moves or ends. The commit writes them again."""
        files: dict[Path, KeyValue] = {}
        directories, room = [(path, directory.id)], NAMES_MAX
        for above, identity in directories:
            for item in await self._stage.names_in(identity, room + 1):
                inner, found, room = (*above, name_in(item.key)), found_in(item), room - 1
                if found.entry.kind is Kind.DIRECTORY:
                    directories.append((inner, found.entry.id))
                elif found.entry.kind is Kind.FILE:
                    files[inner] = item
                    moved = replace(found.entry, id=identity_of(*found), written=0)
                    self._stage.replace([item], {item.key: moved})
            if room < 0:
                raise InvalidRequest(
                    f"/{path[0]} has S3 versioning, so at most {NAMES_MAX} files and directories "
                    f"can be moved or removed in one step, and {shown(path)} has more: move or "
                    "remove what is in it"
                )
        return files

    def _is_placeholder(self, path: Path) -> bool:
        """Return whether a mount has created an empty file, which now gets its first bytes."""
        old, key = self._leaving[path], self._arriving.get(path, b"")
        new, notes = self._stage.written.get(key), old.entry.attributes
        is_bare = ETAG not in notes and not is_locked(notes, 0)
        is_edited = new is not None and new.id == identity_of(*old)
        return is_edited and is_bare and not old.entry.size and old.entry.posix is not None

    def _heirs(self) -> dict[bytes, bytes]:
        """Return the keys of the files that are edited, moved or put into the trash, by id."""
        written = self._stage.written.items()
        return {new.id: key for key, new in written if new and new.kind is Kind.FILE and new.id}

    def _apart(self, old: Version, heirs: Mapping[bytes, bytes]) -> Version:
        """Return an old version that is another file than its heir, and shares the bytes."""
        identity = identity_of(*old.found)
        key = heirs.get(identity, b"")
        if (heir := self._stage.written.get(key)) is None:
            return old
        entry, revision = with_note(old.found, ETAG, etag_in(*old.found).encode())
        shares = not {each.id for each in entry.extents}.isdisjoint(e.id for e in heir.extents)
        notes = with_notes(heir.attributes, _OF_ONE_VERSION)
        self._stage.replace(
            [], {key: replace(heir, attributes=notes, shared=heir.shared or shares)}
        )
        # Programs that have the file open follow its identity.
        own = blake2b(identity + revision.to_bytes(8), digest_size=ID_BYTES).digest()
        entry = replace(entry, id=own, shared=entry.shared or shares)
        return Version(old.path, Found(entry, revision))

    async def _step_back(self, path: Path, old: Version | None) -> None:
        stage, chain = self._stage, VersionChain(self._pages, path)
        bucket = _bucket_of(stage, path)
        notes = await chain.step_back(stage, status_in(bucket), old)
        key = self._arriving.get(path, b"")
        if (new := stage.written.get(key)) is None:
            await chain.mark(stage, notes)
            return
        notes |= default_retention(bucket, new.attributes, stage.now_ms)
        notes = with_notes(new.attributes, {VERSIONED: b""}) | notes
        stage.replace([], {key: replace(new, attributes=notes, written=0)})


def _bucket_of(stage: Stage, path: Path) -> Mapping[str, bytes]:
    """Return the attributes of the bucket above a path; empty if it has never kept versions."""
    top = stage.seen(key_of(ROOT, path[0])) if len(path) > 1 and path[1] != HIDDEN else None
    if top is None or _MARK not in top.value:
        return {}
    notes = decode_entry(top.value).attributes
    return notes if status_in(notes) else {}


def _is_object(path: Path) -> bool:
    """Return whether S3 has a key for a path. Nobody could list or delete versions of others."""
    try:
        return len("/".join(path[1:]).encode()) <= NAME_BYTES_MAX
    except UnicodeEncodeError:
        return False
