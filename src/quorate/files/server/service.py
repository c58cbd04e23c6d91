"""Carries out clients' requests about chunks on one node.

Invariant: the last piece of a chunk is answered when the whole chunk is on disk, with its
checksums. Small files share the syncs of their rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, TypeAlias

import msgspec

from quorate.errors import QuorateError, StorageError, StorageFailed, TableDamaged
from quorate.files.checksums import are_right
from quorate.files.entries import BLOCK_BYTES
from quorate.files.requests import (
    ChunkBlocks,
    ChunkRequest,
    ChunkWritten,
    DescribeDisk,
    DiskState,
    FileResponse,
    ReadChunk,
    WriteChunk,
)
from quorate.files.server.chunk_store import ChunkStore, Claim, Row
from quorate.files.server.watched_table import WatchedTable
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.runtime.disk.disk_errors import lacks_resources
from quorate.runtime.ports import Background, Clock

DAMAGED: Final = Refusal(
    RefusalCode.UNAVAILABLE, "a piece of a file was corrupted in transit: send it again"
)
SYNC_THREADS: Final = 4
"""Syncs that wait at the same time share a commit of the file system's journal."""
QUICK_READ_NS: Final = 2_000_000
THREAD_READS_NS: Final = 200_000_000
"""The event loop reads small chunks itself, since the switch to a thread takes longer than a read
from the page cache. After a read that was not quick, the thread does them for this long."""
GIVEN_UP: Final = StorageFailed("the upload of the file was aborted")
ABSENT: Final = Refusal(RefusalCode.UNAVAILABLE, "this node does not have the chunk")

Tell: TypeAlias = Callable[[FileResponse], None]
Place: TypeAlias = tuple[bytes, int]
"""A file's id, and the number of a chunk."""
Done: TypeAlias = Callable[[BaseException | None], None]
"""Gets an error, or None when the work is done."""


class _Unfinished(msgspec.Struct, eq=False):
    """A chunk that is not noted yet. Its pieces may arrive in any order, and more than once."""

    pieces: dict[int, tuple[int, bytes]] = {}
    """By offset: the size and the checksums of each piece."""
    ending: list[Done] = []
    """Who waits until the whole chunk is on disk. From then on, no piece is written again."""

    def whole(self) -> tuple[int, bytes] | None:
        """Return the size and the checksums of the chunk, or None if pieces are missing."""
        end, sums = 0, []
        for offset, (size, part) in sorted(self.pieces.items()):
            if offset != end:
                return None
            end += size
            sums.append(part)
        return end, b"".join(sums)


class FileService:
    """The chunks of one node. `new_thread` creates a thread by its name.

    Without a `clock`, a thread does all reads.
    """

    def __init__(
        self, store: ChunkStore, new_thread: Callable[[str], Background], clock: Clock | None = None
    ) -> None:
        self.store = store
        self._clock = clock
        self._slow_until = 0
        self.unpublished: dict[bytes, Claim] = {}
        """What is here of files that no name may have yet, and why it must stay."""
        self.on_hold: Callable[[bytes], None] = lambda _: None
        """Called with the id of bytes that a client has open."""
        self.on_damage: Callable[[Place], None] = lambda _: None
        """Called when a copy on this node turns out to be damaged, or can't be read."""
        self.copies: Callable[[], int] = int
        """Returns the cluster's number of copies, which writers are told."""
        self._pieces = new_thread("quorate-files-write")
        self._syncs = [new_thread("quorate-files-sync") for _ in range(SYNC_THREADS)]
        self._table = new_thread("quorate-files-table")
        self._reads = new_thread("quorate-files-read")
        self._unfinished: dict[Place, _Unfinished] = {}
        self._rows: list[tuple[bytes, int, Row, Done]] = []
        self._adds = False

    def serve(self, request: ChunkRequest, tell: Tell) -> None:
        """Carry out a request of a client, and send the response to `tell`."""
        if isinstance(request, WriteChunk):
            self._write(request, tell)
        elif isinstance(request, ReadChunk):
            if not request.size and not request.verify:
                self.on_hold(request.file)
            self._read(request, tell)
        elif isinstance(request, DescribeDisk):
            self._describe(request, tell)
        else:
            if request.file in self.unpublished:
                self.drop([request.file])
            tell(ChunkWritten(request.id))

    def drop(self, files: Iterable[bytes]) -> None:
        """Delete all chunks of some files in the background."""
        gone = set(files)
        if not gone:
            return
        for file in gone:
            self.unpublished.pop(file, None)
        for place in [place for place in self._unfinished if place[0] in gone]:
            del self._unfinished[place]
            self._pieces.start(_ignore, self.store.forget, *place)
        late = [each for each in self._rows if each[0] in gone]
        self._rows = [each for each in self._rows if each[0] not in gone]
        self._table.start(_ignore, self.store.drop, gone)
        self.shrink()
        for *_rest, done in late:
            done(GIVEN_UP)

    def shrink(self) -> None:
        """Give the space of deleted small chunks back in the background, if the disk needs it."""
        self._table.start(_ignore, self.store.shrink)

    def add(self, file: bytes, chunk: int, row: Row, done: Done) -> None:
        """Note a chunk whose bytes are on disk. `done` gets None once that is durable."""
        self._rows.append((file, chunk, row, done))
        self._add_rows()

    async def set_note(self, name: bytes, value: bytes) -> None:
        """Save a note of this node in the table. Raises StorageError."""
        await self._table.run(self.store.set_note, name, value)

    async def written(self) -> None:
        """Wait until the table has all changes that were begun, also those of `drop`."""
        await self._table.run(bool)

    async def check(self, start: bytes) -> bytes | None:
        """Verify a piece of the table, as `ChunkStore.check`. Raises StorageError."""
        return await self._table.run(self.store.check, start)

    async def salvage(self, table: WatchedTable) -> None:
        """Replace the store's damaged table by its intact entries. Raises StorageError."""
        table.is_barred = True
        await self._reads.run(bool)
        await self._table.run(table.salvage)

    async def rescan(self) -> None:
        """Find out which chunks the working disks have. No chunk is added or dropped meanwhile."""
        await self._table.run(self.store.rescan)

    def close(self) -> None:
        """End all threads and close the store."""
        for thread in (self._pieces, *self._syncs, self._reads):
            thread.close()
        self._table.start(_ignore, self.store.close)
        self._table.close()

    def write(  # noqa: PLR0913  a piece is what it is
        self,
        place: Place,
        offset: int,
        data: bytes | memoryview,
        sums: bytes,
        claim: Claim,
        done: Done,
        *,
        ends: bool,
    ) -> None:
        """Write a piece of a chunk. `done` gets an error, or None.

        For the last piece that means that the whole chunk is on disk.
        """
        try:
            is_unpublished = place[0] in self.unpublished or not self.store.has_any(place[0])
            is_here = place not in self._unfinished and self.store.has(*place)
        except TableDamaged as error:
            done(error)
            return
        # A piece that comes late must neither put a published file at risk nor damage a chunk.
        if is_unpublished:
            self.unpublished[place[0]] = claim
        if is_here:
            done(None)
            return
        if ends and not offset and len(data) <= BLOCK_BYTES:
            self.add(*place, Row(len(data), claim, sums, bytes(data)), done)
            return
        unfinished = self._unfinished.setdefault(place, _Unfinished())
        if unfinished.ending:
            # All pieces are here, and this one comes again.
            unfinished.ending.append(done)
            return
        unfinished.pieces[offset] = len(data), sums

        def written(_: object, error: BaseException | None) -> None:
            if error is None:
                self._finish(place, claim, unfinished)
            else:
                self._end(place, unfinished, error)

        if ends:
            unfinished.ending.append(done)
            self._pieces.start(written, self.store.write, *place, offset, data)
        else:
            told = partial(_report_error, done)
            self._pieces.start(told, self.store.write, *place, offset, data)

    def _finish(self, place: Place, claim: Claim, unfinished: _Unfinished) -> None:
        """Note a chunk once all its bytes are on disk."""
        ended = partial(self._end, place, unfinished)

        def synced(_: object, error: BaseException | None) -> None:
            whole = unfinished.whole()
            if self._unfinished.get(place) is not unfinished:
                ended(GIVEN_UP)
            elif error is None and whole is not None:
                self.add(*place, Row(whole[0], claim, whole[1]), ended)
            else:
                ended(error or StorageFailed("pieces of the chunk are missing"))

        self._syncs[place[0][0] % SYNC_THREADS].start(synced, self.store.finish, *place)

    def _end(self, place: Place, unfinished: _Unfinished, error: BaseException | None) -> None:
        """Tell all who wait for a chunk."""
        if self._unfinished.get(place) is unfinished:
            del self._unfinished[place]
        elif error is None:
            error = GIVEN_UP
        for each in unfinished.ending:
            each(error)

    def read(
        self,
        place: Place,
        offset: int,
        size: int,
        done: Callable[[tuple[bytes, bytes] | None, BaseException | None], None],
    ) -> None:
        """Read some blocks. `done` gets them with their checksums, None if they are not here."""
        self._reads.start(done, self.store.read, *place, offset, size)

    def _write(self, request: WriteChunk, tell: Tell) -> None:
        if not are_right(request.data, request.sums):
            tell(Failed(request.id, DAMAGED))
            return
        self.write(
            (request.file, request.chunk),
            request.offset,
            request.data,
            request.sums,
            Claim(request.permit, request.birth),
            partial(_answer, request.id, tell, copies=self.copies()),
            ends=request.ends,
        )

    def _describe(self, request: DescribeDisk, tell: Tell) -> None:
        def describe() -> DiskState:
            return DiskState(request.id, *self.store.space(), *self.store.totals())

        def done(state: DiskState, error: BaseException | None) -> None:
            if error is None:
                tell(state)
            else:
                _answer(request.id, tell, error)

        self._reads.start(done, describe)

    def _add_rows(self) -> None:
        if self._adds or not self._rows:
            return
        self._adds = True
        rows, self._rows = self._rows, []

        def added(_: object, error: BaseException | None) -> None:
            self._adds = False
            for *_rest, done in rows:
                done(error)
            self._add_rows()

        self._table.start(added, self.store.add, [each[:3] for each in rows])

    def _read(self, request: ReadChunk, tell: Tell) -> None:
        def done(found: tuple[bytes, bytes] | None, error: BaseException | None) -> None:
            has_failed = error is not None and not lacks_resources(error)
            if has_failed or (request.verify and found and not are_right(*found)):
                self.on_damage((request.file, request.chunk))
            if error is not None:
                _answer(request.id, tell, error)
            elif found is None:
                tell(Failed(request.id, ABSENT))
            else:
                tell(ChunkBlocks(request.id, memoryview(found[0]), found[1]))

        if (small := self._read_small(request)) is not None:
            done(small, None)
        else:
            self.read((request.file, request.chunk), request.offset, request.size, done)

    def _read_small(self, request: ReadChunk) -> tuple[bytes, bytes] | None:
        """Return a chunk that is in the table, or None to leave the request to the thread."""
        clock, found = self._clock, None
        if clock is None or request.offset or request.size != BLOCK_BYTES:
            return None
        if (began := clock.monotonic()) < self._slow_until:
            return None
        with suppress(StorageError):  # the thread meets it too, and reports it
            found = self.store.read_small(request.file, request.chunk)
        if (took := clock.monotonic() - began) > QUICK_READ_NS:
            self._slow_until = began + took + THREAD_READS_NS
        return found


def _answer(request: int, tell: Tell, error: BaseException | None, copies: int = 0) -> None:
    if error is None:
        tell(ChunkWritten(request, copies))
    elif isinstance(error, TableDamaged) or lacks_resources(error):  # it passes: try again
        tell(Failed(request, Refusal(RefusalCode.UNAVAILABLE, str(error))))
    elif isinstance(error, QuorateError):
        tell(Failed(request, refusal_of(error)))
    else:
        tell(Failed(request, Refusal(RefusalCode.STORAGE, str(error))))


def _report_error(done: Done, _: object, error: BaseException | None) -> None:
    done(error)


def _ignore(_: object, __: BaseException | None) -> None:
    """Do nothing: what could not be deleted now is found again later."""
