"""Rows are read in the form in which they are sorted, and in small parts if they are long."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import feather, parquet

from quorate.sorting import Arrow, Parquet
from quorate.sorting.columns.reader import PART_BYTES, read_rows, read_runs
from quorate.sorting.columns.string_views import is_short
from quorate.sorting.formats import Columns
from quorate.sorting.splits import Piece

TEXTS = pa.array(["x" * 100_000, "y"])
AGAIN = pa.array([0, None, 1] * 400, pa.int32())
COLUMNS = {
    "texts": TEXTS.take(AGAIN),
    "views": TEXTS.take(AGAIN).cast(pa.string_view()),
    "categories": pa.DictionaryArray.from_arrays(AGAIN, TEXTS),
}


def written(directory: Path, kind: Columns, table: pa.Table) -> Piece:
    path = str(directory / "in")
    if isinstance(kind, Parquet):
        parquet.write_table(table, path)
    else:
        feather.write_feather(table, path, "uncompressed", chunksize=len(table))
    return Piece(path, 0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Parquet.by("t"), Arrow.by("t")], ids=["parquet", "arrow"])
@pytest.mark.parametrize("column", COLUMNS)
def test_long_repeated_texts_are_read_in_small_parts(
    tmp_path: Path, kind: Columns, column: str
) -> None:
    values = COLUMNS[column]
    piece = written(tmp_path, kind, pa.table({"t": values}))
    batches = list(read_rows(kind, piece.path, 0))
    assert all(batch.nbytes <= 2 * PART_BYTES for batch in batches)
    assert [text for batch in batches for text in batch["t"].to_pylist()] == values.to_pylist()


def test_short_texts_stay_views(tmp_path: Path) -> None:
    table = pa.table({"short": ["x" * 12, "y"], "long": ["x" * 13, "y"]})
    kind = Parquet.by("short")
    (batches,) = read_runs(kind, [written(tmp_path, kind, table)], 1 << 20)
    assert list(map(is_short, batches[0].columns)) == [True, False]
    assert [row for each in batches for row in each.to_pylist()] == table.to_pylist()
