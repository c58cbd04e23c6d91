"""The output of Parquet and Arrow files has the schema of the inputs."""

from __future__ import annotations

from pathlib import Path

import pandas as pd
import pyarrow as pa
import pytest
from msgspec.structs import replace
from tests.sorting.inline import sort_inline

import quorate
from quorate.sorting import Arrow, Parquet, check_sorted, driver
from quorate.sorting.columns import worker

from .test_files import read, write

pytestmark = pytest.mark.peer

ITEM = pa.field("element", pa.int32(), nullable=False)
SCHEMA = pa.schema(
    [
        pa.field("n", pa.int64(), nullable=False, metadata={"PARQUET:field_id": "7"}),
        pa.field("text", pa.string(), nullable=False),
        pa.field("view", pa.string_view()),
        pa.field("list", pa.list_(ITEM)),
        pa.field("point", pa.struct([pa.field("x", pa.float32(), nullable=False)])),
        pa.field("points", pa.large_list(pa.struct([ITEM]))),
        pa.field("map", pa.map_(pa.string(), ITEM.with_name("value"))),
        pa.field("time", pa.timestamp("ms", "Europe/Warsaw"), nullable=False),
        pa.field("size", pa.dictionary(pa.int8(), pa.string(), ordered=True)),
    ],
    {"owner": "ann"},
)
SIZES = ["small", "medium", "large"]


def table_of(numbers: list[int]) -> pa.Table:
    columns = [
        numbers,
        [f"text {n}" for n in numbers],
        [None if n % 3 else "long " * n for n in numbers],
        [None if n % 4 else [n, n] for n in numbers],
        [None if n % 2 else {"x": n} for n in numbers],
        [[None, {"element": n}] for n in numbers],
        [[("k", n)] for n in numbers],
        numbers,
    ]
    places = pa.array([2 - n % 3 if n % 5 else None for n in numbers], pa.int8())
    sizes = pa.DictionaryArray.from_arrays(places, SIZES, ordered=True)
    return pa.Table.from_arrays(
        [*map(pa.array, columns, SCHEMA.types, strict=False), sizes], schema=SCHEMA
    )


@pytest.mark.parametrize("kind", [Parquet, Arrow])
@pytest.mark.parametrize("rows", [0, 40])
def test_the_schema_is_kept(kind: type[Parquet | Arrow], rows: int, tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    write(kind, path, table_of(list(range(rows))[::-1]), rows=7)
    quorate.sort(path, output, format=kind.by("n"), workers=1)
    found = read(kind, output)
    assert found.schema.equals(read(kind, path).schema, check_metadata=True)
    assert found.to_pylist() == table_of(list(range(rows))).to_pylist()
    assert not rows or found["size"].chunk(0).dictionary.to_pylist() == SIZES
    assert check_sorted(output).fine


@pytest.mark.parametrize("kind", [Parquet, Arrow])
def test_buckets_that_an_older_node_wrote_get_the_schema_too(
    kind: type[Parquet | Arrow], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = worker._writer
    monkeypatch.setattr(
        worker,
        "_writer",
        lambda task, rows: writer(replace(task, template=b"") if task.number % 2 else task, rows),
    )
    path, output = tmp_path / "in", tmp_path / "out"
    write(kind, path, table_of(list(range(200))[::-1]), rows=7)
    monkeypatch.setattr(driver, "BUCKET_COST", 1000)
    assert sort_inline(kind.by("n"), [path], output, run_size=2000, samples=4).buckets > 1
    assert read(kind, output).schema == read(kind, path).schema
    assert read(kind, output).to_pylist() == table_of(list(range(200))).to_pylist()


@pytest.mark.parametrize("kind", [Parquet, Arrow])
def test_files_that_differ_get_a_schema_for_all(
    kind: type[Parquet | Arrow], tmp_path: Path
) -> None:
    paths = [tmp_path / "a", tmp_path / "b"]
    for path, value in zip(paths, (1, None), strict=True):
        words = pa.array([f"{path.name}{n:03}" for n in range(100)])
        many = pa.DictionaryArray.from_arrays(pa.array([0], pa.int8()), words)
        few = pa.array([path.name]).dictionary_encode()
        fields = [pa.field("n", pa.int8(), value is None), ("many", many.type), ("few", few.type)]
        write(kind, path, pa.table([[value], many, few], schema=pa.schema(fields)))
    sort_inline(kind.by("n"), paths, tmp_path / "out", run_size=1 << 20, samples=1)
    found = read(kind, tmp_path / "out")
    assert found.to_pydict() == {"n": [1, None], "many": ["a000", "b000"], "few": ["a", "b"]}
    assert found.schema.types == [pa.int8(), pa.string(), few.type]


def test_a_named_pandas_index_that_is_no_column_is_refused(tmp_path: Path) -> None:
    frame = pd.DataFrame({"n": [3, 1, 2]}, pd.RangeIndex(100, 103, name="id"))
    frame.to_parquet(tmp_path / "in")
    with pytest.raises(quorate.InvalidRequest, match="pandas index id"):
        quorate.sort(tmp_path / "in", tmp_path / "out", format=Parquet.by("n"))
    frame.to_parquet(tmp_path / "in", index=True)
    quorate.sort(tmp_path / "in", tmp_path / "out", format=Parquet.by("n"))
    assert pd.read_parquet(tmp_path / "out").n.to_dict() == frame.n.to_dict()


def test_the_row_numbers_of_a_pandas_slice_do_not_label_other_rows(tmp_path: Path) -> None:
    pd.DataFrame({"n": [3, 1, 2]}, pd.RangeIndex(100, 103)).to_parquet(tmp_path / "in")
    quorate.sort(tmp_path / "in", tmp_path / "out", format=Parquet.by("n"))
    assert pd.read_parquet(tmp_path / "out").n.to_dict() == {0: 1, 1: 2, 2: 3}


@pytest.mark.parametrize(
    ("orders", "merged"), [(["lh", "lmh"], "lmh"), (["lh", "hl"], None), (["lh", "lm"], None)]
)
def test_categories_stay_ordered_if_the_files_determine_one_order(
    tmp_path: Path, orders: list[str], merged: str | None
) -> None:
    for order in orders:
        size = pa.DictionaryArray.from_arrays(list(range(len(order))), list(order), ordered=True)
        write(Parquet, tmp_path / order, pa.table({"n": range(len(order)), "size": size}))
    quorate.sort([tmp_path / order for order in orders], tmp_path / "out", format=Parquet.by("n"))
    size = read(Parquet, tmp_path / "out")["size"].chunk(0)
    assert ("".join(size.dictionary.to_pylist()) if size.type.ordered else None) == merged
