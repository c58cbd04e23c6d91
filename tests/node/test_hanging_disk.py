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
from quorate.runtime.disk import io_watch
from quorate.sql.server.copies import checksums
from quorate.sql.server.hosted import Databases
from quorate.streams.server.hosted import Streams

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_care, "HANGS_AFTER_SECONDS", 1)
    monkeypatch.setattr(hanging_disk, "STOP_AFTER_SECONDS", 1)


@contextmanager
def hanging(node: Node) -> Iterator[None]:
    """Hold the thread of the node's log, as a sync does that never returns."""
    released = threading.Event()
    node._store.journal._run_in_background(lambda *_: None, released.wait)
    try:
        yield
    finally:
        released.set()


def seconds_hung(node: Node) -> float:
    return max(node._parts.host.hanging_logs.values(), default=0)


def test_the_node_stops_and_the_others_go_on(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.kv.put("key", "before")
            name = next(name for name, node in cluster.nodes.items() if node._parts.elections.leads)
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
                await until(lambda: all(seconds_hung(node) > 4 for node in nodes))
                assert not cluster.failures()
                assert {node.status(0).fault for node in nodes} == {DISK_HANGS}
                health = await nodes[0].health.report()
                assert any(each.unavailable and DISK_HANGS in each.text for each in health.problems)
            await until(lambda: not any(node.status(0).fault for node in nodes))
            await client.kv.put("key", "after")

    with_cluster(tmp_path, names, test)


def test_when_shared_storage_comes_back_the_last_disk_gets_time_to_follow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hanging_disk, "STOP_AFTER_SECONDS", 4)

    async def test(cluster: Cluster) -> None:
        first, second, last = cluster.nodes.values()
        with hanging(last):
            with hanging(first), hanging(second):
                await until(lambda: seconds_hung(last) > 4)
            await until(lambda: not first.status(0).fault and not second.status(0).fault)
            alone_since = seconds_hung(last)
            await until(lambda: cluster.failures() or seconds_hung(last) >= alone_since + 2)
            assert not cluster.failures()
            error = await asyncio.wait_for(shielded(last.failed), 60)
            assert "has not finished a write" in str(error)
        await cluster.stop("c")

    with_cluster(tmp_path, "abc", test)


async def reports_a_hang(node: Node, title: str) -> None:
    while True:
        problems = (await node.health.report()).problems
        if any(io_watch.HANGS in each.text and title in each.text for each in problems):
            return
        await asyncio.sleep(0.05)


def test_a_database_whose_file_hangs_is_named_and_served_by_another_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(io_watch, "TICK_SECONDS", 0.05)
    released, write_all = threading.Event(), checksums._write_all

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(x)")
            leader = (await shop.info()).leader
            node = next(each for each in cluster.nodes.values() if each.config.address == leader)
            (replica,) = node.service(Databases).open_replicas()
            log = checksums.open_file(replica.path).log.descriptor

            def write_or_hang(descriptor: int, content: bytes, offset: int) -> None:
                if descriptor == log and threading.current_thread() is not threading.main_thread():
                    released.wait()
                write_all(descriptor, content, offset)

            monkeypatch.setattr(checksums, "_write_all", write_or_hang)
            try:
                await shop.execute("INSERT INTO t VALUES (zeroblob(100000))")
                assert (await shop.execute("SELECT count(*) FROM t")).scalar() == 1
                await shop.execute("DELETE FROM t")
                await reports_a_hang(node, "shop")
            finally:
                released.set()

    with_cluster(tmp_path, "abc", test)


def test_a_topic_whose_files_hang_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(io_watch, "TICK_SECONDS", 0.05)
    released = threading.Event()

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.topic("orders").send(b"one")
            streams = cluster.nodes["a"].service(Streams)
            await until(streams.open_replicas)
            writing = asyncio.create_task(streams.open_replicas()[0].storage._run(released.wait))
            try:
                await reports_a_hang(cluster.nodes["a"], "")
                await client.topic("orders").send(b"two")
            finally:
                released.set()
                await writing

    with_cluster(tmp_path, "abc", test)
