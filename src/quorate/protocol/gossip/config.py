"""The settings of gossip, and the formulas for the timeouts. Times are nanoseconds.

With 100 nodes, a suspicion lasts 8 seconds by default, 6 with `local` and 60 with `wan`.

Probes cost the same in a cluster of any size, but whole states take about 60 bytes per node. Each
node sends 130 bytes a second of them with 100 nodes, and 4 kB with 10,000.
"""

from __future__ import annotations

import math

import msgspec

from quorate.errors import ConfigurationError

MILLISECOND = 1_000_000
SECOND = 1_000 * MILLISECOND

_FEW = 32
"""Clusters of up to this many members exchange whole states at the shortest interval."""


class GossipConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Timing and sizes. The defaults suit one data centre; see `local` and `wan` for others."""

    probe_interval_ns: int = SECOND
    """T': every node probes one other node in each interval."""
    probe_timeout_ns: int = 500 * MILLISECOND
    """After this time without an answer, other nodes are asked to probe too. It should be above
    the 99th percentile of a round trip."""
    indirect_probes: int = 3
    """How many other nodes are asked to probe. With packet loss p, k of them all fail by chance
    with probability p^k."""
    suspicion_factor: int = 4
    """alpha: see `suspicion_ns`."""
    suspicion_span: int = 6
    """beta: a suspicion that no other node confirms lasts this many times longer."""
    health_max: int = 8
    """The worst health value of a node: its probes then take `health_max` + 1 times as long."""
    transmission_factor: int = 4
    """lambda: see `transmissions`."""
    gossip_interval_ns: int = 200 * MILLISECOND
    gossip_fanout: int = 3
    """How many members get news in each gossip interval."""
    exchange_interval_ns: int = 30 * SECOND
    """See `exchange_ns`."""
    tombstone_ns: int = 24 * 3600 * SECOND
    """How long dead members are remembered. After this time, a member that was cut off for longer
    can bring a dead one back into the table, until a probe of it fails."""
    datagram_bytes: int = 1_400
    """Fits an Ethernet frame of 1,500 bytes with its headers; encryption needs `Keyring.OVERHEAD`
    of it."""
    metadata_bytes_max: int = 512

    def __post_init__(self) -> None:
        if not 0 < self.probe_timeout_ns < self.probe_interval_ns:
            raise ConfigurationError(
                f"a probe's timeout of {self.probe_timeout_ns} ns leaves no time to ask others "
                f"within its interval of {self.probe_interval_ns} ns: lower it"
            )
        if min(self.gossip_interval_ns, self.exchange_interval_ns, self.tombstone_ns) <= 0:
            raise ConfigurationError("the intervals of gossip must be above 0")
        least = min(self.suspicion_factor, self.suspicion_span, self.transmission_factor)
        if min(least, self.gossip_fanout) < 1 or min(self.indirect_probes, self.health_max) < 0:
            raise ConfigurationError("the factors of gossip must be at least 1, its counts 0")
        if self.datagram_bytes < self.metadata_bytes_max + 512:
            raise ConfigurationError(
                f"a datagram of {self.datagram_bytes} bytes can't carry metadata of "
                f"{self.metadata_bytes_max}: leave 512 bytes for the rest"
            )

    @classmethod
    def local(cls) -> GossipConfig:
        """Return settings for nodes on one machine, with round trips far below a millisecond.

        Probes time out after 200 ms, which allows for a busy scheduler but not for a network.
        """
        return cls(
            probe_timeout_ns=200 * MILLISECOND,
            indirect_probes=1,
            suspicion_factor=3,
            transmission_factor=2,
            gossip_interval_ns=100 * MILLISECOND,
            exchange_interval_ns=15 * SECOND,
            tombstone_ns=3600 * SECOND,
        )

    @classmethod
    def wan(cls) -> GossipConfig:
        """Return settings for nodes on several continents.

        The timeout of 3 s is enough for a round trip of 300 ms that loses two packets.
        """
        return cls(
            probe_interval_ns=5 * SECOND,
            probe_timeout_ns=3 * SECOND,
            suspicion_factor=6,
            gossip_interval_ns=500 * MILLISECOND,
            gossip_fanout=4,
            exchange_interval_ns=60 * SECOND,
        )

    def suspicion_ns(self, members: int) -> int:
        """Return how long a confirmed suspicion lasts: alpha * max(1, log10 n) * T'.

        The suspicion and its refutation each need O(log n) intervals to reach all nodes.
        """
        return int(self.suspicion_factor * max(1.0, math.log10(members)) * self.probe_interval_ns)

    @property
    def confirmations(self) -> int:
        """How many other nodes must confirm a suspicion for the shortest timeout: alpha - 2."""
        return max(0, self.suspicion_factor - 2)

    def transmissions(self, members: int) -> int:
        """Return how many times a node sends each piece of news: lambda * ceil(log10(n + 1))."""
        return self.transmission_factor * math.ceil(math.log10(members + 1))

    def exchange_ns(self, members: int) -> int:
        """Return the time between exchanges of whole states.

        Above 32 members, it grows by one interval for each doubling, to limit the traffic.
        """
        return self.exchange_interval_ns * (1 + max(0, math.ceil(math.log2(members / _FEW))))

    def spreading_ns(self, members: int) -> int:
        """Return how long news need to reach all nodes: log_{f+1} n + ln(n) / f + 2 intervals.

        Source: Pittel, "On spreading a rumor" (1987), for a fanout of f.
        """
        fanout = self.gossip_fanout
        rounds = math.log(members, fanout + 1) + math.log(members) / fanout + 2
        return int(rounds * self.gossip_interval_ns)

    def known_to_all_ns(self, members: int) -> int:
        """Return the time within which all nodes know of a death, in 999 of 1,000 cases.

        It is the sum of: T' * ln 1000 until some node probes the dead one (in each interval none
        does with probability 1/e, so the average is e / (e - 1) = 1.6 intervals), T' until the
        probe fails, the suspicion, and the time that the news need.
        """
        probed = int((math.log(1000.0) + 1.0) * self.probe_interval_ns)
        return probed + self.suspicion_ns(members) + self.spreading_ns(members)
