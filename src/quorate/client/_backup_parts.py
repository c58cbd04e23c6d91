"""The kinds of data in a backup, beside keys and users. A new kind adds its part here."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from quorate.backup.cluster import Cluster
from quorate.backup.part import Part
from quorate.client.engine_table import shareable_url
from quorate.dht.client.backup_part import Maps
from quorate.dht.client.map_client import MapClient
from quorate.engines.cluster import ClusterStore
from quorate.errors import UnsupportedByEngine
from quorate.files.client.backup_part import FileTree
from quorate.files.client.files import Files
from quorate.files.objects.backup_part import ObjectFileTree
from quorate.files.objects.files import ObjectFiles
from quorate.handover.takeover import OpenOther
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.ports import Ports
from quorate.sql.client.backup_part import Databases
from quorate.sql.client.database import Database
from quorate.sql.client.listing import DatabaseInfo
from quorate.store.port import Store
from quorate.streams.client.backup_part import Topics
from quorate.streams.client.broker import Broker
from quorate.transactions.coordination.backup_part import Transactions
from quorate.tree.client.backup_part import Tree
from quorate.tree.client.znodes import Znodes


class _Client(Protocol):
    """What a backup needs of the client, which itself imports this module."""

    url: str

    @property
    def store(self) -> Store: ...
    @property
    def maps(self) -> MapClient: ...
    @property
    def files(self) -> Files: ...
    @property
    def znodes(self) -> Znodes: ...
    def database(self, name: str) -> Database: ...
    async def databases(self) -> list[DatabaseInfo]: ...


def cluster_of(
    client: _Client,
    broker: Callable[[], Broker],
    keeper: LeaseKeeper,
    ports: Ports,
    fixing: asyncio.Lock,
    open_other: OpenOther,
) -> Cluster:
    """Return what saves and restores a client's cluster. Raises UnsupportedByEngine."""
    store = client.store
    if not isinstance(store, ClusterStore):
        raise UnsupportedByEngine(f"{client.url} does not support backups: use quorate:// or file:")

    def file_tree(files: Files) -> Part:
        if isinstance(files, ObjectFiles):
            return ObjectFileTree(files, store, keeper, ports.randomness)
        return FileTree(files, ports.randomness)

    def parts() -> list[Part]:
        # Databases are first: their nodes keep old pages until they are saved. Transactions are
        # last: they are fixed first, and no worker should find them before their data.
        databases = Databases(client.databases, client.database, ports)
        return [
            databases,
            Tree(client.znodes.router),
            Maps(client.maps, store),
            file_tree(client.files),
            Topics(store, broker()),
            Transactions(store, keeper, databases),
        ]

    return Cluster(store, keeper, ports, parts, fixing, shareable_url(client.url), open_other)
