"""The streams of one HTTP/2 connection (`Streams`): starts calls, and enforces their limits.

Invariant: the number of calls is limited, including those whose handler still runs after the client
left. So is the size of all their requests. A stream that nobody reads does not block others.
Source: RFC 9113, sections 5 and 6.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from quorate.gateways.grpc.calls import Stream, StreamingCall, UnaryCall
from quorate.gateways.grpc.frames import (
    END_STREAM,
    PADDED,
    ConnectionFault,
    ErrorCode,
    reset_frame,
    window_frame,
    without_padding,
)
from quorate.gateways.grpc.limits import LARGEST_WINDOW, GrpcLimits
from quorate.gateways.grpc.methods import Code, MethodTable, Page, Peer, UnaryMethod
from quorate.gateways.grpc.pages import PageCall
from quorate.gateways.grpc.request_headers import HeadReader, Refusal, RequestHead
from quorate.gateways.grpc.writer import ConnectionWriter
from quorate.runtime.concurrency.pacer import Pacer


class FrameBudget:
    """Limits frames that do no work, such as resets and pings (flood protection).

    Each of them costs the server more than the client (CVE-2023-44487, CVE-2019-9512). The budget
    grows with time and with every answered message, up to `burst`. Times are seconds.
    """

    __slots__ = ("_answered", "_burst", "_clock", "_left", "_per_second", "_then")

    def __init__(self, burst: int, per_second: float, clock: Callable[[], float]) -> None:
        self._burst = float(burst)
        self._per_second = per_second
        self._clock = clock
        self._left = float(burst)
        self._then = clock()
        self._answered = 0

    def spend(self, answered: int) -> None:
        """Count one such frame; `answered` is the number of messages sent so far.

        Raises ConnectionFault if the budget is used up.
        """
        now = self._clock()
        earned = (now - self._then) * self._per_second + answered - self._answered
        self._then, self._answered = now, answered
        self._left = min(self._left + earned, self._burst) - 1
        if self._left < 0:
            text = "too many frames that bring no call forward"
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, text)


class StreamConnection(Protocol):
    """The parts of a connection that its streams use."""

    limits: GrpcLimits
    loop: asyncio.AbstractEventLoop
    out: ConnectionWriter
    peer: Peer
    patience: FrameBudget


class Streams:
    """All streams of a connection. Methods raise ConnectionFault for a client's mistakes."""

    def __init__(
        self,
        connected: StreamConnection,
        methods: MethodTable,
        *,
        pages: Callable[[], asyncio.Protocol | None],
        keep: Callable[[asyncio.Task[None]], None],
        on_idle: Callable[[], None],
    ) -> None:
        self.limits = connected.limits
        self.loop = connected.loop
        self.out = connected.out
        self.peer = connected.peer
        self.last = 0
        """The last stream that the client has opened."""
        self._patience = connected.patience
        self._pages = pages
        self._keep = keep
        self._on_idle = on_idle
        self._heads = HeadReader(methods, self.limits.header_list_bytes)
        self._open: dict[int, Stream] = {}
        self._outliving = 0
        self._held = 0
        self._credit = self.limits.connection_window_bytes

    def __len__(self) -> int:
        return len(self._open)

    def spend(self) -> None:
        """Count a frame that does no work."""
        self._patience.spend(self.out.answered)

    def data(self, flags: int, identifier: int, payload: bytes) -> None:
        """Process a DATA frame."""
        size = len(payload)
        self._credit -= size
        if 2 * self._credit < self.limits.connection_window_bytes:
            self._grant()
        stream = self._open.get(identifier)
        if stream is None:
            self._stray(identifier)
            return
        stream.credit -= size
        if stream.done:
            raise ConnectionFault(ErrorCode.STREAM_CLOSED, f"more on stream {identifier}")
        if stream.credit < 0:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, f"too much on {identifier}")
        if flags & PADDED:
            payload = without_padding(PADDED, payload)
        if payload:
            self.hold(stream, len(payload))
            if not stream.closed:
                stream.take(payload)
        elif not flags & END_STREAM:
            self.spend()
        if flags & END_STREAM and not stream.closed:
            stream.finish_requests()

    def block(self, flags: int, identifier: int, block: bytes) -> None:
        """Process a complete header block."""
        opening = self._heads.read(block)
        if identifier <= self.last or not identifier & 1:
            self._trailers(flags, identifier)
            return
        self.last = identifier
        if isinstance(opening, RequestHead):
            self._begin(identifier, opening)
        elif isinstance(opening, Refusal):
            self.out.refuse(identifier, opening.block)
            if not flags & END_STREAM:
                self._reset(identifier, ErrorCode.NO_ERROR)
        else:
            self._refuse(identifier, ErrorCode.PROTOCOL_ERROR)
        if flags & END_STREAM and (stream := self._open.get(identifier)) is not None:
            stream.finish_requests()

    def reset(self, identifier: int) -> None:
        """Process a RST_STREAM frame."""
        self.spend()
        stream = self._open.get(identifier)
        if stream is None:
            self._judge_stray(identifier)
        else:
            stream.reset()

    def widen(self, identifier: int, increment: int) -> None:
        """Process a WINDOW_UPDATE frame of a stream."""
        stream = self._open.get(identifier)
        if stream is None:
            self._stray(identifier)
            return
        if stream.window + increment > LARGEST_WINDOW:
            text = f"the window of stream {identifier} is too large"
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, text)
        self.out.widen_stream(stream, increment)

    def resize(self, window: int) -> None:
        """Apply a new initial window."""
        self.out.resize(window, list(self._open.values()))

    def cut_all(self, code: Code, message: str) -> None:
        """End all calls with an error."""
        for stream in list(self._open.values()):
            stream.cut(code, message)

    def reset_all(self, pacer: Pacer) -> None:
        """End all calls without a response, because the connection has ended."""
        for stream in list(self._open.values()):
            pacer.run(stream.reset)

    def forget(self, stream: Stream) -> None:
        """Remove a stream that has ended."""
        del self._open[stream.identifier]
        self._held -= stream.held
        if not self._open:
            # No other call can add to this write, so send it now.
            self.out.flush()
            self._on_idle()

    def hold(self, stream: Stream, size: int) -> None:
        """Count `size` bytes of a request as held; ends the stream if the limit is exceeded."""
        stream.held += size
        self._held += size
        if self._held > self.limits.request_bytes:
            text = f"{self._held} bytes of requests wait here, over {self.limits.request_bytes}"
            stream.cut(Code.RESOURCE_EXHAUSTED, text)

    def release(self, stream: Stream, size: int) -> None:
        """Count `size` bytes of a request as released."""
        stream.held -= size
        self._held -= size

    def outlive(self, task: asyncio.Task[None]) -> None:
        """Count the handler of an ended stream until its task ends."""
        self._outliving += 1
        task.add_done_callback(self._outlived)
        self._keep(task)

    def _outlived(self, _: asyncio.Task[None]) -> None:
        self._outliving -= 1

    def _begin(self, identifier: int, head: RequestHead) -> None:
        if len(self._open) + self._outliving >= self.limits.streams:
            self._refuse(identifier, ErrorCode.REFUSED_STREAM)
        elif isinstance(head.method, UnaryMethod):
            self._open[identifier] = UnaryCall(self, identifier, head, head.method)
        elif isinstance(head.method, Page):
            self._open[identifier] = PageCall(self, identifier, head, head.method, self._pages)
        else:
            call = StreamingCall(self, identifier, head, head.method)
            self._open[identifier] = call
            call.start()

    def _trailers(self, flags: int, identifier: int) -> None:
        stream = self._open.get(identifier)
        if stream is None:
            self._stray(identifier)
        elif stream.done or not flags & END_STREAM:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"second headers on {identifier}")
        else:
            stream.finish_requests()

    def _grant(self) -> None:
        # The client never has to wait for this: half of the window is more than one frame.
        owed = self.limits.connection_window_bytes - self._credit
        self._credit += owed
        self.out.control(window_frame(0, owed))

    def _refuse(self, identifier: int, code: ErrorCode) -> None:
        self.spend()
        self._reset(identifier, code)

    def _reset(self, identifier: int, code: ErrorCode) -> None:
        self.out.control(reset_frame(identifier, code))

    def _stray(self, identifier: int) -> None:
        self._judge_stray(identifier)
        self.spend()

    def _judge_stray(self, identifier: int) -> None:
        """Raise ConnectionFault if the stream was never open.

        If it was, the client sent the frame before it knew that the stream has ended.
        """
        if not identifier & 1 or identifier > self.last:
            text = f"a frame of stream {identifier}, which was never open"
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, text)
