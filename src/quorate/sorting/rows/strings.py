"""Byte strings in memory, such as lines and encoded keys: reads, hashes and gathers them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from quorate.sorting.formats import Lines
from quorate.sorting.plan import ROW_BYTES
from quorate.sorting.rows.row_hashes import BLOCK_BYTES, Bytes, mixed, sums_of_texts, words_from
from quorate.sorting.rows.row_order import WORD_BITS, WORD_BYTES, Integers, Places, stable_order
from quorate.sorting.workers.tasks import Tally

LARGE: Final = pa.large_binary()
STEP: Final = 1 << 15
NEWLINE: Final = 10
SEARCHED_BYTES: Final = 1 << 18
GATHERED_BYTES: Final = 1 << 20
"""How many bytes are gathered at once: enough for a write, and few enough for the cache."""


class Strings:
    """Byte strings in one array. None of them is another one followed by zeros.

    `padded` has at least BLOCK_BYTES after the last string, with any content.
    """

    ending = 0
    """The number of bytes at the end of each string that don't count."""

    def __init__(self, padded: Bytes, offsets: Places) -> None:
        self.offsets = offsets
        self.padded = padded

    def __len__(self) -> int:
        return len(self.offsets) - 1

    @cached_property
    def length(self) -> int:
        """The length of the longest string, in bytes."""
        return int(np.diff(self.offsets).max()) - self.ending

    @cached_property
    def _shortest(self) -> int:
        return int(np.diff(self.offsets).min()) - self.ending

    def words(self, start: int, places: Places | None) -> Integers:
        """Return 8 bytes of each string from `start` on, as integers that sort like the strings."""
        words = np.empty(len(self) if places is None else len(places), np.uint64)
        inside = start + WORD_BYTES <= self._shortest
        for step in range(0, len(words), STEP):
            part = words[step : step + STEP]
            chosen = slice(step, step + len(part)) if places is None else places[step : step + STEP]
            begins = self.offsets[:-1][chosen] + start
            part[:] = next(words_from(self.padded, begins))
            self._prepare(part.view(np.uint8))
            if not inside:
                ends = self.offsets[1:][chosen] - self.ending
                behind = np.maximum(WORD_BITS - 8 * (ends - begins), 0).view(np.uint64)
                part <<= behind
                part >>= behind
            if np.little_endian:
                part.byteswap(inplace=True)
        return words

    def reach(self, start: int) -> int:
        """Return where the bytes of `words(start)` end."""
        return start + WORD_BYTES

    def _prepare(self, octets: Bytes) -> None:
        """Change the bytes so that none equals the end of a string."""

    def shared_length(self, before: Places, after: Places, start: int) -> int:
        """Return how many bytes from `start` on are equal in each of these pairs of strings."""
        shared = self.length
        for one, other in zip(before.tolist(), after.tolist(), strict=True):
            first, second = self.string(one)[start:], self.string(other)[start:]
            shared = min(shared, len(first), len(second))
            for step in range(0, shared, STEP):
                end = min(shared, step + STEP)
                differing = np.flatnonzero(first[step:end] != second[step:end])
                if len(differing):
                    shared = step + int(differing[0])
                    break
        return shared

    def identities(self) -> Integers | None:
        """Return a hash of each string, or None if comparing the strings is faster."""
        return self.hashes if self.length > BLOCK_BYTES else None

    @cached_property
    def hashes(self) -> Integers:
        """A hash of each string, including its ending."""
        return mixed(sums_of_texts(self.padded, self.offsets))

    def key(self, place: int) -> bytes:
        """Return one string."""
        return self.string(place).tobytes()

    def string(self, place: int) -> Bytes:
        """Return one string as an array of bytes."""
        begin, end = self.offsets[place], self.offsets[place + 1 if place >= 0 else len(self)]
        return self.padded[begin : end - self.ending]


def strings_of(arrays: Sequence[pa.LargeBinaryArray]) -> Strings:
    """Join arrays of encoded keys into strings that can be sorted."""
    sizes = [span_of(array) for array in arrays]
    padded = np.empty(sum(end - begin for begin, end in sizes) + BLOCK_BYTES, np.uint8)
    offsets = np.zeros(sum(map(len, arrays)) + 1, np.int64)
    filled = count = 0
    for array, (begin, end) in zip(arrays, sizes, strict=True):
        if len(array):
            padded[filled : filled + end - begin] = data_of(array)[begin:end]
            offsets[count + 1 : count + 1 + len(array)] = offsets_of(array)[1:] + (filled - begin)
        filled += end - begin
        count += len(array)
    return Strings(padded, offsets)


def binary_array(data: Bytes, offsets: Places) -> pa.LargeBinaryArray:
    """Return byte strings as an Arrow array, without copying them."""
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(data)]
    return pa.LargeBinaryArray.from_buffers(LARGE, len(offsets) - 1, buffers)


def positions(places: Places) -> pa.Int64Array:
    """Return positions as an Arrow array. `pa.array` would do the same, but import pandas first."""
    together = pa.py_buffer(np.ascontiguousarray(places, np.int64))
    return pa.Int64Array.from_buffers(pa.int64(), len(places), [None, together])


def offsets_of(array: pa.LargeBinaryArray) -> Places:
    """Return where each string begins in the data, and where the last one ends."""
    every = np.frombuffer(array.buffers()[1], np.int64)
    return every[array.offset : array.offset + len(array) + 1]


def span_of(array: pa.LargeBinaryArray) -> tuple[int, int]:
    """Return where the first string begins in the data, and where the last one ends."""
    if not len(array):
        return 0, 0
    offsets = offsets_of(array)
    return int(offsets[0]), int(offsets[-1])


def data_of(array: pa.LargeBinaryArray) -> Bytes:
    """Return the data that contains the strings."""
    buffer = array.buffers()[2]
    return np.empty(0, np.uint8) if buffer is None else np.frombuffer(buffer, np.uint8)


class LineTable(Strings):
    """Lines of text, each with its newline.

    The end of a line must sort before a NUL. Lines contain no other newline, so the bytes below it
    are raised by one to compare them. Then 0 means the end of a line.
    """

    ending = 1

    @property
    def data(self) -> Bytes:
        """The bytes of all lines."""
        return self.padded[: int(self.offsets[-1])]

    def _prepare(self, octets: Bytes) -> None:
        octets += octets < NEWLINE

    def identities(self) -> Integers:
        """Return a hash of each line. The tally needs it anyway."""
        return self.hashes

    def tally(self) -> Tally:
        """Return the number of lines, and the sum of their hashes."""
        return Tally(len(self), int(self.hashes.sum()))

    def chosen(self, places: Places) -> LineTable:
        """Return the lines at these positions."""
        return LineTable(*take_rows(self.padded, self.offsets, places))

    def sorted(self) -> Iterator[LineTable]:
        """Yield the sorted lines, a part at a time. Each table is valid until the next."""
        for _, padded, offsets in gather(self.padded, self.offsets, stable_order(self)):
            yield LineTable(padded, offsets)


def tables_of(_kind: Lines, padded: Bytes, size: int, budget: int) -> Iterator[LineTable]:
    """Yield tables of lines. Each fits into the memory budget together with all bytes."""
    most = max(1, (budget - size) // ROW_BYTES)
    begin = 0
    while begin < size:
        ends = ends_of(padded[begin:size], most)
        yield LineTable(padded[begin:], np.concatenate(([0], ends)))
        begin += int(ends[-1])


def ends_of(data: Bytes, most: int) -> Places:
    """Return where the first lines end, for at most `most` lines."""
    found: list[Places] = []
    count = 0
    for start in range(0, len(data), SEARCHED_BYTES):
        ends = np.flatnonzero(data[start : start + SEARCHED_BYTES] == NEWLINE)[: most - count]
        found.append(ends + (start + 1))
        count += len(ends)
        if count == most:
            break
    # Only a damaged run has no newline at its end. The check of the bucket finds this.
    return np.concatenate(found) if count else np.array([len(data)])


def gather(padded: Bytes, offsets: Places, order: Places) -> Iterator[tuple[Places, Bytes, Places]]:
    """Yield rows in this order, a part at a time: their positions, bytes, and where each begins.

    The bytes are padded like those of the input, and valid until the next part.
    """
    reached = np.cumsum(np.diff(offsets)[order])
    # The padding counts as a further row, which is gathered after the rows of each part.
    rows = binary_array(padded, np.append(offsets, offsets[-1] + BLOCK_BYTES))
    begin = written = 0
    while begin < len(order):
        end = int(np.searchsorted(reached, written + GATHERED_BYTES, "right"))
        if end > begin:
            places = positions(np.append(order[begin:end], len(order)))
            _, found, data = pc.take(rows, places, boundscheck=False).buffers()
            begins = np.frombuffer(found, np.int64, end - begin + 1)
            yield order[begin:end], np.frombuffer(data, np.uint8), begins
        else:
            # A row longer than GATHERED_BYTES is not copied.
            end = begin + 1
            first, last = offsets[order[begin]], offsets[order[begin] + 1]
            yield order[begin:end], padded[first:], np.array([0, last - first])
        begin, written = end, int(reached[end - 1])


def take_rows(padded: Bytes, offsets: Places, places: Places) -> tuple[Bytes, Places]:
    """Return the padded bytes of the rows at these positions, and where each begins."""
    strings = strings_of([binary_array(padded, offsets).take(positions(places))])
    return strings.padded, strings.offsets
