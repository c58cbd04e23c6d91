"""Files have as many copies as the cluster or their top directory asks for, in different zones."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest
from tests.conformance.cluster import Cluster
from tests.files.clusters import CONTENT, becomes, chunks_on, counts, holders, id_of, store_of

from quorate import AsyncClient
from quorate.errors import InvalidRequest, PathMissing
from quorate.node.monitoring import status

pytestmark = pytest.mark.slow


async def copies(client: AsyncClient, path: str) -> int:
    return len(await holders(client, path))


async def stored(cluster: Cluster) -> int:
    return sum(len(chunks_on(machine)) for machine in cluster.nodes)


def test_five_nodes_read_and_write_with_two_lost() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/before", CONTENT)
            assert await copies(client, "docs/before") == 5
            for machine in cluster.nodes[:2]:
                machine.kill()
            await client.files.write("docs/after", CONTENT)
            assert await client.files.read("docs/before") == CONTENT
            assert await client.files.read("docs/after") == CONTENT

    Cluster(5).run(test)


def test_existing_files_follow_the_cluster_and_their_top_directory() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            files = client.files
            await files.write("docs/deep/a", CONTENT)
            await store_of(client).set_copies(2)
            await becomes(partial(stored, cluster), 2)
            assert not (await files.check(read=True)).problems

            await files.set_copies("docs", 4)
            assert await files.copies("docs") == 4
            await becomes(partial(copies, client, "docs/deep/a"), 4)

            await files.rename("docs/deep", "other/deep")
            await becomes(partial(copies, client, "other/deep/a"), 2)
            await files.write("docs/new", CONTENT)
            assert await copies(client, "docs/new") == 4
            await files.set_copies("docs", None)
            await becomes(partial(copies, client, "docs/new"), 2)
            assert await counts(client) == (2, 0, 0)

    Cluster(4).run(test)


@pytest.mark.parametrize("good", range(3))
def test_lowering_the_number_keeps_a_good_copy(good: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/a", CONTENT)
            for machine in cluster.nodes:
                if machine is not cluster.nodes[good]:
                    machine.files.flip(chunks_on(machine)[0], 7)
            await client.files.set_copies("docs", 1)
            await becomes(partial(copies, client, "docs/a"), 1)
            assert await client.files.read("docs/a") == CONTENT

    Cluster().run(test)


def test_a_single_copy_is_written_although_a_node_is_down() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("scratch/first", b"1")
            await client.files.set_copies("scratch", 1)
        cluster.nodes[0].kill()
        for number in range(8):
            async with cluster.client() as client:
                await client.files.write(f"scratch/{number}", CONTENT * 11)
                assert await client.files.read(f"scratch/{number}") == CONTENT * 11

    Cluster().run(test)


def test_zones_that_are_set_later_let_files_survive_the_loss_of_one() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            files, store = client.files, store_of(client)
            await files.make_directory("docs")
            await files.set_copies("docs", 3)
            paths = [f"docs/{number}" for number in range(12)]
            for path in paths:
                await files.write(path, path.encode())
            zones = {id_of(each): "abc"[place % 3] for place, each in enumerate(cluster.nodes)}
            for node, zone in zones.items():
                await store.place_node(node, zone=zone)

            async def spreads() -> set[str]:
                rows = [await holders(client, path) for path in paths]
                return {"".join(sorted(zones[node] for node in row)) for row in rows}

            await becomes(spreads, {"abc"})
            assert not (await files.check()).problems
            await asyncio.sleep(30)  # until the client asks for the zones
            for machine in cluster.nodes[::3]:
                machine.kill()
            for path in paths:
                assert await files.read(path) == path.encode()
                await files.write(path, b"new")

    Cluster(6).run(test)


def test_a_number_of_its_own_is_refused_if_it_is_invalid_or_a_member_is_older(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            with pytest.raises(PathMissing):
                await client.files.set_copies("docs", 2)
            await client.files.make_directory("docs")
            with pytest.raises(InvalidRequest, match="between 1 and 9"):
                await client.files.set_copies("docs", 0)
            monkeypatch.setattr(status, "VERSIONS", {})
            with pytest.raises(InvalidRequest, match=f"upgrade .*{cluster.nodes[0].name}"):
                await client.files.set_copies("docs", 2)

    Cluster().run(test)


def test_dropping_a_top_directory_frees_all_that_belongs_to_it() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            files = client.files
            for path in ("docs/deep/a", "docs/kept/b", "docs2/c"):
                await files.write(path, CONTENT)
            await files.keep_removed("docs", 86_400)
            await files.set_quota("docs", max_files=100)
            await files.remove("docs/kept", recursive=True)
            assert await files.buckets() == ["docs", "docs2"]
            assert await files.drop("docs")
            assert not await files.drop("docs")
            assert await files.buckets() == ["docs2"]
            assert not await files.removed()
            await becomes(partial(stored, cluster), 3)
            await files.make_directory("docs")
            assert await files.quota("docs") is None

    Cluster().run(test)


@pytest.mark.parametrize("own", [False, True], ids=["cluster", "top directory"])
def test_running_programs_and_open_files_follow_a_raised_number(own) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as program, cluster.client() as operator:
            await program.files.write("docs/first", CONTENT)
            long = bytes(range(256)) * 10_000
            async with program.files.writer("docs/open") as writer:
                await writer.write(long)
                await asyncio.sleep(1)
                await (
                    operator.files.set_copies("docs", 3)
                    if own
                    else store_of(operator).set_copies(3)
                )
                await becomes(lambda: copies(operator, "docs/first"), 3)
            assert await copies(operator, "docs/open") == 3
            await program.files.write("docs/new", CONTENT)
            cluster.nodes[0].kill()
            assert await copies(operator, "docs/new") == 3
            assert await operator.files.read("docs/open") == long

    Cluster(copies=1).run(test)
