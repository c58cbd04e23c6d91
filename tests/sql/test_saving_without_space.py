"""A node without space for a copy stops no backup, and its data is not called lost."""

from __future__ import annotations

import asyncio
import errno
from pathlib import Path

import apsw
import pytest
from tests.conformance.cluster import Cluster

from quorate.cli.operate.health import describe_data
from quorate.errors import DiskFull, InvalidRequest, Unavailable
from quorate.sql.client import saving, source_file
from quorate.sql.server.applying.replica import copy_from
from quorate.sql.server.reading import pins

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO])
@pytest.mark.parametrize("size", [1, 3])
def test_another_node_sends_the_database_or_only_that_is_missing(
    size: int, code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Path] = []

    def copy(source: apsw.Connection, target: str) -> int:
        asked.append(Path(target).parent)
        if asked[-1] == asked[0]:
            raise OSError(code, "the first node's disk takes no copy")
        return copy_from(source, target)

    monkeypatch.setattr(pins, "copy_from", copy)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, backups = client.database("shop"), client.backups(tmp_path)
            await database.execute("CREATE TABLE t(x)")
            await asyncio.sleep(2)  # virtual time, until all nodes have their copies
            if size == 1:
                with pytest.raises(Unavailable, match=r"incomplete.*'shop' on "):
                    await backups.save()
                assert len(await backups.list()) == 1
            else:
                assert not (await backups.save()).missing
            assert not (await cluster.store(client).health()).problems

    Cluster(size).run(test)


def test_a_full_disk_of_the_client_ends_the_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(*_: object) -> None:
        raise DiskFull("no space left in TMPDIR")

    monkeypatch.setattr(saving._NewFile, "write", write)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(x)")
            with pytest.raises(DiskFull, match="TMPDIR"):
                await client.backups(tmp_path).save()

    Cluster(1).run(test)


def test_a_failed_restore_names_the_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check(_: str, title: str, **__: bool) -> None:
        raise InvalidRequest(f"{title} is damaged")

    monkeypatch.setattr(source_file, "check_file", check)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(x)")
            await client.backups(tmp_path).save()
            with pytest.raises(InvalidRequest, match="'shop' can't be restored: its file is"):
                await client.backups(tmp_path).restore_database("shop", replace=True)

    Cluster(1).run(test)


@pytest.mark.parametrize("size", [1, 3])
def test_data_on_full_disks_is_shown_as_read_only(size: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(x)")
            await client.files.write("bucket/a", b"x" * 100_000)
            await asyncio.sleep(2)  # virtual time, until all nodes have their copies
            for node in cluster.nodes:
                node.files.capacity = node.files.used
            await asyncio.sleep(30)
            lines = list(describe_data(await cluster.store(client).health()))
            assert {"databases: 1, 1 READ-ONLY", "files: 1, 1 READ-ONLY"} <= set(lines)
            assert any("'shop': no writes are possible, because the disk" in x for x in lines)
            for advice in ("--drop", "--replace", "--recover", "copies that are needed"):
                assert advice not in "\n".join(lines)

    Cluster(size).run(test)
