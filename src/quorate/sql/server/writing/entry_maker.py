"""Turns the effects of a transaction into one log entry, or into chunks and a last entry."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from itertools import chain
from typing import Final

from quorate.errors import LimitExceeded
from quorate.sql.entry import ENTRY_BYTES_MAX, Chunk, Effect, Part, Spooled, encode_entry
from quorate.sql.server.applying.spool import frame

CHUNK_BYTES: Final = 2 * 1024 * 1024


def first_effects(effects: Iterator[Effect]) -> tuple[list[bytes], bool]:
    """Return as many effects as an entry can have, and whether these are all.

    They are encoded, since small rows take ten times as much memory as objects.
    """
    taken, room = [], ENTRY_BYTES_MAX
    for effect in map(encode_entry, effects):
        taken.append(effect)
        room -= len(effect)
        if room < 0:
            return taken, False
    return taken, True


def too_large(reason: str) -> LimitExceeded:
    """Return the error for a transaction that has to fit into one entry, and does not."""
    return LimitExceeded(
        f"the transaction changes over {ENTRY_BYTES_MAX} bytes, the limit {reason}: change fewer "
        "rows at once, and split a large value into several rows"
    )


def in_chunks(first: list[bytes], rest: Iterator[Effect]) -> Generator[Part]:
    """Return the only part of each entry of a large transaction. `first` is emptied."""
    first.reverse()
    buffer, count, effects = bytearray(), 0, 0
    for effect in chain((first.pop() for _ in range(len(first))), map(encode_entry, rest)):
        buffer += frame(effect)
        effects += 1
        while len(buffer) >= CHUNK_BYTES:
            yield Chunk(count, bytes(buffer[:CHUNK_BYTES]))
            del buffer[:CHUNK_BYTES]
            count += 1
    if buffer:
        yield Chunk(count, bytes(buffer))
    yield Spooled(effects)
