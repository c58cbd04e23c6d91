"""The records of S3's access keys in the store, and their revocation when their user is deleted.

A record names its user, and another user may get that name later. So a revoked key keeps its id,
but names no user: the gateways of all releases refuse it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

import msgspec

from quorate.errors import QuotaExceeded
from quorate.store.port import Store
from quorate.store.types import Range, prefix_end

PREFIX: Final = b"quorate.s3/keys/"
IDENTITY: Final = "user/"
"""How the ids of records begin that sign nothing, but tell a user from others with its name."""


class AccessKey(msgspec.Struct, frozen=True):
    """An access key. Once it is revoked, `user` and `secret` are empty."""

    id: str
    user: str
    secret: str

    @property
    def token(self) -> str:
        """The key as a bearer token, for clients of libSQL."""
        return f"{self.id}.{self.secret}"

    def __repr__(self) -> str:
        # Secrets must not get into logs or tracebacks.
        return f"AccessKey({self.id!r}, {self.user!r})"


encode_key: Final = msgspec.json.Encoder().encode
decode_key: Final = msgspec.json.Decoder(AccessKey).decode


def split_token(token: str) -> tuple[str, str] | None:
    """Return the id and the secret in a bearer token, or None if it is no access key."""
    found = re.fullmatch(r"([0-9A-Z]{1,128})\.([0-9a-f]+)", token)
    return None if found is None else (found[1], found[2])


async def find_key(store: Store, identifier: str) -> tuple[AccessKey, int] | None:
    """Return an access key and the revision that wrote it, or None."""
    found = await store.get(PREFIX + identifier.encode())
    if found is None or identifier.startswith(IDENTITY):
        return None
    return decode_key(found.value), found.mod_revision


async def read_keys(store: Store) -> list[AccessKey]:
    """Return all access keys that are not revoked."""
    keys: list[AccessKey] = []
    start = PREFIX
    while True:
        page = await store.range(Range(start, prefix_end(PREFIX)))
        for item in page.items:
            with suppress(msgspec.DecodeError):  # no gateway accepts it either
                keys.append(decode_key(item.value))
        if not page.more:
            return [key for key in keys if key.user]
        start = page.items[-1].key + b"\0"


async def revoke_key(store: Store, key: AccessKey) -> None:
    """Make an access key unusable for good."""
    place = PREFIX + key.id.encode()
    try:
        await store.put(place, encode_key(AccessKey(key.id, "", "")))
    except QuotaExceeded:
        await store.delete(place)
