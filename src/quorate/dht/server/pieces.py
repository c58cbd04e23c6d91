"""Reads many values in pieces of a limited size, though their sizes are not known before."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Final, Generic, TypeVar

from quorate.kv.commands import Refusal
from quorate.runtime.disk.storage import Storage

PIECE_BYTES: Final = 1024 * 1024
"""A message between owners ends with the record that reaches this size."""
RESPONSE_BYTES: Final = 8 * 1024 * 1024
"""The same for a response to a client."""
FIRST_COUNT: Final = 16
GROWTH: Final = 4
"""A piece is for at most so many times the keys of the one before it."""
PAGE_MAX: Final = 1_000

Value = TypeVar("Value")


class PiecewiseRead(Generic[Value]):
    """Reads keys in their order. `done` gets the values up to the one that reaches `enough` bytes.

    `read` returns the values of some keys, or of the first ones, but at least one.
    """

    def __init__(
        self,
        keys: Sequence[bytes],
        read: Callable[[Sequence[bytes], Callable[[Sequence[Value] | Refusal], None]], None],
        size_of: Callable[[Value], int],
        enough: int,
        done: Callable[[Sequence[Value] | Refusal], None],
    ) -> None:
        self._keys = keys
        self._read = read
        self._size_of = size_of
        self._room = enough
        self._done = done
        self._values: list[Value] = []
        self._most = 0

    def begin(self, first: int, most: int) -> None:
        """Ask for `first` keys, and never for more than `most` at a time."""
        self._most = most
        self._next(first)

    def _next(self, count: int) -> None:
        start = len(self._values)
        if start == len(self._keys) or self._room <= 0:
            self._done(self._values)
        else:
            self._read(self._keys[start : start + count], self._took)

    def _took(self, piece: Sequence[Value] | Refusal) -> None:
        if isinstance(piece, Refusal):
            self._done(piece)
            return
        sizes = list(accumulate(map(self._size_of, piece)))
        self._values += piece[: bisect_left(sizes, self._room) + 1]
        self._room -= sizes[-1]
        self._next(min(GROWTH * len(piece), self._most))


def pairs_under(
    storage: Storage, prefix: bytes, after: bytes, most: int = PAGE_MAX
) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the pairs after a key, in pages that grow only while the records are small."""
    count = min(FIRST_COUNT, most)
    while True:
        page = storage.scan(prefix, after, count)
        yield from page
        if len(page) < count:
            return
        fitting = count * PIECE_BYTES // (sum(len(record) for _, record in page) + 1)
        after, count = page[-1][0], min(GROWTH * count, fitting + 1, most)


def next_piece(
    storage: Storage, prefix: bytes, after: bytes, limit: int
) -> tuple[list[tuple[bytes, bytes]], bool]:
    """Return up to `limit` pairs after a key, as far as a piece goes, and if more may follow."""
    pairs, size = [], 0
    for pair in pairs_under(storage, prefix, after, limit):
        pairs.append(pair)
        size += len(pair[1])
        if len(pairs) >= limit or size >= PIECE_BYTES:
            return pairs, True
    return pairs, False
