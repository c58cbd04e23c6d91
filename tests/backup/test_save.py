"""A backup is whole or says what it lacks, stores only what is new, and harms no older one."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path
from random import Random

import pytest
from fsspec.asyn import AsyncFileSystem
from tests.conformance.cluster import Cluster

from quorate import AsyncClient, Client
from quorate.backup import blocks, repository
from quorate.backup.places import Directory
from quorate.dht.keys import PLAIN, map_prefix
from quorate.dht.server.recovery import loss_key
from quorate.errors import DiskFull, InvalidRequest, SnapshotDamaged, StorageFailed, Unavailable
from quorate.files.client.chunk_router import NodeRouter
from quorate.files.requests import ReadChunk

pytestmark = pytest.mark.slow

MEBIBYTE = 1024 * 1024


def size_of(place: Path) -> int:
    return sum(each.stat().st_size for each in (place / "packs").iterdir())


async def write_files(client: AsyncClient, seed: int, names: range = range(4)) -> None:
    for name in names:
        await client.files.write(f"d/{name}", Random(100 * seed + name).randbytes(MEBIBYTE))


def test_a_second_backup_reads_and_stores_only_what_is_new(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read, ask = [], NodeRouter.ask

    async def counting(self, node, make, **options):
        read.extend([make(0).size] if isinstance(make(0), ReadChunk) else [])
        return await ask(self, node, make, **options)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await write_files(client, 0)
            rng = Random(0)
            await asyncio.gather(
                *(client.kv.put(f"k{n}", rng.randbytes(10_000)) for n in range(600))
            )
            await client.backups(tmp_path).save()
            await client.files.rename("d", "e")
            await client.kv.delete("k3")
            monkeypatch.setattr(NodeRouter, "ask", counting)
            assert (await client.backups(tmp_path).save()).new_bytes < 1.1 * MEBIBYTE
            assert not read
            await client.files.write("e/new", bytes(MEBIBYTE))
            await client.backups(tmp_path).save()
            assert sum(read) == MEBIBYTE

    Cluster(1).run(test)


def test_keep_frees_the_space_of_old_backups_also_in_shared_packs(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups = client.backups(tmp_path)
            await write_files(client, 0, range(8))
            await backups.save(keep=2)
            for name in range(1, 8):
                await client.files.remove(f"d/{name}")
            ids = [(await backups.save(keep=2)).id for _ in range(3)]
            assert [each.id for each in await backups.list()] == ids[1:]
            assert size_of(tmp_path) < 1.1 * MEBIBYTE
            for each in ids[1:]:
                await backups.verify(each)

    Cluster(1).run(test)


def test_the_backups_of_an_empty_new_cluster_push_out_no_others(tmp_path: Path) -> None:
    async def old(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.store.put(b"quorate.backups/series", b"old")
            await client.kv.put("key", "value")
            await client.backups(tmp_path).save()

    async def new(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups = client.backups(tmp_path)
            for _ in range(2):
                await backups.save(keep=1)
            with pytest.raises(InvalidRequest, match="several clusters"):
                await backups.restore()
            first, _ = await backups.list()
            await backups.restore(first.id)
            assert await client.kv.get("key")

    Cluster(1).run(old)
    Cluster(1).run(new)


def test_files_that_are_deleted_during_a_slow_backup_are_in_it(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as program:
            await write_files(program, 0)
            await program.files.copy("d/0", "d/copy")
            put = blocks.BlockWriter.put

            async def slowly(self, block, source=b""):
                if await program.files.exists("d"):
                    await program.files.drop("d")
                    cluster.nodes[0].kill()
                    cluster.nodes[0].start()
                    await asyncio.sleep(800)
                return await put(self, block, source)

            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(blocks.BlockWriter, "put", slowly)
                await client.kv.put("first", "block")
                await client.backups(tmp_path).save()
            await client.backups(tmp_path).restore_path("d")
            assert await client.files.read("d/copy") == Random(0).randbytes(MEBIBYTE)

    Cluster(1).run(test)


def test_what_the_cluster_has_lost_is_named_and_the_rest_is_saved(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups = client.backups(tmp_path)
            good = await backups.save()
            await client.database("alone").execute("CREATE TABLE t(v)")
            await client.database("alone").set_copies(1)
            await client.files.make_directory("once")
            await client.files.set_copies("once", 1)
            for number in range(200):
                await client.files.write(f"once/{number}", b"%d" % number)
            await client.files.write("safe/file", b"1")
            await asyncio.sleep(30)
            (address,) = (await client.database("alone").about()).nodes
            next(each for each in cluster.nodes if each.address == address).kill()

            info = await backups.save(keep=1, partial=True)
            assert info.missing[0].startswith("the database 'alone'")
            assert info.missing[1].startswith("the file /once/")
            assert [each.whole for each in await backups.list()] == [True, False]
            assert (await cluster.store(client).health()).last_backup_ms == good.time_ms
            with pytest.raises(SnapshotDamaged, match="it lacks the database 'alone'"):
                await backups.verify()
            with pytest.raises(InvalidRequest, match="is incomplete"):
                await backups.restore_path("safe", to="again")
            with pytest.raises(InvalidRequest, match="so it can't replace existing ones"):
                await backups.restore_path("once", replace=True, backup=info.id)
            await backups.restore_path("safe", to="again", backup=info.id)
            assert await client.files.read("again/file") == b"1"
            await client.files.drop("once")
            with pytest.raises(Unavailable, match="is missing the database 'alone'"):
                await backups.save()

    Cluster().run(test)


def test_a_backup_that_broke_off_is_none_and_its_packs_go(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = Directory._write
    monkeypatch.setattr(blocks, "PACK_BYTES", MEBIBYTE)
    monkeypatch.setattr(repository, "SILENT_MS", 100_000)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups = client.backups(tmp_path)
            good = await backups.save()
            await write_files(client, 0)
            before = size_of(tmp_path)
            for is_killed in (False, True):
                for allowed in range(7):
                    writes = iter(range(allowed))

                    def failing(self, *arguments, writes=writes):
                        if next(writes, None) is None:
                            raise OSError(28, "No space left on device")
                        write(self, *arguments)

                    with monkeypatch.context() as patch:
                        patch.setattr(Directory, "_write", failing)
                        if is_killed:
                            patch.setattr(Directory, "_remove", lambda *_: None)
                        with pytest.raises(DiskFull):
                            await backups.save(keep=1)
                    assert await backups.list() == [good]
                    assert is_killed or size_of(tmp_path) == before
            await backups.save()
            assert size_of(tmp_path) > 8 * MEBIBYTE, "they may still be running"
            await asyncio.sleep(100)
            await backups.save()
            assert size_of(tmp_path) < 5 * MEBIBYTE
            await backups.verify()

    Cluster(1).run(test)


def test_backups_at_the_same_time_delete_nothing_of_each_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocks, "PACK_BYTES", MEBIBYTE)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as other:
            await write_files(client, 0)
            finish = blocks.BlockWriter.finish

            async def overtaken(self, *catalogue):
                monkeypatch.setattr(blocks.BlockWriter, "finish", finish)
                await other.files.drop("d")
                await other.backups(tmp_path).save(keep=1)
                return await finish(self, *catalogue)

            monkeypatch.setattr(blocks.BlockWriter, "finish", overtaken)
            slow = await client.backups(tmp_path).save()
            await client.backups(tmp_path).verify(slow.id)

    Cluster(1).run(test)


@pytest.mark.parametrize("harm", ["flip", "cut", "delete"])
def test_damage_to_any_file_is_found_and_the_next_backup_is_whole(
    tmp_path: Path, harm: str
) -> None:
    good = tmp_path / "good"

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.write("d/file", Random(0).randbytes(100_000))
            await client.kv.put("key", "value")
            await client.backups(good).save()
            for file in sorted(each for each in good.rglob("*") if each.is_file()):
                place = Path(shutil.copytree(good, tmp_path / file.name))
                harmed, data = place / file.relative_to(good), bytearray(file.read_bytes())
                data[len(data) // 2] ^= 1
                harmed.write_bytes(data if harm == "flip" else file.read_bytes()[:-1])
                if harm == "delete":
                    harmed.unlink()
                with pytest.raises(
                    (SnapshotDamaged, InvalidRequest), match=r"incomplete|no backup"
                ):
                    await client.backups(place).verify()
                assert not any(each.whole for each in await client.backups(place).list())
                await client.backups(place).save(keep=1)
                assert len(await client.backups(place).list()) == 1
                await client.backups(place).verify()

    Cluster(1).run(test)


def test_a_place_may_be_any_file_system_of_fsspec(tmp_path: Path) -> None:
    url = f"memory://{tmp_path.name}/backups"
    with Client(f"file:{tmp_path}/old") as client:
        client.files.write("d/file", b"content")
        assert client.backups(url).list() == []
        for _ in range(2):
            info = client.backups(url).save(keep=1)
    with Client(f"file:{tmp_path}/new") as client:
        assert client.backups(url).list() == [info]
        client.backups(url).verify()
        client.backups(url).restore()
        assert client.files.read("d/file") == b"content"
        (tmp_path / "file").touch()
        with pytest.raises(StorageFailed, match="can't be read"):
            client.backups(tmp_path / "file").save()


def test_a_backup_of_maps_that_a_recovery_left_incomplete_is_not_whole(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups = client.backups(tmp_path)
            await client.map("users").put("ann", b"1")
            good = await backups.save()
            await client.store.put(loss_key(map_prefix("users", PLAIN)), b"it lacks 40%")
            with pytest.raises(Unavailable, match="it lacks 40%"):
                await backups.save(keep=1)
            await backups.restore_map("users", replace=True, backup=good.id)
            await backups.save()

    Cluster(1).run(test)


def test_databases_that_come_and_go_meanwhile_spoil_no_backup(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async def churn(first: int) -> None:
            for number in range(first, first + 1_000):
                await program.database(f"d{number}").execute("CREATE TABLE t(v)")
                await program.database(f"d{number}").drop()

        async with cluster.client() as client, cluster.client() as program:
            running = asyncio.gather(churn(0), churn(1_000))
            for _ in range(10):
                await client.backups(tmp_path).save()
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    Cluster(1).run(test)


def test_a_place_that_never_answers_ends_the_call(monkeypatch: pytest.MonkeyPatch) -> None:
    class Frozen(AsyncFileSystem):
        async def _ls(self, *_: object, **__: object) -> None:
            await asyncio.Event().wait()

    monkeypatch.setattr("fsspec.core.url_to_fs", lambda _: (Frozen(), "bucket"))
    monkeypatch.setattr("quorate.backup.places.ANSWER_SECONDS", 0.05)
    with Client("memory:") as client, pytest.raises(StorageFailed, match="does not answer"):
        client.backups("frozen://bucket").list()


def test_a_wrong_clock_frees_no_blocks_of_a_running_save_and_keeps_none_for_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(repository, "SILENT_MS", 100_000)
    other, year_ms = "20200101T000000Z-abcdef", 365 * 86_400_000
    pack, mark = tmp_path / "packs" / f"{other}.0", tmp_path / "running" / other

    async def test(cluster: Cluster) -> None:
        now_ms = cluster.process.clock.wall() // 1_000_000
        cluster.process.clock.wall_offset_ns = 9 * 86_400 * 10**9
        async with cluster.client() as client:
            await client.backups(tmp_path).save()
            pack.write_bytes(b"blocks")
            for seen_ms in (now_ms, now_ms + year_ms):
                mark.write_bytes(b"%d" % seen_ms)
                await client.backups(tmp_path).save()
                assert pack.exists()
            await asyncio.sleep(101)
            await client.backups(tmp_path).save()
            assert not pack.exists()

    Cluster(1).run(test)


def test_a_restore_by_a_wrong_clock_leaves_out_no_entry_of_a_map(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.map("sessions").put("ann", b"here", ttl=3_600)
            await client.backups(tmp_path).save()
        cluster.process.clock.wall_offset_ns = 9 * 86_400 * 10**9
        async with cluster.client() as client:
            await client.backups(tmp_path).restore_map("sessions", to="again")
            assert await client.map("again").get("ann") == b"here"

    Cluster(1).run(test)


@pytest.mark.parametrize("folder", ["packs", "backups"])
def test_a_backup_that_fails_verification_is_not_the_last_one_in_the_health(
    tmp_path: Path, folder: str
) -> None:
    def harm(backup: str) -> None:
        for file in (tmp_path / folder).glob(f"{backup}*"):
            file.write_bytes(b"garbled")

    async def test(cluster: Cluster) -> None:
        async def last_after_damage_to(backup: str) -> int:
            harm(backup)
            with pytest.raises(SnapshotDamaged):
                await backups.verify(backup)
            await asyncio.sleep(1)  # virtual time, in which the health is computed again
            return (await cluster.store(client).health()).last_backup_ms

        async with cluster.client() as client:
            backups, saved = client.backups(tmp_path), []
            for _ in range(3):
                saved.append(await backups.save(full=True))
                await asyncio.sleep(5)
            first, second, third = saved
            assert await last_after_damage_to(first.id) == third.time_ms
            assert await last_after_damage_to(third.id) == second.time_ms
            assert await last_after_damage_to(second.id) == 0

    Cluster(1).run(test)
