"""What topics do on every engine."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, aclosing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any, Final, TypeAlias
from uuid import uuid4

import pytest

from quorate.client.async_client import AsyncClient
from quorate.errors import Compacted, InvalidRequest, LimitExceeded, UnsupportedByEngine
from quorate.streams.client.listing import TopicInfo
from quorate.streams.client.message import Message
from quorate.streams.client.topic import Compression, Topic
from quorate.streams.topics import BATCH_BYTES_MAX, TopicSettings
from quorate.testing.contract.base import PATIENCE_SECONDS

NOON: Final = datetime(2020, 1, 1, 12, tzinfo=UTC)
Body: TypeAlias = Callable[[AsyncClient, AsyncClient, str], Awaitable[None]]
"""A test's body. It gets two clients, and a name for a topic and a group of its own."""


@dataclass
class _Order:
    item: str
    count: int


class TopicsContract:
    """All tests for the broker that keeps a client's topics. Subclasses override `open`.

    Where `client.streams.capabilities` exclude a feature, its test expects what they describe.
    """

    def open(self) -> AbstractAsyncContextManager[AsyncClient]:
        """Return a new client. All share the store and the topics, which may have been used."""
        raise NotImplementedError("override `open` to return a client with the topics under test")

    def run(self, main: Callable[[], Awaitable[None]]) -> None:
        """Run a test in a new event loop."""

        async def limited() -> None:
            async with asyncio.timeout(8 * PATIENCE_SECONDS):
                await main()

        asyncio.run(limited())

    def check(self, body: Body) -> None:
        """Open two clients and run a test's body on them."""

        async def main() -> None:
            async with self.open() as client, self.open() as other:
                await body(client, other, f"contract-{uuid4().hex}")

        self.run(main)

    def test_a_message_arrives_with_all_its_parts(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            orders, headers = client.topic(name, values=_Order), {"a": "ä", "b": None}
            sent = await orders.send(_Order("tea", 3), key="kim", headers=headers, time=NOON)
            await orders.send(None, key=b"")
            message, tombstone = await _messages(other.topic(name, values=_Order))
            assert (message.partition, message.offset) == sent == (0, 0)
            assert (message.value, message.key, message.time) == (_Order("tea", 3), b"kim", NOON)
            assert dict(message.headers) == {"a": "ä".encode(), "b": None}
            assert message.data == b'{"item":"tea","count":3}'
            assert (tombstone.key, tombstone.data, tombstone.offset) == (b"", None, 1)

        self.check(body)

    def test_reading_creates_nothing_and_waits_for_the_topic(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name)
            async with aclosing(topic.consume()) as messages:
                first = asyncio.ensure_future(anext(messages))
                assert (await _values(topic, group=name), await topic.info()) == ([], None)
                assert name not in [each.name for each in await client.list_topics()]
                await other.topic(name).send(b"first")
                assert (await first).value == b"first"

        self.check(body)

    def test_a_topic_is_created_once_and_others_see_it_at_once(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            wanted: dict[str, Any] = {"keep": timedelta(days=2), "keep_bytes": 10**7}
            wanted |= {"compact": True, "message_bytes": 5_000}
            made = (each.topic(name, partitions=3, **wanted).create() for each in (client, other))
            assert sorted(await asyncio.gather(*made)) == [False, True]
            async with self.open() as third:
                (info,) = [each for each in await third.list_topics() if each.name == name]
            assert {field: getattr(info, field) for field in wanted} == wanted
            assert [(each.start, each.end) for each in info.partitions] == [(0, 0)] * 3

        self.check(body)

    def test_concurrent_sends_keep_the_order_in_which_they_began(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            sent = await asyncio.gather(*map(client.topic(name, values=int).send, range(300)))
            found = await _values(other.topic(name, values=int))
            assert [each.offset for each in sent] == found == list(range(300))

        self.check(body)

    @pytest.mark.parametrize("compression", ["none", "gzip", "snappy", "lz4", "zstd"])
    def test_a_producer_keeps_the_order_of_each_key(self, compression: Compression) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int, partitions=5)
            await _fill(topic, range(5_000), keys=20, compression=compression)
            found = await _values(other.topic(name, values=int))
            assert sorted(found, key=_key_of) == sorted(range(5_000), key=_key_of)

        self.check(body)

    def test_the_largest_messages_fit(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic, chance = client.topic(name, message_bytes=BATCH_BYTES_MAX), Random(1)  # noqa: S311  any bytes
            values = [chance.randbytes(size) for size in (9, BATCH_BYTES_MAX - 100, 9, 2**21)]
            await _fill(topic, values, compression="gzip")
            assert await _values(other.topic(name)) == values

        self.check(body)

    def test_what_can_not_be_sent_is_refused_at_once(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=_Order, compact=True, message_bytes=1000)
            mistakes: list[tuple[Any, dict[str, Any], str]] = [
                ("3", {"key": "k"}, "can't be sent"),
                (3, {}, "needs a key"),
                (3, {"key": 7}, "key must be bytes or text"),
                (3, {"key": "k", "partition": 1}, "no partition 1"),
                (3, {"key": "k", "headers": "ab"}, "a header must be"),
                (3, {"key": "k", "time": 1.5}, "time must be"),
            ]
            for count, options, error in mistakes:
                with pytest.raises(InvalidRequest, match=error):
                    await topic.send(_Order("tea", count), **options)
            async with topic.producer() as producer:
                with pytest.raises(LimitExceeded, match="the limit of the topic"):
                    await producer.send(_Order("tea" * 400, 1), key="k")
                await producer.send(_Order("tea", 1), key="k")
            assert await _values(other.topic(name, values=_Order)) == [_Order("tea", 1)]
            with pytest.raises(InvalidRequest, match="invalid topic name"):
                client.topic("a/b")

        self.check(body)

    def test_a_sender_goes_on_after_the_broker_has_refused_a_message(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name)
            await topic.send(b"before")
            await other.topic(name).configure(message_bytes=1000)
            sent = [b"before"]
            with suppress(LimitExceeded):
                while True:  # a partition may obey the limit a moment later
                    await topic.send(bytes(2000))
                    sent.append(bytes(2000))
            assert await topic.send(b"after") == (0, len(sent))
            assert await _values(topic) == [*sent, b"after"]

        self.check(body)

    def test_a_consumer_starts_at_an_offset_or_a_time(self) -> None:
        async def body(client: AsyncClient, _: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int)
            async with topic.producer(compression="zstd") as producer:
                for minute in (0, 2, 1, 3):
                    await producer.send(minute, time=NOON + timedelta(minutes=minute))
            assert await _values(topic, start=2) == await _values(topic, start={0: 2}) == [1, 3]
            assert await _values(topic, start=datetime.fromtimestamp(0, UTC)) == [0, 2, 1, 3]
            assert await _values(topic, start=NOON + timedelta(seconds=1)) == [2, 1, 3]
            assert await _values(topic, start=NOON + timedelta(days=1)) == []
            assert await _values(topic, start="latest") == await _values(topic, start=4) == []
            with pytest.raises(InvalidRequest, match="ends at the offset 4"):
                await _values(topic, start=5)

        self.check(body)

    def test_a_time_in_the_future_is_kept_or_refused(self) -> None:
        async def body(client: AsyncClient, _: AsyncClient, name: str) -> None:
            topic, later, kept = client.topic(name), NOON.replace(year=2200), []
            try:
                await topic.send(b"", time=later)
                kept.append(later)
            except InvalidRequest:
                if client.streams.capabilities.any_times:
                    raise
            assert [each.time for each in await _messages(topic)] == kept

        self.check(body)

    def test_a_group_goes_on_at_the_message_that_was_not_finished(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int)
            await _fill(topic, range(10))
            async with aclosing(topic.consume(group=name)) as messages:
                async for message in messages:
                    if message.value == 3:
                        break
            (group,) = await client.list_consumer_groups(name)
            assert (group.name, group.lag, group.members) == (name, 7, ())
            async with aclosing(other.topic(name, values=int).batches(4, group=name)) as lists:
                found = [[each.value for each in await anext(lists)] for _ in "12"]
                assert found == [[3, 4, 5, 6], [7, 8, 9]]
                with pytest.raises(InvalidRequest, match="has active consumers"):
                    await topic.seek(name, "earliest")
            assert await _values(topic, group=name) == [7, 8, 9]
            await topic.seek(name, 8)
            assert await _values(topic, group=name) == [8, 9]
            assert await client.drop_consumer_group(name)
            assert len(await _values(topic, group=name)) == 10

        self.check(body)

    def test_a_start_that_is_refused_does_not_become_the_offset(self) -> None:
        async def body(client: AsyncClient, _: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int)
            await _fill(topic, range(3))
            with pytest.raises(InvalidRequest, match="ends at the offset 3"):
                await _values(topic, group=name, start=5)
            await _fill(topic, range(3, 7))
            assert await _values(topic, group=name) == list(range(7))

        self.check(body)

    @pytest.mark.parametrize("compact", [False, True])
    def test_a_reader_that_a_trim_has_overtaken_is_told(self, *, compact: bool) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int, compact=compact)
            await _fill(topic, range(6), keys=6)
            await topic.seek(name, 1)
            await other.topic(name).trim(4)
            assert await _values(topic) == await _values(topic, start=NOON) == [4, 5]
            with pytest.raises(Compacted, match="offsets 1 to 3"):
                await _values(topic, group=name)
            assert await _values(topic, group=name, skip_lost=True) == [4, 5]
            with pytest.raises(InvalidRequest, match="ends at the offset 6"):
                await topic.trim(7)
            await topic.trim("latest")
            await topic.trim(2)
            assert [(e.start, e.end) for e in (await _info(topic)).partitions] == [(6, 6)]
            assert await _values(topic) == []

        self.check(body)

    def test_a_sender_goes_on_after_all_its_messages_were_trimmed(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int)
            await topic.send(0)
            await other.topic(name).trim("latest")
            assert await topic.send(1) == (0, 1)
            assert await _values(topic) == [1]

        self.check(body)

    def test_a_topic_that_is_made_again_begins_anew(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int)
            await topic.send(0)
            await _values(topic, group=name)
            async with aclosing(topic.consume()) as messages:
                await anext(messages)
                assert [await other.topic(name).drop() for _ in "12"] == [True, False]
                with pytest.raises(InvalidRequest, match="was deleted"):
                    await anext(messages)
            assert await client.list_consumer_groups(name) == []
            assert await topic.send(7) == (0, 0)
            assert await _values(topic, group=name) == [7]

        self.check(body)

    def test_a_consumer_never_goes_on_in_a_later_topic_of_the_same_name(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            # More than a consumer reads ahead, so it does not ask while there is no topic.
            old, new = [b"o" * 900_000] * 6, [b"new"] * 10
            await _fill(other.topic(name), old)
            async with aclosing(client.topic(name).batches(1, group=name)) as lists:
                await anext(lists)
                await other.topic(name).drop()
                await _fill(other.topic(name), new)
                with pytest.raises(InvalidRequest, match="was deleted"):  # noqa: PT012  at any turn
                    async for (message,) in lists:
                        assert message.value != b"new"
            assert await _values(client.topic(name), group=name) == new

        self.check(body)

    def test_a_sender_goes_on_in_a_later_topic_with_fewer_partitions(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic, keys = client.topic(name, values=int, partitions=4), range(20)
            await asyncio.gather(*(topic.send(0, key=str(each)) for each in keys))
            await other.topic(name).drop()
            await other.topic(name, partitions=1).create()
            for each in keys:
                assert await topic.send(each, key=str(each)) == (0, each)

        self.check(body)

    def test_a_group_reads_new_partitions_from_their_beginning(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name)
            await topic.send(b"old")
            async with aclosing(topic.consume(group=name, start="latest")) as messages:
                waiting = asyncio.ensure_future(anext(messages))
                while not any(each.offsets for each in await other.list_consumer_groups(name)):  # noqa: ASYNC110  joining sets no event
                    await asyncio.sleep(0.05)
                await other.topic(name).configure(partitions=2, keep_bytes=10**6)
                await topic.send(b"new", partition=1)
                assert (await waiting).value == b"new"
            assert (await _info(topic)).keep_bytes == 10**6
            with pytest.raises(InvalidRequest, match="can't be reduced"):
                await topic.configure(partitions=1)

        self.check(body)

    def test_a_group_that_began_at_the_end_reads_all_of_later_partitions(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic = client.topic(name, values=int, partitions=2)
            await _fill(topic, range(10), keys=10)
            assert await _values(topic, group=name, start="latest") == []
            await topic.configure(partitions=5)
            await _fill(other.topic(name, values=int), range(40), keys=40)
            assert sorted(await _values(topic, group=name, start="latest")) == list(range(40))

        self.check(body)

    def test_concurrent_changes_of_different_settings_all_hold(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            await client.topic(name, keep=timedelta(hours=1)).create()
            await asyncio.gather(
                client.topic(name).configure(keep="forever"),
                other.topic(name).configure(keep_bytes=9),
                client.topic(name).configure(compact=True),
            )
            info = await _info(client.topic(name))
            assert (info.keep, info.keep_bytes, info.compact) == (None, 9, True)

        self.check(body)

    def test_sizes_are_told_or_are_zero(self) -> None:
        async def body(client: AsyncClient, _: AsyncClient, name: str) -> None:
            await client.topic(name).send(bytes(1000))
            (partition,) = (await _info(client.topic(name))).partitions
            if client.streams.capabilities.sizes:
                assert 1000 <= partition.size_bytes < 2000
            else:
                assert partition.size_bytes == 0

        self.check(body)

    def test_a_transaction_consumes_and_sends_only_if_it_commits(self) -> None:
        async def body(client: AsyncClient, _: AsyncClient, name: str) -> None:
            source, target = client.topic(name), client.topic(f"{name}-copies")
            await source.send(b"tea")
            tries: list[str] = []
            async for message in source.consume(group=name, wait=False):
                try:
                    async with client.transaction() as tx:
                        tx.consume(message)
                        tx.send(target, message.value, headers={"a": "b"})
                        tries.append(tx.id)
                        if len(tries) == 1:
                            raise KeyError  # noqa: TRY301  it rolls the transaction back
                except KeyError:
                    assert await _values(target) == []
            async with aclosing(target.consume()) as copies:
                headers = dict((await anext(copies)).headers)
            if not client.streams.capabilities.exactly_once_sends:
                assert headers.pop("quorate-id") == f"{tries[1]}-1".encode()
            assert (headers, len(tries), await _values(target)) == ({"a": b"b"}, 2, [b"tea"])
            assert (await client.list_consumer_groups(name))[0].lag == 0

        self.check(body)

    def test_a_table_is_followed_or_that_is_refused(self) -> None:
        async def body(client: AsyncClient, _: AsyncClient, name: str) -> None:
            topic, database = client.topic(name), client.database(name)
            if not client.streams.capabilities.follow:
                with pytest.raises(UnsupportedByEngine, match=r"follow\(\)"):
                    await topic.follow(database, "item")
                assert await topic.info() is None
                return
            await database.execute("CREATE TABLE item(id INTEGER PRIMARY KEY)")
            for count in (1, 2):
                await database.execute("INSERT INTO item VALUES (?)", (count,))
                await topic.follow(database, "item", wait=False)
                assert len(await _messages(topic)) == count

        self.check(body)

    def test_a_new_producer_uses_the_topic_as_it_is_now(self) -> None:
        async def body(client: AsyncClient, other: AsyncClient, name: str) -> None:
            topic, theirs = client.topic(name, values=int), other.topic(name, values=int)
            await _fill(topic, [0])
            await theirs.drop()
            await theirs.create()
            await _fill(topic, [1])
            await theirs.configure(partitions=4)
            await _fill(topic, range(20), keys=20)
            assert {each.partition for each in await _messages(theirs)} == {0, 1, 2, 3}

        self.check(body)

    def test_a_refused_time_fails_no_other_send_of_its_batch(self) -> None:
        async def body(client: AsyncClient, _: AsyncClient, name: str) -> None:
            # Kafka has this limit by default.
            await client.streams.broker.create(name, 1, TopicSettings(time_after_ms=3_600_000))
            topic, bad = client.topic(name, values=int), (0, 1, 7, 19)
            times = [NOON.replace(year=2200) if each in bad else NOON for each in range(20)]
            sends = (topic.send(number, time=time) for number, time in enumerate(times))
            sent = await asyncio.gather(*sends, return_exceptions=True)
            refused = [e for e in range(20) if isinstance(sent[e], InvalidRequest)]
            assert refused in ([], list(bad))
            taken = [each for each in range(20) if each not in refused]
            assert [sent[each] for each in taken] == [(0, at) for at in range(len(taken))]
            assert await _values(topic) == taken

        self.check(body)


async def _messages(topic: Topic[Any], **options: Any) -> list[Message[Any]]:
    return [message async for message in topic.consume(wait=False, **options)]


async def _values(topic: Topic[Any], **options: Any) -> list[Any]:
    return [message.value for message in await _messages(topic, **options)]


async def _info(topic: Topic[Any]) -> TopicInfo:
    info = await topic.info()
    assert info is not None
    return info


async def _fill(
    topic: Topic[Any], values: Iterable[Any], *, keys: int = 0, compression: Compression = "none"
) -> None:
    async with topic.producer(compression=compression) as producer:
        for value in values:
            await producer.send(value, key=str(value % keys) if keys else None)


def _key_of(number: int) -> int:
    return number % 20
