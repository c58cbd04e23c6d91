"""Starts the servers of each engine for maps once, and gives out empty places in them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import pytest
from tests.engines import cassandra_servers, mongodb_servers
from tests.engines.cassandra_servers import CassandraServers
from tests.engines.mongodb_servers import MongoServers, ShardedMongoServers

from quorate import OutcomeUnknown, Unavailable
from quorate.local_cluster import LocalCluster

FEW_BUCKETS: Final = "buckets=32"
"""A scan reads every bucket, and tests scan many small maps."""


def need(engine: str) -> None:
    """Skip the test unless an engine's server is installed."""
    if "cassandra" in engine and not cassandra_servers.is_installed():
        pytest.skip(cassandra_servers.HOW_TO_GET)
    if "mongodb" in engine and not mongodb_servers.PROGRAMS.exists():
        pytest.skip(mongodb_servers.HOW_TO_GET)


async def once_answered(call: Callable[[], Awaitable[object]]) -> object:
    """Repeat a call of a client whose timeout is too short for a busy machine."""
    while True:
        with suppress(Unavailable, OutcomeUnknown):
            return await call()


@contextmanager
def one_node(directory: Path) -> Iterator[str]:
    """Run a cluster of one node, which unlike `file:` knows logins, and give its URL."""
    nodes = LocalCluster(directory, 1, 0, 0)
    nodes.start()
    try:
        asyncio.run(nodes.ready())
        yield nodes.url
    finally:
        nodes.stop()


class Places:
    """Servers by the names in `KINDS`. They end with the stack."""

    KINDS: Final = {
        "cassandra": lambda home: CassandraServers(home, 1),
        "three-cassandras": CassandraServers,
        "mongodb": lambda home: MongoServers(home, 1),
        "three-mongodbs": MongoServers,
        "sharded-mongodb": ShardedMongoServers,
    }

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory = directory
        self._stack = stack
        self._running: dict[str, Any] = {}

    def servers(self, kind: str) -> Any:
        """Return the running servers of a kind."""
        if kind not in self._running:
            need(kind)
            servers = self.KINDS[kind](self._directory / kind)
            self._running[kind] = self._stack.enter_context(servers)
        return self._running[kind]

    def new(self, kind: str) -> str:
        """Return the URL of an empty keyspace or database."""
        servers = self.servers(kind)
        if isinstance(servers, CassandraServers):
            return f"{servers.new_keyspace()}?{FEW_BUCKETS}"
        return servers.new_database()
