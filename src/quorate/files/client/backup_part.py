"""The files in a backup: their entries as they are at its moment, and the bytes of their extents.

An item has the entries of one top directory, parents first. The bytes of an extent never change, so
its id is the source of its blocks, and a later backup does not read them again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import aclosing
from functools import partial
from itertools import groupby, islice
from typing import Final

import msgspec

from quorate.backup.manifest import Item
from quorate.backup.part import UNREADABLE, Part, Restoring, Saving, Selection, run_all
from quorate.backup.records import RecordWriter
from quorate.backup.store_state import StoreState
from quorate.errors import QuorateError, Unavailable
from quorate.files.client.download import Place, fetch
from quorate.files.client.files import Files
from quorate.files.client.restore import (
    BLOCK_BYTES,
    IS_STAGING,
    REMOVED,
    FileRestore,
    Saved,
    source_of,
)
from quorate.files.client.tree import HIDDEN
from quorate.files.entries import (
    BINDING,
    ENTRIES,
    KEPT,
    REMOVED_FROM,
    ROOT,
    WRITERS,
    Extent,
    Kind,
    decode_entry,
    extent_of,
)
from quorate.handover.copies import place_in
from quorate.runtime.ports import Randomness

AT_ONCE: Final = 16
"""How many files are read at a time."""
BATCH: Final = 512
TIMEOUTS_MAX: Final = 2 * AT_ONCE
"""After so many timeouts in a row, the other files on the same nodes are not waited for."""


class FileTree(Part):
    """All files, directories and links, with S3's versions and what can be restored from trash."""

    name = "files"
    prefixes = (ENTRIES, WRITERS)

    def __init__(self, files: Files, chance: Randomness) -> None:
        self._files = files
        self._router = files.access.router
        self._chance = chance
        self._done = self._total = 0
        self._timeouts: Counter[frozenset[int]] = Counter()

    async def save(self, saving: Saving) -> list[Item]:
        """Save all files, unless they are in an object store that this client was not given."""
        if (place := place_in(next(saving.state.below(BINDING), None))) is not None:
            saving.elsewhere[self.name] = place[1]
            return []
        return await self._save_all(saving, "")

    async def _save_all(self, saving: Saving, url: str) -> list[Item]:
        """Save all entries, and the bytes that the last backup lacks. `url` becomes the note."""
        for count, each in enumerate(self._walk(saving.state)):
            self._total += _stored_bytes(each)
            if not count % BATCH:
                await asyncio.sleep(0)  # for the renewal of leases
        items = []
        for top, entries in groupby(self._walk(saving.state), _top_of):
            writer, files, size = RecordWriter(saving.blocks), 0, 0
            while batch := list(islice(entries, BATCH)):
                lost: set[bytes] = set()
                await run_all(partial(self._save_file, saving, lost), batch, AT_ONCE)
                for each in (each for each in batch if each.key not in lost):
                    await writer.add(each)
                    files += each.entry.kind is not Kind.DIRECTORY
                    size += _stored_bytes(each)
            item = await writer.finish(top, url.encode())
            items.append(msgspec.structs.replace(item, count=files, size_bytes=size))
        return items

    async def existing(self) -> str:
        """Name a file or directory."""
        async with aclosing(self._files.pages(size=1)) as pages:
            return next((f"/{each.path}" for each in await anext(pages)), "")

    async def restore(self, restoring: Restoring) -> None:
        """Write all files."""
        if restoring.items:
            await (await self._begin_restore(restoring)).everything()

    async def restore_one(self, restoring: Restoring, selection: Selection) -> None:
        """Write one file or directory."""
        await (await self._begin_restore(restoring)).one(selection)

    async def _begin_restore(self, restoring: Restoring) -> FileRestore:
        await self._files.tree.need_own_files()
        if url := next((each.note.decode() for each in restoring.items), ""):
            restoring.warnings.append(
                f"the files were in {url}, and are restored to this store's own nodes: use them "
                "without files= and QUORATE_FILES"
            )
        return FileRestore(self._files, restoring, self._chance)

    async def _save_file(self, saving: Saving, lost: set[bytes], saved: Saved) -> None:
        try:
            for extent in saved.entry.extents:
                await self._save_extent(saving, extent)
        except UNREADABLE as error:
            lost.add(saved.key)
            saving.miss(_title(saved), error)

    async def _save_extent(self, saving: Saving, extent: Extent) -> None:
        try:
            await self._read_new(saving, extent)
        except UNREADABLE:
            if self._timeouts[frozenset(extent.nodes)] > TIMEOUTS_MAX:
                raise
            # A repair may have moved the chunks since the moment.
            nodes = await self._router.nodes_for(extent.id, 0)
            await self._read_new(
                saving, extent_of(extent.id, extent.size, [nodes] * extent.chunks), extent
            )
        self._timeouts.pop(frozenset(extent.nodes), None)

    async def _read_new(self, saving: Saving, extent: Extent, saved: Extent | None = None) -> None:
        """Read the blocks of an extent that the place lacks."""
        starts = range(0, extent.size, BLOCK_BYTES)
        new = [each for each in starts if not await saving.blocks.reuse(source_of(extent, each))]
        places = [Place(extent, each, min(each + BLOCK_BYTES, extent.size)) for each in new]
        if saved is None:
            self._progress(saving, extent.size - sum(each.last - each.first for each in places))
        holders = frozenset((saved or extent).nodes)
        if places and self._timeouts[holders] > TIMEOUTS_MAX:
            raise Unavailable("the nodes that store it are not responding")
        now = asyncio.get_running_loop().time
        waiting_since = now()
        try:
            async with aclosing(fetch(self._router, places)) as pieces:
                for start in new:
                    piece = await anext(pieces)
                    await saving.blocks.put(piece, source_of(extent, start))
                    self._progress(saving, len(piece))
                    waiting_since = now()
        except QuorateError:
            self._timeouts[holders] += now() - waiting_since >= self._router.timeout / 2
            raise

    def _progress(self, saving: Saving, size: int) -> None:
        self._done += size
        saving.on_progress(self.name, min(self._done, self._total), self._total)

    def _walk(self, state: StoreState) -> Iterator[Saved]:
        """Give what is directly in the root, then each top directory, then the trash."""
        yield from (
            each for each in self._inside(state, ROOT, ()) if each.entry.kind is not Kind.DIRECTORY
        )
        tops = (each for each in self._inside(state, ROOT, ()) if each.entry.kind is Kind.DIRECTORY)
        tops = (each for each in tops if not IS_STAGING(each.path[0]))
        # Not by recursion: a path may be deeper than Python's stack.
        waiting = [self._inside(state, KEPT, (REMOVED,)), tops]
        while waiting:
            each = next(waiting[-1], None)
            if each is None:
                waiting.pop()
                continue
            yield each
            if each.entry.kind is Kind.DIRECTORY:
                waiting.append(self._inside(state, each.entry.id, each.path))

    def _inside(
        self, state: StoreState, directory: bytes, path: tuple[bytes, ...]
    ) -> Iterator[Saved]:
        """Give the entries of a directory, each with the revision that is its version for users."""
        prefix = self._names_in(directory)
        for version in state.below(prefix):
            entry = decode_entry(version.value)
            entry = msgspec.structs.replace(entry, written=entry.written or version.mod_revision)
            yield Saved((*path, version.key[len(prefix) :]), directory, entry)

    def _names_in(self, directory: bytes) -> bytes:
        """Return how the keys of a directory's entries begin."""
        return ENTRIES + directory


def _top_of(saved: Saved) -> bytes:
    """Return the name of an entry's item. That of the files in the root is empty."""
    return saved.path[0] if len(saved.path) > 1 or saved.entry.kind is Kind.DIRECTORY else b""


def _stored_bytes(saved: Saved) -> int:
    return sum(extent.size for extent in saved.entry.extents)


def _title(saved: Saved) -> str:
    """Name an entry for an operator."""
    top, *rest = (name.decode(errors="backslashreplace") for name in saved.path)
    if saved.path[0] == REMOVED:
        before = saved.entry.attributes.get(REMOVED_FROM, saved.path[-1])
        return f"the removed file {before.decode(errors='backslashreplace')!r} in the trash"
    if HIDDEN in rest:
        key = rest[1].partition(HIDDEN)[0]
        return f"an old version of the file /{top}/{key}" if key else f"an upload to /{top}"
    return "the file /" + "/".join((top, *rest))
