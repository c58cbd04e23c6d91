"""Manages the users, roles and permissions of a Quorate cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, TypeAlias

from quorate.engines.cluster.access_keys import read_keys, revoke_key
from quorate.errors import AccountFault, AccountRefused, Refused
from quorate.kv.accounts import SECRET_BYTES
from quorate.kv.commands import (
    AccountCommand,
    AddRole,
    AddUser,
    ChangePassword,
    DeleteRole,
    DeleteUser,
    DisableAccounts,
    EnableAccounts,
    GrantPermission,
    GrantRole,
    RevokePermission,
    RevokeRole,
)
from quorate.kv.passwords import SALT_BYTES, Verifier, verifier_of, with_scram
from quorate.runtime.ports import Ports
from quorate.store.accounts import AccountList, Permission, as_stored
from quorate.store.arguments import checked
from quorate.store.credentials import check_new_password
from quorate.store.port import Store

Write: TypeAlias = Callable[[AccountCommand, int], Awaitable[Any]]
COMMAND_BYTES = 256


@checked
class ClusterAccounts:
    """The `Accounts` interface for a cluster. Passwords are hashed before they are sent."""

    def __init__(
        self,
        write: Write,
        read: Callable[[], Awaitable[AccountList]],
        store: Store,
        ports: Ports,
        serves_kafka: Callable[[], Awaitable[bool]],
    ) -> None:
        self._serves_kafka = serves_kafka
        self._write = write
        self._read = read
        self._store = store
        self._ports = ports
        self.on_password: Callable[[str, str], None] = lambda *_: None
        """Gets the user and the password after a change, so that the client's login goes on."""

    async def book(self) -> AccountList:
        """Another name for `list`."""
        return await self.list()

    async def list(self) -> AccountList:
        """Return the users and roles, as far as the caller may see them."""
        return await self._read()

    async def enable(self) -> None:
        """Require a login from every client from now on."""
        await self.change(EnableAccounts(self._random(SECRET_BYTES)))

    async def disable(self) -> None:
        """Require no login any more."""
        await self.change(DisableAccounts())

    async def add_user(self, name: str, password: str | None = None) -> None:
        """Add a user. Without a password the user needs a certificate or a token to log in."""
        verifier = None if password is None else await self._verifier(password)
        # A deletion by an earlier release, or one that was interrupted, has left the keys.
        await self._revoke_orphaned_keys(name)
        await self.change(AddUser(name, verifier))

    async def delete_user(self, name: str) -> None:
        """Delete a user, and revoke its access keys."""
        try:
            await self.change(DeleteUser(name))
        except AccountRefused:
            await self._revoke_orphaned_keys(name)  # a user who deletes itself leaves them
            raise
        await self._revoke_orphaned_keys(name)

    async def change_password(self, name: str, password: str) -> None:
        """Give a user another password. Users may change their own."""
        await self.change(ChangePassword(name, await self._verifier(password)))
        self.on_password(name, password)

    async def grant_role(self, user: str, role: str) -> None:
        """Give a user a role."""
        await self.change(GrantRole(user, role))

    async def revoke_role(self, user: str, role: str) -> None:
        """Take a role from a user."""
        await self.change(RevokeRole(user, role))

    async def add_role(self, name: str) -> None:
        """Add a role."""
        await self.change(AddRole(name))

    async def delete_role(self, name: str) -> None:
        """Delete a role."""
        await self.change(DeleteRole(name))

    async def grant_permission(self, role: str, permission: Permission) -> None:
        """Give a role a permission."""
        start, end = as_stored(permission.start, permission.end)
        await self.change(GrantPermission(role, Permission(permission.access, start, end)))

    async def revoke_permission(self, role: str, start: bytes, end: bytes | None = None) -> None:
        """Remove a role's permission for exactly this range."""
        try:
            await self.change(RevokePermission(role, start, end))
        except AccountRefused as error:
            stored = as_stored(start, end)
            if error.fault is not AccountFault.PERMISSION_NOT_GRANTED or stored == (start, end):
                raise
            await self.change(RevokePermission(role, *stored))

    async def change(self, command: AccountCommand) -> None:
        """Send one change to the cluster."""
        await self._write(command, COMMAND_BYTES)

    async def _revoke_orphaned_keys(self, name: str) -> None:
        """Revoke the access keys that name a user, unless there is such a user."""
        keys = []
        # Whoever may not read them can't add a user either, and is told so by that command.
        with suppress(Refused):
            keys = [key for key in await read_keys(self._store) if key.user == name]
        if keys and (book := await self._read()).complete:
            for key in keys if all(user.name != name for user in book.users) else ():
                await revoke_key(self._store, key)

    async def _verifier(self, password: str) -> Verifier:
        check_new_password(password)
        background = self._ports.background("quorate-password")
        try:
            verifier = await background.run(verifier_of, password, self._random(SALT_BYTES))
            # Only there, since these keys make it cheaper to guess a password from stolen data.
            if await self._serves_kafka():
                return await background.run(with_scram, verifier, password)
            return verifier
        finally:
            background.close()

    def _random(self, size: int) -> bytes:
        return self._ports.randomness.bits(8 * size).to_bytes(size)
