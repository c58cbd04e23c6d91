"""Logins by SASL: PLAIN and SCRAM with a password, OAUTHBEARER with a token.

While accounts are off, any login passes. Only SCRAM needs a user then too, since the client checks
that the server knows its password.
"""

from __future__ import annotations

import asyncio
import hmac
import re
import secrets
from collections.abc import Callable
from typing import Final, TypeAlias

from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.access_keys import split_token
from quorate.errors import Unauthenticated, Unavailable
from quorate.gateways.kafka import scram
from quorate.gateways.kafka.callers import Caller, root_client
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.s3.access_keys import find_key
from quorate.gateways.user_clients import UserClients
from quorate.kv.passwords import SALT_BYTES, SCRAM_ITERATIONS, ScramKeys
from quorate.node.clients.auth import Tokens
from quorate.runtime.real.ports import real_ports
from quorate.store.credentials import Credentials

MECHANISMS: Final = ("PLAIN", "OAUTHBEARER", *scram.DIGESTS)
LOGINS_MAX: Final = 2
"""How many passwords are hashed at once: each takes a whole core and 16 MiB."""
CATCH_UP_SECONDS: Final = 5.0
"""How long a login waits for this node to learn of a user that the leader knows."""
_BEARER: Final = re.compile(r"[ny],(?:a=([^,]*))?,\x01(?:.*\x01)?auth=(?i:bearer) +([^\x01]+)\x01")

Step: TypeAlias = Callable[[bytes], bytes]


class Logins:
    """Finds the users of connections."""

    def __init__(self, users: UserClients, catalog: Catalog) -> None:
        self._users = users
        self._catalog = catalog
        self._node = users.node
        self._tokens = Tokens(real_ports().clock, users.node.config.jwt_key)
        self._hashing = asyncio.Semaphore(LOGINS_MAX)
        self._salt = secrets.token_bytes(32)
        self._verified: dict[str, tuple[int, bytes]] = {}
        """The last good password of each user, since a client opens many connections."""

    def by_certificate(self, caller: Caller, name: str) -> None:
        """Log a caller in as the user that its certificate names, if there is one."""
        if (account := self._node.machine.accounts.user(name)) is not None:
            caller.user, caller.since = name, account.since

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
        await self._catalog.catch_up()  # the password may be new
        account, digest = self._node.machine.accounts.user(exchange.name), scram.DIGESTS[mechanism]
        known = account.verifier.scram if account and account.verifier else ()
        # An unknown name gets a challenge like any other, so that it is not told apart.
        salt = hmac.digest(self._salt, exchange.name.encode(), "sha256")[:SALT_BYTES]
        none = ScramKeys(digest, salt, SCRAM_ITERATIONS, b"", b"")
        keys = next((each for each in known if each.digest == digest), none)

        def finish(final: bytes) -> bytes:
            proof = exchange.verify(keys, final.decode(errors="replace"))
            self._admit(caller, exchange.name, account.since if account else -1, exchange.acts_as)
            return proof

        return exchange.challenge(keys, secrets.token_hex(16)), finish

    async def _by_secret(self, caller: Caller, mechanism: str, message: bytes) -> None:
        text = message.decode(errors="replace")
        if mechanism == "PLAIN" and text.count("\0") == 2:
            acts_as, name, password = text.split("\0")
            since = await self._check_password(name, password)
        elif mechanism == "OAUTHBEARER" and (found := _BEARER.match(text)):
            acts_as = found[1]
            name, since = await self._check_token(found[2])
        else:
            raise Unauthenticated(f"invalid {mechanism} message")
        self._admit(caller, name, since, acts_as)

    def _admit(self, caller: Caller, name: str, since: int, acts_as: str) -> None:
        account = self._node.machine.accounts.user(name)
        if account is None or since not in (0, account.since):
            raise Unauthenticated("the user was deleted, or has a new password")
        if acts_as and acts_as != name:
            raise Unauthenticated("a user can't act on behalf of another")
        caller.user, caller.since = name, account.since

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
        since = self._tokens.read(self._node.machine.accounts.secret, token)[1]
        try:
            async with asyncio.timeout(CATCH_UP_SECONDS):
                while self._since_of(name) < since:  # noqa: ASYNC110  the machine has no event for it
                    await asyncio.sleep(0.02)
        except TimeoutError:
            raise Unavailable("this node does not know the user yet") from None
        self._verified[name] = since, digest
        return since

    async def _check_token(self, token: str) -> tuple[str, int]:
        """Return the user of an access key or of a JSON Web Token, and its revision or 0."""
        if (parts := split_token(token)) is None:
            return self._tokens.read(self._node.machine.accounts.secret, token)
        async with root_client(self._users) as root:
            key = await find_key(root, parts[0])
        if key is None or not hmac.compare_digest(key.secret.encode(), parts[1].encode()):
            raise Unauthenticated("unknown access key, or wrong secret")
        return key.user, 0

    def _since_of(self, name: str) -> int:
        account = self._node.machine.accounts.user(name)
        return -1 if account is None else account.since
