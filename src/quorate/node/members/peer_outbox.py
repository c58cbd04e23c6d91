"""Sends messages to other nodes: all that are posted in one turn of the loop share a frame.

Invariant: however much is posted, nothing large takes the link for heartbeats and votes.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from typing import Any, Final, TypeAlias, cast

import msgspec

from quorate.node.wire import ORDERED_MESSAGES, RECOVERY_MESSAGES, UNORDERED_MESSAGES
from quorate.runtime.transport.peer_links import PeerLinks

SMALL_BYTES: Final = 16 * 1024
"""A larger message is data, whatever its type."""

Posted: TypeAlias = tuple[int, Any]
"""A message, after the number of its group."""

_DATA_MESSAGES: Final = ORDERED_MESSAGES | UNORDERED_MESSAGES
_encode = msgspec.msgpack.Encoder().encode


class PeerOutbox:
    """Sends a node's messages, for all its Raft groups, gossip and its services."""

    def __init__(self) -> None:
        self._links: PeerLinks | None = None
        self._control: dict[int, list[Posted]] = {}
        self._data: dict[int, list[Posted]] = {}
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
        """Send a message at the end of this turn. It may get lost."""
        if self.cut_off:
            return
        kind = type(message)
        if kind in RECOVERY_MESSAGES:
            if self._links is not None:
                frame = cast("Hashable", (group, kind)), _encode([(group, message)])
                self._count(node, self._links.queue(node, [frame], for_recovery=True))
            return
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._end_of_turn)
        outgoing = self._data if kind in _DATA_MESSAGES else self._control
        outgoing.setdefault(node, []).append((group, message))

    def _end_of_turn(self) -> None:
        self._scheduled = False
        self.flush()

    def flush(self) -> None:
        """Send all posted messages now instead of at the end of the turn."""
        if (links := self._links) is None:
            self._control, self._data = {}, {}
            return
        if self._control:
            control, self._control = self._control, {}
            for node, messages in control.items():
                self._send_control(links, node, messages)
        if self._data:
            data, self._data = self._data, {}
            for node, messages in data.items():
                if not links.send_data_now(node, _encode(messages)):
                    self._count(node, links.queue(node, _frames(messages)))

    def _send_control(self, links: PeerLinks, node: int, messages: list[Posted]) -> None:
        frame = _encode(messages)
        if len(frame) > SMALL_BYTES:
            sizes = [len(_encode(each)) for each in messages]
            large = [each for each, size in zip(messages, sizes, strict=True) if size > SMALL_BYTES]
            self._count(node, links.queue(node, _frames(large)))
            frame = _encode(
                [e for e, size in zip(messages, sizes, strict=True) if size <= SMALL_BYTES]
            )
        self._count(node, not links.send(node, frame))

    def _count(self, node: int, dropped: int) -> None:
        if dropped:
            self.failures[node] += dropped


def _frames(messages: Sequence[Posted]) -> Iterator[tuple[Hashable, bytes]]:
    """Encode each message, with the key of those that it must not overtake."""
    for group, message in messages:
        frame = _encode([(group, message)])
        if type(message) in ORDERED_MESSAGES:
            yield group, frame
        else:
            yield "large" if len(frame) > SMALL_BYTES else "small", frame
