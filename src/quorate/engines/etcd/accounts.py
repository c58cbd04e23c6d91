"""Manages the users, roles and permissions of an etcd cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from quorate.codecs.etcd.messages import MESSAGES, range_of, span_of
from quorate.errors import AccountFault, AccountRefused, ConfigurationError, Unauthenticated
from quorate.store.accounts import Access, AccountList, Permission, Role, User
from quorate.store.arguments import checked
from quorate.store.credentials import check_new_password

Call: TypeAlias = Callable[[str, Any], Awaitable[Any]]


@checked
class EtcdAccounts:
    """The `Accounts` interface for etcd's Auth service."""

    def __init__(self, ask: Call, ask_once: Call) -> None:
        self._ask = ask
        self._ask_once = ask_once

    async def book(self) -> AccountList:
        """Another name for `list`."""
        return await self.list()

    async def list(self) -> AccountList:
        """Return all users and roles. Once accounts are enabled, only root may do this."""
        enabled, revision = await self._status()
        names = (await self._ask("Auth/UserList", MESSAGES["AuthUserListRequest"]())).users
        roles = (await self._ask("Auth/RoleList", MESSAGES["AuthRoleListRequest"]())).roles
        return AccountList(
            enabled,
            revision,
            True,  # noqa: FBT003  etcd returns the whole list or none
            tuple([User(name, await self._roles_of(name)) for name in names]),
            tuple([Role(name, await self._permissions_of(name)) for name in roles]),
        )

    async def enable(self) -> None:
        """Require a login from every client from now on. Needs a user root with the role root."""
        await self._change("AuthEnable")

    async def disable(self) -> None:
        """Require no login any more."""
        await self._change("AuthDisable")

    async def add_user(self, name: str, password: str | None = None) -> None:
        """Add a user. Without a password the user needs a certificate or a token to log in."""
        check_new_password(password)
        options = MESSAGES["UserAddOptions"](no_password=password is None)
        await self._change("UserAdd", name=name, password=password or "", options=options)

    async def delete_user(self, name: str) -> None:
        """Delete a user."""
        await self._change("UserDelete", name=name)

    async def change_password(self, name: str, password: str) -> None:
        """Give a user another password."""
        check_new_password(password)
        await self._change("UserChangePassword", name=name, password=password)

    async def grant_role(self, user: str, role: str) -> None:
        """Give a user a role."""
        await self._change("UserGrantRole", user=user, role=role)

    async def revoke_role(self, user: str, role: str) -> None:
        """Take a role from a user."""
        await self._change("UserRevokeRole", name=user, role=role)

    async def add_role(self, name: str) -> None:
        """Add a role."""
        await self._change("RoleAdd", name=name)

    async def delete_role(self, name: str) -> None:
        """Delete a role."""
        await self._change("RoleDelete", role=name)

    async def grant_permission(self, role: str, permission: Permission) -> None:
        """Give a role a permission."""
        key, range_end = span_of(permission.start, permission.end)
        given = MESSAGES["Permission"](permType=permission.access, key=key, range_end=range_end)
        await self._change("RoleGrantPermission", name=role, perm=given)

    async def revoke_permission(self, role: str, start: bytes, end: bytes | None = None) -> None:
        """Remove a role's permission for exactly this range."""
        key, range_end = span_of(start, end)
        await self._change("RoleRevokePermission", role=role, key=key, range_end=range_end)

    async def _status(self) -> tuple[bool, int]:
        """Return whether logins are required, and the accounts' revision; 0 if it is not known."""
        try:
            status = await self._ask("Auth/AuthStatus", MESSAGES["AuthStatusRequest"]())
        except ConfigurationError:
            # etcd 3.4 has no such call, but only checks a login while accounts are enabled.
            try:
                await self._ask("Auth/Authenticate", MESSAGES["AuthenticateRequest"]())
            except AccountRefused as error:
                return error.fault is not AccountFault.NOT_ENABLED, 0
            except Unauthenticated:
                pass
            return True, 0
        return status.enabled, status.authRevision

    async def _change(self, call: str, **fields: Any) -> None:
        message = call if call.startswith("Auth") else f"Auth{call}"
        await self._ask_once(f"Auth/{call}", MESSAGES[f"{message}Request"](**fields))

    async def _roles_of(self, user: str) -> tuple[str, ...]:
        return tuple(
            (await self._ask("Auth/UserGet", MESSAGES["AuthUserGetRequest"](name=user))).roles
        )

    async def _permissions_of(self, role: str) -> tuple[Permission, ...]:
        answer = await self._ask("Auth/RoleGet", MESSAGES["AuthRoleGetRequest"](role=role))
        return tuple(
            Permission(Access(each.permType), *range_of(each.key, each.range_end))
            for each in answer.perm
        )
