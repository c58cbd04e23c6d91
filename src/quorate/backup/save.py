"""Saves one backup: fixes a moment, lets each part save its data, and writes the manifest last."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.backup.blocks import PACKS, BlockReader, BlockWriter
from quorate.backup.cluster import Cluster
from quorate.backup.manifest import BackupContent, BackupInfo, Item, Manifest
from quorate.backup.part import FULL, TRIES, Part, Saving, repeating, shown
from quorate.backup.repository import LIFE_SECONDS, MANIFESTS, UNUSABLE, OnProgress, Repository
from quorate.backup.store_state import StoreState
from quorate.errors import (
    InvalidRequest,
    OutcomeUnknown,
    QuorateError,
    StorageError,
    Unavailable,
)
from quorate.recipes.changes import read_range
from quorate.store import backup_keys
from quorate.store.compare import version
from quorate.store.ownership import Ownership, current_ownership
from quorate.store.types import Put, prefix_range

TTL_SECONDS: Final = 60.0
"""How long the nodes keep deleted chunks for a backup that has died."""


class _Saved(NamedTuple):
    time_ms: int
    revision: int
    store_bytes: int
    items: dict[str, list[Item]]
    incomplete: tuple[str, ...]
    missing: dict[str, str]
    elsewhere: dict[str, str]

    def described(self, backup: str, new_bytes: int) -> BackupInfo:
        return BackupInfo(
            id=backup,
            time_ms=self.time_ms,
            revision=self.revision,
            store_bytes=self.store_bytes,
            contents=tuple(
                BackupContent(part, sum(x.count for x in items), sum(x.size_bytes for x in items))
                for part, items in self.items.items()
            ),
            new_bytes=new_bytes,
            missing=tuple(f"{what}: {why}" for what, why in self.missing.items()),
            elsewhere=tuple(self.elsewhere.items()),
        )


class Save:
    """One backup that is being saved."""

    def __init__(self, cluster: Cluster, repository: Repository, on_progress: OnProgress) -> None:
        self._cluster = cluster
        self._store = cluster.store
        self._repository = repository
        repository.clock = cluster.store.server_clock
        self._on_progress = on_progress

    async def run(self, *, keep: int | None, full: bool) -> BackupInfo:
        """Save the backup, and remove old ones."""
        if restoring := await self._cluster.interrupted_restore(saves=True):
            raise InvalidRequest(f"the restore of {restoring} has not finished: run it again first")
        ownership = await current_ownership(self._store)
        if ownership.is_unfinished:
            raise InvalidRequest(f"{ownership.as_copy}: run it again first")
        backup, series = await self._repository.new_id(), await self._series()
        with suppress(StorageError):  # first, too: the place may be full
            await self._repository.collect_garbage()
        async with self._repository.in_use(backup), self._running(backup):
            info = await self._write(backup, series, ownership, full=full, repack=keep is not None)
        warnings = []
        try:
            if info.whole:
                await repeating(partial(self._store.put, backup_keys.LAST, b"%d" % info.time_ms))
        except QuorateError as error:
            warnings.append(f"this backup could not be recorded in the cluster's health: {error}")
        try:
            if keep is not None and info.whole:
                spared = await self._repository.keep_only(keep, series, ownership)
                for part, kept in spared.items():
                    warnings.append(
                        f"the backup {kept} is kept because it is the last one with the {part}: "
                        "when you no longer need it, delete "
                        f"{self._repository.place.shown}/{MANIFESTS}/{kept}.json"
                    )
            await self._repository.collect_garbage()
        except StorageError as error:
            warnings.append(str(error))
            info = replace(info, keep_failed=keep is not None)
        return replace(info, warnings=tuple(warnings))

    async def _series(self) -> str:
        key, new = backup_keys.SERIES, b"%08x" % self._cluster.ports.randomness.bits(32)
        if await self._store.get(key) is None:
            with suppress(*FULL):
                await self._store.commit(when=[version(key) == 0], then=[Put(key, new)])
        found = await self._store.get(key)
        if found is None:  # the store is full, and must not get another series each night
            return f"{(await self._store.members()).cluster_id:x}"
        return found.value.decode(errors="replace")

    @asynccontextmanager
    async def _running(self, backup: str) -> AsyncIterator[None]:
        """Notify the nodes that a backup runs, so that they keep the chunks that it needs."""

        async def keep_telling() -> None:
            while True:
                await asyncio.sleep(LIFE_SECONDS)
                with suppress(QuorateError):
                    await self._tell_running(backup)

        telling = asyncio.ensure_future(keep_telling())
        try:
            yield
        finally:
            telling.cancel()
            with suppress(QuorateError):
                await self._store.delete(backup_keys.RUNNING + backup.encode())

    async def _tell_running(self, backup: str) -> None:
        with suppress(*FULL):
            lease = await self._cluster.keeper.lease(TTL_SECONDS)
            await self._store.put(backup_keys.RUNNING + backup.encode(), b"", lease=lease.id)

    async def _write(
        self, backup: str, series: str, ownership: Ownership, *, full: bool, repack: bool
    ) -> BackupInfo:
        repository, url = self._repository, await repeating(self._cluster.members_url)
        with (
            closing(self._cluster.ports.background("quorate-backup-digests")) as hashing,
            closing(BlockWriter(repository.place, backup, (repository.thread, hashing))) as blocks,
            closing(repository.reader()) as earlier,
        ):
            try:
                if not full:
                    await self._build_on_last(blocks, earlier, series, repack=repack)
                saved = await self._save_patiently(backup, blocks)
                # An earlier release refuses a backup with a part that it lacks, even an empty one.
                items = {part: found for part, found in saved.items.items() if found}
                location, catalogue = await blocks.finish(items, saved.incomplete)
                info = replace(
                    saved.described(backup, sum(blocks.written.values())),
                    series=series,
                    owner=ownership.id,
                    is_copy=ownership.is_copy,
                )
                manifest = Manifest(info, location, ownership, url)
                await repository.pin(manifest, catalogue)
            except BaseException:
                with suppress(QuorateError):
                    await repository.remove(PACKS, list(blocks.written))
                raise
        await repository.publish(manifest)
        return info

    async def _build_on_last(
        self, blocks: BlockWriter, earlier: BlockReader, series: str, *, repack: bool
    ) -> None:
        infos = [each for each in await self._repository.infos() if each.series == series]
        for info in reversed(infos):
            with suppress(*UNUSABLE):
                catalogue = await self._repository.open(info.id, earlier)
                blocks.build_on(earlier, await self._repository.usable(catalogue), repack=repack)
                return

    async def _save_patiently(self, backup: str, blocks: BlockWriter) -> _Saved:
        """Begin again while failures come and go. A later try finds the blocks of the earlier.

        It also begins again if data is newly missing, as after a node's death: at most twice.
        """
        saved: _Saved | None = None
        for tries_left in reversed(range(TRIES)):
            before = {} if saved is None else saved.missing
            try:
                # For each try, since the last one may have failed by losing its lease.
                await repeating(partial(self._tell_running, backup))
                saved = await self._save(blocks)
            except Unavailable, OutcomeUnknown:
                if saved is None and not tries_left:
                    raise
            else:
                if saved.missing.keys() <= before.keys():
                    break
        assert saved is not None
        return saved

    async def _save(self, blocks: BlockWriter) -> _Saved:
        parts = self._cluster.parts()
        async with AsyncExitStack() as stack:
            saving = Saving(blocks, stack.enter_context(closing(StoreState())), self._on_progress)
            for part in parts:
                stack.push_async_callback(part.close)
                await part.prepare(saving)
            async with self._cluster.fixing:
                time_ms = await self._fix(parts, saving)
            items, incomplete = {}, set()
            for part in parts:
                missed = saving.missed
                items[part.name] = await part.save(saving)
                incomplete |= {part.name} if saving.missed > missed else set()
            incomplete |= await self._half_restored(saving)
            state = saving.state.revision, saving.state.size_bytes
        missing = saving.missing
        if more := saving.missed - len(missing):
            missing["more"] = f"{more:,} other things"
        return _Saved(time_ms, *state, items, tuple(sorted(incomplete)), missing, saving.elsewhere)

    async def _half_restored(self, saving: Saving) -> set[str]:
        """Note what was being restored at the moment or since, and return its parts."""
        prefix = backup_keys.RESTORING_ONE
        now, _ = await read_range(self._store, prefix_range(prefix))
        keys = {each.key for each in (*saving.state.below(prefix), *now)}
        for key in sorted(keys):
            saving.miss(shown(key.removeprefix(prefix)), "its restore has not finished")
        return {
            key.removeprefix(prefix).partition(b"/")[0].decode(errors="replace") for key in keys
        }

    async def _fix(self, parts: Sequence[Part], saving: Saving) -> int:
        """Fix the moment, read the store's state, and return the time."""
        reading: asyncio.Future[None] | None = None
        try:
            async with AsyncExitStack() as stack:
                for part in reversed(parts):
                    await stack.enter_async_context(part.fixing(saving))
                time_ms = self._repository.now_ms
                snapshot = self._store.save_snapshot()
                await snapshot.begin()
                reading = asyncio.ensure_future(saving.state.read(self._counted(snapshot)))
            await reading
        except BaseException:
            # The node sends it all, and takes no other snapshot from this client before.
            if reading is not None and not _is_cancelled():
                await asyncio.gather(reading, return_exceptions=True)
            elif reading is not None:
                reading.cancel()
            raise
        return time_ms

    async def _counted(self, snapshot: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        done = 0
        async for chunk in snapshot:
            done += len(chunk)
            self._on_progress("store", done, 0)
            yield chunk


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
