"""Users, roles and their permissions."""

from __future__ import annotations

from typing import Any, Final, Literal

from quorate.client.async_client import AsyncClient
from quorate.dht.keys import MAPS
from quorate.errors import InvalidRequest
from quorate.gateways.console.calls import Call
from quorate.node.monitoring.timeline import Timeline
from quorate.sql.server.rights import DATABASES
from quorate.store.accounts import Access, Permission
from quorate.store.types import prefix_end

NAMED: Final = {"map": MAPS, "database": DATABASES}
"""Rights on these are permissions on the keys with a prefix, their name and a slash."""


class ShowAccounts(Call, frozen=True):
    """Return the users and roles that the user may see."""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return all of them to root, and to others themselves and their roles."""
        found = await client.accounts.list()
        return {
            "enabled": found.enabled,
            "complete": found.complete,
            "users": [
                {"name": each.name, "roles": each.roles, "password": each.has_password}
                for each in found.users
            ],
            "roles": [
                {"name": each.name, "permissions": list(map(_described, each.permissions))}
                for each in found.roles
            ],
        }


class SwitchAccounts(Call, frozen=True):
    """Require a login from all clients, or no more."""

    on: bool

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise AccountRefused if there is no user root with the role root."""
        await (client.accounts.enable() if self.on else client.accounts.disable())


class ChangeUser(Call, frozen=True):
    """Add or delete a user, change its password, or grant or revoke its `role`."""

    action: Literal["add", "delete", "password", "grant", "revoke"]
    user: str
    password: str = ""
    """Empty for a new user who logs in by a certificate or a token."""
    role: str = ""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise AccountRefused and InvalidRequest."""
        accounts = client.accounts
        match self.action:
            case "add":
                await accounts.add_user(self.user, self.password or None)
            case "delete":
                await accounts.delete_user(self.user)
            case "password":
                if not self.password:
                    raise InvalidRequest("type the new password first")
                await accounts.change_password(self.user, self.password)
            case "grant":
                await accounts.grant_role(self.user, self.role)
            case "revoke":
                await accounts.revoke_role(self.user, self.role)


class ChangeRole(Call, frozen=True):
    """Add or delete a role."""

    action: Literal["add", "delete"]
    role: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise AccountRefused."""
        accounts = client.accounts
        await (accounts.add_role if self.action == "add" else accounts.delete_role)(self.role)


class GrantPermission(Call, frozen=True):
    """Give a role a permission. An empty name means all, except for a key or directory."""

    role: str
    kind: Literal["key", "prefix", "map", "database", "directory", "transactions"]
    name: str
    access: Access

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise AccountRefused and InvalidRequest."""
        await client.accounts.grant_permission(self.role, self._permission())

    def _permission(self) -> Permission:
        if self.kind == "database" and self.access is Access.WRITE:
            raise InvalidRequest("write access to a database requires read access: grant both")
        if self.kind == "key" and not self.name:
            raise InvalidRequest("type the key first")
        if self.kind in NAMED:
            name = f"{self.name}/".encode() if self.name else b""
            return Permission.on_prefix(NAMED[self.kind] + name, self.access)
        if self.kind == "directory":
            return Permission.on_directory(self.name, self.access)
        if self.kind == "transactions":
            return Permission.on_transactions(self.name, self.access)
        on_keys = Permission.on_key if self.kind == "key" else Permission.on_prefix
        return on_keys(self.name, self.access)


class RevokePermission(Call, frozen=True):
    """Remove a role's permission on exactly this range."""

    role: str
    start: bytes
    end: bytes | None = None

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Raise AccountRefused."""
        await client.accounts.revoke_permission(self.role, self.start, self.end)


def _described(permission: Permission) -> dict[str, Any]:
    kind, name = _subject(permission)
    return {
        "kind": kind,
        "name": name,
        "access": permission.access,
        "start": permission.start,
        "end": permission.end,
    }


def _subject(permission: Permission) -> tuple[str, bytes]:
    """Return the kind and the name of what a permission is on."""
    start = permission.start
    for kind, text in (
        ("directory", permission.directory),
        ("transactions", permission.transactions),
    ):
        if text is not None:
            return kind, text.encode("utf-8", "surrogateescape")
    if permission.end is None:
        return "key", start
    if permission.end != prefix_end(start):
        return "range", start
    for kind, prefix in NAMED.items():
        if start.startswith(prefix) and start.endswith(b"/") and start != prefix + b"/":
            return kind, start[len(prefix) : -1]
    return "prefix", start
