"""The frames that wait for a link. Their senders take turns, and large frames go in fragments.

So a write to one Raft group waits for a fragment of each other group, and not for all their data.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from typing import Final

from quorate.runtime.transport.link_frames import ESCAPE, FRAGMENT

QUEUED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Once so much waits for one link, further frames are dropped."""


class _Sender:
    __slots__ = ("frames", "number", "offset")

    def __init__(self) -> None:
        self.frames: deque[bytes] = deque()
        self.number = self.offset = 0
        """The number of the first frame, and how much of it has left, if it goes in fragments."""


class SendQueue:
    """Frames with the same key leave in their order."""

    def __init__(self) -> None:
        self.size = 0
        """How many bytes are waiting."""
        self._senders: dict[Hashable, _Sender] = {}
        self._number = 0

    def add(self, key: Hashable, frame: bytes) -> bool:
        """Add a frame, unless it only repeats the one before. Return False if it was dropped."""
        if self.size >= QUEUED_BYTES_MAX:
            return False
        sender = self._senders.get(key)
        if sender is None:
            sender = self._senders[key] = _Sender()
        elif sender.frames[-1] == frame:
            return True
        sender.frames.append(frame)
        self.size += len(frame)
        return True

    def take(self, most: int) -> tuple[bytes, bytes | memoryview]:
        """Return the two parts of the next frame to send, with at most `most` bytes of data."""
        key = next(iter(self._senders))
        sender = self._senders.pop(key)
        frame, offset = sender.frames[0], sender.offset
        head: bytes = b""
        data: bytes | memoryview = frame
        if offset or len(frame) > most:
            if not offset:
                sender.number = self._number = self._number + 1
            head = FRAGMENT.pack(ESCAPE, sender.number, offset, len(frame))
            data = memoryview(frame)[offset : offset + most]
        self.size -= len(data)
        sender.offset += len(data)
        if sender.offset == len(frame):
            sender.frames.popleft()
            sender.offset = 0
        if sender.frames:
            self._senders[key] = sender
        return head, data

    def clear(self) -> None:
        """Drop all frames."""
        self._senders.clear()
        self.size = 0
