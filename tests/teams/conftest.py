"""A cluster that two teams share: red and blue each have a top directory and transactions."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count

import pytest
from tests.teams.teams import ROOT, Team

import quorate
from quorate.local_cluster import LocalCluster

_numbers = count()


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster(tmp_path_factory.mktemp("teams"), 3, 0, None, 0)
    cluster.start()
    try:
        with quorate.Client(cluster.url, timeout=60) as client:
            client.accounts.add_user("root", ROOT.password)
            client.accounts.grant_role("root", "root")
            client.accounts.enable()
        yield cluster
        assert all(node.running for node in cluster.nodes)
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def root(cluster: LocalCluster) -> Iterator[quorate.Client]:
    with quorate.Client(cluster.url, credentials=ROOT, timeout=60) as client:
        yield client


@pytest.fixture
def red(cluster: LocalCluster, root: quorate.Client) -> Iterator[Team]:
    with Team(f"red{next(_numbers)}", cluster, root) as team:
        yield team


@pytest.fixture
def blue(cluster: LocalCluster, root: quorate.Client) -> Iterator[Team]:
    with Team(f"blue{next(_numbers)}", cluster, root) as team:
        yield team
