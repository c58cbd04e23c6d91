"""What programs of Django do in transactions. `python -m` runs all, since Django is set up once."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from contextlib import suppress
from decimal import Decimal

import django
import pytest
from asgiref.sync import sync_to_async
from django.db import IntegrityError, connection, connections, transaction
from django.db.models import F
from django.test.utils import CaptureQueriesContext
from tests.waiting import until

from quorate import AsyncClient, Client
from quorate.errors import BranchRefused, InvalidRequest, TransactionConflict
from quorate.store.compare import version
from quorate.transactions.headers import serving
from quorate.transactions.participant import participant

django.setup()
from tests.transactions.django_shop.models import Customer, Purchase  # noqa: E402  after the setup

UNDO = "undo" in sys.argv
STORE = os.environ.get("QUORATE_URL", "memory:")
client = Client(STORE)


def names() -> list[str]:
    return sorted(Customer.objects.values_list("name", flat=True))


def dump() -> list[object]:
    return [list(model.objects.order_by("pk").values()) for model in (Customer, Purchase)]


def all_changes_are_committed_or_undone() -> None:
    for alias in ("default", "pooled", "pooled"):
        customers = Customer.objects.using(alias)
        with client.transaction() as tx:
            tx.enlist(alias, undo=UNDO)
            kim = customers.create(name="kim 100%", credit=Decimal("9.50"), notes={"a": [1, None]})
            kim.purchase_set.create()
        before = dump()
        assert before[0][0]["notes"] == {"a": [1, None]}
        with pytest.raises(TransactionConflict), client.transaction() as tx:
            tx.enlist(alias, undo=UNDO)
            customers.bulk_create([Customer(name="lee"), Customer(name="max")])
            customers.update(credit=F("credit") + 1)
            with transaction.atomic(alias):
                customers.select_for_update().get(name__contains="%").save()
            customers.update_or_create(name="lee", defaults={"notes": {"b": 2}})
            assert len(list(customers.iterator())) == 3
            customers.filter(pk=kim.pk).delete()
            tx.require(version("absent") == 3)
        assert dump() == before
        kim.delete()


def atomic_blocks_roll_back_alone() -> None:
    with client.transaction() as tx:
        tx.enlist("default", undo=UNDO)
        with transaction.atomic():
            Customer.objects.create(name="kim")
            with suppress(IntegrityError), transaction.atomic():
                Customer.objects.create(name="lee")
                Customer.objects.create(name="kim")
    assert names() == ["kim"]


def an_atomic_block_takes_its_keys_along() -> None:
    with client.transaction() as tx:
        tx.enlist("default", undo=UNDO)
        for key, name in (("first", "kim"), ("second", "kim")):
            with suppress(IntegrityError), transaction.atomic():
                tx.put(f"{key} {tx.id}", "")
                with transaction.atomic():
                    tx.put(f"inner {key} {tx.id}", "")
                Customer.objects.create(name=name)
        with transaction.atomic():
            tx.put(f"unwanted {tx.id}", "")
            transaction.set_rollback(True)
        if not UNDO:
            with pytest.raises(InvalidRequest, match="not possible"):
                connections["default"].connection.cursor().execute("COMMIT")
    keys = ("first", "inner first", "second", "inner second", "unwanted")
    assert [key for key in keys if client.kv.get(f"{key} {tx.id}")] == ["first", "inner first"]


def a_failed_query_is_not_committed_as_half() -> None:
    with suppress(BranchRefused), client.transaction() as tx:
        tx.enlist("default", undo=UNDO)
        Customer.objects.create(name="kim")
        with suppress(IntegrityError):
            Customer.objects.create(name="kim")
    assert names() == (["kim"] if UNDO else [])


def others_see_changes_at_once_only_with_undo() -> None:
    with client.transaction() as tx:
        tx.enlist("default", undo=UNDO)
        Customer.objects.create(name="kim")
        assert Customer.objects.using("pooled").count() == UNDO
        assert tx.run(names) == ["kim"] * UNDO, "a step is no part of the body's branch"


def hooks_wait_for_the_whole_transaction() -> None:
    seen = []
    for stock in (3, 0):
        with suppress(TransactionConflict), client.transaction() as tx:
            tx.enlist("default", undo=UNDO)
            transaction.on_commit(lambda: seen.append(names()))
            with transaction.atomic():
                Customer.objects.create(name="kim")
                transaction.on_commit(lambda: seen.append("inner"))
            with suppress(LookupError), transaction.atomic():
                transaction.on_commit(lambda: seen.append("rolled back"))
                raise LookupError
            assert not seen
            tx.require(version("absent") == stock)
    assert seen == [["kim"], "inner"]


def what_would_commit_apart_is_refused() -> None:
    with transaction.atomic(), client.transaction() as tx:
        with pytest.raises(InvalidRequest, match="non_atomic_requests"):
            tx.enlist("default", undo=UNDO)
        with pytest.raises(InvalidRequest, match="default, pooled"):
            tx.enlist("absent")
    with client.transaction() as tx:
        lent = tx.enlist("default", undo=UNDO)
        with client.transaction() as inner:
            assert inner.enlist("default", undo=UNDO) is lent is connections["default"]
    with pytest.raises(InvalidRequest, match="has ended"):
        lent.cursor()


def tasks_of_the_async_orm_do_not_mix() -> None:
    async def main() -> None:
        written = asyncio.Event()

        async def bystander() -> None:
            await written.wait()
            assert await Customer.objects.acount() == UNDO

        task = asyncio.create_task(bystander())
        async with AsyncClient("memory:") as waiting:
            with suppress(LookupError):
                async with waiting.transaction() as tx:
                    await tx.enlist("default", undo=UNDO)
                    await Customer.objects.acreate(name="kim")
                    written.set()
                    await asyncio.wait([task])
                    raise LookupError
            async with waiting.transaction() as tx:
                await tx.enlist("default", undo=UNDO)
                await Customer.objects.acreate(name="max")
        await task
        await sync_to_async(connections.close_all)()

    asyncio.run(main())
    assert names() == ["max"]


def what_is_left_of_a_failed_body_commits_nothing() -> None:
    async def main() -> None:
        has_failed = asyncio.Event()

        async def second_half() -> None:
            await has_failed.wait()
            await Customer.objects.acreate(name="lee")

        async with AsyncClient("memory:") as waiting:
            with suppress(LookupError):
                async with waiting.transaction() as tx:
                    await tx.enlist("default", undo=UNDO)
                    await Customer.objects.acreate(name="kim")
                    left = asyncio.create_task(second_half())
                    raise LookupError
        has_failed.set()
        with pytest.raises(InvalidRequest, match="has ended"):
            await left
        await Customer.objects.acreate(name="max")
        await sync_to_async(connections.close_all)()

    asyncio.run(main())
    assert names() == ["max"]


def tasks_that_want_one_row_take_turns() -> None:
    async def main() -> None:
        async def pay() -> None:
            async with waiting.transaction(timeout=120) as tx:
                await tx.enlist("default")
                for _ in range(2):
                    await Customer.objects.aupdate(credit=F("credit") + 1)

        async with AsyncClient("memory:") as waiting:
            await asyncio.gather(pay(), pay())
        await sync_to_async(connections.close_all)()

    if not UNDO:
        Customer.objects.create(name="kim")
        asyncio.run(main())
        assert Customer.objects.get().credit == 4


def an_inner_transaction_and_an_open_iterator_change_nothing() -> None:
    for stock in (3, 0):
        with suppress(TransactionConflict), client.transaction() as tx:
            tx.enlist("default", undo=UNDO)
            with client.transaction(join=False):
                Customer.objects.bulk_create([Customer(name=name) for name in "ab"])
            half_read = Customer.objects.iterator(chunk_size=1)
            next(half_read)
            tx.require(version("absent") == stock)
    assert names() == ["a", "b"]


def what_middleware_has_put_on_the_connection_sees_the_branch() -> None:
    seen = []

    def note(execute, sql, parameters, *rest):
        seen.extend(parameters or ())
        return execute(sql, parameters, *rest)

    own = connections["default"]
    with own.execute_wrapper(note), CaptureQueriesContext(own) as queries:
        with client.transaction() as tx:
            tx.enlist("default", undo=UNDO)
            Customer.objects.create(name="kim")
        assert seen.count("kim") == 1
    assert any("kim" in each["sql"] for each in queries)


def the_hooks_of_a_block_that_could_not_commit_are_dropped() -> None:
    if not UNDO:
        return
    receipts = []
    Customer.objects.create(name="kim")
    with client.transaction() as first:
        first.enlist("pooled", undo=True)
        Customer.objects.using("pooled").update(credit=1)
        with client.transaction(join=False) as second:
            second.enlist("default", undo=True)
            with pytest.raises(TransactionConflict), transaction.atomic():
                Customer.objects.update(credit=2)
                transaction.on_commit(lambda: receipts.append("kim"))
    assert receipts == []


def steps_keep_no_connection_and_async_ones_have_their_own_threads() -> None:
    used = []

    def query() -> None:
        Customer.objects.using("pooled").count()
        used.append((threading.current_thread(), connections["pooled"]))

    async def awaiting() -> None:
        await sync_to_async(query)()

    with client.transaction() as tx:
        for step in (query, awaiting, sync_to_async(query)):
            tx.run(step)
    assert len({thread for thread, _ in used}) == 3
    until(lambda: all(each.connection is None for _, each in used))


calls: list[str] = []
may_act = threading.Event()


async def act_late() -> None:
    await sync_to_async(lambda: may_act.wait() and calls.append("act"))()


async def undo_it() -> None:
    calls.append("undo")


def an_undo_waits_for_the_query_of_a_cancelled_step() -> None:
    threading.Timer(0.5, may_act.set).start()
    with pytest.raises(TimeoutError), client.transaction() as tx:
        tx.run(act_late, undo=undo_it, timeout=0.1)
    assert calls[-1] == "undo"
    assert may_act.is_set()


def an_inner_transaction_gets_the_wrappers_too() -> None:
    if connection.vendor == "sqlite" and not UNDO:
        return  # it has one writer at a time
    seen = []

    def wrapper(execute, sql, *rest):
        seen.append(sql)
        return execute(sql, *rest)

    with connection.execute_wrapper(wrapper), client.transaction() as outer:
        outer.enlist("default", undo=UNDO)
        with client.transaction(join=False) as inner:
            inner.enlist("default", undo=UNDO)
            Customer.objects.count()
    assert len(seen) == 1


def a_view_is_a_participant() -> None:
    def leave(_: object, name: str) -> None:
        Customer.objects.filter(name=name).delete()

    @participant("default", undo=leave)
    def join(_: object, name: str) -> int:
        return Customer.objects.create(name=name).pk

    def call(operation: str) -> object:
        call = {"quorate-transaction": f"t{UNDO}", "quorate-part": "1"}
        with serving({**call, "quorate-operation": operation}):
            return join("kim")

    assert call("act") == call("act") == Customer.objects.get().pk
    call("undo")
    assert names() == []


SCENARIOS = [
    all_changes_are_committed_or_undone,
    atomic_blocks_roll_back_alone,
    an_atomic_block_takes_its_keys_along,
    a_failed_query_is_not_committed_as_half,
    others_see_changes_at_once_only_with_undo,
    hooks_wait_for_the_whole_transaction,
    what_would_commit_apart_is_refused,
    tasks_of_the_async_orm_do_not_mix,
    what_is_left_of_a_failed_body_commits_nothing,
    tasks_that_want_one_row_take_turns,
    an_inner_transaction_and_an_open_iterator_change_nothing,
    what_middleware_has_put_on_the_connection_sees_the_branch,
    the_hooks_of_a_block_that_could_not_commit_are_dropped,
    steps_keep_no_connection_and_async_ones_have_their_own_threads,
    an_undo_waits_for_the_query_of_a_cancelled_step,
    an_inner_transaction_gets_the_wrappers_too,
    a_view_is_a_participant,
]

with connection.schema_editor() as editor:
    editor.create_model(Customer)
    editor.create_model(Purchase)
try:
    for scenario in SCENARIOS:
        scenario()
        Customer.objects.all().delete()
        sys.stdout.write(f"{scenario.__name__}\n")
finally:
    client.close()
    with connection.schema_editor() as editor:
        editor.delete_model(Purchase)
        editor.delete_model(Customer)
