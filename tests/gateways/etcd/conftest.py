"""One etcd and one cluster of ours that speaks its API, for all tests of a process."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.engines.etcd_servers import EtcdServers

from quorate.local_cluster import START_SECONDS, LocalCluster

from .programs import HOW_TO_GET, Ctl, programs


@pytest.fixture(scope="session")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a real etcd."""
    with EtcdServers(tmp_path_factory.mktemp("etcd"), count=1) as servers:
        asyncio.run(servers.ready())
        yield servers.addresses[0]


@pytest.fixture(scope="session")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address at which one node of ours, alone, speaks etcd's API."""
    yield from serving(LocalCluster(tmp_path_factory.mktemp("single") / "cluster", 1, 0, 0))


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three nodes of ours that speak etcd's API."""
    started = LocalCluster(tmp_path_factory.mktemp("three") / "cluster", 3, 0, 0)
    for _ in serving(started):
        yield started


@pytest.fixture(scope="module", params=["3.5", pytest.param("3.4", marks=pytest.mark.soak)])
def binary(request: pytest.FixtureRequest) -> Path:
    found = programs().get(request.param)
    if found is None:
        pytest.skip(HOW_TO_GET)
    return found


@pytest.fixture(scope="module")
def pair(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Ctl, Ctl]]:
    """An etcd and a node of ours for the tests of a module, which do the same to both."""
    yield from pair_in(tmp_path_factory.mktemp("pair"), binary)


@pytest.fixture
def fresh_pair(binary: Path, tmp_path: Path) -> Iterator[tuple[Ctl, Ctl]]:
    """The same for a test that needs empty stores."""
    yield from pair_in(tmp_path, binary)


def pair_in(directory: Path, binary: Path) -> Iterator[tuple[Ctl, Ctl]]:
    cluster = LocalCluster(directory / "ours", 1, 0, 0)
    (directory / "theirs").mkdir()
    with EtcdServers(directory / "theirs", count=1) as servers:
        cluster.start()
        try:
            asyncio.run(servers.ready())
            asyncio.run(cluster.ready())
            yield Ctl(binary, servers.addresses[0]), Ctl(binary, cluster.nodes[0].etcd)
        finally:
            cluster.stop()


def serving(cluster: LocalCluster) -> Iterator[str]:
    """Start a cluster; yield where its first node speaks etcd's API, and end it then."""
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        for node in cluster.nodes:
            assert asyncio.run(node.wait_until_up(START_SECONDS))
        yield cluster.nodes[0].etcd
    finally:
        for node in cluster.nodes:
            node.kill()
