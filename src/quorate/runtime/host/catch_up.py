"""Reads old log entries from disk, and sends them to followers that are far behind."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from quorate.protocol.raft.messages import AppendRequest, Entry, Message
from quorate.protocol.raft.step import SendEvicted

WAITING_MAX: Final = 512
"""Further messages for a follower are dropped while the disk hangs. Raft sends them again."""


class CatchUp:
    """Sends each follower its entries in order, since it refuses entries after a gap.

    It reads one message at a time for a follower, so that new writes get their turn on the disk.
    """

    def __init__(
        self,
        read: Callable[[int, int, Callable[[list[Entry]], None]], None],
        post: Callable[[int, Message], None],
    ) -> None:
        self._read = read
        self._post = post
        self._waiting: dict[int, deque[SendEvicted | AppendRequest]] = {}
        """For each follower whose entries are being read, the messages that come after them."""

    def send(self, evicted: SendEvicted) -> None:
        """Read the entries of a message, and send it."""
        if not self.holds_back(evicted.node, evicted):
            self._waiting[evicted.node] = deque()
            self._load(evicted)

    def holds_back(self, node: int, message: object) -> bool:
        """Take a message that would overtake earlier entries, and return whether it did."""
        waiting = self._waiting.get(node)
        if waiting is None or not isinstance(message, (AppendRequest, SendEvicted)):
            return False
        if len(waiting) < WAITING_MAX:
            waiting.append(message)
        return True

    def _load(self, evicted: SendEvicted) -> None:
        first = evicted.request.previous_index + 1
        self._read(first, evicted.last_index, partial(self._loaded, evicted))

    def _loaded(self, evicted: SendEvicted, entries: list[Entry]) -> None:
        node = evicted.node
        if entries:
            self._post(node, msgspec.structs.replace(evicted.request, entries=tuple(entries)))
        waiting = self._waiting[node]
        while waiting:
            message = waiting.popleft()
            if isinstance(message, SendEvicted):
                self._load(message)
                return
            self._post(node, message)
        del self._waiting[node]
