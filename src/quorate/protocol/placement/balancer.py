"""Assigns partitions to nodes by weight and zone, and moves as few of them as possible.

Every node has a quota: its share of all replicas by weight. Nodes above their quota give replicas
to nodes below it. Which ones is decided by the scores of weighted rendezvous hashing (Thaler and
Ravishankar, 1998; weights by Schindelhauer and Schomaker, 2005); the scores alone would leave nodes
several per cent off their share.

A node holds a partition at most once, and replicas are spread over the zones as evenly as possible.
So a heavy node or a small zone may not be able to take its full share by weight; the others then
take the rest in proportion (water-filling).

The scores come from BLAKE2b. Clients ask a partition's first node first, so that position is
balanced too.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import blake2b
from struct import unpack

import msgspec

from quorate.errors import ConfigurationError

_BISECTIONS = 100
_SCORES_PER_HASH = 8

Row = list[int]
"""The nodes of one partition."""

# Quotas: how many replicas each node should hold.


class PlacedNode(msgspec.Struct, frozen=True, array_like=True):
    """A node that can hold data.

    `weight` is its share relative to others; 0 means that it should hold nothing. Nodes that are
    likely to fail together, such as those in one rack, have the same `zone`.
    """

    identifier: int
    weight: float = 1.0
    zone: str = ""

    def __post_init__(self) -> None:
        if not 0.0 <= self.weight < float("inf"):
            raise ConfigurationError(
                f"node {self.identifier} has the weight {self.weight}: use a number above 0, or 0 "
                "to place nothing there"
            )


class Spread(msgspec.Struct, frozen=True):
    """How the replicas of one partition are spread over the zones.

    Each zone holds `base` of them, and `extras` of the zones in `roomy` hold one more.
    """

    base: Mapping[str, int]
    roomy: frozenset[str]
    extras: int

    def admits(self, zones: Sequence[str], zone: str) -> bool:
        """Return whether a node in `zone` may be added to nodes in `zones`."""
        here = zones.count(zone)
        if here != self.base[zone]:
            return here < self.base[zone]
        return sum(zones.count(each) > self.base[each] for each in set(zones)) < self.extras


def spread_over(nodes: Sequence[PlacedNode], replicas: int) -> Spread:
    """Return the most even spread of `replicas` over the zones, with at most one per node."""
    sizes = Counter(node.zone for node in nodes)
    level = 0
    while sum(min(level + 1, size) for size in sizes.values()) < replicas:
        level += 1
    base = {zone: min(level, size) for zone, size in sizes.items()}
    roomy = frozenset(zone for zone, size in sizes.items() if size > level)
    return Spread(base, roomy, replicas - sum(base.values()))


def quotas(nodes: Sequence[PlacedNode], spread: Spread, partitions: int) -> dict[int, int]:
    """Return how many replicas each node should hold. A table that meets all quotas exists."""
    zones: dict[str, list[PlacedNode]] = {}
    for node in nodes:
        zones.setdefault(node.zone, []).append(node)
    names = list(zones)
    lows = [partitions * spread.base[name] for name in names]
    highs = [
        low + partitions * (name in spread.roomy) for name, low in zip(names, lows, strict=True)
    ]
    total = sum(lows) + partitions * spread.extras

    def held(level: float) -> list[float]:
        return [
            min(max(sum(_capped_shares(zones[name], partitions, level)), low), high)
            for name, low, high in zip(names, lows, highs, strict=True)
        ]

    result: dict[int, int] = {}
    for name, count in zip(
        names, _round_shares(_shares_of_total(held, total), highs, total), strict=True
    ):
        members = zones[name]
        filled = _shares_of_total(partial(_capped_shares, members, partitions), count)
        whole = _round_shares(filled, [partitions] * len(members), count)
        result.update(zip((node.identifier for node in members), whole, strict=True))
    return result


def _capped_shares(nodes: Sequence[PlacedNode], partitions: int, level: float) -> list[float]:
    return [min(float(partitions), level * node.weight) for node in nodes]


def _shares_of_total(held: Callable[[float], list[float]], total: int) -> list[float]:
    """Return the shares at the lowest level at which their sum reaches `total`."""
    low, high = 0.0, 1.0
    while sum(held(high)) < total:
        high *= 2.0
    for _ in range(_BISECTIONS):
        middle = (low + high) / 2.0
        low, high = (middle, high) if sum(held(middle)) < total else (low, middle)
    return held(high)


def _round_shares(parts: Sequence[float], highs: Sequence[int], total: int) -> list[int]:
    """Round the shares so that their sum is `total`: the largest remainders are rounded up."""
    whole = [int(part) for part in parts]
    able = [each for each, high in enumerate(highs) if whole[each] < high]
    able.sort(key=lambda each: (whole[each] - parts[each], each))
    for each in able[: total - sum(whole)]:
        whole[each] += 1
    return whole


def rendezvous_scores(node: PlacedNode, partitions: int) -> list[float]:
    """Return the node's score for each partition. A heavier node has the best score more often."""
    scores: list[float] = []
    for block in range(0, partitions, _SCORES_PER_HASH):
        digest = blake2b(b"%d/%d" % (node.identifier, block)).digest()
        for drawn in unpack("<8Q", digest):
            # Between 0 and 1 but never equal to either: the logarithm must exist and not be 0.
            fraction = ((drawn >> 12) + 0.5) / (1 << 52)
            scores.append(-node.weight / math.log(fraction))
    return scores[:partitions]


class Balancer:
    """Changes the rows of a placement table until every node meets its quota."""

    def __init__(
        self, nodes: Sequence[PlacedNode], spread: Spread, quotas: dict[int, int], rows: list[Row]
    ) -> None:
        self._zones = {node.identifier: node.zone for node in nodes}
        self._scores = {node.identifier: rendezvous_scores(node, len(rows)) for node in nodes}
        self._spread = spread
        self._quotas = quotas
        self._missing = dict(quotas)
        """How many replicas each node still needs; negative if it has too many."""
        self._replicas = sum(spread.base.values()) + spread.extras
        self._rows = rows
        self._first = [row[0] if row else -1 for row in rows]
        self._admitted: dict[tuple[str, ...], list[int]] = {}
        """The nodes whose zone fits to these zones. Thousands of rows have few different ones."""

    def balance(self) -> list[Row]:
        """Return the balanced rows, each in the order of preference."""
        for row in self._rows:
            for node in row:
                if node in self._missing:
                    self._missing[node] -= 1
        for partition in range(len(self._rows)):
            self._keep_what_fits(partition)
        for partition in range(len(self._rows)):
            self._fill(partition)
        for node in sorted(self._missing):
            self._take_directly(node)
        for node in sorted(self._missing):
            while self._missing[node] < 0:
                self._replace_all(self._chain_from(node))
        self._order()
        return self._rows

    def _order(self) -> None:
        """Order each row, so that a node comes first in a share of rows that fits its quota.

        A node that was first before stays first, unless it is first too often. The other nodes of a
        row are sorted by score.
        """
        times_first = dict.fromkeys(self._zones, 0)
        open_ = []
        for partition, (row, first) in enumerate(zip(self._rows, self._first, strict=True)):
            self._sort_by_score(partition)
            if first in row and times_first[first] * self._replicas < self._quotas[first]:
                self._put_first(row, first, times_first)
            else:
                open_.append(row)
        for row in open_:
            self._put_first(
                row, min(row, key=lambda node: times_first[node] / self._quotas[node]), times_first
            )

    def _sort_by_score(self, partition: int) -> None:
        self._rows[partition].sort(key=lambda node: -self._scores[node][partition])

    @staticmethod
    def _put_first(row: Row, node: int, times_first: dict[int, int]) -> None:
        row.remove(node)
        row.insert(0, node)
        times_first[node] += 1

    def _fits(self, row: Row, node: int) -> bool:
        if node in row:
            return False
        return self._spread.admits([self._zones[each] for each in row], self._zones[node])

    def _admitted_to(self, row: Row) -> list[int]:
        zones = tuple(sorted(self._zones[each] for each in row))
        if zones not in self._admitted:
            admits = partial(self._spread.admits, zones)
            self._admitted[zones] = [node for node, zone in self._zones.items() if admits(zone)]
        return self._admitted[zones]

    def _keep_what_fits(self, partition: int) -> None:
        """Drop nodes that have left, and surplus nodes of a zone: those furthest above quota."""
        kept: Row = []
        present = [node for node in self._rows[partition] if node in self._zones]
        for node in sorted(present, key=lambda each: -self._missing[each]):
            if self._fits(kept, node):
                kept.append(node)
            else:
                self._missing[node] += 1
        self._rows[partition] = kept

    def _fill(self, partition: int) -> None:
        row = self._rows[partition]
        while len(row) < self._replicas:
            fitting = [node for node in self._admitted_to(row) if node not in row]
            wanting = [node for node in fitting if self._missing[node] > 0]
            node = max(wanting or fitting, key=lambda each: self._scores[each][partition])
            row.append(node)
            self._missing[node] -= 1

    def _take_directly(self, taker: int) -> None:
        """Give a node replicas for which it scores best, from nodes above their quota."""
        scores = self._scores[taker]
        order = iter(sorted(range(len(self._rows)), key=lambda each: -scores[each]))
        while self._missing[taker] > 0 and (partition := next(order, None)) is not None:
            row = self._rows[partition]
            givers = sorted((self._missing[node], node) for node in row if self._missing[node] < 0)
            for _, giver in givers:
                if self._fits([node for node in row if node != giver], taker):
                    self._replace(partition, giver, taker)
                    break

    def _replace(self, partition: int, giver: int, taker: int) -> None:
        row = self._rows[partition]
        row[row.index(giver)] = taker
        self._missing[giver] += 1
        self._missing[taker] -= 1

    def _replace_all(self, chain: list[tuple[int, int, int]]) -> None:
        for partition, giver, taker in chain:
            self._replace(partition, giver, taker)

    def _chain_from(self, start: int) -> list[tuple[int, int, int]]:
        """Return the shortest chain of replacements to a node below its quota.

        There always is one: the quotas are a possible flow, so an augmenting path exists (Ford and
        Fulkerson, 1956). The shortest one contains no partition twice.
        """
        reached: dict[int, tuple[int, int, int] | None] = {start: None}
        queue = deque([start])
        while self._missing[giver := queue.popleft()] <= 0:
            for partition, row in enumerate(self._rows):
                if giver in row:
                    rest = [node for node in row if node != giver]
                    for taker in self._zones:
                        if taker not in reached and self._fits(rest, taker):
                            reached[taker] = (partition, giver, taker)
                            queue.append(taker)
        return _path_to(giver, reached)


def _path_to(
    end: int, reached: dict[int, tuple[int, int, int] | None]
) -> list[tuple[int, int, int]]:
    path: list[tuple[int, int, int]] = []
    step = reached[end]
    while step is not None:
        path.append(step)
        step = reached[step[1]]
    return path[::-1]
