"""Fetch: long polls on all shards that a request names. There are no fetch sessions."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.codecs.kafka import batches
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.requests import FetchRequest
from quorate.codecs.kafka.responses import FetchableTopicResponse, FetchResponse, PartitionData
from quorate.errors import PermissionDenied, QuorateError
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.kafka.errors import data_error, partition_code
from quorate.streams.requests import FETCH_BYTES_MAX, WAIT_SECONDS_MAX, Fetched, Read

READ_COMMITTED: Final = 1
NAMES_IDS_FROM: Final = 13
STRAGGLER_SECONDS: Final = 1.0
"""Once a shard has given messages, the others get this long. One may have no leader."""


class _Wanted(NamedTuple):
    read: Read
    result: PartitionData


async def fetch(catalog: Catalog, call: Call, request: FetchRequest) -> FetchResponse:
    """Answer Fetch."""
    if request.session_id and request.session_epoch > 0:
        return FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    names: list[str | ErrorCode] = [each.topic for each in request.topics]
    if call.version >= NAMES_IDS_FROM:
        by_id = await catalog.names_of(each.topic_id for each in request.topics)
        names = [by_id[each.topic_id] for each in request.topics]
    asked = list(zip(names, request.topics, strict=True))
    named = [
        (name, e.partition) for name, t in asked if isinstance(name, str) for e in t.partitions
    ]
    topics = await catalog.find(call.caller, named, Right.READ)
    shards: defaultdict[int, list[_Wanted]] = defaultdict(list)
    answers = []
    for name, topic in asked:
        results = []
        for each in topic.partitions:
            # This error stays if the shard does not answer.
            result = PartitionData(each.partition, ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)
            results.append(result)
            place = topics.locate(name, each.partition) if isinstance(name, str) else name
            if isinstance(place, ErrorCode):
                result.error_code = place
            else:
                read = Read(place[1], each.fetch_offset, max(each.partition_max_bytes, 0))
                shards[place[0]].append(_Wanted(read, result))
        answers.append(FetchableTopicResponse(topic.topic, topic.topic_id, results))
    is_complete = sum(map(len, shards.values())) == sum(len(e.partitions) for e in answers)
    wait = min(max(request.max_wait_ms, 0) / 1000, WAIT_SECONDS_MAX) if is_complete else 0.0
    await _Poll(catalog, call.caller, request, shards).run(wait if request.min_bytes > 0 else 0.0)
    _keep_within(answers, request.max_bytes)
    return FetchResponse(responses=answers)


class _Poll:
    """Fills in the results of one request."""

    def __init__(
        self,
        catalog: Catalog,
        caller: Caller,
        request: FetchRequest,
        shards: dict[int, list[_Wanted]],
    ) -> None:
        self._catalog = catalog
        self._caller = caller
        self._request = request
        self._shards = shards
        self._max_bytes = min(max(request.max_bytes, 0), FETCH_BYTES_MAX) // max(len(shards), 1)

    async def run(self, wait: float) -> None:
        if len(self._shards) == 1:
            await self._read(*next(iter(self._shards.items())), wait)
            return
        # First without waiting, so that a busy shard does not starve the others.
        if not await self._read_all(0.0, STRAGGLER_SECONDS) and wait:
            await self._read_all(wait, 0.0)

    async def _read_all(self, wait: float, grace: float) -> bool:
        """Ask all shards. Return whether there is enough for an answer."""
        tasks = [asyncio.create_task(self._read(*each, wait)) for each in self._shards.items()]
        ended: asyncio.Queue[asyncio.Task[None]] = asyncio.Queue()
        for task in tasks:
            task.add_done_callback(ended.put_nowait)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as limit:
                    for _ in tasks:
                        (await ended.get()).result()
                        if limit.when() is None and self._has_enough():
                            limit.reschedule(asyncio.get_running_loop().time() + grace)
        finally:
            for task in tasks:
                task.cancel()
        return self._has_enough()

    def _has_enough(self) -> bool:
        results = [each.result for wanted in self._shards.values() for each in wanted]
        codes = {each.error_code for each in results}
        size = sum(len(each.records or b"") for each in results)
        return size >= max(self._request.min_bytes, 1) or not codes <= {
            ErrorCode.NONE,
            ErrorCode.NOT_LEADER_OR_FOLLOWER,
        }

    async def _read(self, shard: int, wanted: Sequence[_Wanted], wait: float) -> None:
        try:
            async with self._caller.client() as client, self._catalog.patience(shard, wait):
                found = await client.streams.broker.fetch(
                    shard,
                    [each.read for each in wanted],
                    wait=wait,
                    min_bytes=max(min(self._request.min_bytes, self._max_bytes), 1),
                    max_bytes=self._max_bytes,
                    committed=self._request.isolation_level == READ_COMMITTED,
                )
        except QuorateError as error:
            names = dict.fromkeys(each.read.partition.topic for each in wanted)
            if isinstance(error, PermissionDenied) and len(names) > 1:
                for name in names:
                    some = [each for each in wanted if each.read.partition.topic == name]
                    await self._read(shard, some, 0.0)
                return
            for each in wanted:
                each.result.error_code, each.result.records = data_error(error), b""
            return
        for (_, result), fetched in zip(wanted, found, strict=True):
            result.error_code, result.records = partition_code(fetched.code), _marked(fetched)
            result.high_watermark, result.last_stable_offset = fetched.end, fetched.stable
            result.log_start_offset = fetched.start


def _marked(fetched: Fetched) -> bytes:
    """Return the batches, with a marker for a gap at their end.

    librdkafka's position moves past markers, but not past gaps. Programs such as Quix Streams wait
    until it has reached the end of the partition.
    """
    if not fetched.batches:
        return b""
    at = 0
    while (following := at + batches.place_of(fetched.batches, at)[0]) < len(fetched.batches):
        at = following
    last = fetched.batches[at:]
    header, kept = batches.header_of(last), b""
    end = header.base_offset + header.last_delta + 1
    if header.records:
        if header.records > header.last_delta or end < fetched.stable:
            return fetched.batches
        records = batches.raw_records_of(last)  # compaction has written it
        if records[-1].offset == end - 1:
            return fetched.batches
        shorter = header._replace(last_delta=records[-1].offset - header.base_offset)
        kept = batches.assemble(shorter, b"".join(each.encoded for each in records))
    marker = batches.at_offset(batches.marker(0, 0, 0, commits=True), end - 1)
    return fetched.batches[:at] + kept + marker


def _keep_within(topics: Sequence[FetchableTopicResponse], limit: int) -> None:
    """Each shard may exceed its share by a batch. Only the first partition may do so here."""
    size = 0
    for topic in topics:
        for result in topic.partitions:
            more = len(result.records or b"")
            if size and size + more > limit:
                result.records = b""
            else:
                size += more
