"""A restore or recovery deletes no bytes of files, also if the new cluster does not know them."""

from __future__ import annotations

import asyncio
import shutil
import sys
from pathlib import Path
from random import Random

import pytest
from tests.node.procedures import Cluster, until, with_cluster

from quorate.files.server import garbage_collector
from quorate.files.server.hosted import Files

pytestmark = pytest.mark.slow

CONTENT = Random(1).randbytes(200_000)


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("POLL_SECONDS", "GRACE_SECONDS", "SWEEP_SECONDS"):
        monkeypatch.setattr(garbage_collector, name, 0.01)


async def command(*words: object) -> None:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "quorate", *map(str, words), stdout=asyncio.subprocess.DEVNULL
    )
    assert await process.wait() == 0


def chunks_in(disk: Path) -> set[Path]:
    return set(disk.rglob("*-0"))


async def collect_garbage(cluster: Cluster, disk: Path) -> None:
    """Return when the node has deleted the chunk of a file that is written and removed now."""
    # What is removed before the first sweep waits for the end of its writer's lease.
    files = cluster.nodes["a"].service(Files)
    await until(lambda: files._garbage is not None and files._garbage._seen >= 0)
    async with cluster.client() as client:
        before = chunks_in(disk)
        await client.files.write("garbage", CONTENT)
        (chunk,) = chunks_in(disk) - before
        await client.files.remove("garbage")
    await until(lambda: not chunk.exists())


@pytest.mark.parametrize("token", ["", "other-ids"])
def test_a_restore_leaves_the_disks_of_files_alone(tmp_path: Path, token: str) -> None:
    disk, backup, old = tmp_path / "disk", tmp_path / "monday.snap", tmp_path / "old"
    disk.mkdir()

    async def body(cluster: Cluster) -> None:
        address = cluster.address("a")
        cluster.file_disks = (str(disk),)
        await cluster.restart("a")
        async with cluster.client() as client:
            await client.files.write("saved", CONTENT)
        await command("snapshot", "save", backup, "--url", f"quorate://{address}")
        async with cluster.client() as client:
            await client.files.write("later", CONTENT)
        await cluster.stop("a")
        chunks = chunks_in(disk)
        assert len(chunks) == 2

        (tmp_path / "a").rename(old)
        (tmp_path / "a" / "lost+found").mkdir(parents=True)  # a new disk
        where = ("--name", "a", "--data-dir", tmp_path / "a", "--peers", f"a={address}")
        await command("snapshot", "restore", backup, *where, *(("--token", token) if token else ()))
        await cluster.start("a")
        await collect_garbage(cluster, disk)
        assert chunks_in(disk) == chunks

        await cluster.stop("a")
        shutil.rmtree(tmp_path / "a" / "files")
        (old / "files").rename(tmp_path / "a" / "files")
        await cluster.start("a")
        await collect_garbage(cluster, disk)
        assert chunks_in(disk) == chunks
        if not token:
            async with cluster.client() as client:
                assert await client.files.read("saved") == CONTENT

    with_cluster(tmp_path, "a", body)


def test_a_member_with_a_new_id_keeps_the_last_copy_of_a_file(tmp_path: Path) -> None:
    """b has joined with a random id. A restore gives it the id that follows from its name."""
    backup = tmp_path / "monday.snap"

    async def body(cluster: Cluster) -> None:
        await cluster.add("b")
        async with cluster.client() as client:
            await client.files.write("saved", CONTENT)
        await command("snapshot", "save", backup, "--url", f"quorate://{cluster.address('a')}")
        await cluster.stop("ab")
        peers = ",".join(f"{name}={cluster.address(name)}" for name in "ab")
        for name in "ab":
            (tmp_path / name).rename(tmp_path / f"old-{name}")
            where = ("--name", name, "--data-dir", tmp_path / name, "--peers", peers)
            await command("snapshot", "restore", backup, *where)
        (tmp_path / "old-b" / "files").rename(tmp_path / "b" / "files")
        chunks = chunks_in(tmp_path / "b")
        await cluster.start("ab")
        await collect_garbage(cluster, tmp_path / "b")
        assert chunks_in(tmp_path / "b") == chunks != set()

    with_cluster(tmp_path, "a", body)
