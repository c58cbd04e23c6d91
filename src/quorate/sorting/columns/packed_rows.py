"""Packs the short values of each row side by side, so that a sort moves whole rows.

A packed batch has one column of words (integers of 8 bytes) in place of its numbers and short
texts. A number takes one word. A text takes as many as the longest text of its column needs: it is
filled with NULs, and the last byte is its length. So the words sort like the texts. Columns with
long, nested or missing values stay separate.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple, cast

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import ipc

from quorate.sorting.columns.hashes import sum_of_rows, sums_of_columns, texts_of
from quorate.sorting.columns.reader import plain_rows
from quorate.sorting.columns.string_views import (
    HALF,
    HALF_BITS,
    INLINE_BYTES,
    LENGTH_SHIFT,
    TEXT_BITS,
    is_short,
    lengths_of,
    write_views,
    write_words,
)
from quorate.sorting.rows.key_encoding import is_text
from quorate.sorting.rows.row_hashes import STEP, byte_masks, factors, mixed
from quorate.sorting.rows.row_order import WORD_BITS, WORD_BYTES, Integers
from quorate.sorting.workers.tasks import Tally

Rows = npt.NDArray[np.uint64]
"""Words, with the same number in each row."""
WORDS_MAX: Final = 6
"""Columns with longer texts stay separate."""
PACKED_GROWTH_MAX: Final = 1.5
"""A packed row may have at most this many times the bytes of its values."""
BLOCK_ROWS: Final = 1 << 13
"""How many rows are packed or hashed at once: they stay in the processor's cache."""
PACKED: Final = "packed"
SCHEMA_NOTE: Final = b"quorate.whole"
WIDTHS_NOTE: Final = b"quorate.widths"


class Field(NamedTuple):
    """A packed column, with the range of its words. `number` is its position among all columns."""

    number: int
    kind: pa.DataType
    begin: int
    end: int


class Layout:
    """How rows are packed: the number of words for each column, or 0 if it stays separate."""

    def __init__(self, whole: pa.Schema, widths: Sequence[int]) -> None:
        self.whole = whole
        self.widths = tuple(widths)
        self.fields: list[Field] = []
        self.size = 0
        for number, width in enumerate(self.widths):
            if width:
                kind = whole.field(number).type
                self.fields.append(Field(number, kind, self.size, self.size + width))
                self.size += width
        self.beside = [number for number, width in enumerate(self.widths) if not width]

    @cached_property
    def others(self) -> pa.Schema:
        """The columns that stay separate."""
        return pa.schema([self.whole.field(number) for number in self.beside])

    @cached_property
    def schema(self) -> pa.Schema:
        """The columns of packed batches."""
        words = pa.field(PACKED, pa.binary(WORD_BYTES * self.size))
        notes = {SCHEMA_NOTE: self.whole.serialize().to_pybytes(), WIDTHS_NOTE: bytes(self.widths)}
        return pa.schema([words, *self.others], notes)

    def can_hold(self, other: Layout) -> bool:
        """Return whether rows with the other layout can be packed in this one."""
        return self.beside == other.beside and all(
            map(int.__ge__, self.widths, other.widths, strict=False)
        )

    @cached_property
    def texts(self) -> list[Field]:
        """The fields that are texts."""
        return [field for field in self.fields if is_text(field.kind)]

    @cached_property
    def weights(self) -> Integers:
        """The factor of each word in the hash of a row, as in `hashes`."""
        weights = np.empty(self.size, np.uint64)
        for field in self.fields:
            first = 0 if is_text(field.kind) else 1
            weights[field.begin : field.end] = factors(first, field.end - field.begin)
            weights[field.begin : field.end] *= factors(field.number + 1, 1)
        return weights


def layout_for(batches: Sequence[pa.RecordBatch], schema: pa.Schema) -> Layout:
    """Return the layout for these rows, which have the columns of `schema`."""
    columns = ([batch.column(number) for batch in batches] for number in range(len(schema)))
    return Layout(schema, list(map(_width, schema.types, columns, strict=False)))


def worth_packing(batches: Sequence[pa.RecordBatch], layout: Layout) -> bool:
    """Return whether it is useful to pack these rows."""
    count = sum(map(len, batches))
    size = sum(batch.column(field.number).nbytes for field in layout.fields for batch in batches)
    return len(layout.fields) > 1 and WORD_BYTES * layout.size * count <= PACKED_GROWTH_MAX * size


def _width(kind: pa.DataType, parts: Iterable[pa.Array]) -> int:
    """Return how many words the values of a column take, or 0 if they can't be packed."""
    is_number = pa.types.is_primitive(kind) and kind.bit_width <= WORD_BITS
    if not (is_number or is_text(kind)) or any(part.null_count for part in parts):
        return 0
    if is_number:
        return 1
    longest = max(map(_longest, parts), default=0)
    width = longest // WORD_BYTES + 1
    return width if width <= WORDS_MAX else 0


def _longest(texts: pa.Array) -> int:
    if is_short(texts):
        return int(lengths_of(texts).max(initial=0))
    longest: int | None = pc.max(pc.binary_length(texts)).as_py()
    return longest or 0


def layout_of(schema: pa.Schema) -> Layout | None:
    """Return the layout of the rows with this schema, or None if they are not packed."""
    notes = schema.metadata
    return (
        _decode_layout(notes[SCHEMA_NOTE], notes[WIDTHS_NOTE])
        if notes and WIDTHS_NOTE in notes
        else None
    )


def whole_schema(schema: pa.Schema) -> pa.Schema:
    """Return the columns without packing."""
    layout = layout_of(schema)
    return schema if layout is None else layout.whole


@lru_cache(maxsize=64)
def _decode_layout(whole: bytes, widths: bytes) -> Layout:
    return Layout(ipc.read_schema(pa.py_buffer(whole)), tuple(widths))


# Packing.

Tallied = tuple[list[pa.RecordBatch], Tally]
"""Rows, and their tally."""


class LayoutMismatchError(Exception):
    """Rows can't be packed like the earlier ones."""


class Packer:
    """Packs the runs of one file, all with the layout of the first, if this is useful."""

    def __init__(self, schema: pa.Schema) -> None:
        self._schema = schema
        self._layout: Layout | None = None
        self._began = False

    def pack(self, batches: list[pa.RecordBatch]) -> Tallied:
        """Return the rows of a run, packed if this is useful. Then the list is emptied.

        Raises LayoutMismatchError if they have longer texts or other missing values than the first
        run.
        """
        layout = layout_for(batches, self._schema)
        if not self._began:
            self._layout = layout if worth_packing(batches, layout) else None
            self._began = True
        if self._layout is None:
            return self.plain(batches)
        if not self._layout.can_hold(layout):
            raise LayoutMismatchError
        rows, total = pack(batches, self._layout)
        return [rows], Tally(len(rows), total)

    def plain(self, batches: list[pa.RecordBatch]) -> Tallied:
        """Return the rows of a run without packing them."""
        batches[:] = (plain_rows(batch, self._schema) for batch in batches)
        return batches, sum((Tally(len(rows), sum_of_rows(rows)) for rows in batches), Tally())


def pack(batches: list[pa.RecordBatch], layout: Layout) -> tuple[pa.RecordBatch, int]:
    """Return all rows as one packed batch, and the sum of their hashes. Empties the list."""
    rows = np.empty((sum(map(len, batches)), layout.size), np.uint64)
    beside: list[pa.RecordBatch] = []
    batches.reverse()
    filled = total = 0
    while batches:
        batch = batches.pop()
        others = plain_rows(batch.select(layout.beside), layout.others)
        for begin in range(0, len(batch), BLOCK_ROWS):
            words = _words(batch[begin : begin + BLOCK_ROWS], layout)
            # Writing whole columns and then turning them into rows is fastest.
            rows[filled : filled + words.shape[1]] = words.T
            filled += words.shape[1]
            total += sum_of_words(words, others[begin : begin + BLOCK_ROWS], layout)
        beside.append(others)
    columns = one_batch(beside).columns if layout.beside else []
    return packed_batch(rows, columns, layout), total % (1 << 64)


def _words(batch: pa.RecordBatch, layout: Layout) -> Rows:
    """Return the words of rows. Each row of the result has one word of all rows."""
    words = np.empty((layout.size, len(batch)), np.uint64)
    for field in layout.fields:
        column = batch.column(field.number)
        if is_short(column):
            write_words(column, words[field.begin : field.end])
        elif is_text(field.kind):
            words[field.begin : field.end] = _words_of_texts(column, field.end - field.begin).T
        else:
            words[field.begin] = _bits(column)
    return words


def _bits(array: pa.Array) -> npt.NDArray[np.unsignedinteger[Any]]:
    if pa.types.is_boolean(array.type):
        array = array.cast(pa.uint8())
    width = array.type.bit_width // 8
    return np.frombuffer(array.buffers()[1], f"<u{width}", len(array), array.offset * width)


def _words_of_texts(array: pa.Array, width: int) -> Rows:
    octets, offsets = texts_of(array)
    lengths = np.diff(offsets)
    size = WORD_BYTES * width
    every = np.ndarray((len(octets) - size + 1,), f"V{size}", octets, strides=(1,))
    words: Rows = every[offsets[:-1]].view("<u8").reshape(len(array), width)
    words &= byte_masks(size).take(lengths, mode="clip").view("<u8").reshape(words.shape)
    words[:, -1] |= lengths.view(np.uint64) << LENGTH_SHIFT
    return words


def sum_of_words(words: Rows, beside: pa.RecordBatch, layout: Layout) -> int:
    """Return the sum of the hashes that the rows have without packing.

    Each row of `words` has one word of all rows. The words are changed.
    """
    columns = zip((number + 1 for number in layout.beside), beside.columns, strict=True)
    sums = sums_of_columns(columns, words.shape[1])
    for field in layout.texts:
        last = words[field.end - 1]
        sums += (last >> LENGTH_SHIFT) * (STEP * int(factors(field.number + 1, 1)[0]) % (1 << 64))
        last &= TEXT_BITS
    words ^= words >> HALF
    words *= layout.weights[:, None]
    for column in words:
        sums += column
    return int(mixed(sums).sum())


def packed_batch(rows: Rows, beside: list[pa.Array], layout: Layout) -> pa.RecordBatch:
    """Return a packed batch of words and separate columns."""
    kind = pa.binary(WORD_BYTES * layout.size)
    words = pa.Array.from_buffers(kind, len(rows), [None, pa.py_buffer(rows)])
    return pa.RecordBatch.from_arrays([words, *beside], schema=layout.schema)


def one_batch(batches: Sequence[pa.RecordBatch]) -> pa.RecordBatch:
    """Join batches that have the same columns."""
    return pa.Table.from_batches(batches).combine_chunks().to_batches()[0]


# Reading packed rows: single columns, keys, or everything.


def words_of(batch: pa.RecordBatch, layout: Layout) -> Rows:
    """Return the words of packed rows."""
    words = batch.columns[0]
    begin = words.offset * WORD_BYTES * layout.size
    found = np.frombuffer(words.buffers()[1], np.uint64, len(words) * layout.size, begin)
    return found.reshape(len(words), layout.size)


def columns_of(batch: pa.RecordBatch, layout: Layout, numbers: Sequence[int]) -> list[pa.Array]:
    """Return columns of packed rows in their original form."""
    rows = words_of(batch, layout)
    columns = _Columns(rows, layout, numbers)
    for begin in range(0, len(rows), BLOCK_ROWS):
        columns.fill(begin, rows[begin : begin + BLOCK_ROWS].T)
    return columns.found(batch)


def key_of(batch: pa.RecordBatch, layout: Layout, number: int) -> pa.Array | Rows:
    """Return a column of packed rows as it sorts fastest: as words if it is a text."""
    for field in layout.texts:
        if field.number == number:
            return words_of(batch, layout)[:, field.begin : field.end]
    return columns_of(batch, layout, [number])[0]


def unpack_with_hashes(batch: pa.RecordBatch, layout: Layout) -> tuple[pa.RecordBatch, int]:
    """Return packed rows in their original form, and the sum of their hashes."""
    rows = words_of(batch, layout)
    columns = _Columns(rows, layout, range(len(layout.widths)))
    total = 0
    for begin in range(0, len(rows), BLOCK_ROWS):
        # The words are read several times. This is faster if those of each position lie together.
        words = rows[begin : begin + BLOCK_ROWS].T.copy()
        columns.fill(begin, words)
        beside = batch[begin : begin + BLOCK_ROWS].select(range(1, batch.num_columns))
        total += sum_of_words(words, beside, layout)
    return pa.RecordBatch.from_arrays(columns.found(batch), schema=layout.whole), total % (1 << 64)


def unpacked(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Return rows in their original form, whether they are packed or not."""
    layout = layout_of(batch.schema)
    return batch if layout is None else unpack_with_hashes(batch, layout)[0]


class _Columns:
    """Reads columns of packed rows, block by block."""

    def __init__(self, rows: Rows, layout: Layout, numbers: Sequence[int]) -> None:
        self._rows = rows
        self._layout = layout
        self._numbers = numbers
        self._values = [
            (field, np.empty((len(rows), 2) if is_text(field.kind) else len(rows), np.uint64))
            for field in layout.fields
            if field.number in numbers
        ]

    def fill(self, begin: int, words: Rows) -> None:
        """Add the values of some rows. Each row of `words` has one word of all of them."""
        for field, values in self._values:
            block = values[begin : begin + words.shape[1]]
            if is_text(field.kind):
                write_views(words[field.begin : field.end], block)
                _set_text_positions(block, begin, field, self._layout)
            else:
                block[:] = words[field.begin]

    def found(self, batch: pa.RecordBatch) -> list[pa.Array]:
        """Return the columns, also the separate ones."""
        columns = dict(zip(self._layout.beside, batch.columns[1:], strict=True))
        for field, values in self._values:
            columns[field.number] = _array(values, self._rows, field.kind)
        return [columns[number] for number in self._numbers]


def _set_text_positions(views: Rows, begin: int, field: Field, layout: Layout) -> None:
    """Complete the views of longer texts with the position of the text: its buffer and offset."""
    if WORD_BYTES * (field.end - field.begin) <= INLINE_BYTES:
        return
    longer = views[:, 0] & HALF_BITS > INLINE_BYTES
    if longer.any():
        size = WORD_BYTES * layout.size
        place = begin * size + WORD_BYTES * field.begin
        places = np.arange(place, place + len(views) * size, size, dtype=np.uint64)
        np.copyto(views[:, 1], places << HALF, where=longer)


def _array(values: Rows, rows: Rows, kind: pa.DataType) -> pa.Array:
    if is_text(kind):
        view = pa.string_view() if pa.types.is_unicode(kind) else pa.binary_view()
        buffers = [None, pa.py_buffer(values), pa.py_buffer(rows)]
        return pa.Array.from_buffers(view, len(rows), buffers, 0).cast(kind)
    plain = pa.uint8() if pa.types.is_boolean(kind) else kind
    data = pa.py_buffer(values.astype(f"<u{plain.bit_width // 8}", copy=False))
    return pa.Array.from_buffers(plain, len(rows), [None, data]).cast(kind)


# Joining batches that were packed in different ways.


def joined(batches: Sequence[pa.RecordBatch]) -> pa.RecordBatch:
    """Join batches into one, even if they are packed in different ways."""
    schemas = {id(batch.schema): batch.schema for batch in batches}.values()
    first = batches[0].schema
    if not all(schema.equals(first, check_metadata=True) for schema in schemas):
        layouts = [layout_of(batch.schema) for batch in batches]
        batches = _with_same_layout(batches, layouts)
    return one_batch(batches)


def _with_same_layout(
    batches: Sequence[pa.RecordBatch], layouts: Sequence[Layout | None]
) -> list[pa.RecordBatch]:
    """Return the batches with the same layout, or all without packing."""
    if None in layouts or len({tuple(layout.beside) for layout in layouts if layout}) > 1:
        return [unpacked(batch) for batch in batches]
    every = cast("Sequence[Layout]", layouts)
    widest = Layout(
        every[0].whole, list(map(max, *(layout.widths for layout in every), strict=False))
    )
    return [_widen(*each, widest) for each in zip(batches, every, strict=True)]


def _widen(batch: pa.RecordBatch, layout: Layout, wider: Layout) -> pa.RecordBatch:
    """Return packed rows with more words for their texts."""
    words = words_of(batch, layout)
    rows = np.zeros((len(batch), wider.size), np.uint64)
    for old, new in zip(layout.fields, wider.fields, strict=True):
        end = new.begin + old.end - old.begin
        rows[:, new.begin : end] = words[:, old.begin : old.end]
        if end < new.end:
            rows[:, new.end - 1] = rows[:, end - 1] & ~TEXT_BITS
            rows[:, end - 1] &= TEXT_BITS
    return packed_batch(rows, batch.columns[1:], wider)
