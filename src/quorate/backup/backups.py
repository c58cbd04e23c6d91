"""`Backups`: saves a whole cluster to a directory or a URL, and restores it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing
from typing import Any, TypeAlias

from quorate.backup.cluster import Cluster
from quorate.backup.encrypted_place import change_passphrase, unlock
from quorate.backup.manifest import BackupInfo
from quorate.backup.part import Selection
from quorate.backup.places import open_place
from quorate.backup.repository import OnProgress, Repository
from quorate.backup.restore import Restore
from quorate.backup.save import Save
from quorate.errors import (
    InvalidRequest,
    QuorateError,
    SnapshotDamaged,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.runtime.interpreter.callbacks import plain_function
from quorate.runtime.ports import Ports
from quorate.store.arguments import checked

BackupInfos: TypeAlias = list[BackupInfo]


@checked
class Backups:
    """The backups in one location. A `backup` argument is a backup's id, or a prefix of it.

    `on_progress` is called with the name of a step, the bytes done so far, and the total (0 if
    unknown). All methods raise StorageFailed or ConfigurationError if the location can't be used,
    and ConfigurationError if its passphrase is wrong or missing, or it has plain backups and a
    passphrase was given.
    """

    def __init__(
        self,
        place: str,
        options: Mapping[str, Any],
        ports: Ports,
        cluster: Callable[[], Cluster],
        passphrase: str | bytes | None = None,
    ) -> None:
        self._place = place
        self._options = options
        self._ports = ports
        self._cluster = cluster
        self._passphrase = passphrase

    async def save(
        self,
        *,
        keep: int | None = None,
        full: bool = False,
        partial: bool = False,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Back up a cluster that stays in use. This needs root, or `Permission.for_backups`.

        Only blocks that are not in the latest backup are stored, unless you pass `full`.
        Afterwards, backups older than the last `keep` complete ones are deleted. If some data is
        unavailable, the rest is saved and Unavailable is raised. With `partial`, it is listed in
        the result's `missing` instead.
        """
        if keep is not None and keep < 1:
            raise InvalidRequest(f"you must keep at least 1 backup, not {keep}")
        report = _report_to(on_progress)
        async with self._repository(saves=True) as repository:
            save = Save(self._cluster(), repository, report)
            info = await save.run(keep=keep, full=full)
        if info.missing and not partial:
            raise Unavailable(
                f"the backup {info.id} is incomplete: it is missing {info.missing[0]}"
            )
        return info

    async def list(self) -> BackupInfos:
        """Return the backups, oldest first. Interrupted backups are not included."""
        async with self._repository() as repository:
            return await repository.infos()

    async def verify(
        self, backup: str | None = None, *, on_progress: OnProgress | None = None
    ) -> BackupInfo:
        """Read and check an entire backup (default: the latest). This needs no cluster.

        Raises SnapshotDamaged if it is incomplete or damaged, and InvalidRequest if there is no
        such backup. The health of the client's cluster stops counting a damaged backup.
        """
        report = _report_to(on_progress)
        async with self._repository() as repository:
            info = (await repository.find(backup))[-1]
            info = await repository.verify(info, report)
            faults = [*info.damage, *(f"it lacks {each}" for each in info.missing)]
            try:
                if info.damage:
                    infos = [info if x.id == info.id else x for x in await repository.infos()]
                    await self._cluster().discount_damaged(infos)
            except UnsupportedByEngine:
                pass
            except QuorateError as error:
                faults.append(f"this could not be recorded in the cluster's health: {error}")
        if faults:
            raise SnapshotDamaged(
                f"the backup {info.id} is incomplete or damaged: {'; '.join(faults)}"
            )
        return info

    async def change_passphrase(self, new: str | bytes) -> None:
        """Replace the passphrase of all backups in an encrypted location. This needs no cluster.

        The data keeps its master key. If that may have leaked, save to a new location instead.
        """
        with closing(self._ports.background("quorate-backup")) as thread:
            place = await thread.run(open_place, self._place, self._options)
            await thread.run(change_passphrase, place, self._passphrase, new)
        self._passphrase = new

    async def restore(
        self,
        backup: str | None = None,
        *,
        handover: bool = False,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore a backup (default: the latest) into this cluster, which must be empty.

        The cluster becomes a copy, which leaves the original's open transactions, backups, objects
        and external maps alone. With `handover` it takes them over, and seals the original if that
        still answers.

        If it is interrupted, call it again. Raises InvalidRequest if the cluster has data or it is
        unclear which backup to use, and SnapshotDamaged if the backup is damaged.
        """
        report = _report_to(on_progress)
        async with self._repository() as repository:
            restore = Restore(self._cluster(), repository, report)
            return await restore.everything(backup, handover=handover)

    async def restore_database(
        self,
        name: str,
        *,
        to: str | None = None,
        replace: bool = False,
        backup: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore one database atomically.

        Pass `to` to restore under another name. Raises InvalidRequest if the backup does not
        contain it, or if the name is in use and `replace` is false.
        """
        return await self._restore_one(
            "databases", _selection(name, to, replace=replace), backup, on_progress
        )

    async def restore_map(
        self,
        name: str,
        *,
        to: str | None = None,
        replace: bool = False,
        backup: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore the maps of all kinds with this name. Entries appear one by one.

        Pass `to` to restore under another name. Raises InvalidRequest if the backup does not
        contain it, or if the name is in use and `replace` is false.
        """
        return await self._restore_one(
            "maps", _selection(name, to, replace=replace), backup, on_progress
        )

    async def restore_topic(
        self,
        name: str,
        *,
        to: str | None = None,
        replace: bool = False,
        backup: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore one topic with its groups' offsets. Stop its producers and consumers first.

        Pass `to` to restore under another name. Raises InvalidRequest if the backup does not
        contain it, or if the name is in use and `replace` is false.
        """
        return await self._restore_one(
            "topics", _selection(name, to, replace=replace), backup, on_progress
        )

    async def restore_znode(
        self,
        path: str,
        *,
        to: str | None = None,
        replace: bool = False,
        backup: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore one znode and its descendants atomically.

        Pass `to` to restore under another path. Raises InvalidRequest if the backup does not
        contain it, or if the path is in use and `replace` is false. A subtree with ephemeral znodes
        can't be replaced.
        """
        return await self._restore_one(
            "znodes", _selection(path, to, replace=replace), backup, on_progress
        )

    async def restore_path(
        self,
        path: str,
        *,
        to: str | None = None,
        replace: bool = False,
        backup: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore one file or directory atomically.

        Pass `to` to restore under another path. Raises InvalidRequest if the backup does not
        contain it, or if the path is in use and `replace` is false.
        """
        return await self._restore_one(
            "files", _selection(path, to, replace=replace), backup, on_progress
        )

    async def restore_prefix(
        self,
        prefix: str | bytes,
        *,
        to: str | bytes | None = None,
        replace: bool = False,
        backup: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore the keys with a prefix, except those with a lease. They appear one by one.

        Pass `to` to restore under another prefix. Raises InvalidRequest if the backup has no such
        keys, or if the prefix is in use and `replace` is false.
        """
        return await self._restore_one(
            "keys", _selection(prefix, to, replace=replace), backup, on_progress
        )

    async def _restore_one(
        self, part: str, selection: Selection, backup: str | None, on_progress: OnProgress | None
    ) -> BackupInfo:
        report = _report_to(on_progress)
        async with self._repository() as repository:
            restore = Restore(self._cluster(), repository, report)
            return await restore.one(backup, part, selection)

    @asynccontextmanager
    async def _repository(self, *, saves: bool = False) -> AsyncIterator[Repository]:
        # Some file systems connect when they are made.
        with closing(self._ports.background("quorate-backup")) as thread:
            opened = await thread.run(open_place, self._place, self._options)
            place = await thread.run(lambda: unlock(opened, self._passphrase, saves=saves))
            yield Repository(place, thread, self._ports)


def _selection(name: str | bytes, to: str | bytes | None, *, replace: bool) -> Selection:
    return Selection(_encoded(name), _encoded(name if to is None else to), replace)


def _encoded(name: str | bytes) -> bytes:
    return name if isinstance(name, bytes) else name.encode("utf-8", "surrogateescape")


def _report_to(on_progress: OnProgress | None) -> OnProgress:
    return plain_function(on_progress or _ignore, "on_progress")


def _ignore(_step: str, _done: int, _total: int) -> None:
    """Do nothing."""
