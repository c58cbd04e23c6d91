"""Reports whether a value survives being encoded and decoded, for maps, topics and configs."""

from __future__ import annotations

import warnings
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec

_BINARY: Final = (bytes, bytearray, memoryview)
_TEXTUAL: Final = (datetime, date, time, timedelta, Decimal, UUID)
_KEPT: Final = (*_BINARY, *_TEXTUAL)


def is_preserved(written: object, read: object) -> bool:
    """Return whether what was read equals what was written, or has all of it in another form.

    Other forms are a list for a tuple, a record for a dict of its fields, and text for a date. NaN
    and objects without `__eq__` count as equal to their copies. Issues a FutureWarning for a field
    that is read as text.
    """
    try:
        if (written == read) is True:
            return True
        written, read = _plain(written), _plain(read)
        if not _contains(read, written):
            return False
    except ArithmeticError:  # a signalling NaN can't be compared
        return repr(written) == repr(read)
    if found := _text_field(written, read):
        warnings.warn(
            f"value{found[0]} is of type {type(found[1]).__name__}, but will be read as text, and "
            "a future release will reject it: convert it to str yourself, or declare its type "
            "with a dataclass or a TypedDict",
            FutureWarning,
            stacklevel=2,
        )
    return True


def _text_field(written: Any, read: Any) -> tuple[str, object] | None:
    """Return the path and the content of the first field or key that is text only when read."""
    if isinstance(written, dict) and isinstance(read, dict):
        for key, value in written.items():
            if key not in read and not isinstance(key, str):
                return "'s key", key
            if found := _text_field(value, read.get(key)):
                return f"[{key!r}]{found[0]}", found[1]
    elif isinstance(written, list | tuple) and isinstance(read, list | tuple):
        for found in filter(None, map(_text_field, written, read, strict=False)):
            return f"[...]{found[0]}", found[1]
    return ("", written) if isinstance(read, str) and not isinstance(written, str) else None


def _plain(value: object) -> Any:
    try:
        return msgspec.to_builtins(value, builtin_types=_KEPT, order="deterministic")
    except TypeError:  # msgspec sorts only keys that are text, and sets of one type
        pass
    try:
        return msgspec.to_builtins(value, builtin_types=_KEPT)
    except TypeError:  # raw and extension values are only encoded
        return value


def _contains(read: Any, written: Any) -> bool:
    if isinstance(written, dict) and isinstance(read, dict):
        # A record may have further fields, with their defaults. With fewer, keys have merged.
        found = {_as_text(key): value for key, value in read.items()} | read
        return len(read) >= len(written) and all(
            (name := key if key in found else _as_text(key)) in found
            and _contains(found[name], value)
            for key, value in written.items()
        )
    if isinstance(written, list | tuple) and isinstance(read, list | tuple):
        return len(written) == len(read) and all(map(_contains, read, written, strict=True))
    if isinstance(written, float) and isinstance(read, float | Decimal):
        return written == read or repr(written) == str(read)
    return bool(written == read or _as_text(written) == _as_text(read))


def _as_text(value: Any) -> Any:
    """Return a time, a decimal or a UUID as an untyped reader gets it."""
    return msgspec.to_builtins(value) if isinstance(value, _TEXTUAL) else value
