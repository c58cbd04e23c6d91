"""Sends the bytes of a new file to the nodes, in pieces, to several nodes at the same time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, closing, suppress
from typing import Final
from weakref import WeakSet

import msgspec

from quorate.errors import (
    ConnectionLost,
    DiskFull,
    PermissionDenied,
    QuorateError,
    StoreSealed,
    Unavailable,
)
from quorate.files.checksums import sums_of
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.download import Place, fetch
from quorate.files.client.late_nodes import Grace
from quorate.files.client.relay import Relay
from quorate.files.client.replay_buffer import LocalCopy, ReplayBuffer
from quorate.files.entries import CHUNK_BYTES, Extent, extent_of, permit_key
from quorate.files.requests import PIECE_BYTES, DropChunks, WriteChunk
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import TaskScope, shielded

WINDOW: Final = 4
"""How many pieces are on their way at a time."""
CHUNKS_AHEAD: Final = 2
"""How many chunks may be waiting for the disks."""
RETRY_SECONDS: Final = 0.25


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


class _Chunk:
    """A chunk on its way."""

    def __init__(self, number: int, pieces: ReplayBuffer, router: ChunkRouter) -> None:
        self.number = number
        self.pieces = pieces
        self.relay = Relay(router)
        self.holders: dict[int, None] = {}
        """The nodes that have all its pieces so far."""
        self.enough = 1
        """How many nodes must have it."""
        self.wanted = 0
        """The number of copies that was in force when its nodes were chosen."""
        self.is_complete = False
        """Whether its last piece was given."""
        self.sending: deque[asyncio.Task[None]] = deque()

    async def wait(self, left: int = 0) -> None:
        """Wait until no more than so many pieces are on their way."""
        while len(self.sending) > left or (self.sending and self.sending[0].done()):
            # If the caller is cancelled, the piece goes on.
            await shielded(self.sending[0])
            self.sending.popleft()


class Upload:
    """The bytes of one new file, whose id is `file`. Nobody sees them before it is published.

    `copies` is the number of its top directory; 0: that of the cluster. A chunk that too many nodes
    have lost is sent again. After an error, it has the first `size` bytes, and can go on.
    """

    piece_bytes: int = PIECE_BYTES
    """How much is sent at a time."""

    def __init__(
        self, file: bytes, router: ChunkRouter, permit: Permit, scope: TaskScope, copies: int = 0
    ) -> None:
        self._copies = copies
        self._told = 0
        """The highest number of copies that a node has named for the cluster."""
        self.own_copies: Callable[[], Awaitable[int]] | None = None
        """Returns `copies` as it is now."""
        self.file = file
        self.permit = permit
        permit.uploads.add(self)
        self.size = 0
        """How many bytes it has taken."""
        self.replays = True
        """Whether to keep unfinished chunks. A caller that retries by itself saves that."""
        self.copy: LocalCopy | None = None
        """Set it before the first write to keep all bytes here too."""
        self.is_closed = False
        """Whether `finish` was called: it takes no more bytes."""
        self._router = router
        self._scope = scope
        self._held: list[bytes | memoryview] = []
        """The beginning of the next piece."""
        self._sent = 0
        self._chunks: list[_Chunk] = []
        self._unstored: deque[_Chunk] = deque()
        self._nodes: dict[int, None] = {}
        """All that may have got a piece."""
        self._trouble: QuorateError | None = None
        """Why a node did not take a piece."""

    async def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send some bytes. Raises Unavailable or DiskFull if too few nodes take them."""
        assert not self.is_closed or not data
        view = memoryview(data).cast("B")
        while view:
            if self.size - self._sent == self.piece_bytes:
                await self._send()
            room = self.piece_bytes - (self.size - self._sent)
            part, view = view[:room], view[room:]
            if isinstance(data, bytes):
                self._held.append(data if len(part) == len(data) else part)
            else:
                self._held.append(bytes(part))  # the caller may use its buffer again
            self.size += len(part)
            if self.copy is not None:
                self.copy.add(part)

    async def finish(self) -> tuple[Extent, ...]:
        """Wait until all is on the disks, and return what the file consists of."""
        self.is_closed, is_placed_now = True, not self._chunks
        if self._held:
            await self._send()
        await self._wait_for_disks(0)
        if not self.size:
            return ()
        # The number of copies may have been raised since the first piece, and the health says so.
        if self.own_copies is not None:
            self._copies = await self.own_copies()
        for chunk in self._chunks:
            # In a cluster with fewer nodes than copies, that would ask for the nodes a second time.
            is_judged = is_placed_now and self._wanted == chunk.wanted
            if len(chunk.holders) <= self._wanted // 2 and not is_judged:
                await self._widen(chunk)
        return (self._extent(),)

    @property
    def _wanted(self) -> int:
        return self._copies or max(self._router.copies, self._told)

    def _extent(self) -> Extent:
        return extent_of(self.file, self.size, [tuple(each.holders) for each in self._chunks])

    async def _widen(self, chunk: _Chunk) -> None:
        """Give a stored chunk to more nodes, if a majority of its copies needs that now."""
        nodes, wanted = await self._nodes_for(chunk.number)
        if len(chunk.holders) > wanted // 2:
            return
        others = [node for node in nodes if node not in chunk.holders]
        more, count = _Chunk(chunk.number, chunk.pieces, self._router), wanted - len(chunk.holders)
        more.holders, spares = dict.fromkeys(others[:count]), tuple(others[count:])
        enough, first = wanted // 2 + 1, chunk.number * CHUNK_BYTES
        more.enough = enough - len(chunk.holders)
        offset, size = 0, min(CHUNK_BYTES, self.size - first)
        whole = Place(self._extent(), first, first + size)
        async with aclosing(fetch(self._router, [whole])) as pieces:
            async for piece in pieces:
                ends = offset + len(piece) == size
                await self._send_piece(more, offset, bytes(piece), spares, ends=ends)
                offset, spares = offset + len(piece), ()
        if len(holders := chunk.holders | more.holders) < enough:
            more.holders, more.enough = holders, enough
            raise self._error(more)
        chunk.holders = holders

    def release(self) -> None:
        """Note that the file needs its permit no more: it was published, or never will be.

        The traceback of an error may keep this object alive for a long time.
        """
        self.permit.uploads.discard(self)

    async def give_up(self) -> None:
        """Let the nodes delete what they have. Without this they do it when the permit ends."""
        self.release()
        for chunk in self._unstored:
            chunk.pieces.clear()
            chunk.enough = len(chunk.holders) + 1
            while chunk.sending:
                chunk.sending.pop().cancel()

        async def drop(node: int) -> None:
            with suppress(QuorateError):
                await self._router.ask(node, lambda number: DropChunks(number, self.file))

        # The caller has waited long enough for those that failed.
        await asyncio.gather(*map(drop, filter(self._router.is_usable, self._nodes)))

    async def _send(self) -> None:
        """Send the next piece. Wait if many are on their way."""
        begun = asyncio.get_running_loop().time()
        number, offset = divmod(self._sent, CHUNK_BYTES)
        ends = self.is_closed or offset + PIECE_BYTES == CHUNK_BYTES
        spares: tuple[int, ...] = ()
        if offset:
            chunk = self._chunks[-1]
            # The first piece decides which nodes get the others, and the last closes the chunk.
            await chunk.wait(0 if ends or offset == PIECE_BYTES else WINDOW - 1)
            if offset == PIECE_BYTES and not ends:
                await chunk.relay.choose()
            await self._repair(chunk, begun)
        else:
            await self._wait_for_disks(CHUNKS_AHEAD)
            chunk = _Chunk(number, ReplayBuffer(enabled=self.replays), self._router)
            spares = await self._place(chunk)
            self._chunks.append(chunk)
            self._unstored.append(chunk)
        data, self._held = b"".join(self._held), []
        self._sent += len(data)
        chunk.pieces.add(data)
        chunk.is_complete = ends
        sending = self._send_piece(chunk, offset, data, spares, ends=ends)
        chunk.sending.append(self._scope.spawn(sending, "file-piece"))

    async def _wait_for_disks(self, left: int) -> None:
        """Wait until all chunks are stored, but for the last `left` ones."""
        while len(self._unstored) > left:
            chunk, begun = self._unstored[0], asyncio.get_running_loop().time()
            await chunk.wait()
            await self._repair(chunk, begun)
            self._unstored.popleft()

    async def _repair(self, chunk: _Chunk, begun: float) -> None:
        """Send a chunk again until enough nodes have it, as they may be restarting.

        Raises the error once another try would end later than a timeout after `begun`.
        """
        if len(chunk.holders) >= chunk.enough:
            return
        await chunk.wait()
        now, tried, is_first = asyncio.get_running_loop().time, begun, True
        while len(chunk.holders) < chunk.enough:
            # The time in which pieces were moving does not count.
            begun, tried = (max(each, self._router.moved_at) for each in (begun, tried))
            has_time = 2 * now() - tried + RETRY_SECONDS < begun + self._router.timeout
            # A connection that a NAT has forgotten says nothing about how long a new one takes.
            is_lost = self._trouble is not None and type(self._trouble.__cause__) is ConnectionLost
            left = None if has_time else begun + self._router.timeout - now()
            has_time |= is_first and is_lost and left is not None and left > 0
            # A refusal may be old, but it does not pass within seconds.
            may_pass = is_first or isinstance(self._trouble, Unavailable)
            if not (has_time and may_pass and chunk.pieces.is_whole):
                raise self._error(chunk)
            await asyncio.sleep(0 if is_first else RETRY_SECONDS)
            tried, is_first = now(), False
            chunk.sending.append(self._scope.spawn(self._replay(chunk), "file-replay"))
            async with stopping_after(left, self._has_moved):
                await chunk.wait()

    def _has_moved(self) -> bool:
        return asyncio.get_running_loop().time() < self._router.moved_at + self._router.timeout

    async def _replay(self, chunk: _Chunk) -> None:
        # Until it is through, the chunk counts as lost.
        again = _Chunk(chunk.number, chunk.pieces, self._router)
        try:
            spares = await self._place(again)
            for offset, data in chunk.pieces:
                ends = chunk.is_complete and offset + len(data) == chunk.pieces.size
                await self._send_piece(again, offset, data, () if offset else spares, ends=ends)
                if len(again.holders) < again.enough:
                    break
        except QuorateError as error:
            self._trouble = error
        else:
            chunk.holders, chunk.enough = again.holders, again.enough

    async def _place(self, chunk: _Chunk) -> tuple[int, ...]:
        """Choose the nodes of a chunk. Return those that can stand in for them."""
        nodes, wanted = await self._nodes_for(chunk.number)
        # A silent node would delay every write. It gets its copy later, as a dead one does.
        silent = tuple(filter(self._router.is_silent, nodes[:wanted]))
        chunk.holders = {node: None for node in nodes[:wanted] if node not in silent}
        chunk.enough, chunk.wanted = wanted // 2 + 1, self._wanted
        return (*nodes[wanted:], *silent)

    async def _nodes_for(self, chunk: int) -> tuple[tuple[int, ...], int]:
        """Return all nodes in the order in which they get a chunk, and how many should."""
        nodes = await self._router.nodes_for(self.file, chunk)
        return nodes, min(self._wanted, len(nodes))

    async def _send_piece(
        self, chunk: _Chunk, offset: int, data: bytes, spares: tuple[int, ...], *, ends: bool
    ) -> None:
        permit, sums = self.permit, sums_of(data)

        def make(number: int) -> WriteChunk:
            place = self.file, chunk.number, offset
            return WriteChunk(number, *place, sums, ends, permit.number, permit.birth)

        holders, loop = chunk.holders, asyncio.get_running_loop()
        until = loop.time() + self._router.timeout / 2
        known = {*holders, *spares}

        def lacking() -> int:
            is_late = loop.time() >= max(until, self._router.moved_at + self._router.timeout / 2)
            is_hopeless = is_late or isinstance(self._trouble, PermissionDenied)
            return 0 if is_hopeless else max(chunk.enough - len(holders), 0)

        async def fill_up(spares: Sequence[int]) -> None:
            while spares and (count := lacking()):
                others, spares = spares[:count], spares[count:]
                holders.update(dict.fromkeys(others))
                await self._write_to(others, chunk, make, data)

        await self._write_to(tuple(holders), chunk, make, data)
        await fill_up(spares)
        if not offset and lacking():
            # The nodes that failed may have left the cluster since this client asked for its ring.
            with suppress(QuorateError, TimeoutError):
                async with asyncio.timeout_at(until):
                    nodes, wanted = await self._nodes_for(chunk.number)
                if known != set(nodes):
                    chunk.enough = wanted // 2 + 1
                    await fill_up([node for node in nodes if node not in holders])
        if ends and len(holders) >= chunk.enough:
            chunk.pieces.clear()

    async def _write_to(
        self, nodes: Sequence[int], chunk: _Chunk, make: Callable[[int], WriteChunk], data: bytes
    ) -> None:
        """Send a piece to some holders. Those that fail or are late are no holders afterwards."""
        holders = chunk.holders
        waiting: dict[int, asyncio.Timeout] = {}

        def are_enough() -> bool:
            return len(holders.keys() - waiting.keys()) >= chunk.enough

        def leave_behind() -> None:
            # Another piece may have lost a holder meanwhile, and then the late ones are needed.
            if are_enough():
                for node, limit in waiting.items():
                    holders.pop(node, None)
                    self._router.note_late(node)
                    limit.reschedule(0)

        async def send(node: int) -> None:
            self._nodes[node] = None
            try:
                async with waiting[node]:
                    told = await chunk.relay.write(node, holders, make, data, grace)
                self._told = max(self._told, told)
            except QuorateError as error:
                # The others go on. A new copy is made later.
                self._trouble = error
                holders.pop(node, None)
            except TimeoutError:
                holders.pop(node, None)
            finally:
                del waiting[node]
            if waiting and are_enough():
                grace.begin()

        waiting.update((node, asyncio.timeout(None)) for node in nodes)
        with closing(Grace(leave_behind)) as grace:
            await asyncio.gather(*map(send, nodes))

    def _error(self, chunk: _Chunk) -> QuorateError:
        if isinstance(self._trouble, PermissionDenied | StoreSealed):
            return self._trouble
        kind = DiskFull if isinstance(self._trouble, DiskFull) else Unavailable
        error = kind(
            f"nothing was written: only {len(chunk.holders)} nodes stored a part of the file, but "
            f"{chunk.enough} are required. One of them reported: {self._trouble}"
        )
        error.__cause__ = self._trouble
        return error
