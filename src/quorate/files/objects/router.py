"""Answers the requests that nodes would get, from the object store and the store."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.errors import FileDamaged, UnsupportedByEngine
from quorate.files.client.chunk_router import Make, OnePlaceRouter
from quorate.files.client.tree import found_in
from quorate.files.entries import (
    CHUNK_BYTES,
    ROOT,
    directory_in,
    encode_name,
    identity_of,
    name_in,
)
from quorate.files.objects.binding import Binding
from quorate.files.objects.keys import place_key
from quorate.files.objects.layout import OBJECT_BYTES, decode, name_of, stored_bytes
from quorate.files.requests import (
    ChunkBlocks,
    DescribeDisk,
    DiskState,
    FileAnswer,
    FilePath,
    LocateFile,
    ReadChunk,
    WriteChunk,
)
from quorate.recipes.changes import read_key
from quorate.store.port import Store

"""Stands for the object store in extents."""
ENDLESS: Final = 1 << 50
"""The size that `df` shows of a place that has none."""


class ObjectRouter(OnePlaceRouter):
    """Reads objects, and finds renamed files. `ObjectUpload` writes."""

    read_bytes = OBJECT_BYTES

    def __init__(self, store: Store, binding: Binding, timeout: float) -> None:
        self._store = store
        self._binding = binding
        self.timeout = timeout

    async def ask(self, node: int, make: Make, *, until: float = 0.0) -> FileAnswer:
        """Answer a request. Raises FileDamaged for a lost object, and the place's errors."""
        del node, until
        request = make(0)
        if isinstance(request, ReadChunk):
            return await self._read(request)
        if isinstance(request, LocateFile):
            return await self._locate(request)
        if isinstance(request, DescribeDisk):
            total, free = await self._binding.place.space() or (ENDLESS, ENDLESS)
            return DiskState(0, total, free, 0, 0)
        raise UnsupportedByEngine(f"{self._binding.place.url} takes no {type(request).__name__}")

    async def write(self, node: int, make: Callable[[int], WriteChunk], data: bytes) -> int:
        """Raise UnsupportedByEngine: an object is not written in pieces."""
        del node, make, data
        raise UnsupportedByEngine(f"{self._binding.place.url} takes only whole objects")

    async def _read(self, request: ReadChunk) -> ChunkBlocks:
        start = request.chunk * CHUNK_BYTES + request.offset
        number, first = divmod(start, OBJECT_BYTES)
        place, name = self._binding.place, await self._binding.name(name_of(request.file, number))
        stored = await place.get(name, stored_bytes(first), stored_bytes(first + request.size))
        if stored is None:
            raise FileDamaged(f"a part of the file is lost: {place.url} has no object {name}")
        data, sums = decode(request.file, start, stored)
        return ChunkBlocks(0, memoryview(data), sums)

    async def _locate(self, request: LocateFile) -> FilePath:
        """Follow the places up to the root. Saying that a file is gone needs a second look."""
        earlier = None
        while True:
            seen, revision, names = await self._way_up(request)
            # The steps are read one after the other, so a rename between two may hide the file.
            if names or seen == earlier:
                return FilePath(0, revision, names)
            earlier = seen

    async def _way_up(self, request: LocateFile) -> tuple[list[int], int, tuple[bytes, ...]]:
        """Return the revisions of the keys that were read, that of the store, and the path."""
        place, revision = await read_key(self._store, place_key(request.identity))
        key = request.key if place is None else place.value
        version = await self._store.get(key) if key else None
        seen = [0 if each is None else each.mod_revision for each in (place, version)]
        if version is None or identity_of(*found_in(version)) != request.identity:
            return seen, revision, ()
        keys = [key]
        while (directory := directory_in(keys[-1])) != ROOT:
            place = await self._store.get(place_key(directory))
            if place is None or place.value in keys:
                return seen, revision, ()
            seen.append(place.mod_revision)
            keys.append(place.value)
        return seen, revision, tuple(encode_name(name_in(each)) for each in reversed(keys))

    def is_usable(self, node: int) -> bool:
        """Return True."""
        return bool(node)

    def is_silent(self, node: int) -> bool:
        """Return False."""
        return not node

    def note_late(self, node: int) -> None:
        """Do nothing: the only place is always needed."""

    def is_near(self, node: int) -> bool:
        """Return False."""
        return not node

    async def close(self) -> None:
        """Close the connections to the place."""
        await self._binding.place.close()
