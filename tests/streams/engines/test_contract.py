"""Topics fulfil the same contract in memory, on our nodes and on a real Kafka."""

from __future__ import annotations

from typing import ClassVar

import pytest
from tests.conformance.cluster import Cluster
from tests.engines.kafka_servers import HOW_TO_GET, JARS, KafkaServers, SecuredKafka
from tests.gateways.kafka.wire import Wire

from quorate import AsyncClient
from quorate.testing.contract import TopicsContract


class InVirtualTime(TopicsContract):
    def run(self, main):
        self.cluster = Cluster(1)
        try:
            self.cluster.run(lambda _: main())
        finally:
            del self.cluster  # pytest keeps this object until the end of the run


class TestMemory(InVirtualTime):
    def open(self):
        return AsyncClient("memory:shared", ports=self.cluster.process.ports)


@pytest.mark.slow
class TestSimulatedCluster(InVirtualTime):
    def open(self):
        return self.cluster.client()


class OnServers(TopicsContract):
    url: ClassVar = "memory:shared"
    streams: ClassVar = ""

    def open(self):
        return AsyncClient(self.url, streams=self.streams, timeout=60)


@pytest.mark.slow
class TestCluster(OnServers):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _url(cls, shared_servers):
        cls.url = shared_servers.cluster()

    @pytest.mark.soak
    def test_the_largest_messages_fit(self) -> None:
        """On a busy machine, such a batch delays the heartbeats of nodes that others share."""
        super().test_the_largest_messages_fit()


@pytest.mark.slow
class TestGateway(OnServers):
    """The engine for Kafka, on our own node."""

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _streams(cls, shared_servers):
        with Wire(address := shared_servers.kafka()[1]):  # it waits until the gateway listens
            cls.streams = f"kafka://{address}"


@pytest.mark.soak
@pytest.mark.skipif(not JARS.exists(), reason=HOW_TO_GET)
class TestKafka(OnServers):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _streams(cls, tmp_path_factory):
        with KafkaServers(tmp_path_factory.mktemp("kafka"), 3) as kafka:
            cls.streams = kafka.url
            yield


@pytest.mark.soak
@pytest.mark.skipif(not JARS.exists(), reason=HOW_TO_GET)
class TestKafkaWithTlsAndScram(OnServers):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _streams(cls, tmp_path_factory):
        with (
            SecuredKafka(tmp_path_factory.mktemp("secured")) as kafka,
            pytest.MonkeyPatch.context() as patch,
        ):
            patch.setenv("SSL_CERT_FILE", kafka.authority)
            cls.streams = kafka.url
            yield
