"""Produce: the requests of a connection overlap, and still reach each partition in order.

A connection has one write to each shard in flight. What arrives meanwhile goes into the next write.
So a retry after a failover can't be overtaken, and many small requests share one sync.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.codecs.kafka.batches import COMPRESSION, HEADER_BYTES, TRANSACTIONAL, Header, header_of
from quorate.codecs.kafka.compression import ZSTD
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.requests import ProduceRequest
from quorate.codecs.kafka.responses import (
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceResponse,
)
from quorate.codecs.kafka.wire import Writable
from quorate.errors import PermissionDenied, QuorateError
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import Catalog, Topics
from quorate.gateways.kafka.errors import data_error, partition_code
from quorate.gateways.kafka.records import why_malformed
from quorate.gateways.kafka.transactional_produce import ADDS_PARTITIONS_FROM, OpenPartitions
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.streams.client.sender import SEQUENCES
from quorate.streams.commands import Append, Begin, ClientCommand, Code, Written
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.transactions import Owner
from quorate.streams.topics import BATCH_BYTES_MAX, PARTITIONS_MAX

FIRST_VERSION: Final = 3
"""Earlier ones carry older formats. They are listed, since librdkafka compresses only then."""
ZSTD_FROM: Final = 7
REQUESTS_MAX: Final = 1_000
CONNECTION_BYTES_MAX: Final = 8 * 1024 * 1024
"""While a connection has so much in flight, its socket is not read."""
GATEWAY_BYTES_MAX: Final = 128 * 1024 * 1024
"""While all together have so much, each connection may have only one request in flight."""
APPENDS_MAX: Final = 1_000
WRITE_BYTES: Final = 4 * 1024 * 1024
"""Both are of one write, which the shard applies in one go. A larger batch goes alone."""
FINAL: Final = (Code.TOO_LARGE, Code.INVALID_RECORD, Code.INVALID_TIMESTAMP)
"""The rejections after which no producer sends the same batch again."""


class InFlight:
    """The bytes of all Produce requests that a gateway works on."""

    size = 0


class _Request:
    __slots__ = ("open", "response", "send", "size", "transactional_id", "version")

    def __init__(
        self, size: int, send: Callable[[Writable], None] | None, version: int, name: str | None
    ) -> None:
        self.version = version
        self.transactional_id = name
        self.size = size
        self.send = send
        self.response = ProduceResponse()
        self.open = 0


class _Batch(NamedTuple):
    append: Append
    header: Header
    request: _Request
    result: PartitionProduceResponse

    @property
    def transaction(self) -> tuple[str, Owner] | None:
        """The transactional id and the producer of a transaction's batch, if the request says."""
        name, header = self.request.transactional_id, self.header
        is_in_one = name is not None and header.attributes & TRANSACTIONAL
        return (name, (header.producer, header.epoch)) if name and is_in_one else None


class ProducePipeline:
    """The Produce requests of one connection."""

    def __init__(
        self,
        caller: Caller,
        catalog: Catalog,
        partitions: OpenPartitions,
        scope: TaskScope,
        total: InFlight,
    ) -> None:
        self._partitions = partitions
        self._caller = caller
        self._catalog = catalog
        self._scope = scope
        self._total = total
        self._size = 0
        self._requests: deque[_Request] = deque()
        self._queues: dict[int, deque[_Batch]] = {}
        self._oldest: dict[tuple[str, int], tuple[int, int, int]] = {}
        """By partition, the producer, epoch and sequence of the oldest batch without a success."""
        self._progress = asyncio.Event()

    async def wait_for_room(self) -> None:
        """Return when another request may be read."""
        while self._requests and (
            len(self._requests) >= REQUESTS_MAX
            or self._size >= CONNECTION_BYTES_MAX
            or self._total.size >= GATEWAY_BYTES_MAX
        ):
            self._progress.clear()
            await self._progress.wait()

    async def flush(self) -> None:
        """Return when all requests are answered."""
        while self._requests:
            self._progress.clear()
            await self._progress.wait()

    async def submit(
        self, call: Call, produce: ProduceRequest, size: int, send: Callable[[Writable], None]
    ) -> None:
        """Queue the batches of a request. `send` gets its response, after those of earlier ones."""
        wanted = [(t.name, p.index) for t in produce.topic_data for p in t.partition_data]
        if code := self._refusal(call, produce):
            topics = Topics({name: code for name, _ in wanted})
        else:
            topics = await self._catalog.find(self._caller, wanted, Right.WRITE)
        sender = send if produce.acks else None
        request = _Request(size, sender, call.version, produce.transactional_id)
        request.response.responses = [
            TopicProduceResponse(
                topic.name,
                [
                    self._queue(request, topics, topic.name, each.index, each.records or b"")
                    for each in topic.partition_data
                ],
            )
            for topic in produce.topic_data
        ]
        self._requests.append(request)
        self._size += size
        self._total.size += size
        if not request.open:
            self._answer()
            await asyncio.sleep(0)  # else a flood of refused requests would never yield

    def _refusal(self, call: Call, produce: ProduceRequest) -> ErrorCode:
        if call.version < FIRST_VERSION:
            return ErrorCode.UNSUPPORTED_VERSION
        if produce.transactional_id:
            try:
                self._caller.check_transactional_id(produce.transactional_id)
            except RefusedError as error:
                return error.code
        return ErrorCode.NONE if produce.acks in (-1, 0, 1) else ErrorCode.INVALID_REQUIRED_ACKS

    def _queue(
        self, request: _Request, topics: Topics, name: str, index: int, batch: bytes
    ) -> PartitionProduceResponse:
        result = PartitionProduceResponse(index, base_offset=-1)
        place = topics.locate(name, index)
        header = header_of(batch) if len(batch) >= HEADER_BYTES else None
        if header is not None and len(self._oldest) < PARTITIONS_MAX:
            sequence = _sequence_of(header)
            if self._oldest.get((name, index), ())[:2] != sequence[:2]:
                self._oldest[name, index] = sequence
        if isinstance(place, ErrorCode):
            result.error_code = place
        elif header is None:
            result.error_code = ErrorCode.INVALID_RECORD
            result.error_message = "the records are not a batch in format 2"
        elif request.version < ZSTD_FROM and header.attributes & COMPRESSION == ZSTD:
            result.error_code = ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
        elif len(batch) > BATCH_BYTES_MAX:
            result.error_code = ErrorCode.MESSAGE_TOO_LARGE
        elif reason := why_malformed(batch, header):
            result.error_code, result.error_message = ErrorCode.INVALID_RECORD, reason
        else:
            shard, partition = place
            if shard not in self._queues:
                self._queues[shard] = deque()
                self._scope.spawn(self._drain(shard), "produce")
            self._queues[shard].append(_Batch(Append(partition, batch), header, request, result))
            request.open += 1
        if header is not None:
            self._skip_if_rejected((name, index), header, result.error_code)
        return result

    async def _drain(self, shard: int) -> None:
        queue = self._queues[shard]
        while queue:
            batches, size = list[_Batch](), 0
            while queue and len(batches) < APPENDS_MAX:
                size += len(queue[0].append.batch)
                if batches and (
                    size > WRITE_BYTES or queue[0].transaction != batches[0].transaction
                ):
                    break
                batches.append(queue.popleft())
            try:
                await self._write(shard, batches)
            except QuorateError as error:
                # Those behind them must not be appended before the client's retry.
                batches += queue
                queue.clear()
                _fail([each for each in batches if each.result.base_offset < 0], error)
            finally:
                for batch in batches:
                    batch.request.open -= 1
                self._answer()
        del self._queues[shard]

    async def _write(self, shard: int, batches: Sequence[_Batch]) -> None:
        """Append batches, all of which are of one transaction or of none."""
        transaction, begins = batches[0].transaction, list[Begin]()
        adding = [e.append.partition for e in batches if e.request.version >= ADDS_PARTITIONS_FROM]
        if transaction is not None and adding:
            begins = await self._partitions.begin(*transaction, shard, adding)
        appends = [
            replace(each.append, is_oldest=True)
            if each.header.sequence > 0 and self._is_oldest(each) and not _counts_anew(each)
            else each.append
            for each in batches
        ]
        is_idempotent = all(each.header.producer >= 0 for each in batches)
        try:
            async with self._caller.client() as client, self._catalog.patience(shard):
                commands: list[ClientCommand] = [*begins, *appends]
                outcomes = await client.streams.broker.write(shard, commands, retries=is_idempotent)
        except PermissionDenied as error:
            by_topic = [list(run) for _, run in groupby(sorted(batches, key=_topic), _topic)]
            if len(by_topic) == 1:
                _fail(batches, error)
                return
            for some in by_topic:
                await self._write(shard, some)
            return
        for begin, outcome in zip(begins, outcomes, strict=False):
            if outcome.code is Code.OK:
                self._partitions.opened(begin)
        outside = []
        for batch, outcome in zip(batches, outcomes[len(begins) :], strict=True):
            self._note(batch, outcome)
            outside += [batch] if outcome.code is Code.NO_TRANSACTION else []
        if transaction is not None and outside:
            code = await self._partitions.refusal(*transaction, outside[0].request.version)
            for batch in outside:
                batch.result.error_code = code

    def _note(self, batch: _Batch, outcome: Written) -> None:
        header, result = batch.header, batch.result
        if outcome.code is Code.OK and self._is_oldest(batch):
            following = (header.sequence + header.records) % SEQUENCES
            self._oldest[_place(batch)] = header.producer, header.epoch, following
        result.error_code = partition_code(outcome.code)
        self._skip_if_rejected(_place(batch), header, result.error_code)
        result.base_offset, result.log_start_offset = outcome.offset, outcome.start
        result.log_append_time_ms, result.error_message = outcome.time_ms, outcome.message or None

    def _skip_if_rejected(self, place: tuple[str, int], header: Header, code: int) -> None:
        """Let the next batch be the oldest: aiokafka goes on counting after a final rejection."""
        if code in FINAL and self._oldest.get(place) == _sequence_of(header):
            del self._oldest[place]

    def _is_oldest(self, batch: _Batch) -> bool:
        return self._oldest.get(_place(batch)) == _sequence_of(batch.header)

    def _answer(self) -> None:
        while self._requests and not self._requests[0].open:
            request = self._requests.popleft()
            self._size -= request.size
            self._total.size -= request.size
            topics = request.response.responses
            if request.send is not None:
                request.send(request.response)
            elif any(each.error_code for topic in topics for each in topic.partition_responses):
                self._caller.close()  # the only way to tell a client that wants no answers
        self._progress.set()


def _counts_anew(batch: _Batch) -> bool:
    """Return whether its transaction has an epoch of its own, whose sequences begin at 0."""
    return batch.transaction is not None and batch.request.version >= ADDS_PARTITIONS_FROM


def _place(batch: _Batch) -> tuple[str, int]:
    return batch.append.partition.topic, batch.append.partition.index


def _sequence_of(header: Header) -> tuple[int, int, int]:
    return header.producer, header.epoch, header.sequence


def _topic(batch: _Batch) -> str:
    return batch.append.partition.topic


def _fail(batches: Sequence[_Batch], error: QuorateError) -> None:
    for batch in batches:
        batch.result.error_code, batch.result.error_message = data_error(error), str(error)
