"""Kafka's record batches (magic 2): how messages travel, and how they lie on disk.

A batch is a header of 61 bytes and its records, which may be compressed. The checksum covers
everything from byte 21 on, so the base offset before it is set without a new checksum. Functions
that read a batch raise ValueError if it is malformed.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple, TypeAlias

import google_crc32c

from quorate.codecs.kafka.compression import NONE, compress, decompress

HEADER_BYTES: Final = 61
PREFIX_BYTES: Final = 12
"""The base offset and the length, which the length does not count."""
CHECKED_FROM: Final = 21
MAGIC: Final = 2
COMPRESSION: Final = 0x07
LOG_APPEND_TIME: Final = 0x08
TRANSACTIONAL: Final = 0x10
CONTROL: Final = 0x20
NO_PRODUCER: Final = -1
UNPACKED_BYTES_MAX: Final = 32 * 1024 * 1024
RECORDS_MAX: Final = 100_000
"""A batch has at most so many records, which bounds the time to read one."""

_HEADER: Final = struct.Struct(">qiibIhiqqqhii")
_UNCHECKED: Final = struct.Struct(">qiibI")
_CHECKED: Final = struct.Struct(">hiqqqhii")
_PLACE: Final = struct.Struct(">qi11xi8xq")
_BASE: Final = struct.Struct(">qii")
_SHORT: Final = tuple(
    bytes((n << 1,)) if n < 64 else bytes((n << 1 & 0x7F | 0x80, n >> 6)) for n in range(8192)
)
"""The varints of one and two bytes."""
_NULL: Final = b"\x01"

Headers: TypeAlias = Sequence[tuple[str, bytes | None]]
Record: TypeAlias = tuple[int, int, bytes | None, bytes | None, Headers]
"""Offset, time in milliseconds, key, value and headers."""


class Header(NamedTuple):
    """The header of a batch."""

    base_offset: int
    length: int
    leader_epoch: int
    magic: int
    checksum: int
    attributes: int
    last_delta: int
    first_time: int
    max_time: int
    producer: int
    epoch: int
    sequence: int
    records: int


class RawRecord(NamedTuple):
    """A record whose value and headers are not decoded."""

    offset: int
    time: int
    key: bytes | None
    is_tombstone: bool
    encoded: bytes


def header_of(batch: bytes) -> Header:
    """Return the header of a batch."""
    if len(batch) < HEADER_BYTES:
        raise ValueError(f"it has {len(batch)} bytes, and a header has {HEADER_BYTES}")
    return Header(*_HEADER.unpack_from(batch))


def is_intact(batch: bytes) -> bool:
    """Return whether a batch has the length and the checksum that its header says."""
    header = header_of(batch)
    if header.length + PREFIX_BYTES != len(batch):
        return False
    return bool(google_crc32c.value(batch[CHECKED_FROM:]) == header.checksum)


def place_of(data: bytes, at: int) -> tuple[int, int, int]:
    """Return the size, the offset after the end, and the highest time of the batch at `at`."""
    base, length, last_delta, max_time = _PLACE.unpack_from(data, at)
    return length + PREFIX_BYTES, base + last_delta + 1, max_time


def split(data: bytes) -> list[bytes]:
    """Return the batches that follow each other in `data`. One that is cut off is left out."""
    batches = []
    at = 0
    while at + HEADER_BYTES <= len(data):
        size = place_of(data, at)[0]
        if size < HEADER_BYTES:
            raise ValueError(f"it says that it has {size} bytes")
        if at + size <= len(data):
            batches.append(data[at : at + size])
        at += size
    return batches


def at_offset(batch: bytes, offset: int) -> bytes:
    """Return a batch with its base offset set. Logs are never truncated, so the epoch is 0."""
    return b"".join((_BASE.pack(offset, len(batch) - PREFIX_BYTES, 0), memoryview(batch)[16:]))


def assemble(header: Header, records: bytes) -> bytes:
    """Return a batch of encoded records, with the right length, compression and checksum."""
    return _with_header(header, compress(header.attributes & COMPRESSION, records))


def stamped(batch: bytes, time: int) -> bytes:
    """Return a batch all of whose records count as appended at a time. They stay packed."""
    header = header_of(batch)
    header = header._replace(attributes=header.attributes | LOG_APPEND_TIME, max_time=time)
    return _with_header(header, batch[HEADER_BYTES:])


def with_highest_time(batch: bytes) -> bytes:
    """Return a batch whose header has the highest time of its records. They stay packed."""
    header = header_of(batch)
    if header.attributes & LOG_APPEND_TIME:
        return batch
    data, end, deltas = _unpacked(batch, header, UNPACKED_BYTES_MAX), 0, set()
    try:
        for _ in range(header.records):
            size, at = _read(data, end)
            if size <= 0:
                raise ValueError("a record has a wrong length")
            end = at + size
            delta = data[at + 1]  # most have one byte, which saves a call
            deltas.add(_read(data, at + 1)[0] if delta > 0x7F else (delta >> 1) ^ -(delta & 1))
    except IndexError as error:
        raise ValueError("a record is truncated") from error
    highest = header.first_time + max(deltas)
    if highest == header.max_time:
        return batch
    return _with_header(header._replace(max_time=highest), batch[HEADER_BYTES:])


def stamp_of(batch: bytes) -> int:
    """Return the time of a batch that `stamped` has made, or -1."""
    is_stamped = len(batch) >= HEADER_BYTES and batch[CHECKED_FROM + 1] & LOG_APPEND_TIME
    return header_of(batch).max_time if is_stamped else -1


def _with_header(header: Header, packed: bytes) -> bytes:
    if not -(1 << 63) <= header.max_time < 1 << 63:
        raise ValueError("the time of a record is out of range")
    body = _CHECKED.pack(*header[5:]) + packed
    length = len(body) + CHECKED_FROM - PREFIX_BYTES
    return _UNCHECKED.pack(header.base_offset, length, 0, MAGIC, google_crc32c.value(body)) + body


def empty_batch(offset: int) -> bytes:
    """Return a batch without records, which moves a reader past `offset`."""
    return assemble(Header(offset, 0, 0, MAGIC, 0, NONE, 0, -1, -1, NO_PRODUCER, -1, -1, 0), b"")


def marker(producer: int, epoch: int, time: int, *, commits: bool) -> bytes:
    """Return the control batch that ends a producer's transaction in a partition."""
    builder = BatchBuilder()
    builder.add(b"\0\0\0\1" if commits else b"\0\0\0\0", bytes(6), (), time)
    return builder.build(producer, epoch, -1, TRANSACTIONAL | CONTROL)


class BatchBuilder:
    """Collects records for one batch."""

    def __init__(self) -> None:
        self.count: int = 0
        self.size: int = HEADER_BYTES
        """What the batch takes without compression."""
        self._parts: list[bytes] = []
        self._first_time = 0
        self._max_time = 0

    def add(self, key: bytes | None, value: bytes | None, headers: Headers, time: int) -> None:
        """Add a record."""
        if not self.count:
            self._first_time = self._max_time = time
        elif time > self._max_time:
            self._max_time = time
        body = b"".join(
            (
                b"\0",
                _varint(time - self._first_time),
                _varint(self.count),
                _NULL if key is None else _varint(len(key)) + key,
                _NULL if value is None else _varint(len(value)),
                value or b"",
                _encode_headers(headers) if headers else b"\0",
            )
        )
        length = _varint(len(body))
        self._parts.append(length)
        self._parts.append(body)
        self.size += len(length) + len(body)
        self.count += 1

    def build(
        self, producer: int = NO_PRODUCER, epoch: int = -1, sequence: int = -1, attributes: int = 0
    ) -> bytes:
        """Return the batch. The lowest bits of `attributes` name its compression."""
        times, count = (self._first_time, self._max_time), self.count
        header = Header(
            0, 0, 0, MAGIC, 0, attributes, count - 1, *times, producer, epoch, sequence, count
        )
        return assemble(header, b"".join(self._parts))


def _varint(number: int) -> bytes:
    if 0 <= number < 8192:
        return _SHORT[number]
    rest = (number << 1) ^ (number >> 63)
    encoded = bytearray()
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    encoded.append(rest)
    return bytes(encoded)


def _encode_headers(headers: Headers) -> bytes:
    parts = [_varint(len(headers))]
    for name, value in headers:
        encoded = name.encode()
        parts.append(_varint(len(encoded)) + encoded)
        parts.append(_NULL if value is None else _varint(len(value)) + value)
    return b"".join(parts)


def _read(data: bytes, at: int) -> tuple[int, int]:
    """Return the varint at `at`, and the position after it."""
    number = data[at]
    if number > 0x7F:
        number &= 0x7F
        shift = 7
        while True:
            at += 1
            byte = data[at]
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
            shift += 7
            if shift > 63:
                raise ValueError("a number in a record has no end")
    return (number >> 1) ^ -(number & 1), at + 1


def _read_bytes(data: bytes, at: int) -> tuple[bytes | None, int]:
    size, at = _read(data, at)
    if size < 0:
        return None, at
    return data[at : at + size], at + size


def _unpacked(batch: bytes, header: Header, limit: int, most: int = RECORDS_MAX) -> bytes:
    if not 0 <= header.records <= most:
        raise ValueError(f"it has {header.records} records, the limit is {most}")
    return decompress(header.attributes & COMPRESSION, batch[HEADER_BYTES:], limit)


def records_of(
    batch: bytes, limit: int = UNPACKED_BYTES_MAX, most: int = RECORDS_MAX
) -> list[Record]:
    """Return the records of a batch, `most` of them in `limit` bytes; none for a marker."""
    header = header_of(batch)
    if header.attributes & CONTROL or not header.records:
        return []
    data = _unpacked(batch, header, limit, most)
    base, first_time, last = header.base_offset, header.first_time, -1
    is_stamped = bool(header.attributes & LOG_APPEND_TIME)
    records: list[Record] = []
    at = 0
    try:
        for _ in range(header.records):
            size, at = _read(data, at)
            end = at + size
            time, at = _read(data, at + 1)
            delta, at = _read(data, at)
            key, at = _read_bytes(data, at)
            value, at = _read_bytes(data, at)
            headers: Headers = ()
            if data[at]:
                headers, at = _read_headers(data, at)
            else:
                at += 1
            if at != end or delta <= last:
                raise ValueError("a record has a wrong length or offset")
            last = delta
            time = header.max_time if is_stamped else first_time + time
            records.append((base + delta, time, key, value, headers))
    except IndexError as error:
        raise ValueError("a record is truncated") from error
    if at != len(data) or last > header.last_delta:
        raise ValueError("its records do not match its header")
    return records


def _read_headers(data: bytes, at: int) -> tuple[Headers, int]:
    count, at = _read(data, at)
    headers = []
    for _ in range(count):
        name, at = _read_bytes(data, at)
        value, at = _read_bytes(data, at)
        headers.append(((name or b"").decode(errors="replace"), value))
    return tuple(headers), at


def raw_records_of(batch: bytes, limit: int = UNPACKED_BYTES_MAX) -> list[RawRecord]:
    """Return the records of a batch as they are encoded, with their keys."""
    header = header_of(batch)
    data = _unpacked(batch, header, limit) if header.records else b""
    is_stamped = bool(header.attributes & LOG_APPEND_TIME)
    records = []
    end = 0
    try:
        for _ in range(header.records):
            start = end
            size, at = _read(data, start)
            end = at + size
            time, at = _read(data, at + 1)
            delta, at = _read(data, at)
            key, at = _read_bytes(data, at)
            if at >= end or not 0 <= delta <= header.last_delta:
                raise ValueError("a record has a wrong length or offset")
            offset, is_tombstone = header.base_offset + delta, _read(data, at)[0] < 0
            time = header.max_time if is_stamped else header.first_time + time
            records.append(RawRecord(offset, time, key, is_tombstone, data[start:end]))
    except IndexError as error:
        raise ValueError("a record is truncated") from error
    if end != len(data):
        raise ValueError("its records do not match its header")
    return records
