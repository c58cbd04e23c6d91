"""Directories that only led to objects, and lead to none any more. For S3 they don't exist.

A directory that is created on the way to a file has the attribute `IMPLIED` from its first commit.
Invariant: such a directory is never a key, and is a prefix only while something is below it. So it
does not matter who removes the last file, or whether the directory is ever removed.

Earlier releases did not write this attribute, and the first of them did not mark the folders that
clients put either. So a directory without it is a key while it is empty, as it was then.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final, Protocol

import msgspec

from quorate.errors import (
    DirectoryNotEmpty,
    InvalidRequest,
    PathMissing,
    PathNotDirectory,
    QuorateError,
)
from quorate.files.client.tree import HIDDEN, Path, Stage, Tree
from quorate.files.entries import IMPLIED, MADE, Entry, Kind, content_of, decode_entry, name_in
from quorate.gateways.s3.object_metadata import FOLDER
from quorate.store.types import Range, RangeResult

FIRST_NAMES: Final = 2
"""How many names are read first to see whether a directory has anything."""
AT_ONCE: Final = 100
"""How many directories are read at the same time, or removed by one commit."""


class Names(Protocol):
    """The store, or a snapshot of it."""

    async def range(self, query: Range) -> RangeResult:
        """Return one page of a range."""


def is_on_purpose(directory: Entry) -> bool:
    """Return whether somebody has made a directory, and not only a file below it."""
    notes = directory.attributes
    return FOLDER in notes or MADE in notes or directory.posix is not None


def is_implied(entry: Entry) -> bool:
    """Return whether this is a directory that exists only for what is below it."""
    return entry.kind is Kind.DIRECTORY and IMPLIED in entry.attributes and not is_on_purpose(entry)


async def is_leftover(names: Names, entry: Entry) -> bool:
    """Return whether this is such a directory, and nothing is below it."""
    return is_implied(entry) and await is_vacant(names, entry)


async def is_vacant(names: Names, directory: Entry) -> bool:
    """Return whether a directory has nothing but leftovers, apart from a hidden name."""
    after, size = HIDDEN, FIRST_NAMES
    while True:
        page = await names.range(content_of(directory.id, after, size))
        try:
            entries = [decode_entry(item.value) for item in page.items]
        except InvalidRequest:
            return False  # a program has written a key that is no entry
        if not all(map(is_implied, entries)):
            return False
        if entries and not await is_vacant(names, entries[0]):
            return False
        if not all(await asyncio.gather(*(is_vacant(names, each) for each in entries[1:]))):
            return False
        if not page.more:
            return True
        after, size = name_in(page.items[-1].key), AT_ONCE


async def clear_way(tree: Tree, stage: Stage, path: Path) -> None:
    """Let a stage remove the leftover at a path, if there is one, so that a file can have it."""
    with suppress(PathNotDirectory):
        found = await stage.find(path)
        if found is not None and await is_leftover(tree.store, found.entry):
            await remove_below(tree, path, found.entry)
            await stage.remove_directory(path)


async def remove_below(tree: Tree, path: Path, directory: Entry) -> None:
    """Remove the leftovers in a directory. That takes commits of its own, which S3 can't see."""
    paths, waiting = [], [(path, directory)]
    while waiting:
        above, entry = waiting.pop()
        async for page in tree.pages(entry.id):
            inner = [((*above, name), each.entry) for name, each in page if is_implied(each.entry)]
            paths += [each for each, _ in inner]
            waiting += inner
    await _remove_all(tree, paths)


async def mark_above(stage: Stage, path: Path) -> None:
    """Note in the directories of an earlier release that they only lead to a file that goes now."""
    for length in range(2, len(path)):
        found = await stage.find(path[:length])
        assert found is not None
        entry = found.entry
        if IMPLIED not in entry.attributes and not is_on_purpose(entry):
            notes = {**entry.attributes, IMPLIED: b""}
            await stage.change(path[:length], msgspec.structs.replace(entry, attributes=notes))


async def remove_empty(tree: Tree, bucket: str, keys: Iterable[str]) -> None:
    """Remove the directories that only led to objects with these keys, and are empty now.

    If that fails they stay as leftovers, which only Python and mounts show.
    """
    above: set[Path] = set()
    for key in keys:
        path = (bucket, *key.removesuffix("/").split("/")[:-1])
        above.update(path[:length] for length in range(2, len(path) + 1))
    with suppress(QuorateError):
        await _remove_all(tree, above)


async def _remove_all(tree: Tree, paths: Iterable[Path]) -> None:
    """Remove those of some directories that are implied and empty, the deepest first."""
    needed: set[Path] = set()
    for depth, level in groupby(sorted(paths, key=lambda path: (-len(path), path)), len):
        wanted = [path for path in level if path not in needed]
        # A commit has a condition for each directory on the way, and can have 1,024.
        size = max(1, min(AT_ONCE, 1000 // (depth + 1)))
        for start in range(0, len(wanted), size):
            some = wanted[start : start + size]
            await tree.change(partial(_remove_some, some, needed), some)


async def _remove_some(paths: Sequence[Path], needed: set[Path], stage: Stage) -> None:
    async def remove(path: Path) -> None:
        with suppress(PathMissing, PathNotDirectory):
            found = await stage.find(path)
            if found is not None and is_implied(found.entry):
                with suppress(DirectoryNotEmpty):
                    await stage.remove_directory(path)
                    return
            if found is not None:
                needed.update(path[:length] for length in range(len(path)))

    await asyncio.gather(*map(remove, paths))
