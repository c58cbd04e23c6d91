"""`Host`: the parts of a node that its services use."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from quorate.errors import NotLeader, OutcomeUnknown, Unavailable
from quorate.hosting.damage import DamageLog
from quorate.hosting.peers import Peers
from quorate.hosting.placement import PlacementDriver
from quorate.hosting.proposals import refusal_for
from quorate.hosting.replay import Replay
from quorate.hosting.replication import Replication
from quorate.kv.commands import internal_envelope
from quorate.kv.machine import KeyValueMachine
from quorate.kv.refusals import error_of
from quorate.kv.versions import HEALING_VERSION, HOSTING
from quorate.runtime.host import Journal, ProposalFailed, RaftGroup
from quorate.runtime.ports import Background, Ports, Table
from quorate.runtime.tasks import TaskScope, result_of
from quorate.runtime.wal import RecoveredGroup
from quorate.store.credentials import Credentials
from quorate.store.types import Commit, Compare, Operation

STORE_GROUP: Final = 1
"""The number of the store's group in the log, and in messages."""


class Mailbox(Protocol):
    """Sends messages to other nodes. They may get lost."""

    def post(self, node: int, group: int, message: Any) -> None:
        """Queue a message until the end of this turn of the event loop."""

    def flush(self) -> None:
        """Send the queued messages now."""


@dataclass(frozen=True, kw_only=True)
class Host:
    """One node, as its services see it."""

    node_id: int
    cluster_id: int
    directory: str
    """The data directory. Each service keeps its files below a name of its own."""
    settings: Any
    """The node's `NodeConfig`. Services are below it, and describe what they read as a Protocol."""
    tuning: Any
    """The same for its `Tuning`."""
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
    store: RaftGroup
    machine: KeyValueMachine
    replay: Replay
    peers: Peers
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
        member = self.store.raft.configuration.member(node)
        return member.address if member else ""

    def open_table(self, path: str) -> Table:
        """Open a table, which changes its format once the cluster can't go back. It blocks."""
        table = self.ports.tables(path)
        table.may_upgrade = self._may_upgrade_tables
        return table

    def _may_upgrade_tables(self) -> bool:
        members = self.store.raft.configuration.identifiers
        versions = [self.peers.version(node, HOSTING) or 0 for node in members]
        return not self.settings.keep_formats and min(versions, default=0) >= HEALING_VERSION

    def propose(self, operations: Sequence[Operation], compares: Sequence[Compare] = ()) -> None:
        """Change the store if this node leads it, without waiting for the outcome."""
        command = Commit(tuple(compares), tuple(operations))
        self.store.propose(internal_envelope([command]), lambda _: None)

    async def commit(self, operations: Sequence[Operation]) -> bool:
        """Change the store like `require_commit`. False: it is not known to be changed."""
        with suppress(NotLeader, Unavailable, OutcomeUnknown):
            await self.require_commit(operations)
            return True
        return False

    async def require_commit(self, operations: Sequence[Operation]) -> None:
        """Change the store, on its leader. Raises NotLeader, Unavailable and OutcomeUnknown."""
        if not self.store.is_current_leader:
            raise NotLeader("this node does not lead the cluster")
        propose = partial(self.store.propose, internal_envelope([Commit((), tuple(operations))]))
        if isinstance(outcome := await result_of(propose), ProposalFailed):
            raise error_of(refusal_for(outcome))
