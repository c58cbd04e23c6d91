"""One outgoing connection to another member, which is opened again whenever it ends.

A firewall that has forgotten a connection drops its packets, and TCP goes on trying for minutes. So
a link that gets no receipts opens a second connection. If that one works while the first stays
silent, it takes its place. A frozen node answers on neither, and keeps its connection.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from quorate.errors import ConnectionLost, HandshakeRefused, TransportError, Unavailable
from quorate.runtime.concurrency.backoff import backoff
from quorate.runtime.ports import Randomness
from quorate.runtime.transport.connection import Connection, ignore_loss, logger
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import Hello, RefusalCode, Role, Welcome
from quorate.runtime.transport.link_frames import ESCAPE, MARK, RECEIPT
from quorate.runtime.transport.send_window import SendWindow

FIRST_DELAY = 0.05
LARGEST_DELAY = 2.0
LASTING_FAILURES = 12
"""After this many attempts, in about ten seconds, a node that can't be reached is logged."""

TICK_SECONDS = 0.5
SILENT_TICKS = 2
"""After so many ticks without a receipt, and a round trip, the link tries a second connection."""
IDLE_TICKS = 10
"""An idle link sends a mark after so many ticks, so that firewalls remember it."""
MARK_BYTES = 32 * 1024


@dataclass(frozen=True)
class LinkEvents:
    """Callbacks for opened and closed control links, and for unexpected errors."""

    on_up: Callable[[int, Welcome], None]
    on_down: Callable[[int], None]
    on_error: Callable[[str, BaseException], None]
    on_denied: Callable[[int], None] = lambda _: None
    """Called with a node that has refused this one, as no member of its cluster."""
    has_receipts: Callable[[Welcome], bool] = lambda _: False
    """Returns whether a node's release answers marks and joins fragments."""


class Link:
    """A link to a member."""

    role: Role
    _dialer: Dialer
    _hello: Callable[[], Hello]

    def __init__(self, node_id: int, address: str, events: LinkEvents) -> None:
        self.node_id = node_id
        self.address = address
        self.new_address = ""
        """Where the member may have moved. The link tries both addresses in turn, this first."""
        self.dialed = ""
        """The address of the open connection, or of the last attempt."""
        self.trouble = ""
        self._logged: dict[str, str] = {}
        self.task: asyncio.Task[None] | None = None
        self.connection: Connection | None = None
        self.features = 0
        """For its hello."""
        self.window = SendWindow()
        self.has_receipts = False
        self.has_said_more = False
        """Whether the last mark has told the other node that frames are waiting."""
        self.silent_ticks = self._idle_ticks = 0
        self._events = events
        self._loop = asyncio.get_running_loop()
        self._hurried: asyncio.Event | None = None
        self._successor: tuple[Connection, Welcome] | None = None
        self._is_testing = False

    @property
    def is_up(self) -> bool:
        """Whether the link is open."""
        connection = self.connection
        return connection is not None and connection.is_open

    @property
    def queued_bytes(self) -> int:
        """How many sent bytes the operating system has not taken yet."""
        return 0 if self.connection is None else self.connection.queued

    @property
    def has_more(self) -> bool:
        """Whether frames are waiting."""
        return False

    def send(self, frame: bytes) -> None:
        """Send a frame at once. The link must be up. Raises LimitExceeded."""
        assert self.connection is not None
        self.connection.send_at_once(frame)
        if self._count(len(frame)):
            self.connection.flush()

    def write(self, head: bytes, data: bytes | memoryview) -> None:
        """Send a frame with the next `flush` of the connection. Raises LimitExceeded."""
        assert self.connection is not None
        self.connection.send(head, data)
        self._count(len(head) + len(data))

    def mark(self) -> None:
        """Ask for a receipt of all that was sent."""
        if self.has_receipts and self.connection is not None:
            self._idle_ticks, self.has_said_more = 0, self.has_more
            position = self.window.mark(MARK.size, self._loop.time())
            self.connection.send(MARK.pack(ESCAPE, position, self.has_said_more))

    def tick(self) -> bool:
        """Call it every `TICK_SECONDS`. If it returns True, run `test`."""
        window = self.window
        if not self.has_receipts or not self.is_up:
            return False
        self.silent_ticks += window.awaits_receipt
        self._idle_ticks += 1
        is_active = window.sent != window.confirmed or self.has_more
        if (is_active or self._idle_ticks >= IDLE_TICKS) and self._is_writable():
            self.mark()
        patience = SILENT_TICKS + round(window.round_trip / TICK_SECONDS)
        is_due = self.silent_ticks >= patience and not self._is_testing
        self._is_testing |= is_due
        return is_due

    async def test(self) -> bool:
        """Replace the connection if a new one works, and it does not. Return whether it did."""
        silent, dialed = self.connection, None
        try:
            dialed = await self._dial()
            await asyncio.sleep(self.window.usual_seconds)  # a paused node answers both now
            if silent is None or silent is not self.connection or self.silent_ticks < SILENT_TICKS:
                return False
            logger.info(
                "replaced an unresponsive connection to node %x; check whether a firewall drops "
                "idle connections",
                self.node_id,
            )
            self._successor, dialed = dialed, None
            silent.abort(ConnectionLost("a new connection replaces it"))
        except TransportError, Unavailable:
            await asyncio.sleep(TICK_SECONDS)
            return False
        finally:
            self._is_testing = False
            if dialed is not None:
                await _close(dialed[0])
        return True

    def go_on(self) -> None:
        """Called when a receipt has made room."""

    def stop(self) -> None:
        """Close the link for good."""
        if self.task is not None:
            self.task.cancel()

    def end_pause(self) -> None:
        """Try again soon, if the link waits between two attempts."""
        if self._hurried is not None:
            self._hurried.set()

    def up(self, welcome: Welcome) -> None:
        """Called when the link opened. It may raise HandshakeRefused, which closes it."""

    def down(self) -> None:
        """Called when the link ended."""

    def denied(self) -> None:
        """Handle a member that has refused this node as no member."""

    async def run(self, dialer: Dialer, hello: Callable[[], Hello], randomness: Randomness) -> None:
        """Keep the link open until the task is cancelled. `hello` is called for each attempt."""
        self._dialer, self._hello = dialer, hello
        try:
            await self._keep_open(randomness)
        finally:
            if self._successor is not None:
                await _close(self._successor[0])

    def _count(self, size: int) -> bool:
        """Count a frame that was sent. Return whether a mark has followed it."""
        window = self.window
        window.sent += size
        if window.sent - window.marked < MARK_BYTES:
            return False
        self.mark()
        return True

    def _is_writable(self) -> bool:
        return self.connection is not None and self.connection.writable

    async def _keep_open(self, randomness: Randomness) -> None:
        failures = 0
        while True:
            self.dialed = self.address if failures % 2 else self.new_address or self.address
            try:
                await self._use(*await self._dial())
                while (successor := self._successor) is not None:
                    self._successor = None
                    await self._use(*successor)
                failures = 0
            except (TransportError, Unavailable) as error:
                failures += 1
                self._log(error, failures)
                self.trouble = str(error)
                if isinstance(error, HandshakeRefused) and error.detail == RefusalCode.MEMBERSHIP:
                    self.denied()
            delay = backoff(FIRST_DELAY, LARGEST_DELAY, failures)
            pause = randomness.uniform(delay / 2, delay)
            self._hurried = asyncio.Event()
            # Two nodes that accept and then refuse each other must not do so without any pause.
            await asyncio.sleep(min(pause, FIRST_DELAY))
            if pause > FIRST_DELAY:
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause - FIRST_DELAY):
                        await self._hurried.wait()

    def _log(self, error: Exception, failures: int) -> None:
        """Log each error once, and as a warning only if it will not go away by itself.

        Otherwise a starting cluster would fill the log.
        """
        if self.role is Role.PEER and failures == LASTING_FAILURES:
            logger.warning(
                "still can't connect to node %x: %s. If that is its old address, start the nodes "
                "with the new addresses of all members in --peers",
                *(self.node_id, error),
            )
        elif self._logged.get(self.dialed) != str(error):
            self._logged[self.dialed] = str(error)
            lasts = self.role is Role.PEER and isinstance(error, HandshakeRefused)
            level = logging.WARNING if lasts else logging.DEBUG
            logger.log(level, "can't connect to node %x: %s", self.node_id, error)

    async def _dial(self) -> tuple[Connection, Welcome]:
        hello = self._hello()
        hello = msgspec.structs.replace(
            hello, role=self.role, features=hello.features | self.features
        )
        connection, welcome = await self._dialer.dial(
            self.dialed, hello, on_frames=self._on_receipts, on_lost=ignore_loss
        )
        if welcome.node_id != self.node_id:
            await _close(connection)
            raise HandshakeRefused(
                f"{self.dialed} is node {welcome.node_id}, not node {self.node_id}: check "
                "the addresses of the members"
            )
        return connection, welcome

    async def _use(self, connection: Connection, welcome: Welcome) -> None:
        try:
            self.trouble = ""
            self._logged.clear()
            self.connection, self.window = connection, SendWindow()
            self.has_receipts = self._events.has_receipts(welcome)
            self.silent_ticks = 0
            self.mark()
            self.up(welcome)
            await connection.wait_lost()
        finally:
            self.connection = None
            self.down()
            await _close(connection)

    def _on_receipts(self, connection: Connection, frames: list[bytes]) -> None:
        if connection is not self.connection or any(len(e) != RECEIPT.size for e in frames):
            connection.close("frames arrived on a link that only sends")
            return
        self.silent_ticks = 0
        self.window.confirm(RECEIPT.unpack(frames[-1])[0], self._loop.time())
        self.go_on()


class ControlLink(Link):
    """The link for heartbeats, votes and other small messages. It reports its opening and end."""

    role = Role.PEER

    def denied(self) -> None:
        """Tell the node."""
        self._events.on_denied(self.node_id)

    def up(self, welcome: Welcome) -> None:
        """Report that the link opened."""
        self._events.on_up(self.node_id, welcome)

    def down(self) -> None:
        """Report that the link ended."""
        self._events.on_down(self.node_id)


async def _close(connection: Connection) -> None:
    connection.close("the link is not needed any more")
    await connection.wait_lost()
