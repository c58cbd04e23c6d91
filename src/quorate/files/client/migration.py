"""Copies all files of a store to another one, whichever engines have their bytes.

It copies entry by entry, under the same keys. So times, modes, links, holes, quotas and what can be
restored all stay. Nobody may write meanwhile. If it is interrupted, the next run goes on.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from hashlib import sha256
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.errors import FileDamaged
from quorate.files.client.download import Place, fetch
from quorate.files.client.files import Files
from quorate.files.client.stage import found_in
from quorate.files.client.tree import Stage
from quorate.files.client.upload import Upload
from quorate.files.entries import (
    ENTRIES,
    KEPT,
    OBJECT_KEYS,
    OPEN,
    QUOTAS,
    ROOT,
    TRASH,
    WRITERS,
    Entry,
    Extent,
    Kind,
    decode_entry,
    directory_in,
    identity_of,
    name_in,
)
from quorate.handover.copies import OVERTAKEN, OvertakenError
from quorate.kv.retention import OBJECT_LOCK
from quorate.migration import FILES_PROGRESS, PROGRESS, changed_target
from quorate.store.compare import mod_revision
from quorate.store.optional import read_page
from quorate.store.types import KeyValue, Put, Range, prefix_end

FILE_KEYS: Final = (ENTRIES, WRITERS, OBJECT_KEYS)
"""How the keys begin that mean nothing without the bytes. A copy of the keys leaves them out."""
PAGE: Final = 1_000
AT_ONCE: Final = 8


class FilesReport(NamedTuple):
    """What a migration has found. `different` has the names of the files that are not equal."""

    files: int
    bytes: int
    different: list[str]


class FileMigration:
    """One run. `told` gets the phase, "copying" or "comparing", the bytes done and all bytes."""

    def __init__(self, source: Files, target: Files, told: Callable[[str, int, int], None]) -> None:
        self._source = source
        self._target = target
        self._told = told
        self._done = self._total = 0
        self._different: list[str] = []
        self._copied_until = 0
        """The target's revision when an earlier run wrote its last entry."""
        self._begun = 0
        """The revision of the keys' progress, which another run of the migration would change."""

    async def run(self) -> FilesReport:
        """Copy all files, and compare their bytes. Raises FileDamaged, and the engines' errors."""
        self._begun = await self._progress_of_keys()
        if (progress := await self._target.tree.store.get(FILES_PROGRESS)) is not None:
            self._copied_until = progress.mod_revision
        await _for_each(self._target, self._need_copy, lambda x: x not in (TRASH, KEPT, QUOTAS))
        count, before = 0, await _fingerprint(self._source)
        async for page in _pages(self._source):
            entries = [
                decode_entry(each.value) for each in page if directory_in(each.key) != QUOTAS
            ]
            count += sum(entry.kind is Kind.FILE for entry in entries)
            self._total += sum(extent.size for entry in entries for extent in entry.extents)
        await _for_each(self._target, self._remove_if_surplus)
        # What was removed comes last, or the target would delete directories before they are full.
        await _for_each(self._source, self._copy, lambda directory: directory not in (TRASH, KEPT))
        await _for_each(self._source, self._copy, lambda directory: directory in (TRASH, KEPT))
        self._done = 0
        await _for_each(self._source, self._compare)
        if await _fingerprint(self._source) != before:
            self._different.append("what was written to the source meanwhile")
        if not self._different:
            # Only now, since the nodes would refuse to replace or remove a wrong copy.
            await _for_each(self._source, self._lock, lambda directory: directory == ROOT)
        return FilesReport(count, self._total, self._different)

    async def _progress_of_keys(self) -> int:
        found = await self._target.tree.store.get(PROGRESS)
        return 0 if found is None else found.mod_revision

    async def _need_copy(self, there: KeyValue) -> None:
        """Raise InvalidRequest for an entry that a program has written to the target."""
        found = found_in(there)
        if found.revision > self._copied_until:
            original = await self._source.tree.store.get(there.key)
            if original is None or _described(_to_copy(original, there)) != _described(found.entry):
                raise changed_target(f"the file {name_in(there.key)!r}")

    async def _remove_if_surplus(self, there: KeyValue) -> None:
        if await self._source.tree.store.get(there.key) is None:
            await self._write(there.key, None, [])

    async def _lock(self, top: KeyValue) -> None:
        entry = decode_entry(top.value)
        if entry.kind is Kind.DIRECTORY and OBJECT_LOCK in entry.attributes:
            await self._write(top.key, replace(entry, written=0), [])

    async def _copy(self, version: KeyValue) -> None:
        there = await self._target.tree.store.get(version.key)
        entry = _to_copy(version, there)
        if there is not None and _described(decode_entry(there.value)) == _described(entry):
            self._advance("copying", sum(extent.size for extent in entry.extents))
            return
        uploads: list[Upload] = []
        extents: list[Extent] = []
        try:
            for extent in entry.extents:
                uploads.append(await self._target.access.begin_upload(()))
                async with aclosing(_pieces(self._source, extent)) as pieces:
                    async for piece in pieces:
                        await uploads[-1].write(bytes(piece))
                        self._advance("copying", len(piece))
                extents += await uploads[-1].finish()
            await self._write(version.key, replace(entry, extents=(*extents,)), uploads)
        except FileDamaged as error:
            raise FileDamaged(
                f"can't copy {name_in(version.key)!r}: {error}. `quorate files check` lists such "
                "files: replace or remove them"
            ) from error
        finally:
            for upload in uploads:
                upload.release()

    async def _compare(self, version: KeyValue) -> None:
        there = await self._target.tree.store.get(version.key)
        entry = _to_copy(version, there)
        copy = None if there is None else decode_entry(there.value)
        if copy is None or _described(copy) != _described(entry):
            self._different.append(name_in(version.key))
            return
        for ours, theirs in zip(entry.extents, copy.extents, strict=True):
            digests = await _all([_digest(self._source, ours), _digest(self._target, theirs)])
            self._advance("comparing", ours.size)
            if digests[0] != digests[1]:
                self._different.append(name_in(version.key))
                await self._write(version.key, None, [])  # so that the next run copies it
                return

    async def _write(self, key: bytes, entry: Entry | None, uploads: Sequence[Upload]) -> None:
        tree = self._target.tree

        async def write(stage: Stage) -> None:
            if await self._progress_of_keys() != self._begun:
                raise OvertakenError(OVERTAKEN)
            stage.conditions.append(mod_revision(PROGRESS) == self._begun)
            there = await tree.store.get(key)
            stage.permits.update((upload.permit, None) for upload in uploads)
            new = None
            if entry is not None:
                new = replace(entry, extents=tuple(map(stage.staying, entry.extents)))
            stage.replace([] if there is None else [there], {key: new})
            stage.operations.append(Put(FILES_PROGRESS, b""))
            stage.is_counted = False  # the counts of the quotas are copied, too

        await tree.change(write)

    def _advance(self, phase: str, size: int) -> None:
        self._done += size
        self._told(phase, self._done, self._total)


async def _pages(files: Files) -> AsyncIterator[list[KeyValue]]:
    """Iterate over all entries, but for locks."""
    start, more = ENTRIES, True
    while more:
        page = await read_page(files.tree.store, Range(start, prefix_end(ENTRIES), PAGE))
        yield [each for each in page.items if directory_in(each.key) != OPEN]
        more = page.more
        start = page.items[-1].key + b"\0" if more else b""


async def _fingerprint(files: Files) -> bytes:
    """Return what changes with any name or content, but not when nodes move bytes."""
    found = sha256()
    async for page in _pages(files):
        for each in page:
            if directory_in(each.key) != QUOTAS:
                found.update(repr((each.key, _described(_versioned(each)))).encode())
    return found.digest()


async def _for_each(
    files: Files,
    call: Callable[[KeyValue], Awaitable[None]],
    is_wanted: Callable[[bytes], bool] = bool,
) -> None:
    """Call a function with the entries of the wanted directories, some at a time."""

    async def work(waiting: list[KeyValue]) -> None:
        while waiting:
            await call(waiting.pop())

    async for page in _pages(files):
        waiting = [each for each in page if is_wanted(directory_in(each.key))]
        await _all([work(waiting) for _ in range(AT_ONCE)])


async def _all[Result](calls: Sequence[Awaitable[Result]]) -> list[Result]:
    """Return the results of calls. An error ends the others."""
    tasks = [asyncio.ensure_future(call) for call in calls]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()


def _pieces(files: Files, extent: Extent) -> AsyncGenerator[bytes | memoryview]:
    return fetch(files.access.router, [Place(extent, 0, extent.size)])


async def _digest(files: Files, extent: Extent) -> bytes:
    found = sha256()
    async with aclosing(_pieces(files, extent)) as pieces:
        async for piece in pieces:
            found.update(piece)
    return found.digest()


def _versioned(version: KeyValue) -> Entry:
    """Return an entry that keeps its version and identity in any store, and with other extents.

    S3's version ids follow from them, and so does where an older version is looked for.
    """
    entry, revision = found_in(version)
    if entry.kind is Kind.DIRECTORY or directory_in(version.key) == QUOTAS:
        return replace(entry, written=0)
    return replace(entry, id=identity_of(entry, revision), written=revision)


def _to_copy(version: KeyValue, there: KeyValue | None) -> Entry:
    """Return an entry of the source. A bucket lacks its object lock, unless its copy has one."""
    entry = _versioned(version)
    if entry.kind is not Kind.DIRECTORY or (there and OBJECT_LOCK.encode() in there.value):
        return entry
    return replace(
        entry, attributes={k: v for k, v in entry.attributes.items() if k != OBJECT_LOCK}
    )


def _described(entry: Entry) -> tuple[Entry, list[int]]:
    """Return what is equal for an entry and its copy."""
    written = 0 if entry.kind is Kind.DIRECTORY else entry.written  # nodes write directories again
    return replace(entry, extents=(), written=written), [extent.size for extent in entry.extents]
