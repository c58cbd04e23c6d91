"""`Backups`: saves a whole cluster to a directory or a URL, and restores it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing
from typing import Any, TypeAlias

from quorate.backup.cluster import Cluster
from quorate.backup.manifest import BackupInfo
from quorate.backup.part import Selection
from quorate.backup.places import open_place
from quorate.backup.repository import OnProgress, Repository
from quorate.backup.restore import Restore
from quorate.backup.save import Save
from quorate.errors import InvalidRequest, SnapshotDamaged, Unavailable
from quorate.runtime.ports import Ports
from quorate.store.arguments import checked

BackupInfos: TypeAlias = list[BackupInfo]


@checked
class Backups:
    """The backups in one place. `backup` is always an id, or the beginning of one.

    `on_progress` gets the name of a step, its bytes so far, and their total (0: unknown). All
    methods raise StorageFailed and ConfigurationError if the place can't be used.
    """

    def __init__(
        self, place: str, options: Mapping[str, Any], ports: Ports, cluster: Callable[[], Cluster]
    ) -> None:
        self._place = place
        self._options = options
        self._ports = ports
        self._cluster = cluster

    async def save(
        self,
        *,
        keep: int | None = None,
        full: bool = False,
        partial: bool = False,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Save everything, while programs go on writing. This needs the role root.

        Only blocks that the last backup lacks are stored, or all with `full`. Then backups before
        the last `keep` whole ones are deleted. If the cluster can't give some data, the rest is
        saved, and Unavailable is raised; with `partial`, the result's `missing` tells it instead.
        """
        if keep is not None and keep < 1:
            raise InvalidRequest(f"you must keep at least 1 backup, not {keep}")
        async with self._repository() as repository:
            save = Save(self._cluster(), repository, on_progress or _ignore)
            info = await save.run(keep=keep, full=full)
        if info.missing and not partial:
            raise Unavailable(
                f"the backup {info.id} is incomplete: it is missing {info.missing[0]}"
            )
        return info

    async def list(self) -> BackupInfos:
        """Return the backups, the oldest first. Those that broke off are not among them."""
        async with self._repository() as repository:
            return await repository.infos()

    async def verify(
        self, backup: str | None = None, *, on_progress: OnProgress | None = None
    ) -> BackupInfo:
        """Read all of a backup (default: the last one), and check it. This needs no cluster.

        Raises SnapshotDamaged unless it is whole, and InvalidRequest if there is no such backup.
        """
        async with self._repository() as repository:
            info = (await repository.find(backup))[-1]
            info = await repository.verify(info, on_progress or _ignore)
        if not info.whole:
            faults = "; ".join((*info.damage, *(f"it lacks {each}" for each in info.missing)))
            raise SnapshotDamaged(f"the backup {info.id} is incomplete or damaged: {faults}")
        return info

    async def restore(
        self, backup: str | None = None, *, on_progress: OnProgress | None = None
    ) -> BackupInfo:
        """Restore everything into this cluster, which must be new. The default is the last backup.

        If it is interrupted, call it again. Raises InvalidRequest if the cluster has data, or if
        the choice of the backup is in doubt, and SnapshotDamaged.
        """
        async with self._repository() as repository:
            restore = Restore(self._cluster(), repository, on_progress or _ignore)
            return await restore.everything(backup)

    async def restore_database(
        self,
        name: str,
        *,
        to: str | None = None,
        replace: bool = False,
        backup: str | None = None,
        on_progress: OnProgress | None = None,
    ) -> BackupInfo:
        """Restore one database, which appears at once.

        `to` gives another name. Raises InvalidRequest if that is in use, unless it may `replace`
        what is there, or if the backup lacks it.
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
        """Restore the maps of one name, of whatever kind. Entries appear one by one.

        `to` gives another name. Raises InvalidRequest if that is in use, unless it may `replace`
        what is there, or if the backup lacks it.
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

        `to` gives another name. Raises InvalidRequest if that is in use, unless it may `replace`
        what is there, or if the backup lacks it.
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
        """Restore one znode with all below it, which appear at once.

        `to` gives another path. Raises InvalidRequest if that is in use, unless it may `replace`
        what is there and that has no ephemerals, or if the backup lacks it.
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
        """Restore one file or directory, which appears at once.

        `to` gives another path. Raises InvalidRequest if that is in use, unless it may `replace`
        what is there, or if the backup lacks it.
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
        """Restore the keys with a prefix, but for those with a lease. They appear one by one.

        `to` gives another prefix. Raises InvalidRequest if that is in use, unless it may `replace`
        what is there, or if the backup lacks it.
        """
        return await self._restore_one(
            "keys", _selection(prefix, to, replace=replace), backup, on_progress
        )

    async def _restore_one(
        self, part: str, selection: Selection, backup: str | None, on_progress: OnProgress | None
    ) -> BackupInfo:
        async with self._repository() as repository:
            restore = Restore(self._cluster(), repository, on_progress or _ignore)
            return await restore.one(backup, part, selection)

    @asynccontextmanager
    async def _repository(self) -> AsyncIterator[Repository]:
        # Some file systems connect when they are made.
        with closing(self._ports.background("quorate-backup")) as thread:
            place = await thread.run(open_place, self._place, self._options)
            yield Repository(place, thread, self._ports)


def _selection(name: str | bytes, to: str | bytes | None, *, replace: bool) -> Selection:
    return Selection(_encoded(name), _encoded(name if to is None else to), replace)


def _encoded(name: str | bytes) -> bytes:
    return name if isinstance(name, bytes) else name.encode("utf-8", "surrogateescape")


def _ignore(_step: str, _done: int, _total: int) -> None:
    """Do nothing."""
