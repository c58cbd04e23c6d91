"""Shows a node that this client is not frozen, while the node holds something for it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from quorate.engines.cluster.node_link import Make
from quorate.engines.cluster.pool import NodePool, OneNode, Retry
from quorate.runtime.connections.silences import SIGN_SECONDS


def show_life(pool: NodePool, address: str, make: Make) -> Callable[[], object]:
    """Send a node a request again and again, until the result is called or the pool is closed."""

    async def repeat() -> None:
        while True:
            await asyncio.sleep(SIGN_SECONDS)
            # The answer may be behind much data. Who uses what the node holds learns of its loss.
            pool.submit(OneNode(address), make, lambda _: None, retry=Retry.READ)

    return pool.scope.spawn(repeat(), "signs-of-life").cancel
