"""Restores a backup: all of it into a new cluster, or one thing into a cluster that is in use."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.backup.accounts import Accounts
from quorate.backup.cluster import Cluster
from quorate.backup.fence import Fence
from quorate.backup.keys import Keys
from quorate.backup.manifest import BackupInfo, Catalogue
from quorate.backup.part import Part, Restoring, Selection, repeating
from quorate.backup.repository import OnProgress, Repository
from quorate.errors import InvalidRequest, QuotaExceeded, SnapshotDamaged, StorageError
from quorate.handover.copies import PLACES, begin_copy, finish_copy
from quorate.handover.takeover import Takeover
from quorate.store import backup_keys
from quorate.store.ownership import TAKE, Ownership, read_ownership
from quorate.store.port import Store
from quorate.store.types import Content, Delete, Put, Range

REVISION_GAP: Final = 10_000_000_000
"""More than ten recoveries add to the revision."""
SPARE_BYTES: Final = 16 * 1024
"""What a restore needs in the store for its own keys."""
NAME_BYTES: Final = 1024


class Restore:
    """One restore."""

    def __init__(self, cluster: Cluster, repository: Repository, on_progress: OnProgress) -> None:
        self._cluster = cluster
        self._store = cluster.store
        self._repository = repository
        repository.clock = cluster.store.server_clock
        self._on_progress = on_progress
        self._warnings: list[str] = []

    async def everything(self, backup: str | None, *, handover: bool) -> BackupInfo:
        """Restore all parts into a new cluster, or go on with an interrupted restore."""
        begun = await self._cluster.interrupted_restore()
        accounts, parts = await self._store.accounts.list(), self._cluster.parts()
        info = await self._choose(backup or begun or None, "")
        if begun not in ("", info.id):
            raise InvalidRequest(
                f"this cluster contains an unfinished restore of the backup {begun}: finish that "
                "one, or start with empty data directories"
            )
        fence = Fence(self._store, backup_keys.RESTORING, info.id)
        chance = self._cluster.ports.randomness
        async with self._opened(info, fence) as (catalogue, restoring):
            await self._check_restorable(info, catalogue, parts)
            if not await self._cluster.interrupted_restore():
                await self._check_new(parts)
            await repeating(fence.claim)
            await repeating(partial(begin_copy, self._store, chance, fence.conditions))
            await self._raise_revision(info)
            for part in parts:
                await part.restore(restoring(part))
        own = set(PLACES).difference(*(x.places for x in parts if isinstance(x, Keys)))
        original = await self._original_of(info)
        await repeating(fence.check)
        await repeating(
            partial(finish_copy, self._store, *original, own=own, fence=fence.conditions)
        )
        # Without all data, the cluster begins another series, and so keeps the older backups.
        notes = [
            Put(backup_keys.SERIES, info.series.encode()),
            Put(backup_keys.LAST, b"%d" % info.time_ms),
        ]
        await repeating(partial(fence.commit, (), notes if info.whole else ()))
        refusal = await self._take_over(info) if handover else None
        if not handover:
            self._warnings.append(_as_copy(info, (await read_ownership(self._store))[0]))
        enables = not accounts.enabled and any(
            isinstance(x, Accounts) and x.were_enabled for x in parts
        )
        # Both are in one log entry, so no cluster counts as restored and needs no login.
        ends = [self._store.accounts.enable()] if enables else []
        await asyncio.gather(fence.commit((), [Delete(fence.key)]), *ends)
        if enables:
            self._warnings.append(
                "accounts are now enabled, as in the backup: every client must log in"
            )
        if refusal is not None:
            raise InvalidRequest(f"everything is restored, but only as a copy: {refusal}")
        return replace(info, warnings=tuple(self._warnings))

    async def one(self, backup: str | None, name: str, selection: Selection) -> BackupInfo:
        """Restore one thing of the part with this name, or go on with its interrupted restore."""
        key = backup_keys.RESTORING_ONE + name.encode() + b"/" + selection.target[:NAME_BYTES]
        begun, series = [await self._text(each) for each in (key, backup_keys.SERIES)]
        info = await self._choose(backup or begun or None, series)
        if url := dict(info.elsewhere).get(name):
            raise InvalidRequest(
                f"the backup {info.id} was saved without the {name} in {url}: choose another one "
                "from quorate backup list"
            )
        parts = self._cluster.parts()
        part = next(each for each in parts if each.name == name)
        fence = Fence(self._store, key, info.id)
        async with self._opened(info, fence) as (catalogue, restoring):
            if selection.replace and name in catalogue.incomplete and not part.has_whole_items:
                raise InvalidRequest(
                    f"the backup {info.id} is missing some {name}, so it can't replace existing "
                    "ones: use another backup, or restore under another name"
                )
            # Names in queues and versions of files have revisions, and later ones must be higher.
            now = await self._store.range(Range(b"\0", b"\1", content=Content.COUNT))
            if now.revision < info.revision:
                await self._store.raise_revision(info.revision)
            for other in parts:
                await other.before_one(restoring(other), part)
            await part.restore_one(restoring(part), selection)
        if fence.is_claimed:
            await fence.commit((), [Delete(key)])
        return replace(info, warnings=tuple(self._warnings))

    async def _original_of(self, info: BackupInfo) -> tuple[Ownership, list[str]]:
        """Return the ownership of the cluster that a backup is of, and where that cluster was.

        The one that has saved the series' last backup counts too, since it may have replaced it.
        """
        manifest = await self._repository.manifest(info.id)
        infos = await self._repository.infos()
        later = [x for x in infos if x.series == info.series and x.id > info.id and not x.is_copy]
        last = await self._repository.manifest(later[-1].id) if later else manifest
        owned = (*manifest.ownership.owned, *last.ownership.owned, last.ownership.id)
        return replace(manifest.ownership, owned=owned), [*filter(None, (last.url, manifest.url))]

    async def _take_over(self, info: BackupInfo) -> InvalidRequest | None:
        """Seal the original and take its place. Return why that is not possible, or None."""

        async def may_seal(_: str, other: Store, its: Ownership) -> bool:
            found = await other.get(backup_keys.SERIES)
            is_of_series = found is not None and found.value == info.series.encode()
            # A copy can't hand over what it has only borrowed.
            return is_of_series and (its.id == info.owner or not info.is_copy)

        cluster = self._cluster
        url, chance = await cluster.members_url(), cluster.ports.randomness
        takeover = Takeover(self._store, url, chance, cluster.open_other, may_seal)
        try:
            self._warnings += await takeover.run()
        except InvalidRequest as refusal:
            return refusal
        return None

    async def _text(self, key: bytes) -> str:
        found = await self._store.get(key)
        return "" if found is None else found.value.decode(errors="replace")

    async def _choose(self, backup: str | None, series: str) -> BackupInfo:
        """Return the backup that is named, else the last one if there is no doubt about it."""
        infos = await self._repository.find(backup)
        if backup is not None:
            return infos[0]
        place = self._repository.place.shown
        if any(each.series == series for each in infos):
            infos = [each for each in infos if each.series in (series, "")]
            owner = (await read_ownership(self._store))[0].id
            if any(each.series and each.owner == owner for each in infos):
                infos = [each for each in infos if each.owner == owner or not each.series]
        if len({each.series for each in infos} - {""}) > 1:
            raise InvalidRequest(
                f"{place} has backups of several clusters: choose one from quorate backup list"
            )
        if infos[-1].is_copy and len({each.owner for each in infos if each.series}) > 1:
            raise InvalidRequest(
                f"the latest backup in {place} was saved by a restored copy of the cluster, which "
                "may have been a rehearsal: choose one from quorate backup list"
            )
        if not infos[-1].whole:
            cause = (*infos[-1].damage, *infos[-1].missing)[0]
            raise InvalidRequest(
                f"the latest backup in {place}, {infos[-1].id}, is incomplete or damaged "
                f"({cause}): choose it explicitly, or another one from quorate backup list"
            )
        return infos[-1]

    @asynccontextmanager
    async def _opened(
        self, info: BackupInfo, fence: Fence
    ) -> AsyncIterator[tuple[Catalogue, Callable[[Part], Restoring]]]:
        async with self._repository.in_use():
            with closing(self._repository.reader()) as blocks:
                catalogue = await self._repository.open(info.id, blocks)

                def restoring(part: Part) -> Restoring:
                    items = catalogue.items.get(part.name, [])
                    return Restoring(blocks, items, self._on_progress, self._warnings, fence)

                yield catalogue, restoring

    async def _check_new(self, parts: Sequence[Part]) -> None:
        for part in parts:
            if found := await part.existing():
                raise InvalidRequest(
                    f"a full restore needs an empty cluster, but this one has {found}: start a "
                    "new cluster, or restore a single database, map, topic, znode, path or prefix"
                )

    async def _check_restorable(
        self, info: BackupInfo, catalogue: Catalogue, parts: Sequence[Part]
    ) -> None:
        """Refuse before the cluster is changed, as far as that needs no reading of all blocks."""
        if unknown := sorted(catalogue.items.keys() - {part.name for part in parts}):
            raise InvalidRequest(f"the backup has {unknown[0]}: use a newer release of quorate")
        if info.damage:
            raise SnapshotDamaged(
                f"the backup {info.id} is damaged ({info.damage[0]}): restore another one, or "
                "restore individual items from it. If you have repaired it, verify it again"
            )
        await self._repository.check_present(catalogue)
        quota, needed = (await self._store.status()).quota_bytes, info.store_bytes + SPARE_BYTES
        if 0 < quota < needed:
            raise QuotaExceeded(
                f"the backup does not fit into the store's quota of {quota} bytes: start the nodes "
                f"with a --quota-bytes of {needed} or more"
            )

    async def _raise_revision(self, info: BackupInfo) -> None:
        """Go above every revision that a cluster of the series can have reached by now."""
        repository = self._repository
        infos = (info, *await repository.infos())
        known = [(each.revision, each.time_ms) for each in infos if each.series == info.series]
        # A restored cluster may have been recovered since, before it saved a backup.
        known += await repository.restores(info.series)
        first = REVISION_GAP + max(
            revision + backup_keys.REVISIONS_PER_MS * max(repository.now_ms - time_ms, 0)
            for revision, time_ms in known
        )
        try:
            await repository.note_restore(info.series, first)
        except StorageError as error:
            self._warnings.append(
                f"this restore could not be recorded ({error}): if you recover this cluster, save "
                "a backup of it before you restore again, so that fencing tokens keep increasing"
            )
        await repeating(partial(self._store.raise_revision, first))


def _as_copy(info: BackupInfo, ownership: Ownership) -> str:
    """Return what a restore without a handover says about the new cluster."""
    count = sum(each.count for each in info.contents if each.part == "transactions")
    left = [f"{count} open transactions"] if count else []
    left += [f"{part} in {url}" for part, url in info.elsewhere]
    original = ownership.originals[0] if ownership.originals else "the original"
    return (
        f"this cluster is a copy of {original}, and leaves alone its "
        f"{' and '.join([*left, 'backups'])}. To let it replace the original, run `{TAKE}`"
    )
