"""The locks of `flock` and `fcntl`, which hold across mounts.

Invariants: a program that gets a lock sees the newest bytes. What it has written appears before it
gives up a lock, or never: after the loss of the lease, its open file only returns errors. If its
bytes are refused, but mixed with those of other programs, other mounts see the lock until all
have appeared.
"""

from __future__ import annotations

import asyncio
import enum
import errno
import itertools
import logging
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from quorate.drivers.mount.inodes import Inodes
from quorate.drivers.mount.metadata import error
from quorate.drivers.mount.open_files import (
    LOSSES,
    QUEUED_SECONDS,
    RETRY_SECONDS,
    OpenFile,
    OpenFiles,
)
from quorate.drivers.mount.outages import persist
from quorate.errors import (
    FileChanged,
    LeaseNotFound,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    Refused,
    Unavailable,
)
from quorate.files.client.locks import LockLease, LockLeases, LockTable
from quorate.files.client.tree import shown
from quorate.files.entries import top_in
from quorate.files.lock_ranges import LAST_BYTE, RangeLock, conflict, with_lock, without
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.real.ports import RealClock, RealRandomness
from quorate.store.port import Store

RANGES_MAX: Final = 1_000
"""How many separate ranges of one file the programs on one mount can lock."""
POLL_SECONDS: Final = 1.0
"""How often a waiter looks whether the lease of a holder has ended."""
UNUSED_SECONDS: Final = 5.0
"""How long a lease stays at least for the next lock in its top directory."""
CLOSING_SECONDS: Final = 0.1
"""How long `flock` waits even with LOCK_NB: a mount hears of a close after that has returned."""
WAL_INDEX: Final = "-shm"
"""How the file's name ends through which SQLite's connections share memory in WAL mode."""

logger: logging.Logger = logging.getLogger("quorate.mount")


class LockKind(enum.IntEnum):
    """The kinds of locks. They don't see each other."""

    FCNTL = 0
    FLOCK = 1
    WAL = 2
    """Held by the mount itself, on a database and its log while it has their index."""


class Waiter:
    """A call that waits for a lock."""

    def __init__(self) -> None:
        self.is_interrupted = False
        self.woken = asyncio.Event()

    def interrupt(self) -> None:
        """Let the call fail with EINTR, unless it has got the lock."""
        self.is_interrupted = True
        self.woken.set()


class FileLocks:
    """The locks of this mount on one file."""

    def __init__(self, file: OpenFile, table: LockTable) -> None:
        self.file = file
        self.table = table
        self.changing = asyncio.Lock()
        self.held: list[RangeLock] = []
        self.stored: list[RangeLock] | None = []
        """What the store has of them; None if a commit has failed."""
        self.releasing: dict[RangeLock, int] = {}
        """What was unlocked, by which handle. It stays stored until the bytes are published."""
        self.is_retrying = False
        self.tenure: LockLease | None = None
        """The lease of what is stored. The file depends on it only once a program has a lock."""
        self.takers: dict[tuple[int, int], tuple[int, int]] = {}
        """The handle and the process of each family and owner."""
        self.is_wal_index = file.editor.path[-1].endswith(WAL_INDEX)
        """Machines can't share memory, so only one mount at a time may have locks on it."""
        self.companions: list[OpenFile] = []
        """The database and the log of such an index."""
        self._unanswered_until = 0.0

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Hold `changing`. Calls that queued behind an unanswered one fail without a new wait."""
        async with self.changing:
            if time.monotonic() < self._unanswered_until:
                raise Unavailable(f"no answer about the locks on {shown(self.file.editor.path)}")
            try:
                yield
            except Unavailable, OutcomeUnknown:
                self._unanswered_until = time.monotonic() + QUEUED_SECONDS
                raise

    def forget_lease(self) -> None:
        """Note that the store has no locks, or only such as end with a lost lease."""
        self.stored = []
        self.tenure = self.file.tree.tenure = None

    def grant(self) -> None:
        """Let the file's bytes depend on the lease. Raises Unavailable if that has ended."""
        if self.file.tree.tenure is None and self.tenure is not None and self.tenure.is_lost:
            raise Unavailable(f"the lock on {shown(self.file.editor.path)} was granted too late")
        self.file.tree.tenure = self.tenure

    def claim(self, held: list[RangeLock]) -> list[RangeLock]:
        """Return what other mounts are to see of some locks."""
        if self.is_wal_index and held:
            return [RangeLock(LockKind.FCNTL, 0, 0, LAST_BYTE, exclusive=True)]
        return held

    def blocker(self, wanted: RangeLock) -> tuple[RangeLock, int] | None:
        """Return a lock in the way, and its process; 0 if that is on another mount."""
        local = conflict(wanted, (each for each in self.held if each.owner != wanted.owner))
        if local is not None:
            return local, self.takers[local.family, local.owner][1]
        foreign = conflict(self.claim([wanted])[0], self.table.others)
        return None if foreign is None else (foreign, 0)

    def refuse_shared_memory(self) -> None:
        """Raise OSError if another mount has this index of SQLite."""
        if self.is_wal_index and self.table.others:
            path = shown(self.file.editor.path)
            logger.warning(
                "%s is in use on another mount: WAL mode works on only one mount at a time", path
            )
            raise error(errno.ENOLCK)


class Locks:
    """All locks of a mount. Its methods raise OSError and QuorateError."""

    def __init__(self, store: Store, files: OpenFiles, inodes: Inodes) -> None:
        self._store = store
        self._files = files
        self._inodes = inodes
        self._scope = TaskScope(
            lambda name, trouble: logger.error("the background task %s failed: %r", name, trouble)
        )
        self._tenures = LockLeases(
            store, lambda: LeaseKeeper(store, RealClock(), self._scope), RealRandomness()
        )
        self._locks: dict[OpenFile, FileLocks] = {}
        self._numbers = itertools.count()
        self._watched: set[int] = set()
        """The leases whose loss is awaited."""
        self._ending: asyncio.Task[None] | None = None
        """Ends the leases that have no locks, for as long as there are any leases."""

    async def end(self) -> None:
        """Give up all locks."""
        self._locks.clear()
        await self._tenures.close()
        await self._scope.close()

    async def test(self, file: OpenFile, wanted: RangeLock) -> tuple[RangeLock, int] | None:
        """Return a lock that is in the way, and its process."""
        locks = self._of(file)
        async with locks.changing:
            await locks.table.read(locks.tenure)
            locks.refuse_shared_memory()
            return locks.blocker(wanted)

    async def lock(
        self, file: OpenFile, wanted: RangeLock, taker: tuple[int, int], waiter: Waiter | None
    ) -> None:
        """Get a lock for a handle and a process. Without a waiter, raise EAGAIN if it is taken."""
        locks, loop = self._of(file), asyncio.get_running_loop()
        until = loop.time() + (CLOSING_SECONDS if wanted.family == LockKind.FLOCK else 0.0)
        while (blocker := await self._try(locks, wanted, taker)) is not None:
            if wanted.family == LockKind.FLOCK:
                await self.unlock(file, wanted)  # as on Linux, or two upgrades would deadlock
            if waiter is None and (blocker[1] or loop.time() >= until):
                raise error(errno.EAGAIN)
            await self._wait(locks, waiter or Waiter(), POLL_SECONDS if waiter else CLOSING_SECONDS)

    async def _try(
        self, locks: FileLocks, wanted: RangeLock, taker: tuple[int, int]
    ) -> tuple[RangeLock, int] | None:
        file = locks.file
        async with locks.turn():
            self._files.check(file)
            before, after = locks.held, with_lock(locks.held, wanted)
            if len(after) > RANGES_MAX:
                raise error(errno.ENOLCK)
            own = [each for each in before if each.owner == wanted.owner]
            if not wanted.exclusive and conflict(wanted, own) and not locks.is_wal_index:
                # This lets readers in.
                await self._publish(file, dict.fromkeys(own, taker[0]), is_mapped=True)
            if (blocker := await self._claim(locks, wanted, after)) is not None:
                return blocker
            locks.takers[wanted.family, wanted.owner] = taker
            try:
                if not (locks.is_wal_index and before):
                    await self._files.synchronize(file)
                    await self._lock_companions(locks)
                locks.grant()
            except BaseException:
                # What was exclusive before may be shared with others by now.
                locks.held = without(after, wanted) if conflict(wanted, own) else before
                self._scope.clean_up(self._store_later(locks), "mount-unlock")
                raise
            return None

    async def _claim(
        self, locks: FileLocks, wanted: RangeLock, after: list[RangeLock]
    ) -> tuple[RangeLock, int] | None:
        """Let `after` be the locks of this mount, or return what is in the way of `wanted`."""
        file, is_fresh = locks.file, False
        try:
            while True:
                if (blocker := locks.blocker(wanted)) is None:
                    if await self._write(locks, [*after, *locks.releasing]):
                        locks.held = after
                        return None
                elif is_fresh:
                    locks.refuse_shared_memory()
                    return blocker
                await locks.table.read(locks.tenure)
                is_fresh = True
        except PermissionDenied as trouble:
            logger.warning(
                "can't lock %s: %s. Check that the user may write it, and that all nodes are "
                "upgraded",
                *(shown(file.editor.path), trouble),
            )
            locks.stored = locks.claim([*locks.held, *locks.releasing])
            raise error(errno.ENOLCK) from trouble
        finally:
            if locks.stored is None:
                self._scope.clean_up(self._store_later(locks), "mount-unlock")
            elif not locks.stored:
                locks.forget_lease()

    async def _write(self, locks: FileLocks, held: list[RangeLock]) -> bool:
        """Let the store have these locks. Return False if the table has to be read again."""
        file, claim, before = locks.file, locks.claim(held), locks.stored
        if file.tree.tenure is None and locks.tenure is not None and locks.tenure.is_lost:
            locks.tenure.lease.lost.set()  # a late renewal must not keep its key
            locks.forget_lease()
            return False  # no program had a lock, so nothing is lost: go on with a new lease
        if claim == before:
            return True
        tenure = locks.tenure or await self._tenure_of(top_in(file.editor.path))
        locks.tenure, locks.stored = tenure, None
        if tenure.lease.id not in self._watched:
            self._watched.add(tenure.lease.id)
            self._scope.spawn(self._await_loss(tenure.lease.id, tenure.lease.lost), "mount-lease")
        try:
            is_written = await locks.table.write(tenure, claim)
        except LeaseNotFound:
            tenure.lease.lost.set()
            if file.tree.tenure is None:
                locks.forget_lease()
                return False
            self._files.check(file)
            raise
        locks.stored = claim if is_written else before
        if locks.stored == []:
            locks.forget_lease()
        return is_written

    async def _tenure_of(self, top: bytes) -> LockLease:
        try:
            return await self._tenures.of(top)
        finally:
            if self._ending is None or self._ending.done():
                self._ending = self._scope.spawn(self._end_unused_leases(), "mount-leases")

    async def _end_unused_leases(self) -> None:
        def in_use() -> set[bytes]:
            return {each.tenure.top for each in self._locks.values() if each.tenure is not None}

        while not self._tenures.is_idle:
            await asyncio.sleep(UNUSED_SECONDS)
            await self._tenures.end_unused(in_use)

    async def _await_loss(self, lease: int, lost: asyncio.Event) -> None:
        """Drop the cached pages of holders at once: reads of these never reach the mount."""
        await lost.wait()
        self._watched.discard(lease)
        for file, locks in self._locks.items():
            if locks.held:
                with suppress(OSError):
                    self._files.check(file)

    async def _wait(self, locks: FileLocks, waiter: Waiter, seconds: float) -> None:
        async def watch() -> None:
            with suppress(QuorateError):
                await locks.table.wait()
                waiter.woken.set()

        watching = self._scope.spawn(watch(), "mount-lock-wait")
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await waiter.woken.wait()
        watching.cancel()
        waiter.woken.clear()
        if waiter.is_interrupted:
            raise error(errno.EINTR)

    async def unlock(self, file: OpenFile, released: RangeLock, *, is_mapped: bool = True) -> None:
        """Publish a file, and unlock a range. If the cluster can't be reached, that is done later.

        `is_mapped` says whether the kernel may have written pages that it has not passed on.
        """
        locks = self._locks.get(file)
        if locks is None:
            return
        async with locks.changing:
            after = without(locks.held, released)
            if after == locks.held:
                return
            was_exclusive = any(each.exclusive for each in locks.held if each.overlaps(released))
            for each in set(locks.held).difference(after):
                locks.releasing[each] = locks.takers[each.family, each.owner][0]
            locks.held = after
            owners = {(each.family, each.owner) for each in after}
            locks.takers = {key: each for key, each in locks.takers.items() if key in owners}
            try:
                is_mapped &= was_exclusive
                await persist(partial(self._store_held, locks, is_mapped=is_mapped))
            except BaseException:
                if not locks.is_retrying:
                    locks.is_retrying = True
                    self._scope.clean_up(self._store_later(locks), "mount-unlock")
                raise

    async def _store_held(self, locks: FileLocks, *, is_mapped: bool) -> None:
        """Publish a file, and then let the store have only the locks that are held."""
        file = locks.file
        self._files.check(file)
        if locks.claim(locks.held) == locks.stored:
            locks.releasing.clear()
            return
        if file.tree.tenure is not None:  # else nothing was written under a lock
            await self._publish(file, locks.releasing, is_mapped=is_mapped)
        while locks.companions and not locks.held:
            await self._unlock_companion(locks)
        locks.releasing.clear()
        try:
            while not await self._write(locks, locks.held):
                await locks.table.read(locks.tenure)
        except PermissionDenied:
            if locks.tenure is not None:
                locks.tenure.lease.lost.set()  # only the end of the lease can unlock it now
            raise

    async def _store_later(self, locks: FileLocks) -> None:
        while not locks.file.is_lost:
            try:
                async with locks.changing:
                    await self._store_held(locks, is_mapped=False)
                    locks.is_retrying = False
            except QuorateError, OSError:
                await asyncio.sleep(RETRY_SECONDS)
            else:
                return

    async def _publish(
        self, file: OpenFile, released: Mapping[RangeLock, int], *, is_mapped: bool
    ) -> None:
        """Publish a file before some handles release their locks. After an error, these stay."""
        if is_mapped:
            await self._files.drop_pages(file)
        try:
            await self._files.publish(file)
        except (Refused, *LOSSES) as trouble:
            lockers = set(released.values())
            may_pass = not isinstance(trouble, (FileChanged, PermissionDenied, *LOSSES))
            if not (may_pass and (file.authors & file.handles) - lockers):
                await self._files.give_up(file, trouble)  # it must not appear after the lock's end
                raise
            if file.authors & lockers or any(each.exclusive for each in released):
                raise
            # Only others have written, and not under these locks. The error is theirs.

    async def close(self, file: OpenFile, handle: int) -> None:
        """Give up the locks that belong to an open file, and not to a process."""
        locks = self._locks.get(file)
        takers = {} if locks is None else locks.takers
        for family, owner in [key for key, (each, _) in takers.items() if each == handle]:
            with suppress(QuorateError, OSError):  # no program waits for this, and it is retried
                await self.unlock(file, whole_file(family, owner), is_mapped=False)

    async def forget(self, file: OpenFile) -> None:
        """Note that no program has a file open any more."""
        await self.close(file, 0)
        locks = self._locks.get(file)
        if locks is not None and not file.users:
            if locks.stored == [] or file.is_lost:
                del self._locks[file]
            else:
                self._scope.clean_up(self._forget_later(locks), "mount-unlock")

    async def _forget_later(self, locks: FileLocks) -> None:
        await self._store_later(locks)
        if not locks.file.users and not locks.held:
            self._locks.pop(locks.file, None)

    async def _lock_companions(self, index: FileLocks) -> None:
        """SQLite reads and writes its database and its log under the locks on their index."""
        parent, name = index.file.inode.parent, index.file.editor.path[-1].removesuffix(WAL_INDEX)
        if not index.is_wal_index or parent is None:
            return
        for inode in (self._inodes.at(parent, name), self._inodes.at(parent, f"{name}-wal")):
            file = None if inode is None else self._files.of(inode)
            if file is not None:
                index.companions.append(file)
                await self._try(self._of(file), whole_file(LockKind.WAL, 0), (0, 0))

    async def _unlock_companion(self, index: FileLocks) -> None:
        await self.unlock(index.companions[-1], whole_file(LockKind.WAL, 0), is_mapped=False)
        await self._files.publish(index.companions[-1])
        index.companions.pop()

    def _of(self, file: OpenFile) -> FileLocks:
        if file not in self._locks:
            table = LockTable(self._store, file.inode.identity, next(self._numbers))
            self._locks[file] = FileLocks(file, table)
        return self._locks[file]


def whole_file(family: int, owner: int) -> RangeLock:
    """Return a shared lock on all bytes."""
    return RangeLock(family, owner, 0, LAST_BYTE, exclusive=False)
