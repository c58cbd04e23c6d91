"""Sends a client's requests about chunks to the nodes that have them, or should have them."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final, Protocol, TypeAlias

from quorate.engines.cluster.node_link import WithData
from quorate.engines.cluster.pool import AnyNode, NodePool, OneNode
from quorate.errors import InvalidRequest, Unavailable
from quorate.files.client.indexes import IndexReader
from quorate.files.client.late_nodes import LateNodes
from quorate.files.requests import (
    LOCATES,
    PIECE_BYTES,
    SERVICE,
    ChunkWritten,
    FileAnswer,
    FileRequest,
    WriteChunk,
    encode_write,
)
from quorate.kv.requests import AskMembers, AskRing, AskStatus
from quorate.protocol.placement import PlacedNode, View, decode_view, partition_of

RING_SECONDS: Final = 30.0
"""How often a client asks where new chunks belong."""
POLL_SECONDS: Final = 0.05
"""How often it asks a cluster that has no placement or members yet."""

Make: TypeAlias = Callable[[int], FileRequest]
"""Makes a request from its number."""
NODE: Final = 1
"""The id of the place of a `OnePlaceRouter`."""


class ChunkRouter(Protocol):
    """Gets requests about chunks answered."""

    timeout: float = math.inf
    """How long a request may take, in seconds."""
    copies: int = 1
    """The cluster's number of copies, as of the last `nodes_for`."""
    read_bytes: int = PIECE_BYTES
    """How much one request reads at most. None crosses a multiple of it."""
    indexes: IndexReader | None = None
    """Has the blocks of indexes that were read through this router."""

    async def nodes_for(self, file: bytes, chunk: int) -> tuple[int, ...]:
        """Return the nodes that a new chunk belongs on, then those that can take their places."""

    async def layout(self, *, fresh: bool = False) -> tuple[int, tuple[PlacedNode, ...]]:
        """Return the cluster's number of copies, and the nodes that take new chunks."""

    async def require_upgraded(self, what: str) -> None:
        """Raise InvalidRequest if a member runs a release that would undo `what`."""

    async def version_of(self, node: int, until: float) -> int:
        """Return the version of a node's service. Raises Unavailable."""

    async def ask(self, node: int, make: Make, *, until: float = 0.0) -> FileAnswer:
        """Return a node's answer. Raises its refusal, and Unavailable if it can't be reached.

        `until` is the deadline by the loop's clock, if several requests share one.
        """

    async def write(self, node: int, make: Callable[[int], WriteChunk], data: bytes) -> int:
        """Let a node write a piece. Return the number of copies that it knows, or 0.

        Raises the errors of `ask`.
        """

    def is_usable(self, node: int) -> bool:
        """Return False if the node failed a moment ago."""

    def is_silent(self, node: int) -> bool:
        """Return True if the node neither answers nor refuses, so a request would only wait."""

    def note_late(self, node: int) -> None:
        """Let a node count as silent for a while, because it was far slower than the others."""

    def is_near(self, node: int) -> bool:
        """Return False if the node is known to be on another machine."""

    @property
    def moved_at(self) -> float:
        """When a transfer that the link holds up has last advanced, by the loop's clock."""
        return -math.inf

    async def close(self) -> None:
        """Close the connections."""


class OnePlaceRouter(ChunkRouter):
    """The base of routers that have one place for all chunks, which counts as the node `NODE`."""

    async def nodes_for(self, file: bytes, chunk: int) -> tuple[int, ...]:
        """Return the only place."""
        del file, chunk
        return (NODE,)

    async def layout(self, *, fresh: bool = False) -> tuple[int, tuple[PlacedNode, ...]]:
        """Return one copy, and the only place."""
        del fresh
        return 1, (PlacedNode(NODE),)

    async def require_upgraded(self, what: str) -> None:
        """Do nothing: the place is served by this release."""

    async def version_of(self, node: int, until: float) -> int:
        """Return the version of this release."""
        del node, until
        return LOCATES


class NodeRouter(ChunkRouter):
    """Asks the nodes of a cluster. The pool must be its own: chunks would hold up other calls."""

    ANSWERS: Final = FileAnswer

    def __init__(self, pool: NodePool) -> None:
        self._pool = pool
        self.timeout = pool.timeout
        self._addresses: dict[int, str] = {}
        """The address of each node, by its id."""
        self._failed: dict[int, None] = {}
        """The nodes whose last request has failed: they may have moved."""
        self._late = LateNodes()
        self._view: View | None = None
        self._encoded_view = b""
        self._view_until = 0.0
        self._finding = asyncio.Lock()

    async def nodes_for(self, file: bytes, chunk: int) -> tuple[int, ...]:
        """Return the nodes that a new chunk belongs on, then those that can take their places."""
        view = await self._placement()
        self.copies = view.replicas
        placement = view.target or view.current
        partition = partition_of(file + chunk.to_bytes(4), view.partitions)
        row = placement.rows[partition]
        rest = [each.identifier for each in placement.nodes if each.identifier not in row]
        # Rotated, so that the load is even also where fewer or more copies are taken.
        ordered = (*_rotated(row, partition), *_rotated(rest, partition))
        zones = {each.identifier: each.zone for each in (*placement.nodes, *view.wanted)}
        usable = _across_zones([node for node in ordered if self.is_usable(node)], zones)
        return (*usable, *(node for node in ordered if node not in usable))

    async def layout(self, *, fresh: bool = False) -> tuple[int, tuple[PlacedNode, ...]]:
        """Return the cluster's number of copies, and the nodes that take new chunks."""
        if fresh:
            self._view_until = -math.inf
        view = await self._placement()
        nodes = view.wanted or (view.target or view.current).nodes
        return view.replicas, tuple(each for each in nodes if each.weight)

    async def require_upgraded(self, what: str) -> None:
        """Raise InvalidRequest if a member that answers runs a release that would undo `what`."""
        until = self._pool.deadline()
        found = await self._poll(AskMembers, lambda answer: bool(answer.members), until)

        async def is_older(address: str) -> bool:
            try:
                status = await self._pool.call(OneNode(address), AskStatus, until=until)
            except Unavailable:
                return False
            return SERVICE not in status.services

        older = await asyncio.gather(*(is_older(each.address) for each in found.members))
        if names := [each.name for each, old in zip(found.members, older, strict=True) if old]:
            raise InvalidRequest(
                f"{what} requires all nodes to run the new release: upgrade {', '.join(names)} "
                "first"
            )

    async def version_of(self, node: int, until: float) -> int:
        """Return the version of a node's service. Raises Unavailable."""
        status: Any = await self._ask(node, AskStatus, until)
        return int(status.services.get(SERVICE, 0))

    async def write(self, node: int, make: Callable[[int], WriteChunk], data: bytes) -> int:
        """Let a node write a piece. Return the number of copies that it knows, or 0."""
        answer = await self._ask(node, lambda id_: WithData(encode_write(make(id_), data), data), 0)
        assert isinstance(answer, ChunkWritten)
        if answer.copies not in (0, self.copies):
            self._view_until = 0.0
        return answer.copies

    async def ask(self, node: int, make: Make, *, until: float = 0.0) -> FileAnswer:
        """Return a node's answer. Raises its refusal, and Unavailable if it can't be reached."""
        return await self._ask(node, make, until)

    def is_usable(self, node: int) -> bool:
        """Return False if the node failed a moment ago."""
        return node not in self._late and self._pool.nodes.is_usable(self._addresses.get(node, ""))

    def is_silent(self, node: int) -> bool:
        """Return True if the node neither answers nor refuses, so a request would only wait."""
        return self._pool.is_silent(self._addresses.get(node, "")) or node in self._late

    def note_late(self, node: int) -> None:
        """Let a node count as silent for a while, because it was far slower than the others."""
        self._late.add(node)

    def is_near(self, node: int) -> bool:
        """Return False if the node is known to be on another machine."""
        link = self._pool.link_to(self._addresses.get(node, ""))
        # Each is tried once, to find out.
        return link is None or link.is_near

    @property
    def moved_at(self) -> float:
        """When a transfer that the link holds up has last advanced, by the loop's clock."""
        return self._pool.progress.moved_at

    async def close(self) -> None:
        """Close the connections."""
        await self._pool.close()

    async def _ask(self, node: int, make: Callable[[int], Any], until: float) -> FileAnswer:
        until = until or self._pool.deadline()
        if node in self._failed or node not in self._addresses:
            await self._find_address(node, until)
        address = self._addresses.get(node)
        if address is None:
            self._view_until = 0.0
            raise Unavailable(f"node {node:x} is no longer a member")
        try:
            # No outcome is unknown here: nobody sees a chunk before its file is published.
            answer: FileAnswer = await self._pool.call(OneNode(address), make, until=until)
        except Unavailable:
            self._pool.nodes.avoid(address)
            self._failed[node] = None
            self._view_until = 0.0  # it may have left
            raise
        return answer

    async def _placement(self) -> View:
        loop = asyncio.get_running_loop()
        begun = loop.time()
        if self._view is not None and begun <= self._view_until:
            return self._view
        until = self._pool.deadline()
        async with self._turn(until):
            if self._view is None or begun > self._view_until:
                asked = loop.time()
                ring = await self._poll(AskRing, lambda answer: bool(answer.view), until)
                if self._view is None or ring.view != self._encoded_view:
                    self._view, self._encoded_view = decode_view(ring.view), ring.view
                # With few nodes, their number decides how many copies are enough. It may change.
                placement = self._view.target or self._view.current
                is_small = len(placement.nodes) < placement.replicas
                self._view_until = asked if is_small else asked + RING_SECONDS
        return self._view

    async def _find_address(self, node: int, until: float) -> None:
        async with self._turn(until):
            if node in self._failed or node not in self._addresses:
                found = await self._poll(AskMembers, lambda answer: bool(answer.members), until)
                self._addresses = {each.id: each.address for each in found.members}
                self._failed.clear()

    @asynccontextmanager
    async def _turn(self, until: float) -> AsyncIterator[None]:
        """Let one caller ask for all. The others wait, up to their own deadlines."""
        try:
            async with asyncio.timeout_at(until):
                await self._finding.acquire()
        except TimeoutError:
            raise Unavailable(f"no node answered within {self.timeout:g} s") from None
        try:
            yield
        finally:
            self._finding.release()

    async def _poll(
        self, make: Callable[[int], Any], is_enough: Callable[[Any], bool], until: float
    ) -> Any:
        """Ask until an answer is enough. A node that is joining knows less than the others."""
        answer = await self._pool.call(AnyNode(), make, until=until)
        while not is_enough(answer):
            if asyncio.get_running_loop().time() + POLL_SECONDS >= until:
                raise Unavailable(
                    f"no node knew where files belong within {self.timeout:g} s: check that a "
                    "majority of the nodes are running"
                )
            await asyncio.sleep(POLL_SECONDS)
            others = self._pool.nodes.addresses
            first = others[int(self._pool.randomness.uniform(0, len(others))) % len(others)]
            answer = await self._pool.call(AnyNode(first), make, until=until)
        return answer


def _rotated(nodes: Sequence[int], by: int) -> tuple[int, ...]:
    start = by % max(len(nodes), 1)
    return (*nodes[start:], *nodes[:start])


def _across_zones(nodes: list[int], zones: Mapping[int, str]) -> list[int]:
    """Order nodes so that the first ones, however many, are spread evenly over the zones."""
    seen: Counter[str] = Counter()
    rounds = {}
    for node in nodes:
        rounds[node] = seen[zones[node]]
        seen[zones[node]] += 1
    return sorted(nodes, key=rounds.__getitem__)
