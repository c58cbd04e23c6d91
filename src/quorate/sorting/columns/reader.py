"""Reads the rows of Parquet and Arrow files in the form in which they are sorted."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from quorate.platforms.memory import resident_bytes
from quorate.sorting.columns.files import files_of
from quorate.sorting.columns.string_views import VIEWS, lengths_of, short
from quorate.sorting.formats import Columns, FileFault, Format
from quorate.sorting.plan import cost, worker_bytes
from quorate.sorting.rows.key_encoding import is_text
from quorate.sorting.splits import Piece

PART_BYTES: Final = 8 << 20
"""Rows with more text are divided, since repeated texts grow when each row gets its own copy."""
LITTLE_BYTES: Final = 1 << 20
VIEWED: Final = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}


def read_runs(
    kind: Columns, pieces: Iterable[Piece], budget: int
) -> Iterator[list[pa.RecordBatch]]:
    """Yield as many rows at a time as fit into the memory budget. The caller must empty the list.

    Columns with only short texts can be views.
    """
    waiting: list[pa.RecordBatch] = []
    taken = 0
    for piece in pieces:
        for batch in _read(kind, piece.path, piece.offset, budget, _short_or_plain):
            size = cost(batch.nbytes, len(batch))
            if size > budget:
                raise FileFault(
                    f"{piece.path} has rows of {size:,} bytes in row group {piece.offset}: give "
                    "the sort more memory"
                )
            if taken + size > budget:
                release_memory(kind, budget, taken)
                yield waiting
                taken = 0
            waiting.append(batch)
            taken += size
    if waiting:
        release_memory(kind, budget, taken)
        yield waiting


def read_rows(kind: Columns, path: str, group: int) -> Iterator[pa.RecordBatch]:
    """Yield the rows of a group, a part at a time."""
    return _read(kind, path, group, 0, plain_rows)


def _read(
    kind: Columns,
    path: str,
    group: int,
    budget: int,
    shaped: Callable[[pa.RecordBatch, pa.Schema], pa.RecordBatch],
) -> Iterator[pa.RecordBatch]:
    files = files_of(kind)
    schema = plain_schema(files.schema(path))
    batches = files.read(path, group, budget)
    while True:
        try:
            batch = next(batches, None)
        except (pa.ArrowInvalid, OSError) as error:
            raise damaged(path, group, error) from error
        if batch is None:
            return
        try:
            for part in _parts(batch):
                yield shaped(part, schema)
        except NotImplementedError as error:
            raise FileFault(f"{path} has a column that can't be read: {error}") from error


def damaged(path: str, group: int, error: Exception) -> FileFault:
    """Return the error for a row group that can't be read."""
    return FileFault(f"{path} is damaged in row group {group}: {error}")


def _parts(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Yield the rows in smaller parts if their texts are long."""
    if len(batch) > 1 and sum(map(_text_bytes, batch.columns)) > PART_BYTES:
        yield from _parts(batch[: len(batch) // 2])
        yield from _parts(batch[len(batch) // 2 :])
    else:
        yield batch


def _text_bytes(column: pa.Array) -> int:
    """Return the total length of texts that may share memory, or an upper limit if it is small."""
    if pa.types.is_dictionary(column.type):
        texts = column.dictionary
        texts = texts.cast(VIEWED.get(texts.type, texts.type))
        if not is_text(texts.type):
            return 0
        lengths = pc.binary_length(texts).take(column.indices).fill_null(0).to_numpy()
    elif column.type in VIEWS:
        lengths = lengths_of(column)
    else:
        return 0
    # Adding up all lengths takes much longer than finding the largest.
    most = len(column) * int(lengths.max(initial=0))
    return most if most < LITTLE_BYTES else int(lengths.sum(dtype=np.int64))


def plain_schema(schema: pa.Schema) -> pa.Schema:
    """Return a schema without dictionaries and views, in which all values may be missing."""
    return pa.schema([_plain_field(field) for field in schema], schema.metadata)


def _plain_field(field: pa.Field) -> pa.Field:
    kind = field.type
    if pa.types.is_dictionary(kind):
        kind = kind.value_type
    # Arrow can't gather views.
    kind = VIEWED.get(kind, kind)
    if pa.types.is_list(kind):
        kind = pa.list_(_plain_field(kind.value_field))
    elif pa.types.is_large_list(kind):
        kind = pa.large_list(_plain_field(kind.value_field))
    elif pa.types.is_struct(kind):
        kind = pa.struct([_plain_field(kind.field(place)) for place in range(kind.num_fields)])
    return pa.field(field.name, kind, metadata=field.metadata)


def plain_column(column: pa.Array, kind: pa.DataType) -> pa.Array:
    """Convert a column to a plain type."""
    if column.type == kind:
        return column
    if pa.types.is_dictionary(column.type):
        return column.dictionary.cast(kind).take(column.indices)
    return column.cast(kind)


def plain_rows(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Convert rows to a plain schema."""
    columns = list(map(plain_column, batch.columns, schema.types, strict=False))
    return pa.RecordBatch.from_arrays(columns, schema=schema)


def _short_or_plain(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Convert rows to a plain schema, but keep views of short texts."""
    columns = list(map(_short_or_plain_column, batch.columns, schema.types, strict=False))
    return pa.RecordBatch.from_arrays(columns, schema.names)


def _short_or_plain_column(column: pa.Array, kind: pa.DataType) -> pa.Array:
    found = short(column) if column.type in VIEWS else None
    return plain_column(column, kind) if found is None else found


def release_memory(kind: Format, budget: int, size: int) -> None:
    """Return unused memory to the system if `size` more bytes could exceed the worker's limit.

    There may be no gap of this size between used memory, however much is unused. Returning memory
    and getting it again takes time, so it is done only if needed.
    """
    if resident_bytes() + size > worker_bytes(kind, budget):
        pa.default_memory_pool().release_unused()
