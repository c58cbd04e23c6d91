"""SQL functions of the nodes, beside those of SQLite."""

from __future__ import annotations

import sys
from typing import Any
from uuid import UUID

import apsw
import pytest

from quorate.sql.server.statements.allowed_functions import AllowedFunctions
from quorate.sql.server.statements.functions import add_functions


@pytest.fixture(scope="module")
def sqlite() -> apsw.Connection:
    connection = apsw.Connection(":memory:")
    add_functions(connection)
    return connection


@pytest.mark.parametrize(
    ("call", "result"),
    [
        ("django_date_trunc('week', '2028-03-01', NULL, NULL)", "2028-02-28"),
        ("django_date_trunc('quarter', '2028-12-31', NULL, NULL)", "2028-10-01"),
        (
            "django_datetime_trunc('hour', '2030-12-31 23:59:59.5', 'UTC', 'UTC')",
            "2030-12-31 23:00:00",
        ),
        ("django_datetime_cast_date('2030-12-31 23:30:00', 'Europe/Berlin', 'UTC')", "2031-01-01"),
        ("django_datetime_cast_time('2030-12-31 20:00:00', '+05:30', 'UTC')", "01:30:00"),
        ("django_datetime_extract('week_day', '2030-12-29 10:00:00', NULL, NULL)", 1),
        ("django_datetime_extract('iso_year', '2029-12-31 10:00:00', NULL, NULL)", 2030),
        ("django_time_extract('minute', '10:42:00')", 42),
        ("django_time_trunc('hour', '10:42:00', NULL, NULL)", "10:00:00"),
        ("django_timestamp_diff('2030-01-02 00:00:00', '2030-01-01 23:59:59')", 1_000_000),
        ("django_time_diff('10:00:00', '10:00:01')", -1_000_000),
        ("django_format_dtdelta('+', '2030-12-31 23:59:59', 1000000)", "2031-01-01 00:00:00"),
        ("django_date_extract('year', 'no date')", None),
        ("lpad('7', 3, '0')", "007"),
        ("rpad('abc', 2, '-')", "ab"),
        ("reverse(NULL)", None),
        ("sha256('')", "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"),
        ("'Apfel' REGEXP in_any_case('^a[O-Q]F')", 1),
        ("'Apfel' REGEXP '^a'", 0),
    ],
)
def test_a_function_returns_what_django_expects(
    sqlite: apsw.Connection, call: str, result: Any
) -> None:
    assert sqlite.execute(f"SELECT {call}").fetchall() == [(result,)]


def test_the_spread_of_numbers_leaves_out_null(sqlite: apsw.Connection) -> None:
    ((population, sample, alone),) = sqlite.execute(
        "WITH t(x) AS (VALUES (1), (2), (NULL), (6)) "
        "SELECT var_pop(x), stddev_samp(x), var_samp(x) FILTER (WHERE x = 1) FROM t"
    )
    assert population == pytest.approx(14 / 3)
    assert sample == pytest.approx(7**0.5)
    assert alone is None


def test_uuidv7_gives_each_row_a_later_value(sqlite: apsw.Connection) -> None:
    first, second = (each for (each,) in sqlite.execute("SELECT uuidv7() FROM (VALUES (1), (2))"))
    assert first < second
    assert (UUID(first).version, UUID(first).hex) == (7, first)
    with pytest.raises(apsw.SQLError, match="wrong number of arguments"):
        sqlite.execute("SELECT uuidv7(1)").fetchall()


def test_a_user_s_own_uuidv7_comes_first() -> None:
    connection, allowed = apsw.Connection(":memory:"), AllowedFunctions()
    add_functions(connection)
    allowed.allow("uuidv7", lambda: "mine")
    allowed.add_to(connection)
    assert connection.execute("SELECT uuidv7()").fetchall() == [("mine",)]


def test_no_pattern_stops_a_node(sqlite: apsw.Connection) -> None:
    length, lines, tracer = 20_000, 0, sys.gettrace()

    def count_line(*_: object) -> Any:
        nonlocal lines
        lines += 1
        assert lines < 20 * length
        return count_line

    sys.settrace(count_line)
    try:
        # Python's `re` would need longer than the universe is old.
        assert sqlite.execute("SELECT ? REGEXP '^(a*)*b$'", ("a" * length,)).fetchall() == [(0,)]
    finally:
        sys.settrace(tracer)
    assert lines > length, "the search no longer runs in Python: count its work in another way"


def test_a_result_has_a_limit(sqlite: apsw.Connection) -> None:
    with pytest.raises(apsw.SQLError, match="over 16777216 characters"):
        sqlite.execute("SELECT repeat('a', 1000000000000)").fetchall()


@pytest.mark.parametrize(
    "call",
    ["django_date_extract('age', '2030-12-31')", "md5(7)", "bitxor('a', 1)", "var_pop('a')"],
)
def test_a_wrong_argument_fails_like_a_wrong_statement(sqlite: apsw.Connection, call: str) -> None:
    with pytest.raises(apsw.SQLError):
        sqlite.execute(f"SELECT {call}").fetchall()
