"""Saves and restores beside each other, and beside programs that drop what is being read."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from threading import Event

import pytest
from sqlalchemy import create_engine, text
from tests.conformance.cluster import Cluster
from tests.conformance.kinds import Kind, every_kind
from tests.node import procedures

from quorate import Client
from quorate.backup.blocks import BlockReader
from quorate.backup.fence import Fence
from quorate.backup.records import RecordWriter
from quorate.cli.main import run
from quorate.errors import InvalidRequest, QuorateError, QuotaExceeded, Unavailable
from quorate.node.recovery import restore as restore_snapshot
from quorate.recipes.changes import wait_for_change
from quorate.runtime.real.files import RealFiles
from quorate.runtime.real.ports import RealRandomness
from quorate.sql.client.backup_part import Databases
from quorate.store.port import Limits

pytestmark = pytest.mark.slow


def stall(
    monkeypatch: pytest.MonkeyPatch,
    method: Callable[..., Awaitable[object]],
    calls: int,
    meanwhile: Callable[[], Awaitable[object]],
) -> list[bool]:
    """Run something else before a later call of a method. The result is true once that is done."""
    owner = {"read": BlockReader, "add": RecordWriter}[method.__name__]
    left, done = iter(range(calls)), []

    async def stalled(*arguments: object) -> object:
        if next(left, None) is None:
            monkeypatch.setattr(owner, method.__name__, method)
            await meanwhile()
            done.append(True)
        return await method(*arguments)

    monkeypatch.setattr(owner, method.__name__, stalled)
    return done


@every_kind
def test_a_frozen_restore_overwrites_nothing_after_a_second_one(
    kind: Kind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await kind.write(client, "thing", b"saved")
            await client.backups(tmp_path).save()

    async def restore(cluster: Cluster) -> None:
        async def second() -> None:
            await other.backups(tmp_path).restore()
            await kind.write(other, "thing", b"later")

        async with cluster.client() as client, cluster.client() as other:
            stall(monkeypatch, BlockReader.read, calls, second)
            with pytest.raises(InvalidRequest, match="took over"):
                await client.backups(tmp_path).restore()
            assert await kind.read(other, "thing") == b"later"

    Cluster(1).run(save)
    for calls in range(2):  # noqa: B007  `restore` reads it
        Cluster(1, life=2).run(restore)


def test_a_restore_that_froze_while_it_checked_its_turn_overwrites_no_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit, calls = Fence.commit, count()

    async def test(cluster: Cluster) -> None:
        async def frozen(*arguments: object) -> int:
            revision = await commit(*arguments)
            if next(calls) == 1:  # the first check is that of the drop
                await asyncio.sleep(60)  # virtual time
                await other.backups(tmp_path).restore_map("users", replace=True)
                await other.map("users").put("ann", b"later")
            return revision

        async with cluster.client() as client, cluster.client() as other:
            await client.map("users").put("ann", b"saved")
            await client.backups(tmp_path).save()
            monkeypatch.setattr(Fence, "commit", frozen)
            with pytest.raises(InvalidRequest, match="took over"):
                await client.backups(tmp_path).restore_map("users", replace=True)
            assert await other.map("users").get("ann") == b"later"

    Cluster(1).run(test)


@pytest.mark.parametrize("is_overwritten", [False, True])
def test_a_single_database_has_no_changes_of_an_open_transaction(
    tmp_path: Path, *, is_overwritten: bool
) -> None:
    def stock(name: str) -> list[tuple[str, int]]:
        return [tuple(row) for row in client.database(name).execute("SELECT * FROM stock")]

    url = f"file:{tmp_path}/store"
    shop = create_engine(f"quorate:///{url}?database=shop")
    with Client(url) as client, ExitStack() as stack:
        stack.callback(shop.dispose)
        backups = client.backups(tmp_path / "place")
        client.database("shop").execute("CREATE TABLE stock(fruit TEXT PRIMARY KEY, amount INT)")
        with client.transaction() as committed:
            committed.enlist(shop, undo=True).execute(text("INSERT INTO stock VALUES ('fig', 9)"))
        with client.transaction() as transaction:
            connection = transaction.enlist(shop, undo=True)
            for change in (
                "UPDATE stock SET amount = amount - 1",
                "INSERT INTO stock VALUES ('kiwi', 1)",
                "UPDATE stock SET amount = amount - 1",
            ):
                connection.execute(text(change))
                connection.commit()
            if is_overwritten:
                client.database("shop").execute("UPDATE stock SET amount = 100")
            backups.save()
        if is_overwritten:
            with pytest.raises(InvalidRequest, match="can't be undone"):
                backups.restore_database("shop", replace=True)
            assert stock("shop") == [("fig", 100), ("kiwi", 100)]
        else:
            assert not backups.restore_database("shop", to="saved").warnings
            assert stock("saved") == [("fig", 9)]


def test_a_map_that_is_being_restored_is_in_no_whole_backup_and_loses_no_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(cluster: Cluster) -> None:
        async def nightly() -> None:
            assert not (await cluster.store(other).health()).available
            with pytest.raises(Unavailable, match="its restore has not finished"):
                await other.backups(tmp_path).save(keep=1)
            raise TimeoutError

        async with cluster.client() as client, cluster.client() as other:
            backups, users = client.backups(tmp_path), client.map("users")
            await users.put("ann", b"1")
            await backups.save()
            # The first read checks the block, the second comes after the drop.
            stall(monkeypatch, BlockReader.read, 1, nightly)
            with pytest.raises(TimeoutError):
                await backups.restore_map("users", replace=True)
            await backups.restore_map("users", replace=True)
            assert await users.get("ann") == b"1"
            assert (await cluster.store(other).health()).available

            async def pruning() -> None:
                await other.map("users").put("ann", b"2")
                await other.backups(tmp_path).save(keep=1, full=True)

            assert not (done := stall(monkeypatch, BlockReader.read, 0, pruning))
            (first, *_) = await backups.list()
            await backups.restore_map("users", to="again", backup=first.id)
            assert (done, await client.map("again").get("ann")) == ([True], b"1")

    Cluster(1).run(test)


@pytest.mark.parametrize("refill", [False, True])
def test_a_map_that_is_dropped_during_a_save_is_not_saved_in_part(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, refill: bool
) -> None:
    async def test(cluster: Cluster) -> None:
        async def drop() -> None:
            await users.drop()
            if refill:
                await users.put("new", b"")

        async with cluster.client() as client:
            users = client.map("users")
            await asyncio.gather(*(users.put(number, b"") for number in range(200)))
            monkeypatch.setattr("quorate.dht.client.encoded_keys.PARTITIONS_AT_ONCE", 4)
            done = stall(monkeypatch, RecordWriter.add, 20, drop)
            info = await client.backups(tmp_path).save()
            assert done
            assert {each.part: each.count for each in info.contents}["maps"] == refill

    Cluster(1).run(test)


def test_a_cluster_from_a_snapshot_pushes_out_no_backup(tmp_path: Path) -> None:
    place, snapshot = tmp_path / "place", str(tmp_path / "snapshot")
    with Client(f"file:{tmp_path}/old") as client:
        old = client.backups(place).save()
    assert run(["snapshot", "save", snapshot, "--url", f"file:{tmp_path}/old"]) == 0

    async def body(cluster: procedures.Cluster) -> None:
        await cluster.lose("a")
        restore_snapshot(RealFiles(), RealRandomness(), cluster.config("a"), snapshot)
        await cluster.start("a")
        async with cluster.client() as client:
            assert (await client.backups(place).save(keep=1)).series != old.series
            assert (await client.backups(place).list())[0] == old

    procedures.with_cluster(tmp_path, "a", body)


def test_a_full_store_has_one_series_and_says_which_quota_its_restore_needs(tmp_path: Path) -> None:
    limits = Limits(quota_bytes=100_000)

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.kv.put("large", bytes(limits.quota_bytes))
            with pytest.raises(QuorateError):
                await client.kv.put("more", "")
            for _ in range(2):
                await client.backups(tmp_path).save(keep=1)
            assert len(await client.backups(tmp_path).list()) == 1

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            with pytest.raises(QuotaExceeded, match="--quota-bytes of 116"):
                await client.backups(tmp_path).restore()
            assert (await cluster.store(client).health()).available

    for test in (save, restore):
        Cluster(1, limits=limits).run(test)


@pytest.mark.root
def test_what_root_writes_to_a_place_belongs_to_its_owner(tmp_path: Path) -> None:
    place = tmp_path / "place"
    place.mkdir()
    os.chown(place, 1234, 1234)
    with Client(f"file:{tmp_path}/store") as client:
        client.backups(place).save()
    assert {each.stat().st_uid for each in place.rglob("*")} == {1234}


def test_one_client_saves_to_several_places_at_once(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(v)")
            await asyncio.gather(*(client.backups(tmp_path / str(n)).save() for n in range(8)))

    Cluster(1).run(test)


@pytest.mark.parametrize("commits", [True, False])
def test_a_transaction_with_undo_waits_for_the_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, commits: bool
) -> None:
    """It tries to end after the databases were fixed, and before the store is."""
    url, fixing = f"file:{tmp_path}/old", Databases.fixing
    outside = create_engine(f"sqlite:///{tmp_path}/any.db")
    has_changed, may_end = Event(), Event()

    def program(client: Client) -> None:
        with suppress(LookupError), client.transaction() as transaction:
            connection = transaction.enlist(outside, undo=True)
            connection.execute(text("INSERT INTO t VALUES (1)"))
            connection.commit()
            has_changed.set()
            may_end.wait()
            if not commits:
                raise LookupError

    @asynccontextmanager
    async def overtaken(self: Databases, saving: object) -> AsyncIterator[None]:
        async with fixing(self, saving):
            may_end.set()
            await asyncio.to_thread(is_waiting.wait, 60)
            yield

    async def waiting(*arguments: object) -> None:
        is_waiting.set()
        await wait_for_change(*arguments)

    is_waiting = Event()
    monkeypatch.setattr(Databases, "fixing", overtaken)
    monkeypatch.setattr("quorate.ledger.ledger.wait_for_change", waiting)
    with outside.begin() as connection:
        connection.execute(text("CREATE TABLE t(id INTEGER PRIMARY KEY)"))
    with Client(url) as client, ThreadPoolExecutor() as threads:
        running = threads.submit(program, client)
        assert has_changed.wait(60)
        info = client.backups(tmp_path / "place").save()
        running.result()
    outside.dispose()
    assert is_waiting.is_set()
    assert {each.part: each.count for each in info.contents}["transactions"] == 1
