"""One outgoing connection to another member, which is opened again whenever it ends."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from quorate.errors import HandshakeRefused, TransportError, Unavailable
from quorate.runtime.concurrency.backoff import backoff
from quorate.runtime.ports import Randomness
from quorate.runtime.transport.connection import Connection, ignore_loss, logger
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import Hello, RefusalCode, Role, Welcome

FIRST_DELAY = 0.05
LARGEST_DELAY = 2.0
LASTING_FAILURES = 12
"""After this many attempts, in about ten seconds, a node that can't be reached is logged."""

PEER_BOUND = 32 * 1024 * 1024
"""The maximum queue of a Raft link in bytes. Above it, messages are dropped."""
SMALL_BYTES = 256 * 1024
"""Frames up to this size may exceed it by so much, so that large ones don't keep heartbeats out."""
BULK_BOUND = 8 * 1024 * 1024
"""The maximum queue of a bulk link in bytes: a few chunks, since old ones become useless."""


@dataclass(frozen=True)
class LinkEvents:
    """Callbacks for opened and closed Raft links, and for unexpected errors."""

    on_up: Callable[[int, Welcome], None]
    on_down: Callable[[int], None]
    on_error: Callable[[str, BaseException], None]
    on_denied: Callable[[int], None] = lambda _: None
    """Called with a node that has refused this one, as no member of its cluster."""


class Link:
    """A link to a member. `bound` is the maximum size of its queue in bytes."""

    role: Role
    bound: int

    def __init__(self, node_id: int, address: str) -> None:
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
        self._hurried: asyncio.Event | None = None

    @property
    def is_up(self) -> bool:
        """Whether the link is open."""
        connection = self.connection
        return connection is not None and connection.is_open

    @property
    def queued_bytes(self) -> int:
        """How many sent bytes the operating system has not taken yet."""
        return 0 if self.connection is None else self.connection.queued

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
        failures = 0
        while True:
            self.dialed = self.address if failures % 2 else self.new_address or self.address
            try:
                await self._session(dialer, msgspec.structs.replace(hello(), role=self.role))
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
                "there is still no link to node %x: %s. If that is its old address, start the "
                "nodes with the new addresses of all members in --peers",
                *(self.node_id, error),
            )
        elif self._logged.get(self.dialed) != str(error):
            self._logged[self.dialed] = str(error)
            lasts = self.role is Role.PEER and isinstance(error, HandshakeRefused)
            level = logging.WARNING if lasts else logging.DEBUG
            logger.log(level, "no link to node %x: %s", self.node_id, error)

    async def _session(self, dialer: Dialer, hello: Hello) -> None:
        connection, welcome = await dialer.dial(
            self.dialed, hello, on_frames=_refuse_frames, on_lost=ignore_loss
        )
        try:
            if welcome.node_id != self.node_id:
                raise HandshakeRefused(
                    f"{self.dialed} is node {welcome.node_id}, not node {self.node_id}: check "
                    "the addresses of the members"
                )
            self.trouble = ""
            self._logged.clear()
            self.connection = connection
            self.up(welcome)
            await connection.wait_lost()
        finally:
            if self.connection is not None:
                self.connection = None
                self.down()
            connection.close("the link is not needed any more")
            await connection.wait_lost()


class PeerLink(Link):
    """The link for Raft messages. It reports when it opens and ends."""

    role = Role.PEER
    bound = PEER_BOUND

    def __init__(self, node_id: int, address: str, events: LinkEvents) -> None:
        super().__init__(node_id, address)
        self._events = events

    def denied(self) -> None:
        """Tell the node."""
        self._events.on_denied(self.node_id)

    def up(self, welcome: Welcome) -> None:
        """Report that the link opened."""
        self._events.on_up(self.node_id, welcome)

    def down(self) -> None:
        """Report that the link ended."""
        self._events.on_down(self.node_id)


class BulkLink(Link):
    """The link for snapshots and other large data, so that they never delay Raft messages."""

    role = Role.BULK
    bound = BULK_BOUND


def _refuse_frames(connection: Connection, _: list[bytes]) -> None:
    connection.close("frames arrived on a link that only sends")
