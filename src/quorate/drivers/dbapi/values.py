"""Turns values of Python into those that SQLite stores, and back, as `sqlite3` does.

The adapters and converters are those that were registered with `sqlite3`.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Container, Mapping, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final, TypeAlias

from quorate.sql.client.parameters import plain
from quorate.sql.client.syntax import placeholders_of
from quorate.sql.entry import Value
from quorate.sql.requests import Parameters

Convert: TypeAlias = Callable[[Any], Any]
NATIVE: Final[frozenset[type]] = frozenset((int, float, str, bytes, type(None)))
"""What SQLite stores as it is. The others may have an adapter."""
_ADAPTED: Final = frozenset((kind, sqlite3.PrepareProtocol) for kind in NATIVE)
ESCAPE: Final = "surrogateescape"
"""Keeps bytes that are not UTF-8 in a `str`."""
_IN_NAME: Final = re.compile(r"\[([^\]]*)\]")


class Binder:
    """Turns what is given for the placeholders of a statement into the values that are sent."""

    def __init__(self, sql: str) -> None:
        self.count, self._names = placeholders_of(sql)
        self._native = NATIVE if _ADAPTED.isdisjoint(sqlite3.adapters) else frozenset[type]()

    def bind(self, given: Any) -> Parameters:
        """Return one set. Raises ProgrammingError if it does not fit the statement."""
        places, native = range(self.count), self._native
        if type(given) not in (tuple, list) and isinstance(given, Mapping):
            names = map(self._name_at, places)
            return tuple(_bound(name, _named(given, name), native) for name in names)
        if not hasattr(given, "__getitem__") or not hasattr(given, "__len__"):
            raise sqlite3.ProgrammingError("parameters are of unsupported type")
        if len(given) != self.count:
            raise sqlite3.ProgrammingError(
                f"Incorrect number of bindings supplied. The current statement uses {self.count}, "
                f"and there are {len(given)} supplied."
            )
        return tuple([_bound(place, given[place], native) for place in places])

    def _name_at(self, place: int) -> str:
        if place not in self._names:
            raise sqlite3.ProgrammingError(
                f"Binding {place + 1} has no name: a dict needs placeholders with names, like :name"
            )
        return self._names[place][1:]


def _named(given: Mapping[str, Any], name: str) -> Any:
    try:
        return given[name]
    except LookupError:
        raise sqlite3.ProgrammingError(
            f"You did not supply a value for binding parameter :{name}."
        ) from None


def _bound(place: int | str, value: Any, native: Container[type]) -> Value:
    if type(value) not in native:
        value = plain(sqlite3.adapt(value, sqlite3.PrepareProtocol, value))
    if type(value) is int and not -(1 << 63) <= value < 1 << 63:
        raise OverflowError("Python int too large to convert to SQLite INTEGER")
    if type(value) is str:
        value.encode()  # raises UnicodeEncodeError for half a surrogate pair
    if type(value) in NATIVE:
        stored: Value = value
        return stored
    try:
        return bytes(memoryview(value))
    except TypeError:
        shown = f":{place}" if isinstance(place, str) else place + 1
        raise sqlite3.ProgrammingError(
            f"Error binding parameter {shown}: type '{type(value).__name__}' is not supported"
        ) from None


def with_text_as_bytes(query: str, count: int) -> str:
    """Return a query with two columns for each of another's: whether it is text, and its value."""
    names = [f"c{place}" for place in range(count)]
    pairs = (
        f"typeof({c}) = 'text', iif(typeof({c}) = 'text', CAST({c} AS BLOB), {c})" for c in names
    )
    return (
        f"WITH quorate_rows({', '.join(names)}) AS MATERIALIZED ({query.removesuffix(';')}\n) "  # noqa: S608  the user's own
        f"SELECT {', '.join(pairs)} FROM quorate_rows"
    )


def with_escaped_text(row: Sequence[Any]) -> tuple[Value, ...]:
    """Return the original row for one of such a query. Converters get the bytes of its texts."""
    return tuple(
        value.decode(errors=ESCAPE) if is_text else value
        for is_text, value in zip(row[::2], row[1::2], strict=True)
    )


def converters_of(
    columns: Sequence[tuple[str, str | None]], detect_types: int, text_factory: Any
) -> list[Convert | None]:
    """Return for each column what makes its values, or None if they stay as they are."""
    by_column, all_keys = _keys_of(tuple(columns), detect_types)
    if text_factory is str and all_keys.isdisjoint(sqlite3.converters):
        return [None] * len(columns)
    return [_converter(keys, text_factory) for keys in by_column]


@lru_cache(maxsize=512)
def _keys_of(
    columns: tuple[tuple[str, str | None], ...], detect_types: int
) -> tuple[list[list[str]], frozenset[str]]:
    """Return the names under which converters are looked for: by column, and all together."""
    by_column = [_keys_of_column(name, kind, detect_types) for name, kind in columns]
    return by_column, frozenset(chain.from_iterable(by_column))


def _keys_of_column(name: str, kind: str | None, detect_types: int) -> list[str]:
    keys = []
    if detect_types & sqlite3.PARSE_COLNAMES and (found := _IN_NAME.search(name)):
        keys.append(found[1])
    if detect_types & sqlite3.PARSE_DECLTYPES and kind:
        keys.append(re.split(r"[ (]", kind, maxsplit=1)[0])
    return [key.upper() for key in keys]


def _converter(keys: list[str], text_factory: Any) -> Convert | None:
    for key in keys:
        converter = sqlite3.converters.get(key)
        if converter is not None:
            return _of_bytes(converter)
    if text_factory is str:
        return None

    def make_text(value: Value) -> Any:
        return text_factory(value.encode(errors=ESCAPE)) if isinstance(value, str) else value

    return make_text


def _of_bytes(converter: Callable[[bytes], Any]) -> Convert:
    def convert(value: Value) -> Any:
        if value is None or value == b"":  # `sqlite3` takes one for the other here
            return None
        return converter(value if isinstance(value, bytes) else str(value).encode(errors=ESCAPE))

    return convert


def are_sets(given: object) -> bool:
    """Return whether this is several sets of parameters, and can't be the values of one."""
    kinds = [
        kind for kind in (tuple, dict) if (kind, sqlite3.PrepareProtocol) not in sqlite3.adapters
    ]
    return (
        isinstance(given, list | tuple)
        and bool(given)
        and all(type(each) in kinds for each in given)
    )
