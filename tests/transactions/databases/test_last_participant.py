"""One outside database decides a transaction by its own commit, without prepared transactions."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any, Literal
from uuid import uuid4

import msgspec
import pytest
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import sessionmaker
from tests.transactions.databases.dying_sellers import SELL
from tests.transactions.databases.servers import HOW_TO_GET, PgBouncer, PostgreSql, is_installed
from tests.transactions.ending import end_unfinished
from tests.transactions.shops import Order, books
from tests.transactions.working import all_ended, parked, worker

from quorate import AsyncClient, Client, version
from quorate.errors import (
    BranchRefused,
    ConfigurationError,
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    TransactionExists,
    Unavailable,
)
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import part_key
from quorate.local_cluster import LocalCluster
from quorate.store.transaction_keys import LANES, OWNERS
from quorate.store.types import Commit, Put, prefix_range
from quorate.transactions.coordination import last_participant
from quorate.transactions.databases import two_phase
from quorate.transactions.databases.two_phase import Branch
from quorate.transactions.steps.caller import Retry

pytestmark = [pytest.mark.slow, pytest.mark.system]
PROGRAMS = "tests.transactions.databases.dying_sellers"
WITH_DJANGO = """
import django, quorate
django.setup()
with quorate.Client("memory:") as client:
    with client.transaction() as tx:
        tx.enlist("default").cursor().execute("INSERT INTO sold VALUES ('ann')")
        tx.send(client.queue("jobs"), "ann")
    assert client.queue("jobs").size() == 1
"""


@pytest.fixture(scope="module")
def stock() -> Iterator[dict[str, str]]:
    """The addresses of a PostgreSQL without prepared transactions, and of a pooler before it."""
    if not is_installed():
        pytest.skip(HOW_TO_GET)
    server = PostgreSql()
    server.start("-c", "max_prepared_transactions=0")
    pooler = PgBouncer(server.port)
    pooler.start()
    yield {"postgresql": server.address, "pgbouncer": pooler.address}
    pooler.remove()
    server.remove()


@pytest.fixture
def engine(
    request: pytest.FixtureRequest, stock: dict[str, str], databases: Callable[[str], str]
) -> Iterator[Engine]:
    kind = getattr(request, "param", "postgresql")
    url = f"postgresql+psycopg://{stock[kind]}" if kind in stock else databases("mysql+pymysql")
    engine = create_engine(url)
    with engine.begin() as connection:
        connection.execute(text("DROP TABLE IF EXISTS sold"))
        connection.execute(text("CREATE TABLE sold (customer VARCHAR(40) PRIMARY KEY)"))
    yield engine
    engine.dispose()


everywhere = pytest.mark.parametrize(
    "engine", ["postgresql", "pgbouncer", "mariadb"], indirect=True
)


def sold(engine: Engine) -> list[str]:
    with engine.connect() as connection:
        return sorted(connection.execute(text("SELECT customer FROM sold")).scalars())


async def jobs(client: AsyncClient, queue: str = "jobs") -> list[bytes]:
    return [each.value async for each in client.kv.items(prefix=f"{queue}/elements/")]


async def sell(client: AsyncClient, engine: Engine, customer: str, *, key: str = "") -> None:
    async with client.transaction(customer) as tx:
        (await tx.enlist(engine)).execute(SELL, {"customer": customer})
        tx.send(client.queue("jobs"), customer)
        if key:
            tx.put(key, customer)


@asynccontextmanager
async def frozen_sale(
    url: str, engine: Engine, *, has_committed: bool, key: str = ""
) -> AsyncIterator[str]:
    """Stop a sale to ann at its database's commit, end its lease, and give its id.

    It goes on at the end of the block.
    """
    has_stopped, goes_on, commit = asyncio.Event(), asyncio.Event(), Branch.commit_alone

    async def stop(branch: Branch, seconds: float) -> None:
        if has_committed:
            await commit(branch, seconds)
        has_stopped.set()
        await goes_on.wait()
        if not has_committed:
            await commit(branch, seconds)

    async with AsyncClient(url) as client:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Branch, "commit_alone", stop)
            selling = asyncio.create_task(sell(client, engine, "ann", key=key))
            await has_stopped.wait()
        (info,) = await client.transactions.unfinished()
        await client.store.delete(OWNERS + info.owner.encode())
        try:
            yield info.id
        finally:
            goes_on.set()
            with nullcontext() if has_committed else pytest.raises(BranchRefused):
                await selling


@pytest.mark.parametrize(
    ("engine", "program"),
    [
        ("postgresql", "row_and_job"),
        ("postgresql", "with_steps"),
        ("postgresql", "with_keys_and_own_database"),
        ("pgbouncer", "row_and_job"),
        ("mariadb", "row_and_job"),
        ("mariadb", "with_steps"),
    ],
    indirect=["engine"],
)
def test_a_process_that_is_killed_at_any_point_leaves_all_or_nothing(
    engine: Engine, program: str, own_node: LocalCluster, tmp_path: Path
) -> None:
    url, database = own_node.url, engine.url.render_as_string(hide_password=False)
    command = [sys.executable, "-m", PROGRAMS, url, str(tmp_path), program, database]
    printed = subprocess.check_output([*command, uuid4().hex[:8]], text=True)

    async def check() -> None:
        async with AsyncClient(url) as client:
            await end_unfinished(client, [engine])
            customers, rows = printed.split(), sold(engine)
            assert 1 < len(rows) < len(customers)
            for customer in customers:
                found: list[object] = [*await jobs(client, customer)]
                whole: list[object] = [b"first"]
                if program == "with_steps":
                    found += sorted(books(Order(str(tmp_path), customer)).values())
                    whole += [b"second", "paid", "shipped", "sold"]
                    if await client.transactions.was_committed(customer):
                        found.append(await client.transactions.result(customer))
                if program == "with_keys_and_own_database":
                    own = client.database(customer)
                    tables = await own.execute("SELECT max(name) FROM sqlite_master")
                    key = await client.kv.get(f"sold/{customer}")
                    found += filter(None, (tables.scalar(), key and key.value))
                    whole += ["receipts", b"yes"]
                assert found == (whole if customer in rows else []), customer

    asyncio.run(check())


def test_a_row_and_its_job_commit_on_every_store(url: str, engine: Engine) -> None:
    async def main() -> None:
        async with AsyncClient(url) as client:
            name = uuid4().hex
            async with client.transaction() as tx:
                (await tx.enlist(engine)).execute(SELL, {"customer": "ann"})
                tx.send(client.queue(name), "ship")
            async with client.queue(name).take(timeout=60) as job:
                assert (job.value, sold(engine)) == (b"ship", ["ann"])

    asyncio.run(main())


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
@pytest.mark.parametrize("way", ["postgresql", "pgbouncer"])
def test_async_engines_decide_too(
    driver: str, way: str, stock: dict[str, str], engine: Engine
) -> None:
    async def main() -> None:
        other = create_async_engine(f"postgresql+{driver}://{stock[way]}")
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            await (await tx.enlist(other)).execute(SELL, {"customer": "ann"})
            tx.put("last", "ann")
        assert not await two_phase.has_committed(other, "never-begun", "//public")
        await other.dispose()

    asyncio.run(main())
    assert sold(engine) == ["ann"]


@pytest.mark.parametrize("engine", ["postgresql", "pgbouncer"], indirect=True)
def test_sessions_and_django_decide_too(engine: Engine) -> None:
    with Client("memory:") as client, client.transaction() as tx:
        tx.enlist(sessionmaker(engine)).execute(SELL, {"customer": "bob"})
        tx.put("last", "bob")
    settings = {
        "DJANGO_SETTINGS_MODULE": "tests.transactions.django_shop.settings",
        "SHOP_URL": str(engine.url),
    }
    subprocess.run([sys.executable, "-c", WITH_DJANGO], env=os.environ | settings, check=True)
    assert sold(engine) == ["ann", "bob"]


@everywhere
def test_a_row_and_its_job_take_two_writes_of_the_store(engine: Engine) -> None:
    with Client("memory:") as client:
        for customer in ("warms up", "ann"):
            before = client.kv.put("revision", "")
            with client.transaction() as tx:
                tx.enlist(engine).execute(SELL, {"customer": customer})
                tx.send(client.queue("jobs"), customer)
        assert client.kv.put("revision", "") - before - 1 == 2
        assert (client.queue("jobs").size(), client.transactions.unfinished()) == (2, [])


@everywhere
@pytest.mark.parametrize("has_committed", [False, True])
def test_a_worker_finishes_for_a_frozen_process_which_changes_nothing_when_it_wakes(
    engine: Engine, tmp_path: Path, *, has_committed: bool
) -> None:
    async def main() -> None:
        async with AsyncClient(url := f"memory:{tmp_path}") as client:
            async with frozen_sale(url, engine, has_committed=has_committed):
                await end_unfinished(client, [engine])
            assert (sold(engine), await jobs(client)) == (
                (["ann"], [b"ann"]) if has_committed else ([], [])
            )
            assert await client.transactions.was_committed("ann") is has_committed

    asyncio.run(main())


def test_nobody_undoes_what_a_database_may_have_committed(engine: Engine, tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            AsyncClient(url := f"memory:{tmp_path}") as client,
            frozen_sale(url, engine, has_committed=True) as sale,
        ):
            transactions = client.transactions
            with pytest.raises(TransactionExists):
                async with client.transaction("ann"):
                    pass
            async with worker(client):  # which has no engine
                assert (await parked(client)).phase == "open"
            for attempt in (
                transactions.cancel(sale),
                transactions.decide(sale, commit=False),
                transactions.skip(sale, 1),
                transactions.forget(sale),
                transactions.forget(sale, outcome="undone"),
            ):
                with pytest.raises(InvalidRequest, match="may have committed"):
                    await attempt
            await end_unfinished(client, [engine])
            assert await jobs(client) == [b"ann"]

    asyncio.run(main())


def test_earlier_releases_cannot_take_the_record_for_an_open_one(
    engine: Engine, tmp_path: Path
) -> None:
    class EarlierPart(msgspec.Struct, array_like=True):
        kind: Literal[0, 1, 2, 3, 4]

    async def main() -> None:
        async with (
            AsyncClient(url := f"memory:{tmp_path}") as client,
            frozen_sale(url, engine, has_committed=True) as sale,
        ):
            found = await client.store.get(part_key(sale, 1))
            assert found is not None
            with pytest.raises(msgspec.DecodeError):
                msgspec.msgpack.decode(found.value, type=EarlierPart)

    asyncio.run(main())


def test_a_late_key_does_not_replace_that_of_a_later_transaction(
    engine: Engine, tmp_path: Path
) -> None:
    async def main() -> None:
        async with AsyncClient(url := f"memory:{tmp_path}") as client:
            async with frozen_sale(url, engine, has_committed=True, key="last"):
                await sell(client, engine, "bob", key="last")
                await end_unfinished(client, [engine])
            last = await client.kv.get("last")
            assert last is not None
            assert (last.value, sorted(await jobs(client))) == (b"bob", [b"ann", b"bob"])
            assert not (await client.store.range(prefix_range(LANES))).items

    asyncio.run(main())


@everywhere
@pytest.mark.parametrize("is_silent", [False, True])
def test_after_a_lost_answer_the_database_is_asked(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, *, is_silent: bool
) -> None:
    commit, ask = Branch.commit_alone, two_phase.has_committed

    async def lose_answer(branch: Branch, seconds: float) -> None:
        await commit(branch, seconds)
        raise OutcomeUnknown("the connection was lost")

    async def fail_once(*_: object) -> bool:
        monkeypatch.setattr(two_phase, "has_committed", ask)
        raise OSError("no route")

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            with pytest.raises(OutcomeUnknown) if is_silent else nullcontext():
                await sell(client, engine, "ann")
            await all_ended(client)
            assert await jobs(client) == [b"ann"]

    monkeypatch.setattr(Branch, "commit_alone", lose_answer)
    monkeypatch.setattr(two_phase, "has_committed", fail_once if is_silent else ask)
    asyncio.run(main())


@pytest.mark.parametrize("messages", [1, 2])
def test_changes_happen_once_if_the_store_loses_its_answer(
    engine: Engine, messages: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = Ledger._commit

    async def lose_answer(ledger: Ledger, *arguments: Any, **named: Any) -> bool:
        if not ledger.begun:
            return await write(ledger, *arguments, **named)
        monkeypatch.setattr(Ledger, "_commit", write)
        await write(ledger, *arguments, **named)
        raise Unavailable("no answer")

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            async with client.transaction() as tx:
                (await tx.enlist(engine)).execute(SELL, {"customer": "ann"})
                tx._change(Commit((version("absent") == 0,), (Put(b"nested", b""),)))
                for _ in range(messages):
                    tx.send(client.queue("jobs"), "ann")
            await all_ended(client)
            found = await client.kv.get("nested")
            assert (found and found.version, await jobs(client)) == (1, [b"ann"] * messages)

    monkeypatch.setattr(last_participant, "STORE_PAUSE_SECONDS", 0)
    monkeypatch.setattr(Ledger, "_commit", lose_answer)
    asyncio.run(main())


def test_a_database_that_stays_silent_parks_the_transaction_until_a_retry(
    engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> bool:
        raise OSError("no route")

    async def main() -> None:
        async with (
            AsyncClient(url := f"memory:{tmp_path}") as client,
            frozen_sale(url, engine, has_committed=True) as sale,
        ):
            client.transactions.add(engine)
            async with worker(client):
                assert "unknown whether" in (await parked(client)).parked
                monkeypatch.undo()
                await client.transactions.retry(sale)
                await all_ended(client)
            assert await jobs(client) == [b"ann"]

    monkeypatch.setattr(last_participant, "COMPLETION_RETRY", Retry(tries=1))
    monkeypatch.setattr(two_phase, "has_committed", fail)
    asyncio.run(main())


def test_a_commit_that_the_database_refuses_leaves_nothing(engine: Engine) -> None:
    with engine.begin() as connection:
        connection.execute(text("ALTER TABLE sold ADD seat int UNIQUE INITIALLY DEFERRED"))
    with Client("memory:") as client:
        with pytest.raises(BranchRefused, match="duplicate key"), client.transaction() as tx:
            tx.enlist(engine).execute(text("INSERT INTO sold VALUES ('ann', 1), ('bob', 1)"))
            tx.send(client.queue("jobs"), "ann", order="seats")
            tx.put("last", "ann")
        assert (client.queue("jobs").size(), client.kv.get("last")) == (0, None)
        assert (client.transactions.unfinished(), list(client.kv.items(prefix=LANES))) == ([], [])


@pytest.mark.parametrize(
    ("use", "error", "message"),
    [
        (lambda tx, *_: tx.require(version("a") == 0), ConfigurationError, "uses tx.require"),
        (lambda tx, client, _: tx.add(client.counter("a")), ConfigurationError, "uses tx.add"),
        (lambda tx, *_: tx.files.write("a", b""), ConfigurationError, "uses tx.files"),
        (lambda tx, _, other: tx.enlist(other), ConfigurationError, "max_prepared_transactions"),
        (lambda tx, *_: tx.put("k" * 5000, ""), LimitExceeded, "key"),
        (lambda tx, *_: tx.put("k", bytes(2**21)), LimitExceeded, "write less"),
    ],
)
def test_what_could_fail_after_the_commit_is_refused_before_it(
    engine: Engine, use: Callable[..., object], error: type[Exception], message: str
) -> None:
    with Client("memory:") as client:
        with pytest.raises(error, match=message), client.transaction() as tx:
            tx.enlist(engine).execute(SELL, {"customer": "ann"})
            use(tx, client, engine.execution_options())
        assert (sold(engine), client.transactions.unfinished()) == ([], [])


def test_a_branch_that_only_reads_needs_no_proof(engine: Engine) -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            tx.enlist(engine).execute(text("SET TRANSACTION READ ONLY"))
            tx.put("read", "yes")
        assert client.kv.get("read") is not None
