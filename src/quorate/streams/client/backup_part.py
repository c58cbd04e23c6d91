"""The topics in a backup, with the offsets of their consumer groups.

Their ends are read just after the store is fixed, while transactions with messages, ours and
Kafka's, are still held back. So a backup has all that its offsets point to, and knows which
messages of open transactions it has. Members of groups, and open transactions of Kafka's clients,
are not saved.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import msgspec

from quorate.backup.blocks import decoder_of
from quorate.backup.fence import Fence
from quorate.backup.keys import put_all
from quorate.backup.manifest import Item
from quorate.backup.part import (
    UNREADABLE,
    MomentLostError,
    Part,
    Restoring,
    Saving,
    Selection,
    repeating,
    shown,
)
from quorate.backup.records import RecordWriter
from quorate.codecs.kafka import batches
from quorate.errors import Compacted, InvalidRequest, Unavailable
from quorate.recipes.changes import read_key, read_range
from quorate.store.backup_keys import RUNNING
from quorate.store.compare import version
from quorate.store.port import Store
from quorate.store.types import KeyValue, Put, prefix_range
from quorate.streams import offsets, topics
from quorate.streams.client.broker import Broker
from quorate.streams.client.outcomes import TopicGoneError, error_of, inspect_all
from quorate.streams.client.saved_batches import PartitionReader
from quorate.streams.client.sender import REQUEST_BYTES
from quorate.streams.client.table_feed import without_database
from quorate.streams.commands import ClientCommand, Code, Load, Trim
from quorate.streams.requests import PartitionInfo
from quorate.streams.topics import TopicRecord, TopicSettings

GATEWAY: Final = b"quorate.kafka/"
"""The keys of the gateway for Kafka's protocol. They describe clients that are connected."""
KAFKA_TRANSACTIONS: Final = GATEWAY + b"transactions/"
EXTERNAL: Final = b"/kafka"
"""Names the item with the offsets of groups whose topics are in a Kafka."""


class SavedPartition(msgspec.Struct, frozen=True):
    """What a backup has of a partition beside its batches."""

    start: int
    end: int
    onces: list[bytes]
    cursors: dict[str, bytes]


class SavedTopic(msgspec.Struct, frozen=True):
    """The note of an item, whose records are the numbers of partitions, each with a batch."""

    settings: TopicSettings
    partitions: list[SavedPartition]
    offsets: list[tuple[str, int, offsets.Committed]]
    """Each with its group and its partition."""


class _KafkaTransaction(msgspec.Struct):
    producer: int
    state: str = ""
    serial: int = 0


_decode_note: Final = decoder_of(SavedTopic)
_decode_keys: Final = decoder_of(list[tuple[bytes, bytes]])
_decode_block: Final = decoder_of(list[tuple[int, bytes]])


class Topics(Part):
    """All topics. Restored ones have new ids, and their messages count as appended then."""

    name = "topics"
    prefixes = (topics.ROOT, offsets.GROUPS, GATEWAY)
    has_whole_items = True

    def __init__(self, store: Store, broker: Broker) -> None:
        self._store = store
        self._broker = broker
        self._fixed: dict[str, tuple[TopicRecord, list[PartitionInfo]]] = {}
        self._unreadable: set[str] = set()
        self._done = 0

    async def prepare(self, saving: Saving) -> None:
        """Find the topics that can't be read, so that no transaction waits for them."""
        await self._fix(saving)

    @asynccontextmanager
    async def fixing(self, saving: Saving) -> AsyncIterator[None]:
        """Read the ends of all partitions after the moment."""
        _, since = await read_key(self._store, KAFKA_TRANSACTIONS)
        yield
        await self._fix(saving)
        try:
            await self._check_held(since)
        except Compacted as error:
            raise MomentLostError("the store's latest changes can't be read") from error

    async def _check_held(self, since: int) -> None:
        """Raise MomentLostError if a node of an older release has committed for a Kafka client."""
        query = msgspec.structs.replace(
            prefix_range(KAFKA_TRANSACTIONS), min_mod_revision=since + 1
        )
        for changed in (await read_range(self._store, query))[0]:
            later: KeyValue | None = changed
            while later is not None and later.mod_revision > since:
                earlier = await self._store.get(later.key, revision=later.mod_revision - 1)
                if _committing(later) not in (None, _committing(earlier)):
                    raise MomentLostError(
                        "nodes on an older release keep committing Kafka transactions: upgrade them"
                    )
                later = earlier

    async def _fix(self, saving: Saving) -> None:
        async def fix(topic: TopicRecord) -> None:
            try:
                self._fixed[topic.name] = topic, await inspect_all(self._broker, topic)
            except TopicGoneError:
                pass
            except UNREADABLE as error:
                self._unreadable.add(topic.name)
                saving.miss(f"the topic {topic.name!r}", error)

        self._fixed.clear()
        found = await self._topics()
        await asyncio.gather(*(fix(each) for each in found if each.name not in self._unreadable))

    async def _topics(self) -> list[TopicRecord]:
        # From the store, since nodes of an earlier release know no requests about topics.
        keys, _ = await read_range(self._store, prefix_range(topics.TOPICS))
        found = []
        for each in keys:
            with suppress(msgspec.DecodeError):  # for the nodes, this is no topic either
                found.append(topics.decode_topic(each.value))
        return found

    async def save(self, saving: Saving) -> list[Item]:
        """Save one topic after the other."""
        committed: dict[str, list[tuple[str, int, offsets.Committed]]] = {}
        external = RecordWriter(saving.blocks)
        for each in saving.state.below(offsets.GROUPS):
            group, kind, name, index = offsets.parse_key(each.key)
            if kind == "offsets" and index.isdecimal():
                found = group, int(index), offsets.decode_committed(each.value)
                committed.setdefault(name, []).append(found)
                if found[2].topic_id == topics.KAFKA_TOPIC_ID:
                    await external.add((each.key, each.value))
        items = []
        if external.count:
            items.append(msgspec.structs.replace(await external.finish(EXTERNAL), count=0))
        for name in sorted(self._fixed):
            try:
                items.append(await self._save(saving, name, committed.get(name, [])))
            except TopicGoneError:
                saving.miss(f"the topic {name!r}", "it was deleted in the meantime")
            except UNREADABLE as error:
                saving.miss(f"the topic {name!r}", error)
        return items

    async def _save(
        self, saving: Saving, name: str, committed: list[tuple[str, int, offsets.Committed]]
    ) -> Item:
        (topic, infos), writer = self._fixed[name], RecordWriter(saving.blocks)
        has_open = any(each.transactions for each in infos)
        decided = set(map(_committing, saving.state.below(KAFKA_TRANSACTIONS) if has_open else ()))
        partitions, count = [], 0
        for index, info in enumerate(infos):
            reader = PartitionReader(self._broker, topic, index, info)
            # By the time that the ends were read, a producer may have begun its next transaction.
            producers = {e for e, _, serial in info.transactions if (e, serial) in decided}
            async for batch in reader.committed(producers):
                await writer.add((index, batch))
                count += batches.header_of(batch).records
                self._done += len(batch)
                saving.on_progress(self.name, self._done, 0)
            for first, end in reader.lost.items():
                what = f"the offsets {first} to {end - 1} of {topic.partition(index)}"
                saving.miss(what, "no node has them intact")
            onces = [key for key in info.onces if list(saving.state.below(key))]
            partitions.append(SavedPartition(reader.start, info.end, onces, info.cursors))
        if topic.settings.compact and not await self._has_paused_compaction(saving):
            raise Unavailable("this backup was paused, so compaction may have changed it")
        valid = [
            (group, index, msgspec.structs.replace(at, offset=min(at.offset, infos[index].end)))
            for group, index, at in committed
            if at.topic_id == topic.id and index < len(infos)
        ]
        note = msgspec.msgpack.encode(SavedTopic(topic.settings, partitions, valid))
        return msgspec.structs.replace(await writer.finish(name.encode(), note), count=count)

    async def _has_paused_compaction(self, saving: Saving) -> bool:
        """Return whether a backup's key has stayed since the moment. A full store takes none."""
        then = {each.create_revision for each in saving.state.below(RUNNING)}
        now, _ = await read_range(self._store, prefix_range(RUNNING))
        return not then or any(each.create_revision in then for each in now)

    async def existing(self) -> str:
        """Name a topic."""
        return next((f"the topic {each.name!r}" for each in await self._topics()), "")

    async def restore(self, restoring: Restoring) -> None:
        """Create all topics. What an interrupted try has left of them is deleted."""
        total = sum(item.size_bytes for item in restoring.items)
        for item in restoring.items:
            if item.name == EXTERNAL:
                async for block in restoring.blocks.content(item):
                    await put_all(restoring.fence, [Put(*each) for each in _decode_keys(block)])
                continue
            saved = _decode_note(item.note)
            for partition in saved.partitions:
                for key in partition.onces:
                    # A shard forgets a key that the store lacks. Its value comes with transactions.
                    put = partial(restoring.fence.commit, [version(key) == 0], [Put(key, b"")])
                    await repeating(put)
                for name, cursor in partition.cursors.items():
                    partition.cursors[name] = without_database(cursor)
            await self._write(restoring, item, saved, item.name.decode(), total)

    async def restore_one(self, restoring: Restoring, selection: Selection) -> None:
        """Create one topic. What it replaces is deleted first, with its groups' offsets."""
        item = next((each for each in restoring.items if each.name == selection.name), None)
        if item is None or item.name == EXTERNAL:
            raise InvalidRequest(f"the backup has no topic {shown(selection.name)}")
        target, saved = selection.target.decode(errors="replace"), _decode_note(item.note)
        topics.check_name(target)
        others = {each.name: len(each.shards) for each in await self._topics()}
        if others.pop(target, 0) and not selection.replace:
            raise InvalidRequest(
                f"the cluster already has a topic {target!r}: replace it, or restore under "
                "another name"
            )
        topics.check_partitions(len(saved.partitions), 0, sum(others.values()))
        async for _ in restoring.blocks.content(item):
            pass  # all blocks are checked before anything is deleted
        for partition in saved.partitions if selection.target != selection.name else ():
            partition.onces.clear()
        await repeating(restoring.fence.claim)
        await self._write(restoring, item, saved, target, item.size_bytes)

    async def _write(
        self, restoring: Restoring, item: Item, saved: SavedTopic, name: str, total: int
    ) -> None:
        await restoring.fence.check()
        await repeating(partial(self._broker.delete, name))
        create = partial(self._broker.create, name, len(saved.partitions), saved.settings)
        topic, _ = await repeating(create)
        if len(topic.shards) != len(saved.partitions) or topic.settings != saved.settings:
            raise _in_use(name)
        loader = _Loader(self._broker, topic, restoring.fence)
        async for block in restoring.blocks.content(item):
            for index, batch in _decode_block(block):
                await loader.add(index, batch)
            self._done += len(block)
            restoring.on_progress(self.name, min(self._done, total), total)
        for index, partition in enumerate(saved.partitions):
            await loader.finish(index, partition)
        puts = [
            Put(
                offsets.offset_key(group, name, index),
                offsets.encode_committed(msgspec.structs.replace(at, topic_id=topic.id)),
            )
            for group, index, at in saved.offsets
        ]
        await put_all(restoring.fence, puts)


class _Loader:
    """Appends batches to a new topic, and notices if a producer does so too."""

    def __init__(self, broker: Broker, topic: TopicRecord, fence: Fence) -> None:
        self._broker = broker
        self._topic = topic
        self._fence = fence
        self._ends = [0] * len(topic.shards)
        self._index = self._size = 0
        self._held: list[bytes] = []

    async def add(self, index: int, batch: bytes) -> None:
        if index != self._index or self._size + len(batch) > REQUEST_BYTES:
            await self._flush()
        self._index = index
        self._held.append(batch)
        self._size += len(batch)

    async def finish(self, index: int, saved: SavedPartition) -> None:
        await self._flush()
        if self._ends[index] < saved.end:
            await self.add(index, batches.empty_batch(saved.end - 1))
            await self._flush()
        if saved.start or saved.onces or saved.cursors:
            partition = self._topic.partition(index)
            rest = Load(partition, b"", tuple(saved.onces), saved.cursors)
            await self._apply(index, [rest, Trim(partition, saved.start)])

    async def _flush(self) -> None:
        if not self._held:
            return
        index, end = self._index, batches.place_of(self._held[-1], 0)[1]
        partition, data = self._topic.partition(index), b"".join(self._held)
        self._held, self._size = [], 0
        before, after = await self._apply(index, [Load(partition, b""), Load(partition, data)])
        if before not in (self._ends[index], end) or after != end:  # a retry finds its own end
            raise _in_use(partition.topic)
        self._ends[index] = end

    async def _apply(self, index: int, commands: Sequence[ClientCommand]) -> list[int]:
        await self._fence.check()
        outcomes = await repeating(partial(self._broker.write, self._topic.shards[index], commands))
        for each in outcomes:
            if each.code is not Code.OK:
                raise error_of(self._topic.partition(index), each.code, each.message)
        return [each.offset for each in outcomes]


def _committing(record: KeyValue | None) -> tuple[int, int] | None:
    """Return the producer and the serial of a committed transaction that may lack markers."""
    with suppress(msgspec.DecodeError):
        transaction = msgspec.json.decode(record.value if record else b"", type=_KafkaTransaction)
        if transaction.state == "committing":
            return transaction.producer, transaction.serial
    return None


def _in_use(name: str) -> InvalidRequest:
    return InvalidRequest(
        f"a program is sending to the topic {name!r}: stop it, and restore the topic again to "
        "replace it"
    )
