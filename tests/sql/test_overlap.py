"""A transaction begins while the one before it waits for a majority, and relies on nothing lost."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import apsw
import pytest
from tests.conformance.cluster import Cluster
from tests.seeds import seeds_of_run
from tests.sql.test_drawn_files import copies_of
from tests.sql.test_like_sqlite import content
from tests.sql.test_replacing import holders

from quorate.errors import StatementFailed
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.scheduler import SECOND
from quorate.sql.client.connection import DatabaseConnection, Isolation
from quorate.sql.client.database import Database, Transaction
from quorate.sql.requests import ROLLED_BACK
from quorate.sql.server.writing import interactive
from quorate.sql.server.writing.group_commit import GroupCommit
from quorate.sql.server.writing.speculation import Speculation
from quorate.sql.server.writing.write_queue import WriteQueue

pytestmark = pytest.mark.slow

STOCK = "SELECT number FROM stock"
SHELVES = "SELECT count(number) FROM stock"
SELL = "UPDATE stock SET number = number - 1"
MOMENT = 0.02
"""Virtual seconds in which all is answered that can be, and after which the leader still leads."""


@pytest.fixture(autouse=True)
def confirmed_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let transactions begin while the links are cut, as if the cut came just after their start.

    `test_deposed_leader.py` tests that a majority confirms each start.
    """
    monkeypatch.setattr(
        interactive, "ConfirmedAnswer", lambda _, reply, __: SimpleNamespace(reply=reply)
    )


class SoldOutError(Exception):
    pass


class Shop:
    """A database with one item in stock, whose leader can be cut off from its followers."""

    def __init__(self, cluster: Cluster, database: Database) -> None:
        self.cluster = cluster
        self.database = database
        self.leader: SimulatedNode
        self._cuts: list[tuple[str, str]] = []

    async def cut_off(self) -> None:
        self.cut(await holders(self.cluster, self.database))

    def cut(self, nodes: list[SimulatedNode]) -> None:
        self.leader, *followers = nodes
        self._cuts = [(self.leader.name, each.name) for each in followers]
        for link in self._cuts:
            self.cluster.world.network.links.block(*link)

    def heal(self) -> None:
        while self._cuts:
            self.cluster.world.network.links.unblock(*self._cuts.pop())

    def lose_leader(self, *, with_entry: bool = True) -> None:
        """What it has sent arrives after the next election, or else at once."""
        self.leader.cut_power()
        self.cluster.world.scheduler.after(3 * SECOND * with_entry, self.heal)

    async def sell_unconfirmed(self) -> asyncio.Task[Any]:
        """Sell the item in a transaction whose entry reaches no follower."""
        await self.cut_off()
        return await begun(self.once(lambda each: each.execute(SELL)))

    async def once(self, body: Callable[[Transaction], Awaitable[Any]]) -> Any:
        async with self.database.transaction() as transaction:
            return await body(transaction)

    async def stock(self) -> int:
        return (await self.database.execute(STOCK)).scalar()


async def begun(work: Awaitable[Any]) -> asyncio.Task[Any]:
    task = asyncio.ensure_future(work)
    await asyncio.sleep(MOMENT)
    return task


def in_shop(test: Callable[[Shop], Awaitable[None]]) -> None:
    async def run(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop = Shop(cluster, client.database("shop"))
            await shop.database.batch(["CREATE TABLE stock(number CHECK (number >= 0))"])
            await shop.database.execute("INSERT INTO stock VALUES (5)")
            await cluster.replicated(client)
            for _ in range(4):  # the leader learns that these are brief
                await shop.once(lambda each: each.batch([STOCK, SHELVES, SELL]))
            await test(shop)

    Cluster().run(run)


async def outcome_of(task: asyncio.Task[Any]) -> object:
    try:
        return await task
    except StatementFailed as error:
        return "rolled back" if error.code == ROLLED_BACK else "refused"
    except SoldOutError:
        return "sold out"


async def only_read(transaction: Transaction) -> int:
    return (await transaction.execute(STOCK)).scalar()


async def roll_back(transaction: Transaction) -> None:
    if not await only_read(transaction):
        raise SoldOutError


async def fail(transaction: Transaction) -> None:
    await only_read(transaction)
    await transaction.execute(SELL)


ENDINGS = [(only_read, 0), (roll_back, "sold out"), (fail, "refused")]


@pytest.mark.parametrize(("body", "outcome"), ENDINGS)
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_transaction_ends_only_when_the_one_before_it_has_its_outcome(
    body: Any, outcome: object, *, is_lost: bool
) -> None:
    seen: list[int] = []

    async def watched(transaction: Transaction) -> Any:
        seen.append(await only_read(transaction))
        return await body(transaction)

    async def test(shop: Shop) -> None:
        first = await shop.sell_unconfirmed()
        second = await begun(shop.once(watched))
        assert seen == [0], "it has begun, and builds on the first"
        assert not first.done()
        assert not second.done()
        shop.lose_leader() if is_lost else shop.heal()
        assert await outcome_of(second) == ("rolled back" if is_lost else outcome)
        assert (await outcome_of(first) == "rolled back") == is_lost
        assert await shop.stock() == is_lost

    in_shop(test)


def test_run_calls_its_function_again_if_that_has_raised_because_of_lost_rows() -> None:
    async def test(shop: Shop) -> None:
        first = await shop.sell_unconfirmed()
        second = await begun(shop.database.run(roll_back))
        shop.lose_leader()
        assert (await outcome_of(first), await outcome_of(second)) == ("rolled back", None)

    in_shop(test)


def test_nobody_else_sees_what_may_be_lost() -> None:
    async def test(shop: Shop) -> None:
        driver = DatabaseConnection(shop.database)
        await driver.run("PRAGMA foreign_keys = 1")  # as the statements were prepared
        await driver.begin(Isolation.SERIALIZABLE)
        by_hand = shop.database.transaction()
        first = await shop.sell_unconfirmed()
        readers = [await begun(each) for each in (driver.run(STOCK), only_read(by_hand))]
        outside = await begun(shop.stock())
        assert not any(each.done() for each in (*readers, outside))
        shop.lose_leader()
        assert await outcome_of(first) == "rolled back"
        assert await outside == 1
        for reader in asyncio.as_completed(readers):
            found = await reader
            assert found == 1 or found.rows == [(1,)]
            await (by_hand.rollback() if found == 1 else driver.roll_back())

    in_shop(test)


def test_a_driver_gets_a_result_ahead_if_the_committed_rows_give_the_same() -> None:
    async def test(shop: Shop) -> None:
        driver = DatabaseConnection(shop.database)
        await driver.run("PRAGMA foreign_keys = 1")  # as the statements were prepared
        await driver.begin(Isolation.SERIALIZABLE)
        first = await shop.sell_unconfirmed()
        assert (await driver.run(SHELVES)).rows == [(1,)]
        stock = await begun(driver.run(STOCK))
        assert not first.done()
        assert not stock.done()
        shop.heal()
        assert (await stock).rows == [(0,)]
        await driver.commit()

    in_shop(test)


def test_a_silent_transaction_delays_neither_the_commit_before_it_nor_readers() -> None:
    async def test(shop: Shop) -> None:
        first = await shop.sell_unconfirmed()
        async with shop.database.transaction() as silent:
            assert await only_read(silent) == 0
            shop.heal()
            await first
            assert await shop.stock() == 0
            await silent.execute("UPDATE stock SET number = 7")
        assert await shop.stock() == 7

    in_shop(test)


# The comparison with SQLite.

SCHEMA = (
    "CREATE TABLE clock AS SELECT 0 AS time",
    "CREATE TABLE shelf(id INTEGER PRIMARY KEY, number CHECK (number >= 0), name UNIQUE)",
    (
        "CREATE TABLE sale(id INTEGER PRIMARY KEY AUTOINCREMENT, "
        "shelf REFERENCES shelf DEFERRABLE INITIALLY DEFERRED)"
    ),
    "CREATE TABLE tag(name PRIMARY KEY, uses) WITHOUT ROWID",
    (
        "CREATE TRIGGER sold AFTER INSERT ON sale BEGIN "
        "UPDATE shelf SET number = number - 1 WHERE id = new.shelf; END"
    ),
    "INSERT INTO shelf VALUES (0, 9, 0), (1, 9, 1), (2, 9, 2), (3, 9, 3)",
)
TICK = "UPDATE clock SET time = time + 1 RETURNING time"
"""Begins each transaction, and tells its place among those that were committed."""
BRIEF = (
    "SELECT * FROM shelf WHERE id = ?",
    "SELECT sum(number), max(id) FROM shelf WHERE id <= ?",
    "UPDATE shelf SET number = number + 2 WHERE id = ? RETURNING number",
    "INSERT INTO sale(shelf) VALUES (? % 4)",
    "DELETE FROM sale WHERE id = (SELECT max(id) FROM sale WHERE shelf = ?)",
    "INSERT INTO tag VALUES (?, 1) ON CONFLICT DO UPDATE SET uses = uses + 1",
)
TROUBLESOME = (
    "INSERT INTO sale(shelf) VALUES (?)",
    "UPDATE shelf SET name = ? WHERE id = 0",
    "UPDATE OR ROLLBACK shelf SET number = number - 12 WHERE id = ?",
    "SELECT hex(name) FROM shelf WHERE id = ?",
    (
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ? / 4 * 999) "
        "UPDATE tag SET uses = (SELECT max(i) FROM n)"
    ),
)
"""They may fail, at once or at the commit, end their transaction, or need a thread."""


@dataclass
class Attempt:
    """A transaction, and what its client was told."""

    statements: list[tuple[str, tuple[int]]]
    declines: bool
    time: int = 0
    results: list[object] = field(default_factory=list)
    end: str = ""


def drawn(rng: Random) -> Attempt:
    texts = [rng.choice(BRIEF if rng.random() < 0.9 else TROUBLESOME) for _ in range(3)]
    return Attempt([(text, (rng.randrange(5),)) for text in texts], rng.random() < 0.15)


async def run_on_cluster(database: Database, attempt: Attempt) -> None:
    try:
        async with database.transaction() as transaction:
            attempt.time = (await transaction.execute(TICK)).scalar()
            for text, values in attempt.statements:
                got = await transaction.execute(text, values)
                attempt.results.append((list(got), got.lastrowid, got.content.changed_in_all))
            if attempt.declines:
                raise SoldOutError  # noqa: TRY301  it has to pass through the transaction
    except SoldOutError:
        attempt.end = "declined"
    except StatementFailed as error:
        attempt.end = "lost" if error.code == ROLLED_BACK else str(error)
    else:
        attempt.end = "committed"


def run_on_file(file: apsw.Connection, statements: Any, *, declines: bool) -> Attempt:
    attempt = Attempt(statements, declines)
    try:
        ((attempt.time,),) = file.execute(f"BEGIN; {TICK}")
        for text, values in statements:
            file.set_last_insert_rowid(0)
            before, rows = file.total_changes(), file.execute(text, values).fetchall()
            changed = file.total_changes() - before
            attempt.results.append((rows, file.last_insert_rowid() or None, changed))
        file.execute("ROLLBACK" if declines else "COMMIT")
        attempt.end = "declined" if declines else "committed"
    except apsw.ConstraintError as error:
        attempt.end = str(error)
        with suppress(apsw.SQLError):
            file.execute("ROLLBACK")
    return attempt


def compare(file: apsw.Connection, attempts: list[Attempt]) -> None:
    """Run on the file all that have an outcome, in the order that they claim."""
    known = [each for each in attempts if each.end != "lost"]
    for each in sorted(known, key=lambda each: (each.time, each.end == "committed")):
        assert each == run_on_file(file, each.statements, declines=each.declines)


class Trap:
    """Calls `spring` when a leader comes to a `point` of its work, after `left` passes."""

    POINTS = (
        (WriteQueue, "write_in_transaction"),
        (Speculation, "_run"),
        (GroupCommit, "_propose"),
        (WriteQueue, "take_open_entry"),
        (GroupCommit, "run"),
        (GroupCommit, "_answer"),
    )

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.point, self.left = None, 0
        self.spring: Callable[[], object] = lambda: None
        self.passed: set[tuple] = set()
        for point in self.POINTS:
            monkeypatch.setattr(*point, self._counting(point, getattr(*point)))

    def _counting(self, point: tuple, method: Any) -> Any:
        def counted(part: Any, *arguments: Any) -> Any:
            log = part._lock.log if isinstance(part, GroupCommit) else part._log
            if point == self.point and log.leads:
                self.left -= 1
                if self.left == -1:
                    self.passed.add(self.point)
                    self.spring()
            return method(part, *arguments)

        return counted


def compare_through_failovers(
    seed: int, passes: Sequence[int], path: Path, monkeypatch: pytest.MonkeyPatch
) -> set[tuple]:
    trap, rng = Trap(monkeypatch), Random(seed)

    def lose(shop: Shop, nodes: list[SimulatedNode]) -> None:
        shop.cut(nodes)
        end = partial(shop.lose_leader, with_entry=rng.random() < 0.7)
        shop.cluster.world.scheduler.after(rng.choice((0, int(MOMENT * SECOND))), end)

    async def round_of(shop: Shop, file: apsw.Connection, count: int) -> list[Attempt]:
        attempts = [drawn(rng) for _ in range(count)]
        await asyncio.gather(*(run_on_cluster(shop.database, each) for each in attempts))
        compare(file, attempts)
        return attempts

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=60) as client:
            shop = Shop(cluster, client.database("shop"))
            await shop.database.batch(SCHEMA)
            for point in product(Trap.POINTS, passes):
                await cluster.replicated(client)
                calm = await round_of(shop, file, 10)
                assert "lost" not in [each.end for each in calm], "only a fault loses any"
                nodes = await holders(cluster, shop.database)
                (trap.point, trap.left), trap.spring = point, partial(lose, shop, nodes)
                await round_of(shop, file, 8)
                trap.point = None
                await asyncio.sleep(4)
                if not nodes[0].running:
                    nodes[0].start()
            await cluster.replicated(client)
            await shop.database.execute("SELECT 1")
            await asyncio.sleep(1)
            assert [content(each) for each in copies_of(cluster)] == [content(path)] * 3

    with closing(apsw.Connection(str(path))) as file:
        file.execute(";".join(("PRAGMA foreign_keys = 1; PRAGMA synchronous = 0", *SCHEMA)))
        Cluster().run(test)
    return trap.passed


def test_overlapping_transactions_end_as_on_a_file_wherever_the_leader_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    passed = compare_through_failovers(1, (0, 1), tmp_path / "file.db", monkeypatch)
    assert passed == set(Trap.POINTS)


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds_of_run(4, first=2))
def test_overlapping_transactions_end_as_on_a_file_for_long(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    compare_through_failovers(seed, range(12), tmp_path / "file.db", monkeypatch)
