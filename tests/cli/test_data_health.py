"""`status` and `doctor` name unavailable data, and its node stays healthy and ready."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.system, pytest.mark.slow]


def test_a_database_whose_only_node_is_down_fails_status_until_it_is_dropped(
    tmp_path: Path,
) -> None:
    cluster = LocalCluster(tmp_path, 3, 0)

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "quorate", *words, "--url", cluster.url]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    cluster.start()
    try:
        asyncio.run(cluster.ready())
        assert run("copies", "1").returncode == 0
        assert run("copies").stdout == "1\n"
        with quorate.Client(cluster.url) as client:
            client.database("shop").execute("CREATE TABLE t(a)")
            (address,) = client.databases()[0].nodes
            assert "no node may fail now" in run("status").stdout
            assert "quorate copies 3" in run("doctor").stdout
            (lost,) = [node for node in cluster.nodes if node.address == address]
            lost.kill()
            client.kv.put("the store", "has a leader")
        refused = run("member", "remove", lost.name)
        assert (refused.returncode, "--force" in refused.stderr) == (1, True)
        assert run("member", "remove", lost.name, "--force").returncode == 0

        status, doctor = run("status"), run("doctor")
        assert (status.returncode, doctor.returncode) == (3, 1)
        assert "UNAVAILABLE: the database 'shop'" in status.stdout
        assert "the database 'shop': unavailable" in doctor.stdout
        report = json.loads(run("status", "--json").stdout)
        assert all(node["healthy"] for node in report["nodes"])
        assert not report["health"]["available"]

        assert run("sql", "shop", "--drop").returncode == 0
        assert "there is no database" in run("sql", "shop", "--drop").stderr
        assert run("status").returncode == 0
    finally:
        cluster.stop()
