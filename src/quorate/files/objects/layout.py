"""How an extent is cut into objects, what they are called, and what is in them.

An object is a run of blocks, each followed by its checksum. So one request reads any part with its
checksums. A checksum is the block's CRC32C, mixed with a hash of the extent's id and the block's
number: the right bytes under a wrong name, or at a wrong place, count as damaged.
"""

from __future__ import annotations

import re
from hashlib import blake2b
from typing import Final

from google_crc32c import value as checksum

from quorate.files.entries import BLOCK_BYTES
from quorate.files.objects.keys import NONCE_BYTES, new_extent_id, permit_of

OBJECT_BYTES: Final = 4 * 1024 * 1024
"""How much of an extent an object has at most."""
SUM_BYTES: Final = 4
DATA: Final = "data"
_NAME: Final = re.compile(r"data/([0-9a-f]{2})/([0-9a-f]{14})/([0-9a-f]{24})-\d+(\.[0-9a-f]+)?")


def directory_of(permit: int) -> str:
    """Return the directory with all objects that were written under a permit."""
    digits = f"{permit:016x}"
    return f"{DATA}/{digits[:2]}/{digits[2:]}"


def name_of(extent: bytes, number: int) -> str:
    """Return the name of one of an extent's objects."""
    return f"{directory_of(permit_of(extent))}/{extent[:NONCE_BYTES].hex()}-{number}"


def objects_of(extent: bytes, size: int) -> dict[str, int]:
    """Return the names of all objects of an extent, and how many bytes are stored in each."""
    return {
        name_of(extent, start // OBJECT_BYTES): stored_bytes(min(OBJECT_BYTES, size - start))
        for start in range(0, size, OBJECT_BYTES)
    }


def extent_in(name: str) -> tuple[bytes, bool] | None:
    """Return the extent of an object, and whether the name is a temporary one. None: not ours."""
    found = _NAME.fullmatch(name)
    if found is None:
        return None
    return new_extent_id(bytes.fromhex(found[3]), int(found[1] + found[2], 16)), bool(found[4])


def stored_bytes(size: int) -> int:
    """Return how much room some bytes take with their checksums."""
    return size + -(-size // BLOCK_BYTES) * SUM_BYTES


def encode(extent: bytes, start: int, data: bytes) -> bytes:
    """Return what is stored of an extent's bytes from `start` on, where a block begins."""
    view, parts = memoryview(data), list[bytes | memoryview]()
    for first in range(0, len(view), BLOCK_BYTES):
        block = view[first : first + BLOCK_BYTES]
        mixed = checksum(block) ^ _mask(extent, start + first)
        parts += block, mixed.to_bytes(SUM_BYTES, "little")
    return b"".join(parts)


def decode(extent: bytes, start: int, stored: bytes) -> tuple[bytes, bytes]:
    """Return the blocks that were stored from `start` on, and the plain CRC32C each must have."""
    view, blocks, sums = memoryview(stored), list[memoryview](), list[bytes]()
    for first in range(0, len(view) - SUM_BYTES, BLOCK_BYTES + SUM_BYTES):
        both = view[first : first + BLOCK_BYTES + SUM_BYTES]
        mask = _mask(extent, start + len(blocks) * BLOCK_BYTES)
        blocks.append(both[:-SUM_BYTES])
        plain = int.from_bytes(both[-SUM_BYTES:], "little") ^ mask
        sums.append(plain.to_bytes(SUM_BYTES, "little"))
    return b"".join(blocks), b"".join(sums)


def _mask(extent: bytes, start: int) -> int:
    return int.from_bytes(blake2b(extent + start.to_bytes(8), digest_size=SUM_BYTES).digest())
