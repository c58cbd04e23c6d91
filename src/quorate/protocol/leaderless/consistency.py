"""Consistency levels of maps: how many owners of a key must answer a read or write."""

from __future__ import annotations

import enum
from collections.abc import Collection

from quorate.protocol.placement.table import Owners
from quorate.protocol.quorum import has_quorum


class MapConsistency(enum.IntEnum):
    """How many owners (replicas) of a key a map call waits for. You can choose it per call.

    In a network partition, ONE still works on both sides, QUORUM on the side with a majority, and
    ALL on neither.
    """

    ONE = 1
    """Any one owner: the most available level, but reads may return old values."""
    QUORUM = 2
    """A majority: a read sees every write that a majority has acknowledged."""
    ALL = 3
    """Every owner."""
    SERIAL = 4
    """All operations on a key happen in one order, by Paxos; only on maps with serial writes."""
    SLOPPY = 5
    """For writes: a majority, counting stand-ins for absent owners. The stand-ins hand over the
    writes when the owners are back; until then a read may not see them."""


def is_enough(level: MapConsistency, owners: Owners, nodes: Collection[int]) -> bool:
    """Return whether answers from these nodes are enough for a level.

    While keys move to new owners, ONE needs one of the old owners, since the new ones may not have
    the data yet.
    """
    if level is MapConsistency.ONE:
        return any(node in nodes for node in owners[0])
    if level is MapConsistency.ALL:
        return all(node in nodes for row in owners for node in row)
    return has_quorum(owners, nodes)
