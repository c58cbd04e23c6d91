"""Names the place of a row in a file as editors do: by its line."""

from __future__ import annotations

from typing import Final

from quorate.runtime.blocks.client import read_into

BLOCK_BYTES: Final = 4 << 20


def place_of(path: str, offset: int) -> str:
    """Return the file and the line of the row that begins at an offset."""
    block = bytearray(BLOCK_BYTES)
    newlines = done = 0
    while done < offset:
        read = read_into(path, done, memoryview(block)[: min(BLOCK_BYTES, offset - done)])
        if not read:
            break
        newlines += block.count(b"\n", 0, read)
        done += read
    return f"{path}, line {newlines + 1}"
