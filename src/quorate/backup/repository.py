"""The backups in one place: lists, verifies and removes them. This needs no cluster.

Invariant: a pack is deleted only if every manifest could be read, none names the pack, and nobody
else uses the place.

A save that is silent for too long counts as broken off, but it may only be paused. So a collector
removes its *claim* before it reads the manifests, and a save writes its manifest as *pending*
before it checks its claim. Either the collector keeps the packs, or the save publishes nothing.

A place has these files, and those in `DAMAGED` and `RESTORED`:

    backups/ID.json     the manifest
    packs/ID.NUMBER     blocks, side by side, so that small files don't need a request each
    running/ID          a sign of life, and for a save also `running/ID.claim`
    pending/ID.json     a manifest that is about to be published; `--keep` deletes a leftover one

A restore from a place that is read-only warns, since it can't leave its record there.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, closing, suppress
from datetime import UTC, datetime
from typing import Final, TypeAlias

from msgspec.structs import replace

from quorate.backup.blocks import PACKS, BlockReader
from quorate.backup.manifest import (
    BackupInfo,
    Catalogue,
    Location,
    Manifest,
    decode_manifest,
    encode_manifest,
)
from quorate.backup.places import Place
from quorate.errors import InvalidRequest, SnapshotDamaged, StorageError, Unavailable
from quorate.runtime.ports import Background, Ports
from quorate.store.clock import OwnClock, StoreClock, StoreTime
from quorate.store.ownership import Ownership

OnProgress: TypeAlias = Callable[[str, int, int], object]
"""Gets the name of a step, how many bytes of it are done, and how many there are (0: unknown)."""

MANIFESTS: Final = "backups"
RUNNING: Final = "running"
"""Has a file for each save, restore or verification, with the time of its last sign of life."""
CLAIM: Final = ".claim"
"""Ends the name of a second file there, which a save writes only once."""
PENDING: Final = "pending"
"""Has the manifests that are about to be published. They keep their packs, however old they are."""
DAMAGED: Final = "damaged"
"""Has an empty file for each pack that failed a verification: no later backup builds on it."""
RESTORED: Final = "restored"
"""Has an empty file for each restore of everything, named by its series, revision and time."""
SILENT_MS: Final = 3_600_000
"""After this time without a sign of life, a backup counts as broken off."""
NAMED_MAX: Final = 100
LIFE_SECONDS: Final = 300.0
UNUSABLE: Final = (StorageError, InvalidRequest)
"""What says that one backup is damaged, unreadable, or of a newer format."""
_TIME: Final = "%Y%m%dT%H%M%SZ"
_ID: Final = r"(\d{8}T\d{6}Z-[0-9a-f]{6})"
_MANIFEST: Final = re.compile(_ID + r"\.json")
_PACK: Final = re.compile(_ID + r"\.\d+(\.unfinished)?")


class Repository:
    """The backups in a place. Methods raise StorageFailed."""

    def __init__(self, place: Place, thread: Background, ports: Ports) -> None:
        self.place: Place = place
        self.thread: Background = thread
        """All calls of `place` run here, in order."""
        self.clock: StoreClock | OwnClock = OwnClock(ports.clock)
        """A save or a restore sets that of its cluster. Without a cluster, nothing is deleted."""
        self._ports = ports
        self._time: StoreTime

    @property
    def now_ms(self) -> int:
        """The Unix time in milliseconds, while the place is `in_use`."""
        return self._time.stamp_ms

    async def ids(self, folder: str = MANIFESTS) -> list[str]:
        """Return the ids of all backups, the oldest first."""
        names = await self.thread.run(self.place.sizes, folder)
        return sorted(
            found[1] for found in map(_MANIFEST.fullmatch, names) if found and _time_ms(found[1])
        )

    async def new_id(self) -> str:
        """Return an id that sorts after all others, also if the clock was set back."""
        now_ms = (await self.clock.read()).stamp_ms
        seconds = max(now_ms // 1000, *(_time_ms(each) // 1000 + 1 for each in await self.ids()), 0)
        moment = datetime.fromtimestamp(seconds, UTC)
        return f"{moment:{_TIME}}-{self._chance()}"

    async def manifest(self, backup: str, folder: str = MANIFESTS) -> Manifest:
        """Return a backup's manifest. Raises SnapshotDamaged and InvalidRequest."""
        return decode_manifest(await self.thread.run(self.place.read, folder, f"{backup}.json"))

    async def pin(self, manifest: Manifest, catalogue: Catalogue) -> None:
        """Keep the packs of a save for `publish`. Raises Unavailable if they may be deleted."""
        backup = manifest.info.id
        try:
            await self._write_manifest(PENDING, manifest)
            await self._check_claim(backup)
            await self.check_present(catalogue)
        except BaseException:
            with suppress(StorageError):
                await self.remove(PENDING, [f"{backup}.json"])
            raise

    async def publish(self, manifest: Manifest) -> None:
        """Make a pinned backup visible. Raises Unavailable if `keep_only` has deleted it since."""
        backup = manifest.info.id
        await self._write_manifest(MANIFESTS, manifest)
        if backup not in await self.ids(PENDING):
            await self.remove(MANIFESTS, [f"{backup}.json"])
            raise _paused(backup)
        with suppress(StorageError):  # it goes together with the manifest then
            await self.remove(PENDING, [f"{backup}.json"])

    async def _check_claim(self, backup: str) -> None:
        if backup + CLAIM not in await self.thread.run(self.place.sizes, RUNNING):
            raise _paused(backup)

    async def _write_manifest(self, folder: str, manifest: Manifest) -> None:
        name, encoded = f"{manifest.info.id}.json", encode_manifest(manifest)
        await self.thread.run(self.place.write, folder, name, [encoded])

    async def infos(self) -> list[BackupInfo]:
        """Return all backups, the oldest first, with the damage that verifications have found."""
        marks = await self.thread.run(self.place.sizes, DAMAGED)
        infos = []
        for backup in await self.ids():
            info = BackupInfo(id=backup, time_ms=_time_ms(backup))
            try:
                info = (await self.manifest(backup)).info
                marked = sorted((await self._packs_of(backup)).intersection(marks)) if marks else ()
                damage = tuple(f"{PACKS}/{pack} failed verification" for pack in marked)
            except UNUSABLE as error:
                damage = (str(error),)
            infos.append(replace(info, damage=damage[:NAMED_MAX]))
        return infos

    async def find(self, backup: str | None) -> list[BackupInfo]:
        """Return the backup whose id begins like this, or all. Raises InvalidRequest for none."""
        infos = await self.infos()
        if not infos:
            raise InvalidRequest(f"there is no backup in {self.place.shown}")
        found = [each for each in infos if each.id.startswith(backup or "")]
        if backup is not None and len(found) != 1:
            raise InvalidRequest(
                f"{len(found)} backups in {self.place.shown} have an id that begins with "
                f"{backup!r}: see quorate backup list"
            )
        return found

    async def note_restore(self, series: str, revision: int) -> None:
        """Record the revision at which a restored cluster begins now."""
        name = f"{_tag(series)}.{revision}.{self.now_ms}"
        await self.thread.run(self.place.write, RESTORED, name, [])

    async def restores(self, series: str) -> list[tuple[int, int]]:
        """Return the first revision and the time of each cluster that was restored of a series."""
        names = await self.thread.run(self.place.sizes, RESTORED)
        found = map(re.compile(_tag(series) + r"\.(\d{1,18})\.(\d{1,18})").fullmatch, names)
        return [(int(each[1]), int(each[2])) for each in found if each]

    def reader(self) -> BlockReader:
        """Return a reader of blocks, without an index yet. Close it when done."""
        return BlockReader(self.place, self.thread)

    async def open(self, backup: str, reader: BlockReader) -> Catalogue:
        """Give a reader the index of a backup, and return its catalogue. Raises SnapshotDamaged."""
        catalogue = await reader.catalogue((await self.manifest(backup)).catalogue)
        await reader.load_index(catalogue)
        return catalogue

    async def absent(self, catalogue: Catalogue) -> list[str]:
        """Return the packs of a backup that are missing, or have another size."""
        sizes = await self.thread.run(self.place.sizes, PACKS)
        return [pack for pack, size in catalogue.packs.items() if sizes.get(pack) != size]

    async def check_present(self, catalogue: Catalogue) -> None:
        """Raise SnapshotDamaged unless all packs of a backup are there."""
        for pack in await self.absent(catalogue):
            raise SnapshotDamaged(f"{self.place.shown}/{PACKS}/{pack} is missing or truncated")

    async def usable(self, catalogue: Catalogue) -> dict[str, int]:
        """Return the packs of a backup that are not known to be damaged, with their sizes."""
        bad = {*await self.absent(catalogue), *await self.thread.run(self.place.sizes, DAMAGED)}
        return {pack: size for pack, size in catalogue.packs.items() if pack not in bad}

    async def verify(self, info: BackupInfo, on_progress: OnProgress) -> BackupInfo:
        """Read every block of a backup, mark the damaged packs, and return its description."""
        async with self.in_use():
            with closing(self.reader()) as reader:
                try:
                    location = (await self.manifest(info.id)).catalogue
                except UNUSABLE as error:
                    return replace(info, damage=(str(error),))
                damaged = await self._damaged_packs(location, reader, on_progress)
        with suppress(StorageError):  # the place may be read-only for this user
            for pack in damaged:
                await self.thread.run(self.place.write, DAMAGED, pack, ())
            if not damaged:
                marks = await self.thread.run(self.place.sizes, DAMAGED)
                await self.remove(DAMAGED, (await self._packs_of(info.id)).intersection(marks))
        return replace(info, damage=tuple(damaged.values())[:NAMED_MAX])

    async def _damaged_packs(
        self, first: Location, reader: BlockReader, on_progress: OnProgress
    ) -> dict[str, str]:
        """Return what is wrong with the packs of the backup that has this catalogue."""
        damaged: dict[str, str] = {}
        lasting = StorageError if self.place.is_local else SnapshotDamaged

        async def check(location: Location) -> None:
            if location.pack not in damaged:
                try:
                    await reader.read_at(location)
                except lasting as error:
                    damaged[location.pack] = str(error)

        await check(first)
        if damaged:
            return damaged
        catalogue = await reader.catalogue(first)
        for location in catalogue.index:
            await check(location)
        if damaged:
            return damaged
        await reader.load_index(catalogue)
        done, total = 0, sum(reader.index.used_bytes().values())
        for name, location in reader.index.entries():
            if name == location.digest:
                await check(location)
                done += location.size
                on_progress("verifying", done, total)
        for pack in await self.absent(catalogue):
            damaged.setdefault(pack, f"{self.place.shown}/{PACKS}/{pack} has the wrong size")
        return damaged

    @asynccontextmanager
    async def in_use(self, backup: str = "") -> AsyncIterator[None]:
        """Keep others from deleting anything, for the save of a `backup`, or else for reading.

        A reader goes on without this if it can't write to the place.
        """
        self._time = await self.clock.read()
        name = (
            backup or f"{datetime.fromtimestamp(self.now_ms // 1000, UTC):{_TIME}}-{self._chance()}"
        )

        async def show_life(*tolerated: type[Exception]) -> None:
            with suppress(*tolerated):
                await self.thread.run(self.place.write, RUNNING, name, [b"%d" % self.now_ms])

        async def keep_showing() -> None:
            while True:
                await asyncio.sleep(LIFE_SECONDS)
                await show_life(StorageError)

        showing = asyncio.ensure_future(keep_showing())
        try:
            if backup:
                await self.thread.run(self.place.write, RUNNING, name + CLAIM, [])
            await (show_life() if backup else show_life(StorageError))
            yield
        finally:
            showing.cancel()
            with suppress(StorageError):
                await self.remove(RUNNING, [name + CLAIM, name] if backup else [name])

    def _chance(self) -> str:
        return f"{self._ports.randomness.bits(24):06x}"

    async def remove(self, folder: str, names: Iterable[str]) -> None:
        """Delete some files."""
        for name in names:
            await self.thread.run(self.place.remove, folder, name)

    async def keep_only(self, count: int, series: str, ownership: Ownership) -> dict[str, str]:
        """Delete a cluster's manifests that are older than its last `count` whole backups.

        These are the ones of its series that it has saved, or taken over with their cluster.
        The last backup with a part that has since moved to another system stays, because no later
        one replaces it. Returns the ids of these, by the parts.
        """
        infos = await self.infos()
        owners = {(series, owner) for owner in (ownership.id, *ownership.owned)}
        whole = [each for each in infos if (each.series, each.owner) in owners and each.whole]
        if len(whole) < count:
            return {}
        oldest, moved = whole[-count].id, dict(whole[-1].elsewhere)
        last = {x.part: each.id for each in whole for x in each.contents if x.count}
        spared = {part: kept for part, kept in last.items() if part in moved and kept < oldest}
        known = {(each.series, each.owner) for each in infos if each.series}
        is_alone = known <= owners and not ownership.is_copy
        for backup in await self.ids(PENDING):
            with suppress(*UNUSABLE):
                info = (await self.manifest(backup, PENDING)).info
                if (info.series, info.owner) in owners and backup < oldest:
                    await self.remove(PENDING, [f"{backup}.json"])
        for info in infos:
            is_own = (info.series, info.owner) in owners or (
                is_alone and await self._is_garbled(info.id)
            )
            if is_own and info.id < oldest and info.id not in spared.values():
                await self.remove(MANIFESTS, [f"{info.id}.json"])
        return spared

    async def collect_garbage(self) -> None:
        """Delete the packs that no backup has. Raises SnapshotDamaged if that is unknown."""
        # In this order: a backup shows life before its first pack, and until after its manifest.
        garbage = set(filter(_PACK.fullmatch, await self.thread.run(self.place.sizes, PACKS)))
        seen: set[str] = set()
        # Twice: a save that begins meanwhile may build on a backup that is deleted meanwhile.
        for _ in range(2):
            if await self._is_busy():
                return
            for backup in await self.ids(PENDING):
                with suppress(SnapshotDamaged):  # it is published by now, or never will be
                    garbage -= await self._packs_of(backup, PENDING)
            for backup in sorted(set(await self.ids()) - seen):
                garbage -= await self._needed_by(backup)
                seen.add(backup)
        await self.remove(PACKS, sorted(garbage))
        marks = await self.thread.run(self.place.sizes, DAMAGED)
        await self.remove(DAMAGED, sorted(garbage.intersection(marks)))

    async def _needed_by(self, backup: str) -> set[str]:
        try:
            return await self._packs_of(backup)
        except UNUSABLE as error:
            raise SnapshotDamaged(
                f"can't free any space while the backup {backup} is unreadable ({error}): "
                f"repair or delete {self.place.shown}/{MANIFESTS}/{backup}.json"
            ) from error

    async def _is_garbled(self, backup: str) -> bool:
        """Return whether a manifest fails its checksum. One of a newer format does not."""
        try:
            await self.manifest(backup)
        except UNUSABLE as error:
            return isinstance(error, SnapshotDamaged)
        return False

    async def _packs_of(self, backup: str, folder: str = MANIFESTS) -> set[str]:
        location = (await self.manifest(backup, folder)).catalogue
        with closing(self.reader()) as reader:
            return {location.pack, *(await reader.catalogue(location)).packs}

    async def _is_busy(self) -> bool:
        """Return whether somebody uses the place. Forget those that broke off."""
        is_busy, time = False, await self.clock.read()
        for name in filter(
            re.compile(_ID).fullmatch, await self.thread.run(self.place.sizes, RUNNING)
        ):
            seen = b""
            with suppress(SnapshotDamaged):
                seen = await self.thread.run(self.place.read, RUNNING, name)
            seen_ms = int(seen) if seen.isdigit() else _time_ms(name)
            if seen_ms > time.stamp_ms + SILENT_MS:
                # A wrong clock wrote it. Its silence counts from now, or it would never end.
                await self.thread.run(self.place.write, RUNNING, name, [b"%d" % time.stamp_ms])
            if time.now_ms - seen_ms < SILENT_MS:
                is_busy = True
            else:
                await self.remove(RUNNING, [name + CLAIM, name])
        return is_busy


def _paused(backup: str) -> Unavailable:
    return Unavailable(
        f"the backup {backup} was paused for so long that another save has given up its blocks: "
        "save again"
    )


def _tag(series: str) -> str:
    """Return a series as a part of a file name, whatever somebody has written to its key."""
    return series.encode()[:32].hex()


def _time_ms(backup: str) -> int:
    """Return the time in an id, or 0 if somebody's file only looks like one."""
    with suppress(ValueError):
        moment = datetime.strptime(backup.partition("-")[0], _TIME).replace(tzinfo=UTC)
        return int(moment.timestamp()) * 1000
    return 0
