"""Encodes the keys of maps, and finds the nodes that own a key.

A cell is a key as clients send it: the kind of its map, the map's name, the key. Owners store it
under its partition's number, followed by the cell.
"""

from __future__ import annotations

from typing import Final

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
PLAIN: Final = b"p"
SERIAL: Final = b"s"
MERGING: Final = b"m"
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

    def place(self, cell: bytes) -> bytes:
        """Return the key under which owners store a cell: its partition, then the cell."""
        return partition_of(cell, self._count).to_bytes(2) + cell

    def owners(self, key: bytes) -> Owners:
        """Return the owners of a key that `place` made. A majority of each row has to agree."""
        return self._owners[int.from_bytes(key[:2])]


def cell_prefix(name: str, kind: bytes) -> bytes:
    """Return the prefix of all cells of a map."""
    return kind + encode_key(name)


def name_of(cell: bytes) -> str:
    """Return the map's name of a cell or of a map's prefix; empty for other bytes."""
    size = _SHORT.get(cell[1:2], 0)
    # Longer strings in MessagePack have their length after the first byte, in 1 or 2 bytes.
    width = _WIDTHS.get(cell[1:2], 0)
    if width:
        size = int.from_bytes(cell[2 : 2 + width])
    name = cell[2 + width : 2 + width + size]
    if len(name) < size:
        return ""
    try:
        text = name.decode()
    except UnicodeDecodeError:
        return ""
    return text if text and cell.startswith(encode_key(text), 1) else ""


def map_of(cell: bytes) -> bytes:
    """Return the beginning that all cells of a map share. Invalid cells have any."""
    width = _WIDTHS.get(cell[1:2], 0)
    size = int.from_bytes(cell[2 : 2 + width]) if width else _SHORT.get(cell[1:2], 0)
    return cell[: 2 + width + size]


def key_of(cell: bytes) -> Key:
    """Return the key of a cell. Raises `InvalidRequest` if the bytes are not a cell."""
    name = name_of(cell)
    try:
        return decode_key(cell[1 + len(encode_key(name)) :])
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InvalidRequest(f"{cell!r:.100} is not a map's key") from error


def cell_of(prefix: bytes, key: Key) -> bytes:
    """Return the cell of a key. Raises `InvalidRequest`, and `LimitExceeded` if it is too long."""
    cell = prefix + encode_key(key)
    if len(cell) > KEY_BYTES_MAX:
        raise LimitExceeded(
            f"the key {key!r:.100} has {len(cell)} bytes with its map's name, "
            f"the limit is {KEY_BYTES_MAX}"
        )
    return cell
