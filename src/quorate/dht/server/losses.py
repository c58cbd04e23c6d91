"""The markers of maps that a recovery left incomplete, and the reads that they refuse.

A key that is lost looks like one that was never written. So each incomplete map gets a key in the
store. Until the map is dropped or that key is deleted, the health reports it, and its lost
partitions can't be read.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Final

import msgspec

from quorate.dht.keys import KINDS, map_of, name_of
from quorate.dht.requests import (
    ChangeKey,
    FindKeys,
    GetKeys,
    MapRequest,
    ReadSerialKey,
    ScanKeys,
    UpdateKey,
)
from quorate.hosting.recovery import LOST
from quorate.hosting.store_view import StoreState
from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol.placement import partition_of
from quorate.store.types import KeyValue, prefix_end

LOST_MAPS: Final = LOST + b"maps/"
UNKNOWN: Final = "*"
"""In the place of a name: the maps of which no entry is left."""
LOST_WHOLE: Final = LOST_MAPS + UNKNOWN.encode()


class Gap(msgspec.Struct, frozen=True):
    """The last line of a marker, as JSON. Markers of earlier releases lack it."""

    partitions: frozenset[int] = frozenset()
    but: frozenset[bytes] = frozenset()
    """In `LOST_WHOLE`: the prefixes of the maps that got a marker of their own."""


def loss_key(prefix: bytes) -> bytes:
    """Return the key that records that the map with this prefix is incomplete."""
    return LOST_MAPS + f"{KINDS.get(prefix[:1])}/{name_of(prefix)}".encode()


def marker(text: str, gap: Gap) -> bytes:
    """Return the value of such a key."""
    return text.encode() + b"\n" + msgspec.json.encode(gap, order="deterministic")


def incomplete_maps(machine: StoreState) -> list[str]:
    """Return the names of the maps that recoveries left incomplete, and perhaps `UNKNOWN`."""
    found = machine.history.live_ascending(LOST_MAPS, prefix_end(LOST_MAPS))
    names = (each.key.removeprefix(LOST_MAPS).decode(errors="replace") for each in found)
    return sorted({name.partition("/")[2] or UNKNOWN for name in names})


def lost_partitions(keys: Mapping[bytes, KeyValue], prefix: bytes) -> tuple[bytes, frozenset[int]]:
    """Return the marker that covers a map, and the partitions that it lacks, if any."""
    for key in (loss_key(prefix), LOST_WHOLE) if prefix else (LOST_WHOLE,):
        if (found := keys.get(key)) is not None and prefix not in (gap := _gap(found.value)).but:
            return key, gap.partitions
    return b"", frozenset()


def refusal_if_lost(request: MapRequest, machine: StoreState, partitions: int) -> Refusal | None:
    """Return the refusal of a request whose answer would pass a lost entry off as missing."""
    for prefix, partition in _reads(request, partitions):
        key, lost = lost_partitions(machine.history.live, prefix)
        if partition in lost:
            return Refusal(
                RefusalCode.UNAVAILABLE,
                f"a recovery may have lost entries of the map {name_of(prefix)!r}: restore it, or "
                f"accept that by deleting the key {key.decode()}",
            )
    return None


def _reads(request: MapRequest, partitions: int) -> Iterator[tuple[bytes, int]]:
    """Yield the maps and partitions on which the answer to a request depends."""
    if isinstance(request, GetKeys):
        yield from ((map_of(key), partition_of(key, partitions)) for key in request.encoded_keys)
    elif isinstance(request, ScanKeys):
        yield from ((map_of(request.prefix), partition) for partition, _ in request.pages)
    elif isinstance(request, FindKeys):
        yield from ((map_of(request.prefix), partition) for partition in range(partitions))
    elif isinstance(request, ReadSerialKey | UpdateKey) or (
        isinstance(request, ChangeKey) and request.expected is not None
    ):
        yield map_of(request.encoded_key), partition_of(request.encoded_key, partitions)


@lru_cache(maxsize=256)
def _gap(value: bytes) -> Gap:
    with suppress(msgspec.MsgspecError, UnicodeDecodeError):
        return msgspec.json.decode(value.rpartition(b"\n")[2], type=Gap)
    return Gap()
