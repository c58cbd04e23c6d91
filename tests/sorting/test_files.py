"""An output of several files is one sorted sequence, with the keys of each part in the manifest."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path

import msgspec
import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

import quorate
from quorate.errors import ConfigurationError
from quorate.sorting import Csv, Lines, Parquet, Records, check_sorted, generate_records
from quorate.sorting.report import Manifest

from .inline import left_beside

pytestmark = pytest.mark.slow

ROWS = 50_000


def manifest_of(output: Path) -> Manifest:
    path = output.with_name(f"{output.name}.manifest.json")
    return msgspec.json.decode(path.read_bytes(), type=Manifest)


def test_several_files_form_one_sorted_sequence(tmp_path: Path) -> None:
    path, whole, output = tmp_path / "in", tmp_path / "whole", tmp_path / "out"
    generate_records(path, ROWS, keys="zipf")
    quorate.sort(path, whole, format=Records())
    report = quorate.sort(path, output, format=Records(), files=4)
    files = sorted(output.iterdir())
    assert [file.name for file in files] == [f"part-{number:05}.dat" for number in range(4)]
    assert b"".join(file.read_bytes() for file in files) == whole.read_bytes()
    assert report.size == whole.stat().st_size
    sizes = [file.stat().st_size for file in files]
    assert max(sizes) < 1.2 * min(sizes)
    manifest = manifest_of(output)
    assert manifest.checksum == manifest_of(whole).checksum
    assert all(before.last_key <= after.first_key for before, after in pairwise(manifest.parts))
    for part in manifest.parts:
        begin = (output / part.file).read_bytes()[part.offset :][:10]
        assert begin.hex() == part.first_key
    assert not left_beside(output)


def test_each_csv_file_has_a_header_line(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("n\n" + "".join(f"{number * 7919 % ROWS}\n" for number in range(ROWS)))
    quorate.sort(path, output, format=Csv.by("n"), files=3)
    texts = [file.read_text() for file in sorted(output.glob("*.csv"))]
    assert len(texts) == 3
    numbers = [line for text in texts for line in text.removeprefix("n\n").splitlines()]
    assert numbers == [str(number) for number in range(ROWS)]


def test_each_parquet_file_can_be_read_alone(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    numbers = np.random.default_rng(1).permutation(ROWS)
    parquet.write_table(pa.table({"n": numbers}), path)
    quorate.sort(path, output, format=Parquet.by("n:desc"), files=2)
    files = sorted(output.iterdir())
    assert all(check_sorted(file, format=Parquet.by("n:desc")).fine for file in files)
    tables = [parquet.read_table(file) for file in files]
    assert pa.concat_tables(tables)["n"].to_pylist() == list(range(ROWS))[::-1]


def test_an_existing_directory_is_refused(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("a\n")
    output.mkdir()
    with pytest.raises(ConfigurationError, match="specify a new directory for 2 files"):
        quorate.sort(path, output, format=Lines(), files=2)
    with pytest.raises(ConfigurationError, match="must be at least 1, not 0"):
        quorate.sort(path, output, files=0)


def test_fewer_rows_than_files_make_fewer_files(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("a\n")
    quorate.sort(path, output, files=5)
    assert [file.read_text() for file in output.iterdir()] == ["a\n"]
