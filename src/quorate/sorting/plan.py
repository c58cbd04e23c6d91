"""Plans a sort: the number of workers, the memory of each, and the size of the runs.

The input files, one after the other, are divided into runs. Each run is sorted in memory, and
stored on disk at the offset that it has in the input. A bucket is a range of keys: it is read from
all runs, sorted in memory, and written at its offset in the output. So it is known in advance which
bytes a task reads and writes, and any worker can retry it.

Invariant: a plan depends only on the inputs and the settings. Sorts with equal plans are equal.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting.formats import (
    Arrow,
    Columns,
    Csv,
    Format,
    JsonLines,
    Keyed,
    Lines,
    OrderedLines,
    Parquet,
    Records,
)

MIB: Final = 1 << 20
PROCESS_BYTES: Final[dict[type[Format], int]] = {
    Records: 64 * MIB,
    Lines: 104 * MIB,
    OrderedLines: 152 * MIB,
    Csv: 152 * MIB,
    JsonLines: 168 * MIB,
    Parquet: 224 * MIB,
    Arrow: 192 * MIB,
}
"""The memory of a worker without any data: the interpreter, its libraries, and its buffers."""
COPIES: Final[dict[type[Format], int]] = {
    Records: 1,
    Lines: 1,
    OrderedLines: 2,
    Csv: 2,
    JsonLines: 2,
    Parquet: 2,
    Arrow: 2,
}
"""How many copies of its data a worker needs: an encoded key can be as long as its row."""
COLUMNS_BUDGET_MAX: Final = (2 << 30) - 64 * MIB
"""Arrow has 32-bit offsets for the texts of a column."""
ROW_BYTES: Final = 128
"""The most memory that sorting needs for each row, beside the row: its key, position, and ties."""
BUDGET_MIN: Final = 16 * MIB
"""With a smaller memory budget, a worker would read in tiny pieces."""
RUN_BYTES_MIN: Final = 64 * MIB
"""Smaller runs add tasks and save nothing. Small inputs are divided evenly instead."""
SEGMENT_BYTES: Final = 4 * MIB
"""How many bytes a bucket should read from each run at once."""
KEY_BYTES_MAX: Final = 1024
"""A sample has only the first bytes of a longer key."""
SAMPLES_MAX: Final = 50_000
SAMPLED_BYTES: Final = 32 << 10
"""The smallest distance between samples: more of them would not improve the buckets."""
SAMPLE_BYTES: Final = 400
"""The memory of a sample, without its key."""


class Input(msgspec.Struct, frozen=True):
    """An input file, as it was when the sort began.

    `begin` is the offset of the first row, and `size` the size of all rows in bytes. `ending` is
    the newline that is missing after the last row. `groups` are the sizes of the row groups in a
    file of columns.
    """

    path: str
    size: int
    modified_ns: int
    ending: bytes = b""
    begin: int = 0
    groups: tuple[int, ...] = ()


class Plan(msgspec.Struct, frozen=True):
    """The plan of a whole sort.

    `budget` is the memory budget of a worker for rows and for sorting them, in bytes (see `cost`).
    `run_size` is in bytes of rows, and `samples` is the number for each run. The `heading` stands
    before the first row of each of the output's `files`.
    """

    format: Format
    inputs: tuple[Input, ...]
    workers: int
    budget: int = msgspec.field(name="room")  # its name in the plans that --resume reads
    run_size: int
    samples: int
    heading: bytes = b""
    unique: bool = False
    files: int = 1
    template: bytes = b""
    """The schema of an output with columns, unless it is plain: see `columns.output_schema`."""
    version: int = 5

    @property
    def size(self) -> int:
        """The size of all rows, in bytes."""
        return sum(each.size + len(each.ending) for each in self.inputs)

    @property
    def in_place(self) -> bool:
        """Whether the offset of each bucket in the output is known in advance.

        If not, each bucket gets its own file, and these are joined at the end.
        """
        return not (self.unique or self.files > 1 or isinstance(self.format, Keyed))


def cost(size: int, rows: int) -> int:
    """Return how many bytes of memory it takes to sort `rows` rows of `size` bytes in total."""
    return size + ROW_BYTES * rows


def worker_bytes(kind: Format, budget: int) -> int:
    """Return the memory of a worker that has this budget for rows, in bytes."""
    return PROCESS_BYTES[type(kind)] + COPIES[type(kind)] * budget


def workers_for(size: int, workers: int) -> int:
    """Return how many workers are useful for this size: each takes a while to start."""
    return max(1, min(workers, size // BUDGET_MIN))


def make_plan(kind: Format, inputs: Sequence[Input], memory: int, workers: int) -> Plan:
    """Divide the memory between the workers, and choose the size of the runs.

    If the memory is too small for all workers, fewer are planned. Raises ConfigurationError if it
    is too small for one, and InvalidRequest for an ill-formed input.
    """
    process = PROCESS_BYTES[type(kind)]
    size = sum(each.size for each in inputs)
    if workers < 1:
        raise ConfigurationError(f"`workers` must be at least 1, not {workers}")
    workers = workers_for(size, workers)
    samples = min(SAMPLES_MAX, size // SAMPLED_BYTES)
    key = min(KEY_BYTES_MAX, kind.key_length) if isinstance(kind, Records) else KEY_BYTES_MAX
    left = memory - PROCESS_BYTES[Records] - samples * (key + SAMPLE_BYTES)
    copies = COPIES[type(kind)]
    workers = max(1, min(workers, left // (process + copies * BUDGET_MIN)))
    budget = (left // workers - process) // copies
    budget = min(budget, COLUMNS_BUDGET_MAX) if isinstance(kind, Columns) else budget
    if budget < BUDGET_MIN:
        least = memory + copies * (BUDGET_MIN - budget)
        raise ConfigurationError(
            f"sorting {size:,} bytes needs at least {-(-least // MIB)} MiB of memory, not "
            f"{memory // MIB}"
        )
    # With runs as large as buckets, both phases read and write pieces of about the same size.
    wanted = max(RUN_BYTES_MIN, math.isqrt(size * SEGMENT_BYTES))
    wanted = max(1, min(wanted, math.ceil(size / workers)))
    run_size = _run_size(kind, inputs, wanted, budget)
    return Plan(
        format=kind,
        inputs=tuple(inputs),
        workers=workers,
        budget=budget,
        run_size=run_size,
        samples=max(1, samples * run_size // max(1, size)),
    )


def _run_size(kind: Format, inputs: Sequence[Input], wanted: int, budget: int) -> int:
    if not isinstance(kind, Records):
        # The number of lines is not known yet. If there are many, a worker makes several runs of
        # them.
        return min(wanted, budget // 2)
    for each in inputs:
        whole, rest = divmod(each.size, kind.size)
        if rest:
            raise InvalidRequest(
                f"{each.path} ends in the middle of a record: after {whole} records of "
                f"{kind.size} bytes, {rest} bytes are left at offset {whole * kind.size}"
            )
    fitting = budget // cost(kind.size, 1)
    if not fitting:
        raise ConfigurationError(f"a record of {kind.size} bytes does not fit in memory")
    return min(fitting, math.ceil(wanted / kind.size)) * kind.size
