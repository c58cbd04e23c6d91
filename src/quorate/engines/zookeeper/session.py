"""A ZooKeeper session: survives lost connections, and fails over between the ensemble's servers.

The servers keep a session until they have heard nothing from it for its timeout. Requests that may
be repeated go to the next server until their deadline; writes are sent once.

Reads are linearizable after a `sync`, but not at the leader: it answers `sync` at once, without
waiting for writes that are decided and not yet applied, which a follower may already have answered.
(`sync` is no quorum operation: ZOOKEEPER-2136. In 3.8, `Leader` makes its `CommitProcessor` with
`matchSyncs` false.) So this client prefers followers, and at a leader writes instead of `sync`.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, cast

from quorate.codecs.zookeeper.records import Code, Notification, Operation
from quorate.engines.zookeeper.connection import (
    HEADER_BYTES,
    NOTHING,
    Connection,
    Reply,
    Request,
)
from quorate.errors import (
    ConnectionLost,
    LeaseNotFound,
    LimitExceeded,
    OutcomeUnknown,
    Unauthenticated,
    Unavailable,
)
from quorate.runtime.ports import Ports
from quorate.store.connection import ServerConnection

STATUS_COMMAND: Final = b"srvr"
"""The only four-letter command that servers allow by default (`4lw.commands.whitelist`)."""
ANSWER_BYTES_MAX: Final = 64 * 1024
_ALONE: Final = b"Mode: standalone"
_KNOWN_TO_WAIT: Final = (b"Mode: follower", b"Mode: observer", _ALONE)
REQUEST_BYTES_MAX: Final = 1024 * 1024 - 1
"""The default of `jute.maxbuffer`. A server closes the connection after a larger request."""
ATTEMPT_SECONDS: Final = 2.0
"""How long one server may take before the next one is asked."""
ANSWERS_PER_SECOND: Final = 1000
"""The least speed expected of a server. Many requests at once get more time by this."""
RETRY_SECONDS: Final = 0.05
CLOSE: Final = Request(Operation.CLOSE_SESSION, b"")
_NOT_DONE: Final = (Code.SESSION_EXPIRED, Code.SESSION_MOVED)
"""Codes of a server that did nothing, because it does not have the session (any more)."""


class Servers(NamedTuple):
    """The servers of an ensemble, and the options to connect to them."""

    addresses: tuple[str, ...]
    ports: Ports
    tls: ssl.SSLContext | None
    login: bytes | None
    """"user:password" for the scheme "digest"."""


async def sync_waits(servers: Servers, address: str) -> bool:
    """Return True if `sync` at this server waits for all earlier writes: if it is not the leader.

    A server that does not tell its role may be the leader. So may the only address, if it belongs
    to a load balancer: then another server may have answered. Raises OSError.
    """
    host, _, port = address.rpartition(":")
    question = _StatusQuery()
    try:
        await servers.ports.network.connect(lambda: question, host, int(port), servers.tls)
        answer = await question.answer
    finally:
        question.close()
    known = _KNOWN_TO_WAIT if len(servers.addresses) > 1 else (_ALONE,)
    return any(mode in answer for mode in known)


class _StatusQuery(asyncio.Protocol):
    """A connection that sends the status command. The server closes it after the answer."""

    def __init__(self) -> None:
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._transport: asyncio.Transport | None = None
        self._received = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the command."""
        # uvloop's transports have the same methods but another base class.
        self._transport = cast("asyncio.Transport", transport)
        self._transport.write(STATUS_COMMAND)

    def data_received(self, data: bytes) -> None:
        """Collect the answer."""
        self._received += data
        if len(self._received) > ANSWER_BYTES_MAX:
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002  asyncio's signature
        """Complete the answer."""
        if not self.answer.done():
            self.answer.set_result(bytes(self._received))

    def close(self) -> None:
        """Drop the connection."""
        if self._transport is not None:
            self._transport.abort()


class Session:
    """One session. `timeout` (milliseconds) is the wanted one, later the one that was granted."""

    def __init__(self, servers: Servers, timeout: int) -> None:
        self._servers = servers
        self._on_event: Callable[[Notification, int], None] = lambda *_: None
        self._on_connect: Callable[[], None] = lambda: None
        self._connecting = asyncio.Lock()
        self._connection: Connection | None = None
        self._next_server = servers.ports.randomness.bits(16)
        self._password = b""
        self._zxid = 0
        self._was_turned_away = False
        """Whether a server has hung up on `_zxid` since the last connection."""
        self._syncs = False
        self.id = 0
        self.server = ""
        """The address of the last connection."""
        self.timeout = timeout
        self.ended = False
        self.lost: asyncio.Event = asyncio.Event()
        """Set while there is no connection."""

    def listen(
        self, on_event: Callable[[Notification, int], None], on_connect: Callable[[], None]
    ) -> None:
        """Set the callbacks for events of watches (with the last transaction) and reconnects."""
        self._on_event = on_event
        self._on_connect = on_connect

    async def ask(self, requests: Sequence[Request], seconds: float) -> list[Reply]:
        """Send requests that may be repeated, all at once and in order. Return the answers.

        Raises Unavailable, and LeaseNotFound if the session has ended.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while True:
            connection = await self.connect(deadline)
            try:
                async with asyncio.timeout_at(deadline):
                    answers = [connection.send(self._adapted(request)) for request in requests]
                    if answers:
                        await connection.wait(answers[-1], self._attempt_seconds(len(requests)))
                    replies = [await answer for answer in answers]
            except TimeoutError:
                connection.abort()
            except ConnectionLost:
                pass
            else:
                if any(reply.code in _NOT_DONE for reply in replies):
                    connection.abort()
                elif not _is_throttled(replies, deadline):
                    return replies
            if loop.time() + RETRY_SECONDS >= deadline:
                raise Unavailable(self._explain())
            await asyncio.sleep(RETRY_SECONDS)

    async def ask_once(self, request: Request, seconds: float) -> Reply:
        """Send a write once.

        Raises Unavailable, OutcomeUnknown, LeaseNotFound, and LimitExceeded if it is too large.
        """
        if len(request.body) + HEADER_BYTES > REQUEST_BYTES_MAX:
            raise LimitExceeded(
                f"this write is {len(request.body)} bytes including its keys, but ZooKeeper "
                f"accepts only {REQUEST_BYTES_MAX}: split it into smaller writes"
            )
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while True:
            connection = await self.connect(deadline)
            if connection.ended:
                continue
            try:
                async with asyncio.timeout_at(deadline):
                    reply = await connection.send(request)
            except (TimeoutError, ConnectionLost) as error:
                connection.abort()
                raise OutcomeUnknown(
                    "the write got no response after it was sent, and may or may not have been "
                    f"applied: read the keys to find out ({self._explain()})"
                ) from error
            if reply.code in _NOT_DONE:
                connection.abort()
            elif not _is_throttled([reply], deadline):
                return reply
            await asyncio.sleep(RETRY_SECONDS)

    async def connect(self, deadline: float) -> Connection:
        """Return an open connection. Raises Unavailable, LeaseNotFound."""
        async with self._connecting:
            loop = asyncio.get_running_loop()
            addresses = self._servers.addresses
            passed = 0
            while self._connection is None or self._connection.ended:
                if self.ended:
                    raise LeaseNotFound(
                        f"the session {self.id:x} has ended, and its keys were deleted"
                    )
                address = addresses[self._next_server % len(addresses)]
                try:
                    async with asyncio.timeout_at(min(deadline, loop.time() + ATTEMPT_SECONDS)):
                        if passed + 1 < len(addresses) and not await self._sync_waits_at(address):
                            self._next_server += 1
                            passed += 1
                            continue
                        self._syncs = False
                        self._connection = await self._open(address)
                        # A server that becomes the leader closes its connections, so this is true
                        # as long as the connection is open.
                        self._syncs = await self._sync_waits_at(address)
                except (OSError, TimeoutError, ConnectionLost) as error:
                    self._next_server += 1
                    if loop.time() + RETRY_SECONDS >= deadline:
                        raise Unavailable(self._explain()) from error
                    await asyncio.sleep(RETRY_SECONDS)
            return self._connection

    def _attempt_seconds(self, requests: int) -> float:
        return ATTEMPT_SECONDS + requests / ANSWERS_PER_SECOND

    async def _sync_waits_at(self, address: str) -> bool:
        return await sync_waits(self._servers, address)

    def _adapted(self, request: Request) -> Request:
        """Replace `sync` by a write if it does not wait for earlier writes at this server."""
        return NOTHING if request.operation is Operation.SYNC and not self._syncs else request

    async def close(self, seconds: float) -> None:
        """End the session, and with it its ephemeral nodes, if there is a connection."""
        connection, self.ended = self._connection, True
        if connection is None or connection.ended:
            return
        try:
            async with asyncio.timeout(seconds):
                await connection.send(CLOSE)
        except TimeoutError, ConnectionLost:
            return
        finally:
            await connection.close()

    async def abandon(self) -> None:
        """Close the connection only. The session ends after its timeout."""
        self.ended = True
        if self._connection is not None:
            await self._connection.close()

    def _on_expired(self) -> None:
        """Handle that the servers have ended the session."""
        self.ended = True

    async def _open(self, address: str) -> Connection:
        connection = Connection(self._on_event, self.lost.set)
        host, _, port = address.rpartition(":")
        servers = self._servers
        await servers.ports.network.connect(lambda: connection, host, int(port), servers.tls)
        try:
            opened = await self._shake_hands(connection)
        except BaseException:
            await connection.close()
            raise
        self.server = address
        return opened

    async def _shake_hands(self, connection: Connection) -> Connection:
        # With this number, a server that is behind what this client has seen refuses it.
        if self._connection is not None:
            self._zxid = max(self._zxid, self._connection.zxid)
        try:
            granted = await connection.open(self._zxid, self.timeout, self.id, self._password)
        except ConnectionLost:
            self._was_turned_away = self._zxid > 0
            raise
        self._was_turned_away = False
        if not granted.id:
            self._on_expired()
            raise ConnectionLost("the session had ended")
        self.id, self.timeout, self._password = granted.id, granted.timeout, granted.password
        login = self._servers.login
        if login is not None and await connection.authenticate("digest", login) != Code.OK:
            raise Unauthenticated("ZooKeeper refused the user or the password of the URL")
        self.lost.clear()
        self._on_connect()
        return connection

    def _explain(self) -> str:
        text = f"no answer from ZooKeeper at {', '.join(self._servers.addresses)}"
        if self._was_turned_away:
            # Trying without the zxid could read old data from a server that only lags.
            text += (
                ": a server hung up, as it does without a leader, or if it lacks writes that this "
                "client has seen. If ZooKeeper was restored from a backup, restart this program"
            )
        return text


class RenewingSession(Session):
    """A session without a lease: when it expires, the client begins another one."""

    def __init__(self, servers: Servers, timeout: int) -> None:
        super().__init__(servers, timeout)
        self.state: ServerConnection = ServerConnection(", ".join(servers.addresses))

    def _on_expired(self) -> None:
        self.id, self._password = 0, b""

    async def connect(self, deadline: float) -> Connection:
        """Return an open connection. Raises Unavailable."""
        try:
            connection = await super().connect(deadline)
        except LeaseNotFound:  # this session has no lease, and ends only with its client
            raise Unavailable("the client was closed") from None
        except Unavailable as error:
            self.state.lost(str(error))
            raise
        self.state.made(self.server)
        return connection

    async def keep(self) -> None:
        """Stay connected, for the watches, and leave servers that don't answer pings."""
        loop = asyncio.get_running_loop()
        while not self.ended:
            pause = self.timeout / 3000
            try:
                connection = await self.connect(loop.time() + pause)
            except Unavailable:
                continue
            if not await self._is_lost_within(pause):
                await _ping_or_abort(connection, pause)
            elif not self.ended:
                self.state.lost(f"{self.server} ended it")

    async def _is_lost_within(self, seconds: float) -> bool:
        try:
            async with asyncio.timeout(seconds):
                await self.lost.wait()
        except TimeoutError:
            return False
        return True


def _is_throttled(replies: Sequence[Reply], deadline: float) -> bool:
    """Return whether a busy server has dropped a request undone. Raises Unavailable at the end."""
    is_throttled = any(reply.code == Code.THROTTLED for reply in replies)
    if is_throttled and asyncio.get_running_loop().time() + 2 * RETRY_SECONDS >= deadline:
        raise Unavailable("ZooKeeper is overloaded, and has throttled the request each time")
    return is_throttled


async def _ping_or_abort(connection: Connection, seconds: float) -> None:
    try:
        answer = connection.ping()
        await connection.wait(answer, seconds)
        await answer
    except TimeoutError:
        connection.abort()
    except ConnectionLost:
        return
