"""The users and roles in a backup. Passwords are in it as the store keeps them: hashed."""

from __future__ import annotations

from functools import partial

import msgspec

from quorate.backup.blocks import decoder_of
from quorate.backup.manifest import Item
from quorate.backup.part import Part, Restoring, Saving, repeating
from quorate.engines.cluster import ClusterStore
from quorate.errors import AccountFault, AccountRefused
from quorate.kv.accounts import AccountsImage
from quorate.kv.commands import AccountCommand, AddRole, AddUser, GrantPermission, GrantRole
from quorate.store.accounts import ROOT


class Accounts(Part):
    """Users and roles. A restore adds to those that exist, so that its login stays valid."""

    name = "users"

    def __init__(self, store: ClusterStore) -> None:
        self.were_enabled: bool = False
        """Whether the restored cluster required a login."""
        self._accounts = store.accounts

    async def save(self, saving: Saving) -> list[Item]:
        """Save all but the secret that signs tokens: a restored cluster has a new one."""
        if saving.state.accounts is None:
            return []
        image = msgspec.structs.replace(saving.state.accounts, secret=b"")
        encoded = msgspec.msgpack.encode(image)
        return [Item(b"", len(image.accounts), len(encoded), await saving.blocks.put(encoded))]

    async def existing(self) -> str:
        """Name a user that is not root: it would get the rights that a restored one had."""
        users = (await self._accounts.list()).users
        return next((f"the user {each.name!r}" for each in users if ROOT not in each.roles), "")

    async def restore(self, restoring: Restoring) -> None:
        """Add the roles and the users."""
        for item in restoring.items:
            image = decoder_of(AccountsImage)(await restoring.blocks.read(item.blocks))
            self.were_enabled = image.enabled
            if image.enabled:
                restoring.warnings.append(
                    "users, passwords and access keys are those of the backup: delete and change "
                    "again what you have deleted or changed since"
                )
            there = {
                each.name for each in (await self._accounts.list()).users if ROOT in each.roles
            }
            for role in image.roles:
                await restoring.fence.check()
                await self._change(AddRole(role.name))
                for permission in role.permissions:
                    await self._change(GrantPermission(role.name, permission))
            for user in image.accounts:
                await restoring.fence.check()
                if user.name in there:
                    restoring.warnings.append(f"the user {user.name!r} keeps its current password")
                await self._change(AddUser(user.name, user.verifier))
                for name in user.roles:
                    await self._change(GrantRole(user.name, name))

    async def _change(self, command: AccountCommand) -> None:
        try:
            await repeating(partial(self._accounts.change, command))
        except AccountRefused as error:
            if error.fault not in (AccountFault.USER_EXISTS, AccountFault.ROLE_EXISTS):
                raise
