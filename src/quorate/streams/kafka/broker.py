"""`KafkaBroker`: our producers and consumers on the topics of a Kafka, from 2.4 on.

Batches pass as they are. Groups stay in the store. Kafka has no cursors and no keys `once`: it
recognizes a transaction's batch by its producer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from aiokafka.protocol.admin import DeleteRecordsRequest
from aiokafka.protocol.offset import OffsetRequest
from aiokafka.protocol.produce import ProduceRequest
from aiokafka.protocol.transaction import InitProducerIdRequest

from quorate.codecs.kafka import batches
from quorate.errors import UnsupportedByEngine
from quorate.store.port import Store
from quorate.streams.client.broker import Broker
from quorate.streams.client.capabilities import TopicCapabilities
from quorate.streams.client.listing import delete_offsets
from quorate.streams.commands import Append, ClientCommand, Code, Trim, Written, after_doubt
from quorate.streams.kafka import codes
from quorate.streams.kafka.address import KafkaAddress
from quorate.streams.kafka.admin import Admin
from quorate.streams.kafka.connections import Connections, RetryError
from quorate.streams.kafka.leaders import Answer, LeaderCall
from quorate.streams.kafka.requests import ByTopic, Fetch
from quorate.streams.requests import (
    FETCH_BYTES_MAX,
    NO_TIME,
    WAIT_SECONDS_MAX,
    Fetched,
    PartitionInfo,
    Read,
    TopicsDescribed,
)
from quorate.streams.topics import Partition, SettingsChange, TopicRecord, TopicSettings

EARLIEST: Final = -2
LATEST: Final = -1
ALL_COPIES: Final = -1
SHARED_WAIT_MS: Final = 100
"""How long a fetch waits if its partitions have several leaders: it needs the answers of all."""
THROTTLED_FETCHES: Final = 30
"""A fetch over the quota comes back empty, and for ever if one batch exceeds the quota's window."""


class KafkaBroker(Broker):
    """Its methods are those of `Broker`. A shard only says which partitions share requests."""

    capabilities = TopicCapabilities()

    def __init__(self, address: KafkaAddress, store: Store, *, timeout: float) -> None:
        self.timeout = timeout
        self._store = store
        self._connections = Connections(address, timeout)
        self._admin = Admin(self._connections, timeout)
        self._timeout_ms = int(500 * timeout)

    async def describe(self, names: Sequence[str] | None = None) -> TopicsDescribed:
        """Ask any broker."""
        return await self._admin.describe(names)

    async def create(
        self, name: str, partitions: int, settings: TopicSettings
    ) -> tuple[TopicRecord, bool]:
        """Ask the controller."""
        return await self._admin.create(name, partitions, settings)

    async def alter(
        self, name: str, *, partitions: int = 0, settings: SettingsChange | None = None
    ) -> TopicRecord:
        """Ask the controller."""
        return await self._admin.alter(name, partitions, settings)

    async def delete(self, name: str) -> bool:
        """Ask the controller. Offsets go also if other tools have deleted the topic."""
        existed = await self._admin.delete(name)
        later = (await self._admin.describe([name])).topics
        later_id = later[0].id if later else None
        await delete_offsets(self._store, name, later_id, in_kafka=True)
        return existed

    async def outside_offsets(self, group: str, topic: TopicRecord) -> Mapping[int, int]:
        """Ask the coordinator of Kafka's group of that name."""
        return await self._admin.group_offsets(group, topic)

    async def write(
        self,
        shard: int,  # noqa: ARG002  leaders are looked up
        commands: Sequence[ClientCommand],
        *,
        retries: bool = True,
    ) -> Sequence[Written]:
        """Append batches, or trim partitions. A request takes each partition once."""
        runs: list[tuple[bool, dict[Partition, tuple[Any, ...]]]] = []
        for each in commands:
            if not isinstance(each, Append | Trim) or getattr(each, "cursor", None):
                raise UnsupportedByEngine("Kafka topics have no cursors, and can't be loaded")
            place, trims = each.partition, isinstance(each, Trim)
            if not runs or runs[-1][0] != trims or place in runs[-1][1]:
                runs.append((trims, {}))
            runs[-1][1][place] = (each.offset if isinstance(each, Trim) else each.batch,)
        outcomes: list[Written] = []
        for trims, fields in runs:
            call = LeaderCall(self._connections, fields, self._trim if trims else self._produce)
            outcomes += map(_written, await call.write(appends=not trims, retries=retries))
        return outcomes

    async def append(
        self,
        shard: int,  # noqa: ARG002  leaders are looked up
        commands: Sequence[Append],
        on_outcome: Callable[[int, Written], None],
        *,
        retries: bool = True,
    ) -> None:
        """Report each partition when its leader has answered: others may lack their copies."""
        fields = {each.partition: (each.batch,) for each in commands}
        call = LeaderCall(self._connections, fields, self._produce)
        call.on_answer = lambda place, answer: on_outcome(
            place, after_doubt(_written(answer)) if call.is_unsure else _written(answer)
        )
        await call.write(appends=True, retries=retries)

    async def _produce(self, broker: int, wanted: ByTopic, deadline: float) -> Any:
        request = ProduceRequest(None, ALL_COPIES, self._timeout_ms, wanted)
        return (await self._connections.ask(broker, request, deadline)).topics

    async def _trim(self, broker: int, wanted: ByTopic, deadline: float) -> Any:
        request = DeleteRecordsRequest(wanted, self._timeout_ms)
        found = (await self._connections.ask(broker, request, deadline)).topics
        return [(name, [(e[0], e[2], e[1]) for e in partitions]) for name, partitions, *_ in found]

    async def fetch(
        self,
        shard: int,
        reads: Sequence[Read],
        *,
        wait: float = 0.0,
        min_bytes: int = 1,
        max_bytes: int = FETCH_BYTES_MAX,
        committed: bool = True,
    ) -> Sequence[Fetched]:
        """Ask the leaders."""
        wait, now = min(wait, WAIT_SECONDS_MAX), asyncio.get_running_loop().time
        ids = {each.partition.topic: each.partition.topic_id for each in reads}

        async def ask(broker: int, wanted: ByTopic, deadline: float) -> ByTopic:
            is_alone = sum(len(partitions) for _, partitions in wanted) == len(reads)
            wait_ms = int(1000 * wait) if is_alone else min(int(1000 * wait), SHARED_WAIT_MS)
            request = Fetch(wait_ms, min_bytes, max_bytes, int(committed), wanted, ids)
            seconds = deadline - now()
            for _ in range(THROTTLED_FETCHES):
                response = await self._connections.ask(broker, request, now() + seconds)
                if response.error_code:
                    raise RetryError(codes.text_of(response.error_code))
                if response.topics or not response.throttle_time_ms:
                    return request.topics_of(response)
            raise RetryError("the quota consumer_byte_rate is too low for the next batch")

        fields = {each.partition: (each.offset, each.max_bytes) for each in reads}
        # In its fetches, a new leader may tell an end before messages that were acknowledged. A
        # reader that stops at the end would miss them. `ListOffsets` waits until the end is right.
        lasts = await self._offsets({} if wait else dict.fromkeys(fields, LATEST), committed=True)
        answers = await LeaderCall(self._connections, fields, ask).read(wait)
        results = []
        for read, (code, rest) in zip(reads, answers, strict=True):
            if code == Code.OUT_OF_RANGE:
                results.append(await self._out_of_range(shard, read))
            elif code:
                results.append(Fetched(codes.code_of(code), message=codes.text_of(code)))
            else:
                end, stable, start, aborted, *_, data = rest
                failed, listed = lasts.get(read.partition, (0, (-1, -1)))
                stable = max(end if stable < 0 else stable, -1 if failed else listed[1])
                data = without_aborted(data or b"", aborted or ())
                results.append(Fetched(Code.OK, start, max(end, stable), stable, data))
        return results

    async def _out_of_range(self, shard: int, read: Read) -> Fetched:
        (info,) = await self.inspect(shard, [(read.partition, NO_TIME)])
        if info.code is not Code.OK:
            return Fetched(info.code, message=info.message)
        # The partition may have reached the offset meanwhile.
        code = Code.OK if info.start <= read.offset <= info.end else Code.OUT_OF_RANGE
        return Fetched(code, info.start, info.end, info.stable)

    async def inspect(
        self,
        shard: int,  # noqa: ARG002  leaders are looked up
        partitions: Sequence[tuple[Partition, int]],
    ) -> Sequence[PartitionInfo]:
        """Ask the leaders for offsets. Kafka tells no sizes."""
        places = [partition for partition, _ in partitions]
        # In this order, so that start <= stable <= end.
        starts = await self._offsets(dict.fromkeys(places, EARLIEST))
        stables = await self._offsets(dict.fromkeys(places, LATEST), committed=True)
        ends = await self._offsets(dict.fromkeys(places, LATEST))
        times = await self._offsets({place: at for place, at in partitions if at != NO_TIME})
        # These requests name no id, so they may have been answered for a later topic.
        names = sorted({place.topic for place in places})
        states = await self._admin.retrying(partial(self._connections.refresh, names))
        infos = []
        for place in places:
            if states[place.topic].id != place.topic_id:
                infos.append(PartitionInfo(Code.UNKNOWN_PARTITION))
                continue
            found = [starts[place], ends[place], stables[place], times.get(place, (0, (-1, -1)))]
            if code := next((code for code, _ in found if code), 0):
                infos.append(PartitionInfo(codes.code_of(code), message=codes.text_of(code)))
                continue
            (_, start), (_, end), (_, stable), (time, first) = (rest for _, rest in found)
            since = (first, time) if first >= 0 else None
            infos.append(PartitionInfo(Code.OK, start, end, stable, 0, since))
        return infos

    async def _offsets(
        self, times: Mapping[Partition, int], *, committed: bool = False
    ) -> dict[Partition, Answer]:
        """Return the time and the offset that each partition has for a time, or for an end."""

        async def ask(broker: int, wanted: ByTopic, deadline: float) -> Any:
            request = OffsetRequest(-1, int(committed), wanted)
            return (await self._connections.ask(broker, request, deadline)).topics

        fields = {partition: (time,) for partition, time in times.items()}
        answers = await LeaderCall(self._connections, fields, ask).read()
        return dict(zip(times, answers, strict=True))

    async def leader_of(self, shard: int) -> str:  # noqa: ARG002  as in `Broker`
        """Return "": no node leads Kafka's partitions."""
        return ""

    async def new_producer(self) -> int:
        """Ask any broker."""

        async def attempt(deadline: float) -> int:
            request = InitProducerIdRequest(None, self._timeout_ms)
            response = await self._connections.ask(None, request, deadline)
            if response.error_code in codes.PASSING:
                raise RetryError(codes.text_of(response.error_code))
            if response.error_code:
                raise codes.refusal(response.error_code)
            return int(response.producer_id)

        return await self._admin.retrying(attempt)

    async def close(self) -> None:
        """Close the connections."""
        await self._connections.close()


def _written(answer: Answer) -> Written:
    code, rest = answer
    if code in (0, codes.DUPLICATE):
        return Written(Code.OK, rest[0])
    return Written(codes.code_of(code), message=codes.text_of(code))


def without_aborted(data: bytes, aborted: Sequence[tuple[int, int]]) -> bytes:
    """Return batches without those of transactions, each named by its producer and first offset."""
    if not aborted:
        return data
    waiting, producers, kept = sorted(aborted, key=lambda each: -each[1]), set(), []
    for batch in batches.split(data):
        header = batches.header_of(batch)
        while waiting and waiting[-1][1] <= header.base_offset + header.last_delta:
            producers.add(waiting.pop()[0])
        if header.attributes & batches.CONTROL:
            producers.discard(header.producer)
        is_aborted = header.attributes & batches.TRANSACTIONAL and header.producer in producers
        last = header.base_offset + header.last_delta
        kept.append(batches.empty_batch(last) if is_aborted else batch)
    return b"".join(kept)
