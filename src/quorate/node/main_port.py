"""A node's port for clients and peers: it answers each handshake, and passes the connection on."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from quorate.node.clients.auth import ClientAuthenticator
from quorate.node.clients.client_requests import ClientRequests
from quorate.node.context import NodeContext
from quorate.node.members.admission import (
    known_of,
)
from quorate.node.members.peer_connections import FRAME_BYTES_MAX, PeerConnections
from quorate.node.members.peer_inbox import PeerInbox
from quorate.node.start_errors import address_error
from quorate.node.store_replica import StoreReplica
from quorate.node.wire import VERSIONS
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.handshake import (
    PROTOCOL_VERSION,
    Answer,
    ConnectionLimits,
    Hello,
    Role,
    Welcome,
)
from quorate.runtime.transport.listener import Listener, ListenerEvents
from quorate.runtime.transport.tls import ReloadingContext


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

    async def listen(self) -> None:
        """Accept connections. Raises ConfigurationError if the address can't be used."""
        tls = self._config.tls
        context = ReloadingContext.for_server(tls) if tls else None
        host, port = split_address(self._config.listen, listens=True)
        try:
            await self.listener.start(host, port, tls=context)
        except OSError as error:
            raise address_error(self._config.listen, "--listen", error) from error

    def _welcome(self, hello: Hello, connection: Connection) -> Answer:
        if (refusal := self._peers.check(hello, connection)) is not None:
            return refusal
        identity, raft = self._store.identity, self._store.group.raft
        participation, is_peer = self._peers.participation, hello.role is Role.PEER
        # Before the login a client gets only the leader's address.
        sees_members = hello.role is not Role.CLIENT or self._authenticator.knows(connection)
        return Welcome(
            PROTOCOL_VERSION,
            identity.cluster_id,
            identity.node_id,
            known_of(hello.node_id, raft, participation.relied_on) if is_peer else 0,
            raft.commit_index,
            self._requests.leader_address,
            tuple(member.address for member in raft.configuration.members) if sees_members else (),
            participation.lineage.origin() if is_peer else None,
            VERSIONS,
        )

    def _on_open(self, connection: Connection, hello: Hello) -> None:
        if hello.role is not Role.CLIENT:
            self._peers.on_accepted(hello)
            self._peers.links.accept(connection, hello, self._inbox.received)
            return
        self._authenticator.meet(connection, hello)
        connection.on_frames = self._requests.received
        connection.on_large = partial(self._requests.take, connection)
        connection.on_writable = self._requests.writable_again
        self._requests.opened(connection)
