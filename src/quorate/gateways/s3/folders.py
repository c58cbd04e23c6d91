"""Objects whose keys end with a slash, which are directories.

A directory that only leads to objects is none itself: see `leftovers`. One that was made on purpose
is an object if a client of S3 has put it, or while it is empty.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import msgspec

from quorate.errors import (
    DirectoryNotEmpty,
    PathExists,
    PathNotDirectory,
)
from quorate.files.client.tree import Stage, Tree
from quorate.files.client.versions import NULL, Version, with_notes
from quorate.files.entries import IMPLIED, MADE, Entry, Kind
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.leftovers import is_implied, is_vacant, mark_above, remove_below
from quorate.gateways.s3.locks import OF_THE_LOCK
from quorate.gateways.s3.names import is_directory
from quorate.gateways.s3.object_metadata import (
    CHECKSUMS,
    FOLDER,
    KEPT,
    META,
    OF_THE_ACL,
    TAGS,
    Notes,
)
from quorate.gateways.s3.versions import Versions


def versions_of(tree: Tree, bucket: str, key: str) -> Versions:
    """Return the versions of an object. Raises S3Error if no object can have this key."""
    return (Folder if is_directory(key) else Versions)(tree, bucket, key)


class Folder(Versions):
    """A directory as an object. It has no bytes, and one version."""

    async def newest(self, stage: Stage) -> Version | None:
        """Return the directory, if it is an object."""
        with suppress(PathNotDirectory):
            found = await stage.find(self.path)
            if found is None or found.entry.kind is not Kind.DIRECTORY:
                return None
            if is_implied(found.entry):
                return None
            if FOLDER in found.entry.attributes or await is_vacant(self._tree.store, found.entry):
                return Version(self.path, found)
        return None

    async def find(self, stage: Stage, version: str) -> Version | None:
        """Return the same for the id `NULL`, and else None."""
        return await self.newest(stage) if version == NULL else None

    async def copy(self, stage: Stage, source: Version, notes: Notes) -> Entry:
        """Put the folder with the notes of a copy. Raises S3Error if the source has bytes."""
        return await self.put(stage, msgspec.structs.replace(source.found.entry, attributes=notes))

    async def put(self, stage: Stage, entry: Entry) -> Entry:
        """Let the directory be an object with the notes of a file. Raises S3Error."""
        if entry.size:
            raise no_bytes()
        _refuse_a_lock(entry.attributes)
        await self.status(stage)
        try:
            await stage.make_directory(self.path, exist_ok=True)
        except PathExists:
            raise PathNotDirectory(f"{self._key!r} is an object, not a folder") from None
        found = await stage.find(self.path)
        assert found is not None
        given = {name: value for name, value in entry.attributes.items() if _is_note(name)}
        notes = _others(found.entry) | given | {FOLDER: b""}
        entry = msgspec.structs.replace(found.entry, modified_ms=stage.now_ms, attributes=notes)
        await stage.change(self.path, entry)
        return entry

    async def delete(self, stage: Stage) -> bool:
        """Delete the object, but none below it."""
        await self.remove(stage, NULL)
        return False

    async def remove(self, stage: Stage, version: str, *, bypasses: bool = False) -> Version | None:
        """Delete the object like `delete`, and return what it was."""
        del bypasses  # a folder has no lock
        removed = await self.find(stage, version)
        if removed is not None:
            entry = removed.found.entry
            await mark_above(stage, self.path)
            try:
                await stage.remove_directory(self.path)
            except DirectoryNotEmpty:
                if entry.posix is not None and await is_vacant(self._tree.store, entry):
                    # Its mode would keep it a key.
                    await remove_below(self._tree, self.path, entry)
                    await stage.remove_directory(self.path)
                    return removed
                notes = _others(entry) | {IMPLIED: b""}
                await stage.change(self.path, msgspec.structs.replace(entry, attributes=notes))
        return removed

    async def note(self, stage: Stage, version: Version, changed: Notes) -> None:
        """Change some notes; empty ones are removed."""
        _refuse_a_lock(changed)
        entry = version.found.entry
        notes = with_notes(entry.attributes, changed) | {FOLDER: b""}
        await stage.change(self.path, msgspec.structs.replace(entry, attributes=notes))


def no_bytes() -> S3Error:
    """Return the refusal of bytes for a folder."""
    return S3Error("InvalidArgument", "a key that ends in a slash can't have content")


def _refuse_a_lock(notes: Mapping[str, bytes]) -> None:
    if any(notes.get(name, b"") not in (b"", b"OFF") for name in OF_THE_LOCK):
        raise S3Error(
            "InvalidRequest", "a key that ends in a slash is a folder, and can't be locked"
        )


def _is_note(name: str) -> bool:
    return name in (FOLDER, IMPLIED, MADE, TAGS, *OF_THE_ACL, *KEPT, *CHECKSUMS) or name.startswith(
        META
    )


def _others(directory: Entry) -> Notes:
    """Return the attributes of a directory that are not those of an object."""
    return {name: value for name, value in directory.attributes.items() if not _is_note(name)}
