"""Text with columns is sorted by some of them, and each row is copied unchanged."""

from __future__ import annotations

import csv
import gzip
import io
import json
import tempfile
from operator import itemgetter
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of

import quorate
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting import Csv, JsonLines, Key, Kind, check_sorted

from .inline import left_beside, sort_inline

TIMES = (
    b"2026-01-01T01:00:00+02:00",
    b"2026-01-01",
    b"2026-01-01T00:00:00.123456789Z",
    b"2026-01-01T00:00:00.1234568Z",
    b"9999-12-31 23:59",
)
MARK = b"\xef\xbb\xbf"
NUMBERS = st.none() | st.integers(-1000, 1000)
TEXTS = st.none() | st.text(st.sampled_from('ab,;"\n\r\0é'), max_size=6)
ROWS = st.lists(st.tuples(NUMBERS, TEXTS, TEXTS), max_size=25)


def field(value: str | int | None) -> str:
    if value is None:
        return ""
    text = str(value).replace('"', '""')
    return f'"{text}"' if not text or set(text) & set(',;"\r\n') else text


def expected(rows: list[Any], keys: list[tuple[int, Key]]) -> list[Any]:
    for place, key in reversed(keys):
        absent = [row for row in rows if row[place] is None]
        present = [row for row in rows if row[place] is not None]
        # Sorting text by its code points is the same as sorting the bytes of UTF-8.
        present.sort(key=itemgetter(place), reverse=key.descending)
        rows = absent + present if key.nulls_first else present + absent
    return rows


KEYS = st.lists(
    st.tuples(st.integers(0, 2), st.booleans(), st.booleans()), min_size=1, max_size=3
).map(
    lambda keys: [
        (place, Key("nab"[place], descending, nulls_first, Kind.TEXT if place else Kind.INTEGER))
        for place, descending, nulls_first in keys
    ]
)


@pytest.mark.slow
@settings(max_examples=share_of(40))
@given(
    st.lists(st.tuples(ROWS, st.booleans()), min_size=1, max_size=3),
    KEYS,
    st.sampled_from(["\n", "\r\n"]),
    st.sampled_from([",", ";"]),
    st.integers(1, 200),
)
def test_csv_is_sorted_like_python_sorts_it(
    files: list[tuple[list[Any], bool]],
    keys: list[tuple[int, Key]],
    newline: str,
    delimiter: str,
    run_size: int,
) -> None:
    heading = delimiter.join("nab") + newline
    with tempfile.TemporaryDirectory() as name:
        paths = []
        for number, (rows, ended) in enumerate(files):
            paths.append(Path(name) / str(number))
            text = heading + "".join(delimiter.join(map(field, row)) + newline for row in rows)
            paths[-1].write_bytes(
                text.encode() if ended or not rows else text.encode().removesuffix(newline.encode())
            )
        output = Path(name) / "out"
        kind = Csv(tuple(key for _, key in keys), delimiter)
        sort_inline(kind, paths, output, run_size=run_size, samples=3)
        everything = expected([row for rows, _ in files for row in rows], keys)
        lines = [delimiter.join(map(field, row)) + newline for row in everything]
        assert output.read_bytes().decode() == heading + "".join(lines)
        read = list(
            csv.reader(io.StringIO(output.read_bytes().decode(), newline=""), delimiter=delimiter)
        )
        assert read[1:] == [
            ["" if value is None else str(value) for value in row] for row in everything
        ]
        checked = check_sorted(output, format=kind)
        assert checked.fine
        assert checked.as_manifest
        assert checked.rows == len(everything)


@pytest.mark.slow
@settings(max_examples=share_of(40))
@given(st.lists(ROWS, min_size=1, max_size=3), KEYS, st.integers(1, 200))
def test_json_lines_are_sorted_like_python_sorts_them(
    files: list[list[Any]], keys: list[tuple[int, Key]], run_size: int
) -> None:
    def line(row: tuple[Any, ...]) -> str:
        # A missing member is the same as a null, as long as another row has it.
        members = dict(zip("nab", row, strict=True))
        whole = row == first
        return json.dumps(
            {name: value for name, value in members.items() if value is not None or whole}
        )

    first = next((row for rows in files for row in rows), None)

    with tempfile.TemporaryDirectory() as name:
        paths = []
        for number, rows in enumerate(files):
            paths.append(Path(name) / str(number))
            paths[-1].write_text("\n".join(map(line, rows)))
        output = Path(name) / "out"
        kind = JsonLines(tuple(key for _, key in keys))
        sort_inline(kind, paths, output, run_size=run_size, samples=3)
        everything = expected([row for rows in files for row in rows], keys)
        assert output.read_text() == "".join(f"{line(row)}\n" for row in everything)
        assert check_sorted(output, format=kind).fine


@pytest.mark.parametrize(
    ("content", "key", "ordered"),
    [
        # A byte order mark stays at the beginning, and is not part of a name.
        (MARK + b"n,a\n2,x\n1,y", "n", MARK + b"n,a\n1,y\n2,x\n"),
        (b"n,a\n10,x\n9,y\n", "n", b"n,a\n9,y\n10,x\n"),
        (b"n,a\n10,x\n9,y\n", "n:text", b"n,a\n10,x\n9,y\n"),
        (b"n\n1.5\n-2\n1e3\nnan\n-inf\n", "n:desc", b"n\nnan\n1e3\n1.5\n-2\n-inf\n"),
        (b'n\n""\n""\nb\n', "n:desc", b'n\nb\n""\n""\n'),
        (b"n:desc,a\n1,x\n2,y\n", "n:desc:desc", b"n:desc,a\n2,y\n1,x\n"),
        (
            b"\n".join([b"t", *(TIMES[place] for place in (1, 0, 3, 2, 4))]),
            "t",
            b"\n".join([b"t", *TIMES, b""]),
        ),
        (b"n,a", "n", b"n,a\n"),
    ],
)
def test_values_are_compared_by_their_type(
    tmp_path: Path, content: bytes, key: str, ordered: bytes
) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_bytes(content)
    sort_inline(Csv.by(key), [path], output, run_size=1 << 20, samples=1)
    assert output.read_bytes() == ordered


@pytest.mark.parametrize(
    ("kind", "content", "message"),
    [
        (Csv.by("a"), b"a,b\n1,2\n3\n4,5\n", r"in, line 3: the row has 1 fields, .* 2"),
        (Csv.by("a"), b"a,b\n1,2\n3,4,5\n", r"in, line 3: the row has 3 fields"),
        (Csv.by("a"), b'a,b\n1,2\n3,5" disk\n', r"in, line 3: a field contains a stray quote"),
        (Csv.by("a"), b'a,b\n1,2\n3,"4\n5,6\n', r"in, line 3: a quote is opened"),
        (
            Csv.by("a:integer"),
            b"a\n1\nx\n",
            r"in, line 3: 'x' in column a is not of type integer",
        ),
        (Csv.by("a"), b"", r"in is empty"),
        (Csv.by("c"), b"a,b\n1,2\n", r"in has no columns named c: its columns are a, b"),
        (Csv.by("a"), b"a,a\n1,2\n", r"in has 2 columns named a"),
        (JsonLines.by("a"), b'{"a":1}\n{"a":\n', r"in, line 2: the line is not a JSON object"),
        (
            JsonLines.by("a"),
            b'{"a":1}\n{"a":1} {"a":2}\n',
            r"in, line 2: the line is not a JSON object",
        ),
        (JsonLines.by("a"), b'{"a":1}\n{"a":tru}\n', r"in, line 2: the line is not a JSON object"),
        (
            JsonLines.by("a:integer"),
            b'{"a":1}\n{"a":"x"}\n',
            r"in, line 2: 'x' .* not of type integer",
        ),
        (JsonLines.by("a:time"), b'{"a":"x"}\n', r"in, line 1: 'x' .* not of type time"),
        (JsonLines.by("a"), b'{"a":[1]}\n', r"a in .*in holds a list"),
    ],
)
def test_ill_formed_rows_are_refused_with_their_line(
    tmp_path: Path, kind: Csv | JsonLines, content: bytes, message: str
) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_bytes(content)
    output.write_text("what was there before")
    with pytest.raises(InvalidRequest, match=message):
        sort_inline(kind, [path], output, run_size=1 << 20, samples=1)
    assert output.read_text() == "what was there before"
    assert not left_beside(output)


def test_a_row_with_missing_fields_stops_the_sort(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_bytes(b"a,b\n" + b"1,2\n" * 10_000 + b"3\n")
    with pytest.raises(InvalidRequest, match=r"in, line 10002: the row has 1 fields"):
        quorate.sort(path, output, format=Csv.by("a"))
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.slow
def test_errors_name_compressed_files_as_the_caller_did(tmp_path: Path) -> None:
    path = tmp_path / "in.csv.gz"
    path.write_bytes(gzip.compress(b"a,b\n1,2\n3\n"))
    with pytest.raises(InvalidRequest, match=r"in\.csv\.gz, line 3: the row has 1 fields"):
        quorate.sort(path, tmp_path / "out", format=Csv.by("a"))


def test_files_with_different_columns_are_refused(tmp_path: Path) -> None:
    one, other = tmp_path / "one", tmp_path / "other"
    one.write_text("a,b\n")
    other.write_text("b,a\n")
    with pytest.raises(InvalidRequest, match=r"other has the columns b, a, but .*one has a, b"):
        quorate.sort([one, other], tmp_path / "out", format=Csv.by("a"))


def test_invalid_keys_and_delimiters_are_refused() -> None:
    assert Key.parse("a:b:text:desc:nulls-first") == Key("a:b", True, True, Kind.TEXT)
    for text in ("", "a:text:time"):
        with pytest.raises(ConfigurationError, match="invalid key"):
            Csv.by(text)
    with pytest.raises(ConfigurationError, match="specify at least one column"):
        JsonLines.by()
    with pytest.raises(ConfigurationError, match="is not a valid delimiter"):
        Csv.by("a", delimiter='"')


@pytest.mark.slow
def test_a_field_of_ten_mebibytes_is_sorted(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    long = b'"' + b"a line, and the next\n" * (1 << 19) + b'""quoted"""'
    path.write_bytes(b"n,a\n2," + long + b"\n10,\n1,b\n")
    assert quorate.sort(path, output, format=Csv.by("n")).rows == 3
    assert output.read_bytes() == b"n,a\n1,b\n2," + long + b"\n10,\n"
    quorate.sort(path, output, format=Csv.by("a"))
    assert output.read_bytes() == b"n,a\n2," + long + b"\n1,b\n10,\n"
