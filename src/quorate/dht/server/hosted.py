"""`Maps`: maps as a service of a node. They start once the cluster uses maps.

Invariant: in a cluster without maps, nodes do nothing for maps. They don't even draw a random
number.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import ClassVar, Final

import msgspec

from quorate.dht.home import HOME
from quorate.dht.keys import name_of
from quorate.dht.messages import MESSAGES, Copied, Message
from quorate.dht.requests import (
    LISTING_VERSION,
    REQUESTS,
    AskChanges,
    AskMaps,
    ChangeKey,
    DropMap,
    FindKeys,
    GetKeys,
    JoinKey,
    ListMaps,
    MapDropped,
    MapRequest,
    MapResponse,
    MapsListed,
    MapsStatus,
    MergeKey,
    PutKeys,
    ReadSerialKey,
    ScanKeys,
    UpdateKey,
    needs_upgrade,
)
from quorate.dht.server.lifecycle import MapLifecycle
from quorate.dht.server.losses import LOST_MAPS, UNKNOWN, incomplete_maps, loss_key, refusal_if_lost
from quorate.dht.server.moved_maps import WRITES, known_move, refusal_if_moved, unless_moved
from quorate.dht.server.recovery import (
    recover_maps,
)
from quorate.dht.server.rights import check_map, may_read
from quorate.errors import TableDamaged
from quorate.hosting.groups.groups import Groups
from quorate.hosting.host import Host
from quorate.hosting.recovery import ServiceRecovery, Survivors
from quorate.hosting.service import Caller, Service
from quorate.hosting.status import ReplicaSet, ServiceStatus
from quorate.kv.accounts import Rights
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.protocol.placement import View
from quorate.protocol.quorum import quorum_size
from quorate.runtime.monitoring.prometheus import Metric
from quorate.store.types import Delete, prefix_end

WHOLE_MAPS: Final = frozenset((AskMaps, ListMaps, DropMap))
REPLAYING: Final = Refusal(
    RefusalCode.UNAVAILABLE, "the node does not know yet where the maps are: try again"
)
JUST_ELECTED: Final = Refusal(RefusalCode.UNAVAILABLE, "the leader was just elected: try again")


class Maps(Service):
    """The maps of one node."""

    name = "maps"
    unit = "partitions"
    version = LISTING_VERSION
    requests: ClassVar[Mapping[type, str]] = {
        **dict.fromkeys(REQUESTS, ""),
        **dict.fromkeys((PutKeys, MergeKey, JoinKey), "map_write"),
        GetKeys: "map_read",
        **dict.fromkeys((ChangeKey, UpdateKey), "serial_map_write"),
        ReadSerialKey: "serial_map_read",
        **dict.fromkeys((ScanKeys, FindKeys), "map_scan"),
    }
    waiting_reads = (AskChanges,)
    direct_requests = (PutKeys,)
    messages = unordered_messages = MESSAGES
    bulk_messages = (Copied,)

    def __init__(self, host: Host, groups: Groups) -> None:
        super().__init__(host, groups)
        self.lifecycle = MapLifecycle(host)
        self._knows_home = host.replay.follow_key(HOME)
        self._has_losses = True
        """It stays false, since only a recovery adds markers, while no node runs."""

    def on_placement(self, view: View) -> None:
        """Use a new placement of keys; the first one starts the maps."""
        self.lifecycle.place(view)

    def authorize(self, request: MapRequest, rights: Rights) -> None:
        """Check the rights for the maps that a request names."""
        check_map(request, rights)

    def may_see(self, name: str, rights: Rights) -> bool:
        """Return whether a user may read a map."""
        return may_read(name, rights)

    def change_in(self, request: MapRequest) -> dict[str, str] | None:
        """Return the drop of a map. A map is not created: it exists once it has an entry."""
        return (
            {"action": "drop map", "name": name_of(request.prefix)}
            if isinstance(request, DropMap)
            else None
        )

    def serve(self, request: MapRequest, caller: Caller) -> None:
        """Carry out a client's request."""
        if not self._knows_home():
            caller.reply(Failed(request.id, REPLAYING))
        elif refusal := refusal_if_moved(request, self.host.machine.history.live):
            caller.reply(Failed(request.id, refusal))
        elif refusal := self.lifecycle.refusal():
            self.host.placement.begin()
            caller.reply(Failed(request.id, refusal))
        elif refusal := self._refusal_if_lost(request):
            caller.reply(Failed(request.id, refusal))
        elif type(request) not in WHOLE_MAPS:
            writes = type(request) in WRITES
            reply = partial(self._acknowledge, request, caller) if writes else caller.reply
            self.lifecycle.serve(request, reply)
        elif isinstance(request, DropMap) and self._is_just_elected():
            caller.reply(Failed(request.id, JUST_ELECTED))
        elif message := self._upgrade_blocker(request):
            caller.reply(Failed(request.id, Refusal(RefusalCode.INVALID_REQUEST, message)))
        else:
            self.lifecycle.serve(request, partial(self._complete, request, caller))

    def _refusal_if_lost(self, request: MapRequest) -> Refusal | None:
        machine, view = self.host.machine, self.host.placement.view
        if self._has_losses:
            self._has_losses = machine.history.count(LOST_MAPS, prefix_end(LOST_MAPS)) > 0
        if not self._has_losses or view is None:
            return None
        return refusal_if_lost(request, machine, view.partitions)

    def _acknowledge(self, request: MapRequest, caller: Caller, response: MapResponse) -> None:
        caller.reply(unless_moved(request, response, self.host.machine.history.live))

    def _complete(self, request: MapRequest, caller: Caller, response: MapResponse) -> None:
        """Send a response, after what depends on the members or on the user's rights."""
        rights = caller.rights
        if isinstance(response, MapsStatus):
            move = known_move(self.host.machine.history.live)
            response = msgspec.structs.replace(response, older=self._older(), move=move)
        elif isinstance(response, MapsListed) and rights and not getattr(request, "only", b""):
            readable = (each for each in response.prefixes if may_read(name_of(each), rights))
            response = MapsListed(response.id, tuple(readable))
        elif isinstance(response, MapDropped) and isinstance(request, DropMap):
            key = loss_key(request.prefix)
            if key in self.host.machine.history.live:
                self.host.store.propose([Delete(key)])
            response = unless_moved(request, response, self.host.machine.history.live)
        caller.reply(response)

    def _is_just_elected(self) -> bool:
        """Return whether this node would commit a drop, but can't tell yet whether it may."""
        return self.host.store.leader == self.host.node_id and not self.host.store.leads

    def _upgrade_blocker(self, request: MapRequest) -> str:
        """Return why the members' releases don't allow a request, or ""."""
        if not isinstance(request, AskMaps) and (older := self._older()):
            return needs_upgrade("listing or dropping maps", older)
        host = self.host
        if isinstance(request, DropMap) and not host.replication.is_set:
            # The cluster is from an older release, whose nodes would bring the entries back.
            for member in host.store.configuration.members:
                is_unmet = host.peers.version(member.id, self.name) is None
                if is_unmet and host.store.leads:
                    return (
                        f"dropping a map needs the new release on all nodes, and that of "
                        f"{member.name} is unknown: start it, or remove it"
                    )
        return ""

    def _older(self) -> tuple[str, ...]:
        """Return the names of the members that would not know a listing, and ignore a drop."""
        members = self.host.store.configuration
        older = self.host.peers.older(members.identifiers, self.name, LISTING_VERSION)
        return tuple(each.name for each in members.members if each.id in older)

    def adds_data(self, request: MapRequest) -> bool:
        """Return whether a request writes a value. Merging maps also delete by `MergeKey`."""
        if isinstance(request, PutKeys):
            return any(value is not None for _, value, *_ in request.encoded_keys)
        if isinstance(request, ChangeKey):
            return request.value is not None
        return isinstance(request, UpdateKey | JoinKey)

    def status(self) -> ServiceStatus:
        """Return the size of this node's partitions, or why they can't be used."""
        return self.lifecycle.status()

    async def scrub(self) -> None:
        """Verify all entries of the table."""
        await self.lifecycle.scrub()

    async def replica_sets(self, statuses: Mapping[int, ServiceStatus]) -> Iterable[ReplicaSet]:  # noqa: ARG002  the placement says it all
        """Return the owners of the partitions, and those that they move to, and what is lost."""
        view = self.host.placement.view
        if view is None:
            return ()
        wanted = min(self.host.replication.copies, sum(bool(each.weight) for each in view.wanted))
        sets = []
        for row, count in Counter(tuple(sorted(row)) for row in view.current.rows).items():
            # A write is on a majority, so it is on one of any `keep` owners.
            majority = quorum_size(len(row))
            keep = len(row) - majority + 1
            sets.append(ReplicaSet("", row, wanted, majority, keep, keep, count))
        for row in sorted({tuple(sorted(row)) for row in view.target.rows} if view.target else ()):
            sets.append(ReplicaSet("", row, 0, quorum_size(len(row)), 0, 0, count=0))  # noqa: PERF401  as above
        lost = incomplete_maps(self.host.machine)
        return [*sets, *(ReplicaSet(name, (), 0, 1, 0, 0, count=0) for name in lost)]

    @classmethod
    def recover(cls, survivors: Survivors) -> ServiceRecovery:
        """Merge the records of all survivors. The node gives itself all partitions."""
        return recover_maps(survivors)

    def received(self, sender: int, message: Message) -> None:
        """Handle a message from another node. It is dropped until the maps have started."""
        if (maps := self.lifecycle.maps) is not None:
            try:
                maps.received(sender, message)
            except TableDamaged:
                return  # as if this node were down

    def title(self, name: str, count: int) -> str:
        """Return what messages call some partitions. Only what a recovery lost has a name."""
        keys = LOST_MAPS.decode()
        if name == UNKNOWN:
            return f"any map that a recovery lost whole (to accept it, delete the key {keys}{name})"
        if name:
            return f"what a recovery lost of the map {name!r} (see its key below {keys})"
        return f"{super().title(name, count)} of the maps"

    def on_peer(self, node: int, *, up: bool) -> None:
        """Deliver what was kept for a node that is back."""
        if up and self.lifecycle.maps is not None:
            with suppress(TableDamaged):
                self.lifecycle.maps.met(node)

    def metrics(self, *, names: bool) -> Iterator[Metric]:
        """Return the metrics of the maps, none if the cluster has no maps."""
        if self.lifecycle.maps is not None:
            yield from self.lifecycle.maps.metrics(names=names)

    async def close(self) -> None:
        """Stop the maps and close their storage."""
        await self.lifecycle.close()
