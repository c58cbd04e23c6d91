"""`Host`: the parts of a node that its services use."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

from quorate.hosting.cluster_time import ClusterTime
from quorate.hosting.damage import DamageLog
from quorate.hosting.peers import Peers
from quorate.hosting.placement import PlacementDriver
from quorate.hosting.replay import Replay
from quorate.hosting.replication import Replication
from quorate.hosting.store_view import StoreState, StoreView
from quorate.kv.machine import KeyValueMachine
from quorate.kv.versions import HEALING_VERSION, HOSTING
from quorate.protocol.raft import RaftConfig
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.host import Journal, RaftGroup
from quorate.runtime.ports import Background, Ports, Table
from quorate.runtime.transport.tls import TlsConfig
from quorate.runtime.wal import RecoveredGroup
from quorate.store.credentials import Credentials

STORE_GROUP: Final = 1
"""The number of the store's group in the log, and in messages."""


class Mailbox(Protocol):
    """Sends messages to other nodes. They may get lost."""

    def post(self, node: int, group: int, message: Any) -> None:
        """Queue a message until the end of this turn of the event loop."""

    def flush(self) -> None:
        """Send the queued messages now."""


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What services read of the node's `NodeConfig` and `Tuning`, which describe each field."""

    name: str
    tls: TlsConfig | None
    file_disks: Sequence[str]
    map_functions: Sequence[str]
    sql_functions: Sequence[str]
    snapshot_entries: int
    keep_formats: bool
    raft: RaftConfig
    segment_bytes: int
    tunings: Sequence[object]
    """Those that belong to one service."""

    def tuning[TuningT](self, kind: type[TuningT]) -> TuningT:
        """Return a service's own constants."""
        return next(each for each in self.tunings if isinstance(each, kind))


@dataclass(frozen=True, kw_only=True)
class Host:
    """One node, as its services see it."""

    node_id: int
    cluster_id: int
    directory: str
    """The data directory. Each service keeps its files below a name of its own."""
    settings: Settings
    lost_revisions: Sequence[tuple[int, int]]
    """The ranges of revisions that restores and recoveries have skipped."""
    ports: Ports
    scope: TaskScope
    """Supervises background work: a task that fails stops the node."""
    bulk: Background
    """A thread for long work on the disk."""
    journal: Journal
    logs: dict[int, RecoveredGroup]
    """What the log had at the start, by group. Who takes a group over pops it."""
    mailbox: Mailbox
    store: StoreView
    machine: StoreState
    replay: Replay
    peers: Peers
    time: ClusterTime
    """The time by most nodes. Ages and expiry go by it, never by `ports.clock.wall`."""
    placement: PlacementDriver
    replication: Replication
    damage: DamageLog
    root_login: Callable[[], Credentials | None]
    """Returns how the node logs in to its own cluster; None while accounts are off."""
    fail: Callable[[BaseException], None]
    """Stops the node."""
    hanging_logs: dict[str, float]
    """For each log whose disk does not answer, the seconds that its write has taken so far."""

    def post(self, node: int, message: Any) -> None:
        """Send a message to another node. It may get lost."""
        self.mailbox.post(node, STORE_GROUP, message)

    def address_of(self, node: int) -> str:
        """Return a member's address, or "" if it is no member."""
        member = self.store.configuration.member(node)
        return member.address if member else ""

    def open_table(self, path: str) -> Table:
        """Open a table, which changes its format once the cluster can't go back. It blocks."""
        table = self.ports.tables(path)
        table.may_upgrade = self._may_upgrade_tables
        return table

    def _may_upgrade_tables(self) -> bool:
        members = self.store.configuration.identifiers
        versions = [self.peers.version(node, HOSTING) or 0 for node in members]
        return not self.settings.keep_formats and min(versions, default=0) >= HEALING_VERSION


@dataclass(frozen=True, kw_only=True)
class NodeParts(Host):
    """The same node, as its own parts and `hosting` see it: with the whole store."""

    group: RaftGroup
    machine: KeyValueMachine
