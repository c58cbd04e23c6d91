"""Divides the rows of a run into buckets, before anything is sorted.

A few keys of each row group decide where the buckets should begin. So a run need not be sorted: the
rows of each bucket only have to lie together. A bound is a row. Rows with the same key are ordered
by their position in the input, unless keys must be unique.

The runs are sorted after all if a bucket would not fit into memory. Keys of Parquet and Arrow are
compared 8 bytes at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import pairwise
from typing import Final

import numpy as np
import pyarrow as pa
from pyarrow import ipc

from quorate.platforms.memory import peak_bytes
from quorate.sorting.columns.files import files_of
from quorate.sorting.columns.packed_rows import LayoutMismatchError, Packer, Tallied, joined
from quorate.sorting.columns.reader import (
    damaged,
    plain_column,
    plain_rows,
    plain_schema,
    read_runs,
)
from quorate.sorting.columns.spill import FRAME_BYTES, FrameWriter
from quorate.sorting.columns.string_views import taken
from quorate.sorting.columns.tables import ColumnKeys, gather, row_sizes, size_of
from quorate.sorting.formats import Columns, Key
from quorate.sorting.plan import KEY_BYTES_MAX, cost
from quorate.sorting.rows.row_order import Places, coarse_order, stable_order
from quorate.sorting.splits import SortedRun
from quorate.sorting.workers.tasks import (
    BoundsChosen,
    ChooseBounds,
    RunSampled,
    RunSorted,
    SampleRun,
    SortRun,
    Tally,
)

POSITION: Final = Key("position")
WEIGHT: Final = "weight"
RUN_BITS: Final = 40
"""The bits of a position above these are the number of the run."""


def sample_run(kind: Columns, task: SampleRun) -> RunSampled:
    """Read the keys of a few rows of each group, and how many rows each of them represents.

    If the keys are long, there are no samples: they would take too much memory.
    """
    files = files_of(kind)
    names = [key.column for key in kind.keys]
    wanted = max(1, task.samples // len(task.run.pieces))
    samples: list[pa.RecordBatch] = []
    rows = size = 0
    for piece in task.run.pieces:
        try:
            count, batches = files.sample(piece.path, piece.offset, names, wanted)
            rows += count
            found: list[tuple[Places, pa.RecordBatch]] = []
            for places, batch in batches:
                found.append((places, plain_rows(batch, plain_schema(batch.schema))))
                size += found[-1][1].nbytes
                if size > KEY_BYTES_MAX * max(task.samples, wanted):
                    return RunSampled(task.number, rows, b"")
        except (pa.ArrowInvalid, OSError) as error:
            raise damaged(piece.path, piece.offset, error) from error
        if count and not found:
            return RunSampled(task.number, rows, b"")
        weight = count // max(1, sum(len(places) for places, _ in found))
        for places, keys in found:
            positions = pa.array((task.number << RUN_BITS) + rows - count + places)
            weights = pa.array(np.full(len(keys), weight))
            samples.append(_key_rows([*keys.columns, positions, weights], kind))
    return RunSampled(task.number, rows, _encode(samples))


def choose_bounds(kind: Columns, task: ChooseBounds) -> BoundsChosen:
    """Return where the buckets begin, so that all have about the same number of rows."""
    batches = [batch for data in task.samples for batch in _decode(data)]
    if not batches:
        return BoundsChosen(b"")
    samples = pa.Table.from_batches(batches).combine_chunks().to_batches()[0]
    order = stable_order(_keys([samples], kind, unique=task.unique))
    reached = np.cumsum(samples.column(WEIGHT).to_numpy()[order])
    shares = np.arange(1, task.buckets) * reached[-1] // task.buckets
    chosen = np.unique(np.searchsorted(reached, shares, "right"))
    bounds = samples.take(pa.array(order[chosen[chosen < len(order)]]))
    return BoundsChosen(_encode([bounds]))


def shuffle_groups(kind: Columns, task: SortRun, budget: int) -> RunSorted:
    """Divide row groups into buckets, as one run or as several that fit into the memory budget."""
    schema = plain_schema(files_of(kind).schema(task.run.pieces[0].path))
    packer = Packer(schema)
    try:
        return _shuffle_groups(kind, task, budget, schema, packer.pack)
    except LayoutMismatchError:
        return _shuffle_groups(kind, task, budget, schema, packer.plain)


def _shuffle_groups(
    kind: Columns,
    task: SortRun,
    budget: int,
    schema: pa.Schema,
    pack: Callable[[list[pa.RecordBatch]], Tallied],
) -> RunSorted:
    shuffle = ShuffleWriter(kind, task.bounds, task.number, unique=task.unique)
    tally = Tally()
    done: list[SortedRun] = []
    path = f"{task.runs_path}.{task.number}"
    with ExitStack() as stack:
        target: FrameWriter | None = None
        for batches in read_runs(kind, task.run.pieces, budget):
            parts = shuffle.assign(batches)
            packed, found = pack(batches)
            rows = joined(packed)
            packed.clear()
            if target is None:
                target = stack.enter_context(FrameWriter(path, rows.schema))
            tally += found
            done.append(_write_run(kind, target, rows, parts, task))
            # Free the memory before the next rows are read.
            del rows
        if target is None:
            stack.enter_context(FrameWriter(path, schema))
    return RunSorted(task.number, tally, tuple(done), peak_bytes())


def _write_run(
    kind: Columns, target: FrameWriter, rows: pa.RecordBatch, parts: list[Places], task: SortRun
) -> SortedRun:
    """Write the rows of one bucket after the other. Each bucket begins with a new frame."""
    begin = target.size
    ends: list[int] = []
    sizes = row_sizes(rows)
    for places in parts:
        for table in gather(kind, rows, sizes, places, FRAME_BYTES * 7 // 8):
            target.write(table.batch)
        ends.append(target.size - begin)
    costs = tuple(cost(size_of(sizes, places), len(places)) for places in parts)
    return SortedRun(task.run.offset + begin, ends[-1], len(rows), (), tuple(ends[:-1]), costs)


class ShuffleWriter:
    """Assigns the rows of one run to buckets, a part at a time."""

    def __init__(self, kind: Columns, bounds: bytes, run: int, *, unique: bool) -> None:
        (self._bounds,) = _decode(bounds)
        self._kind = kind
        self._unique = unique
        self._position = run << RUN_BITS

    def assign(self, batches: Sequence[pa.RecordBatch]) -> list[Places]:
        """Return the positions of each bucket's rows. Rows with equal keys keep their order."""
        parts: list[list[Places]] = [[] for _ in range(len(self._bounds) + 1)]
        unsure: list[tuple[pa.RecordBatch, Places]] = []
        begin = 0
        for batch in batches:
            columns = [batch.column(key.column) for key in self._kind.keys]
            tied = self._assign_by_first_key(columns[0], begin, parts)
            if len(tied):
                positions = pa.array(tied + (self._position + begin))
                keys = [taken(column, tied) for column in columns]
                plain = list(map(plain_column, keys, self._bounds.schema.types, strict=False))
                rows = _key_rows([*plain, positions, positions], self._kind)
                unsure.append((rows, tied + begin))
            begin += len(batch)
        self._position += begin
        if unsure:
            self._assign_by_all_keys(unsure, parts)
        return [np.concatenate(places) if places else np.zeros(0, np.int64) for places in parts]

    def _assign_by_first_key(
        self, column: pa.Array, begin: int, parts: list[list[Places]]
    ) -> Places:
        """Assign rows by the first bytes of their first key. Return the rows that need more."""
        count = len(self._bounds)
        bounds = self._bounds.column(0)
        every = pa.concat_arrays([bounds, plain_column(column, bounds.type)])
        places, words = coarse_order(ColumnKeys([every], self._kind.keys[:1]))
        marks = words[np.flatnonzero(places < count)]
        lows, highs = (np.searchsorted(words, marks, side).tolist() for side in ("left", "right"))
        places += begin - count
        tied: list[Places] = []
        sure = 0
        for part, low, high in zip(parts, lows, highs, strict=False):
            if low >= sure:
                part.append(places[sure:low])
                tied.append(places[low:high])
                sure = high
        parts[-1].append(places[sure:])
        rest = np.concatenate(tied) if tied else places[:0]
        rest = rest[rest >= begin]
        rest.sort()
        return rest - begin

    def _assign_by_all_keys(
        self, unsure: list[tuple[pa.RecordBatch, Places]], parts: list[list[Places]]
    ) -> None:
        """Assign rows that can only be told apart from the bounds by all their keys."""
        count = len(self._bounds)
        rows = [self._bounds, *(batch for batch, _ in unsure)]
        order = stable_order(_keys(rows, self._kind, unique=self._unique))
        places = np.concatenate([places for _, places in unsure])
        edges = [-1, *np.flatnonzero(order < count).tolist(), len(order)]
        for part, (before, after) in zip(parts, pairwise(edges), strict=True):
            part.append(places[order[before + 1 : after] - count])


def _key_rows(columns: list[pa.Array], kind: Columns) -> pa.RecordBatch:
    """Return keys with their positions and weights."""
    names = [str(number) for number in range(len(kind.keys))]
    return pa.RecordBatch.from_arrays(columns, [*names, POSITION.column, WEIGHT])


def _keys(batches: list[pa.RecordBatch], kind: Columns, *, unique: bool) -> ColumnKeys:
    rows = pa.Table.from_batches(batches).combine_chunks().to_batches()[0]
    keys = kind.keys if unique else (*kind.keys, POSITION)
    return ColumnKeys(rows.columns[: len(keys)], keys)


def _encode(batches: list[pa.RecordBatch]) -> bytes:
    if not batches:
        return b""
    target = pa.BufferOutputStream()
    with ipc.new_stream(target, batches[0].schema) as writer:
        for batch in batches:
            writer.write_batch(batch)
    return bytes(target.getvalue().to_pybytes())


def _decode(data: bytes) -> Iterator[pa.RecordBatch]:
    if data:
        yield from ipc.open_stream(data)
