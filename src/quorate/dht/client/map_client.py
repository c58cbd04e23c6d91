"""Opens the maps of a client, and asks the nodes for the maps' status and repair."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final, cast

from quorate.dht.client.bulk_order import BulkOrder
from quorate.dht.client.codecs import Codec, Value
from quorate.dht.client.encoded_keys import EncodedKeyClient, NodeKeyClient
from quorate.dht.client.engine import MapEngine
from quorate.dht.client.listing import MapInfo
from quorate.dht.client.maps import Map
from quorate.dht.client.merging_maps import MergingKeyClient, MergingMap
from quorate.dht.client.near_cache import NearCache, NearKeyClient
from quorate.dht.keys import KINDS, MERGING, PLAIN, SERIAL, map_prefix
from quorate.dht.requests import AskMaps, MapsRepaired, MapsStatus, RepairMaps
from quorate.dht.writes import MapWrites
from quorate.engines.maps.capabilities import MapCapabilities
from quorate.errors import InvalidRequest, QuorateError, Unavailable
from quorate.protocol.placement import Key
from quorate.runtime.interpreter.process_bound import not_picklable

AT_ONCE: Final = 64
"""How many partitions one request repairs."""


@not_picklable
class MapClient:
    """Makes maps that share one engine."""

    def __init__(self, engine: MapEngine) -> None:
        self.engine: MapEngine = engine
        self._near: dict[str, NearKeyClient] = {}
        self._order = BulkOrder()

    @property
    def capabilities(self) -> MapCapabilities:
        """What the engine of these maps offers."""
        return self.engine.capabilities

    def map(
        self, name: str, codec: Codec[Value], writes: MapWrites, near_cache: NearCache | None
    ) -> Map[Key, Value]:
        """Return a map. Maps of one name share the near cache, with the options of the first."""
        _require("writes", writes, MapWrites)
        if near_cache is not None:
            _require("near_cache", near_cache, NearCache)
        encoded_keys = self.key_client(PLAIN if writes is MapWrites.PLAIN else SERIAL)
        if near_cache is None:
            return Map(encoded_keys, name, codec, self._order)
        if writes is not MapWrites.PLAIN:
            raise InvalidRequest("a serial map can't have a near cache: reads must ask the nodes")
        if name not in self._near:
            router = self.engine.nodes("near cache")
            prefix = map_prefix(name, PLAIN)
            self._near[name] = NearKeyClient(encoded_keys, router, prefix, near_cache)
        return Map(self._near[name], name, codec, self._order)

    def merging_map(self, name: str) -> MergingMap[Key]:
        """Return a merging map."""
        return MergingMap(cast("MergingKeyClient", self.key_client(MERGING)), name)

    def key_client(self, kind: bytes) -> EncodedKeyClient:
        """Return the encoded key client for a kind of map."""
        return self.engine.key_client(kind)

    def encoded_keys(self, kind: bytes) -> NodeKeyClient:
        """Do what `key_client` does, for maps on our nodes. Raises UnsupportedByEngine."""
        self.engine.nodes("partitions to scan")
        return cast("NodeKeyClient", self.key_client(kind))

    async def list(self) -> list[MapInfo]:
        """Return the maps that have entries and that the user may read, by name and kind."""
        return await self.engine.list()

    async def drop(self, name: str, kind: str | None = None) -> bool:
        """Delete the maps of this name, or that of one kind. Return whether any had entries."""
        if not name:
            raise InvalidRequest("the name of a map can't be empty")
        kinds = [each for each, called in KINDS.items() if kind in (None, called)]
        if not kinds:
            raise InvalidRequest(
                f"the kind of a map must be plain, serial or merging, not {kind!r}"
            )
        if kind is None and not self.capabilities.merging:
            kinds.remove(MERGING)
        existed = False
        for each in kinds:
            encoded_keys = (
                self._near[name] if each == PLAIN and name in self._near else self.key_client(each)
            )
            existed |= await encoded_keys.drop(map_prefix(name, each))
        return existed

    async def statuses(self) -> dict[str, MapsStatus]:
        """Return the status of each node that answers, by address."""
        found: dict[str, MapsStatus] = {}
        for address, answer in (
            await self.engine.nodes("statuses of nodes").ask_all(AskMaps)
        ).items():
            if isinstance(answer, MapsStatus):
                found[address] = answer
            elif isinstance(answer, QuorateError) and not isinstance(answer, Unavailable):
                raise answer
        return found

    async def partitions(self) -> int:
        """Return the number of partitions."""
        return await self.engine.nodes("partitions to repair").partitions()

    async def repair(self) -> AsyncIterator[tuple[int, int]]:
        """Repair all partitions; yields how many were checked, and of how many all owners agree."""
        agreed = 0
        router = self.engine.nodes("partitions to repair")
        count = await router.partitions()
        for first in range(0, count, AT_ONCE):
            part = tuple(range(first, min(first + AT_ONCE, count)))
            answer = await router.ask(lambda number, part=part: RepairMaps(number, part))  # type: ignore[misc]  # bound now
            assert isinstance(answer, MapsRepaired)
            agreed += answer.agreed
            yield first + len(part), agreed

    async def close(self) -> None:
        """Close the connections."""
        await self.engine.close()


def _require(name: str, value: object, kind: type) -> None:
    if not isinstance(value, kind):
        raise InvalidRequest(f"map(): {name} must be a quorate.{kind.__name__}, not {value!r}")
