"""Fences: they remember the highest token of each resource, and refuse lower ones.

An equal token is accepted, since one holder may write many times.
"""

from __future__ import annotations

from typing import Final, Protocol

from quorate.errors import InvalidRequest, StaleToken
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import Put

PREFIX: Final = "fences"
TOKEN_MAX: Final = 2**63 - 1
"""Tokens are revisions, which all engines and databases store in 64 bits."""
RESOURCE_CHARACTERS_MAX: Final = 255
"""The longest key that every database can store."""


class Held(Protocol):
    """A held lock, election or semaphore with one permit."""

    @property
    def name(self) -> str:
        """The name of the lock."""

    @property
    def token(self) -> int:
        """The fencing token."""

    def check(self) -> None:
        """Raise LockLost unless the lock is certainly held now."""


class Fence(Protocol):
    """Remembers the highest token of each resource."""

    async def admit(self, resource: str, token: int) -> None:
        """Accept a token and remember it. Lower tokens are refused from now on.

        Raises StaleToken if a higher token was accepted before, and InvalidRequest for an invalid
        resource or token. Any other error also means that the token was not accepted.
        """


class MemoryFence:
    """A fence in the memory of this process. Other processes can't see it.

    It stores one number for each resource, and never deletes it.
    """

    def __init__(self) -> None:
        self._highest: dict[str, int] = {}

    async def admit(self, resource: str, token: int) -> None:
        """Accept a token and remember it. Raises StaleToken and InvalidRequest."""
        check_names(resource, token)
        highest = self._highest.get(resource, 0)
        if token < highest:
            raise StaleToken(resource, token, highest)
        self._highest[resource] = token


def check_names(resource: str, token: int) -> None:
    """Raise InvalidRequest for an invalid resource or token."""
    if not 0 < len(resource) <= RESOURCE_CHARACTERS_MAX or "\x00" in resource:
        raise InvalidRequest(
            f"the name of a resource must have 1 to {RESOURCE_CHARACTERS_MAX} characters without "
            f"NUL, not {resource[:300]!r}"
        )
    if not 0 < token <= TOKEN_MAX:
        raise InvalidRequest(f"{token} is not a fencing token: use held.token")


class StoreFence:
    """A fence in a store, shared by all processes: `StoreFence(client.store)`.

    Each resource has a key under `prefix`. An already accepted token needs one read, a new one also
    a commit.
    """

    def __init__(self, store: Store, prefix: str = PREFIX) -> None:
        self._store = store
        self._prefix = prefix

    async def admit(self, resource: str, token: int) -> None:
        """Accept a token and remember it. Raises StaleToken and InvalidRequest.

        After Unavailable and OutcomeUnknown, the token was not accepted. After OutcomeUnknown,
        lower tokens may be refused already.
        """
        check_names(resource, token)
        key = f"{self._prefix}/{resource}".encode()
        while True:
            found = await self._store.get(key)
            highest = int(found.value) if found is not None else 0
            if token < highest:
                raise StaleToken(resource, token, highest)
            if token == highest:
                return
            seen = found.mod_revision if found is not None else 0
            result = await self._store.commit(
                when=[mod_revision(key) == seen], then=[Put(key, b"%d" % token)]
            )
            if result.succeeded:
                return
