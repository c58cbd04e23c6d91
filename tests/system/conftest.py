"""Real clusters of real processes, on free ports of this machine."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers

from quorate.local_cluster import LocalCluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three nodes that a test may kill."""
    started = LocalCluster(tmp_path / "cluster", 3, 0)
    started.start()
    try:
        asyncio.run(started.ready())
        yield started
    finally:
        for node in started.nodes:
            node.kill()


@pytest.fixture
def shared(shared_servers: SharedServers) -> LocalCluster:
    """Three nodes for tests that harm nobody else."""
    return shared_servers.nodes()
