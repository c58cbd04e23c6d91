"""The table of commands: the module of each, which is imported when it is used, and its help."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from quorate.errors import ConfigurationError
from quorate.loading import LazyModule
from quorate.platforms.support import need_linux, need_unix

if TYPE_CHECKING:  # for the import rules
    import quorate.cli.alarm
    import quorate.cli.auth
    import quorate.cli.backup
    import quorate.cli.barrier
    import quorate.cli.cap
    import quorate.cli.certs
    import quorate.cli.console
    import quorate.cli.copies
    import quorate.cli.database
    import quorate.cli.demo
    import quorate.cli.dev
    import quorate.cli.doctor
    import quorate.cli.elect
    import quorate.cli.files
    import quorate.cli.gossip
    import quorate.cli.health_check
    import quorate.cli.kv
    import quorate.cli.lock
    import quorate.cli.map
    import quorate.cli.member
    import quorate.cli.migrate
    import quorate.cli.monitoring
    import quorate.cli.mount
    import quorate.cli.owner
    import quorate.cli.queue
    import quorate.cli.recover
    import quorate.cli.registry
    import quorate.cli.ring
    import quorate.cli.role
    import quorate.cli.semaphore
    import quorate.cli.serve
    import quorate.cli.simulate
    import quorate.cli.snapshot
    import quorate.cli.sort
    import quorate.cli.sort_check
    import quorate.cli.sort_generate
    import quorate.cli.sql
    import quorate.cli.status
    import quorate.cli.task
    import quorate.cli.topic
    import quorate.cli.transaction
    import quorate.cli.user
    import quorate.cli.worker
    import quorate.cli.znode  # noqa: F401  for the import rules

GROUPS: Final = {
    "Run a cluster": {
        "dev": (LazyModule("quorate.cli.dev"), "run a cluster on this machine, for development"),
        "demo": (LazyModule("quorate.cli.demo"), "show a failover in 20 seconds"),
        "serve": (LazyModule("quorate.cli.serve"), "run one node"),
    },
    "Operate it": {
        "status": (LazyModule("quorate.cli.status"), "show each node's role and health"),
        "health": (
            LazyModule("quorate.cli.health_check"),
            "check that one node is healthy, for container probes",
        ),
        "doctor": (
            LazyModule("quorate.cli.doctor"),
            "check a node's machine and settings for problems",
        ),
        "member": (
            LazyModule("quorate.cli.member"),
            "add, remove, promote and drain members; transfer leadership",
        ),
        "gossip": (LazyModule("quorate.cli.gossip"), "list nodes as alive, suspect, dead or left"),
        "ring": (LazyModule("quorate.cli.ring"), "show how map data is spread over the nodes"),
        "copies": (
            LazyModule("quorate.cli.copies"),
            "show or set the cluster's replication factor",
        ),
        "alarm": (LazyModule("quorate.cli.alarm"), "list and clear alarms"),
        "console": (LazyModule("quorate.cli.console"), "serve the console without a node"),
        "monitoring": (
            LazyModule("quorate.cli.monitoring"),
            "write alerts for Prometheus and a dashboard for Grafana",
        ),
    },
    "Read and write data": {
        "kv": (LazyModule("quorate.cli.kv"), "get, put, delete, list and watch keys"),
        "map": (LazyModule("quorate.cli.map"), "read, write, save, restore and repair maps"),
        "files": (LazyModule("quorate.cli.files"), "list, copy, move and remove files"),
        "mount": (
            LazyModule("quorate.cli.mount"),
            "mount the cluster's files as a local directory",
        ),
        "sql": (LazyModule("quorate.cli.sql"), "run SQL on a database"),
        "database": (
            LazyModule("quorate.cli.database"),
            "list, load, save, check and drop databases",
        ),
        "topic": (
            LazyModule("quorate.cli.topic"),
            "manage topics, send and read messages, show consumer lag",
        ),
        "znode": (
            LazyModule("quorate.cli.znode"),
            "list, get, put and delete ZooKeeper znodes",
        ),
    },
    "Run background tasks": {
        "worker": (LazyModule("quorate.cli.worker"), "run tasks, schedules and plans"),
        "task": (LazyModule("quorate.cli.task"), "list, retry and cancel tasks; manage queues"),
    },
    "Coordinate programs": {
        "lock": (LazyModule("quorate.cli.lock"), "run a command while holding a lock"),
        "elect": (
            LazyModule("quorate.cli.elect"),
            "run a command while this process is the leader",
        ),
        "semaphore": (
            LazyModule("quorate.cli.semaphore"),
            "run a command, at most N at a time across all machines",
        ),
        "queue": (LazyModule("quorate.cli.queue"), "put elements into a queue, or take them"),
        "transaction": (
            LazyModule("quorate.cli.transaction"),
            "inspect transactions, and recover those of crashed processes",
        ),
        "barrier": (LazyModule("quorate.cli.barrier"), "close or open a barrier, or wait for it"),
        "registry": (
            LazyModule("quorate.cli.registry"),
            "list, watch or register a service's instances",
        ),
    },
    "Control access": {
        "certs": (LazyModule("quorate.cli.certs"), "make, renew and revoke TLS certificates"),
        "auth": (LazyModule("quorate.cli.auth"), "require logins, or stop requiring them"),
        "user": (LazyModule("quorate.cli.user"), "add and delete users, set passwords and roles"),
        "role": (LazyModule("quorate.cli.role"), "define which keys a role may read and write"),
    },
    "Back up and move data": {
        "backup": (
            LazyModule("quorate.cli.backup"),
            "save, check and restore backups of everything",
        ),
        "snapshot": (
            LazyModule("quorate.cli.snapshot"),
            "save, check and restore only the key-value store",
        ),
        "migrate": (
            LazyModule("quorate.cli.migrate"),
            "move data between engines, or import it from ZooKeeper",
        ),
        "owner": (
            LazyModule("quorate.cli.owner"),
            "show whether a store is a copy, and let it take over",
        ),
        "recover": (
            LazyModule("quorate.cli.recover"),
            "start a new cluster when most nodes are lost",
        ),
    },
    "Sort files": {
        "sort": (LazyModule("quorate.cli.sort"), "sort files larger than memory"),
        "sort-check": (LazyModule("quorate.cli.sort_check"), "check that a file is sorted"),
        "sort-generate": (
            LazyModule("quorate.cli.sort_generate"),
            "write test records to sort, as gensort does",
        ),
    },
    "Test": {
        "cap": (LazyModule("quorate.cli.cap"), "show what still works during a network partition"),
        "simulate": (
            LazyModule("quorate.cli.simulate"),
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
