"""Checks that all objects of files exist and are undamaged."""

from __future__ import annotations

import asyncio

from quorate.errors import FileDamaged
from quorate.files.checksums import are_right
from quorate.files.client.check import Check, CopyProblem
from quorate.files.client.tree import Tree
from quorate.files.entries import CHUNK_BYTES, Extent
from quorate.files.objects.binding import Binding
from quorate.files.objects.layout import DATA, OBJECT_BYTES, decode, name_of, stored_bytes
from quorate.files.objects.router import ObjectRouter


class ObjectCheck(Check):
    """One check. It compares the size of each object, and with `read` its checksums.

    A place that does not answer raises its error: that says nothing about the files.
    """

    def __init__(self, tree: Tree, router: ObjectRouter, binding: Binding, *, read: bool) -> None:
        super().__init__(tree, router, read=read)
        self._binding = binding
        self._reading = asyncio.Semaphore(8)

    async def _stored(self) -> int:
        if not self._binding.is_bound:
            return 0
        return sum([len(page) async for page in self._binding.names(DATA)])

    def _copies_of(self, extent: Extent) -> int:
        return -(-extent.size // OBJECT_BYTES)

    async def _check_chunk(
        self, path: str, extent: Extent, chunk: int, wanted: int
    ) -> list[CopyProblem]:
        del wanted
        problems = []
        end = min(extent.size, (chunk + 1) * CHUNK_BYTES)
        for start in range(chunk * CHUNK_BYTES, end, OBJECT_BYTES):
            try:
                await self._check_object(extent, start, min(OBJECT_BYTES, end - start))
            except FileDamaged as error:
                problems.append(CopyProblem(path, 0, str(error)))
        return problems

    async def _check_object(self, extent: Extent, start: int, size: int) -> None:
        place, room = self._binding.place, stored_bytes(size)
        name = await self._binding.name(name_of(extent.id, start // OBJECT_BYTES))
        if self._read:
            async with self._reading:
                stored = await place.get(name, 0, room + 1)
            if stored is not None and not are_right(*decode(extent.id, start, stored)):
                raise FileDamaged(f"the object {name} is damaged")
            found = None if stored is None else len(stored)
        else:
            found = await place.size(name)
        if found is None:
            raise FileDamaged(f"the object {name} is lost")
        if found != room:
            raise FileDamaged(f"the object {name} is damaged: it should have {room:,} bytes")
