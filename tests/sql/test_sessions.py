"""Nodes forget the session of a client that has not written for an hour."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster

from quorate.sql.client import database
from quorate.sql.server.applying import replica

pytestmark = pytest.mark.slow


def test_a_client_that_only_read_for_long_can_still_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "SESSION_SECONDS", 36)
    monkeypatch.setattr(replica, "TIMES_APART_MS", 6_000)
    monkeypatch.setattr(database, "SESSION_SECONDS", 12)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as one, cluster.client() as other:
            reader, writer = one.database("shop"), other.database("shop")
            await reader.execute("CREATE TABLE t(a)")
            for _ in range(20):
                await asyncio.sleep(4)  # virtual time
                await reader.execute("SELECT * FROM t")
                await writer.execute("INSERT INTO t VALUES (1)")
            await reader.execute("DELETE FROM t")

    Cluster(1).run(test)
