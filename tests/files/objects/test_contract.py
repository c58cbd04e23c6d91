"""Files fulfil the same contract wherever their names and their bytes are."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar

import pytest
from benchmarks.files.peers import GlusterFs
from tests.engines.etcd_servers import EtcdServers
from tests.files.mount_process import NEEDS_FUSE
from tests.files.objects.places import new_place, new_store
from tests.shared_servers import SharedServers

from quorate import AsyncClient
from quorate.files.objects import collector
from quorate.testing.contract import FilesContract


class Engines(FilesContract):
    names: ClassVar = "memory"
    place: ClassVar = ""
    url: ClassVar[str]
    files: ClassVar[str]

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _urls(cls, shared_servers: SharedServers, tmp_path_factory: pytest.TempPathFactory) -> None:
        directory = tmp_path_factory.mktemp("files")
        cls.files = cls.place and new_place(cls.place, shared_servers, directory)
        is_cluster = cls.names == "cluster"
        cls.url = (
            shared_servers.cluster()
            if is_cluster
            else new_store(cls.names, shared_servers, directory)
        )

    @pytest.fixture(autouse=True)
    def _eager_collector(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(collector, "START_SECONDS", 0)
        monkeypatch.setattr(collector, "POLL_SECONDS", 0.05)

    def open(self) -> AsyncClient:
        return AsyncClient(self.url, files=self.files, timeout=60)


class TestMemory(Engines):
    pass


@pytest.mark.system
class TestCluster(Engines):
    names = "cluster"


class TestMemoryAndDirectory(Engines):
    place = "directory"


@pytest.mark.peer
@pytest.mark.system
class TestPostgreSqlAndDirectory(Engines):
    names, place = "postgresql", "directory"


@pytest.mark.slow
class TestPostgreSqlAndS3(Engines):
    names, place = "postgresql", "s3"


@pytest.mark.soak
class TestPgBouncerAndS3(Engines):
    names, place = "pgbouncer", "s3"


@pytest.mark.soak
class TestPostgreSqlAndHdfs(Engines):
    names, place = "postgresql", "hdfs"


@pytest.mark.soak
class TestNodeAndS3(Engines):
    names, place = "node", "s3"


@pytest.mark.slow
class TestZooKeeperAndDirectory(Engines):
    names, place = "zookeeper", "directory"


@pytest.mark.slow
class TestEtcdAndDirectory(Engines):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _urls(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
        servers = EtcdServers(tmp_path_factory.mktemp("etcd"), count=1)
        try:
            servers.start_all()
            asyncio.run(servers.ready())
            cls.url, cls.files = servers.url, f"file:{tmp_path_factory.mktemp('files')}"
            yield
        finally:
            servers.kill_all()


@pytest.mark.soak
@pytest.mark.root
@NEEDS_FUSE
@pytest.mark.skipif(not shutil.which("glusterd"), reason="GlusterFS is not installed: make peers")
class TestPostgreSqlAndGlusterFs(Engines):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _urls(
        cls, shared_servers: SharedServers, tmp_path_factory: pytest.TempPathFactory
    ) -> Iterator[None]:
        gluster = GlusterFs(Path(tmp_path_factory.mktemp("gluster")))
        try:
            asyncio.run(gluster.open())
            cls.url, cls.files = shared_servers.postgresql_store(), f"file:{gluster.root}"
            yield
        finally:
            asyncio.run(gluster.close())
