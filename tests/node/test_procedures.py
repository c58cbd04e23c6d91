"""After restarts, changes of members and recoveries, a cluster has all that was written."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.node.procedures import Cluster, Written, until, with_cluster

from quorate.files.server import departures, garbage_collector, hosted, repair
from quorate.hosting.groups.planner import Planner
from quorate.runtime.host import raft_group
from quorate.sql.server.hosted import Databases

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every state of a replay is seen, as with a long log. Garbage is deleted at once."""
    monkeypatch.setattr(raft_group, "APPLY_SLICE_NS", -1)
    for module in (garbage_collector, repair, hosted):
        monkeypatch.setattr(module, "POLL_SECONDS", 0.02)
    monkeypatch.setattr(departures, "POLL_SECONDS", 0.5)
    monkeypatch.setattr(garbage_collector, "GRACE_SECONDS", 0.02)
    monkeypatch.setattr(garbage_collector, "SWEEP_SECONDS", 0.02)


def test_a_restart_after_all_members_were_replaced_deletes_nothing(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        written = Written(cluster)
        await written.more()
        await cluster.add("b")
        await cluster.remove("a")
        await cluster.restart("b")
        await written.check()

    with_cluster(tmp_path, "a", body)


def test_a_drained_founder_does_not_bring_back_an_empty_database(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        written = Written(cluster)
        await written.more()
        await cluster.add("b")
        async with cluster.client() as client:
            await client.store.place_node(cluster.nodes["a"].status(0).node_id, weight=0)
            await client.store.transfer_leadership(cluster.nodes["b"].status(0).node_id)
        copies = tmp_path / "a" / "databases"
        await until(lambda: not any(each.is_dir() for each in copies.iterdir()))
        await cluster.restart("a")
        await written.check()
        assert not list(copies.glob("*/*.db"))

    with_cluster(tmp_path, "a", body)


@pytest.mark.parametrize("snapshot_entries", [5, 10_000])
def test_members_that_are_added_after_a_recovery_get_all_data(
    tmp_path: Path, snapshot_entries: int
) -> None:
    async def body(cluster: Cluster) -> None:
        cluster.snapshot_entries = snapshot_entries
        await cluster.restart("a")
        written = Written(cluster)
        await written.more()
        await cluster.recover("a")
        for name in "bc":
            await cluster.add(name)
        await cluster.remove("a")
        await written.check()

    with_cluster(tmp_path, "a", body)


def test_a_running_client_writes_as_many_copies_as_the_cluster_has_nodes(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("alone", b"1")
            await cluster.add("b")
            await client.files.write("grown", b"2")
            (place,) = await client.files.locations("grown")
            assert len(place.nodes) == 2
            await cluster.remove("b")
            await client.files.write("shrunk", b"3")

    with_cluster(tmp_path, "a", body)


def test_a_damaged_copy_of_a_database_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its node sees two changes of the catalogue at once: its copy is given up, and wanted anew."""
    update = Planner.update

    async def body(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(a)")
        await cluster.moved()
        node = cluster.nodes["c"].status(0).node_id
        version = cluster.nodes["c"].service(Databases).all.planner.version
        await cluster.stop("c")

        def skip_one_version(planner: Planner) -> None:
            if planner._host.node_id != node or planner._register()[0] != version + 1:
                update(planner)

        monkeypatch.setattr(Planner, "update", skip_one_version)
        (damaged,) = (tmp_path / "c" / "databases").glob("*/*.db")
        damaged.write_bytes(bytes(4096))
        await cluster.start("c")
        await until(lambda: not damaged.exists())
        await cluster.moved()

    with_cluster(tmp_path, "abc", body)
