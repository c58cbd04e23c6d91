"""Reads and writes Arrow's string views: 16 bytes for each text, which contain short texts.

The view of a longer text has its first 4 bytes, and its location (Arrow, "Variable-size Binary
View Layout"). Packed rows have the same bytes in words, with the length at the end (see
`packed_rows`).
"""

from __future__ import annotations

from typing import Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from quorate.sorting.rows.row_order import WORD_BITS, Integers, Places

INLINE_BYTES: Final = 12
"""Texts up to this length are short: their view contains them."""
LENGTH_SHIFT: Final = np.uint64(WORD_BITS - 8)
"""The length of a packed text is in the bits above these of its last word."""
TEXT_BITS: Final = np.uint64((1 << WORD_BITS - 8) - 1)
HALF: Final = np.uint64(WORD_BITS // 2)
HALF_BITS: Final = np.uint64((1 << WORD_BITS // 2) - 1)
VIEWS: Final = (pa.string_view(), pa.binary_view())


def lengths_of(views: pa.Array) -> npt.NDArray[np.uint32]:
    """Return the length of each text, in bytes."""
    return np.frombuffer(views.buffers()[1], np.uint32, 4 * len(views), 16 * views.offset)[::4]


def short(views: pa.Array) -> pa.Array | None:
    """Return texts as views that need no other memory, or None unless all are short."""
    if views.null_count or int(lengths_of(views).max(initial=0)) > INLINE_BYTES:
        return None
    return pa.Array.from_buffers(
        views.type, len(views), [None, views.buffers()[1]], 0, views.offset
    )


def is_short(column: pa.Array) -> bool:
    """Return whether a column was made by `short`."""
    return column.type in VIEWS and len(column.buffers()) == 2 and not column.null_count


def taken(column: pa.Array, places: Places) -> pa.Array:
    """Return the values at these positions. Arrow itself can't take views."""
    if not is_short(column):
        return column.take(pa.array(places))
    return pa.Array.from_buffers(
        column.type, len(places), [None, pa.py_buffer(_pairs(column)[places])]
    )


def _pairs(column: pa.Array) -> Integers:
    pairs = np.frombuffer(column.buffers()[1], np.uint64, 2 * len(column), 16 * column.offset)
    return pairs.reshape(-1, 2)


def write_words(column: pa.Array, words: Integers) -> None:
    """Write short texts as words. Each row of `words` gets one word of all texts."""
    pairs = _pairs(column).T
    np.right_shift(pairs[0], HALF, out=words[0])
    words[0] |= pairs[1] << HALF
    if len(words) > 1:
        np.right_shift(pairs[1], HALF, out=words[1])
        words[2:] = 0
    words[-1] |= pairs[0] << LENGTH_SHIFT


def write_views(words: Integers, views: Integers) -> None:
    """Write packed texts as views. Those of longer texts still lack the position of the text."""
    first, last = words[0], words[-1]
    second = words[1] << HALF if len(words) > 1 else 0
    if len(words) == 1:
        first = first & TEXT_BITS
    views[:, 0] = (last >> LENGTH_SHIFT) | (first << HALF)
    views[:, 1] = (first >> HALF) | second
