"""Converts etcd's messages to and from JSON, exactly as etcd's HTTP gateway does.

Written JSON has the original field names, 64-bit numbers as strings, bytes as base64 and enums by
name; fields with their default value are left out.

Read JSON may also have names in camel case, 64-bit numbers as numbers, other numbers as strings,
bytes as lists of numbers and enums by number. Null counts as a missing field, and unknown fields
are skipped. If several fields of a oneof are given, the one with the highest number counts. A body
may be empty, and anything after its first value is ignored.

Error texts are etcd's, which come from Go's `encoding/json`.

Source: the answers of etcd 3.5 (grpc-gateway 1.16, golang/protobuf 1.5); the tests compare both.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message

from quorate.codecs.etcd.error_codes import Failure
from quorate.codecs.etcd.go_json import (
    SPACES,
    check_depth,
    check_one_value,
    decode_base64,
    next_value,
    quoted,
    values,
)
from quorate.codecs.etcd.messages import MESSAGES, REPEATED
from quorate.errors import InvalidRequest

# From JSON to messages.
#
# A table has a reader function for every field. A value is parsed only by the reader of its field,
# so that error texts can name the value and the expected type.

_Reader: TypeAlias = Callable[[bytes, int], Any]
"""Reads one JSON value; the number says how many messages it is nested in."""

MESSAGES_MAX: Final = 100
"""How deep messages may be nested: protobuf clients can't read more."""
CAREFUL_BYTES_MAX: Final = 64 * 1024
"""Up to this size, invalid JSON gets exactly etcd's error text. Finding that text is slow, so
larger input may get another text; otherwise clients could keep the server busy."""
_NULL: Final = b"null"
_QUOTE: Final = b'"'
_INTEGER: Final = re.compile(rb"-?(?:0|[1-9][0-9]{0,19})")
_UNSIGNED: Final = re.compile(rb"0|[1-9][0-9]{0,19}")
_KINDS: Final = {
    b'"': "string",
    b"{": "object",
    b"[": "array",
    b"t": "bool",
    b"f": "bool",
}
_BOOLEANS: Final = {b"true": True, b"false": False, _NULL: False}
_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_array: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_string: Final = msgspec.json.Decoder(str).decode
_UNDECODED: Final = re.compile("[\udc80-\udcff]")
_ESCAPE: Final = re.compile(
    rb"\\(?:u(?:[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}"
    rb"|(?P<alone>[dD][89a-fA-F][0-9a-fA-F]{2}))|.)",
    re.DOTALL,
)


class _Numbers(NamedTuple):
    """The valid numbers of one type, and its name in Go."""

    pattern: re.Pattern[bytes]
    low: int
    high: int
    go_type: str


def _signed(bits: int, go_type: str) -> _Numbers:
    return _Numbers(_INTEGER, -(2 ** (bits - 1)), 2 ** (bits - 1) - 1, go_type)


def _unsigned(bits: int, go_type: str) -> _Numbers:
    return _Numbers(_UNSIGNED, 0, 2**bits - 1, go_type)


_BYTE: Final = _unsigned(8, "uint8")
_ENUM_NUMBERS: Final = _signed(32, "protoreflect.EnumNumber")


class _Field(NamedTuple):
    name: str
    camel: str
    read: _Reader


def from_json(kind: Any, body: bytes) -> Any:
    """Return the message of class `kind` that is the first value of a body.

    Raises InvalidRequest with etcd's error text. Its gRPC code is 3, but 2 for a call with a
    stream of requests.
    """
    body = body.lstrip(SPACES)
    try:
        fields = _read_object(kind.DESCRIPTOR, body, 0) if body.startswith(b"{") else None
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        fields = None
    return kind(**(_read_carefully(kind.DESCRIPTOR, body) if fields is None else fields))


def each_from_json(kind: type[Message], body: bytes) -> Iterator[Any]:
    """Yield a message for each value of a body with several values one after another.

    Raises InvalidRequest as `from_json`, and its subclass IncompleteValue if the body ends inside a
    value.
    """
    for value in values(body):
        yield from_json(kind, value)


def _read_carefully(descriptor: Descriptor, body: bytes) -> dict[str, Any]:
    """Read a body that the fast parser refused.

    It is invalid JSON, has bytes after its first value, or contains text that is not Unicode.
    """
    if len(body) <= CAREFUL_BYTES_MAX:
        span = next_value(body)
        if span is None:
            return {}
        body = body[span[0] : span[1]]
    try:
        return _read_object(descriptor, _in_unicode(body), 0)
    except RecursionError as error:
        raise InvalidRequest("exceeded max depth") from error
    except msgspec.DecodeError as error:
        raise InvalidRequest(str(error)) from error


def _in_unicode(value: bytes) -> bytes:
    """Replace each invalid byte and each escape of half a character by U+FFFD, as Go does."""
    text = _UNDECODED.sub("\ufffd", value.decode(errors="surrogateescape"))
    return _ESCAPE.sub(_replace_lone_surrogate, text.encode())


def _replace_lone_surrogate(escape: re.Match[bytes]) -> bytes:
    return escape.group() if escape.group("alone") is None else rb"\ufffd"


def _read_object(descriptor: Descriptor, raw: bytes, depth: int) -> dict[str, Any]:
    if raw == _NULL:
        return {}
    if not raw.startswith(b"{"):
        raise _mismatch(_kind(raw), "map[string]json.RawMessage")
    if depth == MESSAGES_MAX:
        raise InvalidRequest("exceeded max depth")
    given = _object(raw)
    if depth == 0:
        check_depth(raw)
    found = {}
    for name, camel, read in _FIELDS[descriptor]:
        value = given.get(camel)
        if value is None:
            value = given.get(name)
            if value is None:
                continue
        text = bytes(value)
        if text != _NULL:
            found[name] = read(text, depth + 1)
    return found


def _read_array(read: _Reader, raw: bytes, depth: int) -> list[Any]:
    if not raw.startswith(b"["):
        raise _mismatch(_kind(raw), "[]json.RawMessage")
    return [read(bytes(value), depth) for value in _array(raw)]


def _read_number(numbers: _Numbers, raw: bytes, _: int) -> int:
    if not raw.startswith(_QUOTE):
        return _number(numbers, raw)
    # A number in quotes is parsed as JSON a second time.
    text = raw[1:-1]
    if numbers.pattern.fullmatch(text) is None:
        if len(text) > CAREFUL_BYTES_MAX:
            raise _mismatch("string", numbers.go_type)
        check_one_value(text)
        text = text.strip(SPACES)
    return _number(numbers, text)


def _number(numbers: _Numbers, text: bytes) -> int:
    if numbers.pattern.fullmatch(text) is None:
        if text == _NULL:
            return 0
        raise _mismatch(_KINDS.get(text[:1]) or f"number {text.decode()}", numbers.go_type)
    value = int(text)
    if not numbers.low <= value <= numbers.high:
        raise _mismatch(f"number {text.decode()}", numbers.go_type)
    return value


def _read_enum(values: Mapping[bytes, int], name: str, raw: bytes, _: int) -> int:
    if not raw.startswith(_QUOTE):
        return _number(_ENUM_NUMBERS, raw)
    number = values.get(raw[1:-1])
    if number is None:
        shown = raw if len(raw) <= CAREFUL_BYTES_MAX else b'"..."'
        raise InvalidRequest(f"unknown value {quoted(shown.decode())} for enum {name}")
    return number


def _read_boolean(raw: bytes, _: int) -> bool:
    value = _BOOLEANS.get(raw)
    if value is None:
        raise _mismatch(_kind(raw), "bool")
    return value


def _read_string(raw: bytes, _: int) -> str:
    if raw == _NULL:
        return ""
    if not raw.startswith(_QUOTE):
        raise _mismatch(_kind(raw), "string")
    return _string(raw)


def _read_bytes(raw: bytes, _: int) -> bytes:
    if raw.startswith(_QUOTE):
        return decode_base64(_string(raw).encode() if b"\\" in raw else raw[1:-1])
    if raw == _NULL:
        return b""
    if raw.startswith(b"["):
        return bytes(_number(_BYTE, bytes(each)) for each in _array(raw))
    raise _mismatch(_kind(raw), "[]uint8")


def _kind(raw: bytes) -> str:
    return _KINDS.get(raw[:1], "number")


def _mismatch(found: str, go_type: str) -> InvalidRequest:
    return InvalidRequest(f"json: cannot unmarshal {found} into Go value of type {go_type}")


_SCALAR_READERS: Final[Mapping[int, _Reader]] = {
    FieldDescriptor.TYPE_INT32: partial(_read_number, _signed(32, "int32")),
    FieldDescriptor.TYPE_INT64: partial(_read_number, _signed(64, "int64")),
    FieldDescriptor.TYPE_UINT32: partial(_read_number, _unsigned(32, "uint32")),
    FieldDescriptor.TYPE_UINT64: partial(_read_number, _unsigned(64, "uint64")),
    FieldDescriptor.TYPE_BOOL: _read_boolean,
    FieldDescriptor.TYPE_STRING: _read_string,
    FieldDescriptor.TYPE_BYTES: _read_bytes,
}


def _enum_reader(enum: EnumDescriptor) -> _Reader:
    values = {value.name.encode(): value.number for value in enum.values}
    return partial(_read_enum, values, enum.full_name)


def _reader(field: FieldDescriptor) -> _Reader:
    if field.message_type is not None:
        return partial(_read_object, field.message_type)
    if field.enum_type is not None:
        return _enum_reader(field.enum_type)
    return _SCALAR_READERS[field.type]


def _field(field: FieldDescriptor) -> _Field:
    read = _reader(field)
    if field.full_name in REPEATED:
        read = partial(_read_array, read)
    return _Field(field.name, field.camelcase_name, read)


_FIELDS: Final = {
    kind.DESCRIPTOR: tuple(map(_field, kind.DESCRIPTOR.fields)) for kind in MESSAGES.values()
}
"""The fields of every message, in the order of their numbers."""


# From messages to JSON.

_Writer: TypeAlias = Callable[[Any], Any]
"""Converts a value so that msgspec writes it as etcd does."""

_encode: Final = msgspec.json.Encoder().encode
_SPECIAL: Final = re.compile("[\x00-\x1f<>&\u2028\u2029]")
_ESCAPES: Final = (
    {code: f"\\u{code:04x}" for code in (*range(0x20), *map(ord, "<>&\u2028\u2029"))}
    | {ord("\n"): r"\n", ord("\r"): r"\r", ord("\t"): r"\t"}
    | {ord('"'): r"\"", ord("\\"): r"\\"}
)
_HTTP_STATUSES: Final = {
    0: HTTPStatus.OK,
    1: HTTPStatus.REQUEST_TIMEOUT,
    3: HTTPStatus.BAD_REQUEST,
    4: HTTPStatus.GATEWAY_TIMEOUT,
    5: HTTPStatus.NOT_FOUND,
    6: HTTPStatus.CONFLICT,
    7: HTTPStatus.FORBIDDEN,
    8: HTTPStatus.TOO_MANY_REQUESTS,
    9: HTTPStatus.BAD_REQUEST,
    10: HTTPStatus.CONFLICT,
    11: HTTPStatus.BAD_REQUEST,
    12: HTTPStatus.NOT_IMPLEMENTED,
    14: HTTPStatus.SERVICE_UNAVAILABLE,
    16: HTTPStatus.UNAUTHORIZED,
}


def to_json(message: Message) -> bytes:
    """Return a message as JSON without spaces."""
    return _encode(_write_message(message))


def stream_json(message: Message) -> bytes:
    """Return one response of a stream as etcd sends it: a line of JSON."""
    return b'{"result":' + to_json(message) + b"}\n"


def error_json(failure: Failure) -> bytes:
    """Return the body of an error response."""
    text = _write_string(failure.text)
    return _encode({"error": text, "code": failure.code, "message": text})


def stream_error_json(failure: Failure) -> bytes:
    """Return the last line of a stream of responses whose call failed."""
    status = http_status(failure.code)
    error = {
        "grpc_code": failure.code,
        "http_code": status.value,
        "message": _write_string(failure.text),
        "http_status": status.phrase,
    }
    return _encode({"error": error})


def http_status(code: int) -> HTTPStatus:
    """Return the HTTP status for a gRPC code."""
    return _HTTP_STATUSES.get(code, HTTPStatus.INTERNAL_SERVER_ERROR)


def _write_message(message: Message) -> dict[str, Any]:
    fields = {}
    for field, value in message.ListFields():
        name, write = _WRITERS[field]
        fields[name] = value if write is None else write(value)
    return fields


def _write_string(text: str) -> str | msgspec.Raw:
    if _SPECIAL.search(text) is None:
        return text
    return msgspec.Raw(f'"{text.translate(_ESCAPES)}"')


def _write_enum(names: Mapping[int, str], number: int) -> str | int:
    return names.get(number, number)


def _write_list(write: _Writer, items: Any) -> list[Any]:
    return [write(item) for item in items]


def _writer(field: FieldDescriptor) -> _Writer | None:
    """Return the function that converts one value of a field; None if it needs no conversion."""
    if field.message_type is not None:
        return _write_message
    if field.enum_type is not None:
        names = {value.number: value.name for value in field.enum_type.values}
        return partial(_write_enum, names)
    return _SCALAR_WRITERS.get(field.type)


_SCALAR_WRITERS: Final[Mapping[int, _Writer]] = {
    FieldDescriptor.TYPE_INT64: str,
    FieldDescriptor.TYPE_UINT64: str,
    FieldDescriptor.TYPE_STRING: _write_string,
}


def _entry(field: FieldDescriptor) -> tuple[str, _Writer | None]:
    write = _writer(field)
    if field.full_name in REPEATED:
        write = list if write is None else partial(_write_list, write)
    return field.name, write


_WRITERS: Final = {
    field: _entry(field) for kind in MESSAGES.values() for field in kind.DESCRIPTOR.fields
}
