"""Access keys: the names and secrets with which S3's clients sign requests for a user.

They are in the store, since a signature can be checked only by who knows the secret. So a role that
may read these keys of the store lets its users act for others: grant it to nobody but root.

A user whom a policy or a list names also has an identity: a record like a key's, which signs
nothing. It is revoked with the keys, so a new user with the same name gets another one. Unlike the
`since` of an account, it outlasts a new password and a restore.
"""

from __future__ import annotations

import secrets
from hashlib import blake2b
from typing import Final

from quorate.client.async_client import AsyncClient
from quorate.engines.cluster.access_keys import (
    IDENTITY,
    PREFIX,
    AccessKey,
    decode_key,
    encode_key,
    read_keys,
)
from quorate.errors import AccountFault, AccountRefused
from quorate.store.types import Compare, CompareOperator, CompareTarget, Put

ID_BYTES: Final = 10
SECRET_BYTES: Final = 30


async def add_key(client: AsyncClient, user: str) -> AccessKey:
    """Create an access key for a user. Raises AccountRefused if there is no such user."""
    book = await client.accounts.list()
    if user not in [each.name for each in book.users]:
        raise AccountRefused(f"there is no user {user!r}", AccountFault.USER_NOT_FOUND)
    # Without letters that some clients would have to escape.
    identifier = f"QU{secrets.token_hex(ID_BYTES - 1).upper()}"
    key = AccessKey(identifier, user, secrets.token_hex(SECRET_BYTES))
    await client.store.put(PREFIX + key.id.encode(), encode_key(key))
    return key


async def list_keys(client: AsyncClient) -> list[AccessKey]:
    """Return all access keys, but those of deleted users."""
    return [key for key in await read_keys(client.store) if not key.id.startswith(IDENTITY)]


async def identity_of(client: AsyncClient, user: str, *, create: bool) -> str:
    """Return what tells a user from others that had its name, or "" if it has no identity."""
    place = PREFIX + (IDENTITY + user).encode()
    while True:
        found = await client.store.get(place)
        if found is not None and (secret := decode_key(found.value).secret):
            return blake2b(secret.encode(), digest_size=8).hexdigest()
        if not create:
            return ""
        new = AccessKey(IDENTITY + user, user, secrets.token_hex(SECRET_BYTES))
        seen = 0 if found is None else found.mod_revision
        unchanged = Compare(place, CompareTarget.MOD_REVISION, CompareOperator.EQUAL, seen)
        await client.store.commit(when=[unchanged], then=[Put(place, encode_key(new))])


async def delete_key(client: AsyncClient, identifier: str) -> bool:
    """Delete an access key, and return whether there was one. Its logins end."""
    return (await client.store.delete(PREFIX + identifier.encode())).deleted > 0
