"""Turns the inventory of files, and the copies that nodes have lost, into replica sets."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from quorate.files.entries import Entry
from quorate.files.server.garbage_collector import SLICE
from quorate.files.server.inventory import Group, Inventory, Replicas
from quorate.files.server.service import Place
from quorate.hosting.status import ReplicaSet, ServiceStatus

Chunk: TypeAlias = tuple[Replicas, Replicas]
"""The nodes that should have a chunk, and those of them that have lost it."""
NEW_FILES: Final = "/"
"""In the place of a top directory, which can't have this name: the files still to be written."""


def for_new_files(holders: Sequence[int], copies: int) -> ReplicaSet:
    """Return which nodes a write needs: any holder can stand in. It guards no removal."""
    return ReplicaSet(NEW_FILES, tuple(holders), 0, copies // 2 + 1, 0, 0, count=0)


def chunk_name(place: Place) -> bytes:
    """Return what a node's status calls a chunk."""
    return place[0] + place[1].to_bytes(4)


def label(top: str) -> str:
    """Return the name of a top directory in reports, which must be UTF-8."""
    return top.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")


class ReplicaCount:
    """One count of all files. A file counts once, where its worst chunk is.

    `wanted` returns the number of copies for a top directory. `holders` may have chunks.
    """

    def __init__(
        self,
        statuses: Mapping[int, ServiceStatus],
        wanted: Callable[[str], int],
        holders: Sequence[int],
    ) -> None:
        self._statuses = statuses
        self._wanted = wanted
        self._holders = tuple(holders)
        self._counts: Counter[tuple[str, Chunk]] = Counter()
        self._empty = 0

    async def run(
        self, inventory: Inventory, entry_at: Callable[[bytes], Entry | None]
    ) -> list[ReplicaSet]:
        """Return the replica sets. The inventory must not change meanwhile."""
        apart: Counter[Group] = Counter()
        for key in dict.fromkeys(key for each in self._statuses.values() for key in each.lost):
            group, entry = inventory.group_of(key), entry_at(key)
            if group is not None and entry is not None:
                apart[group] += 1
                self._add(group.top, self._chunks_of(key, entry), 1)
        for number, (group, files) in enumerate(inventory.groups.items(), 1):
            if count := files - apart[group]:
                self._add(group.top, [(each, ()) for each in group.replicas], count)
            if not number % SLICE:
                await asyncio.sleep(0)
        sets = [self._set(top, chunk, count) for (top, chunk), count in self._counts.items()]
        if self._empty:
            # Any node can serve an empty file.
            sets.append(ReplicaSet("", self._holders, 0, 1, 0, 0, self._empty))
        return sets

    def _chunks_of(self, key: bytes, entry: Entry) -> Iterable[Chunk]:
        lost = {node: set(each.lost.get(key, ())) for node, each in self._statuses.items()}
        for extent in entry.extents:
            for chunk in range(extent.chunks):
                name, nodes = chunk_name((extent.id, chunk)), tuple(sorted(extent.holders(chunk)))
                yield nodes, tuple(node for node in nodes if name in lost.get(node, ()))

    def _add(self, top: str, chunks: Iterable[Chunk], count: int) -> None:
        name, statuses = label(top), self._statuses

        def usable(chunk: Chunk) -> int:
            up = (node for node in chunk[0] if node in statuses and node not in chunk[1])
            return sum(not statuses[node].fault(name) for node in up)

        ordered = sorted(chunks, key=usable)
        self._empty += 0 if ordered else count
        for place, chunk in enumerate(ordered):
            self._counts[top, chunk] += 0 if place else count

    def _set(self, top: str, chunk: Chunk, count: int) -> ReplicaSet:
        wanted = self._wanted(top)
        keep = max(1, min(wanted // 2 + 1, wanted - 1))
        # Without a count it only guards removals: the file's worst chunk speaks for its health.
        judged = (wanted, 1) if count else (0, 0)
        return ReplicaSet(label(top), chunk[0], *judged, keep, 1, count, lost=chunk[1])
