"""Sends a client's requests about chunks to the nodes that have them, or should have them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Protocol, TypeAlias

import msgspec

from quorate.engines.cluster.login import Login
from quorate.engines.cluster.node_link import NodeLink, WithData
from quorate.errors import CLIENT_CLOSED, QuorateError, TransportError, Unavailable
from quorate.files.entries import COPIES
from quorate.files.requests import (
    FileAnswer,
    FileRequest,
    FileResponse,
    WriteChunk,
    encode_write,
)
from quorate.kv.commands import RefusalCode
from quorate.kv.refusals import error_of
from quorate.kv.requests import (
    AskMembers,
    AskRing,
    Challenge,
    Failed,
    Members,
    MemberStatus,
    RingView,
    Token,
)
from quorate.protocol.placement import View, decode_view, partition_of
from quorate.runtime.ports import Ports
from quorate.runtime.tasks import result_of
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import FOR_MAPS, PROTOCOL_VERSION, Hello, Role

PATIENCE_SECONDS: Final = 30.0
"""How long a node may take for one piece: its disk may be busy with many others."""
AVOID_SECONDS: Final = 5.0
"""How long a node that failed gets no new chunks, if there are others."""
RING_SECONDS: Final = 30.0
"""How often a client asks where new chunks belong."""
RETRY_SECONDS: Final = 0.05
HELLO: Final = Hello(PROTOCOL_VERSION, Role.CLIENT, features=FOR_MAPS)
_decode: Final = msgspec.msgpack.Decoder(
    FileResponse | Challenge | Token | Members | RingView
).decode

Make: TypeAlias = Callable[[int], FileRequest]
"""Makes a request from its number."""


class ChunkRouter(Protocol):
    """Gets requests about chunks answered."""

    async def nodes_for(self, file: bytes, chunk: int) -> tuple[int, ...]:
        """Return the nodes that a new chunk belongs on, then those that can take their places."""

    async def ask(self, node: int, make: Make) -> FileAnswer:
        """Return a node's answer. Raises its refusal, and Unavailable if it can't be reached."""

    async def write(self, node: int, make: Callable[[int], WriteChunk], data: bytes) -> None:
        """Let a node write a piece. Raises the errors of `ask`."""

    def is_usable(self, node: int) -> bool:
        """Return False if the node failed a moment ago."""

    def is_near(self, node: int) -> bool:
        """Return False if the node is known to be on another machine."""

    async def close(self) -> None:
        """Close the connections."""


class NodeRouter(ChunkRouter):
    """Asks the nodes of a cluster. `addresses()` returns some of their addresses."""

    def __init__(
        self,
        addresses: Callable[[], Sequence[str]],
        dialer: Dialer,
        ports: Ports,
        *,
        timeout: float,
        login: Login | None = None,
    ) -> None:
        self._addresses = addresses
        self._dialer = dialer
        self._uniform = ports.randomness.uniform
        self._timeout = timeout
        self._login = login
        self._links: dict[str, NodeLink] = {}
        self._members: dict[int, str] = {}
        """The address of each node, by its id."""
        self._view: View | None = None
        self._view_until = 0.0
        self._finding = asyncio.Lock()
        self._failed_at: dict[int, float] = {}
        self._closed = False

    async def nodes_for(self, file: bytes, chunk: int) -> tuple[int, ...]:
        """Return the nodes that a new chunk belongs on, then those that can take their places."""
        view = await self._placement()
        placement = view.target or view.current
        first = placement.rows[partition_of(file + chunk.to_bytes(4), view.partitions)]
        rest = tuple(each.identifier for each in placement.nodes if each.identifier not in first)
        ordered = (*first, *rest)
        usable = tuple(filter(self.is_usable, ordered))
        return (*usable, *(node for node in ordered if node not in usable))

    async def write(self, node: int, make: Callable[[int], WriteChunk], data: bytes) -> None:
        """Let a node write a piece. Raises the errors of `ask`."""
        await self._ask(node, lambda number: WithData(encode_write(make(number), data), data))

    async def ask(self, node: int, make: Make) -> FileAnswer:
        """Return a node's answer. Raises its refusal, and Unavailable if it can't be reached."""
        return await self._ask(node, make)

    async def _ask(self, node: int, make: Callable[[int], Any]) -> FileAnswer:
        if node not in self._members:
            await self._find_members()
        address = self._members.get(node)
        if address is None:
            raise Unavailable(f"node {node:x} is no member any more")
        link = self._link(address)
        try:
            await link.open()
            answer = await self._answer(link, make)
        except (TransportError, Unavailable) as error:
            self._failed_at[node] = asyncio.get_running_loop().time()
            self._members.pop(node, None)  # it may have moved
            self._view_until = 0.0  # or left
            raise Unavailable(str(error)) from error
        self._failed_at.pop(node, None)
        return answer

    def is_usable(self, node: int) -> bool:
        """Return False if the node failed a moment ago."""
        failed_at = self._failed_at.get(node)
        return failed_at is None or asyncio.get_running_loop().time() - failed_at > AVOID_SECONDS

    def is_near(self, node: int) -> bool:
        """Return False if the node is known to be on another machine."""
        link = self._links.get(self._members.get(node, ""))
        # Each is tried once, to find out.
        return link is None or link.is_near

    async def close(self) -> None:
        """Close the connections."""
        self._closed = True
        for link in self._links.values():
            await link.close()

    async def _answer(self, link: NodeLink, make: Callable[[int], Any]) -> FileAnswer:
        answer: Any = await result_of(partial(link.submit, make))
        if (
            isinstance(answer, Failed)
            and answer.refusal.code is RefusalCode.UNAUTHENTICATED
            and self._login is not None
        ):
            # Accounts were enabled or a password changed since the login.
            await link.log_in()
            answer = await result_of(partial(link.submit, make))
        if isinstance(answer, QuorateError):
            raise answer
        if isinstance(answer, Failed):
            raise error_of(answer.refusal)
        assert isinstance(answer, FileAnswer)
        return answer

    async def _placement(self) -> View:
        loop = asyncio.get_running_loop()
        begun = loop.time()
        if self._view is not None and begun <= self._view_until:
            return self._view
        async with self._finding:
            if self._view is None or begun > self._view_until:
                asked = loop.time()
                ring = await self._ask_any(AskRing, lambda answer: bool(answer.view))
                self._view = decode_view(ring.view)
                # With few nodes, their number decides how many copies are enough. It may change.
                is_small = len((self._view.target or self._view.current).nodes) < COPIES
                self._view_until = asked if is_small else asked + RING_SECONDS
        return self._view

    async def _find_members(self) -> None:
        def are_known(answer: Members) -> bool:
            return bool(answer.members)

        async with self._finding:
            found = await self._ask_any(AskMembers, are_known)
            members: Sequence[MemberStatus] = found.members
            self._members = {each.id: each.address for each in members}

    async def _ask_any(self, make: Callable[[int], Any], is_enough: Callable[[Any], bool]) -> Any:
        """Ask one node after the other until an answer is enough."""
        trouble: QuorateError = Unavailable("no node was reached")
        try:
            async with asyncio.timeout(self._timeout):
                while not self._closed:
                    for address in dict.fromkeys((*self._members.values(), *self._addresses())):
                        try:
                            async with asyncio.timeout(self._timeout / 4):
                                answer = await self._link(address).ask(make)
                        except (TransportError, Unavailable) as error:
                            trouble = error
                            continue
                        except TimeoutError:
                            trouble = Unavailable(f"{address} does not answer")
                            continue
                        if is_enough(answer):
                            return answer
                    await asyncio.sleep(RETRY_SECONDS * self._uniform(0.5, 1.5))
                raise Unavailable(CLIENT_CLOSED)
        except TimeoutError:
            raise Unavailable(f"no answer within {self._timeout:g} s: {trouble}") from None

    def _link(self, address: str) -> NodeLink:
        if self._closed:
            raise Unavailable(CLIENT_CLOSED)
        link = self._links.get(address)
        if link is None:
            link = self._links[address] = NodeLink(
                address,
                self._dialer,
                HELLO,
                _decode,
                patience=PATIENCE_SECONDS,
                login=self._login,
            )
        return link
