"""The responses of Kafka's protocol. Don't edit: see tools/kafka_messages.py.

Derived from the message schemas of Apache Kafka, copyright The Apache Software Foundation, under
the Apache License 2.0.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, TypeVar

import msgspec

from quorate.codecs.kafka.wire import NO_UUID, Writable, Writer

Part = TypeVar("Part", bound=Writable)


class PartitionProduceResponse(msgspec.Struct, gc=False):
    """A part of `ProduceResponse`."""

    index: int = 0
    error_code: int = 0
    base_offset: int = 0
    log_append_time_ms: int = -1
    log_start_offset: int = -1
    error_message: str | None = None

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.index)
        wire.int16(self.error_code)
        wire.int64(self.base_offset)
        if wire.version >= 2:
            wire.int64(self.log_append_time_ms)
        if wire.version >= 5:
            wire.int64(self.log_start_offset)
        if wire.version >= 8:
            wire.structs(())  # record_errors
            wire.nullable_string(self.error_message)


class TopicProduceResponse(msgspec.Struct, gc=False):
    """A part of `ProduceResponse`."""

    name: str = ""
    partition_responses: Sequence[PartitionProduceResponse] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.structs(self.partition_responses)


class ProduceResponse(msgspec.Struct, gc=False):
    """Versions 0 to 12."""

    responses: Sequence[TopicProduceResponse] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.structs(self.responses)
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms


class PartitionData(msgspec.Struct, gc=False):
    """A part of `FetchResponse`."""

    partition_index: int = 0
    error_code: int = 0
    high_watermark: int = 0
    last_stable_offset: int = -1
    log_start_offset: int = -1
    records: bytes | None = b""

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int16(self.error_code)
        wire.int64(self.high_watermark)
        wire.int64(self.last_stable_offset)
        if wire.version >= 5:
            wire.int64(self.log_start_offset)
        wire.nullable_structs(())  # aborted_transactions
        if wire.version >= 11:
            wire.int32(-1)  # preferred_read_replica
        wire.nullable_blob(self.records)


class FetchableTopicResponse(msgspec.Struct, gc=False):
    """A part of `FetchResponse`."""

    topic: str = ""
    topic_id: bytes = NO_UUID
    partitions: Sequence[PartitionData] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version <= 12:
            wire.string(self.topic)
        if wire.version >= 13:
            wire.uuid(self.topic_id)
        wire.structs(self.partitions)


class FetchResponse(msgspec.Struct, gc=False):
    """Versions 4 to 17."""

    error_code: int = 0
    session_id: int = 0
    responses: Sequence[FetchableTopicResponse] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        if wire.version >= 7:
            wire.int16(self.error_code)
            wire.int32(self.session_id)
        wire.structs(self.responses)


class ListOffsetsPartitionResponse(msgspec.Struct, gc=False):
    """A part of `ListOffsetsResponse`."""

    partition_index: int = 0
    error_code: int = 0
    timestamp: int = -1
    offset: int = -1
    leader_epoch: int = -1

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int16(self.error_code)
        wire.int64(self.timestamp)
        wire.int64(self.offset)
        if wire.version >= 4:
            wire.int32(self.leader_epoch)


class _Topic(msgspec.Struct, Generic[Part], gc=False):
    """The base of structs that differ only in the type of their `partitions`."""

    name: str = ""
    partitions: Sequence[Part] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.structs(self.partitions)


class ListOffsetsTopicResponse(_Topic[ListOffsetsPartitionResponse], gc=False):
    """A part of `ListOffsetsResponse`."""


class ListOffsetsResponse(msgspec.Struct, gc=False):
    """Versions 1 to 6."""

    topics: Sequence[ListOffsetsTopicResponse] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 2:
            wire.int32(0)  # throttle_time_ms
        wire.structs(self.topics)


class MetadataResponseBroker(msgspec.Struct, gc=False):
    """A part of `MetadataResponse`."""

    node_id: int = 0
    host: str = ""
    port: int = 0
    rack: str | None = None

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.node_id)
        wire.string(self.host)
        wire.int32(self.port)
        if wire.version >= 1:
            wire.nullable_string(self.rack)


class MetadataResponsePartition(msgspec.Struct, gc=False):
    """A part of `MetadataResponse`."""

    error_code: int = 0
    partition_index: int = 0
    leader_id: int = 0
    leader_epoch: int = -1
    replica_nodes: Sequence[int] = ()
    isr_nodes: Sequence[int] = ()
    offline_replicas: Sequence[int] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.int32(self.partition_index)
        wire.int32(self.leader_id)
        if wire.version >= 7:
            wire.int32(self.leader_epoch)
        wire.array(self.replica_nodes, wire.int32)
        wire.array(self.isr_nodes, wire.int32)
        if wire.version >= 5:
            wire.array(self.offline_replicas, wire.int32)


class MetadataResponseTopic(msgspec.Struct, gc=False):
    """A part of `MetadataResponse`."""

    error_code: int = 0
    name: str | None = None
    topic_id: bytes = NO_UUID
    partitions: Sequence[MetadataResponsePartition] = ()
    topic_authorized_operations: int = -2147483648

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.nullable_string(self.name)
        if wire.version >= 10:
            wire.uuid(self.topic_id)
        if wire.version >= 1:
            wire.boolean(0)  # is_internal
        wire.structs(self.partitions)
        if wire.version >= 8:
            wire.int32(self.topic_authorized_operations)


class MetadataResponse(msgspec.Struct, gc=False):
    """Versions 0 to 13."""

    brokers: Sequence[MetadataResponseBroker] = ()
    cluster_id: str | None = None
    controller_id: int = -1
    topics: Sequence[MetadataResponseTopic] = ()
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 3:
            wire.int32(0)  # throttle_time_ms
        wire.structs(self.brokers)
        if wire.version >= 2:
            wire.nullable_string(self.cluster_id)
        if wire.version >= 1:
            wire.int32(self.controller_id)
        wire.structs(self.topics)
        if wire.version >= 8 and wire.version <= 10:
            wire.int32(-2147483648)  # cluster_authorized_operations
        if wire.version >= 13:
            wire.int16(self.error_code)


class OffsetCommitResponsePartition(msgspec.Struct, gc=False):
    """A part of `OffsetCommitResponse`."""

    partition_index: int = 0
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int16(self.error_code)


class OffsetCommitResponseTopic(_Topic[OffsetCommitResponsePartition], gc=False):
    """A part of `OffsetCommitResponse`."""


class OffsetCommitResponse(msgspec.Struct, gc=False):
    """Versions 2 to 9."""

    topics: Sequence[OffsetCommitResponseTopic] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 3:
            wire.int32(0)  # throttle_time_ms
        wire.structs(self.topics)


class OffsetFetchResponsePartition(msgspec.Struct, gc=False):
    """A part of `OffsetFetchResponse`."""

    partition_index: int = 0
    committed_offset: int = 0
    committed_leader_epoch: int = -1
    metadata: str | None = None
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int64(self.committed_offset)
        if wire.version >= 5:
            wire.int32(self.committed_leader_epoch)
        wire.nullable_string(self.metadata)
        wire.int16(self.error_code)


class OffsetFetchResponseTopic(_Topic[OffsetFetchResponsePartition], gc=False):
    """A part of `OffsetFetchResponse`."""


class OffsetFetchResponsePartitions(msgspec.Struct, gc=False):
    """A part of `OffsetFetchResponse`."""

    partition_index: int = 0
    committed_offset: int = 0
    committed_leader_epoch: int = -1
    metadata: str | None = None
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int64(self.committed_offset)
        wire.int32(self.committed_leader_epoch)
        wire.nullable_string(self.metadata)
        wire.int16(self.error_code)


class OffsetFetchResponseTopics(_Topic[OffsetFetchResponsePartitions], gc=False):
    """A part of `OffsetFetchResponse`."""


class OffsetFetchResponseGroup(msgspec.Struct, gc=False):
    """A part of `OffsetFetchResponse`."""

    group_id: str = ""
    topics: Sequence[OffsetFetchResponseTopics] = ()
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.group_id)
        wire.structs(self.topics)
        wire.int16(self.error_code)


class OffsetFetchResponse(msgspec.Struct, gc=False):
    """Versions 1 to 9."""

    topics: Sequence[OffsetFetchResponseTopic] = ()
    error_code: int = 0
    groups: Sequence[OffsetFetchResponseGroup] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 3:
            wire.int32(0)  # throttle_time_ms
        if wire.version <= 7:
            wire.structs(self.topics)
        if wire.version >= 2 and wire.version <= 7:
            wire.int16(self.error_code)
        if wire.version >= 8:
            wire.structs(self.groups)


class Coordinator(msgspec.Struct, gc=False):
    """A part of `FindCoordinatorResponse`."""

    key: str = ""
    node_id: int = 0
    host: str = ""
    port: int = 0
    error_code: int = 0
    error_message: str | None = None

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.key)
        wire.int32(self.node_id)
        wire.string(self.host)
        wire.int32(self.port)
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)


class FindCoordinatorResponse(msgspec.Struct, gc=False):
    """Versions 0 to 5."""

    error_code: int = 0
    error_message: str | None = None
    node_id: int = 0
    host: str = ""
    port: int = 0
    coordinators: Sequence[Coordinator] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms
        if wire.version <= 3:
            wire.int16(self.error_code)
        if wire.version >= 1 and wire.version <= 3:
            wire.nullable_string(self.error_message)
        if wire.version <= 3:
            wire.int32(self.node_id)
            wire.string(self.host)
            wire.int32(self.port)
        if wire.version >= 4:
            wire.structs(self.coordinators)


class JoinGroupResponseMember(msgspec.Struct, gc=False):
    """A part of `JoinGroupResponse`."""

    member_id: str = ""
    group_instance_id: str | None = None
    metadata: bytes = b""

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.member_id)
        if wire.version >= 5:
            wire.nullable_string(self.group_instance_id)
        wire.blob(self.metadata)


class JoinGroupResponse(msgspec.Struct, gc=False):
    """Versions 0 to 9."""

    error_code: int = 0
    generation_id: int = -1
    protocol_type: str | None = None
    protocol_name: str | None = None
    leader: str = ""
    skip_assignment: bool = False
    member_id: str = ""
    members: Sequence[JoinGroupResponseMember] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 2:
            wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        wire.int32(self.generation_id)
        if wire.version >= 7:
            wire.nullable_string(self.protocol_type)
        wire.nullable_string(self.protocol_name)
        wire.string(self.leader)
        if wire.version >= 9:
            wire.boolean(self.skip_assignment)
        wire.string(self.member_id)
        wire.structs(self.members)


class HeartbeatResponse(msgspec.Struct, gc=False):
    """Versions 0 to 4."""

    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)


class MemberResponse(msgspec.Struct, gc=False):
    """A part of `LeaveGroupResponse`."""

    member_id: str = ""
    group_instance_id: str | None = None
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.member_id)
        wire.nullable_string(self.group_instance_id)
        wire.int16(self.error_code)


class LeaveGroupResponse(msgspec.Struct, gc=False):
    """Versions 0 to 5."""

    error_code: int = 0
    members: Sequence[MemberResponse] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        if wire.version >= 3:
            wire.structs(self.members)


class SyncGroupResponse(msgspec.Struct, gc=False):
    """Versions 0 to 5."""

    error_code: int = 0
    protocol_type: str | None = None
    protocol_name: str | None = None
    assignment: bytes = b""

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        if wire.version >= 5:
            wire.nullable_string(self.protocol_type)
            wire.nullable_string(self.protocol_name)
        wire.blob(self.assignment)


class DescribedGroupMember(msgspec.Struct, gc=False):
    """A part of `DescribeGroupsResponse`."""

    member_id: str = ""
    group_instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    member_metadata: bytes = b""
    member_assignment: bytes = b""

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.member_id)
        if wire.version >= 4:
            wire.nullable_string(self.group_instance_id)
        wire.string(self.client_id)
        wire.string(self.client_host)
        wire.blob(self.member_metadata)
        wire.blob(self.member_assignment)


class DescribedGroup(msgspec.Struct, gc=False):
    """A part of `DescribeGroupsResponse`."""

    error_code: int = 0
    error_message: str | None = None
    group_id: str = ""
    group_state: str = ""
    protocol_type: str = ""
    protocol_data: str = ""
    members: Sequence[DescribedGroupMember] = ()
    authorized_operations: int = -2147483648

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        if wire.version >= 6:
            wire.nullable_string(self.error_message)
        wire.string(self.group_id)
        wire.string(self.group_state)
        wire.string(self.protocol_type)
        wire.string(self.protocol_data)
        wire.structs(self.members)
        if wire.version >= 3:
            wire.int32(self.authorized_operations)


class DescribeGroupsResponse(msgspec.Struct, gc=False):
    """Versions 0 to 6."""

    groups: Sequence[DescribedGroup] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms
        wire.structs(self.groups)


class ListedGroup(msgspec.Struct, gc=False):
    """A part of `ListGroupsResponse`."""

    group_id: str = ""
    protocol_type: str = ""
    group_state: str = ""
    group_type: str = ""

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.group_id)
        wire.string(self.protocol_type)
        if wire.version >= 4:
            wire.string(self.group_state)
        if wire.version >= 5:
            wire.string(self.group_type)


class ListGroupsResponse(msgspec.Struct, gc=False):
    """Versions 0 to 5."""

    error_code: int = 0
    groups: Sequence[ListedGroup] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        wire.structs(self.groups)


class SaslHandshakeResponse(msgspec.Struct, gc=False):
    """Versions 0 to 1."""

    error_code: int = 0
    mechanisms: Sequence[str] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.array(self.mechanisms, wire.string)


class ApiVersion(msgspec.Struct, gc=False):
    """A part of `ApiVersionsResponse`."""

    api_key: int = 0
    min_version: int = 0
    max_version: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.api_key)
        wire.int16(self.min_version)
        wire.int16(self.max_version)


class SupportedFeatureKey(msgspec.Struct, gc=False):
    """A part of `ApiVersionsResponse`."""

    name: str = ""
    min_version: int = 0
    max_version: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.int16(self.min_version)
        wire.int16(self.max_version)


class FinalizedFeatureKey(msgspec.Struct, gc=False):
    """A part of `ApiVersionsResponse`."""

    name: str = ""
    max_version_level: int = 0
    min_version_level: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.int16(self.max_version_level)
        wire.int16(self.min_version_level)


class ApiVersionsResponse(msgspec.Struct, gc=False):
    """Versions 0 to 4."""

    error_code: int = 0
    api_keys: Sequence[ApiVersion] = ()
    supported_features: Sequence[SupportedFeatureKey] = ()
    finalized_features_epoch: int = -1
    finalized_features: Sequence[FinalizedFeatureKey] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.structs(self.api_keys)
        if wire.version >= 1:
            wire.int32(0)  # throttle_time_ms
        if wire.version >= 3:
            wire.tagged(0).structs(self.supported_features)
            wire.tagged(1).int64(self.finalized_features_epoch)
            wire.tagged(2).structs(self.finalized_features)


class CreatableTopicConfigs(msgspec.Struct, gc=False):
    """A part of `CreateTopicsResponse`."""

    name: str = ""
    value: str | None = None
    read_only: bool = False
    config_source: int = -1

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.nullable_string(self.value)
        wire.boolean(self.read_only)
        wire.int8(self.config_source)
        wire.boolean(0)  # is_sensitive


class CreatableTopicResult(msgspec.Struct, gc=False):
    """A part of `CreateTopicsResponse`."""

    name: str = ""
    topic_id: bytes = NO_UUID
    error_code: int = 0
    error_message: str | None = None
    num_partitions: int = -1
    replication_factor: int = -1
    configs: Sequence[CreatableTopicConfigs] | None = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        if wire.version >= 7:
            wire.uuid(self.topic_id)
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)
        if wire.version >= 5:
            wire.int32(self.num_partitions)
            wire.int16(self.replication_factor)
            wire.nullable_structs(self.configs)


class _Topics(msgspec.Struct, Generic[Part], gc=False):
    """The base of structs that differ only in the type of their `topics`."""

    topics: Sequence[Part] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.structs(self.topics)


class CreateTopicsResponse(_Topics[CreatableTopicResult], gc=False):
    """Versions 2 to 7."""


class DeletableTopicResult(msgspec.Struct, gc=False):
    """A part of `DeleteTopicsResponse`."""

    name: str | None = None
    topic_id: bytes = NO_UUID
    error_code: int = 0
    error_message: str | None = None

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.nullable_string(self.name)
        if wire.version >= 6:
            wire.uuid(self.topic_id)
        wire.int16(self.error_code)
        if wire.version >= 5:
            wire.nullable_string(self.error_message)


class DeleteTopicsResponse(msgspec.Struct, gc=False):
    """Versions 1 to 6."""

    responses: Sequence[DeletableTopicResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.structs(self.responses)


class DeleteRecordsPartitionResult(msgspec.Struct, gc=False):
    """A part of `DeleteRecordsResponse`."""

    partition_index: int = 0
    low_watermark: int = 0
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int64(self.low_watermark)
        wire.int16(self.error_code)


class DeleteRecordsTopicResult(_Topic[DeleteRecordsPartitionResult], gc=False):
    """A part of `DeleteRecordsResponse`."""


class DeleteRecordsResponse(_Topics[DeleteRecordsTopicResult], gc=False):
    """Versions 0 to 2."""


class InitProducerIdResponse(msgspec.Struct, gc=False):
    """Versions 0 to 5."""

    error_code: int = 0
    producer_id: int = -1
    producer_epoch: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        wire.int64(self.producer_id)
        wire.int16(self.producer_epoch)


class EpochEndOffset(msgspec.Struct, gc=False):
    """A part of `OffsetForLeaderEpochResponse`."""

    error_code: int = 0
    partition: int = 0
    leader_epoch: int = -1
    end_offset: int = -1

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.int32(self.partition)
        wire.int32(self.leader_epoch)
        wire.int64(self.end_offset)


class OffsetForLeaderTopicResult(msgspec.Struct, gc=False):
    """A part of `OffsetForLeaderEpochResponse`."""

    topic: str = ""
    partitions: Sequence[EpochEndOffset] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.topic)
        wire.structs(self.partitions)


class OffsetForLeaderEpochResponse(_Topics[OffsetForLeaderTopicResult], gc=False):
    """Versions 2 to 4."""


class AddPartitionsToTxnPartitionResult(msgspec.Struct, gc=False):
    """A part of `AddPartitionsToTxnResponse`."""

    partition_index: int = 0
    partition_error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int16(self.partition_error_code)


class AddPartitionsToTxnTopicResult(msgspec.Struct, gc=False):
    """A part of `AddPartitionsToTxnResponse`."""

    name: str = ""
    results_by_partition: Sequence[AddPartitionsToTxnPartitionResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.structs(self.results_by_partition)


class AddPartitionsToTxnResponse(msgspec.Struct, gc=False):
    """Versions 0 to 3."""

    results_by_topic: Sequence[AddPartitionsToTxnTopicResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.structs(self.results_by_topic)


class AddOffsetsToTxnResponse(msgspec.Struct, gc=False):
    """Versions 0 to 4."""

    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)


class EndTxnResponse(msgspec.Struct, gc=False):
    """Versions 0 to 5."""

    error_code: int = 0
    producer_id: int = -1
    producer_epoch: int = -1

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        if wire.version >= 5:
            wire.int64(self.producer_id)
            wire.int16(self.producer_epoch)


WritableTxnMarkerPartitionResult = OffsetCommitResponsePartition
"""A part of `WriteTxnMarkersResponse`."""


WritableTxnMarkerTopicResult = OffsetCommitResponseTopic
"""A part of `WriteTxnMarkersResponse`."""


class WritableTxnMarkerResult(msgspec.Struct, gc=False):
    """A part of `WriteTxnMarkersResponse`."""

    producer_id: int = 0
    topics: Sequence[OffsetCommitResponseTopic] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int64(self.producer_id)
        wire.structs(self.topics)


class WriteTxnMarkersResponse(msgspec.Struct, gc=False):
    """Versions 1 to 1."""

    markers: Sequence[WritableTxnMarkerResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.structs(self.markers)


TxnOffsetCommitResponsePartition = OffsetCommitResponsePartition
"""A part of `TxnOffsetCommitResponse`."""


TxnOffsetCommitResponseTopic = OffsetCommitResponseTopic
"""A part of `TxnOffsetCommitResponse`."""


class TxnOffsetCommitResponse(_Topics[OffsetCommitResponseTopic], gc=False):
    """Versions 0 to 5."""


class DescribeConfigsResourceResult(msgspec.Struct, gc=False):
    """A part of `DescribeConfigsResponse`."""

    name: str = ""
    value: str | None = None
    read_only: bool = False
    config_source: int = -1
    config_type: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.nullable_string(self.value)
        wire.boolean(self.read_only)
        wire.int8(self.config_source)
        wire.boolean(0)  # is_sensitive
        wire.structs(())  # synonyms
        if wire.version >= 3:
            wire.int8(self.config_type)
            wire.nullable_string(None)  # documentation


class DescribeConfigsResult(msgspec.Struct, gc=False):
    """A part of `DescribeConfigsResponse`."""

    error_code: int = 0
    error_message: str | None = None
    resource_type: int = 0
    resource_name: str = ""
    configs: Sequence[DescribeConfigsResourceResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)
        wire.int8(self.resource_type)
        wire.string(self.resource_name)
        wire.structs(self.configs)


class _Results(msgspec.Struct, Generic[Part], gc=False):
    """The base of structs that differ only in the type of their `results`."""

    results: Sequence[Part] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.structs(self.results)


class DescribeConfigsResponse(_Results[DescribeConfigsResult], gc=False):
    """Versions 1 to 4."""


class AlterConfigsResourceResponse(msgspec.Struct, gc=False):
    """A part of `AlterConfigsResponse`."""

    error_code: int = 0
    error_message: str | None = None
    resource_type: int = 0
    resource_name: str = ""

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)
        wire.int8(self.resource_type)
        wire.string(self.resource_name)


class AlterConfigsResponse(msgspec.Struct, gc=False):
    """Versions 0 to 2."""

    responses: Sequence[AlterConfigsResourceResponse] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.structs(self.responses)


class DescribeLogDirsPartition(msgspec.Struct, gc=False):
    """A part of `DescribeLogDirsResponse`."""

    partition_index: int = 0
    partition_size: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int64(self.partition_size)
        wire.int64(0)  # offset_lag
        wire.boolean(0)  # is_future_key


class DescribeLogDirsTopic(_Topic[DescribeLogDirsPartition], gc=False):
    """A part of `DescribeLogDirsResponse`."""


class DescribeLogDirsResult(msgspec.Struct, gc=False):
    """A part of `DescribeLogDirsResponse`."""

    error_code: int = 0
    log_dir: str = ""
    topics: Sequence[DescribeLogDirsTopic] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.string(self.log_dir)
        wire.structs(self.topics)


class DescribeLogDirsResponse(msgspec.Struct, gc=False):
    """Versions 1 to 3."""

    error_code: int = 0
    results: Sequence[DescribeLogDirsResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        if wire.version >= 3:
            wire.int16(self.error_code)
        wire.structs(self.results)


class SaslAuthenticateResponse(msgspec.Struct, gc=False):
    """Versions 0 to 2."""

    error_code: int = 0
    error_message: str | None = None
    auth_bytes: bytes = b""
    session_lifetime_ms: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)
        wire.blob(self.auth_bytes)
        if wire.version >= 1:
            wire.int64(self.session_lifetime_ms)


class CreatePartitionsTopicResult(msgspec.Struct, gc=False):
    """A part of `CreatePartitionsResponse`."""

    name: str = ""
    error_code: int = 0
    error_message: str | None = None

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.name)
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)


class CreatePartitionsResponse(_Results[CreatePartitionsTopicResult], gc=False):
    """Versions 0 to 3."""


class DeletableGroupResult(msgspec.Struct, gc=False):
    """A part of `DeleteGroupsResponse`."""

    group_id: str = ""
    error_code: int = 0

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.group_id)
        wire.int16(self.error_code)


class DeleteGroupsResponse(_Results[DeletableGroupResult], gc=False):
    """Versions 0 to 2."""


class PartitionResult(msgspec.Struct, gc=False):
    """A part of `ElectLeadersResponse`."""

    partition_id: int = 0
    error_code: int = 0
    error_message: str | None = None

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_id)
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)


class ReplicaElectionResult(msgspec.Struct, gc=False):
    """A part of `ElectLeadersResponse`."""

    topic: str = ""
    partition_result: Sequence[PartitionResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.topic)
        wire.structs(self.partition_result)


class ElectLeadersResponse(msgspec.Struct, gc=False):
    """Versions 1 to 2."""

    error_code: int = 0
    replica_election_results: Sequence[ReplicaElectionResult] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        wire.structs(self.replica_election_results)


IncrementalAlterConfigsResourceResponse = AlterConfigsResourceResponse
"""A part of `IncrementalAlterConfigsResponse`."""


IncrementalAlterConfigsResponse = AlterConfigsResponse
"""Versions 0 to 1."""


class ListPartitionReassignmentsResponse(msgspec.Struct, gc=False):
    """Versions 0 to 0."""

    error_code: int = 0
    error_message: str | None = None

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)
        wire.structs(())  # topics


OffsetDeleteResponsePartition = OffsetCommitResponsePartition
"""A part of `OffsetDeleteResponse`."""


OffsetDeleteResponseTopic = OffsetCommitResponseTopic
"""A part of `OffsetDeleteResponse`."""


class OffsetDeleteResponse(msgspec.Struct, gc=False):
    """Versions 0 to 0."""

    error_code: int = 0
    topics: Sequence[OffsetCommitResponseTopic] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.int32(0)  # throttle_time_ms
        wire.structs(self.topics)


class DescribeClusterBroker(msgspec.Struct, gc=False):
    """A part of `DescribeClusterResponse`."""

    broker_id: int = 0
    host: str = ""
    port: int = 0
    rack: str | None = None
    is_fenced: bool = False

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.broker_id)
        wire.string(self.host)
        wire.int32(self.port)
        wire.nullable_string(self.rack)
        if wire.version >= 2:
            wire.boolean(self.is_fenced)


class DescribeClusterResponse(msgspec.Struct, gc=False):
    """Versions 0 to 2."""

    error_code: int = 0
    error_message: str | None = None
    endpoint_type: int = 1
    cluster_id: str = ""
    controller_id: int = -1
    brokers: Sequence[DescribeClusterBroker] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)
        if wire.version >= 1:
            wire.int8(self.endpoint_type)
        wire.string(self.cluster_id)
        wire.int32(self.controller_id)
        wire.structs(self.brokers)
        wire.int32(-2147483648)  # cluster_authorized_operations


class ProducerState(msgspec.Struct, gc=False):
    """A part of `DescribeProducersResponse`."""

    producer_id: int = 0
    producer_epoch: int = 0
    last_sequence: int = -1
    last_timestamp: int = -1
    coordinator_epoch: int = 0
    current_txn_start_offset: int = -1

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int64(self.producer_id)
        wire.int32(self.producer_epoch)
        wire.int32(self.last_sequence)
        wire.int64(self.last_timestamp)
        wire.int32(self.coordinator_epoch)
        wire.int64(self.current_txn_start_offset)


class PartitionResponse(msgspec.Struct, gc=False):
    """A part of `DescribeProducersResponse`."""

    partition_index: int = 0
    error_code: int = 0
    error_message: str | None = None
    active_producers: Sequence[ProducerState] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(self.partition_index)
        wire.int16(self.error_code)
        wire.nullable_string(self.error_message)
        wire.structs(self.active_producers)


class TopicResponse(_Topic[PartitionResponse], gc=False):
    """A part of `DescribeProducersResponse`."""


class DescribeProducersResponse(_Topics[TopicResponse], gc=False):
    """Versions 0 to 0."""


class TopicData(msgspec.Struct, gc=False):
    """A part of `DescribeTransactionsResponse`."""

    topic: str = ""
    partitions: Sequence[int] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.topic)
        wire.array(self.partitions, wire.int32)


class TransactionState(msgspec.Struct, gc=False):
    """A part of `DescribeTransactionsResponse`."""

    error_code: int = 0
    transactional_id: str = ""
    transaction_state: str = ""
    transaction_timeout_ms: int = 0
    transaction_start_time_ms: int = 0
    producer_id: int = 0
    producer_epoch: int = 0
    topics: Sequence[TopicData] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int16(self.error_code)
        wire.string(self.transactional_id)
        wire.string(self.transaction_state)
        wire.int32(self.transaction_timeout_ms)
        wire.int64(self.transaction_start_time_ms)
        wire.int64(self.producer_id)
        wire.int16(self.producer_epoch)
        wire.structs(self.topics)


class DescribeTransactionsResponse(msgspec.Struct, gc=False):
    """Versions 0 to 0."""

    transaction_states: Sequence[TransactionState] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.structs(self.transaction_states)


class ListTransactionsTransactionState(msgspec.Struct, gc=False):
    """A part of `ListTransactionsResponse`."""

    transactional_id: str = ""
    producer_id: int = 0
    transaction_state: str = ""

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.string(self.transactional_id)
        wire.int64(self.producer_id)
        wire.string(self.transaction_state)


class ListTransactionsResponse(msgspec.Struct, gc=False):
    """Versions 0 to 1."""

    error_code: int = 0
    unknown_state_filters: Sequence[str] = ()
    transaction_states: Sequence[ListTransactionsTransactionState] = ()

    def write(self, wire: Writer) -> None:
        """Encode it."""
        wire.int32(0)  # throttle_time_ms
        wire.int16(self.error_code)
        wire.array(self.unknown_state_filters, wire.string)
        wire.structs(self.transaction_states)
