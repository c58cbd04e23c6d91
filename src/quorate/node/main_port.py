"""A node's port for clients and peers: it answers each handshake, and passes the connection on."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.kv.requests import Done, encode
from quorate.node.clients.auth import ClientAuthenticator
from quorate.node.clients.client_requests import ClientRequests
from quorate.node.clients.logins import connections_allowed
from quorate.node.context import NodeContext
from quorate.node.members.admission import (
    known_of,
)
from quorate.node.members.peer_connections import FRAME_BYTES_MAX, PeerConnections
from quorate.node.members.peer_inbox import PeerInbox
from quorate.node.start_errors import address_error
from quorate.node.store_replica import StoreReplica
from quorate.node.wire import VERSIONS
from quorate.protocol.raft.membership import Member
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.forwarding import Forwarder
from quorate.runtime.transport.handshake import (
    ATTACHES_LINES,
    PROTOCOL_VERSION,
    Answer,
    ConnectionLimits,
    Hello,
    Refusal,
    RefusalCode,
    Role,
    Welcome,
)
from quorate.runtime.transport.listener import MAXIMUM_CONNECTIONS, Listener, ListenerEvents
from quorate.runtime.transport.tls import ReloadingContext

RECEIPT: Final = encode(Done(0))
"""Clients of all releases take it as a sign of life. No request has the id 0."""
FORWARDED_SHARE: Final = 1 / 4
"""How many of the port's connections may lead to other nodes. Each takes a second descriptor."""


class MainPort:
    """The listener of one node. `on_client_lost` gets the connection of a client that is gone."""

    def __init__(  # noqa: PLR0913  the parts that connections are passed on to
        self,
        context: NodeContext,
        store: StoreReplica,
        peers: PeerConnections,
        inbox: PeerInbox,
        *,
        authenticator: ClientAuthenticator,
        requests: ClientRequests,
        on_client_lost: Callable[[Connection], None],
    ) -> None:
        self._config = context.config
        self._store = store
        self._peers = peers
        self._inbox = inbox
        self._authenticator = authenticator
        self._requests = requests
        events = ListenerEvents(
            welcome=self._welcome,
            on_open=self._on_open,
            on_peer_frames=inbox.received,
            on_bulk_frames=inbox.received,
            on_lost=lambda connection, _: on_client_lost(connection),
        )
        limits = ConnectionLimits(frame_bytes=FRAME_BYTES_MAX)
        self.listener = Listener(context.ports.network, events, limits=limits)
        self._forwarder = Forwarder(context.ports.network)

    async def listen(self) -> None:
        """Accept connections. Raises ConfigurationError if the address can't be used."""
        tls = self._config.tls
        context = ReloadingContext.for_server(tls) if tls else None
        host, port = split_address(self._config.listen, listens=True)
        try:
            await self.listener.start(host, port, tls=context)
        except OSError as error:
            raise address_error(self._config.listen, "--listen", error) from error

    async def close(self) -> None:
        """Stop listening, and end all connections."""
        await self._forwarder.close()
        await self.listener.close()

    def _welcome(self, hello: Hello, connection: Connection) -> Answer | None:
        if (refusal := self._peers.check(hello, connection)) is not None:
            return refusal
        identity, raft = self._store.identity, self._store.group.raft
        if (wanted := self._other_member(hello, connection)) is not None:
            return self._forward(connection, wanted)
        own = raft.configuration.member(identity.node_id)
        participation, is_peer = self._peers.participation, hello.role is Role.PEER
        # Before the login a client gets only the leader's address.
        sees_members = hello.role is not Role.CLIENT or self._authenticator.knows(connection)
        features = ATTACHES_LINES if hello.role is Role.CLIENT else 0
        return Welcome(
            PROTOCOL_VERSION,
            identity.cluster_id,
            identity.node_id,
            known_of(hello.node_id, raft, participation.relied_on) if is_peer else features,
            raft.commit_index,
            self._requests.leader_address,
            tuple(member.address for member in raft.configuration.members) if sees_members else (),
            participation.lineage.origin() if is_peer else None,
            VERSIONS,
            own.address if own else self._config.address,
        )

    def _other_member(self, hello: Hello, connection: Connection) -> Member | None:
        """Return the member that a client wants instead of this node."""
        is_own = hello.wanted == self._config.address or connection.within_process
        if hello.role is not Role.CLIENT or is_own:
            return None
        members, own = self._store.group.raft.configuration.members, self._store.identity.node_id
        return next((e for e in members if e.address == hello.wanted and e.id != own), None)

    def _forward(self, connection: Connection, member: Member) -> Refusal | None:
        # Without a link, the address may belong to some other server by now.
        if not self._peers.links.is_up(member.id):
            return Refusal(RefusalCode.UNREACHED, f"it has no link to {member.address}")
        most = int(connections_allowed(MAXIMUM_CONNECTIONS) * FORWARDED_SHARE)
        if len(self._forwarder) >= most:
            message = f"this node forwards {most} connections, which is its limit: use another node"
            return Refusal(RefusalCode.BUSY, message)
        self._forwarder.begin(connection, member.address)
        return None

    def _on_open(self, connection: Connection, hello: Hello) -> None:
        if hello.role is not Role.CLIENT:
            self._peers.on_accepted(hello)
            self._peers.links.accept(connection, hello, self._inbox.received)
            return
        self._authenticator.meet(connection, hello)
        connection.receipt = RECEIPT
        connection.on_frames = self._requests.received
        connection.on_large = partial(self._requests.take, connection)
        connection.on_writable = self._requests.writable_again
        self._requests.opened(connection)
