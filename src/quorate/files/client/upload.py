"""Sends the bytes of a new file to the nodes, in pieces, to several nodes at the same time."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import Final
from weakref import WeakSet

import msgspec

from quorate.errors import DiskFull, QuorateError, Unavailable
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.entries import CHUNK_BYTES, COPIES, Extent, extent_of, permit_key
from quorate.files.requests import PIECE_BYTES, DropChunks, WriteChunk
from quorate.files.sums import sums_of
from quorate.runtime.tasks import TaskScope

WINDOW: Final = 4
"""How many pieces are on their way at a time."""
CHUNKS_AHEAD: Final = 2
"""How many chunks may be waiting for the disks."""


class PermitEnded(Unavailable):
    """What was written can't be published any more: write it again."""


class Permit(msgspec.Struct, eq=False):
    """A key that allows to publish. It is deleted some time after its last upload has ended.

    Then the nodes delete what was written with it and has no name.
    """

    number: int
    lease: int
    birth: int
    """A revision of the store at which the key existed."""
    ended: bool = False
    """Whether the key is gone."""
    uploads: WeakSet[Upload] = msgspec.field(default_factory=WeakSet)
    """Those that may still be published. One that its program has forgotten drops out."""

    @property
    def key(self) -> bytes:
        """The key."""
        return permit_key(self.number)


class Upload:
    """The bytes of one new file, whose id is `file`. Nobody sees them before it is published."""

    def __init__(self, file: bytes, router: ChunkRouter, permit: Permit, scope: TaskScope) -> None:
        self.file = file
        self.permit = permit
        permit.uploads.add(self)
        self.size = 0
        """How many bytes were given."""
        self._router = router
        self._scope = scope
        self._held = bytearray()
        """The beginning of the next piece."""
        self._sent = 0
        self._holders: list[dict[int, None]] = []
        """For each chunk, the nodes that have all its pieces so far."""
        self._enough: list[int] = []
        """For each chunk, how many nodes must have it."""
        self._pieces: deque[asyncio.Task[None]] = deque()
        self._ends: deque[asyncio.Task[None]] = deque()
        """The last pieces of chunks, which wait for the disks."""
        self._trouble: QuorateError | None = None
        """Why a node did not take a piece."""

    async def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send some bytes. Raises Unavailable or DiskFull if too few nodes take them."""
        view = memoryview(data).cast("B")
        self.size += len(view)
        while len(self._held) + len(view) > PIECE_BYTES:
            room = PIECE_BYTES - len(self._held)
            self._held += view[:room]
            view = view[room:]
            await self._send()
        self._held += view

    async def finish(self) -> tuple[Extent, ...]:
        """Wait until all is on the disks, and return what the file consists of."""
        if self._held:
            await self._send(ends=True)
        while self._ends:
            await self._ends.popleft()
        for chunk, holders in enumerate(self._holders):
            self._check(chunk, len(holders))
        if not self.size:
            return ()
        return (extent_of(self.file, self.size, [tuple(each) for each in self._holders]),)

    def release(self) -> None:
        """Note that the file needs its permit no more: it was published, or never will be.

        The traceback of an error may keep this object alive for a long time.
        """
        self.permit.uploads.discard(self)

    async def give_up(self) -> None:
        """Let the nodes delete what they have. Without this they do it when the permit ends."""
        self.release()
        for piece in (*self._pieces, *self._ends):
            piece.cancel()
        for node in dict.fromkeys(node for holders in self._holders for node in holders):
            with suppress(QuorateError):
                await self._router.ask(node, lambda number: DropChunks(number, self.file))

    async def _send(self, *, ends: bool = False) -> None:
        """Send the next piece. Wait if many are on their way."""
        chunk, offset = divmod(self._sent, CHUNK_BYTES)
        if not offset:
            await self._begin_chunk(chunk)
        data, self._held = bytes(self._held), bytearray()
        self._sent += len(data)
        ends = ends or self._sent % CHUNK_BYTES == 0
        if ends:
            # The node closes the chunk with its last piece.
            while self._pieces:
                await self._pieces.popleft()
        sending = self._send_piece(chunk, offset, data, ends=ends)
        sent = self._scope.spawn(sending, "file-piece")
        # The last piece waits for the disks, while the next chunk is already on its way.
        (self._ends if ends else self._pieces).append(sent)
        while len(self._ends) > CHUNKS_AHEAD:
            await self._ends.popleft()
        while len(self._pieces) > WINDOW or (self._pieces and self._pieces[0].done()):
            await self._pieces.popleft()
        self._check(chunk, len(self._holders[chunk]))

    async def _begin_chunk(self, chunk: int) -> None:
        nodes = await self._router.nodes_for(self.file, chunk)
        wanted = min(COPIES, len(nodes))
        self._holders.append(dict.fromkeys(nodes[:wanted]))
        self._enough.append(wanted // 2 + 1)

    async def _send_piece(self, chunk: int, offset: int, data: bytes, *, ends: bool) -> None:
        permit, sums = self.permit, sums_of(data)

        def make(number: int) -> WriteChunk:
            return WriteChunk(
                number, self.file, chunk, offset, sums, ends, permit.number, permit.birth, b""
            )

        async def send(node: int) -> None:
            try:
                await self._router.write(node, make, data)
            except QuorateError as error:
                # The others go on. A new copy is made later.
                self._trouble = error
                self._holders[chunk].pop(node, None)

        await asyncio.gather(*map(send, self._holders[chunk]))

    def _check(self, chunk: int, holders: int) -> None:
        if holders < self._enough[chunk]:
            kind = DiskFull if isinstance(self._trouble, DiskFull) else Unavailable
            raise kind(
                f"nothing was written: only {holders} nodes took a part of the file, and at least "
                f"{self._enough[chunk]} have to. One said: {self._trouble}"
            ) from self._trouble
