"""With `unique`, the first row of each key stays, and the others are counted."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyarrow import parquet
from tests.examples import share_of

import quorate
from quorate.errors import SortFailed
from quorate.sorting import Csv, JsonLines, Lines, Parquet, Records, check_sorted
from quorate.sorting.formats import Format

from .inline import left_beside, sort_inline

pytestmark = pytest.mark.slow

Rows = list[tuple[int, int]]
LONG = "long " * 300


def as_text(row: Callable[[int, int], str], heading: str = "") -> Callable[[Path, Rows], None]:
    def write(path: Path, rows: Rows) -> None:
        path.write_text(heading + "".join(f"{row(*each)}\n" for each in rows))

    return write


def write_records(path: Path, rows: Rows) -> None:
    path.write_bytes(b"".join(bytes([key, number]) for key, number in rows))


def write_columns(path: Path, rows: Rows) -> None:
    columns = {"k": [key for key, _ in rows], "n": [number for _, number in rows]}
    schema = pa.schema([("k", pa.int64()), ("n", pa.int64())])
    parquet.write_table(pa.table(columns, schema), path, row_group_size=7)


def content(kind: Format, path: Path) -> object:
    return parquet.read_table(path).to_pylist() if isinstance(kind, Parquet) else path.read_bytes()


@pytest.mark.parametrize(
    ("kind", "write"),
    [
        (Records(2, 0, 1), write_records),
        (Csv.by("k:integer"), as_text(lambda key, number: f"{key},{number}", "k,n\n")),
        (Csv.by("k:text"), as_text(lambda key, number: f"{LONG}{key},{number}", "k,n\n")),
        (JsonLines.by("k"), as_text(lambda key, number: json.dumps({"k": key, "n": number}))),
        (Parquet.by("k"), write_columns),
    ],
)
@settings(max_examples=share_of(15))
@given(st.lists(st.lists(st.integers(0, 9), min_size=1, max_size=30), min_size=1, max_size=3))
def test_the_first_row_of_each_key_stays(
    kind: Format, write: Callable[[Path, Rows], None], files: list[list[int]]
) -> None:
    with tempfile.TemporaryDirectory() as name:
        paths = [Path(name) / str(number) for number in range(len(files))]
        numbered = iter(range(100))
        everything: Rows = []
        for path, keys in zip(paths, files, strict=True):
            rows = [(key, next(numbered)) for key in keys]
            write(path, rows)
            everything += rows
        first: dict[int, int] = {}
        for key, number in everything:
            first.setdefault(key, number)
        output, expected = Path(name) / "out", Path(name) / "expected"
        report = sort_inline(kind, paths, output, run_size=14, samples=4, unique=True)
        write(expected, sorted(first.items()))
        assert content(kind, output) == content(kind, expected)
        assert (report.rows, report.left_out) == (len(first), len(everything) - len(first))
        checked = check_sorted(output, format=kind)
        assert checked.fine
        assert checked.duplicate_keys == 0


def test_unique_lines_are_the_same_as_with_gnu_sort(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    lines = [f"{number * 7919 % 1000:x}" * 30 for number in range(50_000)]
    path.write_text("\n".join(lines))
    report = quorate.sort(path, output, format=Lines(), unique=True)
    assert output.read_text().splitlines() == sorted(set(lines))
    assert report.left_out == 49_000
    assert not left_beside(output)


def test_a_lost_row_is_not_mistaken_for_a_duplicate(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("".join(f"{number:07}\n" for number in range(100_000)) * 2)

    def told(phase: str, done: int, _total: int) -> None:
        if phase == "buckets" and not done:
            with (tmp_path / ".out.sorting" / "runs").open("r+b") as file:
                # A line is replaced by a copy of the one before it.
                file.seek(8 * 5000)
                line = file.read(8)
                file.write(line)

    with pytest.raises(SortFailed, match="differ from the input"):
        quorate.sort(path, output, unique=True, on_progress=told)
    assert list(tmp_path.iterdir()) == [path]
