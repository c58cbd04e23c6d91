"""Packed rows sort and hash like the original rows, and can be unpacked without a change."""

from __future__ import annotations

from datetime import date
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.sorting.reading import as_read

from quorate.sorting.columns.packed_rows import LayoutMismatchError, Packer, joined, unpacked
from quorate.sorting.columns.tables import ColumnTable
from quorate.sorting.formats import Parquet
from quorate.sorting.rows.row_order import stable_order
from quorate.sorting.workers.tasks import Tally

SHORT = st.text("ab\0", max_size=15)
COLUMNS: dict[pa.DataType, st.SearchStrategy[Any]] = {
    pa.int64(): st.integers(-3, 3) | st.just(-(2**63)),
    pa.uint16(): st.integers(0, 2**16 - 1),
    pa.float64(): st.sampled_from([0.0, -0.0, 1.5, -1e300, float("inf")]),
    pa.bool_(): st.booleans(),
    pa.date32(): st.dates(date(1960, 1, 1), date(2040, 1, 1)),
    pa.string(): SHORT,
    pa.large_binary(): SHORT.map(str.encode),
    pa.decimal128(20, 0): st.integers(-5, 5),
    pa.int32(): st.none() | st.integers(-5, 5),
}


def batch_of(kinds: list[pa.DataType], rows: list[tuple[Any, ...]]) -> pa.RecordBatch:
    columns = [[row[place] for row in rows] for place in range(len(kinds))]
    arrays = [pa.array(column, kind) for column, kind in zip(columns, kinds, strict=True)]
    return pa.record_batch(arrays, [str(place) for place in range(len(kinds))])


@pytest.mark.slow
@given(st.data())
def test_packed_rows_equal_the_original_rows(data: st.DataObject) -> None:
    kinds = [
        *(pa.int64(), pa.string()),
        *data.draw(st.lists(st.sampled_from(list(COLUMNS)), max_size=4)),
    ]
    values = st.tuples(*(COLUMNS[kind] for kind in kinds))
    batches = st.lists(values, min_size=1, max_size=9).map(lambda rows: batch_of(kinds, rows))
    runs = data.draw(st.lists(st.lists(batches, min_size=1, max_size=3), min_size=1, max_size=3))
    schema = runs[0][0].schema
    shaped = data.draw(st.sampled_from([as_read, lambda batch: batch]))
    tallied = [Packer(schema).pack(list(map(shaped, run))) for run in runs]
    packed = [joined(rows) for rows, _ in tallied]
    # Each run was packed by itself, with as many words as its own texts need.
    whole, expected = joined(packed), joined([batch for run in runs for batch in run])
    assert unpacked(whole).equals(expected)
    names = data.draw(st.lists(st.sampled_from(range(len(kinds))), min_size=1, unique=True))
    kind = Parquet.by(*(f"{name}:desc" if name % 2 else str(name) for name in names))
    places = stable_order(ColumnTable(kind, whole)).tolist()
    assert places == stable_order(ColumnTable(kind, expected)).tolist()
    tally = ColumnTable(kind, expected).tally()
    assert ColumnTable(kind, whole).tally() == tally
    assert sum((found for _, found in tallied), Tally()) == tally


def test_all_runs_of_a_file_have_the_layout_of_the_first() -> None:
    kinds = [pa.int64(), pa.string()]
    packer = Packer(batch_of(kinds, []).schema)
    (first,), _ = packer.pack([batch_of(kinds, [(1, "a" * 12)])])
    (second,), _ = packer.pack([batch_of(kinds, [(2, "b")])])
    assert first.schema.equals(second.schema, check_metadata=True)
    assert unpacked(second).to_pylist() == [{"0": 2, "1": "b"}]
    with pytest.raises(LayoutMismatchError):
        packer.pack([batch_of(kinds, [(3, "c" * 30)])])


def test_rows_that_would_grow_much_are_not_packed() -> None:
    flags = batch_of([pa.bool_()] * 9, [(True,) * 9] * 100)
    assert Packer(flags.schema).pack([flags])[0] == [flags]
