"""Runs the gossip protocol on a node: which nodes are alive, and their version, health and load.

Datagrams go through UDP, whole states through the links between peers. Invariant: with TLS,
everything goes through the links, and nothing unencrypted. Datagrams to a suspected node go both
ways, so that a node isn't declared dead only because UDP is blocked.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from quorate.errors import ConfigurationError, FrameInvalid
from quorate.kv.requests import GossipMember, GossipMembers, Status
from quorate.node.config import NodeConfig
from quorate.node.monitoring.timeline import Timeline
from quorate.protocol.gossip import (
    Datagram,
    Gossip,
    GossipConfig,
    Member,
    MemberState,
    StateReply,
    StateRequest,
    decode_datagram,
    encode_datagram,
)
from quorate.protocol.gossip.messages import Ack, Alive, Ping
from quorate.runtime.host.gossip import GossipHost
from quorate.runtime.monitoring.durations import Durations
from quorate.runtime.ports import DatagramSocket, Ports
from quorate.runtime.transport.address import join_address, split_address
from quorate.runtime.transport.peer_links import PeerLinks

GOSSIP: Final = 0
"""The group number in gossip messages between peers: gossip belongs to no Raft group."""
CHECK_SECONDS: Final = 10.0
"""How often a node checks its own health and load."""
LOAD_STEP: Final = 0.1
"""A node reports its load again when it has changed by this much."""
NAME_CHARACTERS: Final = 100
"""Longer names are cut off: they have to fit into a datagram."""
MILLISECOND: Final = 1_000_000
SECOND: Final = 1_000_000_000
_LINK: Final = "link:"
"""Prefix of addresses that stand for a peer's link."""

logger = logging.getLogger("quorate.gossip")


class Gossiped(msgspec.Struct, array_like=True, frozen=True, tag=100):
    """A gossip message on a link between peers."""

    datagram: Datagram | None = None
    state: StateRequest | StateReply | None = None


class NodeMetadata(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A node's metadata. `load` is the share of one CPU core that it used recently."""

    name: str = ""
    version: str = ""
    healthy: bool = True
    load: float = 0.0
    port: int = 0
    """The port for datagrams, if it isn't that of the node's address."""


_encode = msgspec.msgpack.Encoder().encode
_decode_about = msgspec.msgpack.Decoder(NodeMetadata).decode


class NodeGossip:
    """The gossip of one node. If `tuning` is None, it sends nothing and knows only itself."""

    def __init__(
        self,
        config: NodeConfig,
        tuning: GossipConfig | None,
        ports: Ports,
        timeline: Timeline,
        *,
        status: Callable[[int], Status],
    ) -> None:
        own = status(0)
        self._about = NodeMetadata(own.name[:NAME_CHARACTERS], own.version)
        self._silent = tuning is None
        self._ports = ports
        self._datagrams = None if config.tls else ports.datagrams
        self._links: PeerLinks
        self._status = status
        self._timeline = timeline
        self._socket: DatagramSocket | None = None
        self._nodes: dict[str, int] = {}
        """The node at each address."""
        self._since: dict[int, tuple[MemberState, int]] = {}
        """The state of each member, and the wall-clock time at which it began."""
        self._started = ports.clock.wall()
        self._suspicions = 0
        self._pinged: dict[int, tuple[int, int]] = {}
        """The last ping to each node, and when it was sent."""
        self.round_trips: dict[int, Durations] = {}
        """How long each node took to answer pings."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when the state of a member has changed."""
        self.cut_off = False
        """Whether all messages are dropped, in both directions, as if the network had failed."""
        self._checked = (ports.clock.monotonic(), ports.processor())
        self._timer: asyncio.TimerHandle | None = None
        self.protocol = Gossip(
            cluster=own.cluster_id,
            own=Member(own.node_id, config.address, metadata=_encode(self._about)),
            at=ports.clock.monotonic(),
            # Without gossip, no random numbers are drawn: simulations without it stay the same.
            draw=float if tuning is None else partial(ports.randomness.uniform, 0.0, 1.0),
            config=tuning,
        )
        self._host = GossipHost(
            self.protocol, mailbox=self, clock=ports.clock, on_change=self._changed
        )

    def connect(self, links: PeerLinks) -> None:
        """Set the links to the peers."""
        self._links = links

    async def start(self, host: str, port: int) -> None:
        """Start. Datagrams are received at `port`, or at another one if it is taken.

        Raises OSError.
        """
        if self._silent:
            return
        if self._datagrams is not None:
            self._socket = await self._datagrams.open(self._heard, host, port)
            if self._socket.port != port:
                self._announce(msgspec.structs.replace(self._about, port=self._socket.port))
        self._host.start()
        self._check_later()

    async def close(self) -> None:
        """Notify the others that this node leaves, and stop."""
        if self._timer is not None:
            self._timer.cancel()
        await self._host.leave()
        self._host.close()
        if self._socket is not None:
            await self._socket.close()

    def meet(self, node: int) -> None:
        """Exchange whole states with a peer whose link has opened: either may have been away."""
        if not self._silent:
            self._host.join(f"{_LINK}{node}")

    def received(self, sender: int, message: Gossiped) -> None:
        """Handle a message from a peer's link."""
        if self._silent:
            return
        address = f"{_LINK}{sender}"
        if message.datagram is not None:
            self._measure(message.datagram)
            self._host.receive(address, message.datagram)
            if self._datagrams is not None and self._is_accused(message.datagram):
                # The reply might not arrive as a datagram.
                self._host.join(address)
        if message.state is not None:
            self._host.receive_state(address, message.state)

    def members(self, request: int) -> GossipMembers:
        """Return the members and their states, as the answer to a request."""
        return GossipMembers(request, tuple(map(self._describe, self.protocol.members)))

    def counters(self) -> dict[str, float]:
        """Return the metrics of gossip."""
        states = Counter(member.state for member in self.protocol.members)
        counts = {f"gossip_members_{state.name.lower()}": states[state] for state in MemberState}
        return {**counts, "gossip_suspicions_total": self._suspicions}

    def send(self, address: str, datagram: Datagram) -> None:
        """Send a datagram through UDP, the link, or both."""
        if self.cut_off:
            return
        node = self._node_at(address)
        if isinstance(datagram.message, Ping):
            self._pinged[node] = datagram.message.sequence, self._ports.clock.monotonic()
        member = self.protocol.member(node)
        by_link = self._datagrams is None or address.startswith(_LINK)
        if by_link or (member is not None and member.state is MemberState.SUSPECT):
            self._links.send(node, _encode(((GOSSIP, Gossiped(datagram)),)))
        if by_link or self._socket is None:
            return
        try:
            host, port = split_address(address)
        except ConfigurationError:  # the node gave it for itself
            return
        about = _read(member)
        self._socket.send(encode_datagram(datagram), host, about.port or port)

    def _measure(self, datagram: Datagram) -> None:
        """Note how long a peer took, if this is its answer to the last ping."""
        sequence, sent = self._pinged.get(datagram.sender, (0, 0))
        if isinstance(datagram.message, Ack) and datagram.message.sequence == sequence:
            del self._pinged[datagram.sender]
            took = (self._ports.clock.monotonic() - sent) / SECOND
            self.round_trips.setdefault(datagram.sender, Durations()).add(took)

    def send_state(self, address: str, state: StateRequest | StateReply) -> None:
        """Send a whole state through a link."""
        if not self.cut_off:
            self._links.send(self._node_at(address), _encode(((GOSSIP, Gossiped(state=state)),)))

    def _is_accused(self, datagram: Datagram) -> bool:
        own = self.protocol.own.node
        return any(news.node == own and not isinstance(news, Alive) for news in datagram.news)

    def _node_at(self, address: str) -> int:
        if address.startswith(_LINK):
            return int(address.removeprefix(_LINK))
        return self._nodes.get(address, 0)

    def _heard(self, data: bytes, host: str, port: int) -> None:
        if self.cut_off:
            return
        try:
            datagram = decode_datagram(data)
        except (FrameInvalid, RecursionError) as error:
            logger.debug("from %s: %s", host, error)
            return
        self._measure(datagram)
        self._host.receive(join_address(host, port), datagram)

    def _changed(self, member: Member) -> None:
        if member.state is MemberState.ALIVE:
            self._nodes[member.address] = member.node
        else:
            # A node that replaced this one may have its address.
            self._nodes.setdefault(member.address, member.node)
        before, _ = self._since.get(member.node, (None, 0))
        if before is member.state:
            return
        self._since[member.node] = member.state, self._ports.clock.wall()
        self.on_change()
        self._suspicions += member.state is MemberState.SUSPECT
        if before is not None or member.state is not MemberState.ALIVE:
            name = _read(member).name or f"{member.node:x}"
            self._timeline.note(member.state.name.lower(), name)
            logger.info("%s at %s: %s", name, member.address, member.state.name.lower())

    def _describe(self, member: Member) -> GossipMember:
        about = _read(member)
        _, since = self._since.get(member.node, (None, self._started))
        return GossipMember(
            member.node,
            about.name,
            member.address,
            member.state.name.lower(),
            member.incarnation,
            since // MILLISECOND,
            about.load,
            about.healthy,
            about.version,
        )

    def _check_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check_own_state)

    def _check_own_state(self) -> None:
        """Announce this node's health and load if they have changed."""
        self._check_later()
        (before, used), self._checked = (
            self._checked,
            (self._ports.clock.monotonic(), self._ports.processor()),
        )
        now, computed = self._checked
        load = round((computed - used) / max(now - before, 1), 2)
        healthy = self._status(0).healthy
        if healthy is not self._about.healthy or abs(load - self._about.load) >= LOAD_STEP:
            self._announce(msgspec.structs.replace(self._about, healthy=healthy, load=load))
        known = self.protocol.member
        self._since = {node: since for node, since in self._since.items() if known(node)}
        self._nodes = {address: node for address, node in self._nodes.items() if known(node)}

    def _announce(self, about: NodeMetadata) -> None:
        self._about = about
        self._host.announce(_encode(about))


def _read(member: Member | None) -> NodeMetadata:
    """Return a member's metadata; the default if it can't be decoded."""
    try:
        return _decode_about(member.metadata) if member is not None else NodeMetadata()
    except msgspec.MsgspecError, ValueError, RecursionError:
        return NodeMetadata()
