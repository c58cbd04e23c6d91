"""The CSV sniffer of sorting and of `.import`: finds the delimiter, the quoting and the header.

Names that the caller expects, such as the keys of a sort, are the best evidence: see
`find_header`. Without them, the shape of the first rows decides. It does no I/O, and needs no
library for tables.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from quorate.sorting.formats import Csv, Kind
from quorate.sorting.guessing.column_names import column_named
from quorate.sorting.guessing.spellings import NUMBER, UnclearError, decoded, kind_of

BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
TITLE_ROWS_MAX: Final = 30
"""The names of the columns are searched in so many rows."""
COMPARED_ROWS: Final = 10
"""So many rows below a header show whether its delimiter splits the file into a table."""
DELIMITERS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "vertical bars"}
DECIMAL: Final = re.compile(r"\d,\d")
"""A comma in a number. In a row with semicolons, it separates no fields."""
DECLARATION: Final = re.compile(r"sep=(.)\r?\n?")
"""The first line of some files for spreadsheets, which names the delimiter."""


class Row(NamedTuple):
    """One of the first rows of a file, with its place."""

    begin: int
    end: int
    line: int
    text: str


class Header(NamedTuple):
    """The row that names the columns, and where it ends in the file."""

    end: int
    line: int
    names: tuple[str, ...]
    delimiter: str
    fold: bool = False
    """Whether it names the keys only in another case."""


# By the shape of the rows.


def guess_delimiter(text: str, default: str) -> str:
    """Return the delimiter that the text declares, or that most lines have equally often."""
    if declared := DECLARATION.match(text):
        return declared[1]
    lines = [line for line in re.sub(r'"[^"]*"', "", text).splitlines() if line.strip()]
    best, best_score = default, (0, 0)
    for delimiter in (*DELIMITERS, default):
        counts = Counter(line.count(delimiter) for line in lines if delimiter in line)
        score = max(((often, count) for count, often in counts.items()), default=(0, 0))
        if score > best_score:
            best, best_score = delimiter, score
    return best


def guess_header(rows: Sequence[Sequence[str | None]], first: int = 0) -> tuple[int, int] | None:
    """Return the index and the width of the first row that is no title, or None if all are empty.

    A title has fewer fields than most rows. Rows before `first` are skipped.
    """
    filled_rows = [place for place in range(first, len(rows)) if not is_empty(rows[place])]
    if not filled_rows:
        return None
    widths = Counter(_width(rows[place]) for place in filled_rows)
    usual = max(widths, key=lambda width: (widths[width], width))
    for place, fields in enumerate(rows[first : first + TITLE_ROWS_MAX], first):
        filled = sum(map(bool, fields))
        # The first column often has no name.
        if filled * 2 > usual or (_width(fields) >= usual and filled * 2 == usual):
            return place, _width(fields)
    return filled_rows[0], len(rows[filled_rows[0]])


def has_plain_quotes(text: str) -> bool:
    """Return whether quotes in lines with tabs are part of the text, as in dumps of databases.

    Then every line is a row, although a quote stands inside a field, or has no counterpart.
    """
    lines = [line for line in re.split(r"\r?\n", text) if line]
    widths = {line.count("\t") for line in lines}
    fields = (field for line in lines if '"' in line for field in line.split("\t") if '"' in field)
    return len(widths) == 1 and any(not re.fullmatch(r'"([^"]|"")*"', field) for field in fields)


def is_empty(fields: Sequence[str | None]) -> bool:
    """Return whether a row has nothing but spaces."""
    return not any(field and not field.isspace() for field in fields)


def _width(fields: Sequence[str | None]) -> int:
    """Return the number of fields without empty ones at the end."""
    width = len(fields)
    while width and not fields[width - 1]:
        width -= 1
    return width


# By the expected names.


def find_header(sample: Sample, kind: Csv) -> Header:
    """Find the row that names all keys, or all columns if they are known.

    There can be another delimiter, and a title above. If no row fits, the shape of the rows
    decides. Without a header, the columns of the first row are numbered.
    """
    if not kind.header:
        return _numbered(sample, kind)
    exact = (
        all(column_named(sample.fields(row, each), key.column, fold=False) for key in kind.keys)
        for row in range(min(len(sample.rows), TITLE_ROWS_MAX))
        for each in sample.delimiters
    )
    fold = not any(exact)
    found = _candidates(sample, kind, fold=fold)
    if (best := next(found, None)) is not None:
        if not kind.columns and not (sample.is_table(*best) and sample.fields(*best)[-1].strip()):
            # It may be a title that has the name of a key, or be split at the wrong delimiter.
            best = next((each for each in found if _is_better(sample, each, best)), best)
        return sample.header(*best)._replace(fold=fold)
    delimiter = guess_delimiter("".join(row.text for row in sample.rows), kind.delimiter)
    rows = [sample.fields(row, delimiter) for row in range(len(sample.rows))]
    place, _ = guess_header(rows) or (0, 0)
    # If that row has the keys, it was refused above: a key with a typo may be one of its values.
    has_keys = all(column_named(rows[place], key.column) for key in kind.keys)
    return sample.header(0 if has_keys else place, delimiter)


class Sample:
    """The first rows of a file, as each delimiter would split them."""

    def __init__(self, begin: bytes, kind: Csv) -> None:
        self._quotes = kind.quotes is not False
        self.delimiters = [kind.delimiter, *(each for each in DELIMITERS if each != kind.delimiter)]
        rows = _first_rows(begin, self.delimiters, quotes=self._quotes)
        self.rows = list(islice(rows, TITLE_ROWS_MAX + COMPARED_ROWS))

    def fields(self, row: int, delimiter: str) -> tuple[str, ...]:
        """Return the fields of a row. An ill-formed one has none."""
        return tuple(next(fields_of(self.rows[row].text, delimiter, quotes=self._quotes), ()))

    def header(self, row: int, delimiter: str) -> Header:
        """Return a row as the header."""
        names = self.fields(row, delimiter)
        return Header(self.rows[row].end, self.rows[row].line, names, delimiter)

    def is_table(self, row: int, delimiter: str) -> bool:
        """Return whether a row has several fields, and most of the next rows have as many."""
        width = len(self.fields(row, delimiter))
        below = (place for place in range(row + 1, len(self.rows)) if self.rows[place].text.strip())
        fit = [len(self.fields(each, delimiter)) == width for each in islice(below, COMPARED_ROWS)]
        return width > 1 and (not fit or 2 * sum(fit) > len(fit))


def _candidates(sample: Sample, kind: Csv, *, fold: bool) -> Iterator[tuple[int, str]]:
    """Yield the rows and delimiters that could name the columns."""
    above: dict[str, list[tuple[str, ...]]] = {delimiter: [] for delimiter in sample.delimiters}
    for place, row in enumerate(sample.rows[:TITLE_ROWS_MAX]):
        for delimiter in sample.delimiters:
            names = sample.fields(place, delimiter)
            fits = _names_columns(kind, names, above[delimiter], fold=fold)
            # The key "a,b" does not make a table one column of text, unless the user says so.
            if fits and len(names) == 1 and not kind.columns and not _is_chosen(kind, delimiter):
                fits = not any(sample.is_table(place, each) for each in sample.delimiters)
            if fits:
                yield place, delimiter
            above[delimiter].append(names)
            if not row.text.strip() or row.text.startswith("#"):
                above[delimiter].clear()


def _is_chosen(kind: Csv, delimiter: str) -> bool:
    """Return whether an option or the file's name chose a delimiter. A comma is the default."""
    return delimiter == kind.delimiter != ","


def _is_better(sample: Sample, other: tuple[int, str], first: tuple[int, str]) -> bool:
    """Return whether a later candidate names the columns of a table, and more than the first."""
    names = sample.fields(*other)
    if not sample.is_table(*other):
        return False
    if other[0] == first[0]:
        return not sample.is_table(*first)
    return _sizes(names)[0] > _sizes(sample.fields(*first))[0] and not any(map(is_value, names))


def _numbered(sample: Sample, kind: Csv) -> Header:
    """Return the numbered columns of a file without a header, by the delimiter that fits best."""
    row = sample.rows[0]
    # Commas are common in text, and tabs are not.
    delimiters = sorted(
        sample.delimiters, key=lambda each: not _is_chosen(kind, each) and each != "\t"
    )
    if ";" in row.text and "," not in DECIMAL.sub("", row.text):
        delimiters.remove(",")
    tried = [
        Header(
            row.begin, row.line, tuple(map(str, range(1, len(sample.fields(0, each)) + 1))), each
        )
        for each in delimiters
    ]
    fitting = [each for each in tried if _names_columns(kind, each.names, (), fold=False)]
    tables = (
        each
        for each in fitting
        if _is_chosen(kind, each.delimiter) or sample.is_table(0, each.delimiter)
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
        first, *others = [any(map(is_value, row)) for row in rows] or [True]
        if not first and any(others):
            return True
    return False


def is_value(text: str) -> bool:
    """Return whether a field holds a number or a date."""
    try:
        return kind_of([text], "", ",") not in (None, Kind.TEXT)
    except UnclearError:
        return True


def _first_rows(begin: bytes, delimiters: Sequence[str], *, quotes: bool) -> Iterator[Row]:
    """Yield rows. Only quotes around a whole field hide a newline: a title may have others."""
    between = re.escape("".join(delimiters).encode())
    quoted = rb'(?<![^%b])"(?>[^"]++|"")*+"(?![^%b\r\n])|' % (between, between)
    row = re.compile(rb"(?>%b[^\n])*+\n" % (quoted if quotes else b""))
    start = len(BYTE_ORDER_MARK) if begin.startswith(BYTE_ORDER_MARK) else 0
    line = 1
    while start < len(begin):
        found = row.match(begin[start:])
        end = start + found.end() if found else len(begin)
        yield Row(start, end, line, decoded(begin[start:end]))
        line += begin.count(b"\n", start, end)
        start = end


def _names_columns(
    kind: Csv, names: tuple[str, ...], above: Sequence[tuple[str, ...]], *, fold: bool
) -> bool:
    """Return whether a row has the names of the columns, and the rows above are a title."""
    if kind.columns:
        return names == kind.columns
    if not all(column_named(names, key.column, fold=fold) for key in kind.keys):
        return False
    # A typing error in a key can name a value in some row. A title has fewer fields, or words.
    filled, words = _sizes(names)
    sizes = list(map(_sizes, above))
    return all(size[0] < filled for size in sizes) or all(size[1] < words for size in sizes)


def _sizes(names: Sequence[str]) -> tuple[int, int]:
    """Return how many fields of a row are not empty, and how many of these are no numbers."""
    filled = [name for name in names if name.strip()]
    return len(filled), sum(not NUMBER.fullmatch(name.strip()) for name in filled)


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
