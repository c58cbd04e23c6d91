"""What administrators and readers do with topics."""

from __future__ import annotations

from tests.gateways.kafka.reference.comparison import Comparison
from tests.gateways.kafka.reference.differences import differs

WORKING = ("rw-a", "r-", "w-", "no-")
"""The topics that exist throughout an example."""
PASSING = ("rw-new", "w-new", "r-new", "no-new", "rw-bad name")
"""Those that come and go."""
SPARE = 2
"""The last partition of a working topic. Nothing is written to it, or read."""
DAY_MS = 86_400_000
CONFIGS = {
    "cleanup.policy": ("delete", "compact", "compact,delete", "delete, compact", "shred"),
    "compression.type": ("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd", "zip"),
    "compression.gzip.level": ("-1", "9", "10"),
    "compression.zstd.level": ("3", "23"),
    "delete.retention.ms": (str(DAY_MS), "0", "-1"),
    "flush.messages": ("1", "0"),
    "max.compaction.lag.ms": (str(2**63 - 1), str(9 * DAY_MS), str(2 * DAY_MS), "0"),
    "max.message.bytes": ("400", "10485760", "-1", str(2**31)),
    "message.timestamp.after.max.ms": (str(3_600_000), str(30 * DAY_MS), "-1"),
    "message.timestamp.before.max.ms": (str(DAY_MS), str(2**63 - 1)),
    "message.timestamp.type": ("CreateTime", "LogAppendTime", "logappendtime"),
    "min.cleanable.dirty.ratio": ("0.01", "1", "1e-2", "1.5", "half"),
    "min.compaction.lag.ms": (str(3 * DAY_MS), str(DAY_MS), "-1"),
    "min.insync.replicas": ("1", "0"),
    "preallocate": ("false", "TRUE", "yes"),
    "retention.bytes": ("-1", "1000000000", "-7", "1 GB"),
    "retention.ms": ("-1", str(30 * DAY_MS), f" {30 * DAY_MS} ", "-2", "", "1.5"),
    "segment.bytes": ("52428800", "13"),
    "segment.ms": ("600000", "0"),
    "no.such.config": ("1",),
}
KINDS = (
    {"cleanup.policy": "compact"},
    {"cleanup.policy": "compact,delete"},
    {"cleanup.policy": "compact", "compression.type": "gzip"},
    {"compression.type": "uncompressed", "max.message.bytes": "400"},
    {"message.timestamp.type": "LogAppendTime"},
    {"message.timestamp.before.max.ms": str(DAY_MS)},
)
TOPIC = 2


class TopicSteps:
    def __init__(self, both: Comparison) -> None:
        self.both = both
        self.ids: list[int] = []
        self.untimed: set[str] = set()
        """The topics that are not searched by time, since they may have times of the broker."""
        self.working = [each + both.suffix for each in WORKING]
        topics = [self._new(name, SPARE + 1, 1, self._some_kind(name)) for name in self.working]
        both.ask("CreateTopics", 4, topics=topics)
        both.wait_for_metadata()

    def close(self) -> None:
        names = [each + self.both.suffix for each in (*WORKING, *PASSING)]
        for side in self.both.sides:
            side.wires["root"].ask("DeleteTopics", 3, topic_names=names, timeout_ms=60_000)

    def _new(self, name, partitions, copies, configs):
        counts = {"num_partitions": partitions, "replication_factor": copies}
        return {"name": name, **counts, "configs": configs}

    def _some_kind(self, topic):
        kind = self.both.sometimes({}, *KINDS, share=0.6)
        if "message.timestamp.type" in kind:
            self.untimed.add(topic)
        return [{"name": name, "value": value} for name, value in kind.items()]

    def some_topic(self):
        return self.both.name(*self.both.sometimes(WORKING, PASSING, share=0.15))

    def some_index(self):
        return self.both.sometimes(0, 1, 1, 1, 9, share=0.3)

    def _some_configs(self, topic):
        random = self.both.random
        names = random.sample(sorted(CONFIGS), random.choice((0, 1, 1, 2)))
        configs = [{"name": name, "value": random.choice(CONFIGS[name])} for name in names]
        if any(each["value"] == "LogAppendTime" for each in configs):
            self.untimed.add(topic)
        return configs

    def create(self):
        both = self.both
        name, partitions = both.name(*PASSING), both.sometimes(2, 1, -1, 0, -2, share=0.3)
        topic = self._new(
            name, partitions, both.sometimes(-1, 1, 1, 0, 4), self._some_configs(name)
        )
        only_checks = both.sometimes(False, True)

        def edit(answer):
            for each in answer["topics"]:
                if only_checks:  # Kafka names an id that no topic gets
                    each.pop("topic_id", None)
                for config in each.get("configs") or ():  # and repeats values as they were written
                    del config["value"]

        answer = both.ask(
            *("CreateTopics", both.version("CreateTopics"), both.user(), edit),
            topics=[topic] * both.sometimes(1, 2, share=0.03),
            validate_only=only_checks,
        )
        self._changed(answer["topics"])
        self.describe_configs(name)

    def _changed(self, topics=()):
        self.ids += [each["topic_id"] for each in topics if isinstance(each.get("topic_id"), int)]
        self.both.wait_for_metadata()

    def delete(self):
        both = self.both
        version, name = both.version("DeleteTopics"), both.name(*PASSING)
        values = {"topic_names": [name] * both.sometimes(1, 2, share=0.03)}
        if version >= 6:
            by_id = {"name": None, "topic_id": both.random.choice(self.ids or [None])}
            values = {"topics": [both.sometimes({"name": name}, by_id, share=0.4)]}
        both.ask("DeleteTopics", version, both.user(), timeout_ms=60_000, **values)
        self._changed()

    def add_partitions(self):
        both = self.both
        count = both.random.choice((0, 1, 2, 3, 4))
        both.ask(
            *("CreatePartitions", both.version("CreatePartitions"), both.user()),
            topics=[{"name": both.name(*PASSING), "count": count, "assignments": None}],
            validate_only=both.sometimes(False, True, share=0.3),
            timeout_ms=60_000,
        )
        self._changed()

    def alter_configs(self):
        both, name = self.both, self.some_topic()
        api, configs = "AlterConfigs", self._some_configs(name)
        if both.random.random() < 0.7:
            api = "IncrementalAlterConfigs"
            configs = [
                e | {"config_operation": both.sometimes(0, 1, 2, 3, share=0.3)} for e in configs
            ]
        if name not in self.working and differs("If a request has several errors"):
            configs = [each | {"name": "retention.ms", "value": "-1"} for each in configs[:1]]
            configs = [each for each in configs if not each.get("config_operation")]
        both.ask(
            *(api, both.version(api), both.user()),
            resources=[{"resource_type": TOPIC, "resource_name": name, "configs": configs}],
            validate_only=both.sometimes(False, True),
        )
        self._changed()
        self.describe_configs(name)

    def describe_configs(self, name=None):
        both = self.both
        keys = both.sometimes(None, ["retention.ms", "cleanup.policy", "no.such.config"])
        resource = {"resource_type": TOPIC, "resource_name": name or self.some_topic()}
        resources = [resource | {"configuration_keys": keys}]
        both.ask(
            "DescribeConfigs", both.version("DescribeConfigs"), both.user(), resources=resources
        )

    def metadata(self):
        both, version = self.both, self.both.version("Metadata")
        topics = both.sometimes([{"name": self.some_topic()}], None, [], share=0.3)
        if version < 4:  # these create each topic that they name
            topics = both.sometimes([{"name": both.name(*WORKING)}], [], share=0.3)
        elif version >= 12 and self.ids:
            topics = both.sometimes(topics, [{"topic_id": self.ids[-1], "name": None}], share=0.3)

        def only_own(answer):
            own = [e for e in answer["topics"] if both.suffix in (e["name"] or both.suffix)]
            answer["topics"] = own

        both.ask(
            *("Metadata", version, both.user(), only_own),
            topics=topics,
            allow_auto_topic_creation=False,
            **({"include_topic_authorized_operations": True} if version >= 8 else {}),
        )

    def fetch(self):
        both, name = self.both, self.some_topic()
        version, topic = both.version("Fetch"), {"topic": name}
        if version >= 13:
            (found,) = both.ask("Metadata", 12, topics=[{"name": name}], **NO_CREATION)["topics"]
            topic = {"topic_id": found.get("topic_id", (self.ids or [None])[0])}
        offset = both.sometimes(0, 1, 2, 3, 5, 8, 1000, -1, share=0.4)
        read = {"partition": self.some_index(), "fetch_offset": offset}
        read |= {"partition_max_bytes": 2**20, **self._leader_epoch(version >= 9)}
        both.ask(
            *("Fetch", version, both.user()),
            topics=[topic | {"partitions": [read]}],
            isolation_level=both.random.choice((0, 1)),
            min_bytes=1,
        )

    def _leader_epoch(self, has_field):
        return {"current_leader_epoch": self.both.sometimes(-1, 0, share=0.5)} if has_field else {}

    def list_offsets(self):
        both, name = self.both, self.some_topic()
        version = both.version("ListOffsets")
        user, times = both.user(), [-1, -1, -2, -3, -4, -9]
        if name not in self.untimed and (user == "root" or not name.startswith("w-")):
            times += [0, *(both.now_ms - each for each in (9, 5, 0, -5))]
        asked = {"partition_index": self.some_index(), "timestamp": both.random.choice(times)}
        both.ask(
            *("ListOffsets", version, user),
            replica_id=-1,
            topics=[{"name": name, "partitions": [asked | self._leader_epoch(version >= 4)]}],
            **({"isolation_level": both.random.choice((0, 1))} if version >= 2 else {}),
        )

    def end_of_epoch(self):
        both = self.both
        asked = {
            "partition": self.some_index(),
            "leader_epoch": 0,
        }
        both.ask(
            *("OffsetForLeaderEpoch", both.version("OffsetForLeaderEpoch"), both.user()),
            topics=[{"topic": self.some_topic(), "partitions": [asked | self._leader_epoch(True)]}],
        )

    def delete_records(self):
        both = self.both
        asked = {"partition_index": self.some_index()}
        asked["offset"] = both.random.choice((0, 1, 1, 2, 3, -1, -2, 1000))
        name = self.some_topic()
        # Inside an open transaction, Kafka's stable offset stays below the first one for a while.
        if self._has_open_transaction(name, asked["partition_index"]):
            return
        both.ask(
            *("DeleteRecords", both.version("DeleteRecords"), both.user()),
            topics=[{"name": name, "partitions": [asked]}],
            timeout_ms=60_000,
        )

    def _has_open_transaction(self, name, index):
        asked = {"topics": [{"name": name, "partition_indexes": [index]}]}
        (topic,) = self.both.theirs.ask("root", "DescribeProducers", 0, asked)["topics"]
        producers = topic["partitions"][0].get("active_producers", ())
        return any(each["current_txn_start_offset"] >= 0 for each in producers)

    def ask_about_replicas(self):
        both = self.both
        user = "root" if differs("Cluster-level requests need no permission") else both.user()
        topics = [{"topic": self.some_topic(), "partitions": [self.some_index()]}]
        both.ask("DescribeLogDirs", both.version("DescribeLogDirs"), user, topics=topics)
        version = both.version("ElectLeaders")
        both.ask("ElectLeaders", version, user, topic_partitions=topics, timeout_ms=60_000)
        both.ask("ListPartitionReassignments", 0, user, topics=None, timeout_ms=60_000)
        both.ask("DescribeCluster", both.version("DescribeCluster"), both.user())


NO_CREATION = {"allow_auto_topic_creation": False}
