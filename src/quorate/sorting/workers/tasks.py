"""The tasks that workers do in a sort, and their answers.

Invariant: a task says which bytes it reads and which it writes. So it is idempotent.
"""

from __future__ import annotations

import enum
import errno
from collections.abc import Iterator
from itertools import repeat
from typing import Self

import msgspec

from quorate.sorting.formats import Format
from quorate.sorting.splits import Run, Search, SortedRun


class Segment(msgspec.Struct, frozen=True, array_like=True):
    """A range of bytes in the file of runs."""

    offset: int
    size: int


class Unpack(msgspec.Struct, frozen=True, tag=True):
    """Make a local, plain copy of a compressed or remote file, with the time of the original.

    If the text has an `encoding`, the copy is in UTF-8. If `returns`, lines end with a carriage
    return alone, which becomes a newline.
    """

    path: str
    codec: str | None
    target: str
    modified_ns: int
    encoding: str | None = None
    returns: bool = False


class Survey(msgspec.Struct, frozen=True, tag=True):
    """Find the row groups of files of columns, and check that all have the same columns."""

    format: Format
    paths: tuple[str, ...]


class Division(msgspec.Struct, frozen=True, tag=True):
    """The segments of the runs that belong to each bucket."""

    buckets: tuple[tuple[Segment, ...], ...]

    @property
    def sizes(self) -> list[int]:
        """The size of each bucket, in bytes."""
        return [sum(segment.size for segment in segments) for segments in self.buckets]


class SampleRun(msgspec.Struct, frozen=True, tag=True):
    """Read about `samples` keys of a run of columns."""

    format: Format
    number: int
    run: Run
    samples: int


class ChooseBounds(msgspec.Struct, frozen=True, tag=True):
    """Choose where the buckets begin, from the samples of all runs."""

    format: Format
    samples: tuple[bytes, ...]
    buckets: int
    unique: bool


class SortRun(msgspec.Struct, frozen=True, tag=True):
    """Sort a run of the input, and write it at its offset in the file of runs.

    With `bounds`, the rows are only divided into buckets, and not sorted.
    """

    format: Format
    number: int
    run: Run
    runs_path: str
    samples: int
    unique: bool
    bounds: bytes = b""


class SearchRun(msgspec.Struct, frozen=True, tag=True):
    """Find where the buckets begin in a sorted run."""

    format: Format
    number: int
    run_offset: int
    runs_path: str
    searches: tuple[Search, ...]


class SortBucket(msgspec.Struct, frozen=True, tag=True):
    """Read a bucket from all runs, sort it, and write it at its offset in a file.

    Without an offset, the bucket gets its own file. If each run has its own file, `sources` are the
    files of the segments, and `runs_path` is the file of the first run.
    """

    format: Format
    number: int
    segments: tuple[Segment, ...]
    runs_path: str
    output_path: str
    output_offset: int | None
    unique: bool
    sources: tuple[str, ...] = ()
    template: bytes = b""
    """That of the `Plan`. Nodes of older releases skip it, and `Join` makes up for that."""

    @property
    def places(self) -> Iterator[tuple[str, Segment]]:
        """Each segment with its file."""
        return zip(self.sources or repeat(self.runs_path), self.segments, strict=False)


class Join(msgspec.Struct, frozen=True, tag=True):
    """Join the files of several buckets into one."""

    format: Format
    number: int
    parts: tuple[str, ...]
    output_path: str
    heading: bytes
    template: bytes = b""


Task = Unpack | Survey | SampleRun | ChooseBounds | SortRun | SearchRun | SortBucket | Join


class Assignment(msgspec.Struct, frozen=True, array_like=True):
    """A task for a worker, and the memory that its rows may take, in bytes."""

    budget: int
    task: Task


class Tally(msgspec.Struct, frozen=True):
    """The number of rows and the sum of their hashes, which do not depend on the order.

    `keys` is a separate sum for keys that are stored next to the rows.
    """

    rows: int = 0
    checksum: int = 0
    keys: int = 0

    def __add__(self, other: Tally) -> Tally:
        return Tally(
            self.rows + other.rows,
            (self.checksum + other.checksum) % (1 << 64),
            (self.keys + other.keys) % (1 << 64),
        )


class Unpacked(msgspec.Struct, frozen=True, tag=True):
    """The plain copy is written."""


class Surveyed(msgspec.Struct, frozen=True, tag=True):
    """The size of each row group of each file, in bytes.

    `microseconds` is that of `Parquet`, and `template` that of the `Plan`. `columns` has the names
    of the columns.
    """

    groups: tuple[tuple[int, ...], ...]
    microseconds: bool = False
    template: bytes = b""
    columns: tuple[str, ...] = ()


class RunSampled(msgspec.Struct, frozen=True, tag=True):
    """The number of rows in a run, and some of its keys. There are none if the keys are long."""

    number: int
    rows: int
    samples: bytes


class BoundsChosen(msgspec.Struct, frozen=True, tag=True):
    """Where the buckets begin. Empty if this can only be decided after all runs are sorted."""

    bounds: bytes


class RunSorted(msgspec.Struct, frozen=True, tag=True):
    """A run is sorted. A run with many short rows is divided into several.

    `tally` is that of the rows that were read, `left_out` that of the duplicates.
    """

    number: int
    tally: Tally
    runs: tuple[SortedRun, ...]
    peak_memory: int
    left_out: Tally = Tally()


class RunSearched(msgspec.Struct, frozen=True, tag=True):
    """Where the buckets begin in a run, in bytes from its beginning."""

    number: int
    offsets: tuple[int, ...]


class BucketSorted(msgspec.Struct, frozen=True, tag=True):
    """A bucket is written. `tally` is that of the written rows, which are in order.

    `left_out` is the tally of the duplicates.
    """

    number: int
    tally: Tally
    first_key: bytes
    last_key: bytes
    peak_memory: int
    left_out: Tally = Tally()


class Joined(msgspec.Struct, frozen=True, tag=True):
    """A file is complete. `offsets` are where each part begins, and where the last one ends."""

    number: int
    offsets: tuple[int, ...]


class Reason(enum.StrEnum):
    """Why a task fails on every worker."""

    DISK_FULL = "disk full"
    INPUT = "input"
    DAMAGED = "damaged"
    FILES = "files"
    LOST = "lost"
    """Another machine with needed data does not answer. The message is its address."""


class TaskFailed(msgspec.Struct, frozen=True, tag=True):
    """The task failed, and would fail again."""

    reason: Reason
    message: str

    @classmethod
    def by(cls, error: OSError) -> Self:
        """Return the answer for an error of the operating system."""
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        return cls(Reason.DISK_FULL if full else Reason.FILES, str(error))


Answer = (
    Unpacked
    | Surveyed
    | RunSampled
    | BoundsChosen
    | RunSorted
    | RunSearched
    | BucketSorted
    | Joined
    | TaskFailed
)
