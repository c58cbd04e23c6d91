"""Loads, snapshots and recoveries of whole databases, in a simulated cluster with faults."""

from __future__ import annotations

import asyncio
from contextlib import closing
from itertools import product
from pathlib import Path

import apsw
import pytest
from tests.conformance.cluster import ROOT, Cluster, until, within
from tests.sql.test_drawn_files import content, copies_of

from quorate import Access, AsyncClient, Credentials, Permission
from quorate.errors import Compacted, InvalidRequest, PermissionDenied, StatementFailed, Unavailable
from quorate.hosting.groups.catalogue import decode_catalogue
from quorate.simulation.cluster import SimulatedNode
from quorate.sql.client.database import Database
from quorate.sql.client.loading import PART_BYTES, Load

pytestmark = pytest.mark.slow


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """A file of two parts."""
    with closing(apsw.Connection(str(tmp_path / "new.db"))) as new:
        new.execute("CREATE TABLE t(x TEXT PRIMARY KEY); INSERT INTO t VALUES ('new')")
        new.execute("CREATE TABLE large(x); INSERT INTO large VALUES (zeroblob(?))", [PART_BYTES])
    return tmp_path / "new.db"


async def old_database(client: AsyncClient, name: str = "shop") -> Database:
    database = client.database(name)
    await database.batch(["CREATE TABLE t(x TEXT PRIMARY KEY)", "INSERT INTO t VALUES ('old')"])
    return database


async def values(database: Database) -> list[str]:
    return [x for (x,) in await database.execute("SELECT x FROM t ORDER BY x")]


def saved_values(path: Path) -> list[object]:
    with closing(apsw.Connection(str(path))) as saved:
        return [x for (x,) in saved.execute("SELECT x FROM t ORDER BY x")]


async def holders(cluster: Cluster, database: Database) -> list[SimulatedNode]:
    """Return the nodes of a database, its leader first."""
    about = await database.about()
    assert about is not None
    nodes = [node for node in cluster.nodes if node.address in about.nodes]
    return sorted(nodes, key=lambda node: node.address != about.leader)


def stop(*nodes: SimulatedNode) -> None:
    for node in nodes:
        node.wanted = False
        node.kill()


def start(*nodes: SimulatedNode) -> None:
    for node in nodes:
        node.wanted = True
        node.start()


def seeds_of(node: SimulatedNode) -> list[Path]:
    assert node.process is not None
    return list(Path(node.process.ports.local.directory("")).rglob("seed*"))


def test_users_of_a_replaced_database_are_told(file: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as other:
            database, used = await old_database(client), other.database("shop")
            await database.set_copies(2)
            position, transaction = await used.position(), used.transaction()
            await transaction.execute("INSERT INTO t VALUES ('open')")
            assert await database.load(file, replace=True) == 2
            with pytest.raises(StatementFailed, match="rolled back"):
                await transaction.commit()
            with pytest.raises(Compacted):
                await anext(used.changes(since=position))
            position = await used.position()
            await used.execute("INSERT INTO t VALUES ('later')")
            assert (await anext(used.changes(since=position))).after == {"x": "later"}
            assert await values(database) == ["later", "new"]
            assert [each.own_copies for each in await client.databases()] == [2]

    Cluster().run(test)


@pytest.mark.parametrize("victim", range(3))
def test_a_node_that_is_lost_during_a_load_gets_its_copy_later(victim: int, file: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, node = await old_database(client), cluster.nodes[victim]
            await database.load(
                file, replace=True, on_progress=lambda *_: stop(node) if node.wanted else None
            )
            await database.execute("INSERT INTO t VALUES ('later')")
            start(node)
            await cluster.replicated(client)
            await asyncio.sleep(1)
            first, *others = map(content, copies_of(cluster))
            assert others == [first, first]
            assert await values(database) == ["later", "new"]
            assert not seeds_of(node)

    Cluster().run(test)


def test_a_load_survives_a_restart_of_all_nodes_right_after_it(file: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").load(file)
            nodes = cluster.nodes
            stop(*nodes)
            start(*nodes)
            assert await values(client.database("shop")) == ["new"]
            await client.database("shop").set_copies(5)

            async def has_grown() -> bool:
                return len(copies_of(cluster)) == 5

            await until(has_grown)
            await cluster.replicated(client)
            assert [saved_values(each) for each in copies_of(cluster)] == [["new"]] * 5

    Cluster(5, copies=3).run(test)


def test_a_load_that_reaches_no_majority_leaves_the_old_content(file: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, lost = await old_database(client), cluster.nodes[:2]
            with pytest.raises(Unavailable, match="shop is unchanged"):
                await database.load(file, replace=True, on_progress=lambda *_: stop(*lost))
            (survivor,) = cluster.nodes
            start(*lost)
            assert await values(database) == ["old"]

            async def is_staged() -> bool:
                assert survivor.node is not None
                _, encoded = survivor.node.machine.system("databases") or (0, b"")
                return bool(decode_catalogue(encoded).staged)

            async def is_clean() -> bool:
                return not seeds_of(survivor) and not await is_staged()

            await until(is_clean)
            assert await values(database) == ["old"]

    Cluster().run(test)


def test_a_load_does_not_replace_what_was_written_meanwhile(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            upload = Load.upload

            async def upload_and_write(*arguments) -> None:
                await upload(*arguments)
                await old_database(client)

            monkeypatch.setattr(Load, "upload", upload_and_write)
            with pytest.raises(InvalidRequest, match=r"already has tables|in the meantime"):
                await client.database("shop").load(file)
            assert await values(client.database("shop")) == ["old"]

    Cluster().run(test)


def test_loads_of_several_databases_may_run_together(file: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            databases = [client.database(name) for name in "abcd"]
            await asyncio.gather(*(each.load(file) for each in databases))
            await databases[0].execute("DELETE FROM t")
            assert [await values(each) for each in databases] == [[], ["new"], ["new"], ["new"]]

    Cluster().run(test)


def test_a_snapshot_keeps_its_state_until_it_is_saved(file: Path, tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            with pytest.raises(InvalidRequest, match="there is no database"):
                await client.database("shop").snapshot()
            database = await old_database(client)
            async with database.transaction() as transaction:
                await transaction.execute("INSERT INTO t VALUES ('prepared')")
                await transaction.prepare("it")
            undecided = await database.snapshot()
            await database.commit_prepared("it")
            decided, again = await database.snapshot(), await database.snapshot()
            await database.load(file, replace=True)
            await asyncio.sleep(400)
            for name, snapshot in (("1", undecided), ("2", decided), ("3", again)):
                await snapshot.save(tmp_path / name)
                await snapshot.close()
            assert (tmp_path / "2").read_bytes() == (tmp_path / "3").read_bytes()
            assert saved_values(tmp_path / "1") == ["old"]
            assert saved_values(tmp_path / "2") == ["old", "prepared"]

    Cluster().run(test)


def test_snapshots_share_connections_and_end_with_their_client_or_node(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await old_database(client)
            await database.snapshot()
            files, connections = len(apsw.connections()), cluster.connections
            async with cluster.client() as other:
                with within(1):
                    await asyncio.gather(*(other.database("shop").snapshot() for _ in range(50)))
                assert cluster.connections <= 2 * connections
            await asyncio.sleep(1)
            assert len(apsw.connections()) <= files
            snapshot = await database.snapshot()
            stop((await holders(cluster, database))[0])
            with pytest.raises(Unavailable):
                await snapshot.save(tmp_path / "lost.db")
            await snapshot.close()

    Cluster().run(test)


def test_a_database_comes_back_from_its_best_copy() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await old_database(client)
            with pytest.raises(InvalidRequest, match="has a majority"):
                await database.recover(force=True)
            first, second, survivor = await holders(cluster, database)
            stop(second)
            async with database.transaction() as transaction:
                await transaction.execute("INSERT INTO t VALUES ('prepared')")
                await transaction.prepare("it")
            stop(first)  # before the survivor hears that the entry is committed
            await asyncio.sleep(10)
            problems = (await cluster.store(client).health()).problems
            assert any("quorate database recover shop" in each.text for each in problems)
            plan = await database.recover()
            assert (plan.source, plan.is_done) == (survivor.address, False)
            assert set(plan.lost) == {first.address, second.address}
            assert (await database.recover(force=True)).is_done
            await database.commit_prepared("it")
            start(first, second)
            await cluster.replicated(client)
            await asyncio.sleep(1)
            assert [saved_values(each) for each in copies_of(cluster)] == [["old", "prepared"]] * 3

    Cluster(5, copies=3).run(test)


def test_old_copies_that_return_before_they_hear_of_the_store_serve_nothing(file: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await old_database(client)
            lost = (await holders(cluster, database))[:2]
            others = [node for node in cluster.nodes if node not in lost]
            for _ in range(3):  # so that their logs say that the old catalogue is committed
                await client.store.put(b"later", b"")
                await asyncio.sleep(1)
            stop(*lost)
            await database.load(file, replace=True)
            cluster.freeze(*others, seconds=4)
            start(*lost)
            await asyncio.sleep(3)  # they elect a leader for the old database
            url = f"quorate://{lost[0].address}"
            async with AsyncClient(url, ports=cluster.process.ports) as other:
                await other.database("shop").execute("INSERT INTO t VALUES ('later')")
            assert await values(database) == ["later", "new"]

    Cluster(5, copies=3).run(test)


def test_a_reader_may_take_a_snapshot_but_not_load_or_recover(file: Path, tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="secret")
        async with cluster.client(login=ROOT) as root, cluster.client(login=ann) as client:
            await old_database(root)
            await root.accounts.add_user(ann.user, ann.password)
            await root.accounts.add_role("readers")
            await root.accounts.grant_permission(
                "readers", Permission.on_prefix("databases/shop/", Access.READ)
            )
            await root.accounts.grant_role(ann.user, "readers")
            database = client.database("shop")
            async with await database.snapshot() as snapshot:
                await snapshot.save(tmp_path / "saved.db")
            with pytest.raises(PermissionDenied):
                await database.load(file, replace=True)
            with pytest.raises(PermissionDenied):
                await database.recover(force=True)
            with pytest.raises(PermissionDenied):
                await client.database("other").snapshot()

    Cluster().run(test)


@pytest.mark.parametrize("drops", [False, True], ids=["load", "drop"])
def test_a_database_whose_nodes_take_writes_behind_a_cut_is_not_replaced(
    file: Path, *, drops: bool
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await old_database(client)
            await cluster.replicated(client)
            cut_off = (await holders(cluster, database))[:2]
            for one, other in product(cut_off, set(cluster.nodes) - set(cut_off)):
                cluster.world.network.links.block(one.name, other.name)
                cluster.world.network.links.block(other.name, one.name)
            await asyncio.sleep(5)
            with pytest.raises(Unavailable, match="cut off"):
                await (database.drop() if drops else database.load(file, replace=True))
            await database.execute("INSERT INTO t VALUES ('later')")
            cluster.world.network.links.calm()
            await cluster.replicated(client)
            assert await values(database) == ["later", "old"]

    Cluster(7, copies=3).run(test)
