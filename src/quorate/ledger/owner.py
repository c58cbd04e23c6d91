"""The key by which a process shows that it is alive, so that nobody takes over its transactions."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from quorate.errors import PermissionDenied, QuorateError
from quorate.kv.scopes.transaction_rules import owners_of
from quorate.recipes.context import ClaimContext
from quorate.recipes.ephemeral_key import EphemeralKey
from quorate.store.accounts import HasAccounts
from quorate.store.ownership import note_server
from quorate.store.transaction_keys import OWNERS

TTL_SECONDS: Final = 5.0
"""How long after its end the transactions of a process are taken over."""


POLL_SECONDS: Final = 2.0


class Presence:
    """An owner that lives. Its key exists until its transactions have ended."""

    def __init__(self, key: EphemeralKey) -> None:
        self._key = key
        self._id = key.id
        self.name: str = key.key.removeprefix(OWNERS).decode()
        """The end of the key, which the transactions have in their records."""
        self.transactions: set[str] = set()
        """The ids of those that this process runs now."""

    @property
    def is_proven(self) -> bool:
        """Whether the key has existed without a break until now."""
        return self._key.id == self._id and self._key.proven


class Owner:
    """Shows that one client is alive, from its first transaction on."""

    def __init__(self, context: ClaimContext) -> None:
        self._context = context
        self._writing = asyncio.Lock()
        self._presence: Presence | None = None
        self._is_server_noted = False

    async def note_server(self) -> None:
        """Before a first transaction: let the workers of a later dump know that it is one."""
        if not self._is_server_noted:
            await note_server(self._context.store)
            self._is_server_noted = True

    async def presence(self) -> Presence:
        """Return an owner for new transactions."""
        if self._presence is None or not self._presence.is_proven:
            async with self._writing:
                if self._presence is None or not self._presence.is_proven:
                    key = await self._new_key()
                    self._presence = Presence(key)
                    self._context.scope.spawn(self._remove(self._presence, key), "owner")
        return self._presence

    def change(self) -> None:
        """Use another key for new transactions.

        This is for a transaction whose first write got no answer. It may appear in the store later,
        when this client has forgotten it. Then its owner is gone, and another process ends it.
        """
        self._presence = None

    async def _new_key(self) -> EphemeralKey:
        await self.note_server()
        try:
            return await self._put(OWNERS)
        except PermissionDenied:
            # A user with rights on some transactions has keys of its own.
            store = self._context.store
            users = (await store.accounts.book()).users if isinstance(store, HasAccounts) else ()
            if len(users) != 1:
                raise
            return await self._put(owners_of(users[0].name))

    async def _put(self, prefix: bytes) -> EphemeralKey:
        key = EphemeralKey(self._context, prefix, TTL_SECONDS)
        await key.put(self._context.client)
        return key

    async def _remove(self, presence: Presence, key: EphemeralKey) -> None:
        """Delete the key when no transaction needs it any more."""
        while self._presence is presence or presence.transactions:  # noqa: ASYNC110  no event
            await asyncio.sleep(POLL_SECONDS)
        with suppress(QuorateError):  # it ends with its lease
            await key.remove()
