"""What a node knows of the other members: which are up, and what their releases support."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Final, Protocol

from quorate.runtime.concurrency.tasks import wait_for_one

CHECKS: Final = 4
"""How often within its patience a wait for an answer looks at the link."""


class IsMoving(Protocol):
    """Tells whether the data link with a node, or the recovery link, is full and advances."""

    def __call__(self, node_id: int, *, for_recovery: bool = False) -> bool:
        """Either direction counts."""


def _never(node_id: int, *, for_recovery: bool = False) -> bool:
    del node_id, for_recovery
    return False


class Peers:
    """The members as one node sees them. `versions` are those of its own services."""

    def __init__(self, node: int, versions: Mapping[str, int]) -> None:
        self._node = node
        self._versions: dict[int, Mapping[str, int]] = {node: versions}
        self.is_linked: Callable[[int], bool] = lambda _: False
        """Returns whether the link to another node is open. That of a frozen node is."""
        self.is_suspected: Callable[[int], bool] = lambda _: False
        """Returns whether gossip finds that a node does not answer."""
        self.is_moving: IsMoving = _never
        self.round_trip: Callable[[int], float] = lambda _: 0.0
        """Returns the seconds that a small message to a node and its answer take; 0 if unknown."""
        self._denying: set[int] = set()

    async def bulk_answer[Answer](
        self, node: int, answer: asyncio.Future[Answer], seconds: float
    ) -> Answer | None:
        """Wait for an answer on the recovery link. Return None once that is still for `seconds`."""
        still = 0
        while still < CHECKS and not answer.done():
            await wait_for_one((seconds + self.round_trip(node)) / CHECKS, answer)
            still = 0 if self.is_moving(node, for_recovery=True) else still + 1
        return answer.result() if answer.done() else None

    def denied(self, node: int) -> None:
        """Note that a node does not count this one as a member of its cluster."""
        self._denying.add(node)

    def confirmed(self) -> None:
        """Note that this node has all that the store has committed, and so is a member."""
        self._denying.clear()

    def is_disowned(self) -> bool:
        """Return whether a node's last word was that this one is no member."""
        return bool(self._denying)

    def met(self, node: int, versions: Mapping[str, int]) -> None:
        """Note the versions that a node sent in its handshake."""
        self._versions[node] = versions
        self._denying.discard(node)

    def is_alive(self, node: int) -> bool:
        """Return whether a node is worth giving new copies to."""
        return node == self._node or (self.is_linked(node) and not self.is_suspected(node))

    def is_silent(self, node: int) -> bool:
        """Return whether a node has stopped answering without closing its connections."""
        return self.is_linked(node) and self.is_suspected(node)

    def version(self, node: int, service: str) -> int | None:
        """Return a node's version of a service: 0 if it has none, None if it was not met yet."""
        versions = self._versions.get(node)
        return None if versions is None else versions.get(service, 0)

    def older(self, nodes: Iterable[int], service: str, version: int) -> list[int]:
        """Return those of the nodes that are known to lack a version of a service."""
        known = ((node, self.version(node, service)) for node in nodes)
        return [node for node, found in known if found is not None and found < version]
