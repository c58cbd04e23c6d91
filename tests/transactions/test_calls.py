"""An undo runs after its action has ended, with the same values, and within its timeout."""

from __future__ import annotations

import asyncio
import functools
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from decimal import Decimal
from typing import Any

import pydantic
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server
from sqlalchemy import create_engine, text
from tests.deadlines import LONG, expire
from tests.transactions.working import all_ended, eventually, parked, worker

from quorate import AsyncClient, Client, InvalidRequest
from quorate.errors import LimitExceeded, TransactionLost
from quorate.ledger import records
from quorate.ledger.ledger import Ledger
from quorate.transactions import Plan, Retry, step
from quorate.transactions.encoding import values
from quorate.transactions.steps import caller, functions

events: list[Any] = []
gate = threading.Event()
everybody = threading.Barrier(50)


class Cart(pydantic.BaseModel):
    prices: list[Decimal]


class Handle:
    """What no other process could get."""

    def method(self) -> None:
        events.append("method")

    @classmethod
    def of_class(cls) -> None:
        events.append("of_class")


def logged(function: Callable[[], None]) -> Callable[[], None]:
    @functools.wraps(function)
    def wrapper() -> None:
        function()

    return wrapper


@logged
def decorated() -> None:
    events.append("decorated")


def act(*_: object) -> None:
    events.append("act")


def undo(*arguments: object, result: object) -> None:
    events.append(("undo", *arguments, result))


def slow() -> str:
    events.append("began")
    expire()
    gate.wait()
    events.append("ended")
    return "room 12"


async def fails(*_: object) -> None:
    raise LookupError


def empties(cart: Cart) -> tuple[set[int], Decimal]:
    return {1}, cart.prices.pop()


def opens() -> Handle:
    events.append("opens")
    return Handle()


def opens_secretly() -> Any:
    return Handle()


def hangs_once() -> None:
    events.append("try")
    if len(events) == 1:
        expire()
        gate.wait()


def exits() -> None:
    sys.exit(1)


def generates() -> Iterator[None]:
    yield


def needs_more(*, key: str) -> None: ...


def meets() -> None:
    everybody.wait(60)


@pytest.fixture(autouse=True)
def _reset(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(
        "quorate.transactions.coordination.coordinator.COMPLETION_RETRY", Retry(tries=3, pause=0)
    )
    events.clear()
    gate.clear()
    yield
    gate.set()


@pytest.fixture
def client() -> Iterator[Client]:
    with Client("memory:") as client:
        yield client
        gate.set()


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """The end of a body does not wait for the undo."""
    monkeypatch.setattr("quorate.transactions.transaction.COMPLETION_TIMEOUT_SECONDS", 0.05)


async def step_times_out(client: AsyncClient) -> None:
    async with client.transaction() as tx:
        await tx.run(slow, undo=undo, timeout=LONG)


async def body_times_out(client: AsyncClient) -> None:
    async with client.transaction(timeout=LONG) as tx:
        await tx.run(slow, undo=undo)


async def nested_block_times_out(client: AsyncClient) -> None:
    async with client.transaction(), client.transaction(timeout=LONG) as tx:
        await tx.run(slow, undo=undo)


async def other_step_fails(client: AsyncClient) -> None:
    async with client.transaction() as tx:
        running = asyncio.create_task(tx.run(slow, undo=undo))
        await eventually(lambda: events)
        await asyncio.gather(running, tx.run(fails))


async def planned_step_times_out(client: AsyncClient) -> None:
    plan = Plan()
    plan.step(slow, undo=undo, timeout=LONG, retry=Retry())
    await client.transactions.start(plan)
    await eventually(lambda: events)
    while (await client.transactions.unfinished())[0].phase == "open":  # noqa: ASYNC110  no event
        await asyncio.sleep(0.01)


@pytest.mark.usefixtures("impatient", "deadlines")
@pytest.mark.parametrize(
    "program",
    [
        step_times_out,
        body_times_out,
        nested_block_times_out,
        other_step_fails,
        planned_step_times_out,
    ],
)
def test_an_undo_waits_for_the_thread_of_its_action_and_gets_its_result(program: Any) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            with suppress(TimeoutError, LookupError):
                await program(client)
            assert await eventually(lambda: events) == ["began"]
            gate.set()
            await all_ended(client)

    asyncio.run(main())
    assert events == ["began", "ended", ("undo", "room 12")]


@pytest.mark.usefixtures("impatient", "deadlines")
def test_a_client_does_not_leave_a_running_action_to_a_worker() -> None:
    async def main() -> None:
        client = AsyncClient("memory:")
        with pytest.raises(TimeoutError, match="slow took more than"):
            await step_times_out(client)
        closing = asyncio.create_task(client.close())
        await asyncio.sleep(0)
        asyncio.get_running_loop().call_soon(gate.set)
        await closing

    asyncio.run(main())
    assert events == ["began", "ended", ("undo", "room 12")]


def test_an_action_that_outlasts_an_operators_rollback_is_undone_again() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, worker(client):

            async def body() -> None:
                async with client.transaction("trip") as tx:
                    await tx.run(slow, undo=undo)

            running = asyncio.create_task(body())
            await eventually(lambda: events)
            await client.transactions.decide("trip", commit=False)
            await all_ended(client)
            gate.set()
            with pytest.raises(TransactionLost):
                await running

    asyncio.run(main())
    assert events == ["began", ("undo", None), "ended", ("undo", "room 12")]


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("nested", [False, True])
def test_the_timeout_of_a_blocking_body_ends_its_step(client: Client, *, nested: bool) -> None:
    with (
        pytest.raises(TimeoutError, match=r"transaction .* took more than"),
        client.transaction(timeout=None if nested else 0.05),
        client.transaction(timeout=0.05 if nested else None) as tx,
    ):
        tx.run(gate.wait)


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("driver", ["postgresql+psycopg", "mysql+pymysql"])
def test_the_timeout_of_a_blocking_body_ends_its_wait_for_a_lock(
    client: Client, databases: Callable[[str], str], driver: str
) -> None:
    engine = create_engine(databases(driver))
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE awaited (id INT PRIMARY KEY)"))
        connection.execute(text("INSERT INTO awaited VALUES (1)"))
    with engine.begin() as holder:
        holder.execute(text("SELECT * FROM awaited FOR UPDATE"))
        with pytest.raises(TimeoutError), client.transaction(timeout=1) as tx:
            tx.run(act, undo=undo)
            tx.enlist(engine).execute(text("DELETE FROM awaited"))
    engine.dispose()
    assert events == ["act", ("undo", None)]


@pytest.mark.parametrize("way", ["undo", "confirm", "send", "plan"])
@pytest.mark.usefixtures("deadlines")
def test_a_timeout_applies_to_what_ends_a_step(client: Client, way: str, monkeypatch) -> None:
    monkeypatch.setattr(caller, "LATE_SECONDS", 0.01)
    with suppress(LookupError):
        if way == "plan":
            plan = Plan()
            plan.step(fails, undo=hangs_once, timeout=LONG, retry=Retry())
            client.transactions.run(plan)
        with client.transaction("trip") as tx:
            if way == "send":
                tx.send(hangs_once, timeout=LONG)
            else:
                tx.run(fails if way == "undo" else tuple, **{way: hangs_once}, timeout=LONG)
        client.transactions.result("trip")
    assert events == ["try", "try"]
    assert client.transactions.unfinished() == []


def test_by_default_a_service_is_called_again_after_a_503() -> None:
    async def serve(request: web.Request) -> web.Response:
        events.append(request.headers["Idempotency-Key"])
        return web.json_response(7, status=503 if len(events) == 1 else 200)

    async def main() -> None:
        app = web.Application()
        app.router.add_post("/", serve)
        async with Server(app) as server, AsyncClient("memory:") as client:
            async with client.transaction() as tx:
                assert await tx.run(str(server.make_url("/")), {}) == 7
            assert events == [f"{tx.id}/1/act"] * 2

    asyncio.run(main())


def test_blocking_steps_do_not_wait_for_each_other(client: Client) -> None:
    def request(_: int) -> None:
        with client.transaction() as tx:
            tx.run(meets)

    with ThreadPoolExecutor(everybody.parties) as threads:
        assert len(list(threads.map(request, range(everybody.parties)))) == everybody.parties


def test_an_undo_gets_the_values_from_before_the_action_and_its_result(client: Client) -> None:
    with suppress(LookupError), client.transaction() as tx:
        tx.run(empties, Cart(prices=[Decimal("9.50")]), undo=undo)
        raise LookupError
    assert events == [("undo", Cart(prices=[Decimal("9.50")]), ({1}, Decimal("9.50")))]


def test_a_result_is_on_record_when_run_returns() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            result = await tx.run(empties, Cart(prices=[Decimal(1)]), undo=undo)
            ledger = await Ledger.read(client.store, tx.id)
            assert ledger is not None
            assert values.decode(ledger.parts[1].result) == result
            # An earlier release would misread these values, and leaves them to others.
            assert ledger.summary.action == records.NEEDS_VALUES
            assert await client.kv.get(records.part_key(tx.id, records.SUMMARY))

    asyncio.run(main())


@pytest.mark.parametrize(
    "end",
    [
        Handle().method,
        functools.partial(act, 1),
        lambda: None,
        logged(decorated),
        vars(decorated)["__wrapped__"],
        generates,
        needs_more,
        "not a URL",
    ],
)
def test_what_a_worker_could_not_call_is_refused_before_the_action(
    client: Client, end: Any
) -> None:
    with client.transaction() as tx:
        for attempt in (
            lambda: tx.run(act, undo=end),
            lambda: tx.run(act, confirm=end),
            lambda: tx.send(end),
            lambda: Plan().step(end),
        ):
            with pytest.raises(InvalidRequest):
                attempt()
    assert events == []


def test_what_is_imported_as_it_is_given_is_accepted(client: Client) -> None:
    with client.transaction() as tx:
        tx.run(Handle.of_class, confirm=decorated)
        tx.run(functools.partial(act, 1))  # no other process needs it
    assert events == ["of_class", "act", "decorated"]


def test_a_result_that_cannot_be_stored_fails_its_step(client: Client) -> None:
    with client.transaction() as tx:
        with pytest.raises(InvalidRequest, match="result of opens can't be stored"):
            tx.run(opens, undo=undo)
        assert events == []
        with pytest.raises(InvalidRequest, match="can't be stored"):
            tx.run(opens_secretly, undo=undo)
    assert isinstance(events[0][1], Handle)


def test_values_that_are_too_large_do_not_wedge_a_transaction(client: Client) -> None:
    with client.transaction() as tx:
        with pytest.raises(LimitExceeded):
            tx.run(act, bytes(2_000_000), undo=undo)
        with pytest.raises(LimitExceeded):
            tx.run(bytes, 2_000_000, undo=undo)
    assert events == [("undo", 2_000_000, bytes(2_000_000))]
    assert client.transactions.unfinished() == []


def test_an_undo_that_exits_is_parked() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            with suppress(LookupError):
                async with client.transaction() as tx:
                    await tx.run(fails, undo=exits)
            assert "SystemExit" in (await parked(client)).parked

    asyncio.run(main())


def test_a_named_step_is_found_under_any_name_of_its_function(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(functions, "_by_name", {})
    monkeypatch.setattr(functions, "_paths", {})
    stored = functions.path_of(step("hotel.cancel")(act))
    with pytest.raises(InvalidRequest, match="already"):
        step("hotel.cancel")(undo)
    monkeypatch.setattr(functions, "_by_name", {})  # the next release
    step("hotel.cancel", formerly=["gone:cancel"])(undo)
    assert functions.function_at(stored) is functions.function_at("gone:cancel") is undo


def test_the_pauses_before_parking_take_from_two_to_five_minutes() -> None:
    class Extreme:
        def __init__(self, pick: Callable[[float, float], float]) -> None:
            self.uniform = pick

    shortest, longest = (sum(caller.COMPLETION_RETRY.pauses(Extreme(each))) for each in (min, max))  # type: ignore[arg-type]
    assert 120 <= shortest < longest <= 300
