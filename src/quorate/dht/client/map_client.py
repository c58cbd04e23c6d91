"""Opens the maps of a client, and asks the nodes for the maps' status and repair."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from quorate.dht.client.cells import CellClient, PlainCellClient, SerialCellClient
from quorate.dht.client.codecs import Codec, Value
from quorate.dht.client.maps import Map
from quorate.dht.client.merging_maps import MergingCellClient, MergingMap
from quorate.dht.client.near_cache import NearCache, NearCellClient
from quorate.dht.client.router import Router
from quorate.dht.keys import cell_prefix
from quorate.dht.requests import AskMaps, MapsRepaired, MapsStatus, RepairMaps
from quorate.dht.writes import MapWrites
from quorate.errors import InvalidRequest, TransportError, Unavailable
from quorate.protocol.placement import Key
from quorate.runtime.ports import Ports

AT_ONCE: Final = 64
"""How many partitions one request repairs."""


class MapClient:
    """Makes maps that share one router."""

    def __init__(self, router: Router, ports: Ports) -> None:
        self._router = router
        self._cells: dict[MapWrites, CellClient] = {
            MapWrites.PLAIN: PlainCellClient(router),
            MapWrites.SERIAL: SerialCellClient(router, ports),
        }
        self._near: dict[str, NearCellClient] = {}
        self._merging = MergingCellClient(router)

    def map(
        self, name: str, codec: Codec[Value], writes: MapWrites, near_cache: NearCache | None
    ) -> Map[Key, Value]:
        """Return a map. Maps of one name share the near cache, with the options of the first."""
        _require("writes", writes, MapWrites)
        if near_cache is not None:
            _require("near_cache", near_cache, NearCache)
        cells = self._cells[writes]
        if near_cache is None:
            return Map(cells, name, codec)
        if writes is not MapWrites.PLAIN:
            raise InvalidRequest("a serial map can't have a near cache: reads must ask the nodes")
        if name not in self._near:
            self._near[name] = NearCellClient(cells, cell_prefix(name, cells.kind), near_cache)
        return Map(self._near[name], name, codec)

    def merging_map(self, name: str) -> MergingMap[Key]:
        """Return a merging map."""
        return MergingMap(self._merging, name)

    def cells(self, kind: bytes) -> CellClient:
        """Return the cell client for a kind of map."""
        clients = (*self._cells.values(), self._merging)
        return next(cells for cells in clients if cells.kind == kind)

    async def statuses(self) -> dict[str, MapsStatus]:
        """Return the status of each node that answers, by address."""
        found: dict[str, MapsStatus] = {}
        for address in self._router.nodes():
            with suppress(TransportError, Unavailable):
                answer = await self._router.ask_node(address, AskMaps)
                assert isinstance(answer, MapsStatus)
                found[address] = answer
        return found

    async def partitions(self) -> int:
        """Return the number of partitions."""
        return await self._router.partitions()

    async def repair(self) -> AsyncIterator[tuple[int, int]]:
        """Repair all partitions; yields how many were checked, and of how many all owners agree."""
        agreed = 0
        count = await self._router.partitions()
        for first in range(0, count, AT_ONCE):
            part = tuple(range(first, min(first + AT_ONCE, count)))
            answer = await self._router.ask(lambda number, part=part: RepairMaps(number, part))  # type: ignore[misc]  # bound now
            assert isinstance(answer, MapsRepaired)
            agreed += answer.agreed
            yield first + len(part), agreed

    async def close(self) -> None:
        """Close the connections."""
        await self._router.close()


def _require(name: str, value: object, kind: type) -> None:
    if not isinstance(value, kind):
        raise InvalidRequest(f"map(): {name} must be a quorate.{kind.__name__}, not {value!r}")
