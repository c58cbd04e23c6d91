"""Where data is outlives every node's process."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from typing import Any

import pytest
from tests.waiting import until

from quorate.local_cluster import LocalCluster

pytestmark = pytest.mark.system


def ask(cluster: LocalCluster, *arguments: str) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "quorate", *arguments, "--url", cluster.url],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def ring(cluster: LocalCluster) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(ask(cluster, "ring", "--json"))
    return document


@pytest.mark.soak
def test_a_node_stays_drained_though_all_are_killed(cluster: LocalCluster) -> None:
    assert [node["partitions"] for node in ring(cluster)["nodes"]] == [4096, 4096, 4096]
    ask(cluster, "member", "drain", "node2")
    drained: dict[str, Any] = {}

    def is_drained() -> bool:
        drained.update(ring(cluster))
        return [node["state"] for node in drained["nodes"]] == ["holding", "drained", "holding"]

    # `moving` is false before the move begins, too, and tells nothing of other data than maps.
    until(is_drained)
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    asyncio.run(cluster.ready())
    # A node that has just started may answer before it has applied all of its log.
    until(lambda: ring(cluster) == drained)
