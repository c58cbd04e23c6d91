"""Finds the line that names the columns of a CSV file, and reads rows of short texts."""

from __future__ import annotations

import logging
import re
import unicodedata
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting.formats import Csv, Format, Kind, Lines, Text
from quorate.sorting.open_files import open_input
from quorate.sorting.spellings import NUMBER, UnclearError, decoded, kind_of

LOG: Final = logging.getLogger(__name__)
BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
BLOCK_BYTES: Final = 64 << 10
HEADING_BYTES_MAX: Final = 16 << 20
TITLE_ROWS_MAX: Final = 30
"""The names of the columns are searched in so many rows."""
COMPARED_ROWS: Final = 10
"""So many rows below a header show whether its delimiter splits the file into a table."""
DELIMITERS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "vertical bars"}
DECIMAL: Final = re.compile(r"\d,\d")
"""A comma in a number. In a row with semicolons, it separates no fields."""
STRAY_QUOTE: Final = re.compile(rb'[^"\n]*[\w ]"[^\n]*\n')
"""A line whose first quote opens no field, such as a title with an inch mark."""


class _Row(NamedTuple):
    """One of the first rows of a file, with its place."""

    begin: int
    end: int
    line: int
    text: str


class _Header(NamedTuple):
    """The row that names the columns, and where it ends in the file."""

    end: int
    line: int
    names: tuple[str, ...]
    delimiter: str
    fold: bool = False
    """Whether it names the keys only in another case."""


def with_columns(kind: Csv, paths: Sequence[str]) -> Csv:
    """Return the format with the names of the columns, and with what was found beside them.

    Raises ConfigurationError if a key is no column, and InvalidRequest if the files differ.
    """
    found = _find_header(paths[0], kind)
    if found.delimiter != kind.delimiter or not kind.header:
        LOG.info("fields are separated by %s (--delimiter)", _name_of(found.delimiter))
    if found.line > 1:
        LOG.info("line %d names the columns; those above it stay at the top", found.line)
    keys = tuple(
        msgspec.structs.replace(
            key, column=_column_named(found.names, key.column, fold=found.fold) or key.column
        )
        for key in kind.keys
    )
    kind = msgspec.structs.replace(kind, keys=keys, columns=found.names, delimiter=found.delimiter)
    for key in keys:
        if found.names.count(key.column) != 1:
            raise ConfigurationError(_explain_missing(kind, paths[0], key.column))
    for path in paths[1:]:
        others = _find_header(path, kind)
        if others.names == found.names and others.delimiter != found.delimiter:
            raise InvalidRequest(
                f"{path} separates its fields by {_name_of(others.delimiter)}, but {paths[0]} by "
                f"{_name_of(found.delimiter)}: sort them one by one"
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


def _title(path: str, kind: Csv, header: _Header) -> list[tuple[_Row, tuple[str, ...]]]:
    """Return the rows above a header that are not empty, with their fields."""
    start = _Start(path, kind)
    return [
        (row, start.fields(place, header.delimiter))
        for place, row in enumerate(start.rows)
        if row.line < header.line and row.text.replace(header.delimiter, "").strip()
    ]


def _check_title(
    path: str,
    header: _Header,
    kept: Sequence[tuple[_Row, tuple[str, ...]]],
    dropped: Sequence[tuple[_Row, tuple[str, ...]]],
) -> None:
    """Raise InvalidRequest if a later file may have data above its header; else log the omission.

    Spreadsheets pad titles to the table's width. Such a line is a title only if it begins with a
    word, and the first file's title fills the same fields in that line.
    """
    layouts = {row.line: list(map(bool, fields)) for row, fields in kept}
    for row, fields in dropped:
        if len(fields) == len(header.names) and (
            layouts.get(row.line) != list(map(bool, fields)) or _is_value(fields[0])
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
    if len(parts) > 1 and all(_column_named(names, part.partition(":")[0]) for part in parts):
        return f"{found}; to sort by several, write --key {' --key '.join(map(str.strip, parts))}"
    if len(names) == 1:
        return (
            f"{found}; if its fields are not separated by {_name_of(kind.delimiter)}, set "
            "--delimiter"
        )
    if names.count(column):
        return found
    return f"{found}; if its first line is a row, add --no-header, and number the columns from 1"


def _column_named(names: tuple[str, ...], wanted: str, *, fold: bool = True) -> str | None:
    """Return the column with a name, whatever spaces are around it; with `fold`, in any case."""
    if wanted in names:
        return wanted
    similar = [name for name in names if name.strip() == wanted.strip()]
    if not similar and fold:
        similar = [name for name in names if _folded(name) == _folded(wanted)]
    return similar[0] if len(similar) == 1 else None


def _folded(name: str) -> str:
    return unicodedata.normalize("NFC", name.strip()).casefold()


def _find_header(path: str, kind: Csv) -> _Header:
    """Find the row that names all keys, or all columns if they are known.

    There can be another delimiter, and a title above. If no row fits, it is the first one. Without
    a header, the columns of the first row are numbered.
    """
    start = _Start(path, kind)
    if not kind.header:
        return _numbered(start, kind)
    exact = (
        all(_column_named(start.fields(row, each), key.column, fold=False) for key in kind.keys)
        for row in range(min(len(start.rows), TITLE_ROWS_MAX))
        for each in start.delimiters
    )
    fold = not any(exact)
    found = _candidates(start, kind, fold=fold)
    if (best := next(found, None)) is not None:
        if not kind.columns and not (start.is_table(*best) and start.fields(*best)[-1].strip()):
            # It may be a title that has the name of a key, or be split at the wrong delimiter.
            best = next((each for each in found if _is_better(start, each, best)), best)
        return start.header(*best)._replace(fold=fold)
    widths = {
        each: (start.is_table(0, each), len(start.fields(0, each))) for each in start.delimiters
    }
    return start.header(0, max(widths, key=widths.__getitem__))


class _Start:
    """The first rows of a file, as each delimiter would split them."""

    def __init__(self, path: str, kind: Csv) -> None:
        self._quotes = kind.quotes is not False
        self.delimiters = [kind.delimiter, *(each for each in DELIMITERS if each != kind.delimiter)]
        rows = _first_rows(_beginning(path), self.delimiters, quotes=self._quotes)
        self.rows = list(islice(rows, TITLE_ROWS_MAX + COMPARED_ROWS))

    def fields(self, row: int, delimiter: str) -> tuple[str, ...]:
        return tuple(next(fields_of(self.rows[row].text, delimiter, quotes=self._quotes), ()))

    def header(self, row: int, delimiter: str) -> _Header:
        names = self.fields(row, delimiter)
        return _Header(self.rows[row].end, self.rows[row].line, names, delimiter)

    def is_table(self, row: int, delimiter: str) -> bool:
        """Return whether a row has several fields, and most of the next rows have as many."""
        width = len(self.fields(row, delimiter))
        below = (place for place in range(row + 1, len(self.rows)) if self.rows[place].text.strip())
        fit = [len(self.fields(each, delimiter)) == width for each in islice(below, COMPARED_ROWS)]
        return width > 1 and (not fit or 2 * sum(fit) > len(fit))


def _candidates(start: _Start, kind: Csv, *, fold: bool) -> Iterator[tuple[int, str]]:
    """Yield the rows and delimiters that could name the columns."""
    above: dict[str, list[tuple[str, ...]]] = {delimiter: [] for delimiter in start.delimiters}
    for place, row in enumerate(start.rows[:TITLE_ROWS_MAX]):
        for delimiter in start.delimiters:
            names = start.fields(place, delimiter)
            fits = _names_columns(kind, names, above[delimiter], fold=fold)
            # The key "a,b" does not make a table one column of text, unless the user says so.
            if fits and len(names) == 1 and not kind.columns and not _is_chosen(kind, delimiter):
                fits = not any(start.is_table(place, each) for each in start.delimiters)
            if fits:
                yield place, delimiter
            above[delimiter].append(names)
            if not row.text.strip() or row.text.startswith("#"):
                above[delimiter].clear()


def _is_chosen(kind: Csv, delimiter: str) -> bool:
    """Return whether an option or the file's name chose a delimiter. A comma is the default."""
    return delimiter == kind.delimiter != ","


def _is_better(start: _Start, other: tuple[int, str], first: tuple[int, str]) -> bool:
    """Return whether a later candidate names the columns of a table, and more than the first."""
    names = start.fields(*other)
    if not start.is_table(*other):
        return False
    if other[0] == first[0]:
        return not start.is_table(*first)
    return _sizes(names)[0] > _sizes(start.fields(*first))[0] and not any(map(_is_value, names))


def _numbered(start: _Start, kind: Csv) -> _Header:
    """Return the numbered columns of a file without a header, by the delimiter that fits best."""
    row = start.rows[0]
    # Commas are common in text, and tabs are not.
    delimiters = sorted(
        start.delimiters, key=lambda each: not _is_chosen(kind, each) and each != "\t"
    )
    if ";" in row.text and "," not in DECIMAL.sub("", row.text):
        delimiters.remove(",")
    tried = [
        _Header(
            row.begin, row.line, tuple(map(str, range(1, len(start.fields(0, each)) + 1))), each
        )
        for each in delimiters
    ]
    fitting = [each for each in tried if _names_columns(kind, each.names, (), fold=False)]
    tables = (
        each
        for each in fitting
        if _is_chosen(kind, each.delimiter) or start.is_table(0, each.delimiter)
    )
    if kind.columns or (best := next(tables, None)) is None:
        usual = sorted(fitting, key=lambda each: each.delimiter != kind.delimiter)
        return usual[0] if usual else max(tried, key=lambda header: len(header.names))
    return best


def has_header(text: str) -> bool:
    """Return whether the first row of a text surely names its columns.

    It has only words then, although there are numbers or dates below.
    """
    for delimiter in DELIMITERS:
        rows = islice(fields_of(text, delimiter), TITLE_ROWS_MAX)
        first, *others = [any(map(_is_value, row)) for row in rows] or [True]
        if not first and any(others):
            return True
    return False


def _is_value(text: str) -> bool:
    """Return whether a field holds a number or a date."""
    try:
        return kind_of([text], "", ",") not in (None, Kind.TEXT)
    except UnclearError:
        return True


def _first_rows(begin: bytes, delimiters: Sequence[str], *, quotes: bool) -> Iterator[_Row]:
    """Yield rows. Only quotes around a whole field hide a newline: a title may have others."""
    between = re.escape("".join(delimiters).encode())
    quoted = rb'(?<![^%b])"(?:[^"]++|"")*+"(?![^%b\r\n])|' % (between, between)
    row = re.compile(rb"(?:%b[^\n])*+\n" % (quoted if quotes else b""))
    start = len(BYTE_ORDER_MARK) if begin.startswith(BYTE_ORDER_MARK) else 0
    line = 1
    while start < len(begin):
        found = row.match(begin[start:])
        end = start + found.end() if found else len(begin)
        yield _Row(start, end, line, decoded(begin[start:end]))
        line += begin.count(b"\n", start, end)
        start = end


def _names_columns(
    kind: Csv, names: tuple[str, ...], above: Sequence[tuple[str, ...]], *, fold: bool
) -> bool:
    """Return whether a row has the names of the columns, and the rows above are a title."""
    if kind.columns:
        return names == kind.columns
    if not all(_column_named(names, key.column, fold=fold) for key in kind.keys):
        return False
    # A typing error in a key can name a value in some row. A title has fewer fields, or words.
    filled, words = _sizes(names)
    sizes = list(map(_sizes, above))
    return all(size[0] < filled for size in sizes) or all(size[1] < words for size in sizes)


def _sizes(names: Sequence[str]) -> tuple[int, int]:
    """Return how many fields of a row are not empty, and how many of these are no numbers."""
    filled = [name for name in names if name.strip()]
    return len(filled), sum(not NUMBER.fullmatch(name.strip()) for name in filled)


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


def _has_plain_quotes(path: str) -> bool:
    """Return whether quotes in a file with tabs are part of the text.

    Then every line is a row, although a quote stands inside a field, or has no counterpart.
    """
    begin = decoded(_beginning(path)).replace("\r\n", "\n")
    lines = [line for line in begin.split("\n")[:-1] if line]
    widths = {line.count("\t") for line in lines}
    fields = (field for line in lines if '"' in line for field in line.split("\t") if '"' in field)
    return len(widths) == 1 and any(not re.fullmatch(r'"([^"]|"")*"', field) for field in fields)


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


# Text with quotes.


def fields_of(text: str, delimiter: str, *, quotes: bool = True) -> Iterator[list[str]]:
    """Yield the fields of each row of a short text. Ill-formed rows are left out.

    The `csv` module of Python refuses fields of more than 128 KiB.
    """
    if not quotes:
        lines = text.removesuffix("\n").split("\n")
        yield from (line.removesuffix("\r").split(delimiter) for line in lines)
        return
    between = re.escape(delimiter)
    field = re.compile(rf'(?:"([^"]*(?:""[^"]*)*)"|([^"{between}\r\n]*))({between}|\r?\n)')
    text = text if text.endswith("\n") else f"{text}\n"
    row: list[str] = []
    place = 0
    while place < len(text):
        found = field.match(text, place)
        if found is None:
            place = text.index("\n", place) + 1
            row = []
            continue
        row.append(found[2] if found[1] is None else found[1].replace('""', '"'))
        place = found.end()
        if found[3] != delimiter:
            yield row
            row = []


def end_of_row(data: bytes) -> int:
    """Return where the first row ends, or 0 if it does not end in this data."""
    inside = False
    for found in re.finditer(rb'["\n]', data):
        if found[0] == b'"':
            inside = not inside
        elif not inside:
            return found.end()
    return 0
