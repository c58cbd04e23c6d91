"""Servers of ZooKeeper's protocol behind one interface: our nodes, or real ZooKeepers.

With `QUORATE_TEST_ENSEMBLE=debian` or `3.9`, the tests of this directory judge real ZooKeepers in
the place of our nodes. That tells whether a failure is the fault of a test.
"""

from __future__ import annotations

import os
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from tests.engines.zookeeper_servers import JARS, ZooKeeperServers
from tests.gateways.zookeeper.raw_client import PROBE_SECONDS, Connection, Op, Session, four_letters
from tests.waiting import until

from quorate.local_cluster import LocalCluster

TICK_MS = 2000
STAND_IN = os.environ.get("QUORATE_TEST_ENSEMBLE", "")


class Ensemble:
    """Servers by their numbers; `with` runs all of them."""

    addresses: list[str]
    is_3_8 = False

    def start(self, server):
        """Start a server, or restart it."""
        raise NotImplementedError

    def kill(self, server):
        """End a server with SIGKILL."""
        raise NotImplementedError

    def is_running(self, server):
        raise NotImplementedError

    @property
    def servers(self):
        return range(len(self.addresses))

    @property
    def hosts(self):
        """The connection string."""
        return ",".join(self.addresses)

    def start_all(self):
        """Start the servers that are down, and wait until all serve."""
        for server in self.servers:
            if not self.is_running(server):
                self.start(server)
        self.ready()

    def kill_all(self):
        for server in self.servers:
            self.kill(server)

    def ready(self):
        """Wait until each running server grants a session."""
        for server in filter(self.is_running, self.servers):
            until(lambda server=server: self._serves(server))

    def leader(self):
        """Wait for a leader, and return its number."""
        found = []

        def is_elected():
            modes = [four_letters(each, "srvr") for each in self.addresses]
            found[:] = [server for server in self.servers if "Mode: leader" in modes[server]]
            return len(found) == 1

        until(is_elected)
        return found[0]

    def _serves(self, server):
        assert self.is_running(server), f"server {server} has ended"
        address = self.addresses[server]
        with (
            suppress(OSError),
            Connection(address, Session(30_000), 0, PROBE_SECONDS) as connection,
        ):
            return connection.call(Op.CLOSE).error == 0
        return False

    def __enter__(self):
        try:
            self.start_all()
        except BaseException:
            self.kill_all()
            raise
        return self

    def __exit__(self, *_):
        self.kill_all()


class Nodes(Ensemble):
    """Our nodes, each with the gateway."""

    def __init__(self, directory, count=3, tick_ms=TICK_MS):
        self.cluster = LocalCluster(directory, count, 0, gateways={"zookeeper": 0})
        self.addresses = [node.gateways["zookeeper"] for node in self.cluster.nodes]
        self._tick_ms = tick_ms

    def start(self, server):
        self.cluster.nodes[server].start("--zookeeper-tick-ms", str(self._tick_ms))

    def kill(self, server):
        self.cluster.nodes[server].kill()

    def is_running(self, server):
        return self.cluster.nodes[server].running


class Debian(ZooKeeperServers, Ensemble):
    """Debian's ZooKeeper 3.8, with the settings that make it behave as our defaults do."""

    is_3_8 = True
    __enter__ = Ensemble.__enter__
    start_all = Ensemble.start_all
    ready = Ensemble.ready

    def __init__(self, directory, count=3, tick_ms=TICK_MS):
        super().__init__(directory, count)
        self._tick_ms = tick_ms

    def is_running(self, server):
        process = self._processes[server]
        return process is not None and process.poll() is None

    def _command(self, server, home):
        java, *rest = super()._command(server, home)
        return [java, "-Dznode.container.checkIntervalMs=200", *rest]

    def _prepare(self, server, home):
        super()._prepare(server, home)
        with (home / "zoo.cfg").open("a") as settings:
            settings.write(f"tickTime={self._tick_ms}\nmaxSessionTimeout={20 * self._tick_ms}\n")
            settings.write("extendedTypesEnabled=true\n4lw.commands.whitelist=*\nforceSync=no\n")


def spark_home():
    """Return the directory of the package pyspark; None if it is not installed."""
    spec = find_spec("pyspark")
    return Path(spec.origin).parent if spec else None


class Newest(Debian):
    """ZooKeeper 3.9, whose server is among the jars of pyspark."""

    is_3_8 = False

    def _command(self, server, home):
        names = ("zookeeper-*", "metrics-core-*", "snappy-java-*", "commons-io-*", "netty-*")
        jars = [str(jar) for name in names for jar in (spark_home() / "jars").glob(name)]
        own = ":".join([*jars, "/usr/share/java/slf4j-api.jar"])
        return [each.replace(JARS, own) for each in super()._command(server, home)]


def ensemble_under_test(directory, count=3, tick_ms=TICK_MS):
    kinds = {"": Nodes, "debian": Debian, "3.9": Newest}
    return kinds[STAND_IN](directory, count, tick_ms)
