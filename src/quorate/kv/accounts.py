"""Users, roles and permissions: the replicated tables, and the commands that change them.

Invariants: permissions depend on this state alone, so all nodes decide alike. An invalid change is
refused and changes nothing. The checks run in etcd's order (3.5, `server/auth/store.go`), so that a
command with several faults gets the same error as in etcd.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from quorate.errors import AccountFault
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
    Refusal,
    RefusalCode,
    RevokePermission,
    RevokeRole,
)
from quorate.kv.key_ranges import KeyRanges
from quorate.kv.passwords import Verifier
from quorate.kv.refusals import CommandRefusedError, invalid
from quorate.store.accounts import ROOT, Access, AccountList, Permission, Role, User

NAME_BYTES_MAX: Final = 1024
SECRET_BYTES: Final = 32


class Account(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One user. `since` is the revision of its password: logins with an older one are invalid."""

    name: str
    verifier: Verifier | None
    roles: tuple[str, ...]
    since: int


class Rights(msgspec.Struct, frozen=True):
    """What one user may do: everything (root), or read and write some keys."""

    root: bool
    readable: KeyRanges
    writable: KeyRanges
    user: str = ""
    directories: dict[bytes, bool] = {}
    """The top directories that the user may read, and whether it may also write each."""
    transactions: dict[bytes, bool] = {}
    """The same for the prefixes of transactions' names."""
    saves_backups: bool = False
    """No command in the log may depend on this: nodes of earlier releases don't know it."""

    @property
    def is_scoped(self) -> bool:
        """Whether there are rights that the permissions on keys don't express."""
        return not self.root and bool(self.directories or self.transactions)


class AccountsImage(msgspec.Struct, array_like=True, frozen=True, tag=66):
    """All users and roles, as a snapshot stores them."""

    enabled: bool
    revision: int
    secret: bytes
    accounts: tuple[Account, ...]
    roles: tuple[Role, ...]


class Accounts:
    """All users and roles, and whether access control is enabled."""

    def __init__(self) -> None:
        self.enabled = False
        self.revision = 1
        """Counts the changes, like etcd's auth revision."""
        self.secret = b""
        """The key that signs tokens. Each time access control is enabled, it is a new one."""
        self._users: dict[str, Account] = {}
        self._roles: dict[str, Role] = {}
        self._rights: dict[str, Rights] = {}
        self._has_scopes: bool | None = None
        self._commands: dict[type, Callable[[Any], None]] = {
            EnableAccounts: self._enable,
            DisableAccounts: self._disable,
            AddUser: self._add_user,
            DeleteUser: self._delete_user,
            ChangePassword: self._change_password,
            GrantRole: self._grant_role,
            RevokeRole: self._revoke_role,
            AddRole: self._add_role,
            DeleteRole: self._delete_role,
            GrantPermission: self._grant_permission,
            RevokePermission: self._revoke_permission,
        }

    def execute(self, command: AccountCommand) -> None:
        """Apply one change. Raises `CommandRefusedError`, and then nothing was changed."""
        self._commands[command.__class__](command)

    @property
    def version(self) -> tuple[int, bool]:
        """It rises with each change. Only enabling the accounts leaves the revision as it is."""
        return self.revision, self.enabled

    @property
    def has_scopes(self) -> bool:
        """Whether accounts are on, and a role has rights on top directories or transactions."""
        if self._has_scopes is None:
            self._has_scopes = any(
                each.directory is not None or each.transactions is not None
                for each in self._permissions(tuple(self._roles))
            )
        return self.enabled and self._has_scopes

    def user(self, name: str) -> Account | None:
        """Return a user, or None."""
        return self._users.get(name)

    def rights(self, name: str, since: int) -> Rights:
        """Return the rights of a user who logged in with the password of revision `since`.

        Raises `CommandRefusedError` if there is no such user, or the login is no longer valid.
        """
        account = self._users.get(name) if since else None
        if account is None or account.since != since:
            raise CommandRefusedError(unauthenticated(name if since else ""))
        rights = self._rights.get(name)
        if rights is None:
            rights = self._rights[name] = self._rights_of(account)
        return rights

    def book(self, name: str, since: int) -> AccountList:
        """Return the users and roles that a user may see: root sees all, others their own."""
        complete = not self.enabled or self._is_root(name, since)
        account = self._users.get(name) if since else None
        if account is not None and account.since != since:
            account = None
        own = account.roles if account else ()
        return AccountList(
            self.enabled,
            self.revision,
            complete,
            tuple(
                User(each.name, each.roles, each.verifier is not None)
                for _, each in sorted(self._users.items())
                if complete or each is account
            ),
            tuple(role for each, role in sorted(self._roles.items()) if complete or each in own),
        )

    def image(self) -> AccountsImage | None:
        """Return everything for a snapshot, or None if users and roles were never changed."""
        if self.revision == 1 and not self.enabled:
            return None
        return AccountsImage(
            self.enabled,
            self.revision,
            self.secret,
            tuple(account for _, account in sorted(self._users.items())),
            tuple(role for _, role in sorted(self._roles.items())),
        )

    def load(self, image: AccountsImage) -> None:
        """Replace everything by the content of a snapshot."""
        self.enabled = image.enabled
        self.revision = image.revision
        self.secret = image.secret
        self._users = {account.name: account for account in image.accounts}
        self._roles = {role.name: role for role in image.roles}
        self._rights.clear()
        self._has_scopes = None

    def _is_root(self, name: str, since: int) -> bool:
        account = self._users.get(name)
        return account is not None and account.since == since and ROOT in account.roles

    def _rights_of(self, account: Account) -> Rights:
        permissions = list(self._permissions(account.roles))
        return Rights(
            ROOT in account.roles,
            KeyRanges(
                (each.start, each.end) for each in permissions if each.access != Access.WRITE
            ),
            KeyRanges((each.start, each.end) for each in permissions if each.access != Access.READ),
            account.name,
            _scopes(permissions, lambda each: each.directory),
            _scopes(permissions, lambda each: each.transactions),
            saves_backups=any(each.saves_backups for each in permissions),
        )

    def _permissions(self, roles: tuple[str, ...]) -> Iterator[Permission]:
        for name in roles:
            role = self._roles.get(name)
            if role is not None:
                yield from role.permissions

    def _changed(self) -> None:
        self.revision += 1
        self._has_scopes = None
        self._rights.clear()

    def _enable(self, command: EnableAccounts) -> None:
        if len(command.secret) != SECRET_BYTES:
            raise invalid(f"the secret that signs tokens has {SECRET_BYTES} bytes")
        if self.enabled:
            return
        root = self._users.get(ROOT)
        if root is None:
            raise refused(
                AccountFault.ROOT_USER_MISSING,
                "there is no user root, and nobody else could undo this: add one first",
            )
        if ROOT not in root.roles:
            raise refused(
                AccountFault.ROOT_ROLE_MISSING, "the user root lacks the role root: grant it first"
            )
        self.enabled = True
        self.secret = command.secret

    def _disable(self, _: DisableAccounts) -> None:
        if self.enabled:
            self.enabled = False
            self.secret = b""
            self._changed()

    def _add_user(self, command: AddUser) -> None:
        _check_name(command.name)
        _check_verifier(command.verifier)
        if command.name in self._users:
            raise refused(AccountFault.USER_EXISTS, f"there is a user {command.name!r} already")
        self._changed()
        self._users[command.name] = Account(command.name, command.verifier, (), self.revision)

    def _delete_user(self, command: DeleteUser) -> None:
        if self.enabled and command.name == ROOT:
            raise _root_needed()
        self._known_user(command.name)
        del self._users[command.name]
        self._changed()

    def _change_password(self, command: ChangePassword) -> None:
        _check_verifier(command.verifier)
        account = self._known_user(command.name)
        if account.verifier is None:
            raise refused(
                AccountFault.NO_PASSWORD,
                f"{command.name!r} was made to have no password: delete it and add it anew",
            )
        self._changed()
        self._users[command.name] = msgspec.structs.replace(
            account, verifier=command.verifier, since=self.revision
        )

    def _grant_role(self, command: GrantRole) -> None:
        account = self._known_user(command.user)
        if command.role != ROOT:
            self._known_role(command.role)
        if command.role not in account.roles:
            self._set_roles(account, (*account.roles, command.role))
            self._changed()

    def _revoke_role(self, command: RevokeRole) -> None:
        if self.enabled and command.user == ROOT and command.role == ROOT:
            raise _root_needed()
        account = self._known_user(command.user)
        if command.role not in account.roles:
            raise refused(
                AccountFault.ROLE_NOT_GRANTED,
                f"{command.user!r} has no role {command.role!r}",
            )
        self._set_roles(account, tuple(role for role in account.roles if role != command.role))
        self._changed()

    def _add_role(self, command: AddRole) -> None:
        _check_name(command.name)
        if command.name in self._roles:
            raise refused(AccountFault.ROLE_EXISTS, f"there is a role {command.name!r} already")
        self._roles[command.name] = Role(command.name)
        self._changed()

    def _delete_role(self, command: DeleteRole) -> None:
        if self.enabled and command.name == ROOT:
            raise _root_needed()
        self._known_role(command.name)
        del self._roles[command.name]
        for account in list(self._users.values()):
            if command.name in account.roles:
                rest = tuple(role for role in account.roles if role != command.name)
                self._set_roles(account, rest)
        self._changed()

    def _grant_permission(self, command: GrantPermission) -> None:
        role = self._known_role(command.role)
        given = command.permission
        if given.end and given.end <= given.start:
            raise invalid(f"the range from {given.start[:64]!r} to {given.end[:64]!r} has no key")
        rest = _without(role, given.start, given.end)
        permissions = sorted((*rest, given), key=lambda each: (each.start, each.end or b""))
        self._roles[role.name] = Role(role.name, tuple(permissions))
        self._changed()

    def _revoke_permission(self, command: RevokePermission) -> None:
        role = self._known_role(command.role)
        rest = _without(role, command.start, command.end)
        if len(rest) == len(role.permissions):
            raise refused(
                AccountFault.PERMISSION_NOT_GRANTED,
                f"{command.role!r} has no permission on just this range: see what it has",
            )
        self._roles[role.name] = Role(role.name, rest)
        self._changed()

    def _set_roles(self, account: Account, roles: tuple[str, ...]) -> None:
        self._users[account.name] = msgspec.structs.replace(account, roles=tuple(sorted(roles)))

    def _known_user(self, name: str) -> Account:
        account = self._users.get(name)
        if account is None:
            raise refused(AccountFault.USER_NOT_FOUND, f"there is no user {name!r}")
        return account

    def _known_role(self, name: str) -> Role:
        role = self._roles.get(name)
        if role is None:
            raise refused(AccountFault.ROLE_NOT_FOUND, f"there is no role {name!r}")
        return role


def refused(fault: AccountFault, message: str) -> CommandRefusedError:
    """Return the error for an invalid change of users or roles."""
    return CommandRefusedError(Refusal(RefusalCode.ACCOUNT_REFUSED, message, fault))


def unauthenticated(name: str) -> Refusal:
    """Return the refusal for a client that did not log in, or whose login is invalid."""
    if name:
        message = f"the login of {name!r} counts no more: log in again"
    else:
        message = "accounts are enabled: say who you are, with a password, token or certificate"
    return Refusal(RefusalCode.UNAUTHENTICATED, message)


def _scopes(
    permissions: list[Permission], scope_of: Callable[[Permission], str | None]
) -> dict[bytes, bool]:
    """Return what may be read by some kind of permission, and whether it may be written."""
    scopes: dict[bytes, bool] = {}
    for permission in permissions:
        scope = scope_of(permission)
        if scope is not None and permission.access != Access.WRITE:
            name = scope.encode("utf-8", "surrogateescape")
            scopes[name] = scopes.get(name, False) or permission.access == Access.READ_WRITE
    return scopes


def _root_needed() -> CommandRefusedError:
    return refused(
        AccountFault.ROOT_NEEDED,
        "without the user root and its role nobody could change anything: disable accounts first",
    )


def _without(role: Role, start: bytes, end: bytes | None) -> tuple[Permission, ...]:
    return tuple(each for each in role.permissions if (each.start, each.end) != (start, end))


def _check_name(name: str) -> None:
    if not name:
        raise invalid("a user or role needs a name")
    if len(name.encode()) > NAME_BYTES_MAX:
        raise invalid(f"a name has at most {NAME_BYTES_MAX} bytes")


def _check_verifier(verifier: Verifier | None) -> None:
    if verifier is not None and not verifier.valid:
        raise invalid("what is to be kept of the password makes no sense")
