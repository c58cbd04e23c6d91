"""Fetches partitions again in which this node's disk has lost records.

Meanwhile the node serves no client and counts for no quorum, as if it were down: a record that it
lacks may be one that it has acknowledged.

Each partition is compared with all its other owners. If it differs, their records replace this
node's, as for a new owner: what only this node has may be older than a purged tombstone. But if one
of the others is gone or damaged too, this node keeps what it has, and merges theirs with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from quorate.dht.messages import Compare, Compared
from quorate.dht.server.anti_entropy import ALWAYS, AT_ONCE
from quorate.dht.server.partition_transfer import RETRY_SECONDS, PartitionTransfer
from quorate.dht.server.peer_requests import PeerRequests, ask
from quorate.dht.server.replica import Replica
from quorate.hosting.cluster_time import ClusterTime
from quorate.protocol.placement.table import View
from quorate.runtime.disk.storage import LOCAL
from quorate.runtime.ports import PREFIX_BYTES, Gap

_FIRST: Final = bytes(PREFIX_BYTES)


def partitions_in(gaps: Iterable[Gap], count: int) -> set[int]:
    """Return the partitions that ranges of stored keys touch. The node's own notes concern all."""
    found: set[int] = set()
    for gap in gaps:
        first, last = (int.from_bytes((key + _FIRST)[:PREFIX_BYTES]) for key in gap)
        found.update(range(first, last + 1) if gap[1] < LOCAL else range(count))
    return found


class PartitionRepair:
    """The repair of one node."""

    def __init__(
        self,
        replica: Replica,
        operations: PeerRequests,
        transfer: PartitionTransfer,
        time: ClusterTime,
        is_member: Callable[[int], bool],
    ) -> None:
        self.pending: set[int] = set()
        """The partitions that may lack records."""
        self._replica = replica
        self._operations = operations
        self._transfer = transfer
        self._time = time
        self._is_member = is_member

    def has_no_source(self, view: View) -> bool:
        """Return whether a pending partition has no other copy."""
        own = (self._operations.node,)
        return any(view.current.rows[partition] == own for partition in self.pending)

    async def run(self, view: View, accepts_loss: Callable[[], bool]) -> None:
        """Repair all pending partitions. Those without another copy wait for `accepts_loss`."""
        node = self._operations.node
        while True:
            groups: dict[tuple[int, ...], list[int]] = {}
            is_accepted = self.has_no_source(view) and accepts_loss()
            for partition in sorted(self.pending):
                owners = {each for row in view.owners(partition) for each in row}
                is_sole = view.current.rows[partition] == (node,)
                if node not in owners or (is_sole and is_accepted):
                    self.pending.remove(partition)
                elif not is_sole:
                    groups.setdefault(tuple(sorted(owners - {node})), []).append(partition)
            for others, partitions in groups.items():
                for start in range(0, len(partitions), AT_ONCE):
                    if not await self._repair(view, others, partitions[start : start + AT_ONCE]):
                        break
            if not self.pending:
                return
            await asyncio.sleep(RETRY_SECONDS)

    async def _repair(self, view: View, others: Sequence[int], partitions: list[int]) -> bool:
        """Repair partitions that have the same owners. Return False if one did not answer."""
        sources = list(filter(self._is_member, others))
        wanted = tuple(partitions)
        replies: list[Compared] = []
        for node in (*sources, self._operations.node):
            reply = await ask(
                self._operations, node, lambda at: Compare(at, view.epoch, wanted, ALWAYS)
            )
            if not isinstance(reply, Compared):
                return False
            replies.append(reply)
            if node in sources:
                self._time.told(node, reply.wall_ms)
        digests = zip(*(each.digests for each in replies), strict=True)
        differing = [e for e, found in zip(wanted, digests, strict=True) if len(set(found)) > 1]
        if len(sources) == len(others) and not any(each.is_damaged for each in replies[:-1]):
            for partition in differing:
                self._replica.drop(partition)
                await asyncio.sleep(0)
        for node in sources:
            if await self._transfer.fetch(view, node, differing, repairs=True) < len(differing):
                return False
        self.pending.difference_update(partitions)
        return True
