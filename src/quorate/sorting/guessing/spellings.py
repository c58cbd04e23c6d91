"""Recognizes numbers and dates as people and spreadsheets write them.

It needs no large library: the type of a column is found before any worker starts. `values` converts
the texts, with the same patterns.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Collection
from typing import Final

from quorate.sorting.formats import Kind

DASHES: Final = "\u2013\u2014"
MINUS: Final = "\u2212-"
MISSING: Final = (
    rf"(?i:n/?a|n\.a\.?|#n/?a|null|none|nil|\\n|-+|[{DASHES}]|\?|#(?:value|ref|div/0|num|name)[!?]|"
    r"0000-00-00(?: 00:00:00)?)"
)
"""What stands for a missing number or date."""
GROUP: Final = "[ '\u2019]"
"""What separates thousands, beside a comma or a point."""
SAME: Final = "NFKC"
"""The form of Unicode in which all spaces are the same, and all digits."""
MONEY: Final = (
    r"(?:(?:US|A|C|NZ|HK|R)?\$|[€£¥₹₽₩₺₴₪฿₫₱₦]|kr\.?|zł|Kč|Ft|USD|EUR|GBP|CHF|JPY|CNY|INR|AUD|CAD|NZD|"
    r"SEK|NOK|DKK|PLN|CZK|HUF|RON|TRY|BRL|MXN|ZAR|KRW|SGD|HKD|UAH|ILS|THB)"
)
LEADING: Final = r"(?:[1-9]|\d{2,3})"
"""The digits before the first separator of thousands. After a lone 0, it is a decimal separator."""
DIGITS: Final = {
    Kind.NUMBER: rf"(?:{LEADING}(?:,\d{{2,3}})*,\d{{3}}|\d{{1,3}}(?:{GROUP}\d{{3}})+|\d+)(?:\.\d*)?"
    r"|\.\d+",
    Kind.DECIMAL_COMMA: rf"(?:{LEADING}(?:\.\d{{3}})+|\d{{1,3}}(?:{GROUP}\d{{3}})+|\d+)(?:,\d*)?"
    r"|,\d+",
}
DAY: Final = "(?:0?[1-9]|[12][0-9]|3[01])"
MONTH: Final = "(?:0?[1-9]|1[0-2])"
MONTHS: Final = (
    *("jan(?:uary)?", "feb(?:ruary)?", "mar(?:ch)?", "apr(?:il)?", "may", "june?", "july?"),
    *("aug(?:ust)?", "sept?(?:ember)?", "oct(?:ober)?", "nov(?:ember)?", "dec(?:ember)?"),
)
NAME: Final = rf"(?i:{'|'.join(MONTHS)})"
WEEKDAY: Final = r"(?i:mon|tues?|wed(?:nes)?|thu(?:rs)?|fri|sat(?:ur)?|sun)(?i:day)?,? +"
SPACED_DATE: Final = r"^(\d{1,4})(?:\. |年)(\d{1,2})(?:\. |月)(\d{1,4})[.日]?"
"""Three numbers as in 31. 1. 2024 or 2024年1月31日. Without the spaces, they are as elsewhere."""
ZONE: Final = r"(?:Z|UTC|GMT|[+-]\d\d(?::?\d\d)?)"
CLOCK: Final = (
    rf"(?:[01]?\d|2[0-3]):\d\d(?::\d\d(?:[.,]\d{{1,9}})?)?(?: ?(?i:[ap]\.?m\.?))?(?: ?{ZONE})?"
)


def decoded(text: bytes) -> str:
    """Return text in UTF-8, or else in the encoding of older Windows programs."""
    try:
        return text.decode()
    except UnicodeDecodeError:
        return text.decode("cp1252", errors="replace")


def number_pattern(kind: Kind) -> str:
    """Return the pattern of a number, with its parts as groups."""
    return (
        rf"^\s*(?P<sign>[+({MINUS}]?)\s*{MONEY}?\s*(?P<minus>[({MINUS}]?)(?P<digits>{DIGITS[kind]})"
        rf"(?P<power>[eE][+-]?\d+)?\s*(?P<percent>%?)\s*{MONEY}?(?P<behind>-?)\)?\s*$"
    )


def _date_pattern(*parts: str) -> re.Pattern[str]:
    one, two = parts
    years = r"(?:[-/]\d\d|[-/.]\d{4})"
    # With points, three short numbers can also be a version: 1.2.24 is none of the dates.
    short = rf"|(?=\d\d\.\d\d\.){DAY}\.{MONTH}\.\d\d" if one == DAY else ""
    date = rf"(?:{WEEKDAY})?(?:{one}[-/.]{two}{years}{short})"
    return re.compile(rf"{date}(?:[ T,]+{CLOCK})?", re.ASCII)


INTEGER: Final = re.compile(r"-?[0-9]+")
NUMBER: Final = re.compile(
    r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?|[+-]?(nan|inf(inity)?)", re.ASCII | re.IGNORECASE
)
TIME: Final = re.compile(
    r"\d{4}-\d\d-\d\d([ T]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d(:?\d\d)?)?)?", re.ASCII
)
WRITTEN_NUMBERS: Final = {
    kind: re.compile(rf"{number_pattern(kind)}|^[+-]?(?i:nan|inf(?:inity)?)$", re.ASCII)
    for kind in DIGITS
}
WRITTEN_DATES: Final = {
    Kind.DAY_FIRST: _date_pattern(DAY, MONTH),
    Kind.MONTH_FIRST: _date_pattern(MONTH, DAY),
}
CLEAR_DATE: Final = re.compile(
    rf"(?:\d{{4}}[-/.]{MONTH}[-/.]{DAY}|(?:{WEEKDAY})?{DAY}[-/ ]{NAME}[-/ ](?:\d{{4}}|\d\d)"
    rf"|(?:{WEEKDAY})?{NAME} {DAY},? \d{{4}})(?:[ T,]+{CLOCK})?|{NAME}[- ]\d{{4}}|{MONTH}/\d{{4}}",
    re.ASCII,
)
"""Dates whose day can't be mistaken for the month."""
WRITTEN_CLOCK: Final = re.compile(CLOCK, re.ASCII)
NOTHING: Final = re.compile(rf"\s*(?:{MISSING})?\s*", re.ASCII)
THOUSANDS: Final = re.compile(r"[1-9]\d{0,2}(\.\d{3})+")
INTEGER_MAX: Final = (1 << 63) - 1


class UnclearError(Exception):
    """Values can be read in two ways. The message says which, and how to choose."""


def kind_of(texts: Collection[str], column: str, delimiter: str) -> Kind | None:
    """Return the type of a column from some of its texts, or None if all are missing.

    Raises UnclearError.
    """
    same = (text if text.isascii() else unicodedata.normalize(SAME, text) for text in texts)
    # The first unclear one is shown.
    found = dict.fromkeys(
        re.sub(SPACED_DATE, r"\1.\2.\3", text.strip())
        for text in same
        if not NOTHING.fullmatch(text)
    )
    if not found:
        return None
    if all(map(INTEGER.fullmatch, found)):
        long = any(abs(int(text)) > INTEGER_MAX for text in found if len(text) > 18)
        return Kind.NUMBER if long else Kind.INTEGER
    if all(map(NUMBER.fullmatch, found)):
        if _may_group_by_points(found, delimiter):
            raise UnclearError(
                f"{next(text for text in found if '.' in text)} in column {column} is "
                f"ambiguous: add :number to the key, or :{Kind.DECIMAL_COMMA} if the point "
                "separates thousands"
            )
        return Kind.NUMBER
    if all(TIME.fullmatch(text) or CLEAR_DATE.fullmatch(text) for text in found):
        return Kind.TIME
    if all(map(WRITTEN_CLOCK.fullmatch, found)):
        return Kind.TIME
    return _number_kind(found, column, delimiter) or _date_kind(found, column) or Kind.TEXT


def _may_group_by_points(found: Collection[str], delimiter: str) -> bool:
    """Return whether points may separate thousands: spreadsheets that do so use `;`."""
    pointed = [text for text in found if "." in text]
    return (
        delimiter == ";"
        and 0 < len(pointed) < len(found)
        and all(map(THOUSANDS.fullmatch, pointed))
    )


def _number_kind(found: Collection[str], column: str, delimiter: str) -> Kind | None:
    kinds = [kind for kind, like in WRITTEN_NUMBERS.items() if all(map(like.match, found))]
    if len(kinds) < len(WRITTEN_NUMBERS):
        return kinds[0] if kinds else None
    marked = next((text for text in found if "," in text or "." in text), None)
    if marked is None or delimiter == ",":
        return Kind.NUMBER
    if delimiter == ";":
        # Spreadsheets separate fields by semicolons where the comma is the decimal separator.
        return Kind.DECIMAL_COMMA
    raise UnclearError(
        f"{marked} in column {column} is ambiguous: add :number to the key if the comma separates "
        f"thousands, or :{Kind.DECIMAL_COMMA}"
    )


def _date_kind(found: Collection[str], column: str) -> Kind | None:
    unclear = [text for text in found if not (TIME.fullmatch(text) or CLEAR_DATE.fullmatch(text))]
    kinds = [kind for kind, like in WRITTEN_DATES.items() if all(map(like.fullmatch, unclear))]
    if len(kinds) < len(WRITTEN_DATES):
        return kinds[0] if kinds else None
    if any("." in text.split()[0] for text in unclear):
        return Kind.DAY_FIRST
    raise UnclearError(
        f"{unclear[0]} in column {column} is ambiguous: add :{Kind.DAY_FIRST} or "
        f":{Kind.MONTH_FIRST} to the key"
    )
