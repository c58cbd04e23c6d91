"""Changes a file in place: writes anywhere in it, appends, cuts it off.

Invariant: all changes since the last `publish` appear together, or none. What was written costs
what it is, however large the file: the new version has the old extents, and one more for the new
bytes. The changes go to the newest version of the same file, wherever that is by then, and only
once.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from types import TracebackType
from typing import Final, NamedTuple, Self

import msgspec

from quorate.errors import (
    DiskFull,
    FileChanged,
    FileDamaged,
    InvalidRequest,
    PathNotDirectory,
    QuorateError,
    Unavailable,
)
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.compaction import (
    EXTENTS_MAX,
    Compaction,
    ExtentIO,
    emptied,
    is_crowded,
    sparse_extents,
)
from quorate.files.client.download import Place, fetch, indexes_of, place_of
from quorate.files.client.holds import Holds
from quorate.files.client.in_doubt import InDoubtCommit, content_in
from quorate.files.client.indexes import Sources, sources_of
from quorate.files.client.layout import Layout
from quorate.files.client.locating import locate, moved_extents
from quorate.files.client.replay_buffer import LocalCopy
from quorate.files.client.tree import Found, Path, Stage, Tree, shown
from quorate.files.client.upload import Permit, PermitEnded, Upload
from quorate.files.client.writers import BeginUpload
from quorate.files.entries import (
    BLOCK_BYTES,
    HOLE,
    ID_BYTES,
    Entry,
    Extent,
    Kind,
    Slice,
    identity_of,
)
from quorate.files.requests import PIECE_BYTES
from quorate.kv.retention import VERSIONED
from quorate.store.arguments import kept_in_process

HELD_BYTES: Final = 8 * 1024 * 1024
"""How much of a file waits in memory before it goes to the nodes."""
OWN_BYTES: Final = 1024 * 1024
"""How much an editor keeps of its small changes, so that it need not read them to join them."""
OWN_EXTENT_BYTES: Final = 64 * 1024
CROWDED: Final = 16
"""An entry may have so many times its share of slices before a commit needs a compaction."""
HELD: Final = -2
"""In the place of an extent: the bytes are in memory."""
APPENDED: Final = -3
"""Marks changed bytes that belong at the end of the file, however much others append."""
XATTRS: Final = "user."
"""Attributes with this beginning stay when the bytes change. Others may describe these."""
LASTING: Final = frozenset(
    ("content-type", "content-language", "content-disposition", "cache-control", "x-amz-tagging")
)
"""S3's notes that stay too. Its user metadata does not: tools keep checksums and times there."""


class Access(NamedTuple):
    """What is needed to reach files."""

    tree: Tree
    router: ChunkRouter
    begin_upload: BeginUpload
    permit: Callable[[Path], Awaitable[Permit]]
    holds: Holds
    keeps_copies: bool = False
    """Whether editors keep what they send until it is published, and so outlive their permits.

    They then upload it again under a new id. Slices name extents by position, so they stay valid.
    """


class _StaleError(Exception):
    """The file is not at its last known path, or has changed so that it must be compacted again."""


@kept_in_process
class FileEditor:
    """Edits a file in place. Changes appear at the end of an `async with`, or on `publish`.

    `found` is the version to change. A new file has revision 0.
    """

    path: Path
    """The file's last known path."""
    found: Found
    """The version that the changes are based on."""
    identity: bytes
    """Distinguishes this file from others with the same path; empty until it is published."""
    changes: int
    """A counter that increases with each change to the contents."""
    merges: int
    """How often the changes were reapplied on top of a concurrent write."""
    appends = False
    """Whether to append if someone else creates the file first, instead of raising PathExists."""
    overwrites = False
    """Whether to apply all changes to such a file, instead of raising PathExists."""

    def __init__(self, access: Access, path: Path, found: Found) -> None:
        self.path = path
        self.found = found
        self.identity = b""
        self._access = access
        self._key = access.tree.key_of(path)
        self.changes = self.merges = 0
        self._lock = asyncio.Lock()
        self._numbers = itertools.count()
        self._sources = Sources({}, {})
        """The extents that slices refer to, by numbers that never change."""
        self._layout = Layout()
        self._held = bytearray()
        self._next = 0
        """Where the last written bytes end."""
        self._in_order = True
        """Whether the bytes in memory were written one after the other."""
        self._upload: Upload | None = None
        self._uploading = HOLE
        """The number of the extent that is on its way."""
        self._numbered: list[int] = []
        """The numbers of the extents that `found` has."""
        self._unpublished: list[Upload] = []
        """The uploads of new extents, whose permits keep the nodes from deleting them."""
        self._own: dict[bytes, bytes] = {}
        """The last small extents that it has written, by their ids. Compactions need them."""
        self._reads: set[asyncio.Event] = set()
        """One for each read that is under way, which sets it at its end."""
        self._reset()
        self._follow(found)

    def _reset(self) -> None:
        """Forget which changes have not appeared yet."""
        self._new: dict[int, None] = {HELD: None}
        """The extents that only this editor has."""
        self._dead: set[int] = set()
        """The extents that indexes use, but of which a compaction has left nothing."""
        self._unproven: set[int] = set()
        """Those that were dead in an older version."""
        self._dirty = Layout()
        """Has HELD or APPENDED where the user has written. Compactions add other new bytes."""
        while self._unpublished:
            self._unpublished.pop().release()
        self._cut: tuple[int, int] | None = None
        """The smallest size to which the file was truncated, and the last one."""
        self._least = 0
        """The size to which it was extended since."""
        self._tail: int | None = None
        """Where the first appended byte is."""
        self._doubt: InDoubtCommit | None = None
        """Set after a commit whose outcome is unknown. No change is taken until that is known."""
        self._written_ms: int | None = None
        """When the bytes were changed last."""

    def _follow(self, found: Found) -> None:
        """Begin with a version."""
        self.found = found
        if found.revision:
            self.identity = identity_of(*found)
        self.changes += 1
        extents, old = found.entry.extents, self._sources
        numbers = {extent.id: number for number, extent in old.extents.items()}
        self._numbered = [numbers.setdefault(each.id, next(self._numbers)) for each in extents]
        self._sources, parts = sources_of(found.entry, self._numbered)
        for number in self._new.keys() & old.extents.keys():
            self._sources.extents[number] = old.extents[number]
            if number in old.uses:
                self._sources.uses[number] = old.uses[number]
        self._access.holds.hold(self, extents)
        self._layout = Layout(parts)
        self._dead, self._unproven = set(), self._unproven | self._dead

    @property
    def _extents(self) -> dict[int, Extent]:
        return self._sources.extents

    @property
    def key(self) -> bytes:
        """The file's last known key in the store; empty if that is unknown."""
        return self._key

    @property
    def size(self) -> int:
        """The size in bytes, including unpublished changes."""
        return self._layout.size

    @property
    def written_ms(self) -> int:
        """When the contents were last changed, in Unix milliseconds."""
        return self.found.entry.modified_ms if self._written_ms is None else self._written_ms

    @property
    def is_changed(self) -> bool:
        """Whether there are unpublished changes."""
        return self._written_ms is not None

    @property
    def is_expired(self) -> bool:
        """Whether uploaded data has expired, so that it can no longer be published."""
        return any(each.permit.ended and not _has_copy(each) for each in self._unpublished)

    def _to_renew(self) -> list[Upload]:
        """Return the uploads that have expired, if all of them can be sent again."""
        return [] if self.is_expired else [each for each in self._unpublished if each.permit.ended]

    async def _begin_upload(self) -> Upload:
        upload = await self._access.begin_upload(self.path)
        upload.copy = LocalCopy() if self._access.keeps_copies else None
        return upload

    async def _renew(self) -> None:
        """Send expired extents again. They keep their numbers, so no slice or index changes."""
        for old in self._to_renew():
            numbers = [n for n, extent in self._extents.items() if extent.id == old.file]
            if old is self._upload:
                numbers = [self._uploading]
            new = await self._begin_upload()
            try:
                for piece in old.copy or ():
                    await new.write(piece)
                for extent in await new.finish():
                    self._extents.update(dict.fromkeys(numbers, extent))
            except BaseException:
                await new.give_up()
                raise
            if old is self._upload:
                self._upload, self._uploading = None, HOLE
            self._unpublished[self._unpublished.index(old)] = new
            if self._doubt is None:  # else a commit may have published it
                await old.give_up()

    def shown(self) -> Entry:
        """Return the entry as it is with all changes, but for the extents."""
        size = (Slice(0, 0, self.size),) if self.size else ()
        return msgspec.structs.replace(
            self.found.entry, id=self.identity, modified_ms=self.written_ms, extents=(), layout=size
        )

    async def read(self, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes from `start` to `end`, including unpublished changes."""
        if self._to_renew():
            async with self._lock:
                await self._renew()
        until = asyncio.get_running_loop().time() + self._access.router.timeout
        try:
            return await self._read(start, end)
        except Unavailable:
            moved = await moved_extents(self.locate(), list(self._extents.values()), until)
            if not moved:
                raise
        self._extents.update({n: moved.get(each.id, each) for n, each in self._extents.items()})
        return await self._read(start, end)

    async def _read(self, start: int, end: int | None) -> bytes:
        end = self.size if end is None else min(end, self.size)
        if self._uploading != HOLE and any(
            part.extent == self._uploading for _, part in self._layout.between(start, end)
        ):
            async with self._lock:
                await self._end_upload()
        self._reads.add(ended := asyncio.Event())
        try:
            return await self._fetch(start, end)
        finally:
            self._reads.remove(ended)
            ended.set()

    async def _fetch(self, start: int, end: int) -> bytes:
        sources, parts = self._sources, [part for _, part in self._layout.between(start, end)]
        # Before anything is awaited, since others may write meanwhile.
        held = [self._held_bytes(part) for part in reversed(parts) if part.extent == HELD]
        if len(parts) == len(held) == 1:
            return held[0]
        if sources.uses:
            parts = await indexes_of(self._access.router).expand(sources, parts)
        places = [
            Place(held.pop(), 0, part.size) if part.extent == HELD else self._place(sources, part)
            for part in parts
        ]
        async with aclosing(fetch(self._access.router, places)) as pieces:
            return b"".join([piece async for piece in pieces])

    async def next_edge(self, start: int, *, hole: bool) -> int:
        """Return the offset of the next hole or data from `start` on, or else the file size."""
        indexes, window = indexes_of(self._access.router), BLOCK_BYTES
        while start < self.size:
            _, first = next(self._layout.between(start, self.size))
            parts = [first]
            if first.extent in self._sources.uses:
                some = Slice(first.extent, first.first, min(first.size, window))
                parts = await indexes.expand(self._sources, [some])
                window *= 2  # so the cost follows the distance, and not the size of the index
            for part in parts:
                if (part.extent == HOLE) == hole:
                    return start
                start += part.size
        return self.size

    def _held_bytes(self, part: Slice) -> bytes:
        return bytes(memoryview(self._held)[part.first : part.first + part.size])

    def _place(self, sources: Sources, part: Slice) -> Place:
        extent = sources.extents.get(part.extent)
        return place_of(extent and self._own.get(extent.id, extent), part)

    async def write(self, data: bytes | memoryview, start: int | None = None) -> int:
        """Write bytes at an offset, or at the end, and return the offset after them."""
        _check_place(start or 0)
        async with self._lock:
            await self._resolve()
            appends = start is None
            start = self.size if start is None else start
            view = memoryview(data)
            for begin in range(0, len(view), PIECE_BYTES):
                place, piece = start + begin, view[begin : begin + PIECE_BYTES]
                await self._hold_more(place, piece)
                self._mark(place, len(piece), appends=appends)
                self.changes += 1
                self._written_ms = self._access.tree.now_ms
            return start + len(view)

    def _mark(self, start: int, size: int, *, appends: bool) -> None:
        """Note written bytes. Corrections of appended ones move with these."""
        if appends and self._tail is None:
            self._tail = start
        moving = [] if self._tail is None else list(self._dirty.between(start, start + size))
        self._dirty.put(start, Slice(APPENDED if appends else HELD, start, size))
        for place, part in moving:
            if part.extent == APPENDED:
                self._dirty.put(place, part)

    def _hold(self, start: int, data: memoryview) -> None:
        """Keep bytes in memory, in the place of those there if they are."""
        there = next(self._layout.between(start, start + len(data)), (0, Slice(HOLE, 0, 0)))[1]
        if there.extent == HELD and there.size == len(data):
            self._held[there.first : there.first + len(data)] = data
            return
        first = len(self._held)
        self._held += data
        self._layout.put(start, Slice(HELD, first, len(data)))

    async def truncate(self, size: int) -> None:
        """Resize the file to this many bytes. If it grows, it is padded with zeros."""
        _check_place(size)
        async with self._lock:
            await self._resolve()
            self._least = 0
            self._cut = size if self._cut is None else min(size, self._cut[0]), size
            self._layout.truncate(size)
            self._dirty.truncate(size)
            self.changes += 1
            self._written_ms = self._access.tree.now_ms
            with suppress(QuorateError):  # the size is set, and a later write tries again
                await self._free_unpublished()

    async def extend(self, size: int) -> None:
        """Grow the file to at least this size. This never truncates what others have written."""
        _check_place(size)
        async with self._lock:
            await self._resolve()
            if size > self.size:
                self._least = size
                self._layout.truncate(size)
                self.changes += 1
                self._written_ms = self._access.tree.now_ms

    async def publish(self) -> int:
        """Publish all changes atomically, once they are on disk. Return the new version.

        Raises FileChanged if the file was removed or replaced.
        """
        if self.found.revision and not self.is_changed:
            return self.found.revision
        return await self.publish_as(lambda entry: entry)

    async def publish_as(self, adjust: Callable[[Entry], Entry]) -> int:
        """Publish an entry that `adjust` makes of the one with the changes.

        After an error it may be called again, also if the outcome was unknown.
        """
        async with self._lock:
            return await self._publish(adjust)

    async def locate(self) -> Found | None:
        """Return the newest version of the file, and note its path. None: it was removed."""
        if not self.identity:
            return None
        tree, router, *_ = self._access
        place = await locate(tree, router, self.identity, self.path, self._key)
        if place is None:
            return None
        self.path, found = place
        self._key = tree.key_of(self.path)
        return found

    async def _resolve(self) -> None:
        """End a commit whose outcome is unknown, so that later changes are apart from its own."""
        if self._doubt is not None:
            await self._publish(lambda entry: entry)
        await self._renew()

    async def _publish(self, adjust: Callable[[Entry], Entry]) -> int:
        while True:
            await self._renew()
            try:
                return await self._try_publish(adjust)
            except PermitEnded:
                if not self._to_renew():
                    raise

    async def _try_publish(self, adjust: Callable[[Entry], Entry]) -> int:
        await self._finish()
        is_first = True
        while True:
            if self.is_changed and self._doubt is None:
                await self._compact()
            with suppress(_StaleError):
                return await self._commit(adjust, frees_space=is_first)
            is_first = False
            await self._newest()

    def _compaction(self) -> Compaction:
        return Compaction(self._layout, self._sources, self._dead, self._new, self.found.entry)

    async def _compact(self) -> None:
        if not self._compaction().is_due():
            return
        if self.found.revision:
            # Another writer may have compacted the file, which saves the work.
            self._merge(await self._newest())
        compaction = self._compaction()
        try:
            await compaction.run(
                ExtentIO(self._pieces, self._store), indexes_of(self._access.router)
            )
        except DiskFull, FileDamaged:
            # The user's change must not depend on older bytes, least of all if it frees space.
            if is_crowded(compaction.layout, CROWDED):
                raise
        finally:
            self._layout, self._dead = compaction.layout, compaction.dead

    def _pieces(self, parts: Sequence[Slice]) -> AsyncGenerator[bytes | memoryview]:
        return fetch(self._access.router, (self._place(self._sources, part) for part in parts))

    async def _store(self, pieces: AsyncGenerator[bytes | memoryview]) -> int:
        upload, small = await self._begin_upload(), bytearray()
        try:
            async with aclosing(pieces):
                async for piece in pieces:
                    await upload.write(piece)
                    small += piece if upload.size <= OWN_EXTENT_BYTES else b""
            (extent,) = await upload.finish()
        except BaseException:
            await upload.give_up()
            raise
        number = next(self._numbers)
        self._unpublished.append(upload)
        self._remember(upload, [small])
        self._extents[number], self._new[number] = extent, None
        return number

    async def _prove_dead(self) -> None:
        """Find out which extents are still dead after a merge with another writer's version."""
        opened, parts = self._sources.leading_to(self._unproven), [p for _, p in self._layout]
        shown = await indexes_of(self._access.router).expand(self._sources, parts, opened)
        self._dead |= self._unproven - {part.extent for part in shown}
        self._unproven = set()

    async def _newest(self) -> Found:
        found = await self.locate()
        if found is None:
            raise FileChanged(f"{shown(self.path)} was removed, or replaced by another file")
        return found

    async def _commit(self, adjust: Callable[[Entry], Entry], *, frees_space: bool) -> int:
        """Put the finished changes on the newest version. Raises _StaleError."""
        written, doubt, merges = self.found.entry, None, self.merges

        async def put(stage: Stage) -> None:
            nonlocal written, doubt
            doubt = None
            await self._catch_up(stage)
            if self.merges != merges and self._doubt is None:
                is_wasteful = frees_space and self._compaction().may_waste_space()
                if is_wasteful or is_crowded(self._layout, CROWDED):
                    raise _StaleError
            if self._unproven:
                await self._prove_dead()
            for number in self._new.keys() & self._extents.keys():
                self._extents[number] = stage.staying(self._extents[number])
            written = self._described(adjust(self._entry()))
            stage.permits.update((each.permit, None) for each in self._unpublished)
            if not self.found.revision:
                doubt = InDoubtCommit(b"", 0, (content_in(written),))
            elif self.is_changed:
                base = await stage.version_at(self.path)
                earlier = () if self._doubt is None else self._doubt.contents
                doubt = InDoubtCommit(base.key, base.mod_revision, (*earlier, content_in(written)))
            await stage.put(self.path, written, new=not self.found.revision)

        try:
            revision = await self._access.tree.change(put, [self.path])
        except (QuorateError, asyncio.CancelledError) as error:
            if not isinstance(error, QuorateError) or error.may_have_happened:
                self._doubt = doubt or self._doubt
            raise
        self._reset()
        self._follow(Found(written, written.written or revision))
        self._key = self._access.tree.key_of(self.path)
        return self.found.revision

    async def _catch_up(self, stage: Stage) -> None:
        """Go on with the version that a commit will replace. Raises _StaleError."""
        try:
            found = await stage.find(self.path)
        except PathNotDirectory:
            if not self.found.revision:
                raise
            found = None
        if self.found.revision and (found is None or identity_of(*found) != self.identity):
            raise _StaleError
        if found is None or found.entry.kind is not Kind.FILE:
            return
        if await self._has_appeared(found):
            self._reset()
            self._follow(found)
        elif self.found.revision or self.overwrites or (self.appends and self._only_appended()):
            self._merge(found)

    async def _has_appeared(self, found: Found) -> bool:
        """Return whether a commit has happened whose outcome was unknown."""
        if self._doubt is None:
            return False
        if not self.found.revision:
            return any(_first_id(ids) == identity_of(*found) for ids, _ in self._doubt.contents)
        has_happened = await self._doubt.has_happened(self._access.tree.store)
        if has_happened is not None:
            self._doubt = None
        return bool(has_happened)

    def _only_appended(self) -> bool:
        return self._cut is None and all(part.extent != HELD for _, part in self._dirty)

    @property
    def held_bytes(self) -> int:
        """The number of bytes that are buffered in memory."""
        return len(self._held)

    async def send(self) -> None:
        """Send the buffered bytes to the nodes, without publishing them."""
        async with self._lock:
            await self._renew()
            if self._held:
                await self._send()

    async def finish(self) -> None:
        """Wait until all bytes are on disk, without publishing them."""
        async with self._lock:
            await self._finish()

    async def give_up(self) -> None:
        """Discard the unpublished changes."""
        async with self._lock:
            if self._upload is not None:
                await self._upload.give_up()
                self._upload, self._uploading = None, HOLE
            self._held = bytearray()
            self._reset()
            self._follow(self.found)

    def release(self) -> None:
        """Release this version. The nodes delete it a minute after it is replaced or removed."""
        self._access.holds.release(self)

    async def refresh(self, found: Found) -> None:
        """Go on with a newer version, if nothing was changed here."""
        async with self._lock:
            if not self.is_changed:
                self._follow(found)

    async def _send(self, *, ends: bool = False) -> None:
        """Send what is in memory to the nodes, in the order of the file.

        It stays in memory until then: for those who read it, and if the nodes can't be reached.
        """
        if self._upload is not None and self._upload.is_closed:
            await self._end_upload()
        upload, number = self._upload, self._uploading
        if upload is None:
            upload, number = await self._begin_upload(), next(self._numbers)
        sent: list[tuple[int, Slice]] = []
        held = [each for each in self._layout if each[1].extent == HELD]
        try:
            for start, part in held:
                sent.append((start, Slice(number, upload.size, part.size)))
                last = part.first + part.size
                for first in range(part.first, last, PIECE_BYTES):
                    # A copy: a view that an error keeps alive would keep the buffer from growing.
                    end = min(last, first + PIECE_BYTES)
                    await upload.write(bytes(memoryview(self._held)[first:end]))
            if ends:
                finished = await upload.finish()
                self._extents.update(zip([number], finished, strict=False))
        except BaseException:
            if self._upload is None:
                await upload.give_up()
            raise
        if self._upload is None:
            self._unpublished.append(upload)
            self._remember(upload, (self._held_bytes(part) for _, part in held))
        self._upload, self._uploading = (None, HOLE) if ends else (upload, number)
        self._new[number] = None
        for start, part in sent:
            self._layout.put(start, part)
        self._held = bytearray()

    def _remember(self, upload: Upload, parts: Iterable[bytes | bytearray]) -> None:
        """Keep the bytes of an upload that consists of these parts in memory, if it is small."""
        if upload.is_closed and upload.size <= OWN_EXTENT_BYTES:
            self._own[upload.file] = b"".join(parts)
        while len(self._own) > 2 * EXTENTS_MAX or sum(map(len, self._own.values())) > OWN_BYTES:
            del self._own[next(iter(self._own))]

    async def _end_upload(self) -> None:
        """Wait until the extent that is on its way is on the disks."""
        if self._upload is not None:
            for extent in await self._upload.finish():
                self._extents[self._uploading] = extent
            self._upload, self._uploading = None, HOLE

    async def _finish(self) -> None:
        if any(part.extent == HELD for _, part in self._layout):
            await self._send(ends=True)
        await self._end_upload()

    async def _hold_more(self, start: int, data: bytes | memoryview) -> None:
        """Keep bytes in memory, if necessary after those there were sent."""
        self._in_order &= start == self._next or not self._held
        self._next = start + len(data)
        # What goes on where the last bytes ended is sent while the program makes more of it.
        most = PIECE_BYTES if self._in_order and self._upload is not None else HELD_BYTES
        if len(self._held) + len(data) > most:
            await self._send()
            self._in_order = True
            with suppress(DiskFull, FileDamaged):  # as in a compaction
                await self._free_unpublished()
        self._hold(start, memoryview(data))

    async def _free_unpublished(self) -> None:
        """Let the nodes delete what was sent, and then overwritten or cut off.

        A publish would do that, but a busy file may get none for long, and a removed one never.
        """
        uploads = self._unindexed_uploads()
        sizes = {number: upload.size for number, upload in uploads.items()}
        sparse = sparse_extents(self._layout, sizes, HELD_BYTES)
        if not sparse:
            return
        await self._end_upload()
        # These first, since the others need room on the disks.
        unused = sparse - {part.extent for _, part in self._layout}
        await self._delete({number: uploads[number] for number in unused})
        disks = ExtentIO(self._pieces, self._store)
        self._layout = await emptied(disks, self._layout, sparse)
        await self._delete({number: uploads[number] for number in sparse - unused})

    def _unindexed_uploads(self) -> dict[int, Upload]:
        """Return the unpublished extents by number, but for those of a refused version's index."""
        if not self._unpublished:
            return {}
        uses = self._sources.uses
        numbers = {self._extents[each].id: each for each in self._new if each in self._extents}
        if self._upload is not None:
            numbers[self._upload.file] = self._uploading
        indexed = {*uses, *itertools.chain.from_iterable(uses.values())}
        found = ((numbers.get(upload.file), upload) for upload in self._unpublished)
        return {n: upload for n, upload in found if n is not None and n not in indexed}

    async def _delete(self, uploads: Mapping[int, Upload]) -> None:
        """Delete unpublished extents that the layout has lost, once no read needs them."""
        for ended in list(self._reads):
            await ended.wait()
        for number, upload in uploads.items():
            del self._new[number], self._extents[number]
            self._unpublished.remove(upload)
            await upload.give_up()

    def _merge(self, found: Found) -> None:
        """Put the changes on another version, as if they had been made there."""
        if found.revision == self.found.revision:
            # Repairs may have moved its bytes, and a copy may share them since.
            self.found = found
            self._extents.update(zip(self._numbered, found.entry.extents, strict=True))
            self._access.holds.hold(self, found.entry.extents)
            return
        base, own = Layout(sources_of(self.found.entry, self._numbered)[1]), self._layout
        self.merges += 1
        if not self.found.revision:
            self._doubt = None  # another file has the name
        self._follow(found)
        if self._cut is not None:
            self._layout.truncate(min(self._cut[0], self.size))
        # Where the others have changed nothing, ours stays as it is, also if it was compacted. So a
        # merge costs what they have changed, and a busy file can't starve a large change.
        same = base.ranges_like(self._layout)
        for start, end in same:
            for place, part in own.between(start, end):
                self._layout.put(place, part)
        if self._cut is not None:
            self._layout.truncate(self._cut[1])
        edges = [0, *itertools.chain.from_iterable(same), self._dirty.size]
        self._write_again(own, zip(edges[::2], edges[1::2], strict=True))
        self._layout.truncate(max(self.size, self._least))

    def _write_again(self, own: Layout, ranges: Iterable[tuple[int, int]]) -> None:
        """Put what the user has written in some ranges of `own` on top, and appends at the end."""
        mine = [
            (mark.extent, place, part)
            for first, last in ranges
            for start, mark in self._dirty.between(first, last)
            if mark.extent != HOLE
            for place, part in own.between(start, start + mark.size)
        ]
        moved, tail = 0, self._tail
        if tail is not None and self._cut is None:
            ends = (min(place + part.size, tail) for _, place, part in mine if place < tail)
            self._tail = max(self.size, *ends, self._least if self._least <= tail else 0)
            moved = self._tail - tail
            self._dirty.truncate(tail)
        for mark, start, part in mine:
            place = start + moved if mark == APPENDED else start
            self._layout.put(place, part)
            self._dirty.put(place, Slice(mark, place, part.size))

    def _entry(self) -> Entry:
        """Return the entry of the file as it is now."""
        before = self.found.entry
        if self.found.revision and not self.is_changed:
            return msgspec.structs.replace(before, written=self.found.revision)
        parts = [part for _, part in self._layout]
        extents, layout = self._sources.fields(parts, self._dead)
        is_shared = before.shared and not {each.id for each in before.extents}.isdisjoint(
            each.id for each in extents
        )
        if layout == Entry(Kind.FILE, extents=extents).slices:
            layout = ()
        posix = before.posix
        return msgspec.structs.replace(
            before,
            id=self.identity or _first_id([extent.id for extent in extents]),
            # Not the time of the write: a backup since then has not seen these bytes.
            modified_ms=self._access.tree.now_ms,
            extents=extents,
            layout=layout,
            shared=is_shared,
            written=0,
            posix=posix and msgspec.structs.replace(posix, nanoseconds=0, changed_ms=0),
        )

    def _described(self, entry: Entry) -> Entry:
        """Return an entry without what describes older bytes, such as an ETag."""
        if not self.is_changed:
            return entry
        kept = {
            name: each
            for name, each in entry.attributes.items()
            # Or it would get the id `null`, by which a client of S3 may mean an older version.
            if name.startswith(XATTRS) or name == VERSIONED or name in LASTING
        }
        return msgspec.structs.replace(entry, attributes=kept)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            await (self.publish() if error is None else self.give_up())
        finally:
            self.release()


def _has_copy(upload: Upload) -> bool:
    return upload.copy is not None and upload.copy.pieces.is_whole


def _check_place(place: int) -> None:
    if not 0 <= place < 1 << 63:
        raise InvalidRequest(f"invalid file offset {place}")


def _first_id(extents: Sequence[bytes]) -> bytes:
    """Return the identity of a new file, by which its editor knows it again."""
    return extents[0][:ID_BYTES] if extents else b""
