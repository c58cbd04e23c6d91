"""Hashes each row of a table, whatever the types of its columns.

The hash of a row is the sum of its words, each multiplied by its own factor, with a nonlinear last
step (as in `row_hashes`). The values of a list are mixed with their positions, and a null has its
own value. So the hash depends on the content of the row, and not on the layout in memory.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import numpy as np
import pyarrow as pa

from quorate.sorting.rows.key_encoding import is_text, plain
from quorate.sorting.rows.row_hashes import BLOCK_BYTES, STEP, Bytes, factors, mixed, sums_of_texts
from quorate.sorting.rows.row_order import Integers, Places
from quorate.sorting.rows.strings import LARGE

NULL: Final = np.uint64(0xD1B54A32D192ED03)
WORD_BYTES: Final = 8
INTEGER_WIDTHS: Final = (1, 2, 4, 8)
HASHED_ROWS: Final = 1 << 14
"""How many rows are hashed at once: they stay in the processor's cache."""


def hashes_of_rows(batch: pa.RecordBatch) -> Integers:
    """Return a hash of each row. Raises TypeError for an unknown type."""
    return _together(batch.columns, len(batch))


def sum_of_rows(batch: pa.RecordBatch) -> int:
    """Return the sum of the hashes of all rows."""
    steps = range(0, len(batch) if batch.num_columns else 0, HASHED_ROWS)
    sums = (int(hashes_of_rows(batch[begin : begin + HASHED_ROWS]).sum()) for begin in steps)
    return sum(sums) % (1 << 64)


def _together(columns: list[pa.Array], count: int) -> Integers:
    return mixed(sums_of_columns(enumerate(columns, 1), count))


def sums_of_columns(columns: Iterable[tuple[int, pa.Array]], count: int) -> Integers:
    """Return what numbered columns add to the hashes of `count` rows."""
    sums = np.zeros(count, np.uint64)
    for number, column in columns:
        values = _hashes(column)
        values *= factors(number, 1)
        sums += values
    return sums


def _hashes(array: pa.Array) -> Integers:
    array = plain(array)
    kind = array.type
    if pa.types.is_null(kind):
        return np.full(len(array), NULL)
    if pa.types.is_struct(kind):
        # The fields don't tell whether the struct itself is a null: this is handled below.
        hashes = _together([array.field(place) for place in range(kind.num_fields)], len(array))
    elif pa.types.is_fixed_size_list(kind):
        bounds = np.arange(array.offset, array.offset + len(array) + 1) * kind.list_size
        hashes = _hashes_of_lists(array.values, bounds)
    elif pa.types.is_map(kind) or pa.types.is_list(kind) or pa.types.is_large_list(kind):
        bounds = array.offsets.to_numpy().astype(np.int64)
        hashes = _hashes_of_lists(_elements(array), bounds)
    elif pa.types.is_boolean(kind):
        hashes = _hashes_of_words(array.cast(pa.uint8()))
    elif is_text(kind):
        hashes = sums_of_texts(*texts_of(array))
    else:
        hashes = _hashes_of_words(array)
    if array.null_count:
        hashes[array.is_null().to_numpy(zero_copy_only=False)] = NULL
    return hashes


def _elements(array: pa.Array) -> pa.Array:
    if not pa.types.is_map(array.type):
        return array.values
    return pa.StructArray.from_arrays([array.keys, array.items], ["key", "value"])


def _hashes_of_lists(elements: pa.Array, bounds: Places) -> Integers:
    """Return for each list the sum of its elements' hashes, each mixed with its position."""
    first = int(bounds[0])
    lengths = np.diff(bounds)
    places = np.arange(first, int(bounds[-1])) - np.repeat(bounds[:-1], lengths)
    hashes = _hashes(elements.slice(first, len(places)))
    sums = np.zeros(len(places) + 1, np.uint64)
    np.cumsum(mixed(hashes + places.astype(np.uint64) * np.uint64(STEP)), out=sums[1:])
    reached = sums[bounds - first]
    return mixed(reached[1:] - reached[:-1] + lengths.astype(np.uint64))


def texts_of(array: pa.Array) -> tuple[Bytes, Places]:
    """Return the bytes of all texts, and where each begins and the last one ends.

    At least BLOCK_BYTES follow, with any content.
    """
    if not len(array):
        return np.zeros(BLOCK_BYTES, np.uint8), np.zeros(1, np.int64)
    if pa.types.is_string_view(array.type) or pa.types.is_binary_view(array.type):
        array = array.cast(LARGE)
    _, found, data = array.buffers()
    wide = pa.types.is_large_string(array.type) or pa.types.is_large_binary(array.type)
    every: Places = np.frombuffer(found, np.int64 if wide else np.int32)
    offsets = every[array.offset : array.offset + len(array) + 1].astype(np.int64)
    octets = np.frombuffer(data or b"", np.uint8)
    if offsets[-1] + BLOCK_BYTES > len(octets):
        octets = np.concatenate((octets[offsets[0] : offsets[-1]], np.zeros(BLOCK_BYTES, np.uint8)))
        offsets -= offsets[0]
    return octets, offsets


def _hashes_of_words(array: pa.Array) -> Integers:
    """Return the hashes of values of a fixed length."""
    width = array.type.bit_width // 8
    begin = array.offset * width
    if width in INTEGER_WIDTHS:
        values = np.frombuffer(array.buffers()[1], f"<u{width}", len(array), begin)
        return _folded(values.astype(np.uint64), 1)
    data = np.frombuffer(array.buffers()[1], np.uint8, len(array) * width, begin)
    words = np.zeros((len(array), -(-width // WORD_BYTES) * WORD_BYTES), np.uint8)
    words[:, :width] = data.reshape(-1, width)
    hashes = np.zeros(len(array), np.uint64)
    for number, column in enumerate(words.view("<u8").T, 1):
        hashes += _folded(column.copy(), number)
    return hashes


def _folded(words: Integers, number: int) -> Integers:
    """Multiply words by the factor of their position, in place.

    The higher half of a word is combined with the lower one, since only the lower half affects all
    bits of a product.
    """
    words ^= words >> np.uint64(32)
    words *= factors(number, 1)
    return words
