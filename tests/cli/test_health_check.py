"""`quorate health` tells by its exit code whether a node works."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers
from tests.waiting import until

from quorate.local_cluster import LocalCluster, free_ports

from .commands import here


def test_a_node_that_works_is_healthy_and_ready(
    capsys: pytest.CaptureFixture[str], shared_servers: SharedServers
) -> None:
    node = shared_servers.nodes().nodes[0]
    assert here(capsys, "health", "--http", node.http) == (0, "", "")
    assert here(capsys, "health", "--ready", "--http", node.http) == (0, "", "")


def test_no_answer_is_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    (port,) = free_ports(1)
    done = here(capsys, "health", "--http", f"127.0.0.1:{port}")
    assert done.code == 1
    assert done.error.startswith(f"quorate: the node does not answer at 127.0.0.1:{port}")


@pytest.mark.slow
@pytest.mark.system
def test_a_node_without_a_leader_is_healthy_but_not_ready(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)
    alone = cluster.nodes[0]
    alone.start()
    try:
        assert asyncio.run(alone.wait_until_up(60))
        until(lambda: here(capsys, "health", "--http", alone.http).code == 0)
        done = here(capsys, "health", "--ready", "--http", alone.http)
        assert (done.code, done.error) == (
            1,
            "quorate: the node has no leader, or is not healthy: see its log\n",
        )
    finally:
        cluster.stop()
