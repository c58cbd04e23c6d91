"""The primitive types of Kafka's protocol, of which the generated messages consist.

From some version on, an API is "flexible": lengths are varints, and each struct ends with tagged
fields. Reading raises ValueError for whatever is cut off, malformed or too long.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final, NamedTuple, Protocol

ELEMENTS_MAX: Final = 50_000
"""Of all arrays and tagged fields of a request. This bounds the time to decode and answer it."""
STRING_BYTES_MAX: Final = 0x7FFF
NO_UUID: Final = bytes(16)

_INT8: Final = Struct(">b")
_INT16: Final = Struct(">h")
_INT32: Final = Struct(">i")
_INT64: Final = Struct(">q")


class Writable(Protocol):
    """A response, or a part of one."""

    def write(self, wire: Writer) -> None:
        """Encode it."""


class Api(NamedTuple):
    """The versions of an API that are offered, and the decoder of its requests."""

    first: int
    last: int
    first_flexible: int
    read: Callable[[Reader], object]


class Reader:
    """Reads the fields of a message, one after the other."""

    __slots__ = ("_at", "_data", "_elements", "is_flexible", "version")

    def __init__(self, data: bytes) -> None:
        self.version = 0
        self.is_flexible = False
        self._data = data
        self._at = 0
        self._elements = 0

    def int8(self) -> int:
        """Read a number of one byte."""
        return self._number(_INT8)

    def int16(self) -> int:
        """Read a number of two bytes."""
        return self._number(_INT16)

    def int32(self) -> int:
        """Read a number of four bytes."""
        return self._number(_INT32)

    def int64(self) -> int:
        """Read a number of eight bytes."""
        return self._number(_INT64)

    def boolean(self) -> bool:
        """Read a truth value."""
        return self._number(_INT8) != 0

    def uuid(self) -> bytes:
        """Read an id of 16 bytes."""
        return self._take(len(NO_UUID))

    def nullable_string(self) -> str | None:
        """Read text, or null."""
        size = self._length(_INT16)
        if size > STRING_BYTES_MAX:
            raise ValueError(f"a string has {size} bytes")
        return None if size < 0 else self._take(size).decode()

    def string(self) -> str:
        """Read text. Null counts as empty, since some clients send it so."""
        return self.nullable_string() or ""

    def nullable_blob(self) -> bytes | None:
        """Read bytes, or null."""
        size = self._length(_INT32)
        return None if size < 0 else self._take(size)

    def blob(self) -> bytes:
        """Read bytes."""
        return self.nullable_blob() or b""

    def nullable_array[Element](self, read: Callable[[], Element]) -> list[Element] | None:
        """Read an array of primitives, or null."""
        count = self._counted(self._length(_INT32))
        return None if count < 0 else [read() for _ in range(count)]

    def array[Element](self, read: Callable[[], Element]) -> list[Element]:
        """Read an array of primitives."""
        return self.nullable_array(read) or []

    def nullable_structs[Element](self, read: Callable[[Reader], Element]) -> list[Element] | None:
        """Read an array of structs, or null."""
        count = self._counted(self._length(_INT32))
        return None if count < 0 else [self.struct(read) for _ in range(count)]

    def structs[Element](self, read: Callable[[Reader], Element]) -> list[Element]:
        """Read an array of structs."""
        return self.nullable_structs(read) or []

    def struct[Element](self, read: Callable[[Reader], Element]) -> Element:
        """Read one struct."""
        found = read(self)
        if self.is_flexible:
            self.skip_tags()
        return found

    def skip_tags(self) -> None:
        """Skip tagged fields. In the offered requests, only those of brokers have any."""
        for _ in range(self._counted(self._varint())):
            self._varint()
            self._take(self._varint())

    def _number(self, kind: Struct) -> int:
        try:
            number: int = kind.unpack_from(self._data, self._at)[0]
        except struct.error:
            raise ValueError("it is truncated") from None
        self._at += kind.size
        return number

    def _varint(self) -> int:
        number = 0
        for shift in range(0, 35, 7):
            byte = self._number(_INT8)
            number |= (byte & 0x7F) << shift
            if byte >= 0:
                return number
        raise ValueError("a length has no end")

    def _length(self, kind: Struct) -> int:
        return self._varint() - 1 if self.is_flexible else self._number(kind)

    def _counted(self, count: int) -> int:
        self._elements += max(count, 0)
        if self._elements > ELEMENTS_MAX:
            raise ValueError(f"its arrays have more than {ELEMENTS_MAX} elements")
        return count

    def _take(self, size: int) -> bytes:
        start = self._at
        self._at += size
        if self._at > len(self._data):
            raise ValueError("it is truncated")
        return self._data[start : self._at]


class Writer:
    """Collects the fields of a message in `parts`."""

    __slots__ = ("_tagged", "is_flexible", "parts", "version")

    def __init__(self, version: int, *, is_flexible: bool) -> None:
        self.version = version
        self.is_flexible = is_flexible
        self.parts: list[bytes] = []
        self._tagged: dict[int, Writer] = {}

    def int8(self, number: int) -> None:
        """Write a number of one byte."""
        self.parts.append(_INT8.pack(number))

    def int16(self, number: int) -> None:
        """Write a number of two bytes."""
        self.parts.append(_INT16.pack(number))

    def int32(self, number: int) -> None:
        """Write a number of four bytes."""
        self.parts.append(_INT32.pack(number))

    def int64(self, number: int) -> None:
        """Write a number of eight bytes."""
        self.parts.append(_INT64.pack(number))

    boolean = int8

    def uuid(self, data: bytes) -> None:
        """Write an id of 16 bytes."""
        self.parts.append(data)

    def nullable_string(self, text: str | None) -> None:
        """Write text, or null. What is too long for the protocol is cut."""
        data = None if text is None else text.encode(errors="replace")
        if data is not None and len(data) > STRING_BYTES_MAX:
            data = data[:STRING_BYTES_MAX].decode(errors="ignore").encode()
        self._length(_INT16, data)
        self.parts.append(data or b"")

    def nullable_blob(self, data: bytes | None) -> None:
        """Write bytes, or null."""
        self._length(_INT32, data)
        self.parts.append(data or b"")

    def array[Element](self, elements: Sequence[Element], write: Callable[[Element], None]) -> None:
        """Write an array of primitives."""
        self._length(_INT32, elements)
        for element in elements:
            write(element)

    def nullable_structs(self, elements: Sequence[Writable] | None) -> None:
        """Write an array of structs, or null."""
        self._length(_INT32, elements)
        for element in elements or ():
            self.struct(element)

    string = nullable_string
    blob = nullable_blob
    structs = nullable_structs

    def tagged(self, tag: int) -> Writer:
        """Return the writer of a tagged field. These come last in a struct, in their order."""
        field = self._tagged[tag] = Writer(self.version, is_flexible=True)
        return field

    def struct(self, element: Writable) -> None:
        """Write one struct."""
        element.write(self)
        if self.is_flexible:
            self._varint(len(self._tagged))
            for tag, field in self._tagged.items():
                self._varint(tag)
                self._varint(sum(map(len, field.parts)))
                self.parts += field.parts
            self._tagged.clear()

    def _length(self, kind: Struct, content: Sequence[object] | None) -> None:
        length = -1 if content is None else len(content)
        if self.is_flexible:
            self._varint(length + 1)
        else:
            self.parts.append(kind.pack(length))

    def _varint(self, number: int) -> None:
        while number > 0x7F:
            self.parts.append(bytes((number & 0x7F | 0x80,)))
            number >>= 7
        self.parts.append(bytes((number,)))
