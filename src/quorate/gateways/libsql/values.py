"""SQLite's values in Hrana's JSON: integers as strings, blobs as base64."""

from __future__ import annotations

import base64
import math
import re
from typing import Any, Final, TypeAlias

import msgspec

from quorate.gateways.libsql.errors import HranaError
from quorate.sql.entry import Value

LONE_SURROGATE: Final = "\ufdd0surrogate\ufdd0"
"""Stands in a decoded text for half of a surrogate pair. U+FDD0 is reserved for such uses."""
_INTEGER: Final = re.compile(r"-?[0-9]{1,19}")
_NULL: Final = {"type": "null"}


class Null(msgspec.Struct, tag_field="type", tag="null", gc=False):
    """NULL."""


class Integer(msgspec.Struct, tag_field="type", tag="integer", gc=False):
    """An integer of 64 bits, which a number of JSON may not hold."""

    value: str


class Float(msgspec.Struct, tag_field="type", tag="float", gc=False):
    """A floating-point number."""

    value: float


class Text(msgspec.Struct, tag_field="type", tag="text", gc=False):
    """A text."""

    value: str


class Blob(msgspec.Struct, tag_field="type", tag="blob", gc=False):
    """Bytes. Clients differ in whether they pad the base64."""

    base64: str


WireValue: TypeAlias = Null | Integer | Float | Text | Blob


def decode_value(value: WireValue) -> Value:
    """Return a client's value. Raises HranaError if SQLite has no such value."""
    if isinstance(value, Integer):
        if not _INTEGER.fullmatch(value.value) or not -(1 << 63) <= int(value.value) < 1 << 63:
            raise HranaError("ARGS_INVALID", f"{value.value!r:.40} is not a 64-bit integer")
        return int(value.value)
    if isinstance(value, Blob):
        text = value.base64.rstrip("=")
        try:
            return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        except ValueError as error:
            raise HranaError("ARGS_INVALID", f"a blob is not valid base64: {error}") from None
    if isinstance(value, Text) and LONE_SURROGATE in value.value:
        raise HranaError("ARGS_INVALID", "a text has a lone surrogate, which is not valid in UTF-8")
    return None if isinstance(value, Null) else value.value


def encode_value(value: Value) -> Any:
    """Return a value for a client."""
    if isinstance(value, str):
        return Text(value)
    if isinstance(value, int):
        return Integer(str(value))
    if isinstance(value, float):
        if math.isinf(value):
            # JSON has no infinity. SQLite's own JSON writes it like this, too.
            return {"type": "float", "value": msgspec.Raw(b"9e999" if value > 0 else b"-9e999")}
        return Float(value)
    return _NULL if value is None else Blob(base64.b64encode(value).decode().rstrip("="))
