"""The separator and the header of a CSV file are those that a person would see."""

from __future__ import annotations

from pathlib import Path

import pytest

import quorate
from quorate.errors import ConfigurationError
from quorate.sorting import Csv


def sorted_text(tmp_path: Path, text: str, kind: Csv) -> str:
    (tmp_path / "in").write_text(text)
    quorate.sort(tmp_path / "in", tmp_path / "out", format=kind)
    return (tmp_path / "out").read_text()


@pytest.mark.parametrize("between", [",", ";", "\t", "|"])
def test_a_key_with_the_separator_does_not_make_a_table_one_column(
    tmp_path: Path, between: str
) -> None:
    text = "country,amount\nPL,9\nDE,10\n".replace(",", between)
    with pytest.raises(ConfigurationError, match="write --key country --key amount"):
        sorted_text(tmp_path, text, Csv.by(f"country{between}amount"))


@pytest.mark.parametrize(
    ("heading", "rows", "key"),
    [
        ("amount\ncountry;amount\n", ["PL;9", "DE;10"], "amount"),
        ("amount\n\ncountry,amount\n", ["PL,9", "DE,10"], "amount"),
        ("amount,,\ncountry,amount,note\n", ["PL,9,a", "DE,10,b"], "amount"),
        ("sorted by,amount\ncountry,amount,note\n", ["PL,9,a", "DE,10,b"], "amount"),
        ("COUNTRY,AMOUNT\n", ["PL,9", "DE,10"], "amount"),
        ("Amount\ncountry,amount\n", ["PL,9", "DE,10"], "amount"),
        ("name,type,\n", ["type,a,", "name,b,"], "type"),
        ("tags\n", ["a;z", "b;y"], "tags"),
        ("last, first\n", ["Doe", "Roe"], "last, first"),
    ],
)
def test_the_header_is_found(tmp_path: Path, heading: str, rows: list[str], key: str) -> None:
    lines = [f"{row}\n" for row in rows]
    text = heading + "".join(reversed(lines))
    assert sorted_text(tmp_path, text, Csv.by(key)) == heading + "".join(lines)


@pytest.mark.parametrize(
    ("rows", "key"),
    [
        (["9;b", "10;a"], "1"),
        (["9\tb", "10\ta"], "1"),
        (["9|b", "10|a"], "1"),
        (["9,5;b", "10,5;a"], "1"),
        (["Roe, Z\t9", "Doe, A\t10"], "2"),
        (["b;x,9", "a;y,10"], "2"),
    ],
)
def test_without_a_header_the_rows_show_the_separator(
    tmp_path: Path, rows: list[str], key: str
) -> None:
    text = "".join(f"{row}\n" for row in reversed(rows))
    assert sorted_text(tmp_path, text, Csv.by(key, header=False)).splitlines() == rows


def test_a_named_separator_may_leave_one_column(tmp_path: Path) -> None:
    kind = Csv.by("last,first", delimiter="|")
    assert sorted_text(tmp_path, "last,first\nb,a\na,b\n", kind) == "last,first\na,b\nb,a\n"


def sorted_files(tmp_path: Path, *texts: str) -> str:
    paths = [tmp_path / f"in{number}" for number in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        path.write_text(text)
    quorate.sort(paths, tmp_path / "out", format=Csv.by("id"))
    return (tmp_path / "out").read_text()


@pytest.mark.parametrize(
    ("title", "row"), [("", "4,d"), ("", "x,"), ("Stock,\n", "x,y"), ("Stock,\n", "4,")]
)
def test_a_row_above_the_header_of_a_later_file_is_refused(
    tmp_path: Path, title: str, row: str
) -> None:
    with pytest.raises(quorate.InvalidRequest, match="in1, line 1: this may be a row"):
        sorted_files(tmp_path, f"{title}id,v\n3,c\n", f"{row}\nid,v\n")


@pytest.mark.parametrize("title", ["Stock of {}", "Stock of {},", '{} 5" pipes', '"Stock\nof {}"'])
def test_the_title_of_a_later_file_is_left_out_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, title: str
) -> None:
    first, second = (f"{title.format(place)}\nid,v\n" for place in ("Oslo", "Rome"))
    text = sorted_files(tmp_path, f"{first}4,d\n1,a\n", f'{second}3,"c"\n2,b\n')
    assert text == f'{first}1,a\n2,b\n3,"c"\n4,d\n'
    assert "Rome" in caplog.text


def test_a_title_may_open_a_quote_that_is_never_closed(tmp_path: Path) -> None:
    assert sorted_files(tmp_path, '"Stock\nid,v\n2,b\n1,a\n') == '"Stock\nid,v\n1,a\n2,b\n'
