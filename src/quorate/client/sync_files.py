"""Files for threads.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from quorate.client.file_mixins import FilesBody, FileWriterBody
from quorate.client.portal import Portal, entered, follow, iterate
from quorate.files.client.check import CopyReport
from quorate.files.client.editor import FileEditor
from quorate.files.client.files import (
    Disks,
    FileCapabilities,
    FileReader,
    Files,
    Listing,
    Names,
    PathChange,
    PathInfo,
    Places,
    Removals,
)
from quorate.files.client.quotas import DirectoryQuota
from quorate.files.client.tree import Found, Publish, Stage
from quorate.files.client.writers import FileTransaction, FileWriter, PublishTarget
from quorate.runtime.renamed import deprecated


class SyncFileReader:
    """Reads one version of a file, whatever gets its name meanwhile.

    The nodes keep this version until `release`, or until nothing refers to the reader.
    """

    def __init__(self, portal: Portal, wrapped: FileReader) -> None:
        self._portal = portal
        self._wrapped: FileReader = wrapped
        self.info: PathInfo = wrapped.info

    def release(self) -> None:
        """Let the nodes delete this version, a minute after it is replaced or removed."""
        self._portal.run(self._wrapped.release)

    @property
    def size(self) -> int:
        """The number of bytes."""
        return self._wrapped.size

    def read(self, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes from `start` to `end`. Negative numbers count from the end."""
        return self._portal.call(lambda: self._wrapped.read(start, end))


class SyncFileWriter(FileWriterBody):
    """Writes one file. It appears whole at the end of an `with`, or with `publish`."""

    def __init__(self, portal: Portal, wrapped: FileWriter) -> None:
        self._portal = portal
        self._wrapped: FileWriter = wrapped
        self.wanted: PublishTarget = wrapped.wanted

    @property
    def version(self) -> int:
        """The version of the written file, once it has appeared."""
        return self._wrapped.version

    @property
    def given_up(self) -> bool:
        """Whether the file will never appear."""
        return self._wrapped.given_up

    def write(self, data: bytes) -> None:
        """Write some bytes after the earlier ones. Raises Unavailable if too few nodes are up."""
        self._portal.call(lambda: self._wrapped.write(data))

    def finish(self) -> None:
        """Wait until all bytes are on the disks."""
        self._portal.call(self._wrapped.finish)

    def put(self, stage: Stage) -> None:
        """Put the finished file on a stage."""
        self._portal.call(lambda: self._wrapped.put(stage))

    def publish(self) -> None:
        """Let the file appear. Raises PathExists, FileChanged, PathIsDirectory, Unavailable."""
        self._portal.call(self._wrapped.publish)

    def give_up(self) -> None:
        """Let the nodes delete what was written. A transaction goes on without this file."""
        self._portal.call(self._wrapped.give_up)


class SyncFileEditor(FileWriterBody):
    """Changes one file. That appears at the end of an `with`, or with `publish`.

    `found` is the version to change. A new file has revision 0.
    """

    def __init__(self, portal: Portal, wrapped: FileEditor) -> None:
        self._portal = portal
        self._wrapped: FileEditor = wrapped

    @property
    def size(self) -> int:
        """The number of bytes, with all changes."""
        return self._wrapped.size

    @property
    def written_ms(self) -> int:
        """When the bytes were changed last, in Unix milliseconds."""
        return self._wrapped.written_ms

    @property
    def is_changed(self) -> bool:
        """Whether there are bytes that have not appeared yet."""
        return self._wrapped.is_changed

    @property
    def is_expired(self) -> bool:
        """Whether bytes that were sent can't appear any more, and the nodes delete them."""
        return self._wrapped.is_expired

    def read(self, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes from `start` to `end`, with all changes."""
        return self._portal.call(lambda: self._wrapped.read(start, end))

    def write(self, data: bytes | memoryview, start: int | None = None) -> int:
        """Write some bytes at a place, or at the end, and return the place after them."""
        return self._portal.call(lambda: self._wrapped.write(data, start))

    def truncate(self, size: int) -> None:
        """Let the file end after so many bytes. What is new there are zeros."""
        self._portal.call(lambda: self._wrapped.truncate(size))

    def extend(self, size: int) -> None:
        """Let the file have at least so many bytes. It never cuts off what others have written."""
        self._portal.call(lambda: self._wrapped.extend(size))

    def publish(self) -> int:
        """Let all changes appear together, once they are on the disks. Return the version.

        Raises FileChanged if the file was removed or replaced.
        """
        return self._portal.call(self._wrapped.publish)

    def locate(self) -> Found | None:
        """Return the newest version of the file, and note its path. None: it was removed."""
        return self._portal.call(self._wrapped.locate)

    @property
    def held_bytes(self) -> int:
        """How many bytes wait in memory."""
        return self._wrapped.held_bytes

    def send(self) -> None:
        """Send the bytes in memory to the nodes. They do not appear yet."""
        self._portal.call(self._wrapped.send)

    def finish(self) -> None:
        """Wait until all bytes are on the disks. They do not appear yet."""
        self._portal.call(self._wrapped.finish)

    def give_up(self) -> None:
        """Let the nodes delete what has not appeared."""
        self._portal.call(self._wrapped.give_up)

    def release(self) -> None:
        """Let the nodes delete this version, a minute after it is replaced or removed."""
        self._portal.run(self._wrapped.release)


class SyncFileTransaction:
    """Files that appear together."""

    def __init__(self, portal: Portal, wrapped: FileTransaction) -> None:
        self._portal = portal
        self._wrapped: FileTransaction = wrapped

    def write(
        self,
        path: str,
        data: bytes,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> None:
        """Write a whole file, as `Files.write` does."""
        self._portal.call(
            lambda: self._wrapped.write(
                path, data, new=new, expected=expected, attributes=attributes
            )
        )

    def writer(
        self,
        path: str,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> SyncFileWriter:
        """Return a writer for a file of any size. Only call its `write`."""
        made = self._portal.run(
            lambda: self._wrapped.writer(path, new=new, expected=expected, attributes=attributes)
        )
        return SyncFileWriter(self._portal, made)

    def put(self, key: bytes | str, value: bytes | str) -> None:
        """Write a key of `client.kv` in the same step."""
        self._portal.run(lambda: self._wrapped.put(key, value))

    def delete(self, key: bytes | str) -> None:
        """Delete a key of `client.kv` in the same step."""
        self._portal.run(lambda: self._wrapped.delete(key))

    def publish(self, publish: Publish | None = None) -> None:
        """Let all files appear. Raises the errors of `Files.write`, and then none appears.

        `publish` makes them part of a larger commit.
        """
        self._portal.call(lambda: self._wrapped.publish(publish))

    def give_up(self) -> None:
        """Let the nodes delete what was written."""
        self._portal.call(self._wrapped.give_up)


class SyncFiles(FilesBody):
    """The files of the cluster. A path is `bucket/directory/name`, with slashes between names.

    A file appears at once, whole and on several nodes, when it is written to its end. Errors about
    paths are also Python's own, such as FileNotFoundError.
    """

    def __init__(self, portal: Portal, wrapped: Files) -> None:
        self._portal = portal
        self._wrapped: Files = wrapped

    @property
    def capabilities(self) -> FileCapabilities:
        """The features that these files have."""
        return self._wrapped.capabilities

    def info(self, path: str) -> PathInfo:
        """Return what is known about a file or directory. Raises PathMissing."""
        return self._portal.call(lambda: self._wrapped.info(path))

    def exists(self, path: str) -> bool:
        """Return whether there is a file or directory with this path."""
        return self._portal.call(lambda: self._wrapped.exists(path))

    def list(self, path: str = "") -> Listing:
        """Return what is in a directory, by name. Raises PathMissing and PathNotDirectory."""
        return self._portal.call(lambda: self._wrapped.list(path))

    def each(self, path: str = "") -> Iterator[PathInfo]:
        """Iterate over a directory like `list`, however much is in it."""
        return iterate(self._portal, self._wrapped.pages(path))

    def walk(self, path: str = "") -> Iterator[PathInfo]:
        """Iterate over all that is in a directory and in those below it."""
        return iterate(self._portal, self._wrapped.all_pages(path))

    def read(self, path: str, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes of a file, or those from `start` to `end`.

        Negative numbers count from the end of the file. Raises PathMissing and PathIsDirectory.
        """
        return self._portal.call(lambda: self._wrapped.read(path, start, end))

    def reader(self, path: str) -> SyncFileReader:
        """Return a reader that always reads the version that the file has now."""
        made = self._portal.call(lambda: self._wrapped.reader(path))
        return SyncFileReader(self._portal, made)

    def stream(self, path: str, start: int = 0, end: int | None = None) -> Iterator[bytes]:
        """Iterate over the bytes of a file like `read`, in parts of up to 1 MiB."""
        return iterate(self._portal, self._wrapped.stream_parts(path, start, end))

    def write(
        self,
        path: str,
        data: bytes,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> int:
        """Write a whole file, and return its version. Missing directories are created.

        With `new` it raises PathExists if there is a file, and with `expected` FileChanged unless
        that is its version.
        """
        return self._portal.call(
            lambda: self._wrapped.write(
                path, data, new=new, expected=expected, attributes=attributes
            )
        )

    def writer(
        self,
        path: str,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
        part: bool = False,
    ) -> SyncFileWriter:
        """Return a writer for a file of any size. Use it in an `with`.

        The file appears at the end of the block, and not at all if that raises an error. `new` and
        `expected` are those of `write`. With `part` the file can later be joined with others.
        """
        made = self._portal.run(
            lambda: self._wrapped.writer(
                path, new=new, expected=expected, attributes=attributes, part=part
            )
        )
        return SyncFileWriter(self._portal, made)

    def editor(self, path: str, *, create: bool = False) -> SyncFileEditor:
        """Return an editor, which changes a file in place. Use it in an `with`.

        All changes appear together at the end of the block, or not at all if that raises an error.
        Raises PathMissing, unless it may `create` the file, and PathIsDirectory.
        """
        made = self._portal.call(lambda: self._wrapped.editor(path, create=create))
        return SyncFileEditor(self._portal, made)

    def resolve(self, path: str) -> str:
        """Return where symbolic links lead a path. Nothing needs to be there.

        Raises PathMissing for a link that leaves the cluster, and PathNotDirectory.
        """
        return self._portal.call(lambda: self._wrapped.resolve(path))

    def make_directory(self, path: str, *, exist_ok: bool = True) -> None:
        """Create a directory, with those that lead to it."""
        self._portal.call(lambda: self._wrapped.make_directory(path, exist_ok=exist_ok))

    def remove(self, path: str, *, recursive: bool = False, for_good: bool = False) -> int:
        """Remove a file or an empty directory, or with `recursive` all that is in a directory.

        It is gone in one step, however much it is. With `for_good` it can't be restored, although
        `keep_removed` says so. Returns the revision of the store that did it. Raises PathMissing
        and DirectoryNotEmpty.
        """
        return self._portal.call(
            lambda: self._wrapped.remove(path, recursive=recursive, for_good=for_good)
        )

    def remove_directory(self, path: str) -> None:
        """Remove an empty directory. Raises PathMissing, PathNotDirectory, DirectoryNotEmpty."""
        self._portal.call(lambda: self._wrapped.remove_directory(path))

    def rename(self, source: str, target: str, *, replace: bool = True) -> None:
        """Give a file or directory another path in one step, however much is in it.

        A file replaces a file, a directory an empty directory. Without `replace` it raises
        PathExists.
        """
        self._portal.call(lambda: self._wrapped.rename(source, target, replace=replace))

    def copy(
        self,
        source: str,
        target: str,
        *,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> None:
        """Give a copy of a file another path. Its bytes stay where they are.

        The copy gets `attributes` in place of those of the file, if they are given: then both paths
        may be the same. It does not inherit S3's object lock, ACL or version id. Raises FileChanged
        if the version of the file is not `expected`.
        """
        self._portal.call(
            lambda: self._wrapped.copy(source, target, expected=expected, attributes=attributes)
        )

    def join(
        self,
        parts: Sequence[str],
        target: str,
        *,
        new: bool = False,
        expected: int | None = None,
        attributes: Mapping[str, bytes] | None = None,
    ) -> int:
        """Let a file appear that has the bytes of others, in this order, and return its version.

        The bytes stay where they are. The parts must be written as such; they can be removed.
        """
        return self._portal.call(
            lambda: self._wrapped.join(
                parts, target, new=new, expected=expected, attributes=attributes
            )
        )

    def locations(self, path: str) -> Places:
        """Return which nodes have which part of a file."""
        return self._portal.call(lambda: self._wrapped.locations(path))

    def keep_removed(self, bucket: str, seconds: int) -> None:
        """Let what is removed from a top directory be restored for some time; 0: not any more.

        This is not about files that others replace, nor about the top directory itself.
        """
        self._portal.call(lambda: self._wrapped.keep_removed(bucket, seconds))

    def set_quota(
        self, bucket: str, *, max_bytes: int | None = None, max_files: int | None = None
    ) -> None:
        """Limit how much a top directory may have. Without limits, its quota is removed.

        What is there already is counted first, and stays if it is more. Then all changes that need
        more space raise DirectoryQuotaExceeded. Of removed files, those count that can be restored.
        """
        self._portal.call(
            lambda: self._wrapped.set_quota(bucket, max_bytes=max_bytes, max_files=max_files)
        )

    def quota(self, bucket: str) -> DirectoryQuota | None:
        """Return how much a top directory has and may have, or None if it has no quota."""
        return self._portal.call(lambda: self._wrapped.quota(bucket))

    def set_copies(self, bucket: str, copies: int | None) -> None:
        """Give a top directory its own number of copies; None: it follows the cluster again.

        The nodes then make or free copies of its files. Raises PathMissing, and InvalidRequest
        while a member runs an older release.
        """
        self._portal.call(lambda: self._wrapped.set_copies(bucket, copies))

    def copies(self, bucket: str) -> int | None:
        """Return a top directory's own number of copies, or None if it follows the cluster."""
        return self._portal.call(lambda: self._wrapped.copies(bucket))

    def list_buckets(self) -> Names:
        """Return the names of the top directories that this user may see, in order."""
        return self._portal.call(self._wrapped.list_buckets)

    @deprecated("use list_buckets", category=None)
    def buckets(self) -> Names:
        """Call `list_buckets`."""
        return self.list_buckets()

    def drop(self, bucket: str) -> bool:
        """Delete a top directory for good, with its settings and all that could be restored.

        Returns False if there was none.
        """
        return self._portal.call(lambda: self._wrapped.drop(bucket))

    def removed(self, path: str = "") -> Removals:
        """Return what was removed from a directory and can be restored. The last one comes last."""
        return self._portal.call(lambda: self._wrapped.removed(path))

    def restore(self, path: str) -> None:
        """Bring back the file or directory that was removed from this path last.

        Raises PathMissing if there is none, and PathExists.
        """
        self._portal.call(lambda: self._wrapped.restore(path))

    def forget_removed(self, path: str = "") -> None:
        """Delete what was removed from a directory: it can't be restored any more."""
        self._portal.call(lambda: self._wrapped.forget_removed(path))

    def check(self, path: str = "", *, read: bool = False) -> CopyReport:
        """Find out whether all copies of a file are there, or of all files in a directory.

        With `read`, all copies are read and compared with their checksums.
        """
        return self._portal.call(lambda: self._wrapped.check(path, read=read))

    def disks(self, *, skip_down: bool = False) -> Disks:
        """Return how much space each node has for files.

        Raises Unavailable if one is down; with `skip_down`, only if all are.
        """
        return self._portal.call(lambda: self._wrapped.disks(skip_down=skip_down))

    def collect_garbage(self, *, once: bool = False) -> int:
        """Delete the objects that no file needs, whenever this client is elected, without an end.

        With `once`, delete what is garbage now, which takes a minute, and return the number of
        objects; 0 if another client is elected.

        Raises ConfigurationError if the store may be a copy (see `adopt`), and
        UnsupportedByEngine unless the files are in an object store.
        """
        return self._portal.call(lambda: self._wrapped.collect_garbage(once=once))

    def adopt(self) -> None:
        """Declare that this store owns its objects, after it or they were restored or moved.

        From now on, the objects that it does not need are deleted, even if another copy of the
        store needs them. Raises ConfigurationError if the objects are not in the client's place,
        and UnsupportedByEngine unless the files are in an object store.
        """
        self._portal.call(self._wrapped.adopt)

    def watch(self, path: str = "", *, timeout: float | None = None) -> Iterator[PathChange]:
        """Iterate over the changes of names directly in a directory, from the first loop on.

        A loop ends if nothing changes for `timeout` seconds; then another one goes on. Raises
        PathMissing once the directory is removed or moved, even if another one has its path by now.
        """
        return follow(self._portal, self._wrapped.watch(path, timeout=timeout))

    @contextmanager
    def transaction(self) -> Iterator[SyncFileTransaction]:
        """Publish several files in one step, also together with keys of the store.

        If the block raises an error, nothing of it is ever seen.
        """
        with entered(self._portal, self._wrapped.transaction()) as found:
            yield SyncFileTransaction(self._portal, found)
