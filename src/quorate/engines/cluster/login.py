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
        self._fresh = ""
        """The function's last token, until a node has accepted or refused it."""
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
                    await self._show_token(ask, self.token)
                elif 0 < left < 2 * RENEW_SECONDS or left == math.inf:
                    await self._replace_token(ask)

    async def _replace_token(self, ask: Ask) -> None:
        try:
            if (fresh := await self._fetch(self.token)) != self.token:
                await self._show_token(ask, fresh)
        except Unauthenticated as error:
            logger.warning("the login's token could not be replaced: %s", error)

    async def _show_fresh_token(self, ask: Ask) -> None:
        shown = self.token or await self._fetch("")
        try:
            await self._show_token(ask, shown)
        except Unauthenticated:
            if (fresh := await self._fetch(shown)) == shown:
                raise
            await self._show_token(ask, fresh)

    async def _show_token(self, ask: Ask, shown: str) -> None:
        """Log in with a token. A fresh one takes the place of the last only once it is accepted."""
        asked_at = asyncio.get_running_loop().time()
        try:
            answer = await ask(partial(ShowToken, token=shown))
        except Unauthenticated:
            self._fresh = "" if self._fresh == shown else self._fresh
            raise
        assert isinstance(answer, Token)
        if shown == self.token:
            self.token, self.user = answer.token, answer.user
        elif shown == self._fresh:
            links = list(self.links) if self.token and answer.seconds else []
            self.token, self._fresh, self.user = answer.token, "", answer.user
            self._expires = asked_at + (answer.seconds or math.inf)
            self._expiry_known.set()
            for link in links:
                link.renew_login()

    async def _fetch(self, old: str) -> str:
        """Return a token to show instead of `old`, from the program's function; else `old`."""
        async with self._fetching:
            if self._source is None or self.token not in ("", old):
                return self.token
            if not self._fresh or self._fresh == old:
                try:
                    async with asyncio.timeout(FETCH_SECONDS):
                        token: object = await in_thread(self._source)
                        token = await token if inspect.isawaitable(token) else token
                except Exception as error:
                    message = f"the function that returns tokens has failed: {error!r}"
                    raise Unauthenticated(message) from error
                if not isinstance(token, str) or not token.strip():
                    raise Unauthenticated("the function that returns tokens must return text")
                self._fresh = token.strip()
            return self._fresh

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
