"""A backup has one state of the tree, and restores all of it or a subtree."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.conformance.cluster import Cluster
from tests.gateways.zookeeper.ensembles import Nodes
from tests.gateways.zookeeper.raw_client import OPEN, Connection, Op, Session

from quorate import AsyncClient, Client
from quorate.backup.blocks import BlockWriter
from quorate.errors import InvalidRequest, UnsupportedByEngine
from quorate.tree.client import router
from quorate.tree.znodes import CONTAINER, Znode

pytestmark = pytest.mark.slow

PRIVATE = ((31, "digest", "ann:hash"),)
SAVED = {
    "": Znode(None, PRIVATE, 1, 9, 1_000, 2_000, 3, 2, pzxid=8, sequence=7, children=2),
    "/locks": Znode(b"", (), 2, 2, 1_000, 1_000, ttl=CONTAINER, pzxid=2),
    "/large": Znode(b"x" * 1_000_000, (), 3, 3, 1_000, 1_000, pzxid=4, sequence=1, children=1),
    "/large/more": Znode(b"y" * 1_000_000, (), 4, 4, 1_000, 1_000, pzxid=4),
}


async def fill(client: AsyncClient) -> None:
    load = client.znodes.router.load()
    for path, znode in SAVED.items():
        await load.add(path, znode)
    await load.publish("/app", replace=False, zxid=2**60)
    await client.znodes.put("/apple", b"not below /app")


async def subtree(client: AsyncClient, top: str, below: str = "") -> dict[str, Znode | None]:
    found = {below: await client.znodes.get(top + below)}
    for name in await client.znodes.children(top + below):
        found |= await subtree(client, top, f"{below}/{name}")
    return found


def test_a_new_cluster_gets_every_field_and_higher_zxids(tmp_path: Path) -> None:
    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await fill(client)
            info = await client.backups(tmp_path).save()
            assert {each.part: each.count for each in info.contents}["znodes"] == len(SAVED) + 1

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(tmp_path).restore()
            assert await subtree(client, "/app") == SAVED
            before = await client.znodes.get("/apple")
            await client.znodes.put("/apple", b"later")
            after = await client.znodes.get("/apple")
            assert before is not None
            assert after is not None
            assert after.mzxid > before.mzxid > 2**60

    Cluster(1).run(save)
    Cluster(3, life=2).run(restore)


def test_a_subtree_is_restored_exactly_and_alone(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await fill(client)
            backups = client.backups(tmp_path)
            await backups.save()
            for path in ("/app/new", "/app/large", "/apple"):
                await client.znodes.put(path, b"later")

            await backups.restore_znode("/app", to="/old/app")
            assert await subtree(client, "/old/app") == SAVED
            with pytest.raises(InvalidRequest, match="has the znode '/app'"):
                await backups.restore_znode("/")
            with pytest.raises(InvalidRequest, match="has no znode '/ap'"):
                await backups.restore_znode("/ap", to="/app", replace=True)
            await backups.restore_znode("/app", replace=True)
            # Neither the number of the deleted child nor a version is given again.
            later = {
                "": replace(SAVED[""], sequence=8),
                "/large": replace(SAVED["/large"], version=2),
            }
            assert await subtree(client, "/app") == SAVED | later
            assert (await subtree(client, "/apple"))[""].data == b"later"

    Cluster(1).run(test)


@pytest.mark.system
@pytest.mark.slow
def test_ephemerals_are_neither_saved_nor_replaced(tmp_path: Path) -> None:
    with (
        Nodes(tmp_path / "nodes", 1) as nodes,
        Connection(nodes.hosts, Session(40_000)) as holder,
        Client(nodes.cluster.url, timeout=60) as client,
    ):
        holder.call(Op.CREATE, "/lock", b"", OPEN, 0)
        holder.call(Op.CREATE, "/lock/n-", b"", OPEN, 3)
        backups = client.backups(tmp_path / "backups")
        backups.save()

        with pytest.raises(InvalidRequest, match="a live session owns '/lock/n-0000000000'"):
            backups.restore_znode("/lock", replace=True)
        backups.restore_znode("/lock", to="/copy")
        assert client.znodes.children("/copy") == []
        assert holder.call(Op.CREATE, "/copy/n-", b"", OPEN, 3).fields == ("/copy/n-0000000001",)


def test_a_cluster_of_an_earlier_release_is_saved_without_the_part(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    finish, parts = BlockWriter.finish, []

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.kv.put("key", "saved")
            with pytest.raises(UnsupportedByEngine, match="upgrade the nodes"):
                await client.znodes.put("/app", b"")
            assert (await client.backups(tmp_path).save()).whole

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(tmp_path).restore()
            assert await client.kv.get("key")
            assert await client.znodes.children("/") == ["zookeeper"]
            with pytest.raises(InvalidRequest, match="has no znode"):
                await client.backups(tmp_path).restore_znode("/", replace=True)

    with monkeypatch.context() as patch:
        patch.setattr(router, "SERVICE", "a service that no node has")
        patch.setattr(BlockWriter, "finish", lambda *e: parts.extend(e[1]) or finish(*e))
        Cluster(1).run(save)
    assert "keys" in parts
    assert "znodes" not in parts
    Cluster(1, life=2).run(restore)


def test_missing_ancestors_are_as_protected_as_the_saved_ones(tmp_path: Path) -> None:
    async def main(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await fill(client)
            await client.backups(tmp_path).save()
            await client.znodes.delete("/app", recursive=True)
            await client.backups(tmp_path).restore_znode("/app/large/more")
            acls = {path: each.acl for path, each in (await subtree(client, "/app")).items()}
            assert acls == {"": PRIVATE, "/large": (), "/large/more": ()}

    Cluster(1).run(main)
