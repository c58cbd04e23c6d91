"""Parquet and Arrow files are sorted by their columns, whatever the types."""

from __future__ import annotations

import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyarrow import feather, parquet
from tests.examples import share_of
from tests.sorting.inline import left_beside, sort_inline

import quorate
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting import Arrow, Parquet, check_sorted

SCHEMA = pa.schema(
    [
        ("n", pa.float64()),
        ("text", pa.string()),
        ("word", pa.dictionary(pa.int32(), pa.string())),
        ("list", pa.list_(pa.struct([("a", pa.int8())]))),
    ]
)
ROWS = st.lists(
    st.fixed_dictionaries(
        {
            "n": st.none() | st.integers(-3, 3) | st.just(1e300),
            "text": st.none() | st.text(max_size=3) | st.just("long " * 50),
            "word": st.sampled_from([None, "a", "b"]),
            "list": st.none()
            | st.lists(st.fixed_dictionaries({"a": st.integers(0, 2)}), max_size=2),
        }
    ),
    max_size=40,
)


def write(kind: type[Parquet | Arrow], path: Path, table: pa.Table, rows: int = 1 << 20) -> None:
    if kind is Parquet:
        parquet.write_table(table, path, row_group_size=rows)
    else:
        feather.write_feather(table, str(path), "uncompressed", chunksize=rows)


def read(kind: type[Parquet | Arrow], path: Path) -> pa.Table:
    return parquet.read_table(path) if kind is Parquet else feather.read_table(str(path))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Parquet, Arrow])
@settings(max_examples=share_of(30))
@given(st.lists(ROWS, min_size=1, max_size=3), st.integers(1, 20))
def test_rows_are_sorted_like_python_sorts_them(
    kind: type[Parquet | Arrow], files: list[list[dict[str, Any]]], group: int
) -> None:
    with tempfile.TemporaryDirectory() as name:
        paths = [Path(name) / str(number) for number in range(len(files))]
        for path, rows in zip(paths, files, strict=True):
            write(kind, path, pa.Table.from_pylist(rows, SCHEMA), group)
        output = Path(name) / "out"
        chosen = kind.by("n:desc", "word:nulls-first")
        sort_inline(chosen, paths, output, run_size=500, samples=3)
        everything = [row for rows in files for row in rows]
        everything.sort(key=lambda row: (row["word"] is not None, row["word"] or ""))
        everything.sort(key=lambda row: (row["n"] is None, -(row["n"] or 0)))
        table = read(kind, output)
        assert table.to_pylist() == everything
        assert table.schema.names == SCHEMA.names
        checked = check_sorted(output, format=chosen)
        assert checked.fine
        assert checked.as_manifest


def refused(tmp_path: Path, kind: Parquet | Arrow, paths: list[Path], message: str) -> None:
    output = tmp_path / "out"
    output.write_text("what was there before")
    with pytest.raises(InvalidRequest, match=message):
        sort_inline(kind, paths, output, run_size=1 << 20, samples=1)
    assert output.read_text() == "what was there before"
    assert not left_beside(output)


@pytest.mark.parametrize(
    ("other", "message"),
    [
        ({"a": [1.5], "b": ["x"]}, "other has a column a of double where .*one has a of int64"),
        ({"b": ["x"], "a": [1]}, "other has a column b of string where .*one has a of int64"),
        ({"a": [1]}, "other has 1 columns, but .*one has 2"),
    ],
)
def test_files_with_different_columns_are_refused(
    tmp_path: Path, other: dict[str, list[Any]], message: str
) -> None:
    paths = [tmp_path / "one", tmp_path / "other"]
    write(Parquet, paths[0], pa.table({"a": [1], "b": ["x"]}))
    write(Parquet, paths[1], pa.table(other))
    refused(tmp_path, Parquet.by("a"), paths, message)


def test_invalid_files_and_keys_are_refused(tmp_path: Path) -> None:
    path = tmp_path / "in"
    write(Parquet, path, pa.table({"a": [1], "b": [[1]]}))
    refused(tmp_path, Parquet.by("c"), [path], "in has no columns named c: its columns are a, b")
    refused(tmp_path, Parquet.by("b"), [path], "b is a list.*, which can't be sorted")
    refused(tmp_path, Arrow.by("a"), [path], "in can't be read as a file of type Arrow")
    path.write_bytes(b"")
    refused(tmp_path, Parquet.by("a"), [path], "in can't be read as a file of type Parquet")
    refused(tmp_path, Arrow.by("a"), [path], "in can't be read as a file of type Arrow")
    with pytest.raises(ConfigurationError, match="the file declares the type of a"):
        Parquet.by("a:text")


def test_a_damaged_row_group_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "in"
    random = np.random.default_rng(1)
    write(Parquet, path, pa.table({"a": random.integers(0, 1 << 62, 20_000)}), 5000)
    data = bytearray(path.read_bytes())
    place = parquet.read_metadata(path).row_group(2).column(0).data_page_offset
    data[place : place + 40] = bytes(40)
    path.write_bytes(data)
    refused(tmp_path, Parquet.by("a"), [path], "in is damaged in row group 2")


@pytest.mark.slow
def test_the_output_keeps_compression_and_metadata(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    times = pa.array([datetime(2026, 1, 2, tzinfo=UTC), None, datetime(2026, 1, 1, tzinfo=UTC)])
    table = pa.table({"t": times}).replace_schema_metadata({"who": "we"})
    parquet.write_table(table, path, compression="zstd")
    quorate.sort(path, output, format=Parquet.by("t:nulls-first"))
    assert parquet.read_metadata(output).row_group(0).column(0).compression == "ZSTD"
    sorted_table = parquet.read_table(output)
    assert sorted_table["t"].to_pylist() == [None, times[2].as_py(), times[0].as_py()]
    assert sorted_table.schema.equals(table.schema, check_metadata=True)


@pytest.mark.parametrize("rows", [20, pytest.param(2200, marks=pytest.mark.soak)])
@pytest.mark.slow
def test_a_column_with_more_than_two_gibibytes_of_text_is_sorted(tmp_path: Path, rows: int) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    texts = pa.array([letter * (1 << 20) for letter in "cab"])
    numbers = np.arange(rows)
    table = pa.table({"n": numbers, "a": pa.DictionaryArray.from_arrays(numbers % 3, texts)})
    write(Parquet, path, table)
    report = quorate.sort(path, output, format=Parquet.by("n:desc"), memory=800 << 20)
    assert report.rows == rows
    assert report.peak_memory < 800 << 20
    assert check_sorted(output, format=Parquet.by("n:desc")).fine


def test_views_with_data_after_a_short_text_are_refused(tmp_path: Path) -> None:
    view = np.frombuffer(b"\1\0\0\0a" + b"?" * 11, np.uint8)
    texts = pa.Array.from_buffers(pa.string_view(), 1, [None, pa.py_buffer(view)])
    write(Arrow, tmp_path / "in", pa.table({"a": texts}))
    refused(tmp_path, Arrow.by("a"), [tmp_path / "in"], "in is damaged in row group 0")


def test_views_and_dictionaries_are_sorted_by_their_values(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    words = ["x", None, "a"]
    view = pa.array(words, pa.string_view())
    category = pa.DictionaryArray.from_arrays([0, 1, 0], pa.array(["v", "u"], pa.string_view()))
    lists = pa.array([["b"], [], ["c"]], pa.large_list(pa.string_view()))
    write(Arrow, path, pa.table({"view": view, "category": category, "lists": lists}))
    sort_inline(Arrow.by("category", "view"), [path], output, run_size=1 << 20, samples=1)
    assert read(Arrow, output).to_pydict() == {
        "view": [None, "a", "x"],
        "category": ["u", "v", "v"],
        "lists": [[], ["c"], ["b"]],
    }


FAR = [datetime(9999, 12, 31), datetime(2026, 1, 2, 3, 4, 5, 678901), datetime(1, 1, 1)]  # noqa: DTZ001


@pytest.mark.slow
@pytest.mark.parametrize("times", [FAR, FAR[1:2] * 2])
def test_times_of_the_old_type_keep_their_value(tmp_path: Path, times: list[datetime]) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    table = pa.table({"t": pa.array(times, pa.timestamp("us"))})
    parquet.write_table(table, path, use_deprecated_int96_timestamps=True)
    quorate.sort(path, output, format=Parquet.by("t"))
    found = parquet.read_table(output)["t"].cast(pa.timestamp("us"))
    assert found.to_pylist() == sorted(times)
    assert check_sorted(output).fine


@pytest.mark.slow
def test_times_that_fit_no_type_are_refused(tmp_path: Path) -> None:
    paths = [tmp_path / "far", tmp_path / "precise"]
    columns = [pa.array(FAR, pa.timestamp("us")), pa.array([1], pa.timestamp("ns"))]
    for path, column in zip(paths, columns, strict=True):
        parquet.write_table(pa.table({"t": column}), path, use_deprecated_int96_timestamps=True)
    with pytest.raises(InvalidRequest, match=r"far has times outside .*precise has .* nano"):
        quorate.sort(paths, tmp_path / "out", format=Parquet.by("t"))


@pytest.mark.slow
def test_the_compression_of_hadoop_is_replaced_by_its_successor(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    parquet.write_table(pa.table({"a": [3, 1, 2]}), path, compression="lz4")
    # After the column's name comes its codec: 7 is LZ4, 5 that of Hadoop (twice these in the file).
    name, successor, old = b"\x18\x01a", b"\x15\x0e", b"\x15\x0a"
    path.write_bytes(path.read_bytes().replace(name + successor, name + old))
    assert parquet.read_metadata(path).row_group(0).column(0).compression == "UNKNOWN"
    quorate.sort(path, output, format=Parquet.by("a"))
    assert parquet.read_table(output)["a"].to_pylist() == [1, 2, 3]
    assert parquet.read_metadata(output).row_group(0).column(0).compression == "LZ4"
