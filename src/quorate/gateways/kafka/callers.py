"""Who is behind a connection, and what they may do.

Topics and offsets are read and written with the user's own client, so the cluster decides. The
coordinator acts as root, also when no client asks. So it checks the user's permissions itself.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final, NamedTuple

from quorate.client.async_client import AsyncClient
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import InvalidRequest, Unauthenticated
from quorate.gateways.user_clients import UserClients
from quorate.kv.accounts import Account
from quorate.node.clients.logins import Login, check_successor
from quorate.runtime.monitoring.audit import Origin
from quorate.store.accounts import ROOT
from quorate.store.types import prefix_end
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.keys import PRODUCER_RIGHTS
from quorate.streams.offsets import NAME_BYTES_MAX, group_prefix

CONNECTIONS_MAX: Final = 10_000


class Right(enum.Flag):
    """What a request needs of a topic. To describe one, either of the two rights is enough."""

    DESCRIBE = 0
    READ = 1
    WRITE = 2
    ALTER = READ | WRITE


def root_client(users: UserClients) -> AbstractAsyncContextManager[AsyncClient]:
    """Give the client that may do everything."""
    return users.client_of(ROOT if users.node.machine.accounts.enabled else "")


class Caller:
    """The client of one connection. `number` is higher for later connections."""

    def __init__(
        self,
        users: UserClients,
        number: int,
        hosts: tuple[str, str],
        close: Callable[[], None],
        origin: Origin,
    ) -> None:
        self.number = number
        self.host, self.dialled_host = hosts
        self.close = close
        self.is_closed = False
        self.software = ""
        """The name and the version of its library, if it has told them."""
        self.origin = origin
        self.login: Login | None = None
        self._users = users

    @property
    def user(self) -> str:
        """The name of the user who has logged in, or ""."""
        return self.login.user if self.login else ""

    @property
    def is_admitted(self) -> bool:
        """Whether it may send requests."""
        node = self._users.node
        if not node.machine.accounts.enabled:
            return not node.config.needs_accounts("kafka")
        return self._account() is not None

    def log_in(self, login: Login) -> None:
        """Begin or renew the login. Raises Unauthenticated, and LimitExceeded."""
        before = self.login
        check_successor(before, login)
        logins = self._users.node.logins
        logins.hold(self, login, self.origin, lambda _: self.close(), CONNECTIONS_MAX)
        self.login, self.origin.user = login, login.user
        if before is None or before.user != login.user:
            self.origin.record("login", by=login.by)

    def client(self) -> AbstractAsyncContextManager[AsyncClient]:
        """Give a client with the user's rights."""
        if self.login is None or not self._users.node.machine.accounts.enabled:
            return self._users.client_of("")
        return self._users.client_of(self.login.user, self.login.since)

    def may_use_topic(self, topic: str, right: Right) -> bool:
        """Return whether the user has a right to a topic."""
        if not self._users.node.machine.accounts.enabled:
            return True
        prefix = f"topics/{topic}/".encode()
        may = partial(self._may, prefix, prefix_end(prefix))
        if right is Right.DESCRIBE:
            return may(writes=False) or may(writes=True)
        return all(may(writes=each is Right.WRITE) for each in right)

    def check_group(self, group: str, *, writes: bool = True) -> None:
        """Raise RefusedError unless the user may be in a group, or read about it."""
        try:
            prefix = group_prefix(group)
        except InvalidRequest as error:
            raise RefusedError(ErrorCode.INVALID_GROUP_ID, str(error)) from None
        end = prefix_end(prefix)
        if not self._may(prefix, end, writes=False) or not self._may(prefix, end, writes=writes):
            message = f"this user has no permission on the prefix {prefix.decode()}"
            raise RefusedError(ErrorCode.GROUP_AUTHORIZATION_FAILED, message)

    def check_transactional_id(self, name: str, *, writes: bool = True) -> None:
        """Raise RefusedError unless the user may use a transactional id, or read about it."""
        if not 0 < len(name.encode()) <= NAME_BYTES_MAX:
            message = f"a transactional id must be 1 to {NAME_BYTES_MAX} bytes long"
            raise RefusedError(ErrorCode.INVALID_REQUEST, message)
        key = PRODUCER_RIGHTS + name.encode()
        if not self._may(key, None, writes=True) and not self._may(key, None, writes=writes):
            message = f"this user has no permission to write the key {key.decode()}"
            raise RefusedError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message)

    def _account(self) -> Account | None:
        try:
            return self._users.node.logins.account_of(self.login) if self.login else None
        except Unauthenticated:
            return None

    def _may(self, start: bytes, end: bytes | None, *, writes: bool) -> bool:
        accounts = self._users.node.machine.accounts
        if not accounts.enabled:
            return True
        if (account := self._account()) is None:
            return False
        rights = accounts.rights(account.name, account.since)
        return rights.root or (rights.writable if writes else rights.readable).covers(start, end)


class Call(NamedTuple):
    """What a handler knows beside the request."""

    caller: Caller
    version: int
    client_id: str
