"""A team for tests: a user whose role has one top directory and one prefix of transactions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Self

from tests.gateways.s3.gateway import client_of

import quorate
from quorate import Access, AsyncClient, Credentials, Permission
from quorate.gateways.s3.access_keys import add_key
from quorate.local_cluster import LocalCluster

ROOT = Credentials(user="root", password="secret")


def run_as[Result](
    url: str, who: Credentials, body: Callable[[AsyncClient], Awaitable[Result]]
) -> Result:
    async def main() -> Result:
        async with asyncio.timeout(60), AsyncClient(url, credentials=who, timeout=60) as client:
            return await body(client)

    return asyncio.run(main())


class Team:
    """Its user, role and top directory are called `name`; its transactions begin with `name/`."""

    def __init__(self, name: str, cluster: LocalCluster, root: quorate.Client) -> None:
        self.name = name
        self.url = cluster.url
        self.login = Credentials(user=name, password=name)
        self._cluster = cluster
        self._root = root
        root.accounts.add_user(name, name)
        root.accounts.add_role(name)
        root.accounts.grant_role(name, name)
        self.grant(Permission.on_directory(name, Access.READ_WRITE))
        self.grant(Permission.on_transactions(f"{name}/", Access.READ_WRITE))
        self.client = quorate.Client(cluster.url, credentials=self.login, timeout=60)
        self.files = self.client.files

    def grant(self, permission: Permission) -> None:
        self._root.accounts.grant_permission(self.name, permission)

    def run[Result](self, body: Callable[[AsyncClient], Awaitable[Result]]) -> Result:
        return run_as(self.url, self.login, body)

    def s3(self) -> Any:
        key = run_as(self.url, ROOT, lambda root: add_key(root, self.name))
        address = f"http://{self._cluster.nodes[0].s3}"
        return client_of(address, access_key=key.id, secret=key.secret)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.client.close()
