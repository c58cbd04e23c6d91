"""The table of commands: the module of each, which is imported when it is used, and its help."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from quorate.errors import ConfigurationError
from quorate.loading import LazyModule
from quorate.platforms.support import need_linux, need_unix

if TYPE_CHECKING:  # for the import rules
    import quorate.cli.access.auth
    import quorate.cli.access.certs
    import quorate.cli.access.role
    import quorate.cli.access.user
    import quorate.cli.backups.backup
    import quorate.cli.backups.migrate
    import quorate.cli.backups.owner
    import quorate.cli.backups.recover
    import quorate.cli.backups.snapshot
    import quorate.cli.cluster.demo
    import quorate.cli.cluster.dev
    import quorate.cli.cluster.serve
    import quorate.cli.coordinate.barrier
    import quorate.cli.coordinate.elect
    import quorate.cli.coordinate.lock
    import quorate.cli.coordinate.queue
    import quorate.cli.coordinate.registry
    import quorate.cli.coordinate.semaphore
    import quorate.cli.coordinate.transaction
    import quorate.cli.data.database
    import quorate.cli.data.files
    import quorate.cli.data.kv
    import quorate.cli.data.map
    import quorate.cli.data.mount
    import quorate.cli.data.sql
    import quorate.cli.data.topic
    import quorate.cli.data.znode
    import quorate.cli.operate.alarm
    import quorate.cli.operate.console
    import quorate.cli.operate.copies
    import quorate.cli.operate.doctor
    import quorate.cli.operate.gossip
    import quorate.cli.operate.health_check
    import quorate.cli.operate.member
    import quorate.cli.operate.monitoring
    import quorate.cli.operate.ring
    import quorate.cli.operate.status
    import quorate.cli.sorting.sort
    import quorate.cli.sorting.sort_check
    import quorate.cli.sorting.sort_generate
    import quorate.cli.tasks.task
    import quorate.cli.tasks.worker
    import quorate.cli.testing.cap
    import quorate.cli.testing.simulate  # noqa: F401  for the import rules

GROUPS: Final = {
    "Run a cluster": {
        "dev": (
            LazyModule("quorate.cli.cluster.dev"),
            "run a cluster on this machine, for development",
        ),
        "demo": (LazyModule("quorate.cli.cluster.demo"), "show a failover in 20 seconds"),
        "serve": (LazyModule("quorate.cli.cluster.serve"), "run one node"),
    },
    "Operate it": {
        "status": (LazyModule("quorate.cli.operate.status"), "show each node's role and health"),
        "health": (
            LazyModule("quorate.cli.operate.health_check"),
            "check that one node is healthy, for container probes",
        ),
        "doctor": (
            LazyModule("quorate.cli.operate.doctor"),
            "check a node's machine and settings for problems",
        ),
        "member": (
            LazyModule("quorate.cli.operate.member"),
            "add, remove, promote and drain members; transfer leadership",
        ),
        "gossip": (
            LazyModule("quorate.cli.operate.gossip"),
            "list nodes as alive, suspect, dead or left",
        ),
        "ring": (
            LazyModule("quorate.cli.operate.ring"),
            "show how map data is spread over the nodes",
        ),
        "copies": (
            LazyModule("quorate.cli.operate.copies"),
            "show or set the cluster's replication factor",
        ),
        "alarm": (LazyModule("quorate.cli.operate.alarm"), "list and clear alarms"),
        "console": (LazyModule("quorate.cli.operate.console"), "serve the console without a node"),
        "monitoring": (
            LazyModule("quorate.cli.operate.monitoring"),
            "write alerts for Prometheus and a dashboard for Grafana",
        ),
    },
    "Read and write data": {
        "kv": (LazyModule("quorate.cli.data.kv"), "get, put, delete, list and watch keys"),
        "map": (LazyModule("quorate.cli.data.map"), "read, write, save, restore and repair maps"),
        "files": (LazyModule("quorate.cli.data.files"), "list, copy, move and remove files"),
        "mount": (
            LazyModule("quorate.cli.data.mount"),
            "mount the cluster's files as a local directory",
        ),
        "sql": (LazyModule("quorate.cli.data.sql"), "run SQL on a database"),
        "database": (
            LazyModule("quorate.cli.data.database"),
            "list, load, save, check and drop databases",
        ),
        "topic": (
            LazyModule("quorate.cli.data.topic"),
            "manage topics, send and read messages, show consumer lag",
        ),
        "znode": (
            LazyModule("quorate.cli.data.znode"),
            "list, get, put and delete ZooKeeper znodes",
        ),
    },
    "Run background tasks": {
        "worker": (LazyModule("quorate.cli.tasks.worker"), "run tasks, schedules and plans"),
        "task": (
            LazyModule("quorate.cli.tasks.task"),
            "list, retry and cancel tasks; manage queues",
        ),
    },
    "Coordinate programs": {
        "lock": (LazyModule("quorate.cli.coordinate.lock"), "run a command while holding a lock"),
        "elect": (
            LazyModule("quorate.cli.coordinate.elect"),
            "run a command while this process is the leader",
        ),
        "semaphore": (
            LazyModule("quorate.cli.coordinate.semaphore"),
            "run a command, at most N at a time across all machines",
        ),
        "queue": (
            LazyModule("quorate.cli.coordinate.queue"),
            "put elements into a queue, or take them",
        ),
        "transaction": (
            LazyModule("quorate.cli.coordinate.transaction"),
            "inspect transactions, and recover those of crashed processes",
        ),
        "barrier": (
            LazyModule("quorate.cli.coordinate.barrier"),
            "close or open a barrier, or wait for it",
        ),
        "registry": (
            LazyModule("quorate.cli.coordinate.registry"),
            "list, watch or register a service's instances",
        ),
    },
    "Control access": {
        "certs": (
            LazyModule("quorate.cli.access.certs"),
            "make, renew and revoke TLS certificates",
        ),
        "auth": (LazyModule("quorate.cli.access.auth"), "require logins, or stop requiring them"),
        "user": (
            LazyModule("quorate.cli.access.user"),
            "add and delete users, set passwords and roles",
        ),
        "role": (
            LazyModule("quorate.cli.access.role"),
            "define which keys a role may read and write",
        ),
    },
    "Back up and move data": {
        "backup": (
            LazyModule("quorate.cli.backups.backup"),
            "save, check and restore backups of everything",
        ),
        "snapshot": (
            LazyModule("quorate.cli.backups.snapshot"),
            "save, check and restore only the key-value store",
        ),
        "migrate": (
            LazyModule("quorate.cli.backups.migrate"),
            "move data between engines, or import it from ZooKeeper",
        ),
        "owner": (
            LazyModule("quorate.cli.backups.owner"),
            "show whether a store is a copy, and let it take over",
        ),
        "recover": (
            LazyModule("quorate.cli.backups.recover"),
            "start a new cluster when most nodes are lost",
        ),
    },
    "Sort files": {
        "sort": (LazyModule("quorate.cli.sorting.sort"), "sort files larger than memory"),
        "sort-check": (LazyModule("quorate.cli.sorting.sort_check"), "check that a file is sorted"),
        "sort-generate": (
            LazyModule("quorate.cli.sorting.sort_generate"),
            "write test records to sort, as gensort does",
        ),
    },
    "Test": {
        "cap": (
            LazyModule("quorate.cli.testing.cap"),
            "show what still works during a network partition",
        ),
        "simulate": (
            LazyModule("quorate.cli.testing.simulate"),
            "test simulated clusters with randomized fault injection",
        ),
    },
}
"""All commands but `completion`, which reads this table."""

COMPLETION: Final = "print a completion script for your shell"
NOT_ON_WINDOWS: Final = (
    *("dev", "demo", "serve", "doctor", "recover"),
    *("sort", "sort-check", "sort-generate"),
)
"""The modules of these commands can't even be imported there."""


def refusal_of(name: str) -> str:
    """Return why a command does not run on this system, and what to do; or "" if it runs."""
    try:
        if name == "mount":
            need_linux("quorate mount", "quorate files cp")
        elif name in NOT_ON_WINDOWS:
            need_unix(f"quorate {name}")
    except ConfigurationError as error:
        return str(error)
    return ""
