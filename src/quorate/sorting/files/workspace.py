"""The directory next to the output in which a sort keeps its files until it is done.

Laws: the output gets its name only when it is complete and on disk. Only the process that holds the
lock on the directory may delete files in it.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
import stat
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import msgspec

from quorate.errors import ConfigurationError, DiskFull, SortFailed
from quorate.platforms.file_locks import open_locked
from quorate.platforms.files import allocate, opened, punch_hole
from quorate.platforms.machine import boot_id
from quorate.platforms.syncs import sync_path
from quorate.sorting.formats import (
    Arrow,
    Csv,
    Format,
    JsonLines,
    Keyed,
    Lines,
    OrderedLines,
    Parquet,
    Records,
)
from quorate.sorting.plan import Input, Plan
from quorate.sorting.workers.tasks import BoundsChosen, BucketSorted, Division, RunSorted, Segment

FILE_MODE: Final = 0o666
"""The caller's umask is applied to this."""
Entry = BoundsChosen | RunSorted | Division | BucketSorted
SUFFIXES: Final[dict[type[Format], str]] = {
    Records: ".dat",
    Lines: ".txt",
    OrderedLines: ".txt",
    Csv: ".csv",
    JsonLines: ".jsonl",
    Parquet: ".parquet",
    Arrow: ".arrow",
}
UNPACKED: Final = "unpacked-"
MANIFEST: Final = ".manifest.json"
"""The suffix that a manifest's name adds to the name of its output."""


class _StoredPlan(msgspec.Struct, frozen=True):
    """The plan to which the files in a directory belong, and the boot ID of the machine."""

    plan: Plan
    boot: str


class Destination(Protocol):
    """An output that is not on this machine, and gets its buckets from others."""

    def begin(self, heading: bytes) -> None:
        """Begin a new output with the bytes before its first row."""

    def part_path(self, bucket: int) -> str:
        """Return where a bucket has to be written."""

    def sizes(self) -> list[int]:
        """Return the size of the heading, and then of each bucket."""

    def publish(self, manifest: bytes) -> None:
        """Let the output appear, and its manifest."""

    def delete(self) -> None:
        """Delete what was not published."""


class Workspace:
    """Stores the runs, the unfinished output, and a journal of the tasks that are done."""

    def __init__(self, output: str, files: int = 1) -> None:
        # Replace the target of a link, not the link.
        self.output = Path(os.path.realpath(output))
        if files == 1 and self.output.is_dir():
            raise ConfigurationError(f"the output {output} is a directory: specify a file")
        if files > 1 and self.output.exists():
            raise ConfigurationError(
                f"{output} already exists: specify a new directory for {files} files"
            )
        self._directory = self.output.with_name(f".{self.output.name}.sorting")
        self.runs_path = str(self._directory / "runs")
        self.output_path = str(self._directory / "output")
        self.remote_state_path = self._directory / "elsewhere"
        """State of engines with remote workers. It survives `clear`, to find their old data."""
        self._plan_path = self._directory / "plan"
        self._journal_path = self._directory / "journal"
        self._lock = self._lock_directory()
        self.destination: Destination | None = None
        """Where the output is made, if not here."""

    def _lock_directory(self) -> int:
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise ConfigurationError(f"no output can be written there: {error}") from error
        try:
            return open_locked(self._directory, os.O_RDONLY)
        except BlockingIOError:
            raise ConfigurationError(
                f"another sort is writing {self.output}: wait for it, or choose another output"
            ) from None

    def clear(self) -> None:
        """Delete the files of an earlier sort."""
        self._delete(path for path in self._directory.iterdir() if path != self.remote_state_path)

    def unpacked_path(self, packed: Input) -> str:
        """Return the path for the plain copy of a compressed or remote input."""
        name = hashlib.sha256(msgspec.json.encode(packed)).hexdigest()
        return str(self._directory / f"{UNPACKED}{name[:32]}")

    def stream_path(self, number: int) -> str:
        """Return the path for the content of an input that is a pipe or a device."""
        return str(self._directory / f"{UNPACKED}stream-{number}")

    def file_name(self, number: int, plan: Plan) -> str:
        """Return the name of an output file in its directory, or "" if there is only one file."""
        return f"part-{number:05}{SUFFIXES[type(plan.format)]}" if plan.files > 1 else ""

    def output_size(self, places: Sequence[tuple[str, int, int]]) -> int:
        """Return the size of the output, in bytes. `places` are those of its buckets."""
        if self.destination is not None and places:
            return places[-1][2]
        return sum(path.stat().st_size for path in self._output_files())

    def _output_files(self) -> list[Path]:
        path = Path(self.output_path)
        return list(path.iterdir()) if path.is_dir() else [path]

    def _delete(self, paths: Iterable[Path]) -> None:
        for path in paths:
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()

    def part_path(self, number: int) -> str:
        """Return the path of a bucket that gets its own file."""
        if self.destination is not None:
            return self.destination.part_path(number)
        return f"{self.output_path}.{number}"

    def resume(self, plan: Plan) -> list[Entry]:
        """Return what an earlier sort with the same plan has done, or an empty list.

        Work from before the last boot does not count: some of it may not have reached the disk.
        """
        try:
            begun = msgspec.json.decode(self._plan_path.read_bytes(), type=_StoredPlan)
            # A sort that was interrupted by the end of `publish` has already deleted its runs.
            if begun != _StoredPlan(plan, boot_id()) or not Path(self.runs_path).exists():
                return []
            return list(self._journal())
        except FileNotFoundError, msgspec.DecodeError:
            return []

    def begin(self, plan: Plan, runs_size: int) -> None:
        """Reserve disk space for a new sort. Raises DiskFull if there is not enough.

        `runs_size` is the size of the sorted runs that are stored on this machine, in bytes.
        """
        self._delete(
            path
            for path in self._directory.iterdir()
            if path != self.remote_state_path and not path.name.startswith(UNPACKED)
        )
        needed = runs_size if self.destination else plan.size + runs_size
        free = shutil.disk_usage(self._directory).free
        if needed > free:
            raise DiskFull(
                f"sorting {plan.size:,} bytes needs {needed:,} on the disk of {self.output}, "
                f"which has only {free:,} left: free some space, or write the output elsewhere"
            )
        by_bytes = not isinstance(plan.format, Keyed)
        _reserve(self.runs_path, runs_size if by_bytes else 0)
        if self.destination is not None:
            self.destination.begin(plan.heading)
        elif plan.in_place:
            _reserve(self.output_path, len(plan.heading) + plan.size)
            with Path(self.output_path).open("r+b") as file:
                file.write(plan.heading)
        elif plan.files > 1:
            Path(self.output_path).mkdir()
        self._plan_path.write_bytes(msgspec.json.encode(_StoredPlan(plan, boot_id())))

    def note(self, entry: Entry) -> None:
        """Add a finished task to the journal."""
        with self._journal_path.open("ab") as file:
            file.write(msgspec.json.encode(entry) + b"\n")

    def release(self, segments: Iterable[Segment]) -> None:
        """Free the disk space and memory of sorted runs whose rows are written.

        Data that has not reached the disk is then never written: on a busy disk, this saves a
        third.
        """
        with opened(self.runs_path, os.O_WRONLY) as descriptor:
            for segment in segments:
                # On file systems without this feature, the file keeps its size until the end.
                punch_hole(descriptor, segment.offset, segment.size)

    def forget_runs(self) -> None:
        """Delete the sorted runs that have their own files."""
        runs = self._directory.glob(f"{Path(self.runs_path).name}.*")
        # Freeing the memory of large files that are not on disk yet takes a while.
        with ThreadPoolExecutor() as threads:
            list(threads.map(Path.unlink, runs))

    def publish(self, manifest: bytes) -> None:
        """Give the output and its manifest their names, once both are on disk."""
        # Delete the runs first: otherwise the system may still write them to the disk.
        Path(self.runs_path).unlink()
        if self.destination is not None:
            self.destination.publish(manifest)
            return
        manifest_path = manifest_of(self.output)
        written = self._directory / "manifest"
        written.write_bytes(manifest)
        for path in (*self._output_files(), Path(self.output_path), written):
            sync_path(path)
        if self.output.is_file():
            replaced = self.output.stat()
            _inherit_access(Path(self.output_path), replaced, 0o777)
            # The manifest shows keys, so it is as private as the rows.
            _inherit_access(written, replaced, FILE_MODE)
        # There must never be a manifest next to another output than its own.
        manifest_path.unlink(missing_ok=True)
        # This fails if another program has made a directory with this name and put files in it.
        Path(self.output_path).replace(self.output)
        written.replace(manifest_path)
        sync_path(self.output.parent)

    def delete(self) -> None:
        """Delete all files that were not published."""
        if self.destination is not None:
            self.destination.delete()
        shutil.rmtree(self._directory, ignore_errors=True)

    def close(self) -> None:
        """Release the lock on the directory."""
        os.close(self._lock)

    def _journal(self) -> Iterator[Entry]:
        decoder = msgspec.json.Decoder(Entry)
        for line in self._journal_path.read_bytes().splitlines(keepends=True):
            # The last line is incomplete if the process ended while it wrote.
            if line.endswith(b"\n"):
                yield decoder.decode(line)


def manifest_of(output: Path) -> Path:
    """Return the path of an output's manifest."""
    return output.with_name(f"{output.name}{MANIFEST}")


def storage_error(error: OSError) -> DiskFull | SortFailed:
    """Return the exception for an error of the operating system."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return DiskFull(
            f"the disk is full: {error}; free some space, or write the output elsewhere"
        )
    return SortFailed(f"the sort failed: {error}")


def _inherit_access(path: Path, replaced: os.stat_result, bits: int) -> None:
    """Give a file the owner, the group and these mode bits of the one that it replaces."""
    mode = stat.S_IMODE(replaced.st_mode) & bits
    with suppress(OSError):
        os.chown(path, -1, replaced.st_gid)
    if path.stat().st_gid != replaced.st_gid:
        # Another group gets no more than everybody had.
        mode &= ~stat.S_IRWXG | (mode & stat.S_IRWXO) << 3
    with suppress(OSError):  # not every file system has modes, and only root gives files away
        path.chmod(mode)
        os.chown(path, replaced.st_uid, -1)


def _reserve(path: str, size: int) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE)
    try:
        allocate(descriptor, size)
    except OSError as error:
        raise storage_error(error) from error
    finally:
        os.close(descriptor)
