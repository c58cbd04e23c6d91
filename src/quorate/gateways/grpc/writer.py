"""Writes responses to a connection, within the client's flow-control windows.

Invariants: everything that is sent in one turn of the event loop goes out in one write. A message
waits in its stream's queue until the client's windows and the socket have space; waiting streams
take turns, frame by frame. If more is sent while all queues together exceed their limit, the
connection is closed: one message may be larger.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from struct import Struct
from typing import Final, Protocol

from quorate.gateways.grpc.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES,
    HEADER,
    HEADERS,
    ConnectionFault,
    ErrorCode,
    frame,
)
from quorate.gateways.grpc.limits import LARGEST_WINDOW, SMALLEST_WINDOW
from quorate.gateways.grpc.messages import PREFIX, PREFIX_BYTES
from quorate.gateways.grpc.response_headers import ANSWER, NO_TABLE, OK

JOIN_LIMIT: Final = 256 * 1024
"""When this much has gathered, it is written at once."""
TABLE_BYTES: Final = 4096
"""The initial size of a client's HPACK table."""
_OPEN: Final = Struct(f">IBI{len(ANSWER)}sIBIBI").pack
_OPEN_WORD: Final = len(ANSWER) << 8 | HEADERS
_CLOSE: Final = Struct(f">IBI{len(OK)}s").pack
_CLOSE_WORD: Final = len(OK) << 8 | HEADERS
_CLOSE_FLAGS: Final = END_HEADERS | END_STREAM
_ANSWER_BYTES: Final = 64 + len(ANSWER) + len(OK)


class Piece:
    """A message in a stream's queue, and the future that is done when it was written."""

    __slots__ = ("begun", "left", "rest")

    def __init__(self, data: bytes, left: asyncio.Future[None]) -> None:
        self.rest = memoryview(data)
        self.left = left
        self.begun = False


class Sender(Protocol):
    """The parts of a stream that the writer uses."""

    identifier: int
    window: int
    """How many bytes the client accepts on this stream; may be negative."""
    began: bool
    """Whether the response's headers were sent."""
    queue: deque[Piece]
    final: bytes
    """The trailers to send after the queue; empty if there are none yet."""

    def finished(self) -> None:
        """Close the stream, because its end was sent."""


class ConnectionWriter:
    """Gathers frames for a connection, and writes them."""

    __slots__ = (
        "_ended",
        "_frame_at",
        "_frame_bytes",
        "_frame_end",
        "_frame_sender",
        "_frame_size",
        "_gathered",
        "_gathered_bytes",
        "_loop",
        "_on_overflow",
        "_ready",
        "_scheduled",
        "_table_notice",
        "_transport",
        "_unsent",
        "_unsent_limit",
        "_writable",
        "answered",
        "initial_window",
        "window",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        transport: asyncio.Transport,
        unsent_limit: int,
        on_overflow: Callable[[int], None],
    ) -> None:
        self.window = SMALLEST_WINDOW
        self.initial_window = SMALLEST_WINDOW
        self.answered = 0
        """The number of messages and trailers sent so far."""
        self._frame_bytes = FRAME_BYTES
        self._loop = loop
        self._transport = transport
        self._unsent_limit = unsent_limit
        self._on_overflow = on_overflow
        self._gathered: list[bytes | memoryview] = []
        self._gathered_bytes = 0
        self._frame_sender: Sender | None = None
        """The stream of the last gathered DATA frame; None after it was written."""
        self._frame_at = self._frame_end = self._frame_size = 0
        self._scheduled = False
        self._ready: dict[Sender, None] = {}
        self._unsent = 0
        self._table_notice = b""
        self._writable = True
        self._ended = False

    def control(self, data: bytes) -> None:
        """Send frames that need no window."""
        self._gathered.append(data)
        self._gathered_bytes += len(data)
        self._schedule()

    def answer(self, sender: Sender, payload: bytes) -> None:
        """Send a whole response: headers, one message and trailers."""
        size = len(payload) + PREFIX_BYTES
        if (
            size > self.window
            or size > sender.window
            or size > self._frame_bytes
            or not self._writable
            or self._table_notice
        ):
            self.message(sender, payload)
            self.end(sender, OK)
            return
        self.window -= size
        self.answered += 1
        identifier = sender.identifier
        self._gathered += (
            _OPEN(
                _OPEN_WORD,
                END_HEADERS,
                identifier,
                ANSWER,
                size << 8,
                0,
                identifier,
                0,
                size - PREFIX_BYTES,
            ),
            payload,
            _CLOSE(_CLOSE_WORD, _CLOSE_FLAGS, identifier, OK),
        )
        self._gathered_bytes += size + _ANSWER_BYTES
        sender.finished()
        self._schedule()

    def offer(self, sender: Sender, payload: bytes) -> bool:
        """Send a message if that is possible at once; return whether it was sent."""
        self.begin(sender, ANSWER)
        size = len(payload) + PREFIX_BYTES
        if (
            size > self.window
            or size > sender.window
            or size > self._frame_bytes
            or not self._writable
            or sender.queue
        ):
            return False
        self.answered += 1
        self.window -= size
        sender.window -= size
        self._frame(sender, size)
        self._gathered += (PREFIX.pack(0, len(payload)), payload)
        self._frame_end = len(self._gathered)
        self._gathered_bytes += size
        self._schedule()
        return True

    def _frame(self, sender: Sender, size: int) -> None:
        """Add `size` bytes to the last frame if it is this stream's, or begin a new frame."""
        gathered = self._gathered
        if (
            sender is self._frame_sender
            and len(gathered) == self._frame_end
            and self._frame_size + size <= self._frame_bytes
        ):
            self._frame_size += size
        else:
            self._frame_sender = sender
            self._frame_at = len(gathered)
            self._frame_size = size
            gathered.append(b"")
        head = HEADER.pack(self._frame_size << 8 | DATA, 0, sender.identifier)
        gathered[self._frame_at] = head

    def message(self, sender: Sender, payload: bytes) -> asyncio.Future[None] | None:
        """Send or queue a message; return None if it was sent, or a future that is done then."""
        if self.offer(sender, payload):
            return None
        return self.data(sender, PREFIX.pack(0, len(payload)) + payload)

    def begin(self, sender: Sender, block: bytes) -> None:
        """Send a response's headers, unless they were sent already."""
        if not sender.began:
            sender.began = True
            self._headers(sender, END_HEADERS, block)

    def data(self, sender: Sender, data: bytes) -> asyncio.Future[None] | None:
        """Queue bytes as they are; return None if they were sent, or a future that is done then."""
        self.answered += 1
        before = self._unsent
        left = self._loop.create_future()
        sender.queue.append(Piece(data, left))
        self._unsent += len(data)
        if sender.window > 0:
            self._ready[sender] = None
        self._pump()
        if before > self._unsent_limit:
            self._on_overflow(self._unsent)
        return None if left.done() else left

    def end(self, sender: Sender, block: bytes) -> None:
        """Send a stream's trailers, after its queue."""
        if sender.queue:
            sender.final = block
            return
        self.answered += 1
        if not sender.began:
            sender.began = True
            block = ANSWER + block
        self._headers(sender, _CLOSE_FLAGS, block)
        sender.finished()

    def refuse(self, stream: int, block: bytes) -> None:
        """Answer a request only with headers, without a `Sender`."""
        notice, self._table_notice = self._table_notice, b""
        self.control(frame(HEADERS, _CLOSE_FLAGS, stream, notice + block))

    def drop(self, sender: Sender) -> bool:
        """Drop a stream's queue; return whether a part of a message was sent already."""
        queue = sender.queue
        if not queue:
            return False
        begun = queue[0].begun
        for piece in queue:
            self._unsent -= len(piece.rest)
            if not piece.left.done():
                piece.left.set_result(None)
        queue.clear()
        self._ready.pop(sender, None)
        return begun

    def widen(self, increment: int) -> None:
        """Increase the connection's window. Raises ConnectionFault if it gets too large."""
        self.window += increment
        if self.window > LARGEST_WINDOW:
            text = "the connection's window is too large"
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, text)
        self._pump()

    def widen_stream(self, sender: Sender, increment: int) -> None:
        """Increase a stream's window; the caller has checked its size."""
        sender.window += increment
        if sender.window <= 0:
            self._ready.pop(sender, None)
        elif sender.queue:
            self._ready[sender] = None
            self._pump()

    def resize(self, window: int, senders: Iterable[Sender]) -> None:
        """Apply a new initial window to all streams. Raises ConnectionFault."""
        difference = window - self.initial_window
        self.initial_window = window
        for sender in senders:
            if sender.window + difference > LARGEST_WINDOW:
                text = f"the window of stream {sender.identifier} is too large"
                raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, text)
            self.widen_stream(sender, difference)

    def resize_frames(self, size: int) -> None:
        """Set the largest frame that the client accepts."""
        self._frame_bytes = size

    def resize_table(self, size: int) -> None:
        """Acknowledge a smaller HPACK table, as RFC 7541 demands, although the server uses none."""
        if size < TABLE_BYTES:
            self._table_notice = NO_TABLE

    def pause(self) -> None:
        """Stop sending messages: the socket's buffer is full."""
        self._writable = False

    def resume(self) -> None:
        """Send messages again."""
        self._writable = True
        self._pump()

    def flush(self) -> None:
        """Write all gathered frames."""
        gathered = self._gathered
        if not gathered:
            return
        self._gathered = []
        self._frame_sender = None
        size, self._gathered_bytes = self._gathered_bytes, 0
        if self._ended:
            return
        if size <= JOIN_LIMIT:
            self._transport.write(b"".join(gathered))
        else:
            self._transport.writelines(gathered)

    def stop(self) -> None:
        """Write all gathered frames, and ignore later ones."""
        self.flush()
        self._ended = True

    def lose(self) -> None:
        """Drop all frames: the connection has ended."""
        self._ended = True
        self._gathered.clear()
        self._frame_sender = None

    def _headers(self, sender: Sender, flags: int, block: bytes) -> None:
        if self._table_notice:
            block = self._table_notice + block
            self._table_notice = b""
        self.control(frame(HEADERS, flags, sender.identifier, block))

    def _pump(self) -> None:
        ready = self._ready
        while ready and self.window > 0 and self._writable:
            sender = next(iter(ready))
            del ready[sender]
            self._send_piece(sender)

    def _send_piece(self, sender: Sender) -> None:
        queue = sender.queue
        piece = queue[0]
        size = min(len(piece.rest), self.window, sender.window, self._frame_bytes)
        self.window -= size
        sender.window -= size
        self._unsent -= size
        self._gathered += (
            HEADER.pack(size << 8 | DATA, 0, sender.identifier),
            piece.rest[:size],
        )
        self._gathered_bytes += size
        self._schedule()
        piece.begun = True
        piece.rest = piece.rest[size:]
        if not piece.rest:
            queue.popleft()
            if not piece.left.done():
                piece.left.set_result(None)
        if not queue:
            if sender.final:
                self.end(sender, sender.final)
        elif sender.window > 0:
            self._ready[sender] = None

    def _schedule(self) -> None:
        if self._gathered_bytes > JOIN_LIMIT:
            self.flush()
        elif self._gathered and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._flush_later)

    def _flush_later(self) -> None:
        self._scheduled = False
        self.flush()
