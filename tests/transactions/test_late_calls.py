"""Threads that outlast their timeouts or their client, and steps after a cancellation."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import suppress

import pytest

from quorate import AsyncClient, InvalidRequest
from quorate.errors import TransactionLost, TransactionUndone, Unavailable
from quorate.transactions import Plan, Retry
from quorate.transactions.coordination import coordinator
from quorate.transactions.steps import caller

DONE: list[object] = []
BEGUN, GO_ON = threading.Event(), threading.Event()


@pytest.fixture(autouse=True)
def _fresh(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(coordinator, "COMPLETION_RETRY", Retry(tries=3, pause=0))
    for each in (DONE, BEGUN, GO_ON):
        each.clear()
    yield
    GO_ON.set()


def note(what: object) -> object:
    DONE.append(what)
    return what


def note_undo(what: object) -> None:
    DONE.append(f"undo {what}")


def slow_at_first(what: str) -> str:
    if not BEGUN.is_set():
        BEGUN.set()
        GO_ON.wait()
    DONE.append(what)
    return what


def double(number: int) -> int:
    return 2 * number


def fail() -> None:
    BEGUN.set()
    raise LookupError


def test_a_retry_waits_for_the_thread_that_has_timed_out(monkeypatch: pytest.MonkeyPatch) -> None:
    wait = caller._wait_briefly

    async def let_it_end(action) -> None:
        if action.is_running:
            GO_ON.set()
        await wait(action)

    monkeypatch.setattr(caller, "_wait_briefly", let_it_end)

    async def body() -> None:
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            tx.send(slow_at_first, "first", order="o", timeout=0.01)
            tx.send(note, "second", order="o")

    asyncio.run(body())
    assert DONE == ["first", "second"]


def test_a_client_that_closes_records_the_step_that_ran() -> None:
    async def body() -> None:
        async with AsyncClient("memory:closing") as worker:
            plan = Plan()
            plan.step(note, plan.step(slow_at_first, "charged"))
            client = AsyncClient("memory:closing")
            identifier = await client.transactions.start(plan, here=True)
            await asyncio.to_thread(BEGUN.wait)
            closing = asyncio.create_task(client.close())
            await asyncio.wait([closing], timeout=0.05)
            assert not closing.done()
            GO_ON.set()
            await closing
            working = asyncio.create_task(worker.transactions.work())
            await worker.transactions.result(identifier)
            working.cancel()

    asyncio.run(body())
    assert DONE == ["charged", "charged"]  # once by each step


def test_no_step_begins_after_a_rollback() -> None:
    async def body() -> None:
        async with AsyncClient("memory:") as client:
            with pytest.raises(TransactionLost):
                async with client.transaction() as tx:
                    await tx.run(note, "debit", undo=note_undo)
                    await client.transactions.decide(tx.id, commit=False)
                    await tx.run(note, "payout")

    asyncio.run(body())
    assert "payout" not in DONE


def test_a_cancelled_plan_stops_its_retries() -> None:
    async def body() -> None:
        async with AsyncClient("memory:") as client:
            plan = Plan()
            debit = plan.step(note, "debit", undo=note_undo)
            plan.step(fail, after=[debit], retry=Retry(tries=10**9, pause=0.01, longest_pause=0.01))
            identifier = await client.transactions.start(plan, here=True)
            await asyncio.to_thread(BEGUN.wait)
            await client.transactions.cancel(identifier)
            with pytest.raises(TransactionUndone):
                await client.transactions.result(identifier)

    asyncio.run(body())
    assert DONE == ["debit", "undo debit"]


def test_a_result_that_does_not_fit_undoes_the_earlier_steps() -> None:
    async def body() -> None:
        async with AsyncClient("memory:") as client:
            plan = Plan()
            text = plan.step(note, "no number", undo=note_undo)
            with pytest.raises(InvalidRequest, match="whole argument"):
                plan.step(note, {"amount": [text]})
            plan.step(double, text, undo=double)
            with pytest.raises(InvalidRequest):
                await client.transactions.run(plan)
            assert await client.transactions.unfinished() == []

    asyncio.run(body())
    assert DONE == ["no number", "undo no number"]


def test_a_plan_outlasts_an_outage_of_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    record, outages = coordinator.Coordinator.record, [Unavailable("down")]

    async def record_or_fail(self, ledger) -> None:
        if DONE and outages:
            raise outages.pop()
        await record(self, ledger)

    monkeypatch.setattr(coordinator.Coordinator, "record", record_or_fail)
    monkeypatch.setattr("quorate.transactions.plans.STORE_PAUSE_SECONDS", 0)

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            plan = Plan()
            plan.step(note, "b", after=[plan.step(note, "a", undo=note_undo)])
            with suppress(Unavailable):
                await client.transactions.run(plan)

    asyncio.run(body())
    assert (DONE, outages) == (["a", "b"], [])
