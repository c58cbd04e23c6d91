"""Counts the keys that clients read and write, by map, so that one can see which map is busy."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from quorate.dht.keys import map_of, name_of
from quorate.dht.requests import (
    ChangeKey,
    GetKeys,
    JoinKey,
    MapRequest,
    MergeKey,
    PutKeys,
    ReadSerialKey,
    UpdateKey,
)
from quorate.runtime.monitoring.prometheus import Metric

MAPS_MAX: Final = 100
"""So many maps have a count of their own. The others share one, whose label is empty."""


class MapUsage:
    """The counts of one node."""

    def __init__(self) -> None:
        self._read = _KeyCounts()
        self._written = _KeyCounts()

    def note(self, request: MapRequest) -> None:
        """Count the keys of a valid request."""
        if isinstance(request, PutKeys):
            if request.encoded_keys:
                size = len(request.encoded_keys)
                self._written.add(request.encoded_keys[self._written.turn % size][0], size)
        elif isinstance(request, GetKeys):
            if request.encoded_keys:
                size = len(request.encoded_keys)
                self._read.add(request.encoded_keys[self._read.turn % size], size)
        elif isinstance(request, ReadSerialKey):
            self._read.add(request.encoded_key, 1)
        elif isinstance(request, ChangeKey | UpdateKey | MergeKey | JoinKey):
            self._written.add(request.encoded_key, 1)

    def forget(self, prefix: bytes) -> None:
        """Forget a map that was dropped, so that another one can have a count of its own."""
        self._read.forget(prefix)
        self._written.forget(prefix)

    def metrics(self) -> Iterator[Metric]:
        """Return the counts as metrics."""
        for what, counts in (("read", self._read), ("written", self._written)):
            yield Metric(
                f"quorate_map_keys_{what}_total",
                "counter",
                f"Keys that clients have {what} through this node, by map. "
                f"After {MAPS_MAX} maps, all others share an empty label.",
                [({"map": name}, count) for name, count in counts.by_name().items()],
            )


class _KeyCounts:
    """How many keys of each map were used.

    A request may have keys of several maps. To look at each key would take long, so one of them
    stands for all, another one each time (`turn`).
    """

    def __init__(self) -> None:
        self.turn = 0
        self._counts: dict[bytes, int] = {}

    def add(self, encoded_key: bytes, keys: int) -> None:
        """Count keys, for the map of one of them."""
        self.turn += 1
        beginning = map_of(encoded_key)
        if beginning not in self._counts and len(self._counts) >= MAPS_MAX:
            beginning = b""
        self._counts[beginning] = self._counts.get(beginning, 0) + keys

    def forget(self, prefix: bytes) -> None:
        """Remove the count of a map."""
        self._counts.pop(prefix, None)

    def by_name(self) -> dict[str, int]:
        """Return the counts by the maps' names, which maps of several kinds may share."""
        found: dict[str, int] = {}
        for beginning, count in self._counts.items():
            name = name_of(beginning)
            found[name] = found.get(name, 0) + count
        return found
