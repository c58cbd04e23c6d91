"""The requests by which clients find brokers, partitions and the coordinator."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.frames import RequestHeader
from quorate.codecs.kafka.wire import NO_UUID
from quorate.errors import PermissionDenied, QuorateError
from quorate.gateways.kafka.brokers import NO_LEADER, BrokerAddress, Brokers, Replicas
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import Catalog, Topics, describe, told_apart, uuid_of
from quorate.gateways.kafka.errors import admin_error
from quorate.gateways.kafka.positions import LEADER_EPOCH
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.topics import TopicRecord, TopicSettings

DESCRIBE_SECONDS: Final = 2.0
"""Then the node's own copy answers: clients need brokers most while the store has no leader."""
CREATIONS_MAX: Final = 20
"""By one request. The client asks again for the others."""
GROUP: Final = 0
TRANSACTION: Final = 1
BROKERS: Final = 1
"""The kind of endpoint that DescribeCluster can ask for here."""
FINDS_IDS_FROM: Final = 12
FINDS_MANY_FROM: Final = 4
TRANSACTIONS: Final = "transaction.version"
_VERSIONS: Final = tuple(
    responses.ApiVersion(key, api.first, api.last) for key, api in requests.APIS.items()
)
_OPERATIONS: Final = {
    Right.DESCRIBE: 1 << 8 | 1 << 10,
    Right.READ: 1 << 3,
    Right.WRITE: 1 << 4 | 1 << 5,
    Right.ALTER: 1 << 6 | 1 << 7 | 1 << 11,
}
"""Kafka's bits: describe, also configs; read; write and create; delete and alter, also configs."""


class MetadataApi:
    """Answers ApiVersions, Metadata, DescribeCluster and FindCoordinator."""

    def __init__(self, catalog: Catalog, brokers: Brokers, default_partitions: int) -> None:
        self._default_partitions = default_partitions
        self._catalog = catalog
        self._brokers = brokers

    async def api_versions(self, _: Call, header: RequestHeader) -> responses.ApiVersionsResponse:
        """Answer ApiVersions, which needs no login, and may itself have an unknown version."""
        code = ErrorCode.NONE if header.is_offered else ErrorCode.UNSUPPORTED_VERSION
        response = responses.ApiVersionsResponse(code, _VERSIONS)
        response.supported_features = [responses.SupportedFeatureKey(TRANSACTIONS, 1, 2)]
        # A client that hears of the feature uses it with all brokers.
        if self._catalog.is_upgraded:
            response.finalized_features_epoch = 1
            response.finalized_features = [responses.FinalizedFeatureKey(TRANSACTIONS, 2, 2)]
        return response

    async def metadata(
        self, call: Call, request: requests.MetadataRequest
    ) -> responses.MetadataResponse:
        """Answer Metadata, and create the topics that it names if it allows that."""
        caller = call.caller
        is_for_all = request.topics is None or (call.version == 0 and not request.topics)
        named, unknown = await self._names(call, request.topics or ())
        names = None if is_for_all else named
        try:
            async with asyncio.timeout(DESCRIBE_SECONDS):
                topics = await describe(caller, names)
        except TimeoutError, QuorateError:
            topics = self._known_topics(caller, names)
        topics.update({name: told_apart(name, each) for name, each in topics.items()})
        if request.allow_auto_topic_creation:
            await _create_missing(caller, topics, self._default_partitions)
        live = await self._brokers.live(caller)
        records = [each for each in topics.values() if isinstance(each, TopicRecord)]
        shards = sorted({shard for each in records for shard in each.shards})
        replicas = await self._brokers.replicas(shards, live)
        described = [_described(name, topic, replicas) for name, topic in topics.items()]
        for each in described if request.include_topic_authorized_operations else ():
            each.topic_authorized_operations = _operations(caller, each.name or "")
        listed = sorted((self._brokers.recent(caller, len(live)) | live).items())
        return responses.MetadataResponse(
            brokers=[responses.MetadataResponseBroker(*each) for _, each in listed],
            cluster_id=f"{self._brokers.cluster_id:x}",
            controller_id=self._controller(live),
            topics=[*described, *unknown],
        )

    async def _names(
        self, call: Call, asked: Sequence[requests.MetadataRequestTopic]
    ) -> tuple[list[str], list[responses.MetadataResponseTopic]]:
        """Return the names of the topics of a request, and the answers for ids that have none."""
        uuids = [
            e.topic_id for e in asked if e.topic_id != NO_UUID and call.version >= FINDS_IDS_FROM
        ]
        if not uuids:
            return [each.name or "" for each in asked], []
        names, unknown = [], []
        for uuid, found in (await self._catalog.names_of(uuids)).items():
            if isinstance(found, str) and call.caller.may_use_topic(found, Right.DESCRIBE):
                names.append(found)
            else:
                code = ErrorCode.TOPIC_AUTHORIZATION_FAILED if isinstance(found, str) else found
                unknown.append(responses.MetadataResponseTopic(code, None, uuid))
        return names, unknown

    async def describe_cluster(
        self, call: Call, request: requests.DescribeClusterRequest
    ) -> responses.DescribeClusterResponse:
        """Answer DescribeCluster."""
        if request.endpoint_type != BROKERS:
            message = "there are no controllers apart from the brokers"
            return responses.DescribeClusterResponse(ErrorCode.MISMATCHED_ENDPOINT_TYPE, message)
        live = await self._brokers.live(call.caller)
        return responses.DescribeClusterResponse(
            cluster_id=f"{self._brokers.cluster_id:x}",
            controller_id=self._controller(live),
            brokers=[responses.DescribeClusterBroker(*each) for each in live.values()],
        )

    async def find_coordinator(
        self, call: Call, request: requests.FindCoordinatorRequest
    ) -> responses.FindCoordinatorResponse:
        """Answer FindCoordinator. One node coordinates all groups and transactions."""
        found = (await self._brokers.live(call.caller)).get(self._brokers.coordinator())
        if call.version >= FINDS_MANY_FROM:
            keys = request.coordinator_keys
            answers = [_coordinator(call.caller, request.key_type, each, found) for each in keys]
            return responses.FindCoordinatorResponse(coordinators=answers)
        one = _coordinator(call.caller, request.key_type, request.key, found)
        return responses.FindCoordinatorResponse(
            one.error_code, one.error_message, one.node_id, one.host, one.port
        )

    def _controller(self, live: dict[int, BrokerAddress]) -> int:
        """Any gateway serves the requests that clients send to the controller."""
        return (live.get(self._brokers.coordinator()) or next(iter(live.values()))).id

    def _known_topics(self, caller: Caller, names: list[str] | None) -> Topics:
        topics = Topics(dict.fromkeys(names or (), ErrorCode.LEADER_NOT_AVAILABLE))
        for topic in self._catalog.all_local():
            if (names is None or topic.name in topics) and _operations(caller, topic.name):
                topics[topic.name] = topic
        return topics


def _coordinator(
    caller: Caller, kind: int, key: str, found: BrokerAddress | None
) -> responses.Coordinator:
    try:
        if kind == TRANSACTION:
            caller.check_transactional_id(key, writes=False)
        elif kind == GROUP and key:  # the request that follows says that an empty one is invalid
            caller.check_group(key, writes=False)
    except RefusedError as error:
        return responses.Coordinator(key, -1, "", -1, error.code, str(error))
    if kind not in (GROUP, TRANSACTION):
        refusal = ErrorCode.INVALID_REQUEST, "share groups are not supported"
    elif found is None:
        refusal = ErrorCode.COORDINATOR_NOT_AVAILABLE, "the store has no leader"
    else:
        return responses.Coordinator(key, *found)
    return responses.Coordinator(key, -1, "", -1, *refusal)


async def _create_missing(caller: Caller, topics: Topics, partitions: int) -> None:
    missing = [
        name for name, code in topics.items() if code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    ]
    topics.update(dict.fromkeys(missing, ErrorCode.LEADER_NOT_AVAILABLE))
    for name in missing[:CREATIONS_MAX]:
        try:
            async with caller.client() as client:
                broker = client.streams.broker
                topics[name], is_new = await broker.create(name, partitions, TopicSettings())
            if is_new:
                caller.origin.record("change", action="create topic", name=name)
        except PermissionDenied:
            topics[name] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION  # a reader waits for the writer
        except QuorateError as error:
            if admin_error(error) is ErrorCode.REQUEST_TIMED_OUT:
                return
            topics[name] = admin_error(error)


def _described(
    name: str, topic: TopicRecord | ErrorCode, replicas: dict[int, Replicas]
) -> responses.MetadataResponseTopic:
    if isinstance(topic, ErrorCode):
        return responses.MetadataResponseTopic(topic, name)
    partitions = [
        responses.MetadataResponsePartition(
            ErrorCode.LEADER_NOT_AVAILABLE if each.leader == NO_LEADER else 0,
            index,
            each.leader,
            LEADER_EPOCH,
            each.all,
            each.in_sync,
            each.offline,
        )
        for index, each in enumerate(map(replicas.__getitem__, topic.shards))
    ]
    return responses.MetadataResponseTopic(
        name=name, topic_id=uuid_of(topic), partitions=partitions
    )


def _operations(caller: Caller, topic: str) -> int:
    return sum(bits for right, bits in _OPERATIONS.items() if caller.may_use_topic(topic, right))
