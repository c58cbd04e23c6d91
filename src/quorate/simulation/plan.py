"""Draws the plan of a run from its seed: the cluster's size and settings, and all faults.

Invariant: a plan contains everything that differs between runs, so a plan without one of its faults
can be run too. All faults end before the quiet period, in which the cluster has to recover.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from random import Random
from typing import Final

import msgspec

from quorate.dht.server.service import MapTuning
from quorate.node.config import Tuning
from quorate.protocol.raft import RaftConfig
from quorate.simulation.scheduler import MILLISECOND, SECOND, Scheduler
from quorate.store.port import Limits

SETTLE_NS: Final = 2 * SECOND
"""The time without faults at the beginning of a run."""
QUIET_NS: Final = 8 * SECOND
"""The time without faults at the end of a run."""
DRIFT_MAX: Final = 0.02
"""How much faster or slower than true time a machine's clock may run."""


class FaultKind(enum.StrEnum):
    """The faults that the simulator injects."""

    PARTITION = "partition"
    ONE_WAY = "one-way cut"
    ISOLATE = "isolated leader"
    PARTIAL = "partial partition"
    FLAP = "flapping link"
    LOSS = "message loss"
    REPEAT = "repeated messages"
    OVERTAKE = "overtaking messages"
    RESET = "connection resets"
    SPIKE = "delays"
    KILL = "kill -9"
    POWER = "power cut"
    POWER_ALL = "power cut of all"
    PAUSE = "pause"
    SLOW_DISK = "slow disk"
    FULL_DISK = "full disk"
    FAILED_SYNC = "failed fsync"
    BIT_ROT = "bit rot"
    MISDIRECTED = "misdirected write"
    ROLLING = "rolling restart"
    WALL_JUMP = "wall clock jump"
    TRANSFER = "leadership transfer"
    COMPACT = "compaction"
    REPLACE = "member replaced"
    CLIENT_KILL = "client killed"
    CLIENT_PAUSE = "client paused"
    CLIENT_CUT = "client cut off"
    LOST_DISK = "data directory deleted"
    FLIPPED_BIT = "flipped bit"
    LATE_BYTES = "late bytes of a client"
    THIN_LINK = "thin link"
    FORGOTTEN = "forgotten connections"


LASTING: Final = frozenset(
    (
        FaultKind.PARTITION,
        FaultKind.ONE_WAY,
        FaultKind.ISOLATE,
        FaultKind.PARTIAL,
        FaultKind.FLAP,
        FaultKind.LOSS,
        FaultKind.REPEAT,
        FaultKind.OVERTAKE,
        FaultKind.RESET,
        FaultKind.SPIKE,
        FaultKind.PAUSE,
        FaultKind.SLOW_DISK,
        FaultKind.FULL_DISK,
        FaultKind.KILL,
        FaultKind.POWER,
        FaultKind.CLIENT_PAUSE,
        FaultKind.CLIENT_CUT,
        FaultKind.LATE_BYTES,
        FaultKind.THIN_LINK,
    )
)
RARE: Final = frozenset(
    (FaultKind.POWER_ALL, FaultKind.BIT_ROT, FaultKind.MISDIRECTED, FaultKind.ROLLING)
)
LATER: Final = (
    *(FaultKind.LOST_DISK, FaultKind.FLIPPED_BIT, FaultKind.LATE_BYTES),
    *(FaultKind.THIN_LINK, FaultKind.FORGOTTEN),
)
"""Kinds with a stream of their own, so that older seeds keep the rest of their plan."""
LEADER: Final = 0
"""The target number of the machine that leads at that time."""


class Fault(msgspec.Struct, frozen=True):
    """One fault. Times are in nanoseconds."""

    at: int
    kind: FaultKind
    target: int
    """Which machine or client it hits. This is resolved at that time, when the leader is known."""
    lasting: int
    strength: float
    """Between 0 and 1."""


def draw_faults(rng: Random, kinds: Sequence[FaultKind], begin: int, end: int) -> tuple[Fault, ...]:
    """Draw the faults of one run between `begin` and `end`; each kind has its own rate.

    Each run leaves out about half of the kinds, so that faults also occur without the others.
    """
    faults = []
    for kind in kinds:
        rate = rng.choice((0.0, 0.0, 0.05, 0.15, 0.3))
        if kind in RARE:
            rate /= 3
        moment = begin
        while rate:
            moment += int(rng.expovariate(rate) * SECOND)
            if moment >= end:
                break
            lasting = int(rng.expovariate(0.6) * SECOND) + 20 * MILLISECOND
            faults.append(
                Fault(
                    at=moment,
                    kind=kind,
                    target=LEADER if rng.random() < 0.4 else rng.randrange(1, 1 << 16),
                    lasting=min(lasting, end - moment) if kind in LASTING else 0,
                    strength=rng.random(),
                )
            )
    return tuple(sorted(faults, key=lambda fault: fault.at))


class Link(msgspec.Struct, frozen=True):
    """How a node is connected for a whole run."""

    mbit: float
    delay_ns: int


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that defines one run. Times are in nanoseconds of virtual time."""

    seed: int
    nodes: int
    duration: int
    faults: tuple[Fault, ...]
    tuning: Tuning
    limits: Limits
    snapshot_entries: int
    drift: tuple[float, ...]
    client_timeout: float
    """The clients' timeout, in seconds."""
    preemption: int
    """After how many callbacks a process is interrupted, on average; 0 never interrupts."""
    copies: int = 0
    """The setting of the new cluster; 0: by its size."""
    links: tuple[Link, ...] = ()
    """Those of the first nodes. Others have endless bandwidth, unless a fault takes it."""
    operations_max: int = 1 << 30
    """Clients stop after this number of operations; `shrink` lowers it."""

    @property
    def quiet_from(self) -> int:
        """When the last fault is over."""
        return self.duration - QUIET_NS


MAPS: Final = MapTuning(partitions=16, round_seconds=3.0, grace_ms=3_000, recent_bytes=10_000)
"""Few partitions and short times, so that each run compares, moves and cleans up data of maps."""


def draw_plan(
    seed: int,
    *,
    nodes: int = 0,
    seconds: float = 30.0,
    kinds: tuple[FaultKind, ...] = tuple(FaultKind),
) -> Plan:
    """Return the plan of a seed. With `nodes=0` it has 3 or 5 nodes."""
    rng = Scheduler(seed).stream("plan")
    nodes = nodes or rng.choice((3, 3, 5))
    duration = int(seconds * SECOND)
    return Plan(
        seed=seed,
        nodes=nodes,
        duration=duration,
        faults=_draw_all_faults(rng, seed, kinds, max(SETTLE_NS, duration - QUIET_NS)),
        tuning=_with_memory(_tuning(rng), Scheduler(seed).stream("plan/memory")),
        limits=_limits(rng),
        snapshot_entries=rng.choice((20, 100, 1000)),
        drift=tuple(1.0 + rng.uniform(-DRIFT_MAX, DRIFT_MAX) for _ in range(16)),
        client_timeout=rng.choice((1.0, 3.0, 10.0)),
        preemption=rng.choice((0, 0, 20, 200)),
        # Mostly three, since data moves only if there are more nodes than copies.
        copies=Scheduler(seed).stream("plan/copies").choice((3, 3, 0)),
    )


def _draw_all_faults(
    rng: Random, seed: int, kinds: Sequence[FaultKind], end: int
) -> tuple[Fault, ...]:
    first = [kind for kind in kinds if kind not in LATER]
    later = [kind for kind in kinds if kind in LATER]
    faults = [
        *draw_faults(rng, first, SETTLE_NS, end),
        *draw_faults(Scheduler(seed).stream("plan/later"), later, SETTLE_NS, end),
    ]
    return tuple(sorted(faults, key=lambda fault: fault.at))


def _tuning(rng: Random) -> Tuning:
    heartbeat = rng.choice((30, 100, 100)) * MILLISECOND
    raft = RaftConfig(
        heartbeat_ns=heartbeat,
        election_ns=heartbeat * rng.choice((4, 7, 7, 10)),
        disconnect_ns=rng.choice((5, 20, 20, 200)) * MILLISECOND,
        commit_delay_ns=rng.choice((1, 2, 20, 100)) * MILLISECOND,
        append_bytes_max=rng.choice((200, 4096, 1024 * 1024)),
        window_messages=rng.choice((1, 2, 128)),
        window_bytes=rng.choice((1000, 16 * 1024 * 1024)),
        chunk_bytes=rng.choice((200, 4096, 1024 * 1024)),
    )
    return Tuning(
        raft=raft,
        segment_bytes=rng.choice((4096, 16 * 1024, 64 * 1024)),
        replay_changes=rng.choice((2, 4096)),
        gossip=None,
        maps=MAPS,
    )


def _with_memory(tuning: Tuning, rng: Random) -> Tuning:
    """Give the nodes of some worlds so little memory that they read log and history from disk."""
    return msgspec.structs.replace(
        tuning,
        history_bytes=rng.choice((1000, tuning.history_bytes)),
        log_bytes=rng.choice((1000, tuning.log_bytes, tuning.log_bytes)),
    )


def _limits(rng: Random) -> Limits:
    return Limits(
        session_window=rng.choice((16, 4096)),
        session_ttl=rng.choice((2.0, 20.0, 60.0)),
        history_seconds=rng.choice((2.0, 5.0, 300.0)),
        page_items=rng.choice((3, 10_000)),
        outcome_bytes_kept=rng.choice((40, 1024)),
    )
