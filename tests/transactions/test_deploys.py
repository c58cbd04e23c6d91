"""A worker whose code does not fit a record runs nothing of it, and `check` says so beforehand."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from tests.transactions.working import eventually, parked, worker

from quorate import AsyncClient
from quorate.transactions import Plan, Retry, Service

BASE = """
import asyncio, enum
from dataclasses import dataclass
from pydantic import BaseModel

calls = []

@dataclass
class Order:
    amount: int

class Address(BaseModel):
    city: str

async def charge(order):
    calls.append("charge")
    return 7
async def refund(order): calls.append("refund")
async def ship(number: int, carrier: str, to: Address): calls.append("ship")
async def recall(number, carrier, to): calls.append("recall")
async def receipt(order): calls.append("receipt")
async def mail(order): calls.append("mail")
"""
UNFIT = {
    "def ship(number, carrier, to, speed): ...": "ship does not take 3 arguments",
    "def ship(number, carrier): ...": "ship does not take 3 arguments",
    "def ship(number, carrier, *, to): ...": "ship does not take 3 arguments",
    "def ship(carrier, number, to): ...": "'number' was parameter 1 of ship",
    "def ship(number, fast=False, carrier='', to=None): ...": "'carrier' was parameter 2 of ship",
    "def ship(number, carrier: int | None, to): ...": "as parameter 2, and the record has str",
    "def ship(number, carrier, to): yield": "is a generator",
    "ship = None": "not a callable",
    "def refund(order, reason): ...": "refund does not take 1 arguments",
    "def recall(number): ...": "recall does not take 3 arguments",
    "def receipt(): ...": "receipt does not take 1 arguments",
    "del refund": "can't find the function 'shop:refund'",
    "@dataclass\nclass Order:\n amount: int\n tax: int": "tax has no default",
    "@dataclass\nclass Order:\n total: int = 0": "no longer exists, and total may be its new name",
    "@dataclass\nclass Order:\n total: int = 0\n def __post_init__(self): ...": "no longer exists",
    "class Address(BaseModel):\n town: str = ''": "city no longer exists",
    "class Address(BaseModel): ...": "has no field city",
    "@dataclass\nclass Order: ...": "has no field amount",
    "class Address(BaseModel):\n town: str = ''\n city = property(id)": "city no longer exists",
    "@dataclass\nclass Order:\n cents: int = 0\n def __post_init__(self): self.amount = 0": (
        "amount no longer exists"
    ),
    "class Address(BaseModel):\n city: bytes": "the record has str",
    "@dataclass\nclass Order:\n amount: str": "the record has int",
    "from dataclasses import field\n@dataclass\nclass Order:\n amount: int\n"
    " tax: int = field(init=False)\n def __post_init__(self): self.tax = 1": "tax has no default",
}
FIT = [
    "async def ship(n, by, address, fast=False): ...",
    "async def ship(*arguments): ...",
    "async def ship(number: float, carrier: str | None, to: Address): ...",
    "async def receipt(order, result): ...",
    "@dataclass\nclass Order:\n amount: int\n tax: int = 0",
    (
        "from pydantic import Field\nclass Address(BaseModel):\n city: str\n"
        " county: str = Field(default_factory=lambda data: data['city'])"
    ),
]


@pytest.fixture
def release(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Any]:
    """Return a function that replaces the module `shop` by one with a change."""
    monkeypatch.setattr("quorate.transactions.takeover.recovery.POLL_SECONDS", 0.02)

    def deploy(change: str) -> ModuleType:
        module = ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(compile(BASE + change, "shop", "exec", dont_inherit=True), vars(module))
        return module

    return deploy


async def queue_order(client: AsyncClient, shop: Any) -> None:
    plan = Plan()
    paid = plan.step(shop.charge, shop.Order(3), undo=shop.refund, confirm=shop.receipt)
    plan.step(shop.ship, paid, "post", shop.Address(city="Bonn"), undo=shop.recall)
    await client.transactions.start(plan, "order", here=False)


@pytest.mark.parametrize("change", UNFIT)
def test_a_plan_that_does_not_fit_waits_for_code_that_does(release, change: str) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await queue_order(client, release(""))
            assert await client.transactions.check() == []
            shop = release(change)
            (misfit,) = await client.transactions.check()
            assert (misfit.name, misfit.phase) == ("order", "open")
            assert UNFIT[change] in misfit.reason
            async with worker(client):
                assert misfit.reason in (await parked(client)).parked
                assert shop.calls == []
                shop = release("")
                await client.transactions.result("order")
            assert shop.calls == ["charge", "ship", "receipt"]

    asyncio.run(main())


@pytest.mark.parametrize("change", FIT)
def test_a_plan_that_fits_is_run(release, change: str) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await queue_order(client, release(""))
            release(change)
            assert await client.transactions.check() == []
            async with worker(client):
                await client.transactions.result("order")

    asyncio.run(main())


def test_an_argument_that_never_had_the_annotated_class_is_passed(release) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            await queue_order(client, release("async def ship(number, carrier: int, to): ..."))
            assert await client.transactions.check() == []

    asyncio.run(main())


def test_a_recorded_result_has_to_fit_the_step_that_takes_it(release, tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncClient(f"memory:{tmp_path}") as client:
            shop = release("async def mail(order):\n calls.append(1); await asyncio.Event().wait()")
            async with AsyncClient(f"memory:{tmp_path}") as starter:
                plan = Plan()
                paid = plan.step(shop.charge, 1)
                plan.step(shop.receipt, paid, after=[plan.step(shop.mail, 1, after=[paid])])
                await starter.transactions.start(plan)
                await eventually(lambda: len(shop.calls) == 2)
            release("def receipt(order: Address): ...")
            (misfit,) = await client.transactions.check()
            assert "part 3: receipt does not take its value" in misfit.reason

    asyncio.run(main())


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("def refund(order, result): ...", "refund takes the action's result"),
        ("def refund(order, result=None): ...", ""),
        ("def receipt(order: str): ...", "receipt takes str"),
        ("def mail(order, to): ...", "mail does not take 1 arguments"),
        ("del charge", ""),
    ],
)
def test_an_open_transaction_needs_its_undos_confirms_and_messages(release, change, reason) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            shop = release("")
            await tx.run(shop.charge, 1, undo=shop.refund, confirm=shop.receipt)
            tx.send(shop.mail, 1)
            await tx.run(len, "", undo=len)
            release(change)
            reasons = [reason in each.reason for each in await client.transactions.check()]
            release("")
            assert reasons == [True] * bool(reason)

    asyncio.run(main())


def test_a_plan_needs_the_headers_that_its_starter_had(tmp_path: Path) -> None:
    async def main() -> None:
        seats, url = Service("http://127.0.0.1:1", headers={"Token": "1"}), f"memory:{tmp_path}"
        async with AsyncClient(url) as starter, AsyncClient(url) as client:
            starter.transactions.add(seats)
            plan = Plan()
            plan.step(seats / "reserve")
            await starter.transactions.start(plan, here=False)
            (misfit,) = await client.transactions.check()
            assert "no Service for http://127.0.0.1:1/reserve" in misfit.reason
            client.transactions.add(seats)
            assert await client.transactions.check() == []

    asyncio.run(main())


@pytest.mark.parametrize("call", ["undo", "confirm", "message"])
def test_an_end_needs_the_headers_that_its_process_had(tmp_path, monkeypatch, call: str) -> None:
    monkeypatch.setattr("quorate.transactions.coordination.coordinator.COMPLETION_RETRY", Retry())

    async def main() -> None:
        seats, url = Service("http://127.0.0.1:1", headers={"Token": "1"}), f"memory:{tmp_path}"
        async with AsyncClient(url) as web, AsyncClient(url) as deployed:
            web.transactions.add(seats)
            async with web.transaction() as tx:
                if call == "message":
                    tx.send(seats / call)
                    await tx.run(print, undo=print)  # it records the message too
                else:
                    await tx.run(print, **{call: seats / call})
                (misfit,) = await deployed.transactions.check()
                assert f"no Service for http://127.0.0.1:1/{call}" in misfit.reason
                raise LookupError

    with suppress(LookupError):
        asyncio.run(main())


CLASSES = {
    "dataclass": "@dataclass\nclass Refund:",
    "slots": "@dataclass(slots=True)\nclass Refund:",
    "attrs": "import attrs\n@attrs.define\nclass Refund:",
    "pydantic": "class Refund(BaseModel):",
    "msgspec": "import msgspec\nclass Refund(msgspec.Struct):",
    "named tuple": "from typing import NamedTuple\nclass Refund(NamedTuple):",
    "typed dict": "from typing import TypedDict\nclass Refund(TypedDict):",
}


@pytest.mark.parametrize("kind", CLASSES)
def test_an_old_worker_leaves_a_new_field_to_others(release, kind: str) -> None:
    old = f"async def pay(refunds): ...\n{CLASSES[kind]}\n order: int\n"
    typed = "pay.__annotations__['refunds'] = dict[str, list[Refund | None]]"

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            shop, plan = release(f"{old} percent: int\n{typed}"), Plan()
            plan.step(shop.pay, {"kim": [None, shop.Refund(order=7, percent=10)]})
            await client.transactions.start(plan, here=False)
            assert await client.transactions.check() == []
            release(old + typed)
            (misfit,) = await client.transactions.check()
            assert "percent" in misfit.reason

    asyncio.run(main())


def test_the_results_of_finished_transactions_are_checked(release) -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client:
            async with client.transaction("order") as tx:
                tx.set_result(release("").Order(3))
            assert await client.transactions.check() == []
            release("del Order")
            (misfit,) = await client.transactions.check()
            assert (misfit.name, misfit.phase) == ("order", "committed")

    asyncio.run(main())
