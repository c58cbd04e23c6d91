"""Simulates a network: TCP streams and UDP datagrams between hosts, and the faults of links.

Streams follow TCP. Bytes of one direction arrive in order, late, or never. Bytes that a partition
holds back arrive after it heals, unless the sender has given up. A killed process resets its
connections; a machine without power leaves them half open. A stalled connection delivers its bytes
late even if the sender has aborted it, as a proxy does, or a router with a long queue. One that a
firewall has forgotten delivers nothing, while new ones work. A machine may have a thin or long link
(`VirtualNetwork.shape`); otherwise bandwidth is endless.

Two things are worse than TCP, to test consensus: a link between nodes can also lose, repeat and
reorder whole writes, each of which is a whole frame. Datagrams are lost, repeated and reordered
in the same way, and nobody sends them again.
"""

from __future__ import annotations

import asyncio
import errno
import os
import ssl
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, cast

from quorate.runtime.ports import DatagramSocket, Listening, Received
from quorate.runtime.transport.forwarding import SpliceEnd
from quorate.simulation.loop import ProcessLoop
from quorate.simulation.scheduler import MICROSECOND, MILLISECOND, SECOND, Scheduler
from quorate.simulation.wire import Uplink, Wire

SOCKET_BUFFER_BYTES = 256 * 1024
GIVE_UP_NS = 15 * SECOND
"""How long bytes wait for a partition to heal before the sender closes the connection."""
RETRY_NS = 200 * MILLISECOND
CONNECT_RETRY_NS = 1 * SECOND
"""When an unanswered attempt to connect is first repeated; the delay doubles each time."""
FIRST_PORT = 30_000


class LinkConditions:
    """The faults of all links at this moment. Probabilities are per write."""

    def __init__(self) -> None:
        self.latency_ns = 200 * MICROSECOND
        self.jitter_ns = 300 * MICROSECOND
        self.loss = 0.0
        self.repeat = 0.0
        self.overtake = 0.0
        self.reset = 0.0
        self.spike = 0.0
        self.spike_ns = 0
        self.cut: dict[tuple[str, str], int] = {}
        """How many faults block each direction, by (from, to)."""

    def blocked(self, source: str, target: str) -> bool:
        """Whether this direction is blocked."""
        return (source, target) in self.cut

    def block(self, source: str, target: str) -> None:
        """Block one direction. Blocks add up: each needs its own `unblock`."""
        self.cut[source, target] = self.cut.get((source, target), 0) + 1

    def unblock(self, source: str, target: str) -> None:
        """Remove one block of this direction."""
        left = self.cut.get((source, target), 0) - 1
        if left > 0:
            self.cut[source, target] = left
        else:
            self.cut.pop((source, target), None)

    def calm(self) -> None:
        """End all faults."""
        self.loss = self.repeat = self.overtake = self.reset = self.spike = 0.0
        self.cut.clear()


class Host:
    """One process's side of the network: its listeners, streams and sockets."""

    def __init__(self, network: VirtualNetwork, name: str, loop: ProcessLoop) -> None:
        self.network = network
        self.name = name
        self.loop = loop
        self.listeners: dict[int, _Listening] = {}
        self.streams: dict[Stream, None] = {}
        self.sockets: dict[int, Received] = {}
        """The callback for datagrams, by port."""
        self.is_node = False

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect; the `Network` port."""
        assert tls is None, "a simulated network has no TLS"
        connected: asyncio.Future[None] = self.loop.create_future()
        self.network.dial(self, factory, (host, port), connected)
        await connected

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections; the `Network` port."""
        assert tls is None, "a simulated network has no TLS"
        assert host == self.name, "a host listens on its own name"
        port = port or FIRST_PORT + len(self.listeners)
        if port in self.listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        listening = _Listening(self, port, factory)
        self.listeners[port] = listening
        return listening

    def vanish(self) -> None:
        """Lose power: the other sides are not notified."""
        self.listeners.clear()
        for stream in list(self.streams):
            stream.vanish()
        self.streams.clear()

    def reset_all(self) -> None:
        """Reset all connections, as the kernel does when a process is killed."""
        self.listeners.clear()
        for stream in list(self.streams):
            stream.send_reset()
            stream.vanish()
        self.streams.clear()


class _Listening:
    """A port that accepts connections."""

    def __init__(self, host: Host, port: int, factory: Callable[[], asyncio.Protocol]) -> None:
        self._host = host
        self._port = port
        self.factory = factory

    @property
    def port(self) -> int:
        """The port's number."""
        return self._port

    def close(self) -> None:
        """Stop accepting connections."""
        if self._host.listeners.get(self._port) is self:
            del self._host.listeners[self._port]


class VirtualNetwork:
    """All hosts and the links between them."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.links = LinkConditions()
        self.rng: Random = scheduler.stream("network")
        self.hosts: dict[str, Host] = {}
        self.processes: list[Any] = []
        """All processes of the run, dead or alive."""
        self.uplinks: dict[str, Uplink] = {}
        """The links of the machines that were shaped, by name."""

    def shape(
        self, name: str, mbit: float, *, delay_ns: int = 0, queue_ns: int = 20 * MILLISECOND
    ) -> Uplink:
        """Limit a machine's link in both directions, until it is removed from `uplinks`.

        A packet is delayed by `delay_ns` at each end that is shaped, and waits at most `queue_ns`
        behind those of other connections. It takes the bandwidth of the slower end.
        """
        self.uplinks[name] = uplink = Uplink(self.scheduler, mbit, delay_ns, queue_ns)
        return uplink

    def wire(self, source: str, target: str) -> Wire | None:
        """Return the wire that limits this direction, if any does."""
        leaving, arriving = self.uplinks.get(source), self.uplinks.get(target)
        if arriving is not None and (
            leaving is None or arriving.inward.mbit <= leaving.outward.mbit
        ):
            return arriving.inward
        return None if leaving is None else leaving.outward

    def host(self, name: str, loop: ProcessLoop) -> Host:
        """Return a new host, which replaces the old one of this name."""
        self.hosts[name] = host = Host(self, name, loop)
        return host

    def latency(self, source: str, target: str) -> int:
        """Draw how long a packet travels, in nanoseconds."""
        links = self.links
        rng = self.rng
        delay = links.latency_ns + int(rng.random() * links.jitter_ns)
        if links.spike and rng.random() < links.spike:
            delay += int(rng.random() * links.spike_ns)
        if uplinks := self.uplinks:
            delay += sum(uplinks[name].delay_ns for name in (source, target) if name in uplinks)
        return delay

    def dial(
        self,
        source: Host,
        factory: Callable[[], asyncio.Protocol],
        address: tuple[str, int],
        connected: asyncio.Future[None],
    ) -> None:
        """Begin to connect. Sets the result of `connected`, or never if nobody answers."""
        attempt = _ConnectionAttempt(self, source, factory, address, connected)
        self.scheduler.after(self.latency(source.name, address[0]), attempt.arrive)


class _ConnectionAttempt:
    """One attempt to connect: the request and its answer."""

    def __init__(
        self,
        network: VirtualNetwork,
        source: Host,
        factory: Callable[[], asyncio.Protocol],
        address: tuple[str, int],
        connected: asyncio.Future[None],
    ) -> None:
        self._network = network
        self._source = source
        self._factory = factory
        self._address = address
        self._connected = connected
        self._retry_ns = CONNECT_RETRY_NS

    def arrive(self) -> None:
        """Deliver the request. If the other host can't be reached, repeat it later, as TCP does."""
        network, source, (name, port) = self._network, self._source, self._address
        target = network.hosts.get(name)
        away = network.links.blocked(source.name, name)
        if target is None or away or not target.loop.alive:
            if source.loop.alive and not self._connected.done():
                network.scheduler.after(self._retry_ns, self.arrive)
                self._retry_ns *= 2
            return
        listening = target.listeners.get(port)
        if listening is None:
            network.scheduler.after(network.latency(name, source.name), self._refuse)
            return
        here, there = Stream(network, source, target), Stream(network, target, source)
        here.peer, there.peer = there, here
        here.lossy = there.lossy = source.is_node and target.is_node
        there.accept(listening.factory())
        network.scheduler.after(network.latency(name, source.name), self._answer, here)

    def _refuse(self) -> None:
        error = ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        self._source.loop.enter(_fail, self._connected, error)

    def _answer(self, here: Stream) -> None:
        name, _ = self._address
        if self._network.links.blocked(name, self._source.name) or self._connected.done():
            here.send_reset()
        elif self._source.loop.alive:
            self._source.loop.enter(self._establish, here)

    def _establish(self, here: Stream) -> None:
        if self._connected.done():
            here.send_reset()
        elif here.is_closing():  # the other side closed it while the answer was on its way
            _fail(self._connected, ConnectionResetError(errno.ECONNRESET, "reset"))
        else:
            protocol = self._factory()
            if isinstance(protocol, SpliceEnd):  # its writes are a client's bytes, and no frames
                here.lossy = here.peer.lossy = False
            here.accept_now(protocol)
            self._connected.set_result(None)


def _fail(future: asyncio.Future[None], error: Exception) -> None:
    if not future.done():
        future.set_exception(error)


class Stream:
    """One end of a connection: an `asyncio.Transport` without that base, which mypyc refuses."""

    def __init__(self, network: VirtualNetwork, host: Host, remote: Host) -> None:
        self._network = network
        self._scheduler = network.scheduler
        self._host = host
        self._remote = remote
        self._protocol: asyncio.Protocol | None = None
        self.peer: Stream
        self.lossy = False
        self._clean_writes = 1
        """The first write, the handshake, is never lost, repeated or reordered."""
        self._last_arrival = self._reset_after = 0
        self._in_flight = 0
        self._unsent: deque[memoryview] = deque()
        """The writes that wait for a wire."""
        self._is_midway = False
        """Whether a write has arrived only in part."""
        self.is_forgotten = False
        """Whether a firewall drops its packets."""
        self._unread: list[bytes] = []
        self.unread_bytes = 0
        self._held_since = 0
        self._held: list[bytes] = []
        self._reading = True
        self._closing = self._is_draining = False
        self._ended = False
        self.end_sent = False
        self.paused_protocol = False
        self._high = 64 * 1024
        self._low = 16 * 1024

    def accept(self, protocol: asyncio.Protocol) -> None:
        """Connect the protocol; called from outside the process, which may be paused.

        The kernel accepts for a paused process, and keeps what arrives.
        """
        self._protocol = protocol
        self._host.streams[self] = None
        self._host.loop.enter(protocol.connection_made, self)

    def accept_now(self, protocol: asyncio.Protocol) -> None:
        """Connect the protocol; called inside the process."""
        self._protocol = protocol
        self._host.streams[self] = None
        protocol.connection_made(cast("asyncio.Transport", self))

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes."""
        if self._closing or self._ended or not data:
            return
        data = bytes(data)
        self._in_flight += len(data)
        network = self._network
        if self.lossy and self._worse_than_tcp(data):
            return
        if network.links.reset and network.rng.random() < network.links.reset:
            self._scheduler.after(0, self.break_both)
            return
        if self._unsent:
            self._unsent.append(memoryview(data))
        elif network.uplinks and (wire := network.wire(self._host.name, self._remote.name)):
            self._unsent.append(memoryview(data))
            wire.add(self)
        else:
            self._scheduler.at(self._arrival(self._scheduler.now), self._arrive, data)
        if self._in_flight + self.peer.unread_bytes > SOCKET_BUFFER_BYTES:
            self.apply_backpressure()

    def send_packet(self, wire: Wire) -> bool:
        """Take a turn on a wire. Return whether more is waiting for it."""
        unsent = self._unsent
        if self.end_sent or self._host.network.hosts.get(self._host.name) is not self._host:
            unsent.clear()
            return False
        current = self._network.wire(self._host.name, self._remote.name)
        if current is None:
            while unsent:
                arrival = self._arrival(self._scheduler.now)
                self._scheduler.at(arrival, self._arrive_in_part, bytes(unsent.popleft()), 0)
        elif current is not wire:
            current.add(self)
            return False
        else:
            whole = unsent.popleft()
            packet, rest = whole[: wire.packet_bytes], whole[wire.packet_bytes :]
            if rest:
                unsent.appendleft(rest)
            arrival = self._arrival(wire.carry(len(packet)))
            self._scheduler.at(arrival, self._arrive_in_part, bytes(packet), len(rest))
        if not unsent and self._is_draining:
            self._send_end()
        return bool(unsent)

    def _latency(self) -> int:
        return self._network.latency(self._host.name, self._remote.name)

    def _arrival(self, departure: int) -> int:
        """Return when a packet arrives: not before an earlier one."""
        self._last_arrival = max(departure + self._latency(), self._last_arrival)
        return self._last_arrival

    def _is_blocked(self) -> bool:
        links = self._network.links
        return self.is_forgotten or links.blocked(self._host.name, self._remote.name)

    def stall(self, until: int) -> None:
        """Let nothing that is sent from now on arrive before this time.

        A reset comes later still, so that the other end has time to act on the bytes.
        """
        self._reset_after = max(self._reset_after, until + RETRY_NS)
        self._last_arrival = max(self._last_arrival, until)

    def writelines(self, list_of_data: Any) -> None:
        """Send several pieces as one."""
        self.write(b"".join(list_of_data))

    def _worse_than_tcp(self, data: bytes) -> bool:
        """Perhaps lose, repeat or reorder a write between nodes; True if it needs nothing more."""
        if self._clean_writes:
            self._clean_writes -= 1
            return False
        links, rng = self._network.links, self._network.rng
        if links.loss and rng.random() < links.loss:
            self._in_flight -= len(data)
            return True
        if links.repeat and rng.random() < links.repeat:
            self._in_flight += len(data)
            self._send_out_of_order(data)
        if links.overtake and rng.random() < links.overtake:
            self._send_out_of_order(data)
            return True
        return False

    def _send_out_of_order(self, data: bytes) -> None:
        def arrive() -> None:
            if self._is_midway:  # it can't get into the middle of another frame, so it is lost
                self._in_flight -= len(data)
            else:
                self._arrive(data)

        self._scheduler.after(
            self._latency() + self._network.rng.randrange(20 * MILLISECOND), arrive
        )

    def _arrive_in_part(self, data: bytes, rest: int) -> None:
        self._is_midway = rest > 0
        self._arrive(data)

    def _arrive(self, data: bytes) -> None:
        """Deliver bytes to the other host, or hold them back while the link is blocked."""
        if self._held or self._is_blocked():
            if not self._held:
                self._held_since = self._scheduler.now
                self._scheduler.after(RETRY_NS, self._retry)
            self._held.append(data)
            return
        self._in_flight -= len(data)
        self.peer.receive(data)
        if self.paused_protocol:
            self.apply_backpressure()

    def _retry(self) -> None:
        """Send again the bytes that were held back; close the connection after `GIVE_UP_NS`."""
        if not self._held:
            return
        if self._is_blocked():
            if self._scheduler.now - self._held_since >= GIVE_UP_NS:
                self._held.clear()
                self.end(TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT)))
            else:
                self._scheduler.after(RETRY_NS, self._retry)
            return
        held, self._held = self._held, []
        for data in held:
            if data is _END:
                self.peer.end(None)
            else:
                self._arrive(data)

    def receive(self, data: bytes) -> None:
        """Take bytes that the other end sent."""
        if self._protocol is None:
            # The process is dead: reset the sender, unless the machine has no power.
            powered = self._host.network.hosts.get(self._host.name)
            if self._host.loop.alive or powered is not self._host:
                self._reset_peer()
            return
        if not self._reading:
            self._unread.append(data)
            self.unread_bytes += len(data)
            return
        self._scheduler.trace.bytes(self._scheduler.now, data)
        self._host.loop.enter(self._deliver, data)

    def _deliver(self, data: bytes) -> None:
        protocol = self._protocol
        if protocol is None:
            return
        if not self._reading:
            self._unread.append(data)
            self.unread_bytes += len(data)
            return
        protocol.data_received(data)

    def apply_backpressure(self) -> None:
        """Pause or resume the protocol's writes, by how many bytes exceed the socket buffers."""
        if self._protocol is None:
            return
        waiting = self.get_write_buffer_size()
        if not self.paused_protocol and waiting > self._high:
            self.paused_protocol = True
            self._protocol.pause_writing()
        elif self.paused_protocol and waiting <= self._low:
            self.paused_protocol = False
            if self._host.loop.alive and not self._ended:
                self._host.loop.enter(self._protocol.resume_writing)

    def get_write_buffer_size(self) -> int:
        """Return how many bytes exceed the buffers of the two sockets."""
        waiting = self._in_flight + self.peer.unread_bytes
        return waiting - SOCKET_BUFFER_BYTES if waiting > SOCKET_BUFFER_BYTES else 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set at how many waiting bytes the protocol pauses, and resumes."""
        self._high = 64 * 1024 if high is None else high
        self._low = self._high // 4 if low is None else low

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return the other side's name for "peername", else the default."""
        return (self._remote.name, 0) if name == "peername" else default

    def set_protocol(self, protocol: Any) -> None:
        """Give all further events to another protocol."""
        if self._protocol is not None:
            self._protocol = protocol

    def is_closing(self) -> bool:
        """Whether the connection is closing or closed, as it is when its process has ended."""
        return self._closing or self._ended or self._host.loop.is_closed()

    def is_reading(self) -> bool:
        """Whether received bytes go to the protocol."""
        return self._reading and not self._closing

    def pause_reading(self) -> None:
        """Keep received bytes until `resume_reading`."""
        self._reading = False

    def resume_reading(self) -> None:
        """Give the protocol the bytes that have waited, then new ones."""
        self._reading = True
        unread, self._unread = self._unread, []
        self.unread_bytes = 0
        for data in unread:
            self._host.loop.call_soon(self._deliver, data)
        if self.peer.paused_protocol:
            self._scheduler.after(0, self.peer.apply_backpressure)

    def close(self) -> None:
        """Send what was written, then close."""
        if self._closing or self._ended:
            return
        self._closing = True
        self._is_draining = bool(self._unsent)
        if not self._is_draining:
            self._send_end()
        self._host.loop.call_soon(self.finish, None)

    def _send_end(self) -> None:
        self._scheduler.at(self._arrival(self._scheduler.now), self._end_arrives)

    def _end_arrives(self) -> None:
        if self._held or self._is_blocked():
            if not self._held:
                self._held_since = self._scheduler.now
                self._scheduler.after(RETRY_NS, self._retry)
            self._held.append(_END)
        else:
            self.peer.end(None)

    def abort(self) -> None:
        """Close at once; the other end gets a reset."""
        if self._ended:
            return
        self._closing = True
        self.send_reset()
        self._host.loop.call_soon(self.finish, None)

    def send_reset(self) -> None:
        """Reset the other end, if the link is not blocked."""
        if self.end_sent:
            return
        self.end_sent = True
        self._reset_peer()

    def _reset_peer(self) -> None:
        def arrive() -> None:
            if not self._is_blocked():
                self.peer.end(ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)))

        arrival = self._scheduler.now + self._latency()
        self._scheduler.at(max(arrival, self._reset_after), arrive)

    def break_both(self) -> None:
        """Reset both ends; bytes on their way are lost."""
        for end in (self, self.peer):
            end.end_sent = True
            end.end(ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)))

    def vanish(self) -> None:
        """Close without telling the protocol, whose process is dead."""
        self._ended = True
        self._protocol = None

    def end(self, error: Exception | None) -> None:
        """Close because the other side or the network ended the connection."""
        if self._ended:
            return
        self._closing = True
        if self._host.loop.alive:
            self._host.loop.enter(self.finish, error)

    def finish(self, error: Exception | None) -> None:
        """Notify the protocol that the connection is closed; called inside the process."""
        if self._ended:
            return
        self._ended = True
        self._host.streams.pop(self, None)
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.connection_lost(error)


_END = b"the end of the stream, never sent as bytes"


class VirtualDatagrams:
    """A host's UDP sockets; the `Datagrams` port.

    A paused process gets its datagrams when it resumes. A dead one never does.
    """

    def __init__(self, host: Host) -> None:
        self._host = host

    async def open(self, received: Received, host: str, port: int) -> DatagramSocket:
        """Open a socket. If the port is taken or 0, use a free one."""
        assert host == self._host.name, "a host listens on its own name"
        while not port or port in self._host.sockets:
            port = max(FIRST_PORT, *self._host.sockets, 0) + 1
        self._host.sockets[port] = received
        return VirtualDatagramSocket(self._host, port)


class VirtualDatagramSocket:
    """One UDP socket."""

    def __init__(self, host: Host, port: int) -> None:
        self._host = host
        self._port = port

    @property
    def port(self) -> int:
        """The port's number."""
        return self._port

    def send(self, data: bytes, host: str, port: int) -> None:
        """Send a datagram, which may be lost, repeated or late."""
        network = self._host.network
        links, rng = network.links, network.rng
        if links.loss and rng.random() < links.loss:
            return
        delay = network.latency(self._host.name, host)
        if wire := network.wire(self._host.name, host):
            delay += wire.carry(len(data)) - network.scheduler.now
        if links.overtake and rng.random() < links.overtake:
            delay += rng.randrange(20 * MILLISECOND)
        network.scheduler.after(delay, self._arrive, data, host, port)
        if links.repeat and rng.random() < links.repeat:
            delay = network.latency(self._host.name, host) + rng.randrange(20 * MILLISECOND)
            network.scheduler.after(delay, self._arrive, data, host, port)

    async def close(self) -> None:
        """Close the socket."""
        self._host.sockets.pop(self._port, None)

    def _arrive(self, data: bytes, name: str, port: int) -> None:
        network = self._host.network
        target = network.hosts.get(name)
        if target is None or network.links.blocked(self._host.name, name):
            return
        received = target.sockets.get(port)
        if received is not None and target.loop.alive:
            network.scheduler.trace.bytes(network.scheduler.now, data)
            target.loop.enter(received, data, self._host.name, self._port)
