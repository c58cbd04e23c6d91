"""A key that marks a client as present, and disappears with the client's lease.

While the lease lives, other clients would take a leftover key for a present client. So the removal
is repeated until it succeeds. It also waits for a running write of the key, even if the caller is
cancelled.
"""

from __future__ import annotations

import asyncio
from typing import Final

from quorate.errors import LeaseNotFound, QuorateError
from quorate.recipes.claim import HOLDER, READER, WRITER
from quorate.recipes.context import ClaimContext
from quorate.recipes.held_lock import delete_if_created_at
from quorate.recipes.leases import RETRY_SECONDS, Hold, SharedLease
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.tasks import shielded
from quorate.store.types import KeyValue

LASTING: Final = frozenset((b"barrier", b"config", b"counter", b"latch", b"!permits", b"ready"))
"""The ends of the other recipes' keys without a lease."""


def new_id(lease: SharedLease, turns: LocalTurns) -> str:
    """Return the id of a new member or party."""
    return f"m-{lease.id:x}-{turns.number():x}"


def is_member_key(prefix: bytes, item: KeyValue) -> bool:
    """Return True for the key of a member or party, which a program may also write by itself.

    The others are keys of something else, such as a lock, whose name begins with the prefix.
    """
    name = item.key.removeprefix(prefix)
    is_lock = name == b"%x" % item.lease or name.startswith((READER, WRITER, HOLDER))
    is_other = name in (b"rate", b"rate!") or (item.lease == 0 and name in LASTING)
    return not is_lock and not is_other and b"/" not in name


class EphemeralKey:
    """One key under `prefix`. Only this object writes it."""

    def __init__(self, workshop: ClaimContext, prefix: bytes, ttl: float) -> None:
        self._store, self._keeper, self._turns, self._scope, *_ = workshop
        self._prefix = prefix
        self._ttl = ttl
        self._lease: SharedLease | None = None
        self._hold: Hold | None = None
        self._putting: asyncio.Task[int | QuorateError] | None = None
        self.id: str = ""
        """The key's name below the prefix. Each `put` creates a new one."""

    @property
    def key(self) -> bytes:
        """The key that was written last."""
        return self._prefix + self.id.encode()

    @property
    def lease(self) -> int:
        """The id of the key's lease, or 0 before the first `put`."""
        return self._lease.id if self._lease is not None else 0

    @property
    def proven(self) -> bool:
        """Whether the key certainly exists: its lease lives, and nobody else deleted it."""
        hold = self._hold  # other threads read this while the key is removed
        return hold is not None and not hold.lost

    async def put(self, value: bytes) -> int:
        """Write the key, and return the revision. If this fails, no key is left.

        An older key is removed first, since it would be taken for another client.
        """
        await self.remove()
        self.id = ""
        try:
            return await self._write(value)
        except BaseException:
            self.remove_later()
            raise

    async def restore(self, value: bytes) -> int:
        """Write a lost key again, with the same name, and return the revision.

        If this fails, the key may exist: call it again, or remove the key.
        """
        self.release()
        # A lease that this client has given up may still have it.
        await delete_if_created_at(self._store, self.key, 0)
        return await self._write(value)

    async def reattach(self, value: bytes) -> int:
        """Like `restore`, but a key that still exists is not deleted in between."""
        if not self._store.capabilities.lease_changes:
            return await self.restore(value)
        self.release()
        return await self._write(value, may_exist=True)

    async def wait_lost(self) -> None:
        """Wait until the key may be gone."""
        if self._hold is not None:
            await self._hold.wait_lost()

    def note_loss(self, token: int) -> None:
        """Note that the key of this revision is gone."""
        if self._hold is not None and self._hold.token == token:
            self._hold.end(deleted=True)

    async def _write(self, value: bytes, *, may_exist: bool = False) -> int:
        while True:
            lease = self._lease = await self._keeper.lease(self._ttl)
            self.id = self.id or new_id(lease, self._turns)
            putting = self._put(self.key, value, lease.id)
            self._putting = self._scope.spawn(putting, name="own-key-put")
            with lease:
                result = await self._scope.wait(self._putting)
                if isinstance(result, int):
                    # A hold knows its key by the revision that created it.
                    found = await self._store.get(self.key) if may_exist else None
                    self._hold = Hold(self.key, found.create_revision if found else result, lease)
                    return result
            if not isinstance(result, LeaseNotFound):
                raise result
            lease.lost.set()

    async def remove(self) -> None:
        """Delete the key. If this raises an error, the key may still exist for a while."""
        if self._putting is None:
            return
        self.release()
        try:
            await shielded(self._putting)
            await self._store.delete(self.key)
        except BaseException:
            self.remove_later()
            raise
        self._putting = None

    def remove_later(self) -> None:
        """Delete the key in the background."""
        self.release()
        if self._putting is not None and self._lease is not None and not self._lease.is_inherited:
            removal = self._remove(self._putting, self.key, self._lease)
            self._scope.clean_up(removal, name="own-key-remove")

    def release(self) -> None:
        """Stop keeping the lease alive for this key."""
        hold, self._hold = self._hold, None
        if hold is not None:
            hold.release()

    async def _put(self, key: bytes, value: bytes, lease: int) -> int | QuorateError:
        try:
            return await self._store.put(key, value, lease=lease)
        except QuorateError as error:
            return error

    async def _remove(
        self, putting: asyncio.Task[int | QuorateError], key: bytes, lease: SharedLease
    ) -> None:
        await shielded(putting)
        while True:
            try:
                await self._store.delete(key)
            except QuorateError:
                if not lease.proven:
                    return
                await asyncio.sleep(RETRY_SECONDS)
            else:
                return
