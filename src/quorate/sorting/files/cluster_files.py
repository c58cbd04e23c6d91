"""Files of the cluster that sorts: its nodes read and write them without the caller's help.

An input has the name `files://VERSION/PATH`, so that all machines read the same version. The nodes
write the buckets of an output as files in a directory beside it. At the end these are joined, which
leaves their bytes where they are.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Final, Self

from quorate.errors import FileChanged, QuorateError
from quorate.sorting.engine import Cluster
from quorate.sorting.files.file_systems import make_directory, path_and_version, remove_directory
from quorate.sorting.files.open_files import REMOTE, remote_inputs
from quorate.sorting.files.workspace import MANIFEST, Destination

if TYPE_CHECKING:
    from quorate.client import Client
    from quorate.client.generated.sync_files import SyncFileReader, SyncFiles, SyncFileWriter

ADDRESS: Final = "quorate://"
"""How the addresses of files begin for callers."""


class ClusterFile:
    """One version of a file. Several threads may read it."""

    def __init__(self, files: SyncFiles, name: str) -> None:
        version, _, self._path = name.removeprefix(REMOTE).partition("/")
        self._files = files
        self._version = int(version)
        self._reader = self._open()
        self.size: int = self._reader.info.size

    def read(self, start: int, end: int) -> bytes:
        """Return a range of the bytes. Raises FileChanged if the file was replaced long ago."""
        try:
            return self._reader.read(start, end)
        except QuorateError:
            # Its copies may have moved to other nodes.
            self._reader = self._open()
            return self._reader.read(start, end)

    def _open(self) -> SyncFileReader:
        reader = self._files.reader(self._path)
        if reader.info.version != self._version:
            raise FileChanged(f"{ADDRESS}{self._path} was changed while it was sorted")
        return reader


class ClusterFiles:
    """The files of a cluster that this process reads, by their names in the sort."""

    def __init__(self, files: SyncFiles) -> None:
        self._files = files
        self._open: dict[str, ClusterFile] = {}
        self._opening = threading.Lock()

    def find(self, name: str) -> ClusterFile:
        """Return a file. Raises the errors of `ClusterFile.read`."""
        with self._opening:
            if name not in self._open:
                self._open[name] = ClusterFile(self._files, name)
            return self._open[name]


class ClusterOutput(Destination):
    """An output on the cluster. `path` is that of the file."""

    def __init__(self, files: SyncFiles, path: str) -> None:
        self._files = files
        self._path = path
        self._directory = directory_of_parts(path)

    def begin(self, heading: bytes) -> None:
        """Delete what an earlier sort left, and write what comes before the first row."""
        self.delete()
        with self._files.writer(f"{self._directory}/{0:08}", part=True) as writer:
            writer.write(heading)

    def part_path(self, bucket: int) -> str:
        """Return the name under which a node writes a bucket."""
        return f"{REMOTE}{self._directory}/{bucket + 1:08}"

    def sizes(self) -> list[int]:
        """Return the size of the heading, and then of each bucket."""
        return [info.size for info in self._files.list(self._directory)]

    def publish(self, manifest: bytes) -> None:
        """Let the output appear."""
        parts = [info.path for info in self._files.list(self._directory)]
        beside = f"{self._path}{MANIFEST}"
        # There must never be a manifest next to another output than its own.
        if self._files.exists(beside):
            self._files.remove(beside, for_good=True)
        self._files.join(parts, self._path)
        self._files.write(beside, manifest)
        self.delete()

    def delete(self) -> None:
        """Delete the buckets."""
        if self._files.exists(self._directory):
            self._files.remove(self._directory, recursive=True, for_good=True)


def directory_of_parts(path: str) -> str:
    """Return the directory beside an output where its buckets are until the end."""
    above, slash, name = path.rpartition("/")
    return f"{above}{slash}.{name}.sorting"


class BucketFiles:
    """The buckets that one node writes to the cluster."""

    def __init__(self, files: SyncFiles) -> None:
        self._files = files
        self._writers: dict[str, SyncFileWriter] = {}

    def write(self, name: str, offset: int, data: memoryview) -> bool:
        """Write bytes after the earlier ones, or again from the beginning."""
        if not offset:
            self.give_up(name)
            self._writers[name] = self._files.writer(name.removeprefix(REMOTE), part=True)
        self._writers[name].write(bytes(data))
        return True

    def publish(self, name: str) -> None:
        """Let a bucket appear, also an empty one."""
        writer = self._writers.pop(name, None)
        (writer or self._files.writer(name.removeprefix(REMOTE), part=True)).publish()

    def give_up(self, name: str) -> None:
        """Forget what was written of a bucket."""
        if name in self._writers:
            self._writers.pop(name).give_up()


class SortedFiles:
    """Finds out which files of a sort are on the cluster that sorts. Use it in a `with`."""

    def __init__(self, cluster: Cluster | None) -> None:
        self._cluster = cluster
        self._client: Client | None = None
        self._names: list[str] = []

    def __enter__(self) -> Self:
        """Do nothing: the first file opens the client."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the client."""
        for name in self._names:
            del remote_inputs[name]
        if self._client is not None:
            self._client.close()

    def name_of(self, address: str) -> str | None:
        """Return the name of an input for all machines of the sort, if its nodes can read it."""
        if self._cluster is None or not address.startswith(ADDRESS):
            return None
        path, version = path_and_version(address)
        try:
            files = self._files_of(self._cluster)
            if files.info(path).version != version:
                # The address means another cluster.
                return None
            name = f"{REMOTE}{version}/{path}"
            remote_inputs[name] = ClusterFile(files, name)
        except QuorateError:
            return None
        self._names.append(name)
        return name

    def output_of(self, address: str) -> ClusterOutput | None:
        """Return an output that the nodes can write to, or None."""
        if self._cluster is None or not address.startswith(ADDRESS):
            return None
        path, made = make_directory(address, directory_of_parts)
        try:
            files = self._files_of(self._cluster)
            is_here = files.info(directory_of_parts(path)).version == made
            from quorate.files.client.files import PathKind

            directory = PathKind.DIRECTORY
            if is_here and not (files.exists(path) and files.info(path).kind is directory):
                return ClusterOutput(files, path)
        except QuorateError:
            pass  # the address means another cluster
        remove_directory(directory_of_parts(address))
        return None

    def _files_of(self, cluster: Cluster) -> SyncFiles:
        if self._client is None:
            # Most sorts have no file on a cluster, and start sooner without the client.
            from quorate.client import Client

            self._client = Client(cluster.url, tls=cluster.tls, credentials=cluster.credentials)
        return self._client.files
