"""Encodes the keys of maps, and finds the nodes that own a key.

An encoded key is a key as clients send it: the kind of its map, the map's name, the key. Owners
store it under its partition's number, followed by the encoded key.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from quorate.errors import InvalidRequest, LimitExceeded
from quorate.protocol.placement import encode_key, partition_of
from quorate.protocol.placement.keys import Key, decode_key
from quorate.protocol.placement.table import Owners, View

KEY_BYTES_MAX: Final = 480
"""The longest key, with its map's name. The tables on disk need short keys."""
VALUE_BYTES_MAX: Final = 1024 * 1024
TTL_MS_MAX: Final = 1 << 62
"""The longest time to live or idle time. With the current time added, it must fit 64 bits."""
MAPS: Final = b"maps/"
"""Permissions on the keys `maps/NAME/` of the store are permissions on the map NAME."""
PLAIN: Final = b"p"
SERIAL: Final = b"s"
MERGING: Final = b"m"
KINDS: Final[dict[bytes, Literal["plain", "serial", "merging"]]] = {
    PLAIN: "plain",
    SERIAL: "serial",
    MERGING: "merging",
}
FIELD: Final = ""
"""The field that holds the value of a merging map's key. Its record is a map of fields, so that
values of two kinds never collide."""
_SHORT: Final = {bytes([0xA0 + size]): size for size in range(32)}
_WIDTHS: Final = {b"\xd9": 1, b"\xda": 2}


class KeyPlacement:
    """The owners of each partition in one view of the placement, prepared for fast lookups."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.epoch = view.epoch
        self._count = view.partitions
        # Sorted, because partitions with equal rows share one operation; the order of preference
        # does not matter here.
        self._owners: list[Owners] = [
            tuple(tuple(sorted(row)) for row in view.owners(partition))
            for partition in range(view.partitions)
        ]
        self.groups: tuple[Owners, ...] = tuple(dict.fromkeys(self._owners))
        """The distinct sets of owners."""
        self.copies = max(map(len, view.current.rows))
        """The number of owners of a key."""
        rows = [frozenset(row) for row in dict.fromkeys(view.current.rows)]
        moving = view.target is not None
        self._everywhere = frozenset() if moving else frozenset.intersection(*rows)

    def owns_all(self, node: int) -> bool:
        """Return True if a node owns every partition, as in a small cluster without moves."""
        return node in self._everywhere

    def place(self, encoded_key: bytes) -> bytes:
        """Return an encoded key with its partition in front, as owners store it."""
        return partition_of(encoded_key, self._count).to_bytes(2) + encoded_key

    def owners(self, key: bytes) -> Owners:
        """Return the owners of a key that `place` made. A majority of each row has to agree."""
        return self._owners[int.from_bytes(key[:2])]


def map_prefix(name: str, kind: bytes) -> bytes:
    """Return the prefix of all encoded keys of a map."""
    return kind + encode_key(name)


def name_of(encoded_key: bytes) -> str:
    """Return the map's name of an encoded key or of a map's prefix; empty for other bytes."""
    size = _SHORT.get(encoded_key[1:2], 0)
    # Longer strings in MessagePack have their length after the first byte, in 1 or 2 bytes.
    width = _WIDTHS.get(encoded_key[1:2], 0)
    if width:
        size = int.from_bytes(encoded_key[2 : 2 + width])
    name = encoded_key[2 + width : 2 + width + size]
    if len(name) < size:
        return ""
    try:
        text = name.decode()
    except UnicodeDecodeError:
        return ""
    return text if text and encoded_key.startswith(encode_key(text), 1) else ""


def map_of(encoded_key: bytes) -> bytes:
    """Return the beginning that all encoded keys of a map share. Invalid encoded keys have any."""
    width = _WIDTHS.get(encoded_key[1:2], 0)
    size = int.from_bytes(encoded_key[2 : 2 + width]) if width else _SHORT.get(encoded_key[1:2], 0)
    return encoded_key[: 2 + width + size]


def past(prefix: bytes) -> bytes:
    """Return a key after all stored keys with a prefix, and before all later ones."""
    return prefix.ljust(KEY_BYTES_MAX + 3, b"\xff")


def key_of(encoded_key: bytes) -> Key:
    """Decode a key. Raises `InvalidRequest` if the bytes are not an encoded key."""
    name = name_of(encoded_key)
    try:
        return decode_key(encoded_key[1 + len(encode_key(name)) :])
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InvalidRequest(f"{encoded_key!r:.100} is not a map's key") from error


def encoded_key_of(prefix: bytes, key: Key) -> bytes:
    """Encode a key. Raises `InvalidRequest`, and `LimitExceeded` if it is too long."""
    encoded_key = prefix + encode_key(key)
    if len(encoded_key) > KEY_BYTES_MAX:
        raise LimitExceeded(
            f"the key {key!r:.100} is {len(encoded_key)} bytes together with its map's name, but "
            f"the limit is {KEY_BYTES_MAX}"
        )
    return encoded_key
