"""A program does the same on every version of Python, also beside programs on another one."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path, PurePosixPath
from types import ModuleType
from typing import Any

import msgspec
import pytest

from quorate import Client, InvalidRequest
from quorate.cli.tasks.worker_program import load_program
from quorate.ledger.records import TYPED, Part, PartKind
from quorate.protocol.commit import PartState
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.disk import presence
from quorate.runtime.interpreter.signatures import hints_of
from quorate.runtime.real.files import RealFiles
from quorate.transactions import Plan
from quorate.transactions.encoding import values
from quorate.transactions.steps import functions

SHOP = """
import functools
from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec
import pydantic

if TYPE_CHECKING:
    import decimal
    from collections.abc import Sequence
    from decimal import Decimal

calls = []

def logged(function):
    @functools.wraps(function)
    def call(*arguments, **named):
        return function(*arguments, **named)
    return call

def total(prices: Sequence[int]) -> Decimal:
    calls.append(sum(prices))
    return sum(prices)

@logged
def refund(prices: Sequence[int], result: Receipt | None = None) -> None:
    calls.append(result)

def mixed(a: list[Decimal], b: decimal.Decimal, c: Receipt, d: Sequence[int]) -> int: ...

def book(result: Bill) -> None: ...

class Till:
    @classmethod
    def add(cls, amount: Decimal) -> Till:
        calls.append(amount)

@dataclass
class Order:
    receipt: Receipt

class Packed(msgspec.Struct):
    receipt: Receipt

class Model(pydantic.BaseModel):
    receipt: Receipt

@dataclass
class Receipt:
    number: int

@dataclass
class Bill:
    amount: Decimal
"""


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A module with annotations that name later classes, and what only type checkers import."""
    module = ModuleType("lazy_shop")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(compile(SHOP, module.__name__, "exec", dont_inherit=True), vars(module))
    return module


@pytest.fixture
def client() -> Iterator[Client]:
    with Client("memory:") as opened:
        yield opened


def test_an_unknown_name_does_not_hide_the_other_annotations(shop) -> None:
    assert hints_of(shop.mixed) == {"a": list[Any], "c": shop.Receipt, "return": int}


def test_steps_may_name_types_that_only_type_checkers_import(shop, client: Client) -> None:
    plan = Plan()
    plan.step(shop.Till.add, plan.step(shop.total, [1, 2], undo=shop.refund))
    client.transactions.run(plan)
    with client.transaction() as tx:
        assert tx.run(shop.total, [5], undo=shop.refund) == 5
    assert shop.calls == [3, 3, 5]


def test_the_answer_of_a_service_gets_its_class_beside_an_unknown_name(shop) -> None:
    answer = values.encode({"number": 7}, "the result")
    part = Part(PartKind.CALL, PartState.PLANNED, action="http://shop/order", result=answer)
    assert functions.result_of(part, shop.refund) == shop.Receipt(7)
    assert functions.result_of(part, shop.book) == {"number": 7}


def test_a_class_may_name_a_later_one(shop, client: Client) -> None:
    for kind in (shop.Order, shop.Packed, shop.Model):
        value, stored = kind(receipt=shop.Receipt(1)), client.map(kind.__name__, values=kind)
        stored["a"] = value
        assert stored["a"] == values.decode(values.encode(value, "a value")) == value


def test_a_step_takes_a_class_whose_field_has_an_unknown_type(shop) -> None:
    assert values.decode(values.encode(shop.Bill(3), "a value")) == shop.Bill(3)


@pytest.mark.parametrize(
    "use",
    [
        lambda client, kind: client.map("bills", values=kind),
        lambda client, kind: client.map("bills", values=list[kind]),
        lambda client, kind: client.topic("bills", values=kind),
        lambda client, kind: client.config("bills", kind(1)).set(kind(2)),
        lambda client, kind: client.database("bills").execute("SELECT 1 AS amount").into(kind),
    ],
    ids=["map", "nested", "topic", "config", "rows"],
)
def test_what_decodes_by_annotations_says_which_import_is_missing(shop, client, use) -> None:
    with pytest.raises(InvalidRequest, match=r"Bill.*'Decimal'.*outside of `if TYPE_CHECKING`"):
        use(client, shop.Bill)


SCRIPT = """
import dataclasses
import multiprocessing
import sys

from quorate.transactions import step
from quorate.transactions.encoding import values
from quorate.transactions.steps.functions import function_at, path_of

@dataclasses.dataclass
class Order:
    number: int

def refund(): ...

@step("charge")
def charge(): ...

def show():
    stored = values.encode(Order(1), "an order")
    assert values.decode(stored) == Order(1) and function_at(path_of(refund)) is refund
    print(path_of(refund), path_of(charge), b"shop:Order" in stored)

if __name__ == "__main__":
    child = multiprocessing.get_context(sys.argv[1]).Process(target=show)
    child.start()
    child.join()
    sys.exit(child.exitcode)
"""


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
@pytest.mark.parametrize("started", ["shop.py", "-mshop"])
def test_a_child_process_records_the_name_of_its_script(tmp_path: Path, started, method) -> None:
    (tmp_path / "shop.py").write_text(SCRIPT)
    command = [sys.executable, started, method]
    shown = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60)
    assert shown == "shop:refund shop:@charge True\n"


def stored_as(path: str, state: object) -> bytes:
    pack = msgspec.msgpack.encode
    return TYPED + pack(msgspec.msgpack.Ext(0, pack([path, state])))


def test_records_name_the_standard_library_as_every_python_does() -> None:
    assert values.encode(PurePosixPath("a"), "a path") == stored_as("pathlib:PurePosixPath", "a")
    assert functions.path_of(Path.unlink) == "pathlib:Path.unlink"
    assert functions.path_of(re.error) == "re:error"


def test_what_another_python_has_recorded_is_read() -> None:
    assert values.decode(stored_as("pathlib._local:PurePosixPath", "a")) == PurePosixPath("a")
    assert functions.error_at("re:PatternError") is re.error
    for name in ("UNPROCESSABLE_ENTITY", "UNPROCESSABLE_CONTENT"):
        stored = stored_as("http:HTTPStatus", {"$name": name, "$value": 422})
        assert values.decode(stored) is HTTPStatus(422)


def test_a_file_on_a_failing_disk_does_not_count_as_missing(tmp_path: Path, monkeypatch) -> None:
    def fail(*_, **__) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    (tmp_path / "file").touch()
    assert presence.is_file(tmp_path / "file")
    assert not presence.is_file(tmp_path)
    assert not presence.exists(tmp_path / "file" / "below")
    for ask in (presence.exists, presence.is_file, RealFiles().exists):
        with monkeypatch.context() as patch:
            patch.setattr(os, "stat", fail)
            with pytest.raises(OSError, match="Input/output error"):
                ask(str(tmp_path / "file"))


def test_a_handled_error_is_not_reported_because_its_caller_was_cancelled() -> None:
    handled, uncaught = [], []

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, about: uncaught.append(about))
        scope, go_on = TaskScope(lambda name, _: handled.append(name)), asyncio.Event()

        async def fails() -> None:
            await go_on.wait()
            raise LookupError

        work = scope.spawn(fails(), "work")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await scope.wait(work)
        go_on.set()
        with pytest.raises(LookupError):
            await scope.wait(work)

    asyncio.run(main())
    assert (handled, uncaught) == (["work"], [])


def test_a_worker_finds_an_engine_that_is_imported_lazily(tmp_path: Path, monkeypatch) -> None:
    engine = "import sqlalchemy\nengine = sqlalchemy.create_engine('sqlite://')"
    (tmp_path / "lazy_engine.py").write_text(engine)
    keyword = "lazy " if sys.version_info >= (3, 15) else ""
    (tmp_path / "lazy_shop.py").write_text(f"{keyword}from lazy_engine import engine")
    monkeypatch.syspath_prepend(tmp_path)
    assert load_program(["lazy_shop"]).resources == [sys.modules["lazy_engine"].engine]
