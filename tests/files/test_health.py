"""The cluster's health tells the truth about files."""

from __future__ import annotations

import asyncio
import errno

import pytest
from msgspec.structs import replace
from tests.conformance.cluster import Cluster
from tests.files.clusters import (
    CONTENT,
    becomes,
    chunks_on,
    counts,
    health_of,
    holders,
    id_of,
    store_of,
)

from quorate import AsyncClient
from quorate.errors import MembershipRefused
from quorate.files.server.copies import Copies
from quorate.files.server.scrubber import SAVE_SECONDS
from quorate.hosting.scrub import START_SECONDS
from quorate.protocol.raft.membership import Remove

pytestmark = pytest.mark.slow


async def last_scrubs(client: AsyncClient) -> list[int]:
    return [node.last_scrub_ms for node in (await store_of(client).health()).nodes]


def test_files_are_counted_and_named_by_their_top_directory() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for path in ("a/deep/er/1", "a/deep/2", "b/3"):
                await client.files.write(path, CONTENT)
            await client.files.write("a/empty", b"")
            await becomes(lambda: counts(client), (4, 0, 0), seconds=1)
            assert (await health_of(client)).failures_tolerated == 1  # writes need two nodes
            await client.files.rename("a/deep", "c/moved")
            await client.files.remove("b", recursive=True)
            cluster.nodes[0].kill()
            await becomes(lambda: counts(client), (3, 2, 0))
            health = await store_of(client).health()
            (problem,) = [each for each in health.problems if each.service == "files"]
            assert problem.text.startswith("2 files in 'c': under-replicated, with 2 of 3 copies")
            assert health.nodes[1].size_bytes["files"] >= 2 * len(CONTENT)

    Cluster().run(test)


def test_a_file_is_unavailable_only_if_all_of_its_own_copies_are_damaged() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/bad", CONTENT)
            (bad,) = chunks_on(cluster.nodes[0])
            await client.files.write("docs/good", CONTENT)
            for machine in cluster.nodes:
                machine.files.flip(bad, 7)
            await client.files.check(read=True)
            await becomes(lambda: counts(client), (2, 0, 1))

            cluster.nodes[2].files.flip(bad, 7)
            await becomes(lambda: counts(client), (2, 0, 0))
            assert not (await client.files.check(read=True)).problems

    Cluster().run(test)


@pytest.mark.parametrize("how", ["bit", "gone", "swapped"])
def test_a_damaged_chunk_that_nobody_reads_is_reported_and_healed(how: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/a", CONTENT)
            machine = cluster.nodes[0]
            (path,) = chunks_on(machine)
            await client.files.write("docs/b", CONTENT[::-1])
            (other,) = set(chunks_on(machine)) - {path}
            machine.kill()
            if how == "bit":
                machine.files.flip(path, 7)
            elif how == "gone":
                machine.files.remove(path)
            else:
                for source, target in ((path, "/data/x"), (other, path), ("/data/x", other)):
                    machine.files.rename(source, target)
            machine.start()
            await asyncio.sleep(START_SECONDS + 10)
            assert machine.files.content(path) == CONTENT
            damage, count = machine.node.damage, 1 + (how == "swapped")
            assert damage.found_total == damage.healed_total == {"files": count}
            assert all(await last_scrubs(client))

    Cluster().run(test)


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "stopped"])
def test_a_damaged_table_is_reported_and_filled_again(restarts) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/large", CONTENT)
            await client.files.write("docs/small", b"small")
            machine = cluster.nodes[0]
            machine.files.flip("/data/files/table/data", 100)
            if restarts:
                machine.kill()
                machine.start()
            else:
                await asyncio.sleep(START_SECONDS)  # a write would replace a simulated table
            for number in range(12):
                await client.files.write(f"new/{number}", b"meanwhile")
                await asyncio.sleep(1)
            damage = machine.node.damage
            assert damage.found_total == damage.healed_total == {"files": 1}
            assert (await counts(client))[1:] == (0, 0)
            assert not (await client.files.check(read=True)).problems

    Cluster().run(test)


def test_a_scrub_goes_on_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    verify, read = Copies.verify, []

    async def slow(self, place, **options) -> bool:
        await asyncio.sleep(SAVE_SECONDS)
        read.append(place)
        return await verify(self, place, **options)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for number in range(4):
                await client.files.write(f"docs/{number}", b"small")
            await asyncio.sleep(START_SECONDS + 3.5 * SAVE_SECONDS)
            cluster.nodes[0].kill()
            cluster.nodes[0].start()
            await asyncio.sleep(START_SECONDS + 3 * SAVE_SECONDS)
            assert all(await last_scrubs(client))
            assert len(set(read)) == 4 >= len(read) - 1

    monkeypatch.setattr(Copies, "verify", slow)
    Cluster(1).run(test)


def test_a_drained_node_holds_no_files() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for number in range(8):
                await client.files.write(f"docs/{number}", CONTENT)
            store, node = store_of(client), id_of(cluster.nodes[0])

            async def holds() -> bool:
                found = next(each for each in (await store.health()).nodes if each.id == node)
                return "files" in found.holds

            assert await holds()
            await store.place_node(node, weight=0)
            await becomes(holds, False)
            assert await counts(client) == (8, 0, 0)

    Cluster(4).run(test)


def test_files_of_a_node_that_was_removed_by_force_are_named_and_can_be_deleted() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.make_directory("scratch")
            await client.files.set_copies("scratch", 1)
            await client.files.write("scratch/a", CONTENT)
            (node,) = await holders(client, "scratch/a")
            store = store_of(client)
            with pytest.raises(MembershipRefused, match="1 file in 'scratch'"):
                await store.change_members(Remove(node))
            next(each for each in cluster.nodes if id_of(each) == node).kill()
            await asyncio.sleep(10)
            await store.change_members(Remove(node), force=True)
            assert await counts(client) == (1, 0, 1)
            assert {each.path for each in (await client.files.check()).problems} == {"scratch/a"}
            await client.files.remove("scratch/a")
            await becomes(lambda: counts(client), (0, 0, 0))

    Cluster().run(test)


def test_the_chunks_of_a_failed_disk_go_to_another_node_and_it_is_used_again() -> None:
    async def test(cluster: Cluster) -> None:
        machine = cluster.nodes[0]
        await asyncio.sleep(2)
        machine.kill()
        machine.files.make_directory("/disk")
        machine.config = replace(machine.config, file_disks=("/disk",))
        machine.restart_later(0)
        await asyncio.sleep(5)
        async with cluster.client() as client:
            paths = [f"docs/{number}" for number in range(8)]
            for path in paths:
                await client.files.write(path, CONTENT)

            async def is_listed() -> bool:
                return id_of(machine) in [n for path in paths for n in await holders(client, path)]

            async def leftovers() -> list[str]:
                return [path for path in machine.files.paths() if path.endswith("-0")]

            assert await is_listed()
            for _ in range(40):
                machine.files.fail("sync", errno.EIO, "/disk")
            await becomes(is_listed, False)
            assert machine.node is not None
            assert not machine.node.status(0).healthy
            await becomes(lambda: counts(client), (8, 0, 0), seconds=1)
            await becomes(leftovers, [], seconds=120)
            assert machine.node.status(0).healthy

    Cluster(4).run(test)


def test_a_table_whose_chunks_no_other_node_has_is_not_called_healed() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/large", CONTENT)
            (machine,) = cluster.nodes
            machine.files.flip("/data/files/table/data", 100)
            machine.kill()
            machine.start()
            await asyncio.sleep(START_SECONDS)
            assert machine.node.damage.report()
            assert not machine.node.damage.healed_total
            await client.files.remove("docs/large")
            await asyncio.sleep(START_SECONDS)
            assert not machine.node.damage.report()

    Cluster(1).run(test)
