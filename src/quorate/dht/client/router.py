"""Sends a client's map requests to the nodes: to the key's first owner, or else to any node."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from quorate.dht.client.drop_fence import DropFence
from quorate.dht.client.routes import Make, Routes, key_in, retry_of
from quorate.dht.requests import AskMaps, FencedWrite, MapResponse, MapsStatus, ScanKeys
from quorate.engines.cluster.direct_line import OpenLine
from quorate.engines.cluster.pool import AnyNode, NodePool, OnDoubt, OneNode
from quorate.engines.cluster.routes import AnyQueue
from quorate.errors import QuorateError
from quorate.kv.requests import AskMembers, AskRing
from quorate.protocol.placement import decode_view
from quorate.runtime.concurrency.tasks import TaskScope, result_of
from quorate.runtime.ports import Clock, Randomness

ROUTES_SECONDS: Final = 30.0
"""How often a client asks for the placement of the keys."""
UNKNOWN_SECONDS: Final = 1.0
"""How often it asks while it knows none: a new cluster has no placement yet."""

Done = Callable[["MapResponse | QuorateError"], None]
"""Gets the answer, or the error to raise."""


class Router(Protocol):
    """Gets requests about maps answered."""

    randomness: Randomness
    clock: Clock
    scope: TaskScope
    """For background tasks, which end when the router is closed."""
    timeout: float
    """How long a call may take, in seconds."""

    def submit(self, make: Make, done: Done, until: float = 0.0, on_doubt: OnDoubt = None) -> None:
        """Send a request; `done` gets the answer or the error. It starts no task.

        `until` is the deadline by the loop's clock, if the call has begun earlier. `on_doubt` is
        called before a write is sent again whose last try may have taken effect, or still may.
        """

    def deadline(self) -> float:
        """Return the `until` of a call that begins now, for one that has several requests."""
        return asyncio.get_running_loop().time() + self.timeout

    async def ask(self, make: Make, until: float = 0.0, on_doubt: OnDoubt = None) -> MapResponse:
        """Return the answer. Raises the nodes' refusals, Unavailable, and OutcomeUnknown."""
        answer: MapResponse | QuorateError = await result_of(
            partial(self.submit, make, until=until, on_doubt=on_doubt)
        )
        if isinstance(answer, QuorateError):
            raise answer
        return answer

    async def partitions(self) -> int:
        """Return the number of partitions."""

    def is_moving(self) -> bool:
        """Return whether a request or its answer is on a slow way, and advances."""
        return False

    def nodes(self) -> Sequence[str]:
        """Return the known addresses of the nodes."""

    async def ask_node(self, address: str, make: Make) -> MapResponse:
        """Return one node's answer. Raises its refusal, and Unavailable."""

    async def ask_all(self, make: Make) -> dict[str, MapResponse | QuorateError]:
        """Return the answer or the error of each node, by address."""

    async def close(self) -> None:
        """Stop all calls."""


class NodeRouter(Router):
    """Sends requests to the nodes of a cluster, one after the other until one succeeds."""

    ANSWERS: Final = MapResponse

    def __init__(self, pool: NodePool) -> None:
        self._pool = pool
        self.scope = pool.scope
        self.timeout = pool.timeout
        self.randomness = pool.randomness
        self.clock = pool.clock
        self._now = asyncio.get_running_loop().time
        self._routes = Routes()
        self._routes_until = 0.0
        self._partitions = 0
        self._fence = DropFence(pool)

    def submit(self, make: Make, done: Done, until: float = 0.0, on_doubt: OnDoubt = None) -> None:
        """Send a request; `done` gets the answer or the error."""
        now = self._now()
        if now >= self._routes_until:
            self._routes_until = now + UNKNOWN_SECONDS
            self.scope.clean_up(self._find_routes(), "map-routes")
        request = make(0)
        first = self._routes.address_of(key_in(request))
        route = AnyQueue() if isinstance(request, ScanKeys) else AnyNode(first)
        if isinstance(request, FencedWrite):
            self._fence.submit(route, make, done, until or now + self.timeout, on_doubt)
        else:
            retry = retry_of(request)
            self._pool.submit(route, make, done, retry=retry, until=until, on_doubt=on_doubt)

    def take_line(self, encoded_key: bytes) -> OpenLine | None:
        """Return the direct line to a key's first owner, if it is free. Any thread may call it."""
        if time.monotonic() >= self._routes_until:  # only `submit` asks for new routes
            return None
        return self._pool.take_line(self._routes.address_of(encoded_key))

    @property
    def epoch(self) -> int:
        """The epoch that a write has to name: see `DropFence`."""
        return self._fence.epoch

    async def partitions(self) -> int:
        """Return the number of partitions."""
        if not self._partitions:
            answer = await self.ask(AskMaps)
            assert isinstance(answer, MapsStatus)
            self._partitions = answer.partitions
        return self._partitions

    def is_moving(self) -> bool:
        """Return whether a request or its answer is on a slow way, and advances."""
        return self._pool.is_moving()

    def nodes(self) -> Sequence[str]:
        """Return the known addresses of the nodes."""
        return self._pool.nodes.members

    async def ask_node(self, address: str, make: Make) -> MapResponse:
        """Return one node's answer. Raises its refusal, and Unavailable."""
        answer: MapResponse = await self._pool.call(OneNode(address), make)
        return answer

    async def ask_all(self, make: Make) -> dict[str, MapResponse | QuorateError]:
        """Return the answer or the error of each node, by address."""
        return await self._pool.call_all(make, retry=retry_of(make(0)))

    async def close(self) -> None:
        """Stop all calls, and close the connections."""
        await self._pool.close()

    async def _find_routes(self) -> None:
        """Ask a node for the placement of the keys. Without it, calls go to any node."""
        with suppress(QuorateError):
            ring = await self._pool.call(AnyNode(), AskRing)
            members = await self._pool.call(AnyNode(), AskMembers)
            if ring.view:
                view = decode_view(ring.view)
                self._routes.learn(view, members.members)
                self._fence.epoch = view.epoch
                self._routes_until = self._now() + ROUTES_SECONDS
