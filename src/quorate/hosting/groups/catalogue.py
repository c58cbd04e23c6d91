"""The list of all groups of one kind: each one's number, and the nodes that hold it.

It is a register of the store's replicated state, so all nodes agree on it. This module only
computes.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Container, Mapping, Sequence
from typing import Final

import msgspec

from quorate.protocol.placement import PlacedNode, choose

FIRST_GROUP: Final = 16
"""The lowest number of a group in a catalogue. The store and the maps have lower ones."""
GENERATION: Final = 1 << 40
"""The log of a group that replaces another one begins so much higher, above all of its indexes."""


class Place(msgspec.Struct, array_like=True, frozen=True):
    """Where one group is."""

    group: int
    founders: tuple[int, ...]
    """The nodes that began the group together. Nodes that join later learn from them."""
    nodes: tuple[int, ...]
    """The nodes that shall hold it. Its members become these, one change at a time."""
    copies: int = 0
    """Its own number of copies; 0: that of the cluster."""
    start: int = 0
    """The index that the files stand for with which it began; 0 if it began empty."""
    former: tuple[int, ...] = ()
    """The founders that have left, while others stay. The log begins with these members too."""

    @property
    def preferred_leader(self) -> int:
        """The node that should lead, or 0. Groups with consecutive numbers get different ones."""
        return self.nodes[self.group % len(self.nodes)] if self.nodes else 0


class Staged(msgspec.Struct, array_like=True, frozen=True):
    """A group that is getting its first files. See `staging.py`."""

    token: int
    """A random number of the client that sends them."""
    place: Place


class Catalogue(msgspec.Struct, array_like=True, frozen=True):
    """All groups by name."""

    places: dict[str, Place] = {}
    deleted: tuple[tuple[int, int], ...] = ()
    """The numbers of deleted groups, as sorted ranges that include their ends.

    A node deletes its copy because it is named here, and never because it is missing above.
    """
    staged: dict[str, Staged] = {}
    """By the name that each shall get."""

    def with_places(self, places: Mapping[str, Place]) -> Catalogue:
        """Return the catalogue with new or changed groups."""
        return Catalogue({**self.places, **places}, self.deleted, self.staged)

    def without(self, name: str) -> Catalogue:
        """Return the catalogue in which a group is deleted."""
        places = dict(self.places)
        return self._deleting(places.pop(name), places, self.staged)

    def with_staged(self, name: str, new: Staged | None) -> Catalogue:
        """Return the catalogue with another staged group for a name, or none."""
        staged = dict(self.staged)
        old = staged.pop(name, None)
        if new is not None:
            staged[name] = new
        return self._deleting(old.place if old else None, self.places, staged)

    def published(self, name: str) -> Catalogue:
        """Return the catalogue in which a staged group has taken its name."""
        staged = dict(self.staged)
        new, old = staged.pop(name).place, self.places.get(name)
        new = msgspec.structs.replace(new, copies=old.copies if old else 0)
        return self._deleting(old, {**self.places, name: new}, staged)

    def _deleting(
        self, old: Place | None, places: dict[str, Place], staged: dict[str, Staged]
    ) -> Catalogue:
        if old is None:
            return Catalogue(places, self.deleted, staged)
        group = old.group
        live = sorted(e.group for e in (*places.values(), *(s.place for s in staged.values())))
        ranges: list[tuple[int, int]] = []
        # Numbers are never used again, so that ranges without a live group between them can merge.
        for first, last in sorted((*self.deleted, (group, group))):
            if ranges and bisect_right(live, ranges[-1][1]) == bisect_right(live, first):
                first = ranges.pop()[0]  # noqa: PLW2901  the merged range
            ranges.append((first, last))
        return Catalogue(places, tuple(ranges), staged)

    def is_deleted(self, group: int) -> bool:
        """Return whether a group was deleted."""
        after = bisect_right(self.deleted, group, key=lambda each: each[0])
        return after > 0 and group <= self.deleted[after - 1][1]


encode_catalogue = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Catalogue).decode


def decode_catalogue(encoded: bytes) -> Catalogue:
    """Return the catalogue in a register. That is empty at first, and after a restore."""
    return _decode(encoded) if encoded else Catalogue()


class Plan:
    """Places groups on `holders`, of which only the `available` ones can take new copies now.

    `members` are all nodes of the cluster, and `copies` is its setting.
    """

    def __init__(
        self,
        catalogue: Catalogue,
        holders: Sequence[PlacedNode],
        *,
        members: Container[int],
        available: Collection[int],
        copies: int,
    ) -> None:
        self._holders = holders
        self._members = members
        self._available = available
        self._copies = copies
        self._load = Counter(node for each in catalogue.places.values() for node in each.nodes)
        self._load.update(node for e in catalogue.staged.values() for node in e.place.nodes)
        self._fine: set[tuple[tuple[int, ...], int]] = set()
        """Nodes and counts that need no change. Thousands of groups have few different ones."""

    def new(self, group: int, copies: int = 0, start: int = 0) -> Place:
        """Return the place of a new group."""
        count = copies or self._copies
        nodes = self._choose(count, (), self._available)
        # A node that is down for now founds the group too, if there is no other.
        everybody = [each.identifier for each in self._holders]
        if len(nodes) < min(count, len(everybody)):
            nodes = self._choose(count, nodes, everybody)
        return Place(group, nodes, nodes, copies, start)

    def step(self, place: Place, start: Sequence[int], broken: Container[int]) -> Place:
        """Return a group's place after its next step from the nodes `start`, or `place` itself.

        Nodes whose copy is `broken` leave first, and may get a new copy in a later step.
        """
        count = place.copies or self._copies
        good = tuple(node for node in start if node in self._members and node not in broken)
        if not good or (good == place.nodes and (good, count) in self._fine):
            return place
        after = good
        if not any(node in broken for node in start):
            after = self._choose(count, good, self._available)
            # A drained node stays until another one can take its copy, and so does one source.
            leaving = [node for node in good if node not in after]
            lacking = min(count, len(self._holders)) - len(after)
            after = tuple(sorted((*after, *leaving[: max(lacking, len(leaving) == len(good))])))
        if after == place.nodes:
            if good == after:
                self._fine.add((good, count))
            return place
        founders = tuple(node for node in place.founders if node in after and node in good)
        former = sorted({*place.former, *place.founders}.difference(founders)) if founders else ()
        return Place(place.group, founders, after, place.copies, place.start, tuple(former))

    def is_up(self, place: Place) -> bool:
        """Return whether all nodes of a group are available."""
        return all(node in self._available for node in place.nodes)

    def take(self, before: Place, after: Place) -> None:
        """Count a step that is taken, so that the next groups go to other nodes."""
        self._load.subtract(before.nodes)
        self._load.update(after.nodes)

    def _choose(
        self, count: int, keep: Sequence[int], available: Container[int]
    ) -> tuple[int, ...]:
        return choose(self._holders, count, keep=keep, load=self._load, available=available)
