"""Cuts a long sequence of records into blocks, each of which is a MessagePack array.

The records themselves say where a block ends. So a change of one record changes one block, and the
next backup finds the others again.

Keys, maps, directories, topics and persistent znodes are saved in this way.
"""

from __future__ import annotations

from typing import Final

import msgspec
from google_crc32c import value as checksum

from quorate.backup.blocks import BlockWriter
from quorate.backup.manifest import Item

BLOCK_BYTES: Final = 256 * 1024
"""The average size of a block."""
BLOCK_BYTES_MAX: Final = 1024 * 1024

_encode: Final = msgspec.msgpack.Encoder().encode


class RecordWriter:
    """Writes the content of one item."""

    def __init__(self, blocks: BlockWriter) -> None:
        self.count: int = 0
        self._blocks = blocks
        self._held: list[msgspec.Raw] = []
        self._held_bytes = self._size = 0
        self._digests = bytearray()

    async def add(self, record: object) -> None:
        """Add a record."""
        encoded = _encode(record)
        self._held.append(msgspec.Raw(encoded))
        self._held_bytes += len(encoded)
        self.count += 1
        if checksum(encoded) % BLOCK_BYTES < len(encoded) or self._held_bytes >= BLOCK_BYTES_MAX:
            await self._flush()

    async def finish(self, name: bytes, note: bytes = b"") -> Item:
        """Return the item with all records."""
        if self._held:
            await self._flush()
        return Item(name, self.count, self._size, bytes(self._digests), note)

    async def _flush(self) -> None:
        self._digests += await self._blocks.put(_encode(self._held))
        self._size += self._held_bytes
        self._held, self._held_bytes = [], 0
