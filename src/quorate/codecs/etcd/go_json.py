"""Finds where JSON values end, decodes base64, and rejects invalid input with Go's error texts.

etcd reads JSON with Go's `encoding/json` and returns its error texts, so the texts here are Go's.
This parser is slow but exact: it is used for bytes that a fast parser has refused, and for several
values one after another. It keeps a stack instead of recursing, so no nesting is too deep for it.

Sources: the grammar of RFC 8259 for JSON, RFC 4648 section 4 for base64, and the answers of
etcd 3.5 for the error texts.
"""

from __future__ import annotations

import binascii
import re
from array import array
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from quorate.errors import InvalidRequest

SPACES: Final = b" \t\r\n"
DEPTH_MAX: Final = 10_000
"""How deep arrays and objects may be nested."""
_SPACE: Final = re.compile(rb"[ \t\r\n]*")
_STRING: Final = re.compile(rb'(?:[^"\\\x00-\x1f]++|\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4}))*')
_VALID_STRING: Final = re.compile(rb'"(?>[^"\\]++|\\.)*+"')
_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NO_BRACKETS: Final = bytes(each for each in range(256) if each not in b"[{]}")
_HEX: Final = re.compile(rb"[0-9a-fA-F]{0,4}")
_DIGITS: Final = re.compile(rb"[0-9]*")
_LITERALS: Final = {ord("t"): b"true", ord("f"): b"false", ord("n"): b"null"}
_OBJECT: Final = ord("{")
_ARRAY: Final = ord("[")
_CLOSED_BY: Final = {_OBJECT: ord("}"), _ARRAY: ord("]")}
_AFTER: Final = {_OBJECT: "after object key:value pair", _ARRAY: "after array element"}
_QUOTE: Final = ord('"')
_MINUS: Final = ord("-")
_SIGNS: Final = (ord("+"), _MINUS)
_EXPONENT: Final = (ord("e"), ord("E"))
_END: Final = -1
_SHORT_ESCAPES: Final = {
    "\a": r"\a",
    "\b": r"\b",
    "\f": r"\f",
    "\n": r"\n",
    "\r": r"\r",
    "\t": r"\t",
    "\v": r"\v",
    "\\": r"\\",
}


class IncompleteValue(InvalidRequest):
    """The bytes end inside a value: with more bytes it may be valid."""


def next_value(data: bytes, at: int = 0) -> tuple[int, int] | None:
    """Return the start and end of the first value from `at` on; None if there is only space.

    The bytes after the value are not checked. Raises IncompleteValue and InvalidRequest.
    """
    start = _skip(data, at)
    if start == len(data):
        return None
    return start, _value_end(data, start)


def values(data: bytes) -> Iterator[bytes]:
    """Yield each value of the bytes. Raises as `next_value` at the first that is invalid."""
    span = next_value(data)
    while span is not None:
        yield data[span[0] : span[1]]
        span = next_value(data, span[1])


def check_depth(valid: bytes) -> None:
    """Raise InvalidRequest if valid JSON is nested too deep.

    A parser that recurses has a limit of its own, but that depends on the version of Python.
    """
    if len(valid) > DEPTH_MAX and valid.count(b"[") + valid.count(b"{") > DEPTH_MAX:
        steps = array("b", _VALID_STRING.sub(b"", valid).translate(_STEPS, _NO_BRACKETS))
        if max(accumulate(steps), default=0) > DEPTH_MAX:
            raise InvalidRequest("exceeded max depth")


def check_one_value(data: bytes) -> None:
    """Raise InvalidRequest unless the bytes are exactly one value; space around it is allowed."""
    try:
        # With a space added, a truncated literal or number is reported as Go does it.
        span = next_value(data + b" ")
    except IncompleteValue:
        span = None
    if span is None:
        raise InvalidRequest("unexpected end of JSON input")
    rest = _skip(data, span[1])
    if rest != len(data):
        raise _unexpected(data, rest, "after top-level value")


def quoted(text: str) -> str:
    """Return a text in quotes, as Go's `%q` formats it."""
    return '"' + "".join(r"\"" if each == '"' else _shown(each) for each in text) + '"'


def _value_end(data: bytes, at: int) -> int:
    open_: list[int] = []
    while True:
        at = _skip(data, at)
        kind = _byte(data, at)
        if kind not in _CLOSED_BY:
            at = _scalar_end(data, at)
        else:
            open_.append(kind)
            if len(open_) > DEPTH_MAX:
                raise InvalidRequest("exceeded max depth")
            at = _skip(data, at + 1)
            if _byte(data, at) != _CLOSED_BY[kind]:
                at = _item_begin(data, at, kind)
                continue
        at = _close(data, at, open_)
        if not open_:
            return at
        if _byte(data, at) != ord(","):
            raise _unexpected(data, at, _AFTER[open_[-1]])
        at = _item_begin(data, at + 1, open_[-1])


def _close(data: bytes, at: int, open_: list[int]) -> int:
    """Close all arrays and objects that end here; return the place after them."""
    while open_:
        at = _skip(data, at)
        if _byte(data, at) != _CLOSED_BY[open_[-1]]:
            break
        open_.pop()
        at += 1
    return at


def _item_begin(data: bytes, at: int, kind: int) -> int:
    """Return where the next value of an array or object begins; in an object, skip its key."""
    if kind == _ARRAY:
        return at
    at = _skip(data, at)
    if _byte(data, at) != _QUOTE:
        raise _unexpected(data, at, "looking for beginning of object key string")
    at = _skip(data, _string_end(data, at))
    if _byte(data, at) != ord(":"):
        raise _unexpected(data, at, "after object key")
    return at + 1


def _scalar_end(data: bytes, at: int) -> int:
    first = _byte(data, at)
    if first == _QUOTE:
        return _string_end(data, at)
    if first == _MINUS or _is_digit(first):
        return _number_end(data, at)
    literal = _LITERALS.get(first)
    if literal is None:
        raise _unexpected(data, at, "looking for beginning of value")
    for offset, expected in enumerate(literal):
        if _byte(data, at + offset) != expected:
            where = f"in literal {literal.decode()} (expecting {_quoted_byte(expected)})"
            raise _unexpected(data, at + offset, where)
    return at + len(literal)


def _string_end(data: bytes, at: int) -> int:
    at = _end_of(_STRING, data, at + 1)
    found = _byte(data, at)
    if found == _QUOTE:
        return at + 1
    if found != ord("\\"):
        raise _unexpected(data, at, "in string literal")
    if _byte(data, at + 1) != ord("u"):
        raise _unexpected(data, at + 1, "in string escape code")
    raise _unexpected(data, _end_of(_HEX, data, at + 2), r"in \u hexadecimal character escape")


def _number_end(data: bytes, at: int) -> int:
    if data[at] == _MINUS:
        at += 1
    at = at + 1 if _byte(data, at) == ord("0") else _digits_end(data, at, "in numeric literal")
    if _byte(data, at) == ord("."):
        at = _digits_end(data, at + 1, "after decimal point in numeric literal")
    if _byte(data, at) in _EXPONENT:
        at += 1
        if _byte(data, at) in _SIGNS:
            at += 1
        at = _digits_end(data, at, "in exponent of numeric literal")
    return at


def _digits_end(data: bytes, at: int, where: str) -> int:
    end = _end_of(_DIGITS, data, at)
    if end == at:
        raise _unexpected(data, at, where)
    return end


def _skip(data: bytes, at: int) -> int:
    return _end_of(_SPACE, data, at)


def _end_of(pattern: re.Pattern[bytes], data: bytes, at: int) -> int:
    found = pattern.match(data, at)
    return at if found is None else found.end()


def _byte(data: bytes, at: int) -> int:
    return data[at] if at < len(data) else _END


def _is_digit(byte: int) -> bool:
    return ord("0") <= byte <= ord("9")


def _unexpected(data: bytes, at: int, where: str) -> InvalidRequest:
    if at >= len(data):
        return IncompleteValue("unexpected EOF")
    return InvalidRequest(f"invalid character {_quoted_byte(data[at])} {where}")


def _quoted_byte(byte: int) -> str:
    return r"'\''" if byte == ord("'") else f"'{_shown(chr(byte))}'"


def _shown(character: str) -> str:
    code = ord(character)
    if character in _SHORT_ESCAPES:
        return _SHORT_ESCAPES[character]
    if character.isprintable():
        return character
    if code < ord(" "):
        return rf"\x{code:02x}"
    return rf"\u{code:04x}" if code < 0x10000 else rf"\U{code:08x}"


# Base64 as Go decodes it: standard alphabet, padding required. Line breaks are skipped, and the
# unused bits of the last character may have any value.

_LINE_BREAKS: Final = b"\r\n"
_PADDING: Final = ord("=")
_ALPHABET: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/")


def decode_base64(text: bytes) -> bytes:
    """Decode base64; raises InvalidRequest that names the first wrong byte, as Go does."""
    padding = len(text) - len(text.rstrip(b"="))
    if padding <= 2 and len(text) % 4 == 0:
        try:
            return binascii.a2b_base64(text, strict_mode=True)
        except binascii.Error:
            pass  # Perhaps there are line breaks.
    fault = _find_fault(text)
    if fault is not None:
        raise InvalidRequest(f"illegal base64 data at input byte {fault}")
    return binascii.a2b_base64(text.translate(None, _LINE_BREAKS))


def _find_fault(text: bytes) -> int | None:
    """Return the position that Go reports as wrong; None if the text is valid."""
    digits = 0
    for place, byte in enumerate(text):
        if byte in _ALPHABET:
            digits += 1
        elif byte == _PADDING and digits % 4 >= 2:
            return _find_padding_fault(text, place, digits % 4)
        elif byte not in _LINE_BREAKS:
            return place
    missing = digits % 4
    return len(text) - missing if missing else None


def _find_padding_fault(text: bytes, place: int, digits: int) -> int | None:
    """Check the padding that begins at `place`, after two or three digits of a group of four."""
    at = _skip_line_breaks(text, place + 1)
    if digits == 2:
        if at == len(text):
            return at
        if text[at] != _PADDING:
            return at - 1
        at = _skip_line_breaks(text, at + 1)
    return at if at < len(text) else None


def _skip_line_breaks(text: bytes, at: int) -> int:
    while at < len(text) and text[at] in _LINE_BREAKS:
        at += 1
    return at
