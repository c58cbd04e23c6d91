"""Every engine fulfils the same contract."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import ClassVar
from urllib.parse import urlsplit

import pytest
from tests.gateways.zookeeper.ensembles import Nodes
from tests.shared_servers import SharedServers

from quorate.embedded import FileStore
from quorate.engines.cluster import ClusterStore
from quorate.engines.etcd import EtcdStore
from quorate.engines.memory import MemoryStore
from quorate.engines.postgresql import PostgreSqlStore
from quorate.engines.zookeeper import ZooKeeperStore
from quorate.store import Store
from quorate.testing.contract import StoreContract

from .etcd_servers import NO_OLDEST, OLDEST, EtcdServers, newest, program
from .postgresql_servers import NewestPostgreSql, OldestPostgreSql, url_of
from .zookeeper_servers import HOW_TO_GET, TICK_MILLISECONDS, ZooKeeperServers, installed


class TestMemory(StoreContract):
    @asynccontextmanager
    async def open(self) -> AsyncIterator[Store]:
        store = MemoryStore()
        yield store
        await store.close()


class TestFile(StoreContract):
    directory: ClassVar[Path]

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _directory(cls, tmp_path_factory: pytest.TempPathFactory) -> None:
        cls.directory = tmp_path_factory.mktemp("store")

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Store]:
        store = FileStore(str(self.directory), timeout=10)
        yield store
        await store.close()


@pytest.mark.system
class TestCluster(StoreContract):
    addresses: ClassVar[list[str]]

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _addresses(cls, shared_servers: SharedServers) -> None:
        cls.addresses = [node.address for node in shared_servers.nodes().nodes]

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Store]:
        store = ClusterStore(self.addresses)
        yield store
        await store.close()


@pytest.mark.peer
@pytest.mark.system
class TestPostgreSql(StoreContract):
    url: ClassVar[str]
    pooled: ClassVar = False

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _url(cls, shared_servers: SharedServers) -> None:
        cls.url = shared_servers.postgresql_store(pooled=cls.pooled)

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Store]:
        store = PostgreSqlStore(self.url)
        try:
            yield store
        finally:
            await store.close()


@pytest.mark.slow
class TestPgBouncer(TestPostgreSql):
    pooled = True


@pytest.mark.soak
class TestPostgreSql14(TestPostgreSql):
    kind: ClassVar = OldestPostgreSql

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _url(cls) -> Iterator[None]:
        if not cls.kind.programs.exists():
            pytest.skip("this version of PostgreSQL is not installed: make peers")
        server = cls.kind()
        try:
            server.start()
            cls.url = url_of(server)
            yield
        finally:
            server.remove()


class TestPostgreSql18(TestPostgreSql14):
    kind = NewestPostgreSql


@pytest.mark.peer
@pytest.mark.system
class TestEtcd(StoreContract):
    addresses: ClassVar[list[str]]

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _addresses(cls, shared_servers: SharedServers) -> None:
        cls.addresses = [shared_servers.etcd().removeprefix("etcd://")]

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Store]:
        store = EtcdStore(self.addresses)
        yield store
        await store.close()


@pytest.mark.soak
class TestThreeEtcds(TestEtcd):
    program: ClassVar = newest()

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _addresses(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
        with EtcdServers(tmp_path_factory.mktemp("etcd"), program=cls.program) as servers:
            cls.addresses = servers.addresses
            yield


@pytest.mark.soak
class TestEtcd351(TestThreeEtcds):
    program = program()


@pytest.mark.soak
@pytest.mark.skipif(not OLDEST.exists(), reason=NO_OLDEST)
class TestEtcd34(TestThreeEtcds):
    program = OLDEST


@pytest.mark.system
class TestZooKeeperGateway(StoreContract):
    """The engine for ZooKeeper, on a node of ours."""

    addresses: ClassVar[list[str]]

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _addresses(cls, shared_servers: SharedServers) -> None:
        cls.addresses = [urlsplit(shared_servers.zookeeper_gateway()).netloc]

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Store]:
        store = ZooKeeperStore(self.addresses, "/quorate")
        try:
            yield store
        finally:
            await store.close()


@pytest.mark.soak
class TestThreeZooKeeperGateways(TestZooKeeperGateway):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _addresses(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
        with Nodes(tmp_path_factory.mktemp("nodes"), 3, TICK_MILLISECONDS) as nodes:
            cls.addresses = nodes.addresses
            yield


@pytest.mark.skipif(not installed(), reason=HOW_TO_GET)
class TestZooKeeper(TestZooKeeperGateway):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _addresses(cls, shared_servers: SharedServers) -> None:
        cls.addresses = [urlsplit(shared_servers.zookeeper()).netloc]


@pytest.mark.soak
class TestThreeZooKeepers(TestZooKeeper):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _addresses(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
        with ZooKeeperServers(tmp_path_factory.mktemp("zookeeper")) as servers:
            cls.addresses = servers.addresses
            yield
