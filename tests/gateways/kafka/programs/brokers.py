"""Three brokers behind one interface: our nodes, or real Kafka's.

With `QUORATE_TEST_BROKERS=kafka`, the tests of this directory judge real Kafka in the place of our
nodes. That tells whether a failure is the fault of a test.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import contextmanager

from tests.engines.kafka_servers import KafkaServers

from quorate.local_cluster import LocalCluster

STAND_IN = os.environ.get("QUORATE_TEST_BROKERS", "")


class Nodes:
    """Our nodes, each with the gateway. They have the methods of `KafkaServers`."""

    def __init__(self, directory):
        self._cluster = LocalCluster(directory, 3, 0, gateways={"kafka": 0})
        self.addresses = [node.gateways["kafka"] for node in self._cluster.nodes]

    def start(self, server):
        self._cluster.nodes[server].start()

    def kill(self, server):
        self._cluster.nodes[server].kill()

    async def ready(self):
        await self._cluster.ready()


class Brokers:
    """What the tests do to brokers of either kind."""

    def __init__(self, servers):
        self._servers = servers
        self.bootstrap = ",".join(servers.addresses)

    def kill(self, address):
        """End the broker at an address with SIGKILL."""
        self._servers.kill(self._servers.addresses.index(address))

    def start(self, address):
        """Start a broker again."""
        self._servers.start(self._servers.addresses.index(address))
        asyncio.run(self._servers.ready())


@contextmanager
def brokers_under_test(directory):
    servers = {"": Nodes, "kafka": KafkaServers}[STAND_IN](directory)
    try:
        for server in range(3):
            servers.start(server)
        asyncio.run(servers.ready())
        yield Brokers(servers)
    finally:
        for server in range(3):
            servers.kill(server)
