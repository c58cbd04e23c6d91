"""PostgreSQL servers for the tests of its engine."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from tests.shared_servers import SharedServers
from tests.transactions.databases.servers import HOW_TO_GET, PostgreSql, Server, is_installed


@pytest.fixture
def postgresql_url(shared_servers: SharedServers) -> str:
    """The URL of a new store in the PostgreSQL that all tests share."""
    return shared_servers.postgresql_store()


@pytest.fixture
def started() -> Iterator[Callable[..., Server]]:
    """Starts a server that the test may harm, by default a PostgreSQL, and removes it later."""
    if not is_installed():
        pytest.skip(HOW_TO_GET)
    servers: list[Server] = []

    def start(server: Server | None = None, *options: str) -> Server:
        servers.append(server or PostgreSql())
        servers[-1].start(*options)
        return servers[-1]

    yield start
    for server in servers:
        server.remove()
