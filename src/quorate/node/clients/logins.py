"""Decides for all ports of a node whether a login is valid, and closes its connections at its end.

Invariant: a login never outlives what it rests on: its user, and a password, a provider's token
with its signing key, or an access key. It is checked for each request, and once a second for
connections that only wait. A certificate's end closes its connection, below all this.

The cluster's own tokens are JSON Web Tokens with the claims of etcd's: `username`, `revision` and
`exp`. They stand for a password, and are signed with a secret from the replicated state. A
provider's token is never exchanged for one, since that could be renewed for ever.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections import Counter
from collections.abc import Callable
from itertools import product
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from quorate.engines.cluster.access_keys import PREFIX
from quorate.errors import LimitExceeded, Unauthenticated
from quorate.kv.accounts import Account
from quorate.kv.machine import KeyValueMachine
from quorate.node.clients.identity_provider import (
    IdentityProvider,
    LoginRefused,
    decode_claims,
    expiry_of,
    import_jwt,
)
from quorate.node.config import NodeConfig
from quorate.platforms.processes import open_files_limit
from quorate.runtime.connections.connection_budget import CLIENTS_SHARE, PORT_SHARE
from quorate.runtime.monitoring.audit import Origin
from quorate.runtime.ports import Clock
from quorate.store.accounts import ROOT
from quorate.store.credentials import Credentials

logger = logging.getLogger("quorate.node")

TOKEN_SECONDS: Final = 300
"""How long one of the cluster's tokens is valid; etcd's default."""
SWEEP_SECONDS: Final = 1.0
USER_SHARE: Final = 3 / 4
"""A user may have so many of the connections that the others have left."""
_ALL: Final = ""
_OWN: Final = "HS256"

Credential: TypeAlias = Literal["password", "token", "access key", "certificate", "gateway"]
"""With "gateway", a node acts for a user whose login it has checked."""


class Login(msgspec.Struct, frozen=True):
    """A user, and what its login rests on."""

    user: str
    by: Credential
    since: int
    """The revision of the user's password; 0 if the login does not rest on that."""
    secret: bytes
    """That of the accounts. Each time they are enabled, it is a new one."""
    expires: float = 0
    """The Unix time at which a provider's token ends."""
    key: bytes = b""
    """The provider's key, or the id of the access key."""
    key_revision: int = 0
    """The revision that wrote the access key."""

    def __repr__(self) -> str:
        return f"Login(user={self.user!r}, by={self.by!r})"


class _Held(NamedTuple):
    login: Login
    origin: Origin
    close: Callable[[str], None]


class Logins:
    """The logins on one node. Raises ConfigurationError if `jwt_key` can't be used."""

    def __init__(self, machine: KeyValueMachine, clock: Clock, config: NodeConfig) -> None:
        self._machine = machine
        self._clock = clock
        self._provider = IdentityProvider(config) if config.jwt_key else None
        self._held: dict[object, _Held] = {}
        self._counts: Counter[tuple[str, str]] = Counter()
        """The held connections by port and user. Either may be `_ALL`."""
        self._timer: asyncio.TimerHandle | None = None
        if config.jwt_key and not config.jwt_audience:
            logger.warning(
                "jwt_audience is not set, so tokens that were issued for other services log in too"
            )

    def begin(self, user: str, by: Credential, since: int = 0) -> Login:
        """Return the login of a user whose credential was checked. Raises Unauthenticated.

        `since` is the revision of the password that was checked, if any.
        """
        return self._checked(Login(user, by, since, self._machine.accounts.secret))

    def by_token(self, token: str) -> Login:
        """Return the login for a token of the cluster or the provider. Raises Unauthenticated."""
        jwt, now = import_jwt(), self._now()
        try:
            is_own = jwt.get_unverified_header(token).get("alg") == _OWN
        except jwt.PyJWTError, ValueError, RecursionError:
            raise Unauthenticated("the token is not valid for this cluster: it is no JWT") from None
        if is_own:
            claims = decode_claims(token, self._machine.accounts.secret, _OWN)
            user = str(claims.get("username"))
            by: Credential = "gateway" if claims.get("gateway") else "password"
            if by == "password":  # a gateway's never leaves the nodes, whose clocks may differ
                expiry_of(claims, now, user)
            return self.begin(user, by, claims.get("revision", 0))
        if self._provider is None:
            raise Unauthenticated("the token is not valid for this cluster: jwt_key is not set")
        user, expires, key = self._provider.verify(token, now)
        return self._checked(Login(user, "token", 0, self._machine.accounts.secret, expires, key))

    def by_access_key(self, user: str, identifier: str, revision: int) -> Login:
        """Return the login for an access key that was checked. Raises Unauthenticated."""
        secret = self._machine.accounts.secret
        return self._checked(Login(user, "access key", 0, secret, 0, identifier.encode(), revision))

    def account_of(self, login: Login) -> Account:
        """Return the user of a login. Raises Unauthenticated, with the reason, once it is over."""
        accounts, by = self._machine.accounts, login.by
        account = accounts.user(login.user)
        if account is None:
            reason = "there is no such user"
        elif by == "certificate":
            return account
        elif login.secret != accounts.secret:
            reason = "accounts were disabled"
        elif by == "token":
            reason = self._end_of_token(login)
        elif by == "access key":
            reason = "" if self._has_access_key(login) else "its access key was deleted"
        else:
            reason = "" if login.since in (0, account.since) else "the password was changed"
        if reason or account is None:
            raise LoginRefused(f"the login of {login.user!r} is not valid: {reason}", login.user)
        return account

    def seconds_left(self, login: Login) -> float:
        """Return how long a provider's token is still valid; 0 for other logins."""
        return max(login.expires - self._now(), 0.001) if login.expires else 0.0

    def token_for(self, login: Login) -> str:
        """Return a new token of the cluster, for a login that is not by a provider's token."""
        assert login.by != "token"
        claims = {"username": login.user, "revision": login.since}
        claims |= {"exp": int(self._now()) + TOKEN_SECONDS}
        claims |= {"gateway": True} if login.by == "gateway" else {}
        jwt = import_jwt()
        token: str = jwt.encode(claims, jwt.Key.from_secret(login.secret, _OWN))
        return token

    def as_root(self) -> Credentials | None:
        """Return the credentials with which the node is root; None without accounts."""
        if not self._machine.accounts.enabled:
            return None
        return Credentials(token=self.token_for(self.begin(ROOT, "gateway")))

    def hold(
        self,
        connection: object,
        login: Login,
        origin: Origin,
        close: Callable[[str], None],
        limit: int,
    ) -> None:
        """Call `close` with the reason when a connection's login is over, unless it is released.

        The port takes `limit` connections. Raises LimitExceeded if the user has its share of them.
        """
        before = self._held.get(connection)
        is_new = before is None or before.login.user != login.user
        if is_new and ROOT not in self.account_of(login).roles:
            # The ports share the open files, and one may take half of them.
            for port, allowed in ((origin.port, limit), (_ALL, connections_allowed(sys.maxsize))):
                own = self._counts[port, login.user]
                if own >= max((allowed - (self._counts[port, _ALL] - own)) * USER_SHARE, 1):
                    raise LimitExceeded(
                        f"{login.user!r} has {own} connections to this node, which is its share: "
                        "close some"
                    )
        self.release(connection)
        self._held[connection] = _Held(login, origin, close)
        self._counts.update(product((origin.port, _ALL), (login.user, _ALL)))
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SWEEP_SECONDS, self._sweep)

    def release(self, connection: object) -> None:
        """Forget a connection."""
        if (held := self._held.pop(connection, None)) is not None:
            self._counts.subtract(product((held.origin.port, _ALL), (held.login.user, _ALL)))

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _sweep(self) -> None:
        self._timer = None
        if self._provider is not None:
            self._provider.reload()
        for connection, held in list(self._held.items()):
            if not self._machine.accounts.enabled:
                self.release(connection)
                continue
            try:
                self.account_of(held.login)
            except Unauthenticated as error:
                self.release(connection)
                held.origin.record("login ended", reason=str(error))
                held.close(str(error))
        if self._held and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SWEEP_SECONDS, self._sweep)

    def _checked(self, login: Login) -> Login:
        self.account_of(login)
        return login

    def _end_of_token(self, login: Login) -> str:
        if login.expires <= self._now():
            return "its token has expired"
        is_trusted = self._provider is not None and self._provider.has_key(login.key)
        return "" if is_trusted else "the key that signed its token was removed from jwt_key"

    def _has_access_key(self, login: Login) -> bool:
        history = self._machine.history
        if history.revision < login.key_revision:
            return True  # it was read at the leader, which is ahead
        found = history.live.get(PREFIX + login.key)
        return found is not None and found.mod_revision == login.key_revision

    def _now(self) -> float:
        return self._clock.wall() / 1e9


def check_successor(before: Login | None, login: Login) -> None:
    """Raise Unauthenticated for a change of users: what the first began would outlast its login."""
    if before is not None and before.by != "certificate" and before.user != login.user:
        raise Unauthenticated("a connection can't log in again as another user")


def connections_allowed(limit: int) -> int:
    """Return how many connections a port with this limit can have, with the open file limit."""
    return min(limit, int(open_files_limit() * CLIENTS_SHARE * PORT_SHARE))


def revision_in(token: str) -> int:
    """Return the revision of the password in a token that a node has just issued."""
    try:
        return int(import_jwt().decode(token, options={"verify_signature": False})["revision"])
    except import_jwt().PyJWTError:
        raise Unauthenticated("accounts were disabled during the login") from None
