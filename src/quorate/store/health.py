"""The health of a cluster, as one node found it. All tools that show health show this."""

from __future__ import annotations

from typing import Final

import msgspec

STORE: Final = "store"
"""The name of the key-value store among the services."""

DISK_FULL: Final = "its disk is full"
"""This and the next two are codes in a `fault`, which all releases compare: never change them."""
DISK_HANGS: Final = "its disk does not answer"
FULL: Final = "it is full"
"""The fault of a disk for files that takes no more, but whose files can be read."""
CLOCK_SKEW_MS: Final = 60_000
"""How far a node's clock may differ from those of most others."""


class DiskHealth(msgspec.Struct, frozen=True):
    """One disk of a node. `use` is "data", or "files-1" and so on."""

    use: str
    path: str
    free_bytes: int = 0
    total_bytes: int = 0
    fault: str = ""
    """Why the disk can't be used, or is full; empty if it works."""


class NodeHealth(msgspec.Struct, frozen=True):
    """One member. A member that is not up has no disks and sizes."""

    id: int
    name: str
    address: str
    up: bool
    """Whether it answered the node that made the report."""
    zone: str = ""
    draining: bool = False
    """Whether it has to give all its data to others."""
    holds: dict[str, int] = {}
    """How many copies it holds, by service. Services without any, and the store, are left out."""
    size_bytes: dict[str, int] = {}
    disks: tuple[DiskHealth, ...] = ()
    last_scrub_ms: int = 0
    """When it last finished verifying the checksums of its files, in Unix ms; 0: never."""
    damaged: int = 0
    """How many pages, entries, chunks or files it has found damaged, and not healed yet."""
    healed: int = 0
    """How many it has healed since its start."""
    unreached: tuple[str, ...] = ()
    """The members that are up, and have no working link with this one."""
    clock_ahead_ms: int = 0
    """How far its clock is ahead of those of most nodes. Negative means behind."""

    @property
    def clock_skew(self) -> str:
        """How wrong its clock is, such as "3 hours ahead"; empty if it is within a minute."""
        if abs(self.clock_ahead_ms) <= CLOCK_SKEW_MS:
            return ""
        seconds = abs(self.clock_ahead_ms) / 1000
        units = (("days", 86_400), ("hours", 3_600), ("minutes", 60), ("seconds", 1))
        amount = next(f"{seconds / n:.0f} {unit}" for unit, n in units if seconds >= 1.5 * n)
        return f"{amount} {'ahead' if self.clock_ahead_ms > 0 else 'behind'}"

    @property
    def drained(self) -> bool:
        """Whether it was drained, and every service has moved its data away."""
        return self.draining and not self.holds


class ServiceHealth(msgspec.Struct, frozen=True):
    """The data of one service. It counts in `unit`s, such as databases or partitions."""

    name: str
    unit: str
    total: int
    unavailable: int
    under_replicated: int
    """What is available, but has fewer usable copies than it should."""
    failures_tolerated: int
    """How many more nodes may fail, whichever they are, before something is unavailable."""
    read_only: int = 0
    """How many of the unavailable ones are intact, and take no writes because disks are full."""


class Problem(msgspec.Struct, frozen=True):
    """Data that is unavailable, under-replicated or damaged, or a link that does not work."""

    service: str
    name: str
    """The database or top directory. Empty if the data has no name, or the user may not see it."""
    unavailable: bool
    text: str
    """One sentence for an operator."""


class ClusterHealth(msgspec.Struct, frozen=True):
    """The members, the data of each service, and what is wrong, the worst first."""

    nodes: tuple[NodeHealth, ...]
    services: tuple[ServiceHealth, ...]
    problems: tuple[Problem, ...]
    """At most 100 of each service. `services` counts all."""
    copies: int
    """The cluster's setting for the number of copies."""
    last_backup_ms: int = 0
    """The moment of the last whole backup, in Unix milliseconds; 0: there was none."""
    restoring: str = ""
    """The backup of which the cluster has only a part, since its restore has not ended."""
    notes: tuple[str, ...] = ()
    """Sentences about what an operator should look at, though all data has its copies."""

    @property
    def available(self) -> bool:
        """Whether all data can be read and written."""
        return not self.restoring and not any(each.unavailable for each in self.services)

    @property
    def failures_tolerated(self) -> int:
        """How many more nodes may fail now, whichever they are, before data is unavailable."""
        return min(each.failures_tolerated for each in self.services if each.total)
