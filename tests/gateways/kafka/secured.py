"""A node with TLS and accounts. `ann` may use the names that begin with "ann"."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import trustme
from tests.engines.certificates import certificate

import quorate
from quorate.gateways.s3.access_keys import add_key
from quorate.local_cluster import START_SECONDS, LocalCluster
from quorate.store.accounts import Access, Permission


class Secured(NamedTuple):
    address: str
    url: str
    tls: quorate.TlsConfig
    """Those of ann."""
    token: str
    access_key: str

    def context(self, *, shows_certificate: bool = False) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.tls.authority)
        if shows_certificate:
            context.load_cert_chain(self.tls.certificate, self.tls.key)
        return context


@contextmanager
def secured(directory: Path, mode: str) -> Iterator[Secured]:
    authority = trustme.CA()
    own, ann = (certificate(authority, directory, name) for name in ("node1", "ann"))
    cluster = LocalCluster(directory / "cluster", 1, 0, gateways={"kafka": 0})
    (node,) = cluster.nodes
    files = ["--tls-certificate", own.certificate, "--tls-key", own.key]
    node.start(*files, "--tls-authority", own.authority, "--kafka-tls", mode)
    try:
        yield Secured(
            node.gateways["kafka"], cluster.url, ann, *asyncio.run(_set_up(cluster.url, ann))
        )
    finally:
        node.kill()


async def _set_up(url: str, tls: quorate.TlsConfig) -> tuple[str, str]:
    async with quorate.AsyncClient(url, tls=tls, timeout=START_SECONDS) as client:
        accounts = client.accounts
        for user in ("root", "ann"):
            await accounts.add_user(user, f"{user}'s password")
            await accounts.add_role(user)
            await accounts.grant_role(user, user)
        for prefix in ("topics/ann", "quorate.consumers/ann", "quorate.producers/ann"):
            await accounts.grant_permission("ann", Permission.on_prefix(prefix, Access.READ_WRITE))
        key = await add_key(client, "ann")
        await accounts.enable()
    login = quorate.Credentials(user="ann", password="ann's password")
    async with quorate.AsyncClient(
        url, tls=tls, credentials=login, timeout=START_SECONDS
    ) as client:
        return await client.store.log_in(), key.token
