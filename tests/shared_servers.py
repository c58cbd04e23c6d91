"""Servers that no test harms, started once for all processes of a test run.

The first test that wants a kind of server starts it; a lock file makes the others wait. Each test
uses keys of its own, so that many can share a server. The process that began the run ends them.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit
from uuid import uuid4

import pytest
from tests.engines.etcd_servers import EtcdServers
from tests.engines.servers import Servers
from tests.engines.zookeeper_servers import TICK_MILLISECONDS, ZooKeeperServers
from tests.files.objects.servers import Hdfs, Minio
from tests.gateways.zookeeper.ensembles import Nodes
from tests.harness import leftovers, selection, stalls
from tests.transactions.databases.servers import (
    HOW_TO_GET,
    MariaDb,
    PgBouncer,
    PostgreSql,
    Server,
    is_installed,
)
from tests.waiting import has_ended, until

from quorate.local_cluster import START_SECONDS, LocalCluster

Started = tuple[str, list[subprocess.Popen[bytes]]]
"""The URL for clients, and the processes behind it."""
OUR_OWN = ("cluster", "kafka", "zookeeper-gateway")
"""The servers that are nodes of ours."""


class SharedServers:
    """Starts each kind of server at most once; every call returns the URL for clients."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def cluster(self) -> str:
        """Three nodes, each of which speaks etcd's API as well."""
        return self._once("cluster", _start_cluster)

    def nodes(self) -> LocalCluster:
        """The nodes of `cluster`: where they listen, and their directories."""
        self.cluster()
        return LocalCluster(self._directory / "cluster/nodes", 3, 0, 0)

    def kafka(self) -> list[str]:
        """One node: its URL, and its address for Kafka's clients."""
        return self._once("kafka", _start_kafka).split()

    def zookeeper_gateway(self) -> str:
        """One node of ours: the URL of the engine for ZooKeeper on its gateway."""
        return self._once("zookeeper-gateway", _start_zookeeper_gateway)

    def etcd(self) -> str:
        """One etcd."""
        return self._once("etcd", lambda home: _start(EtcdServers(home, count=1)))

    def zookeeper(self) -> str:
        """One ZooKeeper."""
        return self._once("zookeeper", lambda home: _start(ZooKeeperServers(home, count=1)))

    def postgresql(self) -> str:
        """One PostgreSQL: the part of its URL after the driver."""
        return self._once("postgresql", _start_database(PostgreSql))

    def pgbouncer(self) -> str:
        """A PgBouncer in transaction mode before `postgresql`: the part after the driver."""
        port = urlsplit(f"//{self.postgresql()}").port
        return self._once("pgbouncer", _start_database(partial(PgBouncer, port)))

    def postgresql_store(self, *, pooled: bool = False) -> str:
        """The URL of a new store in `postgresql`, directly or through `pgbouncer`."""
        if not is_installed():
            pytest.skip(HOW_TO_GET)
        address = self.pgbouncer() if pooled else self.postgresql()
        return f"postgresql://{address}?schema=store_{uuid4().hex}"

    def minio(self) -> str:
        """One MinIO with a bucket: its endpoint."""
        if not Minio.program.exists():
            pytest.skip("MinIO is not installed: run `make peers`")
        return self._once("minio", _start_database(Minio))

    def hdfs(self) -> str:
        """One HDFS: the address of its name node."""
        if not Hdfs.jars.exists():
            pytest.skip("HDFS is not installed: run `make peers`")
        return self._once("hdfs", _start_database(Hdfs))

    def mariadb(self) -> str:
        """One MariaDB: the part of its URL after the driver."""
        return self._once("mariadb", _start_database(MariaDb))

    def _once(self, name: str, start: Callable[[Path], Started]) -> str:
        if name not in OUR_OWN:
            selection.require_peer_mark(f"the server {name}")
        home = self._directory / name
        home.mkdir(parents=True, exist_ok=True)
        with (home / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            address = home / "url"
            if not address.exists():
                with stalls.blamed_on(f"the shared server {name}"):
                    url, processes = start(home)
                leftovers.keep(each.pid for each in processes)
                for process in processes:
                    process.returncode = 0  # they outlive this process, and Python would warn
                (home / "processes").write_text(" ".join(str(each.pid) for each in processes))
                address.write_text(url)
            return address.read_text()


def _start_cluster(home: Path) -> Started:
    cluster = LocalCluster(home / "nodes", 3, 0, 0)
    for node in cluster.nodes:
        # A parent of 0: the process that starts them may end while others still test.
        node.start("--parent", "0")
    asyncio.run(cluster.ready())
    for node in cluster.nodes:
        assert asyncio.run(node.wait_until_up(START_SECONDS))
    return cluster.url, [node.process for node in cluster.nodes if node.process]


def _start_kafka(home: Path) -> Started:
    cluster = LocalCluster(home / "nodes", 1, 0, gateways={"kafka": 0})
    (node,) = cluster.nodes
    node.start("--parent", "0")
    asyncio.run(cluster.ready())
    assert node.process is not None
    return f"{cluster.url} {node.gateways['kafka']}", [node.process]


def _start_zookeeper_gateway(home: Path) -> Started:
    nodes = Nodes(home / "nodes", 1)
    (node,) = nodes.cluster.nodes
    node.start("--parent", "0", "--zookeeper-tick-ms", str(TICK_MILLISECONDS))
    nodes.ready()
    assert node.process is not None
    return f"zookeeper://{nodes.hosts}/quorate", [node.process]


def _start_database(kind: Callable[[], Server]) -> Callable[[Path], Started]:
    def start(home: Path) -> Started:
        server = kind()
        server.start()
        assert server.process is not None
        (home / "outside").write_text(str(server.directory))
        (home / "signal").write_text(str(int(server.end_signal)))
        return server.address, [server.process]

    return start


def _start(servers: Servers) -> Started:
    servers.start_all()
    asyncio.run(servers.ready())
    return servers.url, servers.processes


def shared_by(config: pytest.Config, directory: Path) -> SharedServers:
    """Return the servers of this run, whichever of its processes asks."""
    whole = directory.parent if hasattr(config, "workerinput") else directory
    return SharedServers(whole / "shared")


def _end(process: int, number: int) -> None:
    """End a process by a signal, and wait until it has ended."""

    with suppress(ProcessLookupError):
        os.kill(process, number)
        until(lambda: has_ended(process))


def end_all(directory: Path) -> None:
    """End every server that a run has started."""
    for record in directory.glob("shared/*/processes"):
        chosen = record.with_name("signal")
        number = int(chosen.read_text()) if chosen.exists() else signal.SIGKILL
        for process in map(int, record.read_text().split()):
            _end(process, number)
    for record in directory.glob("shared/*/outside"):
        shutil.rmtree(record.read_text(), ignore_errors=True)
