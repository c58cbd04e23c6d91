"""The requests of a consumer group's members: join, sync, heartbeat and leave."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.codecs.kafka import requests, responses
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.gateways.kafka.callers import Call
from quorate.gateways.kafka.groups import Groups
from quorate.protocol.consumer_groups import (
    Event,
    Heartbeat,
    Identity,
    Join,
    Leave,
    Member,
    Reply,
    Sync,
)
from quorate.streams.coordinator.errors import RefusedError

CONFIRMS_ID_FROM: Final = 4
SKIPS_ASSIGNMENT_FROM: Final = 9
NAMES_PROTOCOL_FROM: Final = 5
LEAVES_IN_BATCHES_FROM: Final = 3
NAME_CHARACTERS: Final = 200


async def join_group(
    groups: Groups, call: Call, request: requests.JoinGroupRequest
) -> responses.JoinGroupResponse:
    """Answer JoinGroup, once all members have joined."""
    session_ms, rebalance_ms = request.session_timeout_ms, request.rebalance_timeout_ms
    member = Member(
        id=request.member_id,
        instance=request.group_instance_id,
        client_id=call.client_id[:NAME_CHARACTERS],
        host=f"/{call.caller.host}",
        session_ms=session_ms,
        rebalance_ms=rebalance_ms if rebalance_ms > 0 else session_ms,
        protocols=tuple((each.name, each.metadata) for each in request.protocols),
    )
    join = partial(
        Join,
        member=member,
        protocol_type=request.protocol_type,
        new_id=f"{(member.instance or member.client_id)[:NAME_CHARACTERS]}-{uuid.uuid4()}",
        confirms_id=call.version >= CONFIRMS_ID_FROM,
        can_skip=call.version >= SKIPS_ASSIGNMENT_FROM,
    )
    reply = await _ask(groups, call, request.group_id, join)
    return responses.JoinGroupResponse(
        error_code=reply.error,
        generation_id=reply.generation,
        protocol_type=None if reply.error else request.protocol_type,
        protocol_name=reply.protocol,
        skip_assignment=reply.is_assigned,
        leader=reply.leader,
        member_id=reply.member or request.member_id,
        members=[
            responses.JoinGroupResponseMember(each.id, each.instance, each.metadata(reply.protocol))
            for each in reply.members
        ],
    )


async def sync_group(
    groups: Groups, call: Call, request: requests.SyncGroupRequest
) -> responses.SyncGroupResponse:
    """Answer SyncGroup, once the leader's assignment is stored."""
    who = Identity(request.member_id, request.group_instance_id, request.generation_id)
    assignments = {each.member_id: each.assignment for each in request.assignments}
    protocol = request.protocol_type, request.protocol_name
    if call.version >= NAMES_PROTOCOL_FROM and None in protocol:
        return responses.SyncGroupResponse(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    sync = partial(Sync, who=who, assignments=assignments, protocol=protocol)
    reply = await _ask(groups, call, request.group_id, sync)
    return responses.SyncGroupResponse(reply.error, *protocol, reply.assignment)


async def heartbeat(
    groups: Groups, call: Call, request: requests.HeartbeatRequest
) -> responses.HeartbeatResponse:
    """Answer Heartbeat."""
    who = Identity(request.member_id, request.group_instance_id, request.generation_id)
    reply = await _ask(groups, call, request.group_id, partial(Heartbeat, who=who))
    return responses.HeartbeatResponse(error_code=reply.error)


async def leave_group(
    groups: Groups, call: Call, request: requests.LeaveGroupRequest
) -> responses.LeaveGroupResponse:
    """Answer LeaveGroup."""
    if call.version < LEAVES_IN_BATCHES_FROM:
        leave = partial(Leave, who=Identity(request.member_id))
        reply = await _ask(groups, call, request.group_id, leave)
        return responses.LeaveGroupResponse(error_code=reply.error)
    try:
        call.caller.check_group(request.group_id)
        group = groups.get(request.group_id)
    except RefusedError as error:
        return responses.LeaveGroupResponse(error_code=error.code)
    results = []
    for each in request.members:
        who = Identity(each.member_id, each.group_instance_id)
        reply = await group.ask(partial(Leave, who=who))
        await asyncio.sleep(0)  # the list may be long, and need no write
        if group.is_closed and reply.error:
            return responses.LeaveGroupResponse(error_code=reply.error)
        results.append(responses.MemberResponse(who.member, who.instance, reply.error))
    return responses.LeaveGroupResponse(members=results)


async def _ask(groups: Groups, call: Call, name: str, make: Callable[[int], Event]) -> Reply:
    try:
        call.caller.check_group(name)
        return await groups.get(name).ask(make)
    except RefusedError as error:
        return Reply(error.code)
