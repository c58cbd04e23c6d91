"""The requests that list, describe and abort transactions, and describe a partition's producers."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress
from typing import Final

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import QuorateError
from quorate.gateways.kafka.brokers import Brokers
from quorate.gateways.kafka.callers import Call, Caller, Right, root_client
from quorate.gateways.kafka.catalog import Catalog, check_topic_name
from quorate.gateways.kafka.errors import coordinator_error, data_error
from quorate.gateways.kafka.positions import producers_of
from quorate.gateways.kafka.transactional_ids import TransactionalIds
from quorate.gateways.user_clients import UserClients
from quorate.recipes.changes import read_range
from quorate.store.types import prefix_range
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.keys import TRANSACTIONS, UNFINISHED, local_keys, name_of
from quorate.streams.coordinator.records import State, Transaction, decode_transaction
from quorate.streams.requests import NO_TIME
from quorate.streams.topics import Partition

STATES: Final = {
    State.NONE: "Empty",
    State.OPEN: "Ongoing",
    State.COMMITTING: "PrepareCommit",
    State.ABORTING: "PrepareAbort",
    State.COMMITTED: "CompleteCommit",
    State.ABORTED: "CompleteAbort",
}
KAFKAS_STATES: Final = (*STATES.values(), "Dead", "PrepareEpochFence")
SLICE: Final = 500
"""How many records are read in one turn of the event loop."""


class TransactionAdmin:
    """Answers what `kafka-transactions` asks."""

    def __init__(
        self, users: UserClients, catalog: Catalog, brokers: Brokers, ids: TransactionalIds
    ) -> None:
        self._users = users
        self._catalog = catalog
        self._brokers = brokers
        self._ids = ids

    async def list_transactions(
        self, call: Call, request: requests.ListTransactionsRequest
    ) -> responses.ListTransactionsResponse:
        """Answer ListTransactions. Clients ask all brokers, and join the answers."""
        unknown = sorted(set(request.state_filters).difference(KAFKAS_STATES))
        response = responses.ListTransactionsResponse(unknown_state_filters=unknown)
        if not self._brokers.coordinates:
            if not self._users.node.leader:
                response.error_code = ErrorCode.COORDINATOR_NOT_AVAILABLE
            return response
        listed = response.transaction_states = []
        states, producers = set(request.state_filters), set(request.producer_id_filters)
        for at, found in enumerate(list(local_keys(self._users.node.machine, TRANSACTIONS))):
            name, record = name_of(TRANSACTIONS, found.key), decode_transaction(found.value)
            state = STATES[record.state]
            if (
                (not states or state in states)
                and (not producers or record.producer in producers)
                and self._users.node.time.stamp_ms - _began_ms(record) > request.duration_filter
            ):
                with suppress(RefusedError):
                    call.caller.check_transactional_id(name, writes=False)
                    listed.append(
                        responses.ListTransactionsTransactionState(name, record.producer, state)
                    )
            if at % SLICE == SLICE - 1:
                await asyncio.sleep(0)
        return response

    async def describe_transactions(
        self, call: Call, request: requests.DescribeTransactionsRequest
    ) -> responses.DescribeTransactionsResponse:
        """Answer DescribeTransactions."""
        states = []
        for name in request.transactional_ids:
            try:
                states.append(await self._described(call.caller, name))
            except QuorateError as error:
                states.append(responses.TransactionState(coordinator_error(error), name))
        return responses.DescribeTransactionsResponse(transaction_states=states)

    async def _described(self, caller: Caller, name: str) -> responses.TransactionState:
        caller.check_transactional_id(name, writes=False)
        self._brokers.check_coordinator()
        async with self._ids.use(name) as transactional:
            record = transactional.record
        if record is None:
            raise RefusedError(ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
        topics = defaultdict(list)
        for _, partition in record.partitions:
            if caller.may_use_topic(partition.topic, Right.DESCRIBE):
                topics[partition.topic].append(partition.index)
        return responses.TransactionState(
            transactional_id=name,
            transaction_state=STATES[record.state],
            transaction_timeout_ms=record.timeout_ms,
            transaction_start_time_ms=_began_ms(record),
            producer_id=record.producer,
            producer_epoch=record.epoch,
            topics=[responses.TopicData(*each) for each in topics.items()],
        )

    async def describe_producers(
        self, call: Call, request: requests.DescribeProducersRequest
    ) -> responses.DescribeProducersResponse:
        """Answer DescribeProducers."""
        wanted = [(t.name, index, NO_TIME) for t in request.topics for index in t.partition_indexes]
        found = iter(await producers_of(self._catalog, call.caller, wanted))

        def answer(name: str, index: int) -> responses.PartitionResponse:
            info = next(found)
            try:
                check_topic_name(name)
            except RefusedError as error:
                info = error.code
            if isinstance(info, int):
                return responses.PartitionResponse(index, info)
            producers = [
                responses.ProducerState(e.id, e.epoch, e.last_sequence, e.seen_ms, 0, e.open_since)
                for e in info.producers
            ]
            return responses.PartitionResponse(index, active_producers=producers)

        return responses.DescribeProducersResponse(
            topics=[
                responses.TopicResponse(t.name, [answer(t.name, at) for at in t.partition_indexes])
                for t in request.topics
            ]
        )

    async def write_markers(
        self, call: Call, request: requests.WriteTxnMarkersRequest
    ) -> responses.WriteTxnMarkersResponse:
        """Answer WriteTxnMarkers, by which an administrator aborts a transaction."""
        results = []
        for marker in request.markers:
            topics = []
            for topic in marker.topics:
                codes = [
                    responses.WritableTxnMarkerPartitionResult(
                        index, await self._abort(call.caller, marker, topic.name, index)
                    )
                    for index in topic.partition_indexes
                ]
                topics.append(responses.WritableTxnMarkerTopicResult(topic.name, codes))
            results.append(responses.WritableTxnMarkerResult(marker.producer_id, topics))
        return responses.WriteTxnMarkersResponse(results)

    async def _abort(
        self, caller: Caller, marker: requests.WritableTxnMarker, topic: str, index: int
    ) -> ErrorCode:
        """Abort the whole transaction that is open in a partition: half of one would be no atom."""
        place = (await self._catalog.find(caller, [(topic, index)], Right.ALTER)).locate(
            topic, index
        )
        if isinstance(place, ErrorCode):
            return place
        if marker.transaction_result:
            return ErrorCode.INVALID_REQUEST
        try:
            name = await self._id_of(marker.producer_id, place[1])
            if name is None:  # it has ended, or the shard's leader is about to abort it
                return ErrorCode.NONE
            caller.check_transactional_id(name)
            async with self._ids.use(name) as transactional:
                record = await transactional.owned_by((marker.producer_id, marker.producer_epoch))
                if record.state in (State.COMMITTING, State.COMMITTED):
                    return ErrorCode.INVALID_TXN_STATE
                await transactional.abort()
        except QuorateError as error:
            code = data_error(error)
            return ErrorCode.INVALID_PRODUCER_EPOCH if code is ErrorCode.PRODUCER_FENCED else code
        return ErrorCode.NONE

    async def _id_of(self, producer: int, partition: Partition) -> str | None:
        async with root_client(self._users) as root:
            for each in (await read_range(root.store, prefix_range(UNFINISHED)))[0]:
                found = await root.store.get(TRANSACTIONS + each.key.removeprefix(UNFINISHED))
                record = found and decode_transaction(found.value)
                if record and record.producer == producer:
                    is_in = any(partition == other for _, other in record.partitions)
                    return name_of(UNFINISHED, each.key) if is_in else None
        return None


def _began_ms(record: Transaction) -> int:
    """Return when the latest transaction began, or -1. Earlier releases kept it only while open."""
    return record.changed_ms if record.state is State.OPEN else record.began_ms
