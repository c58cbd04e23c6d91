"""Changes a file in place: writes anywhere in it, appends, cuts it off.

Law: all changes since the last `publish` appear together, or none. What was written costs what it
is, however large the file: the new version has the old extents, and one more for the new bytes.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from types import TracebackType
from typing import Final, NamedTuple, Self

import msgspec

from quorate.errors import FileChanged
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.download import NEAR_BYTES, Place, SmallReads, fetch
from quorate.files.client.layout import Layout, crowded
from quorate.files.client.tree import Found, Path, Stage, Tree, shown
from quorate.files.client.upload import Permit, Upload
from quorate.files.client.writers import BeginUpload
from quorate.files.entries import HOLE, Entry, Extent, Kind, Slice, identity_of
from quorate.files.requests import PIECE_BYTES

HELD_BYTES: Final = 8 * 1024 * 1024
"""How much of a file waits in memory before it goes to the nodes."""
HELD: Final = -2
"""In the place of an extent: the bytes are in memory."""
XATTRS: Final = "user."
"""Attributes with this beginning stay when the bytes change. Others may describe these."""


class Access(NamedTuple):
    """What is needed to reach files."""

    tree: Tree
    router: ChunkRouter
    begin_upload: BeginUpload
    permit: Callable[[], Awaitable[Permit]]


class FileEditor:
    """Changes one file. That appears at the end of an `async with`, or with `publish`.

    `found` is the version to change. A new file has revision 0.
    """

    path: Path
    found: Found
    """The version that the changes are based on."""
    identity: bytes
    """What tells the file from others that get its name; empty before it has appeared."""
    changes: int
    """It rises with each change of the bytes."""
    merges: int
    """How often the changes were put on a version that somebody else has written meanwhile."""
    appends = False
    """Whether to append to a file that somebody else creates first, and not raise PathExists."""

    def __init__(self, access: Access, path: Path, found: Found) -> None:
        self.path = path
        self.found = found
        self.identity = b""
        self._access = access
        self.changes = self.merges = 0
        self._lock = asyncio.Lock()
        self._numbers = itertools.count()
        self._extents: dict[int, Extent] = {}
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
        self._reset()
        self._follow(found)

    def _reset(self) -> None:
        """Forget which changes have not appeared yet."""
        self._new: dict[int, None] = {HELD: None}
        """The extents that only this editor has."""
        self._dirty = Layout()
        """Has HELD where the user has written. After a compaction, new extents have more."""
        while self._unpublished:
            self._unpublished.pop().release()
        self._cut: int | None = None
        """The smallest size to which the file was truncated."""
        self._only_appended = True
        self._written_ms: int | None = None
        """When the bytes were changed last."""

    def _follow(self, found: Found) -> None:
        """Begin with a version."""
        self.found = found
        if found.revision:
            self.identity = identity_of(*found)
        self.changes += 1
        extents = found.entry.extents
        self._numbered = list(itertools.islice(self._numbers, len(extents)))
        kept = {number: each for number, each in self._extents.items() if number in self._new}
        self._extents = kept | dict(zip(self._numbered, extents, strict=True))
        self._layout = Layout(
            Slice(HOLE if part.extent == HOLE else self._numbered[part.extent], *_range(part))
            for part in found.entry.slices
        )

    @property
    def size(self) -> int:
        """The number of bytes, with all changes."""
        return self._layout.size

    @property
    def written_ms(self) -> int:
        """When the bytes were changed last, in Unix milliseconds."""
        return self.found.entry.modified_ms if self._written_ms is None else self._written_ms

    @property
    def is_changed(self) -> bool:
        """Whether there are bytes that have not appeared yet."""
        return self._written_ms is not None

    def shown(self) -> Entry:
        """Return the entry as it is with all changes, but for the extents."""
        size = (Slice(0, 0, self.size),) if self.size else ()
        return msgspec.structs.replace(
            self.found.entry, id=self.identity, modified_ms=self.written_ms, extents=(), layout=size
        )

    async def read(self, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes from `start` to `end`, with all changes."""
        end = self.size if end is None else min(end, self.size)
        if self._uploading != HOLE and any(
            part.extent == self._uploading for _, part in self._layout.between(start, end)
        ):
            async with self._lock:
                await self._end_upload()
        places = [self._place(part) for _, part in self._layout.between(start, end)]
        if len(places) == 1 and isinstance(places[0].source, bytes):
            return places[0].source
        async with aclosing(fetch(self._access.router, places)) as pieces:
            return b"".join([piece async for piece in pieces])

    def _place(self, part: Slice) -> Place:
        last = part.first + part.size
        if part.extent == HELD:
            return Place(bytes(memoryview(self._held)[part.first : last]), 0, part.size)
        return Place(self._extents.get(part.extent), part.first, last)

    async def write(self, data: bytes | memoryview, start: int | None = None) -> int:
        """Write some bytes at a place, or at the end, and return the place after them."""
        async with self._lock:
            self._only_appended &= start is None
            start = self.size if start is None else start
            view = memoryview(data)
            for begin in range(0, len(view), PIECE_BYTES):
                place, piece = start + begin, view[begin : begin + PIECE_BYTES]
                await self._hold_more(place, piece)
                self._dirty.put(place, Slice(HELD, place, len(piece)))
            self.changes += 1
            self._written_ms = self._access.tree.now_ms
            return start + len(view)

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
        """Let the file end after so many bytes. What is new there are zeros."""
        async with self._lock:
            self._cut = size if self._cut is None else min(size, self._cut)
            self._only_appended = False
            self._layout.truncate(size)
            self._dirty.truncate(size)
            self.changes += 1
            self._written_ms = self._access.tree.now_ms

    async def publish(self) -> int:
        """Let all changes appear together, once they are on the disks. Return the version.

        Raises FileChanged if the file was removed or replaced.
        """
        if self.found.revision and not self.is_changed:
            return self.found.revision
        return await self.publish_as(lambda entry: entry)

    async def publish_as(self, adjust: Callable[[Entry], Entry]) -> int:
        """Publish an entry that `adjust` makes of the one with the changes."""
        async with self._lock:
            if self.found.revision and any(crowded([part for _, part in self._layout])):
                # Another writer may have compacted the file, so that the nodes delete old extents.
                await self._end_upload()
                self._merge(await self._access.tree.find(self.path))
            await self._finish()
            written = self.found.entry

            async def put(stage: Stage) -> None:
                nonlocal written
                self._merge(await stage.find(self.path))
                for number in self._new.keys() & self._extents.keys():
                    self._extents[number] = stage.staying(self._extents[number])
                written = adjust(self._entry())
                stage.permits.update((each.permit, None) for each in self._unpublished)
                await stage.put(self.path, written, new=not self.found.revision)

            revision = await self._access.tree.change(put, [self.path])
            self._reset()
            self._follow(Found(written, written.written or revision))
            return self.found.revision

    @property
    def held_bytes(self) -> int:
        """How many bytes wait in memory."""
        return len(self._held)

    async def send(self) -> None:
        """Send the bytes in memory to the nodes. They do not appear yet."""
        async with self._lock:
            if self._held:
                await self._send()

    async def finish(self) -> None:
        """Wait until all bytes are on the disks. They do not appear yet."""
        async with self._lock:
            await self._finish()

    async def give_up(self) -> None:
        """Let the nodes delete what has not appeared."""
        async with self._lock:
            if self._upload is not None:
                await self._upload.give_up()
                self._upload, self._uploading = None, HOLE
            self._held = bytearray()
            self._reset()
            self._follow(self.found)

    async def refresh(self, found: Found) -> None:
        """Go on with a newer version, if nothing was changed here."""
        async with self._lock:
            if not self.is_changed:
                self._follow(found)

    async def _send(self, *, ends: bool = False) -> None:
        """Send what is in memory to the nodes, in the order of the file.

        It stays in memory until then: for those who read it, and if the nodes can't be reached.
        """
        upload, number = self._upload, self._uploading
        if upload is None:
            upload, number = await self._access.begin_upload(), next(self._numbers)
        sent: list[tuple[int, Slice]] = []
        try:
            for start, part in [each for each in self._layout if each[1].extent == HELD]:
                sent.append((start, Slice(number, upload.size, part.size)))
                last = part.first + part.size
                await upload.write(memoryview(self._held)[part.first : last])
            if ends:
                self._extents |= zip([number], await upload.finish(), strict=False)
        except BaseException:
            if self._upload is None:
                await upload.give_up()
            raise
        if self._upload is None:
            self._unpublished.append(upload)
        self._upload, self._uploading = (None, HOLE) if ends else (upload, number)
        self._new[number] = None
        for start, part in sent:
            self._layout.put(start, part)
        self._held = bytearray()

    async def _end_upload(self) -> None:
        """Wait until the extent that is on its way is on the disks."""
        if self._upload is not None:
            for extent in await self._upload.finish():
                self._extents[self._uploading] = extent
            self._upload, self._uploading = None, HOLE

    async def _finish(self) -> None:
        chosen = crowded([part for _, part in self._layout])
        if any(chosen):
            await self._end_upload()
            await self._hold_again(chosen)
        if any(part.extent == HELD for _, part in self._layout):
            await self._send(ends=True)
        await self._end_upload()

    async def _hold_again(self, chosen: list[bool]) -> None:
        """Read slices, so that they are written anew, next to each other."""
        small = SmallReads(self._access.router)
        for (start, part), joins in zip(list(self._layout), chosen, strict=True):
            if not joins or part.extent == HELD:
                continue
            place = start
            extent = self._extents.get(part.extent)
            if extent is not None and part.size < NEAR_BYTES:
                data = await small.read(extent, part.first, part.first + part.size)
                await self._hold_more(place, data)
                continue
            async with aclosing(fetch(self._access.router, [self._place(part)])) as pieces:
                async for piece in pieces:
                    await self._hold_more(place, piece)
                    place += len(piece)

    async def _hold_more(self, start: int, data: bytes | memoryview) -> None:
        """Keep bytes in memory, if necessary after those there were sent."""
        self._in_order &= start == self._next or not self._held
        self._next = start + len(data)
        # What goes on where the last bytes ended is sent while the program makes more of it.
        most = PIECE_BYTES if self._in_order and self._upload is not None else HELD_BYTES
        if len(self._held) + len(data) > most:
            await self._send()
            self._in_order = True
        self._hold(start, memoryview(data))

    def _merge(self, found: Found | None) -> None:
        """Put the changes on the newest version, if others have changed the file meanwhile."""
        is_file = found is not None and found.entry.kind is Kind.FILE
        if not self.found.revision and not (is_file and self.appends and self._only_appended):
            return
        if found is None or not is_file:
            raise FileChanged(f"{shown(self.path)} was removed")
        if found.revision == self.found.revision:
            # Repairs may have moved its bytes, and a copy may share them since.
            self.found = found
            self._extents |= zip(self._numbered, found.entry.extents, strict=True)
            return
        if self.found.revision and identity_of(*found) != self.identity:
            raise FileChanged(f"{shown(self.path)} was replaced by another file")
        written = [(start, start + part.size) for start, part in self._dirty if part.extent == HELD]
        mine = [each for span in written for each in self._layout.between(*span)]
        size, copies = self.size, self._compacted()
        self.merges += 1
        before = self.found.entry.size
        own = {self._extents[each].id for each in self._new if each in self._extents}
        # After a commit whose outcome was unknown, the appended bytes may be there already.
        appends = self._only_appended and own.isdisjoint(each.id for each in found.entry.extents)
        self._follow(found)
        self._use_compacted(copies)
        moved = self.size - before if appends else 0
        self._dirty = Layout()
        if self._cut is not None:
            self._layout.truncate(min(self._cut, self.size))
        for start, part in mine:
            self._layout.put(start + moved, part)
            self._dirty.put(start + moved, Slice(HELD, start + moved, part.size))
        if self._cut is not None:
            self._layout.truncate(size)

    def _compacted(self) -> dict[bytes, Layout]:
        """Return for old extents, by their ids, where this editor has copies of their bytes."""
        copies: dict[bytes, Layout] = {}
        base = Layout(self.found.entry.slices)
        if self._cut is not None:
            base.truncate(min(self._cut, base.size))
        for start, part in self._dirty:
            if part.extent == HELD:
                base.put(start, Slice(HOLE, 0, part.size))
        for start, old in base:
            for place, part in self._layout.between(start, start + old.size):
                if old.extent != HOLE and part.extent in self._new:
                    extent = self.found.entry.extents[old.extent]
                    copies.setdefault(extent.id, Layout()).put(old.first + place - start, part)
        return copies

    def _use_compacted(self, copies: dict[bytes, Layout]) -> None:
        """Keep a compaction for a newer version. Otherwise a busy file would never get one."""
        for start, old in list(self._layout):
            copied = None if old.extent == HOLE else copies.get(self._extents[old.extent].id)
            for place, part in copied.between(old.first, old.first + old.size) if copied else ():
                if part.extent != HOLE:
                    self._layout.put(start + place - old.first, part)

    def _entry(self) -> Entry:
        """Return the entry of the file as it is now."""
        before = self.found.entry
        if self.found.revision and not self.is_changed:
            return msgspec.structs.replace(before, written=self.found.revision)
        parts = [part for _, part in self._layout]
        used = dict.fromkeys(part.extent for part in parts if part.extent != HOLE)
        places = {number: place for place, number in enumerate(used)}
        extents = tuple(self._extents[number] for number in used)
        layout = tuple(
            Slice(places.get(part.extent, HOLE), part.first, part.size) for part in parts
        )
        if layout == Entry(Kind.FILE, extents=extents).slices:
            layout = ()
        attributes = before.attributes
        if self.is_changed:
            attributes = {
                name: value for name, value in attributes.items() if name.startswith(XATTRS)
            }
        return msgspec.structs.replace(
            before,
            id=self.identity,
            modified_ms=self.written_ms,
            extents=extents,
            layout=layout,
            attributes=attributes,
            shared=before.shared and not used.keys() <= self._new.keys(),
            written=0,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await (self.publish() if error is None else self.give_up())


def _range(part: Slice) -> tuple[int, int]:
    return part.first, part.size
