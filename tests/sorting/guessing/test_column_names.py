"""In every format, a key finds its column in another case, unless that is ambiguous."""

from __future__ import annotations

import json
from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import csv, ipc, parquet

import quorate
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting import Auto, check_sorted

FORMATS = ["csv", "jsonl", "parquet", "arrow"]


def written(path: Path, columns: dict[str, list[int]]) -> Path:
    table = pa.table(columns)
    if path.suffix == ".jsonl":
        path.write_text("".join(f"{json.dumps(row)}\n" for row in table.to_pylist()))
    elif path.suffix == ".arrow":
        with ipc.new_file(path, table.schema) as writer:
            writer.write(table)
    else:
        (csv.write_csv if path.suffix == ".csv" else parquet.write_table)(table, path)
    return path


@pytest.mark.slow
@pytest.mark.parametrize("suffix", FORMATS)
def test_a_key_finds_its_column_in_another_case(tmp_path: Path, suffix: str) -> None:
    source = written(tmp_path / f"in.{suffix}", {"id": [1, 2, 3], "ÜBRIG": [10, 9, 100]})
    output = tmp_path / f"out.{suffix}"
    quorate.sort(source, output, format=Auto.by("übrig:desc"))
    assert check_sorted(source, format=Auto.by("übrig:desc")).first_disorder == 2
    expected = written(tmp_path / f"expected.{suffix}", {"id": [3, 1, 2], "ÜBRIG": [100, 10, 9]})
    report = check_sorted(output, format=Auto.by("ÜBRIG:desc"))
    assert report.first_disorder is None
    assert report.checksum == check_sorted(expected, format=Auto.by("id")).checksum


@pytest.mark.parametrize("suffix", FORMATS)
def test_an_exact_name_wins_and_an_ambiguous_one_is_refused(tmp_path: Path, suffix: str) -> None:
    source = written(tmp_path / f"in.{suffix}", {"AMOUNT": [1, 2], "Amount": [2, 1]})
    assert check_sorted(source, format=Auto.by("AMOUNT")).first_disorder is None
    assert check_sorted(source, format=Auto.by("Amount")).first_disorder == 1
    with pytest.raises((ConfigurationError, InvalidRequest), match=r"amount: .* AMOUNT, Amount"):
        check_sorted(source, format=Auto.by("amount"))


def test_another_spelling_far_down_in_json_lines_makes_a_key_ambiguous(tmp_path: Path) -> None:
    source = tmp_path / "in.jsonl"
    source.write_text('{"AMOUNT": 1, "unit": "Amount"}\n' * 5000)
    assert check_sorted(source, format=Auto.by("amount")).rows == 5000
    source.write_text(source.read_text() + '{"Amount": 0}\n')
    with pytest.raises(ConfigurationError, match="the fields are AMOUNT, unit, Amount"):
        check_sorted(source, format=Auto.by("amount"))


def test_a_missing_key_is_reported_with_the_columns_below_a_title(tmp_path: Path) -> None:
    source = tmp_path / "in.csv"
    source.write_text("Sales of May\n\nid;amount;unit\n1;5;kg\n2;3;kg\n")
    with pytest.raises(ConfigurationError, match="its columns are id, amount, unit"):
        check_sorted(source, format=Auto.by("price"))


def test_a_key_that_is_a_value_does_not_make_its_row_the_header(tmp_path: Path) -> None:
    source = tmp_path / "in.csv"
    source.write_text("amount;\n;x\n1;y\n2;z\n")
    with pytest.raises(ConfigurationError, match="no columns named x"):
        check_sorted(source, format=Auto.by("x"))
