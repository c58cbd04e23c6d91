"""Near cache: keeps a map's entries in the client's memory, and updates them as the map changes.

Invariants: a late answer to a read never replaces a newer value from the change feed. While too few
nodes send changes to know every write that a quorum has, reads go to the nodes.
"""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.dht.client.batches import Write
from quorate.dht.client.changes import WAIT_MS, ChangeFeed
from quorate.dht.client.encoded_keys import EncodedKeyClient, NodeKeyClient
from quorate.dht.client.listing import drop_map
from quorate.dht.client.router import Router
from quorate.dht.requests import NEVER, Found, Version
from quorate.errors import ChangeUnknown, InvalidRequest, QuorateError
from quorate.protocol.leaderless import MapConsistency

SHORTEST_STALENESS: Final = 2 * WAIT_MS / 1_000


class NearCache(msgspec.Struct, frozen=True, kw_only=True):
    """Options for a near cache, which keeps recently read entries in this process's memory."""

    entries: int = 10_000
    """The maximum number of entries; the least recently used ones are evicted first."""
    staleness: float = 5.0
    """The maximum delay, in seconds, until a cached read sees an acknowledged write."""


class NearKeyClient(ChangeFeed, NodeKeyClient):
    """Reads from memory, unless the caller asks for a consistency. All else goes to the nodes."""

    def __init__(
        self, encoded_keys: EncodedKeyClient, router: Router, prefix: bytes, options: NearCache
    ) -> None:
        if options.staleness < SHORTEST_STALENESS or options.entries < 1:
            raise InvalidRequest(
                f"a near cache needs at least 1 entry and a staleness of {SHORTEST_STALENESS:g} s: "
                "nodes send changes once a second"
            )
        self.kind = encoded_keys.kind
        self.router = router
        self._encoded_keys = encoded_keys
        self._options = options
        self._found: dict[bytes, Found | None] = {}
        """The cached values, the most recently used last."""
        self._reads: dict[bytes, list[Version]] = {}
        """For each encoded key being read now, the versions that the change feed told meanwhile."""
        super().__init__(router, prefix)

    async def get(self, encoded_key: bytes, level: MapConsistency | None) -> Found | None:
        """Return an encoded key's value, from memory if it is there and fresh."""
        if level is not None:
            return await self._encoded_keys.get(encoded_key, level)
        if encoded_key in self._found and self._now() - self.heard_upto <= self._options.staleness:
            found = self._found[encoded_key] = self._found.pop(encoded_key)
            return found
        # Concurrent reads of an encoded key have a list each; only the last one started fills the
        # cache.
        told = self._reads[encoded_key] = []
        try:
            found = await self._encoded_keys.get(encoded_key, None)
        finally:
            is_last = self._reads.get(encoded_key) is told
            if is_last:
                del self._reads[encoded_key]
        if is_last and not (found and found.ends):
            self._fill(encoded_key, found, told)
        return found

    def _fill(self, encoded_key: bytes, found: Found | None, told: list[Version]) -> None:
        """Cache a value that was read, unless the change feed told a newer one."""
        known = self._found.pop(encoded_key, None)
        if known is not None:
            told.append(known.version)
        if (NEVER if found is None else found.version) < max(told, default=NEVER):
            return
        self._found[encoded_key] = found
        if len(self._found) > self._options.entries:
            del self._found[next(iter(self._found))]

    async def put(self, write: Write, level: MapConsistency | None) -> Version:
        """Write an encoded key; return its version."""
        encoded_key, value, ttl_ms, idle_ms = write
        version = await self._encoded_keys.put(write, level)
        self.heard(encoded_key, Found(value, version, ttl_ms, idle_ms))
        return version

    async def compare_and_set(self, write: Write, expected: bytes | None) -> bool:
        """Raise InvalidRequest: only serial maps have this, and they have no near cache."""
        return await self._encoded_keys.compare_and_set(write, expected)

    async def resolve(self, unknown: ChangeUnknown) -> bool:
        """Raise InvalidRequest: only serial maps have this, and they have no near cache."""
        return await self._encoded_keys.resolve(unknown)

    async def drop(self, prefix: bytes) -> bool:
        """Delete the map, and all that is cached of it; return whether it had entries."""
        existed, epoch = await drop_map(self.router, prefix)
        self.dropped(epoch)
        return existed

    def heard(self, encoded_key: bytes, found: Found) -> None:
        """Update a cached value if this one is newer."""
        if encoded_key in self._reads:
            self._reads[encoded_key].append(found.version)
        if encoded_key not in self._found:
            return
        known = self._found[encoded_key]
        if known is None or known.version < found.version:
            if found.ends:
                del self._found[encoded_key]
            else:
                self._found[encoded_key] = found

    def interrupted(self) -> None:
        """Clear the cache: only this node and a silent one may have what was missed."""
        self._found.clear()
        self._reads.clear()

    def failed(self, _: QuorateError, /) -> None:
        """Send all reads to the nodes from now on: these raise the error to the caller."""
        self.interrupted()
        self.heard_upto = float("-inf")
