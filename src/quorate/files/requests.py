"""Requests of clients about the chunks of files, and the nodes' responses.

The names of files are keys of the store. Clients ask only for the path of a renamed file.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from quorate.kv.requests import Failed, encode

SERVICE: Final = "files"
"""Nodes that name it among their services know of numbers of copies other than three."""
PIECE_BYTES: Final = 1024 * 1024
"""How much of a chunk a message has at most. It is a multiple of a block."""
LOCATES: Final = 2
"""The version of the service from which nodes know `LocateFile`."""
RETAINS: Final = 3
"""The version from which their gateways for S3 know object lock, and conditions in policies."""
SHARES: Final = 4
"""The version from which they know `SharePiece` and `TakePiece`, and the messages for those."""


class WriteChunk(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=400):
    """Writes a piece of a chunk. The answer to the last piece says that the chunk is on disk."""

    id: int
    file: bytes
    """The id of the file's bytes."""
    chunk: int
    offset: int
    sums: bytes
    """The CRC32C of each block."""
    ends: bool
    permit: int
    """The permit without which the file can't be published any more."""
    birth: int
    """A revision of the store at which that permit existed."""
    data: memoryview = memoryview(b"")
    """It comes last, so that clients can send it without a copy: see `encode_write`."""


class ReadChunk(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=401):
    """Asks for some blocks of a chunk. Without a size and `verify`, it holds the file's bytes."""

    id: int
    file: bytes
    chunk: int
    offset: int
    """Where a block begins."""
    size: int
    verify: bool = False
    """Whether the node compares the checksums too, to learn of damage. Older ones ignore it."""


class DropChunks(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=402):
    """Deletes the chunks of a file that was given up before it was published."""

    id: int
    file: bytes


class DescribeDisk(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=403):
    """Asks how much space a node has for files."""

    id: int


class LocateFile(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=404):
    """Asks for the path of an open file."""

    id: int
    identity: bytes
    key: bytes
    """The last known key of its entry. A file that was not renamed itself is only found by it."""


class SharePiece(WriteChunk, frozen=True, tag=405):
    """Also lets the node keep the bytes for the chunk's other nodes."""


class TakePiece(WriteChunk, frozen=True, tag=406):
    """Comes without its data, which the node gets from the node `source`."""

    source: int = 0


ChunkRequest: TypeAlias = WriteChunk | ReadChunk | DropChunks | DescribeDisk
FileRequest: TypeAlias = ChunkRequest | LocateFile
FILE_REQUESTS: Final = (WriteChunk, ReadChunk, DropChunks, DescribeDisk, LocateFile)


class ChunkWritten(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=400):
    """The node has the piece, and the whole chunk is on disk if it was the last one."""

    id: int
    copies: int = 0
    """The cluster's number of copies, which the writer may not know yet. 0: it is not told."""


class ChunkBlocks(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=401):
    """Some blocks, with the CRC32C of each. Fewer than asked for at the end of the chunk."""

    id: int
    data: memoryview
    """A part of the received message, which is not copied."""
    sums: bytes


class DiskState(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=402):
    """The disk of a node's files, in bytes, and the chunks on it."""

    id: int
    total: int
    free: int
    used: int
    """The bytes of all chunks, also of those that are deleted soon."""
    chunks: int


class FilePath(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=403):
    """Where a file was at a revision of the store. Without names, the user could not reach it."""

    id: int
    revision: int
    names: tuple[bytes, ...]


class Missing(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=404):
    """The node did not get the data for a `TakePiece`. They `may_come` if the source answers."""

    id: int
    may_come: bool


FileAnswer: TypeAlias = ChunkWritten | ChunkBlocks | DiskState | FilePath | Missing
FileResponse: TypeAlias = FileAnswer | Failed


def encode_blocks(answer: ChunkBlocks) -> tuple[bytes, memoryview, bytes]:
    """Return the encoded answer in three parts, so that its data are not copied."""
    sums = encode(answer.sums)
    empty = encode(msgspec.structs.replace(answer, data=memoryview(b"")))
    head = empty[: -len(sums) - 2] + b"\xc6" + len(answer.data).to_bytes(4)
    return head, answer.data, sums


def encode_write(request: WriteChunk, data: bytes) -> bytes:
    """Return the encoded request up to its data, which must be empty in `request`."""
    # Empty data are two bytes at the end. A longer length takes five (bin 32 of MessagePack).
    return encode(request)[:-2] + b"\xc6" + len(data).to_bytes(4)
