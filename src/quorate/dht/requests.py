"""Requests of clients about maps, and the nodes' responses.

They are MessagePack arrays. One request can have many keys: a client sends all keys of one turn of
its event loop together. An "encoded key" is a key with the kind and the name of its map before it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.dht.functions import ValueEncoding
from quorate.kv.requests import Failed
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.paxos import Operation
from quorate.runtime.ports import PREFIX_BYTES

LISTING_VERSION: Final = 2
"""The version of the service since which maps can be listed and dropped."""
LEFT_BEHIND: Final = -1
"""In a request's field `move`: the client asks for the nodes even if the maps are elsewhere. A
positive number there is that of the move that sends the request. Older nodes ignore the field."""


def needs_upgrade(what: str, names: Sequence[str]) -> str:
    """Return the refusal of something that these members, or unknown ones, can't do."""
    older = ", ".join(names) or "the older ones"
    return f"{what} requires all nodes to run the new release: upgrade {older} first"


class PutKeys(msgspec.Struct, frozen=True, array_like=True, tag=200):
    """Writes encoded keys. The value None deletes an encoded key; a time of 0 means for ever."""

    id: int
    level: MapConsistency
    encoded_keys: tuple[tuple[bytes, bytes | None, int, int], ...]
    """Each encoded key with its value, its time to live, and how long it may go unread (both in
    ms)."""
    move: int = 0
    above: int = 0
    """The writes get a greater hybrid time than this: the `upto` of an earlier try."""
    upto: int = 0
    """They get no greater one than this, or the answer is `PutTooLate`; 0: any. Older nodes ignore
    both fields."""
    epoch: int = 0


class GetKeys(msgspec.Struct, frozen=True, array_like=True, tag=201):
    """Reads encoded keys."""

    id: int
    level: MapConsistency
    encoded_keys: tuple[bytes, ...]
    takes_part: bool = False
    """Whether the answer may have only the first values. Older nodes ignore it."""
    move: int = 0


class ChangeKey(msgspec.Struct, frozen=True, array_like=True, tag=202):
    """Writes a key of a serial map. A retried request writes once, and gets the same answer."""

    id: int
    operation: Operation
    encoded_key: bytes
    value: bytes | None
    ttl_ms: int = 0
    expected: tuple[bytes | None] | None = None
    """The value that the encoded key must have for the write to happen; None: any value."""
    move: int = 0
    epoch: int = 0


class UpdateKey(msgspec.Struct, frozen=True, array_like=True, tag=218):
    """Runs a function that changes a key of a serial map. Retried requests change it once."""

    id: int
    operation: Operation
    encoded_key: bytes
    function: str
    arguments: bytes
    """The function's arguments: a list in MessagePack."""
    form: ValueEncoding
    shape: bytes = b""
    """What the new value must look like (`dht.shapes`). Older nodes skip this field."""
    epoch: int = 0


class ResolveKey(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=205):
    """Asks if an operation was applied. If it was not, it never will be."""

    id: int
    operation: Operation
    encoded_key: bytes


class ReadSerialKey(msgspec.Struct, frozen=True, array_like=True, tag=203):
    """Reads an encoded key of a serial map (linearizable)."""

    id: int
    encoded_key: bytes
    move: int = 0


class ScanKeys(msgspec.Struct, frozen=True, array_like=True, tag=204):
    """Reads the next page of encoded keys that begin with `prefix`, in each of some partitions."""

    id: int
    level: MapConsistency
    prefix: bytes
    pages: tuple[tuple[int, bytes], ...]
    """Each partition with the encoded key after which to begin."""
    move: int = 0


class AskMaps(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=206):
    """Asks for the status of the maps on this node."""

    id: int


class RepairMaps(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=207):
    """Repairs some partitions now: makes all their owners store the same records."""

    id: int
    partitions: tuple[int, ...]


class MergeKey(msgspec.Struct, frozen=True, array_like=True, tag=208):
    """Changes a merging value by an encoded operation of `protocol.crdt`."""

    id: int
    level: MapConsistency
    encoded_key: bytes
    change: bytes


class JoinKey(msgspec.Struct, frozen=True, array_like=True, tag=219):
    """Merges the saved state of a merging value into the current one."""

    id: int
    level: MapConsistency
    encoded_key: bytes
    state: bytes
    epoch: int = 0


class FindKeys(msgspec.Struct, frozen=True, array_like=True, tag=220):
    """Reads the next encoded keys for which a function returns a value (secondary index)."""

    id: int
    prefix: bytes
    function: str
    form: ValueEncoding
    value: bytes
    """The value, encoded as keys are."""
    after: bytes
    """`Page.last` of the page before, empty for the first page."""


class AskChanges(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=209):
    """Asks for changes of encoded keys with a prefix. The node answers when there are any."""

    id: int
    listener: int
    """A random number that identifies the listener."""
    prefix: bytes
    heard: int
    """The number of the last answer that arrived, 0 if there was none."""
    wait_ms: int
    """The node answers after this time even if nothing changed."""


class ListMaps(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=221):
    """Asks for the maps with entries that the user may read, or about the prefix `only`."""

    id: int
    only: bytes = b""
    move: int = 0


class DropMap(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=222):
    """Deletes the map with this prefix. Only the leader of the store can."""

    id: int
    prefix: bytes
    move: int = 0
    epoch: int = 0


FencedWrite: TypeAlias = PutKeys | ChangeKey | UpdateKey | JoinKey | DropMap
"""The writes that clients send again. If the map was dropped after their `epoch`, the answer is
`DroppedSince`. Older clients send no epoch, and older nodes ignore it."""

MapRequest: TypeAlias = (
    PutKeys
    | GetKeys
    | ChangeKey
    | ResolveKey
    | ReadSerialKey
    | ScanKeys
    | AskMaps
    | RepairMaps
    | MergeKey
    | AskChanges
    | UpdateKey
    | JoinKey
    | FindKeys
    | ListMaps
    | DropMap
)
REQUESTS = (
    PutKeys,
    GetKeys,
    ChangeKey,
    ResolveKey,
    ReadSerialKey,
    ScanKeys,
    AskMaps,
    RepairMaps,
    MergeKey,
    AskChanges,
    UpdateKey,
    JoinKey,
    FindKeys,
    ListMaps,
    DropMap,
)


class Version(NamedTuple):
    """The version of a value. For any one key, later writes have greater versions."""

    time: int
    node: int


NEVER: Final = Version(0, 0)


class Found(NamedTuple):
    """An encoded key's value, None if it was deleted or has expired, and its version."""

    value: bytes | None
    version: Version
    expires_ms: int = 0
    """When it expires, in Unix milliseconds; 0: never."""
    idle_ms: int = 0
    """How long it may go unread before it expires; 0: for ever."""

    @property
    def ends(self) -> bool:
        """Whether it expires."""
        return self.expires_ms > 0 or self.idle_ms > 0


class KeysPut(msgspec.Struct, frozen=True, array_like=True, tag=210):
    """All encoded keys were written. Has one version for all, or one for each."""

    id: int
    versions: tuple[Version, ...]
    arrived_ms: int = 0
    """When a `PutKeys` has arrived, by the nodes' clocks. 0 from older nodes."""


class PutTooLate(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=225):
    """A write needs a greater time than its request allows. Some keys may have been written."""

    id: int
    now_ms: int
    next_time: int
    """The least hybrid time that the node can give."""


class KeysFound(msgspec.Struct, frozen=True, array_like=True, tag=211):
    """The encoded keys' values, or the first ones; None for one that was never written."""

    id: int
    found: tuple[Found | None, ...]


class KeyChanged(msgspec.Struct, frozen=True, array_like=True, tag=212):
    """Whether the change was made, and the version that it created."""

    id: int
    applied: bool
    version: Version
    result: bytes = b""
    """The function's result, in MessagePack."""


class Page(msgspec.Struct, frozen=True, array_like=True):
    """The next encoded keys of a partition with their values; `more` if others may follow."""

    encoded_keys: tuple[tuple[bytes, bytes], ...]
    last: bytes
    more: bool
    ends: tuple[tuple[int, int, int], ...] = ()
    """For each encoded key that expires: its index in `encoded_keys`, `expires_ms` and
    `idle_ms`."""


def page_of(keys: Sequence[bytes], values: Sequence[Found | None], *, more: bool) -> Page:
    """Make a page of some keys of a partition, without those that have no value now."""
    encoded_keys: list[tuple[bytes, bytes]] = []
    ends: list[tuple[int, int, int]] = []
    for key, found in zip(keys, values, strict=True):
        if found is None or found.value is None:
            continue
        if found.ends:
            ends.append((len(encoded_keys), found.expires_ms, found.idle_ms))
        encoded_keys.append((key[PREFIX_BYTES:], found.value))
    return Page(tuple(encoded_keys), keys[-1][PREFIX_BYTES:], more, tuple(ends))


class KeysScanned(msgspec.Struct, frozen=True, array_like=True, tag=213):
    """A page for each partition."""

    id: int
    pages: tuple[Page, ...]


class MapsStatus(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=214):
    """The status of the maps on one node; the counters begin at its start."""

    id: int
    partitions: int
    table_bytes: int
    """The size on disk, without the part that is still only in the log."""
    repaired: int
    """How many records differed between owners and were repaired."""
    copied_bytes: int
    """How many bytes were copied to this node with partitions that moved here."""
    version: int = 1
    """That of the service on this node."""
    older: tuple[str, ...] = ()
    """The names of the members that are known to have an older one."""
    move: int | None = None
    """The move that has locked the maps, as this node knows; 0: none. None from older nodes."""


class MapsRepaired(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=215):
    """The number of partitions whose owners all store the same now."""

    id: int
    agreed: int


class ChangedKeys(msgspec.Struct, frozen=True, array_like=True, tag=216):
    """The encoded keys that this node stored since its last answer, each with its newest value."""

    id: int
    number: int
    """Counts the answers to one listener."""
    copies: int
    """How many owners each key has."""
    missed: bool
    """Earlier changes may be missing: this is the first answer, or there were too many."""
    encoded_keys: tuple[tuple[bytes, Found], ...]
    dropped: int = 0
    """The epoch at which the map was last dropped while the listener was known."""
    last_drop: int | None = None
    """The epoch of the last drop of any map that this node has applied. None from older nodes."""


class MapsListed(msgspec.Struct, frozen=True, array_like=True, tag=223):
    """The prefixes of the maps."""

    id: int
    prefixes: tuple[bytes, ...]


class MapDropped(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=224):
    """No quorum has anything of the map from before this epoch."""

    id: int
    epoch: int


class DroppedSince(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=226):
    """A write was not made: its map may have been dropped after its epoch. This is the new one."""

    id: int
    epoch: int


MapResponse: TypeAlias = (
    KeysPut
    | PutTooLate
    | KeysFound
    | KeyChanged
    | KeysScanned
    | MapsStatus
    | MapsRepaired
    | ChangedKeys
    | MapsListed
    | MapDropped
    | DroppedSince
    | Failed
)
