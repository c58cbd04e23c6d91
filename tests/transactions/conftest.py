"""URLs of engines and databases, whose servers all tests share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from uuid import uuid4

import pytest
from sqlalchemy import create_engine
from tests.recipes.conftest import ENGINES
from tests.shared_servers import SharedServers
from tests.transactions.databases.servers import (
    HOW_TO_GET,
    MariaDb,
    PostgreSql,
    Server,
    is_installed,
)

from quorate.local_cluster import LocalCluster


@pytest.fixture(params=ENGINES)
def url(request: pytest.FixtureRequest, shared_servers: SharedServers, tmp_path: Path) -> str:
    """A URL that every client of a test opens."""
    start = {
        "memory": lambda: f"memory:{tmp_path}",
        "file": lambda: f"file:{tmp_path}/store",
        "quorate": shared_servers.cluster,
        "etcd": shared_servers.etcd,
        "zookeeper": shared_servers.zookeeper,
        "postgresql": shared_servers.postgresql_store,
        "pgbouncer": lambda: shared_servers.postgresql_store(pooled=True),
    }
    return start[request.param]()


@pytest.fixture(scope="session")
def databases(shared_servers: SharedServers) -> Callable[[str], str]:
    """Return the URL of this test process's own database, by its dialect and driver."""
    made: dict[str, str] = {}

    def url(driver: str) -> str:
        dialect = driver.partition("+")[0]
        if dialect not in made:
            made[dialect] = _create(shared_servers, dialect)
        return f"{driver}://{made[dialect]}"

    return url


def _create(shared_servers: SharedServers, dialect: str) -> str:
    if not is_installed():
        pytest.skip(HOW_TO_GET)
    is_postgresql = dialect == "postgresql"
    address = shared_servers.postgresql() if is_postgresql else shared_servers.mariadb()
    driver = "postgresql+psycopg" if is_postgresql else "mysql+pymysql"
    engine = create_engine(f"{driver}://{address}", isolation_level="AUTOCOMMIT")
    name = f"tests_{uuid4().hex[:8]}"  # each conftest that imports the fixture gets its own
    with engine.connect() as connection:
        connection.exec_driver_sql(f"CREATE DATABASE {name}")
    engine.dispose()
    return f"{address.rpartition('/')[0]}/{name}"


@pytest.fixture
def own_servers() -> Iterator[list[Server]]:
    """A PostgreSQL and a MariaDB that a test may kill."""
    if not is_installed():
        pytest.skip(HOW_TO_GET)
    servers: list[Server] = [PostgreSql(), MariaDb()]
    for server in servers:
        server.start()
    yield servers
    for server in servers:
        server.remove()


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """A cluster whose nodes a test may kill."""
    yield from _running(LocalCluster(tmp_path / "nodes", 3, 0, None, None))


@pytest.fixture
def own_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """A node for a test that leaves dead transactions, which no other test could end."""
    yield from _running(LocalCluster(tmp_path_factory.mktemp("node"), 1, 0, None, None))


def _running(cluster: LocalCluster) -> Iterator[LocalCluster]:
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        yield cluster
    finally:
        for node in cluster.nodes:
            node.kill()
