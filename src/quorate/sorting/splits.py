"""Divides the input into runs that end between two rows, and the sorted runs into buckets."""

from __future__ import annotations

import os
import re
import stat
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from quorate.errors import InvalidRequest
from quorate.sorting.files.open_files import REMOTE, open_input, size_of_input
from quorate.sorting.formats import Columns, Csv, Format, Keyed, Lines, OrderedLines, Records, Text
from quorate.sorting.guessing.header import heading_of
from quorate.sorting.plan import Input, Plan, cost

BLOCK_BYTES: Final = 64 << 10
COUNTED_BYTES: Final = 1 << 20
NEWLINE: Final = b"\n"
RETURN: Final = b"\r"
QUOTE: Final = b'"'
FILE_BITS: Final = 40
"""For formats with columns, the bits of an offset above these are the number of the run's file."""


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """A range of bytes of a file, and an ending that is added to them.

    For files of columns, the offset is the number of a row group.
    """

    path: str
    offset: int
    size: int
    ending: bytes = b""


class Run(msgspec.Struct, frozen=True):
    """A part of the input that is sorted separately. `offset` is its position in the input."""

    pieces: tuple[Piece, ...]
    offset: int
    size: int


def input_of(path: str, kind: Format) -> Input:
    """Return the description of an input file. Raises InvalidRequest if it can't be read."""
    ending = heading = b""
    if path.startswith(REMOTE):
        size = size_of_input(path)
        if isinstance(kind, Text):
            heading = heading_of(path, kind)
            ending = _missing_newline(path, heading, size, kind)
        # Its name includes the version, so it needs no time.
        return Input(path, size - len(heading), 0, ending, len(heading))
    try:
        status = Path(path).stat()
        if stat.S_ISDIR(status.st_mode):
            raise InvalidRequest(f"{path} is a directory: specify its files, such as {path}/*")
        if not stat.S_ISREG(status.st_mode):
            raise InvalidRequest(f"{path} is not a regular file, and may never end")
        if isinstance(kind, Text):
            heading = heading_of(path, kind)
            ending = _missing_newline(path, heading, status.st_size, kind)
    except OSError as error:
        raise InvalidRequest(f"{path} can't be read: {error.strerror}") from error
    size = status.st_size - len(heading)
    return Input(os.path.realpath(path), size, status.st_mtime_ns, ending, len(heading))


def _missing_newline(path: str, heading: bytes, size: int, kind: Format) -> bytes:
    """Return the newline that is missing after the last row of a file, if any.

    It is that of the first row in a table, and after a byte order mark, which Windows writes. In
    other lines, a carriage return is text.
    """
    if size == len(heading):
        return b""
    is_plain = isinstance(kind, Lines | OrderedLines) and not heading
    with open_input(path) as file:
        first = b"" if is_plain else file.readline(BLOCK_BYTES)
        file.seek(-1, os.SEEK_END)
        if file.read() == NEWLINE:
            return b""
    return RETURN + NEWLINE if first.endswith(RETURN + NEWLINE) else NEWLINE


def runs_of(plan: Plan) -> Iterator[Run]:
    """Divide the input into runs. Small files can share a run.

    Raises InvalidRequest for a line that does not fit into a worker's memory.
    """
    pieces: list[Piece] = []
    offset = size = 0
    for piece in _pieces_of(plan):
        length = piece.size + len(piece.ending)
        if pieces and size + length > plan.run_size:
            yield Run(tuple(pieces), offset, size)
            # The size of keys and columns is not known before, so each run has its own file.
            offset += 1 << FILE_BITS if isinstance(plan.format, Keyed) else size
            pieces, size = [], 0
        pieces.append(piece)
        size += length
    if pieces:
        yield Run(tuple(pieces), offset, size)


def _pieces_of(plan: Plan) -> Iterator[Piece]:
    for each in plan.inputs:
        if isinstance(plan.format, Columns):
            yield from (Piece(each.path, *group) for group in enumerate(each.groups))
            continue
        taken = 0
        while taken < each.size:
            end = min(each.size, taken + plan.run_size)
            if not isinstance(plan.format, Records) and end < each.size:
                quoted = isinstance(plan.format, Csv) and plan.format.quotes is not False
                find = _end_of_row if quoted else _end_of_line
                found = find(each.path, each.begin + taken, each.begin + end, plan.budget // 2)
                end = found - each.begin
            ending = each.ending if end == each.size else b""
            yield Piece(each.path, each.begin + taken, end - taken, ending)
            taken = end


def _end_of_line(path: str, start: int, wanted: int, longest: int) -> int:
    """Return the last end of a line from `start` to `wanted`, or else the first one after it."""
    with open_input(path) as file:
        end = wanted
        while end > start:
            begin = max(start, end - BLOCK_BYTES)
            file.seek(begin)
            found = file.read(end - begin).rfind(NEWLINE)
            if found >= 0:
                return begin + found + 1
            end = begin
        end = wanted
        file.seek(end)
        while end - start <= longest:
            block = file.read(BLOCK_BYTES)
            found = block.find(NEWLINE)
            if found >= 0 or not block:
                return end + found + 1
            end += len(block)
    raise _too_long(path, start, longest)


def _end_of_row(path: str, start: int, wanted: int, longest: int) -> int:
    """Return the first end of a row from `wanted` on. Newlines between quotes don't count."""
    with open_input(path) as file:
        file.seek(start)
        inside = False
        for begin in range(start, wanted, COUNTED_BYTES):
            inside ^= bool(file.read(min(COUNTED_BYTES, wanted - begin)).count(QUOTE) % 2)
        end = wanted
        while end - start <= longest:
            block = file.read(BLOCK_BYTES)
            if not block:
                return end
            for found in re.finditer(rb'["\n]', block):
                if found[0] == QUOTE:
                    inside = not inside
                elif not inside:
                    return end + found.end()
            end += len(block)
    raise _too_long(path, start, longest)


def _too_long(path: str, start: int, longest: int) -> InvalidRequest:
    return InvalidRequest(
        f"the line at offset {start} of {path} has more than {longest:,} bytes: give the sort more "
        "memory"
    )


# The bounds of the buckets, chosen from samples of all sorted runs.
#
# A bound is a position in the order of (key, run, offset in the run). Equal keys are ordered by
# their position in the input. So several buckets can share one key, and the sort stays stable.

NO_RUN: Final = -1
"""The run of a bound that depends only on the key."""


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """The key of a row, or its beginning, and the position of the row in its sorted run."""

    key: bytes
    cut: bool
    offset: int
    row: int

    @property
    def order(self) -> tuple[bytes, bool]:
        """The sort order of samples. A key that was cut is greater than its beginning."""
        return self.key, self.cut


class SortedRun(msgspec.Struct, frozen=True, array_like=True):
    """A part of the file of runs.

    Either its rows are sorted, and the first one is among the samples. Or its rows are only divided
    into buckets: then `cuts` are the offsets in the run where all buckets but the first begin, and
    `costs` are the costs of the buckets' rows.
    """

    offset: int
    size: int
    rows: int
    samples: tuple[Sample, ...]
    cuts: tuple[int, ...] = ()
    costs: tuple[int, ...] = ()


class Bound(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The first row of a bucket. The run is NO_RUN if only the key decides."""

    key: bytes
    run: int
    offset: int


class Search(msgspec.Struct, frozen=True, array_like=True):
    """A search for a bound in a run: between `low` and `high`, before or after equal keys."""

    key: bytes
    behind_equals: bool
    low: int
    high: int


def choose_bounds(runs: Sequence[SortedRun], buckets: int, *, unique: bool) -> list[Bound]:
    """Return where each bucket but the first begins, so that all cost about the same.

    With `unique`, no two buckets share a key. For each run, a bucket can cost one distance between
    samples more than its share.
    """
    weighted: list[tuple[Bound, int]] = []
    for number, run in enumerate(runs):
        reached = [cost(sample.offset, sample.row) for sample in run.samples]
        reached.append(cost(run.size, run.rows))
        for place, sample in enumerate(run.samples):
            where = (NO_RUN, 0) if sample.cut or unique else (number, sample.offset)
            weighted.append((Bound(sample.key, *where), reached[place + 1] - reached[place]))
    weighted.sort()
    total = sum(weight for _, weight in weighted)
    bounds: list[Bound] = []
    passed = 0
    for bound, weight in weighted:
        if passed * buckets >= total * (len(bounds) + 1) and bound not in bounds[-1:]:
            bounds.append(bound)
        passed += weight
    return bounds


def search_for(bound: Bound, number: int, run: SortedRun) -> Search:
    """Return between which samples of a run a bound lies."""
    if number == bound.run:
        return Search(bound.key, behind_equals=False, low=bound.offset, high=bound.offset)
    # Rows of earlier runs come before equal rows of later runs.
    behind = number < bound.run
    find = bisect_right if behind else bisect_left
    place = find(run.samples, (bound.key, False), key=lambda sample: sample.order)
    if not place:
        return Search(bound.key, behind, 0, 0)
    high = run.samples[place].offset if place < len(run.samples) else run.size
    return Search(bound.key, behind, run.samples[place - 1].offset, high)
