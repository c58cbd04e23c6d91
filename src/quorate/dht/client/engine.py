"""`MapEngine`: the interface below all maps of a client, and its implementation on our nodes."""

from __future__ import annotations

from typing import Protocol

from quorate.dht.client.encoded_keys import EncodedKeyClient, PlainKeyClient, SerialKeyClient
from quorate.dht.client.listing import MapInfo, list_maps
from quorate.dht.client.marked_router import MarkedRouter
from quorate.dht.client.merging_maps import MergingKeyClient
from quorate.dht.client.router import Router
from quorate.dht.keys import MERGING, PLAIN, SERIAL
from quorate.engines.maps.capabilities import MapCapabilities
from quorate.runtime.ports import Ports


class MapEngine(Protocol):
    """Keeps the maps of a client: our nodes, or another project's database."""

    capabilities: MapCapabilities
    url: str
    """Where the maps are, without a secret; empty for our nodes."""

    def key_client(self, kind: bytes) -> EncodedKeyClient:
        """Return the client for a kind of map. Raises UnsupportedByEngine."""

    def nodes(self, what: str) -> Router:
        """Return the way to our nodes, for `what` only they offer. Raises UnsupportedByEngine."""

    def for_move(self, move: int) -> MapEngine:
        """Return the same maps for a move that has locked them. Both share their connections."""

    async def list(self) -> list[MapInfo]:
        """Return the maps that have entries and that the user may read, by name and kind."""

    async def close(self) -> None:
        """Close the connections."""


class NodeEngine(MapEngine):
    """The maps on the nodes of a cluster, or on the one node of `file:` or `memory:`."""

    url = ""

    def __init__(self, scheme: str, router: Router, ports: Ports) -> None:
        everything = dict.fromkeys(MapCapabilities.__struct_fields__[1:], True)
        self.capabilities = MapCapabilities(engine=scheme, **everything)
        self._router = router
        self._ports = ports
        self._encoded_keys: dict[bytes, EncodedKeyClient] = {
            PLAIN: PlainKeyClient(router, ports),
            SERIAL: SerialKeyClient(router, ports),
            MERGING: MergingKeyClient(router, ports),
        }

    def key_client(self, kind: bytes) -> EncodedKeyClient:
        """Return the client for a kind of map."""
        return self._encoded_keys[kind]

    def nodes(self, what: str) -> Router:
        """Return the router."""
        del what
        return self._router

    def for_move(self, move: int) -> MapEngine:
        """Return the same maps, with requests that name a move."""
        return NodeEngine(self.capabilities.engine, MarkedRouter(self._router, move), self._ports)

    async def list(self) -> list[MapInfo]:
        """Return the maps that have entries and that the user may read, by name and kind."""
        return await list_maps(self._router)

    async def close(self) -> None:
        """Close the connections."""
        await self._router.close()
