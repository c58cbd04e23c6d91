"""A connection between nodes or clients: a handshake, then frames in both directions.

Invariants: everything is limited: the time of the handshake, the size of a frame, and the queue of
unsent data. Above its high-water mark, the connection is not `writable`; above its upper limit
(`overflowing`), it is closed, so that it can't fill the memory. All frames of one read are
delivered with one call, and all payloads sent in one turn of the event loop leave with one write.

A frame is a length (u32, big-endian) and that many bytes. The length is checked before any byte of
the payload is kept, so the limit bounds the memory that the other side can use.

The callbacks are plain attributes, so that the listener can set them when it knows the client.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections.abc import Callable
from typing import NamedTuple, Protocol, TypeAlias, cast

from quorate.errors import ConnectionLost, FrameInvalid, LimitExceeded, TransportError
from quorate.runtime.connections.keepalive import is_gone, is_on_tcp
from quorate.runtime.connections.loopback import OWN_PROCESS
from quorate.runtime.transport.address import join_address
from quorate.runtime.transport.certificates import Certificate
from quorate.runtime.transport.handshake import ConnectionLimits
from quorate.runtime.transport.large_frame import LARGE_BYTES, LargeFrame
from quorate.runtime.transport.tls import CheckedObject

logger = logging.getLogger("quorate.transport")

CHECK_SECONDS = 5.0
"""How often a connection checks whether the other machine is still there."""
CLOSE_SECONDS = 1.0
"""How long a closed connection may take to send its queue."""

RECEIPT_SECONDS = 0.2
"""How often a connection confirms that a frame is still arriving."""

JOIN_LIMIT = 256 * 1024
"""Up to this many bytes, one joined write is faster than a list of small ones."""

HEADER = struct.Struct(">I")
HEADER_SIZE = HEADER.size

_pack = HEADER.pack
_unpack_from = HEADER.unpack_from


def encode_frame(payload: bytes) -> bytes:
    """Return the payload with its length in front."""
    return _pack(len(payload)) + payload


def take_frame(buffer: bytearray, start: int, limit: int) -> bytes | None:
    """Return the payload of the frame at `start`, or None if it is incomplete.

    Raises FrameInvalid as soon as the length is wrong. Used for handshakes only, since the frames
    after them have another limit.
    """
    if len(buffer) - start < HEADER_SIZE:
        return None
    length: int = _unpack_from(buffer, start)[0]
    _check_length(length, limit)
    begin = start + HEADER_SIZE
    if len(buffer) < begin + length:
        return None
    return bytes(buffer[begin : begin + length])


class FrameReader:
    """Splits a stream into frames. After `FrameInvalid`, it can't be used any more."""

    __slots__ = ("_held", "_limit", "_needed", "_pieces")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        # The pieces of an incomplete frame are joined only once, so that a large frame in small
        # pieces does not take quadratic time.
        self._pieces: list[bytes] = []
        self._held = 0
        self._needed = HEADER_SIZE

    @property
    def has_begun(self) -> bool:
        """Whether a frame has arrived in part."""
        return bool(self._pieces)

    @property
    def is_large(self) -> bool:
        """Whether a large frame has begun."""
        return bool(self._pieces) and self._needed >= LARGE_BYTES

    def is_whole(self, data: bytes) -> bool:
        """Return whether the next bytes of the stream are exactly one large frame."""
        size = len(data)
        return (
            LARGE_BYTES <= size <= self._limit
            and not self._pieces
            and bool(_unpack_from(data)[0] == size - HEADER_SIZE)
        )

    def take_begun(self) -> tuple[bytes, int]:
        """Return the beginning of the frame that is incomplete, and its size. Forget it."""
        begin = b"".join(self._pieces)
        self._pieces.clear()
        return begin[HEADER_SIZE:], self._needed - HEADER_SIZE

    def feed(self, data: bytes) -> list[bytes]:
        """Add the next bytes of the stream, and return the payloads that are now complete.

        Raises FrameInvalid for a length of zero or over the limit.
        """
        if self._pieces:
            self._pieces.append(data)
            self._held += len(data)
            if self._held < self._needed:
                return []
            data = b"".join(self._pieces)
            self._pieces.clear()
        limit = self._limit
        end = len(data)
        if HEADER_SIZE < end <= limit and _unpack_from(data)[0] == end - HEADER_SIZE:
            return [data[HEADER_SIZE:]]  # exactly one frame: the usual case
        frames: list[bytes] = []
        position = 0
        needed = HEADER_SIZE
        while end - position >= HEADER_SIZE:
            length: int = _unpack_from(data, position)[0]
            if not 0 < length <= limit:
                _check_length(length, limit)
            begin = position + HEADER_SIZE
            finish = begin + length
            if finish > end:
                needed = HEADER_SIZE + length
                break
            frames.append(data[begin:finish])
            position = finish
        if position < end:
            self._pieces.append(data[position:] if position else data)
            self._held = end - position
            self._needed = needed
        return frames


def _check_length(length: int, limit: int) -> None:
    if length == 0:
        raise FrameInvalid(
            "received an empty frame: the other side does not speak Quorate's protocol"
        )
    if length > limit:
        if length == int.from_bytes(b"HTTP"):
            raise FrameInvalid("this is an HTTP port: use the node's client port, by default 7400")
        raise FrameInvalid(
            f"received a frame of {length} bytes, over the limit of {limit}: the other side has a "
            "different limit, or does not speak Quorate's protocol"
        )


class Handshake(Protocol):
    """One side of the handshake. It is also told when the connection ends."""

    def start(self, connection: Connection) -> bytes:
        """Return the first bytes to send. May close the connection instead."""

    def receive(self, connection: Connection, buffer: bytearray) -> int:
        """Read all bytes received so far. Return the handshake's length, or 0 if it is incomplete.

        Raises FrameInvalid.
        """

    def opened(self, connection: Connection) -> None:
        """Called when the connection is open. Frames follow."""

    def ended(self, connection: Connection, error: TransportError) -> None:
        """Called when the connection has ended, even if it was never open."""


OnFrames: TypeAlias = "Callable[[Connection, list[bytes]], None]"
OnLarge: TypeAlias = Callable[[bytearray | memoryview], object]
OnLost: TypeAlias = "Callable[[Connection, TransportError], None]"
OnWritable: TypeAlias = "Callable[[Connection], None]"


def ignore_frames(connection: Connection, frames: list[bytes]) -> None:
    """Do nothing."""


def ignore_loss(connection: Connection, error: TransportError) -> None:
    """Do nothing."""


def _ignore_writable(connection: Connection) -> None:
    """Do nothing."""


class Path(NamedTuple):
    """How a connection that this side has opened reaches its node."""

    address: str = ""
    """The address that was dialed."""
    is_forwarded: bool = False
    """Whether the node there passes the bytes on to another."""
    round_trip: float = 0.0
    """How long the answer to the hello took, in seconds."""
    node: tuple[int, int] = (0, 0)
    """The ids of the cluster and of the node that have answered."""
    has_receipts: bool = False
    """Whether that node confirms a large frame while it arrives. Earlier releases don't."""


class Connection(asyncio.Protocol):
    """A connection that sends and receives frames. Created by `Listener` and `Dialer`."""

    __slots__ = (
        "_early",
        "_error",
        "_gathered",
        "_gathered_bytes",
        "_gathers",
        "_handshake",
        "_limits",
        "_loop",
        "_lost",
        "_opened",
        "_reader",
        "_receipt_at",
        "_timer",
        "_transport",
        "_waiters",
        "_writable",
        "moved_at",
        "on_frames",
        "on_large",
        "on_lost",
        "on_writable",
        "path",
        "receipt",
        "received_bytes",
        "sent_bytes",
    )

    def __init__(self, handshake: Handshake, limits: ConnectionLimits) -> None:
        self.on_frames: OnFrames = ignore_frames
        self.on_lost: OnLost = ignore_loss
        self.on_writable: OnWritable = _ignore_writable
        self.on_large: OnLarge | None = None
        """Gets large frames, if it is set, which saves copies. They may also come as others do."""
        self.receipt = b""
        """Sent while a frame arrives slowly. Behind a proxy, the sender has no other way to see
        that it advances."""
        self._receipt_at = 0.0
        self.moved_at = 0.0
        """When the last receipt was sent or has come, by the loop's clock."""
        self.path = Path()
        self.received_bytes = 0
        self.sent_bytes = 0
        self._handshake = handshake
        self._limits = limits
        self._reader = FrameReader(limits.frame_bytes)
        self._early = bytearray()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._gathered: list[bytes | memoryview] = []
        self._gathered_bytes = 0
        self._gathers = True
        self._waiters: list[asyncio.Future[None]] = []
        self._error: TransportError | None = None
        self._opened = False
        self._writable = True
        self._lost = False

    @property
    def is_open(self) -> bool:
        """Whether the handshake succeeded and the connection has not ended."""
        return self._opened and self._error is None

    @property
    def is_connected(self) -> bool:
        """Whether there is a transport that has not ended."""
        return self._transport is not None and not self._lost

    @property
    def is_moving(self) -> bool:
        """Whether a frame has been on its way slowly until a moment ago."""
        age = asyncio.get_running_loop().time() - self.moved_at
        return bool(self.moved_at) and age < 4 * RECEIPT_SECONDS

    @property
    def writable(self) -> bool:
        """Whether the queue is below its high-water mark. If not, wait for `on_writable`."""
        return self._writable

    @property
    def queued(self) -> int:
        """How many sent bytes the operating system has not taken yet."""
        transport = self._transport
        if transport is None or self._lost:
            return 0
        return self._gathered_bytes + transport.get_write_buffer_size()

    @property
    def is_within_frame(self) -> bool:
        """Whether a frame for `on_frames` has arrived in part."""
        return self._reader.has_begun

    @property
    def overflowing(self) -> bool:
        """Whether the queue is over its upper limit, which closes the connection."""
        return self.queued > self._limits.overflow_bytes

    @property
    def peer_address(self) -> str:
        """The other side's address for messages, or "?" if it is unknown."""
        found = None if self._transport is None else self._transport.get_extra_info("peername")
        # A Unix socket has a path or nothing.
        return join_address(str(found[0]), int(found[1])) if isinstance(found, tuple) else "?"

    @property
    def socket(self) -> object:
        """The transport's socket, or None if it has none."""
        return None if self._transport is None else self._transport.get_extra_info("socket")

    @property
    def within_process(self) -> bool:
        """Whether the other end is in this process."""
        return self._transport is not None and bool(self._transport.get_extra_info(OWN_PROCESS))

    @property
    def within_machine(self) -> bool:
        """Whether the other end is on this machine."""
        if self._transport is None or self.within_process:
            return self._transport is not None
        ends = (self._transport.get_extra_info(name) for name in ("sockname", "peername"))
        own, other = (end[0] if isinstance(end, tuple) else "" for end in ends)
        return bool(own == other) and not self.path.is_forwarded

    @property
    def certificate(self) -> Certificate | None:
        """The other side's verified certificate, or None without TLS."""
        secured = None if self._transport is None else self._transport.get_extra_info("ssl_object")
        chain = secured.chain if isinstance(secured, CheckedObject) else None
        return chain.certificates[0] if chain else None

    @property
    def common_name(self) -> str:
        """The common name in that certificate, or "" without one."""
        return certificate.common_name if (certificate := self.certificate) else ""

    def send(self, payload: bytes, data: bytes | memoryview = b"", end: bytes = b"") -> None:
        """Send one frame, together with the others of this turn of the event loop.

        `data` and `end` are the rest of the payload. `data` is not copied. Does nothing if the
        connection is ending: only an answer proves that a frame arrived. Raises LimitExceeded if
        the payload is too large.
        """
        if data or end:
            size = self._checked_size(len(payload) + len(data) + len(end))
            self._gather(_pack(size) + payload, data, size + HEADER_SIZE)
            if end and self._gathered:
                self._gathered.append(end)
            if not self._gathers and size >= LARGE_BYTES:
                self.flush()  # alone, it reaches the other end of this process with one copy
        elif self._gathers or self._gathered:
            size = self._checked_size(len(payload))
            self._gather(_pack(size), payload, size + HEADER_SIZE)
        elif self.overflowing:
            self._overflow()
        else:
            self.send_at_once(payload)

    def send_at_once(self, payload: bytes) -> None:
        """Send one frame now, after all earlier ones. For the last frame of a turn of the loop.

        Unlike `send`, it does not check the queue's limit: the caller must check `queued`.
        """
        size = self._checked_size(len(payload))
        if self._gathered:
            self._gather(_pack(size), payload, size + HEADER_SIZE)
            self.flush()
            return
        transport = self._transport
        if self._error is None and transport is not None and not self._lost:
            self.sent_bytes += size + HEADER_SIZE
            if size <= JOIN_LIMIT:
                transport.write(_pack(size) + payload)
            else:
                transport.writelines((_pack(size), payload))

    def close(self, reason: str) -> None:
        """Send the queue, for at most a second, then end the connection. May be called twice."""
        if self._error is None:
            self._error = ConnectionLost(reason)
            self._finish()

    def abort(self, error: TransportError) -> None:
        """End the connection at once, and drop the queue."""
        if self._error is None:
            self._error = error
        self._gathered.clear()
        self._gathered_bytes = 0
        if self._transport is not None:
            self._transport.abort()

    def release(self) -> asyncio.Transport:
        """End a connection that is in its handshake, and return its transport, still open."""
        self.flush()
        transport, self._transport = self._transport, None
        assert transport is not None
        self._error = ConnectionLost("the connection is forwarded")
        self.connection_lost(None)
        return transport

    async def wait_lost(self) -> None:
        """Wait until the connection has ended and its callbacks have run."""
        if not self._lost:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.append(waiter)
            await waiter

    def pause_reading(self) -> None:
        """Stop delivering frames after the current ones. TCP then slows down the other side."""
        transport = self._transport
        if transport is not None and not transport.is_closing() and transport.is_reading():
            transport.pause_reading()

    def resume_reading(self) -> None:
        """Continue to deliver frames."""
        transport = self._transport
        if transport is not None and not transport.is_closing() and not transport.is_reading():
            transport.resume_reading()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake."""
        self._loop = asyncio.get_running_loop()
        # A cast, because uvloop's transports do not inherit from asyncio.Transport.
        self._transport = cast("asyncio.Transport", transport)
        if self._error is not None:  # it was aborted while it was connecting
            self._transport.abort()
            return
        high = self._limits.high_water_bytes
        self._transport.set_write_buffer_limits(high=high, low=high // 4)
        # Within a process, a write costs less than a turn of the loop.
        self._gathers = not self.within_process
        self._timer = self._loop.call_later(self._limits.handshake_seconds, self._handshake_late)
        greeting = self._handshake.start(self)
        if greeting:
            self._gather(greeting, b"", len(greeting))

    def data_received(self, data: bytes) -> None:
        """Deliver the frames that are now complete."""
        if self._error is not None:
            return
        self.received_bytes += len(data)
        if self.on_large is not None and self._reader.is_whole(data):
            self.on_large(memoryview(data)[HEADER_SIZE:])
            return
        try:
            frames = self._reader.feed(data) if self._opened else self._receive_early(data)
        except FrameInvalid as error:
            logger.debug("connection with %s closed: %s", self.peer_address, error)
            self.abort(error)
            return
        if frames:
            self._receipt_at = 0.0
            self.on_frames(self, frames)
        elif self.receipt:
            self._confirm()
        if self.on_large is not None and self._reader.is_large:
            self._receive_large(self.on_large)

    def _receive_large(self, on_large: OnLarge) -> None:
        """Let the rest of a large frame go where it stays."""
        transport = self._transport
        if transport is not None and self.is_open and is_on_tcp(transport):
            begin, size = self._reader.take_begun()

            def done(frame: bytearray) -> None:
                self._receipt_at = 0.0
                on_large(frame)

            LargeFrame(self, transport, begin, size, done, self._count_received)

    def _count_received(self, size: int) -> None:
        self.received_bytes += size
        if self.receipt:
            self._confirm()

    def _confirm(self) -> None:
        """Send a receipt for a part of a frame, if one is due."""
        assert self._loop is not None
        if (now := self._loop.time()) >= self._receipt_at:
            if self._receipt_at and self._writable:
                self.moved_at = now
                self.send(self.receipt)
            self._receipt_at = now + RECEIPT_SECONDS

    def pause_writing(self) -> None:
        """Note that the queue is over its high-water mark."""
        self._writable = False

    def resume_writing(self) -> None:
        """Note that the queue is short again."""
        self._writable = True
        if self._opened and self._error is None:
            self.on_writable(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end of the connection, once."""
        if self._lost:
            return
        if self._error is None:
            why = "the other side closed it" if exc is None else (str(exc) or type(exc).__name__)
            self._error = ConnectionLost(f"connection with {self.peer_address} ended: {why}")
            self._error.__cause__ = exc
        self._lost = True
        self._stop_timer()
        self._gathered.clear()
        self._gathered_bytes = 0
        # It may refer to this connection, whose buffers would then wait for the garbage collector.
        self.on_large = None
        self._handshake.ended(self, self._error)
        if self._opened:
            self.on_lost(self, self._error)
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._waiters.clear()

    def _receive_early(self, data: bytes) -> list[bytes]:
        self._early += data
        taken = self._handshake.receive(self, self._early)
        if not taken or self._error is not None:
            return []
        rest = bytes(self._early[taken:])
        self._early.clear()
        self._stop_timer()
        self._opened = True
        if self._transport is not None and is_on_tcp(self._transport):
            self._check_later()
        self._handshake.opened(self)
        return self._reader.feed(rest) if rest and self._error is None else []

    def _check_later(self) -> None:
        assert self._loop is not None
        self._timer = self._loop.call_later(CHECK_SECONDS, self._check_peer)

    def _check_peer(self) -> None:
        """End the connection if the other machine is gone."""
        if self._transport is not None and is_gone(self._transport):
            self.abort(ConnectionLost(f"{self.peer_address} has stopped responding"))
        else:
            self._check_later()

    def _handshake_late(self) -> None:
        seconds = self._limits.handshake_seconds
        self.abort(
            ConnectionLost(f"{self.peer_address} did not finish the handshake within {seconds:g} s")
        )

    def _checked_size(self, size: int) -> int:
        if not 0 < size <= self._limits.frame_bytes:
            raise LimitExceeded(
                f"a frame of {size} bytes cannot be sent: 1 to {self._limits.frame_bytes} "
                "bytes are allowed; split the payload"
            )
        return size

    def _gather(self, header: bytes, payload: bytes | memoryview, size: int) -> None:
        if self._error is not None or self._loop is None:
            return
        gathered = self._gathered
        if not gathered:
            self._loop.call_soon(self.flush)
        gathered.append(header)
        gathered.append(payload)
        self._gathered_bytes += size
        if self._gathered_bytes > self._limits.overflow_bytes:
            self._overflow()

    def flush(self) -> None:
        """Send the frames of this turn now instead of at its end."""
        transport = self._transport
        if not self._gathered or transport is None or self._lost:
            return
        # Below the high-water mark, the queue can't be over its upper limit.
        if not self._writable and self.overflowing:
            self._overflow()
            return
        gathered, self._gathered = self._gathered, []
        size, self._gathered_bytes = self._gathered_bytes, 0
        self.sent_bytes += size
        if size <= JOIN_LIMIT:
            transport.write(b"".join(gathered))
        else:
            transport.writelines(gathered)

    def _overflow(self) -> None:
        error = ConnectionLost(
            f"{self.peer_address} is not reading: {self.queued} bytes are queued for it, over the "
            f"limit of {self._limits.overflow_bytes}; the connection was dropped"
        )
        logger.debug("%s", error)
        self.abort(error)

    def _finish(self) -> None:
        transport, loop = self._transport, self._loop
        if transport is None or loop is None or self._lost:
            return
        self._stop_timer()
        self.flush()
        if not transport.is_closing():  # a second `close` makes asyncio's TLS transport unusable
            transport.close()
        self._timer = loop.call_later(CLOSE_SECONDS, transport.abort)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
