"""A majority that starts with empty disks founds a second history. It never meets the first one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from tests.node.procedures import Cluster, until, with_cluster

from quorate.errors import MembershipRefused

pytestmark = pytest.mark.slow


async def put(cluster: Cluster, prefix: str, count: int) -> None:
    """Write keys, and wait until every node has them."""
    async with cluster.client() as client:
        for number in range(count):
            revision = await client.kv.put(f"{prefix}/{number}", "value")
            await until(lambda: all(n.machine.revision >= revision for n in cluster.nodes.values()))  # noqa: B023


async def keys_after_recovery(cluster: Cluster, name: str) -> set[str]:
    await cluster.recover(name)
    async with cluster.client() as client:
        return {item.key.decode() for item in (await client.kv.range(prefix="")).items}


async def stopped(cluster: Cluster, name: str) -> str:
    await until(cluster.nodes[name].failed.done)
    error = cluster.nodes[name].failed.result()
    assert isinstance(error, MembershipRefused)
    return str(error)


def make_older(directory: Path) -> None:
    """Let a directory look as a release without lineages left it, which counts as the oldest."""
    (directory / "lineage.json").unlink(missing_ok=True)


@pytest.mark.parametrize(
    ("members", "emptied", "new_writes", "upgraded"),
    [
        ("abc", "bc", 2, False),
        ("abc", "bc", 12, True),
        pytest.param("abc", "bc", 0, False, marks=pytest.mark.slow),
        pytest.param("abcde", "cde", 12, False, marks=pytest.mark.slow),
    ],
)
def test_the_younger_history_stops_and_both_keep_their_data(
    tmp_path: Path, members: str, emptied: str, new_writes: int, *, upgraded: bool
) -> None:
    survivors = [name for name in members if name not in emptied]

    async def body(cluster: Cluster) -> None:
        await put(cluster, "old", 5)
        await cluster.stop(survivors)
        await cluster.lose(emptied)
        for name in survivors if upgraded else ():
            make_older(tmp_path / name)
        await cluster.start(emptied)
        await put(cluster, "new", new_writes)
        await until(lambda: all(each.status(0).leader for each in cluster.nodes.values()))
        await cluster.start(survivors)
        for name in emptied:
            assert f"{name} belongs to a second history" in await stopped(cluster, name)
        assert not any(cluster.nodes[name].failed.done() for name in survivors)
        assert await keys_after_recovery(cluster, "a") == {f"old/{n}" for n in range(5)}
        assert await keys_after_recovery(cluster, "c") == {f"new/{n}" for n in range(new_writes)}

    with_cluster(tmp_path, members, body)


def test_a_survivor_that_returns_before_the_first_election_is_not_overwritten(
    tmp_path: Path,
) -> None:
    async def body(cluster: Cluster) -> None:
        await put(cluster, "old", 5)
        await cluster.stop("a")
        await cluster.lose("bc")
        await cluster.start("bc")
        await until(
            lambda: (
                not any(
                    each._parts.peers.participation.is_waiting for each in cluster.nodes.values()
                )
            )
        )
        await cluster.start("a")
        for name in "bc":
            assert "second history" in await stopped(cluster, name)
        assert await keys_after_recovery(cluster, "a") == {f"old/{n}" for n in range(5)}

    with_cluster(tmp_path, "abc", body)


@pytest.mark.parametrize("lost", ["", "wal"], ids=["directory", "log"])
def test_the_only_founder_does_not_begin_again_beside_later_members(
    tmp_path: Path, lost: str
) -> None:
    async def body(cluster: Cluster) -> None:
        for name in "bc":
            await cluster.add(name)
        await put(cluster, "old", 5)
        await cluster.stop("a")
        shutil.rmtree(tmp_path / "a" / lost)
        await cluster.start("a")
        assert "second history" in await stopped(cluster, "a")
        await cluster.stop("a")
        async with cluster.client() as client:
            assert (await client.kv.range(prefix="old/")).count == 5

    with_cluster(tmp_path, "a", body)


def test_founders_that_start_late_and_upgraded_nodes_share_one_history(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        await cluster.lose("abc")
        await cluster.start("ab")
        await put(cluster, "early", 1)
        await cluster.start("c")
        await put(cluster, "late", 1)
        await cluster.stop("abc")
        for name in "abc":
            make_older(tmp_path / name)
        await cluster.start("abc")
        await cluster.add("d")
        await cluster.restart("abcd")
        await put(cluster, "upgraded", 1)

    with_cluster(tmp_path, "abc", body)
