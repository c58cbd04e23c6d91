"""Keeps the last pieces that distant clients have sent, for the other nodes of their chunks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from quorate.files.messages import AskPiece, Shared
from quorate.files.requests import PIECE_BYTES, SharePiece

PIECES_MAX: Final = 32
KEEP_SECONDS: Final = 10.0
ARRIVAL_SECONDS: Final = 0.25
"""How long a node waits for a piece that it is asked for, before it says that it has none."""


class SharedPieces:
    """A cache: a piece that is not here is sent by its client again."""

    def __init__(self) -> None:
        self._pieces: dict[tuple[bytes, int, int], SharePiece] = {}
        self._arrival = asyncio.Event()

    def keep(self, piece: SharePiece) -> None:
        """Keep a piece for a while."""
        key = piece.file, piece.chunk, piece.offset
        if len(piece.data) <= PIECE_BYTES:
            self._pieces[key] = piece
        if len(self._pieces) > PIECES_MAX:
            del self._pieces[next(iter(self._pieces))]
        asyncio.get_running_loop().call_later(KEEP_SECONDS, self._pieces.pop, key, None)
        self._arrival.set()
        self._arrival.clear()

    async def give(self, wanted: AskPiece, answer: Callable[[Shared], None]) -> None:
        """Answer another node, whose request may have overtaken the piece."""
        key = wanted.file, wanted.chunk, wanted.offset
        try:
            async with asyncio.timeout(ARRIVAL_SECONDS):
                while (piece := self._pieces.get(key)) is None:
                    await self._arrival.wait()
        except TimeoutError:
            answer(Shared(wanted.number, b"", b"", is_here=False))
        else:
            answer(Shared(wanted.number, bytes(piece.data), b""))
