"""The format of the write-ahead log's segments.

A segment has a preamble, a checkpoint record, and batch records. The numbers are little-endian,
each record is aligned to 8 bytes, and zeros follow the last one:

    preamble   magic 8s · format u32 · salt u32 · sequence u64 · chain before u32 · crc u32
    record     marker 4s · head u32 · batch u64 · length u32 · body crc u32 · kind u32 ·
               chain u32 · body (msgpack) · zeros up to the next multiple of 8

- `head` is the CRC32C of the rest of the header, seeded with the log's salt. So each header can
  be checked alone, wherever a scan finds it. Because of the salt, neither data that a client
  stored nor a record of another log can look like a header of this log.
- `chain` is the CRC32C of batch, length, body crc and kind, seeded with the chain of the previous
  record, also across segments. So no record can be missing, swapped or repeated unnoticed.
- One batch is one record, so its checksum makes it atomic. A checkpoint has the number of the
  batch that is written together with it.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from google_crc32c import extend, value

MAGIC: Final = b"QUORWAL\n"
MARKER: Final = b"\xa9qrc"
FORMAT: Final = 1
ALIGNMENT: Final = 8

_PREAMBLE: Final = struct.Struct("<8sIIQI")
_FIELDS: Final = struct.Struct("<QIII")
_NUMBER: Final = struct.Struct("<I")

PREAMBLE_BYTES: Final = _PREAMBLE.size + _NUMBER.size
HEADER_BYTES: Final = len(MARKER) + _NUMBER.size + _FIELDS.size + _NUMBER.size
_CHAIN_AT: Final = 8 + _FIELDS.size


class RecordKind(enum.IntEnum):
    """The kinds of records."""

    CHECKPOINT = 1
    """A list of `GroupMark`: the state of all groups after the earlier segments, without
    entries."""
    BATCH = 2
    """A list of `GroupWrite`."""


@dataclass
class Preamble:
    """The start of a segment."""

    format: int
    salt: int
    sequence: int
    chain: int


@dataclass
class Header:
    """The header of a record, after its checksum was checked."""

    batch: int
    length: int
    body_crc: int
    kind: int
    chain: int
    fields: bytes
    """The bytes that the chain covers."""

    def follows(self, chain: int) -> bool:
        """Return whether this record was written directly after the one that left `chain`."""
        return bool(extend(chain, self.fields) == self.chain)


def encode_preamble(salt: int, sequence: int, chain: int) -> bytes:
    """Encode the start of a segment. `chain` is the value after the previous record."""
    preamble = _PREAMBLE.pack(MAGIC, FORMAT, salt, sequence, chain)
    return preamble + _NUMBER.pack(value(preamble))


def read_preamble(image: bytes) -> Preamble | None:
    """Return the preamble of a segment, or None if its checksum is wrong."""
    if len(image) < PREAMBLE_BYTES:
        return None
    magic, version, salt, sequence, chain = _PREAMBLE.unpack_from(image)
    (crc,) = _NUMBER.unpack_from(image, _PREAMBLE.size)
    if magic != MAGIC or value(image[: _PREAMBLE.size]) != crc:
        return None
    return Preamble(version, salt, sequence, chain)


def padded(length: int) -> int:
    """Round a length up to the alignment of records."""
    return -length % ALIGNMENT + length


def record_bytes(body: bytes) -> int:
    """Return the size of a record with this body."""
    return HEADER_BYTES + padded(len(body))


def encode_record(
    kind: RecordKind, batch: int, body: bytes, chain: int, salt: int
) -> tuple[bytes, int]:
    """Encode a record that follows `chain`. Return its bytes, and the new value of the chain."""
    fields = _FIELDS.pack(batch, len(body), value(body), kind)
    chain = extend(chain, fields)
    checked = fields + _NUMBER.pack(chain)
    head = _NUMBER.pack(extend(salt, checked))
    padding = bytes(-len(body) % ALIGNMENT)
    return b"".join((MARKER, head, checked, body, padding)), chain


def read_header(image: bytes, offset: int, salt: int) -> Header | None:
    """Return the header at `offset`, or None if there is no intact header of this log."""
    start = offset + 8
    end = offset + HEADER_BYTES
    if end > len(image) or not image.startswith(MARKER, offset):
        return None
    (head,) = _NUMBER.unpack_from(image, offset + 4)
    if extend(salt, image[start:end]) != head:
        return None
    batch, length, body_crc, kind = _FIELDS.unpack_from(image, start)
    (chain,) = _NUMBER.unpack_from(image, offset + _CHAIN_AT)
    return Header(batch, length, body_crc, kind, chain, image[start : start + _FIELDS.size])


def read_body(image: bytes, offset: int, header: Header) -> bytes | None:
    """Return the body of the record at `offset`, or None if its checksum is wrong."""
    start = offset + HEADER_BYTES
    body = image[start : start + header.length]
    if len(body) != header.length or value(body) != header.body_crc:
        return None
    return body


def find_later(image: bytes, start: int, salt: int, batch: int) -> int | None:
    """Return the offset of an intact header of a batch later than `batch`, or None.

    Such a header proves that `batch` was durable: the log writes a batch only after the previous
    one was synced. The lengths in between can't be trusted, so every marker at an aligned offset is
    checked.
    """
    # Usually only zeros follow, and a search for one byte is much faster than for four.
    first = image.find(MARKER[0], start)
    offset = image.find(MARKER, first) if first >= 0 else -1
    while offset >= 0:
        if offset % ALIGNMENT == 0:
            header = read_header(image, offset, salt)
            if header is not None and header.batch > batch:
                return offset
        offset = image.find(MARKER, offset + 1)
    return None


def scan(image: bytes, salt: int) -> Iterator[tuple[Header, bytes | None]]:
    """Yield each intact header of a damaged segment, with its body if that is intact too."""
    offset = image.find(MARKER)
    while offset >= 0:
        header = read_header(image, offset, salt) if offset % ALIGNMENT == 0 else None
        body = None if header is None else read_body(image, offset, header)
        if header is not None:
            yield header, body
        offset = image.find(MARKER, offset + (1 if body is None else record_bytes(body)))
