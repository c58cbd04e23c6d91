"""The requests that commit and fetch the offsets of a consumer group."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import astuple

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import QuorateError
from quorate.gateways.kafka.brokers import Brokers
from quorate.gateways.kafka.callers import Call, Caller, Right, root_client
from quorate.gateways.kafka.catalog import Catalog
from quorate.gateways.kafka.errors import coordinator_error
from quorate.gateways.kafka.groups import Groups
from quorate.gateways.user_clients import UserClients
from quorate.protocol.consumer_groups import Identity
from quorate.recipes.changes import read_range
from quorate.store.types import prefix_range
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.records import PendingOffset
from quorate.streams.coordinator.transactions import pending_offsets
from quorate.streams.offsets import (
    Committed,
    decode_committed,
    offsets_prefix,
    parse_key,
)
from quorate.streams.topics import TopicRecord

MANY_GROUPS_FROM: Final = 8
METADATA_BYTES_MAX: Final = 4096
OFFSETS_PER_COMMIT: Final = 500
"""The store limits the operations and the bytes of a commit."""

Place: TypeAlias = tuple[str, int]
_CommitTopic: TypeAlias = requests.OffsetCommitRequestTopic | requests.TxnOffsetCommitRequestTopic


async def checked_offsets(
    catalog: Catalog, caller: Caller, group: str, topics: Sequence[_CommitTopic]
) -> tuple[list[PendingOffset], dict[Place, ErrorCode]]:
    """Return the offsets of a request that can be committed, and the errors of the others."""
    asked = {(t.name, each.partition_index): each for t in topics for each in t.partitions}
    found = await catalog.find(caller, asked, Right.READ)
    taken = {name for name in found if catalog.has_namesake(group, name)}
    offsets, errors = [], {}
    for (name, index), each in asked.items():
        place, metadata = found.locate(name, index), each.committed_metadata or ""
        if place in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.REQUEST_TIMED_OUT):
            errors[name, index] = ErrorCode.COORDINATOR_NOT_AVAILABLE
        elif isinstance(place, ErrorCode):
            errors[name, index] = place
        elif name in taken:
            errors[name, index] = ErrorCode.POLICY_VIOLATION
        elif len(metadata.encode()) > METADATA_BYTES_MAX:
            errors[name, index] = ErrorCode.OFFSET_METADATA_TOO_LARGE
        else:
            offset, epoch = each.committed_offset, each.committed_leader_epoch
            committed = Committed(offset, place[1].topic_id, metadata, epoch)
            offsets.append(PendingOffset(group, name, index, committed))
    return offsets, errors


def outcome_of(errors: Mapping[Place, ErrorCode], place: Place, code: ErrorCode) -> ErrorCode:
    """Return the code for one offset of a commit that has ended with a `code`."""
    own = errors.get(place, code)
    # Kafka looks at the topic first, then at the group, and only then at the offset.
    return code if code and own is ErrorCode.OFFSET_METADATA_TOO_LARGE else own


class OffsetsApi:
    """Answers OffsetCommit and OffsetFetch."""

    def __init__(
        self, users: UserClients, catalog: Catalog, brokers: Brokers, groups: Groups
    ) -> None:
        self._users = users
        self._catalog = catalog
        self._brokers = brokers
        self._groups = groups

    async def commit(
        self, call: Call, request: requests.OffsetCommitRequest
    ) -> responses.OffsetCommitResponse:
        """Answer OffsetCommit. The store demands that the generation is still the member's."""
        caller, name = call.caller, request.group_id
        generation = request.generation_id_or_member_epoch
        who = Identity(request.member_id, request.group_instance_id, generation)
        code, errors = ErrorCode.NONE, dict[Place, ErrorCode]()
        try:
            caller.check_group(name)
            group = self._groups.get(name)
            offsets, errors = await checked_offsets(self._catalog, caller, name, request.topics)
            if not offsets and errors:
                await group.fence(who)
            while offsets:
                when = await group.fence(who)
                then = [each.operation() for each in offsets[:OFFSETS_PER_COMMIT]]
                async with caller.client() as client:
                    result = await client.store.commit(when=when, then=then)
                if result.succeeded:
                    del offsets[:OFFSETS_PER_COMMIT]
                else:
                    await group.check_ownership()
        except QuorateError as error:
            code = coordinator_error(error)
        return responses.OffsetCommitResponse(
            topics=[
                responses.OffsetCommitResponseTopic(
                    topic.name,
                    [
                        responses.OffsetCommitResponsePartition(
                            each.partition_index,
                            outcome_of(errors, (topic.name, each.partition_index), code),
                        )
                        for each in topic.partitions
                    ],
                )
                for topic in request.topics
            ]
        )

    async def fetch(
        self, call: Call, request: requests.OffsetFetchRequest
    ) -> responses.OffsetFetchResponse:
        """Answer OffsetFetch, which from version 8 on has several groups."""
        if call.version >= MANY_GROUPS_FROM:
            groups = [await self._fetch(call.caller, request, each) for each in request.groups]
            return responses.OffsetFetchResponse(groups=groups)
        found = await self._fetch(call.caller, request, request)
        topics = [
            responses.OffsetFetchResponseTopic(
                topic.name,
                [responses.OffsetFetchResponsePartition(*astuple(e)) for e in topic.partitions],
            )
            for topic in found.topics
        ]
        return responses.OffsetFetchResponse(topics=topics, error_code=found.error_code)

    async def _fetch(
        self,
        caller: Caller,
        request: requests.OffsetFetchRequest,
        asked: requests.OffsetFetchRequest | requests.OffsetFetchRequestGroup,
    ) -> responses.OffsetFetchResponseGroup:
        code, offsets, unstable = ErrorCode.NONE, dict[Place, Committed](), set[Place]()
        try:
            caller.check_group(asked.group_id, writes=False)
            self._brokers.check_coordinator()
            # In this order: a transaction that is not pending any more has written its offsets.
            if request.require_stable:
                async with root_client(self._users) as root:
                    pending, _ = await pending_offsets(root.store, asked.group_id)
                unstable = unstable.union(*pending.values())
            offsets = await self._committed(caller, asked.group_id)
        except QuorateError as error:
            code = coordinator_error(error)
        wanted: dict[str, list[int]] = {}
        for topic in asked.topics or ():
            wanted.setdefault(topic.name, []).extend(topic.partition_indexes)
        for name, index in sorted(offsets) if asked.topics is None else ():
            wanted.setdefault(name, []).append(index)

        def answer(name: str, index: int) -> responses.OffsetFetchResponsePartitions:
            error = (
                ErrorCode.UNSTABLE_OFFSET_COMMIT if (name, index) in unstable else ErrorCode.NONE
            )
            if not caller.may_use_topic(name, Right.DESCRIBE):
                error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            found = None if code or error else offsets.get((name, index))
            if found is None:
                return responses.OffsetFetchResponsePartitions(index, -1, -1, "", code or error)
            return responses.OffsetFetchResponsePartitions(
                index, found.offset, found.epoch, found.metadata
            )

        topics = [
            responses.OffsetFetchResponseTopics(name, [answer(name, e) for e in dict.fromkeys(at)])
            for name, at in wanted.items()
        ]
        return responses.OffsetFetchResponseGroup(asked.group_id, topics, code)

    async def _committed(self, caller: Caller, group: str) -> dict[Place, Committed]:
        async with caller.client() as client:
            found, _ = await read_range(client.store, prefix_range(offsets_prefix(group)))
        offsets = {}
        for each in found:
            _, _, topic, index = parse_key(each.key)
            try:
                place, committed = (topic, int(index)), decode_committed(each.value)
            except ValueError, msgspec.DecodeError:
                continue  # somebody has written there by hand
            if max(abs(place[1]), abs(committed.epoch), abs(committed.offset) >> 32) < 2**31:
                offsets[place] = committed
        topics = await self._catalog.find(caller, offsets, Right.DESCRIBE)
        if ErrorCode.NOT_LEADER_OR_FOLLOWER in topics.values():
            raise RefusedError(ErrorCode.NOT_COORDINATOR)  # "no offset" would make it start anew
        ids = {each.name: each.id for each in topics.values() if isinstance(each, TopicRecord)}
        return {at: each for at, each in offsets.items() if ids.get(at[0]) == each.topic_id}
