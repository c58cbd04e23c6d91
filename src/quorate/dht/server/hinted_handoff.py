"""Keeps writes for owners that can't be reached, and delivers them later (hinted handoff).

Invariant: a hint does not count as an acknowledged write. It only spares a repair: the number of
hints is limited, and anti-entropy finds what a lost hint would have delivered.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from quorate.dht.messages import Reply, StoreHint
from quorate.dht.server.conflicts import merged
from quorate.dht.server.drops import keys_under
from quorate.dht.server.peer_requests import PeerRequests
from quorate.dht.server.pieces import next_piece
from quorate.protocol.leaderless import Store, Stored
from quorate.runtime.disk.storage import LOCAL, Storage
from quorate.runtime.ports import PREFIX_BYTES

HINTS: Final = LOCAL + b"hint"
HINTS_MAX: Final = 100_000
"""The most hints for one node."""
PAGE: Final = 256


class HintedHandoff:
    """Stores hints, and delivers them when their owner can be reached again."""

    def __init__(self, storage: Storage, operations: PeerRequests) -> None:
        self._storage = storage
        self.operations = operations
        self._delivering: dict[int, None] = {}
        self._counts: dict[int, int] = {}

    def store_hint(self, request: StoreHint, answer: Callable[[Reply], None]) -> None:
        """Keep records for an owner at another node's request. Without room there is no reply."""
        self.keep(request.node, request.records, lambda: answer(Stored(request.operation)))

    def keep(
        self,
        node: int,
        records: Sequence[tuple[bytes, bytes]],
        done: Callable[[], None] = lambda: None,
    ) -> None:
        """Keep records for a node; `done` is called when they are on disk."""
        count = self._counts.get(node, 0)
        if count >= HINTS_MAX:
            return
        self._counts[node] = count + len(records)
        prefix = _prefix(node)
        kept = [(prefix + key, self._with_earlier(prefix, key, record)) for key, record in records]
        self._storage.write(kept, done)

    def _with_earlier(self, prefix: bytes, key: bytes, record: bytes) -> bytes:
        earlier = self._storage.get(prefix + key)
        return record if earlier is None else merged(key, earlier, record)

    def keys_of(self, prefix: bytes) -> Iterator[bytes]:
        """Iterate over the storage's keys of all hints for the map with a prefix."""
        start = len(_prefix(0)) + PREFIX_BYTES
        return (key for key in keys_under(self._storage, HINTS) if key.startswith(prefix, start))

    def deliver(self, node: int, epoch: int) -> None:
        """Send a node the records kept for it."""
        if node not in self._delivering:
            self._delivering[node] = None
            self._next(node, epoch)

    def _next(self, node: int, epoch: int) -> None:
        prefix = _prefix(node)
        page, _ = next_piece(self._storage, prefix, b"", PAGE)
        if not page:
            self._end(node)
            self._counts.pop(node, None)
            return
        records = tuple((key[len(prefix) :], record) for key, record in page)
        self.operations.request(
            node,
            lambda number: Store(number, epoch, records),
            partial(self._on_reply, node, epoch, records),
        )

    def _end(self, node: int) -> None:
        self._delivering.pop(node, None)

    def _on_reply(
        self, node: int, epoch: int, records: Sequence[tuple[bytes, bytes]], reply: Reply | None
    ) -> None:
        """Delete delivered records, unless they were replaced by newer ones; send the next."""
        if not isinstance(reply, Stored):
            self._end(node)  # until it is reached again
            return
        prefix = _prefix(node)
        get = self._storage.get
        done = [(prefix + key, None) for key, record in records if get(prefix + key) == record]
        self._storage.write(done, _nothing)
        self._next(node, epoch)


def _prefix(node: int) -> bytes:
    return HINTS + node.to_bytes(8)


def _nothing() -> None:
    """Do nothing: no reply waits for this write."""
