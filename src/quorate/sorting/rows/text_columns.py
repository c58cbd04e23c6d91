"""Reads CSV, JSON lines and lines with fields: finds the rows, and encodes their keys.

Rows are not changed: each is one value, with its encoded key in a second column.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from json import dumps, loads
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import json

from quorate.runtime.blocks.client import create_output, write_all
from quorate.sorting.formats import Csv, JsonLines, Key, Kind, OrderedLines, RowFault, TextColumns
from quorate.sorting.plan import ROW_BYTES
from quorate.sorting.rows.key_encoding import KEY, encode
from quorate.sorting.rows.line_keys import line_encoder
from quorate.sorting.rows.row_hashes import Bytes
from quorate.sorting.rows.row_order import Places
from quorate.sorting.rows.strings import LARGE, binary_array, data_of, ends_of, span_of
from quorate.sorting.rows.values import TIMES, TYPES, ValueFault, encode_values, is_shortest, parsed

SCHEMA: Final = pa.schema([pa.field("row", LARGE), KEY])
Reader = Callable[..., tuple[Places, list[pa.LargeBinaryArray]]]
"""Reads a limited number of rows: where each begins, where the last ends, and the encoded keys."""


def text_rows(kind: TextColumns, padded: Bytes, size: int, budget: int) -> Iterator[pa.RecordBatch]:
    """Yield batches of rows. Each fits into the memory budget together with all bytes.

    Empty lines are left out. Raises RowFault for the first ill-formed row.
    """
    most = max(1, (budget - size) // ROW_BYTES)
    begin = 0
    removed = np.empty(0, np.int64)
    while begin < size:
        try:
            offsets, keys = READERS[type(kind)](kind, padded[begin:], size - begin, most)
        except RowFault as fault:
            if not len(removed):
                removed = begin + _remove_empty_lines(kind, padded[begin:size])
                if len(removed):
                    size -= len(removed)
                    continue
            place = begin + fault.offset
            place += int(np.searchsorted(removed - np.arange(len(removed)), place, "right"))
            raise RowFault(place, fault.reason) from None
        rows = binary_array(padded[begin:], offsets)
        yield pa.RecordBatch.from_arrays([rows, pa.concat_arrays(keys)], schema=SCHEMA)
        begin += int(offsets[-1])


def _remove_empty_lines(kind: TextColumns, data: Bytes) -> Places:
    """Close the gaps that empty lines leave between rows. Return where the removed bytes were.

    Few files have any, so rows are not read around them. A line of spaces counts as empty.
    """
    ends = np.flatnonzero(data == NEWLINE)
    begins = np.append(0, ends[:-1] + 1)
    first = data[begins]
    # A row begins with another byte, or it is looked at.
    possible = (first == NEWLINE) | (first == RETURN) | (first == SPACE)
    if isinstance(kind, Csv) and kind.quotes is not False:
        possible &= np.searchsorted(np.flatnonzero(data == QUOTE), ends) % 2 == 0
    removed = [
        np.arange(begin, end + 1)
        for begin, end in zip(begins[possible].tolist(), ends[possible].tolist(), strict=True)
        if not data[begin:end].tobytes().strip(b" \r")
    ]
    if not removed:
        return np.empty(0, np.int64)
    places = np.concatenate(removed)
    kept = np.delete(data, places)
    data[: len(kept)] = kept
    return places


class TextWriter:
    """Writes rows of text unchanged."""

    def __init__(self, path: str) -> None:
        self._file = create_output(path)

    def write_batch(self, batch: pa.RecordBatch) -> None:
        """Write rows."""
        rows = batch.columns[0]
        begin, end = span_of(rows)
        write_all(self._file, data_of(rows)[begin:end].data)

    def close(self) -> None:
        """Close the file."""
        self._file.close()


# CSV (RFC 4180).

SCANNED_BYTES: Final = 1 << 18
"""How many bytes are searched at once: they stay in the processor's cache."""
NEWLINE, RETURN, QUOTE, SPACE = b'\n\r" '
TAB: Final = "\t"
NO_QUOTES: Final = "--no-quotes (in Python: quotes=False)"


def read_delimited(
    kind: Csv, padded: Bytes, size: int, most: int
) -> tuple[Places, list[pa.LargeBinaryArray]]:
    """Return where up to `most` rows begin and the last one ends, and their keys.

    Raises RowFault for a wrong number of fields, a misplaced quote, or a value of the wrong type.
    """
    width = len(kind.columns)
    places = [(kind.columns.index(key.column), key) for key in kind.keys]
    begins: list[Places] = []
    keys: list[pa.LargeBinaryArray] = []
    marks = np.empty(0, np.int64)
    quotes = begin = count = 0
    for start in range(0, size, SCANNED_BYTES):
        found, quotes = _marks(kind, padded, start, min(size, start + SCANNED_BYTES), quotes)
        marks = np.concatenate((marks, found))
        whole = min(len(marks) // width, most - count)
        rows = marks[: whole * width].reshape(whole, width)
        _check_fields(padded, rows, marks, begin)
        marks = marks[whole * width :]
        if whole:
            starts = np.concatenate(([begin], rows[:-1, -1] + 1))
            columns = [
                _read_column(padded, starts, rows, place, key, quoted=quotes > 0)
                for place, key in places
            ]
            keys.append(encode_values(kind.keys, *zip(*columns, strict=True)))
            begins.append(starts)
            begin = int(rows[-1, -1]) + 1
            count += whole
        if count == most:
            break
    if count < most and begin < size:
        _refuse_rest(padded, marks, begin, width, quotes)
    return np.append(np.concatenate(begins), begin), keys


def end_of_rows(data: Bytes) -> int:
    """Return where the last whole row ends. The data must begin with a row."""
    newlines = np.flatnonzero(data == NEWLINE)
    outside = newlines[np.searchsorted(np.flatnonzero(data == QUOTE), newlines) % 2 == 0]
    return int(outside[-1]) + 1 if len(outside) else 0


def _marks(kind: Csv, padded: Bytes, start: int, end: int, quotes: int) -> tuple[Places, int]:
    """Return where fields end between `start` and `end`, and the number of quotes so far."""
    data = padded[start:end]
    ends = (data == ord(kind.delimiter)) | (data == NEWLINE)
    if kind.quotes is False:
        return np.flatnonzero(ends) + start, 0
    quoted = data == QUOTE
    if not quotes % 2 and not quoted.any():
        return np.flatnonzero(ends) + start, quotes
    marks = np.flatnonzero(ends | quoted)
    is_quote = quoted[marks]
    # Only the last bit of the number of quotes matters.
    so_far = np.cumsum(is_quote, dtype=np.uint8) + np.uint8(quotes % 2)
    found = marks[is_quote] + start
    _check_quotes(kind, padded, found[quotes % 2 :: 2], found[1 - quotes % 2 :: 2])
    outside = so_far & 1 == 0
    if kind.delimiter == TAB and kind.quotes is None:
        inside = marks[~is_quote & ~outside]
        if len(set(data[inside].tolist())) > 1:
            raise RowFault(
                int(inside[0]) + start,
                "a quoted text has tabs and line breaks: if quotes are part of the text in this "
                f"file, add {NO_QUOTES}; if not, add --quotes (quotes=True)",
            )
    return marks[~is_quote & outside] + start, quotes + len(found)


def _check_quotes(kind: Csv, padded: Bytes, opening: Places, closing: Places) -> None:
    """Raise RowFault unless quotes open at the beginning of a field, and close at its end.

    Of two quotes that stand for one, the first closes and the second opens.
    """
    allowed = np.zeros(256, np.bool_)
    allowed[[ord(kind.delimiter), NEWLINE, QUOTE]] = True
    opening = opening[opening > 0]
    wrong = opening[~allowed[padded[opening - 1]]]
    allowed[RETURN] = True
    wrong = np.concatenate((wrong, closing[~allowed[padded[closing + 1]]]))
    if len(wrong):
        raise RowFault(
            int(wrong.min()),
            "a field contains a stray quote: put the field in quotes and double those inside, or "
            f"add {NO_QUOTES} if quotes are part of the text in this file",
        )


def _check_fields(padded: Bytes, rows: Places, marks: Places, begin: int) -> None:
    """Raise RowFault unless each row ends with its last field."""
    ends = padded[rows] == NEWLINE
    wrong = np.flatnonzero(ends[:, :-1].any(axis=1) | ~ends[:, -1])
    if len(wrong):
        row = int(wrong[0])
        width = rows.shape[1]
        start = int(rows[row - 1, -1]) + 1 if row else begin
        _refuse(padded, marks[row * width :], start, width)


def _refuse(padded: Bytes, marks: Places, start: int, width: int) -> None:
    fields = int(np.argmax(padded[marks] == NEWLINE)) + 1
    several = f"more than {width}" if padded[marks[fields - 1]] != NEWLINE else str(fields)
    raise RowFault(start, f"the row has {several} fields, but the first line has {width}")


def _refuse_rest(padded: Bytes, marks: Places, begin: int, width: int, quotes: int) -> None:
    if quotes % 2:
        raise RowFault(
            begin,
            "a quote is opened in this row and never closed: if quotes are part of the text in "
            f"this file, add {NO_QUOTES}",
        )
    _refuse(padded, marks, begin, width)


def _read_column(
    padded: Bytes, starts: Places, rows: Places, place: int, key: Key, *, quoted: bool
) -> tuple[pa.Array, pa.LargeBinaryArray]:
    """Return the values of one column, and their texts."""
    begins = rows[:, place - 1] + 1 if place else starts.copy()
    ends = rows[:, place].copy()
    if place == rows.shape[1] - 1:
        ends -= (ends > begins) & (padded[ends - 1] == RETURN)
    missing = ends == begins
    if quoted:
        inside = ~missing & (padded[begins] == QUOTE)
        begins += inside
        ends -= inside
    # The bounds alternate between fields and the gaps between them: take every second part.
    bounds = np.column_stack((begins, ends)).reshape(-1)
    texts = binary_array(padded, bounds).take(pa.array(np.arange(0, len(bounds), 2)))
    if quoted and inside.any():
        texts = pc.replace_substring(texts, b'""', b'"')
    if missing.any():
        texts = pc.if_else(pa.array(missing), pa.scalar(None, texts.type), texts)
    try:
        return parsed(texts, key.kind or Kind.TEXT), texts
    except ValueFault as fault:
        raise RowFault(int(starts[fault.place]), _explain(fault, key)) from None


def _explain(fault: ValueFault, key: Key) -> str:
    others = {
        Kind.INTEGER: (Kind.NUMBER,),
        Kind.NUMBER: (Kind.DECIMAL_COMMA,),
        Kind.DECIMAL_COMMA: (Kind.NUMBER,),
        Kind.BOOLEAN: (),
    }.get(key.kind or Kind.TEXT, tuple(TIMES - {key.kind}))
    choices = " or ".join(f"{key.column}:{kind}" for kind in (*sorted(others), Kind.TEXT))
    return (
        f"{fault.text[:100]!r} in column {key.column} is not of type {key.kind}: set the type in "
        f"the key, such as {choices}"
    )


# JSON lines.

PARSED_BYTES: Final = 4 << 20
"""How many bytes are parsed at once. Of the result, only the keys are kept."""
BRACES: Final = b"{}"
LONG_NUMBER: Final = (
    rb"\s*:\s*(?=-?[\d.]{16}|-?[\d.]++[eE][+-]?\d{3})(-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?)"
)
"""A member's value with more digits than every float holds, or an exponent near their limits."""


def read_objects(
    kind: JsonLines, padded: Bytes, size: int, most: int
) -> tuple[Places, list[pa.LargeBinaryArray]]:
    """Return where up to `most` lines begin and the last one ends, and their keys.

    Raises RowFault for a line that is not an object, or that has a member of the wrong type.
    """
    offsets = np.concatenate(([0], ends_of(padded[:size], most)))
    _check_objects(padded, offsets)
    return offsets, [_encode_keys(kind, padded, part) for part in _parts(offsets)]


def _parts(offsets: Places) -> Iterator[Places]:
    """Yield where the lines begin and end, for about PARSED_BYTES at a time."""
    begin = 0
    while begin < len(offsets) - 1:
        end = int(np.searchsorted(offsets, offsets[begin] + PARSED_BYTES, "right")) - 1
        end = max(begin + 1, end)
        yield offsets[begin : end + 1]
        begin = end


def _check_objects(padded: Bytes, offsets: Places) -> None:
    """Raise RowFault unless each line is an object.

    The parser ignores line breaks: it would accept one object on two lines, or two on one line.
    """
    last = offsets[1:] - 2
    last = last - (padded[last] == RETURN)
    wrong = np.flatnonzero((padded[offsets[:-1]] != BRACES[0]) | (padded[last] != BRACES[1]))
    for place in wrong.tolist():
        line = padded[offsets[place] : offsets[place + 1]].tobytes().strip()
        if line.startswith(b"["):
            raise RowFault(
                int(offsets[place]),
                "the line is a JSON array: give each object its own line, for example with "
                "jq -c '.[]'",
            )
        if not (line.startswith(b"{") and line.endswith(b"}")):
            raise RowFault(int(offsets[place]), "the line is not a JSON object")


def _encode_keys(kind: JsonLines, padded: Bytes, offsets: Places) -> pa.LargeBinaryArray:
    if any(key.literal for key in kind.keys):
        return _encode_texts(kind, padded, offsets)
    try:
        columns = _read_typed(kind, padded, offsets)
        return encode_values(kind.keys, columns, [None] * len(columns))
    except pa.ArrowInvalid, ValueFault:
        return _encode_texts(kind, padded, offsets)


def _encode_texts(kind: JsonLines, padded: Bytes, offsets: Places) -> pa.LargeBinaryArray:
    """Encode the keys of objects whose members can have several types. This takes more time."""
    texts = _read_texts(kind, padded, offsets)
    columns = []
    for key, column in zip(kind.keys, texts, strict=True):
        try:
            columns.append(parsed(column, key.kind or Kind.TEXT))
        except ValueFault as fault:
            raise RowFault(int(offsets[fault.place]), _explain(fault, key)) from None
    return encode_values(kind.keys, columns, texts)


def _read_typed(kind: JsonLines, padded: Bytes, offsets: Places) -> list[pa.Array]:
    """Return the values of the keys. Raises ArrowInvalid unless they all have the key's type."""
    data = padded[offsets[0] : offsets[-1]]
    types = {key.column: TYPES.get(key.kind or Kind.TEXT, pa.string()) for key in kind.keys}
    table = json.read_json(
        pa.BufferReader(pa.py_buffer(data)),
        json.ReadOptions(use_threads=False, block_size=len(data) + 1),
        json.ParseOptions(explicit_schema=pa.schema(types), unexpected_field_behavior="ignore"),
    )
    if len(table) != len(offsets) - 1:
        raise pa.ArrowInvalid("a line has more than one object")
    columns = []
    for key in kind.keys:
        column = table[key.column].combine_chunks()
        if key.kind in TIMES:
            column = parsed(column.cast(pa.large_binary()), key.kind)
        elif pa.types.is_floating(column.type) and _has_rounded(data, key.column):
            raise pa.ArrowInvalid("a float can't hold all digits of a number")
        columns.append(column)
    return columns


def _has_rounded(data: Bytes, name: str) -> bool:
    """Return whether a member with this name has a number that its float does not stand for."""
    for spelled in {dumps(name, ensure_ascii=escaped).encode() for escaped in (True, False)}:
        numbers = re.findall(re.escape(spelled) + LONG_NUMBER, data.data)
        if not all(is_shortest(text.decode(), float(text)) for text in numbers):
            return True
    return False


def _read_texts(kind: JsonLines, padded: Bytes, offsets: Places) -> list[pa.LargeBinaryArray]:
    """Return the values of the keys as texts, whatever types they have."""
    names = list(dict.fromkeys(key.column for key in kind.keys))
    nothing = msgspec.Raw(b"null")
    members = msgspec.defstruct(
        "Members",
        [
            (f"member{number}", msgspec.Raw, msgspec.field(default=nothing, name=name))
            for number, name in enumerate(names)
        ],
    )
    decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(members)
    rows: list[list[bytes | None]] = []
    for place in range(len(offsets) - 1):
        line = padded[offsets[place] : offsets[place + 1]].tobytes()
        try:
            found = _members_of(decoder, names, line)
            rows.append([_text_of(member, name) for name, member in zip(names, found, strict=True)])
        except msgspec.DecodeError as error:
            raise RowFault(int(offsets[place]), f"the line is not a JSON object: {error}") from None
        except ValueError as error:
            raise RowFault(int(offsets[place]), str(error)) from None
    places = [names.index(key.column) for key in kind.keys]
    return [pa.array([row[place] for row in rows], LARGE) for place in places]


def _members_of(
    decoder: msgspec.json.Decoder[Any], names: Sequence[str], line: bytes
) -> list[bytes]:
    """Return the values of an object as JSON. Raises DecodeError if the line is none."""
    try:
        return [bytes(member) for member in msgspec.structs.astuple(decoder.decode(line))]
    except msgspec.DecodeError as error:
        # Python writes NaN and Infinity, too.
        try:
            row = loads(line, parse_int=str, parse_float=str, parse_constant=str)
            return [dumps(row.get(name)).encode() for name in names]
        except ValueError, AttributeError:
            raise error from None


def _text_of(text: bytes, name: str) -> bytes | None:
    """Return the text of a value, or None for null. Raises ValueError for an object or a list."""
    if text[:1] == b'"':
        return msgspec.json.decode(text, type=str).encode()
    if text[:1] in (b"{", b"["):
        raise ValueError(f"{name} holds an object or a list, which can't be sorted")
    return None if text == b"null" else text


# Lines.


def read_lines(
    kind: OrderedLines, padded: Bytes, size: int, most: int
) -> tuple[Places, list[pa.LargeBinaryArray]]:
    """Return where up to `most` lines begin and the last one ends, and their keys."""
    offsets = np.concatenate(([0], ends_of(padded[:size], most)))
    encoded = line_encoder(kind)
    keys = []
    for part in _parts(offsets):
        lines = padded[part[0] : part[-1]].tobytes().split(b"\n")[:-1]
        if kind.keys:
            keys.append(pa.array(map(encoded, lines), LARGE))
        else:
            keys.append(encode([pa.array(lines, LARGE)], [Key("", descending=kind.reverse)]))
    return offsets, keys


READERS: Final[dict[type[TextColumns], Reader]] = {
    Csv: read_delimited,
    JsonLines: read_objects,
    OrderedLines: read_lines,
}
