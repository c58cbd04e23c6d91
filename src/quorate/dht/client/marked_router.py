"""Marks a client's requests, so that nodes serve them although the maps move or have moved."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from quorate.dht.client.router import Done, Router
from quorate.dht.client.routes import Make
from quorate.dht.requests import LEFT_BEHIND, DropMap, ListMaps, MapRequest, MapResponse
from quorate.engines.cluster.pool import OnDoubt
from quorate.errors import QuorateError


class MarkedRouter(Router):
    """Sets the field `move` of the requests that go through another router."""

    def __init__(self, router: Router, move: int) -> None:
        self._router = router
        self._move = move
        self.randomness = router.randomness
        self.clock = router.clock
        self.scope = router.scope
        self.timeout = router.timeout

    def _marked(self, make: Make, number: int) -> MapRequest:
        request = make(number)
        is_wanted = self._move != LEFT_BEHIND or isinstance(request, ListMaps | DropMap)
        if is_wanted and getattr(request, "move", None) == 0:
            return replace(request, move=self._move)
        return request

    def submit(self, make: Make, done: Done, until: float = 0.0, on_doubt: OnDoubt = None) -> None:
        """Send a request; `done` gets the answer or the error."""
        self._router.submit(partial(self._marked, make), done, until, on_doubt)

    async def partitions(self) -> int:
        """Return the number of partitions."""
        return await self._router.partitions()

    def is_moving(self) -> bool:
        """Return whether a request or its answer is on a slow way, and advances."""
        return self._router.is_moving()

    def nodes(self) -> Sequence[str]:
        """Return the known addresses of the nodes."""
        return self._router.nodes()

    async def ask_node(self, address: str, make: Make) -> MapResponse:
        """Return one node's answer. Raises its refusal, and Unavailable."""
        return await self._router.ask_node(address, partial(self._marked, make))

    async def ask_all(self, make: Make) -> dict[str, MapResponse | QuorateError]:
        """Return the answer or the error of each node, by address."""
        return await self._router.ask_all(partial(self._marked, make))

    async def close(self) -> None:
        """Close the other router."""
        await self._router.close()
