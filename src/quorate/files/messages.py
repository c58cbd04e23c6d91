"""What nodes send each other about the chunks of files."""

from __future__ import annotations

from typing import TypeAlias

import msgspec


class AskPiece(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=140):
    """Asks for a piece of a chunk."""

    number: int
    """The answer repeats it."""
    file: bytes
    chunk: int
    offset: int


class Piece(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=141):
    """A piece of a chunk; one without data ends the chunk."""

    number: int
    data: bytes
    sums: bytes
    is_here: bool = True
    """Whether the sender has the chunk."""


class TakeChunk(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=142):
    """Asks a node to get a chunk from another one. An entry will list it if that succeeds."""

    number: int
    file: bytes
    chunk: int
    source: int
    entry: bytes
    """The key of the entry."""
    revision: int
    """The revision of the entry before that."""
    wants_progress: bool = False


class Taken(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=143):
    """Says whether the sender has a chunk now."""

    number: int
    is_here: bool
    goes_on: bool = False
    """Whether it is still arriving. The node that asked then asks again."""


class ReplaceEntry(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=144):
    """Asks the store's leader to replace an entry, unless it has changed since a revision."""

    key: bytes
    revision: int
    value: bytes


class AskShared(AskPiece, frozen=True, tag=145):
    """Asks for the data of a `SharePiece`."""


class Shared(Piece, frozen=True, tag=146):
    """The answer to that. It has no checksums, because the client's count."""


FileMessage: TypeAlias = AskPiece | Piece | TakeChunk | Taken | ReplaceEntry
FILE_MESSAGES = (AskPiece, Piece, TakeChunk, Taken, ReplaceEntry, AskShared, Shared)
