"""MirrorMaker 2 moves topics from a real Kafka, with their configs and the offsets of groups."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from tests.engines.kafka_servers import SMALL, KafkaServers, java, write_properties
from tests.gateways.kafka.programs.observer import Observer, numbered
from tests.gateways.zookeeper.programs import Program

from quorate.local_cluster import free_ports

pytestmark = [pytest.mark.system, pytest.mark.soak, pytest.mark.timeout(900)]

IS_MIRRORED = Path(__file__).parents[4] / "examples/is_mirrored.py"
CONFIGS = {
    "orders": {"retention.ms": "604800000", "compression.type": "lz4", "segment.ms": "3600000"},
    "customers": {
        "cleanup.policy": "compact",
        "min.compaction.lag.ms": "3600000",
        "max.message.bytes": "8388608",
    },
}


def mirror_maker(home, old, new):
    """Return what connect-mirror-maker.sh runs, set up for a move that keeps the topics' names."""
    periodic = ("refresh.topics", "refresh.groups", "sync.topic.configs")
    periodic += ("emit.checkpoints", "sync.group.offsets")
    settings = {
        "clusters": "old,new",
        "old.bootstrap.servers": old,
        "new.bootstrap.servers": new,
        "old->new.enabled": "true",
        "new->old.emit.heartbeats.enabled": "false",
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "replication.factor": 3,
        "offset-syncs.topic.replication.factor": 1,
        "sync.group.offsets.enabled": "true",
        "offset.lag.max": 0,
        "old.consumer.isolation.level": "read_committed",
        "new.exactly.once.source.support": "enabled",
        "dedicated.mode.enable.internal.rest": "true",
        "listeners": f"http://127.0.0.1:{free_ports(1)[0]}",
        "new.offset.flush.interval.ms": 1000,
        **{f"{each}.interval.seconds": 2 for each in periodic},
    }
    home.mkdir()
    file = write_properties(home / "mirror.properties", settings)
    return Program(home, *java("org.apache.kafka.connect.mirror.MirrorMaker", *SMALL), file)


def contents(observer, topic):
    found = sorted(observer.records(topic), key=lambda each: each.partition())
    return [(each.partition(), each.key(), each.value(), each.timestamp()) for each in found]


def test_topics_move_with_their_configs_and_groups(brokers, observer, tmp_path):
    def has_arrived(count):
        return "orders" in observer.topics() and len(observer.records("orders")) >= count

    def has_configs(topic):
        return observer.configs(topic).items() >= CONFIGS[topic].items()

    def unread():
        return observer.values("orders", group="billing")

    with KafkaServers(tmp_path / "old", 1) as kafka:
        old = Observer(kafka.addresses[0])
        for topic, configs in CONFIGS.items():
            old.create(topic, configs=configs)
            old.send(topic, numbered(0, 300))
        old.commit_all("billing", "orders")

        def is_mirrored():
            command = [sys.executable, IS_MIRRORED, kafka.addresses[0], brokers.bootstrap, *CONFIGS]
            return subprocess.run(command, check=False).returncode == 0

        assert not is_mirrored()
        with mirror_maker(tmp_path / "mirror", kafka.addresses[0], brokers.bootstrap) as mirror:
            mirror.until(lambda: has_arrived(300))
            mirror.until(lambda: unread() == [])
            leader = observer.leader("orders")
            old.send("orders", numbered(300, 600))
            brokers.kill(leader)
            old.send("orders", numbered(600, 900))

            mirror.until(is_mirrored)
            assert unread() == numbered(300, 900)
            old.commit_all("billing", "orders")
            mirror.until(lambda: unread() == [])
            for topic in CONFIGS:
                mirror.until(lambda topic=topic: has_configs(topic))

        for topic in CONFIGS:
            assert contents(observer, topic) == contents(old, topic)
        old.send("customers", ["too late"])
        assert not is_mirrored()
    observer.send("orders", ["after the move"])
    assert unread() == ["after the move"]
