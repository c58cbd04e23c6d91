"""The requests that create, extend and delete topics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable
from typing import Final

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.wire import NO_UUID
from quorate.errors import InvalidRequest, QuorateError
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import Catalog, check_topic_name, describe, existing, uuid_of
from quorate.gateways.kafka.errors import admin_error
from quorate.gateways.kafka.topic_configs import (
    CONFIGS,
    DEFAULT,
    SET_FOR_TOPIC,
    configs_of,
    settings_of,
)
from quorate.node.node import Node
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.topics import TopicRecord, check_partitions

NAMED_TWICE: Final = "the request names the topic twice"


async def create_topics(
    node: Node, call: Call, request: requests.CreateTopicsRequest
) -> responses.CreateTopicsResponse:
    """Answer CreateTopics."""
    counts = Counter(each.name for each in request.topics)
    results = []
    for name, topic in {each.name: each for each in request.topics}.items():
        result = responses.CreatableTopicResult(name)
        results.append(result)
        if counts[name] > 1:
            result.error_code, result.error_message = ErrorCode.INVALID_REQUEST, NAMED_TWICE
        else:
            creation = _create(node, call.caller, topic, result, only_checks=request.validate_only)
            result.error_code, result.error_message = await _outcome(creation)
    return responses.CreateTopicsResponse(topics=results)


async def create_partitions(
    call: Call, request: requests.CreatePartitionsRequest
) -> responses.CreatePartitionsResponse:
    """Answer CreatePartitions."""
    results = []
    for topic in request.topics:
        outcome = await _outcome(_extend(call.caller, topic, only_checks=request.validate_only))
        results.append(responses.CreatePartitionsTopicResult(topic.name, *outcome))
    return responses.CreatePartitionsResponse(results=results)


async def delete_topics(
    catalog: Catalog, call: Call, request: requests.DeleteTopicsRequest
) -> responses.DeleteTopicsResponse:
    """Answer DeleteTopics, which names each topic or gives its id."""
    named: list[tuple[str | None, bytes]] = [(name, NO_UUID) for name in request.topic_names]
    counts = Counter([*named, *((each.name, each.topic_id) for each in request.topics)])
    results = []
    for (name, uuid), count in counts.items():
        result = responses.DeletableTopicResult(name, uuid)
        results.append(result)
        if count > 1:
            result.error_code, result.error_message = ErrorCode.INVALID_REQUEST, NAMED_TWICE
        else:
            deletion = _delete(catalog, call.caller, result)
            result.error_code, result.error_message = await _outcome(deletion)
    return responses.DeleteTopicsResponse(responses=results)


async def _outcome(change: Awaitable[None]) -> tuple[ErrorCode, str | None]:
    try:
        await change
    except QuorateError as error:
        return admin_error(error), str(error)
    return ErrorCode.NONE, None


async def _create(
    node: Node,
    caller: Caller,
    topic: requests.CreatableTopic,
    result: responses.CreatableTopicResult,
    *,
    only_checks: bool,
) -> None:
    # Programs search for Kafka's words in this message.
    exists = RefusedError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{topic.name}' already exists.")
    found = (await describe(caller, [topic.name]))[topic.name]
    if not caller.may_use_topic(topic.name, Right.WRITE):
        message = f"this user has no permission to write topics/{topic.name[:300]}/"
        raise RefusedError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, message)
    check_topic_name(topic.name)
    if isinstance(found, TopicRecord):
        raise exists
    settings = settings_of({c.name: c.value for c in topic.configs if c.value is not None})
    count = _count_for(node, topic)
    if not only_checks:
        async with caller.client() as client:
            created, is_new = await client.streams.broker.create(topic.name, count, settings)
        if not is_new:
            raise exists
        caller.origin.record("change", action="create topic", name=topic.name)
        result.topic_id = uuid_of(created)
    given = configs_of(settings)
    result.num_partitions, result.replication_factor = count, node.copies
    result.configs = [
        responses.CreatableTopicConfigs(
            name,
            given.get(name, each.default),
            config_source=SET_FOR_TOPIC if name in given else DEFAULT,
        )
        for name, each in CONFIGS.items()
    ]


def _count_for(node: Node, topic: requests.CreatableTopic) -> int:
    """Return the partitions of a new topic, if it can have them and its copies."""
    if topic.assignments:
        raise _no_assignments()
    message = f"the cluster keeps {node.copies} copies of each topic: ask for that, or for -1"
    if topic.replication_factor == 0 or topic.replication_factor < -1:
        raise RefusedError(ErrorCode.INVALID_REPLICATION_FACTOR, message)
    count = node.config.kafka_partitions if topic.num_partitions == -1 else topic.num_partitions
    _check_count(count, 0)
    if topic.replication_factor > node.copies:
        raise RefusedError(ErrorCode.INVALID_REPLICATION_FACTOR, message)
    return count


async def _extend(
    caller: Caller, topic: requests.CreatePartitionsTopic, *, only_checks: bool
) -> None:
    present = len((await existing(caller, topic.name, Right.ALTER)).shards)
    if topic.count == present:
        raise RefusedError(ErrorCode.INVALID_PARTITIONS, f"it already has {present} partitions")
    _check_count(topic.count, present)
    if topic.assignments:
        raise _no_assignments()
    if not only_checks:
        async with caller.client() as client:
            await client.streams.broker.alter(topic.name, partitions=topic.count)
        caller.origin.record("change", action="alter topic", name=topic.name)


async def _delete(catalog: Catalog, caller: Caller, result: responses.DeletableTopicResult) -> None:
    name, uuid = result.name, result.topic_id
    if (name is None) == (uuid == NO_UUID):
        raise RefusedError(ErrorCode.INVALID_REQUEST, "give either the name or the id of a topic")
    if name is None:
        found = (await catalog.names_of([uuid]))[uuid]
        if isinstance(found, ErrorCode):
            raise RefusedError(found, "there is no topic with this id")
        name = found
        result.name = name if caller.may_use_topic(name, Right.DESCRIBE) else None
    else:
        await existing(caller, name, Right.DESCRIBE)
    topic = await existing(caller, name, Right.ALTER)
    if uuid not in (NO_UUID, uuid_of(topic)):
        raise RefusedError(ErrorCode.UNKNOWN_TOPIC_ID, "there is no topic with this id")
    async with caller.client() as client:
        await client.streams.broker.delete(name)
    caller.origin.record("change", action="delete topic", name=name)
    result.topic_id = uuid_of(topic)


def _check_count(wanted: int, present: int) -> None:
    try:
        check_partitions(wanted, present, present)
    except InvalidRequest as error:
        raise RefusedError(ErrorCode.INVALID_PARTITIONS, str(error)) from None


def _no_assignments() -> RefusedError:
    message = "the cluster places the partitions: give only their number"
    return RefusedError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, message)
