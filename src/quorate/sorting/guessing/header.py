"""Reads the headers of the inputs of a sort, and checks that they name its keys and agree."""

from __future__ import annotations

import logging
import re
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting.files.open_files import open_input
from quorate.sorting.formats import Csv, Format, Lines, Text
from quorate.sorting.guessing.column_names import column_named, resolved_keys
from quorate.sorting.guessing.sniffer import (
    BYTE_ORDER_MARK,
    DELIMITERS,
    Header,
    Row,
    Sample,
    end_of_row,
    find_header,
    has_plain_quotes,
    is_value,
)
from quorate.sorting.guessing.spellings import decoded

LOG: Final = logging.getLogger(__name__)
BLOCK_BYTES: Final = 64 << 10
HEADING_BYTES_MAX: Final = 16 << 20
STRAY_QUOTE: Final = re.compile(rb'[^"\n]*[\w ]"[^\n]*\n')
"""A line whose first quote opens no field, such as a title with an inch mark."""


def with_columns(kind: Csv, paths: Sequence[str]) -> Csv:
    """Return the format with the names of the columns, and with what was found beside them.

    Raises ConfigurationError if a key is no column, and InvalidRequest if the files differ.
    """
    found = _find_header(paths[0], kind)
    if found.delimiter != kind.delimiter or not kind.header:
        LOG.info("fields are separated by %s (--delimiter)", _name_of(found.delimiter))
    if found.line > 1:
        LOG.info("line %d names the columns; those above it stay at the top", found.line)
    keys = resolved_keys(kind.keys, found.names, fold=found.fold)
    kind = msgspec.structs.replace(kind, keys=keys, columns=found.names, delimiter=found.delimiter)
    for key in keys:
        if found.names.count(key.column) != 1:
            raise ConfigurationError(_explain_missing(kind, paths[0], key.column))
    for path in paths[1:]:
        others = _find_header(path, kind)
        if others.names == found.names and others.delimiter != found.delimiter:
            raise InvalidRequest(
                f"{path} separates its fields by {_name_of(others.delimiter)}, but {paths[0]} by "
                f"{_name_of(found.delimiter)}: sort them separately"
            )
        if others.names != found.names:
            raise InvalidRequest(
                f"{path} has the columns {', '.join(others.names)}, but {paths[0]} has "
                f"{', '.join(found.names)}: all files must have the same columns"
            )
        if kind.header and others.line > 1:
            _check_title(path, others, _title(paths[0], kind, found), _title(path, kind, others))
    if kind.quotes is None and kind.delimiter == "\t" and any(map(_has_plain_quotes, paths)):
        LOG.info("quotes are part of the text (--no-quotes)")
        kind = msgspec.structs.replace(kind, quotes=False)
    return kind


def _title(path: str, kind: Csv, header: Header) -> list[tuple[Row, tuple[str, ...]]]:
    """Return the rows above a header that are not empty, with their fields."""
    start = Sample(_beginning(path), kind)
    return [
        (row, start.fields(place, header.delimiter))
        for place, row in enumerate(start.rows)
        if row.line < header.line and row.text.replace(header.delimiter, "").strip()
    ]


def _check_title(
    path: str,
    header: Header,
    kept: Sequence[tuple[Row, tuple[str, ...]]],
    dropped: Sequence[tuple[Row, tuple[str, ...]]],
) -> None:
    """Raise InvalidRequest if a later file may have data above its header; else log the omission.

    Spreadsheets pad titles to the table's width. Such a line is a title only if it begins with a
    word, and the first file's title fills the same fields in that line.
    """
    layouts = {row.line: list(map(bool, fields)) for row, fields in kept}
    for row, fields in dropped:
        if len(fields) == len(header.names) and (
            layouts.get(row.line) != list(map(bool, fields)) or is_value(fields[0])
        ):
            raise InvalidRequest(
                f"{path}, line {row.line}: this may be a row, but it is above the header in line "
                f"{header.line}: move the header to the top, or delete the line"
            )
    if dropped:
        LOG.warning(
            "%s: the title above line %d is left out: %r",
            path,
            header.line,
            dropped[0][0].text.strip()[:50],
        )


def _name_of(delimiter: str) -> str:
    return DELIMITERS.get(delimiter, repr(delimiter))


def _explain_missing(kind: Csv, path: str, column: str) -> str:
    names = kind.columns
    found = f"{path} has {names.count(column) or 'no'} columns named {column}: its columns are "
    if not kind.header:
        return f"{found}numbered from 1 to {len(names)}"
    found += ", ".join(names)
    parts = re.split(r"[,;|\t]", column)
    if len(parts) > 1 and all(column_named(names, part.partition(":")[0]) for part in parts):
        return f"{found}; to sort by several, write --key {' --key '.join(map(str.strip, parts))}"
    if len(names) == 1:
        return (
            f"{found}; if its fields are not separated by {_name_of(kind.delimiter)}, set "
            "--delimiter"
        )
    if names.count(column):
        return found
    return f"{found}; if its first line is a row, add --no-header, and number the columns from 1"


def _find_header(path: str, kind: Csv) -> Header:
    return find_header(Sample(_beginning(path), kind), kind)


def _has_plain_quotes(path: str) -> bool:
    begin = _beginning(path)
    return has_plain_quotes(decoded(begin[: begin.rfind(b"\n") + 1]))


def _beginning(path: str) -> bytes:
    """Return the first block of a file, and more if its first row is longer.

    Raises InvalidRequest if there is no header line.
    """
    begin = b""
    with open_input(path) as file:
        while block := file.read(BLOCK_BYTES):
            begin += block
            if end_of_row(begin) or STRAY_QUOTE.match(begin):
                return begin
            if len(begin) > HEADING_BYTES_MAX:
                raise InvalidRequest(
                    f"the first line of {path} is too long: it must name the columns"
                )
    if not begin.removeprefix(BYTE_ORDER_MARK):
        raise InvalidRequest(f"{path} is empty: its first line must name the columns")
    return begin


def heading_of(path: str, kind: Format) -> bytes:
    """Return the bytes before the first row: a byte order mark, and the header line of CSV.

    Raises InvalidRequest if there is no header line.
    """
    if isinstance(kind, Csv):
        return _beginning(path)[: _find_header(path, kind).end]
    marked = kind.marked if isinstance(kind, Lines) else isinstance(kind, Text)
    if not marked:
        return b""
    with open_input(path) as file:
        return BYTE_ORDER_MARK if file.read(len(BYTE_ORDER_MARK)) == BYTE_ORDER_MARK else b""


def output_heading(path: str, kind: Format) -> bytes:
    """Return the bytes before the first row of an output. `path` is the first input."""
    heading = heading_of(path, kind)
    lacks_end = isinstance(kind, Csv) and kind.header and not heading.endswith(b"\n")
    return heading + b"\n" if lacks_end else heading
