"""The hash of a row depends on its whole content, and on nothing else."""

from __future__ import annotations

from datetime import datetime
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.sorting.columns.hashes import hashes_of_rows

TEXTS = st.sampled_from([None, "", "\0", "a", "b", "a" * 70, "a" * 100, "a" * 300])
NUMBERS = st.none() | st.integers(-5, 5)
STRUCTS = st.none() | st.tuples(NUMBERS, TEXTS).map(lambda pair: dict(zip("ab", pair, strict=True)))
COLUMNS: dict[pa.DataType, st.SearchStrategy[Any]] = {
    pa.int16(): NUMBERS,
    pa.bool_(): st.none() | st.booleans(),
    pa.decimal128(30, 0): NUMBERS.map(lambda value: value if value is None else Decimal(value)),
    pa.timestamp("ns", "UTC"): st.none() | st.datetimes(datetime(1970, 1, 1), datetime(2200, 1, 1)),  # noqa: DTZ001  in UTC by its type
    pa.string(): TEXTS,
    pa.string_view(): TEXTS,
    pa.dictionary(pa.int8(), pa.string()): TEXTS,
    pa.struct([("a", pa.int64()), ("b", pa.string())]): STRUCTS,
    pa.list_(pa.int64()): st.none() | st.lists(NUMBERS, max_size=4),
    pa.list_(pa.list_(pa.string())): st.none() | st.lists(st.lists(TEXTS, max_size=2), max_size=3),
    pa.list_(pa.int8(), 2): st.none() | st.lists(NUMBERS, min_size=2, max_size=2),
    pa.map_(pa.string(), pa.int64()): st.none()
    | st.lists(st.tuples(st.sampled_from("ab"), NUMBERS), max_size=3),
    pa.null(): st.none(),
}


@pytest.mark.slow
@given(st.data())
def test_the_hash_does_not_depend_on_the_position_of_a_row(data: st.DataObject) -> None:
    kinds = data.draw(st.lists(st.sampled_from(list(COLUMNS)), min_size=1, max_size=3))
    rows = data.draw(st.lists(st.tuples(*(COLUMNS[kind] for kind in kinds)), max_size=12))
    order = data.draw(st.permutations(range(len(rows))))
    schema = pa.schema([(str(place), kind) for place, kind in enumerate(kinds)])

    def batch(chosen: list[tuple[Any, ...]]) -> pa.RecordBatch:
        columns = [[row[place] for row in chosen] for place in range(len(kinds))]
        return pa.record_batch(
            [pa.array(column, kind) for column, kind in zip(columns, kinds, strict=True)], schema
        )

    hashes = hashes_of_rows(batch(rows)).tolist()
    shuffled = batch([rows[place] for place in order])
    for begin in range(len(rows) + 1):
        assert hashes_of_rows(shuffled[begin:]).tolist() == [
            hashes[place] for place in order[begin:]
        ]
    distinct = {repr(row) for row in rows}
    assert len(set(hashes)) == len(distinct)


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (pa.string(), [None, "", "\0", "\0\0", "a", "a\0", "a" * 64, "a" * 64 + "\0"]),
        (pa.list_(pa.int64()), [None, [], [None], [0], [0, 0], [1, 2], [2, 1]]),
        (pa.int64(), [None, 0, 1, -1]),
    ],
)
def test_similar_values_have_different_hashes(kind: pa.DataType, values: list[Any]) -> None:
    hashes = hashes_of_rows(pa.record_batch([pa.array(values, kind)], ["a"]))
    assert len(set(hashes.tolist())) == len(values)


def test_swapped_columns_change_the_hash() -> None:
    one, other = ([pa.array([1]), pa.array([2])], [pa.array([2]), pa.array([1])])
    assert hashes_of_rows(pa.record_batch(one, ["a", "b"])) != hashes_of_rows(
        pa.record_batch(other, ["a", "b"])
    )


def test_values_swapped_between_rows_change_the_hashes() -> None:
    """If a sort gathered one column in the wrong order, all values would still be there."""
    names = ["a", "b"]
    one = pa.record_batch([pa.array([1, 2]), pa.array(["x", "y"])], names)
    other = pa.record_batch([pa.array([1, 2]), pa.array(["y", "x"])], names)
    assert hashes_of_rows(one).sum() != hashes_of_rows(other).sum()
