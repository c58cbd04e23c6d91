"""Encodes map keys as bytes, and computes the partition of a key.

The encoding is the same in every process and release. Floats and bools are refused: a dict treats
1, 1.0 and True as one key, but their bytes would differ. Text is not normalised.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TypeAlias

import msgspec

from quorate.errors import InvalidRequest

Key: TypeAlias = "str | bytes | int | tuple[Key, ...]"
"""A map key: text, bytes, a 64-bit integer, or a tuple of these."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode


def encode_key(key: Key) -> bytes:
    """Return the only encoding of a key: MessagePack in its shortest form.

    Raises `InvalidRequest` for a float, a bool, an integer beyond 64 bits, or anything else.
    """
    _check(key)
    try:
        return _encode(key)
    except (OverflowError, TypeError, UnicodeEncodeError) as error:
        raise InvalidRequest(f"the key {key!r:.100} can't be encoded: {error}") from error


def _check(key: object) -> None:
    if isinstance(key, tuple):
        for part in key:
            _check(part)
    elif isinstance(key, bool) or not isinstance(key, str | bytes | int):
        raise InvalidRequest(
            f"{key!r:.100} can't be a key because it is a {type(key).__name__}: "
            "use str, bytes, int or a tuple of them"
        )


def decode_key(encoded: bytes) -> Key:
    """Return the key that `encode_key` encoded."""
    return _as_key(_decode(encoded))


def _as_key(value: Key | list[Key]) -> Key:
    return tuple(_as_key(part) for part in value) if isinstance(value, list) else value


def partition_of(encoded: bytes, partitions: int) -> int:
    """Return the partition of an encoded key: BLAKE2b's first 64 bits, modulo `partitions`."""
    return int.from_bytes(blake2b(encoded, digest_size=8).digest(), "little") % partitions
