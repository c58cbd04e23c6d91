"""The four compressions of record batches, framed as Java's client does it."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable
from typing import Final

NONE: Final = 0
GZIP: Final = 1
SNAPPY: Final = 2
LZ4: Final = 3
ZSTD: Final = 4
BY_NAME: Final = {"none": NONE, "gzip": GZIP, "snappy": SNAPPY, "lz4": LZ4, "zstd": ZSTD}
_BY_CRAMJAM: Final = (SNAPPY, LZ4, ZSTD)
"""That library is loaded only for these: most programs never compress."""

XERIAL: Final = b"\x82SNAPPY\x00"
"""Begins Java's framing of snappy. Two versions follow, then blocks with their lengths."""
XERIAL_BYTES: Final = 16
GZIP_WINDOW: Final = 31
FIRST_GUESS: Final = 64 * 1024
_LENGTH: Final = struct.Struct(">I")


class UnpackError(ValueError):
    """Compressed records are damaged, or too large."""


def compress(codec: int, data: bytes) -> bytes:
    """Return the compressed form of a batch's records."""
    if codec == GZIP:
        return zlib.compress(data, 6, GZIP_WINDOW)
    if codec not in _BY_CRAMJAM:
        return data
    import cramjam

    if codec == SNAPPY:
        return bytes(cramjam.snappy.compress_raw(data))
    if codec == LZ4:
        # Java reads only independent blocks.
        packer = cramjam.lz4.Compressor(level=1, content_checksum=False, block_linked=False)
        packer.compress(data)
        return bytes(packer.finish())
    return bytes(cramjam.zstd.compress(data))


def decompress(codec: int, data: bytes, limit: int) -> bytes:
    """Return a batch's records. Raises ValueError if they are damaged, or over `limit` bytes."""
    if codec == NONE:
        return data
    if codec == GZIP:
        return _gunzip(data, limit)
    if codec not in _BY_CRAMJAM:
        raise ValueError(f"its compression has the unknown number {codec}")
    import cramjam

    if codec == SNAPPY:
        try:
            return _unsnap(data, limit)
        except (cramjam.DecompressionError, struct.error) as error:
            raise _refusal(limit) from error
    unpack = cramjam.lz4.decompress_into if codec == LZ4 else cramjam.zstd.decompress_into
    return _into_buffer(unpack, data, limit)


def _refusal(limit: int) -> ValueError:
    return UnpackError(f"its compressed records are damaged, or take more than {limit} bytes")


def _gunzip(data: bytes, limit: int) -> bytes:
    unpacker = zlib.decompressobj(GZIP_WINDOW)
    try:
        records = unpacker.decompress(data, limit + 1)
    except zlib.error as error:
        raise _refusal(limit) from error
    if len(records) > limit or not unpacker.eof:
        raise _refusal(limit)
    return records


def _unsnap(data: bytes, limit: int) -> bytes:
    import cramjam

    is_framed = data.startswith(XERIAL)
    at, room = XERIAL_BYTES if is_framed else 0, limit
    blocks = []
    while at < len(data):
        size = _LENGTH.unpack_from(data, at)[0] if is_framed else len(data)
        at += _LENGTH.size if is_framed else 0
        block = data[at : at + size]
        # A block counts for something, so that a million empty ones are refused too.
        room -= max(cramjam.snappy.decompress_raw_len(block), 1024)
        if room < 0:
            raise _refusal(limit)
        blocks.append(bytes(cramjam.snappy.decompress_raw(block)))
        at += size
    return b"".join(blocks)


def _into_buffer(unpack: Callable[[bytes, bytearray], int], data: bytes, limit: int) -> bytes:
    """Try ever larger buffers: frames need not say their size, and may lie about it."""
    import cramjam

    size = min(max(len(data) * 8, FIRST_GUESS), limit)
    while True:
        buffer = bytearray(size)
        try:
            filled = unpack(data, buffer)
        except cramjam.DecompressionError as error:
            if size >= limit:
                raise _refusal(limit) from error
            size = min(size * 4, limit)
        else:
            return bytes(memoryview(buffer)[:filled])
