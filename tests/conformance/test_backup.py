"""Every kind of data is in a backup, and can be restored alone."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from tests.conformance.cluster import Cluster
from tests.conformance.kinds import Kind, every_kind

from quorate.errors import InvalidRequest

pytestmark = pytest.mark.slow


def check_restored(kind: Kind, place: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(place).restore()
            assert await kind.read(client, "thing") == b"saved"
            await kind.write(client, "thing", b"later")
            with pytest.raises(InvalidRequest, match="needs an empty cluster"):
                await client.backups(place).restore()
            assert await kind.read(client, "thing") == b"later"

    Cluster(1).run(test)


@every_kind
def test_a_backup_survives_the_death_of_any_node(kind: Kind, tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await kind.write(client, "thing", b"saved")
            await cluster.replicated(client)
            for node in cluster.nodes:
                saving = asyncio.ensure_future(client.backups(tmp_path).save(full=True))
                await asyncio.sleep(0.02)
                node.kill()
                await saving
                node.start()
                await cluster.replicated(client)

    Cluster().run(test)
    check_restored(kind, tmp_path)


@every_kind
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_backup_can_be_saved_while_all_disks_are_full(
    kind: Kind, nodes: int, tmp_path: Path
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await kind.write(client, "thing", b"saved")
            await cluster.fill(client, *cluster.nodes)
            await client.backups(tmp_path).save()

    Cluster(nodes).run(test)
    check_restored(kind, tmp_path)


@every_kind
def test_one_thing_is_restored_into_a_cluster_in_use(kind: Kind, tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as program:
            backups = client.backups(tmp_path)
            for value in (b"saved", b"later"):
                for name in ("thing", "other"):
                    await kind.write(program, name, value)
                if value == b"saved":
                    await backups.save()

            for name, to, refusal in (("thing", "other", "replace"), ("missing", "new", "has no")):
                with pytest.raises(InvalidRequest, match=refusal):
                    await kind.restore(backups, name, to, False)
            await kind.restore(backups, "thing", "again", False)
            assert await kind.read(program, "again") == b"saved"
            assert await kind.read(program, "thing") == b"later"
            await kind.restore(backups, "thing", "thing", True)
            assert await kind.read(program, "thing") == b"saved"
            await kind.write(program, "thing", b"last")
            names = ("thing", "again", "other")
            assert [await kind.read(client, x) for x in names] == [b"last", b"saved", b"later"]

    Cluster().run(test)
