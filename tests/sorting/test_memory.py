"""All processes of a sort together stay within the memory limit, whatever is sorted."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import csv, feather, parquet

from quorate.sorting import generate_records

from .processes import descendants, most_resident, resident

pytestmark = pytest.mark.system
MIB = 1 << 20
POLL_SECONDS = 0.002


def peak_of(directory: Path, *options: str) -> int:
    """Sort the file "in" of a directory, and return the most memory that all processes used."""
    command = [sys.executable, "-m", "quorate", "sort", str(directory / "in")]
    command += ["-o", str(directory / "out"), "--workers", "2", *options]
    peak = 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as sorting:
        while sorting.poll() is None:
            workers = descendants(sorting.pid)
            own = resident(sorting.pid)
            peak = max(peak, own + sum(map(resident, workers)))
            peak = max(peak, own + max(map(most_resident, workers), default=0))
            time.sleep(POLL_SECONDS)
    assert sorting.returncode == 0
    return peak


@pytest.mark.parametrize(
    ("keys", "options"),
    [
        pytest.param("two", ("--format", "records", "--key", "0:100"), marks=pytest.mark.soak),
        ("zipf", ("--format", "lines")),
        pytest.param("uniform", ("--format", "records"), marks=pytest.mark.soak),
        pytest.param(
            "descending", ("--format", "records", "--record-size", "20"), marks=pytest.mark.soak
        ),
    ],
)
@pytest.mark.slow
def test_all_processes_together_stay_within_the_memory(
    tmp_path: Path, keys: str, options: tuple[str, ...]
) -> None:
    generate_records(tmp_path / "in", 1_500_000, keys=keys)
    # The smallest records need half of the limit, the others more.
    assert 112 * MIB < peak_of(tmp_path, "--memory", "256MiB", *options) <= 256 * MIB


def table(rows: int) -> pa.Table:
    """Return rows of which most are short. The long ones lie together when they are sorted."""
    random = np.random.default_rng(1)
    numbers = random.integers(0, 1 << 40, rows)
    texts = [f"{number:x}" * (1 + 400 * (number < 1 << 33)) for number in numbers.tolist()]
    return pa.table({"number": numbers, "float": random.random(rows), "text": texts})


@pytest.mark.soak
@pytest.mark.parametrize("key", ["number", "text:desc"])
@pytest.mark.parametrize("name", ["csv", "jsonl", "parquet", "arrow"])
def test_columns_stay_within_the_memory(tmp_path: Path, name: str, key: str) -> None:
    path = tmp_path / "in"
    rows = table(3_000_000)
    match name:
        case "csv":
            csv.write_csv(rows, path)
        case "jsonl":
            with path.open("w") as file:
                file.writelines(f"{json.dumps(row)}\n" for row in rows[::3].to_pylist())
        case "parquet":
            parquet.write_table(rows, path)
        case "arrow":
            feather.write_feather(rows, str(path), "uncompressed", chunksize=len(rows))
    peak = peak_of(tmp_path, "--memory", "384MiB", "--format", name, "--key", key)
    assert 128 * MIB < peak <= 384 * MIB


@pytest.mark.soak
@pytest.mark.parametrize("name", ["parquet", "arrow"])
def test_keys_of_a_megabyte_stay_within_the_memory(tmp_path: Path, name: str) -> None:
    random = np.random.default_rng(1)
    texts = [random.bytes(500_000).hex() for _ in range(700)]
    rows = pa.table({"text": pa.array(texts, pa.large_string())})
    if name == "parquet":
        parquet.write_table(rows, tmp_path / "in", row_group_size=50)
    else:
        feather.write_feather(rows, str(tmp_path / "in"), "uncompressed", chunksize=len(rows))
    assert peak_of(tmp_path, "--memory", "384MiB", "--format", name, "--key", "text") <= 384 * MIB


@pytest.mark.soak
def test_a_file_of_one_large_group_stays_within_the_memory(tmp_path: Path) -> None:
    random = np.random.default_rng(1)
    texts = random.integers(97, 123, 700 * 700_000, np.uint8)
    offsets = np.arange(700_001, dtype=np.int64) * 700
    column = pa.LargeStringArray.from_buffers(700_000, pa.py_buffer(offsets), pa.py_buffer(texts))
    rows = pa.table({"text": column, "number": random.permutation(700_000)})
    parquet.write_table(rows, tmp_path / "in", row_group_size=len(rows))
    options = ("--memory", "384MiB", "--format", "parquet", "--key", "number")
    assert peak_of(tmp_path, *options) <= 384 * MIB
