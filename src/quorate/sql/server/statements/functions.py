"""SQL functions that every node has, beside those of SQLite: for REGEXP, and for Django.

Indexes, CHECK constraints and generated columns may use them. So each copy needs them to apply what
the others did, and none of them may ever be removed or change its results.
"""

from __future__ import annotations

import hashlib
import math
import operator
import random
import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from functools import partial
from typing import Any, Final
from uuid import uuid4, uuid7

import apsw

from quorate.sql.server.statements.describe import add_describe
from quorate.sql.server.statements.regexp import add_regexp

TEXT_MAX: Final = 16 * 1024 * 1024
"""How many characters the functions return at most."""
WRONG: Final = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError)
"""What functions raise for arguments that make no sense."""
MICROSECOND: Final = timedelta(microseconds=1)
UNITS: Final = ("year", "month", "day", "hour", "minute", "second")
_OFFSET: Final = re.compile(r"(.*)([+-])(\d\d?)(?::?(\d\d))?")


def add_functions(connection: apsw.Connection) -> None:
    """Add the functions to a connection."""
    add_regexp(connection, _in_any_case)
    for name, (count, function) in FUNCTIONS.items():
        connection.create_scalar_function(name, _refusing(function), count, deterministic=True)
    connection.create_scalar_function("rand", _random, 0)
    connection.create_scalar_function("uuidv4", lambda *_: uuid4().hex, 0)
    # With any number of arguments, so that a `--sql-function` of this name still replaces it.
    connection.create_scalar_function("uuidv7", _uuid7)
    add_describe(connection)
    for name, make in AGGREGATES.items():
        connection.create_aggregate_function(name, make, 1)


def _refusing(function: Callable[..., Any]) -> Callable[..., Any]:
    """Let a function refuse wrong arguments as those of SQLite do: only its statement fails."""

    def call(*arguments: Any) -> Any:
        try:
            return function(*arguments)
        except WRONG as error:
            raise apsw.SQLError(str(error)) from error

    return call


def _random(*_: Any) -> float:
    return random.random()  # noqa: S311  no secrets are made of it


def _uuid7(*arguments: Any) -> str:
    if arguments:
        raise apsw.SQLError("wrong number of arguments to function uuidv7()")
    return uuid7().hex


# Times. Django keeps them as text, like "2030-12-31 23:59:59.5".


def _moment(text: Any, zone: str | None = None, stored: str | None = None) -> datetime | None:
    """Return the time of a text that was stored for one time zone, as it is in another."""
    try:
        moment = datetime.fromisoformat(text).replace(tzinfo=None)
    except TypeError, ValueError:
        return None
    if stored is None or zone in (None, stored):
        return moment
    name, offset = zone or stored, timedelta()
    if match := _OFFSET.fullmatch(name):
        offset = timedelta(hours=int(match[3]), minutes=int(match[4] or 0))
        name, offset = match[1] or stored, offset if match[2] == "+" else -offset
    from zoneinfo import ZoneInfo  # few statements need it, and it loads Python's build settings

    moment = (moment + offset).replace(tzinfo=ZoneInfo(stored))
    return moment.astimezone(ZoneInfo(name)).replace(tzinfo=None)


def _time(text: Any) -> time | None:
    moment = _moment(text)
    if moment is not None:
        return moment.time()
    try:
        return time.fromisoformat(text).replace(tzinfo=None)
    except TypeError, ValueError:
        return None


def _start_of(unit: str, moment: datetime) -> datetime:
    """Return when the year, quarter, month, week, day, hour, minute or second began."""
    if unit == "quarter":
        return datetime(moment.year, moment.month - (moment.month - 1) % 3, 1)  # noqa: DTZ001  as text has none
    if unit == "week":
        return _start_of("day", moment - timedelta(days=moment.weekday()))
    if unit not in UNITS:
        raise ValueError(f"unknown time unit {unit!r:.20}: the units are {', '.join(UNITS)}")
    length = UNITS.index(unit) + 1
    return datetime(*moment.timetuple()[:length], *(1,) * (3 - length))  # type: ignore[arg-type]  # noqa: DTZ001  SQL times have no zone


def _part_of(unit: str, moment: datetime | time) -> int:
    if isinstance(moment, datetime):
        calendar = moment.isocalendar()
        parts = {
            "iso_week_day": calendar.weekday,
            "iso_year": calendar.year,
            "quarter": (moment.month + 2) // 3,
            "week": calendar.week,
            "week_day": calendar.weekday % 7 + 1,
        }
        if unit in parts:
            return parts[unit]
    if unit not in (*UNITS, "microsecond"):
        raise ValueError(f"unknown time unit {unit!r:.20}")
    return int(getattr(moment, unit))


def _extract(unit: str, text: Any, zone: str | None = None, stored: str | None = None) -> Any:
    moment = _moment(text, zone, stored)
    return None if moment is None else _part_of(unit, moment)


def _time_extract(unit: str, text: Any) -> Any:
    moment = _time(text)
    return None if moment is None else _part_of(unit, moment)


def _date_trunc(unit: str, text: Any, zone: str | None, stored: str | None) -> str | None:
    moment = _moment(text, zone, stored)
    return None if moment is None else _start_of(unit, moment).date().isoformat()


def _datetime_trunc(unit: str, text: Any, zone: str | None, stored: str | None) -> str | None:
    moment = _moment(text, zone, stored)
    return None if moment is None else _start_of(unit, moment).isoformat(" ")


def _time_trunc(unit: str, text: Any, zone: str | None, stored: str | None) -> str | None:
    moment = _moment(text, zone, stored)
    if moment is None:
        found = _time(text)
        if found is None:
            return None
        moment = datetime.combine(date(2000, 1, 1), found)
    return _start_of(unit, moment).time().isoformat()


def _cast_date(text: Any, zone: str | None, stored: str | None) -> str | None:
    moment = _moment(text, zone, stored)
    return None if moment is None else moment.date().isoformat()


def _cast_time(text: Any, zone: str | None, stored: str | None) -> str | None:
    moment = _moment(text, zone, stored)
    return None if moment is None else moment.time().isoformat()


def _timestamp_diff(left: Any, right: Any) -> int | None:
    first, second = _moment(left), _moment(right)
    return None if first is None or second is None else (first - second) // MICROSECOND


def _time_diff(left: Any, right: Any) -> int | None:
    first, second = _time(left), _time(right)
    if first is None or second is None:
        return None
    day = date(2000, 1, 1)
    return (datetime.combine(day, first) - datetime.combine(day, second)) // MICROSECOND


def _calculate(operator: str | None, left: Any, right: Any) -> Any:
    """Calculate with times as text and durations in microseconds."""
    if operator is None or left is None or right is None:
        return None
    operator = operator.strip()
    if operator == "*":
        return left * right
    if operator == "/":
        return left / right
    first, second = _operand(left), _operand(right)
    if first is None or second is None:
        return None
    return str(first + second if operator == "+" else first - second)


def _operand(value: Any) -> Any:
    if isinstance(value, int):
        return timedelta(microseconds=value)
    if isinstance(value, str) and len(value) == len("2030-12-31"):
        moment = _moment(value)
        return None if moment is None else moment.date()
    return _moment(value)


# Text and numbers.


def _strict(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return NULL if an argument is NULL."""

    def call(*arguments: Any) -> Any:
        return None if None in arguments else function(*arguments)

    return call


def _repeat(text: str, count: int) -> str:
    if len(text) * count > TEXT_MAX:
        raise ValueError(f"the text would have over {TEXT_MAX} characters")
    return text * count


def _fill(text: str, length: int, filler: str) -> str:
    """Return what is missing of a length, made of a filler."""
    missing = max(length - len(text), 0)
    return _repeat(filler, missing)[:missing] if filler else ""


def _digest(name: str) -> Callable[[str], str]:
    return lambda text: hashlib.new(name, text.encode(), usedforsecurity=False).hexdigest()


def _in_any_case(pattern: str) -> str:
    """Return a pattern for SQLite's extension that matches capital and small letters alike."""
    parts = re.findall(r"\\.|\[(?:\\.|[^\]\\])*\]|.", pattern, re.DOTALL)
    return "".join(map(_both_cases, parts))


def _both_cases(part: str) -> str:
    if part[0] == "[" and len(part) > 1:
        inner = part[1:-1]
        sign, inner = ("^", inner[1:]) if inner.startswith("^") else ("", inner)
        return f"[{sign}{inner}{inner.swapcase()}]" if "\\" not in inner else part
    if len(part) == 1 and part.swapcase() != part:
        return f"[{part}{part.swapcase()}]"
    return part


class Variance:
    """The variance or the standard deviation of numbers, in one pass (Welford's algorithm)."""

    def __init__(self, finish: Callable[[int, float], float | None]) -> None:
        self._finish = finish
        self._count = 0
        self._mean = self._squares = 0.0

    def step(self, value: Any) -> None:
        """Add a number. NULL does not count."""
        if isinstance(value, str | bytes):
            raise apsw.SQLError(f"{value!r:.20} is not a number")
        if value is not None:
            self._count += 1
            distance = value - self._mean
            self._mean += distance / self._count
            self._squares += distance * (value - self._mean)

    def final(self) -> float | None:
        """Return the result, or NULL if there were too few numbers."""
        return self._finish(self._count, self._squares)


def _variance(count: int, squares: float, *, lost: int) -> float | None:
    return squares / (count - lost) if count > lost else None


def _deviation(count: int, squares: float, *, lost: int) -> float | None:
    variance = _variance(count, squares, lost=lost)
    return None if variance is None else math.sqrt(variance)


class Fold:
    """Combines the values that are not NULL, one after the other."""

    def __init__(self, combine: Callable[[Any, Any], Any]) -> None:
        self._combine = _refusing(combine)
        self._result: Any = None

    def step(self, value: Any) -> None:
        """Add a value."""
        if value is not None:
            self._result = value if self._result is None else self._combine(self._result, value)

    def final(self) -> Any:
        """Return the result, or NULL if there was no value."""
        return self._result


AGGREGATES: Final[dict[str, Any]] = {
    "any_value": partial(Fold, lambda first, _: first),
    "bit_and": partial(Fold, operator.and_),
    "bit_or": partial(Fold, operator.or_),
    "bit_xor": partial(Fold, operator.xor),
    "stddev_pop": partial(Variance, partial(_deviation, lost=0)),
    "stddev_samp": partial(Variance, partial(_deviation, lost=1)),
    "var_pop": partial(Variance, partial(_variance, lost=0)),
    "var_samp": partial(Variance, partial(_variance, lost=1)),
}
FUNCTIONS: Final[dict[str, tuple[int, Callable[..., Any]]]] = {
    "django_date_extract": (2, _extract),
    "django_date_trunc": (4, _date_trunc),
    "django_datetime_cast_date": (3, _cast_date),
    "django_datetime_cast_time": (3, _cast_time),
    "django_datetime_extract": (4, _extract),
    "django_datetime_trunc": (4, _datetime_trunc),
    "django_format_dtdelta": (3, _calculate),
    "django_time_diff": (2, _time_diff),
    "django_time_extract": (2, _time_extract),
    "django_time_trunc": (4, _time_trunc),
    "django_timestamp_diff": (2, _timestamp_diff),
    "bitxor": (2, _strict(lambda left, right: left ^ right)),
    "cot": (1, _strict(lambda angle: 1 / math.tan(angle))),
    "lpad": (3, _strict(lambda text, size, fill: _fill(text, size, fill) + text[:size])),
    "repeat": (2, _strict(_repeat)),
    "reverse": (1, _strict(lambda text: text[::-1])),
    "rpad": (3, _strict(lambda text, size, fill: text[:size] + _fill(text, size, fill))),
    **{
        name: (1, _strict(_digest(name)))
        for name in ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
    },
}
"""By name: how many arguments they have, and what they do."""
