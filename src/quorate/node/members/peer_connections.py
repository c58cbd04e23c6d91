"""A node's connections to the other members: dialing, accepting, and the handshakes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.errors import HandshakeRefused
from quorate.hosting.peers import Peers
from quorate.kv.versions import HOSTING, RECEIPTS_VERSION
from quorate.node.context import NodeContext
from quorate.node.members.addresses import HAS_MOVED, Addresses
from quorate.node.members.admission import (
    AdmissionInfo,
    versions_of,
)
from quorate.node.members.gossip import NodeGossip
from quorate.node.members.participation import Participation
from quorate.node.members.peers import KnownPeers, PeerAuthenticator
from quorate.node.store_replica import StoreReplica
from quorate.node.wire import VERSIONS
from quorate.protocol.raft.step import Role as RaftRole
from quorate.runtime.monitoring import audit
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import (
    PROTOCOL_VERSION,
    Answer,
    ConnectionLimits,
    Hello,
    Role,
    Welcome,
    check_hello,
)
from quorate.runtime.transport.link import LinkEvents
from quorate.runtime.transport.peer_links import PeerLinks
from quorate.runtime.transport.tls import ReloadingContext, TlsFiles

FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
BYTES_IN_MEGABIT: Final = 125_000


class PeerConnections:
    """The links of one node. Nothing is dialed until `connect`."""

    links: PeerLinks

    def __init__(self, context: NodeContext, store: StoreReplica) -> None:
        self._context = context
        self._group = store.group
        self._outbox = store.outbox
        self._identity = identity = store.identity
        config, raft = context.config, store.group.raft
        self._addresses = Addresses(context.ports.files, config, identity, raft)
        self._known = KnownPeers(identity.node_id, identity.contacts)
        self._known.update(raft.configuration.members, raft.core.configuration_index)
        others = self._known.addresses.keys() - {identity.node_id}
        self.participation = Participation(
            config, identity, context.ports, raft, others=others, fail=context.fail
        )
        self.authenticator = PeerAuthenticator(
            self.participation.members,
            files=TlsFiles.of_node(config.tls, config.address) if config.tls else None,
            is_led=self._is_led,
            new_address=self._addresses.given,
        )
        self.view = Peers(identity.node_id, VERSIONS)
        """What the services know of the other nodes."""
        self.view.is_linked = lambda peer: self.links.is_up(peer)  # noqa: PLW0108  the links come later
        self.on_met: Callable[[int], None] = lambda _: None
        """Called when a node has answered the handshake, before it is admitted."""
        self.on_up: Callable[[int], None] = lambda _: None
        self.on_down: Callable[[int], None] = lambda _: None

    def connect(self, gossip: NodeGossip) -> None:
        """Begin to keep a link to each member."""
        context, tls = self._context, self._context.config.tls
        dialer = Dialer(
            context.ports.network,
            ReloadingContext.for_client(tls) if tls else None,
            ConnectionLimits(frame_bytes=FRAME_BYTES_MAX),
        )
        events = LinkEvents(
            on_up=self._on_welcomed,
            on_down=self.on_down,
            on_denied=self.view.denied,
            on_error=lambda _, error: context.fail(error),
            has_receipts=lambda welcome: welcome.services.get(HOSTING, 0) >= RECEIPTS_VERSION,
        )
        rate = context.config.recovery_mbit * BYTES_IN_MEGABIT
        self.links = PeerLinks(
            dialer, self._hello, context.ports.randomness, events, recovery_bytes_per_second=rate
        )
        self.view.is_moving, self.view.round_trip = self.links.is_moving, self.links.round_trip
        self.participation.links = self.links
        self._outbox.connect(self.links)
        gossip.connect(self.links)
        self._update_links()

    def check(self, hello: Hello, connection: Connection) -> Answer | None:
        """Return the refusal of a handshake, or None if its sender may connect."""
        refusal = check_hello(
            hello, cluster_id=self._identity.cluster_id, is_member=self._known.is_welcome
        )
        if refusal is None:
            refusal = self.authenticator.check(hello, connection)
        if refusal is None and hello.role is not Role.CLIENT:
            refusal = self.participation.check_history(hello.node_id, hello.origin)
        if refusal is not None and hello.role is not Role.CLIENT:
            audit.record(
                "handshake failed",
                port="listen",
                address=connection.peer_address,
                user=connection.common_name,
                reason=refusal.message,
            )
        if refusal is not None and hello.role is Role.PEER:
            self._context.throttled.warning(
                f"refused the node at {hello.address}: {refusal.message}"
            )
        return refusal

    def on_accepted(self, hello: Hello) -> None:
        """Dial back a node that has connected, at the address that it names."""
        if self._known.introduce(hello.node_id, hello.address) or self._addresses.hear(hello):
            self._update_links()

    def on_configuration(self) -> None:
        """Follow a change of the members."""
        core = self._group.raft.core
        self._known.update(core.configuration.members, core.configuration_index)
        self._update_links()

    def follow_moves(self) -> None:
        """Enter new addresses into the log: clients and restarted nodes find the members by it."""
        if self._addresses.are_moving:
            self._addresses.forget_committed()
            leads = self._group.raft.role is RaftRole.LEADER
            if leads and (change := self._addresses.next_change(self.links.reached_at)):
                self._group.change(change, lambda _: None)

    def _hello(self) -> Hello:
        moved_to = self._addresses.given(self._identity.node_id)
        return Hello(
            PROTOCOL_VERSION,
            Role.PEER,
            self._identity.cluster_id,
            self._identity.node_id,
            features=HAS_MOVED if moved_to else 0,
            address=moved_to or self._context.config.address,
            origin=self.participation.lineage.origin(),
        )

    def _on_welcomed(self, node: int, welcome: Welcome) -> None:
        info, raft = AdmissionInfo(welcome.features), self._group.raft
        if refusal := self.participation.check_history(node, welcome.origin, info):
            raise HandshakeRefused(refusal.message)
        self.view.met(node, welcome.services or versions_of(info))
        self.on_met(node)
        own = raft.configuration.member(self._identity.node_id)
        is_ahead = welcome.commit_index > raft.commit_index
        if own is not None and is_ahead and own.address not in welcome.members:
            self.view.denied(node)  # since its restart, it only knows who is a member now
        self.participation.heard(node, info)
        self.on_up(node)
        self.follow_moves()

    def _update_links(self) -> None:
        has_caught_up = self._group.raft.configuration.votes(self._identity.node_id)
        further = ({} if has_caught_up else self._known.newer) | self._addresses.moved
        self.links.update(self._known.addresses, further)

    def _is_led(self) -> bool:
        raft = self._group.raft
        return all(map(raft.configuration.votes, (self._identity.node_id, raft.leader)))
