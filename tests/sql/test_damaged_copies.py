"""Damage is never served, copied or saved. Good copies replace it, and the last one stays."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import apsw
import pytest
from tests.conformance.cluster import Cluster, until
from tests.seeds import rest_in_soak
from tests.sql.test_drawn_files import content, copies_of
from tests.sql.test_replacing import holders
from tests.sql.test_replicas import sync

from quorate import AsyncClient
from quorate.errors import StatementFailed, Unavailable
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.local_disk import LocalDisk
from quorate.sql.client.database import Database
from quorate.sql.entry import ENTRY_FORMAT, Chunk, Entry, encode_entry
from quorate.sql.plain_file import find_damage
from quorate.sql.server.applying.replica import (
    Replica,
    copy_with_spool,
    file_in,
    read_parts,
    write_copy,
)
from quorate.sql.server.applying.spool import SPOOL
from quorate.sql.server.copies import checksums
from quorate.sql.server.copies.checked_copy import CopyDamaged, write_checked
from quorate.sql.server.copies.checksums import (
    SEAL,
    SUMS,
    add_checksums,
    connect,
    has_checksums,
    lacks_checksums,
)
from quorate.sql.server.copies.group_replica import DatabaseReplica
from quorate.sql.server.hosted import Databases

pytestmark = pytest.mark.slow


@pytest.fixture
def original(tmp_path: Path) -> Path:
    """A file with an index, and with a row that violates a check."""
    with closing(apsw.Connection(str(tmp_path / "original.db"))) as file:
        file.pragma("ignore_check_constraints", value=True)
        file.execute("CREATE TABLE t(x TEXT UNIQUE CHECK (x != 'row-007'), y)")
        file.execute("CREATE TABLE numbered(id INTEGER PRIMARY KEY AUTOINCREMENT)")
        file.executemany(
            "INSERT INTO t VALUES (?, zeroblob(200))", [(f"row-{n:03}",) for n in range(200)]
        )
    return tmp_path / "original.db"


def damage(node: SimulatedNode, kind: str) -> None:
    assert node.node is not None
    (copy,) = node.node.service(Databases).all.hosted.values()
    with Path(copy.replica.path).open("r+b") as file:
        at = file.read().index(b"row-100" + bytes(100))
        file.seek(at // 4096 * 4096 if kind == "page" else at)
        file.write(bytes(4096) if kind == "page" else b"x")


@pytest.mark.parametrize(("count", "kind"), [(1, "page"), (1, "index"), (2, "page")])
@pytest.mark.parametrize("way", ["save", "backup"])
def test_a_good_copy_is_saved_and_replaces_the_damaged_ones(
    original: Path, tmp_path: Path, count: int, kind: str, way: str
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, backups = client.database("shop"), client.backups(tmp_path / "backups")
            await database.load(original)
            await database.execute("DELETE FROM numbered")  # the client learns who leads
            await asyncio.sleep(2)  # virtual time, until all nodes have their copies
            for node in (await holders(cluster, database))[:count]:
                damage(node, kind)
            if way == "backup":
                assert not (await backups.save()).missing
            else:
                await database.save(tmp_path / "saved.db")
                assert content(tmp_path / "saved.db") == content(original)
            await asyncio.sleep(30)
            assert not (await cluster.store(client).health()).problems
            assert [find_damage(str(each), indexes=True) for each in copies_of(cluster)] == [""] * 3
            if way == "backup":
                await backups.restore_database("shop", replace=True)
                await database.save(tmp_path / "saved.db")
                assert content(tmp_path / "saved.db") == content(original)

    Cluster(3).run(test)


@pytest.mark.parametrize("size", [1, 3])
def test_without_a_good_copy_nothing_is_saved_and_the_last_one_stays(
    original: Path, tmp_path: Path, size: int
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = client.database("shop")
            await database.load(original)
            await asyncio.sleep(2)  # virtual time, until all nodes have their copies
            for node in cluster.nodes:
                damage(node, "page")
            with pytest.raises(Unavailable, match=r"incomplete.*shop.*damaged"):
                await client.backups(tmp_path / "backups").save()
            await asyncio.sleep(30)
            with pytest.raises(StatementFailed, match="damaged"):
                await database.save(tmp_path / "saved.db")
            assert not (tmp_path / "saved.db").exists()
            problems = (await cluster.store(client).health()).problems
            assert any("damaged" in each.text and each.unavailable for each in problems)
            assert list(await database.execute("SELECT length(y) FROM t LIMIT 1")) == [(200,)]
            await database.load(original, replace=True)
            await database.save(tmp_path / "saved.db")

    Cluster(size).run(test)


PAGE = 4096
ROWS = [(number, f"EUR {number:04}" * 20) for number in range(100)]
Harm = Callable[[Path, Random], None]


def flip(path: Path, offset: int, bit: int = 0) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 1 << bit]))


def flip_in(suffix: str, end: int | None = None) -> Harm:
    def harm(path: Path, rng: Random) -> None:
        path = Path(f"{path}{suffix}")
        flip(path, rng.randrange(end or path.stat().st_size), rng.randrange(8))

    return harm


def flip_value(path: Path, _: Random) -> None:
    flip(path, path.read_bytes().index(b"EUR 0050") + 4)


def misplace_page(path: Path, _: Random) -> None:
    content = bytearray(path.read_bytes())
    one, other = (content.index(each) // PAGE * PAGE for each in (b"EUR 0020", b"EUR 0080"))
    content[one : one + PAGE] = content[other : other + PAGE]
    path.write_bytes(content)


def cut(path: Path, _: Random) -> None:
    path.write_bytes(path.read_bytes()[:-PAGE])


HARMS: dict[str, Harm] = {
    "value": flip_value,
    "misplaced page": misplace_page,
    "cut": cut,
    "header": flip_in("", 100),
    "anywhere": flip_in(""),
    "checksums": flip_in(SUMS),
    "position": flip_in("-base"),
}


def copy_on(node: SimulatedNode) -> DatabaseReplica:
    (copy,) = node.node.service(Databases).all.hosted.values()
    return copy.replica


async def accounts(client: AsyncClient) -> Database:
    database = client.database("bank")
    await database.execute("CREATE TABLE account(id INTEGER PRIMARY KEY, balance)")
    await database.executemany("INSERT INTO account VALUES (?, ?)", ROWS)
    return database


async def rows_in(database: Database) -> list[tuple[object, ...]]:
    return list(map(tuple, await database.execute("SELECT * FROM account")))


async def scrub(node: SimulatedNode) -> None:
    task = node.process.start(node.node.service(Databases).scrub())
    while not task.done():  # noqa: ASYNC110  it runs in another process
        await asyncio.sleep(0.1)
    task.result()


async def assert_healed(cluster: Cluster, client: AsyncClient, node: SimulatedNode) -> None:
    log = node.node.service(Databases).host.damage

    async def is_healed() -> bool:
        return bool(log.healed_total["databases"]) and not log.report()

    await until(is_healed)
    assert not (await cluster.replicated(client)).notes
    assert [each.is_equal for each in await client.database("bank").check()] == [True] * 3


@pytest.mark.parametrize("seed", rest_in_soak(range(10), 1))
@pytest.mark.parametrize("harm", HARMS)
def test_a_leader_with_damage_serves_none_of_it_and_gets_another_copy(harm: str, seed: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await accounts(client)
            await asyncio.sleep(30)
            leader = (await holders(cluster, database))[0]
            assert copy_on(leader).service is None, "all is in the file"
            HARMS[harm](Path(copy_on(leader).path), Random(seed))
            assert await rows_in(database) == ROWS
            await scrub(leader)
            await assert_healed(cluster, client, leader)

    Cluster().run(test)


@pytest.mark.parametrize("harm", ["value", "cut", "header", "checksums", "position"])
def test_a_scrub_finds_damage_in_a_copy_that_nobody_uses(harm: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await accounts(client)
            await asyncio.sleep(30)
            follower = (await holders(cluster, database))[1]
            await scrub(follower)
            assert copy_on(follower).service is None, "a scrub wakes no intact copy"
            HARMS[harm](Path(copy_on(follower).path), Random(1))
            await scrub(follower)
            await assert_healed(cluster, client, follower)

    Cluster().run(test)


@pytest.mark.parametrize("way", ["statement", "transaction", "stream"])
def test_a_damaged_page_in_the_log_of_sqlite_reaches_no_client_and_no_other_copy(way: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await accounts(client)
            leader = (await holders(cluster, database))[0]
            await asyncio.sleep(0.1)
            flip_value(Path(f"{copy_on(leader).path}-wal"), Random())
            copy_on(leader).service._writer._shared.sqlite.release_memory()
            double = "UPDATE account SET balance = balance || balance"
            if way == "stream":
                assert [tuple(e) async for e in database.stream("SELECT * FROM account")] == ROWS
            if way == "transaction":
                await database.run(lambda transaction: transaction.execute(double))
            else:
                await database.execute(double)
            await assert_healed(cluster, client, leader)
            assert await rows_in(database) == [(key, text * 2) for key, text in ROWS]

    Cluster().run(test)


def test_a_file_that_an_earlier_release_has_written_gains_checksums() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await accounts(client)
            await asyncio.sleep(30)
            for node, path in zip(cluster.nodes, copies_of(cluster), strict=True):
                path.with_name(SEAL).unlink()
                with closing(apsw.Connection(str(path))) as file:
                    file.execute("DELETE FROM account WHERE id = 0")
                node.kill()
                node.start()
            assert await rows_in(database) == ROWS[1:]
            await asyncio.sleep(30)
            logs = [node.node.service(Databases).host.damage for node in cluster.nodes]
            assert not any(log.found_total for log in logs)
            leader = (await holders(cluster, database))[0]
            flip_value(Path(copy_on(leader).path), Random())
            assert await rows_in(database) == ROWS[1:]
            await assert_healed(cluster, client, leader)

    Cluster().run(test)


@pytest.mark.parametrize("seed", rest_in_soak(range(12), 1))
def test_a_bit_that_flips_in_the_log_of_sqlite_after_a_crash_loses_no_write(seed: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await accounts(client)
            for _ in range(seed + 8):
                await database.execute("UPDATE account SET balance = balance WHERE id = 1")
                await database.execute("REPLACE INTO account VALUES (100, random())")
            await database.execute("DELETE FROM account WHERE id = 100")
            leader = (await holders(cluster, database))[0]
            path = Path(copy_on(leader).path)
            leader.kill()
            (path,) = Path(leader.files.local.directory("")).rglob(path.name)  # noqa: ASYNC240  in virtual time
            flip_in("-wal")(path, Random(seed))
            leader.start()
            await asyncio.sleep(10)
            assert not (await cluster.replicated(client)).notes
            assert [each.is_equal for each in await database.check()] == [True] * 3
            assert await rows_in(database) == ROWS

    Cluster(snapshot_entries=5).run(test)


def test_a_damaged_spool_is_not_copied_to_another_node(tmp_path: Path) -> None:
    path = str(tmp_path / "copy.db")
    with closing(Replica(path, sync)) as replica:
        replica.apply([(1, encode_entry(Entry(ENTRY_FORMAT, 0, 0, (), ())))])
        replica.spool(2, Chunk(0, b"first"))
        replica.spool(3, Chunk(1, b"second"))
        assert not replica.verify_rest()
        flip(Path(path + SPOOL), Path(path + SPOOL).stat().st_size - 1)
        assert SPOOL in replica.verify_rest()
        with pytest.raises(CopyDamaged):
            write_checked(partial(copy_with_spool, path, index=3), path + "2", indexes=False)


@pytest.mark.parametrize("first", [apsw.SQLITE_OPEN_READWRITE, apsw.SQLITE_OPEN_READONLY])
def test_each_file_of_an_open_copy_is_under_checksums(tmp_path: Path, first: int) -> None:
    path = str(tmp_path / "copy.db")
    Replica(path, sync).close()
    add_checksums(path, sync)
    with closing(connect(path, first)) as reader:
        assert not reader.table_exists("main", "t")
        with closing(connect(path)) as writer:
            writer.execute("CREATE TABLE t(x); INSERT INTO t VALUES (1)")
            assert list(reader.execute("SELECT x FROM t")) == [(1,)]
            assert reader.readonly("main") == (first == apsw.SQLITE_OPEN_READONLY)
            names = {each.name for each in tmp_path.iterdir()}
    assert names == {"copy.db", "copy.db-wal", "copy.db-sums", SEAL}


def test_a_simulated_power_cut_keeps_the_log_of_a_copy_as_far_as_it_is_checkpointed() -> None:
    disk = LocalDisk()
    path = disk.directory("/copy.db")
    Replica(path, sync).close()
    add_checksums(path, sync)
    file = connect(path)
    file.pragma("synchronous", "normal")
    file.execute("CREATE TABLE t(a); INSERT INTO t VALUES (zeroblob(50000))")
    file.wal_checkpoint()
    size = Path(f"{path}-wal").stat().st_size
    disk.take_over(lambda: False)
    assert Path(disk.directory("/copy.db-wal")).stat().st_size == size


@pytest.mark.parametrize(("lost", "restarts"), [(SUMS, False), (SUMS, True), (SEAL, False)])
def test_a_copy_that_loses_a_file_of_its_checksums_serves_no_damage(
    lost: str, *, restarts: bool
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await accounts(client)
            await asyncio.sleep(30)
            leader = (await holders(cluster, database))[0]
            path = Path(copy_on(leader).path)
            flip_value(path, Random())
            path.with_name(path.name + SUMS if lost == SUMS else SEAL).unlink()
            if restarts:
                leader.kill()
                leader.start()
                await asyncio.sleep(1)
            assert await rows_in(database) == ROWS
            await assert_healed(cluster, client, leader)

    Cluster().run(test)


def test_the_only_copy_gets_new_checksums_when_the_operator_deletes_the_marker() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, (node,) = await accounts(client), cluster.nodes
            await asyncio.sleep(30)
            Path(copy_on(node).path + SUMS).unlink()  # noqa: ASYNC240  in virtual time
            node.kill()
            node.start()
            await asyncio.sleep(30)
            assert any(SEAL in e.text for e in (await cluster.store(client).health()).problems)
            (marker,) = Path(node.files.local.directory("")).rglob(SEAL)  # noqa: ASYNC240  the same
            marker.unlink()
            node.kill()
            node.start()
            assert await rows_in(database) == ROWS

    Cluster(1).run(test)


@pytest.mark.parametrize("way", ["first checksums", "copy from the leader"])
def test_no_crash_makes_a_file_look_as_if_it_had_lost_its_checksums(
    tmp_path: Path, way: str
) -> None:
    old, crashes = file_in(str(tmp_path), 0), []

    def crash(_: str) -> None:
        crashes.append(lacks_checksums(str(max(tmp_path.glob("*.db")))))

    Replica(old, sync).close()
    add_checksums(old, crash)
    if way == "copy from the leader":
        write_copy(file_in(str(tmp_path), 1), read_parts(old), crash)
    assert set(crashes) == {False}
    assert has_checksums(str(max(tmp_path.glob("*.db"))))


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_large_write_that_the_disk_of_the_leader_refuses_is_done_by_another_node(
    monkeypatch: pytest.MonkeyPatch, *, in_transaction: bool
) -> None:
    """SQLite writes it to the file before the commit, since its cache is too small."""
    large, write = "INSERT INTO account VALUES (-1, randomblob(5000000))", checksums._write_all

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            database = await accounts(client)
            path = copy_on((await holders(cluster, database))[0]).path

            def write_or_fail(descriptor: int, content: bytes, offset: int) -> None:
                if str(Path(f"/proc/self/fd/{descriptor}").readlink()).startswith(path):
                    raise checksums._for_sqlite(OSError(errno.EIO, "Input/output error"))
                write(descriptor, content, offset)

            monkeypatch.setattr(checksums, "_write_all", write_or_fail)
            if in_transaction:
                await database.run(lambda each: each.execute(large))
            else:
                await database.execute(large)
            assert len(await rows_in(database)) == len(ROWS) + 1

    Cluster().run(test)
