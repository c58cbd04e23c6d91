"""Patroni keeps a PostgreSQL alive on a cluster of ours, while servers of both die."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate import Access, Client, Permission
from quorate.local_cluster import LocalCluster

from .patroni import HOW_TO_GET, KEYS, PATIENCE_SECONDS, Member, binaries, hand_over, place, until

pytestmark = [pytest.mark.soak, pytest.mark.system, pytest.mark.timeout(1800)]


@pytest.fixture
def ours(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three nodes of ours, which let Patroni into its own keys only."""
    cluster = LocalCluster(tmp_path / "cluster", 3, 0, 0)
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        with Client(cluster.url) as client:
            accounts = client.accounts
            accounts.add_user("root", "secret")
            accounts.grant_role("root", "root")
            accounts.add_user("patroni", "secret")
            accounts.add_role("patroni")
            accounts.grant_permission("patroni", Permission.on_prefix(KEYS, Access.READ_WRITE))
            accounts.grant_role("patroni", "patroni")
            accounts.enable()
        yield cluster
    finally:
        for node in cluster.nodes:
            node.kill()


@pytest.fixture
def members(ours: LocalCluster) -> Iterator[tuple[Member, Member]]:
    """A primary and its replica."""
    if binaries() is None:
        pytest.skip(HOW_TO_GET)
    with place() as home:
        first, second = (
            Member(home, name, [node.etcd for node in ours.nodes]) for name in ("first", "second")
        )
        try:
            first.start()
            until(lambda: first.leads, first)
            second.start()
            until(lambda: second.follows, second)
            yield first, second
        finally:
            first.kill()
            second.kill()


def test_a_replica_takes_over_whoever_dies(
    ours: LocalCluster, members: tuple[Member, Member]
) -> None:
    first, second = members
    assert first.query("CREATE TABLE kept (row integer)") == "CREATE TABLE"
    hand_over(first, second, 1)
    first.start()
    until(lambda: first.follows, first)

    # Without our leader the primary goes on as it was.
    timeline = second.status()["timeline"]
    leader = asyncio.run(ours.ready())
    leader.kill()
    killed = time.time()
    until(lambda: second.status().get("dcs_last_seen", 0) > killed + 2, second)
    assert (second.leads, second.status()["timeline"]) == (True, timeline)
    leader.start()
    assert asyncio.run(leader.wait_until_up(PATIENCE_SECONDS))

    asyncio.run(ours.ready()).kill()
    hand_over(second, first, 2)
