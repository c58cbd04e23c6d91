"""A database that nobody uses takes no thread and no open file, and is created without a wait."""

from __future__ import annotations

import asyncio
import errno
from contextlib import closing
from pathlib import Path

import apsw
import pytest
from tests.conformance.cluster import Cluster
from tests.sql.test_checks import ROWS, rows_of, stock
from tests.sql.test_drawn_files import copies_of

from quorate.sql.server.copies import group_replica
from quorate.sql.server.copies.group_replica import TICK_SECONDS

pytestmark = pytest.mark.slow

IDLE = 4 * TICK_SECONDS


def open_files(cluster: Cluster) -> list[str]:
    paths = set(map(str, copies_of(cluster)))
    return [each.filename for each in apsw.connections() if each.filename in paths]


def test_an_idle_database_closes_its_files_and_opens_them_again() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            assert open_files(cluster)
            await asyncio.sleep(IDLE)
            assert not open_files(cluster)
            assert not (await cluster.store(client).health()).problems
            for node in cluster.nodes:
                node.kill()
                node.start()
            await cluster.replicated(client)
            assert not open_files(cluster)
            await database.execute("DELETE FROM stock WHERE fruit = 'pears'")
            await asyncio.sleep(IDLE)
            assert list(map(rows_of, copies_of(cluster))) == [ROWS[:1]] * 3

    Cluster().run(test)


def test_a_silent_transaction_and_a_stream_keep_it_open() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            async with database.transaction() as transaction:
                await transaction.executemany(
                    "INSERT INTO stock VALUES (?, 0)", [(each,) for each in range(5000)]
                )
                await asyncio.sleep(IDLE)
            count = 0
            async for batch in database.batches("SELECT * FROM stock"):
                count += len(batch)
                await asyncio.sleep(IDLE)
            assert count == 5002

    Cluster().run(test)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("harm", ["empty", "gone", "another's", "state", "base"])
def test_a_file_that_is_not_the_one_that_was_closed_is_replaced(
    harm: str, *, restarts: bool
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            other = client.database("other")
            await other.execute("CREATE TABLE stock(fruit, number)")
            await other.execute("INSERT INTO stock VALUES ('not ours', 1)")
            others = copies_of(cluster)
            database = await stock(client)
            await asyncio.sleep(IDLE)
            place = [node.address for node in cluster.nodes].index((await database.about()).leader)
            path = copies_of(cluster)[place]
            if harm == "gone":
                path.unlink()
            elif harm == "state":
                with closing(apsw.Connection(str(path))) as file:
                    file.execute("UPDATE sqlite_quorate SET value = x'c1' WHERE key = 0")
            elif harm == "base":
                path.with_name(f"{path.name}-base").write_bytes(b"")
            else:
                path.write_bytes(b"" if harm == "empty" else others[place].read_bytes())
            if restarts:
                cluster.nodes[place].kill()
                cluster.nodes[place].start()
            assert list(map(tuple, await database.execute("SELECT * FROM stock"))) == ROWS
            await asyncio.sleep(IDLE)
            await cluster.replicated(client)
            assert list(map(rows_of, copies_of(cluster))) == [ROWS] * 3
            assert path not in copies_of(cluster)

    Cluster().run(test)


def test_a_checkpoint_that_fails_ends_no_node(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            monkeypatch.setattr(group_replica.Replica, "_checkpoint", fail)
            monkeypatch.setattr(group_replica.Replica, "shorten_log", lambda _: None)
            for _ in range(20):
                await database.execute("UPDATE stock SET number = number + 1")
            assert not (await cluster.store(client).health()).problems

    Cluster(snapshot_entries=5).run(test)


def test_a_copy_that_lacks_a_descriptor_for_a_while_catches_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            await asyncio.sleep(IDLE)
            before, replica = copies_of(cluster), group_replica.Replica

            def fail_on_first_node(path: str, *others: object) -> object:
                if Path(path) == before[0]:
                    raise OSError(24, "Too many open files")
                return replica(path, *others)

            with monkeypatch.context() as patch:
                patch.setattr(group_replica, "Replica", fail_on_first_node)
                await database.execute("DELETE FROM stock")
                await asyncio.sleep(1)
                (problem,) = (await cluster.store(client).health()).problems
                assert "Too many open files" in problem.text
            await cluster.replicated(client)
            await asyncio.sleep(1)
            assert copies_of(cluster) == before
            assert list(map(rows_of, before)) == [[]] * 3

    Cluster().run(test)


def test_a_new_database_waits_for_no_election_timeout() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await stock(client)
            clock = asyncio.get_running_loop().time  # it is virtual
            for number in range(6):
                began = clock()
                await client.database(f"new{number}").execute("CREATE TABLE t(x)")
                assert clock() - began < 0.1

    Cluster().run(test)
