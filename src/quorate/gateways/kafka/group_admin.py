"""The requests that list, describe and delete consumer groups, and delete their offsets."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.frames import subscribed_topics
from quorate.errors import QuorateError
from quorate.gateways.kafka.brokers import Brokers
from quorate.gateways.kafka.callers import Call, Caller, Right
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.kafka.errors import coordinator_error
from quorate.gateways.kafka.groups import Groups, no_native_members
from quorate.gateways.kafka.native_groups import CONSUMER, native_record
from quorate.gateways.kafka.transactional_ids import TransactionalIds
from quorate.node.node import Node
from quorate.protocol.consumer_groups import GroupRecord, Phase, Tick
from quorate.store import version
from quorate.store.types import Delete, DeleteRange, DeleteResult, prefix_end
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.keys import local_keys
from quorate.streams.coordinator.records import PendingOffset
from quorate.streams.coordinator.transactions import pending_offsets
from quorate.streams.offsets import (
    GROUPS,
    group_prefix,
    kafka_key,
    offset_key,
    parse_key,
)

CLASSIC: Final = "classic"
REFUSES_UNKNOWN_FROM: Final = 6
DEAD: Final = "Dead"
_READ: Final = 1 << 3 | 1 << 6 | 1 << 8
_DESCRIBE: Final = 1 << 8
"""Kafka's bits for what a user may do with a group."""


class GroupAdmin:
    """Answers on the coordinator, whose copy of the store is the leader's."""

    def __init__(
        self, node: Node, catalog: Catalog, brokers: Brokers, groups: Groups, ids: TransactionalIds
    ) -> None:
        self._ids = ids
        self._node = node
        self._catalog = catalog
        self._brokers = brokers
        self._groups = groups

    async def list_groups(
        self, call: Call, request: requests.ListGroupsRequest
    ) -> responses.ListGroupsResponse:
        """Answer ListGroups. Clients ask all brokers, and join the answers."""
        if not self._brokers.coordinates:
            code = ErrorCode.NONE if self._node.leader else ErrorCode.COORDINATOR_NOT_AVAILABLE
            return responses.ListGroupsResponse(error_code=code)
        known, states = self._groups.records(), {each.lower() for each in request.states_filter}
        is_classic = CLASSIC in map(str.lower, request.types_filter or [CLASSIC])
        listed = []
        for name in sorted({*known, *self._stored_names()}) if is_classic else ():
            record = self._completed(name, known.get(name))
            is_wanted = record and (not states or record.phase.value.lower() in states)
            if record and is_wanted and _may(call.caller, name, writes=False):
                listed.append(
                    responses.ListedGroup(name, record.protocol_type, record.phase.value, CLASSIC)
                )
        return responses.ListGroupsResponse(groups=listed)

    async def describe_groups(
        self, call: Call, request: requests.DescribeGroupsRequest
    ) -> responses.DescribeGroupsResponse:
        """Answer DescribeGroups."""
        results = []
        for name in dict.fromkeys(request.groups):
            try:
                call.caller.check_group(name, writes=False)
                result = _described(name, await self._current(name))
            except RefusedError as error:
                result = responses.DescribedGroup(error.code, group_id=name)
            if result.group_state == DEAD and call.version >= REFUSES_UNKNOWN_FROM:
                result.error_code = ErrorCode.GROUP_ID_NOT_FOUND
                result.error_message = f"Group {name} not found."
            if request.include_authorized_operations and not result.error_code:
                may_join = _may(call.caller, name, writes=True)
                result.authorized_operations = _READ if may_join else _DESCRIBE
            results.append(result)
        return responses.DescribeGroupsResponse(groups=results)

    async def delete_groups(
        self, call: Call, request: requests.DeleteGroupsRequest
    ) -> responses.DeleteGroupsResponse:
        """Answer DeleteGroups."""
        results = []
        for name in dict.fromkeys(request.groups_names):
            try:
                code = await self._delete(call.caller, name)
            except QuorateError as error:
                code = coordinator_error(error)
            results.append(responses.DeletableGroupResult(name, code))
        return responses.DeleteGroupsResponse(results=results)

    async def offset_delete(
        self, call: Call, request: requests.OffsetDeleteRequest
    ) -> responses.OffsetDeleteResponse:
        """Answer OffsetDelete."""
        group, results = request.group_id, []
        try:
            call.caller.check_group(group)
            record = await self._current(group)
            if record is None:
                return responses.OffsetDeleteResponse(ErrorCode.GROUP_ID_NOT_FOUND)
            if record.members and record.protocol_type != CONSUMER:
                return responses.OffsetDeleteResponse(ErrorCode.NON_EMPTY_GROUP)
            for topic in request.topics:
                indexes = [each.partition_index for each in topic.partitions]
                codes = await self._delete_offsets(call.caller, group, record, topic.name, indexes)
                parts = [responses.OffsetDeleteResponsePartition(*each) for each in codes.items()]
                results.append(responses.OffsetDeleteResponseTopic(topic.name, parts))
        except QuorateError as error:
            return responses.OffsetDeleteResponse(coordinator_error(error))
        return responses.OffsetDeleteResponse(topics=results)

    async def _delete_offsets(
        self, caller: Caller, group: str, record: GroupRecord, topic: str, indexes: list[int]
    ) -> dict[int, ErrorCode]:
        topics = await self._catalog.find(caller, [(topic, each) for each in indexes], Right.READ)
        places = {each: topics.locate(topic, each) for each in indexes}
        codes = {at: place for at, place in places.items() if isinstance(place, ErrorCode)}
        valid = [each for each in places if each not in codes]
        if self._catalog.has_namesake(group, topic):
            return {each: codes.get(each, ErrorCode.POLICY_VIOLATION) for each in places}
        is_done = not valid
        if valid and not _is_subscribed(record, topic):
            await self._drop_pending(caller, group, lambda e: e.topic == topic and e.index in valid)
            async with caller.client() as client:
                result = await client.store.commit(
                    when=[no_native_members(group, topic)],
                    then=[Delete(offset_key(group, topic, each)) for each in valid],
                )
            is_done = result.succeeded
        code = ErrorCode.NONE if is_done else ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
        return {each: codes.get(each, code) for each in places}

    async def _delete(self, caller: Caller, name: str) -> ErrorCode:
        caller.check_group(name)
        record = await self._current(name)
        was_known = record is not None
        if record is not None and not record.members:
            await self._drop_pending(caller, name, lambda _: True)
        prefix = group_prefix(name)
        async with caller.client() as client:
            result = await client.store.commit(
                when=[version(kafka_key(name)) == 0, no_native_members(name)],
                then=[DeleteRange(prefix, prefix_end(prefix))],
            )
        if not result.succeeded:
            return ErrorCode.NON_EMPTY_GROUP
        self._groups.forget(name)
        caller.origin.record("change", action="delete consumer group", name=name)
        (deletion,) = result.results
        assert isinstance(deletion, DeleteResult)
        return ErrorCode.NONE if was_known or deletion.deleted else ErrorCode.GROUP_ID_NOT_FOUND

    async def _drop_pending(
        self, caller: Caller, group: str, is_deleted: Callable[[PendingOffset], bool]
    ) -> None:
        async with caller.client() as client:
            pending, _ = await pending_offsets(client.store, group)
        for name in pending:
            async with self._ids.use(name) as transactional:
                await transactional.drop_offsets(lambda e: e.group == group and is_deleted(e))

    async def _current(self, name: str) -> GroupRecord | None:
        group = self._groups.get(name)
        await group.step(Tick())
        record = group.record
        if record is None or group.is_closed:
            raise RefusedError(ErrorCode.NOT_COORDINATOR)
        return self._completed(name, record if record.generation else None)

    def _completed(self, name: str, record: GroupRecord | None) -> GroupRecord | None:
        """Return a group that Kafka's consumers are not in as the store shows it."""
        if record is not None and record.members:
            return record
        if (native := native_record(self._node.machine, name)) is not None:
            return native
        if record is None and next(local_keys(self._node.machine, group_prefix(name)), None):
            has_members = kafka_key(name) in self._node.machine.history.live
            return GroupRecord(Phase.STABLE if has_members else Phase.EMPTY, protocol_type=CONSUMER)
        return record

    def _stored_names(self) -> Iterator[str]:
        """Yield the groups that have keys, without visiting all of these."""
        history, start, end = self._node.machine.history, GROUPS, prefix_end(GROUPS)
        while found := next(history.live_ascending(start, end), None):
            with suppress(QuorateError):
                name = parse_key(found.key)[0]
                if found.key.startswith(group_prefix(name)):
                    yield name
                    start = prefix_end(group_prefix(name))
            start = max(start, found.key + b"\0")


def _may(caller: Caller, group: str, *, writes: bool) -> bool:
    try:
        caller.check_group(group, writes=writes)
    except RefusedError:
        return False
    return True


def _is_subscribed(record: GroupRecord, topic: str) -> bool:
    try:
        return any(
            topic in subscribed_topics(metadata)
            for member in record.members
            for _, metadata in member.protocols
        )
    except ValueError:
        return True


def _described(name: str, record: GroupRecord | None) -> responses.DescribedGroup:
    if record is None:
        return responses.DescribedGroup(group_id=name, group_state=DEAD)
    is_stable = record.phase is Phase.STABLE
    protocol = record.protocol if is_stable else ""
    members = [
        responses.DescribedGroupMember(
            member_id=each.id,
            group_instance_id=each.instance,
            client_id=each.client_id,
            client_host=each.host,
            member_metadata=each.metadata(protocol),
            member_assignment=each.assignment,
        )
        for each in record.members
    ]
    state = record.phase.value
    return responses.DescribedGroup(0, None, name, state, record.protocol_type, protocol, members)
