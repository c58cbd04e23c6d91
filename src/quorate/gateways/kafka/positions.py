"""The requests about a partition's first and last offsets."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeAlias

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import PermissionDenied, QuorateError
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.kafka.errors import data_error, partition_code
from quorate.gateways.kafka.fetch import READ_COMMITTED
from quorate.gateways.kafka.topic_configs import is_only_compacted
from quorate.streams.client.broker import Broker
from quorate.streams.client.cluster_broker import ClusterBroker
from quorate.streams.commands import Trim, Written
from quorate.streams.requests import NO_TIME, PartitionInfo
from quorate.streams.topics import Partition, TopicRecord

LATEST: Final = -1
EARLIEST: Final = -2
LEADER_EPOCH: Final = 0
"""Only committed batches are read, so a log is never truncated, and needs no other epoch."""

_Parts: TypeAlias = Sequence[tuple[Partition, int]]


async def list_offsets(
    catalog: Catalog, call: Call, request: requests.ListOffsetsRequest
) -> responses.ListOffsetsResponse:
    """Answer ListOffsets."""
    wanted = [
        (topic.name, each.partition_index, max(each.timestamp, NO_TIME))
        for topic in request.topics
        for each in topic.partitions
    ]
    found = iter(await inspect_partitions(catalog, call.caller, wanted))

    def answer(asked: requests.ListOffsetsPartition) -> responses.ListOffsetsPartitionResponse:
        result, info = responses.ListOffsetsPartitionResponse(asked.partition_index), next(found)
        if asked.timestamp < EARLIEST and info != ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            info = ErrorCode.UNSUPPORTED_VERSION
        if isinstance(info, int):
            result.error_code = info
            return result
        end = info.stable if request.isolation_level == READ_COMMITTED else info.end
        if asked.timestamp < 0:
            result.offset = end if asked.timestamp == LATEST else info.start
        elif info.found is not None and info.found[0] < end:
            result.offset, result.timestamp = info.found
        result.leader_epoch = LEADER_EPOCH if result.offset >= 0 else -1
        return result

    return responses.ListOffsetsResponse(
        topics=[
            responses.ListOffsetsTopicResponse(topic.name, list(map(answer, topic.partitions)))
            for topic in request.topics
        ]
    )


async def offset_for_leader_epoch(
    catalog: Catalog, call: Call, request: requests.OffsetForLeaderEpochRequest
) -> responses.OffsetForLeaderEpochResponse:
    """Answer OffsetForLeaderEpoch: the only epoch ends where the partition does."""
    wanted = [(t.topic, each.partition, NO_TIME) for t in request.topics for each in t.partitions]
    found = iter(await inspect_partitions(catalog, call.caller, wanted))

    def answer(asked: requests.OffsetForLeaderPartition) -> responses.EpochEndOffset:
        info = next(found)
        if isinstance(info, int):
            return responses.EpochEndOffset(info, asked.partition)
        return responses.EpochEndOffset(ErrorCode.NONE, asked.partition, LEADER_EPOCH, info.end)

    return responses.OffsetForLeaderEpochResponse(
        topics=[
            responses.OffsetForLeaderTopicResult(topic.topic, list(map(answer, topic.partitions)))
            for topic in request.topics
        ]
    )


async def delete_records(
    catalog: Catalog, call: Call, request: requests.DeleteRecordsRequest
) -> responses.DeleteRecordsResponse:
    """Answer DeleteRecords. As in Kafka, it spares a topic that is only compacted."""
    wanted = [(t.name, p.partition_index, p.offset) for t in request.topics for p in t.partitions]
    topics = await catalog.find(call.caller, [each[:2] for each in wanted], Right.ALTER)
    compacted = {
        name
        for name, e in topics.items()
        if isinstance(e, TopicRecord) and is_only_compacted(e.settings)
    }
    kept = {e[:2] for e in wanted if e[0] in compacted and isinstance(topics.locate(*e[:2]), tuple)}
    wanted = [each for each in wanted if each[:2] not in kept]
    found = iter(await _ask_shards(catalog, call.caller, wanted, Right.ALTER, _trim))

    def answer(
        name: str, asked: requests.DeleteRecordsPartition
    ) -> responses.DeleteRecordsPartitionResult:
        is_kept = (name, asked.partition_index) in kept
        written = ErrorCode.POLICY_VIOLATION if is_kept else next(found)
        if isinstance(written, int):
            return responses.DeleteRecordsPartitionResult(asked.partition_index, -1, written)
        return responses.DeleteRecordsPartitionResult(asked.partition_index, written.start)

    return responses.DeleteRecordsResponse(
        topics=[
            responses.DeleteRecordsTopicResult(
                topic.name, [answer(topic.name, e) for e in topic.partitions]
            )
            for topic in request.topics
        ]
    )


async def inspect_partitions(
    catalog: Catalog, caller: Caller, wanted: Sequence[tuple[str, int, int]]
) -> list[PartitionInfo | int]:
    """Return the state or an error code for each topic, partition and time."""
    return await _ask_shards(catalog, caller, wanted, Right.DESCRIBE, _inspect)


async def producers_of(
    catalog: Catalog, caller: Caller, wanted: Sequence[tuple[str, int, int]]
) -> list[PartitionInfo | int]:
    """Return the same as `inspect_partitions`, with the producers of each partition."""
    return await _ask_shards(catalog, caller, wanted, Right.READ, _producers)


async def _producers(broker: Broker, shard: int, parts: _Parts) -> Sequence[PartitionInfo]:
    assert isinstance(broker, ClusterBroker)
    return await broker.producers(shard, parts)


async def _inspect(broker: Broker, shard: int, parts: _Parts) -> Sequence[PartitionInfo]:
    return await broker.inspect(shard, parts)


async def _trim(broker: Broker, shard: int, parts: _Parts) -> Sequence[Written]:
    # A retry of "all" would also delete what was appended since.
    is_exact = all(offset >= 0 for _, offset in parts)
    return await broker.write(shard, [Trim(*each) for each in parts], retries=is_exact)


async def _ask_shards[Outcome: (PartitionInfo, Written)](
    catalog: Catalog,
    caller: Caller,
    wanted: Sequence[tuple[str, int, int]],
    right: Right,
    ask: Callable[[Broker, int, _Parts], Awaitable[Sequence[Outcome]]],
) -> list[Outcome | int]:
    """Return an outcome or an error code for each topic, partition and argument."""
    topics = await catalog.find(caller, [each[:2] for each in wanted], right)
    results: dict[int, Outcome | int] = {}
    shards: defaultdict[int, dict[int, tuple[Partition, int]]] = defaultdict(dict)
    for at, (name, index, argument) in enumerate(wanted):
        place = topics.locate(name, index)
        if isinstance(place, ErrorCode):
            results[at] = place
        else:
            shards[place[0]][at] = place[1], argument

    async def ask_one(shard: int, parts: dict[int, tuple[Partition, int]]) -> None:
        try:
            async with caller.client() as client:
                outcomes = await ask(client.streams.broker, shard, list(parts.values()))
        except QuorateError as error:
            results.update(dict.fromkeys(parts, data_error(error)))
            names = dict.fromkeys(partition.topic for partition, _ in parts.values())
            for name in names if isinstance(error, PermissionDenied) and len(names) > 1 else ():
                await ask_one(shard, {at: p for at, p in parts.items() if p[0].topic == name})
        else:
            for at, outcome in zip(parts, outcomes, strict=True):
                results[at] = partition_code(outcome.code) if outcome.code else outcome

    await asyncio.gather(*(ask_one(*each) for each in shards.items()))
    return [results[at] for at in range(len(wanted))]
