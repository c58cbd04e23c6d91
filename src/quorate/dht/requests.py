"""Requests of clients about maps, and the nodes' responses.

They are MessagePack arrays. One request can have many keys: a client sends all keys of one turn of
its event loop together. A "cell" is a key with the kind and the name of its map before it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.dht.functions import Form
from quorate.kv.requests import Failed
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.paxos import Operation
from quorate.runtime.storage import PREFIX_BYTES


class PutCells(msgspec.Struct, frozen=True, array_like=True, tag=200):
    """Writes cells. The value None deletes a cell; a time of 0 means for ever."""

    id: int
    level: MapConsistency
    cells: tuple[tuple[bytes, bytes | None, int, int], ...]
    """Each cell with its value, its time to live, and how long it may go unread (both in ms)."""


class GetCells(msgspec.Struct, frozen=True, array_like=True, tag=201):
    """Reads cells."""

    id: int
    level: MapConsistency
    cells: tuple[bytes, ...]


class ChangeCell(msgspec.Struct, frozen=True, array_like=True, tag=202):
    """Writes a cell of a serial map. A repeated request writes once, and gets the same answer."""

    id: int
    operation: Operation
    cell: bytes
    value: bytes | None
    ttl_ms: int = 0
    expected: tuple[bytes | None] | None = None
    """The value that the cell must have for the write to happen; None: any value."""


class UpdateCell(msgspec.Struct, frozen=True, array_like=True, tag=218):
    """Runs a function that changes a cell of a serial map. Repeated requests change it once."""

    id: int
    operation: Operation
    cell: bytes
    function: str
    arguments: bytes
    """The function's arguments: a list in MessagePack."""
    form: Form
    shape: bytes = b""
    """What the new value must look like (`dht.shapes`). Older nodes skip this field."""


class SettleCell(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=205):
    """Asks if an operation was applied. If it was not, it never will be."""

    id: int
    operation: Operation
    cell: bytes


class ReadCell(msgspec.Struct, frozen=True, array_like=True, tag=203):
    """Reads a cell of a serial map (linearizable)."""

    id: int
    cell: bytes


class ScanCells(msgspec.Struct, frozen=True, array_like=True, tag=204):
    """Reads the next page of cells that begin with `prefix`, in each of some partitions."""

    id: int
    level: MapConsistency
    prefix: bytes
    pages: tuple[tuple[int, bytes], ...]
    """Each partition with the cell after which to begin."""


class AskMaps(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=206):
    """Asks for the status of the maps on this node."""

    id: int


class RepairMaps(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=207):
    """Repairs some partitions now: makes all their owners store the same records."""

    id: int
    partitions: tuple[int, ...]


class MergeCell(msgspec.Struct, frozen=True, array_like=True, tag=208):
    """Changes a merging value by an encoded operation of `protocol.crdt`."""

    id: int
    level: MapConsistency
    cell: bytes
    change: bytes


class JoinCell(msgspec.Struct, frozen=True, array_like=True, tag=219):
    """Merges the saved state of a merging value into the current one."""

    id: int
    level: MapConsistency
    cell: bytes
    state: bytes


class FindCells(msgspec.Struct, frozen=True, array_like=True, tag=220):
    """Reads the next cells for which a function returns a value (secondary index)."""

    id: int
    prefix: bytes
    function: str
    form: Form
    value: bytes
    """The value, encoded as keys are."""
    after: bytes
    """`Page.last` of the page before, empty for the first page."""


class AskChanges(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=209):
    """Asks for changes of cells with a prefix. The node answers when there are any."""

    id: int
    listener: int
    """A random number that identifies the listener."""
    prefix: bytes
    heard: int
    """The number of the last answer that arrived, 0 if there was none."""
    wait_ms: int
    """The node answers after this time even if nothing changed."""


MapRequest: TypeAlias = (
    PutCells
    | GetCells
    | ChangeCell
    | SettleCell
    | ReadCell
    | ScanCells
    | AskMaps
    | RepairMaps
    | MergeCell
    | AskChanges
    | UpdateCell
    | JoinCell
    | FindCells
)
REQUESTS = (
    PutCells,
    GetCells,
    ChangeCell,
    SettleCell,
    ReadCell,
    ScanCells,
    AskMaps,
    RepairMaps,
    MergeCell,
    AskChanges,
    UpdateCell,
    JoinCell,
    FindCells,
)


class Version(NamedTuple):
    """The version of a value: of one key, later writes have greater versions."""

    time: int
    node: int


NEVER: Final = Version(0, 0)


class Found(NamedTuple):
    """A cell's value, None if it was deleted or has expired, and its version."""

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


class CellsPut(msgspec.Struct, frozen=True, array_like=True, tag=210):
    """All cells were written. Has one version for all, or one for each."""

    id: int
    versions: tuple[Version, ...]


class CellsFound(msgspec.Struct, frozen=True, array_like=True, tag=211):
    """The cells' values; None for a cell that was never written."""

    id: int
    found: tuple[Found | None, ...]


class CellChanged(msgspec.Struct, frozen=True, array_like=True, tag=212):
    """Whether the change was made, and the version that it created."""

    id: int
    applied: bool
    version: Version
    result: bytes = b""
    """The function's result, in MessagePack."""


class Page(msgspec.Struct, frozen=True, array_like=True):
    """The next cells of a partition with their values; `more` if others may follow."""

    cells: tuple[tuple[bytes, bytes], ...]
    last: bytes
    more: bool
    ends: tuple[tuple[int, int, int], ...] = ()
    """For each cell that expires: its index in `cells`, `expires_ms` and `idle_ms`."""


def page_of(keys: Sequence[bytes], values: Sequence[Found | None], *, more: bool) -> Page:
    """Make a page of some keys of a partition, without those that have no value now."""
    cells: list[tuple[bytes, bytes]] = []
    ends: list[tuple[int, int, int]] = []
    for key, found in zip(keys, values, strict=True):
        if found is None or found.value is None:
            continue
        if found.ends:
            ends.append((len(cells), found.expires_ms, found.idle_ms))
        cells.append((key[PREFIX_BYTES:], found.value))
    return Page(tuple(cells), keys[-1][PREFIX_BYTES:], more, tuple(ends))


class CellsScanned(msgspec.Struct, frozen=True, array_like=True, tag=213):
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


class MapsRepaired(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=215):
    """The number of partitions whose owners all store the same now."""

    id: int
    agreed: int


class ChangedCells(msgspec.Struct, frozen=True, array_like=True, tag=216):
    """The cells that this node stored since its last answer, each with its newest value."""

    id: int
    number: int
    """Counts the answers to one listener."""
    copies: int
    """How many owners each key has."""
    missed: bool
    """Earlier changes may be missing: this is the first answer, or there were too many."""
    cells: tuple[tuple[bytes, Found], ...]


MapResponse: TypeAlias = (
    CellsPut
    | CellsFound
    | CellChanged
    | CellsScanned
    | MapsStatus
    | MapsRepaired
    | ChangedCells
    | Failed
)
