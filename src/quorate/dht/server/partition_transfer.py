"""Moves partitions: fetches those that this node is to own, and deletes those that it gave away.

Invariant: a new owner first deletes its old records of the partition: they may be older than
tombstones that the others have purged since. It has the partition when a majority of the previous
owners have sent theirs; until then, reads and writes need majorities of both the old and the new
owners. A node that already owned the partition keeps its records, and merges what the others send.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain
from typing import Final

import msgspec

from quorate.dht.messages import Copied, Copy
from quorate.dht.server.peer_requests import PeerRequests, ask
from quorate.dht.server.replica import Replica
from quorate.protocol.leaderless import OtherView
from quorate.protocol.placement.table import View
from quorate.protocol.quorum import quorum_size
from quorate.runtime.concurrency.tasks import end_of
from quorate.runtime.disk.storage import LOCAL, Storage
from quorate.runtime.ports import PREFIX_BYTES

GAINED: Final = LOCAL + b"gain"
"""Key prefix: by partition, the epoch of the placement that began to move it to this node."""
RETRY_SECONDS: Final = 0.2
BEHIND_SECONDS: Final = 0.01
"""How long to wait for an owner that learns of the new placement a moment later."""
TOGETHER: Final = 256
"""So many partitions are asked for at once. The event loop of their owner reads them in one go."""
ERASED_PER_TURN: Final = 2_000
"""After about so many records of partitions that it gave away, the node does its other work."""

logger = logging.getLogger("quorate.maps")

_encode = msgspec.msgpack.Encoder().encode


class PartitionTransfer:
    """Moves partitions to this node; `ready` gets a placement's epoch when all have arrived."""

    def __init__(
        self,
        storage: Storage,
        replica: Replica,
        operations: PeerRequests,
        ready: Callable[[int], None],
        is_member: Callable[[int], bool],
    ) -> None:
        self._storage = storage
        self._replica = replica
        self._operations = operations
        self._ready = ready
        self._is_member = is_member
        self._view: View | None = None
        self._senders: dict[int, set[int]] = {}
        """Who has sent what it has of each partition of the current move."""
        self._lost: list[int] = []
        """The partitions that this node gave away, and has yet to delete."""
        self._has_erased = False
        self.copied_bytes = 0
        self.on_loss: Callable[[int], None] = _report_loss
        """Called with each partition that came from less than a majority of its owners."""

    def prepare(self, view: View) -> None:
        """Delete what this node must not use. Call this before the node uses the placement.

        Of partitions that it gave away, `move` deletes what would take long.
        """
        before, self._view = self._view, view
        # A drop raises the epoch and changes no owner. Frequent ones must not starve a move.
        goes_on = before is not None and (before.epoch + 1, before.current, before.target) == (
            view.epoch,
            view.current,
            view.target,
        )
        if goes_on:
            return
        self._senders = {}
        self._begin_to_erase(view)
        if view.target is None:
            return
        mark = _encode(view.target.epoch)
        marked = []
        for partition in self._fetched(view):
            if self._operations.node in view.current.rows[partition]:
                continue
            key = GAINED + partition.to_bytes(PREFIX_BYTES)
            if self._storage.get(key) != mark:
                # If the mark is there, a restart interrupted this move: keep what has arrived.
                self._replica.drop(partition)
                marked.append((key, mark))
        if marked:
            self._storage.write(marked, _nothing)

    async def move(self, view: View) -> None:
        """Fetch all partitions that a placement gives this node, then call `ready`.

        Each comes from a majority of its owners. If too many of them were removed from the cluster,
        it comes from all that remain. Records that only removed owners had are lost.
        """
        while self._lost:
            await end_of(self._storage.synced)
            await asyncio.sleep(0)
            self._erase_some()
        self._count_loss()
        if view.target is None:
            return
        node = self._operations.node
        senders = self._senders = self._senders or {
            each: {node} & {*view.current.rows[each]} for each in self._fetched(view)
        }
        failed: set[int] = set()
        while senders := {
            each: sent for each, sent in senders.items() if not self._is_complete(view, each, sent)
        }:
            sources = _sources(view, senders, failed)
            if not sources:
                await asyncio.sleep(RETRY_SECONDS)
                failed.clear()
            counts = await asyncio.gather(
                *(self.fetch(view, source, each) for source, each in sources.items())
            )
            for (source, partitions), count in zip(sources.items(), counts, strict=True):
                if count < len(partitions):
                    failed.add(source)
        await end_of(self._storage.synced)
        self._ready(view.epoch)

    def _fetched(self, view: View) -> list[int]:
        node = self._operations.node
        return [place for place in range(view.partitions) if node in view.fetching(place)]

    def _begin_to_erase(self, view: View) -> None:
        node, rows = self._operations.node, view.current.rows
        back = {each for each in self._lost if node in (*rows[each], *view.fetching(each))}
        for partition in sorted(back):
            self._replica.drop(partition)
        lost = range(len(rows) - 1, -1, -1) if view.target is None else self._lost
        self._lost = [each for each in lost if node not in rows[each] and each not in back]
        self._erase_some()
        self._count_loss()

    def _erase_some(self) -> None:
        erased = 0
        while self._lost and erased < ERASED_PER_TURN:
            erased += self._replica.erase(self._lost.pop())
        self._has_erased |= erased > 0

    def _count_loss(self) -> None:
        """Not for each turn: each loss adds an actor to the merging values that change then."""
        if self._has_erased:
            self._has_erased = False
            self._replica.losses += 1

    def _is_complete(self, view: View, partition: int, senders: set[int]) -> bool:
        """Return whether a partition has come from enough of its owners."""
        owners = view.current.rows[partition]
        if len(senders) >= quorum_size(len(owners)):
            return True
        if len(senders) < sum(map(self._is_member, owners)):
            return False
        self.on_loss(partition)
        return True

    async def fetch(
        self, view: View, source: int, partitions: list[int], *, repairs: bool = False
    ) -> int:
        """Copy partitions from one of their owners; return how many it sent until it failed."""
        count, after = 0, b""
        patience = RETRY_SECONDS
        while count < len(partitions):
            first, *others = partitions[count : count + TOGETHER]
            make = partial(
                Copy,
                epoch=view.epoch,
                partition=first,
                after=after,
                others=tuple(others),
                repairs=repairs,
            )
            reply = await ask(self._operations, source, make)
            if isinstance(reply, OtherView) and reply.epoch < view.epoch and patience > 0:
                patience -= BEHIND_SECONDS
                await asyncio.sleep(BEHIND_SECONDS)
                continue
            if not isinstance(reply, Copied):
                break
            await self._keep(reply)
            whole = reply.partitions - 1 if reply.more else reply.partitions
            for partition in () if repairs else partitions[count : count + whole]:
                self._senders[partition].add(source)
            count += whole
            after = reply.records[-1][0] if reply.more else b""
        return count

    async def _keep(self, page: Copied) -> None:
        self.copied_bytes += sum(map(len, chain.from_iterable(page.records)))
        # The disk writes this page while the next one is on its way.
        await end_of(self._storage.synced)
        self._replica.keep(page.records, _nothing)


def _sources(view: View, senders: Mapping[int, set[int]], failed: set[int]) -> dict[int, list[int]]:
    """Return the partitions to ask each owner for, so that each comes from a majority."""
    sources: dict[int, list[int]] = {}
    for partition, sent in senders.items():
        owners = view.current.rows[partition]
        others = [owner for owner in owners if owner not in sent and owner not in failed]
        for owner in others[: quorum_size(len(owners)) - len(sent)]:
            sources.setdefault(owner, []).append(partition)
    return sources


def _report_loss(partition: int) -> None:
    logger.warning(
        "most owners of partition %d were removed before it was moved: data that only they had is "
        "lost",
        partition,
    )


def _nothing() -> None:
    """Do nothing: later writes wait for this one anyway."""
