"""One commit covers consumed messages, SQL, and the messages that follow."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from tests.conformance.cluster import ROOT, Cluster, until
from tests.transactions.working import parked

from quorate import Access, AsyncClient, Client, Credentials, Permission
from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    PermissionDenied,
    TransactionConflict,
    TransactionExists,
    Unavailable,
)
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import KAFKA_TOPIC, TOPIC
from quorate.streams.commands import ClientCommand, Written
from quorate.transactions.coordination.coordinator import Coordinator
from quorate.transactions.steps.functions import function_at


@pytest.fixture(params=["memory", "file"])
def local_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return "memory:" if request.param == "memory" else f"file:{tmp_path}/data"


def on_local_engines(test: Callable[[AsyncClient], Awaitable[None]]) -> Callable[[str], None]:
    def run(local_url: str) -> None:
        async def main() -> None:
            async with AsyncClient(local_url, timeout=60) as client:
                await test(client)

        asyncio.run(main())

    return run


async def ended(client: AsyncClient) -> None:
    while await client.transactions.unfinished():  # noqa: ASYNC110  there is no event for it
        await asyncio.sleep(0.01)


async def messages_of(client: AsyncClient, name: str) -> list[Any]:
    await ended(client)
    return [each async for each in client.topic(name).consume(wait=False)]


async def values_of(client: AsyncClient, name: str) -> list[bytes]:
    return [each.value for each in await messages_of(client, name)]


def stall_after_writes(client: AsyncClient, count: int) -> asyncio.Event:
    """Let a client hang in the write after `count` whole ones, once that is applied."""
    broker, stalled, write = client.streams.broker, asyncio.Event(), client.streams.broker.write
    left = iter(range(count))

    async def stalling(shard: int, commands: Sequence[ClientCommand]) -> Sequence[Written]:
        outcomes = await write(shard, commands)
        if next(left, None) is None:
            stalled.set()
            await asyncio.Event().wait()
        return outcomes

    broker.write = stalling
    return stalled


@pytest.mark.slow
@on_local_engines
async def test_a_message_is_appended_after_the_commit_and_never_otherwise(
    client: AsyncClient,
) -> None:
    orders = client.topic("orders", values=dict)
    with suppress(ZeroDivisionError):
        async with client.transaction() as tx:
            tx.send(orders, {"undone": True})
            raise ZeroDivisionError
    async with client.transaction() as tx:
        tx.send(orders, {"tea": 3}, key="kim", headers={"trace": "7"})
        assert await orders.info() is None

    (message,) = await messages_of(client, "orders")
    assert (message.key, message.data) == (b"kim", b'{"tea":3}')
    assert dict(message.headers) == {"trace": b"7"}


@on_local_engines
async def test_no_transaction_consumes_past_one_that_was_undone(client: AsyncClient) -> None:
    payments, booked, failures = client.topic("payments", values=int), [], [1]
    for number in range(4):
        await payments.send(number)
    async for batch in payments.batches(group="g", wait=False):
        for message in batch:
            with suppress(ZeroDivisionError, TransactionConflict):
                async with client.transaction() as tx:
                    tx.consume(message)
                    if message.value in failures:
                        raise ZeroDivisionError(failures.pop())
                booked.append(message.value)

    assert booked == [0, 1, 2, 3]


@on_local_engines
async def test_a_message_that_is_done_can_not_join_a_transaction(client: AsyncClient) -> None:
    for number in range(2):
        await client.topic("t", values=int).send(number)
    async with aclosing(client.topic("t").consume(group="g")) as messages:
        window = [await anext(messages), await anext(messages)]
        async with client.transaction() as tx:
            with pytest.raises(TransactionConflict, match="batches"):
                tx.consume(window)


@pytest.mark.slow
def test_the_transactions_of_a_client_keep_their_order_and_are_sent_before_it_closes() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            write, numbers = client.streams.broker.write, iter(range(100))

            async def slowly(shard: int, commands: Sequence[ClientCommand]) -> Sequence[Written]:
                await asyncio.sleep(0.5)
                return await write(shard, commands)

            client.streams.broker.write = slowly
            for count in (3, 1) * 5:
                async with client.transaction() as tx:
                    for _ in range(count):
                        tx.send(client.topic("t", message_bytes=100), b"%d" % next(numbers))
        async with cluster.client() as client:
            found = [int(each.value) async for each in client.topic("t").consume(wait=False)]
            assert found == list(range(20))

    Cluster().run(test)


@pytest.mark.slow
@on_local_engines
async def test_messages_keep_their_order_in_each_partition(client: AsyncClient) -> None:
    numbers = client.topic("numbers", values=int, partitions=3, message_bytes=300)
    async with client.transaction() as tx:
        for number in range(200):
            tx.send(numbers, number, key=str(number % 7), order="ab"[: number // 30 % 3])

    found = await messages_of(client, "numbers")
    assert sorted(int(each.data) for each in found) == list(range(200))
    for partition in range(3):
        own = [int(each.data) for each in found if each.partition == partition]
        assert own == sorted(own)


@pytest.mark.slow
@on_local_engines
async def test_an_order_holds_across_transactions(client: AsyncClient) -> None:
    for number in range(20):
        async with client.transaction() as tx:
            tx.send(client.topic("log"), b"%d" % number, order="log")

    assert await values_of(client, "log") == [b"%d" % number for number in range(20)]


@pytest.mark.slow
@on_local_engines
async def test_the_messages_of_a_transaction_share_a_request(client: AsyncClient) -> None:
    broker, write, requests = client.streams.broker, client.streams.broker.write, []

    async def counting(shard: int, commands: Sequence[ClientCommand]) -> Sequence[Written]:
        requests.append(len(commands))
        return await write(shard, commands)

    broker.write = counting
    async with client.transaction() as tx:
        for number in range(500):
            tx.send(client.topic("wide", partitions=8), b"x", key=str(number))

    assert len(await values_of(client, "wide")) == 500
    assert requests == [8]


@on_local_engines
async def test_what_a_topic_would_refuse_undoes_the_transaction(client: AsyncClient) -> None:
    await client.topic("small", message_bytes=200).create()
    await client.topic("state", compact=True).create()
    for name, error in (("small", LimitExceeded), ("state", InvalidRequest)):
        with pytest.raises(error, match=name):
            async with client.transaction() as tx:
                tx.put("paid", "yes")
                tx.send(client.topic(name), bytes(200))

    assert await client.kv.get("paid") is None
    assert await client.transactions.unfinished() == []


@on_local_engines
async def test_mistakes_are_refused_at_once(client: AsyncClient) -> None:
    topic = client.topic("orders")
    await topic.send(b"1")
    (ungrouped,) = await messages_of(client, "orders")
    async with AsyncClient("memory:") as other, client.transaction() as tx:
        for mistake, text in (
            (lambda: tx.send(topic, "text"), "values are bytes"),
            (lambda: tx.send(topic, b"key", b"value"), "one value"),
            (lambda: tx.send(topic, bytes(2_000_000)), "the limit in a transaction"),
            (lambda: tx.send(topic, b"1", timeout=1), "its own timeout"),
            (lambda: tx.send(other.topic("orders"), b"1"), "its own client"),
            (lambda: tx.send(client.queue("jobs"), b"1", key="kim"), "only a message for a topic"),
            (lambda: tx.consume(ungrouped), "messages of a group"),
            (lambda: tx.consume([b"1"]), "expected a message"),
        ):
            with pytest.raises(InvalidRequest, match=text):
                mistake()

    assert await values_of(client, "orders") == [b"1"]


@pytest.mark.slow
@on_local_engines
async def test_messages_that_were_not_committed_come_again(client: AsyncClient) -> None:
    topic, bank = client.topic("payments", values=int, partitions=2), client.database("bank")
    await bank.execute("CREATE TABLE paid(amount)")
    for amount in range(10):
        await topic.send(amount, key=str(amount))
    tries = 0
    async for batch in topic.batches(3, group="booking", wait=False):
        with suppress(ZeroDivisionError):
            async with client.transaction() as tx:
                tx.consume(batch)
                branch = await tx.enlist(bank)
                for each in batch:
                    await branch.execute("INSERT INTO paid VALUES (?)", [each.value])
                    tx.send(client.topic("receipts", values=int), each.value)
                if (tries := tries + 1) % 2:
                    raise ZeroDivisionError

    assert sorted(row[0] for row in await bank.execute("SELECT * FROM paid")) == list(range(10))
    assert sorted(map(int, await values_of(client, "receipts"))) == list(range(10))
    assert [each.lag for each in await client.consumer_groups()] == [0]


@on_local_engines
async def test_a_conflict_names_its_cause(client: AsyncClient) -> None:
    async def consume(message: Any) -> None:
        async with client.transaction() as tx:
            tx.consume(message)
            tx.send(client.topic("receipts"), message.value)

    topic = client.topic("payments")
    for value in (b"1", b"2"):
        await topic.send(value)
    async with aclosing(topic.consume(group="booking")) as messages:
        await consume(first := await anext(messages))
        with pytest.raises(
            TransactionConflict, match="has already consumed offset 0 of partition 0"
        ):
            await consume(first)
        second = await anext(messages)
    with pytest.raises(TransactionConflict, match="'booking' has lost partition 0"):
        await consume(second)

    assert await values_of(client, "receipts") == [b"1"]


@pytest.mark.parametrize("in_batches", [False, True])
def test_messages_come_again_if_their_transaction_can_not_begin(
    monkeypatch: pytest.MonkeyPatch, *, in_batches: bool
) -> None:
    with Client("memory:") as client:
        payments, booked, failed = client.topic("payments", values=int), [], False
        for amount in range(6):
            payments.send(amount)
        record = Coordinator.record

        async def failing(coordinator: Coordinator, ledger: Ledger) -> None:
            nonlocal failed
            if len(booked) == 2 and not failed:
                failed = True
                raise Unavailable("the store is away")
            await record(coordinator, ledger)

        monkeypatch.setattr(Coordinator, "record", failing)
        options = {"group": "booking", "wait": False}
        for each in payments.batches(2, **options) if in_batches else payments.consume(**options):
            batch = each if in_batches else [each]
            with suppress(Unavailable), client.transaction(name=f"book-{batch[0].value}") as tx:
                tx.consume(batch)
                booked += [message.value for message in batch]
        assert (booked, failed) == (list(range(6)), True)


@on_local_engines
async def test_messages_whose_transaction_has_run_before_do_not_come_again(
    client: AsyncClient,
) -> None:
    payments, seen = client.topic("payments"), 0
    for _ in range(2):
        await payments.send(b"the same order")
    async for message in payments.consume(group="booking", wait=False):
        seen += 1
        with suppress(TransactionExists):
            async with client.transaction(name="order") as tx:
                tx.consume(message)
    assert seen == 2


@pytest.mark.slow
@pytest.mark.parametrize("lands", ["at once", "after a read", "never"])
@pytest.mark.parametrize("has_worker", [False, True])
def test_a_commit_without_an_answer_keeps_its_place_in_the_order(
    lands: str, *, has_worker: bool
) -> None:
    async def main(cluster: Cluster) -> None:
        async def unanswered(ledger: Any, *arguments: Any) -> bool:
            monkeypatch.undo()
            late.append(partial(commit, ledger, *arguments))
            if lands == "at once":
                await late[0]()
            raise OutcomeUnknown("no answer")

        async def send(value: bytes) -> None:
            async with client.transaction() as tx:
                tx.send(client.topic("receipts"), value)

        async with cluster.client() as client, cluster.client() as other:
            await send(b"0")
            await ended(client)
            working = asyncio.ensure_future(
                other.transactions.work() if has_worker else asyncio.sleep(0)
            )
            monkeypatch.setattr(Ledger, "_commit", unanswered)
            with pytest.raises(OutcomeUnknown):
                await send(b"1")
            if lands == "after a read":
                await asyncio.sleep(3.2)  # of virtual time. Its owner has gone by now
                await late[0]()
            await asyncio.gather(*(send(b"2") for _ in range(3)))
            await asyncio.sleep(20)
            first = [b"0"] if lands == "never" else [b"0", b"1"]
            assert await values_of(client, "receipts") == [*first, b"2", b"2", b"2"]
            working.cancel()
            await asyncio.wait([working])

    late: list[Any] = []
    commit = Ledger._commit
    with pytest.MonkeyPatch.context() as monkeypatch:
        Cluster(1, small=True).run(main)


def test_threads_do_the_same(local_url: str) -> None:
    with Client(local_url, timeout=60) as client:
        payments, receipts = client.topic("payments", values=int), client.topic("r", values=str)
        for amount in (1, 2):
            payments.send(amount)
        for message in payments.consume(group="booking", wait=False):
            with client.transaction() as tx:
                tx.consume(message)
                tx.send(receipts, f"got {message.value}", key="kim", order="receipts")

        found = receipts.consume()
        assert [next(found).value, next(found).value] == ["got 1", "got 2"]
        assert client.consumer_groups()[0].lag == 0


@pytest.mark.parametrize("prefix", [TOPIC, KAFKA_TOPIC])
def test_an_earlier_worker_takes_a_batch_for_a_function_that_it_lacks(prefix: str) -> None:
    with pytest.raises(InvalidRequest, match="can't find the function"):
        function_at(f"{prefix}orders/0")


async def abandon(cluster: Cluster, topic: str, values: Sequence[bytes], writes: int) -> None:
    """Commit messages that need a request each, and stop after `writes` and one more."""
    async with cluster.client() as dying:
        stalled = stall_after_writes(dying, writes)
        async with dying.transaction() as tx:
            for value in values:
                tx.send(dying.topic(topic, message_bytes=100), value)
        await stalled.wait()


@pytest.mark.slow
def test_a_worker_sends_the_rest_and_nothing_twice() -> None:
    async def test(cluster: Cluster) -> None:
        await abandon(cluster, "orders", [b"1", b"2", b"3", b"4"], writes=1)
        for node in cluster.nodes:
            node.cut_power()
        for node in cluster.nodes:
            node.start()
        async with cluster.client(timeout=30) as client:
            working = asyncio.ensure_future(client.transactions.work())
            assert await values_of(client, "orders") == [b"1", b"2", b"3", b"4"]
            working.cancel()

    Cluster().run(test)


@pytest.mark.slow
def test_messages_for_a_deleted_topic_are_parked_until_it_exists_again() -> None:
    async def test(cluster: Cluster) -> None:
        await abandon(cluster, "orders", [b"1", b"2"], writes=0)
        async with cluster.client() as client:
            await client.topic("orders").delete()
            working = asyncio.ensure_future(client.transactions.work())
            stuck = await parked(client)
            assert ("was deleted" in stuck.parked, await client.topics()) == (True, [])
            await client.topic("orders").create()
            await client.transactions.retry(stuck.id)
            assert (await values_of(client, "orders"))[-1:] == [b"2"]
            working.cancel()

    Cluster().run(test)


@pytest.mark.slow
def test_a_message_outlasts_the_loss_of_its_answer() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            broker, write, losses = client.streams.broker, client.streams.broker.write, [1, 2]

            async def losing(shard: int, commands: Sequence[ClientCommand]) -> Sequence[Written]:
                outcomes = await write(shard, commands)
                if losses and losses.pop():
                    raise Unavailable("the answer was lost")
                return outcomes

            broker.write = losing
            async with client.transaction() as tx:
                tx.send(client.topic("orders"), b"1")
            assert await values_of(client, "orders") == [b"1"]

            async def is_forgotten() -> bool:
                (topic,) = (await broker.describe()).topics
                found = await broker.inspect(topic.shards[0], [(topic.partition(0), -1)])
                return not found[0].onces

            await until(is_forgotten)

    Cluster().run(test)


@pytest.mark.slow
def test_the_right_to_write_is_checked_before_the_decision() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        ann = Credentials(user="ann", password="secret")
        async with cluster.client(login=ROOT) as root, cluster.client(login=ann) as client:
            await root.accounts.add_user(ann.user, ann.password)
            await root.accounts.add_role("shop")
            await root.accounts.grant_role(ann.user, "shop")
            for prefix, access in (
                ("quorate.transactions/", Access.READ_WRITE),
                ("topics/read/", Access.READ),
                ("topics/written/", Access.WRITE),
            ):
                await root.accounts.grant_permission("shop", Permission.on_prefix(prefix, access))
            await root.topic("read").create()

            async def send(*names: str) -> None:
                async with client.transaction() as tx:
                    for name in names:
                        tx.send(client.topic(name), b"1")

            for name in ("read", "hidden"):
                with pytest.raises(PermissionDenied):
                    await send("written", name)
            await send("written")
            assert await values_of(root, "written") == [b"1"]
            assert await values_of(root, "read") == []

    Cluster().run(test)
