"""Logs a client in at a node, on each new connection: by password, token or certificate.

Invariant: the password is turned into a secret in this process, once, and neither of them leaves
it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import msgspec

from quorate.errors import AccountFault, AccountRefused, Unauthenticated
from quorate.kv.passwords import COST_MAX, prove, secret_of
from quorate.kv.requests import AskChallenge, Challenge, LogIn, Response, ShowToken, Token, Vouch
from quorate.runtime.ports import Background
from quorate.store.credentials import Credentials


class CertificateLogin(msgspec.Struct, frozen=True):
    """A user whose certificate this process has checked. Nodes trust only members in this."""

    user: str


class DelegatedLogin(msgspec.Struct, frozen=True):
    """Another user for whom this process acts, so that its own certificate does not count."""

    who: Credentials | CertificateLogin | None


Ask: TypeAlias = Callable[[Callable[[int], Any]], Awaitable[Response]]
"""Sends a request, made from its id, and returns the answer. Raises the node's refusal."""


class Login:
    """A client's credentials, and the last token that a node gave it."""

    def __init__(
        self, identity: Credentials | CertificateLogin, background: Callable[[str], Background]
    ) -> None:
        credentials = None if isinstance(identity, CertificateLogin) else identity
        self._user = identity.user
        self._certified = credentials is None
        self._password = credentials.password if credentials else ""
        self._background = background
        self._secret: tuple[bytes, int, bytes] | None = None
        self.token: str = credentials.token if credentials else ""

    async def log_in(self, ask: Ask) -> None:
        """Log in at a node. Raises `Unauthenticated`, and transport errors."""
        try:
            if self._certified:
                answer = await ask(lambda request: Vouch(request, self._user))
            elif self._user:
                challenge = await ask(lambda request: AskChallenge(request, self._user))
                assert isinstance(challenge, Challenge)
                proof = prove(await self._secret_for(challenge), challenge.nonce)
                answer = await ask(lambda request: LogIn(request, self._user, proof))
            else:
                answer = await ask(lambda request: ShowToken(request, self.token))
        except AccountRefused as error:
            if error.fault is AccountFault.NOT_ENABLED:
                return
            raise
        assert isinstance(answer, Token)
        self.token = answer.token

    async def _secret_for(self, challenge: Challenge) -> bytes:
        salt, cost = challenge.salt, challenge.cost
        if self._secret is None or self._secret[:2] != (salt, cost):
            if not 0 < cost <= COST_MAX:
                raise Unauthenticated(
                    f"the server asks for 2**{cost} rounds of password hashing: this is not a "
                    "Quorate node"
                )
            background = self._background("quorate-login")
            try:
                secret = await background.run(secret_of, self._password, salt, cost)
            finally:
                background.close()
            self._secret = (salt, cost, secret)
        return self._secret[2]
