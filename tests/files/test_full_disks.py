"""Health tells whether files can be written, and removed files make room soon."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace
from tests.conformance.cluster import Cluster
from tests.files.clusters import CONTENT, becomes, chunks_on, counts, health_of, store_of

from quorate.errors import DiskFull, Unavailable
from quorate.runtime.ports import Space
from quorate.simulation.cluster import SimulatedNode

pytestmark = pytest.mark.slow

TOTAL = 1 << 30


def leave_only_headroom(machine: SimulatedNode, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(machine.files, "space", lambda _: Space(TOTAL, TOTAL // 8))


def fault_of(machine: SimulatedNode) -> str:
    assert machine.node is not None
    return machine.node.status(0).fault


@pytest.mark.parametrize("use", ["files", "files-1"])
def test_a_disk_that_refuses_chunks_is_full_and_its_copies_count(
    monkeypatch: pytest.MonkeyPatch, use: str
) -> None:
    async def test(cluster: Cluster) -> None:
        await asyncio.sleep(2)
        for machine in cluster.nodes if use == "files-1" else ():
            machine.kill()
            machine.files.make_directory("/disk")
            machine.config = replace(machine.config, file_disks=("/disk",))
            machine.restart_later(0)
        await asyncio.sleep(5)
        async with cluster.client() as client:
            await client.files.write("docs/a", CONTENT)
            leave_only_headroom(cluster.nodes[0], monkeypatch)
            await asyncio.sleep(3)
            assert list(map(fault_of, cluster.nodes)) == [f"its disk {use} is full", "", ""]
            assert await counts(client) == (1, 0, 0)
            assert (await health_of(client)).failures_tolerated == 0

            leave_only_headroom(cluster.nodes[1], monkeypatch)
            await asyncio.sleep(3)
            with pytest.raises(DiskFull):
                await client.files.write("docs/b", CONTENT)
            (problem,) = (await store_of(client).health()).problems
            assert problem.text.startswith("writing files: unavailable, with 1 of the 2")

            monkeypatch.undo()
            await asyncio.sleep(3)
            assert not any(map(fault_of, cluster.nodes))
            assert (await health_of(client)).failures_tolerated == 1

    Cluster().run(test)


def test_copied_files_leave_a_full_disk_within_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(cluster: Cluster) -> None:
        async def chunks() -> int:
            return len(chunks_on(cluster.nodes[0]))

        async with cluster.client() as client:
            for name in "ab":
                await client.files.write(f"docs/{name}", CONTENT)
                await client.files.copy(f"docs/{name}", f"docs/{name}.bak")
            await client.files.rename("docs/b.bak", "kept/b")
            leave_only_headroom(cluster.nodes[0], monkeypatch)
            await client.files.drop("docs")
            await becomes(chunks, 1, seconds=10)
            await asyncio.sleep(10)
            assert not (await client.files.check(read=True)).problems

    Cluster().run(test)


def test_sweeps_do_not_delay_what_is_removed_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(cluster: Cluster) -> None:
        async def chunks() -> int:
            return len(chunks_on(cluster.nodes[0]))

        async with cluster.client() as client:
            for top in "abcdef":
                await client.files.write(f"{top}/plain", CONTENT)
                await client.files.write(f"{top}/copied", CONTENT)
                await client.files.copy(f"{top}/copied", f"{top}/copy")
            leave_only_headroom(cluster.nodes[0], monkeypatch)
            for top in "abcdef":
                await client.files.drop(top)
                await asyncio.sleep(1)
            await becomes(chunks, 0, seconds=10)

    Cluster().run(test)


def test_the_room_of_the_other_nodes_is_told_while_one_is_down() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("docs/a", CONTENT)
            cluster.nodes[0].kill()
            with pytest.raises(Unavailable):
                await client.files.disks()
            assert len(await client.files.disks(skip_down=True)) == 2

    Cluster().run(test)
