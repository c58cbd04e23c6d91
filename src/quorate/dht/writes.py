"""How the writes of a map are ordered."""

from __future__ import annotations

import enum


class MapWrites(enum.Enum):
    """How the writes to a map are ordered. All clients of a map must use the same setting."""

    PLAIN = "plain"
    """Last write wins. This is fast, and can work on both sides of a network partition."""
    SERIAL = "serial"
    """Linearizable for each key, using Paxos. This enables `compare_and_set`."""
