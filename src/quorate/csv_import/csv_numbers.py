"""Finds out whether a column of SQLite keeps all digits of a number that is written as text."""

from __future__ import annotations

import enum
import re
from decimal import Decimal, InvalidOperation
from typing import Final

SAFE_DIGITS: Final = 15
"""A float keeps so many digits of any number."""
WHOLE_FLOAT_MAX: Final = 1 << 53
"""Up to here, floats have all whole numbers."""
NUMBER: Final = re.compile(
    r"\s*[+-]?(?:[0-9]++(?:\.[0-9]*+)?|\.[0-9]++)(?:[eE][+-]?[0-9]++)?\s*", re.ASCII
)
"""The texts that SQLite turns into numbers."""


class Affinity(enum.Enum):
    """What a column does with a text that looks like a number."""

    TEXT = enum.auto()
    """It keeps the text."""
    NUMERIC = enum.auto()
    """It stores an integer of 64 bits, or else a float."""
    REAL = enum.auto()
    """It stores a float."""


class Loss(enum.Enum):
    """What a column would lose of a number."""

    DECIMALS = enum.auto()
    WHOLE = enum.auto()
    """Digits before the point, or all of them."""


def affinity_of(declared: str) -> Affinity:
    """Return the affinity of a declared type, by SQLite's rules."""
    name = declared.upper()
    if "INT" in name:
        return Affinity.NUMERIC
    if not name or re.search("CHAR|CLOB|TEXT|BLOB", name):
        return Affinity.TEXT
    return Affinity.REAL if re.search("REAL|FLOA|DOUB", name) else Affinity.NUMERIC


def may_be_rounded(text: str) -> bool:
    """Return False for a text that every column keeps, if it is a number. This is quick."""
    return len(text) > SAFE_DIGITS or "e" in text or "E" in text


def stored(text: str, affinity: Affinity) -> tuple[str | int | float, Loss | None]:
    """Return the value to insert for a text, and what is lost of it."""
    if affinity is Affinity.TEXT or not may_be_rounded(text) or not NUMBER.fullmatch(text):
        return text, None
    nearest = float(text)
    try:
        exact = Decimal(text)
    except InvalidOperation:  # its exponent is too large
        return nearest, Loss.WHOLE
    is_whole = -(1 << 63) <= exact < 1 << 63 and exact == int(exact)
    if is_whole and affinity is Affinity.NUMERIC:
        return int(exact), None
    is_large = exact.copy_abs() > WHOLE_FLOAT_MAX
    # Among such numbers without a point, a float that fits is a coincidence: they are identifiers.
    if Decimal(repr(nearest)) == exact and not (is_large and text.strip(" +-").isdigit()):
        return nearest, None
    return nearest, Loss.WHOLE if is_large or not nearest else Loss.DECIMALS
