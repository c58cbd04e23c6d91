"""Consumer groups and their offsets, request by request."""

from __future__ import annotations

import asyncio
import struct

import pytest
from confluent_kafka.admin import AdminClient
from tests.gateways.kafka.wire import Wire, batch
from tests.waiting import until

import quorate
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.streams.client.topic_ids import encode_offset
from quorate.streams.offsets import decode_committed, kafka_key, members_prefix, offset_key
from quorate.streams.topics import KAFKA_TOPIC_ID

pytestmark = pytest.mark.system


def test_a_second_member_causes_a_rebalance(wire: Wire, address: str, topic: str) -> None:
    first = wire.join(topic)
    with Wire(address) as other:
        other.send_join(topic, version=5)
        invited = other.receive()
        assert invited.error_code == ErrorCode.MEMBER_ID_REQUIRED
        other.send_join(topic, invited.member_id, version=5)
        until(lambda: wire.ask("Heartbeat", **first).error_code == ErrorCode.REBALANCE_IN_PROGRESS)
        assert wire.commit(topic, 1, **first) == 0
        wire.send_join(topic, first["member_id"])
        assert (len(wire.receive().members), other.receive().generation_id) == (2, 2)
        other.send("SyncGroup", group_id=topic, member_id=invited.member_id, generation_id=2)
        given = [{"member_id": invited.member_id, "assignment": b"yours"}]
        wire.ask("SyncGroup", **first | {"generation_id": 2}, assignments=given)
        assert other.receive().assignment == b"yours"
    assert wire.commit(topic, 2, **first) == ErrorCode.ILLEGAL_GENERATION


def test_an_expelled_member_cannot_commit(wire: Wire, url: str, topic: str) -> None:
    silent = wire.join(topic, session_ms=1_000)
    until(lambda: wire.describe(topic).group_state == "Empty")
    assert wire.commit(topic, 1, **silent) == ErrorCode.UNKNOWN_MEMBER_ID
    with quorate.Client(url) as client:
        assert client.kv.get(kafka_key(topic)) is None


def test_a_coordinator_whose_record_has_changed_commits_nothing(
    wire: Wire, url: str, topic: str
) -> None:
    who = wire.join(topic)
    with quorate.Client(url) as client:
        client.kv.put(kafka_key(topic), b"written by another")
    assert wire.commit(topic, 1, **who) == ErrorCode.NOT_COORDINATOR
    assert wire.committed(topic, topic).committed_offset == -1


def test_offsets_in_a_topic_of_the_same_name_in_the_users_kafka_stay(
    wire: Wire, url: str, topic: str
) -> None:
    key, value = offset_key(topic, topic, 1), encode_offset(7, KAFKA_TOPIC_ID)
    with quorate.Client(url) as client:
        client.kv.put(key, value)
        assert wire.commit(topic, 1, group_id=topic) == ErrorCode.POLICY_VIOLATION
        topics = [{"name": topic, "partitions": [{"partition_index": 1}]}]
        deleted = wire.ask("OffsetDelete", group_id=topic, topics=topics)
        assert deleted.topics[0].partitions[0].error_code == ErrorCode.POLICY_VIOLATION
        assert client.kv.get(key).value == value


def test_offsets_are_keys_that_our_consumers_share(wire: Wire, url: str, topic: str) -> None:
    assert wire.commit(topic, 7, "note", group_id=topic) == 0
    found = wire.committed(topic, topic)
    assert (found.committed_offset, found.metadata) == (7, "note")
    assert [each.name for each in wire.ask("OffsetFetch", group_id=topic, topics=None).topics] == [
        topic
    ]
    with quorate.Client(url) as client:
        assert decode_committed(client.kv.get(offset_key(topic, topic, 0)).value).offset == 7
    assert wire.commit(topic, 8, "x" * 5000, group_id=topic) == ErrorCode.OFFSET_METADATA_TOO_LARGE
    assert wire.commit(f"{topic}-no", 8, group_id=topic) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert wire.commit(topic, 8, group_id="") == ErrorCode.INVALID_GROUP_ID
    wire.ask("DeleteTopics", topic_names=[topic])
    wire.create(topic)
    assert wire.committed(topic, topic).committed_offset == -1


def test_kafkas_consumers_stay_out_of_a_group_of_ours(wire: Wire, url: str, topic: str) -> None:
    key = members_prefix(topic, topic) + b"one"
    with quorate.Client(url) as client:
        client.kv.put(key, b"")
        wire.send_join(topic)
        assert wire.receive().error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        assert wire.commit(topic, 1, group_id=topic) == ErrorCode.UNKNOWN_MEMBER_ID
        assert wire.describe(topic).protocol_data == "quorate"
        client.kv.delete(key)
        wire.join(topic)
        assert client.kv.get(kafka_key(topic)) is not None


def test_a_static_member_comes_back_to_its_generation(wire: Wire, name: str) -> None:
    static = {"version": 5, "group_instance_id": "pod"}
    old, new = wire.join(name, **static), wire.join(name, **static)
    assert new["generation_id"] == old["generation_id"]
    fenced = wire.ask("Heartbeat", **old, group_instance_id="pod")
    assert fenced.error_code == ErrorCode.FENCED_INSTANCE_ID


def test_groups_are_listed_and_deleted_once_they_are_empty(wire: Wire, topic: str) -> None:
    def listed(*states: str) -> bool:
        groups = wire.ask("ListGroups", states_filter=list(states)).groups
        return topic in [each.group_id for each in groups]

    def delete() -> int:
        return wire.ask("DeleteGroups", groups_names=[topic]).results[0].error_code

    def delete_offset() -> int:
        topics = [{"name": topic, "partitions": [{"partition_index": 0}]}]
        answer = wire.ask("OffsetDelete", group_id=topic, topics=topics)
        return answer.topics[0].partitions[0].error_code

    who = wire.join(topic, metadata=struct.pack(">hih", 0, 1, len(topic)) + topic.encode())
    wire.commit(topic, 1, **who)
    assert (listed(), listed("Stable"), listed("Empty")) == (True, True, False)
    assert [each.member_assignment for each in wire.describe(topic).members] == [b"a"]
    assert delete() == ErrorCode.NON_EMPTY_GROUP
    assert delete_offset() == ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    wire.ask("LeaveGroup", group_id=topic, members=[{"member_id": who["member_id"]}])
    assert (delete_offset(), wire.committed(topic, topic).committed_offset) == (0, -1)
    assert [delete(), delete()] == [0, ErrorCode.GROUP_ID_NOT_FOUND]
    assert (listed(), wire.describe(topic).group_state) == (False, "Dead")


def test_our_consumers_and_kafkas_take_turns_with_a_group(wire: Wire, url: str, topic: str) -> None:
    wire.produce(topic, batch(b"a", b"b"))
    wire.commit(topic, 1, group_id=topic)

    async def go_on() -> list[bytes | None]:
        async with quorate.AsyncClient(url) as client:
            ours = client.topic(topic)
            await ours.send(b"c", partition=0)
            return [each.data async for each in ours.consume(group=topic, wait=False)]

    assert asyncio.run(go_on()) == [b"b", b"c"]
    assert wire.committed(topic, topic).committed_offset == 3
    assert wire.read(topic) == [b"a", b"b", b"c"]
    wire.join(topic)


def test_kafkas_tools_see_our_own_consumers_with_their_partitions(
    address: str, url: str, topic: str
) -> None:
    admin = AdminClient({"bootstrap.servers": address})
    with quorate.Client(url) as client:
        client.topic(topic).send(b"a")
        for _ in client.topic(topic).consume(group=topic, wait=False):
            (member,) = admin.describe_consumer_groups([topic])[topic].result().members
            owned = [(each.topic, each.partition) for each in member.assignment.topic_partitions]
    assert owned == [(topic, 0), (topic, 1)]
