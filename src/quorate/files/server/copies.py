"""Copies chunks from node to node. Invariant: what was copied is compared with its checksums."""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, contextmanager
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.errors import StorageError
from quorate.files.checksums import are_right
from quorate.files.messages import AskPiece, AskShared, FileMessage, Piece, Shared, TakeChunk, Taken
from quorate.files.requests import PIECE_BYTES, SERVICE, SHARES, Missing, TakePiece
from quorate.files.server.chunk_store import Claim
from quorate.files.server.service import FileService, Place, Tell
from quorate.files.server.shared_pieces import ARRIVAL_SECONDS, SharedPieces
from quorate.hosting.peers import Peers
from quorate.hosting.scrub import paced
from quorate.runtime.concurrency.tasks import TaskScope, result_of, wait_for_one
from quorate.runtime.disk.disk_errors import lacks_resources

PIECE_SECONDS: Final = 3.0
"""How long another node may send nothing, before it is asked again."""
RESOURCES_SECONDS: Final = 0.25
"""How long a verification waits if the process has no descriptor for it."""
PIECE_TRIES: Final = 4
CHUNK_SECONDS: Final = 10.0
"""How long to wait for news of a node that gets a chunk. It goes on, and can be asked again."""
PIECES_AHEAD: Final = 16
"""So many pieces may be on their way to this node, besides one of each chunk."""
VERIFIED_MAX: Final = 1_000
WAITING_MAX: Final = 48
"""With more open questions, it asks for no shared piece: those could overflow a link's queue."""


class Copies:
    """The copies that one node makes and gives. `post(node, message)` sends a message."""

    def __init__(
        self,
        service: FileService,
        post: Callable[[int, FileMessage], None],
        scope: TaskScope,
        peers: Peers,
    ) -> None:
        self.shared = SharedPieces()
        self._peers = peers
        self._pieces_ahead = 0
        self._service = service
        self._post = post
        self._scope = scope
        self._verified: dict[Place, Claim] = {}
        """The last chunks that were found good for a repair, which may ask again."""
        self._numbers = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._taking: dict[Place, tuple[int, int]] = {}
        """The chunks that this node is getting, with the node that asked last, and its number."""

    def received(self, sender: int, message: FileMessage) -> None:
        """Process a message of another node."""
        if isinstance(message, AskShared):
            self._scope.spawn(self.shared.give(message, partial(self._post, sender)), "files-share")
        elif isinstance(message, AskPiece):
            self._give(sender, message)
        elif isinstance(message, TakeChunk):
            self._scope.spawn(self._take(sender, message), "files-copy")
        elif isinstance(message, Piece | Taken):
            waiting = self._waiting.pop(message.number, None)
            if waiting is not None and not waiting.done():
                waiting.set_result(message)

    async def write_shared(self, request: TakePiece, tell: Tell) -> None:
        """Get a piece's data from another node, and write them as if the client had sent them."""
        peers, source = self._peers, request.source
        with self._answer() as (number, answer):
            if (
                len(self._waiting) <= WAITING_MAX
                and (peers.version(source, SERVICE) or 0) >= SHARES
            ):
                self._post(source, AskShared(number, request.file, request.chunk, request.offset))
                seconds = 2 * ARRIVAL_SECONDS + peers.round_trip(source)
                await wait_for_one(seconds, answer)
                while not answer.done() and peers.is_moving(source):
                    await wait_for_one(seconds, answer)
        if answer.done() and isinstance(found := answer.result(), Shared) and found.is_here:
            self._service.serve(replace(request, data=memoryview(found.data)), tell)
        else:
            tell(Missing(request.id, may_come=answer.done()))

    async def place(
        self, node: int, place: Place, source: int, entry: bytes, revision: int
    ) -> bool | None:
        """Let a node get a chunk from another one. Return whether it has it then.

        Returns None if the node does not answer.
        """
        while True:
            with self._answer() as (number, answer):
                wanted = TakeChunk(number, *place, source, entry, revision, wants_progress=True)
                self._post(node, wanted)
                await wait_for_one(CHUNK_SECONDS, answer)
            if not answer.done() or not isinstance(taken := answer.result(), Taken):
                return None
            if not taken.goes_on:
                return taken.is_here

    async def fetch(self, place: Place, source: int, claim: Claim) -> bool:
        """Get a chunk from another node if needed. Return whether a good copy is here then."""
        self._service.unpublished[place[0]] = claim
        has = self._service.store.has(*place)
        is_good = has and (self._verified.get(place) == claim or await self.verify(place))
        if not is_good and not await self._download(place, source, claim):
            return False
        self._verified[place] = claim
        if len(self._verified) > VERIFIED_MAX:
            del self._verified[next(iter(self._verified))]
        return True

    async def verify(self, place: Place, *, slowly: bool = False) -> bool:
        """Read this node's copy, and return whether it is whole and good. Damage is reported."""
        offset = 0
        while True:
            reading = result_of(partial(self._read, place, offset))
            found, error = await (paced(reading) if slowly else reading)
            if lacks_resources(error):
                await asyncio.sleep(RESOURCES_SECONDS)
                continue
            if error is not None or (found is not None and not are_right(*found)):
                self._service.on_damage(place)
                return False
            if found is None:
                return False
            if len(found[0]) < PIECE_BYTES:
                return True
            offset += PIECE_BYTES

    def _read(self, place: Place, offset: int, done: Callable[[Any], None]) -> None:
        self._service.read(place, offset, PIECE_BYTES, lambda *outcome: done(outcome))

    async def _download(self, place: Place, source: int, claim: Claim) -> bool:
        if not self._service.store.is_writable:
            return False
        offset, held = 0, None
        async with aclosing(self._pieces(place, source)) as pieces:
            async for piece in pieces:
                # Only the next piece tells whether a full one is the last.
                if held is not None:
                    if not await self._write(place, offset, held, claim, ends=not piece.data):
                        return False
                    offset += len(held.data)
                if not piece.data:
                    return offset > 0
                if len(piece.data) < PIECE_BYTES:
                    return await self._write(place, offset, piece, claim, ends=True)
                held = piece
        return False

    async def _write(
        self, place: Place, offset: int, piece: Piece, claim: Claim, *, ends: bool
    ) -> bool:
        write = partial(
            self._service.write, place, offset, piece.data, piece.sums, claim, ends=ends
        )
        return await result_of(write) is None

    async def _pieces(self, place: Place, source: int) -> AsyncGenerator[Piece]:
        """Yield a chunk's pieces until one fails. The more have come, the more are asked for."""
        asked: deque[asyncio.Task[Piece | None]] = deque()
        offsets = itertools.count(0, PIECE_BYTES)
        try:
            for count in itertools.count():
                while not asked or (len(asked) <= 2 * count and self._pieces_ahead < PIECES_AHEAD):
                    self._pieces_ahead += bool(asked)
                    asked.append(asyncio.create_task(self._piece(place, source, next(offsets))))
                piece = await asked[0]
                asked.popleft()
                self._pieces_ahead -= bool(asked)
                if piece is None:
                    return
                yield piece
        finally:
            self._pieces_ahead -= max(len(asked) - 1, 0)
            for task in asked:
                task.cancel()

    async def _take(self, sender: int, wanted: TakeChunk) -> None:
        place = wanted.file, wanted.chunk
        is_new = place not in self._taking
        self._taking[place] = sender, wanted.number
        if wanted.wants_progress:
            loop = asyncio.get_running_loop()
            loop.call_later(CHUNK_SECONDS / 2, self._report_progress, sender, wanted)
        if not is_new:
            return
        is_here = False
        try:
            claim = Claim(0, wanted.revision, wanted.entry)
            is_here = await self.fetch(place, wanted.source, claim)
        except StorageError:
            pass  # the node that asked tries another one
        finally:
            node, number = self._taking.pop(place)
            self._post(node, Taken(number, is_here))

    def _report_progress(self, sender: int, wanted: TakeChunk) -> None:
        is_open = self._taking.get((wanted.file, wanted.chunk)) == (sender, wanted.number)
        if is_open and self._peers.is_moving(wanted.source, for_recovery=True):
            self._post(sender, Taken(wanted.number, is_here=False, goes_on=True))

    async def _piece(self, place: Place, source: int, offset: int) -> Piece | None:
        """Return a piece; None if the other node does not have it, or a damaged one."""
        for _ in range(PIECE_TRIES):
            with self._answer() as (number, answer):
                self._post(source, AskPiece(number, *place, offset))
                piece = await self._peers.bulk_answer(source, answer, PIECE_SECONDS)
            if isinstance(piece, Piece):
                return piece if piece.is_here and are_right(piece.data, piece.sums) else None
        return None

    @contextmanager
    def _answer(self) -> Iterator[tuple[int, asyncio.Future[Any]]]:
        """Return the number for a message, and the future of its answer."""
        number = next(self._numbers)
        waiting = self._waiting[number] = asyncio.get_running_loop().create_future()
        try:
            yield number, waiting
        finally:
            self._waiting.pop(number, None)

    def _give(self, sender: int, wanted: AskPiece) -> None:
        def done(found: tuple[bytes, bytes] | None, error: BaseException | None) -> None:
            if error is None and found is not None and are_right(*found):
                self._post(sender, Piece(wanted.number, *found))
                return
            if error is not None or found is not None:
                self._service.on_damage((wanted.file, wanted.chunk))
            self._post(sender, Piece(wanted.number, b"", b"", is_here=False))

        self._service.read((wanted.file, wanted.chunk), wanted.offset, PIECE_BYTES, done)
