"""Reads CSV files in their common dialects and encodings, for tables of a database.

The encoding, the separator and the line that names the columns are detected by the sniffer of
`quorate sort`. A file is read first to check all of its rows and to find the types of its columns,
and then to insert them. So a mistake in the last row is found before anything is written.
"""

from __future__ import annotations

import codecs
import csv
import io
import os
import re
import shutil
import tempfile
import unicodedata
import weakref
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from quorate.csv_import.csv_numbers import Affinity, Loss, may_be_rounded, stored
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting.files.endings import FORMATS, format_ending
from quorate.sorting.formats import Kind
from quorate.sorting.guessing.recognition import Content, content_of, refuse_binary
from quorate.sorting.guessing.sniffer import (
    BYTE_ORDER_MARK,
    DECLARATION,
    TITLE_ROWS_MAX,
    guess_delimiter,
    guess_header,
    has_plain_quotes,
    is_empty,
    is_value,
)
from quorate.sorting.guessing.spellings import DIGITS, NOTHING, SAME
from quorate.sql.requests import ROW_BYTES_MAX

Fields: TypeAlias = list[str | None]
"""The fields of a row. An empty one is None, but a quoted empty one is an empty text."""

INTEGER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)")
DECIMAL: Final = re.compile(r"-?(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
SPELLED: Final[dict[str, re.Pattern[str]]] = {
    kind: re.compile(rf"-?(?!0[0-9])(?:{DIGITS[kind]})")
    for kind in (Kind.NUMBER, Kind.DECIMAL_COMMA)
}
"""Numbers with separators of thousands, or with a comma before the decimals. What begins with a
zero or a plus, such as a telephone number, is text."""
ANY_NUMBER: Final = re.compile(
    "|".join(
        (r"[+-]?(?:[0-9]*[.,])?[0-9]+(?:[eE][+-]?[0-9]+)?", *(x.pattern for x in SPELLED.values()))
    )
)
"""What people take for a number, also if it has to stay a text."""
SEPARATORS: Final = {Kind.NUMBER: (r"[^0-9.-]", "."), Kind.DECIMAL_COMMA: (r"[^0-9,-]", ",")}
"""By spelling: what can be left out, and what stands before the decimals."""
UNITS: Final = "$€£¥% "
"""What may stand around such a number."""
WINDOWS: Final = "quorate-cp1252"
EMPTY_FIELDS: Final = '""'


class Column(NamedTuple):
    """A column of the file, and how its values become those of a table."""

    name: str
    type: str
    """INTEGER, REAL or TEXT."""
    spelling: Kind | None = None
    """How its numbers are written, if SQLite doesn't read them so."""
    odd: str = ""
    """The first value that is no number, with its line."""
    numbers: int = 0
    """How many of its values are numbers, if that is a notable part of them."""

    has_long: bool = False
    """Whether it has numbers of which a column may not keep all digits."""
    affinity: Affinity = Affinity.TEXT
    """That of the table's column."""
    doubt: str = ""
    """How its numbers were read, if they could mean others."""

    def value_of(self, field: str | None) -> str | int | float | None:
        """Return a value for the database."""
        text = self.text_of(field)
        return stored(text, self.affinity)[0] if text and self.has_long else text

    def text_of(self, text: str | None) -> str | None:
        """Return a field with its number as SQLite writes numbers."""
        if text is None or self.type == "TEXT":
            return text
        text = _plain(text)
        if _is_missing(text):
            return None
        if self.spelling is None:
            return text
        dropped, point = SEPARATORS[self.spelling]
        return re.sub(dropped, "", text).replace(point, ".")


class CsvFile:
    """The CSV file at `path`. Its `encoding` is recognized, if none is given.

    Raises InvalidRequest for a file that is no CSV, and ConfigurationError for a compressed one
    without the libraries to unpack it.
    """

    def __init__(self, path: str, encoding: str = "") -> None:
        self.path = path
        self._source = self._copy() if Path(path).is_fifo() or Path(path).is_char_device() else path
        self._content = _content_of(self._source, path)
        self._encoding = encoding or self._content.encoding
        text = self._beginning()
        has_tabs = Path(path).suffix.lower() in (".tsv", ".tab")
        self.delimiter = guess_delimiter(text, "\t" if has_tabs else ",")
        self._quotes = self.delimiter != "\t" or not has_plain_quotes(text)
        self._skips_spaces = False
        self._titles = self._empty_rows = 0
        self._first, self.heading = self._find_heading(1 if DECLARATION.match(text) else 0)
        if len(self.heading) > 1 and all((each or "").startswith(" ") for each in self.heading[1:]):
            self._skips_spaces = True
            self.heading = [each and each.lstrip() for each in self.heading]
        """The number of the first row that is no title, and that row."""

    def rows(self, *, has_header: bool) -> Iterator[tuple[int, Fields]]:
        """Give each row with the number of its line. Empty rows are left out.

        Raises InvalidRequest for a row that has not as many fields as the first one.
        """
        width, self._empty_rows = len(self.heading), 0
        for place, (line, fields) in enumerate(self._all_rows()):
            if place < self._first + has_header:
                continue
            if is_empty(fields):
                self._empty_rows += len(fields) >= width
                continue
            while len(fields) > width and not fields[-1]:
                fields.pop()
            if len(fields) != width:
                raise InvalidRequest(
                    f"{self.path}, line {line}: the row has {len(fields)} fields, but the first "
                    f"one has {width}; a field that contains the separator ({self.delimiter!r}) "
                    "or a line break must be quoted"
                )
            yield line, fields

    def has_values(self) -> bool:
        """Return whether the first row has a number or a date, so that it names no columns."""
        return any(is_value(field) for field in self.heading if field)

    def columns(self, names: Sequence[str], *, has_header: bool) -> tuple[list[Column], int]:
        """Check all rows. Return the columns with their types, and the number of rows."""
        kinds = [_Kinds() for _ in names]
        rows = 0
        for line, fields in self.rows(has_header=has_header):
            rows += 1
            for kind, field in zip(kinds, fields, strict=True):
                if field:
                    kind.see(field, line)
        proofs = {kind.proven for kind in kinds} - {None}
        shown = proofs.pop() if len(proofs) == 1 else None
        found = []
        for name, kind in zip(names, kinds, strict=True):
            column = Column(
                name,
                *kind.found(self.delimiter, shown),
                kind.odd,
                kind.notable_numbers,
                kind.has_long,
            )
            # Only a point leaves no doubt, between commas and in a file without a decimal comma.
            is_plain = self.delimiter == "," and Kind.DECIMAL_COMMA not in {*proofs, shown}
            is_plain = is_plain and "," not in kind.unclear
            if kind.unclear and column.type != "TEXT" and not is_plain and shown is not Kind.NUMBER:
                why = "like the file's other numbers" if shown else "which is a guess: check it"
                read = (
                    f"{kind.unclear!r} is read as {float(column.text_of(kind.unclear) or 0):.15g}"
                )
                column = column._replace(doubt=f"{read}, {why}")
            found.append(column)
        return found, rows

    def losses(self, columns: Sequence[Column], *, has_header: bool) -> dict[tuple[str, Loss], str]:
        """Return the first value, with its line, for each column and each kind of lost digits."""
        found: dict[tuple[str, Loss], str] = {}
        doubtful = [
            (place, column)
            for place, column in enumerate(columns)
            if column.has_long and column.affinity is not Affinity.TEXT
        ]
        for line, fields in self.rows(has_header=has_header) if doubtful else ():
            for place, column in doubtful:
                if loss := stored(column.text_of(fields[place]) or "", column.affinity)[1]:
                    found.setdefault((column.name, loss), f"{fields[place]!r:.40} in line {line}")
        return found

    def _copy(self) -> str:
        """Return the path of a temporary copy, since a pipe can be read only once."""
        descriptor, copy = tempfile.mkstemp(prefix="quorate-import-")
        weakref.finalize(self, Path(copy).unlink, missing_ok=True)
        with os.fdopen(descriptor, "wb") as target, Path(self.path).open("rb") as source:
            shutil.copyfileobj(source, target)
        return copy

    def _all_rows(self) -> Iterator[tuple[int, Fields]]:
        """Give all rows with the numbers of their lines."""
        csv.field_size_limit(ROW_BYTES_MAX)
        raw: list[str] = []

        def lines() -> Iterator[str]:
            for line in self._lines():
                raw.append(line)
                yield line

        reader = csv.reader(
            lines(),
            delimiter=self.delimiter,
            quoting=csv.QUOTE_MINIMAL if self._quotes else csv.QUOTE_NONE,
            skipinitialspace=self._skips_spaces,
            strict=True,
        )
        begin = 1
        try:
            for row in reader:
                yield begin, self._with_nulls(row, raw)
                begin += len(raw)
                raw.clear()
        except csv.Error as error:
            raise InvalidRequest(
                f"{self.path}, line {begin}: the row can't be read ({error}); look for an "
                "unmatched quote"
            ) from error

    def _with_nulls(self, row: list[str], raw: Sequence[str]) -> Fields:
        """Return a row with None for its empty fields, except for those with quotes."""
        if "" not in row:
            return list(row)
        text = "".join(raw)
        if EMPTY_FIELDS not in text or not self._quotes:
            return [field or None for field in row]
        between = re.escape(self.delimiter)
        field = rf'\s*(?:"(?:[^"]|"")*"|[^{between}]*)(?:{between}|$)'
        found = re.findall(field, text.rstrip("\r\n"), re.DOTALL)
        return [
            value or ("" if given.lstrip().startswith(EMPTY_FIELDS) else None)
            for value, given in zip(row, found, strict=False)
        ]

    def _lines(self) -> Iterator[str]:
        """Give the lines with their ends. What is not UTF-8 is of an older Windows program."""
        with _open(self._source, self._content.codec) as file:
            if self._encoding:
                with io.TextIOWrapper(file, self._encoding, newline="") as lines:
                    try:
                        for line in lines:
                            yield line.removeprefix("\ufeff")
                    except UnicodeDecodeError as error:
                        raise InvalidRequest(
                            f"{self.path} is not valid {self._encoding}: {error}"
                        ) from error
                return
            # This encoding keeps all bytes.
            with io.TextIOWrapper(file, "latin-1", newline="") as lines:
                for line in lines:
                    if line.isascii():
                        yield line
                    else:
                        data = line.encode("latin-1").removeprefix(BYTE_ORDER_MARK)
                        yield data.decode(errors=WINDOWS)

    def _beginning(self) -> str:
        """Return the first lines, with newlines at their ends."""
        return re.sub(r"\r\n?", "\n", "".join(islice(self._lines(), 10 * TITLE_ROWS_MAX)))

    def _find_heading(self, first: int) -> tuple[int, Fields]:
        """Find the first row that is no title: it has as many fields as most rows."""
        rows = [fields for _, fields in islice(self._all_rows(), 10 * TITLE_ROWS_MAX)]
        found = guess_header(rows, first)
        if found is None:
            raise InvalidRequest(f"{self.path} is empty: its first line must name the columns")
        place, width = found
        heading = rows[place][:width]
        if any(is_value(field) for field in heading if field):  # there is no header
            sparse = (each for each in range(first, place) if _is_like(rows[each], heading))
            place = next(sparse, place)
            self._titles = sum(not is_empty(each) for each in rows[first:place])
        return place, heading

    @property
    def left_out(self) -> list[str]:
        """What `rows` has left out, although it may have been meant as data."""
        counts = {
            "lines above the first row, taken for titles": self._titles,
            "rows in which all fields are empty": self._empty_rows,
        }
        return [f"left out: {what} ({count})" for what, count in counts.items() if count]


def _is_like(row: Fields, other: Fields) -> bool:
    """Return whether a row with few values is data like another one, and no title."""
    pairs = [(mine, theirs) for mine, theirs in zip(row, other, strict=False) if mine]
    agrees = all(not theirs or is_value(mine) == is_value(theirs) for mine, theirs in pairs)
    is_telling = len(pairs) > 1 or any(is_value(mine) for mine, _ in pairs)
    return len(row) >= len(other) and agrees and is_telling


class _Kinds:
    """What the values of a column can be. Each value that is seen leaves fewer possibilities."""

    def __init__(self) -> None:
        self._left: dict[str, re.Pattern[str]] = {"INTEGER": INTEGER, "REAL": DECIMAL}
        self._left.update(SPELLED)
        self._values = self._numbers = 0
        self._separated = ""
        """The first value with a point or a comma."""
        self._signs: set[str] = set()
        """Which of the two the values have."""
        self.has_long = False
        self.odd = ""
        """The value after which nothing but text was left."""

    def see(self, text: str, line: int) -> None:
        """Take a value into account."""
        text = _plain(text)
        if _is_missing(text):
            return
        self._values += 1
        self.has_long = self.has_long or may_be_rounded(text)
        if self.odd:
            self._numbers += ANY_NUMBER.fullmatch(text.strip(UNITS)) is not None
            return
        if "." in text or "," in text:
            self._separated = self._separated or text
            self._signs.update(sign for sign in ".," if sign in text)
        for kind in [kind for kind, like in self._left.items() if not like.fullmatch(text)]:
            del self._left[kind]
        if not self._left:
            self.odd = f"{text!r:.40} in line {line}"
        self._numbers += not self.odd or ANY_NUMBER.fullmatch(text.strip(UNITS)) is not None

    @property
    def notable_numbers(self) -> int:
        """How many values are numbers; 0 if they are so few that this is a column of texts."""
        return self._numbers if self._numbers * 10 >= self._values else 0

    @property
    def _spellings(self) -> list[Kind]:
        """The ways to read the separators that fit all values."""
        kinds = {Kind.NUMBER if each == "REAL" else each for each in self._left}
        return [each for each in (Kind.NUMBER, Kind.DECIMAL_COMMA) if each in kinds]

    @property
    def unclear(self) -> str:
        """A value such as 1.200, if no other one shows whether that is more than a thousand."""
        return self._separated if len(self._spellings) > 1 else ""

    @property
    def proven(self) -> Kind | None:
        """How the numbers are written, if their separators leave no doubt."""
        return self._spellings[0] if self._separated and len(self._spellings) == 1 else None

    def found(self, delimiter: str, shown: Kind | None) -> tuple[str, Kind | None]:
        """Return the type of the column, and how its numbers are written.

        `shown` is how the other columns write theirs, if they agree.
        """
        if not self._values or not self._left:
            return "TEXT", None
        if self.unclear and shown is not None:
            return self._spelled(shown)
        for plain in ("INTEGER", "REAL"):
            if plain in self._left:
                return plain, None
        if self.unclear:  # such as 1,234
            if delimiter not in ",;":
                return "TEXT", None
            # Spreadsheets separate fields by semicolons where the comma is the decimal separator.
            return self._spelled(Kind.DECIMAL_COMMA if delimiter == ";" else Kind.NUMBER)
        return self._spelled(self._spellings[0])

    def _spelled(self, spelling: Kind) -> tuple[str, Kind]:
        return "REAL" if SEPARATORS[spelling][1] in self._signs else "INTEGER", spelling


def _from_windows(error: UnicodeError) -> tuple[str, int]:
    """Decode what is not UTF-8 as text of an older Windows program."""
    assert isinstance(error, UnicodeDecodeError)
    return error.object[error.start : error.end].decode("cp1252", "replace"), error.end


codecs.register_error(WINDOWS, _from_windows)


def _plain(text: str) -> str:
    """Return a text without the kinds of spaces and digits that only look different."""
    if text.isascii() or any(each.isdigit() and not each.isdecimal() for each in text):
        return text.strip()  # 10² is not 102
    text = unicodedata.normalize(SAME, text)
    return re.sub(r"[^\D0-9]", lambda digit: str(int(digit[0])), text).strip()


def _is_missing(text: str) -> bool:
    """Return whether a text stands for a missing number. An error such as #DIV/0! does not."""
    if text.startswith("#") and text.endswith(("!", "?")):
        return False
    return NOTHING.fullmatch(text) is not None or text.lower() == "nan"


def _content_of(source: str, path: str) -> Content:
    try:
        content = content_of(source)
    except ImportError as error:
        raise ConfigurationError(
            f"{path} is compressed: decompress it first, or pip install pyarrow"
        ) from error
    if content.begin.startswith(b"SQLite format 3\0"):
        raise InvalidRequest(f"{path} is a database: load it with quorate database load")
    try:
        refuse_binary(path, content)
    except InvalidRequest as error:
        # The advice is for another command.
        raise InvalidRequest(re.sub(r" \([^()]*quorate sort[^()]*\)", "", str(error))) from None
    ending = format_ending(path)
    if FORMATS.get(ending) in ("jsonl", "sql", "html", "xml"):
        raise InvalidRequest(f"{path} ends in {ending}, but only CSV is imported: convert it")
    return content


def _open(path: str, codec: str | None) -> io.BufferedReader:
    if codec is None:
        return Path(path).open("rb")
    from quorate.sorting.files.decompression import open_plain

    return io.BufferedReader(open_plain(path, codec))
