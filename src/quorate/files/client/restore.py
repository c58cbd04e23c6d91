"""Writes the files of a backup into a cluster, with their attributes, times and versions.

Entries are written by their keys, so that hidden names and the trash need no paths. Quotas are set
at the end, which counts what is there.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.backup.part import Restoring, Selection, repeating, run_all
from quorate.backup.scratch import Scratch
from quorate.errors import DirectoryQuotaExceeded, InvalidRequest, PathMissing
from quorate.files.client.files import Files
from quorate.files.client.quota_accounting import entries_at
from quorate.files.client.quotas import change_quota, read_quota
from quorate.files.client.tree import HIDDEN, Path, Publish, Stage, shown
from quorate.files.client.upload import Upload
from quorate.files.client.versions import ENABLED, status_in
from quorate.files.entries import (
    ENTRIES,
    ID_BYTES,
    KEEP_SECONDS,
    KEPT,
    OWN_COPIES,
    ROOT,
    RULES,
    Entry,
    Extent,
    Kind,
    arriving,
    encode_entry,
    encode_name,
    identity_of,
    key_of,
    parse_path,
)
from quorate.files.quotas import QUOTA, Limits, Usage, content, limits_in, use_of, with_limits
from quorate.files.requests import PIECE_BYTES
from quorate.files.retention import default_retention
from quorate.kv.retention import OBJECT_LOCK, VERSIONED, VERSIONING
from quorate.runtime.ports import Randomness
from quorate.store.types import Delete, Put

BLOCK_BYTES: Final = PIECE_BYTES
REMOVED: Final = b"/"
"""Stands for the top directory of what is in the trash. No name has a slash."""
STAGING: Final = ".restoring-"
"""Begins the name of the top directory in which one directory is restored."""
IS_STAGING: Final = re.compile(rb"\.restoring-[0-9a-f]{12}").fullmatch
AT_ONCE: Final = 16
BATCH: Final = 128
BATCH_BYTES: Final = 256 * 1024 * 1024
BATCH_EXTENTS: Final = 4_096
"""A commit has so many entries, with about so many bytes behind them and extents in them."""
OF_TOP: Final = (QUOTA, OWN_COPIES, KEEP_SECONDS)


class Saved(msgspec.Struct, array_like=True, frozen=True):
    """An entry in a backup."""

    path: tuple[bytes, ...]
    directory: bytes
    """The id of the directory that it is in."""
    entry: Entry

    @property
    def key(self) -> bytes:
        """Its key in the store."""
        return ENTRIES + self.directory + self.path[-1]


_decode: Final = msgspec.msgpack.Decoder(list[Saved]).decode


def source_of(extent: Extent, start: int) -> bytes:
    """Return the name under which a backup has the block that begins at a byte of an extent."""
    return extent.id + (start // BLOCK_BYTES).to_bytes(4)


class FileRestore:
    """One restore of files."""

    def __init__(self, files: Files, restoring: Restoring, chance: Randomness) -> None:
        self._files = files
        self._tree = files.tree
        self._restoring = restoring
        self._chance = chance
        self._done = self._total = 0

    async def everything(self) -> None:
        """Write all entries under their old keys. Those of an interrupted restore stay."""
        items = self._restoring.items
        self._total = sum(item.size_bytes for item in items)
        quotas: dict[Path, Limits] = {}

        async def entries(name: bytes) -> AsyncIterator[Saved]:
            async for each in self._entries(name):
                is_top = len(each.path) == 1 and each.entry.kind is Kind.DIRECTORY
                if is_top and (limits := limits_in(each.entry)) is not None:
                    quotas[_decoded(each.path)] = limits
                    yield replace(each, entry=_without_quota(each.entry))
                else:
                    # Its extents get new ids, but S3's ETag may follow from its identity.
                    identity = identity_of(each.entry, each.entry.written)
                    yield replace(each, entry=replace(each.entry, id=identity))

        with closing(_Shared()) as shared:
            for item in items:
                top = () if item.name in (b"", REMOVED) else _decoded([item.name])
                saved = entries(item.name)
                await self._write(
                    _roots_last(saved) if item.name == REMOVED else saved, top, shared
                )
        for top, limits in quotas.items():
            await self._restoring.fence.check()
            await repeating(partial(change_quota, self._tree, top, limits))

    async def one(self, selection: Selection) -> None:
        """Write a file or directory where nobody looks, and then give it its path in one step."""
        source, target = (parse_path(_decoded([each])[0]) for each in selection[:2])
        if not source or not target:
            raise InvalidRequest("specify a file or directory below /")
        wanted = tuple(map(encode_name, source))
        root: Saved | None = None
        needed = Usage()
        async for each in self._below(wanted):
            root, needed = root or each, needed.plus(use_of(each.entry))
            self._total += sum(extent.size for extent in each.entry.extents)
        if root is None:
            raise InvalidRequest(f"the backup has no file or directory {shown(source)}")
        await _make_space(self._tree.stage(), target, root.entry, replace=selection.replace)
        if await self._tree.find(target[:-1]) is None:
            self._restoring.warnings.append(
                f"{shown(target[:-1])} is created from scratch, without modes, a quota or other "
                "settings"
            )
        if root.entry.kind is Kind.DIRECTORY:
            await self._check_quota(target, needed)
            await self._directory(root, target, replaces=selection.replace)
        else:
            await repeating(partial(self._file, root.entry, target, replaces=selection.replace))

    async def _check_quota(self, target: Path, needed: Usage) -> None:
        """Raise DirectoryQuotaExceeded unless a directory fits in the place of what is there."""
        top = await self._tree.find(target[:1]) if len(target) > 1 else None
        quota = None if top is None else await read_quota(self._tree.store, top)
        if top is None or quota is None:
            return
        if (there := await self._tree.find(target)) is not None:
            replaced, _ = await content(entries_at(self._tree.store, 0), [there.entry.id])
            needed = needed.minus(replaced.plus(use_of(there.entry)))
        limits = limits_in(top.entry) or Limits()
        if not limits.allow(Usage(quota.bytes, quota.files).plus(needed), needed):
            raise DirectoryQuotaExceeded(
                f"{shown(target)} needs {needed.bytes:,} more bytes and {needed.names:,} more "
                f"files, which exceeds the quota of /{target[0]}: raise it"
            )

    async def _file(self, saved: Entry, target: Path, *, replaces: bool) -> None:
        uploads: list[Upload] = []
        try:
            extents = [await self._upload(each, target, uploads) for each in saved.extents]

            async def put(stage: Stage) -> None:
                await _make_space(stage, target, saved, replace=replaces)
                placed = tuple(map(stage.staying, extents))
                # A new version: a version that a client remembers must not match again.
                entry = replace(saved, id=b"", written=0, extents=placed)
                await stage.put(target, arriving(entry, stage.now_ms))

            await self._commit(put, extents, uploads, paths=[target])
        finally:
            for upload in uploads:
                upload.release()

    async def _directory(self, root: Saved, target: Path, *, replaces: bool) -> None:
        # The same name each time, so that the next try removes what a killed one has left.
        staging = (STAGING + blake2b(encode_name(shown(target)), digest_size=6).hexdigest(),)
        with suppress(PathMissing):
            await self._tree.change(partial(_remove_staging, staging), [staging])
        renamed = _renaming(self._chance.bits(128).to_bytes(16))
        is_same = target == _decoded(root.path) or await self._tree.find(target) is None
        keeps_versions = is_same and len(target) == len(root.path) == 1
        noted = root.entry.attributes
        if len(target) > 1:
            noted = {name: value for name, value in noted.items() if name not in OF_TOP}
        entry = _without_quota(replace(root.entry, id=renamed(root.entry.id), attributes=noted))
        above = await self._tree.find(target[:1]) if len(target) > 1 else None
        bucket = {} if above is None else above.entry.attributes
        await self._tree.read_time()

        async def entries() -> AsyncIterator[Saved]:
            yield Saved((encode_name(staging[0]),), ROOT, _without_lock(entry))
            async for each in self._below(root.path):
                inner = each.path[len(root.path) :]
                # Only a top directory can have the versions and uploads of S3.
                if inner and (len(target) == 1 or inner[0] != HIDDEN.encode()):
                    # Versions are revisions: elsewhere, other bytes may have had the same.
                    keeps = keeps_versions or inner[0] == HIDDEN.encode()
                    written = each.entry.written if keeps else 0
                    moved = replace(
                        each.entry, id=renamed(each.entry.id or each.key), written=written
                    )
                    moved = moved if keeps else _as_new_version(moved, bucket, self._tree.now_ms)
                    yield Saved(each.path, renamed(each.directory), moved)

        async def link(stage: Stage) -> None:
            found = await stage.find(staging)
            if found is None or found.entry.id != entry.id:
                raise InvalidRequest(f"{shown(staging)} was removed during the restore")
            await _make_space(stage, target, entry, replace=replaces)
            stage.departures.clear()  # the trash stays with the name
            stage.keeps_versions = False  # its files have their ids and locks already
            stage.operations.append(Delete(key_of(ROOT, staging[0])))
            await stage.put(target, arriving(replace(entry, written=0), stage.now_ms))

        try:
            with closing(_Shared()) as shared:
                await self._write(entries(), staging, shared)
            await self._tree.change(link, [target])
        except BaseException:
            with suppress(Exception):
                await self._tree.change(partial(_remove_staging, staging), [staging])
            raise
        top = await self._tree.find(target[:1]) if len(target) > 1 else root
        if top is not None and (limits := limits_in(top.entry)) is not None:
            await repeating(partial(change_quota, self._tree, target[:1], limits))

    async def _entries(self, item: bytes) -> AsyncIterator[Saved]:
        for each in (each for each in self._restoring.items if each.name == item):
            async for block in self._restoring.blocks.content(each):
                for saved in _decode(block):
                    yield saved

    async def _below(self, path: tuple[bytes, ...]) -> AsyncIterator[Saved]:
        """Give the entry at a path, and all below it."""
        for item in (path[0], b""):
            async for each in self._entries(item):
                if each.path[: len(path)] == path:
                    yield each

    async def _write(self, entries: AsyncIterator[Saved], top: Path, shared: _Shared) -> None:
        batch: list[Saved] = []
        size = extents = 0
        async for each in entries:
            batch.append(each)
            size += sum(extent.size for extent in each.entry.extents)
            extents += len(each.entry.extents) + len(each.entry.layout) // 4
            # A top directory comes alone, since it says how many copies its files get.
            is_top = each.directory == ROOT and each.entry.kind is Kind.DIRECTORY
            if is_top or len(batch) >= BATCH or size >= BATCH_BYTES or extents >= BATCH_EXTENTS:
                await repeating(partial(self._write_batch, batch, top, shared))
                batch, size, extents = [], 0, 0
                if is_top:
                    await self._tree.own_copies(top, fresh=True)
        await repeating(partial(self._write_batch, batch, top, shared))

    async def _write_batch(self, batch: Sequence[Saved], top: Path, shared: _Shared) -> None:
        """Upload the bytes of some entries, and commit these together."""
        absent: list[Saved] = []
        placed: dict[bytes, Extent] = {}
        uploads: list[Upload] = []

        async def look(saved: Saved) -> None:
            if await self._tree.store.get(saved.key) is None:
                absent.append(saved)
            else:
                self._progress(sum(extent.size for extent in saved.entry.extents))

        async def place(extent: Extent) -> None:
            known = shared.get(extent.id)
            placed[extent.id] = known or await self._upload(extent, (*top, HIDDEN), uploads)
            self._progress(extent.size if known else 0)

        async def put(stage: Stage) -> None:
            for each in absent:
                extents = tuple(stage.staying(placed[old.id]) for old in each.entry.extents)
                entry = replace(each.entry, extents=extents)
                if RULES in entry.attributes:  # or they would empty the buckets of an old backup
                    entry = arriving(entry, stage.now_ms)
                self._put_key(stage, each.key, entry)

        await run_all(look, batch, len(batch))
        needed = {extent.id: extent for each in absent for extent in each.entry.extents}
        try:
            await run_all(place, needed.values(), AT_ONCE)
            used = (placed[old.id] for each in absent for old in each.entry.extents)
            await self._commit(put, used, uploads, publish=self._restoring.fence.commit)
        finally:
            for upload in uploads:
                upload.release()
        for entry in (each.entry for each in absent if each.entry.shared):
            shared.add((old.id, placed[old.id]) for old in entry.extents)

    def _put_key(self, stage: Stage, key: bytes, entry: Entry) -> None:
        stage.operations.append(Put(key, encode_entry(entry)))

    async def _commit(
        self,
        make: Callable[[Stage], Awaitable[None]],
        extents: Iterable[Extent],
        uploads: Sequence[Upload],
        *,
        paths: Sequence[Path] = (),
        publish: Publish | None = None,
    ) -> None:
        """Commit new entries, which have these `extents`."""
        del extents  # nodes count them by themselves

        async def make_permitted(stage: Stage) -> None:
            stage.permits |= dict.fromkeys(upload.permit for upload in uploads)
            await make(stage)

        await self._tree.change(make_permitted, paths, publish)

    async def _upload(self, saved: Extent, path: Path, uploads: list[Upload]) -> Extent:
        upload = await self._files.access.begin_upload(path)
        uploads.append(upload)
        for start in range(0, saved.size, BLOCK_BYTES):
            block = await self._restoring.blocks.read(source_of(saved, start))
            await upload.write(block)
            self._progress(len(block))
        (extent,) = await upload.finish()
        return extent

    def _progress(self, size: int) -> None:
        self._done += size
        self._restoring.on_progress("files", min(self._done, self._total), self._total)


class _Shared:
    """The new extents for those that several files may have, so that copies stay free."""

    def __init__(self) -> None:
        self._table = Scratch("CREATE TABLE extent(saved PRIMARY KEY, placed) WITHOUT ROWID")

    def get(self, saved: bytes) -> Extent | None:
        row = self._table.run("SELECT placed FROM extent WHERE saved = ?", saved)
        return None if row is None else msgspec.msgpack.decode(row[0], type=Extent)

    def add(self, extents: Iterable[tuple[bytes, Extent]]) -> None:
        rows = ((saved, msgspec.msgpack.encode(placed)) for saved, placed in extents)
        self._table.run_each("INSERT OR REPLACE INTO extent VALUES (?, ?)", rows)

    def close(self) -> None:
        self._table.close()


async def _roots_last(trash: AsyncIterator[Saved]) -> AsyncIterator[Saved]:
    """Give each removed directory after its content: its time may be over once it is there."""
    roots: list[Saved] = []
    async for each in trash:
        if each.directory != KEPT:
            yield each
            continue
        if roots:
            yield roots.pop()
        roots.append(each)
    if roots:
        yield roots.pop()


async def _make_space(stage: Stage, target: Path, entry: Entry, *, replace: bool) -> None:
    """Remove what is at a path. Raises InvalidRequest."""
    there = await stage.find(target)
    if there is None:
        return
    if not replace:
        raise InvalidRequest(
            f"the cluster already has {shown(target)}: replace it, or restore under another path"
        )
    if (there.entry.kind is Kind.DIRECTORY) != (entry.kind is Kind.DIRECTORY):
        raise InvalidRequest(
            f"a file and a directory can't replace each other: remove {shown(target)} first"
        )
    top = await stage.find(target[:1])
    if len(target) > 1 and top is not None and VERSIONING in top.entry.attributes:
        raise InvalidRequest(
            f"/{target[0]} has S3 versioning, and replacing {shown(target)} would delete the "
            "newest version: restore under another path, and copy it with an S3 client"
        )
    await stage.remove_tree(target)


async def _remove_staging(staging: Path, stage: Stage) -> None:
    await stage.remove_tree(staging)


def _without_lock(top: Entry) -> Entry:
    """Return a bucket that can be removed: its lock begins when it has its name."""
    noted = {name: value for name, value in top.attributes.items() if name != OBJECT_LOCK}
    return replace(top, attributes=noted)


def _as_new_version(entry: Entry, bucket: Mapping[str, bytes], now_ms: int) -> Entry:
    """Return a restored file with what a bucket with these attributes gives to new ones."""
    notes = dict(entry.attributes)
    if entry.kind is Kind.FILE and (VERSIONED in notes or status_in(bucket) == ENABLED):
        # A batch has one revision, which alone would give its files the same id.
        notes[VERSIONED] = entry.id.hex().encode()
        notes |= default_retention(bucket, notes, now_ms)
    return replace(entry, attributes=notes)


def _renaming(salt: bytes) -> Callable[[bytes], bytes]:
    """Return a function that gives new ids, since the saved ones may still be in use."""
    return lambda saved: blake2b(saved, key=salt, digest_size=ID_BYTES).digest()


def _without_quota(entry: Entry) -> Entry:
    return replace(entry, attributes=with_limits(entry, None))


def _decoded(names: Iterable[bytes]) -> Path:
    return tuple(name.decode("utf-8", "surrogateescape") for name in names)
