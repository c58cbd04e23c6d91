"""Encoded keys sort like the original values in Python, for every type and direction."""

from __future__ import annotations

import math
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.sorting.columns.tables import ColumnKeys
from quorate.sorting.formats import Key
from quorate.sorting.rows.key_encoding import UnsortableError, encode
from quorate.sorting.rows.row_order import Integers, Places, first_disorder, stable_order
from quorate.sorting.rows.strings import strings_of

ZONES = st.integers(-23, 23).map(lambda hours: timezone(timedelta(hours=hours)))
MOMENTS = st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=ZONES)  # noqa: DTZ001  zones are drawn
TEXTS = st.text(st.sampled_from("\0\1a~é\U0001f600"), max_size=10)
BINARIES = st.lists(st.sampled_from([0, 1, 2, 254, 255]), max_size=12).map(bytes)


def integers(bits: int) -> st.SearchStrategy[int]:
    return st.integers(-(1 << bits - 1), (1 << bits - 1) - 1)


def decimals(digits: int) -> st.SearchStrategy[Decimal]:
    limit = 10**digits - 1
    return st.integers(-limit, limit).map(lambda value: Decimal(value).scaleb(-2))


TYPES: dict[pa.DataType, st.SearchStrategy[Any]] = {
    pa.bool_(): st.booleans(),
    pa.int8(): integers(8),
    pa.int32(): integers(32),
    pa.int64(): integers(64),
    pa.uint16(): st.integers(0, (1 << 16) - 1),
    pa.uint64(): st.integers(0, (1 << 64) - 1),
    pa.float32(): st.floats(width=32),
    pa.float64(): st.floats(),
    pa.decimal128(20, 2): decimals(20),
    pa.decimal256(60, 2): decimals(28),
    pa.date32(): st.dates(),
    pa.time64("us"): st.times(),
    pa.duration("us"): st.timedeltas(timedelta(-(10**6)), timedelta(10**6)),
    pa.timestamp("us", "Europe/Berlin"): MOMENTS,
    pa.string(): TEXTS,
    pa.large_string(): TEXTS,
    pa.string_view(): TEXTS,
    pa.dictionary(pa.int32(), pa.string()): TEXTS,
    pa.binary(): BINARIES,
    pa.binary(3): st.binary(min_size=3, max_size=3),
    pa.null(): st.none(),
}


def comparable(value: Any) -> Any:
    """Return a value that Python compares like a sort does: NaN is the greatest number."""
    if isinstance(value, float):
        return (math.isnan(value), 0.0 if math.isnan(value) else value)
    return value.encode() if isinstance(value, str) else value


def sorted_by(rows: list[tuple[Any, ...]], keys: list[Key]) -> list[int]:
    """Sort by one key after the other, the last one first: Python's sort is stable."""
    order = list(range(len(rows)))
    for column in reversed(range(len(keys))):
        key = keys[column]
        present = [place for place in order if rows[place][column] is not None]
        absent = [place for place in order if rows[place][column] is None]
        values = [comparable(row[column]) for row in rows]
        # Python's reversed sort also keeps the order of equal rows.
        present.sort(key=values.__getitem__, reverse=key.descending)
        order = absent + present if key.nulls_first else present + absent
    return order


@pytest.mark.slow
@given(st.data())
def test_rows_have_the_same_order_as_in_python(data: st.DataObject) -> None:
    kinds = data.draw(st.lists(st.sampled_from(list(TYPES)), min_size=1, max_size=3))
    values = [st.none() | TYPES[kind] for kind in kinds]
    # With a few repeated values, later keys decide.
    few = [st.sampled_from(data.draw(st.lists(each, min_size=1, max_size=4))) for each in values]
    rows = data.draw(st.lists(st.tuples(*few) | st.tuples(*values), min_size=1, max_size=30))
    keys = [Key("", *data.draw(st.tuples(st.booleans(), st.booleans()))) for _ in kinds]
    columns = [pa.array([row[place] for row in rows], kind) for place, kind in enumerate(kinds)]
    cut = data.draw(st.integers(0, len(rows)))
    parts = [
        encode([column[begin:end] for column in columns], keys)
        for begin, end in ((0, cut), (cut, len(rows)))
    ]
    strings = strings_of(parts)
    order = stable_order(strings).tolist()
    assert order == sorted_by(rows, keys)
    ordered = strings_of([pa.concat_arrays(parts).take(pa.array(order))])
    assert first_disorder(ordered) is None
    # The keys in columns give the same order without encoding.
    assert stable_order(ColumnKeys(columns, keys)).tolist() == order
    in_order = [
        pa.array([rows[row][place] for row in order], kind) for place, kind in enumerate(kinds)
    ]
    assert first_disorder(ColumnKeys(in_order, keys)) is None


@pytest.mark.parametrize("descending", [False, True])
def test_equal_long_keys_are_not_compared_to_the_end(
    monkeypatch: pytest.MonkeyPatch, *, descending: bool
) -> None:
    seen: list[int] = []
    words = ColumnKeys.words

    def counted(keys: ColumnKeys, start: int, places: Places | None) -> Integers:
        seen.append(start)
        return words(keys, start, places)

    monkeypatch.setattr(ColumnKeys, "words", counted)
    texts = ["a" * 5000, "b", "a" * 5000, "b" * 20]
    keys = ColumnKeys([pa.array(texts)], [Key("a", descending)])
    assert stable_order(keys).tolist() == ([3, 1, 0, 2] if descending else [0, 2, 1, 3])
    assert len(seen) < 5


def test_a_list_has_no_order() -> None:
    with pytest.raises(UnsortableError, match="list"):
        encode([pa.array([[1]])], [Key("a")])
