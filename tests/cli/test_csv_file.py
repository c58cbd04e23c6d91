"""CSV files are read as people have them: `.import` needs no options."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.cli.data.sql_output import OutputFormat
from quorate.cli.data.sql_session import Session
from quorate.csv_import import sql_import
from quorate.csv_import.csv_file import CsvFile
from quorate.csv_import.sql_import import import_file
from quorate.errors import InvalidRequest, StatementFailed

PLAIN = 'id,name,price\n1,Köln,12.5\n2,"a, ""b""\nc",1234.5\n'
ROWS = [(1, "Köln", 12.5), (2, 'a, "b"\nc', 1234.5)]


def imported(path: Path, table: str = "") -> tuple[list[tuple[Any, ...]], str]:
    """Import a file, also into an existing table. Return the table's rows, and the note."""
    with quorate.Client("memory:") as client:
        database = client.database("shop")
        if table:
            database.execute(table)
        note = import_file(database, None, CsvFile(str(path)), "t", lambda *_: None).note
        return [tuple(row) for row in database.execute("SELECT * FROM t")], note


@pytest.mark.parametrize(
    "content",
    [
        PLAIN.encode(),
        PLAIN.encode("utf-8-sig"),
        PLAIN.encode("utf-16"),
        PLAIN.encode("utf-16-le"),
        PLAIN.encode("cp1252"),
        PLAIN.replace("\n", "\r\n").replace('""\r\n', '""\n').encode(),
        PLAIN.replace("\n1", "\r\n1").replace("\n2", "\r\n2").encode(),
        b"\n" + PLAIN.encode() + b"\n  \n,,\n",
        b"Prices of 2024,,\n\n" + PLAIN.encode(),
        'id;name;price\n1;Köln;12,5\n2;"a, ""b""\nc";1.234,50\n'.encode(),
        'sep=|\nid|name|price\n1|Köln|12.5\n2|"a, ""b""\nc"|1,234.50\n'.encode(),
        'id\tname\tprice\n1\tKöln\t12.5\n2\t"a, ""b""\nc"\t1234.5\n'.encode(),
        'id, name, price\n1, Köln, 12.5\n2, "a, ""b""\nc", 1234.5\n'.encode(),
    ],
)
def test_the_form_of_a_file_does_not_matter(content: bytes, tmp_path: Path) -> None:
    path = tmp_path / "prices.csv"
    path.write_bytes(content)
    assert imported(path)[0] == ROWS


def test_text_that_looks_like_a_number_keeps_its_zeros_and_signs(tmp_path: Path) -> None:
    path = tmp_path / "people.csv"
    path.write_text('zip,phone,age,"",note\n01234,+4930,7,x,\n99999,0,n/a,y,""\n')
    assert imported(path)[0] == [
        ("01234", "+4930", 7, "x", None),
        ("99999", "0", None, "y", ""),
    ]


def test_quotes_in_a_file_of_a_database_are_text(tmp_path: Path) -> None:
    path = tmp_path / "sizes.tsv"
    path.write_text('name\tsize\npipe\t5"\nrod\t"7\n')
    assert imported(path)[0] == [("pipe", '5"'), ("rod", '"7')]


def test_columns_are_found_by_their_names_or_places(tmp_path: Path) -> None:
    table = "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT DEFAULT 'none', price REAL)"
    path = tmp_path / "prices.csv"
    path.write_text("PRICE,id\n7,1\n")
    assert imported(path, table) == ([(1, "none", 7.0)], "")
    path.write_text("1,2,3\n")
    rows, note = imported(path, table)
    assert rows == [(1, "2", 3.0)]
    assert "names no columns" in note
    path.write_text("id,price\n1,$5\n")
    assert imported(path, table)[1] == "where numbers belong, price has '$5' in line 2"


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("", "is empty"),
        ("id,name\n1,a\n2,a,b\n", "line 3: the row has 3 fields, but the first one has 2"),
        ('id,name\n1,"a\n2,b\n', "line 2: the row can't be read"),
        ("id,nam\n1,a\n", r"columns that t lacks \('nam'\): t has id, name"),
        ("number,text\n1,a\n", "does not match the columns of t"),
        ("x,y,z\n1,a,b\n", "has 3 fields, not 2"),
        ("SQLite format 3\0", "is a database: load it"),
        ("PK\x03\x04", "a spreadsheet: unpack it, or save the sheet as CSV"),
    ],
)
def test_a_file_that_does_not_fit_is_refused_and_nothing_is_written(
    content: str, reason: str, tmp_path: Path
) -> None:
    path = tmp_path / "items.csv"
    path.write_text(content)
    with quorate.Client("memory:") as client:
        database = client.database("shop")
        database.execute("CREATE TABLE t(id INTEGER, name TEXT)")
        with pytest.raises(InvalidRequest, match=reason):
            import_file(database, None, CsvFile(str(path)), "t", lambda *_: None)
        assert database.execute("SELECT count(*) FROM t").scalar() == 0


def test_a_row_that_the_table_refuses_is_named(tmp_path: Path) -> None:
    path = tmp_path / "items.csv"
    path.write_text("id\n1\n2\n1\n")
    reason = r"items\.csv, lines 2 to 4: UNIQUE constraint failed: t\.id"
    with pytest.raises(StatementFailed, match=reason):
        imported(path, "CREATE TABLE t(id INTEGER PRIMARY KEY)")


@pytest.mark.parametrize("in_transaction", [False, True])
def test_an_import_that_fails_keeps_no_row(tmp_path: Path, *, in_transaction: bool) -> None:
    path = tmp_path / "items.csv"
    text = "x" * sql_import.BATCH_BYTES
    path.write_text("id,text\n" + "".join(f"{number % 9},{text}\n" for number in range(10)))
    with quorate.Client("memory:") as client:
        database = client.database("shop")
        shell = Session(database, OutputFormat.PLAIN)
        shell.run("CREATE TABLE t(id INTEGER PRIMARY KEY, text)")
        if in_transaction:
            shell.run("BEGIN")
        shell.run("INSERT INTO t VALUES (77, 'before')")
        with pytest.raises(StatementFailed, match="lines 11 to 11: UNIQUE"):
            shell.run(f".import '{path}' t")
        if in_transaction:
            shell.run("COMMIT")
        assert list(database.execute("SELECT id FROM t")) == [(77,)]


def test_thousands_are_whole_numbers_and_a_guess_is_reported(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text('item,count\nbolts,"1,200"\nnuts,7\n')
    rows, note = imported(tmp_path / "t.csv")
    assert [repr(count) for _, count in rows] == ["1200", "7"]
    assert "'1,200' is read as 1200, which is a guess" in note


@pytest.mark.parametrize("table", ["", "CREATE TABLE t(name, x REAL)"])
@pytest.mark.parametrize("error", ["#DIV/0!", "#REF!", "#NAME?"])
def test_an_error_of_a_spreadsheet_is_kept_and_reported(
    tmp_path: Path, table: str, error: str
) -> None:
    rows, note = imported(numbers_in(tmp_path, "1", error), table)
    assert rows[1] == ("a", error)
    assert f"{error!r} in line 3" in note


@pytest.mark.parametrize(
    ("values", "table", "note"),
    [
        (["1", "2", "Total"], "", "x is TEXT because of 'Total' in line 4"),
        (["unknown", "1.5", "2.5"], "", "x is TEXT because of 'unknown' in line 2"),
        (["1,234", "2,345"], "", "x is TEXT because of its unclear separators"),
        (["1", "2"], "CREATE TABLE t(name, x)", "x has no type for numbers"),
        (["1", "2", "Total"], "CREATE TABLE t(name, x TEXT)", ""),
        (["42", *"abcdefghijklmn"], "", ""),
    ],
)
def test_numbers_that_become_text_are_reported(
    tmp_path: Path, values: list[str], table: str, note: str
) -> None:
    path = tmp_path / "some.tsv"
    path.write_text("name\tx\n" + "".join(f"a\t{value}\n" for value in values))
    rows, told = imported(path, table)
    assert [row[1] for row in rows] == values
    assert told.startswith(note)
    assert bool(told) == bool(note)


def numbers_in(tmp_path: Path, *values: str) -> Path:
    path = tmp_path / "numbers.tsv"
    path.write_text("name\tx\n" + "".join(f"a\t{value}\n" for value in values), "utf-8")
    return path


@pytest.mark.parametrize(
    "values",
    [
        ("89490200001234567890", "89490200001234567891"),
        ("1", str(2**63)),
        ("0.5", str(2**53 + 1)),
        ("0.5", "3.14159265358979323846"),
        ("1,000.5", "9,007,199,254,740,993"),
        ("0,5", "0,12345678901234567890"),
        ("1", "12e4567"),
        ("1", "1e-400"),
        ("1", "1e" + "9" * 30),
        ("1", "9" * 5000),
        ("1", "10²"),
    ],
)
def test_a_new_column_keeps_as_text_what_no_number_holds(
    tmp_path: Path, values: tuple[str, ...]
) -> None:
    rows, note = imported(numbers_in(tmp_path, *values))
    assert tuple(x for _, x in rows) == values
    assert note.startswith("x is TEXT because of")


@pytest.mark.parametrize(
    ("declared", "numbers"),
    [
        ("", {str(2**63 - 1): 2**63 - 1, str(-(2**63)): -(2**63)}),
        ("", {"0.30000000000000004": 0.1 + 0.2, "1.2345678901234568e-05": 1.2345678901234568e-05}),
        ("", {"\u0661\u0662\u0663": 123}),
        ("NUMERIC", {"0.5": 0.5, "9007199254740993.0": 2**53 + 1}),
        ("INTEGER", {"1,000.5": 1000.5, "9,007,199,254,740,993": 2**53 + 1}),
    ],
)
def test_long_numbers_that_fit_stay_numbers(
    tmp_path: Path, declared: str, numbers: dict[str, float]
) -> None:
    table = declared and f"CREATE TABLE t(name, x {declared})"
    assert imported(numbers_in(tmp_path, *numbers), table) == (
        [("a", number) for number in numbers.values()],
        "",
    )


@pytest.mark.parametrize("declared", ["INTEGER", "REAL", "DECIMAL(30)", "STRING", "ANY"])
@pytest.mark.parametrize("first", ["1", "none of them"])
def test_an_existing_column_loses_no_digit_silently(
    tmp_path: Path, declared: str, first: str
) -> None:
    table = f"CREATE TABLE t(name, x {declared})"
    with pytest.raises(InvalidRequest, match=r"all digits of '\d+' in line 3"):
        imported(numbers_in(tmp_path, first, "89490200001234567891"), table)
    note = imported(numbers_in(tmp_path, first, "0.12345678901234567891"), table)[1]
    assert note.endswith("in line 3 are rounded")


def test_any_keeps_all_digits_in_a_strict_table(tmp_path: Path) -> None:
    table = "CREATE TABLE t(name TEXT, x ANY) STRICT"
    assert imported(numbers_in(tmp_path, "9" * 20), table)[0] == [("a", "9" * 20)]


@pytest.mark.slow
def test_a_plain_file_is_read_without_the_libraries_of_sorting(tmp_path: Path) -> None:
    (tmp_path / "in.csv").write_text("Prices\nid;price;unit\n1;2,5;kg\n")
    code = (
        "import sys; sys.modules.update(numpy=None, pyarrow=None, polars=None);"
        "from quorate.csv_import.sql_import import CsvFile;"
        "assert CsvFile('in.csv').columns('abc', has_header=True)[1] == 1"
    )
    subprocess.run([sys.executable, "-c", code], cwd=tmp_path, check=True)


@pytest.mark.parametrize("table", ["", "CREATE TABLE t(price REAL, number INTEGER)"])
@pytest.mark.parametrize(
    ("content", "numbers", "note"),
    [
        ("1.234,50;1.200\n19,99;7", [1200, 7], "'1.200' is read as 1200, like"),
        ('"19,99",1.200\n5,7', [1200, 7], "'1.200' is read as 1200, like"),
        ("19.99;1,200\n5;7", [1200, 7], ""),
        ("19.99\t1,200\n5\t7", [1200, 7], ""),
        ("19.99;1.200\n5;7", [1.2, 7], ""),
        ("19,1.200\n5,7", [1.2, 7], ""),
        ("19;1.200\n5;7", [1.2, 7], "'1.200' is read as 1.2, which is a guess"),
    ],
)
def test_the_other_columns_show_whether_a_separator_is_that_of_thousands(
    tmp_path: Path, table: str, content: str, numbers: list[float], note: str
) -> None:
    separator = next(each for each in ";\t," if each in content)
    (tmp_path / "t.csv").write_text(f"price{separator}number\n{content}\n")
    rows, noted = imported(tmp_path / "t.csv", table)
    assert [number for _, number in rows] == numbers
    assert note in noted
    assert bool(note) == bool(noted)


def test_amounts_with_a_currency_stay_text_and_the_note_says_so(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text("item,price\nbolts,$12.50\nnuts,$3\n")
    rows, note = imported(tmp_path / "t.csv")
    assert rows == [("bolts", "$12.50"), ("nuts", "$3")]
    assert "price is TEXT because of '$12.50'" in note


@pytest.mark.parametrize("title", ["", "Invoices,,,,\n"])
def test_first_rows_with_few_values_are_no_titles(tmp_path: Path, title: str) -> None:
    path = tmp_path / "invoices.csv"
    path.write_text(title + "1,500,,,\n2,,,,\n3,900,2030-01-01,,late\n4,100,2030-01-02,,ok\n")
    rows, note = imported(path)
    assert [row[0] for row in rows] == [1, 2, 3, 4]
    assert ("taken for titles (1)" in note) == bool(title)


def test_rows_without_any_value_are_counted_in_the_note(tmp_path: Path) -> None:
    path = tmp_path / "names.csv"
    path.write_text('x,y\na,b\n"",""\n\n,\n')
    assert imported(path) == ([("a", "b")], "left out: rows in which all fields are empty (2)")


def test_a_column_that_the_file_has_twice_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "amounts.csv"
    path.write_text("id,amount,Amount\n1,5,7\n")
    with pytest.raises(InvalidRequest, match="two columns named amount"):
        imported(path, "CREATE TABLE t (id INT, amount INT)")


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="it needs named pipes")
def test_a_pipe_gives_the_same_rows_as_a_file(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "prices.csv")
    with ThreadPoolExecutor() as pool:
        pool.submit(path.write_bytes, PLAIN.encode())
        assert imported(path)[0] == ROWS
