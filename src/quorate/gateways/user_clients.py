"""Keeps a connection to the cluster for each user of a gateway.

Invariant: gateways make no decision about rights. Each user has a connection with its own login,
and the cluster decides. While accounts are off, everybody may do everything, as anywhere else.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final, Generic, TypeAlias, TypeVar

from quorate.engines.cluster.access_keys import AccessKey, find_key, split_token
from quorate.errors import LimitExceeded, Unauthenticated
from quorate.gateways.own_node import ports_of
from quorate.node.clients.logins import Login
from quorate.node.monitoring.http import Closeable
from quorate.node.node import Node
from quorate.store.accounts import ROOT
from quorate.store.credentials import Credentials

if TYPE_CHECKING:  # a node whose gateways have no clients starts sooner without it
    from quorate.client.async_client import AsyncClient

IDLE_SECONDS: Final = 300.0
"""An idle connection is closed after this time, which is also how long a token is valid."""
SWEEP_SECONDS: Final = 30.0
CONNECTIONS_MAX: Final = 10_000
"""The limit of users with running requests: a node serves as many connections."""
CLIENTS_KEPT: Final = 100
"""With more users than this, clients that nobody uses are closed earlier."""
ANYBODY: Final = "anonymous"

Identity = TypeVar("Identity", bound=Hashable)
Connection = TypeVar("Connection", bound=Closeable)
_Login: TypeAlias = tuple[str, int, bytes]
"""A user's name, the revision of its password, and the secret behind all logins."""


class PooledClient(Generic[Connection]):
    """A connection in a pool."""

    __slots__ = ("connection", "idle_since", "uses")

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.uses = 0
        self.idle_since = 0.0


class UserPool(Generic[Identity, Connection]):
    """A connection for each user of the last minutes. Beyond `kept`, idle ones go earlier."""

    def __init__(self, connect: Callable[[Identity], Connection], kept: int) -> None:
        self._connect = connect
        self._kept = kept
        self._known: dict[Identity, PooledClient[Connection]] = {}
        self._loop = asyncio.get_running_loop()
        self._sweeper: asyncio.TimerHandle | None = None
        self._closing: dict[asyncio.Task[None], None] = {}

    def acquire(self, identity: Identity) -> PooledClient[Connection]:
        """Return a user's connection, which stays until `release`. Raises LimitExceeded."""
        pooled = self._known.get(identity)
        if pooled is None:
            if len(self._known) >= self._kept:
                self._evict()
            pooled = self._known[identity] = PooledClient(self._connect(identity))
            if self._sweeper is None:
                self._sweeper = self._loop.call_later(SWEEP_SECONDS, self._sweep)
        pooled.uses += 1
        return pooled

    def release(self, pooled: PooledClient[Connection]) -> None:
        """End one use of a connection."""
        pooled.uses -= 1
        pooled.idle_since = self._loop.time()

    def discard(self, identity: Identity) -> None:
        """Close a user's connection, for example since its login was refused."""
        pooled = self._known.pop(identity, None)
        if pooled is not None:
            task = self._loop.create_task(pooled.connection.close())
            self._closing[task] = None
            task.add_done_callback(self._closing.pop)

    async def close(self) -> None:
        """Close all connections."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        for identity in list(self._known):
            self.discard(identity)
        await asyncio.gather(*self._closing)

    def _evict(self) -> None:
        idle = [identity for identity, pooled in self._known.items() if not pooled.uses]
        if idle:
            self.discard(min(idle, key=lambda each: self._known[each].idle_since))
        elif len(self._known) >= CONNECTIONS_MAX:
            raise LimitExceeded(f"{CONNECTIONS_MAX} users have running requests: try again later")

    def _sweep(self) -> None:
        self._sweeper = None
        since = self._loop.time() - IDLE_SECONDS
        for identity, pooled in list(self._known.items()):
            if not pooled.uses and pooled.idle_since < since:
                self.discard(identity)
        if self._known:
            self._sweeper = self._loop.call_later(SWEEP_SECONDS, self._sweep)


class UserClients:
    """The clients of a gateway's users, connected to the gateway's own `node`."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._ports = ports_of(node)
        self._pool: UserPool[_Login, AsyncClient] = UserPool(self._log_in, CLIENTS_KEPT)

    @asynccontextmanager
    async def client_of(self, name: str, since: int = 0) -> AsyncIterator[AsyncClient]:
        """Give the client of a user, or with "" that of everybody.

        The caller has checked who asks; if by a password, then that of the revision `since`.
        Raises Unauthenticated if there is no such user.
        """
        accounts = self.node.machine.accounts
        if name and accounts.user(name) is None:
            raise Unauthenticated(f"the user {name!r} no longer exists")
        login = name, since, accounts.secret
        pooled = self._pool.acquire(login)
        try:
            yield pooled.connection
        except Unauthenticated:
            self._pool.discard(login)
            raise
        finally:
            self._pool.release(pooled)

    async def access_key(self, identifier: str) -> tuple[AccessKey, int] | None:
        """Return an access key as the leader has it, and its revision. Raises Unavailable."""
        async with self.client_of(ROOT) as root:
            return await find_key(root.store, identifier)

    async def by_bearer_token(self, token: str) -> Login:
        """Return the login for an access key or a JSON Web Token.

        Raises Unauthenticated, and Unavailable.
        """
        if (parts := split_token(token)) is None:
            return self.node.logins.by_token(token)
        found = await self.access_key(parts[0])
        if found is None or not hmac.compare_digest(found[0].secret.encode(), parts[1].encode()):
            raise Unauthenticated(f"unknown access key {parts[0][:20]}, or wrong secret")
        return self.node.logins.by_access_key(found[0].user, parts[0], found[1])

    def connect(self, credentials: Credentials) -> AsyncClient:
        """Return a new client, which the caller closes."""
        config = self.node.config
        from quorate.client.async_client import AsyncClient

        return AsyncClient(
            f"quorate://{config.address}",
            tls=config.tls,
            files="",  # a gateway serves its own cluster, whatever the environment says
            streams="",
            maps="",
            credentials=credentials,
            ports=self._ports,
        )

    async def close(self) -> None:
        """Close all connections."""
        await self._pool.close()

    def _log_in(self, login: _Login) -> AsyncClient:
        name, since, secret = login
        token = (
            self.node.logins.token_for(Login(name, "gateway", since, secret)) if name else ANYBODY
        )
        return self.connect(Credentials(token=token))
