"""The formats of files that can be sorted, and the keys to sort by."""

from __future__ import annotations

import enum
from typing import Final, Self

import msgspec

from quorate.errors import ConfigurationError

DESCENDING: Final = "desc"
NULLS_FIRST: Final = "nulls-first"


class Records(msgspec.Struct, frozen=True, tag="records"):
    """Binary records of a fixed size, sorted by the bytes of a key at a fixed position.

    The defaults are the records of the sort benchmark (gensort): 100 bytes, of which the first 10
    are the key. Raises ConfigurationError if the key does not lie inside the record.
    """

    size: int = 100
    key_offset: int = 0
    key_length: int = 10

    def __post_init__(self) -> None:
        """Check that the key lies inside the record."""
        inside = 0 <= self.key_offset < self.key_offset + self.key_length <= self.size
        if not inside:
            raise ConfigurationError(
                f"a key of {self.key_length} bytes at offset {self.key_offset} does not fit "
                f"inside a record of {self.size} bytes"
            )


class Lines(msgspec.Struct, frozen=True, tag="lines"):
    r"""Lines of text that end with "\n", sorted by their bytes, like `LC_ALL=C sort`.

    If the last line of a file has no newline, one is added. All other bytes belong to the line:
    NUL, "\r", and a byte order mark. If `marked`, a byte order mark stays at the beginning instead.
    """

    marked: bool = False


class LineKey(msgspec.Struct, frozen=True):
    """A part of a line to sort by, as in GNU `sort -k`.

    Fields and characters are counted from 1. The key ends with the last character of the last
    field, or with the line if these are 0.
    """

    field: int = 1
    character: int = 1
    last_field: int = 0
    last_character: int = 0
    skip_blanks: bool = False
    fold: bool = False
    numeric: bool = False
    version: bool = False
    reverse: bool = False


class OrderedLines(msgspec.Struct, frozen=True, tag="ordered-lines"):
    """Lines of text, ordered according to the options of GNU `sort`.

    Fields are separated by one character, or by blanks if none is given. With `whole`, lines with
    equal keys are compared as a whole (descending with `reverse`); otherwise they keep their order.
    """

    keys: tuple[LineKey, ...] = ()
    separator: str = ""
    reverse: bool = False
    whole: bool = True

    def __post_init__(self) -> None:
        """Check the separator."""
        if len(self.separator.encode()) > 1 or self.separator == "\n":
            raise ConfigurationError(
                f"invalid field separator {self.separator!r}: use a single byte"
            )


class Kind(enum.StrEnum):
    """The type of the values in a column of text.

    Numbers can have thousands separators, a currency or a percent sign. Without another type, their
    decimal separator is a point. Dates begin with the year, unless the type says otherwise.
    """

    INTEGER = "integer"
    NUMBER = "number"
    DECIMAL_COMMA = "decimal-comma"
    TIME = "time"
    DAY_FIRST = "day-first"
    MONTH_FIRST = "month-first"
    TEXT = "text"
    BOOLEAN = "boolean"


class Key(msgspec.Struct, frozen=True):
    """A column to sort by. Nulls come last in both directions, unless `nulls_first` is set.

    Text files don't declare types: if `kind` is None, it is detected from some values. If
    `literal`, equal values that are written differently, such as 1.1 and 1.10, are different keys.
    """

    column: str
    descending: bool = False
    nulls_first: bool = False
    kind: Kind | None = None
    literal: bool = False

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the key for a text of the form `column[:kind][:desc][:nulls-first]`."""
        kinds = {kind.value: kind for kind in Kind}
        column, *words = [text]
        while ":" in column:
            rest, _, word = column.rpartition(":")
            if word not in {DESCENDING, NULLS_FIRST, *kinds} or word in words or not rest:
                break
            column = rest
            words.append(word)
        named = [kinds[word] for word in words if word in kinds]
        if len(named) > 1 or not column:
            raise ConfigurationError(
                f"invalid key {text!r}: expected a form such as column:desc:nulls-first"
            )
        kind = named[0] if named else None
        return cls(column, DESCENDING in words, NULLS_FIRST in words, kind)


def _parse_keys(texts: tuple[str, ...]) -> tuple[Key, ...]:
    if not texts:
        raise ConfigurationError("a format with columns needs a key: specify at least one column")
    return tuple(map(Key.parse, texts))


class Csv(msgspec.Struct, frozen=True, tag="csv"):
    """Text in columns (RFC 4180) below a header line, sorted by some of the columns.

    Rows are copied unchanged. An empty field is a null, `""` an empty text. `columns` are the names
    in the first file. All other files must have the same columns. Without a `header` line, they are
    numbered from 1. If `quotes` is False, quotes are part of the text, as in many database exports.
    """

    keys: tuple[Key, ...]
    delimiter: str = ","
    columns: tuple[str, ...] = ()
    header: bool = True
    quotes: bool | None = None

    def __post_init__(self) -> None:
        """Check the delimiter."""
        if len(self.delimiter.encode()) != 1 or self.delimiter in '"\r\n':
            raise ConfigurationError(
                f"{self.delimiter!r} is not a valid delimiter: use a single byte other than a "
                "quote or newline"
            )

    @classmethod
    def by(
        cls, *keys: str, delimiter: str = ",", header: bool = True, quotes: bool | None = None
    ) -> Self:
        """Return the format with keys such as `"price:desc"` (see `Key.parse`)."""
        return cls(_parse_keys(keys), delimiter, header=header, quotes=quotes)


class _Keyed(msgspec.Struct, frozen=True):
    """A format that is sorted by columns."""

    keys: tuple[Key, ...]

    @classmethod
    def by(cls, *keys: str) -> Self:
        """Return the format with keys such as `"price:desc"` (see `Key.parse`)."""
        return cls(_parse_keys(keys))


class JsonLines(_Keyed, frozen=True, tag="jsonl"):
    """One JSON object per line, sorted by some of its fields. A missing field is a null.

    Lines are copied unchanged.
    """


class _Typed(_Keyed, frozen=True):
    """A format whose files declare the types of their columns."""

    def __post_init__(self) -> None:
        """Refuse keys with a type."""
        for key in self.keys:
            if key.kind:
                raise ConfigurationError(
                    f"the file declares the type of {key.column}: leave out :{key.kind}"
                )


class Parquet(_Typed, frozen=True, tag="parquet"):
    """Parquet files, sorted by some of their columns. All files must have the same columns.

    The output keeps the schema, the metadata and the first file's compression. A column stays
    required only if all files require it. Categories are sorted by value, and become plain values
    if they exceed 1 MiB, or are too many for their index type. Ordered ones stay ordered if the
    files together determine a single order.

    `microseconds` is set if times of the old type INT96 don't fit into nanoseconds.
    """

    microseconds: bool = False


class Arrow(_Typed, frozen=True, tag="arrow"):
    """Files in Arrow's IPC format, also known as Feather, sorted by some of their columns."""


class Auto(msgspec.Struct, frozen=True):
    """Detects the format from the names and the first bytes of the files.

    Files with columns need `keys`, such as `"price:desc"`. Without keys, text that has no header is
    sorted as lines, in the order of `lines` if that is given. The other settings are those of
    `Csv`.
    """

    keys: tuple[str, ...] = ()
    delimiter: str = ""
    header: bool = True
    quotes: bool | None = None
    lines: OrderedLines | None = None

    @classmethod
    def by(cls, *keys: str) -> Self:
        """Return the format with keys such as `"price:desc"` (see `Key.parse`)."""
        return cls(keys)


Text = Lines | OrderedLines | Csv | JsonLines
"""Formats whose rows end with a newline. Other newlines are in quotes."""
TextColumns = OrderedLines | Csv | JsonLines
"""Text formats that are sorted by parts of their rows."""
Columns = Parquet | Arrow
"""Binary formats that store columns, not rows."""
Keyed = TextColumns | Columns
"""Formats that are sorted by columns."""
Format = Records | Text | Columns
BYTES: Final = Records(1, 0, 1)
"""Any file, as long as only its size matters."""


class RowFault(Exception):  # noqa: N818  it is the row that is wrong
    """A row is ill-formed. It begins at `offset` in the bytes that were read."""

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(reason)
        self.offset = offset
        self.reason = reason


class FileFault(Exception):  # noqa: N818  it is the file that is wrong
    """A file can't be sorted. The message says which one, and why."""
