"""Reads and writes Parquet and Arrow files by row groups, and joins several files into one."""

from __future__ import annotations

import io
import mmap
import os
import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import ipc, parquet

from quorate.platforms.files import copy_range
from quorate.platforms.memory import release_pages
from quorate.runtime.blocks.client import SCHEME, begin_sync, write_all
from quorate.sorting.columns.spill import create_arrow_file, open_arrow_file
from quorate.sorting.columns.string_views import VIEWS
from quorate.sorting.formats import Columns, Parquet
from quorate.sorting.plan import KEY_BYTES_MAX
from quorate.sorting.rows.key_encoding import is_text
from quorate.sorting.rows.row_order import Places

READ_ROWS: Final = 1 << 15
"""How many rows are read at once, unless they are long."""
PROBED_ROWS: Final = 64
PROBED_VALUES: Final = 1024
REPEATING_TEXTS: Final = 0.98
"""The share of distinct texts in a probe if the whole column has 20 times more of them."""
SMALL_ROWS: Final = 1 << 18
"""Groups with up to this many rows are small compared with a bucket."""
READ_BYTES: Final = 4 << 20
QUICK_COPIES: Final = 2
"""The memory for reading a group at once, as a multiple of the group's size."""
QUICK_BYTES: Final = 64 << 20
"""The memory that a process has for this, beside its budget."""
CODEC: Final = b"quorate.codec"
"""The key in a schema's metadata for the compression of the file."""


class Writer(Protocol):
    """Writes a file of columns."""

    def write_batch(self, batch: pa.RecordBatch) -> None:
        """Write rows as one row group."""

    def close(self) -> None:
        """Finish the file."""


class Sampled(NamedTuple):
    """The number of rows in a group, and some of them with their positions in the group.

    The rows are read one batch at a time, so the caller can stop if they are long. If they are
    known to be long, there are none.
    """

    rows: int
    found: Iterator[tuple[Places, pa.RecordBatch]]


class ColumnFiles(Protocol):
    """Reads and writes files of one format. Other files raise pyarrow.ArrowInvalid."""

    def schema(self, path: str) -> pa.Schema:
        """Return the names and types of the columns."""

    def groups(self, path: str) -> tuple[int, ...]:
        """Return the size of each row group in bytes, from the metadata of the file."""

    def read(self, path: str, group: int, budget: int) -> Iterator[pa.RecordBatch]:
        """Yield the rows of a group, a part at a time. The group after the last one is empty.

        If `budget` is large enough for all rows, they may be read at once.
        """

    def sample(self, path: str, group: int, columns: list[str], count: int) -> Sampled:
        """Return the number of rows in a group, and about `count` of them."""

    def dictionaries(self, path: str, group: int, place: int) -> Iterator[pa.Array]:
        """Yield the dictionaries that the column at a place has in a group."""

    def writer(self, path: str, schema: pa.Schema) -> Writer:
        """Return a writer for a new file."""

    def join(self, parts: Sequence[str], target: str) -> Iterator[int]:
        """Join one or more files into one. Yield where the content of each ends."""


class ParquetFiles:
    """Reads and writes Parquet files. The output is compressed like the first input.

    If `microseconds`, times of the old type INT96 are read as these, and otherwise as nanoseconds.
    """

    def __init__(self, *, microseconds: bool) -> None:
        self._microseconds = microseconds

    def _open(self, path: str, **options: Any) -> parquet.ParquetFile:
        unit = "us" if self._microseconds else None
        return parquet.ParquetFile(
            open_arrow_file(path), coerce_int96_timestamp_unit=unit, **options
        )

    def schema(self, path: str) -> pa.Schema:
        """Return the names and types of the columns."""
        with self._open(path) as file:
            schema = file.schema_arrow
            codec = "SNAPPY"
            if file.num_row_groups and file.metadata.num_columns:
                codec = file.metadata.row_group(0).column(0).compression
        # Arrow reads the LZ4 of Hadoop, but writes only the newer form.
        codec = "LZ4" if codec == "UNKNOWN" else codec
        return schema.with_metadata({**(schema.metadata or {}), CODEC: codec})

    def groups(self, path: str) -> tuple[int, ...]:
        """Return the size of each row group in bytes, without compression."""
        footer = parquet.read_metadata(path)
        return tuple(
            int(footer.row_group(number).total_byte_size) for number in range(footer.num_row_groups)
        )

    def read(self, path: str, group: int, budget: int) -> Iterator[pa.RecordBatch]:
        """Yield the rows of a group, a part at a time, or all at once if they fit."""
        with self._open(path, pre_buffer=False, buffer_size=1 << 16) as file:
            if group == file.num_row_groups:
                return
            size = file.metadata.row_group(group).total_byte_size
            fits = size * QUICK_COPIES <= max(budget, QUICK_BYTES)
            if fits and not self._microseconds and not path.startswith(SCHEME):
                # Import Polars only when rows are read: looking at files must not wait for it.
                from quorate.sorting.columns.polars_reader import read_group

                if (batches := read_group(path, file, group)) is not None:
                    yield from batches
                    return
            yield from _batches(file, group, None, READ_ROWS)

    def sample(self, path: str, group: int, columns: list[str], count: int) -> Sampled:
        """Return the number of rows in a group, and about `count` of them.

        For a small group, these are the first rows: reading one takes as long as reading its page.
        """
        file = self._open(path, pre_buffer=False, buffer_size=1 << 16)
        if group == file.num_row_groups:
            return Sampled(0, iter(()))
        footer = file.metadata.row_group(group)
        chunks = map(footer.column, range(footer.num_columns))
        size = sum(
            chunk.total_uncompressed_size for chunk in chunks if chunk.path_in_schema in columns
        )
        # Reading one key can take as much memory as reading all: they may be in one page.
        if size > KEY_BYTES_MAX * footer.num_rows:
            return Sampled(footer.num_rows, iter(()))
        return Sampled(footer.num_rows, self._samples(file, group, columns, count, footer.num_rows))

    def _samples(
        self, file: parquet.ParquetFile, group: int, columns: list[str], count: int, rows: int
    ) -> Iterator[tuple[Places, pa.RecordBatch]]:
        with file:
            small = rows <= SMALL_ROWS
            step = 1 if small else max(1, rows // count)
            begin = 0
            for batch in _batches(file, group, columns, count if small else READ_ROWS):
                places = np.arange(-begin % step, len(batch), step)
                yield places + begin, batch.select(columns).take(pa.array(places))
                begin += len(batch)
                if small:
                    return

    def dictionaries(self, path: str, group: int, place: int) -> Iterator[pa.Array]:
        """Yield the dictionaries that the column at a place has in a group."""
        with self._open(path, pre_buffer=False, buffer_size=1 << 16) as file:
            name = file.schema_arrow.names[place]
            for batch in _batches(file, group, [name], READ_ROWS):
                same_name = file.schema_arrow.names[:place].count(name)
                yield batch.column(batch.schema.get_all_field_indices(name)[same_name]).dictionary

    def writer(self, path: str, schema: pa.Schema) -> Writer:
        """Return a writer for a new file."""
        metadata = dict(schema.metadata or {})
        codec = metadata.pop(CODEC, b"SNAPPY").decode()
        codec = "NONE" if codec == "UNCOMPRESSED" else codec
        return _ParquetWriter(path, schema.with_metadata(metadata), codec)

    def join(self, parts: Sequence[str], target: str) -> Iterator[int]:
        """Copy the row groups unchanged, and write a footer with their new positions."""
        whole: Struct | None = None
        with Path(target).open("wb", buffering=0) as out:
            out.write(MAGIC)
            for part in parts:
                with Path(part).open("rb") as file:
                    end = file.seek(-LENGTH.size - len(MAGIC), os.SEEK_END)
                    (length,) = LENGTH.unpack(file.read(LENGTH.size))
                    file.seek(end - length)
                    footer = read_footer(file.read(length))
                    distance = out.tell() - len(MAGIC)
                    copy_range(file.fileno(), out.fileno(), len(MAGIC), end - length)
                    end = out.seek(0, os.SEEK_END)
                    begin_sync(out, distance)
                    yield end
                if whole is None:
                    whole = footer
                else:
                    append_groups(whole, footer, distance)
            assert whole is not None, "there is one part at least"
            footer_bytes = write_footer(whole)
            write_all(out, memoryview(footer_bytes + LENGTH.pack(len(footer_bytes)) + MAGIC))


class _ParquetWriter:
    """Writes a Parquet file. The first rows decide which columns get a dictionary."""

    def __init__(self, path: str, schema: pa.Schema, codec: str) -> None:
        self._file = create_arrow_file(path)
        self._schema = schema
        self._codec = codec
        self._writer: parquet.ParquetWriter | None = None

    def write_batch(self, batch: pa.RecordBatch) -> None:
        """Write rows as one row group."""
        if self._writer is None:
            self._writer = self._open_writer(dictionaries=_dictionary_columns(batch))
        self._writer.write_batch(batch)

    def close(self) -> None:
        """Finish the file."""
        (self._writer or self._open_writer(dictionaries=[])).close()
        self._file.close()

    def _open_writer(self, *, dictionaries: list[str] | bool) -> parquet.ParquetWriter:
        return parquet.ParquetWriter(
            self._file, self._schema, compression=self._codec, use_dictionary=dictionaries
        )


def _dictionary_columns(batch: pa.RecordBatch) -> list[str] | bool:
    """Return the columns that a dictionary makes smaller.

    If all values are different, making a dictionary takes as long as writing them.
    """
    if any(pa.types.is_nested(kind) for kind in batch.schema.types):
        return True  # the parts of nested columns have their own names
    places = pa.array(range(0, len(batch), max(1, len(batch) // PROBED_VALUES)))
    return [
        field.name
        for field, column in zip(batch.schema, batch.columns, strict=True)
        if pa.types.is_dictionary(field.type)
        or field.type in VIEWS
        or _is_repetitive(column.take(places))
    ]


def _is_repetitive(values: pa.Array) -> bool:
    """Return whether a dictionary is useful, from some values of a column.

    For texts it is, unless the column has far more distinct texts than these values.
    """
    if pa.types.is_null(values.type):
        return True
    distinct: int = pc.count_distinct(values).as_py()
    return distinct < len(values) * (REPEATING_TEXTS if is_text(values.type) else 0.5)


def _batches(
    file: parquet.ParquetFile, group: int, columns: list[str] | None, count: int
) -> Iterator[pa.RecordBatch]:
    """Yield the rows of a group, at most `count` at a time, and fewer if they are long."""
    footer = file.metadata.row_group(group)
    probed = max(1, min(PROBED_ROWS, READ_BYTES * footer.num_rows // (footer.total_byte_size or 1)))
    # Sample some rows first: a repeated long text takes only a few bytes in the file.
    probe = file.iter_batches(probed, row_groups=[group], columns=columns, use_threads=False)
    rows = next(probe, file.schema_arrow.empty_table())
    if probed <= count and READ_BYTES // 2 <= rows.nbytes <= READ_BYTES * 2:
        # Go on with these: if a page is as large as the group, a new start takes much time and
        # memory.
        yield rows
        yield from probe
        return
    fitting = READ_BYTES * len(rows) // max(1, rows.nbytes)
    del probe, rows
    yield from file.iter_batches(
        max(1, min(count, fitting)), row_groups=[group], columns=columns, use_threads=False
    )


class ArrowFiles:
    """Reads and writes files in Arrow's IPC format, also known as Feather."""

    def schema(self, path: str) -> pa.Schema:
        """Return the names and types of the columns."""
        with open_arrow_file(path) as file:
            return ipc.open_file(file).schema

    def groups(self, path: str) -> tuple[int, ...]:
        """Return the average size of a batch for each batch: the file has no exact sizes."""
        with pa.OSFile(path) as file:
            count: int = ipc.open_file(file).num_record_batches
            return (int(file.size()) // max(1, count),) * count

    def read(self, path: str, group: int, budget: int) -> Iterator[pa.RecordBatch]:  # noqa: ARG002 it needs none
        """Yield the rows of a batch, a part at a time.

        Some programs write one batch per file. The file is mapped, so it need not fit into memory.
        """
        batch, mapped = _batch(path, group)
        for column in batch.columns:
            if column.type in VIEWS:
                # Later steps rely on NULs after short texts.
                column.validate(full=True)
        yield from _parts(batch, mapped)

    def sample(self, path: str, group: int, columns: list[str], count: int) -> Sampled:
        """Return the number of rows in a batch, and about `count` of them."""
        batch, mapped = _batch(path, group)
        rows = batch.select(columns)
        step = max(1, len(rows) // count)

        def samples() -> Iterator[tuple[Places, pa.RecordBatch]]:
            begin = 0
            for part in _parts(rows, mapped):
                places = np.arange(-begin % step, len(part), step)
                # Copy them: slices of a mapped file would keep its pages in memory.
                chosen = [part[place : place + 1] for place in places.tolist()]
                if chosen:
                    (copied,) = pa.Table.from_batches(chosen).combine_chunks().to_batches()
                    yield places + begin, copied
                begin += len(part)

        return Sampled(len(rows), samples())

    def dictionaries(self, path: str, group: int, place: int) -> Iterator[pa.Array]:
        """Yield the dictionary of a column with the first batch: all batches of a file share it."""
        if not group:
            yield _batch(path, group)[0].column(place).dictionary

    def writer(self, path: str, schema: pa.Schema) -> Writer:
        """Return a writer for a new file."""
        return _ArrowWriter(path, schema)

    def join(self, parts: Sequence[str], target: str) -> Iterator[int]:
        """Read the batches of all parts, and write them to one file."""
        writer = _ArrowWriter(target, self.schema(parts[0]))
        for part in parts:
            with pa.OSFile(part) as file:
                reader = ipc.open_file(file)
                for number in range(reader.num_record_batches):
                    writer.write_batch(reader.get_batch(number))
            yield writer.size
        writer.close()


def _batch(path: str, group: int) -> tuple[pa.RecordBatch, mmap.mmap | None]:
    """Return a batch of a file, mapped if it is on this machine. After the last, it is empty."""
    mapped: mmap.mmap | None = None
    if path.startswith(SCHEME):
        reader = ipc.open_file(open_arrow_file(path))
    else:
        with Path(path).open("rb") as file:
            mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        reader = ipc.open_file(pa.py_buffer(mapped))
    if group == reader.num_record_batches:
        return pa.RecordBatch.from_pylist([], reader.schema), None
    return reader.get_batch(group), mapped


def _parts(batch: pa.RecordBatch, mapped: mmap.mmap | None) -> Iterator[pa.RecordBatch]:
    """Yield some rows at a time, and free the memory of the pages that they were read from."""
    step = max(1, READ_BYTES * len(batch) // max(1, batch.nbytes))
    for begin in range(0, len(batch), step):
        yield batch[begin : begin + step]
        if mapped is not None:
            release_pages(mapped)


class _ArrowWriter:
    def __init__(self, path: str, schema: pa.Schema) -> None:
        self._file = create_arrow_file(path)
        self._writer = ipc.new_file(self._file, schema)

    def write_batch(self, batch: pa.RecordBatch) -> None:
        """Write rows as one batch."""
        self._writer.write_batch(batch)

    @property
    def size(self) -> int:
        """The number of written bytes."""
        size: int = self._file.tell()
        return size

    def close(self) -> None:
        """Finish the file."""
        self._writer.close()
        self._file.close()


def files_of(kind: Columns) -> ColumnFiles:
    """Return what reads and writes files of a format."""
    if isinstance(kind, Parquet):
        return ParquetFiles(microseconds=kind.microseconds)
    return ArrowFiles()


# The footer of a Parquet file, which stores the positions of the row groups.
#
# Row groups can be copied unchanged from file to file if the footer gets their new positions.
# So several workers can write one file. The footer is a struct in Thrift's compact protocol, with
# the fields of parquet.thrift.

MAGIC: Final = b"PAR1"
LENGTH: Final = struct.Struct("<I")
TRUE, FALSE, BYTE, DOUBLE, BINARY, LIST, SET, MAP, STRUCT = 1, 2, 3, 7, 8, 9, 10, 11, 12
INTEGERS: Final = (4, 5, 6)
SHORT: Final = 15
"""Shorter lists, and fields whose number is closer to the previous one, store this in one byte."""
ROWS, GROUPS = 3, 4
"""Field numbers in the footer."""
GROUP_OFFSET, ORDINAL, COLUMNS = 5, 7, 1
"""Field numbers in a row group."""
CHUNK_OFFSETS, CHUNK = (2, 4, 6), 3
"""Field numbers in a column chunk. An offset of 0 means that there is none."""
PAGE_OFFSETS: Final = (9, 10, 11, 14)
"""Field numbers in the metadata of a column chunk."""
Struct = dict[int, tuple[int, Any]]
"""Fields by number, each with its type and value. A list also has the type of its elements."""


def read_footer(data: bytes) -> Struct:
    """Decode a footer: the bytes between the last row group and the length at the end."""
    return _Reader(data).struct()


def write_footer(footer: Struct) -> bytes:
    """Encode a footer."""
    file = io.BytesIO()
    _write_struct(file, footer)
    return file.getvalue()


def append_groups(whole: Struct, part: Struct, distance: int) -> None:
    """Add the row groups of a part, which lie `distance` bytes further than in their own file."""
    kind, groups = whole[GROUPS][1]
    for group in part[GROUPS][1][1]:
        _shift_offsets(group, (GROUP_OFFSET,), distance)
        if ORDINAL in group:
            group[ORDINAL] = (group[ORDINAL][0], len(groups) % (1 << 15))
        for chunk in group[COLUMNS][1][1]:
            _shift_offsets(chunk, CHUNK_OFFSETS, distance)
            _shift_offsets(chunk[CHUNK][1], PAGE_OFFSETS, distance)
        groups.append(group)
    whole[GROUPS] = (LIST, (kind, groups))
    whole[ROWS] = (whole[ROWS][0], whole[ROWS][1] + part[ROWS][1])


def _shift_offsets(fields: Struct, numbers: tuple[int, ...], distance: int) -> None:
    for number in numbers:
        if number in fields and fields[number][1]:
            fields[number] = (fields[number][0], fields[number][1] + distance)


class _Reader:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._place = 0

    def struct(self) -> Struct:
        fields: Struct = {}
        number = 0
        while head := self._byte():
            step, kind = head >> 4, head & 15
            number = number + step if step else self._signed()
            fields[number] = (kind, kind == TRUE if kind <= FALSE else self._value(kind))
        return fields

    def _value(self, kind: int) -> Any:
        if kind in INTEGERS:
            return self._signed()
        if kind == STRUCT:
            return self.struct()
        if kind in {LIST, SET}:
            head = self._byte()
            count = head >> 4
            count = self._unsigned() if count == SHORT else count
            return head & 15, [self._value(head & 15) for _ in range(count)]
        if kind == BINARY:
            return self._bytes(self._unsigned())
        if kind == DOUBLE:
            return self._bytes(8)
        # A boolean in a list takes a byte.
        if kind in {TRUE, FALSE, BYTE}:
            return self._byte()
        raise ValueError(f"the footer has a field of type {kind}, which Parquet does not use")

    def _byte(self) -> int:
        self._place += 1
        return self._data[self._place - 1]

    def _bytes(self, size: int) -> bytes:
        self._place += size
        return self._data[self._place - size : self._place]

    def _unsigned(self) -> int:
        value = shift = 0
        while (byte := self._byte()) > 127:
            value |= (byte & 127) << shift
            shift += 7
        return value | byte << shift

    def _signed(self) -> int:
        value = self._unsigned()
        return value >> 1 ^ -(value & 1)


def _write_struct(file: io.BytesIO, fields: Struct) -> None:
    before = 0
    for number, (kind, value) in sorted(fields.items()):
        kept = kind if kind > FALSE else TRUE if value else FALSE
        if number - before <= SHORT:
            file.write(bytes([number - before << 4 | kept]))
        else:
            file.write(bytes([kept]))
            _write_signed(file, number)
        if kind > FALSE:
            _write_value(file, kind, value)
        before = number
    file.write(b"\0")


def _write_value(file: io.BytesIO, kind: int, value: Any) -> None:
    if kind in INTEGERS:
        _write_signed(file, value)
    elif kind == STRUCT:
        _write_struct(file, value)
    elif kind in {LIST, SET}:
        inner, values = value
        file.write(bytes([min(len(values), SHORT) << 4 | inner]))
        if len(values) >= SHORT:
            _write_unsigned(file, len(values))
        for each in values:
            _write_value(file, inner, each)
    elif kind == BINARY:
        _write_unsigned(file, len(value))
        file.write(value)
    else:
        file.write(value if kind == DOUBLE else bytes([value]))


def _write_unsigned(file: io.BytesIO, value: int) -> None:
    while value > 127:
        file.write(bytes([value & 127 | 128]))
        value >>= 7
    file.write(bytes([value]))


def _write_signed(file: io.BytesIO, value: int) -> None:
    _write_unsigned(file, value << 1 if value >= 0 else -value * 2 - 1)
