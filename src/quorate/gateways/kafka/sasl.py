"""Logins by SASL: PLAIN and SCRAM with a password, OAUTHBEARER with a token.

While accounts are off, any login passes. Only SCRAM needs a user then too, since the client checks
that the server knows its password.
"""

from __future__ import annotations

import asyncio
import hmac
import math
import re
import secrets
from collections.abc import Callable
from typing import Final, TypeAlias

from quorate.engines.cluster import ClusterStore
from quorate.errors import LimitExceeded, Unauthenticated, Unavailable
from quorate.gateways.kafka import scram
from quorate.gateways.kafka.callers import Caller
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.kafka.errors import DisconnectError
from quorate.gateways.user_clients import UserClients
from quorate.kv.passwords import SALT_BYTES, SCRAM_ITERATIONS, ScramKeys
from quorate.node.clients.logins import Login, revision_in
from quorate.store.credentials import Credentials

MECHANISMS: Final = ("PLAIN", "OAUTHBEARER", *scram.DIGESTS)
LOGINS_MAX: Final = 2
"""How many passwords are hashed at once: each takes a whole core and 16 MiB."""
CATCH_UP_SECONDS: Final = 5.0
"""How long a login waits for this node to learn of a user that the leader knows."""
_BEARER: Final = re.compile(r"[ny],(?:a=([^,]*))?,\x01(?:.*\x01)?auth=(?i:bearer) ++([^\x01]+)\x01")

Step: TypeAlias = Callable[[bytes], bytes]


class SaslLogins:
    """Finds the users of connections."""

    def __init__(self, users: UserClients, catalog: Catalog) -> None:
        self._users = users
        self._catalog = catalog
        self._node = users.node
        self._logins = users.node.logins
        self._hashing = asyncio.Semaphore(LOGINS_MAX)
        self._salt = secrets.token_bytes(32)
        self._verified: dict[str, tuple[int, bytes]] = {}
        """The last good password of each user, since a client opens many connections."""

    def by_certificate(self, caller: Caller, name: str) -> None:
        """Log a caller in as the user that its certificate names, if there is one."""
        if self._node.machine.accounts.user(name) is not None:
            try:
                caller.log_in(self._logins.begin(name, "certificate"))
            except LimitExceeded as error:
                raise DisconnectError(str(error)) from None

    def lifetime_ms(self, caller: Caller) -> int:
        """Return the time in which a client has to log in again (KIP-368); 0: it need not."""
        return math.ceil(self._logins.seconds_left(caller.login) * 1000) if caller.login else 0

    async def by_sasl(
        self, caller: Caller, mechanism: str, message: bytes
    ) -> tuple[bytes, Step | None]:
        """Return the answer to a login's first message, and what takes the next one, if any.

        Both raise Unauthenticated, and Unavailable.
        """
        is_enabled = self._node.machine.accounts.enabled
        if not is_enabled and not caller.is_admitted:
            raise Unauthenticated(
                "clients without a certificate are served only while accounts are enabled"
            )
        if mechanism in scram.DIGESTS:
            return await self._by_scram(caller, mechanism, message.decode(errors="replace"))
        if is_enabled:
            await self._by_secret(caller, mechanism, message)
        return b"", None

    async def _by_scram(self, caller: Caller, mechanism: str, first: str) -> tuple[bytes, Step]:
        exchange = scram.ScramExchange(first)
        caller.origin.claim = {"user": exchange.name}
        await self._catalog.catch_up()  # the password may be new
        account, digest = self._node.machine.accounts.user(exchange.name), scram.DIGESTS[mechanism]
        known = account.verifier.scram if account and account.verifier else ()
        # An unknown name gets a challenge like any other, so that it is not told apart.
        salt = hmac.digest(self._salt, exchange.name.encode(), "sha256")[:SALT_BYTES]
        none = ScramKeys(digest, salt, SCRAM_ITERATIONS, b"", b"")
        keys = next((each for each in known if each.digest == digest), none)

        def finish(final: bytes) -> bytes:
            proof = exchange.verify(keys, final.decode(errors="replace"))
            login = self._logins.begin(exchange.name, "password", account.since if account else -1)
            _admit(caller, login, exchange.acts_as)
            return proof

        return exchange.challenge(keys, secrets.token_hex(16)), finish

    async def _by_secret(self, caller: Caller, mechanism: str, message: bytes) -> None:
        text = message.decode(errors="replace")
        if mechanism == "PLAIN" and text.count("\0") == 2:
            acts_as, name, password = text.split("\0")
            caller.origin.claim = {"user": name}
            login = self._logins.begin(name, "password", await self._check_password(name, password))
        elif mechanism == "OAUTHBEARER" and (found := _BEARER.match(text)):
            acts_as = found[1]
            login = await self._users.by_bearer_token(found[2])
        else:
            raise Unauthenticated(f"invalid {mechanism} message")
        _admit(caller, login, acts_as)

    async def _check_password(self, name: str, password: str) -> int:
        """Return the revision of a user's password."""
        if not name:
            raise Unauthenticated("a user name is required")
        digest = hmac.digest(self._salt, password.encode(), "sha256")
        since, known = self._verified.get(name, (0, b""))
        if hmac.compare_digest(digest, known) and self._since_of(name) == since:
            return since
        async with self._hashing:
            client = self._users.connect(Credentials(user=name, password=password))
            try:
                assert isinstance(client.store, ClusterStore)
                token = await client.store.log_in()
            finally:
                await client.close()
        since = revision_in(token)
        try:
            async with asyncio.timeout(CATCH_UP_SECONDS):
                while self._since_of(name) < since:  # noqa: ASYNC110  the machine has no event for it
                    await asyncio.sleep(0.02)
        except TimeoutError:
            raise Unavailable("this node does not know the user yet") from None
        self._verified[name] = since, digest
        return since

    def _since_of(self, name: str) -> int:
        account = self._node.machine.accounts.user(name)
        return -1 if account is None else account.since


def _admit(caller: Caller, login: Login, acts_as: str) -> None:
    if acts_as and acts_as != login.user:
        raise Unauthenticated("a user can't act on behalf of another")
    caller.log_in(login)
