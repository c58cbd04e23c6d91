"""The receiving end of another node's link: it answers marks, and joins fragments."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.errors import FrameInvalid
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.link_frames import ESCAPE, FRAGMENT, MARK, RECEIPT
from quorate.runtime.transport.send_queue import QUEUED_BYTES_MAX

MOVING_TICKS: Final = 4
"""A link counts as moving for so many ticks after its last sign of progress."""
PARTIAL_BYTES_MAX: Final = 3 * QUEUED_BYTES_MAX
"""No sender has so much in frames that it has begun."""
OVERHEAD_BYTES: Final = 100


class LinkEnd:
    """Takes over an accepted connection, and passes the frames with messages to `deliver`."""

    def __init__(self, connection: Connection, deliver: Callable[[list[bytes]], None]) -> None:
        self.connection = connection
        connection.on_frames = self._on_frames
        self._deliver = deliver
        self._partial: dict[int, bytearray] = {}
        self._partial_bytes = 0
        self._position = 0
        self._has_more = False
        self._received = self._answered = self._idle_ticks = 0

    @property
    def is_moving(self) -> bool:
        """Whether data is arriving, and more is on its way."""
        is_due = self._has_more or bool(self._partial) or self.connection.is_within_frame
        is_new = self.connection.received_bytes != self._received
        return is_due and (is_new or self._idle_ticks < MOVING_TICKS)

    def tick(self) -> None:
        """Tell the sender of progress that no mark has shown, since a large frame is in its way."""
        received = self.connection.received_bytes
        self._idle_ticks = self._idle_ticks + 1 if received == self._received else 0
        if self._position and self._answered <= self._received < received:
            self._answer()
        self._received = received

    def _answer(self) -> None:
        self._answered = self.connection.received_bytes
        self.connection.send(RECEIPT.pack(self._position))

    def _on_frames(self, connection: Connection, frames: list[bytes]) -> None:
        messages, position = [], self._position
        for frame in frames:
            if frame[0] == ESCAPE and len(frame) == MARK.size:
                _, marked, self._has_more = MARK.unpack(frame)
                self._position = max(marked, self._position)
                if not self._has_more:  # so what is incomplete now stays so
                    self._partial.clear()
                    self._partial_bytes = 0
            elif frame[0] != ESCAPE or len(frame) <= FRAGMENT.size:
                messages.append(frame)
            elif self._partial_bytes > PARTIAL_BYTES_MAX:
                connection.abort(FrameInvalid("a node has sent fragments that make no frame"))
                return
            elif whole := self._join(frame):
                messages.append(whole)
        if self._position != position:
            self._answer()
            connection.flush()  # the messages may take long, and are not the link's time
        if messages:
            self._deliver(messages)

    def _join(self, fragment: bytes) -> bytes:
        """Return the frame if it is complete now. One that lacks a fragment is dropped."""
        _, number, offset, size = FRAGMENT.unpack_from(fragment)
        held = self._partial.pop(number, None)
        if held is None:
            held = bytearray()
        else:
            self._partial_bytes -= len(held) + OVERHEAD_BYTES
        if offset == len(held):
            held += memoryview(fragment)[FRAGMENT.size :]
        if len(held) >= size:
            return bytes(held)
        if offset < len(held):
            self._partial[number] = held
            self._partial_bytes += len(held) + OVERHEAD_BYTES
        return b""
