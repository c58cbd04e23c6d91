"""Keeps outgoing connections to all other members of the cluster.

Invariant: sending never waits. A message that can't be sent now is dropped, because Raft repeats
the important ones, and a queue of old messages would only delay new ones. Each node opens its own
connection for sending. Messages from other nodes arrive at the `Listener`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

from quorate.errors import LimitExceeded
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Randomness
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import logger
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import Hello, Role
from quorate.runtime.transport.link import SMALL_BYTES, BulkLink, Link, LinkEvents, PeerLink


class PeerLinks:
    """Keeps a Raft link and a bulk link to every other member.

    `hello` returns the first message of a new connection.
    """

    def __init__(
        self, dialer: Dialer, hello: Callable[[], Hello], randomness: Randomness, events: LinkEvents
    ) -> None:
        self._dialer = dialer
        self._hello = hello
        self._node = hello().node_id
        self._randomness = randomness
        self._events = events
        self._scope = TaskScope(events.on_error)
        self._peers: dict[int, PeerLink] = {}
        self._bulks: dict[int, BulkLink] = {}
        self.sent_bytes: Counter[int] = Counter()
        """How many bytes were sent to each member."""

    def update(self, members: Mapping[int, str], moved: Mapping[int, str] | None = None) -> None:
        """Keep links to exactly these members (address by node id), except for this node.

        `moved` has further addresses to try. If an address has changed, the link is opened again.
        Raises ConfigurationError for an invalid address, and then changes nothing.
        """
        moved = moved or {}
        wanted = {
            node_id: address
            for node_id, address in sorted(members.items())
            if node_id != self._node
        }
        for address in wanted.values():
            split_address(address)
        for node_id, link in list(self._peers.items()):
            if (wanted.get(node_id), moved.get(node_id, "")) != (link.address, link.new_address):
                del self._peers[node_id]
                link.stop()
                self._bulks.pop(node_id).stop()
        for node_id, address in wanted.items():
            if node_id not in self._peers:
                self._open(node_id, address, moved.get(node_id, ""))

    def reconnect(self) -> None:
        """Open all links again, so that the members get a new hello."""
        members = {node_id: link.address for node_id, link in self._peers.items()}
        moved = {node_id: link.new_address for node_id, link in self._peers.items()}
        self.update({})
        self.update(members, moved)

    def dial_now(self, node_id: int) -> None:
        """End the pause before the next attempt to reach a member that is known to be back."""
        for link in (self._peers.get(node_id), self._bulks.get(node_id)):
            if link is not None:
                link.end_pause()

    def send(self, node_id: int, payload: bytes) -> bool:
        """Send to a member. Return False if the message was dropped.

        True does not prove that it arrives.
        """
        return self._send(self._peers.get(node_id), payload)

    def send_bulk(self, node_id: int, payload: bytes) -> bool:
        """Send through the bulk link. Return False if the message was dropped."""
        return self._send(self._bulks.get(node_id), payload)

    def queued_bytes(self, node_id: int) -> int:
        """Return how many sent bytes the operating system has not taken yet."""
        links = self._peers.get(node_id), self._bulks.get(node_id)
        return sum(link.queued_bytes for link in links if link is not None)

    def queued_bulk_bytes(self, node_id: int) -> int:
        """Return the same for the bulk link alone."""
        link = self._bulks.get(node_id)
        return 0 if link is None else link.queued_bytes

    def is_backed_up(self, node_id: int) -> bool:
        """Return whether the Raft link to a member is over its high-water mark."""
        link = self._peers.get(node_id)
        return link is not None and link.connection is not None and not link.connection.writable

    def is_up(self, node_id: int) -> bool:
        """Return whether the Raft link to a member is open."""
        link = self._peers.get(node_id)
        return link is not None and link.is_up

    def reached_at(self, node_id: int) -> str:
        """Return the address at which the Raft link to a member is open, or ""."""
        return self._peers[node_id].dialed if self.is_up(node_id) else ""

    def trouble(self, node_id: int) -> str:
        """Return why the last attempt to reach a member failed, or "" if it did not."""
        link = self._peers.get(node_id)
        return "" if link is None else link.trouble

    async def close(self) -> None:
        """Close all links, and wait until their connections have ended."""
        self._peers.clear()
        self._bulks.clear()
        await self._scope.close()

    def _send(self, link: Link | None, payload: bytes) -> bool:
        connection = None if link is None else link.connection
        if link is None or connection is None or not connection.is_open:
            return False
        # Below its high-water mark, a connection can't be over either bound.
        if not connection.writable:
            is_small = link.role is Role.PEER and len(payload) <= SMALL_BYTES
            if connection.queued + len(payload) > link.bound + is_small * SMALL_BYTES:
                return False
        # The callers have already collected the messages of this turn of the loop.
        try:
            connection.send_at_once(payload)
        except LimitExceeded as error:
            # The caller may be in the midst of a read, whose connection an exception would end.
            logger.warning("a message to node %x was dropped: %s", link.node_id, error)
            return False
        self.sent_bytes[link.node_id] += len(payload)
        return True

    def _open(self, node_id: int, address: str, new_address: str) -> None:
        peer = PeerLink(node_id, address, self._events)
        bulk = BulkLink(node_id, address)
        self._peers[node_id] = peer
        self._bulks[node_id] = bulk
        for link in (peer, bulk):
            link.new_address = new_address
            link.task = self._scope.spawn(
                link.run(self._dialer, self._hello, self._randomness),
                f"{link.role.name.lower()} link to node {node_id}",
            )
