"""Passes a client's connection on to another node, byte by byte.

Invariants: the bytes are not read, so TLS, logins and retries stay between the client and that
node. A side is not read while the other side's queue is full. Both sides end together.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, cast

from quorate.runtime.concurrency.tasks import TaskScope, logged_by
from quorate.runtime.connections.keepalive import is_gone
from quorate.runtime.monitoring import audit
from quorate.runtime.ports import Network
from quorate.runtime.transport.address import join_address, split_address
from quorate.runtime.transport.connection import CHECK_SECONDS, CLOSE_SECONDS, Connection, logger
from quorate.runtime.transport.handshake import Forwarded, Refusal, RefusalCode, encode_answer

QUEUE_BYTES: Final = 256 * 1024
CONNECT_SECONDS: Final = 4.0
"""Less than the time for a handshake, so that the client learns the reason."""


class Forwarder:
    """The connections that one node passes on. Its length is their number."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._scope = TaskScope(logged_by(logger))

    def __len__(self) -> int:
        return len(self._scope)

    def begin(self, client: Connection, address: str) -> None:
        """Connect to a node, answer the client's hello, and join the two."""
        self._scope.clean_up(self._forward(client, address), "forward")

    async def close(self) -> None:
        """End all connections."""
        await self._scope.close()

    async def _forward(self, client: Connection, address: str) -> None:
        ended = asyncio.Event()
        near, far = SpliceEnd(ended), SpliceEnd(ended)
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                await self._network.connect(lambda: far, *split_address(address), None)
            if client.is_connected and not ended.is_set():
                _record(client, address, far)
                client.send(encode_answer(Forwarded()))
                transport = client.release()
                transport.set_protocol(near)
                near.connection_made(transport)
                near.other, far.other = far.transport, transport
                await _until_ended(ended, near, far)
        except OSError as error:
            reason = f"it can't reach {address} either ({error.strerror or 'no answer'})"
            client.send(encode_answer(Refusal(RefusalCode.UNREACHED, reason)))
        finally:
            client.close("the connection is not forwarded")
            near.close()
            far.close()


class SpliceEnd(asyncio.Protocol):
    """One side of a forwarded connection. What it receives goes to the `other` side."""

    def __init__(self, ended: asyncio.Event) -> None:
        self.transport: asyncio.Transport | None = None
        self.other: asyncio.Transport | None = None
        self._ended = ended

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(high=QUEUE_BYTES)

    def data_received(self, data: bytes) -> None:
        """Pass bytes on."""
        if self.other is not None and not self.other.is_closing():
            self.other.write(data)

    def pause_writing(self) -> None:
        """Slow down the other side."""
        if self.other is not None and not self.other.is_closing():
            self.other.pause_reading()

    def resume_writing(self) -> None:
        """Let the other side go on."""
        if self.other is not None and not self.other.is_closing():
            self.other.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """End both sides."""
        del exc
        self.transport = None
        self._ended.set()

    def close(self) -> None:
        """Send the queue, for at most a second, then end this side."""
        if self.transport is not None:
            self.transport.close()
            asyncio.get_running_loop().call_later(CLOSE_SECONDS, self._abort)

    def _abort(self) -> None:
        if self.transport is not None:
            self.transport.abort()


async def _until_ended(ended: asyncio.Event, *ends: SpliceEnd) -> None:
    """Wait until a side has ended, or its machine is gone."""
    while not (ended.is_set() or any(each.transport and is_gone(each.transport) for each in ends)):
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_SECONDS):
                await ended.wait()


def _record(client: Connection, address: str, far: SpliceEnd) -> None:
    """Write the address under which the client appears in the other node's audit log."""
    own = far.transport and far.transport.get_extra_info("sockname")
    audit.record(
        "forwarded",
        port="listen",
        address=client.peer_address,
        user=client.common_name,
        to=address,
        seen_as=join_address(*own[:2]) if own else "",
    )
