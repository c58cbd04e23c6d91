"""Files in an object store as a part of a backup.

They are saved just as files on nodes, with their bytes, and without the keys that count objects. So
a restore writes new objects under a new id, or chunks on nodes, and needs nothing of the original.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.backup.manifest import Item
from quorate.backup.part import FULL, Restoring, Saving
from quorate.errors import QuorateError, Unavailable
from quorate.files.client.backup_part import FileTree
from quorate.files.client.restore import FileRestore
from quorate.files.client.tree import Path, Publish, Stage
from quorate.files.client.upload import Upload
from quorate.files.entries import ENTRIES, Entry, Extent
from quorate.files.objects.files import ObjectFiles
from quorate.files.objects.holds import TTL_SECONDS
from quorate.files.objects.keys import BACKUPS, ROOT
from quorate.files.objects.name_store import stored_key
from quorate.files.objects.references import ObjectStage
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.ports import Randomness
from quorate.store.port import Store
from quorate.store.types import KeyValue

COUNTS_AT_ONCE: Final = 512
"""How many counts of extents a commit raises, beside the keys of its entries."""


class ObjectFileTree(FileTree):
    """The files of a client with `files=`."""

    def __init__(
        self, files: ObjectFiles, store: Store, keeper: LeaseKeeper, chance: Randomness
    ) -> None:
        super().__init__(files, chance)
        self._binding = files.binding
        self._store = store
        self._keeper = keeper
        self._hold = b""

    async def prepare(self, saving: Saving) -> None:
        """Keep the collector from deleting what is removed after the moment."""
        del saving
        self._hold = BACKUPS + b"%016x" % self._chance.bits(64)
        with suppress(*FULL):
            lease = await self._keeper.lease(TTL_SECONDS)
            await self._store.put(self._hold, b"", lease=lease.id)
        with suppress(Unavailable):  # a wrong place fails now, before the other parts are saved
            await self._binding.check()

    async def close(self) -> None:
        """Let the collector go on."""
        with suppress(QuorateError):  # else the end of the lease does
            await self._store.delete(self._hold)

    async def save(self, saving: Saving) -> list[Item]:
        """Save all files. Raises ConfigurationError if the store has them in another place."""
        try:
            await self._binding.check()
        except Unavailable as error:
            saving.miss("all files", error)
            return []
        return await self._save_all(saving, self._binding.place.url)

    def saved_value(self, found: KeyValue) -> bytes | None:
        """Leave out all keys that refer to the original's objects."""
        return None if found.key.startswith(ROOT) else found.value

    def _names_in(self, directory: bytes) -> bytes:
        return stored_key(ENTRIES + directory)

    async def _begin_restore(self, restoring: Restoring) -> FileRestore:
        # Entries without bytes would not record the place.
        await self._binding.check(writes=True)
        return _ObjectRestore(self._files, restoring, self._chance)


class _ObjectRestore(FileRestore):
    """Also keeps the counts of extents."""

    def _put_key(self, stage: Stage, key: bytes, entry: Entry) -> None:
        assert isinstance(stage, ObjectStage)
        super()._put_key(stage, key, entry)
        stage.imported[key] = entry

    async def _commit(
        self,
        make: Callable[[Stage], Awaitable[None]],
        extents: Iterable[Extent],
        uploads: Sequence[Upload],
        *,
        paths: Sequence[Path] = (),
        publish: Publish | None = None,
    ) -> None:
        """Raise the counts beforehand that don't fit into the commit.

        An upload to S3 may have 10,000 parts. If the restore fails then, their objects stay.
        """
        ahead = list(Counter((each.id, each.size) for each in extents).items())[COUNTS_AT_ONCE:]

        async def count(some: Counter[tuple[bytes, int]], stage: Stage) -> None:
            assert isinstance(stage, ObjectStage)
            stage.permits |= dict.fromkeys(upload.permit for upload in uploads)
            await stage.raise_counts(some)

        async def make_counted(stage: Stage) -> None:
            assert isinstance(stage, ObjectStage)
            stage.counted_ahead.update(dict(ahead))
            await make(stage)

        for start in range(0, len(ahead), COUNTS_AT_ONCE):
            some = Counter(dict(ahead[start : start + COUNTS_AT_ONCE]))
            await self._tree.change(partial(count, some))
        await super()._commit(make_counted, (), uploads, paths=paths, publish=publish)
