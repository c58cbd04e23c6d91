"""Topics are created, described, altered and deleted."""

from __future__ import annotations

import pytest
from tests.gateways.kafka.wire import Wire, batch
from tests.waiting import until

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.gateways.kafka.topic_configs import configs_of, settings_of
from quorate.streams.topics import TopicSettings

pytestmark = pytest.mark.system
TOPIC, BROKER = 2, 4


def configs(wire: Wire, name: str, kind: int = TOPIC) -> dict[str, str]:
    """Return the configs that are not defaults."""
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": None}
    (result,) = wire.ask("DescribeConfigs", resources=[resource]).results
    return {each.name: each.value for each in result.configs if each.config_source != 5}


def test_metadata_creates_a_topic_only_if_the_client_allows_it(
    wire: Wire, address: str, name: str
) -> None:
    until(lambda: wire.metadata(name).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    until(lambda: wire.metadata(name, creates=True).partitions)
    everything = wire.ask("Metadata", topics=None)
    (broker,) = everything.brokers
    assert f"{broker.host}:{broker.port}" == address
    (found,) = (each for each in everything.topics if each.name == name)
    assert [each.leader_id for each in found.partitions] == [broker.node_id]
    assert wire.metadata("a b", creates=True).error_code == ErrorCode.INVALID_TOPIC_EXCEPTION


def test_a_topic_grows_and_is_deleted(wire: Wire, topic: str) -> None:
    def grow(count: int) -> int:
        topics = [{"name": topic, "count": count, "assignments": None}]
        return wire.ask("CreatePartitions", topics=topics).results[0].error_code

    assert wire.create(topic) == ErrorCode.TOPIC_ALREADY_EXISTS
    assert [grow(3), grow(3), grow(1)] == [0, *[ErrorCode.INVALID_PARTITIONS] * 2]
    assert wire.produce(topic, batch(b"a"), 2).error_code == 0
    for code in (0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
        assert wire.ask("DeleteTopics", topic_names=[topic]).responses[0].error_code == code
    assert wire.fetch(topic).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_tools_see_sizes_and_no_work_on_replicas(wire: Wire, topic: str) -> None:
    wire.produce(topic, data := batch(b"a"))
    (directory,) = wire.ask("DescribeLogDirs", topics=None).results
    (found,) = (each for each in directory.topics if each.name == topic)
    assert [each.partition_size for each in found.partitions] == [len(data), 0]
    elected = wire.ask("ElectLeaders", topic_partitions=[{"topic": topic, "partitions": [0, 2]}])
    assert [each.error_code for each in elected.replica_election_results[0].partition_result] == [
        ErrorCode.ELECTION_NOT_NEEDED,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert wire.ask("ListPartitionReassignments").topics == []


def test_a_topic_that_is_refused_or_only_checked_is_not_created(wire: Wire, name: str) -> None:
    assert wire.create(name, validate_only=True) == 0
    assert wire.create(name, 0) == wire.create(name, 10**6) == ErrorCode.INVALID_PARTITIONS
    assert wire.create(name, replication_factor=3) == ErrorCode.INVALID_REPLICATION_FACTOR
    placed = [{"partition_index": 0, "broker_ids": [1]}]
    assert wire.create(name, assignments=placed) == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    for config in (
        ("remote.storage.enable", "true"),
        ("min.insync.replicas", "3"),
        ("retention.ms", "soon"),
        ("max.message.bytes", "100000000"),
        ("no.such", "1"),
    ):
        assert wire.create(name, configs=[config]) == ErrorCode.INVALID_CONFIG
    assert wire.create(name) == 0


def test_configs_are_shown_again_and_take_effect(wire: Wire, name: str) -> None:
    given = {"segment.bytes": "1000000", "max.message.bytes": "200"}
    wire.create(name, configs=given)
    assert configs(wire, name) == given
    assert wire.produce(name, batch(bytes(200))).error_code == ErrorCode.MESSAGE_TOO_LARGE
    resource = {"resource_type": TOPIC, "resource_name": name}
    append = {"name": "cleanup.policy", "config_operation": 2, "value": "compact"}
    wire.ask("IncrementalAlterConfigs", resources=[{**resource, "configs": [append]}])
    assert configs(wire, name) == given | {"cleanup.policy": "delete,compact"}
    replace = {"name": "retention.ms", "value": "86400000"}
    wire.ask("AlterConfigs", resources=[{**resource, "configs": [replace]}])
    assert configs(wire, name) == {"retention.ms": "86400000"}
    assert configs(wire, "", BROKER) == {"num.partitions": "1"}


@pytest.mark.parametrize(
    ("policy", "keep_ms"), [("delete", 5), ("compact", -1), ("compact,delete", 5)]
)
def test_retention_deletes_only_with_the_policy_delete(policy: str, keep_ms: int) -> None:
    given = {"cleanup.policy": policy, "retention.ms": "5"}
    settings = settings_of(given)
    assert (settings.keep_ms, settings.compact) == (keep_ms, "compact" in policy)
    assert configs_of(settings) == given


def test_configs_follow_what_our_own_clients_have_changed() -> None:
    labels = settings_of({"cleanup.policy": "compact", "retention.ms": "5"}).labels
    assert configs_of(TopicSettings(labels=labels)) == {}
    changed = TopicSettings(keep_ms=9, compact=True, labels=labels)
    assert configs_of(changed) == {"cleanup.policy": "compact,delete", "retention.ms": "9"}


def test_configs_of_another_clusters_brokers_and_formats_are_ignored() -> None:
    given = {"message.format.version": "3.0-IV1", "leader.replication.throttled.replicas": "0:1"}
    assert settings_of(given) == settings_of({})
