"""Finds the user to whom an access key belongs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from quorate.gateways.s3.access_keys import find_key
from quorate.gateways.s3.application import Caller
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.user_clients import ANYBODY, UserClients
from quorate.node.node import Node
from quorate.store.accounts import ROOT


class NodeCallers:
    """The callers of the gateway of a node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._clients = UserClients(node)

    @asynccontextmanager
    async def visit(self, access_key: str) -> AsyncIterator[Caller]:
        """Give the owner of an access key ("": the request has none). Raises S3Error."""
        if not self._node.machine.accounts.enabled:
            async with self._clients.client_of("") as client:
                yield Caller(ANYBODY, client.files, None)
            return
        if not access_key:
            raise S3Error("AccessDenied", "the request is not signed")
        async with self._clients.client_of(ROOT) as root:
            key = await find_key(root, access_key)
        if key is None:
            raise S3Error("InvalidAccessKeyId", "there is no such access key")
        if self._node.machine.accounts.user(key.user) is None:
            raise S3Error("AccessDenied", f"the user {key.user!r} does not exist any more")
        async with self._clients.client_of(key.user) as client:
            yield Caller(key.user, client.files, key.secret)

    async def close(self) -> None:
        """Close all connections."""
        await self._clients.close()
