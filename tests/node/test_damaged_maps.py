"""Real nodes, whose tables are LMDB's, heal damaged entries of maps and never pass them on."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from tests.node.procedures import Cluster, until

from quorate import AsyncClient, MapConsistency, Unavailable
from quorate.dht.server.hosted import Maps
from quorate.dht.server.lifecycle import CONSENT
from quorate.node import Node

pytestmark = pytest.mark.slow

ENTRIES = {f"customer-{number:03}": b"balance-%03d" % number for number in range(200)}


def run(directory: Path, names: str, test: Callable[[Cluster], Awaitable[None]]) -> None:
    async def body() -> None:
        cluster = Cluster(directory, names)
        await cluster.start(names)
        try:
            async with cluster.client() as client:
                await client.map("accounts").put_many(ENTRIES, consistency=MapConsistency.ALL)
            for node in cluster.nodes.values():
                await move_to_the_table(node)
            await test(cluster)
        finally:
            await cluster.stop(list(cluster.nodes))

    asyncio.run(body())


async def move_to_the_table(node: Node) -> None:
    storage = node.service(Maps).lifecycle._storage
    storage._begin_move()
    await until(lambda: not storage._moving)


def change(cluster: Cluster, name: str, old: bytes, new: bytes) -> None:
    with (cluster.directory / name / "maps/data.mdb").open("r+b") as file:
        content = file.read()
        assert old in content
        file.seek(0)
        file.write(content.replace(old, new))


async def entries_of(cluster: Cluster, name: str) -> dict[str, bytes]:
    """Return what one node's own copy has."""
    async with AsyncClient(f"quorate://{cluster.address(name)}", timeout=60) as client:
        items = client.map("accounts").items(consistency=MapConsistency.ONE)
        return {key: value async for key, value in items}


async def is_healed(node: Node) -> None:
    await until(lambda: node.damage.healed_total["maps"] and not node.damage.report())


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"customer-170", b"customer-171"), (b"balance-170", b"balance-570")],
    ids=["key", "value"],
)
def test_a_read_that_meets_damage_is_answered_by_the_others(
    tmp_path: Path, old: bytes, new: bytes
) -> None:
    async def test(cluster: Cluster) -> None:
        change(cluster, "a", old, new)
        assert await entries_of(cluster, "a") == ENTRIES
        await cluster.nodes["a"].scrub()
        await is_healed(cluster.nodes["a"])
        await cluster.stop("bc")
        assert await entries_of(cluster, "a") == ENTRIES

    run(tmp_path, "abc", test)


def test_all_three_nodes_heal_each_other_of_different_damage(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        for number, name in enumerate("abc"):
            change(cluster, name, b"balance-00%d" % number, b"balance-90%d" % number)
        await asyncio.gather(*(node.scrub() for node in cluster.nodes.values()))
        for node in cluster.nodes.values():
            await is_healed(node)
        await cluster.stop("ab")
        assert await entries_of(cluster, "c") == ENTRIES

    run(tmp_path, "abc", test)


def empty_files_of(directory: Path) -> None:
    for path in directory.iterdir():
        path.write_bytes(b"")


@pytest.mark.parametrize("lose", [shutil.rmtree, empty_files_of])
def test_a_table_that_is_gone_is_fetched_again(
    tmp_path: Path, lose: Callable[[Path], None]
) -> None:
    async def test(cluster: Cluster) -> None:
        node = cluster.nodes["a"]
        await until(lambda: any(e.snapshot[0] for e in node._store.wal._marks.checkpoint()))
        await cluster.stop("a")
        lose(tmp_path / "a/maps")
        await cluster.start("a")
        await is_healed(cluster.nodes["a"])
        await cluster.stop("bc")
        assert await entries_of(cluster, "a") == ENTRIES

    run(tmp_path, "abc", test)


def test_the_only_copy_is_given_up_only_if_the_operator_says_so(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        node = cluster.nodes["a"]
        change(cluster, "a", b"balance-170", b"balance-570")
        async with AsyncClient(f"quorate://{cluster.address('a')}", timeout=1) as client:
            with pytest.raises(Unavailable, match="only copy"):
                await client.map("accounts").get("customer-170")
        async with cluster.client() as client:
            assert await client.map("accounts").get("customer-171") == b"balance-171"
            (problem,) = (await client.store.health()).problems
            assert f"create the file {tmp_path}/a/{CONSENT}" in problem.text
        (tmp_path / "a" / CONSENT).touch()
        await is_healed(node)
        assert ENTRIES.keys() - await entries_of(cluster, "a") == {"customer-170"}
        assert not (tmp_path / "a" / CONSENT).exists()

    run(tmp_path, "a", test)
