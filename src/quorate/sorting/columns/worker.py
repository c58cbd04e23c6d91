"""Does the tasks of a worker for formats with columns.

Sorted runs are stored in frames (see `spill`), not as plain bytes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from quorate.platforms.memory import peak_bytes
from quorate.sorting.columns.files import Writer, files_of
from quorate.sorting.columns.hashes import hashes_of_rows
from quorate.sorting.columns.legacy import conform
from quorate.sorting.columns.old_times import needs_microseconds
from quorate.sorting.columns.output_schema import TemplateWriter, template_of
from quorate.sorting.columns.packed_rows import LayoutMismatchError, Packer, Tallied, whole_schema
from quorate.sorting.columns.reader import plain_schema, read_runs, release_memory
from quorate.sorting.columns.shuffle import choose_bounds, sample_run, shuffle_groups
from quorate.sorting.columns.spill import FRAME_BYTES, Frames, FrameWriter, address_of, row_at
from quorate.sorting.columns.tables import ColumnTable, sorted_tables
from quorate.sorting.formats import Columns, FileFault, Keyed, TextColumns
from quorate.sorting.guessing.column_names import resolved_keys
from quorate.sorting.plan import KEY_BYTES_MAX
from quorate.sorting.rows.key_encoding import UnsortableError, encode
from quorate.sorting.rows.strings import strings_of
from quorate.sorting.rows.tables import (
    Deduplicator,
    OutputCheck,
    bucket_sorted,
    position_of,
)
from quorate.sorting.rows.text_columns import SCHEMA, TextWriter
from quorate.sorting.splits import FILE_BITS, Sample, Search, SortedRun
from quorate.sorting.workers.tasks import (
    Answer,
    ChooseBounds,
    Join,
    Joined,
    Reason,
    RunSearched,
    RunSorted,
    SampleRun,
    SearchRun,
    Segment,
    SortBucket,
    SortRun,
    Survey,
    Surveyed,
    Tally,
    TaskFailed,
)

GROUP_BYTES: Final = 32 << 20
"""The size of the row groups in an output, in memory."""
ColumnTask = Survey | SampleRun | ChooseBounds | SortRun | SearchRun | SortBucket | Join


def do(task: ColumnTask, budget: int) -> Answer:
    """Do one task. Raises FileFault for an input that can't be sorted, and OSError."""
    try:
        return _dispatch(task, budget)
    except pa.ArrowInvalid as error:
        # An invalid input raises FileFault, so this file was written by the sort.
        return TaskFailed(Reason.DAMAGED, f"a sorted run is damaged: {error}")


def _dispatch(task: ColumnTask, budget: int) -> Answer:
    kind = task.format
    assert isinstance(kind, Keyed), "other formats are sorted as bytes"
    if isinstance(task, SearchRun):
        return search_run(kind, task)
    if isinstance(task, SortBucket):
        return _sort_bucket(task, budget)
    assert isinstance(kind, Columns), "`Worker` does the other tasks for text"
    answer: Answer
    if isinstance(task, Survey):
        answer = _surveyed(kind, task.paths)
    elif isinstance(task, SampleRun):
        answer = sample_run(kind, task)
    elif isinstance(task, ChooseBounds):
        answer = choose_bounds(kind, task)
    elif isinstance(task, SortRun):
        answer = (shuffle_groups if task.bounds else sort_groups)(kind, task, budget)
    else:
        for part in task.parts if task.template else ():
            conform(files_of(kind), part, task.template)
        ends = files_of(kind).join(task.parts, task.output_path)
        answer = Joined(task.number, (0, *ends))
    return answer


def _surveyed(kind: Columns, paths: Sequence[str]) -> Surveyed:
    groups, microseconds = survey(kind, paths), needs_microseconds(kind, paths)
    files = files_of(msgspec.structs.replace(kind, microseconds=True) if microseconds else kind)
    return Surveyed(groups, microseconds, template_of(files, paths), column_names(kind, paths))


def column_names(kind: Columns, paths: Sequence[str]) -> tuple[str, ...]:
    """Return the names of the columns of files that `survey` has accepted."""
    return tuple(files_of(kind).schema(paths[0]).names) if paths else ()


def survey(kind: Columns, paths: Sequence[str]) -> tuple[tuple[int, ...], ...]:
    """Return the size of each row group of each file, in bytes.

    Raises FileFault unless all files have the same columns, and the keys can be sorted.
    """
    files = files_of(kind)
    groups: list[tuple[int, ...]] = []
    expected: pa.Schema | None = None
    for path in paths:
        try:
            schema = plain_schema(files.schema(path))
            # A file without rows gets one empty group, so that its run stores the columns.
            groups.append(files.groups(path) or (0,))
        except (pa.ArrowInvalid, OSError) as error:
            name = type(kind).__name__
            raise FileFault(f"{path} can't be read as a file of type {name}: {error}") from error
        if expected is None:
            expected = schema
            _check_types(kind, path, schema)
        elif not schema.equals(expected):
            raise FileFault(_difference(path, schema, paths[0], expected))
    return tuple(groups)


def _check_types(kind: Columns, path: str, schema: pa.Schema) -> None:
    """Raise FileFault unless the keys have an order, and all columns can be hashed."""
    names = schema.names
    for key in resolved_keys(kind.keys, names):
        if names.count(key.column) != 1:
            raise FileFault(
                f"{path} has {names.count(key.column) or 'no'} columns named {key.column}: its "
                f"columns are {', '.join(names)}"
            )
        try:
            encode([pa.array([], schema.field(key.column).type)], [key])
        except UnsortableError as error:
            raise FileFault(f"{path}: {key.column} is a {error}, which can't be sorted") from error
    for field in schema:
        try:
            nothing = pa.record_batch([pa.array([], field.type)], [field.name])
            hashes_of_rows(nothing.take(pa.array([], pa.int64())))
        except (ValueError, NotImplementedError) as error:
            raise FileFault(f"{path}: rows with a {field.type} can't be sorted") from error
        if "dictionary" in str(field.type):
            raise FileFault(
                f"{path}: {field.name} has a dictionary inside a {field.type}, which can't be "
                "sorted"
            )


def _difference(path: str, schema: pa.Schema, first: str, expected: pa.Schema) -> str:
    for one, other in zip(schema, expected, strict=False):
        if (one.name, one.type) != (other.name, other.type):
            return (
                f"{path} has a column {one.name} of {one.type} where {first} has {other.name} of "
                f"{other.type}: all files must have the same columns"
            )
    return (
        f"{path} has {len(schema)} columns, but {first} has {len(expected)}: all files must have "
        "the same columns"
    )


def sort_groups(kind: Columns, task: SortRun, budget: int) -> RunSorted:
    """Sort row groups into frames, as one run or as several that fit into the memory budget."""
    pieces = task.run.pieces
    schema = plain_schema(files_of(kind).schema(pieces[0].path))
    packer = Packer(schema)
    try:
        return sort_rows(kind, task, schema, map(packer.pack, read_runs(kind, pieces, budget)))
    except LayoutMismatchError:
        return sort_rows(kind, task, schema, map(packer.plain, read_runs(kind, pieces, budget)))


def sort_text(kind: TextColumns, task: SortRun, batches: Iterator[pa.RecordBatch]) -> RunSorted:
    """Sort rows of text into frames. Each batch becomes a run."""
    runs = (([batch], ColumnTable(kind, batch).tally()) for batch in batches)
    return sort_rows(kind, task, SCHEMA, runs)


def sort_rows(kind: Keyed, task: SortRun, schema: pa.Schema, runs: Iterator[Tallied]) -> RunSorted:
    """Sort rows into frames. Each list of batches becomes a run, and is emptied."""
    tally = Tally()
    distinct = Deduplicator()
    done: list[SortedRun] = []
    first = next(runs, None)
    schema = first[0][0].schema if first else schema
    with FrameWriter(f"{task.runs_path}.{task.number}", schema) as target:
        for batches, found in chain([first], runs) if first else ():
            tally += found
            tables = sorted_tables(kind, batches, FRAME_BYTES * 7 // 8)
            tables = distinct.filter(tables) if task.unique else tables
            done.append(_write_run(target, tables, task))
    return RunSorted(task.number, tally, tuple(done), peak_bytes(), distinct.left_out)


def _write_run(target: FrameWriter, tables: Iterator[ColumnTable], task: SortRun) -> SortedRun:
    """Write sorted rows, with samples from the beginning and the middle of each frame."""
    begin = target.size
    samples: list[Sample] = []
    rows = 0
    wanted = max(1, task.samples * FRAME_BYTES // max(1, task.run.size))
    for table in tables:
        address = target.size - begin
        target.write(table.batch)
        # If the rows take several frames, only the address of the first one is known.
        several = target.size - begin - address > FRAME_BYTES
        step = len(table) if several else -(-len(table) // wanted)
        chosen = np.arange(0, len(table), step)
        keys: list[bytes] = table.chosen(chosen).encoded().to_pylist()
        for row, key in zip(chosen.tolist(), keys, strict=True):
            place = address + address_of(row, len(table))
            samples.append(Sample(key[:KEY_BYTES_MAX], len(key) > KEY_BYTES_MAX, place, rows + row))
        rows += len(table)
    return SortedRun(task.run.offset + begin, target.size - begin, rows, tuple(samples))


def search_run(kind: Keyed, task: SearchRun) -> RunSearched:
    """Return where each bound lies in a run, in bytes from the run's beginning."""
    frames, begin = _frames_at(task.runs_path, task.run_offset)
    found = [_search(kind, frames, begin, search) for search in task.searches]
    return RunSearched(task.number, tuple(found))


def _search(kind: Keyed, frames: Frames, begin: int, search: Search) -> int:
    if search.low == search.high:
        return search.low
    low, high = begin + search.low, begin + search.high
    # Read whole frames: the address of a row depends on the number of rows in its frame.
    for address, batch in frames.rows(low - low % FRAME_BYTES, high + -high % FRAME_BYTES):
        first, last = row_at(low - address, len(batch)), row_at(high - address, len(batch))
        keys = ColumnTable(kind, batch[first:last]).encoded()
        row = first + position_of(strings_of([keys]), search)
        if row < last:
            return address + address_of(row, len(batch)) - begin
    return search.high


def _sort_bucket(task: SortBucket, budget: int) -> Answer:
    batches = read_segments(task.places)
    assert isinstance(task.format, Keyed), "other formats are sorted as bytes"
    release_memory(task.format, budget, sum(batch.nbytes for batch in batches))
    writer = _writer(task, batches)
    check = OutputCheck()
    distinct = Deduplicator()
    size = GROUP_BYTES if isinstance(task.format, Columns) else FRAME_BYTES
    tables = sorted_tables(task.format, batches, size)
    with closing(writer):
        for table in distinct.filter(tables) if task.unique else tables:
            if not check.add(table):
                return TaskFailed(Reason.DAMAGED, f"bucket {task.number} is not in order")
            writer.write_batch(table.rows)
    return bucket_sorted(task.number, check, distinct.left_out)


def _writer(task: SortBucket, batches: list[pa.RecordBatch]) -> Writer:
    if not isinstance(task.format, Columns):
        return TextWriter(task.output_path)
    if task.template:
        return TemplateWriter(files_of(task.format), task.output_path, task.template)
    schema = whole_schema(batches[0].schema if batches else schema_of_runs(task.runs_path))
    return files_of(task.format).writer(task.output_path, schema)


def read_segments(places: Iterable[tuple[str, Segment]]) -> list[pa.RecordBatch]:
    """Return the rows of a bucket from all runs."""
    batches: list[pa.RecordBatch] = []
    for path, segment in places:
        frames, begin = _frames_at(path, segment.offset)
        batches += (batch for _, batch in frames.rows(begin, begin + segment.size))
    return batches


def schema_of_runs(runs_path: str) -> pa.Schema:
    """Return the columns of the runs, also if there are no rows."""
    return Frames(f"{runs_path}.0").schema


def _frames_at(runs_path: str, address: int) -> tuple[Frames, int]:
    """Return the file that contains an address, and the address in this file."""
    number = address >> FILE_BITS
    return Frames(f"{runs_path}.{number}"), address - (number << FILE_BITS)
