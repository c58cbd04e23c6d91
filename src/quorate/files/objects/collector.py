"""Deletes the objects that no file needs any more. Any client can do that.

An extent is *dead* if its permit has ended, and it has no count after that. It stays so for ever
(see `references`). So it does no harm if two collectors run, or if one wakes up after an hour: the
election only saves work. The keys in `UNUSED` and `UPLOADS` say where to look, so that the cost
follows the changes.

A round finds dead extents, announces a mark, and waits. It deletes them only if the announcement
is still there and they are still dead: a failover may have undone what it saw. The same wait lets
readers finish, or say what they hold.

A writer that is frozen beyond its permit and then killed can leave an object behind, which `check`
reports as surplus.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

from quorate.errors import (
    ConfigurationError,
    LimitExceeded,
    LockTimeout,
    PermissionDenied,
    QuorateError,
    StoreSealed,
)
from quorate.files.client.tree import Tree
from quorate.files.entries import permit_key
from quorate.files.objects.binding import Binding
from quorate.files.objects.holds import held_extents
from quorate.files.objects.keys import (
    BACKUPS,
    RELEASED,
    UNUSED,
    UPLOADS,
    count_key,
    counts_of,
    permit_of,
    unused_key,
)
from quorate.files.objects.layout import directory_of, extent_in, objects_of
from quorate.files.objects.name_store import NameStore
from quorate.files.objects.references import AT_ONCE, lower_counts
from quorate.files.trash import Step, next_step
from quorate.recipes.election import Election
from quorate.runtime.ports import Randomness
from quorate.store.clock import store_time
from quorate.store.compare import mod_revision
from quorate.store.types import Delete, KeyValue, Range, prefix_end

START_SECONDS: Final = 5.0
"""A client offers to collect after so long. Shorter programs would only slow down their end."""
POLL_SECONDS: Final = 2.0
"""How often the collector looks for removed names."""
GRACE_SECONDS: Final = 60.0
"""How long a round waits before it deletes."""
GRACE_STEPS: Final = 6
RETRY_SECONDS: Final = 10.0
REFUSED_SECONDS: Final = 600.0
"""The pause of a client that must not collect, until an operator has done something."""
PAGE: Final = 100
ROUND_MAX: Final = 200_000
"""How many extents a round takes, and how many permits. It has them in memory."""
TRASH_AT_ONCE: Final = 30
"""How many entries go in one commit. Each needs up to four of etcd's 128 operations."""

logger: logging.Logger = logging.getLogger("quorate.files")


class Round(NamedTuple):
    """What was dead before the revision `begun`."""

    unused: list[KeyValue]
    uploads: list[KeyValue]
    begun: int


class Collector:
    """Collects the garbage of one store's files."""

    def __init__(self, store: NameStore, tree: Tree, binding: Binding, chance: Randomness) -> None:
        self._store = store
        self._tree = tree
        self._binding = binding
        self._view = _StoreView(store, chance)

    async def offer(self, election: Election) -> None:
        """Collect whenever this client is elected. It logs all errors, and never returns."""
        await asyncio.sleep(START_SECONDS)
        while True:
            try:
                await self.work(election, queues=False)
            except QuorateError as error:
                logger.warning(
                    "this client can't collect the garbage of files, and will try again later: %s",
                    error,
                )
            await asyncio.sleep(REFUSED_SECONDS)

    async def work(self, election: Election, *, queues: bool = True) -> NoReturn:
        """Collect whenever this client is elected, until it is cancelled.

        Raises ConfigurationError if the store may be a copy, and PermissionDenied. It logs other
        errors, and goes on. Unless it `queues`, it only looks now and then whether the election is
        free: that is cheap, and lets a `collect_once` go before programs that may be short.
        """
        while True:
            try:
                while not queues and await election.holder() is not None:  # noqa: ASYNC110  a watch costs more
                    await asyncio.sleep(5 * POLL_SECONDS)
                await self._binding.need_ownership()
                async with election:
                    await self._lead(election)
            except ConfigurationError, PermissionDenied, StoreSealed:
                raise
            except QuorateError as error:
                if (task := asyncio.current_task()) is not None and task.cancelling():
                    raise asyncio.CancelledError from error  # the lost election has hidden it
                # The election is free meanwhile for a client that has more luck.
                logger.warning("garbage collection of files failed, and will be retried: %s", error)
                await asyncio.sleep(RETRY_SECONDS)

    async def collect_once(self, election: Election) -> int:
        """Delete what is garbage now, unless another client does. Return the number of objects."""
        await self._binding.need_ownership()
        try:
            # Rounds that overlap end each other, so a frequent cron job would never finish one.
            # A leader that stays for longer than this has ended a round itself.
            await election.acquire(timeout=2.5 * GRACE_SECONDS)
        except LockTimeout:
            return 0
        try:
            await self.tidy_names()
            found = await self.begin_round()
            if found is None:
                return 0
            await self._wait_for_readers(election)
            return await self.end_round(found)
        finally:
            with suppress(QuorateError):
                await election.release()

    async def _lead(self, election: Election) -> None:
        now = asyncio.get_running_loop().time
        while True:
            await self.tidy_names(until=now() + GRACE_SECONDS)
            if (found := await self.begin_round()) is None:
                await self._tidy_for(GRACE_SECONDS)
                continue
            await self._wait_for_readers(election)
            if count := await self.end_round(found):
                logger.info("deleted %d objects in %s", count, self._binding.place.url)

    async def _wait_for_readers(self, election: Election) -> None:
        """Wait for the grace period, counting only time in which readers can write their holds.

        After a failover, keys with a lease may have to wait. The leader's key is one of them.
        """
        for _ in range(GRACE_STEPS):
            await self._tidy_for(GRACE_SECONDS / GRACE_STEPS)
            leader = await election.leader()
            await election.proclaim(b"" if leader is None else leader.value)

    async def _tidy_for(self, seconds: float) -> None:
        now = asyncio.get_running_loop().time
        due = now() + seconds
        while now() < due:
            await asyncio.sleep(min(POLL_SECONDS, seconds))
            await self.tidy_names(until=due)

    async def tidy_names(self, until: float = float("inf")) -> None:
        """Empty the trash and lower the counts, up to a time of the loop's clock."""
        now = asyncio.get_running_loop().time
        while True:
            try:
                step = await self._empty_some(TRASH_AT_ONCE)
            except LimitExceeded:  # these files have thousands of extents each
                step = await self._empty_some(1)
            notes = await self._view.first(RELEASED, prefix_end(RELEASED), AT_ONCE)
            if notes:
                await lower_counts(self._store, notes)
            if (step is None and not notes) or now() >= until:
                return
            await asyncio.sleep(0)  # a store in memory never waits

    async def _empty_some(self, count: int) -> Step | None:
        """Commit a step that empties the trash. If others were faster, nothing happens."""
        step = await next_step(self._view, (await store_time(self._store)).now_ms, count)
        if step is not None:
            stage = self._tree.stage()
            stage.replace(step.seen, step.written)
            await stage.commit()
        return step

    async def begin_round(self) -> Round | None:
        """Find what is dead, and announce a mark. Return None if nothing can be deleted now."""
        held = await held_extents(self._store)
        unused: list[KeyValue] = []
        async for page in self._pages(UNUSED):
            unused += await self._dead([each for each in page if _extent(each) not in held])
            if len(unused) >= ROUND_MAX:
                break
        uploads: list[KeyValue] = []
        async for page in self._pages(UPLOADS):
            ended = await self._ended(map(_permit, page))
            uploads += [each for each in page if _permit(each) in ended]
            if len(uploads) >= ROUND_MAX:
                break
        # Last: a backup that begins after this has no file with these extents.
        if await self._view.first(BACKUPS, prefix_end(BACKUPS), 1):
            return None
        begun = await self._binding.begin_round() if unused or uploads else 0
        return Round(unused, uploads, begun) if begun else None

    async def end_round(self, found: Round) -> int:
        """Delete what a round has found, a grace period later. Return the number of objects."""
        if not await self._binding.confirm(found.begun):
            return 0
        count = 0
        for start in range(0, len(found.unused), PAGE):
            held = await held_extents(self._store)
            page = [
                each for each in found.unused[start : start + PAGE] if _extent(each) not in held
            ]
            dead = await self._dead(page)
            names = [name for each in dead for name in objects_of(_extent(each), int(each.value))]
            await self._binding.delete(names)
            await self._forget(dead)
            count += len(names)
        for upload in found.uploads:
            if await self._ended([_permit(upload)]):
                count += await self._delete_abandoned(_permit(upload))
                await self._forget([upload])
        return count

    async def _delete_abandoned(self, permit: int) -> int:
        """Delete the objects of an ended permit that never got a name."""
        counted = {each.key async for page in self._pages(counts_of(permit)) for each in page}
        names = []
        async for page in self._binding.names(directory_of(permit)):
            for name in page:
                extent, is_temporary = extent_in(name) or (b"", False)
                if extent and (is_temporary or count_key(extent) not in counted):
                    names.append((name, b"" if is_temporary else extent))
        # What has lost its count a moment ago has a note instead, and waits for its own round.
        noted: set[bytes] = set()
        extents = list(dict.fromkeys(extent for _, extent in names if extent))
        for start in range(0, len(extents), PAGE):
            keys = (unused_key(extent) for extent in extents[start : start + PAGE])
            notes = await asyncio.gather(*map(self._store.get, keys))
            noted.update(_extent(note) for note in notes if note is not None)
        abandoned = [name for name, extent in names if extent not in noted]
        # The counts must be those of the history in which the permit has ended.
        if not abandoned or not await self._ended([permit]):
            return 0
        await self._binding.delete(abandoned)
        return len(abandoned)

    async def _dead(self, notes: Sequence[KeyValue]) -> list[KeyValue]:
        """Return the notes whose extents are dead. The permits must be read before the counts."""
        ended = await self._ended(permit_of(_extent(each)) for each in notes)
        notes = [each for each in notes if permit_of(_extent(each)) in ended]
        counts = await asyncio.gather(*(self._store.get(count_key(_extent(x))) for x in notes))
        return [note for note, count in zip(notes, counts, strict=True) if count is None]

    async def _ended(self, permits: Iterable[int]) -> set[int]:
        numbers = list(dict.fromkeys(permits))
        found = await asyncio.gather(*(self._store.get(permit_key(each)) for each in numbers))
        return {number for number, key in zip(numbers, found, strict=True) if key is None}

    async def _forget(self, notes: Sequence[KeyValue]) -> None:
        """Delete notes, unless one was written again. Then the next round has them all again."""
        if notes:
            await self._store.commit(
                when=[mod_revision(each.key) == each.mod_revision for each in notes],
                then=[Delete(each.key) for each in notes],
            )

    async def _pages(self, prefix: bytes) -> AsyncIterator[list[KeyValue]]:
        start = prefix
        while page := await self._view.first(start, prefix_end(prefix), PAGE):
            yield page
            start = page[-1].key + b"\0"
            await asyncio.sleep(0)


class _StoreView:
    """The `TrashView` of a client."""

    def __init__(self, store: NameStore, chance: Randomness) -> None:
        self._store = store
        self._chance = chance

    @property
    def turn(self) -> int:
        return self._chance.bits(16)

    async def first(self, start: bytes, end: bytes, count: int) -> list[KeyValue]:
        return list((await self._store.range(Range(start, end, count))).items)


def _extent(note: KeyValue) -> bytes:
    return bytes.fromhex(note.key.removeprefix(UNUSED).decode())


def _permit(note: KeyValue) -> int:
    return int(note.key.removeprefix(UPLOADS), 16)
