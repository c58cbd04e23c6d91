"""What services report about their data, and the rules that judge it for all of them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

ALL: Final = ""
"""In the place of a name: all data of a service."""
LACKS_ENTRIES: Final = "it is still fetching the entries that its damaged log lost"


class ServiceStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of one service on one node."""

    size_bytes: int = 0
    unusable: dict[str, str] = {}
    """Why this node's copies can't be used, by the name of the data, or under `ALL`."""
    leaving: int = 0
    """How many copies it still has to hand over, though no replica set may name it any more."""
    voters: dict[str, tuple[int, tuple[int, ...]]] = {}
    """For Raft groups that are moving: the index of the last change of members, and the voters."""
    last_scrub_ms: int = 0
    reusable_bytes: int = 0
    """The space of deleted data that it keeps for new data."""
    blocked: dict[str, str] = {}
    """Why data takes no writes although its copies are usable, and what to do, by its name."""
    lost: dict[bytes, tuple[bytes, ...]] = {}
    """Single items of which it lacks parts, with those parts. Only the service reads them."""
    kept: dict[str, str] = {}
    """Files with copies that differed from the others, each with the name of its data, if any."""
    outgoing: dict[str, tuple[int, ...]] = {}
    """For Raft groups in a joint configuration: the old voters."""
    full: tuple[str, ...] = ()
    """The data that is `blocked` because this node's disk lacks space."""
    whole: tuple[str, ...] = ()
    """The names in `unusable` whose copies have their data, and wait for space or a leader."""

    def is_whole(self, name: str) -> bool:
        """Return whether nothing is known against the data of this node's copy."""
        key = name if self.unusable.get(name) else ALL
        return not self.unusable.get(key) or key in self.whole

    def fault(self, name: str) -> str:
        """Return why this node's copy of some data can't be used, or ""."""
        return self.unusable.get(name) or self.unusable.get(ALL, "")


class ReplicaSet(msgspec.Struct, frozen=True):
    """Data whose copies are on the same nodes."""

    name: str
    """The name that users know it by; empty if it has none."""
    nodes: tuple[int, ...]
    wanted: int
    """How many copies it should have, given the setting and the size of the cluster."""
    quorum: int
    """How many usable copies it needs to be available."""
    keep: int
    """How many usable copies must remain if a node is removed whose copy works."""
    sources: int
    """How many usable copies a repair needs, so that a lost node can be removed."""
    count: int = 1
    """How many of the service's units it has. 0: the target of a move, of units counted already."""
    lost: tuple[int, ...] = ()
    """Those of the nodes that have lost their copy, or found it damaged."""

    @property
    def complete(self) -> int:
        """How many usable copies it has when nothing is wrong. A lost one counts until it left."""
        return max(self.wanted, len(self.nodes)) if self.wanted else 0

    def usable(self, statuses: Mapping[int, ServiceStatus]) -> list[int]:
        """Return the nodes whose copies work. `statuses` are of the nodes that are up."""
        up = (node for node in self.nodes if node in statuses and node not in self.lost)
        return [node for node in up if not statuses[node].fault(self.name)]

    def needs(self, node: int, statuses: Mapping[int, ServiceStatus]) -> bool:
        """Return whether the removal of a node would lose the data, or leave it beyond repair."""
        if node not in self.nodes:
            return False
        usable = self.usable(statuses)
        return len(usable) - 1 < self.keep if node in usable else len(usable) < self.sources
