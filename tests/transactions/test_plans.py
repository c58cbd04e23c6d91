"""Transactions whose steps are known from the start."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.transactions import travel
from tests.transactions.travel import FullError, Trip
from tests.transactions.working import worker
from tests.waiting import until

from quorate import AsyncClient, Client, InvalidRequest
from quorate.errors import LimitExceeded, TransactionExists, TransactionUndone
from quorate.transactions import Plan, Retry, Step

KIM = Trip("Kim", 2)
ONCE = Retry()


@pytest.fixture
def client() -> Iterator[Client]:
    travel.reset()
    with Client("memory:") as client:
        yield client


def test_steps_get_the_results_of_others(client: Client) -> None:
    plan = Plan()
    room = plan.step(travel.book_hotel, KIM, undo=travel.cancel_hotel)
    flight = plan.step(travel.book_flight, KIM, undo=travel.cancel_flight)
    bill = plan.step(travel.pay, KIM, room, after=[flight])
    results = client.transactions.run(plan, "trip/1")
    assert results == {room: "room for 2", flight: None, bill: "Kim paid room for 2"}
    assert travel.calls[-1] == "pay"
    with pytest.raises(TransactionExists):
        client.transactions.run(plan, "trip/1")


def test_a_step_that_fails_undoes_all(client: Client) -> None:
    travel.broken.add("pay")
    plan = Plan()
    room = plan.step(travel.book_hotel, KIM, undo=travel.cancel_hotel)
    flight = plan.step(travel.book_flight, KIM, undo=travel.cancel_flight, after=[room])
    plan.step(travel.pay, KIM, room, undo=travel.refund, after=[flight], retry=ONCE)
    with pytest.raises(FullError, match="pay"):
        client.transactions.run(plan)
    assert travel.calls[3:] == ["refund", "cancel_flight", "cancel_hotel", "it was room for 2"]


def test_a_step_needs_steps_of_its_own_plan() -> None:
    other, plan = Plan().step(travel.book_hotel, KIM), Plan()
    own = plan.step(travel.book_hotel, KIM)
    assert own == other == Step(1)
    with pytest.raises(InvalidRequest, match="same plan"):
        plan.step(travel.pay, KIM, other)
    for after in (other, Step(2), 1):
        with pytest.raises(InvalidRequest, match="same plan"):
            plan.step(travel.book_flight, KIM, after=[after])


@dataclass(slots=True)
class Box:
    content: object


@pytest.mark.parametrize(
    "wrap", [Box, lambda x: {x: 1}, lambda x: deque([x]), lambda x: [[[[[[[[[[x]]]]]]]]]]]
)
def test_a_step_inside_an_argument_is_refused(wrap) -> None:
    plan = Plan()
    with pytest.raises(InvalidRequest, match="whole argument"):
        plan.step(print, wrap(plan.step(travel.book_hotel, KIM)))


gate = threading.Event()


def waits(trip: Trip) -> Trip:
    travel.calls.append("waits")
    gate.wait()
    return trip


def test_a_retry_of_a_plan_gets_the_first_results(client: Client) -> None:
    plan = Plan()
    room = plan.step(travel.book_hotel, KIM)
    client.transactions.run(plan, "trip/1")
    with pytest.raises(TransactionExists) as exists:
        client.transactions.start(plan, "trip/1")
    assert exists.value.result == {room: "room for 2"}
    assert travel.calls == ["book_hotel"]


def test_results_that_are_too_large_to_keep_do_not_fail_the_plan(client: Client) -> None:
    plan = Plan()
    large = plan.step(bytes, 600_000)
    assert len(client.transactions.run(plan, "large")[large]) == 600_000
    with pytest.raises(LimitExceeded, match="was committed"):
        client.transactions.result("large")


def test_another_client_asks_for_a_started_plan(url: str) -> None:
    gate.clear()
    with Client(url) as starter, Client(url) as other:
        plan = Plan()
        trip = plan.step(waits, KIM)
        identifier = starter.transactions.start(plan)
        assert other.transactions.info(identifier).phase == "open"
        with pytest.raises(TimeoutError):
            other.transactions.result(identifier, timeout=0.01)
        gate.set()
        assert other.transactions.result(identifier) == {trip: KIM}
        assert other.transactions.info(identifier).phase == "committed"
        assert not other.transactions.cancel(identifier)


def test_a_cancelled_plan_ends_its_step_begins_no_other_and_is_undone(url: str) -> None:
    gate.clear()
    travel.reset()
    name = f"cancelled {url}"
    with Client(url) as starter, Client(url) as other, ThreadPoolExecutor() as threads:
        plan = Plan()
        plan.step(travel.book_hotel, plan.step(waits, KIM, undo=travel.cancel_flight))
        running = threads.submit(starter.transactions.run, plan, name)
        until(lambda: travel.calls)
        assert other.transactions.cancel(name)
        assert other.transactions.info(name).phase == "undoing"
        gate.set()
        for outcome in (running.result, lambda: other.transactions.result(name)):
            with pytest.raises(TransactionUndone, match="cancelled"):
                outcome()
    assert travel.calls == ["waits", "cancel_flight"]


def test_the_result_of_a_failed_plan_says_why(client: Client) -> None:
    travel.broken.add("book_hotel")
    plan = Plan()
    plan.step(travel.book_hotel, KIM, retry=ONCE)
    with pytest.raises(TransactionUndone, match="FullError: book_hotel"):
        client.transactions.result(client.transactions.start(plan))


@pytest.mark.parametrize("here", [False, True])
def test_a_worker_runs_a_plan_whose_starter_has_left(tmp_path: Path, *, here: bool) -> None:
    async def main() -> None:
        async with AsyncClient(f"memory:{tmp_path}") as staying:
            async with AsyncClient(f"memory:{tmp_path}") as starter:
                plan = Plan()
                bill = plan.step(travel.pay, KIM, plan.step(travel.book_hotel, KIM))
                await starter.transactions.start(plan, "trip", here=here)
            assert (await staying.transactions.info("trip")).phase == "open"
            async with worker(staying):
                assert (await staying.transactions.result("trip"))[bill] == "Kim paid room for 2"

    travel.reset()
    asyncio.run(main())
