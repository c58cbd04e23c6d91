"""Prints the results of SQL statements: as a table on a terminal, as CSV, JSON or plain text.

Users' text stays text: what could control a terminal is shown by its code.
"""

from __future__ import annotations

import base64
import enum
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, TextIO

import msgspec
from rich.cells import cell_len

from quorate.sql.client.result import Result, Row

BLOB_BYTES_SHOWN: Final = 32
"""A table on a terminal shows so many bytes of a blob."""
CONTROLS: Final = re.compile(r"[^\w\s!-~]|[^\S ]")
"""Characters that may be unprintable."""
JOINERS: Final = "\u200c\u200d"
"""They join or part letters of some scripts, and change nothing else."""
NEEDS_QUOTES: Final = re.compile(r'[",\r\n]|^\s|\s$|^$')
PLAIN_CODES: Final = str.maketrans({"\\": "\\\\", "\t": "\\t", "\n": "\\n", "\r": "\\r"})


class OutputFormat(enum.Enum):
    """How results are printed."""

    TABLE = enum.auto()
    PLAIN = enum.auto()
    """Values with tabs between them, and no names of columns."""
    CSV = enum.auto()
    JSON = enum.auto()
    """An object for each row, in a line of its own."""


def print_rows(results: Iterable[Result], form: OutputFormat, out: TextIO | None = None) -> int:
    """Print the rows of one statement, and return how many there were.

    All but the first result may be read while the others are printed.
    """
    out = out or sys.stdout
    rows = 0
    parts = iter(results)
    first = next(parts)
    if not first.columns:
        return 0
    write = {
        OutputFormat.TABLE: _table,
        OutputFormat.PLAIN: _plain,
        OutputFormat.CSV: _csv,
        OutputFormat.JSON: _json,
    }[form]
    for result, lines in write(first, parts):
        out.writelines(f"{harmless(line, out)}\n" for line in lines)
        rows += len(result)
    out.flush()
    return rows


def visible(text: str) -> str:
    """Return text in which characters that control a terminal are replaced by their codes."""
    return CONTROLS.sub(_code_of, text)


def json_field(name: str, data: bytes | None) -> dict[str, Any]:
    """Return bytes for JSON; also in Base64, if text can't hold them."""
    if data is None:
        return {name: None}
    text = data.decode(errors="replace")
    exact = {} if text.encode() == data else {f"{name}_base64": base64.b64encode(data).decode()}
    return {name: text, **exact}


def harmless(text: str, out: TextIO) -> str:
    """Return text to print. On a terminal, only its line breaks have an effect."""
    return "\n".join(map(visible, text.split("\n"))) if out.isatty() else text


def _code_of(found: re.Match[str]) -> str:
    character = found[0]
    if character.isprintable() or character in JOINERS or character == "\u00a0":
        return character
    return character.encode("unicode_escape").decode()


def _literal(value: bytes) -> str:
    return f"x'{value.hex()}'"


def _csv(first: Result, others: Iterator[Result]) -> Iterator[tuple[Result, Iterator[str]]]:
    names = ",".join(map(_csv_field, first.columns))
    yield first, chain([names], map(_csv_row, first))
    for result in others:
        yield result, map(_csv_row, result)


def _csv_row(row: Sequence[Any]) -> str:
    return ",".join(map(_csv_field, row))


def _csv_field(value: Any) -> str:
    """Return a field: an empty one is a NULL, and one with two quotes is an empty text."""
    if value is None:
        return ""
    if isinstance(value, bytes):
        return _literal(value)
    text = str(value)
    return '"' + text.replace('"', '""') + '"' if NEEDS_QUOTES.search(text) else text


def _json(first: Result, others: Iterator[Result]) -> Iterator[tuple[Result, Iterator[str]]]:
    names: list[str] = []
    for name in first.columns:
        number = 0
        unique = name
        while unique in names:
            number += 1
            unique = f"{name}:{number}"
        names.append(unique)

    def line(row: Row) -> str:
        return msgspec.json.encode(dict(zip(names, row, strict=True))).decode()

    for result in chain([first], others):
        yield result, map(line, result)


def _plain(first: Result, others: Iterator[Result]) -> Iterator[tuple[Result, Iterator[str]]]:
    for result in chain([first], others):
        yield result, ("\t".join(map(_plain_value, row)) for row in result)


def _plain_value(value: Any) -> str:
    if value is None:
        return ""
    return _literal(value) if isinstance(value, bytes) else str(value).translate(PLAIN_CODES)


def _table(first: Result, others: Iterator[Result]) -> Iterator[tuple[Result, Iterator[str]]]:
    """Print a table, or one value below the other if the table would be too wide."""
    names = tuple(map(visible, first.columns))
    cells = [tuple(map(_cell, row)) for row in first]
    widths = [max(map(cell_len, column)) for column in zip(names, *cells, strict=True)]
    terminal_width = shutil.get_terminal_size().columns
    if cells and sum(widths) + 2 * (len(widths) - 1) > terminal_width:
        yield from _records(names, first, others)
        return
    # Later rows may have wider values, which move those behind them.
    numeric = [
        any(isinstance(value, int | float) for value in column)
        and not any(isinstance(value, str | bytes) for value in column)
        for column in zip(*first, strict=True)
    ] or [False] * len(names)

    def line(row: Iterable[str]) -> str:
        padded = (
            " " * (width - cell_len(text)) + text
            if right
            else text + " " * (width - cell_len(text))
            for text, width, right in zip(row, widths, numeric, strict=True)
        )
        return "  ".join(padded).rstrip()

    rule = "  ".join("-" * width for width in widths)
    yield first, chain([line(names), rule], map(line, cells))
    for result in others:
        yield result, (line(map(_cell, row)) for row in result)


def _records(
    names: Sequence[str], first: Result, others: Iterator[Result]
) -> Iterator[tuple[Result, Iterator[str]]]:
    width = max(map(cell_len, names))
    number = 0

    def lines(result: Result) -> Iterator[str]:
        nonlocal number
        for row in result:
            number += 1
            yield f"-- row {number}"
            for name, value in zip(names, row, strict=True):
                yield f"{name}{' ' * (width - cell_len(name))}  {_cell(value)}"

    for result in chain([first], others):
        yield result, lines(result)


def _cell(value: Any) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        more = f"... ({len(value)} bytes)" if len(value) > BLOB_BYTES_SHOWN else ""
        return _literal(value[:BLOB_BYTES_SHOWN]) + more
    return visible(value) if isinstance(value, str) else str(value)
