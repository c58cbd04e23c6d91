"""Sends messages to other nodes: all that are posted in one turn of the loop share a frame.

Invariant: however much is posted, frames stay small or have one message, and the messages of
services that may be overtaken never fill the link that Raft uses.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from quorate.node.wire import BULK_MESSAGES, UNORDERED_MESSAGES
from quorate.runtime.transport.link import SMALL_BYTES
from quorate.runtime.transport.peer_links import PeerLinks

SPLIT_BYTES: Final = 4 * 1024 * 1024
"""Ordered messages that have more together get several frames."""
WAITING_MAX: Final = 1_000
WAITING_BYTES_MAX: Final = 64 * 1024 * 1024
"""How much may wait for the bulk link to one node. Further frames are dropped."""
QUEUED_BYTES: Final = 2 * 1024 * 1024
"""They wait while that link has so much to send, which leaves room for snapshots and files."""
POLL_SECONDS: Final = 0.002

_encode = msgspec.msgpack.Encoder().encode


class PeerOutbox:
    """Sends a node's messages, for all its Raft groups, gossip and its services."""

    def __init__(self) -> None:
        self._links: PeerLinks | None = None
        self._outgoing: dict[int, list[tuple[int, Any]]] = {}
        self._unordered: dict[int, list[tuple[int, Any]]] = {}
        self._waiting: dict[int, dict[bytes, None]] = {}
        """The frames for each bulk link. A retry of one that still waits is not added."""
        self._scheduled = False
        self._loop = asyncio.get_running_loop()
        self.failures: Counter[int] = Counter()
        """How many frames to each node were dropped."""
        self.cut_off = False
        """Whether all messages are dropped, in both directions, as if the network had failed."""

    def connect(self, links: PeerLinks) -> None:
        """Set the links to the other nodes."""
        self._links = links

    def post(self, node: int, group: int, message: Any) -> None:
        """Send a message at the end of this turn. It may get lost.

        Snapshots and files go through a separate link, so that they don't delay other messages.
        """
        if self.cut_off:
            return
        if type(message) in BULK_MESSAGES:
            if self._links is not None:
                self._links.send_bulk(node, _encode([(group, message)]))
            return
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._end_of_turn)
        outgoing = self._unordered if type(message) in UNORDERED_MESSAGES else self._outgoing
        outgoing.setdefault(node, []).append((group, message))

    def _end_of_turn(self) -> None:
        self._scheduled = False
        self.flush()

    def flush(self) -> None:
        """Send all posted messages now instead of at the end of the turn."""
        if not self._outgoing and not self._unordered:
            return
        outgoing, self._outgoing = self._outgoing, {}
        unordered, self._unordered = self._unordered, {}
        if (links := self._links) is None:
            return
        for node, messages in outgoing.items():
            whole = _encode(messages)
            is_split = len(whole) > SPLIT_BYTES and len(messages) > 1
            for frame in _frames(messages) if is_split else (whole,):
                self._count(node, is_sent=links.send(node, frame))
        for node, messages in unordered.items():
            room = 0 if links.is_backed_up(node) else SMALL_BYTES
            for frame in _frames(messages):
                if len(frame) <= room:
                    room -= len(frame)
                    self._count(node, is_sent=links.send(node, frame))
                else:
                    self._add_waiting(links, node, frame)

    def _add_waiting(self, links: PeerLinks, node: int, frame: bytes) -> None:
        waiting = self._waiting.get(node)
        if waiting is None:
            if links.queued_bulk_bytes(node) < QUEUED_BYTES:
                self._send_large(links, node, frame)
            else:
                self._waiting[node] = {frame: None}
                self._loop.call_later(POLL_SECONDS, self._send_waiting, links, node)
        elif sum(map(len, waiting)) < WAITING_BYTES_MAX and len(waiting) < WAITING_MAX:
            waiting[frame] = None
        else:
            self.failures[node] += 1

    def _send_waiting(self, links: PeerLinks, node: int) -> None:
        waiting = self._waiting[node]
        if self.cut_off:
            waiting.clear()
        while waiting and links.queued_bulk_bytes(node) < QUEUED_BYTES:
            frame = next(iter(waiting))
            del waiting[frame]
            self._send_large(links, node, frame)
        if waiting:
            self._loop.call_later(POLL_SECONDS, self._send_waiting, links, node)
        else:
            del self._waiting[node]

    def _send_large(self, links: PeerLinks, node: int, frame: bytes) -> None:
        is_sent = links.send_bulk(node, frame)
        if not is_sent and not links.is_backed_up(node):  # the bulk link may open a moment later
            is_sent = links.send(node, frame)
        self._count(node, is_sent=is_sent)

    def _count(self, node: int, *, is_sent: bool) -> None:
        if not is_sent:
            self.failures[node] += 1


def _frames(messages: Sequence[tuple[int, Any]]) -> Iterator[bytes]:
    """Encode messages in their order. A frame is small, or has only one."""
    if len(messages) == 1:
        yield _encode(messages)
        return
    parts: list[msgspec.Raw] = []
    size = 0
    for encoded in map(_encode, messages):
        if parts and size + len(encoded) > SMALL_BYTES:
            yield _encode(parts)
            parts, size = [], 0
        parts.append(msgspec.Raw(encoded))
        size += len(encoded)
    yield _encode(parts)
