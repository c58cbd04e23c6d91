"""The databases in a backup, each as the SQLite file that it is."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from quorate.backup.manifest import Item
from quorate.backup.part import (
    UNREADABLE,
    Part,
    Restoring,
    Saving,
    Selection,
    repeating,
    run_all,
    shown,
)
from quorate.errors import (
    BranchLost,
    DiskFull,
    InvalidRequest,
    QuorateError,
    StorageFailed,
)
from quorate.runtime.disk.scratch import scratch_directory
from quorate.runtime.ports import NO_SPACE, Ports
from quorate.sql.client.branches import commit_branch
from quorate.sql.client.database import Database
from quorate.sql.client.listing import DatabaseInfo
from quorate.sql.client.saving import NodeDiskFull, is_fault_of_node
from quorate.sql.client.snapshot import DatabaseSnapshot
from quorate.sql.names import check_name

BLOCK_BYTES: Final = 256 * 1024
"""SQLite changes pages in place, so blocks of a fixed size are found again."""
AT_ONCE: Final = 64
LOADS_AT_ONCE: Final = 4


class Databases(Part):
    """All databases, as they are at the backup's moment."""

    name = "databases"
    has_whole_items = True

    def __init__(
        self,
        listing: Callable[[], Awaitable[list[DatabaseInfo]]],
        database: Callable[[str], Database],
        ports: Ports,
    ) -> None:
        self.amend: Callable[[Path], None] | None = None
        """Changes the file of a database before it is loaded. It runs in a thread."""
        self._listing = listing
        self._database = database
        self._ports = ports
        self._failed: set[str] = set()
        self._fixed: dict[str, tuple[DatabaseSnapshot, DatabaseInfo]] = {}

    async def prepare(self, saving: Saving) -> None:
        """Find the databases that don't answer, so that no transaction waits for them later."""
        await self._fix_all(saving)
        await self.close()

    @asynccontextmanager
    async def fixing(self, saving: Saving) -> AsyncIterator[None]:
        """Take a snapshot of each database."""
        await self._fix_all(saving)
        yield

    async def commit_branch(self, saving: Saving, database: str, branch: str) -> bool:
        """Commit a prepared transaction before the moment. Return whether the database has it."""
        if database not in self._failed:
            async with self._missing_on_error(saving, database):
                with suppress(BranchLost):
                    await commit_branch(self._database(database), branch)
                    return True
        return False

    async def close(self) -> None:
        """Release the snapshots."""
        fixed, self._fixed = self._fixed, {}
        await run_all(DatabaseSnapshot.close, [snapshot for snapshot, _ in fixed.values()], AT_ONCE)

    async def save(self, saving: Saving) -> list[Item]:
        """Save one database after the other, each through a temporary file."""
        items: list[Item] = []
        total = sum(info.size_bytes or 0 for _, info in self._fixed.values())
        done = 0

        def progress(size: int, _: int) -> None:
            saving.on_progress(self.name, done + size, max(total, done + size))

        for name, (snapshot, info) in sorted(self._fixed.items()):
            # A full disk of this client, or of the backup's place, ends the backup.
            async with self._missing_on_error(saving, name, NodeDiskFull):
                with _temporary_file() as path:
                    size = await snapshot.save(path, on_progress=progress)
                    digests = await self._put(saving, path)
                items.append(Item(name.encode(), 1, size, digests, b"%d" % (info.own_copies or 0)))
                done += size
            await snapshot.close()
        return items

    async def existing(self) -> str:
        """Name a database."""
        return next((f"the database {each.name!r}" for each in await self._listing()), "")

    async def restore(self, restoring: Restoring) -> None:
        """Load all databases."""
        done, total = 0, sum(item.size_bytes for item in restoring.items)

        async def load(item: Item) -> None:
            nonlocal done
            await repeating(partial(self._load_anew, restoring, item))
            done += item.size_bytes
            restoring.on_progress(self.name, done, total)

        await run_all(load, restoring.items, LOADS_AT_ONCE)

    async def restore_one(self, restoring: Restoring, selection: Selection) -> None:
        """Load one database."""
        item = next((each for each in restoring.items if each.name == selection.name), None)
        if item is None:
            raise InvalidRequest(f"the backup has no database {shown(selection.name)}")
        target = selection.target.decode(errors="replace")
        check_name(target)
        if not selection.replace and await self._database(target).info() is not None:
            raise InvalidRequest(
                f"the cluster already has a database {target!r}: replace it, or restore under "
                "another name"
            )
        restoring.on_progress(self.name, 0, item.size_bytes)
        load = partial(self._load, restoring, item, target, replace=selection.replace)
        await (repeating(load) if selection.replace else load())
        restoring.on_progress(self.name, item.size_bytes, item.size_bytes)

    async def _load_anew(self, restoring: Restoring, item: Item) -> None:
        """Load a database, and replace only one that an interrupted restore has left."""
        name = item.name.decode()
        await self._load(
            restoring, item, name, replace=await self._database(name).info() is not None
        )

    async def _put(self, saving: Saving, path: Path) -> bytes:
        """Add the blocks of a file to the backup, and return their digests."""
        digests = bytearray()
        with (
            closing(self._ports.background("quorate-backup-file")) as thread,
            path.open("rb") as file,
        ):
            while block := await thread.run(file.read, BLOCK_BYTES):
                digests += await saving.blocks.put(block)
        return bytes(digests)

    async def _load(self, restoring: Restoring, item: Item, name: str, *, replace: bool) -> None:
        database = self._database(name)
        with _temporary_file() as path:
            with closing(self._ports.background("quorate-backup-file")) as thread:
                with path.open("wb") as file:
                    async for block in restoring.blocks.content(item):
                        await thread.run(file.write, block)
                if self.amend is not None:
                    await thread.run(self.amend, path)
            await restoring.fence.check()
            try:
                await database.load(path, replace=replace)
            except (InvalidRequest, DiskFull, StorageFailed) as error:
                reason = str(error).replace(str(path), "its file")
                message = f"the database {item.name.decode()!r} can't be restored: {reason}"
                raise type(error)(message) from error
        if copies := int(item.note):
            await repeating(partial(database.set_copies, copies))

    async def _fix_all(self, saving: Saving) -> None:
        async def fix(info: DatabaseInfo) -> None:
            async with self._missing_on_error(saving, info.name):
                self._fixed[info.name] = await self._database(info.name).snapshot(), info

        listed = [each for each in await self._listing() if each.name not in self._failed]
        await run_all(fix, listed, AT_ONCE)

    @asynccontextmanager
    async def _missing_on_error(
        self, saving: Saving, database: str, full: type[DiskFull] = DiskFull
    ) -> AsyncIterator[None]:
        """Go on without a database that the cluster can't give. `full` is a node's full disk."""
        try:
            yield
        except (*UNREADABLE, full) as error:
            node = ""
            with suppress(*UNREADABLE):
                if (info := await self._database(database).info()) is None:
                    return  # a program has dropped it meanwhile
                node = info.leader if isinstance(error, DiskFull) else ""
            self._failed.add(database)
            what = f"the database {database!r}"
            # A node's StorageFailed arrives as InvalidRequest.
            is_local = is_fault_of_node(error) or isinstance(error, InvalidRequest)
            if is_local and database in self._fixed:
                node = self._fixed[database][0].node
            # A backup begins again while it misses something new, as the next copy is.
            saving.miss(f"{what} on {node}" if node else what, error)


@contextmanager
def _temporary_file() -> Iterator[Path]:
    """Give a path for a database. Raises DiskFull and StorageFailed for the body's OSError."""
    try:
        with scratch_directory("quorate-backup-") as directory:
            yield Path(directory, "database")
    except QuorateError:
        raise
    except OSError as error:
        kind = DiskFull if error.errno in NO_SPACE else StorageFailed
        raise kind(
            f"can't use a temporary file ({error}): set TMPDIR to a disk with free space"
        ) from error
