"""The kinds of data in a backup, beside keys and users. A new kind adds its part here."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.backup.cluster import Cluster
from quorate.backup.part import Part
from quorate.dht.client.backup_part import Maps
from quorate.engines.cluster import ClusterStore
from quorate.errors import UnsupportedByEngine
from quorate.files.client.backup_part import FileTree
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.ports import Ports
from quorate.sql.client.backup_part import Databases
from quorate.streams.client.backup_part import Topics
from quorate.streams.client.broker import Broker
from quorate.transactions.ledger.backup_part import Transactions
from quorate.tree.client.backup_part import Tree

if TYPE_CHECKING:  # the client loads this module
    from quorate.client.async_client import AsyncClient


def cluster_of(
    client: AsyncClient,
    broker: Callable[[], Broker],
    keeper: LeaseKeeper,
    ports: Ports,
    fixing: asyncio.Lock,
) -> Cluster:
    """Return what saves and restores a client's cluster. Raises UnsupportedByEngine."""
    store = client.store
    if not isinstance(store, ClusterStore):
        raise UnsupportedByEngine(f"{client.url} has no backups: use quorate:// or file:")

    def parts() -> list[Part]:
        # Databases are first: their nodes keep old pages until they are saved. Transactions are
        # last: they are fixed first, and no worker should find them before their data.
        databases = Databases(client.databases, client.database, ports)
        return [
            databases,
            Tree(client.znodes.router),
            Maps(client.maps, store, ports.clock),
            FileTree(client.files, ports.randomness),
            Topics(store, broker()),
            Transactions(store, keeper, databases),
        ]

    return Cluster(store, keeper, ports, parts, fixing)
