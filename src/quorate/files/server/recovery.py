"""Recovers the files of a lost cluster: copies the chunks that the node lacks from other survivors.

A chunk counts only if it matches its checksums. The entry of a file without a copy stays, with
its former nodes: the health reports it until it is removed or written again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from typing import Final

import msgspec

from quorate.errors import StorageFailed
from quorate.files.entries import (
    KEPT,
    OPEN,
    REMOVED_FROM,
    ROOT,
    Entry,
    Extent,
    Kind,
    content_of,
    encode_entry,
    extent_of,
    name_in,
)
from quorate.files.server.chunk_store import Claim, DiskChunks, Row, StoppedChunks
from quorate.files.server.disks import directories_of
from quorate.files.server.garbage_collector import entry_in
from quorate.files.server.health import label
from quorate.files.server.service import Place
from quorate.hosting.recovery import Damage, Loss, ServiceRecovery, StoppedNode, Survivors
from quorate.hosting.store_view import StoreState
from quorate.store.types import KeyValue, Put

FILES: Final = "files"
CHUNKS: Final = "chunks"
TABLE: Final = "table"
ROWS_AT_ONCE: Final = 256
"""How many copied chunks share one sync of the table."""


def recover_files(survivors: Survivors) -> ServiceRecovery:
    """Give the node every chunk that a survivor has. Raises DiskFull and StorageFailed."""
    own = survivors.own
    losses, puts = [], []
    wanted_chunks: dict[Place, tuple[StoppedChunks, Claim]] = {}
    with ExitStack() as opened:
        stores = {store: e for e in survivors.nodes if (store := _open(survivors, e, opened))}
        local = next((store for store, node in stores.items() if node is own), None)
        for path, version, entry in _all_files(survivors.newest.machine):
            lacking: dict[Place, tuple[int, ...]] = {}
            for extent in entry.extents:
                for chunk in range(extent.chunks):
                    place = extent.id, chunk
                    source = _source_of(place, stores)
                    if source is None:
                        lacking[place] = extent.holders(chunk)
                    elif source is not local:
                        wanted_chunks[place] = source, Claim(0, version.mod_revision, version.key)
            if lacking:
                damaged = {n.name for e, n in stores.items() if any(e.find(*at) for at in lacking)}
                losses.append(_loss(survivors, path, entry, lacking, damaged))
            extents = tuple(_with_node(each, own.node_id, lacking) for each in entry.extents)
            if extents != entry.extents:
                written = entry.written or version.mod_revision
                new = msgspec.structs.replace(entry, extents=extents, written=written)
                puts.append(Put(version.key, encode_entry(new), version.lease))
        if survivors.staging and wanted_chunks:
            if local is not None:
                local.close()  # a process can open a table only once
            _copy_chunks(survivors, wanted_chunks)
    return ServiceRecovery(losses, puts=puts)


def _open(survivors: Survivors, node: StoppedNode, opened: ExitStack) -> StoppedChunks | None:
    files, directory = node.ports.files, f"{node.directory}/{FILES}"
    if not files.list(f"{directory}/{TABLE}"):
        return None
    disks = directories_of(files, node.directory, node.name, survivors.disks)
    directories = (*disks, f"{directory}/{CHUNKS}")
    table = node.ports.tables(f"{directory}/{TABLE}")
    return opened.enter_context(closing(StoppedChunks(files, table, directories)))


def _all_files(machine: StoreState) -> Iterator[tuple[str, KeyValue, Entry]]:
    """Iterate over the files with their paths, also the removed ones that can be restored."""
    unread, seen = [(KEPT, ""), (OPEN, ""), (ROOT, "")], set()
    while unread:
        directory, above = unread.pop()
        inside = content_of(directory)
        for version in machine.history.live_ascending(inside.start, inside.end):
            entry, path = entry_in(version), above + name_in(version.key)
            if entry is None:
                continue
            if directory in (KEPT, OPEN):
                removed = entry.attributes.get(REMOVED_FROM, b"")
                path = f"(removed) {removed.decode('utf-8', 'surrogateescape')}"
            if entry.kind is Kind.FILE:
                yield label(path), version, entry
            elif entry.kind is Kind.DIRECTORY and entry.id not in seen:
                seen.add(entry.id)
                unread.append((entry.id, f"{path}/"))


def _source_of(place: Place, stores: Iterable[StoppedChunks]) -> StoppedChunks | None:
    """Return the first store whose copy of a chunk matches its checksums."""
    for store in stores:
        if found := store.find(*place):
            with suppress(StorageFailed):
                deque(store.pieces(*found), maxlen=0)
                return store
    return None


def _with_node(extent: Extent, node: int, lacking: dict[Place, tuple[int, ...]]) -> Extent:
    """Return an extent that lists the node for every chunk that it will have."""
    before = [extent.holders(chunk) for chunk in range(extent.chunks)]
    rows = [
        row if node in row or (extent.id, chunk) in lacking else (node,)
        for chunk, row in enumerate(before)
    ]
    return extent if rows == before else extent_of(extent.id, extent.size, rows)


def _loss(
    survivors: Survivors,
    path: str,
    entry: Entry,
    lacking: dict[Place, tuple[int, ...]],
    damaged: set[str],
) -> Loss:
    chunks = sum(each.chunks for each in {each.id: each for each in entry.extents}.values())
    holders = {node for row in lacking.values() for node in row}
    damage, text = Damage.MISSING, f"the file {path!r} has no intact copy"
    if len(lacking) < chunks:
        damage = Damage.INCOMPLETE
        text = f"the file {path!r} lacks {len(lacking)} of its {chunks} chunks"
    if damaged:
        text += f" (damaged on {', '.join(sorted(damaged))})"
    if given := sorted({e.name for e in survivors.nodes if e.node_id in holders} - damaged):
        text += f" (is a --files-disk of {', '.join(given)} missing?)"
    return Loss(FILES, path, damage, text, survivors.absent(holders), len(lacking) / chunks)


def _copy_chunks(survivors: Survivors, wanted: dict[Place, tuple[StoppedChunks, Claim]]) -> None:
    ports, own = survivors.ports, survivors.own
    directory = f"{own.directory}/{FILES}"
    disks = directories_of(ports.files, own.directory, own.name, survivors.disks)
    ports.files.make_directory(directory)
    table = ports.tables(f"{directory}/{TABLE}")
    directories = (*disks, f"{directory}/{CHUNKS}")
    with closing(DiskChunks(ports.files, table, directories, len(disks) or 1)) as store:
        rows: list[tuple[bytes, int, Row]] = []
        for place, (source, claim) in wanted.items():
            found = source.find(*place)
            if found is None:
                raise StorageFailed(f"the chunk {place[0].hex()}-{place[1]} has disappeared")
            row, path = found
            if path:
                for offset, data in source.pieces(row, path):
                    store.write(*place, offset, data)
                store.finish(*place)
            rows.append((*place, msgspec.structs.replace(row, claim=claim)))
            if len(rows) == ROWS_AT_ONCE:
                store.add(rows)
                rows = []
        store.add(rows)
