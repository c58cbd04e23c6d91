"""Orders lines by their fields, with the options of coreutils' `sort`.

The key of a line is encoded as a byte string that sorts like the line. No part of it is the
beginning of another.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from quorate.errors import ConfigurationError
from quorate.sorting.formats import LineKey, OrderedLines

DEFINITION: Final = re.compile(r"(\d+)(?:\.(\d+))?([a-zA-Z]*)(?:,(\d+)(?:\.(\d+))?([a-zA-Z]*))?")
FLAGS: Final = {
    "b": "skip_blanks",
    "f": "fold",
    "n": "numeric",
    "r": "reverse",
    "V": "version",
}
"""The letters after a field, and the options that they stand for."""
NUL: Final = b"\0"
INVERTED: Final = bytes(range(255, -1, -1))
BLANKS: Final = b" \t"
NUMBER: Final = re.compile(rb"[ \t]*(-?)0*(\d*)(?:\.(\d*))?")
LENGTH_BYTES: Final = 4
NEGATIVE, ZERO, POSITIVE = b"\1", b"\2", b"\3"
Encoder = Callable[[bytes], bytes]


def parse_line_key(text: str, flags: str) -> LineKey:
    """Return the key for a text such as `2,2n` or `3.5r`.

    Without letters of its own, it has the flags of the whole command. Raises ConfigurationError.
    """
    found = DEFINITION.fullmatch(text)
    if found is None or found[1] == "0" or found[2] == "0" or found[4] == "0":
        raise ConfigurationError(
            f"invalid key {text!r} for lines: expected FIELD or FIELD,FIELD, such as 2 or 2,2n"
        )
    letters = (found[3] + (found[6] or "")) or flags
    if unknown := set(letters) - set(FLAGS):
        raise ConfigurationError(
            f"{text!r} has the unknown letter {min(unknown)!r}: a key for lines can have "
            f"{', '.join(FLAGS)}"
        )
    if {"n", "V"} <= set(letters):
        raise ConfigurationError("n and V can't be combined: both compare numbers")
    return LineKey(
        field=int(found[1]),
        character=int(found[2] or 1),
        last_field=int(found[4] or 0),
        last_character=int(found[5] or 0),
        **{FLAGS[letter]: True for letter in letters},
    )


def line_encoder(kind: OrderedLines) -> Encoder:
    """Return a function that encodes the key of a line."""
    parts = [_part_encoder(key, kind.separator.encode()) for key in kind.keys]
    if kind.whole:
        parts.append(_reversed(_encode_text) if kind.reverse else _encode_text)
    return lambda line: b"".join([part(line) for part in parts])


def _part_encoder(key: LineKey, separator: bytes) -> Encoder:
    encode: Encoder = _encode_text
    if key.version or key.numeric:
        encode = _encode_version if key.version else _encode_number
    encode = _reversed(encode) if key.reverse else encode
    begin = _place(key.field, key.character, separator, skip_blanks=key.skip_blanks)
    end = _end(key, separator)

    def part(line: bytes) -> bytes:
        text = line[begin(line) : end(line)]
        return encode(text.upper() if key.fold else text)

    return part


def _place(
    field: int, character: int, separator: bytes, *, skip_blanks: bool
) -> Callable[[bytes], int]:
    """Return a function that finds a character of a field."""
    before = _fields(field - 1, separator, behind=True)

    def place(line: bytes) -> int:
        found = before(line)
        if skip_blanks:
            found = len(line) - len(line[found:].lstrip(BLANKS))
        return found + character - 1

    return place


def _end(key: LineKey, separator: bytes) -> Callable[[bytes], int]:
    """Return a function that finds the end of a key."""
    if not key.last_field:
        return len
    if not key.last_character:
        return _fields(key.last_field, separator, behind=False)
    return _place(key.last_field, key.last_character + 1, separator, skip_blanks=key.skip_blanks)


def _fields(count: int, separator: bytes, *, behind: bool) -> Callable[[bytes], int]:
    """Return a function that finds the end of the first fields, or the place behind a separator.

    Without a separator, a field begins with the blanks before it.
    """
    if not separator:
        between = re.compile(rb"(?:[ \t]*[^ \t]*){%d}" % count)
        return lambda line: len(between.match(line)[0])  # type: ignore[index]  # it matches any line

    def find(line: bytes) -> int:
        place = 0
        for _ in range(count):
            found = line.find(separator, place)
            if found < 0:
                return len(line)
            place = found + 1
        return place if behind or not count else place - 1

    return find


def _reversed(encode: Encoder) -> Encoder:
    return lambda text: encode(text).translate(INVERTED)


def _encode_text(text: bytes) -> bytes:
    return text.replace(NUL, b"\0\1") + b"\0\0"


def _encode_number(text: bytes) -> bytes:
    """Encode the number at the beginning of a text, of any length. Other text counts as 0."""
    found = NUMBER.match(text)
    assert found is not None, "each part of the pattern can be empty"
    minus, whole, fraction = found.groups(b"")
    digits = whole + fraction.rstrip(b"0")
    if not digits:
        return ZERO
    size = len(whole).to_bytes(LENGTH_BYTES, "big") + digits + NUL
    return NEGATIVE + size.translate(INVERTED) if minus else POSITIVE + size


# Versions, as in `sort -V`: numbers inside a text are compared by value.

SUFFIX: Final = re.compile(rb"(?:\.[A-Za-z~][A-Za-z0-9~]*)*$")
FIRST: Final = (b"", b".", b"..")
PIECE: Final = re.compile(rb"(\d+)|(\D+)")
LETTERS: Final = bytes(code for code in range(128) if chr(code).isalpha())
TILDE, END, DIGITS = b"\1", b"\2", b"\3"
RANKED: Final = LETTERS + bytes(code for code in range(256) if code not in LETTERS + b"~0123456789")
RANKS: Final = bytes.maketrans(b"~" + RANKED, TILDE + bytes(range(4, 4 + len(RANKED))))
"""A tilde sorts before the end of a text, then come numbers, letters and all other characters."""


def _encode_version(text: bytes) -> bytes:
    """Encode a version. What looks like the suffix of a file counts only between equal names.

    Names with a point at the beginning come before others, like hidden files.
    """
    first = bytes([FIRST.index(text) if text in FIRST else len(FIRST) + (text[:1] != b".")])
    name = text[:1] + SUFFIX.sub(b"", text[1:], count=1)
    return first + _encode_pieces(name) + _encode_pieces(text)


def _encode_pieces(text: bytes) -> bytes:
    pieces = []
    for digits, other in PIECE.findall(text):
        if digits:
            number = digits.lstrip(b"0")
            pieces.append(DIGITS + len(number).to_bytes(LENGTH_BYTES, "big") + number)
        else:
            pieces.append(other.translate(RANKS))
    return b"".join(pieces) + END
