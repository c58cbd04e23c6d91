"""Files are sorted as what they are: their name and first bytes tell, and the user is told."""

from __future__ import annotations

import bz2
import gzip
import lzma
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import parquet
from tests.cli.commands import here

import quorate
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting import Auto, Csv, Lines, check_sorted
from quorate.sorting.formats import Format, OrderedLines

ROWS = "name,amount\nZoe,9\nAdam,10\n"
SORTED = "name,amount\nAdam,10\nZoe,9\n"


def zstd(data: bytes) -> bytes:
    target = pa.BufferOutputStream()
    with pa.CompressedOutputStream(target, "zstd") as stream:
        stream.write(data)
    return bytes(target.getvalue())


@pytest.mark.slow
@pytest.mark.parametrize("pack", [gzip.compress, bz2.compress, lzma.compress, zstd])
def test_compressed_files_are_unpacked(tmp_path: Path, pack: Callable[[bytes], bytes]) -> None:
    path, output = tmp_path / "in.csv.packed", tmp_path / "out"
    # Programs that compress in parallel write several streams.
    path.write_bytes(pack(b"name,amount\nZoe,9\n") + pack(b"Adam,10\n"))
    quorate.sort(path, output, format=Csv.by("name"))
    assert output.read_text() == SORTED
    quorate.sort(path, output, format=Lines())
    assert output.read_text() == "Adam,10\nZoe,9\nname,amount\n"


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-8-sig"])
def test_text_in_the_encodings_of_windows_is_sorted_like_utf_8(
    tmp_path: Path, encoding: str
) -> None:
    path, output = tmp_path / "in.csv", tmp_path / "out"
    path.write_bytes(ROWS.replace("Zoe", "Zoé").encode(encoding))
    quorate.sort(path, output, format=Csv.by("name"))
    assert output.read_text("utf-8-sig") == SORTED.replace("Zoe", "Zoé")
    path = path.rename(tmp_path / "in.txt")
    path.write_bytes("b\r\na".encode(encoding))
    quorate.sort(path, output)
    assert output.read_bytes().removeprefix(b"\xef\xbb\xbf") == b"a\r\nb\r\n"


@pytest.mark.parametrize("kind", [Auto(), OrderedLines()], ids=["lines", "with options"])
def test_the_last_of_plain_lines_gets_no_carriage_return(tmp_path: Path, kind: Format) -> None:
    (tmp_path / "in").write_bytes(b"b\r\nc\na")
    quorate.sort(tmp_path / "in", tmp_path / "out", format=kind)
    assert (tmp_path / "out").read_bytes() == b"a\nb\r\nc\n"


@pytest.mark.slow
def test_lines_in_utf_16_stay_whole_with_every_format(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("b\na\n", "utf-16")
    quorate.sort(path, output, format=Lines())
    assert output.read_text() == "a\nb\n"


@pytest.mark.slow
def test_a_key_is_enough_for_files_with_columns(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    parquet.write_table(pa.table({"name": ["Zoe", "Adam"]}), tmp_path / "in.parquet")
    (tmp_path / "in.csv").write_text(ROWS)
    (tmp_path / "in.tsv").write_text(ROWS.replace(",", "\t"))
    (tmp_path / "in.jsonl").write_text('{"name":"Zoe"}\n{"name":"Adam"}\n')
    told = {"csv": "CSV", "tsv": "CSV", "jsonl": "JSON lines", "parquet": "Parquet"}
    output = tmp_path / "out"
    for suffix, name in told.items():
        path = tmp_path / f"in.{suffix}"
        done = here(capsys, "sort", str(path), "--key", "name", "-o", str(output))
        assert done.code == 0
        assert f"in.{suffix} is sorted as {name} (--format)" in done.error
        assert check_sorted(output, format=Auto.by("name") if suffix == "csv" else Auto()).fine


@pytest.mark.parametrize("name", ["in.csv", "in.tsv", "in.parquet"])
def test_without_a_key_a_header_is_never_sorted_in_among_the_rows(
    tmp_path: Path, name: str
) -> None:
    path = tmp_path / name
    if name == "in.parquet":
        parquet.write_table(pa.table({"name": ["Zoe", "Adam"]}), path)
    else:
        path.write_text(ROWS.replace(",", "\t" if name == "in.tsv" else ","))
    with pytest.raises(ConfigurationError, match=r"has columns: choose one .* --format lines"):
        quorate.sort(path, tmp_path / "out")


@pytest.mark.parametrize(
    ("name", "lines"),
    [
        ("in.csv", ["Adam,10", "Zoe,9"]),
        ("in.csv", ["Adam", "Zoe"]),
        ("in.jsonl", ['{"a":1}', '{"a":2}']),
        ("in.json", ['"a"', '"b"']),
    ],
)
def test_without_a_key_text_without_a_header_is_sorted_as_lines(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], name: str, lines: list[str]
) -> None:
    path = tmp_path / name
    path.write_text("\n".join(lines[::-1]))
    done = here(capfd, "sort", str(path))
    assert done.out.splitlines() == lines
    assert "is sorted as lines, also the first one (--format)" in done.error


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("in.csv.zip", b"PK\x03\x04...", "is a zip archive or a spreadsheet: unpack it"),
        ("in.json", b'[\n{"a": 1},\n{"a": 2}\n]\n', "is a single JSON document"),
        ("in.db", b"SQLite format 3\0", "is a SQLite database"),
        ("in.tar", bytes(257) + b"ustar", "is a tar archive: unpack it"),
    ],
)
def test_what_is_no_text_is_refused(
    tmp_path: Path, name: str, content: bytes, message: str
) -> None:
    path = tmp_path / name
    path.write_bytes(content)
    with pytest.raises(InvalidRequest, match=message):
        quorate.sort(path, tmp_path / "out")
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize("kind", [Lines(), Csv.by("a")])
def test_other_files_are_not_sorted_as_the_text_that_a_format_names(
    tmp_path: Path, kind: Format
) -> None:
    path = tmp_path / "in"
    parquet.write_table(pa.table({"a": [2, 1]}), path)
    with pytest.raises(InvalidRequest, match="in is a Parquet file: use --format parquet"):
        quorate.sort(path, tmp_path / "out", format=kind)


@pytest.mark.parametrize("word", ["BZh", "PAR1", "ORC", "ARROW1", "FEA1"])
def test_text_that_begins_like_another_format_stays_text(tmp_path: Path, word: str) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text(f"{word}\na\n")
    quorate.sort(path, output)
    assert output.read_text() == f"{word}\na\n"


def test_files_of_different_formats_are_refused(tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_text("a\n")
    (tmp_path / "b.csv").write_text(ROWS)
    with pytest.raises(ConfigurationError, match=r"a\.txt seems to be lines, but .*b\.csv csv"):
        quorate.sort([tmp_path / "a.txt", tmp_path / "b.csv"], tmp_path / "out")


@pytest.mark.parametrize(
    ("content", "options", "ordered"),
    [
        ("n;a\nx;10\ny;9\n", [], "n;a\ny;9\nx;10\n"),
        ("Sales, 2024\n\nn,a\nx,10\ny,9\n", [], "Sales, 2024\n\nn,a\ny,9\nx,10\n"),
        ("n, a \nx, 10\n\ny, 9\n\n", [], "n, a \ny, 9\nx, 10\n"),
        ('n\ta\n5" x\t10\n"y\t9\n', ["--delimiter", r"\t"], 'n\ta\n"y\t9\n5" x\t10\n'),
        ('n\ta\nx\t10\n"y\nz"\t9\n', ["--delimiter", r"\t"], 'n\ta\n"y\nz"\t9\nx\t10\n'),
    ],
)
def test_the_header_and_separator_are_found(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    content: str,
    options: list[str],
    ordered: str,
) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text(content)
    done = here(capsys, "sort", str(path), "-o", str(output), "--key", "a", *options)
    assert done.error.endswith("quorate: a is sorted as numbers\n")
    assert output.read_text() == ordered


def test_a_key_that_is_only_a_value_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "in.csv"
    path.write_text(ROWS)
    with pytest.raises(ConfigurationError, match="no columns named Zoe: its columns are name, am"):
        quorate.sort(path, tmp_path / "out", format=Auto.by("Zoe"))


def test_a_file_without_a_header_has_numbered_columns(tmp_path: Path) -> None:
    path, output = tmp_path / "in.csv", tmp_path / "out"
    path.write_text("x,10\ny,9")
    with pytest.raises(ConfigurationError, match=r"columns are x, 10; if its first .* --no-header"):
        quorate.sort(path, output, format=Csv.by("2"))
    quorate.sort(path, output, format=Csv.by("2", header=False))
    assert output.read_text() == "y,9\nx,10\n"
    assert check_sorted(output).fine
    path.write_text("x;10,5\ny;9,5\n")
    quorate.sort(path, output, format=Csv.by("2", header=False))
    assert output.read_text() == "y;9,5\nx;10,5\n"


def test_files_with_different_separators_are_refused(tmp_path: Path) -> None:
    (tmp_path / "1").write_text(ROWS)
    (tmp_path / "2").write_text(ROWS.replace(",", ";"))
    with pytest.raises(InvalidRequest, match=r"2 separates its fields by semicolons, but .*commas"):
        quorate.sort([tmp_path / "1", tmp_path / "2"], tmp_path / "out", format=Csv.by("name"))


def test_a_star_in_a_name_stands_for_several_files(tmp_path: Path) -> None:
    for number in (2, 1):
        (tmp_path / f"{number}.txt").write_text(f"{number}\n")
    output = tmp_path / "all.txt"
    for _ in range(2):
        # The second time, the output is there.
        quorate.sort(tmp_path / "*.txt", output)
        assert output.read_text() == "1\n2\n"
    with pytest.raises(InvalidRequest, match="no file matches"):
        quorate.sort(tmp_path / "*.csv", output)
