"""Finds the user of a bearer token, and opens streams with that user's rights."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from quorate.client.async_client import AsyncClient
from quorate.errors import PermissionDenied, Unauthenticated
from quorate.gateways.libsql.bounded_router import bounded_database
from quorate.gateways.libsql.errors import overloaded
from quorate.gateways.libsql.stream import Stream, StreamState
from quorate.gateways.user_clients import UserClients
from quorate.node.clients.logins import Login
from quorate.node.node import Node
from quorate.runtime.monitoring import audit
from quorate.sql.client.database import Database

STREAMS_MAX: Final = 4_096
"""How many streams a node keeps. An idle one that lives in its baton does not count."""
USER_STREAMS_MAX: Final = 1_024
"""How many of them one user may have."""
DATABASES_KEPT: Final = 1_000
"""For so many databases a user's streams share a session, which takes a request to begin."""


class User(NamedTuple):
    """The `user` and `since` of a login. The name is empty while accounts are off."""

    name: str
    since: int


class Callers:
    """The users of one node's gateway."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.logins = node.logins
        self._clients = UserClients(node)
        self._databases: WeakKeyDictionary[AsyncClient, dict[str, Database]] = WeakKeyDictionary()
        self._streams: Counter[str] = Counter()

    async def user_of(self, token: str) -> tuple[User, Login | None]:
        """Return the user of an access key or of a JSON Web Token, and its login if it needs one.

        Raises Unauthenticated, PermissionDenied if the port is closed, and Unavailable.
        """
        accounts = self._node.machine.accounts
        if not accounts.enabled:
            if self._node.config.console != "open":
                raise PermissionDenied(
                    "this port serves data only to users: run quorate auth enable, or start the "
                    "node with --console open"
                )
            return User("", 0), None
        try:
            if not token:
                raise Unauthenticated(  # noqa: TRY301  it is recorded like the others
                    "a token is needed: quorate user add-key NAME --json prints one"
                )
            login = await self._clients.by_bearer_token(token)
        except Unauthenticated as error:
            audit.current().record_failure(error)
            raise
        audit.current().record_visit(login.user, by=login.by)
        return User(login.user, login.since), login

    def check(self, login: Login | None) -> None:
        """Raise Unauthenticated if this node knows that a login is over."""
        if login is not None and self._node.machine.accounts.enabled:
            self.logins.account_of(login)

    @asynccontextmanager
    async def stream(self, user: User, database: str, state: StreamState) -> AsyncIterator[Stream]:
        """Give a stream, and close it afterwards. Raises HranaError if there are too many."""
        if user.name and self._streams[user.name] >= USER_STREAMS_MAX:
            raise overloaded(f"this user has {USER_STREAMS_MAX} streams on this node")
        if self._streams.total() >= STREAMS_MAX:
            raise overloaded(f"this node has {STREAMS_MAX} streams")
        self._streams[user.name] += 1
        try:
            async with self._clients.client_of(*user) as client:
                stream = Stream(self._database(client, database), state)
                try:
                    yield stream
                finally:
                    await stream.close()
        finally:
            self._streams -= Counter([user.name])

    async def close(self) -> None:
        """Close all connections to the cluster."""
        await self._clients.close()

    def _database(self, client: AsyncClient, name: str) -> Database:
        known = self._databases.setdefault(client, {})
        known[name] = database = known.pop(name, None) or bounded_database(client, name)
        if len(known) > DATABASES_KEPT:
            del known[next(iter(known))]
        return database
