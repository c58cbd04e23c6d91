"""Anti-entropy: compares the replicas of each partition, repairs differences, purges tombstones.

The first reachable owner of a partition does this, slowly in the background.
Invariant: tombstones are purged only when every owner has promised to refuse older writes, and all
were seen with the same records after that promise.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from quorate.dht.keys import KeyPlacement
from quorate.dht.messages import Close, Compare, Compared, DigestPage, ListDigests, Purge, Request
from quorate.dht.server.conflicts import is_serial
from quorate.dht.server.coordinator import Coordinator
from quorate.dht.server.peer_requests import ask
from quorate.dht.server.replica import Replica
from quorate.dht.server.serial_coordinator import SerialCoordinator
from quorate.kv.commands import Refusal
from quorate.protocol.leaderless import MapConsistency, Stored
from quorate.protocol.leaderless.messages import hybrid_time
from quorate.runtime.concurrency.tasks import result_of

ALWAYS: Final = (1 << 63) - 1
ROUND_SECONDS: Final = 600.0
"""How long a round through all partitions takes, without repairs."""
GRACE_MS: Final = 3_600_000
"""How long a tombstone is kept at least: longer than any write can be delayed."""
BATCH: Final = 100
"""Keys that are read together to repair them."""
AT_ONCE: Final = 64
"""Partitions that are compared together."""
RECORDS_AT_ONCE: Final = 5_000
"""About so many records does an owner read for one request, unless a partition has more."""


class AntiEntropy:
    """Repairs the partitions of which this node is the first reachable owner."""

    def __init__(
        self,
        replica: Replica,
        coordinator: Coordinator,
        serial: SerialCoordinator,
        *,
        round_seconds: float = ROUND_SECONDS,
        grace_ms: int = GRACE_MS,
    ) -> None:
        self._replica = replica
        self._coordinator = coordinator
        self._serial = serial
        self._operations = coordinator.operations
        self._round_seconds = round_seconds
        self._grace_ms = grace_ms
        self.repaired = 0
        """How many records differed between owners."""

    async def run(self) -> None:
        """Repair for ever, round after round, some partitions at a time."""
        first = 0
        while True:
            count = self._coordinator.placement().view.partitions
            at_once = min(AT_ONCE, count)
            await asyncio.sleep(self._round_seconds * at_once / count)
            rows = self._coordinator.placement().view.current.rows
            part = range(first, min(first + at_once, count))
            await self.repair([place for place in part if self._leads(rows[place])])
            first = (first + at_once) % count

    async def repair(self, partitions: Sequence[int]) -> int:
        """Make the owners of partitions store the same records, then purge old tombstones.

        Returns the number of partitions whose owners all replied and agree; 0 if the placement
        changes meanwhile.
        """
        placement = self._coordinator.placement()
        groups: dict[tuple[int, ...], list[int]] = {}
        for partition in partitions:
            owners = placement.view.owners(partition)
            nodes = tuple(sorted({node for row in owners for node in row}))
            groups.setdefault(nodes, []).append(partition)
        agreed = 0
        for nodes, group in groups.items():
            # Keys are spread by their hashes, so one partition tells the size of all.
            at_once = RECORDS_AT_ONCE // max(1, self._replica.count(group[0], RECORDS_AT_ONCE))
            for start in range(0, len(group), at_once):
                agreed += await self._repair(placement, nodes, group[start : start + at_once])
        return agreed

    async def ask_time(self, node: int) -> None:
        """Ask for a node's clock. Those of earlier releases don't send it by themselves."""
        epoch = self._coordinator.placement().epoch
        reply = await ask(self._operations, node, lambda at: Compare(at, epoch, (), 0))
        if isinstance(reply, Compared):
            self._coordinator.clock.cluster.told(node, reply.wall_ms)

    def _leads(self, row: Sequence[int]) -> bool:
        """Return True if this node is the first owner that can be reached."""
        return next(filter(self._operations.reaches, row), 0) == self._operations.node

    async def _repair(
        self, placement: KeyPlacement, nodes: Sequence[int], partitions: Sequence[int]
    ) -> int:
        """Repair partitions that have the same owners."""
        agreed = await self._agreeing(placement, nodes, partitions, ALWAYS)
        differing = [partition for partition in partitions if partition not in agreed]
        for partition in differing:
            await self._repair_partition(placement, nodes, partition)
        if differing:
            agreed |= await self._agreeing(placement, nodes, differing, ALWAYS)
        for partition in sorted(agreed):
            await self._purge(placement, nodes, partition)
        return len(agreed)

    async def _agreeing(
        self, placement: KeyPlacement, nodes: Sequence[int], partitions: Sequence[int], upto: int
    ) -> set[int]:
        """Return the partitions whose owners all have the same records up to a time."""
        wanted = tuple(partitions)
        found: list[tuple[int, ...]] = []
        for node in nodes:
            reply = await ask(
                self._operations, node, lambda at: Compare(at, placement.epoch, wanted, upto)
            )
            if not isinstance(reply, Compared):
                return set()
            found.append(reply.digests)
            if node != self._operations.node:
                self._coordinator.clock.cluster.told(node, reply.wall_ms)
        sums = zip(wanted, zip(*found, strict=True), strict=True)
        return {partition for partition, digests in sums if len(set(digests)) == 1}

    async def _purge(self, placement: KeyPlacement, nodes: Sequence[int], partition: int) -> None:
        """Purge old tombstones of a partition if every owner has them."""
        floor = hybrid_time(self._coordinator.clock.cluster.passed_ms - self._grace_ms)
        if not self._replica.has_traces(partition, floor):
            return
        epoch = placement.epoch
        closed = await self._all_do(nodes, lambda at: Close(at, epoch, partition, floor))
        # In this order: before all have promised, an old write could still arrive after the
        # comparison.
        if closed and await self._agreeing(placement, nodes, (partition,), floor):
            await self._all_do(nodes, lambda at: Purge(at, epoch, partition, floor))

    async def _all_do(self, nodes: Sequence[int], make: Callable[[int], Request]) -> bool:
        """Send all owners a request; return True if all confirmed it."""
        for node in nodes:
            if not isinstance(await ask(self._operations, node, make), Stored):
                return False
        return True

    async def _repair_partition(
        self, placement: KeyPlacement, nodes: Sequence[int], partition: int
    ) -> None:
        """Send the newest version of each differing record to all owners."""
        digests = [await self._fetch_digests(placement, partition, node) for node in nodes]
        keys = sorted({key for known in digests for key in known})
        differing = [key for key in keys if len({known.get(key, 0) for known in digests}) > 1]
        self.repaired += len(differing)
        plain = [key for key in differing if not is_serial(key)]
        for start in range(0, len(plain), BATCH):
            await self._read_all(plain[start : start + BATCH])
        for key in differing:
            if is_serial(key):
                # This sends the last decision to all owners.
                holders = [e for e, known in zip(nodes, digests, strict=True) if known.get(key)]
                await result_of(partial(self._serial.finish, key, holders=holders))

    async def _fetch_digests(
        self, placement: KeyPlacement, partition: int, node: int
    ) -> dict[bytes, int]:
        """Return the digests of an owner's records; only the first ones if it stops replying."""
        found: dict[bytes, int] = {}
        after, more = b"", True
        while more:
            reply = await ask(
                self._operations,
                node,
                lambda at, after=after: ListDigests(at, placement.epoch, partition, after),  # type: ignore[misc]  # bound now
            )
            if not isinstance(reply, DigestPage):
                break
            found.update(reply.digests)
            more = reply.more
            after = reply.digests[-1][0] if reply.digests else b""
        return found

    async def _read_all(self, keys: Sequence[bytes]) -> None:
        """Read keys from all owners. This also sends the newest records to those that lack them."""

        def begin(done: Callable[[Sequence[bytes | None] | Refusal], None]) -> None:
            self._coordinator.read(keys, MapConsistency.ALL, done)

        await result_of(begin)
