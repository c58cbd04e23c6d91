"""Copies chunks from node to node. Invariant: what was copied is compared with its checksums."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.errors import StorageError
from quorate.files.checksums import are_right
from quorate.files.messages import AskPiece, FileMessage, Piece, TakeChunk, Taken
from quorate.files.requests import PIECE_BYTES
from quorate.files.server.chunk_store import Claim
from quorate.files.server.service import FileService, Place
from quorate.hosting.scrub import paced
from quorate.runtime.concurrency.tasks import TaskScope, result_of
from quorate.runtime.disk.disk_errors import lacks_resources

PIECE_SECONDS: Final = 3.0
"""How long another node may take to send a piece, before it is asked again."""
RESOURCES_SECONDS: Final = 0.25
"""How long a verification waits if the process has no descriptor for it."""
PIECE_TRIES: Final = 4
CHUNK_SECONDS: Final = 10.0
"""How long to wait for a node that gets a chunk. It goes on, and can be asked again."""
VERIFIED_MAX: Final = 1_000


class Copies:
    """The copies that one node makes and gives. `post(node, message)` sends a message."""

    def __init__(
        self, service: FileService, post: Callable[[int, FileMessage], None], scope: TaskScope
    ) -> None:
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
        if isinstance(message, AskPiece):
            self._give(sender, message)
        elif isinstance(message, TakeChunk):
            self._scope.spawn(self._take(sender, message), "files-copy")
        elif isinstance(message, Piece | Taken):
            waiting = self._waiting.pop(message.number, None)
            if waiting is not None and not waiting.done():
                waiting.set_result(message)

    async def place(
        self, node: int, place: Place, source: int, entry: bytes, revision: int
    ) -> bool | None:
        """Let a node get a chunk from another one. Return whether it has it then.

        Returns None if the node does not answer.
        """
        answer = await self._ask(
            node, lambda number: TakeChunk(number, *place, source, entry, revision), CHUNK_SECONDS
        )
        return answer.is_here if isinstance(answer, Taken) else None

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
        offset = 0
        piece = await self._piece(place, source, offset)
        while piece is not None and piece.data:
            following = await self._piece(place, source, offset + len(piece.data))
            if following is None:
                return False
            write = partial(
                self._service.write,
                place,
                offset,
                piece.data,
                piece.sums,
                claim,
                ends=not following.data,
            )
            if await result_of(write) is not None:
                return False
            offset += len(piece.data)
            piece = following
        return offset > 0

    async def _take(self, sender: int, wanted: TakeChunk) -> None:
        place = wanted.file, wanted.chunk
        is_new = place not in self._taking
        self._taking[place] = sender, wanted.number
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

    async def _piece(self, place: Place, source: int, offset: int) -> Piece | None:
        """Return a piece; None if the other node does not have it, or a damaged one."""
        for _ in range(PIECE_TRIES):
            answer = await self._ask(
                source, lambda number: AskPiece(number, *place, offset), PIECE_SECONDS
            )
            if isinstance(answer, Piece):
                is_good = answer.is_here and are_right(answer.data, answer.sums)
                return answer if is_good else None
        return None

    async def _ask(self, node: int, make: Callable[[int], FileMessage], seconds: float) -> Any:
        """Return a node's answer, or None if there is none in time."""
        number = next(self._numbers)
        waiting = self._waiting[number] = asyncio.get_running_loop().create_future()
        self._post(node, make(number))
        try:
            async with asyncio.timeout(seconds):
                return await waiting
        except TimeoutError:
            return None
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
