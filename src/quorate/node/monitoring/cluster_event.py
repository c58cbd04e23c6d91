"""`ClusterEvent`: one line of a node's timeline."""

from __future__ import annotations

import msgspec


class ClusterEvent(msgspec.Struct, frozen=True):
    """Something that has happened to a node or to the cluster."""

    number: int
    """Rises by one with each."""
    at: int
    """Unix time in ms, by this node's clock."""
    kind: str
    """`elected`, `leaderless`, `alive`, `suspect`, `dead`, `left`, `joined` or `removed`."""
    node: str
    """The name of the node that it is about, or empty."""
    term: int = 0
    """The Raft term, for elections."""
