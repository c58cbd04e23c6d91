"""Accepts the connections of a TCP port, as far as the process's budget goes.

All ports use it. The servers of asyncio and aiohttp would accept until no descriptor is left.
With TLS, it audits failed handshakes, and has each connection's certificate watched.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.runtime.connections.connection_budget import PortBudget
from quorate.runtime.connections.withdrawals import watch_certificate
from quorate.runtime.monitoring import audit
from quorate.runtime.monitoring.throttled_log import ThrottledLog
from quorate.runtime.ports import NO_RESOURCES
from quorate.runtime.transport.address import join_address
from quorate.runtime.transport.tls import ReloadingContext, Withdrawn

HANDSHAKE_SECONDS: Final = 30.0
AT_ONCE: Final = 16
"""How many connections are accepted in one turn of the event loop."""
PAUSE_SECONDS: Final = 0.1
"""How long connections wait in the kernel if the process has no descriptor for them."""

logger = logging.getLogger("quorate.transport")


class Acceptor:
    """Gives each connection of a bound socket a protocol from the factory. Raises OSError.

    With `takes_peers`, the protocol must turn away the clients among the budget's guests.
    `on_open` gets the transport of each connection, after its TLS handshake.
    """

    def __init__(
        self,
        listener: socket.socket,
        factory: Callable[[], asyncio.BaseProtocol],
        tls: ssl.SSLContext | None,
        *,
        handshake_seconds: float = HANDSHAKE_SECONDS,
        takes_peers: bool = False,
        on_open: Callable[[asyncio.BaseTransport], object] = lambda _: None,
    ) -> None:
        self._on_open = on_open
        self._listener = listener
        self._tls = tls
        self._handshake_seconds = handshake_seconds
        self._loop = asyncio.get_running_loop()
        self._connect = partial(
            self._loop.connect_accepted_socket,
            factory,
            ssl=tls,
            ssl_handshake_timeout=None if tls is None else handshake_seconds,
        )
        self._budget = PortBudget(takes_peers=takes_peers)
        self._opening: dict[asyncio.Task[None], socket.socket] = {}
        self._log = ThrottledLog(logger)
        try:
            listener.setblocking(False)  # noqa: FBT003  it takes no keyword
            # Accepted sockets inherit it.
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            listener.listen(socket.SOMAXCONN)
        except BaseException:
            listener.close()
            raise
        self._port: int = listener.getsockname()[1]
        self._watch()

    @property
    def port(self) -> int:
        """The bound port, also if port 0 was requested."""
        return self._port

    def close(self) -> None:
        """Close the socket, and end the handshakes. Established connections stay open."""
        if self._listener.fileno() >= 0:
            self._loop.remove_reader(self._listener.fileno())
            self._listener.close()
        for each in self._opening.values():
            # If its task were cancelled, uvloop might not tell the protocol.
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _watch(self) -> None:
        if self._listener.fileno() >= 0:
            self._loop.add_reader(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        for _ in range(AT_ONCE):
            try:
                accepted, peer = self._listener.accept()
            except OSError as error:  # usually, no more are waiting
                if error.errno in NO_RESOURCES:
                    self._log.error(f"port {self._port} can't accept connections: {error}")
                    self._loop.remove_reader(self._listener.fileno())
                    self._loop.call_later(PAUSE_SECONDS, self._watch)
                return
            if (admitted := self._budget.admit(accepted)) is None:
                self._log.warning(
                    f"port {self._port} refuses connections, because it has used its share of the "
                    "open file limit: close idle ones, or raise the limit (ulimit -n)"
                )
            else:
                task = self._loop.create_task(self._open(admitted, join_address(*peer[:2])))
                self._opening[task] = admitted
                task.add_done_callback(self._opening.pop)

    async def _open(self, admitted: socket.socket, address: str) -> None:
        if self._tls is not None and not await self._has_spoken(admitted):
            admitted.close()
            return
        try:
            transport, _ = await self._connect(admitted)
        except OSError as error:  # its transport closes the socket
            logger.debug("a connection to port %d failed at once: %r", self._port, error)
            if isinstance(self._tls, ReloadingContext) and self._listener.fileno() >= 0:
                audit.record(
                    "handshake failed",
                    port=self._tls.port,
                    address=address,
                    user=error.user if isinstance(error, Withdrawn) else "",
                    reason=str(error) or "the client hung up",
                )
        else:
            watch_certificate(transport, self._tls)
            self._on_open(transport)

    async def _has_spoken(self, admitted: socket.socket) -> bool:
        """Wait for the first byte. A load balancer's probe sends none, and is no handshake."""
        readable = asyncio.Event()
        self._loop.add_reader(admitted.fileno(), readable.set)
        try:
            async with asyncio.timeout(self._handshake_seconds):
                await readable.wait()
            admitted.setblocking(False)  # noqa: FBT003  it takes no keyword
            return bool(admitted.recv(1, socket.MSG_PEEK))
        except OSError:
            return False
        finally:
            self._loop.remove_reader(admitted.fileno())
