"""A worker takes a bounded number of transactions, and finds them without reading all."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from tests.transactions.working import all_ended, eventually, left_by_the_dead, worker

from quorate import AsyncClient, InvalidRequest
from quorate.ledger import records
from quorate.ledger.records import Part, PartKind, Transaction
from quorate.protocol.commit import PartState, Phase
from quorate.store.transaction_keys import WAKE
from quorate.store.types import Put
from quorate.transactions import Plan
from quorate.transactions.encoding import values
from quorate.transactions.takeover import search

began: list[int] = []
may_end: dict[int, asyncio.Event] = {}


async def waits(number: int) -> None:
    began.append(number)
    await may_end.setdefault(number, asyncio.Event()).wait()


async def notes(number: int) -> None:
    began.append(number)


@pytest.fixture(autouse=True)
def _only_by_news(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.transactions.takeover.recovery.POLL_SECONDS", 3600)
    began.clear()
    may_end.clear()


def plan_of(function: Any, number: int) -> Plan:
    plan = Plan()
    plan.step(function, number)
    return plan


def undone_by(function: Any, number: int) -> Part:
    path, arguments = f"{__name__}:{function.__name__}", values.encode([number], "it")
    return Part(PartKind.CALL, PartState.DONE, (), path, "", path, arguments)


async def write_many(client: AsyncClient, count: int, part: Part, record: Transaction) -> None:
    """Write transactions as every release does, with lower ids than all later ones."""
    puts = [
        Put(key, records.encode(value))
        for identifier in (f"01{number:024x}" for number in range(count))
        for key, value in (
            (records.part_key(identifier, 1), part),
            (records.transaction_key(identifier), record),
        )
    ]
    for at in range(0, len(puts), 1000):
        await client.store.commit(then=puts[at : at + 1000])


def count_reads(client: AsyncClient, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    costs, get, read = Counter[str](), client.store.get, client.store.range

    def note(*items: Any) -> None:
        costs.update(reads=1, bytes=sum(len(x.key) + len(x.value) for x in items if x))

    async def counted_get(*arguments: Any, **named: Any) -> Any:
        note(found := await get(*arguments, **named))
        return found

    async def counted_range(*arguments: Any, **named: Any) -> Any:
        note(*(page := await read(*arguments, **named)).items)
        return page

    monkeypatch.setattr(client.store, "get", counted_get)
    monkeypatch.setattr(client.store, "range", counted_range)
    return costs


@pytest.mark.parametrize("many", [3_000, pytest.param(100_000, marks=pytest.mark.slow)])
def test_many_queued_plans_cost_a_worker_what_a_hundred_do(
    many: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def cost_with(count: int) -> Counter[str]:
        """Of a worker that starts, takes ten plans, hears of another, and sees a process end."""
        url = f"memory:{tmp_path}/{count}"
        began.clear()
        may_end.clear()
        async with AsyncClient(url) as client, AsyncClient(url) as working:
            queued = Transaction(Phase.OPEN, planned=True)
            await write_many(client, count, plan_of(waits, 0).parts[1], queued)
            costs = count_reads(working, monkeypatch)
            async with worker(working, at_once=10):
                await eventually(lambda: len(began) == 10)
                await client.transactions.start(plan_of(waits, 0), here=False)
                await left_by_the_dead(client, Phase.OPEN, undone_by(notes, 1))
                await eventually(lambda: 1 in began)
                return costs.copy()

    few, large = asyncio.run(cost_with(100)), asyncio.run(cost_with(many))
    assert large["reads"] <= few["reads"] + 2
    assert large["bytes"] <= few["bytes"] * 1.05


@pytest.mark.slow
def test_plans_of_other_workers_do_not_make_a_new_one_cost_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def cost_with(count: int) -> Counter[str]:
        url = f"memory:{tmp_path}/{count}"
        caplog.clear()
        async with AsyncClient(url) as client, AsyncClient(url) as working, worker(working):
            foreign = Part(PartKind.CALL, PartState.PLANNED, action="math:foreign")
            await write_many(client, count, foreign, Transaction(Phase.OPEN, planned=True))
            await client.kv.put(WAKE, b"")  # as earlier releases announce a plan
            await eventually(lambda: caplog.text.count("leaves it to other workers") == count)
            costs = count_reads(working, monkeypatch)
            started = await client.transactions.start(plan_of(notes, 1), here=False)
            await client.transactions.result(started)
            return costs.copy()

    assert asyncio.run(cost_with(1000)) == asyncio.run(cost_with(100))


def test_queued_plans_begin_in_their_order_also_while_more_come(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(search, "PAGE", 4)
    monkeypatch.setattr(search, "ANNOUNCED_MAX", 3)

    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client, at_once=1):
            await client.transactions.start(plan_of(waits, -1), here=False)
            await eventually(lambda: began)
            numbers = {}
            for number in range(30):
                numbers[await client.transactions.start(plan_of(notes, number), here=False)] = (
                    number
                )
                await asyncio.sleep(0.002)  # ids have the order of their milliseconds
            may_end[-1].set()
            await all_ended(client)
            assert began[1:] == [numbers[each] for each in sorted(numbers)]

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plans", "undos"])
@pytest.mark.parametrize("count", [300, pytest.param(11_000, marks=pytest.mark.slow)])
def test_no_worker_takes_all_that_a_dead_owner_had(tmp_path: Path, kind: str, count: int) -> None:
    async def main() -> None:
        url = f"memory:{tmp_path}"
        async with AsyncClient(url) as one, AsyncClient(url) as other:
            part = plan_of(waits, 0).parts[1] if kind == "plans" else undone_by(waits, 0)
            record = Transaction(Phase.OPEN, "dead", planned=kind == "plans")
            await write_many(one, count, part, record)
            async with worker(one, at_once=20), worker(other, at_once=30):
                await eventually(lambda: len(began) >= 50)
                owners = Counter(each.owner for each in await one.transactions.unfinished())
                assert sorted(owners.values()) == [20, 30, count - 50]
                may_end[0].set()
                # In steps, since a busy machine needs more than one wait for all of them.
                for step in range(0, count, 1_000):
                    await eventually(lambda step=step: len(began) >= step)
                await eventually(lambda: len(began) == count)

    asyncio.run(main())


def test_messages_that_wait_for_their_turn_take_no_slot() -> None:
    def message(number: int) -> Part:
        target, arguments = f"{__name__}:notes", values.encode([number], "it")
        return Part(PartKind.MESSAGE, PartState.DONE, (), "", target, "", arguments, order="a")

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            first = await left_by_the_dead(client, Phase.COMMITTING, message(0))
            held = Transaction(Phase.COMMITTING, parked="it has failed")
            await client.kv.put(records.transaction_key(first), records.encode(held))
            await left_by_the_dead(client, Phase.COMMITTING, message(1))
            path, arguments = f"{__name__}:notes", values.encode([-2], "it")
            confirmed = Part(PartKind.CALL, PartState.DONE, (), path, path, "", arguments)
            await left_by_the_dead(client, Phase.COMMITTING, confirmed, message(2))
            await left_by_the_dead(client, Phase.OPEN, undone_by(notes, -1))
            async with worker(client, at_once=1):
                await eventually(lambda: began == [-2, -1])
                await client.transactions.retry(first)
                await all_ended(client)
            assert began[2:] == [0, 1, 2]

    asyncio.run(main())


def test_every_engine_sorts_the_queued_plans_behind_the_others(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "PAGE", 2)

    async def main() -> None:
        async with AsyncClient(url) as client:
            names = [f"{url} {number}" for number in range(6)]
            for name in names:
                await client.transactions.start(plan_of(waits, 0), name, here=False)
            async with worker(client, at_once=1):
                await eventually(lambda: began)
                await left_by_the_dead(client, Phase.OPEN, undone_by(notes, 1))
                await eventually(lambda: 1 in began)
                may_end[0].set()
                for name in names:
                    await client.transactions.result(name)
                await client.transactions.result(
                    await client.transactions.start(plan_of(notes, 2), here=False)
                )

    asyncio.run(main())


def test_a_damaged_record_stops_no_worker() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await client.kv.put(records.transaction_key("0" * 26), b"\xc1")
            started = await client.transactions.start(plan_of(notes, 1), here=False)
            async with worker(client):
                await client.transactions.result(started)
            assert [each.id for each in await client.transactions.check()] == ["0" * 26]

    asyncio.run(main())


def test_a_worker_needs_a_slot() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            with pytest.raises(InvalidRequest, match="at least 1"):
                await client.transactions.work(at_once=0)

    asyncio.run(main())
