"""Finds the user of a bearer token, and opens streams with that user's rights."""

from __future__ import annotations

import hmac
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from quorate.client.async_client import AsyncClient
from quorate.engines.cluster.access_keys import split_token
from quorate.errors import PermissionDenied, Unauthenticated
from quorate.gateways.libsql.bounded_router import bounded_database
from quorate.gateways.libsql.errors import overloaded
from quorate.gateways.libsql.stream import Stream, StreamState
from quorate.gateways.s3.access_keys import find_key
from quorate.gateways.user_clients import UserClients
from quorate.node.clients.auth import Tokens
from quorate.node.node import Node
from quorate.runtime.real.ports import real_ports
from quorate.sql.client.database import Database
from quorate.store.accounts import ROOT

STREAMS_MAX: Final = 4_096
"""How many streams a node keeps. An idle one that lives in its baton does not count."""
USER_STREAMS_MAX: Final = 1_024
"""How many of them one user may have."""
DATABASES_KEPT: Final = 1_000
"""For so many databases a user's streams share a session, which takes a request to begin."""


class User(NamedTuple):
    """A user's name and the revision of its password. The name is empty while accounts are off."""

    name: str
    since: int


class Callers:
    """The users of one node's gateway."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._clients = UserClients(node)
        self._tokens = Tokens(real_ports().clock, node.config.jwt_key)
        self._databases: WeakKeyDictionary[AsyncClient, dict[str, Database]] = WeakKeyDictionary()
        self._streams: Counter[str] = Counter()

    async def user_of(self, token: str) -> User:
        """Return the user of an access key or of a JSON Web Token.

        Raises Unauthenticated, PermissionDenied if the port is closed, and Unavailable.
        """
        accounts = self._node.machine.accounts
        if not accounts.enabled:
            if self._node.config.console != "open":
                raise PermissionDenied(
                    "this port serves data only to users: run quorate auth enable, or start the "
                    "node with --console open"
                )
            return User("", 0)
        if not token:
            raise Unauthenticated("a token is needed: quorate user add-key NAME --json prints one")
        if (key := split_token(token)) is not None:
            name, since = await self._owner_of(*key), 0
        else:
            name, since = self._tokens.read(accounts.secret, token)
        account = accounts.user(name)
        if account is None or since not in (0, account.since):
            raise Unauthenticated("the user of this token was deleted, or has a new password")
        return User(name, account.since)

    @asynccontextmanager
    async def stream(self, user: User, database: str, state: StreamState) -> AsyncIterator[Stream]:
        """Give a stream, and close it afterwards. Raises HranaError if there are too many."""
        if user.name and self._streams[user.name] >= USER_STREAMS_MAX:
            raise overloaded(f"this user has {USER_STREAMS_MAX} streams on this node")
        if self._streams.total() >= STREAMS_MAX:
            raise overloaded(f"this node has {STREAMS_MAX} streams")
        self._streams[user.name] += 1
        try:
            async with self._clients.client_of(user.name) as client:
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

    async def _owner_of(self, identifier: str, secret: str) -> str:
        async with self._clients.client_of(ROOT) as root:
            key = await find_key(root, identifier)
        if key is None or not hmac.compare_digest(key.secret.encode(), secret.encode()):
            raise Unauthenticated("unknown access key, or wrong secret")
        return key.user

    def _database(self, client: AsyncClient, name: str) -> Database:
        known = self._databases.setdefault(client, {})
        known[name] = database = known.pop(name, None) or bounded_database(client, name)
        if len(known) > DATABASES_KEPT:
            del known[next(iter(known))]
        return database
