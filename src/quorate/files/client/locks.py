"""Keeps the locks on a file in the store, by the file's identity and on leases.

Each client has one key with its locks on the file, in the directory OPEN. Each change of such a key
also writes the file's guard, on the condition that the guard is unchanged. The guard is a key among
the permits, since users with rights on one top directory may compare and watch only those.

Invariants: the guard exists while any client has a lock. A commit with a client's fence happens
only while the lease of its locks lives.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Sequence
from typing import Final, NamedTuple

import msgspec

from quorate.errors import UnsupportedByEngine
from quorate.files.client.tree import Stage, Tree
from quorate.files.client.upload import Permit
from quorate.files.client.writers import PERMIT_BITS
from quorate.files.entries import (
    REMOVED_FROM,
    Entry,
    Kind,
    decode_entry,
    encode_entry,
    locks_prefix,
    permit_key,
)
from quorate.files.lock_ranges import RangeLock
from quorate.recipes.changes import read_range, wait_for_change
from quorate.recipes.leases import LeaseKeeper, SharedLease
from quorate.runtime.concurrency.setup_lock import SetupLock
from quorate.runtime.ports import Randomness
from quorate.store.port import Store
from quorate.store.types import (
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    Operation,
    Put,
    prefix_end,
    prefix_range,
)

LOCK_TTL_SECONDS: Final = 15.0
"""How long the locks of a client stay that has died or is cut off."""
LOCKS: Final = "locks"
"""The attribute that has a client's locks."""

_decode: Final = msgspec.msgpack.Decoder(list[RangeLock]).decode


class LockLease(NamedTuple):
    """The right to hold locks in one top directory, for as long as a lease lives."""

    lease: SharedLease
    fence: Permit
    top: bytes

    @property
    def is_lost(self) -> bool:
        """Whether others may have got the locks."""
        return self.fence.ended or not self.lease.proven


class LockLeases:
    """Gets the tenures of one client. Each has its own lease, so that it can end alone."""

    def __init__(
        self, store: Store, new_keeper: Callable[[], LeaseKeeper], chance: Randomness
    ) -> None:
        self._store = store
        self._new_keeper = new_keeper
        self._keepers: dict[bytes, LeaseKeeper] = {}
        self._spare: list[LeaseKeeper] = []
        """Keepers without leases. They are used again, since a store may refer to each for ever."""
        self._asked: set[bytes] = set()
        """The top directories whose tenure was needed since the last `end_unused`."""
        self._chance = chance
        self._getting = SetupLock()
        self._tenures: dict[bytes, LockLease] = {}

    async def of(self, top: bytes) -> LockLease:
        """Return a tenure that is valid now.

        Raises PermissionDenied without the right to write, and UnsupportedByEngine.
        """
        able = self._store.capabilities
        if not (able.lease_changes and able.range_compare):
            raise UnsupportedByEngine(f"{able.engine} does not support file locks")
        async with self._getting.held():
            self._asked.add(top)
            if top not in self._keepers:
                self._keepers[top] = self._spare.pop() if self._spare else self._new_keeper()
            tenure = self._tenures.get(top)
            if tenure is not None and tenure.fence.ended:
                tenure.lease.lost.set()
            lease = await self._keepers[top].lease(LOCK_TTL_SECONDS)
            if tenure is None or tenure.lease is not lease:
                number = self._chance.bits(PERMIT_BITS)
                birth = await self._store.put(permit_key(number), top, lease=lease.id)
                tenure = self._tenures[top] = LockLease(lease, Permit(number, lease.id, birth), top)
            return tenure

    @property
    def is_idle(self) -> bool:
        """Whether no lease is renewed."""
        return not self._keepers

    async def end_unused(self, in_use: Callable[[], Container[bytes]]) -> None:
        """End the tenures of top directories that were not used since the last call.

        A keeper would renew them for ever, since each lease has the key of its fence.
        """
        async with self._getting.held():
            used, asked, self._asked = in_use(), self._asked, set()
            unused = [top for top in self._keepers if top not in used and top not in asked]
            keepers = [self._keepers.pop(top) for top in unused]
            for top in unused:
                self._tenures.pop(top, None)
        await asyncio.gather(*(keeper.close() for keeper in keepers))
        self._spare += keepers

    async def close(self) -> None:
        """End all tenures, and their locks."""
        await asyncio.gather(*(keeper.close() for keeper in self._keepers.values()))


class FencedTree(Tree):
    """The same names as `tree`. While there is a `tenure`, commits raise PermitEnded after it."""

    def __init__(self, tree: Tree) -> None:
        vars(self).update(vars(tree))  # both share what is known of names
        self._plain = tree
        self.tenure: LockLease | None = None

    def stage(self) -> Stage:
        """Return an empty stage with the fence."""
        stage = self._plain.stage()
        if self.tenure is not None:
            stage.permits[self.tenure.fence] = None
        return stage

    async def need_own_files(self) -> None:
        """Check what the tree without the fence checks."""
        await self._plain.need_own_files()


class LockTable:
    """The locks of all clients on one file. Calls must not overlap, other than `wait`.

    Each table of one client has another `number`, and counts as another client.
    """

    def __init__(self, store: Store, identity: bytes, number: int) -> None:
        self._store = store
        self._number = number
        self._prefix = locks_prefix(identity)
        self._guard = permit_key(int.from_bytes(identity) | 1 << PERMIT_BITS)
        self._guard_revision = self._read_revision = 0
        self._seems_free = False
        """Whether the last read has found a guard, but no locks."""
        self.others: list[RangeLock] = []
        """The locks of other clients, as they were seen last. At first none are assumed."""

    async def read(self, tenure: LockLease | None) -> None:
        """Read the locks of all clients but the one with this tenure."""
        guard = await self._store.get(self._guard)
        found, revision = await read_range(self._store, prefix_range(self._prefix))
        own = None if tenure is None else self._key(tenure)
        entries = [decode_entry(each.value) for each in found if each.key != own]
        self.others = [lock for each in entries for lock in _decode(each.attributes[LOCKS])]
        self._guard_revision = 0 if guard is None else guard.mod_revision
        self._read_revision, self._seems_free = revision, guard is not None and not found

    async def write(self, tenure: LockLease, locks: Sequence[RangeLock]) -> bool:
        """Replace this client's locks. Return False if `others` is outdated.

        Raises LeaseNotFound, and PermissionDenied if there are locks that this user can't see.
        """
        equal = CompareOperator.EQUAL
        when = [Compare(self._guard, CompareTarget.MOD_REVISION, equal, self._guard_revision)]
        if self._seems_free:
            # Nodes of an earlier release hide all locks from users with rights on top directories.
            end = prefix_end(self._prefix)
            when.append(Compare(self._prefix, CompareTarget.VERSION, equal, 0, end))
        lease = tenure.lease.id
        noted = {REMOVED_FROM: tenure.top, LOCKS: msgspec.msgpack.encode(locks)}
        value = encode_entry(Entry(Kind.LINK, attributes=noted))  # a file would be counted
        has_guard = bool(locks or self.others)
        then: list[Operation] = [
            Put(self._key(tenure), value, lease) if locks else Delete(self._key(tenure)),
            Put(self._guard, tenure.top, 0 if self.others else lease)
            if has_guard
            else Delete(self._guard),
        ]
        result = await self._store.commit(when=when, then=then)
        if result.succeeded:
            self._guard_revision = result.revision if has_guard else 0
            self._read_revision, self._seems_free = result.revision, False
        return result.succeeded

    async def wait(self) -> None:
        """Wait for a change since the last call. The end of a lease may not be one."""
        await wait_for_change(self._store, self._guard, None, self._read_revision)

    def _key(self, tenure: LockLease) -> bytes:
        return self._prefix + b"%x-%x" % (tenure.lease.id, self._number)
