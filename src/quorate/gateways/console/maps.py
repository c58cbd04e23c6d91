"""Maps: which there are, which node owns which part of their keys, and what moves."""

from __future__ import annotations

from typing import Any, ClassVar

from quorate.client.async_client import AsyncClient
from quorate.engines.cluster import ClusterStore
from quorate.gateways.console.calls import Call
from quorate.node.monitoring.timeline import Timeline


class ListMaps(Call, frozen=True):
    """Return the maps that the user may read."""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return their names and kinds."""
        return await client.list_maps()


class DropMap(Call, frozen=True):
    """Delete the map of one name and kind."""

    name: str
    kind: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return whether it had entries."""
        return await client.maps.drop(self.name, self.kind)


class ShowRing(Call, frozen=True):
    """Return the owners of all partitions."""

    fresh: ClassVar[float] = 1.0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return each partition's owners by their places in the list of nodes."""
        store = client.store
        assert isinstance(store, ClusterStore)
        view = await store.ring()
        members = {member.id: member for member in (await store.members()).members}
        statuses = await client.maps.statuses()
        nodes = {each.identifier: each for each in (*view.current.nodes, *view.wanted)}
        places = {node: place for place, node in enumerate(nodes)}
        target = view.target.rows if view.target else view.current.rows
        rows = []
        for node, placed in nodes.items():
            member = members.get(node)
            status = statuses.get(member.address) if member else None
            rows.append(
                {
                    "name": member.name if member else f"{node:x}",
                    "zone": placed.zone,
                    "weight": placed.weight,
                    "state": view.state_of(placed),
                    "bytes": status.table_bytes if status else None,
                    "repaired": status.repaired if status else None,
                    "copied": status.copied_bytes if status else None,
                }
            )
        return {
            "nodes": rows,
            "owners": [[places[node] for node in row] for row in view.current.rows],
            "moving": [
                number
                for number, (now, then) in enumerate(zip(view.current.rows, target, strict=True))
                if now != then
            ],
        }


class RepairMaps(Call, frozen=True):
    """Compare all copies of all maps, and repair those that differ."""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return how many partitions were checked, and of how many all owners agree now."""
        found = (0, 0)
        async for progress in client.maps.repair():
            found = progress
        return {"checked": found[0], "agreed": found[1]}
