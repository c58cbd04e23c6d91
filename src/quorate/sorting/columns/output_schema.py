"""Gives sorted rows the schema of their inputs again.

Rows are sorted in a plain form: all values may be missing, and there are no dictionaries and views.
A template is a batch without rows that has the output's schema, and its dictionaries.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import ipc

from quorate.sorting.columns.files import ColumnFiles, Writer
from quorate.sorting.columns.reader import damaged, plain_schema
from quorate.sorting.formats import FileFault

DICTIONARY_BYTES: Final = 1 << 20
"""Larger dictionaries become plain values: each task carries them, and each row group."""


def template_of(files: ColumnFiles, paths: Sequence[str]) -> bytes:
    """Return the encoded template for files whose plain schemas are equal; empty if it is plain.

    A column in which the files differ stays plain. It is required only if it is in all files.
    Raises FileFault if sorting would separate rows from their pandas index.
    """
    schemas = [files.schema(path) for path in paths]
    if not schemas:
        return b""
    plain = plain_schema(schemas[0])
    fields: list[pa.Field] = []
    columns: list[pa.Array] = []
    for place, field in enumerate(plain):
        found = [schema.field(place) for schema in schemas]
        kind = found[0].type if all(each.type == found[0].type for each in found) else field.type
        column = None
        if pa.types.is_dictionary(kind):
            column = _categories(files, paths, place, kind, field.type)
            kind = field.type if column is None else column.type
        fields.append(field.with_type(kind).with_nullable(any(each.nullable for each in found)))
        columns.append(pa.array([], kind) if column is None else column)
    schema = pa.schema(fields, _metadata(schemas, paths))
    if schema.equals(plain) and schema.metadata == plain.metadata:
        return b""
    sink = pa.BufferOutputStream()
    with ipc.new_stream(sink, schema) as stream:
        stream.write_batch(pa.RecordBatch.from_arrays(columns, schema=schema))
    encoded: bytes = sink.getvalue().to_pybytes()
    return encoded


def _metadata(schemas: Sequence[pa.Schema], paths: Sequence[str]) -> dict[bytes, bytes] | None:
    """Return the first file's metadata, without row labels that would name other rows afterwards.

    pandas stores a RangeIndex as start and step, not as a column, so it does not move with rows.
    """
    for schema, path in zip(schemas, paths, strict=True):
        for index in _range_indexes(schema):
            if index.get("name") is not None:
                raise FileFault(
                    f"the pandas index {index['name']} of {path} is not stored as a column, so "
                    "sorted rows would lose it: write the file with index=True, or after "
                    "reset_index()"
                )
    first = schemas[0]
    metadata: dict[bytes, bytes] | None = first.metadata
    if all((each.get("start"), each.get("step")) == (0, 1) for each in _range_indexes(first)):
        return metadata
    pandas = {**first.pandas_metadata, "index_columns": []}
    return {**first.metadata, b"pandas": json.dumps(pandas).encode()}


def _range_indexes(schema: pa.Schema) -> list[dict[str, Any]]:
    try:
        return [each for each in schema.pandas_metadata["index_columns"] if isinstance(each, dict)]
    except ValueError, TypeError, KeyError:  # pandas did not write it
        return []


def _categories(
    files: ColumnFiles, paths: Sequence[str], place: int, kind: pa.DataType, plain: pa.DataType
) -> pa.Array | None:
    """Return an empty column with the dictionaries of all files, or None if they don't fit one."""
    values = pa.array([], plain)
    steps: set[tuple[int, int]] = set()
    for found in _dictionaries(files, paths, place):
        if found.nbytes > DICTIONARY_BYTES:
            return None
        try:
            values = pc.unique(pa.concat_arrays([values, found.cast(plain).drop_null()]))
            pa.scalar(max(len(values) - 1, 0), kind.index_type)
        except NotImplementedError, OverflowError, pa.ArrowInvalid:
            return None
        if values.nbytes > DICTIONARY_BYTES:
            return None
        if kind.ordered:
            own = pc.unique(found.cast(plain).drop_null())
            steps.update(pairwise(pc.index_in(own, values).to_pylist()))
    order = _only_order(len(values), steps) if kind.ordered else None
    if order:
        values = values.take(order)
    return pa.DictionaryArray.from_arrays(
        pa.array([], kind.index_type), values.cast(kind.value_type), ordered=order is not None
    )


def _only_order(count: int, steps: set[tuple[int, int]]) -> list[int] | None:
    """Return the order of categories in which each step ascends, if there is exactly one."""
    sorter: TopologicalSorter[int] = TopologicalSorter(dict.fromkeys(range(count), ()))
    for lower, higher in steps:
        sorter.add(higher, lower)
    try:
        order = list(sorter.static_order())
    except CycleError:
        return None
    return order if steps.issuperset(pairwise(order)) else None


def _dictionaries(files: ColumnFiles, paths: Sequence[str], place: int) -> Iterator[pa.Array]:
    for path in paths:
        for group in range(len(files.groups(path))):
            try:
                yield from files.dictionaries(path, group, place)
            except (pa.ArrowInvalid, OSError) as error:
                raise damaged(path, group, error) from error


class TemplateWriter:
    """Writes plain rows with the schema of a template."""

    def __init__(self, files: ColumnFiles, path: str, template: bytes) -> None:
        self._template = decode_template(template)
        self._writer: Writer = files.writer(path, self._template.schema)

    def write_batch(self, batch: pa.RecordBatch) -> None:
        """Write rows as one row group."""
        columns = list(map(_like, batch.columns, self._template.columns, strict=False))
        self._writer.write_batch(pa.RecordBatch.from_arrays(columns, schema=self._template.schema))

    def close(self) -> None:
        """Finish the file."""
        self._writer.close()


def decode_template(template: bytes) -> pa.RecordBatch:
    """Return the batch without rows that a template is."""
    return ipc.open_stream(template).read_next_batch()


def _like(column: pa.Array, model: pa.Array) -> pa.Array:
    kind = model.type
    if not pa.types.is_dictionary(kind):
        return _as_type(column, kind)
    values = column.dictionary_decode() if pa.types.is_dictionary(column.type) else column
    places = pc.index_in(values, model.dictionary.cast(values.type)).cast(kind.index_type)
    assert places.null_count == values.null_count, "the template has all values of the inputs"
    return pa.DictionaryArray.from_arrays(places, model.dictionary, ordered=kind.ordered)


def _as_type(column: pa.Array, kind: pa.DataType, *, without_nulls: bool = False) -> pa.Array:
    """Convert a column. A cast would refuse the nulls that a required field has in a null struct.

    Parquet's writer refuses them, too. `without_nulls` replaces them by any value.
    """
    if column.type == kind and not without_nulls:
        return column
    if pa.types.is_struct(kind):
        fields, missing = list(kind), column.is_null()
        parts = [
            _as_type(part, field.type, without_nulls=not field.nullable and _hides(missing, part))
            for field, part in zip(fields, map(column.field, range(len(fields))), strict=True)
        ]
        mask = None if without_nulls else missing
        return pa.StructArray.from_arrays(parts, fields=fields, mask=mask)
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        valid, offsets = column.buffers()[:2]
        buffers = [None if without_nulls else valid, offsets]
        values = _as_type(column.values, kind.value_type)
        return pa.Array.from_buffers(
            kind, len(column), buffers, offset=column.offset, children=[values]
        )
    column = column.cast(kind)
    if not without_nulls or pa.types.is_nested(kind):
        return column
    return pa.Array.from_buffers(
        kind, len(column), [None, *column.buffers()[1:]], offset=column.offset
    )


def _hides(missing: pa.Array, part: pa.Array) -> bool:
    """Return whether a field has nulls, and only where its struct is missing."""
    return part.null_count > 0 and not pc.any(pc.and_not(part.is_null(), missing)).as_py()
