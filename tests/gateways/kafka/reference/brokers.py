"""One Kafka broker and one node of ours, with the same users and rights.

`root` may do everything. What `ann` may do with a topic, a group or a transactional id follows from
the beginning of its name: `rw-`, `r-`, `w-`, or `no-`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.engines.kafka_servers import KafkaServers
from tests.gateways.kafka.wire import Wire
from tests.waiting import until

import quorate
from quorate import Access, Permission
from quorate.local_cluster import LocalCluster

USERS = ("root", "ann")
RIGHTS = {"rw-": Access.READ_WRITE, "r-": Access.READ, "w-": Access.WRITE}
TOPIC, GROUP, TRANSACTIONAL_ID = 2, 3, 5
READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS = (
    3,
    4,
    5,
    6,
    7,
    8,
    10,
    11,
)
READING = (READ, DESCRIBE_CONFIGS)
WRITING = (WRITE, CREATE, DESCRIBE_CONFIGS)
ACLS = {
    (TOPIC, "r-"): READING,
    (TOPIC, "w-"): WRITING,
    (TOPIC, "rw-"): {*READING, *WRITING, DELETE, ALTER, ALTER_CONFIGS},
    (GROUP, "r-"): (DESCRIBE,),
    (GROUP, "rw-"): (READ, DELETE),
    (TRANSACTIONAL_ID, "r-"): (DESCRIBE,),
    (TRANSACTIONAL_ID, "w-"): (WRITE,),
    (TRANSACTIONAL_ID, "rw-"): (WRITE,),
}
"""Kafka's names for the rights that docs/how-to/kafka.md describes."""
PREFIXED, ALLOW = 4, 3
LOGINS = " ".join(f'user_{name}="{name}"' for name in USERS)
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:root;User:ANONYMOUS",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.client.plain.sasl.jaas.config": (
        f"org.apache.kafka.common.security.plain.PlainLoginModule required {LOGINS};"
    ),
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "group.coordinator.append.linger.ms": 0,
    "group.min.session.timeout.ms": 1000,
    "log.retention.ms": -1,
    # The times at which retention and compaction work would differ.
    "log.cleaner.backoff.ms": 2**40,
    "log.initial.task.delay.ms": 2**40,
}


def connect(address: str, user: str) -> Wire:
    wire = Wire(address)
    assert wire.log_in("PLAIN", f"\0{user}\0{user}") == 0
    return wire


@contextmanager
def real_kafka(directory: Path) -> Iterator[str]:
    with KafkaServers(directory, 1, security="SASL_PLAINTEXT", settings=SETTINGS) as servers:
        (address,) = servers.addresses
        ann = {"principal": "User:ann", "host": "*", "permission_type": ALLOW}
        creations = [
            {"resource_type": kind, "resource_name": prefix, "operation": operation}
            | {"resource_pattern_type": PREFIXED, **ann}
            for (kind, prefix), operations in ACLS.items()
            for operation in operations
        ]
        with connect(address, "root") as wire:
            created = wire.ask("CreateAcls", 3, creations=creations)
            assert not any(each.error_code for each in created.results)
            # The first such request creates the coordinator's topic.
            until(lambda: not wire.ask("FindCoordinator", 2, key="a", key_type=0).error_code)
            until(lambda: not wire.ask("FindCoordinator", 2, key="a", key_type=1).error_code)
        yield address


@contextmanager
def our_node(directory: Path) -> Iterator[str]:
    cluster = LocalCluster(directory, 1, 0, gateways={"kafka": 0})
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        with quorate.Client(cluster.url) as client:
            accounts = client.accounts
            for user in USERS:
                accounts.add_user(user, user)
                accounts.add_role(user)
                accounts.grant_role(user, user)
            for kind in ("topics/", "quorate.consumers/", "quorate.producers/"):
                for prefix, access in RIGHTS.items():
                    accounts.grant_permission("ann", Permission.on_prefix(kind + prefix, access))
            accounts.enable()
        yield cluster.nodes[0].gateways["kafka"]
    finally:
        cluster.nodes[0].kill()
