"""Sorts rows by their columns, or by the encoded keys that are stored next to them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from quorate.sorting.columns.hashes import sum_of_rows
from quorate.sorting.columns.packed_rows import (
    Layout,
    Rows,
    columns_of,
    joined,
    key_of,
    layout_of,
    unpack_with_hashes,
)
from quorate.sorting.formats import Columns, Key, Keyed
from quorate.sorting.rows.key_encoding import (
    Unsigned,
    encode,
    is_text,
    null_marks,
    numbers,
    octets,
    plain,
)
from quorate.sorting.rows.row_hashes import BLOCK_BYTES, mixed
from quorate.sorting.rows.row_order import WORD_BYTES, Integers, Keys, Places, stable_order
from quorate.sorting.rows.strings import LARGE, Strings, strings_of
from quorate.sorting.workers.tasks import Tally

GATHERED_BYTES: Final = 8 << 20
"""Gathering smaller parts takes longer."""
UNEVEN_MAX: Final = 1.5
"""Rows count as equally long if the longest has at most this many times the average size."""
OFFSET_BYTES: Final = 8
"""The memory of a text, beside its bytes."""
LAST: Final = np.uint64((1 << 64) - 1)


class ColumnTable:
    """The rows of a batch. For text formats, the last column contains the encoded keys."""

    def __init__(self, kind: Keyed, batch: pa.RecordBatch) -> None:
        self.batch = batch
        self._kind = kind
        self._layout = layout_of(batch.schema)

    def __len__(self) -> int:
        return len(self.batch)

    @cached_property
    def _keys(self) -> Keys:
        if not isinstance(self._kind, Columns):
            return strings_of([self.batch.columns[-1]])
        columns = self._key_columns() if self._layout is None else self._packed_keys(self._layout)
        return ColumnKeys(columns, self._kind.keys)

    def _packed_keys(self, layout: Layout) -> list[pa.Array | Rows]:
        assert isinstance(self._kind, Columns), "the keys of text are encoded"
        numbers = [layout.whole.get_field_index(key.column) for key in self._kind.keys]
        return [key_of(self.batch, layout, number) for number in numbers]

    def _key_columns(self) -> list[pa.Array]:
        assert isinstance(self._kind, Columns), "the keys of text are encoded"
        if (layout := self._layout) is None:
            return [self.batch.column(key.column) for key in self._kind.keys]
        numbers = [layout.whole.get_field_index(key.column) for key in self._kind.keys]
        return columns_of(self.batch, layout, numbers)

    @property
    def length(self) -> int:
        """The length of the longest key, in bytes."""
        return self._keys.length

    def words(self, start: int, places: Places | None) -> Integers:
        """Return 8 bytes of each key from `start` on, as integers that sort like the keys."""
        return self._keys.words(start, places)

    def reach(self, start: int) -> int:
        """Return where the bytes of `words(start)` end."""
        return self._keys.reach(start)

    def identities(self) -> Integers | None:
        """Return a hash of each key, or None if comparing the keys is faster."""
        return self._keys.identities()

    def shared_length(self, before: Places, after: Places, start: int) -> int:
        """Return a number of bytes from `start` on that are surely equal in each of these pairs."""
        return self._keys.shared_length(before, after, start)

    def encoded(self) -> pa.LargeBinaryArray:
        """Return the keys as byte strings, which can be compared with those of other tables."""
        if isinstance(self._kind, Columns):
            return encode(self._key_columns(), self._kind.keys)
        return self.batch.columns[-1]

    def key(self, place: int) -> bytes:
        """Return one key as a byte string."""
        row = place % len(self)
        key: bytes = ColumnTable(self._kind, self.batch[row : row + 1]).encoded()[0].as_py()
        return key

    @property
    def rows(self) -> pa.RecordBatch:
        """The rows as they were read."""
        return self._unpacked[0]

    @cached_property
    def _unpacked(self) -> tuple[pa.RecordBatch, int]:
        """The rows as they were read, and the sum of their hashes."""
        if self._layout is not None:
            return unpack_with_hashes(self.batch, self._layout)
        rows = self.batch
        if not isinstance(self._kind, Columns):
            rows = rows.select(range(rows.num_columns - 1))
        return rows, sum_of_rows(rows)

    def chosen(self, places: Places) -> ColumnTable:
        """Return the rows at these positions."""
        return ColumnTable(self._kind, self.batch.take(pa.array(places)))

    def tally(self) -> Tally:
        """Return the number of rows, and the sums of their hashes and of those of stored keys."""
        rows, total = self._unpacked
        kept = self.batch.select(range(rows.num_columns, self.batch.num_columns))
        return Tally(len(self), total, sum_of_rows(kept))


def sorted_tables(kind: Keyed, batches: list[pa.RecordBatch], size: int) -> Iterator[ColumnTable]:
    """Yield the sorted rows of batches, about `size` bytes at a time. Empties the list."""
    if not batches:
        return
    whole = joined(batches)
    batches.clear()
    order = stable_order(ColumnTable(kind, whole))
    yield from gather(kind, whole, row_sizes(whole), order, size)


def gather(
    kind: Keyed, whole: pa.RecordBatch, sizes: int | Places, order: Places, size: int
) -> Iterator[ColumnTable]:
    """Yield the rows at these positions, about `size` bytes at a time.

    `sizes` is the result of `row_sizes`.
    """
    columns = whole.columns
    reached = _reached(sizes, order)
    begin = written = 0
    while begin < len(order):
        # Gather a large part and divide it: this is faster than gathering many small parts.
        end = _end(reached, begin, written + max(size, GATHERED_BYTES))
        places = pa.array(order[begin:end])
        part = pa.RecordBatch.from_arrays(
            [pc.take(column, places, boundscheck=False) for column in columns], schema=whole.schema
        )
        first = begin
        while begin < end:
            last = min(end, _end(reached, begin, written + size))
            yield ColumnTable(kind, part[begin - first : last - first])
            begin, written = last, int(reached[last - 1])


def _end(reached: Places, begin: int, size: int) -> int:
    """Return the end of the rows that have `size` bytes in total. There is at least one row."""
    return max(begin + 1, int(np.searchsorted(reached, size, "right")))


def _reached(sizes: int | Places, order: Places) -> Places:
    """Return the total size of all rows up to each one in this order, or slightly more."""
    if isinstance(sizes, int):
        return np.arange(sizes, sizes * (len(order) + 1), sizes)
    return np.cumsum(sizes[order])


def size_of(sizes: int | Places, places: Places) -> int:
    """Return the size of the rows at these positions. `sizes` is the result of `row_sizes`."""
    return sizes * len(places) if isinstance(sizes, int) else int(sizes[places].sum())


def row_sizes(rows: pa.RecordBatch) -> int | Places:
    """Return the size of each row, or the largest size if all rows are about equally long."""
    texts = [column for column in rows.columns if is_text(column.type)]
    others = (column for column in rows.columns if not is_text(column.type))
    size: int = sum(column.nbytes // max(1, len(column)) + 1 for column in others)
    if not texts:
        return size
    sizes = np.full(len(rows), size + OFFSET_BYTES * len(texts))
    for column in texts:
        sizes += pc.binary_length(column).fill_null(0).to_numpy(zero_copy_only=False)
    longest = int(sizes.max(initial=0))
    return longest if longest * len(sizes) <= UNEVEN_MAX * int(sizes.sum()) else sizes


# Keys in columns.
#
# They sort like the byte strings of `key_encoding`, but need no encoding. A key is a sequence of
# parts: a number, or a text that is filled with NULs to the length of the longest. If values are
# missing or texts contain NULs, a further number keeps such rows apart.


class ColumnKeys:
    """Keys of rows that are read from their columns."""

    def __init__(self, columns: Sequence[pa.Array | Rows], keys: Sequence[Key]) -> None:
        self._count = len(columns[0])
        self._parts = [
            part
            for column, key in zip(columns, keys, strict=True)
            for part in _parts(column, key)
            if part.length
        ]
        self.length = sum(part.length for part in self._parts)

    def __len__(self) -> int:
        return self._count

    def words(self, start: int, places: Places | None) -> Integers:
        """Return 8 bytes of each key from `start` on, as integers that sort like the keys."""
        part, begin = self._part_at(start)
        return part.words(start - begin, places)

    def reach(self, start: int) -> int:
        """Return where the bytes of `words(start)` end."""
        part, begin = self._part_at(start)
        return min(start + WORD_BYTES, begin + part.length)

    def _part_at(self, start: int) -> tuple[_Part, int]:
        """Return the part of a key that contains `start`, and where it begins.

        After the end of the key, this is the last part.
        """
        begin = 0
        for part in self._parts[:-1]:
            if start < begin + part.length:
                return part, begin
            begin += part.length
        return self._parts[-1], begin

    def identities(self) -> Integers | None:
        """Return a hash of each key, or None if comparing the keys is faster."""
        return self._identities if self.length > BLOCK_BYTES else None

    @cached_property
    def _identities(self) -> Integers:
        hashes = np.zeros(len(self), np.uint64)
        for part in self._parts:
            hashes = mixed(hashes + part.identities())
        return hashes

    def shared_length(self, before: Places, after: Places, start: int) -> int:
        """Return a number of bytes from `start` on that are surely equal in each of these pairs."""
        part, begin = self._part_at(start)
        return part.shared_length(before, after, start - begin)


class _Part(Protocol):
    @property
    def length(self) -> int:
        """The length of this part in each key, in bytes."""

    def words(self, start: int, places: Places | None) -> Integers:
        """Return 8 bytes from `start` on as new integers, with zeros after the end."""

    def shared_length(self, before: Places, after: Places, start: int) -> int:
        """Return a number of bytes from `start` on that are surely equal in each of these pairs."""

    def identities(self) -> Integers:
        """Return a number for each row. Rows with equal parts have the same number."""


class _Numbers:
    """Unsigned integers, in the highest bits of 64-bit words."""

    def __init__(self, values: Unsigned) -> None:
        self.length = values.dtype.itemsize
        self._words = values.astype(np.uint64)
        self._words <<= np.uint64(8 * (WORD_BYTES - self.length))

    def words(self, start: int, places: Places | None) -> Integers:
        return (self._words if places is None else self._words[places]) << np.uint64(8 * start)

    def shared_length(self, _before: Places, _after: Places, _start: int) -> int:
        return 0

    def identities(self) -> Integers:
        return self._words


class _Texts:
    """Texts that are filled with NULs to the length of the longest."""

    def __init__(self, strings: Strings, *, descending: bool) -> None:
        self.length = strings.length
        self._strings = strings
        self._descending = descending

    def words(self, start: int, places: Places | None) -> Integers:
        words = self._strings.words(start, places)
        if self._descending:
            left = min(WORD_BYTES, self.length - start)
            words ^= LAST << np.uint64(8 * (WORD_BYTES - left))
        return words

    def shared_length(self, before: Places, after: Places, start: int) -> int:
        return self._strings.shared_length(before, after, start)

    def identities(self) -> Integers:
        return self._strings.hashes


class _Words:
    """Packed texts. Their words sort like the texts."""

    def __init__(self, rows: Rows, *, descending: bool) -> None:
        self.length = WORD_BYTES * rows.shape[1]
        # Highest bytes first. The words at the same position of all texts lie together.
        self._words = rows.T.astype(">u8").view(np.uint64)
        if descending:
            np.invert(self._words, out=self._words)

    def words(self, start: int, places: Places | None) -> Integers:
        number, skipped = divmod(start, WORD_BYTES)
        words = self._at(number, places) << np.uint64(8 * skipped)
        if skipped and number + 1 < len(self._words):
            words |= self._at(number + 1, places) >> np.uint64(8 * (WORD_BYTES - skipped))
        return words

    def _at(self, number: int, places: Places | None) -> Integers:
        words: Integers = self._words[number]
        return words if places is None else words[places]

    def shared_length(self, _before: Places, _after: Places, _start: int) -> int:
        return 0

    def identities(self) -> Integers:
        hashes = np.zeros(self._words.shape[1], np.uint64)
        for words in self._words:
            hashes = mixed(hashes + words)
        return hashes


def _parts(column: pa.Array | Rows, key: Key) -> Iterator[_Part]:
    """Yield the parts that a column adds to a key."""
    if isinstance(column, np.ndarray):
        yield _Words(column, descending=key.descending)
        return
    array = plain(column)
    if array.null_count:
        yield _Numbers(null_marks(array, key))
    if not is_text(array.type):
        yield from map(_Numbers, _integers(array, descending=key.descending))
        return
    texts = array.cast(LARGE)
    strings = strings_of([texts.fill_null(b"") if array.null_count else texts])
    yield _Texts(strings, descending=key.descending)
    if not strings.padded[: int(strings.offsets[-1])].all():
        # A text sorts before the same text with further NULs.
        lengths = np.diff(strings.offsets).astype(np.uint64)
        yield _Numbers(~lengths if key.descending else lengths)


def _integers(array: pa.Array, *, descending: bool) -> Iterator[Unsigned]:
    """Yield integers that sort, one after the other, like values of a fixed length."""
    values = None if pa.types.is_null(array.type) else numbers(array, descending=descending)
    if values is not None:
        yield values
        return
    rows = octets(array, descending=descending)
    for start in range(0, rows.shape[1], WORD_BYTES):
        words = np.zeros((len(rows), WORD_BYTES), np.uint8)
        part = rows[:, start : start + WORD_BYTES]
        words[:, : part.shape[1]] = part
        yield words.view(">u8")[:, 0].astype(np.uint64)
