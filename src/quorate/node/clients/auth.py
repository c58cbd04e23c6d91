"""Authenticates clients, and checks which requests each user may send.

A client logs in with its certificate, a token or a password. Invariant: while accounts are enabled,
only users may read, write, or add anything to the log. Their rights are looked up for each request,
in the accounts as this node knows them.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

from quorate.errors import AccountFault, LimitExceeded, Unauthenticated
from quorate.kv import requests
from quorate.kv.accounts import Account, Rights, refused
from quorate.kv.commands import Alarm, AlarmKind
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
    Recall,
    SaveSnapshot,
    SetCopies,
    ShowToken,
    Token,
    TransferLeadership,
    Vouch,
)
from quorate.node.clients.logins import Login, Logins, check_successor, connections_allowed
from quorate.protocol.raft.membership import Member
from quorate.runtime.monitoring.audit import Origin
from quorate.runtime.ports import Randomness
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.handshake import ANY_NODE_LOGIN, FOR_OTHERS, Hello
from quorate.runtime.transport.listener import MAXIMUM_CONNECTIONS

NONCE_BITS: Final = 128
_OPEN: Final = (AskChallenge, LogIn, ShowToken, Vouch, AskAccounts, AskStatus, CloseWatch, Recall)
"""Requests that need no login. The request in a `Recall` is admitted by itself."""
_ROOT: Final = (ChangeMembers, TransferLeadership, SaveSnapshot, PlaceNode, SetCopies)
"""Requests that need the role root."""


STRANGERS_SHARE: Final = 1 / 4
STRANGER_SECONDS: Final = 10.0
"""While more than that share of a port's connections have no login, each has so long for one."""
ANONYMOUS: Final = Account("anonymous", None, (), 0)


class ClientAuthenticator:
    """Knows the user behind each connection.

    `is_member` recognizes the connections of members, and so of their gateways.
    """

    def __init__(
        self,
        machine: KeyValueMachine,
        logins: Logins,
        randomness: Randomness,
        is_member: Callable[[Connection], bool],
    ) -> None:
        self._machine = machine
        self._logins = logins
        self._randomness = randomness
        self._is_member = is_member
        self._known: dict[Connection, Login] = {}
        self._nonces: dict[Connection, bytes] = {}
        self._features: dict[Connection, int] = {}
        self._timer: asyncio.TimerHandle | None = None
        self.on_ended: Callable[[Connection, str], None] = Connection.close
        """Closes a connection whose login is over."""

    def meet(self, connection: Connection, hello: Hello) -> None:
        """Register a client."""
        self._features[connection] = hello.features
        if self._timer is None and self._machine.accounts.enabled:
            self._limit_strangers(())

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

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
        self._logins.release(connection)
        self._known.pop(connection, None)
        self._features.pop(connection, None)
        self._nonces.pop(connection, None)

    def principal(self, connection: Connection) -> Account:
        """Return the user behind a connection."""
        try:
            return self._account_of(connection)
        except Unauthenticated:
            return ANONYMOUS

    def origin(self, connection: Connection) -> Origin:
        """Return the client, for the audit log."""
        login = self._known.get(connection)
        user = login.user if login else self._certified_name(connection)
        is_gateway = (
            connection.within_process
            or (login is not None and login.by == "gateway")
            or (self.is_gateway(connection) and self._is_member(connection))
        )
        port = "gateway" if is_gateway else "listen"
        address = "" if connection.within_process else connection.peer_address
        return Origin(port, address, user, is_quiet=is_gateway)

    def has_shown_password(self, connection: Connection, user: str) -> bool:
        """Return whether a connection's login rests on a user's password."""
        login = self._known.get(connection)
        return login is not None and login.user == user and login.since > 0

    def knows(self, connection: Connection) -> bool:
        """Return True if the client may see the members' addresses."""
        return not self._machine.accounts.enabled or self.principal(connection) is not ANONYMOUS

    def rights(self, connection: Connection) -> Rights | None:
        """Return the client's rights; None: all. Raises `CommandRefusedError`."""
        accounts = self._machine.accounts
        if not accounts.enabled:
            return None
        try:
            account = self._account_of(connection)
        except Unauthenticated as error:
            raise CommandRefusedError(refusal_of(error)) from None
        return accounts.rights(account.name, account.since)

    def admit(self, connection: Connection, request: object) -> None:
        """Raise `CommandRefusedError` if the client may not send such a request.

        Requests to the store are checked again later, key by key, and others by their service.
        """
        if not self._machine.accounts.enabled or isinstance(request, _OPEN):
            return
        if (
            connection not in self._known
            and (account := self.principal(connection)) is not ANONYMOUS
        ):
            name = account.name
            self._log_in(connection, name, lambda: self._logins.begin(name, "certificate"))
        try:
            rights = self.rights(connection)
        except CommandRefusedError as refused:
            self.origin(connection).record("denied", reason=refused.refusal.message)
            raise
        if isinstance(request, SaveSnapshot) and rights is not None and rights.saves_backups:
            return
        if isinstance(request, _ROOT) and rights is not None and not rights.root:
            raise permission_denied(f"{type(request).__name__} needs the role root")

    def challenge(self, connection: Connection, request: AskChallenge) -> Challenge:
        """Return a challenge for a password. It doesn't reveal whether the user exists."""
        accounts = self._machine.accounts
        nonce = self._nonces[connection] = self._randomness.bits(NONCE_BITS).to_bytes(16)
        account = accounts.user(request.user)
        if account is not None and account.verifier is not None:
            return Challenge(request.id, account.verifier.salt, account.verifier.cost, nonce)
        salt = hmac.digest(accounts.secret, request.user.encode(), "sha256")[:SALT_BYTES]
        return Challenge(request.id, salt, COST, nonce)

    def log_in(self, connection: Connection, request: LogIn) -> Token:
        """Log a connection in with the proof of a password. Raises `CommandRefusedError`."""

        def check() -> Login:
            nonce = self._nonces.pop(connection, b"")
            account = self._machine.accounts.user(request.user) or ANONYMOUS
            verifier = account.verifier
            if not nonce or verifier is None or not accepts(verifier, nonce, request.proof):
                raise Unauthenticated("the user doesn't exist, or the password is wrong")
            return self._logins.begin(request.user, "password", account.since)

        login = self._log_in(connection, request.user, check)
        return Token(request.id, self._logins.token_for(login), login.user)

    def show(self, connection: Connection, request: ShowToken) -> Token:
        """Log a connection in with a token. Raises `CommandRefusedError`."""
        login = self._log_in(connection, "", lambda: self._logins.by_token(request.token))
        token = request.token if login.by == "token" else self._logins.token_for(login)
        return Token(request.id, token, login.user, self._logins.seconds_left(login))

    def vouch(self, connection: Connection, request: Vouch) -> Token:
        """Log a connection in as a user whose certificate another member has checked.

        Raises `CommandRefusedError`.
        """
        if not self._is_member(connection):
            raise permission_denied(
                "only members of the cluster may log others in, with a member's certificate"
            )
        user = request.user
        self._log_in(connection, user, lambda: self._logins.begin(user, "certificate"))
        return Token(request.id, "", user)  # a token would outlast the certificate

    def _log_in(self, connection: Connection, user: str, check: Callable[[], Login]) -> Login:
        """Log a connection in with the result of `check`. `user` is who it claims to be."""
        before = self._known.get(connection)
        try:
            login = self._known[connection] = check()
            check_successor(before, login)
            origin = self.origin(connection)
            if login.by != "gateway":
                close = partial(self.on_ended, connection)
                self._logins.hold(connection, login, origin, close, MAXIMUM_CONNECTIONS)
        except (Unauthenticated, LimitExceeded) as error:
            self._known.pop(connection, None)
            if before is not None:
                self._known[connection] = before
            self.origin(connection).record_failure(error, user)
            raise CommandRefusedError(refusal_of(error)) from None
        if before is None or before.user != login.user:
            origin.record("login", by=login.by)
        return login

    def _account_of(self, connection: Connection) -> Account:
        accounts = self._machine.accounts
        if not accounts.enabled:
            return ANONYMOUS
        if (login := self._known.get(connection)) is not None:
            return self._logins.account_of(login)
        name = self._certified_name(connection)
        if (account := accounts.user(name)) is None and name:
            raise Unauthenticated(
                f"accounts are enabled, and the certificate names {name!r}, who is no user: log in "
                "with a password, a token or another certificate"
            )
        return account or ANONYMOUS

    def _certified_name(self, connection: Connection) -> str:
        """Return the name in a client's certificate. A gateway's is not that of its users."""
        return "" if self.is_gateway(connection) else connection.common_name

    def _limit_strangers(self, overdue: Sequence[Connection]) -> None:
        """Keep clients without a login from using up the port."""
        self._timer = None
        for connection in overdue:
            if not self.knows(connection) and not self.origin(connection).is_quiet:
                connection.close("too many clients have not logged in")
        share = connections_allowed(MAXIMUM_CONNECTIONS) * STRANGERS_SHARE
        if len(self._features) - len(self._known) > share:
            strangers = [each for each in self._features if each not in self._known]
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(STRANGER_SECONDS, self._limit_strangers, strangers)


Answer: TypeAlias = requests.Accounts | Alarms | Challenge | Token


class AccountRequests:
    """Answers requests about logins, users, roles and alarms.

    Invariant: for the store, only the leader answers, after a quorum has confirmed that it leads. A
    follower may not know yet that a user was added or deleted.
    """

    def __init__(
        self,
        machine: KeyValueMachine,
        authenticator: ClientAuthenticator,
        members: Callable[[], Sequence[Member]],
    ) -> None:
        self._machine = machine
        self.authenticator = authenticator
        self._members = members
        self.answers: Mapping[type, Callable[[Connection, Any], Answer]] = {
            AskChallenge: partial(self._of_login, authenticator.challenge),
            LogIn: partial(self._of_login, authenticator.log_in),
            ShowToken: partial(self._of_login, authenticator.show),
            Vouch: partial(self._of_login, authenticator.vouch),
            AskAccounts: self._accounts,
            AskAlarms: self._alarms,
        }
        """The function that answers each type of request. It may raise `CommandRefusedError`."""

    def _of_login(
        self, answer: Callable[[Connection, Any], Answer], connection: Connection, request: Any
    ) -> Answer:
        if not self._machine.accounts.enabled:
            raise refused(AccountFault.NOT_ENABLED, "accounts are not enabled: no login is needed")
        return answer(connection, request)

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
