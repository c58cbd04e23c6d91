"""Every kind of data can be deleted from full disks, and the nodes then recover by themselves."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.system import ordinary_user, small_disks
from tests.system.stopped_nodes import stopped
from tests.system.workloads import until

from quorate import AsyncClient, QuorateError
from quorate.errors import DiskFull
from quorate.local_cluster import LocalCluster, LocalNode
from quorate.node.disk.reserve import RESERVE
from quorate.runtime.real.lmdb_table import LmdbTable

pytestmark = [
    pytest.mark.system,
    pytest.mark.root,
    pytest.mark.slow,
    pytest.mark.skipif(not small_disks.mountable(), reason="only root may mount"),
]
VALUE = os.urandom(500_000)
WRITES_MAX = 600


class Kind(NamedTuple):
    add: Callable[[AsyncClient, int], Awaitable[object]]
    delete: Callable[[AsyncClient], Awaitable[object]]


async def delete_keys(client: AsyncClient) -> None:
    await client.store.delete_range(b"big/", b"big0")
    await client.store.compact((await client.store.commit()).revision)


async def delete_entries(client: AsyncClient) -> None:
    for number in range(WRITES_MAX):
        await client.map("big").delete(number)


async def insert(client: AsyncClient, _: int) -> None:
    await client.database("big").batch(
        ["CREATE TABLE IF NOT EXISTS t(x)", ("INSERT INTO t VALUES (?)", [VALUE])]
    )


async def drop_database(client: AsyncClient) -> None:
    await client.database("big").execute("DELETE FROM t WHERE rowid = 1")
    await client.database("big").drop()


KINDS = {
    "keys": Kind(lambda client, number: client.kv.put(f"big/{number}", VALUE), delete_keys),
    "maps": Kind(lambda client, number: client.map("big").put(number, VALUE), delete_entries),
    "databases": Kind(insert, drop_database),
    "files": Kind(
        lambda client, number: client.files.write(f"big/{number}", VALUE),
        lambda client: client.files.drop("big"),
    ),
}


@pytest.fixture(params=[1, 3], ids=["alone", "three"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = ordinary_user.drop_root(LocalCluster(tmp_path / "cluster", request.param, 0))
    mounted = []
    try:
        for number, node in enumerate(cluster.nodes):
            try:
                small_disks.mount(node.directory, f"size={200 + 3 * number}m,mode=0700")
            except subprocess.CalledProcessError as error:
                pytest.skip(f"nothing can be mounted here: {error.stderr.decode().strip()}")
            mounted.append(node)
            (node.directory / "log.jsonl").symlink_to(tmp_path / f"log-{number}.jsonl")
            node.start()
        asyncio.run(cluster.ready())
        yield cluster
    finally:
        for node in mounted:
            node.kill()
            small_disks.unmount(node.directory)


def fill_all_but_the_reserve(node: LocalNode) -> None:
    """Fill a node's disk while it is stopped. Else it may release its reserve to the filler."""
    with stopped(node):
        small_disks.fill(node.directory)


async def are_healthy(cluster: LocalCluster, *, healthy: bool) -> bool:
    statuses = [await node.status() for node in cluster.nodes]
    return all(each is not None and each.healthy == healthy for each in statuses)


async def until_recovered(cluster: LocalCluster) -> None:
    try:
        await until(lambda: are_healthy(cluster, healthy=True), seconds=30)
    except TimeoutError as error:
        for node in cluster.nodes:  # their disks are gone after the test
            free = shutil.disk_usage(node.directory).free
            error.add_note(f"{node.name} has {free} bytes free: {await node.status()}")
            files = (each for each in node.directory.rglob("*") if each.is_file())
            error.add_note(str({each.name: each.stat().st_size for each in files}))
            error.add_note((node.directory / "log.jsonl").read_text()[-1500:])
        raise


@pytest.mark.parametrize("name", KINDS)
def test_data_is_deleted_after_a_restart_on_full_disks(cluster: LocalCluster, name: str) -> None:
    kind = KINDS[name]

    async def body() -> None:
        async with AsyncClient(cluster.url, timeout=10) as client:
            for number in range(WRITES_MAX):
                try:
                    await kind.add(client, number)
                except QuorateError:
                    # A node may get space back by cutting its log, and take more.
                    if name == "files" or not await are_healthy(cluster, healthy=True):
                        break
            else:
                pytest.fail("the disks did not get full")
            if name == "files":  # they leave space for the log, which others take here
                for node in cluster.nodes:
                    fill_all_but_the_reserve(node)
                await until(lambda: are_healthy(cluster, healthy=False))
        for node in cluster.nodes:
            node.kill()
            node.start()
        async with AsyncClient(cluster.url, timeout=30) as client:
            await kind.delete(client)
            await until_recovered(cluster)

            async def takes_writes() -> bool:
                with suppress(DiskFull):
                    await kind.add(client, 0)
                    return True
                return False

            await until(takes_writes)

    asyncio.run(body())


def test_old_segments_are_deleted_although_no_snapshot_fits(cluster: LocalCluster) -> None:
    """The store's first few entries keep all later segments, which a map has filled."""

    async def body() -> None:
        async with AsyncClient(cluster.url, timeout=30) as client:
            await client.kv.put("kept", "1")
            for number in range(110):
                await client.map("big").put(number, VALUE)
        for node in cluster.nodes:
            node.kill()
            os.truncate(node.directory / RESERVE, 0)
            small_disks.fill(node.directory)
            node.start()
        async with AsyncClient(cluster.url, timeout=30) as client:
            for number in range(1, 110):
                await client.map("big").delete(number)
            await until_recovered(cluster)
        for node in cluster.nodes:
            node.kill()
            node.start()
        async with AsyncClient(cluster.url, timeout=30) as client:
            assert await client.kv.get("kept")
            assert await client.map("big").get(0) == VALUE

    asyncio.run(body())


def test_a_write_that_does_not_fit_into_a_table_takes_no_space(tmp_path: Path) -> None:
    small_disks.mount(tmp_path, "size=4m")
    try:
        with closing(LmdbTable(f"{tmp_path}/table")) as table:
            table.write([(b"before", VALUE)])
            free = shutil.disk_usage(tmp_path).free
            with pytest.raises(DiskFull):
                table.write([(b"%d" % number, VALUE) for number in range(10)])
            assert shutil.disk_usage(tmp_path).free == free
            table.write([(b"later", VALUE)])
        with closing(LmdbTable(f"{tmp_path}/table")) as table:
            assert table.scan(b"", b"z", 20) == [(b"before", VALUE), (b"later", VALUE)]
    finally:
        small_disks.unmount(tmp_path)
