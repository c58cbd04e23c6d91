"""`Frontend`: the connections of one node, as the tree's leader and the node's copy see them.

It forwards their writes, renews their sessions, and passes on what the copy applies.

Invariant: a connection sends nothing, not even the reply to a ping, later than a third of its
session's timeout after a renewal was sent that the leader has confirmed. Clients give a connection
up after two thirds in silence. So they have stopped using a lock before another client gets it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from quorate.gateways.zookeeper.lease import Lease
from quorate.gateways.zookeeper.pending import Pending
from quorate.gateways.zookeeper.watches import Watcher, Watches
from quorate.node.node import Node
from quorate.runtime.monitoring.throttled_log import ThrottledLog
from quorate.store.ownership import refusal_in
from quorate.tree.commands import Command, encode_batch
from quorate.tree.data_tree import Event, Result
from quorate.tree.server.hosted import Znodes
from quorate.tree.server.messages import Forward, Renew
from quorate.tree.server.replica import ReplicaListener, TreeReplica

SECOND: Final = 1_000_000_000
TICK_SECONDS: Final = 0.2
HANDSHAKE_TICK_SECONDS: Final = 0.02
"""While connections wait for the tree to be made."""
LEADERLESS_NS: Final = 4 * SECOND
"""After so long without a leader, new connections are closed at once."""
BATCH_BYTES: Final = 512 * 1024
IN_FLIGHT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Of the writes of all connections. Further requests wait."""

logger: Final = logging.getLogger("quorate.gateway")


class Connection(Watcher, Protocol):
    """What the frontend needs of a client's connection. `connection.py` has the details."""

    peer: str
    session: int
    token: int
    received: int
    sent: int
    lease: Lease
    pending: deque[Pending]

    def connected(self, session: int | None) -> None:
        """Answer the handshake."""

    def answered(self, result: Result | list[Result]) -> None:
        """Answer the first write."""

    def renewed(self, asked_at: int) -> None:
        """Extend the lease."""

    def go_on(self) -> None:
        """Begin requests, and send replies."""

    def retry(self, now: int) -> None:
        """Send the leader again what it has not answered."""

    def tick(self, now: int) -> bool:
        """Check the timeouts. Return True if the leader is slow to answer."""

    def fail(self, error: Exception) -> None:
        """Close at once, and log an error."""

    def abort(self) -> None:
        """Close at once."""


@dataclass(slots=True)
class Traffic:
    """What the four-letter words report. The latencies are those of writes."""

    received: int = 0
    sent: int = 0
    writes: int = 0
    total_ns: int = 0
    least_ns: int = 0
    most_ns: int = 0

    def add(self, writes: int, latency_ns: int) -> None:
        """Count writes that were answered together."""
        self.least_ns = min(self.least_ns, latency_ns) if self.writes else latency_ns
        self.most_ns = max(self.most_ns, latency_ns)
        self.total_ns += writes * latency_ns
        self.writes += writes


class Frontend(ReplicaListener):
    """Serves the tree of `node` until `close`."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.service = node.service(Znodes)
        self.now = self.service.host.ports.clock.monotonic
        self.warn = ThrottledLog(logger).warning
        self.watches = Watches()
        self.traffic = Traffic()
        self.connections: dict[Connection, None] = {}
        self.by_token: dict[int, Connection] = {}
        self.in_flight_bytes = 0
        self.throttled: dict[Connection, None] = {}
        """The connections that wait until fewer bytes are in flight."""
        self.unflushed: dict[Connection, None] = {}
        """The connections that have something to send."""
        self._loop = asyncio.get_running_loop()
        self._batch: list[Command] = []
        self._batch_bytes = 0
        self._to_renew: dict[Connection, None] = {}
        self._renewals: dict[int, tuple[int, list[Connection]]] = {}
        """By number, when each was sent and for which connections."""
        self._behind: deque[tuple[int, int, list[Connection], Sequence[int]]] = deque()
        """Confirmed renewals that count once the copy has applied the leader's index."""
        # Answers to an earlier process must not be taken for those to this one.
        self._number = self.service.host.ports.randomness.bits(48)
        self._is_scheduled = False
        self._reign = (0, 0)
        self._leader_seen_at = self.now()
        self._timer: asyncio.TimerHandle | None = None
        self.service.listener = self
        self.updated()

    @property
    def serving(self) -> TreeReplica | None:
        """The node's copy, if it knows a leader that has committed an entry of its term."""
        replica = self.service.replica
        if replica is None or not replica.log.leader or replica.log.applied_term < replica.log.term:
            return None
        return replica if replica.leader is not None or not replica.log.leads else None

    @property
    def is_preparing(self) -> bool:
        """Whether it may serve in a moment."""
        return self.serving is None and not self.obstacle()

    def refusal(self) -> str:
        """Return why no client may have a session here, or ""."""
        config = self.node.config
        if sealed := refusal_in(self.node.machine.history.live, writes=True):
            return str(sealed)
        if config.zookeeper_open:
            return ""
        if self.node.machine.accounts.enabled:
            return (
                "accounts are enabled, and ZooKeeper clients can't log in: allow them with "
                "--zookeeper-open"
            )
        if config.needs_accounts("zookeeper"):
            return "its clients need no certificate: allow that with --zookeeper-open"
        return ""

    def obstacle(self) -> str:
        """Return why a new connection should try another node. It creates a missing tree."""
        if not self.node.has_replayed:
            return ""
        if obstacle := self.refusal() or self.service.obstacle():
            return obstacle
        journal = self.service.host.journal
        if journal.refuses or journal.is_paused:
            return "this node's disk is full, so that its copy of the tree falls behind"
        is_leaderless = self.now() - self._leader_seen_at > LEADERLESS_NS
        if is_leaderless and self.service.replica is not None and self.serving is None:
            return "the tree has no leader: a majority of the nodes must be running"
        return ""

    def add(self, connection: Connection) -> None:
        """Take a new connection."""
        self.connections[connection] = None
        self.tick_soon(TICK_SECONDS)

    def remove(self, connection: Connection) -> None:
        """Forget a connection that has ended."""
        for each in (self.connections, self.throttled, self.unflushed):
            each.pop(connection, None)
        if connection.session and connection.lease.is_heard:
            self._to_renew[connection] = None  # its client has a full timeout to resume it
        self.by_token.pop(connection.token, None)
        # Later, since this may be called while an event is sent to the watchers.
        self._loop.call_soon(self.watches.forget, connection)
        self._schedule()

    def forward(self, command: Command, size: int) -> None:
        """Send a command to the leader, with the others of this turn. It may get lost."""
        self._batch.append(command)
        self._batch_bytes += size
        if self._batch_bytes > BATCH_BYTES:
            self._send_batch()
        self._schedule()

    def renew(self, connection: Connection) -> None:
        """Renew a connection's session, with the others of this turn."""
        self._to_renew[connection] = None
        self._schedule()

    def tick_soon(self, seconds: float) -> None:
        """Check the connections within some time."""
        if self._timer is None or self._timer.when() > self._loop.time() + seconds:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_later(seconds, self._tick)

    def close(self) -> None:
        """Close all connections. Their clients go on at other nodes."""
        self.service.listener = ReplicaListener()
        for connection in list(self.connections):
            connection.abort()
        if self._timer is not None:
            self._timer.cancel()

    def changed(self, events: list[Event], zxid: int) -> None:
        """Fire watches."""
        self.watches.fire(events, zxid)

    def answered(self, token: int, result: Result | list[Result]) -> None:
        """Answer a write, if its connection is at this node."""
        connection = self.by_token.get(token)
        if connection is not None:
            try:
                connection.answered(result)
            except Exception as error:  # noqa: BLE001  else it would break this copy of the tree
                connection.fail(error)

    def connected(self, token: int, session: int | None) -> None:
        """Answer a handshake, if its connection is at this node."""
        if connection := self.by_token.get(token):
            connection.connected(session)

    def disconnected(self, token: int) -> None:
        """Close a connection that has lost its session."""
        if connection := self.by_token.get(token):
            connection.abort()

    def applied(self) -> None:
        """Send the replies and the events of an entry."""
        while self.unflushed:
            unflushed, self.unflushed = self.unflushed, {}
            for connection in unflushed:
                connection.go_on()
        if self.throttled:
            self._schedule()

    def updated(self) -> None:
        """Send a new leader all that the old one has not done."""
        replica, now = self.serving, self.now()
        if replica is not None or self._reign[0]:
            self._leader_seen_at = now
        reign = (replica.log.leader, replica.log.term) if replica else (0, 0)
        if reign != self._reign:
            self._reign = reign
            for connection in list(self.connections) if replica else ():
                connection.retry(now)
        self._extend_leases()

    def skipped(self) -> None:
        """Close the connections with sessions, which miss events. Their clients resume them."""
        if self.by_token:
            self.warn(
                "closed the connections of ZooKeeper clients, because this node skipped events "
                "while catching up; they will reconnect and resume their sessions"
            )
        self._close_sessions()

    def _close_sessions(self) -> None:
        self._reign = (0, 0)
        for connection in list(self.by_token.values()):
            connection.abort()

    def renewed(self, number: int, index: int, refused: Sequence[int]) -> None:
        """Let connections answer again. Except in a large entry, the copy must catch up first."""
        renewal, replica = self._renewals.pop(number, None), self.service.replica
        if renewal is None:
            return
        sent_at, connections = renewal
        if replica is not None and replica.log.is_applying_in_steps:
            # A healthy copy can finish a large entry many seconds after the leader.
            ended = set(refused)
            for connection in connections:
                if connection.token not in ended:
                    connection.renewed(sent_at)
        # Also before a refusal counts: the session may have ended by a close that awaits its reply.
        self._behind.append((index, sent_at, connections, refused))
        self._extend_leases()

    def _extend_leases(self) -> None:
        replica = self.service.replica if self._behind else None
        while replica and self._behind and self._behind[0][0] <= replica.log.applied_index:
            _, sent_at, connections, refused = self._behind.popleft()
            for token in refused:
                self.disconnected(token)
            for connection in connections:
                connection.renewed(sent_at)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._end_of_turn)

    def _end_of_turn(self) -> None:
        while self.throttled and self.in_flight_bytes < IN_FLIGHT_BYTES_MAX:
            connection = next(iter(self.throttled))
            del self.throttled[connection]
            connection.go_on()
        self._is_scheduled = False
        self._send_batch()
        if self._to_renew:
            connections, self._to_renew = list(self._to_renew), {}
            now = self.now()
            self._number += 1
            self._renewals[self._number] = now, connections
            for connection in connections:
                connection.lease.asked(now)
            self.service.send(Renew(self._number, [(e.session, e.token) for e in connections]))

    def _send_batch(self) -> None:
        if self._batch:
            batch, self._batch, self._batch_bytes = self._batch, [], 0
            self.service.send(Forward(encode_batch(batch)))

    def _tick(self) -> None:
        self._timer = None
        now = self.now()
        if self.connections:
            self.tick_soon(TICK_SECONDS)
        if self.by_token and (refusal := self.refusal()):
            self.warn(f"closed the connections of ZooKeeper clients: {refusal}")
            self._close_sessions()
        # No lease would come of these any more, or their connections were closed meanwhile.
        self._renewals = {n: e for n, e in self._renewals.items() if now - e[0] < 2 * LEADERLESS_NS}
        while self._behind and now - self._behind[0][1] > 2 * LEADERLESS_NS:
            self._behind.popleft()
        stalled = [connection.tick(now) for connection in list(self.connections)]
        if any(stalled) and (replica := self.service.replica) is not None:
            replica.log.wake()
