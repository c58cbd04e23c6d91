"""Writes and publishes files.

A client has a permit, which is a key with a lease, and publishes only while this key exists. Once
it is gone, the nodes know that chunks without a name will never get one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from types import TracebackType
from typing import Final, NamedTuple, Self, TypeAlias

from quorate.errors import LeaseNotFound, QuorateError, Unavailable
from quorate.files.client.tree import Path, Publish, Stage, Tree
from quorate.files.client.upload import Permit, Upload
from quorate.files.entries import MADE, Entry, Extent, Kind, parse_path, permit_key, top_in
from quorate.recipes.leases import LeaseKeeper, SharedLease
from quorate.runtime.concurrency.setup_lock import SetupLock
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.ports import Randomness
from quorate.store.arguments import kept_in_process
from quorate.store.port import Store
from quorate.store.types import Delete, Operation, Put, to_bytes

TTL_SECONDS: Final = 60.0
"""How long the chunks of a client stay that died before it published them."""
PERMIT_SECONDS: Final = 60.0
"""How long a permit is given to new uploads. What fails of them is deleted soon after that."""
RENEWALS: Final = 4
PERMIT_BITS: Final = 63


BeginUpload: TypeAlias = Callable[[Path], Awaitable[Upload]]
"""Begins the upload of bytes for a path."""


class Writers:
    """Gets permits for one client. Each is used for some time only: see `Permit`."""

    def __init__(
        self, store: Store, keeper: LeaseKeeper, chance: Randomness, scope: TaskScope
    ) -> None:
        self._store = store
        self._keeper = keeper
        self._chance = chance
        self._scope = scope
        self._getting = SetupLock()
        self._lease: SharedLease | None = None
        self._permits: dict[bytes, Permit] = {}
        """By top directory. The key says which, so that no other team can end a permit."""

    async def permit(self, path: Path = ()) -> Permit:
        """Return a permit for a path that is valid now."""
        top = top_in(path)
        async with self._getting.held():
            lease = await self._keeper.lease(TTL_SECONDS)
            if lease is not self._lease:
                self._lease, self._permits = lease, {}
            permit = self._permits.get(top)
            if permit is None or permit.ended:
                number = self._chance.bits(PERMIT_BITS)
                birth = await self._create(number, top, lease.id)
                permit = self._permits[top] = Permit(number, lease.id, birth)
                self._scope.spawn(self._retire(top, permit, lease), "files-permit")
            return permit

    async def _create(self, number: int, top: bytes, lease: int) -> int:
        """Write the key of a permit, and return the revision."""
        return await self._store.put(permit_key(number), top, lease=lease)

    async def _retire(self, top: bytes, permit: Permit, lease: SharedLease) -> None:
        """Delete a permit when no upload needs it any more."""
        await self._pause(permit, lease)
        if self._permits.get(top) is permit:
            del self._permits[top]
        while permit.uploads or not await self._delete(permit):
            await self._pause(permit, lease)

    async def _pause(self, permit: Permit, lease: SharedLease) -> None:
        """Wait for `PERMIT_SECONDS`. Renew a lease that the keeper has given up, if it is needed.

        The keeper does so after an outage of a minute, but the store only counts the time in which
        it works. Open files can still be published then.
        """
        for _ in range(RENEWALS):
            await asyncio.sleep(PERMIT_SECONDS / RENEWALS)
            if lease.lost.is_set() and permit.uploads and not permit.ended:
                try:
                    await self._store.keep_alive(lease.id)
                except LeaseNotFound:
                    permit.ended = True
                except QuorateError:
                    continue

    async def _delete(self, permit: Permit) -> bool:
        """Return whether a permit could be deleted. Else it would stay as long as the client."""
        try:
            await self._store.delete(permit.key)
        except QuorateError:
            return False
        return True


class PublishTarget(NamedTuple):
    """Where a file is to appear, and what must be true there."""

    path: Path
    new: bool = False
    """Whether there must be no file yet."""
    expected: int | None = None
    """The version that the file must have."""
    attributes: Mapping[str, bytes] = {}
    part: bool = False
    """Whether other files may get its bytes later."""
    before: Callable[[Stage], Awaitable[Mapping[str, bytes]]] | None = None
    """Makes other changes in the same step, and returns more attributes."""
    replays: bool = True
    """Whether the upload survives restarts of its nodes. That needs a temporary file."""


@kept_in_process
class FileWriter:
    """Writes one file, which appears atomically at the end of an `async with` or on `publish`."""

    def __init__(self, tree: Tree, begin: BeginUpload, wanted: PublishTarget) -> None:
        self._version = 0
        self.wanted: PublishTarget = wanted
        self._tree = tree
        self._begin = begin
        self._upload: Upload | None = None
        self._extents: tuple[Extent, ...] = ()
        self._given_up = False
        self._is_cut = False
        """Whether a write has failed, or is still running: only some of its bytes may be sent."""

    @property
    def version(self) -> int:
        """The version of the written file, once it is published."""
        return self._version

    @property
    def given_up(self) -> bool:
        """Whether the write was aborted, so that the file will never appear."""
        return self._given_up

    async def write(self, data: bytes) -> None:
        """Append bytes to the file. Raises Unavailable if too few nodes are up."""
        if self._is_cut:
            raise Unavailable("an earlier write to this file failed: write it again")
        self._is_cut = True
        if self._upload is None:
            self._upload = await self._begin(self.wanted.path)
            self._upload.replays = self.wanted.replays
        await self._upload.write(data)
        self._is_cut = False

    async def finish(self) -> None:
        """Wait until all bytes are on disk."""
        await self.write(b"")
        assert self._upload is not None
        self._extents = await self._upload.finish()

    async def put(self, stage: Stage) -> None:
        """Put the finished file on a stage."""
        assert self._upload is not None
        path, new, expected, attributes, part, before, _ = self.wanted
        if before is not None:
            attributes = {**attributes, **await before(stage)}
        extents = tuple(map(stage.staying, self._extents))
        entry = Entry(Kind.FILE, b"", stage.now_ms, extents, attributes, shared=part)
        stage.permits[self._upload.permit] = None
        await stage.put(path, entry, new=new, expected=expected)

    async def publish(self) -> None:
        """Publish the file. Raises PathExists, FileChanged, PathIsDirectory or Unavailable."""
        self._version = await _publish(self._tree, [self], [])

    def _release(self) -> None:
        if self._upload is not None:
            self._upload.release()

    async def give_up(self) -> None:
        """Abort and discard what was written. A transaction continues without this file."""
        self._given_up = True
        if self._upload is not None:
            await self._upload.give_up()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await (self.publish() if error is None else self.give_up())


@kept_in_process
class FileTransaction:
    """A set of files that are published atomically."""

    def __init__(self, tree: Tree, begin: BeginUpload) -> None:
        self._tree = tree
        self._begin = begin
        self._writers: list[FileWriter] = []
        self._operations: list[Operation] = []
        self._directories: list[Path] = []
        self._on_change: Callable[[], None] = lambda: None
        """Tells a transaction around this one of each change."""

    async def write(
        self,
        path: str,
        data: bytes,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> None:
        """Write a whole file, as `Files.write` does."""
        writer = self.writer(path, new=new, expected=expected, attributes=attributes)
        await writer.write(data)

    def writer(
        self,
        path: str,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> FileWriter:
        """Return a writer for a file of any size. Only call its `write`."""
        wanted = PublishTarget(parse_path(path), new, expected, attributes or {})
        self._writers.append(FileWriter(self._tree, self._begin, wanted))
        self._on_change()
        return self._writers[-1]

    def make_directory(self, path: str) -> None:
        """Create a directory and its missing parents, atomically with the files."""
        self._directories.append(parse_path(path))
        self._on_change()

    def put(self, key: bytes | str, value: bytes | str) -> None:
        """Write a key of `client.kv`, atomically with the files."""
        self._operations.append(Put(to_bytes(key), to_bytes(value)))
        self._on_change()

    def delete(self, key: bytes | str) -> None:
        """Delete a key of `client.kv`, atomically with the files."""
        self._operations.append(Delete(to_bytes(key)))
        self._on_change()

    async def publish(self, publish: Publish | None = None) -> None:
        """Publish all files, or none. Raises the same errors as `Files.write`.

        `publish` makes them part of a larger commit.
        """
        wanted = [writer for writer in self._writers if not writer.given_up]
        # Those with files in them need no step of their own, which keeps large commits small.
        paths = [writer.wanted.path for writer in wanted]
        implied = {path[:length] for path in paths for length in range(len(path))}
        empty = [path for path in self._directories if path not in implied]
        await _publish(self._tree, wanted, self._operations, publish, empty)

    async def give_up(self) -> None:
        """Abort and discard what was written."""
        await asyncio.gather(*(writer.give_up() for writer in self._writers))


async def _publish(
    tree: Tree,
    writers: list[FileWriter],
    operations: list[Operation],
    publish: Publish | None = None,
    directories: Sequence[Path] = (),
) -> int:
    """Let files appear together, and return their version."""

    async def put_all(stage: Stage) -> None:
        stage.operations += operations
        for writer in writers:
            await writer.put(stage)
        for path in directories:
            await stage.make_directory(
                path, exist_ok=True, attributes={MADE: b""} if path[1:] else {}
            )

    try:
        finishing = [writer.finish() for writer in writers]
        await (finishing[0] if len(finishing) == 1 else asyncio.gather(*finishing))  # saves a task
        if len(writers) == 1 and publish is None and writers[0].wanted.expected is None:
            tree.expect_new(writers[0].wanted.path)
        return await tree.change(put_all, [writer.wanted.path for writer in writers], publish)
    except QuorateError as error:
        # If it is unknown whether they appeared, the nodes find out.
        if not error.may_have_happened:
            await asyncio.gather(*(writer.give_up() for writer in writers))
        raise
    finally:
        for writer in writers:
            writer._release()  # noqa: SLF001  users must not call it
