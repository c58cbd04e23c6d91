"""Checks the parameters of a statement, and converts them to what is sent to a node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

from quorate.errors import InvalidRequest, LimitExceeded
from quorate.sql.requests import ROW_BYTES_MAX, Parameters

Given: TypeAlias = Sequence[Any] | Mapping[str, Any]
"""Values for the placeholders of a statement: for `?` by place, for `:name` by name."""

STORABLE: Final = (int, float, str, bytes, type(None))


def storable(given: Given) -> Parameters:
    """Return parameters as they are sent. Raises InvalidRequest for what SQLite can't store."""
    if (type(given) is tuple or type(given) is list) and _are_plain(given):
        return tuple(given)
    if isinstance(given, str | bytes) or not isinstance(given, Sequence | Mapping):
        raise InvalidRequest(
            f"parameters must be a list, a tuple or a dict, not {given!r:.60}: for a single one, "
            "write (value,)"
        )
    if isinstance(given, Mapping):
        # No placeholder has another name than a text, and nodes take no other key.
        named = {plain(name): value for name, value in given.items()}
        return {name: _checked_value(value) for name, value in named.items() if type(name) is str}
    return tuple(map(_checked_value, given))


def _are_plain(values: Sequence[Any]) -> bool:
    """Return whether values can be sent as they are. It is much faster than converting them."""
    for value in values:
        kind = type(value)
        if kind is int:
            if not -(1 << 63) <= value < 1 << 63:
                return False
        elif kind is str or kind is bytes:
            if len(value) > ROW_BYTES_MAX:
                return False
        elif kind is not float and value is not None:
            return False
    return True


def plain(value: Any) -> Any:
    """Return what a subclass of str, int, float or bytes holds, and other values as they are.

    `str(value)` would ask the subclass, and an enum answers with its name.
    """
    kind = type(value)
    if kind in STORABLE:
        return value
    if issubclass(kind, str):
        return str.__str__(value)
    if issubclass(kind, int):
        return int.__int__(value)
    if issubclass(kind, float):
        return float.__float__(value)
    return bytes(memoryview(value)) if issubclass(kind, bytes) else value


def _checked_value(value: Any) -> Any:
    value = plain(value)
    if type(value) in STORABLE:
        if isinstance(value, int) and not -(1 << 63) <= value < 1 << 63:
            raise InvalidRequest(f"the number {value} does not fit in 64 bits")
        if isinstance(value, str | bytes) and len(value) > ROW_BYTES_MAX:
            raise LimitExceeded(
                f"a value is {len(value)} bytes, but the limit is {ROW_BYTES_MAX}: store it in "
                "parts, or in a file"
            )
        return value
    if isinstance(value, bytearray | memoryview):
        return bytes(memoryview(value))
    raise InvalidRequest(
        f"a database stores numbers, text, bytes and None, not {type(value).__name__}: "
        f"convert {value!r:.60}, for example with str()"
    )
