"""`TableFeed`: appends the rows of a table to a topic, and then each of their changes, once.

All followers compute the same sequence of messages. Each partition keeps how far it has come in
that sequence, and moves this cursor with the batch. So a follower that is late changes nothing.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from quorate.codecs.kafka.batches import HEADER_BYTES, RECORDS_MAX, BatchBuilder
from quorate.errors import (
    Compacted,
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.streams.client.consumer import PAGE, Consumer, Subscription
from quorate.streams.client.destination import Destination, misfit
from quorate.streams.client.outcomes import error_of, inspect_all
from quorate.streams.client.partitioner import partition_of
from quorate.streams.client.sender import BATCH_BYTES, REQUEST_BYTES, Outgoing
from quorate.streams.client.table_rows import Place, Row, Source, Table
from quorate.streams.client.values import codec_for
from quorate.streams.commands import Append, Code, Cursor
from quorate.streams.topics import BATCH_BYTES_MAX, LARGE_BATCH_BYTES, TopicRecord

ROWS: Final = 0
CHANGES: Final = 1
IDLE_SECONDS: Final = 1.0
"""How often the cursors follow the changes of other tables, which the nodes also forget."""
STANDBY_SECONDS: Final = 1.0
"""How long a follower waits after another one was quicker."""
SOURCE: Final = "table"
"""The header that names the database and the table."""
DELETION: Final = b'{"op":"delete"'
INFINITIES: Final = {math.inf: "Infinity", -math.inf: "-Infinity"}
"""JSON has no such numbers."""

Step: TypeAlias = tuple[int, int, int]
"""A place in the sequence: ROWS and a count, or CHANGES and a position."""
AFTER_ENTRY: Final = 1 << 62
"""Makes a position that does not name its database, as followers of all releases store them."""
FIRST: Final[Step] = (ROWS, 0, 0)

logger = logging.getLogger("quorate.client")


class Progress(msgspec.Struct, array_like=True, frozen=True):
    """The cursor of a partition. That of partition 0 decides about the first four fields."""

    epoch: int
    """Counts the starts from the table."""
    partitions: int
    """Those of the first start. With more, keys would move, and cursors would not cover them."""
    database: int
    base: Place
    """The position at which the table is read."""
    step: Step = FIRST


_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(Progress).decode


def without_database(cursor: bytes) -> bytes:
    """Return a cursor for another cluster, where its position means nothing."""
    try:
        return _encode(replace(_decode(cursor), database=-1))
    except msgspec.DecodeError:  # that of another kind of writer
        return cursor


class _OvertakenError(Exception):
    """Another follower has moved a cursor, or a retry of this one has."""


class TableFeed:
    """One follower."""

    _topic: TopicRecord
    _plan: Progress

    def __init__(self, destination: Destination, source: Source, table: str) -> None:
        if not destination.context.broker.capabilities.follow:
            raise UnsupportedByEngine("follow() needs cursors, which Kafka topics don't have")
        self._destination = destination
        self._encode = Destination(
            destination.context, destination.name, codec_for(bytes), 1, {}
        ).encode
        self._broker = destination.context.broker
        self._source = source
        self._table = table
        self._name = f"{source.name}/{table.lower()}"
        self._cursors: list[bytes] = []
        self._steps: list[Step] = []

    async def run(self, *, wait: bool) -> None:
        """Follow until cancelled; without `wait`, up to the changes that are there."""
        await Table.find(self._source, self._table)  # a mistake creates no topic
        self._topic, _ = await self._destination.create()
        while True:
            try:
                await self._resume()
                try:
                    await self._follow(wait=wait)
                except Compacted as error:
                    logger.warning(
                        "reading all rows of %s again, because some of its changes were missed: %s",
                        self._name,
                        error,
                    )
                    await self._start(self._plan)
                else:
                    return
            except _OvertakenError:
                await asyncio.sleep(STANDBY_SECONDS)
            except (Unavailable, OutcomeUnknown) as error:
                if not wait:
                    raise
                logger.warning("the changes of %s are delayed: %s", self._name, error)
                await asyncio.sleep(STANDBY_SECONDS)

    async def _resume(self) -> None:
        """Read the cursors."""
        found = await self._destination.find()
        self._topic = found if found and found.id == self._topic.id else self._topic
        infos = await inspect_all(self._broker, self._topic)
        others = sorted(infos[0].cursors.keys() - {self._name})
        if others and self._topic.settings.compact and self._name not in infos[0].cursors:
            raise InvalidRequest(
                f"the compacted topic {self._topic.name!r} already follows {others[0]}, whose "
                "rows would be replaced by those with the same keys: use a separate topic for "
                "each table"
            )
        self._cursors = [each.cursors.get(self._name, b"") for each in infos]
        if not self._cursors[0]:
            await self._start(Progress(0, len(infos), 0, (0, 0)))
        self._plan = plan = _decode(self._cursors[0])
        marks = [_decode(each) if each else None for each in self._cursors[: plan.partitions]]
        if any(each and each.epoch > plan.epoch for each in marks):
            raise _OvertakenError
        self._steps = [e.step if e and e.epoch == plan.epoch else FIRST for e in marks]

    async def _start(self, before: Progress) -> None:
        """Decide that the table is read as it is now."""
        database, (index, _) = await self._source.identity(), await self._source.position()
        self._plan = Progress(before.epoch + 1, before.partitions, database, (index, AFTER_ENTRY))
        self._steps = [FIRST] * before.partitions
        await self._write({0: (b"", FIRST)})

    async def _follow(self, *, wait: bool) -> None:
        source, loop = self._source, asyncio.get_running_loop()
        low, end = min(self._steps), await source.position()
        since = self._plan.base if low[0] == ROWS else low[1:]
        await self._check_database()
        table = await Table.find(source, self._table)
        if low[0] == ROWS:
            await self._copy_rows(table)
        due = loop.time() + IDLE_SECONDS
        while wait or since < end:
            changes, since = await source.poll_changes(self._table, since)
            if not changes and wait and loop.time() < due:
                continue
            if not changes:
                await self._check_database()
            await self._check_keys(table, [each.after for each in changes if each.after])
            events = [
                ((CHANGES, *each.position), self._message(table, each.before, each.after))
                for each in changes
            ]
            await self._append(events, (CHANGES, *since))
            due = loop.time() + IDLE_SECONDS

    async def _check_database(self) -> None:
        if await self._source.identity() != self._plan.database:
            raise Compacted("its database was replaced", 0)

    async def _check_keys(self, table: Table, rows: Sequence[Row]) -> None:
        """Raise InvalidRequest if compaction would merge rows. SQLite lets NULL keys repeat."""
        keys = map(table.key_of, rows) if self._topic.settings.compact else ()
        if any(None in key.values() for key in keys) and await table.has_equal_keys():
            raise InvalidRequest(
                f"{self._name} has rows with the same primary key, of which a compacted topic "
                "would keep only one: replace every NULL in that key"
            )

    async def _copy_rows(self, table: Table) -> None:
        count, gone = 0, await self._live_keys() if self._plan.epoch > 1 else {}
        async with aclosing(table.rows_at(self._plan.base)) as pages:
            async for rows in pages:
                await self._check_keys(table, rows)
                events = [
                    ((ROWS, number, 0), self._message(table, None, row, "read"))
                    for number, row in enumerate(rows, count + 1)
                ]
                count += len(rows)
                for _, message in events:
                    gone.pop(message[0] or b"", None)
                await self._append(events, (ROWS, count, 0))
        # These have no fixed sequence: a follower that goes on finds those that are left.
        first = max(step[2] for step in self._steps) + 1
        events = [
            ((ROWS, count, number), self._deletion(key)) for number, key in enumerate(gone, first)
        ]
        await self._append(events, (CHANGES, *self._plan.base))

    async def _live_keys(self) -> dict[bytes, None]:
        """Return the keys of this table whose last message is no deletion."""
        live: dict[bytes, None] = {}
        whole = Subscription(None, "earliest", None, wait=False, skip_lost=True, ttl=1)
        consumer, source = Consumer(self._destination, whole), (SOURCE, self._name.encode())
        try:
            while await consumer.advance():
                for each in consumer.take(PAGE):
                    if each.key is None or source not in each.headers:
                        continue
                    if each.data is None or each.data.startswith(DELETION):
                        live.pop(each.key, None)
                    else:
                        live[each.key] = None
        finally:
            await consumer.close()
        return live

    def _deletion(self, key: bytes) -> Outgoing:
        return self._outgoing(key, "delete", msgspec.json.decode(key), None)

    def _message(
        self, table: Table, before: Row | None, after: Row | None, operation: str = ""
    ) -> Outgoing:
        operation = operation or ("delete" if not after else "update" if before else "insert")
        before, after = _finite(before), _finite(after)
        key = _encode(table.key_of(after or before or {}))
        message = self._outgoing(key, operation, before, after)
        fits_a_topic = message[5] + HEADER_BYTES <= BATCH_BYTES_MAX
        if fits_a_topic or self._topic.settings.batch_bytes < LARGE_BATCH_BYTES:
            return message
        logger.warning(
            "the row %s of %s is too large for a message, so only its key is sent, with too_large "
            "set",
            key.decode(),
            self._name,
        )
        value = _encode({"op": operation, "before": None, "after": None, "too_large": True})
        return self._encode(value, key, {SOURCE: self._name}, None, None)

    def _outgoing(
        self, key: bytes, operation: str, before: Row | None, after: Row | None
    ) -> Outgoing:
        value = _encode({"op": operation, "before": before, "after": after})
        is_tombstone = after is None and self._topic.settings.compact
        return self._encode(None if is_tombstone else value, key, {SOURCE: self._name}, None, None)

    async def _append(self, events: Sequence[tuple[Step, Outgoing]], until: Step) -> None:
        """Append what each partition lacks of these messages, and move all cursors to `until`."""
        topic, count = self._topic, self._plan.partitions
        builders = [BatchBuilder() for _ in range(count)]
        reached, size = FIRST, 0

        async def flush(step: Step) -> None:
            due = ((i, e) for i, e in enumerate(builders) if self._steps[i] < step)
            await self._write({i: (e.build() if e.count else b"", step) for i, e in due})
            builders[:] = (BatchBuilder() for _ in range(count))

        for step, message in events:
            index = partition_of(message[0] or b"", count)
            if step <= self._steps[index]:
                continue
            if (error := misfit(topic, message)) is not None:
                await flush(reached)
                row = f"{self._name}, the row {(message[0] or b'').decode():.200}"
                raise LimitExceeded(f"{row}: {error}; raise its message_bytes")
            builder, limit = builders[index], min(BATCH_BYTES, topic.settings.batch_bytes)
            is_full = builder.size + message[5] > limit or builder.count >= RECORDS_MAX
            if size and (is_full or size > REQUEST_BYTES):
                await flush(reached)
                size = 0
            builders[index].add(*message[:4])
            reached, size = step, size + message[5]
        await flush(until)

    async def _write(self, batches: dict[int, tuple[bytes, Step]]) -> None:
        by_shard: dict[int, list[Append]] = {}
        for index, (batch, step) in batches.items():
            after = _encode(replace(self._plan, step=step))
            cursor = Cursor(self._name, self._cursors[index], after)
            append = Append(self._topic.partition(index), batch, cursor=cursor)
            by_shard.setdefault(self._topic.shards[index], []).append(append)
            # After any failure, both are read again.
            self._cursors[index], self._steps[index] = after, step
        writes = (self._broker.write(shard, appends) for shard, appends in by_shard.items())
        answers = await asyncio.gather(*writes, return_exceptions=True)
        for appends, answer in zip(by_shard.values(), answers, strict=True):
            if isinstance(answer, BaseException):
                raise answer
            for append, outcome in zip(appends, answer, strict=True):
                if outcome.code is Code.CURSOR_MOVED:
                    raise _OvertakenError
                if outcome.code is not Code.OK:
                    raise error_of(append.partition, outcome.code, outcome.message)


def _finite(row: Row | None) -> Row | None:
    return row and {name: INFINITIES.get(value, value) for name, value in row.items()}
