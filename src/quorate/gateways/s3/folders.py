"""Objects whose keys end with a slash, which are directories.

A directory that only leads to objects is none itself, and goes with the last of them. One that was
made on purpose stays. It is an object if a client of S3 has put it, or while it is empty.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final

import msgspec

from quorate.errors import (
    DirectoryNotEmpty,
    PathExists,
    PathNotDirectory,
    QuorateError,
)
from quorate.files.client.tree import Path, Stage, Tree
from quorate.files.entries import MADE, Entry, Kind, content_of
from quorate.gateways.s3.errors import S3Error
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
from quorate.gateways.s3.versions import NULL, Version, Versions, with_notes

AT_ONCE: Final = 32
"""How many directories are removed at the same time."""


def versions_of(tree: Tree, bucket: str, key: str) -> Versions:
    """Return the versions of an object. Raises S3Error if no object can have this key."""
    return (Folder if is_directory(key) else Versions)(tree, bucket, key)


def is_on_purpose(directory: Entry) -> bool:
    """Return whether somebody has made a directory, and not only a file below it."""
    return bool(directory.attributes.keys() & {FOLDER, MADE}) or directory.posix is not None


class Folder(Versions):
    """A directory as an object. It has no bytes, and one version."""

    async def newest(self, stage: Stage) -> Version | None:
        """Return the directory, if it is an object."""
        with suppress(PathNotDirectory):
            found = await stage.find(self.path)
            if found is None or found.entry.kind is not Kind.DIRECTORY:
                return None
            if FOLDER in found.entry.attributes or await self._is_empty(found.entry):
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
        await self.status(stage)
        try:
            await stage.make_directory(self.path, exist_ok=True)
        except PathExists:
            raise PathNotDirectory(f"{self._key[:-1]!r} is an object, not a folder") from None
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

    async def remove(self, stage: Stage, version: str) -> Version | None:
        """Delete the object like `delete`, and return what it was."""
        removed = await self.find(stage, version)
        if removed is not None:
            entry = removed.found.entry
            try:
                await stage.remove_directory(self.path)
            except DirectoryNotEmpty:
                plain = msgspec.structs.replace(entry, attributes=_others(entry))
                await stage.change(self.path, plain)
        return removed

    async def note(self, stage: Stage, version: Version, changed: Notes) -> None:
        """Change some notes; empty ones are removed."""
        entry = version.found.entry
        notes = with_notes(entry.attributes, changed) | {FOLDER: b""}
        await stage.change(self.path, msgspec.structs.replace(entry, attributes=notes))

    async def _is_empty(self, directory: Entry) -> bool:
        return not (await self._tree.store.range(content_of(directory.id, limit=1))).items


def no_bytes() -> S3Error:
    """Return the refusal of bytes for a folder."""
    return S3Error("InvalidArgument", "a key with a slash at its end can't have bytes")


def _is_note(name: str) -> bool:
    return name in (FOLDER, MADE, TAGS, *OF_THE_ACL, *KEPT, *CHECKSUMS) or name.startswith(META)


def _others(directory: Entry) -> Notes:
    """Return the attributes of a directory that are not those of an object."""
    return {name: value for name, value in directory.attributes.items() if not _is_note(name)}


async def remove_empty(tree: Tree, bucket: str, keys: Iterable[str]) -> None:
    """Remove the directories that only led to objects with these keys, and are empty now.

    In S3 they never existed: the same name can be that of an object next.
    """
    above: set[Path] = set()
    for key in keys:
        path = (bucket, *key.split("/")[:-1])
        above.update(path[:length] for length in range(2, len(path) + 1))
    needed: set[Path] = set()

    async def remove(path: Path) -> None:
        try:
            await tree.change(partial(_remove_if_implied, path), [path])
        except DirectoryNotEmpty:
            needed.update(path[:length] for length in range(len(path)))
        except QuorateError:
            pass  # it is gone, or what stays is only an empty directory

    for _, level in groupby(sorted(above, key=lambda path: (-len(path), path)), len):
        paths = [path for path in level if path not in needed]
        for start in range(0, len(paths), AT_ONCE):
            await asyncio.gather(*map(remove, paths[start : start + AT_ONCE]))


async def _remove_if_implied(path: Path, stage: Stage) -> None:
    found = await stage.find(path)
    if found is not None and is_on_purpose(found.entry):
        raise DirectoryNotEmpty("the directory was made on purpose")
    await stage.remove_directory(path)
