"""Writes and reads blocks, which are known by their digests, and lie side by side in packs.

A backup writes only the blocks that the one before it lacks. A block may also have a source: a name
for bytes that never change. Then it is found without reading these bytes again.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Container, Iterator
from itertools import islice
from typing import Final

import msgspec

from quorate.backup.manifest import Catalogue, Item, Location
from quorate.backup.places import Buffer, Place
from quorate.backup.scratch import Scratch
from quorate.errors import SnapshotDamaged
from quorate.runtime.concurrency.tasks import shielded
from quorate.runtime.ports import Background

PACKS: Final = "packs"
PACK_BYTES: Final = 16 * 1024 * 1024
PACKS_AHEAD: Final = 2
"""How many full packs may wait for their place."""
READ_BYTES: Final = 4 * 1024 * 1024
READS_KEPT: Final = 8
"""Blocks are mostly read in the order in which they were written, so a read takes the next ones."""
THREAD_BYTES: Final = 128 * 1024
"""From this size on, a block's digest is worth a thread."""
INDEX_ROWS: Final = 10_000


def decoder_of[Content](kind: type[Content]) -> Callable[[bytes], Content]:
    """Return what decodes a block or a note. That raises SnapshotDamaged."""
    decoder = msgspec.msgpack.Decoder(kind)

    def decode(block: bytes) -> Content:
        try:
            return decoder.decode(block)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise SnapshotDamaged(f"a block of the backup can't be read: {error}") from error

    return decode


_decode_catalogue: Final = decoder_of(Catalogue)
_decode_index: Final = decoder_of(list[tuple[bytes, Location]])


class Index:
    """Where the blocks of one backup are, by their digests and by their sources."""

    def __init__(self) -> None:
        self._table = Scratch(
            "CREATE TABLE block(name PRIMARY KEY, digest, pack, offset, size) WITHOUT ROWID"
        )

    def find(self, name: bytes) -> Location | None:
        """Return the block with a digest or a source, or None."""
        row = self._table.run("SELECT digest, pack, offset, size FROM block WHERE name = ?", name)
        return None if row is None else Location(*row)

    def add(self, *blocks: tuple[bytes, Location]) -> None:
        """Note blocks, each with its digest or its source."""
        rows = ((name, *msgspec.structs.astuple(location)) for name, location in blocks)
        self._table.run_each("INSERT OR REPLACE INTO block VALUES (?, ?, ?, ?, ?)", rows)

    def entries(self) -> Iterator[tuple[bytes, Location]]:
        """Iterate over all names with their blocks, in the order of the packs."""
        for name, *location in self._table.rows("SELECT * FROM block ORDER BY pack, offset, name"):
            yield name, Location(*location)

    def used_bytes(self) -> dict[str, int]:
        """Return for each pack how much of it these blocks are."""
        query = "SELECT pack, sum(size) FROM block WHERE name = digest GROUP BY pack"
        return dict(self._table.rows(query))

    def close(self) -> None:
        """Free the index."""
        self._table.close()


class BlockReader:
    """Reads the blocks of one backup, and checks each. Raises SnapshotDamaged and StorageFailed."""

    def __init__(self, place: Place, thread: Background) -> None:
        self.index: Index = Index()
        self._place = place
        self._thread = thread
        self._reads: deque[tuple[str, int, bytes]] = deque(maxlen=READS_KEPT)
        """Only the thread uses these."""

    async def catalogue(self, location: Location) -> Catalogue:
        """Return the catalogue of a backup."""
        return _decode_catalogue(await self.read_at(location))

    async def load_index(self, catalogue: Catalogue) -> None:
        """Learn where the blocks of a backup are."""
        for location in catalogue.index:
            self.index.add(*_decode_index(await self.read_at(location)))

    async def read(self, name: bytes) -> bytes:
        """Return the block with a digest or a source."""
        location = self.index.find(name)
        if location is None:
            raise SnapshotDamaged(
                f"the backup in {self._place.shown} is missing the block {name.hex()}"
            )
        return await self.read_at(location)

    async def read_at(self, location: Location) -> bytes:
        """Return a block."""
        return await self._thread.run(self._read, location)

    async def content(self, item: Item) -> AsyncIterator[bytes]:
        """Iterate over the blocks of an item."""
        for digest in item.digests:
            yield await self.read(digest)

    def close(self) -> None:
        """Free the index."""
        self.index.close()

    def _read(self, location: Location) -> bytes:
        pack, first, last = location.pack, location.offset, location.offset + location.size
        for read in self._reads:
            if read[0] == pack and read[1] <= first and last <= read[1] + len(read[2]):
                break
        else:
            # A reader that jumps, as among the blocks of many nights, would waste a long read.
            follows = any(each[0] == pack and each[1] <= first for each in self._reads)
            end = max(last, first + READ_BYTES) if follows else last
            try:
                read = pack, first, self._place.read(PACKS, pack, first, end)
            except SnapshotDamaged:  # perhaps only behind this block
                read = pack, first, self._place.read(PACKS, pack, first, last)
            self._reads.append(read)
        block = read[2][first - read[1] : last - read[1]]
        if self._place.digest(block) != location.digest:
            state = "damaged" if len(block) == location.size else "missing or truncated"
            raise SnapshotDamaged(f"{self._place.shown}/{PACKS}/{pack} is {state}")
        return block


class _Pack:
    """A pack that is being filled."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.blocks: list[Buffer] = []
        self.size = 0


class BlockWriter:
    """Writes the blocks of one backup, whose id begins the names of its packs.

    Raises DiskFull and StorageFailed.
    """

    def __init__(self, place: Place, backup: str, threads: tuple[Background, Background]) -> None:
        self.written: dict[str, int] = {}
        """The sizes of the packs that this backup has begun to write."""
        self._place = place
        self._backup = backup
        self._writing, self._hashing = threads
        self._index = Index()
        self._earlier: BlockReader | None = None
        self._usable: dict[str, int] = {}
        self._sparse: Container[str] = ()
        self._packs = 0
        self._open: dict[bool, _Pack] = {}
        """Blocks with a source live longer than others, so they have packs of their own."""
        self._on_the_way: deque[asyncio.Future[BaseException | None]] = deque()

    def build_on(self, earlier: BlockReader, usable: dict[str, int], *, repack: bool) -> None:
        """Use the blocks of an earlier backup, as far as they are in the `usable` packs.

        With `repack`, those in packs that are mostly garbage are copied, so that these can go.
        """
        self._earlier, self._usable = earlier, usable
        if repack:
            used = earlier.index.used_bytes()
            self._sparse = {pack for pack, size in usable.items() if 2 * used.get(pack, 0) < size}

    async def put(self, block: Buffer, source: bytes = b"") -> bytes:
        """Add a block to the backup, and return its digest."""
        is_large, digest_of = len(block) >= THREAD_BYTES, self._place.digest
        digest = await self._hashing.run(digest_of, block) if is_large else digest_of(block)
        location = self._index.find(digest) or self._find_earlier(digest)
        if location is None or location.pack in self._sparse:
            location = self._append(digest, block, lasts=bool(source))
        self._index.add((digest, location), (source or digest, location))
        await self._wait(PACKS_AHEAD)
        return digest

    async def reuse(self, source: bytes) -> bool:
        """Add the block of a source if the place has it. Return whether it has."""
        if self._index.find(source) is not None:
            return True
        location = self._find_earlier(source)
        if location is None:
            return False
        # One place for each digest: the catalogue names only the packs of these.
        location = self._index.find(location.digest) or location
        if location.pack not in self._sparse:
            self._index.add((location.digest, location), (source, location))
            return True
        assert self._earlier is not None
        try:
            await self.put(await self._earlier.read_at(location), source)
        except SnapshotDamaged:
            return False
        return True

    async def finish(
        self, items: dict[str, list[Item]], incomplete: tuple[str, ...]
    ) -> tuple[Location, Catalogue]:
        """Write the index and the catalogue, and wait until all is stored."""
        for lasts in list(self._open):
            self._send(lasts=lasts)
        index: list[Location] = []
        entries = self._index.entries()
        while some := list(islice(entries, INDEX_ROWS)):
            page = msgspec.msgpack.encode(some)
            index.append(self._append(self._place.digest(page), page, lasts=False))
            await self._wait(PACKS_AHEAD)
        for lasts in list(self._open):
            self._send(lasts=lasts)
        reused = {
            pack: self._usable[pack] for pack in self._index.used_bytes() & self._usable.keys()
        }
        catalogue = Catalogue(
            items, index, {**dict(sorted(reused.items())), **self.written}, incomplete
        )
        encoded = msgspec.msgpack.encode(catalogue)
        location = self._append(self._place.digest(encoded), encoded, lasts=False)
        for lasts in list(self._open):
            self._send(lasts=lasts)
        await self._wait(0)
        return location, catalogue

    def close(self) -> None:
        """Free the index."""
        self._index.close()

    def _find_earlier(self, name: bytes) -> Location | None:
        location = None if self._earlier is None else self._earlier.index.find(name)
        return location if location is not None and location.pack in self._usable else None

    def _append(self, digest: bytes, block: Buffer, *, lasts: bool) -> Location:
        if lasts not in self._open:
            self._packs += 1
            self._open[lasts] = _Pack(f"{self._backup}.{self._packs}")
        pack = self._open[lasts]
        location = Location(digest, pack.name, pack.size, len(block))
        # A small view may keep a whole buffer of the network alive.
        pack.blocks.append(block if len(block) >= THREAD_BYTES else bytes(block))
        pack.size += len(block)
        if pack.size >= PACK_BYTES:
            self._send(lasts=lasts)
        return location

    def _send(self, *, lasts: bool) -> None:
        pack = self._open.pop(lasts)
        self.written[pack.name] = pack.size
        ended: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self._on_the_way.append(ended)
        self._writing.start(
            lambda _, error: ended.set_result(error),
            self._place.write,
            PACKS,
            pack.name,
            pack.blocks,
        )

    async def _wait(self, left: int) -> None:
        """Wait until only so many packs are on their way. After a failure, every wait fails."""
        while len(self._on_the_way) > left:
            first = self._on_the_way[0]
            if (error := await shielded(first)) is not None:
                raise error
            if self._on_the_way and self._on_the_way[0] is first:
                self._on_the_way.popleft()
