"""A copy equals most others, or is kept and replaced. The database stays available."""

from __future__ import annotations

import asyncio
import re
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import apsw
import msgspec
import pytest
from tests.conformance.cluster import Cluster, within
from tests.sql.test_differences import NUMBERS, shrink_limits
from tests.sql.test_drawn_files import copies_of

import quorate
from quorate.errors import InvalidRequest, OutcomeUnknown, StorageFailed, Unavailable
from quorate.hosting.groups.replica import GroupLog
from quorate.sql.client.database import Database
from quorate.sql.entry import Digest
from quorate.sql.server.copies import comparison, group_replica
from quorate.sql.server.copies.checksums import connect
from quorate.sql.server.hosted import Databases

pytestmark = pytest.mark.slow

ROWS = [("apples", 10), ("pears", 3)]


def rows_of(path: Path | str) -> list[object]:
    with closing(apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as file:
        return list(file.execute("SELECT * FROM stock ORDER BY 1"))


async def stock(client: quorate.AsyncClient) -> Database:
    database = client.database("shop")
    await database.execute("CREATE TABLE stock(fruit TEXT PRIMARY KEY, number)")
    await database.executemany("INSERT INTO stock VALUES (?, ?)", ROWS)
    await asyncio.sleep(1)
    return database


async def meddle(cluster: Cluster, database: Database, followers: int, statement: str) -> list[str]:
    """Change the files of some followers, and return their addresses."""
    leader = (await database.about()).leader
    pairs = zip(cluster.nodes, copies_of(cluster), strict=True)
    chosen = [(node.address, path) for node, path in pairs if node.address != leader][:followers]
    for _, path in chosen:
        change(path, statement)
    return [address for address, _ in chosen]


async def kept_rows(cluster: Cluster, client: quorate.AsyncClient) -> list[list[object]]:
    """Wait until all copies are whole again. Return the rows of the files that the status names."""
    await asyncio.sleep(5)
    await cluster.replicated(client)
    notes = (await cluster.store(client).health()).notes
    assert all("the database 'shop'" in each for each in notes)
    return [rows_of(re.findall(r" as (\S+);", each)[0]) for each in notes]


def change(path: Path, statement: str) -> None:
    """Change a copy as a fault of its node's memory would: its checksums fit afterwards."""
    with closing(connect(str(path))) as file:
        file.execute(statement)


@pytest.mark.parametrize("leads", [False, True])
def test_equal_copies_outvote_one_which_is_replaced_and_kept(*, leads: bool) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            assert [each.is_equal for each in await database.check()] == [True] * 3
            leader = (await database.about()).leader
            pairs = zip(cluster.nodes, copies_of(cluster), strict=True)
            node, path = next(each for each in pairs if (each[0].address == leader) == leads)
            change(path, "UPDATE stock SET number = 3.0 WHERE number = 3")
            (differing,) = [each for each in await database.check() if not each.is_equal]
            assert differing.node == node.address
            assert "'stock'" in differing.finding
            assert repr(await kept_rows(cluster, client)) == "[[('apples', 10), ('pears', 3.0)]]"
            assert [each.is_equal for each in await database.check()] == [True] * 3
            assert repr(list(map(rows_of, copies_of(cluster)))) == repr([ROWS] * 3)

    Cluster().run(test)


@pytest.mark.parametrize(("size", "down"), [(2, 0), (3, 0), (3, 1)])
def test_without_a_majority_of_equal_copies_none_is_replaced_and_the_health_says_so(
    size: int, down: int, tmp_path: Path
) -> None:
    async def test(cluster: Cluster) -> None:
        async def is_reported() -> bool:
            problems = (await cluster.store(client).health()).problems
            return any("no majority of them is equal" in each.text for each in problems)

        async with cluster.client() as client:
            database = await stock(client)
            await database.save(tmp_path / "saved.db")
            for number, path in enumerate(copies_of(cluster)):
                change(path, f"UPDATE stock SET number = {number}")
            before = list(map(rows_of, copies_of(cluster)))
            for node in cluster.nodes[:down]:
                node.kill()
            findings = [each.finding for each in await database.check()]
            assert sum("none is replaced" in each for each in findings) == size - down
            for node in cluster.nodes:
                node.kill()
                node.start()
            await asyncio.sleep(60)
            assert await is_reported()
            assert list(map(rows_of, copies_of(cluster))) == before
            await database.load(tmp_path / "saved.db", replace=True)
            await cluster.replicated(client)

    Cluster(size).run(test)


def test_the_digest_of_an_earlier_release_replaces_no_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    def own_digest(self: comparison.Comparison) -> Digest | None:
        return None if self._own is None else Digest(self._index, self._own)

    monkeypatch.setattr(comparison.Comparison, "_tally", own_digest)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            await meddle(cluster, database, 2, "DELETE FROM stock")
            assert sum(each.is_equal for each in await database.check()) == 1
            await asyncio.sleep(30)
            assert sorted(map(rows_of, copies_of(cluster))) == [[], [], ROWS]

    Cluster().run(test)


def test_copies_are_compared_without_being_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparison, "SECONDS_MIN", 20)
    monkeypatch.setattr(group_replica, "ASLEEP_TICK_SECONDS", 5)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await meddle(cluster, await stock(client), 1, "DELETE FROM stock")
            await asyncio.sleep(45)
            assert await kept_rows(cluster, client) == [[]]

    Cluster().run(test)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_the_database_goes_on_when_no_follower_can_apply_a_write(
    seed: int, *, restarts: bool
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            await meddle(cluster, database, 2, "DELETE FROM stock WHERE fruit = 'apples'")
            await database.execute("UPDATE stock SET number = 0")
            await database.execute("INSERT INTO stock VALUES ('plums', 1)")
            if restarts:
                await asyncio.sleep(seed * 0.3)
                for node in cluster.nodes:
                    node.kill()
                for node in Random(seed).sample(cluster.nodes, 3):
                    node.start()
                    await asyncio.sleep(seed)
            for _ in range(20):
                assert (await database.execute("SELECT sum(number) FROM stock")).scalar() == 1
                await asyncio.sleep(0.2)
            await asyncio.sleep(30)
            health = await cluster.store(client).health()
            assert ["writes may be lost" in each.text for each in health.problems] == [True]
            kept = [re.findall(r" as (\S+);", each)[0] for each in health.notes]
            assert list(map(rows_of, kept)) == [[("pears", 3)]] * 2
            Path(kept[0]).unlink()  # noqa: ASYNC240  in virtual time
            await cluster.replicated(client)
            expected = [("apples", 0), ("pears", 0), ("plums", 1)]
            assert list(map(rows_of, copies_of(cluster))) == [expected] * 3

    Cluster().run(test)


@pytest.mark.parametrize("meddling", ["", "UPDATE stock SET number = 0", "DELETE FROM stock"])
def test_the_upgrade_finds_copies_that_changesets_left_unequal_but_not_by_rowids(
    monkeypatch: pytest.MonkeyPatch, meddling: str
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            with monkeypatch.context() as patch:
                patch.setattr(GroupLog, "may_upgrade", lambda *_: False)
                database = await stock(client)
                with pytest.raises(InvalidRequest, match="upgrade all nodes"):
                    await database.execute("SELECT rowid FROM stock")
                await meddle(cluster, database, 2, "UPDATE stock SET rowid = 9 - rowid")
                await meddle(cluster, database, 1, meddling)
            await asyncio.sleep(10)
            assert len(await kept_rows(cluster, client)) == bool(meddling)
            assert [each.is_equal for each in await database.check()] == [True] * 3
            assert (await database.execute("SELECT max(rowid) FROM stock")).scalar() == 2

    Cluster().run(test)


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(each, marks=pytest.mark.soak) for each in range(3, 30))]
)
def test_large_transactions_are_whole_or_absent_while_nodes_fail(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    shrink_limits(monkeypatch)
    rng = Random(seed)

    async def disturb(cluster: Cluster) -> None:
        for _ in range(8):
            await asyncio.sleep(rng.uniform(0, 1.5))
            nodes = rng.sample(cluster.nodes, rng.choice((1, 1, 3)))
            for node in nodes:
                rng.choice((node.kill, node.cut_power))()
            await asyncio.sleep(rng.uniform(0, 1))
            for node in nodes:
                node.start()

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            faults, committed, attempts = asyncio.ensure_future(disturb(cluster)), 0, 0
            while not faults.done():
                attempts += 1
                with suppress(Unavailable, OutcomeUnknown):
                    await database.execute(
                        f"{NUMBERS.format(300)} INSERT INTO stock SELECT ?1 || '-' || i, ?1 FROM n",
                        [1000 + attempts],
                    )
                    committed += 1
                await asyncio.sleep(0.1)
            await faults
            assert await kept_rows(cluster, client) == []
            counts = await database.execute(
                "SELECT count(*) FROM stock WHERE number > 99 GROUP BY number"
            )
            assert {row[0] for row in counts} == {300}
            assert committed <= len(list(counts)) <= attempts
            assert [each.is_equal for each in await database.check()] == [True] * 3

    Cluster(snapshot_entries=5).run(test)


def test_an_older_file_in_the_place_of_a_copy_is_replaced_before_it_can_lead() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            await asyncio.sleep(15)
            older = copies_of(cluster)[0].read_bytes()
            for _ in range(20):
                await database.execute("UPDATE stock SET number = number + 1")
            await asyncio.sleep(15)
            copies_of(cluster)[0].write_bytes(older)
            cluster.nodes[0].kill()
            cluster.nodes[0].start()
            assert await kept_rows(cluster, client) == []
            assert list(map(rows_of, copies_of(cluster))) == [[("apples", 30), ("pears", 23)]] * 3

    Cluster(snapshot_entries=5).run(test)


def test_a_follower_that_is_busy_with_a_write_sends_its_readers_to_the_leader() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            leader = (await database.about()).leader
            follower = next(each for each in cluster.nodes if each.address != leader)
            (copy,) = follower.node.service(Databases).all.hosted.values()
            copy.replica.service._applies = True
            await database.execute("DELETE FROM stock")
            url = f"quorate://{follower.address}"
            async with quorate.AsyncClient(url, ports=cluster.process.ports) as other:
                assert list(await other.database("shop").execute("SELECT * FROM stock")) == []

    Cluster().run(test)


def test_a_database_comes_back_whose_followers_an_earlier_release_has_deleted() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            leader = (await database.about()).leader
            (last,) = (each for each in cluster.nodes if each.address == leader)
            place, own = last.node.service(Databases).all.places["shop"], (cluster.id_of(last),)
            alone = {"shop": msgspec.structs.replace(place, founders=own, nodes=own)}

            def give_up(groups: Any, *, deletes: bool) -> None:
                groups.planner.edit(lambda old: old.with_places(alone), lambda _: None)
                if deletes:
                    groups.hosted[place.group]._broken(StorageFailed("an entry does not fit"))

            for node in cluster.nodes:
                groups = node.node.service(Databases).all
                node.process.loop.call_soon(partial(give_up, groups, deletes=node is not last))
            await asyncio.sleep(1)
            for node in cluster.nodes:
                node.kill()
                node.start()
            await asyncio.sleep(30)
            await cluster.replicated(client)
            assert list(map(tuple, await database.execute("SELECT * FROM stock"))) == ROWS

    Cluster().run(test)


def test_a_database_in_memory_is_checked_too() -> None:
    with quorate.Client("memory:") as client:
        with pytest.raises(InvalidRequest, match="no database"):
            client.database("shop").check()
        client.database("shop").execute("CREATE TABLE t(x)")
        assert [each.is_equal for each in client.database("shop").check()] == [True]


def test_a_check_of_a_small_database_does_not_wait_long_for_copies_that_never_vote(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That is how copies behave while they are being replaced."""

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            monkeypatch.setattr(comparison.Comparison, "count", lambda *_: None)
            with within(2 * comparison.PATIENCE_SECONDS_MIN):
                await database.check()

    Cluster().run(test)


def slow_down_digests(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Let each copy take as long for its digests as a large one does."""
    computed = comparison.Comparison._computed

    def later(*arguments: Any) -> None:
        asyncio.get_running_loop().call_later(seconds, computed, *arguments)

    monkeypatch.setattr(comparison.Comparison, "_computed", later)


@pytest.mark.parametrize("paused_at", [0, 10, 29])
@pytest.mark.parametrize("count", [1, 2])
def test_a_long_check_waits_for_nodes_that_pause(
    monkeypatch: pytest.MonkeyPatch, count: int, paused_at: int
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=20) as client:
            database = await stock(client)
            leader = (await database.about()).leader
            followers = [each for each in cluster.nodes if each.address != leader]
            slow_down_digests(monkeypatch, 30)
            check = asyncio.ensure_future(database.check())
            await asyncio.sleep(paused_at)
            cluster.freeze(*followers[:count], seconds=8)
            assert [each.finding for each in await check] == [""] * 3

    Cluster().run(test)


@pytest.mark.parametrize("fault", ["kill", "freeze"])
@pytest.mark.parametrize(("digest_seconds", "limit"), [(0, 9), (30, 45)])
def test_a_check_names_a_node_that_stays_away(
    monkeypatch: pytest.MonkeyPatch, digest_seconds: int, limit: int, fault: str
) -> None:
    """A node that was gone before costs no timeout, since a command may check many databases."""

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=10) as client:
            database = await stock(client)
            leader = (await database.about()).leader
            gone = next(each for each in cluster.nodes if each.address != leader)
            slow_down_digests(monkeypatch, digest_seconds)
            stop = gone.kill if fault == "kill" else partial(cluster.freeze, gone)
            asyncio.get_running_loop().call_later(digest_seconds - 1, stop)
            with within(limit):
                findings = {each.node: each.finding for each in await database.check()}
            assert findings.pop(gone.address) == "not compared: the node does not answer"
            assert list(findings.values()) == ["", ""]

    Cluster().run(test)


def count_calls(monkeypatch: pytest.MonkeyPatch, name: str) -> list[object]:
    """Return a list that grows with each call of a function by a comparison."""
    function, calls = getattr(comparison, name), []
    monkeypatch.setattr(comparison, name, lambda one: calls.append(one) or function(one))
    return calls


def test_a_comparison_that_is_due_during_a_long_transaction_runs_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            pins = count_calls(monkeypatch, "pin")
            async with database.transaction() as transaction:
                await transaction.execute("DELETE FROM stock")
                monkeypatch.setattr(comparison, "is_due", lambda *_: not pins)
                for _ in range(30):
                    await transaction.execute("DELETE FROM stock")
                    await asyncio.sleep(1)
            await asyncio.sleep(10)
            assert len(pins) == len(cluster.nodes)

    Cluster().run(test)


def test_a_copy_that_is_several_checks_behind_computes_only_the_last(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Dozens of threads at once would keep the interpreter from the node's event loop."""

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = await stock(client)
            leader = (await database.about()).leader
            follower = next(each for each in cluster.nodes if each.address != leader)
            (copy,) = follower.node.service(Databases).all.hosted.values()
            service = copy.replica.service
            service._applies = True  # as during a large write
            checks = []
            for _ in range(10):
                checks.append(asyncio.ensure_future(database.check()))
                await asyncio.sleep(1)
            computed = count_calls(monkeypatch, "digests_of")
            follower.process.loop.call_soon(service._retry)
            for check in checks:
                assert [each.is_equal for each in await check] == [True] * 3
            assert len(computed) == 1

    Cluster().run(test)
