"""The requests of Kafka's protocol. Don't edit: see tools/kafka_messages.py.

Derived from the message schemas of Apache Kafka, copyright The Apache Software Foundation, under
the Apache License 2.0.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Self

import msgspec

from quorate.codecs.kafka.wire import NO_UUID, Api, Reader

_EMPTY: Final = Reader(b"")


class PartitionProduceData(msgspec.Struct, gc=False):
    """A part of `ProduceRequest`."""

    index: int = 0
    records: bytes | None = b""

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            index=wire.int32(),
            records=wire.nullable_blob(),
        )


class TopicProduceData(msgspec.Struct, gc=False):
    """A part of `ProduceRequest`."""

    name: str = ""
    partition_data: Sequence[PartitionProduceData] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partition_data=wire.structs(PartitionProduceData.read),
        )


class ProduceRequest:
    """Versions 0 to 12."""

    def __init__(self, wire: Reader) -> None:
        self.transactional_id = wire.nullable_string() if wire.version >= 3 else None
        self.acks = wire.int16()
        self.timeout_ms = wire.int32()
        self.topic_data = wire.structs(TopicProduceData.read)


class FetchPartition(msgspec.Struct, gc=False):
    """A part of `FetchRequest`."""

    partition: int = 0
    current_leader_epoch: int = -1
    fetch_offset: int = 0
    last_fetched_epoch: int = -1
    log_start_offset: int = -1
    partition_max_bytes: int = 0

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition=wire.int32(),
            current_leader_epoch=wire.int32() if wire.version >= 9 else -1,
            fetch_offset=wire.int64(),
            last_fetched_epoch=wire.int32() if wire.version >= 12 else -1,
            log_start_offset=wire.int64() if wire.version >= 5 else -1,
            partition_max_bytes=wire.int32(),
        )


class FetchTopic(msgspec.Struct, gc=False):
    """A part of `FetchRequest`."""

    topic: str = ""
    topic_id: bytes = NO_UUID
    partitions: Sequence[FetchPartition] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            topic=wire.string() if wire.version <= 12 else "",
            topic_id=wire.uuid() if wire.version >= 13 else NO_UUID,
            partitions=wire.structs(FetchPartition.read),
        )


class ForgottenTopic(msgspec.Struct, gc=False):
    """A part of `FetchRequest`."""

    topic: str = ""
    topic_id: bytes = NO_UUID
    partitions: Sequence[int] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            topic=wire.string() if wire.version <= 12 else "",
            topic_id=wire.uuid() if wire.version >= 13 else NO_UUID,
            partitions=wire.array(wire.int32),
        )


class FetchRequest:
    """Versions 4 to 17."""

    def __init__(self, wire: Reader) -> None:
        self.replica_id = wire.int32() if wire.version <= 14 else -1
        self.max_wait_ms = wire.int32()
        self.min_bytes = wire.int32()
        self.max_bytes = wire.int32()
        self.isolation_level = wire.int8()
        self.session_id = wire.int32() if wire.version >= 7 else 0
        self.session_epoch = wire.int32() if wire.version >= 7 else -1
        self.topics = wire.structs(FetchTopic.read)
        self.forgotten_topics_data = wire.structs(ForgottenTopic.read) if wire.version >= 7 else ()
        self.rack_id = wire.string() if wire.version >= 11 else ""


class ListOffsetsPartition(msgspec.Struct, gc=False):
    """A part of `ListOffsetsRequest`."""

    partition_index: int = 0
    current_leader_epoch: int = -1
    timestamp: int = 0

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition_index=wire.int32(),
            current_leader_epoch=wire.int32() if wire.version >= 4 else -1,
            timestamp=wire.int64(),
        )


class ListOffsetsTopic(msgspec.Struct, gc=False):
    """A part of `ListOffsetsRequest`."""

    name: str = ""
    partitions: Sequence[ListOffsetsPartition] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partitions=wire.structs(ListOffsetsPartition.read),
        )


class ListOffsetsRequest:
    """Versions 1 to 6."""

    def __init__(self, wire: Reader) -> None:
        self.replica_id = wire.int32()
        self.isolation_level = wire.int8() if wire.version >= 2 else 0
        self.topics = wire.structs(ListOffsetsTopic.read)


class MetadataRequestTopic(msgspec.Struct, gc=False):
    """A part of `MetadataRequest`."""

    topic_id: bytes = NO_UUID
    name: str | None = None

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            topic_id=wire.uuid() if wire.version >= 10 else NO_UUID,
            name=wire.nullable_string(),
        )


class MetadataRequest:
    """Versions 0 to 13."""

    def __init__(self, wire: Reader) -> None:
        self.topics = wire.nullable_structs(MetadataRequestTopic.read)
        self.allow_auto_topic_creation = wire.boolean() if wire.version >= 4 else True
        self.include_cluster_authorized_operations = (
            wire.boolean() if wire.version >= 8 and wire.version <= 10 else False
        )
        self.include_topic_authorized_operations = wire.boolean() if wire.version >= 8 else False


class OffsetCommitRequestPartition(msgspec.Struct, gc=False):
    """A part of `OffsetCommitRequest`."""

    partition_index: int = 0
    committed_offset: int = 0
    committed_leader_epoch: int = -1
    committed_metadata: str | None = None

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition_index=wire.int32(),
            committed_offset=wire.int64(),
            committed_leader_epoch=wire.int32() if wire.version >= 6 else -1,
            committed_metadata=wire.nullable_string(),
        )


class OffsetCommitRequestTopic(msgspec.Struct, gc=False):
    """A part of `OffsetCommitRequest`."""

    name: str = ""
    partitions: Sequence[OffsetCommitRequestPartition] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partitions=wire.structs(OffsetCommitRequestPartition.read),
        )


class OffsetCommitRequest:
    """Versions 2 to 9."""

    def __init__(self, wire: Reader) -> None:
        self.group_id = wire.string()
        self.generation_id_or_member_epoch = wire.int32()
        self.member_id = wire.string()
        self.group_instance_id = wire.nullable_string() if wire.version >= 7 else None
        self.retention_time_ms = wire.int64() if wire.version <= 4 else -1
        self.topics = wire.structs(OffsetCommitRequestTopic.read)


class OffsetFetchRequestTopic(msgspec.Struct, gc=False):
    """A part of `OffsetFetchRequest`."""

    name: str = ""
    partition_indexes: Sequence[int] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partition_indexes=wire.array(wire.int32),
        )


OffsetFetchRequestTopics = OffsetFetchRequestTopic
"""A part of `OffsetFetchRequest`."""


class OffsetFetchRequestGroup(msgspec.Struct, gc=False):
    """A part of `OffsetFetchRequest`."""

    group_id: str = ""
    member_id: str | None = None
    member_epoch: int = -1
    topics: Sequence[OffsetFetchRequestTopic] | None = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            group_id=wire.string(),
            member_id=wire.nullable_string() if wire.version >= 9 else None,
            member_epoch=wire.int32() if wire.version >= 9 else -1,
            topics=wire.nullable_structs(OffsetFetchRequestTopic.read),
        )


class OffsetFetchRequest:
    """Versions 1 to 9."""

    def __init__(self, wire: Reader) -> None:
        self.group_id = wire.string() if wire.version <= 7 else ""
        self.topics = (
            wire.nullable_structs(OffsetFetchRequestTopic.read) if wire.version <= 7 else ()
        )
        self.groups = wire.structs(OffsetFetchRequestGroup.read) if wire.version >= 8 else ()
        self.require_stable = wire.boolean() if wire.version >= 7 else False


class FindCoordinatorRequest:
    """Versions 0 to 5."""

    def __init__(self, wire: Reader) -> None:
        self.key = wire.string() if wire.version <= 3 else ""
        self.key_type = wire.int8() if wire.version >= 1 else 0
        self.coordinator_keys = wire.array(wire.string) if wire.version >= 4 else ()


class JoinGroupRequestProtocol(msgspec.Struct, gc=False):
    """A part of `JoinGroupRequest`."""

    name: str = ""
    metadata: bytes = b""

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            metadata=wire.blob(),
        )


class JoinGroupRequest:
    """Versions 0 to 9."""

    def __init__(self, wire: Reader) -> None:
        self.group_id = wire.string()
        self.session_timeout_ms = wire.int32()
        self.rebalance_timeout_ms = wire.int32() if wire.version >= 1 else -1
        self.member_id = wire.string()
        self.group_instance_id = wire.nullable_string() if wire.version >= 5 else None
        self.protocol_type = wire.string()
        self.protocols = wire.structs(JoinGroupRequestProtocol.read)
        self.reason = wire.nullable_string() if wire.version >= 8 else None


class HeartbeatRequest:
    """Versions 0 to 4."""

    def __init__(self, wire: Reader) -> None:
        self.group_id = wire.string()
        self.generation_id = wire.int32()
        self.member_id = wire.string()
        self.group_instance_id = wire.nullable_string() if wire.version >= 3 else None


class MemberIdentity(msgspec.Struct, gc=False):
    """A part of `LeaveGroupRequest`."""

    member_id: str = ""
    group_instance_id: str | None = None
    reason: str | None = None

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            member_id=wire.string(),
            group_instance_id=wire.nullable_string(),
            reason=wire.nullable_string() if wire.version >= 5 else None,
        )


class LeaveGroupRequest:
    """Versions 0 to 5."""

    def __init__(self, wire: Reader) -> None:
        self.group_id = wire.string()
        self.member_id = wire.string() if wire.version <= 2 else ""
        self.members = wire.structs(MemberIdentity.read) if wire.version >= 3 else ()


class SyncGroupRequestAssignment(msgspec.Struct, gc=False):
    """A part of `SyncGroupRequest`."""

    member_id: str = ""
    assignment: bytes = b""

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            member_id=wire.string(),
            assignment=wire.blob(),
        )


class SyncGroupRequest:
    """Versions 0 to 5."""

    def __init__(self, wire: Reader) -> None:
        self.group_id = wire.string()
        self.generation_id = wire.int32()
        self.member_id = wire.string()
        self.group_instance_id = wire.nullable_string() if wire.version >= 3 else None
        self.protocol_type = wire.nullable_string() if wire.version >= 5 else None
        self.protocol_name = wire.nullable_string() if wire.version >= 5 else None
        self.assignments = wire.structs(SyncGroupRequestAssignment.read)


class DescribeGroupsRequest:
    """Versions 0 to 6."""

    def __init__(self, wire: Reader) -> None:
        self.groups = wire.array(wire.string)
        self.include_authorized_operations = wire.boolean() if wire.version >= 3 else False


class ListGroupsRequest:
    """Versions 0 to 5."""

    def __init__(self, wire: Reader) -> None:
        self.states_filter = wire.array(wire.string) if wire.version >= 4 else ()
        self.types_filter = wire.array(wire.string) if wire.version >= 5 else ()


class SaslHandshakeRequest:
    """Versions 0 to 1."""

    def __init__(self, wire: Reader) -> None:
        self.mechanism = wire.string()


class ApiVersionsRequest:
    """Versions 0 to 4."""

    def __init__(self, wire: Reader = _EMPTY) -> None:
        self.client_software_name = wire.string() if wire.version >= 3 else ""
        self.client_software_version = wire.string() if wire.version >= 3 else ""


class CreatableReplicaAssignment(msgspec.Struct, gc=False):
    """A part of `CreateTopicsRequest`."""

    partition_index: int = 0
    broker_ids: Sequence[int] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition_index=wire.int32(),
            broker_ids=wire.array(wire.int32),
        )


class CreatableTopicConfig(msgspec.Struct, gc=False):
    """A part of `CreateTopicsRequest`."""

    name: str = ""
    value: str | None = None

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            value=wire.nullable_string(),
        )


class CreatableTopic(msgspec.Struct, gc=False):
    """A part of `CreateTopicsRequest`."""

    name: str = ""
    num_partitions: int = 0
    replication_factor: int = 0
    assignments: Sequence[CreatableReplicaAssignment] = ()
    configs: Sequence[CreatableTopicConfig] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            num_partitions=wire.int32(),
            replication_factor=wire.int16(),
            assignments=wire.structs(CreatableReplicaAssignment.read),
            configs=wire.structs(CreatableTopicConfig.read),
        )


class CreateTopicsRequest:
    """Versions 2 to 7."""

    def __init__(self, wire: Reader) -> None:
        self.topics = wire.structs(CreatableTopic.read)
        self.timeout_ms = wire.int32()
        self.validate_only = wire.boolean()


class DeleteTopicState(msgspec.Struct, gc=False):
    """A part of `DeleteTopicsRequest`."""

    name: str | None = None
    topic_id: bytes = NO_UUID

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.nullable_string(),
            topic_id=wire.uuid(),
        )


class DeleteTopicsRequest:
    """Versions 1 to 6."""

    def __init__(self, wire: Reader) -> None:
        self.topics = wire.structs(DeleteTopicState.read) if wire.version >= 6 else ()
        self.topic_names = wire.array(wire.string) if wire.version <= 5 else ()
        self.timeout_ms = wire.int32()


class DeleteRecordsPartition(msgspec.Struct, gc=False):
    """A part of `DeleteRecordsRequest`."""

    partition_index: int = 0
    offset: int = 0

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition_index=wire.int32(),
            offset=wire.int64(),
        )


class DeleteRecordsTopic(msgspec.Struct, gc=False):
    """A part of `DeleteRecordsRequest`."""

    name: str = ""
    partitions: Sequence[DeleteRecordsPartition] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partitions=wire.structs(DeleteRecordsPartition.read),
        )


class DeleteRecordsRequest:
    """Versions 0 to 2."""

    def __init__(self, wire: Reader) -> None:
        self.topics = wire.structs(DeleteRecordsTopic.read)
        self.timeout_ms = wire.int32()


class InitProducerIdRequest:
    """Versions 0 to 5."""

    def __init__(self, wire: Reader) -> None:
        self.transactional_id = wire.nullable_string()
        self.transaction_timeout_ms = wire.int32()
        self.producer_id = wire.int64() if wire.version >= 3 else -1
        self.producer_epoch = wire.int16() if wire.version >= 3 else -1


class OffsetForLeaderPartition(msgspec.Struct, gc=False):
    """A part of `OffsetForLeaderEpochRequest`."""

    partition: int = 0
    current_leader_epoch: int = -1
    leader_epoch: int = 0

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition=wire.int32(),
            current_leader_epoch=wire.int32(),
            leader_epoch=wire.int32(),
        )


class OffsetForLeaderTopic(msgspec.Struct, gc=False):
    """A part of `OffsetForLeaderEpochRequest`."""

    topic: str = ""
    partitions: Sequence[OffsetForLeaderPartition] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            topic=wire.string(),
            partitions=wire.structs(OffsetForLeaderPartition.read),
        )


class OffsetForLeaderEpochRequest:
    """Versions 2 to 4."""

    def __init__(self, wire: Reader) -> None:
        self.replica_id = wire.int32() if wire.version >= 3 else -2
        self.topics = wire.structs(OffsetForLeaderTopic.read)


class AddPartitionsToTxnTopic(msgspec.Struct, gc=False):
    """A part of `AddPartitionsToTxnRequest`."""

    name: str = ""
    partitions: Sequence[int] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partitions=wire.array(wire.int32),
        )


class AddPartitionsToTxnRequest:
    """Versions 0 to 3."""

    def __init__(self, wire: Reader) -> None:
        self.transactional_id = wire.string()
        self.producer_id = wire.int64()
        self.producer_epoch = wire.int16()
        self.topics = wire.structs(AddPartitionsToTxnTopic.read)


class AddOffsetsToTxnRequest:
    """Versions 0 to 4."""

    def __init__(self, wire: Reader) -> None:
        self.transactional_id = wire.string()
        self.producer_id = wire.int64()
        self.producer_epoch = wire.int16()
        self.group_id = wire.string()


class EndTxnRequest:
    """Versions 0 to 5."""

    def __init__(self, wire: Reader) -> None:
        self.transactional_id = wire.string()
        self.producer_id = wire.int64()
        self.producer_epoch = wire.int16()
        self.committed = wire.boolean()


WritableTxnMarkerTopic = OffsetFetchRequestTopic
"""A part of `WriteTxnMarkersRequest`."""


class WritableTxnMarker(msgspec.Struct, gc=False):
    """A part of `WriteTxnMarkersRequest`."""

    producer_id: int = 0
    producer_epoch: int = 0
    transaction_result: bool = False
    topics: Sequence[OffsetFetchRequestTopic] = ()
    coordinator_epoch: int = 0

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            producer_id=wire.int64(),
            producer_epoch=wire.int16(),
            transaction_result=wire.boolean(),
            topics=wire.structs(OffsetFetchRequestTopic.read),
            coordinator_epoch=wire.int32(),
        )


class WriteTxnMarkersRequest:
    """Versions 1 to 1."""

    def __init__(self, wire: Reader) -> None:
        self.markers = wire.structs(WritableTxnMarker.read)


class TxnOffsetCommitRequestPartition(msgspec.Struct, gc=False):
    """A part of `TxnOffsetCommitRequest`."""

    partition_index: int = 0
    committed_offset: int = 0
    committed_leader_epoch: int = -1
    committed_metadata: str | None = None

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition_index=wire.int32(),
            committed_offset=wire.int64(),
            committed_leader_epoch=wire.int32() if wire.version >= 2 else -1,
            committed_metadata=wire.nullable_string(),
        )


class TxnOffsetCommitRequestTopic(msgspec.Struct, gc=False):
    """A part of `TxnOffsetCommitRequest`."""

    name: str = ""
    partitions: Sequence[TxnOffsetCommitRequestPartition] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partitions=wire.structs(TxnOffsetCommitRequestPartition.read),
        )


class TxnOffsetCommitRequest:
    """Versions 0 to 5."""

    def __init__(self, wire: Reader) -> None:
        self.transactional_id = wire.string()
        self.group_id = wire.string()
        self.producer_id = wire.int64()
        self.producer_epoch = wire.int16()
        self.generation_id = wire.int32() if wire.version >= 3 else -1
        self.member_id = wire.string() if wire.version >= 3 else ""
        self.group_instance_id = wire.nullable_string() if wire.version >= 3 else None
        self.topics = wire.structs(TxnOffsetCommitRequestTopic.read)


class DescribeConfigsResource(msgspec.Struct, gc=False):
    """A part of `DescribeConfigsRequest`."""

    resource_type: int = 0
    resource_name: str = ""
    configuration_keys: Sequence[str] | None = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            resource_type=wire.int8(),
            resource_name=wire.string(),
            configuration_keys=wire.nullable_array(wire.string),
        )


class DescribeConfigsRequest:
    """Versions 1 to 4."""

    def __init__(self, wire: Reader) -> None:
        self.resources = wire.structs(DescribeConfigsResource.read)
        self.include_synonyms = wire.boolean()
        self.include_documentation = wire.boolean() if wire.version >= 3 else False


AlterableConfig = CreatableTopicConfig
"""A part of `AlterConfigsRequest`."""


class AlterConfigsResource(msgspec.Struct, gc=False):
    """A part of `AlterConfigsRequest`."""

    resource_type: int = 0
    resource_name: str = ""
    configs: Sequence[CreatableTopicConfig] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            resource_type=wire.int8(),
            resource_name=wire.string(),
            configs=wire.structs(CreatableTopicConfig.read),
        )


class AlterConfigsRequest:
    """Versions 0 to 2."""

    def __init__(self, wire: Reader) -> None:
        self.resources = wire.structs(AlterConfigsResource.read)
        self.validate_only = wire.boolean()


class DescribableLogDirTopic(msgspec.Struct, gc=False):
    """A part of `DescribeLogDirsRequest`."""

    topic: str = ""
    partitions: Sequence[int] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            topic=wire.string(),
            partitions=wire.array(wire.int32),
        )


class DescribeLogDirsRequest:
    """Versions 1 to 3."""

    def __init__(self, wire: Reader) -> None:
        self.topics = wire.nullable_structs(DescribableLogDirTopic.read)


class SaslAuthenticateRequest:
    """Versions 0 to 2."""

    def __init__(self, wire: Reader) -> None:
        self.auth_bytes = wire.blob()


class CreatePartitionsAssignment(msgspec.Struct, gc=False):
    """A part of `CreatePartitionsRequest`."""

    broker_ids: Sequence[int] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            broker_ids=wire.array(wire.int32),
        )


class CreatePartitionsTopic(msgspec.Struct, gc=False):
    """A part of `CreatePartitionsRequest`."""

    name: str = ""
    count: int = 0
    assignments: Sequence[CreatePartitionsAssignment] | None = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            count=wire.int32(),
            assignments=wire.nullable_structs(CreatePartitionsAssignment.read),
        )


class CreatePartitionsRequest:
    """Versions 0 to 3."""

    def __init__(self, wire: Reader) -> None:
        self.topics = wire.structs(CreatePartitionsTopic.read)
        self.timeout_ms = wire.int32()
        self.validate_only = wire.boolean()


class DeleteGroupsRequest:
    """Versions 0 to 2."""

    def __init__(self, wire: Reader) -> None:
        self.groups_names = wire.array(wire.string)


TopicPartitions = DescribableLogDirTopic
"""A part of `ElectLeadersRequest`."""


class ElectLeadersRequest:
    """Versions 1 to 2."""

    def __init__(self, wire: Reader) -> None:
        self.election_type = wire.int8()
        self.topic_partitions = wire.nullable_structs(DescribableLogDirTopic.read)
        self.timeout_ms = wire.int32()


class IncrementalAlterConfigsAlterableConfig(msgspec.Struct, gc=False):
    """A part of `IncrementalAlterConfigsRequest`."""

    name: str = ""
    config_operation: int = 0
    value: str | None = None

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            config_operation=wire.int8(),
            value=wire.nullable_string(),
        )


class IncrementalAlterConfigsResource(msgspec.Struct, gc=False):
    """A part of `IncrementalAlterConfigsRequest`."""

    resource_type: int = 0
    resource_name: str = ""
    configs: Sequence[IncrementalAlterConfigsAlterableConfig] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            resource_type=wire.int8(),
            resource_name=wire.string(),
            configs=wire.structs(IncrementalAlterConfigsAlterableConfig.read),
        )


class IncrementalAlterConfigsRequest:
    """Versions 0 to 1."""

    def __init__(self, wire: Reader) -> None:
        self.resources = wire.structs(IncrementalAlterConfigsResource.read)
        self.validate_only = wire.boolean()


ListPartitionReassignmentsTopics = OffsetFetchRequestTopic
"""A part of `ListPartitionReassignmentsRequest`."""


class ListPartitionReassignmentsRequest:
    """Versions 0 to 0."""

    def __init__(self, wire: Reader) -> None:
        self.timeout_ms = wire.int32()
        self.topics = wire.nullable_structs(OffsetFetchRequestTopic.read)


class OffsetDeleteRequestPartition(msgspec.Struct, gc=False):
    """A part of `OffsetDeleteRequest`."""

    partition_index: int = 0

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            partition_index=wire.int32(),
        )


class OffsetDeleteRequestTopic(msgspec.Struct, gc=False):
    """A part of `OffsetDeleteRequest`."""

    name: str = ""
    partitions: Sequence[OffsetDeleteRequestPartition] = ()

    @classmethod
    def read(cls, wire: Reader) -> Self:
        """Decode it."""
        return cls(
            name=wire.string(),
            partitions=wire.structs(OffsetDeleteRequestPartition.read),
        )


class OffsetDeleteRequest:
    """Versions 0 to 0."""

    def __init__(self, wire: Reader) -> None:
        self.group_id = wire.string()
        self.topics = wire.structs(OffsetDeleteRequestTopic.read)


class DescribeClusterRequest:
    """Versions 0 to 2."""

    def __init__(self, wire: Reader) -> None:
        self.include_cluster_authorized_operations = wire.boolean()
        self.endpoint_type = wire.int8() if wire.version >= 1 else 1
        self.include_fenced_brokers = wire.boolean() if wire.version >= 2 else False


TopicRequest = OffsetFetchRequestTopic
"""A part of `DescribeProducersRequest`."""


class DescribeProducersRequest:
    """Versions 0 to 0."""

    def __init__(self, wire: Reader) -> None:
        self.topics = wire.structs(OffsetFetchRequestTopic.read)


class DescribeTransactionsRequest:
    """Versions 0 to 0."""

    def __init__(self, wire: Reader) -> None:
        self.transactional_ids = wire.array(wire.string)


class ListTransactionsRequest:
    """Versions 0 to 1."""

    def __init__(self, wire: Reader) -> None:
        self.state_filters = wire.array(wire.string)
        self.producer_id_filters = wire.array(wire.int64)
        self.duration_filter = wire.int64() if wire.version >= 1 else -1


APIS: Final = {
    0: Api(0, 12, 9, ProduceRequest),
    1: Api(4, 17, 12, FetchRequest),
    2: Api(1, 6, 6, ListOffsetsRequest),
    3: Api(0, 13, 9, MetadataRequest),
    8: Api(2, 9, 8, OffsetCommitRequest),
    9: Api(1, 9, 6, OffsetFetchRequest),
    10: Api(0, 5, 3, FindCoordinatorRequest),
    11: Api(0, 9, 6, JoinGroupRequest),
    12: Api(0, 4, 4, HeartbeatRequest),
    13: Api(0, 5, 4, LeaveGroupRequest),
    14: Api(0, 5, 4, SyncGroupRequest),
    15: Api(0, 6, 5, DescribeGroupsRequest),
    16: Api(0, 5, 3, ListGroupsRequest),
    17: Api(0, 1, 2, SaslHandshakeRequest),
    18: Api(0, 4, 3, ApiVersionsRequest),
    19: Api(2, 7, 5, CreateTopicsRequest),
    20: Api(1, 6, 4, DeleteTopicsRequest),
    21: Api(0, 2, 2, DeleteRecordsRequest),
    22: Api(0, 5, 2, InitProducerIdRequest),
    23: Api(2, 4, 4, OffsetForLeaderEpochRequest),
    24: Api(0, 3, 3, AddPartitionsToTxnRequest),
    25: Api(0, 4, 3, AddOffsetsToTxnRequest),
    26: Api(0, 5, 3, EndTxnRequest),
    27: Api(1, 1, 1, WriteTxnMarkersRequest),
    28: Api(0, 5, 3, TxnOffsetCommitRequest),
    32: Api(1, 4, 4, DescribeConfigsRequest),
    33: Api(0, 2, 2, AlterConfigsRequest),
    35: Api(1, 3, 2, DescribeLogDirsRequest),
    36: Api(0, 2, 2, SaslAuthenticateRequest),
    37: Api(0, 3, 2, CreatePartitionsRequest),
    42: Api(0, 2, 2, DeleteGroupsRequest),
    43: Api(1, 2, 2, ElectLeadersRequest),
    44: Api(0, 1, 1, IncrementalAlterConfigsRequest),
    46: Api(0, 0, 0, ListPartitionReassignmentsRequest),
    47: Api(0, 0, 1, OffsetDeleteRequest),
    60: Api(0, 2, 0, DescribeClusterRequest),
    61: Api(0, 0, 0, DescribeProducersRequest),
    65: Api(0, 0, 0, DescribeTransactionsRequest),
    66: Api(0, 1, 0, ListTransactionsRequest),
}
"""What is offered, by API key."""
