"""What a node has counted since its start, for gateways that tell it to monitoring."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from quorate.runtime.monitoring.histogram import Histogram


class NodeCounters(msgspec.Struct, frozen=True, array_like=True):
    """The counts of one node. Peers are told by their ids."""

    puts: int
    """How many versions of keys it has written to its store."""
    leader_changes: int
    syncs: Histogram
    """How long writes to the log took."""
    round_trips: Mapping[int, Histogram]
    """How long peers took to answer pings."""
    send_failures: Mapping[int, int]
    """How many messages to each peer were dropped."""
