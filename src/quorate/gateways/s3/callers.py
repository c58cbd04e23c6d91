"""Finds the user to whom an access key belongs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from quorate.files.client.files import Files
from quorate.files.entries import ENTRIES
from quorate.files.requests import RETAINS
from quorate.files.server.hosted import Files as FileService
from quorate.gateways.s3.access import Caller
from quorate.gateways.s3.access_keys import identity_of
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.user_clients import ANYBODY, UserClients
from quorate.store.accounts import ROOT
from quorate.store.types import prefix_end


class NodeCallers:
    """The callers of the gateway of a node, and its `Accounts`."""

    def __init__(self, clients: UserClients) -> None:
        self._node = clients.node
        self._clients = clients
        self._needs_accounts = self._node.config.needs_accounts("s3")

    @asynccontextmanager
    async def visit(self, access_key: str) -> AsyncIterator[Caller]:
        """Give the owner of an access key ("": the request has none). Raises S3Error."""
        if not self._node.machine.accounts.enabled:
            if self._needs_accounts:
                raise S3Error(
                    "AccessDenied",
                    "clients without a certificate are served only while accounts are enabled",
                )
            async with self._clients.client_of("") as client:
                yield Caller(ANYBODY, client.files, None, None, self._older_nodes)
            return
        if not access_key:
            yield Caller("", None, None, self)
            return
        found = await self._clients.access_key(access_key)
        if found is None:
            raise S3Error("InvalidAccessKeyId", "there is no such access key")
        key, _ = found
        if self._node.machine.accounts.user(key.user) is None:
            raise S3Error("AccessDenied", "the user of this access key was deleted")
        async with self._clients.client_of(key.user) as client:
            yield Caller(key.user, client.files, key.secret, self, self._older_nodes)

    @asynccontextmanager
    async def files_of(self, user: str) -> AsyncIterator[Files]:
        """Give the files with the rights of a user."""
        async with self._clients.client_of(user) as client:
            yield client.files

    def has(self, user: str) -> bool:
        """Return whether a user exists."""
        return self._node.machine.accounts.user(user) is not None

    async def identity(self, user: str, *, create: bool = False) -> str:
        """Return what tells a user from others that had its name, or "" if it has nothing."""
        async with self._clients.client_of(ROOT) as root:
            return await identity_of(root, user, create=create)

    def may(self, user: str, bucket: str, *, write: bool) -> bool:
        """Return whether the roles of a user let it read or write a bucket."""
        accounts = self._node.machine.accounts
        account = accounts.user(user)
        if account is None:
            return False
        rights = accounts.rights(user, account.since)
        writable = rights.directories.get(bucket.encode())
        keys = rights.writable if write else rights.readable
        has_directory = writable is not None and (writable or not write)
        return rights.root or has_directory or keys.covers(ENTRIES, prefix_end(ENTRIES))

    async def close(self) -> None:
        """Close all connections."""
        await self._clients.close()

    def _older_nodes(self) -> list[str]:
        names = {each.id: each.name for each in self._node.configuration.members}
        peers = self._node.service(FileService).host.peers
        return [names[each] for each in peers.older(names, FileService.name, RETAINS)]
