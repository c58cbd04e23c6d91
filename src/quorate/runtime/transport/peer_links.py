"""Keeps outgoing connections to all other members of the cluster.

Each member gets three links, so that data never delays control:

- The control link carries heartbeats, votes, acknowledgements and other small messages.
- The data link carries log entries and the records of maps.
- The recovery link carries snapshots and copies, within a rate limit for all members together.

Invariant: sending never waits. A message for a member that is down, or whose queue is full, is
dropped, because Raft repeats the important ones. Each node opens its own connections for sending.
Those of other nodes arrive at the `Listener`, which hands them to `accept`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Randomness
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import Connection, logger
from quorate.runtime.transport.data_link import DataLink, RateLimit
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import Hello, Role
from quorate.runtime.transport.link import TICK_SECONDS, ControlLink, Link, LinkEvents
from quorate.runtime.transport.link_end import LinkEnd
from quorate.runtime.transport.link_frames import FOR_RECOVERY

CONTROL_BYTES_MAX: Final = 8 * 1024 * 1024
"""Once so much waits for a control link, further frames are dropped."""


class _Links(NamedTuple):
    control: ControlLink
    data: DataLink
    recovery: DataLink


class PeerLinks:
    """Keeps the links to every other member.

    `hello` returns the first message of a new connection.
    """

    def __init__(
        self,
        dialer: Dialer,
        hello: Callable[[], Hello],
        randomness: Randomness,
        events: LinkEvents,
        *,
        recovery_bytes_per_second: float,
    ) -> None:
        self._dialer = dialer
        self._hello = hello
        self._node = hello().node_id
        self._randomness = randomness
        self._events = events
        self._limit = RateLimit(recovery_bytes_per_second)
        self._scope = TaskScope(events.on_error)
        self._links: dict[int, _Links] = {}
        self._ends: dict[int, dict[LinkEnd, Hello]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self.sent_bytes: Counter[int] = Counter()
        """How many bytes were sent to each member."""

    def update(self, members: Mapping[int, str], moved: Mapping[int, str] | None = None) -> None:
        """Keep links to exactly these members (address by node id), except for this node.

        `moved` has further addresses to try. If an address has changed, the link is opened again.
        Raises ConfigurationError for an invalid address, and then changes nothing.
        """
        moved = moved or {}
        wanted = {
            node_id: address
            for node_id, address in sorted(members.items())
            if node_id != self._node
        }
        for address in wanted.values():
            split_address(address)
        for node_id, links in list(self._links.items()):
            now = links.control.address, links.control.new_address
            if (wanted.get(node_id), moved.get(node_id, "")) != now:
                del self._links[node_id]
                for link in links:
                    link.stop()
        for node_id, address in wanted.items():
            if node_id not in self._links:
                self._open(node_id, address, moved.get(node_id, ""))

    def reconnect(self) -> None:
        """Open all links again, so that the members get a new hello."""
        members = {node_id: links.control.address for node_id, links in self._links.items()}
        moved = {node_id: links.control.new_address for node_id, links in self._links.items()}
        self.update({})
        self.update(members, moved)

    def accept(
        self, connection: Connection, hello: Hello, deliver: Callable[[int, list[bytes]], None]
    ) -> None:
        """Receive on a link of another node, and try at once to reach that node too."""
        end = LinkEnd(connection, partial(deliver, hello.node_id))
        self._ends.setdefault(hello.node_id, {})[end] = hello
        self._tick_later()
        for link in self._links.get(hello.node_id, ()):
            link.end_pause()

    def send(self, node_id: int, frame: bytes) -> bool:
        """Send through the control link. Return False if the frame was dropped.

        True does not prove that it arrives.
        """
        links = self._links.get(node_id)
        if links is None or (connection := links.control.connection) is None:
            return False
        is_full = not connection.writable and connection.queued > CONTROL_BYTES_MAX
        if is_full or not connection.is_open or not self._admits(node_id, frame):
            return False
        links.control.send(frame)
        return True

    def send_data_now(self, node_id: int, frame: bytes) -> bool:
        """Send through the data link if that has room now. Return whether it had."""
        links = self._links.get(node_id)
        if links is None or not links.data.fits(len(frame)):
            return False
        self.sent_bytes[node_id] += len(frame)
        links.data.send(frame)
        return True

    def queue(
        self, node_id: int, frames: Iterable[tuple[Hashable, bytes]], *, for_recovery: bool = False
    ) -> int:
        """Send through the data link or the recovery link. Return how many frames were dropped.

        Frames with the same key stay in their order.
        """
        links = self._links.get(node_id)
        link = None if links is None else links.recovery if for_recovery else links.data
        if link is None or not (link.is_up or self.is_up(node_id)):
            return sum(1 for _ in frames)
        dropped = sum(
            not (self._admits(node_id, frame) and link.queue.add(key, frame))
            for key, frame in frames
        )
        if link.is_up:
            link.go_on()
        return dropped

    def is_moving(self, node_id: int, *, for_recovery: bool = False) -> bool:
        """Return whether the data link, or the recovery link, is full and advances.

        Either direction counts. An answer that is late then needs more time, and no second request.
        """
        links = self._links.get(node_id)
        if links is not None and (links.recovery if for_recovery else links.data).is_moving:
            return True
        return any(
            end.is_moving
            for end, hello in self._ends.get(node_id, {}).items()
            if hello.role is Role.BULK and bool(hello.features & FOR_RECOVERY) == for_recovery
        )

    def round_trip(self, node_id: int) -> float:
        """Return the seconds that a small message and its answer take now; 0 if unknown."""
        links = self._links.get(node_id)
        return 0.0 if links is None else links.data.window.round_trip

    def queued_bytes(self, node_id: int) -> int:
        """Return how many sent bytes the operating system has not taken yet."""
        return sum(link.queued_bytes for link in self._links.get(node_id, ()))

    def is_up(self, node_id: int) -> bool:
        """Return whether the control link to a member is open."""
        links = self._links.get(node_id)
        return links is not None and links.control.is_up

    def reached_at(self, node_id: int) -> str:
        """Return the address at which the control link to a member is open, or ""."""
        return self._links[node_id].control.dialed if self.is_up(node_id) else ""

    def trouble(self, node_id: int) -> str:
        """Return why the last attempt to reach a member failed, or "" if it did not."""
        links = self._links.get(node_id)
        return "" if links is None else links.control.trouble

    async def close(self) -> None:
        """Close all links, and wait until their connections have ended."""
        self._links.clear()
        self._ends.clear()
        if self._timer is not None:
            self._timer.cancel()
        await self._scope.close()

    def _admits(self, node_id: int, frame: bytes) -> bool:
        # The caller may be in the midst of a read, whose connection an exception would end.
        if len(frame) > self._dialer.limits.frame_bytes:
            logger.warning(
                "dropped a message to node %x: its %d bytes exceed the limit of a frame",
                node_id,
                len(frame),
            )
            return False
        self.sent_bytes[node_id] += len(frame)
        return True

    def _open(self, node_id: int, address: str, new_address: str) -> None:
        links = self._links[node_id] = _Links(
            ControlLink(node_id, address, self._events),
            DataLink(node_id, address, self._events),
            DataLink(node_id, address, self._events, self._limit),
        )
        links.recovery.features = FOR_RECOVERY
        for name, link in zip(links._fields, links, strict=True):
            link.new_address = new_address
            link.task = self._scope.spawn(
                link.run(self._dialer, self._hello, self._randomness),
                f"{name} link to node {node_id}",
            )
        self._tick_later()

    def _tick_later(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self._timer = None
        for links in self._links.values():
            self._tick_links(links)
        for node_id, ends in list(self._ends.items()):
            for end in list(ends):
                if end.connection.is_open:
                    end.tick()
                else:
                    del ends[end]
            if not ends:
                del self._ends[node_id]
        if self._links or self._ends:
            self._tick_later()

    def _tick_links(self, links: _Links) -> None:
        for link in links:
            if link.tick():
                self._scope.spawn(self._test(link, links), "test of a link")
        for data in (links.data, links.recovery):
            if not data.is_up and not links.control.is_up:
                data.queue.clear()

    async def _test(self, link: Link, siblings: _Links) -> None:
        if await link.test():
            for other in siblings:  # the idle ones may have the same fate
                other.mark()
