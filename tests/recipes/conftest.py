"""One URL for each engine, whose servers all tests share."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest
from tests.engines.zookeeper_servers import HOW_TO_GET, installed
from tests.shared_servers import SharedServers

ENGINES: Final = (
    "memory",
    "file",
    "quorate",
    pytest.param("etcd", marks=pytest.mark.peer),
    pytest.param("zookeeper", marks=pytest.mark.skipif(not installed(), reason=HOW_TO_GET)),
    pytest.param("postgresql", marks=pytest.mark.peer),
    pytest.param("pgbouncer", marks=pytest.mark.soak),
)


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


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A name that no other test uses."""
    return str(request.node.name)
