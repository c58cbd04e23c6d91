"""The requests of idempotent and transactional producers, other than Produce."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final
from weakref import WeakValueDictionary

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import QuorateError
from quorate.gateways.kafka.brokers import Brokers
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.kafka.errors import DisconnectError, coordinator_error
from quorate.gateways.kafka.groups import Groups
from quorate.gateways.kafka.offsets import Place, checked_offsets, outcome_of
from quorate.gateways.kafka.transactional_ids import TransactionalIds
from quorate.protocol.consumer_groups import Identity
from quorate.streams.commands import Code
from quorate.streams.coordinator.errors import RecordChangedError, RefusedError
from quorate.streams.coordinator.records import State
from quorate.streams.coordinator.transactions import TIMEOUT_MS_MAX, TransactionalId

KNOWS_ABORTABLE_FROM: Final = 4
SECOND_PROTOCOL_FROM: Final = 5
"""Both are versions of EndTxn and of TxnOffsetCommit."""
_BEGIN_ERRORS: Final = {
    Code.OK: ErrorCode.NONE,
    Code.UNKNOWN_PARTITION: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    Code.FENCED: ErrorCode.INVALID_PRODUCER_EPOCH,
}


class TransactionApi:
    """Answers on the coordinator."""

    def __init__(
        self, catalog: Catalog, brokers: Brokers, groups: Groups, transactions: TransactionalIds
    ) -> None:
        self._catalog = catalog
        self._brokers = brokers
        self._groups = groups
        self._transactions = transactions
        self._connections: WeakValueDictionary[tuple[int, int], Caller] = WeakValueDictionary()
        """The latest connection of each producer and epoch."""

    async def init_producer_id(
        self, call: Call, request: requests.InitProducerIdRequest
    ) -> responses.InitProducerIdResponse:
        """Answer InitProducerId. Any node gives an id to a producer without transactions."""
        name, timeout_ms = request.transactional_id, request.transaction_timeout_ms
        known = (request.producer_id, request.producer_epoch) if request.producer_id >= 0 else None
        try:
            if name is None:
                async with call.caller.client() as client:
                    producer = await client.streams.broker.new_producer()
                return responses.InitProducerIdResponse(producer_id=producer)
            call.caller.check_transactional_id(name)
            self._brokers.check_coordinator()
            if not 0 < timeout_ms <= TIMEOUT_MS_MAX:
                return responses.InitProducerIdResponse(ErrorCode.INVALID_TRANSACTION_TIMEOUT)
            async with self._transactions.use(name) as transactional:
                record = await transactional.take_over(timeout_ms, known)
        except QuorateError as error:
            code = _code(error, knows_fenced=call.version >= 4)
            return responses.InitProducerIdResponse(code, -1, -1)
        return responses.InitProducerIdResponse(ErrorCode.NONE, record.producer, record.epoch)

    async def add_partitions(
        self, call: Call, request: requests.AddPartitionsToTxnRequest
    ) -> responses.AddPartitionsToTxnResponse:
        """Answer AddPartitionsToTxn. If one partition is refused, none is added."""
        wanted = [(topic.name, index) for topic in request.topics for index in topic.partitions]
        topics = await self._catalog.find(call.caller, wanted, Right.WRITE)
        code, errors, places = ErrorCode.OPERATION_NOT_ATTEMPTED, dict[Place, ErrorCode](), []
        for name, index in wanted:
            place = topics.locate(name, index)
            if place is ErrorCode.NOT_LEADER_OR_FOLLOWER:
                errors[name, index] = ErrorCode.NOT_COORDINATOR
            elif isinstance(place, ErrorCode):
                errors[name, index] = place
            else:
                places.append(place)
        try:
            call.caller.check_transactional_id(request.transactional_id)
            began = {}
            if not errors:
                async with self._owned(call, request) as transactional:
                    began = await transactional.add_partitions(places)
            for partition, outcome in began.items():
                error_code = _BEGIN_ERRORS.get(outcome, ErrorCode.CONCURRENT_TRANSACTIONS)
                errors[partition.topic, partition.index] = error_code
        except QuorateError as error:
            code, errors = _code(error, knows_fenced=call.version >= 2), {}
        result = responses.AddPartitionsToTxnPartitionResult
        return responses.AddPartitionsToTxnResponse(
            results_by_topic=[
                responses.AddPartitionsToTxnTopicResult(
                    topic.name,
                    [result(at, errors.get((topic.name, at), code)) for at in topic.partitions],
                )
                for topic in request.topics
            ]
        )

    async def add_offsets(
        self, call: Call, request: requests.AddOffsetsToTxnRequest
    ) -> responses.AddOffsetsToTxnResponse:
        """Answer AddOffsetsToTxn, which only has to open the transaction."""
        try:
            call.caller.check_transactional_id(request.transactional_id)
            call.caller.check_group(request.group_id)
            async with self._owned(call, request) as transactional:
                await transactional.add_partitions(())
        except QuorateError as error:
            return responses.AddOffsetsToTxnResponse(_code(error, knows_fenced=call.version >= 2))
        return responses.AddOffsetsToTxnResponse()

    async def commit_offsets(
        self, call: Call, request: requests.TxnOffsetCommitRequest
    ) -> responses.TxnOffsetCommitResponse:
        """Answer TxnOffsetCommit. The next owner of a partition waits until they are decided."""
        caller, name = call.caller, request.group_id
        who = Identity(request.member_id, request.group_instance_id, request.generation_id)
        code, errors = ErrorCode.NONE, dict[Place, ErrorCode]()
        try:
            caller.check_transactional_id(request.transactional_id)
            caller.check_group(name)
            group = self._groups.get(name)
            offsets, errors = await checked_offsets(self._catalog, caller, name, request.topics)
            has_valid = bool(offsets) or ErrorCode.OFFSET_METADATA_TOO_LARGE in errors.values()
            while has_valid:
                with suppress(RecordChangedError):
                    async with self._transactions.use(request.transactional_id) as transactional:
                        await _check_open(transactional, call.version, request)
                        try:
                            when = await group.fence(who, is_transactional=True)
                        except RefusedError:
                            await transactional.add_partitions(())  # as in Kafka, it is open now
                            raise
                        await transactional.add_offsets(offsets, when)
                    break
                await group.check_ownership()
        except QuorateError as error:
            code = _code(error, knows_fenced=False)
        result = responses.TxnOffsetCommitResponsePartition
        return responses.TxnOffsetCommitResponse(
            topics=[
                responses.TxnOffsetCommitResponseTopic(
                    topic.name,
                    [
                        result(at, outcome_of(errors, (topic.name, at), code))
                        for at in (each.partition_index for each in topic.partitions)
                    ],
                )
                for topic in request.topics
            ]
        )

    async def end(self, call: Call, request: requests.EndTxnRequest) -> responses.EndTxnResponse:
        """Answer EndTxn, if possible after the markers, so that the client reads its own commit."""
        owner, name = (request.producer_id, request.producer_epoch), request.transactional_id
        try:
            call.caller.check_transactional_id(name)
            self._brokers.check_coordinator()
            is_new = call.version >= SECOND_PROTOCOL_FROM
            turn = self._transactions.use(name) if is_new else self._owned(call, request)
            async with turn as transactional:
                if is_new:
                    owner = await transactional.end_epoch(owner, commits=request.committed)
                else:
                    await transactional.end(owner, commits=request.committed)
                with suppress(QuorateError):  # it is decided, and the streams service goes on
                    await transactional.maintain()
        except QuorateError as error:
            return responses.EndTxnResponse(_code(error, knows_fenced=call.version >= 2))
        return responses.EndTxnResponse(ErrorCode.NONE, *owner)

    @asynccontextmanager
    async def _owned(
        self,
        call: Call,
        request: requests.AddPartitionsToTxnRequest
        | requests.AddOffsetsToTxnRequest
        | requests.EndTxnRequest,
    ) -> AsyncIterator[TransactionalId]:
        """Give the id of a request that comes from its owner, on that one's latest connection.

        In version 1 of the protocol, EndTxn does not say which transaction it means. One that was
        delayed on a connection that the producer has given up would end a later transaction.
        """
        caller, owner = call.caller, (request.producer_id, request.producer_epoch)
        self._brokers.check_coordinator()
        async with self._transactions.use(request.transactional_id) as transactional:
            await transactional.owned_by(owner)
            latest = self._connections.get(owner, caller)
            if caller.is_closed or latest.number > caller.number:
                raise DisconnectError("a transactional producer has moved to a newer connection")
            if latest is not caller:
                latest.close()
            self._connections[owner] = caller
            yield transactional


async def _check_open(
    transactional: TransactionalId, version: int, request: requests.TxnOffsetCommitRequest
) -> None:
    """Raise RefusedError unless a producer's transaction is open, or this request opens it."""
    record = await transactional.owned_by((request.producer_id, request.producer_epoch))
    if record.state is not State.OPEN and version < SECOND_PROTOCOL_FROM:
        is_abortable = version >= KNOWS_ABORTABLE_FROM
        raise RefusedError(
            ErrorCode.TRANSACTION_ABORTABLE if is_abortable else ErrorCode.INVALID_TXN_STATE
        )


def _code(error: QuorateError, *, knows_fenced: bool) -> ErrorCode:
    is_fenced = isinstance(error, RefusedError) and error.code is ErrorCode.PRODUCER_FENCED
    if is_fenced and not knows_fenced:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return coordinator_error(error)
