"""Rows are divided into buckets by a few samples, even if these are misleading."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyarrow import feather, parquet
from tests.sorting.inline import sort_inline
from tests.sorting.reading import as_read

from quorate.sorting import Arrow, Parquet, check_sorted
from quorate.sorting.columns import worker
from quorate.sorting.columns.shuffle import ShuffleWriter, choose_bounds, sample_run, shuffle_groups
from quorate.sorting.columns.worker import sort_groups
from quorate.sorting.formats import Columns
from quorate.sorting.splits import Piece, Run
from quorate.sorting.workers.tasks import ChooseBounds, RunSampled, RunSorted, SampleRun, SortRun

KIND = Parquet.by("a", "b:desc")
ROWS = st.lists(st.tuples(st.integers(0, 3), st.sampled_from(["x", "xy", "z" * 9])), min_size=1)


def written(path: Path, rows: list[tuple[int, str]], group: int) -> Path:
    columns = {"a": [a for a, _ in rows], "b": [b for _, b in rows], "n": range(len(rows))}
    parquet.write_table(pa.table(columns), path, row_group_size=group)
    return path


@pytest.mark.slow
@given(rows=ROWS, buckets=st.integers(1, 5), unique=st.booleans())
def test_buckets_are_ranges_of_keys_that_keep_equal_rows_in_order(
    tmp_path_factory: pytest.TempPathFactory,
    rows: list[tuple[int, str]],
    buckets: int,
    *,
    unique: bool,
) -> None:
    path = str(written(tmp_path_factory.mktemp("dealt") / "in", rows, len(rows)))
    run = Run((Piece(path, 0, 1),), 0, 1)
    sampled = sample_run(KIND, SampleRun(KIND, 7, run, 10))
    assert sampled.rows == len(rows)
    task = ChooseBounds(KIND, (sampled.samples,), buckets, unique)
    bounds = choose_bounds(KIND, task).bounds
    batches = list(map(as_read, parquet.read_table(path).to_batches(max_chunksize=5)))
    parts = ShuffleWriter(KIND, bounds, 7, unique=unique).assign(batches)
    assert len(parts) <= buckets
    assert sorted(np.concatenate(parts).tolist()) == list(range(len(rows)))

    def key(place: int) -> tuple[int, list[int]]:
        # In descending order, a text comes after longer texts that begin with it.
        return rows[place][0], [-ord(letter) for letter in rows[place][1]] + [1]

    filled = [part.tolist() for part in parts if len(part)]
    for part, following in pairwise(filled):
        last, first = max(map(key, part)), min(map(key, following))
        assert last < first if unique else last <= first
        if last == first:
            same = [place for place in (*part, *following) if key(place) == last]
            assert same == sorted(same)


@pytest.mark.parametrize("kind", [Parquet.by("text"), Arrow.by("text")])
@pytest.mark.parametrize("distinct", [3, 400])
def test_long_keys_are_not_sampled(tmp_path: Path, kind: Columns, distinct: int) -> None:
    def sampled(length: int) -> RunSampled:
        texts = [f"{row % distinct}".ljust(length) for row in range(400)]
        path = tmp_path / "in"
        if isinstance(kind, Parquet):
            parquet.write_table(pa.table({"text": texts}), path)
        else:
            feather.write_feather(pa.table({"text": texts}), str(path))
        return sample_run(kind, SampleRun(kind, 0, Run((Piece(str(path), 0, 1),), 0, 1), 100))

    assert sampled(length=900).samples
    assert sampled(length=5000) == RunSampled(0, 400, b"")


def test_a_key_column_with_only_nulls_is_sorted(tmp_path: Path) -> None:
    path = tmp_path / "in"
    parquet.write_table(pa.table({"a": pa.nulls(300), "b": list(range(300))}), path)
    output = tmp_path / "out"
    sort_inline(KIND, [path], output, run_size=1000, samples=50)
    assert parquet.read_table(output).column("b").to_pylist() == list(range(299, -1, -1))


@pytest.mark.slow
@pytest.mark.parametrize("unique", [False, True])
def test_runs_are_sorted_if_the_samples_were_misleading(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, unique: bool
) -> None:
    # The first rows of each group, which are its samples, are less than all others.
    group = [(0, "x")] * 50 + [(1 + number, "x") for number in range(4950)]
    path = written(tmp_path / "in", group * 4, len(group))
    ways: list[str] = []

    def noted(way: Callable[[Columns, SortRun, int], RunSorted], name: str) -> None:
        def noting(kind: Columns, task: SortRun, budget: int) -> RunSorted:
            ways.append(name)
            return way(kind, task, budget)

        monkeypatch.setattr(worker, name, noting)

    noted(shuffle_groups, "shuffle_groups")
    noted(sort_groups, "sort_groups")
    output = tmp_path / "out"
    report = sort_inline(KIND, [path], output, run_size=20_000, samples=50, unique=unique)
    assert ways == ["shuffle_groups"] * 4 + ["sort_groups"] * 4
    assert report.rows == (4951 if unique else 20_000)
    assert check_sorted(output, format=KIND).fine
