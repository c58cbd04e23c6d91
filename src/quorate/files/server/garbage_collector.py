"""Deletes the chunks on a node that no file needs any more.

A chunk is garbage if no name had its file at some revision of the store, and its writer's lease had
ended by then: without this lease, the file can't be published any more. Age alone proves nothing.
What was replaced or deleted stays for some seconds, for those who are just reading it, and as
long as a client holds it or a backup runs, unless a disk is full.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from itertools import groupby, islice, takewhile
from operator import attrgetter
from typing import Final

from quorate.errors import InvalidRequest
from quorate.files.entries import ENTRIES, Entry, decode_entry, permit_key
from quorate.files.server.chunk_store import Claim
from quorate.files.server.recount import corrections
from quorate.files.server.service import FileService
from quorate.files.server.trash import next_step
from quorate.hosting.store_view import StoreState
from quorate.kv.history import History
from quorate.store.backup_keys import RUNNING
from quorate.store.types import KeyValue, Operation, prefix_end

POLL_SECONDS: Final = 1.0
"""How often a node follows the changes of the store."""
GRACE_SECONDS: Final = 60.0
"""How long the chunks of a replaced or deleted file stay."""
SHORT_GRACE_SECONDS: Final = 2.0
"""The same while a disk is full."""
STALL_SECONDS: Final = 15.0
"""After a round that took so long, the node may have been frozen and not have heard of holds."""
SWEEP_SECONDS: Final = 600.0
"""How soon after the removal of a copy all chunks are compared with all names again."""
SWEEP_SECONDS_MIN: Final = 10.0
SWEEP_PAUSE: Final = 100
"""After a repair that may have been in vain, the next sweep waits for so many times as long as the
last one took, within these two bounds."""
SHORT_SWEEP_PAUSE: Final = 10
"""The same factor while a disk is full, and a sweep may free some of it."""
RECOUNT_SECONDS: Final = 24 * 3600.0
"""How often the store's leader corrects the counts of directories with quotas."""
SLICE: Final = 1_000
"""How many entries are read in one turn of the event loop."""
OLD_SLICE: Final = 50
"""The same for old versions, each of which may be in another block on the disk."""
DROP_SLICE: Final = 500
"""How many files are deleted at a time. New small files wait for that."""


class GarbageCollector:
    """Follows the store's changes on one node. Call `run`, or `begin` and `close`.

    `commit` changes the store, or returns False if another node has to do it. `now_ms` is the Unix
    time in milliseconds. `lost_revisions` are the ranges that a restore or recovery has skipped.
    The store knows nothing of what was written then, so it can't tell that this is garbage.
    """

    def __init__(  # noqa: PLR0913  the last two only on a cluster
        self,
        node: int,
        machine: Callable[[], StoreState],
        service: FileService,
        commit: Callable[[list[Operation]], Awaitable[bool]],
        now_ms: Callable[[], int],
        *,
        members: Callable[[], Sequence[int]] = tuple,
        lost_revisions: Sequence[tuple[int, int]] = (),
    ) -> None:
        self._node = node
        self._machine = machine
        self._service = service
        self._commit = commit
        self._now_ms = now_ms
        self._members = members
        self._lost_revisions = lost_revisions
        self._seen = -1
        """The revision up to which all changes were looked at; -1 before the first sweep."""
        self._waiting: dict[bytes, float] = {}
        """Files that are deleted soon, and when, by the loop's clock. The first come first."""
        self._doomed: dict[bytes, None] = {}
        """Files that are deleted next."""
        self._holds: dict[bytes, float] = {}
        """The files that clients have open, and until when. The first end first."""
        self._all_held_until = 0.0
        """After a start or a stall, clients need some time to say again what they hold."""
        self._awake_at = 0.0
        service.on_hold = self._hold
        self._sweep_at = 0.0
        """When to sweep again, by the loop's clock; 0: no need."""
        self._pause = SWEEP_SECONDS
        self._short_pause = SHORT_GRACE_SECONDS
        self._recounted_at = 0.0
        self._suspects: dict[bytes, None] = {}
        """Bytes that one entry gave up, but another one may have: the next sweep finds out."""
        self.is_short_of_space: Callable[[], bool] = lambda: False
        """Returns whether replaced files have to go early, even if somebody still reads them."""
        self.is_getting_short: Callable[[], bool] = lambda: False
        """Returns whether the bytes of copies have to go as soon as those of other files."""
        self._was_short = False
        self._task: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Start to look for garbage."""
        self._task = asyncio.get_running_loop().create_task(self.run(), name="files-garbage")

    def close(self) -> None:
        """Stop."""
        if self._task is not None:
            self._task.cancel()

    def sweep_soon(self) -> None:
        """Compare all chunks with all names: a disk may have brought some back."""
        self._sweep_at = asyncio.get_running_loop().time()

    def _hold(self, file: bytes) -> None:
        self._holds.pop(file, None)
        self._holds[file] = asyncio.get_running_loop().time() + GRACE_SECONDS

    def _notice_stall(self) -> None:
        """Don't count it against the clients if this node was not listening."""
        now = asyncio.get_running_loop().time()
        if now - self._awake_at > STALL_SECONDS:
            self._all_held_until = now + GRACE_SECONDS
        self._awake_at = now

    async def _drop_some(self) -> None:
        """Delete some doomed chunks, unless a repair has asked for them again.

        Those that a client may have open wait for another grace period.
        """
        files = list(islice(self._doomed, DROP_SLICE))
        for file in files:
            del self._doomed[file]
        files = [e for e in files if e not in self._service.unpublished and not self._is_named(e)]
        now = asyncio.get_running_loop().time()
        for file, _ in list(takewhile(lambda each: each[1] <= now, self._holds.items())):
            del self._holds[file]
        if not self.is_short_of_space():
            for file in files:
                if file in self._holds or now < self._all_held_until:
                    self._waiting.setdefault(file, now + GRACE_SECONDS)
            files = [file for file in files if file not in self._waiting]
        self._service.drop(files)
        await self._service.written()

    def _is_named(self, file: bytes) -> bool:
        """Return whether an entry has these bytes, though one that claimed them alone has ended.

        Any user who may write files can forge such an entry, to get around object lock.
        """
        return any(file in self._extents_of(each) for each in self._machine().guarded_by(file))

    def _is_held(self) -> bool:
        """Return whether a backup may still read files that were deleted since its moment."""
        running = self._machine().history.count(RUNNING, prefix_end(RUNNING))
        return running > 0 and not self.is_short_of_space()

    def _has_missed(self) -> bool:
        return self._seen < self._machine().history.compact_revision or self._seen < 0

    async def run(self) -> None:
        """Collect garbage until it is cancelled. After an error, it may be called again."""
        loop = asyncio.get_running_loop()
        self._recounted_at = self._awake_at = loop.time()
        if self._service.store.used_bytes:
            self._all_held_until = loop.time() + GRACE_SECONDS
        while True:
            # The history may be compacted during a sweep.
            while self._has_missed() or 0 < self._sweep_at <= loop.time():
                self._sweep_at = 0.0
                begun = loop.time()
                await self._sweep()
                took = loop.time() - begun
                self._pause = max(SWEEP_PAUSE * took, SWEEP_SECONDS_MIN)
                self._short_pause = max(SHORT_SWEEP_PAUSE * took, SHORT_GRACE_SECONDS)
            if not await self._follow():
                continue
            if not self._is_held():
                self._doom_replaced()
                self._doom_abandoned()
            self._notice_stall()
            if self._doomed:
                await self._drop_some()
            self._make_room()
            await self._empty_trash()
            if loop.time() - self._recounted_at >= RECOUNT_SECONDS:
                self._recounted_at = loop.time()
                for correction in await corrections(self._machine()):
                    await self._commit([correction])
            await asyncio.sleep(0 if self._doomed else POLL_SECONDS)

    def _make_room(self) -> None:
        """Do early what frees space, if the disks need it."""
        was_short, self._was_short = self._was_short, self.is_getting_short()
        if self._was_short and not was_short:
            self._service.shrink()
        if self._suspects and self.is_short_of_space():
            self._sweep_within(self._short_pause)
        elif self._suspects and self._was_short and not self._is_held():
            self._sweep_within(self._pause)

    async def _empty_trash(self) -> None:
        last: list[Operation] = []
        # The same step comes again if object lock has refused it.
        while (steps := await next_step(self._machine(), self._now_ms())) and steps != last:
            last = steps
            # The collection has to keep up, or it misses changes and sweeps.
            if not await self._commit(steps) or not await self._follow():
                return

    async def _sweep(self) -> None:
        """Compare all chunks with all names."""
        machine = self._machine()
        history = machine.history
        pin = history.pin()
        begun = seen = machine.revision
        needed: set[bytes] = set()
        async for entries in all_entries(history):
            for each in entries:
                needed.update(self._extents_of(each))
        if machine.history is not history:
            # The node was behind, and got the whole state from another one meanwhile.
            await self._sweep()
            return
        # What was renamed meanwhile may have been missed at its old and its new place.
        while seen < history.revision and (changes := history.changes(seen + 1, SLICE)):
            for change in changes:
                needed.update(self._extents_of(change))
            seen = changes[-1].mod_revision
            await asyncio.sleep(0)
        suspects, self._suspects = self._suspects, {}
        if not await self._follow(until=begun):
            self._seen = begun
        # `_follow` may not have seen what was published before this sweep.
        for files in (self._waiting, self._doomed, self._service.unpublished):
            self._keep(needed.intersection(files))
        # `needed` also has what was removed during the sweep, so these changes must come last.
        while changes := self._changes_in(history, until=seen):
            await self._look_at(history, changes)
        del pin
        self._doom_suspects([file for file in suspects if file not in needed])
        await self._claim_others(needed)

    async def _claim_others(self, needed: set[bytes]) -> None:
        """Let the chunks that no name needs stay only as long as their claims."""
        decided = self._waiting, self._doomed, self._suspects
        for count, stored in enumerate(self._service.store.stored(), 1):
            # What is known to have lost its name need not wait for the end of its permit.
            is_known = any(stored.file in each for each in (needed, *decided))
            if not is_known and not self._is_unknown(stored.claim):
                self._service.unpublished.setdefault(stored.file, stored.claim)
            if not count % SLICE:
                await asyncio.sleep(0)

    async def _follow(self, until: float = math.inf) -> bool:
        """Look at the changes up to a revision, or up to now. Return False if some are gone."""
        while not self._has_missed():
            history = self._machine().history
            if not (changes := self._changes_in(history, until)):
                return True
            await self._look_at(history, changes)
        return False

    def _changes_in(self, history: History, until: float) -> list[KeyValue]:
        """Return the next changes to look at, up to a revision."""
        changes = history.changes(self._seen + 1, SLICE)
        return [each for each in changes if each.mod_revision <= until]

    async def _look_at(self, history: History, changes: list[KeyValue]) -> None:
        """Note which bytes have lost their names by the next changes, and which have got one."""
        entries = [change for change in changes if change.key.startswith(ENTRIES)]
        befores = iter(await _replaced_by(history, entries))
        due = asyncio.get_running_loop().time() + GRACE_SECONDS
        for _, step in groupby(entries, attrgetter("mod_revision")):
            together = list(step)
            for before in islice(befores, len(together)):
                for file in self._replaced(before):
                    self._waiting.setdefault(file, due)
            for change in together:
                # It may have got another name in the same step.
                self._keep(self._extents_of(change))
        self._seen = changes[-1].mod_revision
        if len(changes) >= SLICE:
            await asyncio.sleep(0)

    def _keep(self, files: Iterable[bytes]) -> None:
        """Note that names have these bytes."""
        for file in files:
            self._waiting.pop(file, None)
            self._doomed.pop(file, None)
            self._service.unpublished.pop(file, None)

    def _replaced(self, version: KeyValue | None) -> tuple[bytes, ...]:
        """Return the ids of the bytes that only this version had. Of copies, a sweep finds out."""
        if version is None:
            return ()
        if not _is_shared(version):
            return self._extents_of(version)
        for file in self._extents_of(version):
            self._suspect(file, SWEEP_SECONDS)
        return ()

    def _suspect(self, file: bytes, seconds: float) -> None:
        """Let a sweep decide about some bytes, within so many seconds."""
        self._suspects[file] = None
        self._sweep_within(seconds)

    def _sweep_within(self, seconds: float) -> None:
        due = asyncio.get_running_loop().time() + seconds
        self._sweep_at = min(self._sweep_at or due, due)

    def _doom_suspects(self, files: list[bytes]) -> None:
        """Delete what a sweep has found no name for, or leave it to one after the backup."""
        if self._is_held():
            for file in files:
                self._suspect(file, SWEEP_SECONDS)
        elif self.is_getting_short() and not self.is_short_of_space():
            # The sweep has come early, so readers may not have said yet what they hold.
            due = asyncio.get_running_loop().time() + GRACE_SECONDS
            for file in files:
                self._waiting.setdefault(file, due)
        else:
            self._doomed |= dict.fromkeys(files)

    def _doom_replaced(self) -> None:
        now = asyncio.get_running_loop().time()
        if self.is_short_of_space():
            now += GRACE_SECONDS - SHORT_GRACE_SECONDS
        due = [file for file, _ in takewhile(lambda each: each[1] <= now, self._waiting.items())]
        for file in due:
            del self._waiting[file]
        self._doomed |= dict.fromkeys(due)

    def _doom_abandoned(self) -> None:
        """Delete what no name can get any more."""
        unpublished = self._service.unpublished
        ended = [file for file, claim in unpublished.items() if self._has_ended(claim)]
        for file in ended:
            if unpublished.pop(file).entry:
                # The entry has changed since the copy was asked for, but may well list this node.
                self._suspect(file, min(self._pause, SWEEP_SECONDS))
        self._doomed |= {file: None for file in ended if file not in self._suspects}

    def _is_unknown(self, claim: Claim) -> bool:
        return any(first <= claim.birth <= last for first, last in self._lost_revisions)

    def _has_ended(self, claim: Claim) -> bool:
        machine = self._machine()
        if machine.revision < claim.birth:
            return False
        if not claim.entry:
            return permit_key(claim.permit) not in machine.history.live
        entry = machine.history.live.get(claim.entry)
        return entry is None or entry.mod_revision != claim.birth

    def _extents_of(self, version: KeyValue) -> tuple[bytes, ...]:
        """Return the ids of the bytes behind a key that this node is to have.

        These include bytes that list a node which is no member: after a restore this node may be
        that one, under a new id, and have the last copy.
        """
        entry = entry_in(version)
        extents = () if entry is None else entry.extents
        return tuple(
            extent.id
            for extent in extents
            if self._node in extent.nodes or not set(extent.nodes).issubset(self._members())
        )


async def all_entries(history: History) -> AsyncIterator[list[KeyValue]]:
    """Iterate over all files and directories, some in each turn of the event loop."""
    place, end = ENTRIES, prefix_end(ENTRIES)
    while found := list(islice(history.live_ascending(place, end), SLICE)):
        yield found
        place = found[-1].key + b"\0"
        await asyncio.sleep(0)


async def _replaced_by(history: History, changes: Sequence[KeyValue]) -> list[KeyValue | None]:
    """Return the version that each change has replaced. Between slices, others get as much time."""
    now, pin = asyncio.get_running_loop().time, history.pin()
    found: list[KeyValue | None] = []
    begun, looked_up = now(), 0
    for change in changes:
        found.append(None if change.version == 1 else history.replaced_by([change])[0])
        looked_up += change.version != 1
        if looked_up >= OLD_SLICE:
            await asyncio.sleep(now() - begun)
            begun, looked_up = now(), 0
    del pin
    return found


def _is_shared(version: KeyValue) -> bool:
    """Return whether another file may have the same bytes: then only a sweep can tell."""
    entry = entry_in(version)
    return entry is None or entry.shared


def entry_in(version: KeyValue) -> Entry | None:
    """Return the file or directory behind a key, or None if there is none."""
    if not version.version or not version.key.startswith(ENTRIES):
        return None
    try:
        return decode_entry(version.value)
    except InvalidRequest:
        return None
