"""The requests that describe and alter configs. Those of brokers can only be read."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import QuorateError
from quorate.gateways.kafka import topic_configs
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import check_topic_name, existing
from quorate.gateways.kafka.errors import admin_error
from quorate.gateways.kafka.topic_configs import (
    CONFIGS,
    DEFAULT,
    SET_FOR_BROKER,
    SET_FOR_TOPIC,
    Config,
    configs_of,
    items_of,
    settings_of,
)
from quorate.protocol.consumer_groups.machine import SESSION_MS
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.transactions import TIMEOUT_MS_MAX
from quorate.streams.topics import SettingsChange, TopicRecord

RESOURCES_MAX: Final = 2_000
"""Each takes dozens of fields to encode, while the node does nothing else."""
TOPIC: Final = 2
BROKER: Final = 4
SET, DELETE, APPEND, SUBTRACT = range(4)
BROKER_CONFIGS: Final = {
    "auto.create.topics.enable": Config(topic_configs.BOOLEAN, "true"),
    "delete.topic.enable": Config(topic_configs.BOOLEAN, "true"),
    "group.initial.rebalance.delay.ms": Config(topic_configs.INT, "0"),
    "group.max.session.timeout.ms": Config(topic_configs.INT, str(SESSION_MS[-1])),
    "group.min.session.timeout.ms": Config(topic_configs.INT, str(SESSION_MS[0])),
    "log.cleanup.policy": CONFIGS[topic_configs.POLICY],
    "log.retention.bytes": CONFIGS[topic_configs.RETENTION_BYTES],
    "log.retention.ms": CONFIGS[topic_configs.RETENTION_MS],
    "message.max.bytes": CONFIGS[topic_configs.MESSAGE_BYTES],
    "num.partitions": Config(topic_configs.INT, "1"),
    "transaction.max.timeout.ms": Config(topic_configs.INT, str(TIMEOUT_MS_MAX)),
}


async def describe_configs(
    default_partitions: int, call: Call, request: requests.DescribeConfigsRequest
) -> responses.DescribeConfigsResponse:
    """Answer DescribeConfigs."""
    results = []
    for resource in request.resources:
        kind, name = resource.resource_type, resource.resource_name
        result = responses.DescribeConfigsResult(resource_type=kind, resource_name=name)
        results.append(result)
        if len(results) > RESOURCES_MAX:
            result.error_code = ErrorCode.POLICY_VIOLATION
            result.error_message = f"one request describes up to {RESOURCES_MAX} resources"
            continue
        try:
            given = {"num.partitions": str(default_partitions)}
            if kind != BROKER:
                given = configs_of((await _topic(call.caller, kind, name, Right.DESCRIBE)).settings)
        except QuorateError as error:
            result.error_code, result.error_message = admin_error(error), str(error)
            continue
        source = SET_FOR_BROKER if kind == BROKER else SET_FOR_TOPIC
        result.configs = [
            responses.DescribeConfigsResourceResult(
                name=key,
                value=given.get(key, config.default),
                read_only=kind == BROKER,
                config_source=source if key in given else DEFAULT,
                config_type=config.kind,
            )
            for key, config in (BROKER_CONFIGS if kind == BROKER else CONFIGS).items()
            if not resource.configuration_keys or key in resource.configuration_keys
        ]
    return responses.DescribeConfigsResponse(results=results)


async def alter_configs(
    call: Call, request: requests.AlterConfigsRequest
) -> responses.AlterConfigsResponse:
    """Answer AlterConfigs, which resets the configs that it does not name."""
    results = []
    for each in request.resources:
        place, change = (each.resource_type, each.resource_name), partial(_replaced, each.configs)
        outcome = await _alter(call.caller, *place, change, only_checks=request.validate_only)
        results.append(responses.AlterConfigsResourceResponse(*outcome, *place))
    return responses.AlterConfigsResponse(responses=results)


async def incremental_alter_configs(
    call: Call, request: requests.IncrementalAlterConfigsRequest
) -> responses.IncrementalAlterConfigsResponse:
    """Answer IncrementalAlterConfigs."""
    results = []
    for each in request.resources:
        place, change = (each.resource_type, each.resource_name), partial(_changed, each.configs)
        outcome = await _alter(call.caller, *place, change, only_checks=request.validate_only)
        results.append(responses.IncrementalAlterConfigsResourceResponse(*outcome, *place))
    return responses.IncrementalAlterConfigsResponse(responses=results)


async def _topic(caller: Caller, kind: int, name: str, right: Right) -> TopicRecord:
    if kind != TOPIC:
        raise RefusedError(ErrorCode.INVALID_REQUEST, "this is supported only for topics")
    if caller.may_use_topic(name, right):
        check_topic_name(name)
    return await existing(caller, name, right)


async def _alter(
    caller: Caller,
    kind: int,
    name: str,
    change: Callable[[dict[str, str]], dict[str, str]],
    *,
    only_checks: bool,
) -> tuple[ErrorCode, str | None]:
    try:
        topic = await _topic(caller, kind, name, Right.ALTER)
        settings = SettingsChange(topic.settings, settings_of(change(configs_of(topic.settings))))
        if not only_checks:
            async with caller.client() as client:
                await client.streams.broker.alter(name, settings=settings)
            caller.origin.record("change", action="alter topic", name=name)
    except QuorateError as error:
        return admin_error(error), str(error)
    return ErrorCode.NONE, None


def _replaced(configs: Sequence[requests.AlterableConfig], _: dict[str, str]) -> dict[str, str]:
    return {each.name: each.value for each in configs if each.value is not None}


def _changed(
    changes: Sequence[requests.IncrementalAlterConfigsAlterableConfig], configs: dict[str, str]
) -> dict[str, str]:
    for change in changes:
        name, operation, value = change.name, change.config_operation, change.value
        if operation == DELETE:
            configs.pop(name, None)
        elif value is None or operation not in (SET, APPEND, SUBTRACT):
            raise RefusedError(ErrorCode.INVALID_REQUEST, f"{name} lacks a value or an operation")
        elif operation == SET:
            configs[name] = value
        elif name in CONFIGS and CONFIGS[name].kind == topic_configs.LIST:
            present, named = items_of(configs.get(name, CONFIGS[name].default)), items_of(value)
            kept = [each for each in present if each not in named]
            configs[name] = ",".join(present + named if operation == APPEND else kept)
        else:
            raise RefusedError(ErrorCode.INVALID_CONFIG, f"{name} is not a list")
    return configs
