"""Users, roles and permissions: the types, and the interface (`Accounts`) to manage them.

The model is etcd's: a user has roles, a role has permissions on ranges of keys, and users with
the role `root` may do everything.
"""

from __future__ import annotations

import enum
import re
from typing import Final, Protocol, runtime_checkable
from urllib.parse import quote

import msgspec

from quorate.errors import InvalidRequest
from quorate.store import backup_keys, transaction_keys
from quorate.store.types import prefix_end, to_bytes

ROOT: Final = "root"
"""The user that must exist before accounts can be enabled, and the role that may do everything."""
DIRECTORIES: Final = b"quorate.rights/directories/"
"""A permission on the key with this beginning and a name is one on that top directory."""
TRANSACTIONS: Final = b"quorate.rights/transactions/"
"""The same for the transactions whose names begin with the rest of the key."""
BACKUPS: Final = b"quorate.rights/backups"
"""A permission to read just this key is one to save backups and snapshots.

It allows three more requests: a snapshot of the store with another secret for tokens, a snapshot
of the znodes, and the commit of a branch whose transaction is decided."""
CONSUMER_GROUPS: Final = b"quorate.consumers/"
_WITHIN_GROUP: Final = re.compile(rb"/(?:(?:offsets|members|owners|pending)(?:/.*)?|kafka)?\Z")


def as_stored(start: bytes, end: bytes | None) -> tuple[bytes, bytes | None]:
    """Return the range of a permission with the name of a consumer group as its keys have it.

    They have it percent-encoded. A name that is given so stays as it is.
    """
    if not start.startswith(CONSUMER_GROUPS) or end != prefix_end(start):
        return start, end
    rest = start.removeprefix(CONSUMER_GROUPS)
    name = rest[: found.start()] if (found := _WITHIN_GROUP.search(rest)) else rest
    parts = re.split(rb"(%[0-9A-F]{2})", name)
    encoded = b"".join(e if at % 2 else quote(e, safe="").encode() for at, e in enumerate(parts))
    stored = CONSUMER_GROUPS + encoded + rest[len(name) :]
    return stored, prefix_end(stored)


class Access(enum.IntEnum):
    """What a permission allows."""

    READ = 0
    WRITE = 1
    READ_WRITE = 2


class Permission(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Access to the keys in [start, end).

    `end` None means the single key `start`, an empty `end` means no upper bound.
    """

    access: Access
    start: bytes
    end: bytes | None = None

    @classmethod
    def on_key(cls, key: bytes | str, access: Access) -> Permission:
        """Return a permission on one key."""
        return cls(access, to_bytes(key))

    @classmethod
    def on_prefix(cls, prefix: bytes | str, access: Access) -> Permission:
        """Return a permission on all keys with this prefix; an empty prefix means all keys."""
        start = to_bytes(prefix)
        return cls(access, start, prefix_end(start))

    @classmethod
    def on_directory(cls, name: str, access: Access) -> Permission:
        """Return a permission on a top directory (an S3 bucket) and everything in it.

        The directory need not exist. Raises InvalidRequest for other paths, and for `Access.WRITE`.
        """
        top = name.strip("/")
        if top in ("", ".", "..") or "/" in top or "\0" in top:
            raise InvalidRequest(
                f"invalid top directory {name!r}: expected a single name, such as 'photos'"
            )
        return cls(_reading(access), DIRECTORIES + top.encode("utf-8", "surrogateescape"))

    @classmethod
    def on_transactions(cls, prefix: str, access: Access) -> Permission:
        """Return a permission to see, or also to run and end, transactions by their names.

        An empty prefix means all, including unnamed ones. Raises InvalidRequest for `Access.WRITE`.
        """
        return cls(_reading(access), TRANSACTIONS + prefix.encode())

    @classmethod
    def for_backups(cls) -> tuple[Permission, ...]:
        """Return the permissions of a role that saves backups and snapshots, and changes no data.

        It reads everything, including the secrets of access keys.
        """
        # The writes are ordinary permissions, so that nodes of earlier releases judge them alike.
        keys = backup_keys.SERIES, backup_keys.LAST, transaction_keys.HOLD
        prefixes = backup_keys.RUNNING, backup_keys.OBJECT_HOLDS
        return (
            cls.on_prefix("", Access.READ),
            *(cls.on_key(each, Access.WRITE) for each in keys),
            *(cls.on_prefix(each, Access.WRITE) for each in prefixes),
            cls.on_key(BACKUPS, Access.READ),
        )

    @property
    def saves_backups(self) -> bool:
        """Whether this is the one of `for_backups` that allows snapshots."""
        return (self.start, self.end) == (BACKUPS, None) and self.access != Access.WRITE

    @property
    def directory(self) -> str | None:
        """The top directory, if this permission came from `on_directory`; otherwise None."""
        return self._after(DIRECTORIES) or None

    @property
    def transactions(self) -> str | None:
        """The prefix, if this permission came from `on_transactions`; otherwise None."""
        return self._after(TRANSACTIONS)

    def _after(self, beginning: bytes) -> str | None:
        if self.end is not None or not self.start.startswith(beginning):
            return None
        return self.start[len(beginning) :].decode("utf-8", "surrogateescape")


class User(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A user. Without a password it logs in by a certificate or a signed token."""

    name: str
    roles: tuple[str, ...] = ()
    has_password: bool = True


class Role(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A role: a name and its permissions."""

    name: str
    permissions: tuple[Permission, ...] = ()


class AccountList(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The users and roles that a caller may see.

    `complete` is false if the list has only the caller and its roles, as it does for all users but
    root. `revision` increases with each change to the accounts.
    """

    enabled: bool
    revision: int
    complete: bool
    users: tuple[User, ...] = ()
    roles: tuple[Role, ...] = ()


AccountBook = AccountList
"""Another name for `AccountList`."""


class Accounts(Protocol):
    """Manages the users and roles of a store.

    Every change raises `AccountRefused` when it is not possible. Once accounts are enabled, only
    root may change them: others get `PermissionDenied`.
    """

    async def list(self) -> AccountList:
        """Return the users and roles that the caller may see."""

    async def book(self) -> AccountList:
        """Another name for `list`."""

    async def enable(self) -> None:
        """Require a login from now on. A user `root` with the role `root` must exist."""

    async def disable(self) -> None:
        """Stop requiring a login."""

    async def add_user(self, name: str, password: str | None = None) -> None:
        """Add a user; without a password it needs a certificate or a token."""

    async def delete_user(self, name: str) -> None:
        """Delete a user and end its logins."""

    async def change_password(self, name: str, password: str) -> None:
        """Change a user's password and end its logins. Raises InvalidRequest if it is empty.

        On a cluster, users who have logged in with their password may change it.
        """

    async def grant_role(self, user: str, role: str) -> None:
        """Grant a role to a user."""

    async def revoke_role(self, user: str, role: str) -> None:
        """Revoke a role from a user."""

    async def add_role(self, name: str) -> None:
        """Add a role without permissions."""

    async def delete_role(self, name: str) -> None:
        """Delete a role, and remove it from all users."""

    async def grant_permission(self, role: str, permission: Permission) -> None:
        """Grant a permission to a role; it replaces the role's permission on the same range."""

    async def revoke_permission(self, role: str, start: bytes, end: bytes | None = None) -> None:
        """Remove a role's permission on exactly this range."""


@runtime_checkable
class HasAccounts(Protocol):
    """A store that has users and roles."""

    @property
    def accounts(self) -> Accounts:
        """The users and roles."""


def _reading(access: Access) -> Access:
    if access == Access.WRITE:
        raise InvalidRequest(
            "write access to files and transactions requires read access: grant both"
        )
    return access
