"""`Files`: reads, writes and finds files, which are on the nodes or in an object store."""

from __future__ import annotations

import asyncio
import enum
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.errors import (
    FileChanged,
    InvalidRequest,
    PathIsDirectory,
    PathMissing,
    PathNotDirectory,
    PermissionDenied,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.files.client.check import Check, CopyReport, NodeDisk, disks_of
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.download import indexes_of, read_pieces
from quorate.files.client.editor import Access, FileEditor
from quorate.files.client.holds import Holds
from quorate.files.client.indexes import sources_of
from quorate.files.client.links import follow_links
from quorate.files.client.locating import locate, moved_extents
from quorate.files.client.quotas import DirectoryQuota, change_quota, read_quota
from quorate.files.client.tree import HIDDEN, PAGE, Found, Path, Stage, Tree, found_in, shown
from quorate.files.client.upload import PermitEnded, Upload
from quorate.files.client.versions import status_in
from quorate.files.client.watching import watch_directory
from quorate.files.client.writers import FileTransaction, FileWriter, PublishTarget, Writers
from quorate.files.entries import (
    AGE_FROM,
    CHUNK_BYTES,
    HOLE,
    KEEP_SECONDS,
    KEPT,
    MADE,
    OWN_COPIES,
    REMOVED_FROM,
    TARGET,
    Entry,
    Kind,
    copies_in,
    identity_of,
    joined,
    name_in,
    parse_path,
    top_in,
)
from quorate.files.quotas import UNLIMITED, Limits
from quorate.kv.scopes.file_index import NONCE_BYTES, extent_id
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.concurrency.changes import Changes, whole_or_error
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.interpreter.renamed import deprecated
from quorate.runtime.ports import Ports
from quorate.store.arguments import checked, kept_in_process
from quorate.store.port import Store
from quorate.store.types import Event, EventKind

TRIES: Final = 3
"""How often a small file is written again because nodes have left the cluster meanwhile."""
COPIES_MAX: Final = 9


class PathKind(enum.Enum):
    """What is at a path."""

    FILE = "file"
    DIRECTORY = "directory"
    LINK = "link"
    """A symbolic link, which was made in a mounted directory."""


KINDS: Final = {
    Kind.FILE: PathKind.FILE,
    Kind.DIRECTORY: PathKind.DIRECTORY,
    Kind.LINK: PathKind.LINK,
}


class PathInfo(NamedTuple):
    """Information about a file or directory."""

    path: str
    """The path, without leading or trailing slashes."""
    kind: PathKind
    size: int
    """In bytes; 0 for directories."""
    modified: float
    """Unix time in seconds, by the clocks of the store's servers, unless a program has set it."""
    version: int
    """Increases with each change. You can pass it to `write(expected=...)`."""
    attributes: Mapping[str, bytes]
    """Metadata that was stored with the file, such as a content type."""

    @property
    def target(self) -> str:
        """The target of a symbolic link."""
        return self.attributes.get(TARGET, b"").decode("utf-8", "surrogateescape")


class ChunkPlace(NamedTuple):
    """A part of a file, and the nodes that have it."""

    start: int
    end: int
    nodes: tuple[int, ...]


class RemovedPath(NamedTuple):
    """A file or directory in the trash, which can be restored."""

    path: str
    kind: PathKind
    size: int
    """In bytes; 0 for directories."""
    until: float
    """Unix time in seconds."""
    id: str


class PathChange(NamedTuple):
    """A change to a path."""

    path: str
    info: PathInfo | None
    """What is there now, or None after a removal."""


class FileCapabilities(NamedTuple):
    """The file features that an engine supports. Others raise `UnsupportedByEngine`."""

    nodes: bool = True
    """Whether file contents are on Quorate nodes, which support `set_copies`, `copies` and `disks`.
    Object stores support `collect_garbage` and `adopt` instead.
    """
    quotas: bool = True


@kept_in_process
class FileReader:
    """Reads one version of a file, even if the file is replaced in the meantime.

    The nodes keep this version until you call `release`, or the reader is garbage collected.
    """

    def __init__(self, access: Access, path: Path, found: Found) -> None:
        self.info: PathInfo = _info(path, found)
        self._access = access
        self._path, self._key = path, access.tree.key_of(path)
        self._found = found
        self._entry = found.entry
        if found.entry.extents:
            access.holds.hold(self, found.entry.extents)

    def release(self) -> None:
        """Release this version. The nodes delete it a minute after it is replaced or removed."""
        self._access.holds.release(self)

    @property
    def size(self) -> int:
        """The number of bytes."""
        return self.info.size

    async def read(self, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes from `start` to `end`. Negative numbers count from the end."""
        async with aclosing(self.pieces(start, end)) as pieces:
            return b"".join([piece async for piece in pieces])

    async def stream_parts(
        self, start: int = 0, end: int | None = None
    ) -> AsyncGenerator[tuple[bytes]]:
        """Iterate over these bytes in parts of up to 1 MiB, and get each in a tuple."""
        async with aclosing(self.pieces(start, end)) as pieces:
            async for piece in pieces:
                yield (bytes(piece),)

    async def pieces(
        self, start: int = 0, end: int | None = None
    ) -> AsyncGenerator[bytes | memoryview]:
        """Iterate over the same parts as they arrived, without copying them."""
        start, stop, _ = slice(start, end).indices(self._entry.size)
        router, now = self._access.router, asyncio.get_running_loop().time
        while True:
            entry, asked = self._entry, now()
            try:
                async with aclosing(read_pieces(router, entry, start, stop)) as pieces:
                    async for piece in pieces:
                        start += len(piece)
                        yield piece
                        asked = now()
            except Unavailable:
                moved = await moved_extents(self._newest(), entry.extents, asked + router.timeout)
                if not moved:
                    raise
                extents = tuple(moved.get(each.id, each) for each in entry.extents)
                self._entry = msgspec.structs.replace(entry, extents=extents)
                self._access.holds.hold(self, extents)
            else:
                return

    async def _newest(self) -> Found | None:
        tree, router, *_ = self._access
        place = await locate(tree, router, identity_of(*self._found), self._path, self._key)
        return None if place is None else place[1]


Listing: TypeAlias = list[PathInfo]
PathChanges: TypeAlias = list[PathChange]
Names: TypeAlias = list[str]
Places: TypeAlias = list[ChunkPlace]
Disks: TypeAlias = list[NodeDisk]
Removals: TypeAlias = list[RemovedPath]


@checked
class Files:
    """The files of the cluster. A path looks like `bucket/directory/name`.

    A file appears atomically, once it is completely written and replicated. You always see the
    latest state, except that an open file keeps the version that you opened. Errors about paths are
    subclasses of the built-in ones, such as FileNotFoundError.
    """

    access: Access
    """What a mounted directory needs."""

    def __init__(
        self, store: Store, router: ChunkRouter, keeper: LeaseKeeper, ports: Ports, scope: TaskScope
    ) -> None:
        self._store = store
        self._router = router
        self._ports = ports
        self._scope = scope
        self._tree = Tree(store, ports.clock, ports.randomness)
        self._writers = Writers(store, keeper, ports.randomness, scope)
        holds = Holds(router, scope)
        self.access = Access(self._tree, router, self._begin_upload, self._writers.permit, holds)

    @property
    def capabilities(self) -> FileCapabilities:
        """The features that these files have."""
        return FileCapabilities()

    async def info(self, path: str) -> PathInfo:
        """Return information about a file or directory. Raises PathMissing."""
        names = parse_path(path)
        return _info(names, await self._found(names))

    async def exists(self, path: str) -> bool:
        """Return whether there is a file or directory with this path."""
        try:
            return await self._tree.find(parse_path(path)) is not None
        except PathNotDirectory:
            return False

    async def list(self, path: str = "") -> Listing:
        """Return a directory's entries, sorted by name. Raises PathMissing, PathNotDirectory."""
        return [each async for each in self.each(path)]

    @whole_or_error
    async def each(self, path: str = "") -> AsyncGenerator[PathInfo]:
        """Iterate over a directory like `list`, without loading all entries at once."""
        async with aclosing(self.pages(path)) as pages:
            async for page in pages:
                for info in page:
                    yield info

    @whole_or_error
    async def pages(
        self, path: str = "", *, after: str = "", size: int = PAGE
    ) -> AsyncGenerator[Listing]:
        """Iterate like `each`, in pages of up to `size`, starting after the name `after`."""
        names = parse_path(path)
        directory = await self._found(names)
        if directory.entry.kind is not Kind.DIRECTORY:
            raise PathNotDirectory(f"{shown(names)} is a file, not a directory")
        async for page in self._tree.pages(directory.entry.id, after=after or HIDDEN, size=size):
            yield [_info((*names, name), found) for name, found in page]

    @whole_or_error
    async def walk(self, path: str = "") -> AsyncGenerator[PathInfo]:
        """Iterate recursively over everything in a directory."""
        async with aclosing(self.all_pages(path)) as pages:
            async for page in pages:
                for info in page:
                    yield info

    async def all_pages(self, path: str = "") -> AsyncGenerator[Listing]:
        """Iterate like `walk`, in pages."""
        waiting = [path]
        while waiting:
            directory = waiting.pop()
            # As `os.walk` does, it skips a directory below that was removed meanwhile.
            with suppress(*() if directory == path else (PathMissing, PathNotDirectory)):
                async for page in self.pages(directory):
                    yield page
                    waiting += [info.path for info in page if info.kind is PathKind.DIRECTORY]

    async def read(self, path: str, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes of a file, or those from `start` to `end`.

        Negative numbers count from the end of the file. Raises PathMissing and PathIsDirectory.
        """
        reader = await self.reader(path)
        try:
            return await reader.read(start, end)
        finally:
            reader.release()

    async def reader(self, path: str) -> FileReader:
        """Return a reader that is pinned to the file's current version."""
        return self.reader_of(parse_path(path), await self._file(path))

    def reader_of(self, path: Path, found: Found) -> FileReader:
        """Return a reader of a version that was found in `tree`."""
        return FileReader(self.access, path, found)

    @property
    def tree(self) -> Tree:
        """The names behind the paths, for changes of several in one step."""
        return self._tree

    @whole_or_error
    async def stream(
        self, path: str, start: int = 0, end: int | None = None
    ) -> AsyncGenerator[bytes]:
        """Iterate over the bytes of a file like `read`, in parts of up to 1 MiB."""
        async with aclosing(self.stream_parts(path, start, end)) as parts:
            async for (part,) in parts:
                yield part

    async def stream_parts(
        self, path: str, start: int = 0, end: int | None = None
    ) -> AsyncGenerator[tuple[bytes]]:
        """Iterate like `stream`, but get each part in a tuple."""
        reader = await self.reader(path)
        try:
            async with aclosing(reader.stream_parts(start, end)) as parts:
                async for part in parts:
                    yield part
        finally:
            reader.release()

    async def write(
        self,
        path: str,
        data: bytes,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> int:
        """Write a whole file, and return its version. Missing directories are created.

        With `new`, raises PathExists if the file exists. With `expected`, raises FileChanged unless
        the file has that version.
        """
        for tries_left in range(TRIES - 1, -1, -1):
            writer = self.writer(path, new=new, expected=expected, attributes=attributes)
            try:
                async with writer:
                    await writer.write(data)
            except PermitEnded:
                if not tries_left:
                    raise
            else:
                break
        return writer.version

    def writer(
        self,
        path: str,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
        part: bool = False,
    ) -> FileWriter:
        """Return a writer for a file of any size. Use it in an `async with`.

        The file appears at the end of the block, unless the block raises. `new` and `expected` work
        as in `write`. With `part` the file can later be joined with others.
        """
        entry = PublishTarget(parse_path(path), new, expected, attributes or {}, part)
        return FileWriter(self._tree, self._begin_upload, entry)

    async def editor(self, path: str, *, create: bool = False) -> FileEditor:
        """Return an editor, which changes a file in place. Use it in an `async with`.

        All changes appear atomically at the end of the block, unless it raises. Raises PathMissing
        if the file does not exist and `create` is false, and PathIsDirectory.
        """
        names, found = await follow_links(self._tree, parse_path(path))
        if found is None and create:
            return FileEditor(self.access, names, Found(Entry(Kind.FILE), 0))
        return FileEditor(self.access, names, _need_file(names, found))

    async def resolve(self, path: str) -> str:
        """Resolve the symbolic links in a path. The result does not have to exist.

        Raises PathMissing for a link that leaves the cluster, and PathNotDirectory.
        """
        return "/".join((await follow_links(self._tree, parse_path(path)))[0])

    async def make_directory(self, path: str, *, exist_ok: bool = True) -> None:
        """Create a directory, including any missing parents."""
        names = parse_path(path)
        noted = {MADE: b""} if len(names) > 1 else {}
        await self._tree.change(
            lambda stage: stage.make_directory(names, exist_ok=exist_ok, attributes=noted), [names]
        )

    async def remove(self, path: str, *, recursive: bool = False, for_good: bool = False) -> int:
        """Remove a file or an empty directory, or with `recursive` a whole directory tree.

        The removal is atomic, however large the tree. With `for_good`, it bypasses the trash (see
        `keep_removed`). A bucket with S3 versioning keeps the versions of what is removed in it,
        and is itself only removed `for_good`. Returns the store's revision at the removal. Raises
        PathMissing and DirectoryNotEmpty.
        """
        names = parse_path(path)

        async def remove(stage: Stage) -> None:
            found = await stage.find(names)
            is_directory = found is not None and found.entry.kind is Kind.DIRECTORY
            if is_directory and not recursive:
                await stage.remove_directory(names)
            elif for_good:
                await stage.remove_tree(names)
            else:
                await stage.discard(names, recursive=True)
                if found and is_directory and len(names) == 1 and status_in(found.entry.attributes):
                    raise InvalidRequest(
                        f"{shown(names)} has S3 versioning, and all versions would be lost with "
                        "it: drop it, or remove it for good"
                    )

        return await self._tree.change(remove, [names])

    async def remove_directory(self, path: str) -> None:
        """Remove an empty directory. Raises PathMissing, PathNotDirectory, DirectoryNotEmpty."""
        names = parse_path(path)
        await self._tree.change(lambda stage: stage.remove_directory(names), [names])

    async def rename(self, source: str, target: str, *, replace: bool = True) -> None:
        """Rename a file or directory atomically, however large it is.

        A file can replace a file, and a directory can replace an empty directory. Without
        `replace`, an existing target raises PathExists.
        """
        old, new = parse_path(source), parse_path(target)
        await self._tree.change(lambda stage: stage.rename(old, new, replace=replace), [old, new])

    async def copy(
        self,
        source: str,
        target: str,
        *,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> None:
        """Copy a file to another path. The copy shares its data with the original.

        If you pass `attributes`, they replace the file's own, and both paths may be the same. The
        copy does not inherit the S3 object lock, ACL or version id. Raises FileChanged if the
        file's version is not `expected`.
        """
        old, new = parse_path(source), parse_path(target)

        async def copy(stage: Stage) -> None:
            found = await stage.find(old)
            if found is None:
                raise PathMissing(f"{shown(old)} does not exist")
            if found.entry.kind is Kind.DIRECTORY:
                raise PathIsDirectory(f"{shown(old)} is a directory: copy each of its files")
            if expected is not None and found.revision != expected:
                raise FileChanged(f"{shown(old)} no longer has the expected version")
            entry = found.entry
            if old != new and not entry.shared:
                entry = msgspec.structs.replace(entry, shared=True)
                # Only where its bytes may be used has changed: it keeps its version.
                await stage.change(old, msgspec.structs.replace(entry, written=found.revision))
            noted = _copied(entry) if attributes is None else attributes
            same = identity_of(*found) if old == new else b""
            entry = msgspec.structs.replace(
                entry, id=same, modified_ms=stage.now_ms, attributes=noted, written=0
            )
            await stage.put_copy(new, entry)

        try:
            if old != new or attributes is not None:
                await self._tree.change(copy, [old, new])
        except PermissionDenied:
            if old[:1] == new[:1]:
                raise
            # Sharing the bytes changes the source's entry, which this user may only read.
            await self._copy_bytes(old, target, expected, attributes)

    async def join(
        self,
        parts: Sequence[str],
        target: str,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> int:
        """Concatenate files into a new one, and return its version.

        No data is copied. The parts must have been written with `part`, and you can remove them
        afterwards.
        """
        entries = [found.entry for found in await asyncio.gather(*map(self._file, parts))]
        for path, entry in zip(parts, entries, strict=True):
            if not entry.shared:
                raise InvalidRequest(f"{path} was not written as a part")
        extents, layout = joined(entries)
        names = parse_path(target)

        async def put(stage: Stage) -> None:
            entry = Entry(
                *(Kind.FILE, b"", stage.now_ms, extents, attributes or {}),
                shared=True,
                layout=layout,
            )
            await stage.put(names, entry, new=new, expected=expected)

        return await self._tree.change(put, [names])

    async def locations(self, path: str) -> Places:
        """Return which nodes have which part of a file."""
        sources, parts = sources_of((await self._file(path)).entry)
        places: Places = []
        start = 0
        for part in await indexes_of(self.access.router).expand(sources, parts):
            first, last = part.first, part.first + part.size
            while first < last:
                chunk = first // CHUNK_BYTES
                stop = min(last, (chunk + 1) * CHUNK_BYTES) if part.extent != HOLE else last
                nodes = () if part.extent == HOLE else sources.extents[part.extent].holders(chunk)
                places.append(ChunkPlace(start, start + stop - first, nodes))
                start, first = start + stop - first, stop
        return places

    async def keep_removed(self, bucket: str, seconds: int) -> None:
        """Set how long a top directory keeps removed files in the trash; 0 turns it off.

        This does not apply to files that are overwritten, or to the top directory itself.
        """
        names = _top(bucket)
        if seconds < 0:
            raise InvalidRequest("the time can't be negative")

        async def change(stage: Stage) -> None:
            found = await stage.find(names)
            if found is None or found.entry.kind is not Kind.DIRECTORY:
                raise PathMissing(f"directory {shown(names)} does not exist")
            noted = {**found.entry.attributes, KEEP_SECONDS: b"%d" % seconds}
            await stage.change(names, msgspec.structs.replace(found.entry, attributes=noted))

        await self._tree.change(change, [names])

    async def set_quota(
        self, bucket: str, *, max_bytes: int | None = None, max_files: int | None = None
    ) -> None:
        """Set the quota of a top directory. Without any limits, remove its quota.

        Existing files are counted first, and are kept even if they exceed the quota. From then on,
        a change that would exceed it raises DirectoryQuotaExceeded. Files in the trash count too.
        """
        names = _top(bucket)
        if any(limit is not None and limit < 0 for limit in (max_bytes, max_files)):
            raise InvalidRequest("a quota can't be negative")
        given = (UNLIMITED if limit is None else limit for limit in (max_bytes, max_files))
        await change_quota(self._tree, names, Limits(*given))

    async def quota(self, bucket: str) -> DirectoryQuota | None:
        """Return a top directory's usage and limits, or None if it has no quota."""
        return await read_quota(self._store, await self._found(_top(bucket)))

    async def set_copies(self, bucket: str, copies: int | None) -> None:
        """Set a top directory's number of copies; with None, use the cluster's setting.

        The nodes then add or remove copies of its files. Raises PathMissing, and InvalidRequest
        while a member runs an older release.
        """
        names = _top(bucket)
        if copies is not None:
            if not 1 <= copies <= COPIES_MAX:
                raise InvalidRequest(
                    f"the number of copies must be between 1 and {COPIES_MAX}, not {copies}"
                )
            await self._router.require_upgraded("a top directory's own number of copies")

        async def change(stage: Stage) -> None:
            found = await stage.find(names)
            if found is None or found.entry.kind is not Kind.DIRECTORY:
                raise PathMissing(f"directory {shown(names)} does not exist")
            noted = {name: v for name, v in found.entry.attributes.items() if name != OWN_COPIES}
            noted |= {} if copies is None else {OWN_COPIES: b"%d" % copies}
            await stage.change(names, msgspec.structs.replace(found.entry, attributes=noted))

        await self._tree.change(change, [names])

    async def copies(self, bucket: str) -> int | None:
        """Return a top directory's own number of copies, or None if it follows the cluster."""
        return copies_in((await self._found(_top(bucket))).entry) or None

    async def list_buckets(self) -> Names:
        """Return the names of the top directories that this user may see, in order."""
        return [each.path async for each in self.each() if each.kind is PathKind.DIRECTORY]

    @deprecated("use list_buckets", category=None)
    async def buckets(self) -> Names:
        """Call `list_buckets`."""
        return await self.list_buckets()

    async def drop(self, bucket: str) -> bool:
        """Permanently delete a top directory, including its settings and its trash.

        Returns False if it did not exist.
        """
        names = _top(bucket)
        found = await self._tree.find(names)
        if found is not None and found.entry.kind is not Kind.DIRECTORY:
            raise PathNotDirectory(f"{shown(names)} is a file, not a top directory")
        existed = False
        with suppress(PathMissing):
            await self.remove(bucket, recursive=True, for_good=True)
            existed = True
        # Last, so that a refusal deletes nothing. Another call finishes an interrupted one.
        await self.forget_removed(bucket)
        return existed

    async def removed(self, path: str = "") -> Removals:
        """Return a directory's entries in the trash, in the order in which they were removed."""
        start = "".join(f"{name}/" for name in parse_path(path))
        found = []
        async for page in self._tree.pages(KEPT):
            for number, (entry, revision) in page:
                before = entry.attributes[REMOVED_FROM].decode("utf-8", "surrogateescape")
                until = int(number.partition("-")[0], 16) / 1_000
                if f"{before}/".startswith(start):
                    each = RemovedPath(before, KINDS[entry.kind], entry.size, until, number)
                    found.append((revision, each))
        # The names are in the order of expiry, which differs once the time to keep is shortened.
        return [each for _, each in sorted(found, key=lambda pair: pair[0])]

    async def restore(self, path: str) -> None:
        """Restore the file or directory that was most recently removed from this path.

        Raises PathMissing if there is none, and PathExists.
        """
        names = parse_path(path)
        kept = [each for each in await self.removed(path) if each.path == "/".join(names)]
        if not kept:
            raise PathMissing(f"there is nothing to restore from {shown(names)} in the trash")
        await self._tree.change(lambda stage: stage.restore(kept[-1].id, names), [names])

    async def forget_removed(self, path: str = "") -> None:
        """Permanently delete a directory's entries in the trash."""
        for each in await self.removed(path):
            with suppress(PathMissing):  # its time was over
                await self._tree.change(partial(_forget, each.id))

    async def check(self, path: str = "", *, read: bool = False) -> CopyReport:
        """Check that all copies of a file, or of all files in a directory, are present.

        With `read`, all copies are read and compared with their checksums.
        """
        return await Check(self._tree, self._router, read=read).run(parse_path(path))

    async def disks(self, *, skip_down: bool = False) -> Disks:
        """Return how much space each node has for files.

        Raises Unavailable if one is down; with `skip_down`, only if all are.
        """
        return await disks_of(self._router, skip_down=skip_down)

    async def collect_garbage(self, *, once: bool = False, timeout: float | None = None) -> int:  # noqa: ASYNC109  also for threads
        """Run garbage collection of unused objects forever, whenever this client is elected.

        With `once`, run one round, which takes a minute, and return the number of deleted objects,
        or 0 if another client is elected. After `timeout` seconds it stops, and returns 0.

        Raises ConfigurationError if the store may be a copy (see `adopt`), and
        UnsupportedByEngine unless the files are in an object store.
        """
        del once, timeout
        await self._tree.need_own_files()
        raise UnsupportedByEngine(
            "these files are stored on nodes, which collect garbage automatically"
        )

    async def adopt(self) -> None:
        """Declare that this store owns its objects, after it or they were restored or moved.

        From now on, the objects that it does not need are deleted, even if another copy of the
        store needs them. Raises ConfigurationError if the objects are not at the client's `files`
        location, and UnsupportedByEngine unless the files are in an object store.
        """
        await self._tree.need_own_files()
        raise UnsupportedByEngine("these files are stored on nodes: there are no objects to adopt")

    def watch(self, path: str = "", *, timeout: float | None = None) -> AsyncGenerator[PathChange]:
        """Iterate over the changes to a directory's direct entries, from this call on.

        It begins in the background, before this client's next call on files. A loop ends if nothing
        changes for `timeout` seconds, and the next loop resumes there. After the last change, it
        raises PathMissing if the directory is missing, removed or moved, even if another one has
        taken its path. The same holds if a directory above it is moved or removed.
        """
        begun = asyncio.Event()
        changes = Changes(self._change_pages(path, begun), timeout)
        with suppress(RuntimeError):  # without an event loop, it begins with the first iteration
            changes.fetch().add_done_callback(lambda _: begun.set())
            self._tree.wait_for_watch(begun)
        return changes

    def change_pages(self, path: str) -> AsyncGenerator[PathChanges]:
        """Iterate over lists of the changes that were committed together, from the first loop."""
        return self._change_pages(path, asyncio.Event())

    async def _change_pages(self, path: str, begun: asyncio.Event) -> AsyncGenerator[PathChanges]:
        names = parse_path(path)
        async with aclosing(watch_directory(self._tree, names, begun)) as batches:
            async for batch in batches:
                yield [_change(names, event) for event in batch.events]

    def open_transaction(self) -> FileTransaction:
        """Return a file transaction, whose files appear together when you call `publish`."""
        return FileTransaction(self._tree, self._begin_upload)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[FileTransaction]:
        """Publish several files atomically, optionally together with keys of the store.

        If the block raises, none of its changes become visible.
        """
        transaction = self.open_transaction()
        try:
            yield transaction
        except BaseException:
            await transaction.give_up()
            raise
        await transaction.publish()

    async def _file(self, path: str) -> Found:
        return _need_file(*await follow_links(self._tree, parse_path(path)))

    async def _found(self, names: Path) -> Found:
        found = await self._tree.find(names)
        if found is None:
            raise PathMissing(f"{shown(names)} does not exist")
        return found

    async def _begin_upload(self, path: Path) -> Upload:
        nonce = self._ports.randomness.bits(8 * NONCE_BYTES).to_bytes(NONCE_BYTES)
        permit = await self._writers.permit(path)
        copies = await self._tree.own_copies(path[:1]) if len(path) > 1 else 0
        upload = Upload(extent_id(nonce, top_in(path)), self._router, permit, self._scope, copies)
        if len(path) > 1:
            upload.own_copies = partial(self._tree.own_copies, path[:1])
        return upload

    async def _copy_bytes(
        self, source: Path, target: str, expected: int | None, noted: Mapping[str, bytes] | None
    ) -> None:
        found = await self._found(source)
        if found.entry.kind is Kind.DIRECTORY:
            raise PathIsDirectory(f"{shown(source)} is a directory: copy each of its files")
        if expected is not None and found.revision != expected:
            raise FileChanged(f"{shown(source)} no longer has the expected version")
        attributes = _copied(found.entry) if noted is None else noted
        if found.entry.kind is Kind.LINK:
            await self._tree.read_time()
            link, names = (
                Entry(Kind.LINK, b"", self._tree.now_ms, (), attributes),
                parse_path(target),
            )
            await self._tree.change(lambda stage: stage.put(names, link), [names])
            return
        async with (
            self.writer(target, attributes=attributes) as writer,
            aclosing(self.reader_of(source, found).stream_parts()) as parts,
        ):
            async for (part,) in parts:
                await writer.write(part)


async def _forget(number: str, stage: Stage) -> None:
    await stage.forget(number)


def _copied(source: Entry) -> dict[str, bytes]:
    """Return the attributes of a copy. S3's own are about one version, but for its parts."""
    return {
        name: value
        for name, value in source.attributes.items()
        if name == "s3-parts" or not (name.startswith("s3-") or name == AGE_FROM)
    }


def _without_age(attributes: Mapping[str, bytes]) -> Mapping[str, bytes]:
    """Return the attributes that users see. The age is kept as one, but is a time of the entry."""
    if AGE_FROM not in attributes:
        return attributes
    return {name: value for name, value in attributes.items() if name != AGE_FROM}


def _need_file(names: Path, found: Found | None) -> Found:
    if found is None:
        raise PathMissing(f"{shown(names)} does not exist")
    if found.entry.kind is Kind.DIRECTORY:
        raise PathIsDirectory(f"{shown(names)} is a directory")
    return found


def _top(bucket: str) -> Path:
    names = parse_path(bucket)
    if len(names) != 1:
        raise InvalidRequest(f"{bucket!r} is not a top directory")
    return names


def _info(path: Path, found: Found) -> PathInfo:
    entry = found.entry
    return PathInfo(
        "/".join(path),
        KINDS[entry.kind],
        entry.size,
        entry.modified_ms / 1000,
        found.revision,
        _without_age(entry.attributes),
    )


def _change(directory: Path, event: Event) -> PathChange:
    path = (*directory, name_in(event.kv.key))
    if event.kind is EventKind.DELETE:
        return PathChange("/".join(path), None)
    return PathChange("/".join(path), _info(path, found_in(event.kv)))
