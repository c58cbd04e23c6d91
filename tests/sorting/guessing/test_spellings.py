"""Numbers and dates are sorted by their value, as people, spreadsheets and databases write them."""

from __future__ import annotations

import logging
import random
from collections.abc import Iterable
from decimal import Decimal
from pathlib import Path

import pytest
from tests.sorting.inline import sort_inline

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting import Csv, JsonLines


def sorted_column(
    tmp_path: Path, values: Iterable[str], *, key: str = "a", delimiter: str = ","
) -> list[str]:
    """Sort values in a CSV file of two columns, and return them in their new order."""
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text(f"a{delimiter}b\n" + "".join(f"{value}{delimiter}\n" for value in values))
    sort_inline(Csv.by(key, delimiter=delimiter), [path], output, run_size=1 << 20, samples=1)
    return [line.removesuffix(delimiter) for line in output.read_text().splitlines()[1:]]


@pytest.mark.parametrize(
    "values",
    [
        ["$-5", "$9", "$310", "$1045.50"],
        ["9 EUR", "310 EUR", "1045 EUR"],
        ["-3%", "9%", "10.5%"],
        ["(12)", "9", "10"],
        ['" $(1,200.00)"', " $5.00 ", " $40.00 "],
        ['"0,125"', "2"],
        [" 9", " 310", "1045 "],
        ["9", '"310"', '"1,045"', "NaN"],
        ["9", "310", "1 045", "1\u202f046", "1'047"],
        ["9", "310", "n/a", "NA", "NULL", r"\N", "-", "", '""'],
        ["812345678901234561", "812345678901234562", "nan"],
        ["9", "99999999999999999999999"],
    ],
)
def test_numbers_are_sorted_by_value(tmp_path: Path, values: list[str]) -> None:
    missing = {"n/a", "NA", "NULL", r"\N", "-", "", '""'}
    shuffled = [value for value in values if value not in missing][::-1]
    rest = [value for value in values if value in missing]
    assert sorted_column(tmp_path, rest + shuffled) == values


@pytest.mark.parametrize(
    "values",
    [
        ["15/12/2023", "31/01/2024", "01/02/2024"],
        ["15.12.2023 9:05", "15.12.2023 10:00", "1.2.2024"],
        ["12/15/2023 9:05 PM", "1/31/2024 12:01 AM", "1/31/2024 9:00 AM", "2/1/2024"],
        ["2023/12/15", "2024/1/31", "2024/02/01"],
        ["15-Dec-2023", "31-Jan-2024", "01-Feb-2024"],
        ["Fri 15 December 2023 9:00", "Wed 31 Jan 2024", "Feb 1 2024", "March 2024", "04/2024"],
        ["15.12.23", "31. 1. 2024", "01.02.24 9:30"],
        ["2023年12月5日", "2023. 12. 15.", "2024/1/31"],
        ["2023-12-15", "2024-01-31", "0000-00-00"],
        ["9:05", "10:30", "1:00 PM"],
    ],
)
def test_dates_are_sorted_by_time(tmp_path: Path, values: list[str]) -> None:
    assert sorted_column(tmp_path, values[::-1]) == values


def test_the_semicolons_of_a_spreadsheet_tell_that_it_writes_decimal_commas(tmp_path: Path) -> None:
    values = ["9,99", "310,5", "1.045,00"]
    assert sorted_column(tmp_path, values[::-1], delimiter=";") == values
    values = ["9", "310", "1.045"]
    with pytest.raises(ConfigurationError, match=r"1\.045 in column a is ambiguous"):
        sorted_column(tmp_path, values, delimiter=";")
    assert sorted_column(tmp_path, values[::-1], key="a:decimal-comma", delimiter=";") == values


@pytest.mark.parametrize("run_size", [2000, 1 << 20])
@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize("second_key", [(), ("b",)])
@pytest.mark.parametrize(("kind", "row"), [(Csv, "{},{}\n"), (JsonLines, '{{"a": {}, "b": {}}}\n')])
def test_numbers_that_share_a_float_are_sorted_and_kept_apart_by_value(
    tmp_path: Path,
    kind: type[Csv | JsonLines],
    row: str,
    *,
    second_key: tuple[str, ...],
    descending: bool,
    run_size: int,
) -> None:
    sizes = ["0", "1e-999", "2e-999", "1e999", "2e999", "0.1", "0.10000000000000000000", "1e40"]
    sizes += ["0.09999999999999999999", "0.10000000000000000001", "0.100000000000000000011"]
    sizes += [str(base + more) for base in (2**53, 10**40) for more in (-1, 0, 1, 2)]
    draw = random.Random(1)
    rows = [(draw.choice(("", "-")) + draw.choice(sizes), draw.randrange(3)) for _ in range(300)]
    heading = "a,b\n" if kind is Csv else ""
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text(heading + "".join(row.format(*each) for each in rows))
    keys = kind.by("a:number:desc" if descending else "a:number", *second_key)
    sort_inline(keys, [path], output, run_size=run_size, samples=4, unique=True)
    first: dict[tuple[Decimal, int], str] = {}
    for a, b in rows:
        value = Decimal(a).copy_negate() if descending else Decimal(a)
        first.setdefault((value, b if second_key else 0), row.format(a, b))
    assert output.read_text() == heading + "".join(first[key] for key in sorted(first))


def test_amounts_from_older_windows_programs_are_numbers(tmp_path: Path) -> None:
    path, output = tmp_path / "in.csv", tmp_path / "out.csv"
    path.write_text("Stra\u00dfe;Betrag\nB;1.234,50 \u20ac\nA;99,00 \u20ac\n", encoding="cp1252")
    sort_inline(Csv.by("Betrag", delimiter=";"), [path], output, run_size=1 << 20, samples=1)
    assert [line[0] for line in output.read_text("cp1252").splitlines()] == ["S", "A", "B"]


def test_what_can_be_read_in_two_ways_is_refused_until_the_key_says_how(tmp_path: Path) -> None:
    dates = ["03/04/2024", "02/05/2024"]
    with pytest.raises(ConfigurationError, match="is ambiguous: add :day-first or :month-first"):
        sorted_column(tmp_path, dates)
    assert sorted_column(tmp_path, dates, key="a:day-first") == dates
    assert sorted_column(tmp_path, dates, key="a:month-first") == dates[::-1]
    numbers = ["1,200", "30"]
    with pytest.raises(ConfigurationError, match=r"is ambiguous: add :number .* or :decimal-comma"):
        sorted_column(tmp_path, numbers, delimiter="\t")
    assert sorted_column(tmp_path, numbers, key="a:number", delimiter="\t") == numbers[::-1]
    assert sorted_column(tmp_path, numbers, key="a:decimal-comma", delimiter="\t") == numbers


@pytest.mark.parametrize(
    ("values", "told"),
    [
        (["9", "10", "x"], "as text, since it has 'x' beside other values"),
        (["9 kg", "10 kg"], "as text: '10 kg' comes before '9 kg'"),
        (["9", "10"], "as numbers"),
        (["a", "b"], "as text"),
    ],
)
def test_the_type_that_was_found_is_told(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, values: list[str], told: str
) -> None:
    with caplog.at_level(logging.INFO, "quorate.sorting"):
        sorted_column(tmp_path, values)
    assert caplog.messages == [f"a is sorted {told}"]


def test_a_value_of_another_kind_is_refused_with_the_kinds_to_choose(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match=r"line 3: '13/31/2024' .* a:month-first or"):
        sorted_column(tmp_path, ["03/04/2024", "13/31/2024"], key="a:day-first")


def test_unique_keeps_values_that_are_equal_only_as_numbers(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("version\n1.10\n1.1\n1.2\n1.1\n")
    sort_inline(Csv.by("version"), [path], output, run_size=1 << 20, samples=1, unique=True)
    assert output.read_text() == "version\n1.1\n1.10\n1.2\n"
    sort_inline(Csv.by("version:number"), [path], output, run_size=1 << 20, samples=1, unique=True)
    assert output.read_text() == "version\n1.10\n1.2\n"


@pytest.mark.parametrize(
    ("key", "lines"),
    [
        ("a", ['{"a": 9}', '{"a": 10}', '{"a": "n/a"}']),
        ("a:text", ['{"a": 10}', '{"a": 9}', '{"a": "b"}', '{"a": null}']),
        ("a", ['{"a": 812345678901234561}', '{"a": 812345678901234562}', '{"a": 1e99}']),
        ("a", ['{"a": 9}', '{"a": 10}', '{"a": Infinity}', '{"a": NaN}']),
        ("a", ['{"a": "15/12/2023"}', '{"a": "31/01/2024"}', '{"a": "01/02/2024"}']),
    ],
)
def test_members_of_several_types_are_sorted(tmp_path: Path, key: str, lines: list[str]) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("\n".join(lines[::-1]) + "\n\n")
    sort_inline(JsonLines.by(key), [path], output, run_size=1 << 20, samples=1)
    assert output.read_text().splitlines() == lines
