"""What the client does with topics, in virtual time. `TopicsContract` has the broker's part."""

# ruff: noqa: ARG001  each test gets two clients
from __future__ import annotations

import asyncio
import gc
import weakref
from collections import Counter
from contextlib import aclosing
from dataclasses import replace
from datetime import timedelta
from itertools import count

import pytest
from tests.conformance.cluster import Cluster, until

from quorate import AsyncClient, Client, Compacted, InvalidRequest
from quorate.codecs.kafka import batches
from quorate.streams.commands import Append
from quorate.streams.server.hosted import Streams
from quorate.streams.topics import TopicSettings


def on_both(test):
    """Run a test, which gets a function that makes clients, in virtual time on each engine."""

    @pytest.mark.parametrize("engine", ["memory", "cluster"])
    def run(engine: str) -> None:
        async def main(cluster: Cluster) -> None:
            def connect() -> AsyncClient:
                if engine == "cluster":
                    return cluster.client()
                return AsyncClient("memory:shared", ports=cluster.process.ports)

            async with connect() as client, connect() as other:
                await test(client, other)

        Cluster(1, small=True).run(main)

    run.__name__ = test.__name__
    return run


async def values(topic, **options) -> list:
    return [message.value async for message in topic.consume(wait=False, **options)]


async def fill(topic, numbers, keys: int = 0) -> None:
    async with topic.producer() as producer:
        for number in numbers:
            await producer.send(number, key=str(number % keys) if keys else None)


@on_both
async def test_a_consumer_at_the_end_reads_all_of_a_topic_that_comes_later(client, other) -> None:
    topic = client.topic("later")
    assert await topic.info() is None
    async with aclosing(topic.consume(start="latest")) as messages:
        first = asyncio.ensure_future(anext(messages))
        await asyncio.sleep(1)
        await other.topic("later").send(b"first")
        assert (await first).value == b"first"


@on_both
async def test_a_value_of_another_type_fails_only_where_it_is_used(client, other) -> None:
    for data in (b"{", b"1"):
        await client.topic("t").send(data)
    bad, good = [each async for each in client.topic("t", values=int).consume(wait=False)]
    assert good.value == 1
    with pytest.raises(InvalidRequest, match="offset 0 of partition 0 of the topic 't'"):
        assert bad.value


@on_both
async def test_a_malformed_batch_is_named_and_can_be_skipped(client, other) -> None:
    topic = client.topic("t")
    await topic.send(b"before")
    (record,) = (await client.streams.broker.describe()).topics
    bad = batches.assemble(batches.Header(0, 0, 0, 2, 0, 0, 0, 1, 1, -1, -1, -1, 1), b"junk")
    await client.streams.broker.write(record.shards[0], [Append(record.partition(0), bad)])
    await topic.send(b"after")
    with pytest.raises(InvalidRequest, match="offsets 1 to 1"):
        await values(topic, group="g")
    assert await values(topic, group="g", skip_lost=True) == [b"after"]


@pytest.mark.slow
@on_both
async def test_members_come_and_go_without_a_repeated_message(client, other) -> None:
    topic, seen = client.topic("t", values=int, partitions=6), []
    await fill(topic, range(600), keys=50)

    async def consume(member: AsyncClient, name: str) -> None:
        async for message in member.topic("t", values=int).consume(group="g"):
            seen.append((name, message.value, message.partition, message.token))
            await asyncio.sleep(0.02)

    first = asyncio.ensure_future(consume(client, "first"))
    await asyncio.sleep(1)
    second = asyncio.ensure_future(consume(other, "second"))
    await until(lambda: asyncio.sleep(0, len(seen) >= 600))
    for task in (first, second):
        task.cancel()
    await asyncio.gather(first, second, return_exceptions=True)
    assert sorted(each[1] for each in seen) == list(range(600))
    assert Counter(each[0] for each in seen)["second"] > 100
    for partition in range(6):
        tokens = [each[3] for each in seen if each[2] == partition]
        assert tokens == sorted(tokens)


@on_both
async def test_a_member_that_was_expelled_commits_nothing(client, other) -> None:
    topic = client.topic("t", values=int)
    await fill(topic, range(5))
    async with aclosing(topic.consume(group="g")) as messages:
        message = await anext(messages)
        when, put = message.assignment.consume(0, 0)
        await other.kv.delete(when[0].key)
        assert not (await client.store.commit(when=when, then=[put])).succeeded
        again = await anext(messages)
        assert (again.value, again.token > message.token) == (0, True)


@on_both
async def test_a_reader_that_retention_has_overtaken_is_told(client, other) -> None:
    topic = client.topic("t", values=int, keep=timedelta(seconds=5))
    await topic.send(0)
    assert await values(topic, group="g") == [0]
    await fill(topic, range(1, 4))
    await asyncio.sleep(4.5)
    assert await values(topic) == [0, 1, 2, 3]
    await asyncio.sleep(3)
    await topic.send(4)
    assert await values(topic) == [4]
    with pytest.raises(Compacted, match="offsets 1 to 3"):
        await values(topic, group="g")
    assert await values(topic, group="g", skip_lost=True) == [4]


@on_both
async def test_work_runs_many_at_once_and_each_key_in_order(client, other) -> None:
    topic, running, most, done = client.topic("t", values=int, partitions=2), set(), [0], []
    await fill(topic, range(200), keys=20)

    async def handle(message) -> None:
        assert message.key not in running
        running.add(message.key)
        most[0] = max(most[0], len(running))
        await asyncio.sleep(message.value % 7 / 100)
        running.remove(message.key)
        done.append(message.value)

    await topic.work(handle, group="g", concurrency=8, tries=1, wait=False)
    assert most == [8]
    assert sorted(done, key=lambda each: each % 20) == sorted(range(200), key=lambda e: e % 20)
    assert await values(topic, group="g") == []


@pytest.mark.slow
@on_both
async def test_the_backlog_of_a_slow_key_holds_up_no_other_partition(client, other) -> None:
    topic, done, go_on = client.topic("t", partitions=4), [], asyncio.Event()
    # More than a consumer reads ahead, and in the shard of the other partitions.
    async with topic.producer() as producer:
        for _ in range(700):
            await producer.send(bytes(10_000), key="slow", partition=0)

    async def handle(message) -> None:
        if message.key == b"slow":
            await go_on.wait()
        done.append(message.partition)

    working = asyncio.ensure_future(topic.work(handle, group="g", concurrency=2))
    await asyncio.sleep(5)  # of virtual time
    for index in (1, 2, 3):
        await topic.send(b"", partition=index)
    await asyncio.sleep(5)
    assert sorted(done) == [1, 2, 3]
    go_on.set()
    await asyncio.sleep(1)
    assert done.count(0) == 700
    working.cancel()
    await asyncio.wait([working])


@pytest.mark.slow
@pytest.mark.parametrize("group", [None, "g"])
def test_a_consumer_starts_while_one_shard_has_no_majority(group) -> None:
    async def main(cluster: Cluster) -> None:
        async def consume() -> None:
            async for message in topic.consume(group=group):
                seen.append(message.partition)  # noqa: PERF401  it is cancelled

        async with cluster.client() as client:
            topic, seen = client.topic("t", partitions=10), []
            for index in range(10):
                await topic.send(b"", partition=index)
            shards = (await topic.destination.find()).shards
            places = cluster.nodes[0].node.service(Streams).all.places
            pair = set(places[str(shards[0])].nodes[:2])
            healthy = [i for i, e in enumerate(shards) if not pair <= set(places[str(e)].nodes)]
            assert healthy
            cluster.freeze(*(e for e in cluster.nodes if cluster.id_of(e) in pair), seconds=60)
            consuming = asyncio.ensure_future(consume())
            await asyncio.sleep(50)  # of virtual time
            assert sorted(seen) == healthy
            await asyncio.sleep(40)
            assert sorted(seen) == list(range(10))
            consuming.cancel()
            await asyncio.wait([consuming])

    Cluster(5, copies=3, small=True).run(main)


@pytest.mark.slow
@on_both
async def test_work_commits_nothing_behind_a_message_that_fails(client, other) -> None:
    topic, calls = client.topic("t", values=int), count()
    await fill(topic, range(6), keys=6)

    async def handle(message) -> None:
        if message.value == 2:
            next(calls)
            raise KeyError("no such item")

    with pytest.raises(KeyError):
        await topic.work(handle, group="g", concurrency=4, wait=False)
    assert next(calls) == 3
    assert (await client.consumer_groups("g"))[0].offsets[0].offset == 2
    await topic.work(handle, group="g", dead_letters="dead", wait=False)
    (letter,) = [each async for each in client.topic("dead", values=int).consume(wait=False)]
    assert (letter.value, letter.key) == (2, b"2")
    told = {"origin": b"t/0@2", "group": b"g", "error": b"KeyError('no such item')"}
    assert dict(letter.headers) == told
    assert await values(topic, group="g") == []


@on_both
async def test_closing_the_client_sends_and_commits_what_was_left_open(client, other) -> None:
    topic = client.topic("t", values=int)
    await fill(topic, range(2))
    messages, producer = topic.consume(group="g"), topic.producer()
    assert [(await anext(messages)).value for _ in "12"] == [0, 1]
    await producer.send(2)
    await client.close()
    await messages.aclose()
    assert await values(other.topic("t", values=int), group="g") == [1, 2]


@on_both
async def test_the_longest_retention_of_kafka_is_none(client, other) -> None:
    await client.streams.broker.create("t", 1, TopicSettings(keep_ms=2**63 - 1))
    assert (await client.topic("t").info()).keep is None


@pytest.mark.slow
@on_both
async def test_work_repeats_nothing_when_a_member_joins(client, other) -> None:
    topic, seen = client.topic("t", values=int, partitions=2), []
    await fill(topic, range(300), keys=10)

    async def handle(message) -> None:
        await asyncio.sleep(0.1 if message.value % 10 < 5 else 0)
        seen.append(message.value)

    first = asyncio.ensure_future(topic.work(handle, group="g", concurrency=8, wait=False))
    await asyncio.sleep(1)  # of virtual time
    assert 0 < len(seen) < 300
    await other.topic("t", values=int).work(handle, group="g", concurrency=8, wait=False)
    await first
    await topic.work(handle, group="g", wait=False)
    assert sorted(seen) == list(range(300))


@pytest.mark.slow
@on_both
async def test_the_largest_message_fits_the_dead_letters(client, other) -> None:
    async def fail(_message) -> None:
        raise ValueError("no" * 100)

    await client.topic("dead", message_bytes=1000).create()
    await client.topic("t", message_bytes=1000).send(bytes(900))
    await client.topic("t").work(fail, group="g", tries=1, dead_letters="dead", wait=False)
    assert await values(client.topic("dead")) == [bytes(900)]


@pytest.mark.parametrize("error", [StopIteration, asyncio.CancelledError, SystemExit])
def test_whatever_a_handler_raises_is_a_failure_of_its_message(error: type[BaseException]) -> None:
    def fail(_message) -> None:
        raise error

    with Client("memory:") as client:
        client.topic("t").send(b"a")
        client.topic("t").work(fail, group="g", tries=1, dead_letters="dead", wait=False)
        assert [each.value for each in client.topic("dead").consume(wait=False)] == [b"a"]


class Jumping:
    """A clock that a program moves, as if it had computed for so long."""

    def __init__(self, clock) -> None:
        self._clock, self.ahead = clock, 0

    def monotonic(self) -> int:
        return self._clock.monotonic() + self.ahead

    def __getattr__(self, name: str):
        return getattr(self._clock, name)


@pytest.mark.slow
@pytest.mark.parametrize("works", [False, True])
def test_a_consumer_that_loses_its_lease_still_ends_at_the_end(*, works: bool) -> None:
    async def test(cluster: Cluster) -> None:
        clock, seen = Jumping(cluster.process.ports.clock), []

        async def handle(message) -> None:
            seen.append(message.value)
            clock.ahead += 10**10 * (len(seen) == 5)

        ports = replace(cluster.process.ports, clock=clock)
        async with AsyncClient("memory:", ports=ports) as client:
            topic = client.topic("t", values=int)
            await fill(topic, range(20))
            if works:
                await topic.work(handle, group="g", wait=False)
            else:
                async for message in topic.consume(group="g", wait=False):
                    await handle(message)
        assert set(seen) == set(range(20))

    Cluster(1, small=True).run(test)


@pytest.mark.slow
@on_both
async def test_a_program_that_never_awaits_lets_other_tasks_run(client, other) -> None:
    topic, turns = client.topic("t", values=int), []
    await fill(topic, range(20))
    clock = Jumping(client.streams.context.clock)
    object.__setattr__(client.streams.context, "clock", clock)
    async for message in topic.consume(group="g", wait=False):
        assert turns == list(range(message.value))
        asyncio.get_running_loop().call_soon(turns.append, message.value)
        clock.ahead += 10**9
        if message.value == 10:
            (group,) = await other.streams.groups("g")
            assert group.offsets[0].offset >= 8


@on_both
async def test_a_start_counts_also_for_a_topic_that_comes_later(client, other) -> None:
    async with aclosing(client.topic("t", values=int).consume(start={0: 2})) as messages:
        first = asyncio.ensure_future(anext(messages))
        await asyncio.sleep(1.1)  # of virtual time, between two looks for the topic
        await fill(other.topic("t", values=int), range(5))
        assert (await first).value == 2


def test_a_message_that_is_kept_does_not_keep_its_client() -> None:
    async def main() -> tuple[list[object], weakref.ref]:
        async with AsyncClient("memory:") as client:
            await client.topic("t").send(b"kept")
            messages = [each async for each in client.topic("t").consume(group="g", wait=False)]
            return messages, weakref.ref(asyncio.get_running_loop())

    (message,), loop = asyncio.run(main())
    gc.collect()
    assert (message.value, loop()) == (b"kept", None)
