"""The replicated table of leases, and the keys attached to each.

Invariant: this table does not measure time. A lease ends by a command that names it. The leader's
command has an effect only if the lease still has the generation that the leader saw.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

import msgspec


class Lease(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One lease.

    `remaining_ms` is the last checkpoint, or 0 if the whole `ttl_ms` counts. `generation` is the
    log index of the grant or of the last checkpoint.
    """

    id: int
    ttl_ms: int
    remaining_ms: int
    generation: int

    @property
    def promised_ms(self) -> int:
        """The time that a new leader must still give the lease, in milliseconds."""
        return self.remaining_ms or self.ttl_ms


class LeaseTable:
    """All leases by id, and the existing keys attached to each."""

    __slots__ = ("_keys", "_leases", "_touched")

    def __init__(self) -> None:
        self._leases: dict[int, Lease] = {}
        self._keys: dict[int, dict[bytes, None]] = {}
        self._touched: dict[int, bool] | None = None

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    def __iter__(self) -> Iterator[Lease]:
        """Iterate over the leases in the order in which they were last granted or changed."""
        return iter(self._leases.values())

    def get(self, lease: int) -> Lease | None:
        """Return a lease by its id, or None."""
        return self._leases.get(lease)

    def keys(self, lease: int) -> tuple[bytes, ...]:
        """Return the keys attached to a lease, in order."""
        return tuple(sorted(self._keys.get(lease, ())))

    def attached(self, lease: int) -> Collection[bytes]:
        """Return the keys attached to a lease, in no order and without copying them."""
        return self._keys.get(lease, ())

    def grant(self, lease: int, ttl_ms: int, index: int) -> None:
        """Add a lease with an unused id."""
        self.load(Lease(lease, ttl_ms, 0, index))
        if self._touched is not None:
            self._touched[lease] = True

    def load(self, lease: Lease) -> None:
        """Add a lease from a snapshot."""
        self._leases[lease.id] = lease

    def checkpoint(self, lease: int, remaining_ms: int, index: int) -> None:
        """Store the remaining time of a lease. 0, or the whole ttl, removes the stored time."""
        known = self._leases.get(lease)
        if known is None:
            return
        remaining_ms = remaining_ms if 0 < remaining_ms < known.ttl_ms else 0
        self._leases[lease] = Lease(lease, known.ttl_ms, remaining_ms, index)
        self.touch(lease)

    def remove(self, lease: int) -> None:
        """Delete a lease whose keys are deleted, and detach them."""
        del self._leases[lease]
        self._keys.pop(lease, None)
        self.touch(lease)

    def attach(self, lease: int, key: bytes) -> None:
        """Attach a key to an existing lease."""
        keys = self._keys.get(lease)
        if keys is None:
            keys = self._keys[lease] = {}
        keys[key] = None

    def detach(self, lease: int, key: bytes) -> None:
        """Detach a key from its lease."""
        keys = self._keys[lease]
        del keys[key]
        if not keys:
            del self._keys[lease]

    def touch(self, lease: int) -> None:
        """Note for the leader's `Lessor` that a command decided something about a lease."""
        if self._touched is not None:
            self._touched.setdefault(lease, False)

    def listen(self) -> None:
        """Start to collect the ids of leases that commands concern."""
        self._touched = {}

    def ignore(self) -> None:
        """Stop collecting."""
        self._touched = None

    def take_touched(self) -> list[tuple[int, bool]]:
        """Return the ids collected since the last call, each with whether it was granted."""
        if not self._touched:
            return []
        touched = list(self._touched.items())
        self._touched.clear()
        return touched
