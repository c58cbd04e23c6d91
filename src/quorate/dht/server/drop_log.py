"""The committed drops of maps, in a register of the store, until every member has applied them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from quorate.dht.server.drops import Drop, decode_drops, encode_drops
from quorate.hosting.host import Host
from quorate.kv.commands import Refusal, SetSystem
from quorate.runtime.concurrency.tasks import result_of

REGISTER: Final = "dropped-maps"


class StoreDropLog:
    """The register changes only together with the placement, so it is as current as that."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._applied: dict[int, int] = {}
        """By node: the epoch up to which it has confirmed the drops to this one."""

    def upto(self, epoch: int) -> list[Drop]:
        """Return the drops up to an epoch that some member may need, the oldest first."""
        return [drop for drop in self._read()[1] if drop.epoch <= epoch]

    async def commit(self, prefix: bytes) -> int | Refusal:
        """Commit the drop of a map together with a new epoch, and return that."""
        committed = 0

        def make(epoch: int) -> SetSystem:
            nonlocal committed
            committed = epoch
            version, drops = self._read()
            members = self._host.store.configuration.identifiers
            everywhere = min(self._applied.get(node, 0) for node in members)
            kept = [drop for drop in drops if drop.epoch > everywhere and drop.prefix != prefix]
            gone = (drop.epoch if drop.epoch <= everywhere else drop.forgotten for drop in drops)
            new = Drop(prefix, epoch, max(gone, default=0))
            return SetSystem(REGISTER, version, encode_drops([*kept, new]))

        refusal: Refusal | None = await result_of(partial(self._host.placement.fence, make))
        return refusal or committed

    def applied(self, nodes: Sequence[int], epoch: int) -> None:
        """Note that these nodes have applied all drops up to an epoch, durably."""
        for node in nodes:
            self._applied[node] = max(self._applied.get(node, 0), epoch)

    def _read(self) -> tuple[int, Sequence[Drop]]:
        version, encoded = self._host.machine.system(REGISTER) or (0, b"")
        return version, decode_drops(encoded) if encoded else ()
