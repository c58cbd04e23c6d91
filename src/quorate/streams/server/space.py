"""Stops producers before they fill a disk, so that everything else has space to go on.

A node with little room tells the others. A full one is treated like a dead one: while the others
are a majority with room, it does not lead and takes no entries. Without such a majority, the
leader takes no batches, but still commits trims and deletions.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Final

from quorate.hosting.host import Host
from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol.quorum import quorum_size
from quorate.runtime.disk.free_space import message_headroom
from quorate.streams.requests import SERVICE
from quorate.streams.server.messages import SpaceLeft

LOW_BYTES: Final = 2 * 1024 * 1024 * 1024
SHARE_OF_ROOM: Final = 8
"""Until the next notice, a leader uses only this share: there are others, and the log grows too."""
POLL_SECONDS: Final = 0.25
NOTICE_SECONDS: Final = 3.0
SLOW_DOWN: Final = Refusal(RefusalCode.UNAVAILABLE, "a disk is nearly full: try again")


class Space:
    """The room on the nodes' disks. `unwritten()` returns the bytes that this one still needs."""

    def __init__(self, host: Host, unwritten: Callable[[], int]) -> None:
        self._host = host
        self._unwritten = unwritten
        self._notices: dict[int, tuple[float, int]] = {}
        """By node: until when its notice counts, and its room."""
        self._spent: dict[int, int] = {}

    async def run(self) -> None:
        """Watch this node's disk."""
        host = self._host
        with closing(host.ports.background("quorate-streams-space")) as thread:
            while True:
                with suppress(OSError):  # the log will meet it too
                    space = await thread.run(host.ports.files.space, host.directory)
                    self._tell(space.free - message_headroom(space))
                await asyncio.sleep(POLL_SECONDS)

    def _tell(self, room: int) -> None:
        host = self._host
        room = min(room, 0) if host.journal.is_short else room - self._unwritten()
        if room < LOW_BYTES or self._room(host.node_id) < math.inf:
            for node in host.store.configuration.identifiers:
                if node != host.node_id and host.peers.version(node, SERVICE):
                    host.post(node, SpaceLeft(room))
            self.received(host.node_id, SpaceLeft(room))

    def received(self, node: int, notice: SpaceLeft) -> None:
        """Note a node's room."""
        self._spent.pop(node, None)
        if notice.room < LOW_BYTES:
            self._notices[node] = asyncio.get_running_loop().time() + NOTICE_SECONDS, notice.room
        else:
            self._notices.pop(node, None)

    def _room(self, node: int) -> float:
        until, room = self._notices.get(node, (0.0, 0))
        return room if until and asyncio.get_running_loop().time() < until else math.inf

    def is_full(self, node: int) -> bool:
        """Return whether a node has no room for messages."""
        return self._room(node) <= 0

    def _must_wait(self, node: int) -> bool:
        """Return whether a node has got all that it may get before its next notice."""
        room = self._room(node)
        return room <= 0 or self._spent.get(node, 0) > room / SHARE_OF_ROOM

    def _roomiest(self, voters: Sequence[int]) -> list[int]:
        """Return the majority with most room, or all that are up if they are fewer."""
        alive = sorted(filter(self._host.peers.is_alive, voters), key=self._room, reverse=True)
        return alive[: quorum_size(len(voters))]

    def stand_in(self, voters: Sequence[int]) -> int:
        """Return the voter with most room, if this node has to wait and a majority has more."""
        own = self._host.node_id
        if not self._must_wait(own):
            return 0
        others = [node for node in self._roomiest(voters) if self._room(node) > self._room(own)]
        return others[0] if len(others) >= quorum_size(len(voters)) else 0

    def why_full(self, voters: Sequence[int]) -> str:
        """Return why a shard with these voters takes no messages, or ""."""
        for node in filter(self.is_full, self._roomiest(voters) if self._notices else ()):
            return (
                f"the disk of {self._host.address_of(node)} is too full for messages: delete "
                "a topic, shorten its retention, or free some space"
            )
        return ""

    def take(self, voters: Sequence[int], size: int) -> Refusal | None:
        """As a leader, count batches against the room, or return why they must wait."""
        if not self._notices:
            return None
        if reason := self.why_full(voters):
            return Refusal(RefusalCode.STORAGE, reason)
        needed = dict.fromkeys((self._host.node_id, *self._roomiest(voters)))
        if any(map(self._must_wait, needed)):
            return SLOW_DOWN
        for node in needed:
            self._spend(node, size)
        return None

    def follows(self, voters: Sequence[int], size: int) -> bool:
        """As a follower, count entries against the room, or return False to go without them."""
        if self.stand_in(voters):
            return False
        self._spend(self._host.node_id, size)
        return True

    def _spend(self, node: int, size: int) -> None:
        if node in self._notices:
            self._spent[node] = self._spent.get(node, 0) + size
