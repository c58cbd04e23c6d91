"""Reads rows of Parquet files with Polars, which takes half the time of Arrow.

It reads only types that are the same in both libraries. Arrow reads all other files, and those that
Polars can't read.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from itertools import accumulate
from pathlib import Path
from typing import Final

import polars as pl
import pyarrow as pa
from pyarrow import parquet

SLICE_ROWS: Final = 1 << 15
COMMON_TYPES: Final = frozenset(
    (
        *(pa.int8(), pa.int16(), pa.int32(), pa.int64()),
        *(pa.uint8(), pa.uint16(), pa.uint32(), pa.uint64()),
        *(pa.float32(), pa.float64(), pa.bool_(), pa.date32()),
        *(pa.timestamp("ms"), pa.timestamp("us"), pa.timestamp("ns")),
        *(pa.string(), pa.large_string(), pa.binary(), pa.large_binary()),
    )
)


def read_group(path: str, file: parquet.ParquetFile, group: int) -> Iterator[pa.RecordBatch] | None:
    """Return the rows of a group, a part at a time, or None if Arrow has to read them.

    Texts are views. Several of them can share the same bytes.
    """
    schema = file.schema_arrow
    if not COMMON_TYPES.issuperset(schema.types):
        return None
    first = _first_rows(path, Path(path).stat().st_mtime_ns)[group]
    plan = pl.scan_parquet(path, parallel="none", glob=False, use_statistics=False)
    try:
        rows = plan.slice(first, file.metadata.row_group(group).num_rows).collect()
    except pl.exceptions.PolarsError, pl.exceptions.PanicException, OSError:
        return None
    table = rows.to_arrow(compat_level=pl.CompatLevel.newest())
    batches: list[pa.RecordBatch] = table.to_batches(max_chunksize=SLICE_ROWS)
    return iter(batches)


@lru_cache(maxsize=16)
def _first_rows(path: str, _modified_ns: int) -> tuple[int, ...]:
    """Return how many rows are before each group. A file may have thousands of groups."""
    footer = parquet.read_metadata(path)
    counts = (footer.row_group(number).num_rows for number in range(footer.num_row_groups))
    return tuple(accumulate(counts, initial=0))
