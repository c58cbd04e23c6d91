"""Converts texts to the values that they stand for: numbers, times and truth values."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from quorate.sorting.formats import Key, Kind
from quorate.sorting.guessing.spellings import (
    CLOCK,
    MINUS,
    MISSING,
    MONTHS,
    NAME,
    SAME,
    SPACED_DATE,
    WEEKDAY,
    decoded,
    number_pattern,
)
from quorate.sorting.rows.key_encoding import encode
from quorate.sorting.rows.row_order import Places
from quorate.sorting.rows.strings import LARGE, binary_array

TYPES: Final = {
    Kind.INTEGER: pa.int64(),
    Kind.NUMBER: pa.float64(),
    Kind.DECIMAL_COMMA: pa.float64(),
    Kind.BOOLEAN: pa.bool_(),
}
TIMES: Final = frozenset((Kind.TIME, Kind.DAY_FIRST, Kind.MONTH_FIRST))
UTC: Final = pa.timestamp("us", "UTC")
LOCAL: Final = pa.timestamp("us")
ZONED: Final = r"[ T]\d\d.*(Z|[+-]\d\d(:?\d\d)?)$"
FRACTION: Final = r"(?P<kept>\.\d{6})(?P<rest>\d{1,3})"
NANOSECONDS: Final = pa.decimal128(38, 0)
THOUSAND: Final = pa.scalar(Decimal(1000), pa.decimal128(4, 0))
AFTER_ANY_KEY: Final = b"\xff"
"""It is greater than the first byte of the next key, which says whether that is null."""
INVERTED: Final = bytes(range(255, -1, -1))


class ValueFault(Exception):  # noqa: N818  it is the text that is wrong
    """A value does not have the type of its column."""

    def __init__(self, place: int, text: str) -> None:
        super().__init__(text)
        self.place = place
        self.text = text


def encode_values(
    keys: Sequence[Key], columns: Sequence[pa.Array], texts: Sequence[pa.LargeBinaryArray | None]
) -> pa.LargeBinaryArray:
    """Return the encoded keys of rows.

    `texts` are those from which the columns were parsed. They are needed for long numbers, and for
    literal keys.
    """
    done: list[pa.LargeBinaryArray] = []
    parts: list[pa.Array] = []
    chosen: list[Key] = []
    for column, key, text in zip(columns, keys, texts, strict=True):
        rounded = None
        if text is not None and pa.types.is_floating(column.type):
            rounded = _rounded(column, text, key)
        parts.append(column if rounded is None else rounded[0])
        chosen.append(key)
        if rounded is not None:
            done += (encode(parts, chosen), rounded[1])
            parts, chosen = [], []
        if text is not None and key.literal:
            parts.append(text)
            chosen.append(key)
    if parts:
        done.append(encode(parts, chosen))
    if len(done) == 1:
        return done[0]
    return pc.binary_join_element_wise(*done, pa.scalar(b"", LARGE))


def _rounded(
    values: pa.DoubleArray, texts: pa.LargeBinaryArray, key: Key
) -> tuple[pa.DoubleArray, pa.LargeBinaryArray] | None:
    """Return floats and key suffixes that order numbers exactly, or None if the floats alone do.

    A float stands for its shortest decimal form. Any other number gets the float that comes before
    it in the key's order, and a suffix with all its digits. So no key depends on other rows.
    """
    places = _maybe_rounded(values, texts)
    if not len(places):
        return None
    written = _plain_numbers(_strings(texts.take(places)), key.kind or Kind.NUMBER)
    floats = values.to_numpy(zero_copy_only=False).copy()
    ends = np.zeros(len(values) + 1, np.int64)
    suffixes = bytearray()
    for place, text, value in zip(
        places.tolist(), written.to_pylist(), floats[places].tolist(), strict=True
    ):
        if math.isnan(value) or is_shortest(text, value):
            continue
        number = Decimal(text)
        if (number < Decimal(repr(value))) != key.descending:
            floats[place] = math.nextafter(value, math.inf if key.descending else -math.inf)
        suffix = _suffix(number, descending=key.descending)
        suffixes += suffix
        ends[place + 1] = len(suffix)
    if not suffixes:
        return None
    valid = values.is_valid().buffers()[1] if values.null_count else None
    moved = pa.Array.from_buffers(values.type, len(values), [valid, pa.py_buffer(floats)])
    return moved, binary_array(np.frombuffer(suffixes, np.uint8), np.cumsum(ends))


def is_shortest(text: str, value: float) -> bool:
    """Return whether a text has the value of the shortest decimal form of its float."""
    shortest = repr(value)
    try:
        return text == shortest or Decimal(text) == Decimal(shortest)
    except InvalidOperation:  # an exponent of more than 18 digits is as good as infinite
        return True


def _maybe_rounded(values: pa.DoubleArray, texts: pa.LargeBinaryArray) -> Places:
    """Return the positions of numbers with many digits, or beyond the range of floats."""
    sizes = np.abs(np.frombuffer(values.buffers()[1], np.float64, len(values), 8 * values.offset))
    ends = np.frombuffer(texts.buffers()[1], np.int64, len(texts) + 1, 8 * texts.offset)
    lengths = np.diff(ends)
    extreme = np.isinf(sizes) | ((sizes < sys.float_info.min) & (lengths >= len("1e-308")))
    found = np.flatnonzero((lengths > sys.float_info.dig) | extreme)
    if not len(found):
        return found
    # Programs mostly write the shortest form: those rows are not converted in Python.
    shortest = values.take(found).cast(pa.large_string()).cast(LARGE)
    differs = pc.fill_null(pc.not_equal(shortest, texts.take(found)), fill_value=False)
    places: Places = found[differs.to_numpy(zero_copy_only=False)]
    return places


def _suffix(number: Decimal, *, descending: bool) -> bytes:
    """Encode a number other than 0, so that the bytes have its order and none is a prefix."""
    digits = bytes(digit + 1 for digit in number.as_tuple().digits).rstrip(b"\1")
    size = (number.adjusted() + (1 << 63)).to_bytes(8, "big") + digits + b"\0"
    if number.is_signed() != descending:
        return AFTER_ANY_KEY + b"\0" + size.translate(INVERTED)
    return AFTER_ANY_KEY + b"\1" + size


def parsed(texts: pa.LargeBinaryArray, kind: Kind) -> pa.Array:
    """Convert texts to values. Raises ValueFault for the first text that does not have this type.

    The value of a text does not depend on the other texts.
    """
    if kind is Kind.TEXT:
        return texts
    parse = partial(_times, kind=kind) if kind in TIMES else partial(_numbers, kind=kind)
    try:
        return parse(_strings(texts))
    except pa.ArrowInvalid:
        place = _first_fault(texts, parse)
        raise ValueFault(place, decoded(texts[place].as_py())) from None


def _strings(texts: pa.LargeBinaryArray) -> pa.Array:
    """Decode texts. Those that are not UTF-8 come from older Windows programs."""
    try:
        return texts.cast(pa.large_string())
    except pa.ArrowInvalid:
        strings = [None if text is None else decoded(text) for text in texts.to_pylist()]
        return pa.array(strings, pa.large_string())


def _first_fault(texts: pa.LargeBinaryArray, parse: Callable[[pa.Array], pa.Array]) -> int:
    """Return the position of the first text that can't be parsed, by halving the texts."""
    begin, end = 0, len(texts)
    while end - begin > 1:
        middle = (begin + end) // 2
        try:
            parse(_strings(texts[begin:middle]))
            begin = middle
        except pa.ArrowInvalid:
            end = middle
    return begin


def _joined(*parts: pa.Array | str, between: str = "") -> pa.Array:
    """Join the texts of each row. A row with a null becomes null."""
    wide = [
        pa.scalar(part, pa.large_string())
        if isinstance(part, str)
        else part.cast(pa.large_string())
        for part in (*parts, between)
    ]
    return pc.binary_join_element_wise(*wide)


def _numbers(texts: pa.Array, kind: Kind) -> pa.Array:
    if kind is not Kind.DECIMAL_COMMA:
        with suppress(pa.ArrowInvalid):
            return texts.cast(TYPES[kind])
        texts = _without_missing(texts)
        # Most columns with missing values have only plain numbers beside them.
        with suppress(pa.ArrowInvalid):
            return texts.cast(TYPES[kind])
    plain = texts if kind is Kind.BOOLEAN else _plain_numbers(texts, kind)
    return plain.cast(TYPES[kind])


def _plain_numbers(texts: pa.Array, kind: Kind) -> pa.Array:
    """Return numbers that people have written in the form that programs write."""
    pattern = number_pattern(Kind.DECIMAL_COMMA if kind is Kind.DECIMAL_COMMA else Kind.NUMBER)
    texts = _without_missing(texts)
    parts = pc.extract_regex(texts, pattern)
    digits, power = pc.struct_field(parts, "digits"), pc.struct_field(parts, "power")
    if kind is Kind.DECIMAL_COMMA:
        digits = pc.replace_substring(pc.replace_substring(digits, ".", ""), ",", ".")
    digits = pc.replace_substring_regex(digits, "[^0-9.]", "")
    signs = [pc.struct_field(parts, name) for name in ("sign", "minus", "behind")]
    negative = pc.match_substring_regex(_joined(*signs), f"[({MINUS}]")
    percent = pc.equal(pc.struct_field(parts, "percent"), "%")
    plain = _joined(pc.if_else(negative, "-", ""), digits, power, pc.if_else(percent, "e-2", ""))
    # What is no written number stays: it may be NaN, and otherwise the conversion names it.
    return pc.coalesce(plain, texts)


def _without_missing(texts: pa.Array) -> pa.Array:
    """Return texts without spaces around them, and nulls where a value is missing."""
    trimmed = pc.utf8_trim_whitespace(pc.utf8_normalize(texts, SAME))
    return pc.if_else(pc.match_substring_regex(trimmed, f"^(?:{MISSING})?$"), None, trimmed)


# Times.

DATE: Final = r"^(?P<year>\d{4}|\d\d)-(?P<month>\d{1,2})-(?P<day>\d{1,2})(?:[ T,]+(?P<clock>.+))?$"
TIME_OF_DAY: Final = (
    r"^(?P<hour>\d{1,2}):(?P<minute>\d\d)(?P<second>:\d\d)?(?P<fraction>[.,]\d{1,9})?"
    r" ?(?P<half>(?i:[ap])?)\.?(?i:m)?\.? ?(?P<zone>Z|UTC|GMT|[+-]\d\d(?::?\d\d)?)?$"
)
ORDERS: Final = {
    Kind.TIME: r"\1-\2-\3",
    Kind.DAY_FIRST: r"\3-\2-\1",
    Kind.MONTH_FIRST: r"\3-\1-\2",
}
CENTURY_ENDS: Final = 69
"""As in POSIX, years of two digits are those from 1969 to 2068."""


def _times(texts: pa.Array, kind: Kind) -> pa.Array:
    if kind is Kind.TIME:
        try:
            return _iso_times(texts)
        except pa.ArrowInvalid:
            pass
    return _iso_times(_plain_times(_without_missing(texts), kind))


def _plain_times(texts: pa.Array, kind: Kind) -> pa.Array:
    """Return times that people have written in the form of ISO 8601."""
    change = pc.replace_substring_regex
    named = pc.any(pc.match_substring_regex(texts, "[A-Za-z]{3}")).as_py()
    dates = change(texts, f"^{WEEKDAY}", "") if named else texts
    dates = change(dates, SPACED_DATE, r"\1.\2.\3")
    dates = change(dates, r"^(\d{4})[/.](\d{1,2})[/.](\d{1,2})", r"\1-\2-\3")
    if kind is not Kind.TIME:
        dates = change(
            dates, r"^(\d{1,2})[-/.](\d{1,2})[-/.](\d{4}|\d\d)([ T,]|$)", rf"{ORDERS[kind]}\4"
        )
    if named:
        dates = change(dates, rf"^(\d{{1,2}})[-/ ]({NAME})[-/ ](\d{{4}}|\d\d)", r"\3-\2-\1")
        dates = change(dates, rf"^({NAME}) (\d{{1,2}}),? (\d{{4}})", r"\3-\1-\2")
        dates = change(dates, rf"^({NAME})[- ](\d{{4}})$", r"\2-\1-1")
        for number, name in enumerate(MONTHS, 1):
            dates = change(dates, f"-(?i:{name})-", f"-{number}-")
    dates = change(dates, r"^(\d{1,2})/(\d{4})$", r"\2-\1-1")
    dates = change(dates, f"^({CLOCK})$", r"1970-1-1 \1")
    parts = pc.extract_regex(dates, DATE)
    year, month, day, clock = (
        pc.struct_field(parts, name) for name in ("year", "month", "day", "clock")
    )
    short = pc.equal(pc.binary_length(year), 2)
    century = pc.if_else(pc.greater_equal(year, str(CENTURY_ENDS)), "19", "20")
    year = _joined(pc.if_else(short, century, ""), year)
    days = _joined(year, pc.utf8_lpad(month, 2, "0"), pc.utf8_lpad(day, 2, "0"), between="-")
    return pc.coalesce(_joined(days, _plain_clocks(clock)), texts)


def _plain_clocks(texts: pa.Array) -> pa.Array:
    """Return times of day in the form of ISO 8601, with a `T` before them."""
    parts = pc.extract_regex(texts, TIME_OF_DAY)
    hour, minute, second, fraction, half, zone = (
        pc.struct_field(parts, name)
        for name in ("hour", "minute", "second", "fraction", "half", "zone")
    )
    half = pc.utf8_upper(half)
    hour = pc.if_else(pc.and_(pc.not_equal(half, ""), pc.equal(hour, "12")), "0", hour)
    later = pc.add(pc.if_else(pc.equal(half, "P"), 12, 0), hour.cast(pa.int64()))
    zone = pc.replace_substring_regex(zone, "UTC|GMT", "Z")
    clocks = _joined(
        "T",
        pc.utf8_lpad(later.cast(pa.large_string()), 2, "0"),
        ":",
        minute,
        pc.if_else(pc.equal(second, ""), ":00", second),
        pc.replace_substring(fraction, ",", "."),
        zone,
    )
    return pc.if_else(pc.equal(texts, ""), pa.scalar("", pa.large_string()), clocks)


def _iso_times(texts: pa.Array) -> pa.Array:
    """Convert times in ISO 8601, of any year, to nanoseconds since 1970.

    A time without a zone is in UTC.
    """
    rest: pa.Array | None = None
    try:
        moments = _moments(texts)
    except pa.ArrowInvalid:
        # Arrow knows nanoseconds only between 1677 and 2262: parse these digits separately.
        digits = pc.struct_field(pc.extract_regex(texts, FRACTION), "rest")
        rest = pc.utf8_rpad(pc.fill_null(digits, ""), 3, "0").cast(pa.int64())
        moments = _moments(pc.replace_substring_regex(texts, FRACTION, r"\1"))
    nanoseconds = pc.multiply(moments.cast(pa.int64()).cast(pa.decimal128(19, 0)), THOUSAND)
    if rest is not None:
        nanoseconds = pc.add(nanoseconds, rest.cast(pa.decimal128(19, 0)))
    return nanoseconds.cast(NANOSECONDS)


def _moments(texts: pa.Array) -> pa.TimestampArray:
    zoned = pc.match_substring_regex(texts, ZONED)
    if pc.all(zoned).as_py():
        return texts.cast(UTC)
    if not pc.any(zoned).as_py():
        return texts.cast(LOCAL)
    with_zone = pc.if_else(zoned, texts, None).cast(UTC)
    without = pc.if_else(zoned, None, texts).cast(LOCAL)
    return pc.coalesce(with_zone.cast(pa.int64()), without.cast(pa.int64()))
