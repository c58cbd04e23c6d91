"""A task is cancelled at each `await` of each kind of transaction: all happens, or nothing.

No worker runs. So whatever stays open, locked or reserved would stay as long as the process lives.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, QueuePool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncEngine, async_sessionmaker, create_async_engine

from quorate import AsyncClient
from quorate.store.transaction_keys import LANES, OPEN, PARKED, PARTS, ROWS
from quorate.transactions import DistributedTransaction, Plan

pytestmark = pytest.mark.slow

INSERT = text("INSERT INTO cancelled VALUES (:id)")
effects: set[str] = set()


async def book(what: str) -> str:
    await asyncio.sleep(0)
    effects.add(what)
    await asyncio.sleep(0)
    return what


def book_blocking(what: str) -> None:
    effects.add(what)


async def unbook(what: str, result: str | None) -> None:
    assert result in {what, None}
    effects.discard(what)


async def reserve(what: str) -> None:
    await book(f"{what} reserved")


async def take(what: str) -> None:
    effects.discard(f"{what} reserved")
    await book(what)


async def release(what: str) -> None:
    effects.discard(f"{what} reserved")


@dataclass
class World:
    """What the transactions change."""

    client: AsyncClient
    engines: list[Engine | AsyncEngine]
    observers: list[Engine]

    async def seen(self, mark: str) -> set[str]:
        """Return where a transaction has left something."""
        found = {each.removeprefix(f"{mark} ") for each in effects if each.startswith(f"{mark} ")}
        if await self.client.kv.get(mark):
            found.add("key")
        if await self.client.files.exists(mark):
            found.add("file")
        if await self.client.queue(f"queue of {mark}").size():
            found.add("queue")
        for place, engine in enumerate(self.observers):
            with engine.connect() as connection:
                rows = connection.execute(text("SELECT id FROM cancelled")).scalars()
                found |= {f"row {place}"} if mark in set(rows) else set()
        return found

    async def left_open(self) -> list[object]:
        """Return the records, locks, connections and prepared branches that are still there."""
        left: list[object] = [
            item.key
            for prefix in (OPEN, PARTS, PARKED, ROWS, LANES)
            async for item in self.client.kv.items(prefix=prefix)
        ]
        for engine in self.engines:
            assert isinstance(engine.pool, QueuePool)
            left += [engine] * engine.pool.checkedout()
        for observer in self.observers:
            if observer.dialect.name == "postgresql":
                with observer.connect() as connection:
                    query = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
                    left += connection.execute(text(query)).all()
        return left


async def calls(world: World, mark: str) -> None:
    async with world.client.transaction(timeout=60) as tx:
        await tx.run(book, f"{mark} hotel", undo=unbook, timeout=60)
        await tx.run(book_blocking, f"{mark} flight", undo=unbook)
        await tx.run(reserve, f"{mark} seat", confirm=take, undo=release)


async def calls_at_once(world: World, mark: str) -> None:
    async with world.client.transaction() as tx:
        await asyncio.gather(
            tx.run(book, f"{mark} hotel", undo=unbook),
            tx.run(book_blocking, f"{mark} flight", undo=unbook),
        )


async def failing(world: World, mark: str) -> None:
    with suppress(LookupError):
        async with world.client.transaction(mark) as tx:
            await tx.run(book, f"{mark} hotel", undo=unbook)
            raise LookupError


async def named(world: World, mark: str) -> None:
    async with world.client.transaction(mark) as tx:
        tx.put(mark, "")
        tx.set_result(await tx.run(book, f"{mark} hotel", undo=unbook))


async def nested(world: World, mark: str) -> None:
    async with world.client.transaction() as tx:
        tx.put(mark, "")
        async with world.client.transaction(timeout=60) as inner:
            await inner.run(book, f"{mark} hotel", undo=unbook)
        await tx.run(book, f"{mark} flight", undo=unbook)


def trip(mark: str) -> Plan:
    plan = Plan()
    hotel = plan.step(book, f"{mark} hotel", undo=unbook)
    plan.step(reserve, f"{mark} seat", confirm=take, undo=release, after=[hotel])
    return plan


async def plan(world: World, mark: str) -> None:
    await world.client.transactions.run(trip(mark), mark)


async def started_plan(world: World, mark: str) -> None:
    await world.client.transactions.result(await world.client.transactions.start(trip(mark)))


async def messages(world: World, mark: str) -> None:
    async with world.client.transaction(mark) as tx:
        tx.put(mark, "")
        tx.send(book, f"{mark} mail", order="mail")
        tx.send(world.client.queue(f"queue of {mark}"), "letter", order="mail")


async def files(world: World, mark: str) -> None:
    async with world.client.transaction() as tx:
        await tx.files.write(mark, bytes(100_000))
        await tx.run(book, f"{mark} hotel", undo=unbook)


async def own_database(world: World, mark: str) -> None:
    database = world.client.database("shop")
    await database.execute("CREATE TABLE IF NOT EXISTS t(id)")  # it would wait for an open branch
    async with world.client.transaction() as tx:
        await (await tx.enlist(database)).execute("INSERT INTO t VALUES (?)", [mark])
        await tx.run(book, f"{mark} hotel", undo=unbook)


async def insert(tx: DistributedTransaction, engine: Any, mark: str, *, undo: bool) -> None:
    connection = await tx.enlist(engine, undo=undo)
    if isinstance(engine, Engine):
        connection.execute(INSERT, {"id": mark})
    else:
        await connection.execute(INSERT, {"id": mark})
        if undo:
            await connection.commit()


async def one_phase(world: World, mark: str) -> None:
    async with world.client.transaction() as tx:
        await insert(tx, world.engines[0], mark, undo=False)


async def session(world: World, mark: str) -> None:
    assert isinstance(world.engines[0], AsyncEngine)
    async with world.client.transaction() as tx:
        tx.put(mark, "")
        await insert(tx, async_sessionmaker(world.engines[0]), mark, undo=False)


async def two_phases(world: World, mark: str) -> None:
    async with world.client.transaction() as tx:
        for engine in world.engines:
            await insert(tx, engine, mark, undo=False)


async def undoable(world: World, mark: str) -> None:
    async with world.client.transaction() as tx:
        tx.put(mark, "")
        for engine in world.engines:
            await insert(tx, engine, mark, undo=True)


async def enlisting_too_late(world: World, mark: str) -> None:
    async def fail() -> None:
        await asyncio.sleep(0)
        raise LookupError

    with suppress(LookupError):
        async with world.client.transaction() as tx:
            first, second = world.engines
            inserts = insert(tx, first, mark, undo=False), insert(tx, second, mark, undo=True)
            tasks = [asyncio.create_task(each, name="transaction-0") for each in inserts]
            for task in tasks:
                task.add_done_callback(asyncio.Task.exception)
            await asyncio.gather(*map(asyncio.shield, tasks), fail())  # noqa: TID251  as users do


Kind = Callable[[World, str], Coroutine[Any, Any, None]]
KINDS: dict[Kind, set[str]] = {
    calls: {"hotel", "flight", "seat"},
    calls_at_once: {"hotel", "flight"},
    failing: set(),
    named: {"key", "hotel"},
    nested: {"key", "hotel", "flight"},
    plan: {"hotel", "seat"},
    started_plan: {"hotel", "seat"},
    messages: {"key", "mail", "queue"},
    files: {"file", "hotel"},
    own_database: {"hotel"},
}
IN_DATABASES: dict[Kind, set[str]] = {
    one_phase: {"row 0"},
    session: {"key", "row 0"},
    two_phases: {"row 0", "row 1"},
    undoable: {"key", "row 0", "row 1"},
    enlisting_too_late: set(),
}
MOMENTS = ("as it begins to wait", "as its wait ends", "and at each later one")


class Cancelled:
    """Runs a coroutine, and cancels its task at the nth `await` that really waits."""

    def __init__(self, coroutine: Coroutine[Any, Any, None], number: int, moment: str) -> None:
        self._coroutine = coroutine
        self._number = number
        self._moment = moment
        self.was_reached = False

    def __await__(self) -> Generator[Any]:
        error: BaseException | None = None
        for number in itertools.count():
            try:
                awaited = self._coroutine.throw(error) if error else self._coroutine.send(None)
            except StopIteration:
                return
            if number == self._number or (self.was_reached and self._moment == MOMENTS[2]):
                self._cancel(awaited, number)
            try:
                error = None
                yield awaited
            except BaseException as raised:  # noqa: BLE001  the coroutine gets it
                error = raised

    def _cancel(self, awaited: asyncio.Future[Any] | None, number: int) -> None:
        self.was_reached = True
        task = asyncio.current_task()
        assert task is not None
        if self._moment == MOMENTS[1] and awaited is not None:
            awaited.add_done_callback(lambda _: task.cancel())
        elif number < self._number + 10:  # some code waits for a thread, however often it is told
            task.cancel()


async def cancel_everywhere(world: World, kind: Kind, everything: set[str]) -> None:
    async def run(cancelled: Awaitable[None]) -> None:
        await cancelled

    await kind(world, f"{kind.__name__}-first")
    for place, moment in enumerate(MOMENTS):
        for number in itertools.count():
            mark = f"{kind.__name__}-{place}-{number}"
            where = f"cancelled at await {number}, {moment}"
            cancelled = Cancelled(kind(world, mark), number, moment)
            with suppress(asyncio.CancelledError):
                await asyncio.create_task(run(cancelled))
            await settled(world, where)
            seen = await world.seen(mark)
            assert seen in (set(), everything), where
            if kind is own_database:
                rows = await world.client.database("shop").execute("SELECT id FROM t")
                assert (mark in {row[0] for row in rows}) == bool(seen), where
            if kind in {named, failing, messages, plan}:
                assert await world.client.transactions.was_committed(mark) is bool(seen), where
            if not cancelled.was_reached:
                assert seen == everything
                assert number > 0
                break


async def settled(world: World, where: str) -> None:
    """Wait until nothing is left, and no task is ending a transaction."""
    left: list[object] = []
    with suppress(TimeoutError):
        async with asyncio.timeout(30):
            while left := [*ending_tasks(), *await world.left_open()]:  # noqa: ASYNC110  no event
                await asyncio.sleep(0.002)
    assert not left, where


def ending_tasks() -> list[str]:
    names = (task.get_name() for task in asyncio.all_tasks())
    return [name for name in names if name.startswith(("transaction-0", "transaction-record"))]


@asynccontextmanager
async def opened(tmp_path: Path, *urls: tuple[str, str]) -> AsyncIterator[World]:
    """Each database has a URL for the transactions, and one to look at it."""
    effects.clear()
    engines: list[Engine | AsyncEngine] = [
        (create_async_engine if "+async" in url else create_engine)(url) for url, _ in urls
    ]
    observers = [create_engine(url) for _, url in urls]
    for observer in observers:
        with observer.begin() as connection:
            connection.execute(text("DROP TABLE IF EXISTS cancelled"))
            connection.execute(text("CREATE TABLE cancelled (id VARCHAR(40) PRIMARY KEY)"))
    try:
        async with AsyncClient(f"file:{tmp_path}/store") as client:
            yield World(client, engines, observers)
    finally:
        for engine in (*engines, *observers):
            await engine.dispose() if isinstance(engine, AsyncEngine) else engine.dispose()


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_a_cancellation_leaves_all_or_nothing(kind: Kind, tmp_path: Path) -> None:
    async def main() -> None:
        async with opened(tmp_path) as world:
            await cancel_everywhere(world, kind, KINDS[kind])

    asyncio.run(main())


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("kind", IN_DATABASES, ids=lambda kind: kind.__name__)
def test_a_cancellation_leaves_nothing_open_in_databases(
    kind: Kind, databases: Callable[[str], str], tmp_path: Path
) -> None:
    postgresql = databases("postgresql+asyncpg"), databases("postgresql+psycopg")
    mariadb = databases("mysql+pymysql"), databases("mysql+pymysql")

    async def main() -> None:
        async with opened(tmp_path, postgresql, mariadb) as world:
            await cancel_everywhere(world, kind, IN_DATABASES[kind])

    asyncio.run(main())
