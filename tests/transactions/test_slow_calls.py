"""Calls that fail for long, or that compute, hold up neither rows nor their worker."""

from __future__ import annotations

import asyncio
import threading

import pytest
from sqlalchemy import create_engine, text
from tests.engines.virtual_time import run
from tests.transactions.working import all_ended, eventually, left_by_the_dead, worker

from quorate import AsyncClient, Client
from quorate.errors import TransactionUndone
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind, Transaction, row_keys
from quorate.protocol.commit import PartState, Phase
from quorate.transactions import Plan
from quorate.transactions.encoding import values
from quorate.transactions.takeover.throttle import AT_FIRST, Throttle

began, may_end = threading.Event(), threading.Event()


@pytest.fixture(autouse=True)
def _fresh():
    began.clear()
    may_end.clear()
    yield
    may_end.set()


def webhook() -> None:
    began.set()
    may_end.wait()


def test_rows_are_free_while_a_message_waits(tmp_path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/stock")
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE stock (id INT PRIMARY KEY, n INT)"))
        connection.execute(text("INSERT INTO stock VALUES (:n, 2)"), [{"n": n} for n in range(150)])
    with Client("memory:") as client:
        try:
            for _ in range(2):
                with client.transaction() as tx:
                    tx.enlist(engine, undo=True).execute(text("UPDATE stock SET n = n - 1"))
                    tx.send(webhook)
        finally:
            may_end.set()
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT sum(n) FROM stock")) == 0
    engine.dispose()


def test_rows_that_another_transaction_has_locked_since_stay_locked() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            ledger = Ledger(client.store, "own", Transaction(Phase.COMMITTING))
            for number, (row, holder) in enumerate({"a": "own", "b": "other"}.items(), 1):
                ledger.note(number, Part(PartKind.UNDOABLE, PartState.DONE, rows=(row,)))
                await client.kv.put(*row_keys([row]), holder)
            await ledger.write(ledger.transaction)
            await ledger.free_rows()
            await ledger.end()
            own, other = [await client.kv.get(key) for key in row_keys(["a", "b"])]
            assert (own, other.value) == (None, b"other")

    asyncio.run(main())


def test_messages_that_wait_take_no_place_of_transactions_with_locks(tmp_path) -> None:
    none = values.encode([], "nothing")
    message = Part(PartKind.MESSAGE, PartState.DONE, confirm=f"{__name__}:webhook", arguments=none)
    branch = Part(PartKind.UNDOABLE, PartState.DONE, action="db", mark="1:q-0-0-1", rows=("a",))
    engine = create_engine(f"sqlite:///{tmp_path}/stock")

    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client, at_once=1):
            client.transactions.add(engine, "db")
            for _ in range(3):
                await left_by_the_dead(client, Phase.COMMITTING, message)
            await eventually(began.is_set)
            locking = await left_by_the_dead(client, Phase.OPEN, branch)

            async def is_undone() -> bool:
                return (await client.transactions.info(locking)).phase == "undone"

            try:
                await eventually(is_undone)
            finally:
                may_end.set()
            await all_ended(client)

    asyncio.run(main())
    engine.dispose()


@pytest.mark.parametrize(("delay", "taken"), [(0, [300]), (0.01, range(2 * AT_FIRST))])
def test_a_worker_takes_more_threads_only_while_its_loop_keeps_up(delay: float, taken) -> None:
    async def main(_) -> int:
        throttle, loop, running = Throttle(), asyncio.get_running_loop(), []
        clock, lost = loop.time, 0.0
        loop.time = lambda: clock() + lost

        async def take() -> None:
            async with throttle.place():
                running.append(None)
                await asyncio.Event().wait()

        tasks = [asyncio.create_task(take()) for _ in range(300)]
        for _ in range(2_000):
            await asyncio.sleep(0.01)
            lost += delay * len(running)  # as if each thread held the interpreter for so long
        for task in tasks:
            task.cancel()
        return len(running)

    assert run(main) in taken


running: list[int] = []


async def counts_its_company() -> None:
    running.append(running[-1] + 1)
    await asyncio.sleep(0.01)
    running.append(running[-1] - 1)


def test_a_wide_plan_runs_no_more_steps_than_the_worker_takes_plans() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client, at_once=12):
            plan = Plan()
            for _ in range(50):
                plan.step(counts_its_company)
            await client.transactions.result(await client.transactions.start(plan, here=False))

    running[:] = [0]
    asyncio.run(main())
    assert max(running) == 12


@pytest.mark.peer
def test_an_undo_that_waits_gives_back_the_place_of_its_branch(databases) -> None:
    none = values.encode([], "nothing")
    refund = Part(PartKind.CALL, PartState.DONE, undo=f"{__name__}:webhook", arguments=none)
    branch = Part(PartKind.TWO_PHASE, PartState.BEGUN, action="db")
    engine = create_engine(databases("postgresql+psycopg"))

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            client.transactions.add(engine, "db")
            async with worker(client, at_once=1):
                await left_by_the_dead(client, Phase.OPEN, branch, refund)
                await eventually(began.is_set)
                other = await left_by_the_dead(client, Phase.OPEN, branch)
                try:
                    with pytest.raises(TransactionUndone):
                        await client.transactions.result(other, timeout=60)
                finally:
                    may_end.set()

    asyncio.run(main())
    engine.dispose()
