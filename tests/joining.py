"""Waits until a new cluster can survive the loss of a node."""

from __future__ import annotations

import asyncio

from tests.waiting import PATIENCE_SECONDS

from quorate.local_cluster import LocalCluster, LocalNode


async def all_joined(cluster: LocalCluster) -> LocalNode:
    """Wait until every running node has applied an entry of the log, and return the leader.

    `LocalCluster.ready` only waits until late nodes answer. A node that starts empty after the
    first election can't vote until it has heard from every other node. If a test kills or pauses
    one of them before that, the remaining two of three have no majority.
    """
    await cluster.ready()
    async with asyncio.timeout(PATIENCE_SECONDS):
        for node in cluster.nodes:
            while node.running and not await _has_joined(node):  # noqa: ASYNC110  another process
                await asyncio.sleep(0.05)
    return await cluster.ready()


async def _has_joined(node: LocalNode) -> bool:
    status = await node.status()
    return status is not None and status.applied_index > 0
