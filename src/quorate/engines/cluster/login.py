"""Logs a client in at a node, on each new connection: by password, token or certificate.

Invariant: the password is turned into a secret in this process, once, and neither of them leaves
it.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, TypeAlias
from weakref import WeakKeyDictionary

import msgspec

from quorate.errors import AccountFault, AccountRefused, QuorateError, Unauthenticated
from quorate.kv.passwords import COST_MAX, prove, secret_of
from quorate.kv.requests import AskChallenge, Challenge, LogIn, Response, ShowToken, Token, Vouch
from quorate.runtime.concurrency.lasting_threads import in_thread
from quorate.runtime.ports import Background
from quorate.store.credentials import Credentials

RENEW_SECONDS: Final = 100.0
"""How often one of the cluster's tokens is renewed: after a third of its lifetime."""
PAUSE_SECONDS: Final = 0.25
FETCH_SECONDS: Final = 15.0
"""After this time a call of the program's function is given up, and it is called again."""

logger = logging.getLogger("quorate.client")


class Renewable(Protocol):
    """A connection to a node."""

    def renew_login(self) -> None:
        """Show the current token, if it is connected."""


class CertificateLogin(msgspec.Struct, frozen=True):
    """A user whose certificate this process has checked. Nodes trust only members in this."""

    user: str


class DelegatedLogin(msgspec.Struct, frozen=True):
    """Another user for whom this process acts, so that its own certificate does not count."""

    who: Credentials | CertificateLogin | None


Ask: TypeAlias = Callable[[Callable[[int], Any]], Awaitable[Response]]
"""Sends a request, made from its id, and returns the answer. Raises the node's refusal."""


class Login:
    """A client's credentials, and its current token."""

    def __init__(
        self, identity: Credentials | CertificateLogin, background: Callable[[str], Background]
    ) -> None:
        credentials = None if isinstance(identity, CertificateLogin) else identity
        token = credentials.token if credentials else ""
        self._user = identity.user
        self._certified = credentials is None
        self._password = credentials.password if credentials else ""
        self._background = background
        self._secret: tuple[bytes, int, bytes] | None = None
        self._source = None if isinstance(token, str) else token
        self._fetching = asyncio.Lock()
        self._expiry_known = asyncio.Event()
        self._expires = math.inf
        """When the provider's token ends, by the loop's clock: the client's date may be wrong."""
        self._accepted = ""
        """The token to which that belongs."""
        self.token: str = token if isinstance(token, str) else ""
        self.user: str = identity.user
        """For a token it is known after the first login."""
        self.links: WeakKeyDictionary[Renewable, None] = WeakKeyDictionary()
        """The connections that have to show each new token of the provider."""

    @property
    def waits_for_token(self) -> bool:
        """Whether the program's function runs now."""
        return self._fetching.locked()

    def password_changed(self, user: str, password: str) -> None:
        """Log in with a new password from now on, if it is that of this client's user."""
        if user == self._user and not self._certified:
            self._password, self._secret = password, None

    async def log_in(self, ask: Ask, *, is_on_loop: bool = True) -> None:
        """Log in at a node. Raises `Unauthenticated`, and transport errors.

        Only on the client's own loop does it ask for a new token.
        """
        try:
            if self._certified:
                await ask(lambda request: Vouch(request, self._user))
            elif self._user:
                challenge = await ask(lambda request: AskChallenge(request, self._user))
                assert isinstance(challenge, Challenge)
                proof = prove(await self._secret_for(challenge), challenge.nonce)
                answer = await ask(lambda request: LogIn(request, self._user, proof))
                assert isinstance(answer, Token)
                self.token = answer.token
            elif is_on_loop:
                await self._show_fresh_token(ask)
            else:
                await ask(partial(ShowToken, token=self.token))
        except AccountRefused as error:
            if error.fault is not AccountFault.NOT_ENABLED:
                raise

    async def keep_fresh(self, ask: Ask) -> None:
        """Renew a token for as long as the client is open. `ask` reaches the leader."""
        loop = asyncio.get_running_loop()
        while True:
            self._expiry_known.clear()
            left = self._expires - loop.time() if self._source else math.inf
            # Libraries return their cached token until shortly before its end, so ask ever sooner.
            pause = RENEW_SECONDS if left <= 0 else min(max(left / 2, PAUSE_SECONDS), RENEW_SECONDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._expiry_known.wait()
                continue
            with suppress(QuorateError):
                if self._source is None:
                    await self._show_token(ask)
                elif 0 < left < 2 * RENEW_SECONDS or left == math.inf:
                    await self._replace_token(ask)

    async def _replace_token(self, ask: Ask) -> None:
        try:
            await self._fetch(self.token)
        except Unauthenticated as error:
            logger.warning("%s", error)
        if self.token and self.token != self._accepted:
            await self._show_token(ask)

    async def _show_fresh_token(self, ask: Ask) -> None:
        if not self.token:
            await self._fetch("")
        shown = self.token
        try:
            await self._show_token(ask)
        except Unauthenticated:
            if not await self._fetch(shown):
                raise
            await self._show_token(ask)

    async def _show_token(self, ask: Ask) -> None:
        shown, loop = self.token, asyncio.get_running_loop()
        asked_at = loop.time()
        answer = await ask(partial(ShowToken, token=shown))
        assert isinstance(answer, Token)
        if self.token != shown:
            return  # a newer one has come meanwhile
        self.token, self.user = answer.token, answer.user
        if answer.seconds and self._source is not None and self._accepted != shown:
            is_first, self._accepted = not self._accepted, shown
            self._expires = asked_at + answer.seconds
            self._expiry_known.set()
            for link in () if is_first else list(self.links):
                link.renew_login()

    async def _fetch(self, old: str) -> bool:
        """Ask the program's function for a token. Return whether there is another than `old`."""
        async with self._fetching:
            if self._source is not None and self.token == old:
                try:
                    async with asyncio.timeout(FETCH_SECONDS):
                        token: object = await in_thread(self._source)
                        token = await token if inspect.isawaitable(token) else token
                except Exception as error:
                    message = f"the function that returns tokens has failed: {error!r}"
                    raise Unauthenticated(message) from error
                if not isinstance(token, str) or not token.strip():
                    raise Unauthenticated("the function that returns tokens must return text")
                self.token = token.strip()
        return self.token != old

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
