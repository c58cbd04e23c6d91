"""`Topic`: sends and consumes the messages of an event stream."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, Generic, Literal, TypeAlias

import msgspec

from quorate.codecs.kafka import compression as compressions
from quorate.engines.cluster.group_recovery import GroupRecovery
from quorate.errors import InvalidRequest, LimitExceeded, Unavailable
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.runtime.concurrency.changes import Changes, whole_or_error
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.interpreter.callbacks import refuse_generator
from quorate.runtime.interpreter.renamed import deprecated
from quorate.store.arguments import checked
from quorate.store.types import Delete, Operation, Put
from quorate.streams.client import in_hand
from quorate.streams.client.consumer import PAGE, Consumer, Subscription
from quorate.streams.client.destination import Destination, GivenHeaders
from quorate.streams.client.listing import TopicInfo, in_use, info_of, is_idle, offsets_elsewhere
from quorate.streams.client.message import Message
from quorate.streams.client.outcomes import TopicGoneError, error_of, inspect_all
from quorate.streams.client.positions import Start, check_start, offsets_at
from quorate.streams.client.producer import Producer
from quorate.streams.client.sender import Outgoing, Position
from quorate.streams.client.table_feed import TableFeed
from quorate.streams.client.table_rows import Source
from quorate.streams.client.topic_ids import encode_offset
from quorate.streams.client.values import Value, codec_for
from quorate.streams.client.worker import Handling, Worker
from quorate.streams.commands import Code, Trim
from quorate.streams.offsets import offset_key
from quorate.streams.topics import (
    BATCH_BYTES_MAX,
    LARGE_BATCH_BYTES,
    UNLIMITED,
    SettingsChange,
    TopicRecord,
    check_name,
    no_topic,
)

TRIES: Final = 3
BACKOFF_SECONDS: Final = 1.0
ERROR_CHARACTERS: Final = 500

Compression: TypeAlias = Literal["none", "gzip", "snappy", "lz4", "zstd"]
Forever: TypeAlias = Literal["forever"]

logger: logging.Logger = logging.getLogger("quorate.client")


@checked
class Topic(Generic[Value]):
    """A partitioned log of messages. The first message creates it.

    Messages with the same key go to the same partition, and so keep their order.
    """

    def __init__(self, destination: Destination) -> None:
        self.name: str = destination.name
        self.destination = destination  # transactions and the blocking client use it
        self._context = destination.context
        self._store = destination.context.store
        self._broker = destination.context.broker

    async def send(
        self,
        value: Value | None,
        *,
        key: bytes | str | None = None,
        headers: GivenHeaders | None = None,
        time: datetime | None = None,
        partition: int | None = None,
    ) -> Position:
        """Append a message once, and return when a majority has it on disk.

        Concurrent calls share batches, but a rejected message fails only its own call. A value of
        None is a tombstone, which deletes its key from a compacted topic. Raises LimitExceeded for
        a message that is too large, DiskFull, Unavailable if it was not appended, and
        OutcomeUnknown if it may have been.
        """
        return await self._append(self.destination.encode(value, key, headers, time, partition))

    async def _append(self, message: Outgoing) -> Position:
        return await _send(self.destination, message)

    def producer(self, *, compression: Compression = "none") -> Producer[Value]:
        """Return a producer for `async with`, which sends messages without waiting for each."""
        if compression not in compressions.BY_NAME:
            names = ", ".join(compressions.BY_NAME)
            raise InvalidRequest(f"compression must be one of {names}, not {compression!r}")
        return Producer(self.destination, compressions.BY_NAME[compression])

    @whole_or_error
    async def consume(  # noqa: PLR0913  all are keywords
        self,
        *,
        group: str | None = None,
        start: Start = "earliest",
        partitions: Sequence[int] | None = None,
        wait: bool = True,
        skip_lost: bool = False,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,  # noqa: ASYNC109  also for threads
    ) -> AsyncGenerator[Message[Value]]:
        """Iterate over the messages and wait for new ones; without `wait`, stop at the end.

        The consumers in a `group` share the partitions, and resume from the group's offsets. A
        message counts as consumed when you ask for the next one, so each is delivered at least
        once. If a consumer dies, the others take over after `ttl` seconds. `start` is "earliest",
        "latest", an offset, a datetime, or offsets by partition; a group uses it only where it has
        no offset yet. The loop ends after `timeout` seconds without a message.

        Raises Compacted if retention has deleted unread messages, FileDamaged if no node has them
        intact, and InvalidRequest for a malformed batch. `skip_lost` logs and skips all these.
        """
        wanted = Subscription(group, start, partitions, wait, skip_lost, ttl, timeout)
        in_hand.enter(consumer := Consumer(self.destination, wanted))
        try:
            while await consumer.advance():
                for message in consumer.each(on_loop=True):
                    yield message
        finally:
            await consumer.close()

    @whole_or_error
    async def batches(  # noqa: PLR0913  those of `consume`, and a size
        self,
        size: int = PAGE,
        *,
        group: str | None = None,
        start: Start = "earliest",
        partitions: Sequence[int] | None = None,
        wait: bool = True,
        skip_lost: bool = False,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,  # noqa: ASYNC109  also for threads
    ) -> AsyncGenerator[list[Message[Value]]]:
        """Iterate like `consume`, in lists of up to `size` messages that are available."""
        if size < 1:
            raise InvalidRequest(f"the batch size must be at least 1, not {size}")
        wanted = Subscription(group, start, partitions, wait, skip_lost, ttl, timeout)
        in_hand.enter(consumer := Consumer(self.destination, wanted))
        try:
            while await consumer.advance(size):
                yield consumer.take(size)
        finally:
            await consumer.close()

    def watch(self, *, timeout: float | None = None) -> AsyncGenerator[Message[Value]]:
        """Iterate over the messages that are sent after the first iteration begins.

        A loop ends after `timeout` seconds without a message, and the next loop resumes where it
        stopped. Use `consume` to read older messages, or to share them within a group. Added
        partitions are noticed after a few seconds. Raises InvalidRequest if the topic is dropped.
        """
        return Changes(self.batches(start="latest"), timeout, self._context.broker.is_moving)

    async def work(  # noqa: PLR0913  those of `consume`, and how to handle failures
        self,
        handler: Callable[[Message[Value]], object],
        *,
        group: str,
        concurrency: int = 1,
        dead_letters: str | None = None,
        tries: int = TRIES,
        backoff: float = BACKOFF_SECONDS,
        start: Start = "earliest",
        wait: bool = True,
        skip_lost: bool = False,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,  # noqa: ASYNC109  also for threads
    ) -> None:
        """Call `handler` for each message, `concurrency` at a time and in order for each key.

        Messages are read as in `consume`. A blocking handler runs in a thread. If the handler
        raises, it is retried after `backoff` seconds, and the delay doubles each time. After
        `tries` attempts, the message goes to the topic named `dead_letters`, with its origin and
        the error as headers. Without that topic, the error is raised, and the group gets the
        message again. After `timeout` seconds it stops as if it were cancelled, and returns.
        """
        refuse_generator(handler, "work(): handler")
        if concurrency < 1 or tries < 1 or backoff < 0:
            raise InvalidRequest("concurrency and tries must be at least 1, and backoff at least 0")
        set_aside = None
        if dead_letters is not None:
            check_name(dead_letters)
            if dead_letters == self.name:
                raise InvalidRequest("dead letters need a separate topic")
            set_aside = partial(self._set_aside, dead_letters, group)
        wanted = Subscription(group, start, None, wait, skip_lost, ttl)
        consumer = Consumer(self.destination, wanted)
        try:
            async with stopping_after(timeout):
                handling = Handling(handler, concurrency, tries, backoff, set_aside)
                await Worker(consumer, handling).run()
        finally:
            await consumer.close()

    async def _set_aside(
        self, name: str, group: str, message: Message[Any], error: Exception
    ) -> None:
        told = repr(error)[:ERROR_CHARACTERS].encode(errors="replace")
        origin = f"{self.name}/{message.partition}@{message.offset}"
        headers = [*message.headers, ("origin", origin), ("group", group), ("error", told)]
        # A large limit, since these headers must fit beside any message.
        own = self.destination.known(however_old=True)
        is_larger = own is not None and own.settings.batch_bytes > LARGE_BATCH_BYTES
        limit = BATCH_BYTES_MAX if is_larger else LARGE_BATCH_BYTES
        wanted = {} if name in self._context.topics else {"batch_bytes": limit}
        letters = Destination(self._context, name, codec_for(bytes), None, wanted)
        data = b"" if message.data is None and message.key is None else message.data
        try:
            await _send(letters, letters.encode(data, message.key, headers, None, None))
        except LimitExceeded:
            logger.warning(
                "%r is so large that its dead letter is sent without the headers that describe "
                "the error",
                message,
            )
            await _send(letters, letters.encode(data, message.key, message.headers, None, None))

    async def follow(
        self,
        database: Source,
        table: str,
        *,
        wait: bool = True,
        timeout: float | None = None,  # noqa: ASYNC109  also for threads
    ) -> None:
        """Stream a table into the topic as JSON: first its rows, then each change exactly once.

        A message's key holds the primary key, and its value holds `op`, `before` and `after`. It
        resumes where the last follower stopped, and several followers may run at once. If the
        database no longer has the changes since then, all rows are appended again. Without `wait`,
        it returns once it has caught up, and in any case after `timeout` seconds. Raises
        InvalidRequest unless the table exists and has a primary key.

        Generated columns are left out. Blobs become Base64, and infinite numbers "Infinity" and
        "-Infinity". Keys are compared as JSON, so 1 and 1.0 differ, while a blob equals its Base64
        text. A compacted topic rejects a second table, and two rows with the same NULL key.
        """
        if not hasattr(database, "poll_changes"):
            raise InvalidRequest(
                f"a topic can only follow a client.database(...), not {database!r:.60}"
            )
        async with stopping_after(timeout):
            await TableFeed(self.destination, database, table).run(wait=wait)

    async def seek(self, group: str, to: Start) -> None:
        """Set a group's position. Offsets by partition leave the other partitions unchanged.

        If the group has offsets in a topic of the same name on the other backend (Kafka instead of
        the cluster, or vice versa), it loses them.

        Raises InvalidRequest while the group has active consumers, or if an offset does not exist.
        """
        check_start(to)
        topic = await self._existing()
        indexes = sorted(to) if isinstance(to, Mapping) else range(len(topic.shards))
        found = await self._offsets(topic, indexes, to)
        others = await offsets_elsewhere(self._context, group, self.name)
        changes: dict[bytes, Operation] = {key: Delete(key) for key in others}
        for index, offset, info in zip(
            indexes, found, await inspect_all(self._broker, topic, indexes), strict=True
        ):
            if not info.start <= offset <= info.end:
                place = topic.partition(index)
                raise InvalidRequest(
                    f"{place} has the offsets {info.start} to {info.end}, not {offset}"
                )
            key = offset_key(group, self.name, index)
            changes[key] = Put(key, encode_offset(offset, topic.id))
        idle = is_idle(group, self.name)
        if not (await self._store.commit(when=idle, then=list(changes.values()))).succeeded:
            raise in_use(group)

    async def trim(self, before: Start) -> None:
        """Delete the messages before a position; with "latest", delete all of them."""
        check_start(before)
        topic = await self._existing()
        indexes = range(len(topic.shards))
        commands: dict[int, list[Trim]] = {}
        for index, offset in zip(indexes, await self._offsets(topic, indexes, before), strict=True):
            commands.setdefault(topic.shards[index], []).append(
                Trim(topic.partition(index), offset)
            )
        ends = [each.end for each in await inspect_all(self._broker, topic)]
        for trim in (each for own in commands.values() for each in own):
            if trim.offset > (end := ends[trim.partition.index]):
                raise InvalidRequest(f"{trim.partition} ends at the offset {end}")
        for shard, trims in commands.items():
            for trim, outcome in zip(trims, await self._broker.write(shard, trims), strict=True):
                if outcome.code is not Code.OK:
                    raise error_of(trim.partition, outcome.code, outcome.message)

    async def create(self) -> bool:
        """Create the topic with the settings of `client.topic`. Return False if it exists."""
        return (await self.destination.create())[1]

    async def configure(
        self,
        *,
        partitions: int | None = None,
        keep: timedelta | Forever | None = None,
        keep_bytes: int | Forever | None = None,
        compact: bool | None = None,
        message_bytes: int | None = None,
    ) -> None:
        """Change the given settings. Adding partitions moves keys, which breaks their order.

        Raises InvalidRequest if the topic does not exist, or already has more partitions.
        """
        changes = settings_of(keep, keep_bytes, compact, message_bytes)
        check_count(partitions)
        before = (await self._existing()).settings
        change = SettingsChange(before, msgspec.structs.replace(before, **changes))
        await self._broker.alter(
            self.name, partitions=partitions or 0, settings=change if changes else None
        )
        self._context.topics.pop(self.name, None)
        with suppress(Unavailable):  # the change has happened, and the next call asks again
            await self.destination.find()

    async def info(self) -> TopicInfo | None:
        """Return its settings, and the offsets and size of each partition, if it exists."""
        topic = await self.destination.find()
        return None if topic is None else await info_of(self._context, topic)

    async def drop(self) -> bool:
        """Delete the topic with its messages and its groups' offsets. Return whether it existed."""
        self._context.topics.pop(self.name, None)
        self._context.senders.pop(self.name, None)  # before Kafka 2.8, topics have no ids
        return await self._broker.delete(self.name)

    @deprecated("use drop", category=None)
    async def delete(self) -> bool:
        """Call `drop`."""
        return await self.drop()

    async def recover(self, *, force: bool = False) -> list[GroupRecovery]:
        """Recover each shard of the topic that has lost its majority, from its best replica.

        Without `force`, it changes nothing, and only returns which replicas it would use. Messages
        that only the lost replicas had are permanently lost, including those of other topics in
        these shards. Raises InvalidRequest if no shard has lost its majority. Raises Unavailable if
        a shard has no reachable replica, after recovering the others.
        """
        found, failures = [], []
        for shard in sorted(set((await self._existing()).shards)):
            try:
                found.append(await self._broker.recover(shard, force=force))
            except Unavailable as error:
                failures.append(error)
        if failures:
            said = [f"{each}." for each in failures] + [str(each) for each in found if each]
            raise Unavailable(" ".join(said)) from failures[0]
        if not any(found):
            raise InvalidRequest(
                f"no shard of the topic {self.name!r} has lost its majority: it needs no recovery"
            )
        return list(filter(None, found))

    async def _existing(self) -> TopicRecord:
        topic = await self.destination.find()
        if topic is None:
            raise no_topic(self.name)
        return topic

    async def _offsets(self, topic: TopicRecord, indexes: Sequence[int], at: Start) -> list[int]:
        if indexes and indexes[-1] >= len(topic.shards):
            raise InvalidRequest(f"the topic {self.name!r} has no partition {indexes[-1]}")
        return await offsets_at(self._broker, topic, indexes, at)


async def _send(destination: Destination, message: Outgoing) -> Position:
    senders, is_last = destination.context.senders, False
    while True:
        topic = await destination.for_message(message)
        sender = senders.get(topic.name)
        if sender is None or sender.topic.id != topic.id:
            sender = senders[topic.name] = destination.new_sender(topic, compressions.NONE)
        sender.topic = topic
        sent: asyncio.Future[Position] = asyncio.get_running_loop().create_future()
        sender.add(message, sent)
        try:
            return await sent
        except TopicGoneError:
            if is_last:
                raise
            destination.forget(topic)
            is_last = True


def check_count(partitions: int | None) -> None:
    """Raise InvalidRequest for a number of partitions that no topic can have."""
    if partitions is not None and partitions < 1:
        raise InvalidRequest("a topic needs at least one partition")


def settings_of(
    keep: object, keep_bytes: object, compact: object, message_bytes: int | None
) -> dict[str, Any]:
    """Return the fields of `TopicSettings` for the arguments that are not None."""
    changes: dict[str, Any] = {}
    if isinstance(keep, timedelta) and keep >= timedelta(0):
        changes["keep_ms"] = keep // timedelta(milliseconds=1)
    elif keep == "forever":
        changes["keep_ms"] = UNLIMITED
    elif keep is not None:
        raise InvalidRequest(f'keep must be a non-negative timedelta or "forever", not {keep!r}')
    if keep_bytes == "forever" or (type(keep_bytes) is int and 0 <= keep_bytes < 1 << 63):
        changes["keep_bytes"] = UNLIMITED if keep_bytes == "forever" else keep_bytes
    elif keep_bytes is not None:
        raise InvalidRequest(
            f'keep_bytes must be a non-negative number or "forever", not {keep_bytes!r}'
        )
    if compact is not None:
        changes["compact"] = compact
    if message_bytes is not None:
        changes["batch_bytes"] = message_bytes
    return changes
