"""Authenticates clients, and checks which requests each user may send.

A client logs in with its certificate, a token or a password. Invariant: while accounts are enabled,
only users may read, write, or add anything to the log. Their rights are looked up for each request,
in the accounts as this node knows them.

Tokens are JSON Web Tokens (RFC 7519) with the claims of etcd's: `username`, `revision` and `exp`.
The cluster signs its tokens with a secret from the replicated state, so every node can check them
and none has to store them. Tokens signed with the key in `jwt_key` are accepted as well.
"""

from __future__ import annotations

import hmac
import logging
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final, TypeAlias

import msgspec

from quorate.errors import AccountFault, ConfigurationError, Unauthenticated
from quorate.kv import requests
from quorate.kv.accounts import Account, Accounts, Rights, refused, unauthenticated
from quorate.kv.commands import Alarm, AlarmKind, Refusal, RefusalCode
from quorate.kv.machine import KeyValueMachine
from quorate.kv.passwords import COST, SALT_BYTES, accepts
from quorate.kv.refusals import CommandRefusedError, permission_denied, refusal_of
from quorate.kv.requests import (
    Alarms,
    AskAccounts,
    AskAlarms,
    AskChallenge,
    AskStatus,
    Challenge,
    ChangeMembers,
    CloseWatch,
    LogIn,
    PlaceNode,
    SaveSnapshot,
    SetCopies,
    ShowToken,
    Token,
    TransferLeadership,
    Vouch,
)
from quorate.protocol.raft.membership import Member
from quorate.runtime.ports import Clock, Randomness
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.handshake import ANY_NODE_LOGIN, FOR_OTHERS, Hello
from quorate.store.accounts import ROOT
from quorate.store.credentials import Credentials

logger = logging.getLogger("quorate.node")

TOKEN_SECONDS: Final = 300
"""How long a token is valid; etcd's default."""
CLOCKS_DIFFER_SECONDS: Final = 60
"""A token may begin so much later than now, by the clock of its provider."""
_OWN: Final = "HS256"
_SECOND: Final = 1_000_000_000
_FOREIGN: Final = {
    "rsa.RSAPublicKey": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "ec.EllipticCurvePublicKey": ("ES256", "ES384", "ES512"),
    "ed25519.Ed25519PublicKey": ("EdDSA",),
}


class Tokens:
    """Signs and checks tokens.

    `trusted` is a PEM file with a public key: tokens signed with its private key are accepted as
    well. The file is read again when it changes. Raises `ConfigurationError` if it can't be used.
    """

    def __init__(self, clock: Clock, trusted: str = "") -> None:
        self._clock = clock
        self._trusted = trusted
        self._changed_at = _changed_at(trusted)
        self._key: Any = None
        self._algorithms: tuple[str, ...] = ()
        if trusted:
            self._key, self._algorithms = _load(trusted)

    def issue(self, secret: bytes, name: str, since: int) -> str:
        """Return a token for a user whose password was set at revision `since`."""
        ends = self._clock.wall() // _SECOND + TOKEN_SECONDS
        claims = {"username": name, "revision": since, "exp": ends}
        token: str = _import_jwt().encode(claims, secret, algorithm=_OWN)
        return token

    def read(self, secret: bytes, token: str) -> tuple[str, int]:
        """Return a token's user, and the revision of its password (0 if the token has none).

        Raises `Unauthenticated`.
        """
        jwt = _import_jwt()
        try:
            algorithm = jwt.get_unverified_header(token).get("alg")
            own = algorithm == _OWN
            if not own:
                self._reload()
            claims = jwt.decode(
                token,
                secret if own else self._key,
                algorithms=[_OWN] if own else list(self._algorithms),
                # Times are checked below, with the node's clock, which may be simulated. As in
                # etcd, a token may be meant for any audience.
                options={
                    "verify_exp": False,
                    "verify_nbf": False,
                    "verify_iat": False,
                    "verify_aud": False,
                },
            )
        except (jwt.PyJWTError, TypeError, ValueError) as error:
            raise Unauthenticated(f"the token is not valid for this cluster: {error}") from None
        name, since, ends = claims.get("username"), claims.get("revision", 0), claims.get("exp")
        if not isinstance(name, str) or not isinstance(ends, int | float):
            raise Unauthenticated("the token has no username or no exp")
        if ends * _SECOND <= self._clock.wall():
            raise Unauthenticated("the token has expired: log in again")
        begins = claims.get("nbf", 0)
        if not isinstance(begins, int | float) or (
            begins * _SECOND > self._clock.wall() + CLOCKS_DIFFER_SECONDS * _SECOND
        ):
            raise Unauthenticated("the token is not valid yet (nbf): check for clock skew")
        return name, since if own and isinstance(since, int) else 0

    def _reload(self) -> None:
        """Read the provider's key again if its file has changed."""
        if not self._trusted or (changed_at := _changed_at(self._trusted)) == self._changed_at:
            return
        self._changed_at = changed_at
        try:
            self._key, self._algorithms = _load(self._trusted)
        except ConfigurationError as error:
            logger.warning(
                "the changed jwt_key can't be used, so the old one stays in use: %s", error
            )


def root_login(machine: KeyValueMachine, clock: Clock) -> Credentials | None:
    """Return the credentials with which a node is root in its cluster; None without accounts."""
    accounts = machine.accounts
    if not accounts.enabled or (root := accounts.user(ROOT)) is None:
        return None
    return Credentials(token=Tokens(clock).issue(accounts.secret, ROOT, root.since))


def _changed_at(path: str) -> int:
    try:
        return Path(path).stat().st_mtime_ns if path else 0
    except OSError:
        return 0


def _import_jwt() -> ModuleType:
    """Import it with the first token: it takes long, and most clusters have none."""
    return import_module("jwt")


def _load(path: str) -> tuple[Any, tuple[str, ...]]:
    try:
        # Needed only for foreign tokens, so it is an optional dependency.
        serialization = import_module("cryptography.hazmat.primitives.serialization")
    except ImportError as error:
        raise ConfigurationError(
            f"jwt_key needs the package cryptography ({error}): pip install cryptography"
        ) from error
    try:
        key = serialization.load_pem_public_key(Path(path).read_bytes())
    except (OSError, ValueError) as error:
        raise ConfigurationError(f"{path} has no public key in PEM format: {error}") from error
    for kind, algorithms in _FOREIGN.items():
        module, _, name = kind.partition(".")
        # The types of keys are only registered as these classes, so their own names don't tell.
        found = import_module(f"cryptography.hazmat.primitives.asymmetric.{module}")
        if isinstance(key, getattr(found, name)):
            return key, algorithms
    raise ConfigurationError(f"{path} has a key of the wrong kind: use RSA, EC or Ed25519")


NONCE_BITS: Final = 128
_OPEN: Final = (AskChallenge, LogIn, ShowToken, Vouch, AskAccounts, AskStatus, CloseWatch)
"""Requests that need no login."""
_ROOT: Final = (ChangeMembers, TransferLeadership, SaveSnapshot, PlaceNode, SetCopies)
"""Requests that need the role root."""


class Principal(msgspec.Struct, frozen=True):
    """The user behind a connection, and the revision that set its password (0: not logged in)."""

    name: str
    since: int


ANONYMOUS: Final = Principal("anonymous", 0)


class ClientAuthenticator:
    """Knows the user behind each connection. `accounts` returns the current accounts."""

    def __init__(
        self, accounts: Callable[[], Accounts], tokens: Tokens, randomness: Randomness
    ) -> None:
        self._accounts = accounts
        self._tokens = tokens
        self._randomness = randomness
        self._known: dict[Connection, tuple[Principal, bytes]] = {}
        """Who logged in, and the accounts' secret then. If the secret changes, the login ends."""
        self._nonces: dict[Connection, bytes] = {}
        self._features: dict[Connection, int] = {}

    def meet(self, connection: Connection, hello: Hello) -> None:
        """Register a client. If it is a gateway, its certificate isn't that of its users."""
        self._features[connection] = hello.features
        if hello.features & FOR_OTHERS:
            self._known[connection] = ANONYMOUS, b""

    def features(self, connection: Connection) -> int:
        """Return the features that a client has named in its hello."""
        return self._features.get(connection, 0)

    def logs_in_anywhere(self, connection: Connection) -> bool:
        """Return True if the connection is for services, so that a follower may log it in."""
        return bool(self.features(connection) & ANY_NODE_LOGIN)

    def is_gateway(self, connection: Connection) -> bool:
        """Return True if the connection carries the requests of many clients."""
        return bool(self.features(connection) & FOR_OTHERS)

    def forget(self, connection: Connection) -> None:
        """Forget a closed connection."""
        self._known.pop(connection, None)
        self._features.pop(connection, None)
        self._nonces.pop(connection, None)

    def principal(self, connection: Connection) -> Principal:
        """Return the user behind a connection."""
        accounts = self._accounts()
        if not accounts.enabled:
            return ANONYMOUS
        known = self._known.get(connection)
        if known is not None:
            return known[0] if known[1] == accounts.secret else ANONYMOUS
        account = accounts.user(connection.common_name)
        return ANONYMOUS if account is None else Principal(account.name, account.since)

    def knows(self, connection: Connection) -> bool:
        """Return True if the client may see the members' addresses."""
        return not self._accounts().enabled or self.principal(connection) != ANONYMOUS

    def rights(self, connection: Connection) -> Rights | None:
        """Return the client's rights; None: all. Raises `CommandRefusedError`."""
        accounts = self._accounts()
        if not accounts.enabled:
            return None
        principal = self.principal(connection)
        return accounts.rights(principal.name, principal.since)

    def admit(self, connection: Connection, request: object) -> None:
        """Raise `CommandRefusedError` if the client may not send such a request.

        Requests to the store are checked again later, key by key, and others by their service.
        """
        if not self._accounts().enabled or isinstance(request, _OPEN):
            return
        rights = self.rights(connection)
        if isinstance(request, _ROOT) and rights is not None and not rights.root:
            raise permission_denied(f"{type(request).__name__} needs the role root")

    def challenge(self, connection: Connection, request: AskChallenge) -> Challenge:
        """Return a challenge for a password. It doesn't reveal whether the user exists."""
        accounts = self._accounts()
        nonce = self._nonces[connection] = self._randomness.bits(NONCE_BITS).to_bytes(16)
        account = accounts.user(request.user)
        if account is not None and account.verifier is not None:
            return Challenge(request.id, account.verifier.salt, account.verifier.cost, nonce)
        salt = hmac.digest(accounts.secret, request.user.encode(), "sha256")[:SALT_BYTES]
        return Challenge(request.id, salt, COST, nonce)

    def log_in(self, connection: Connection, request: LogIn) -> str:
        """Log a connection in with the proof of a password. Return a token.

        Raises `CommandRefusedError`.
        """
        accounts = self._accounts()
        nonce = self._nonces.pop(connection, b"")
        account = accounts.user(request.user)
        if (
            not nonce
            or account is None
            or account.verifier is None
            or not accepts(account.verifier, nonce, request.proof)
        ):
            message = "the user doesn't exist, or the password is wrong"
            raise CommandRefusedError(Refusal(RefusalCode.UNAUTHENTICATED, message))
        return self._know(connection, accounts, account)

    def show(self, connection: Connection, token: str) -> str:
        """Log a connection in with a token. Return a new token.

        Raises `CommandRefusedError`.
        """
        accounts = self._accounts()
        try:
            name, since = self._tokens.read(accounts.secret, token)
        except Unauthenticated as error:
            raise CommandRefusedError(refusal_of(error)) from None
        account = accounts.user(name)
        if account is None or (since and since != account.since):
            raise CommandRefusedError(unauthenticated(name))
        return self._know(connection, accounts, account)

    def vouch(self, connection: Connection, name: str) -> str:
        """Log a connection in as a user whom another node has authenticated. Return a token.

        Raises `CommandRefusedError`.
        """
        accounts = self._accounts()
        account = accounts.user(name)
        if account is None:
            raise CommandRefusedError(unauthenticated(name))
        return self._know(connection, accounts, account)

    def _know(self, connection: Connection, accounts: Accounts, account: Account) -> str:
        """Remember a connection's user, and return a token."""
        self._known[connection] = Principal(account.name, account.since), accounts.secret
        return self._tokens.issue(accounts.secret, account.name, account.since)


Answer: TypeAlias = requests.Accounts | Alarms | Challenge | Token


class AccountRequests:
    """Answers requests about logins, users, roles and alarms.

    `is_member` recognizes connections of members. Invariant: for the store, only the leader
    answers, after a quorum has confirmed that it leads. A follower may not know yet that a user was
    added or deleted.
    """

    def __init__(
        self,
        machine: KeyValueMachine,
        authenticator: ClientAuthenticator,
        is_member: Callable[[Connection], bool],
        members: Callable[[], Sequence[Member]],
    ) -> None:
        self._machine = machine
        self.authenticator = authenticator
        self._members = members
        self._is_member = is_member
        self.answers: Mapping[type, Callable[[Connection, Any], Answer]] = {
            AskChallenge: self._challenge,
            LogIn: self._log_in,
            ShowToken: self._show_token,
            Vouch: self._vouch,
            AskAccounts: self._accounts,
            AskAlarms: self._alarms,
        }
        """The function that answers each type of request. It may raise `CommandRefusedError`."""

    def _challenge(self, connection: Connection, request: AskChallenge) -> Answer:
        self._need_accounts()
        return self.authenticator.challenge(connection, request)

    def _log_in(self, connection: Connection, request: LogIn) -> Answer:
        self._need_accounts()
        return Token(request.id, self.authenticator.log_in(connection, request))

    def _show_token(self, connection: Connection, request: ShowToken) -> Answer:
        self._need_accounts()
        return Token(request.id, self.authenticator.show(connection, request.token))

    def _vouch(self, connection: Connection, request: Vouch) -> Answer:
        self._need_accounts()
        if not self._is_member(connection):
            message = "only members of the cluster may log others in, with a member's certificate"
            raise CommandRefusedError(Refusal(RefusalCode.PERMISSION_DENIED, message))
        return Token(request.id, self.authenticator.vouch(connection, request.user))

    def _accounts(self, connection: Connection, request: AskAccounts) -> Answer:
        principal = self.authenticator.principal(connection)
        book = self._machine.accounts.book(principal.name, principal.since)
        return requests.Accounts(request.id, book)

    def _alarms(self, _: Connection, request: AskAlarms) -> Answer:
        alarms = dict.fromkeys(self._machine.alarms)
        if self._machine.full_at:
            # All members hold the same, so all are full. This alarm ends with its cause.
            full = (Alarm(member.id, AlarmKind.NO_SPACE) for member in self._members())
            alarms.update(dict.fromkeys(full))
        return Alarms(request.id, tuple(alarms))

    def _need_accounts(self) -> None:
        if not self._machine.accounts.enabled:
            raise refused(AccountFault.NOT_ENABLED, "accounts are not enabled: no login is needed")
