"""Finds the types of columns in text files, which don't declare them."""

from __future__ import annotations

import json
import logging
import mmap
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, TypeAlias

import msgspec

from quorate.errors import ConfigurationError
from quorate.sorting.files.open_files import open_input, size_of_input
from quorate.sorting.formats import Csv, Format, JsonLines, Key, Kind
from quorate.sorting.guessing.column_names import column_named
from quorate.sorting.guessing.header import heading_of, with_columns
from quorate.sorting.guessing.sniffer import end_of_row, fields_of
from quorate.sorting.guessing.spellings import NOTHING, UnclearError, decoded, kind_of

LOG: Final = logging.getLogger(__name__)
BLOCK_BYTES: Final = 32 << 10
BLOCK_BYTES_MAX: Final = 64 << 20
FILES: Final = 8
BLOCKS: Final = 8
"""Types are detected from rows at BLOCKS positions of up to FILES files."""
DOUBTED: Final = 1000
"""How many values are searched for the one that makes a column text."""
ONE_NUMBER: Final = re.compile(r"([^0-9]*)([0-9]{1,18})[^0-9]*")
Value: TypeAlias = str | int | float | bool
WORDS: Final = {
    Kind.INTEGER: "numbers",
    Kind.NUMBER: "numbers",
    Kind.DECIMAL_COMMA: "numbers with a decimal comma",
    Kind.TIME: "times",
    Kind.DAY_FIRST: "dates with the day first",
    Kind.MONTH_FIRST: "dates with the month first",
    Kind.TEXT: "text",
    Kind.BOOLEAN: "truth values",
}


def detect_schema(kind: Format, paths: Sequence[str], *, unique: bool = False) -> Format:
    """Return the format with the names of its columns, and with the type of each key.

    With `unique`, values that are equal only by a detected type stay apart. Raises
    ConfigurationError if there is no such column, or if its values can be read in two ways, and
    InvalidRequest if the files have different columns.
    """
    if not isinstance(kind, Csv | JsonLines) or not paths:
        return kind
    if isinstance(kind, Csv):
        kind = with_columns(kind, paths)
    else:
        named = (
            msgspec.structs.replace(key, column=_member_named(key.column, paths))
            for key in kind.keys
        )
        kind = msgspec.structs.replace(kind, keys=tuple(named))
    chosen = paths[:: -(-len(paths) // FILES)]
    keys = tuple(
        key if key.kind else _with_kind(kind, key, chosen, unique=unique) for key in kind.keys
    )
    return msgspec.structs.replace(kind, keys=keys)


def _with_kind(kind: Csv | JsonLines, key: Key, paths: Sequence[str], *, unique: bool) -> Key:
    """Return a key with the type of its column, which is detected from some values."""
    places = [list(_values_at_places(kind, key.column, path)) for path in paths]
    # Only the first position surely begins with a row, since a text can contain newlines.
    sure = [value for file in places for value in file[0]]
    every = [value for file in places for values in file for value in values]
    try:
        found = _kind_of(kind, key.column, every)
        if found in (None, Kind.TEXT):
            found = _kind_of(kind, key.column, sure) or found or Kind.TEXT
    except UnclearError as error:
        raise ConfigurationError(f"{paths[0]}: {error}") from None
    doubt = _doubt(found, every)
    level = logging.WARNING if doubt else logging.INFO
    about = doubt or (_surprise(every) if found is Kind.TEXT else "")
    LOG.log(level, "%s is sorted as %s%s", key.column.strip(), WORDS[found], about)
    literal = unique and found is not Kind.TEXT
    return msgspec.structs.replace(key, kind=found, literal=literal)


def _kind_of(kind: Csv | JsonLines, column: str, values: Sequence[Value]) -> Kind | None:
    """Return the type of some values, or None if all are missing. Raises UnclearError."""
    if isinstance(kind, Csv):
        return kind_of([str(value) for value in values], column, kind.delimiter)
    texts = [value for value in values if isinstance(value, str)]
    others = [value for value in values if not isinstance(value, str)]
    if any(isinstance(value, bool) for value in others):
        alone = all(isinstance(value, bool) for value in others)
        return Kind.BOOLEAN if alone and all(map(NOTHING.fullmatch, texts)) else Kind.TEXT
    return kind_of([*texts, *map(str, others)], column, ",")


def _doubt(found: Kind, values: Sequence[Value]) -> str:
    """Return why a column with numbers or dates is sorted as text, if it is."""
    if found is not Kind.TEXT:
        return ""
    kinds: dict[str, Kind | None] = {}
    for text in _some_texts(values):
        with suppress(UnclearError):
            kinds[text] = kind_of([text], "", ",")
    other = next((text for text, kind in kinds.items() if kind is Kind.TEXT), None)
    if other is None or set(kinds.values()) <= {Kind.TEXT, None}:
        return ""
    return f", since it has {other[:50]!r} beside other values"


def _surprise(values: Sequence[Value]) -> str:
    """Return an example if text with a number, such as 10 kg and 9 kg, is not sorted by it."""
    numbers = {
        text: (found[1], int(found[2]))
        for text in sorted(_some_texts(values))
        if (found := ONE_NUMBER.fullmatch(text))
    }
    for first, second in pairwise(numbers):
        if numbers[first][0] == numbers[second][0] and numbers[first][1] > numbers[second][1]:
            return f": {first[:50]!r} comes before {second[:50]!r}"
    return ""


def _some_texts(values: Sequence[Value]) -> list[str]:
    texts = (str(value).lower() if isinstance(value, bool) else str(value) for value in values)
    return list(dict.fromkeys(texts))[:DOUBTED]


def _values_at_places(kind: Csv | JsonLines, column: str, path: str) -> Iterator[list[Value]]:
    """Yield the values of a column at each position."""
    begin = len(heading_of(path, kind))
    size = size_of_input(path) - begin
    for number in range(BLOCKS):
        if number and size < BLOCKS * BLOCK_BYTES:
            return
        text = _rows_at(path, begin + size * number // BLOCKS, whole=not number)
        if isinstance(kind, Csv):
            place = kind.columns.index(column)
            fields = fields_of(text, kind.delimiter, quotes=kind.quotes is not False)
            rows = [row for row in fields if any(map(str.strip, row))]
            # Inside a quoted text, lines rarely have the right number of fields.
            fitting = all(len(row) == len(kind.columns) for row in rows)
            yield [row[place] for row in rows] if fitting else []
        else:
            yield _members(text, column, path)


def _rows_at(path: str, offset: int, *, whole: bool) -> str:
    """Return rows from an offset on. If a row begins exactly there, `whole` is True."""
    size = BLOCK_BYTES
    with open_input(path) as file:
        while True:
            file.seek(offset)
            data = file.read(size)
            begin = 0 if whole else data.find(b"\n") + 1
            end = data.rfind(b"\n") + 1 if len(data) == size else len(data)
            enough = end_of_row(data) if whole else begin < end
            if enough or len(data) < size or size >= BLOCK_BYTES_MAX:
                return decoded(data[begin:end])
            size *= 4


def _members(text: str, column: str, path: str) -> list[Value]:
    values: list[Value] = []
    for line in text.split("\n"):
        value = _object_of(line).get(column)
        if isinstance(value, dict | list):
            held = "a list" if isinstance(value, list) else "an object"
            raise ConfigurationError(f"{column} in {path} holds {held}, which can't be sorted")
        if value is not None:
            values.append(value)
    return values


def _object_of(line: str | bytes) -> dict[str, Any]:
    """Return the members of a line. There are none if it is ill-formed: the sort reports it."""
    row = None
    try:
        row = msgspec.json.decode(line)
    except msgspec.DecodeError:
        # Python writes NaN and Infinity, too.
        with suppress(ValueError):
            row = json.loads(line)
    return row if isinstance(row, dict) else {}


def _member_named(column: str, paths: Sequence[str]) -> str:
    """Return the member that a key names: the one with this name, or the only one in another case.

    Raises ConfigurationError if there is none. Such a key is a typo: all rows would be equal.
    """
    seen: dict[str, None] = {}
    for path in paths:
        if any(column in _object_of(line) for line in _lines_with(path, _quoted(column))):
            return column
        for line in _rows_at(path, len(heading_of(path, JsonLines(()))), whole=True).split("\n"):
            seen.update(dict.fromkeys(_object_of(line)))
    if not seen:
        return column
    if found := column_named(seen, column):
        # Rows need not have the same members: a later one may have a third spelling.
        others = b"(?!%b)%b" % (_quoted(found), _quoted(column, any_case=True))
        for row in (_object_of(each) for path in paths for each in _lines_with(path, others)):
            seen.update({name: None for name in row if column_named([name], column)})
        if column_named(seen, column):
            return found
    raise ConfigurationError(
        f"no row of {paths[0]} has a field named {column}: the fields are {', '.join(seen)}"
    )


def _quoted(name: str, *, any_case: bool = False) -> bytes:
    """Return a pattern for a name as a string of JSON."""
    pattern = b""
    for letter in name:
        cases = {letter, letter.lower(), letter.upper()} if any_case else {letter}
        forms = {
            json.dumps(each, ensure_ascii=escaped)[1:-1]
            for each in cases
            for escaped in (True, False)
        }
        pattern += b"(?:%b)" % b"|".join(re.escape(each.encode()) for each in sorted(forms))
    return b'"%b"' % pattern


def _lines_with(path: str, pattern: bytes) -> Iterator[bytes]:
    """Yield the lines of a file that contain a pattern."""
    search = re.compile(pattern).search
    with Path(path).open("rb") as file:
        if not os.fstat(file.fileno()).st_size:
            return
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            end = 0
            while found := search(data, end):
                end = data.find(b"\n", found.start())
                end = end if end >= 0 else len(data)
                yield data[data.rfind(b"\n", 0, found.start()) + 1 : end]
