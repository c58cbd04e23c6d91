"""A node whose disk does not answer says so, and makes way for the others if they can go on."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.node.procedures import Cluster, until, with_cluster

from quorate.hosting import log_care
from quorate.node import Node
from quorate.node.disk import hanging_disk
from quorate.node.monitoring.survey import DISK_HANGS
from quorate.runtime.concurrency.tasks import shielded

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_care, "HANGS_AFTER_SECONDS", 1)
    monkeypatch.setattr(hanging_disk, "STOP_AFTER_SECONDS", 1)


@contextmanager
def hanging(node: Node) -> Iterator[None]:
    """Hold the thread of the node's log, as a sync does that never returns."""
    released = threading.Event()
    node._journal._run_in_background(lambda *_: None, released.wait)
    try:
        yield
    finally:
        released.set()


def test_the_node_stops_and_the_others_go_on(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.kv.put("key", "before")
            name = next(name for name, node in cluster.nodes.items() if node._leads)
            with hanging(cluster.nodes[name]):
                error = await asyncio.wait_for(shielded(cluster.nodes[name].failed), 60)
                assert "has not finished a write" in str(error)
            await cluster.stop(name)
            await client.kv.put("key", "after")

    with_cluster(tmp_path, "abc", test)


@pytest.mark.parametrize("names", ["a", "abc"])
def test_nodes_that_nobody_can_replace_report_their_disks_and_wait(
    tmp_path: Path, names: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hanging_disk, "STOP_AFTER_SECONDS", 3)

    async def test(cluster: Cluster) -> None:
        nodes = list(cluster.nodes.values())
        async with cluster.client() as client:
            await client.kv.put("key", "before")
            with ExitStack() as disks:
                for node in nodes:
                    disks.enter_context(hanging(node))
                await until(
                    lambda: all(max(n._host.hanging_logs.values(), default=0) > 4 for n in nodes)
                )
                assert not cluster.failures()
                assert {node.status(0).fault for node in nodes} == {DISK_HANGS}
                health = await nodes[0].health.report()
                assert any(each.unavailable and DISK_HANGS in each.text for each in health.problems)
            await until(lambda: not any(node.status(0).fault for node in nodes))
            await client.kv.put("key", "after")

    with_cluster(tmp_path, names, test)
