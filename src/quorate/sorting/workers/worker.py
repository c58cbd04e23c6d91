"""A worker process of a sort: does one task after the other, and ends with its parent process.

It has one buffer for its whole life, so its memory stays within the plan.
"""

from __future__ import annotations

import mmap
import signal
import sys
from collections.abc import Callable, Iterable
from multiprocessing.connection import Connection

import msgspec
import numpy as np

from quorate.platforms.memory import new_buffer, peak_bytes, release_pages
from quorate.platforms.processes import end_with_parent
from quorate.runtime.blocks.client import (
    BlockLost,
    begin_sync,
    create_output,
    join_parts,
    open_output,
    read_into,
    write_all,
)
from quorate.sorting.formats import Columns, FileFault, RowFault, TextColumns
from quorate.sorting.plan import cost
from quorate.sorting.rows.row_hashes import BLOCK_BYTES, Bytes
from quorate.sorting.rows.row_places import place_of
from quorate.sorting.rows.tables import (
    UNLIMITED,
    Deduplicator,
    OutputCheck,
    Sampler,
    bucket_sorted,
    position_of,
    tables_of,
)
from quorate.sorting.splits import Piece, SortedRun
from quorate.sorting.workers.pool import task_error
from quorate.sorting.workers.tasks import (
    Answer,
    Assignment,
    BucketSorted,
    ChooseBounds,
    Join,
    Joined,
    Reason,
    RunSearched,
    RunSorted,
    SampleRun,
    SearchRun,
    SortBucket,
    SortRun,
    Survey,
    Tally,
    Task,
    TaskFailed,
    Unpack,
)


class FileEndedError(Exception):
    """A file is shorter than it was when the sort began. The message is its name."""


class Worker:
    """Does tasks. `budget` is the memory for the rows of a task, in bytes."""

    def __init__(self, budget: int) -> None:
        self.budget = budget
        self._memory = new_buffer(budget + BLOCK_BYTES)
        self._buffer: Bytes = np.frombuffer(self._memory, np.uint8)

    def do(self, task: Task) -> Answer:
        """Do one task. Errors that a retry can't avoid are returned as `TaskFailed`."""
        try:
            return self._dispatch(task)
        except FileEndedError as error:
            return TaskFailed(Reason.INPUT, f"{error} became shorter while it was read")
        except RowFault as fault:
            return _explain_fault(fault, task)
        except FileFault as fault:
            return TaskFailed(Reason.INPUT, str(fault))
        except BlockLost as error:
            return TaskFailed(Reason.LOST, error.address)
        except OSError as error:
            return TaskFailed.by(error)

    def _dispatch(self, task: Task) -> Answer:
        answer: Answer
        if isinstance(task, Unpack):
            from quorate.sorting.files.decompression import unpack

            answer = unpack(task)
        elif isinstance(task, Survey | SampleRun | ChooseBounds) or isinstance(
            task.format, Columns
        ):
            from quorate.sorting.columns.worker import do

            answer = do(task, self.budget)
        elif isinstance(task, Join):
            ends = join_parts(task.parts, task.output_path, task.heading)
            answer = Joined(task.number, (len(task.heading), *ends))
        elif isinstance(task.format, TextColumns):
            answer = self._sort_text(task.format, task)
        elif isinstance(task, SortRun):
            answer = self._sort_run(task)
        elif isinstance(task, SearchRun):
            answer = self._search_run(task)
        else:
            answer = self._sort_bucket(task)
        return answer

    def _sort_text(self, kind: TextColumns, task: SortRun | SearchRun | SortBucket) -> Answer:
        answer: Answer
        if isinstance(task, SortRun):
            from quorate.sorting.rows.text_columns import text_rows

            size = self._read(task.run.pieces)
            batches = text_rows(kind, self._buffer, size, self.budget)
            from quorate.sorting.columns.worker import sort_text

            answer = sort_text(kind, task, batches)
        else:
            from quorate.sorting.columns.worker import do

            answer = do(task, self.budget)
        return answer

    def _sort_run(self, task: SortRun) -> RunSorted:
        size = self._read(task.run.pieces)
        tally = Tally()
        distinct = Deduplicator()
        runs: list[SortedRun] = []
        offset = task.run.offset
        with open_output(task.runs_path, offset) as target:
            for table in tables_of(task.format, self._buffer, size, self.budget):
                tally += table.tally()
                share = max(1, task.samples * len(table.data) // size)
                sampler = Sampler(-(-cost(len(table.data), len(table)) // share))
                parts = table.sorted()
                for part in distinct.filter(parts) if task.unique else parts:
                    sampler.add(part)
                    write_all(target, part.data.data)
                runs.append(SortedRun(offset, sampler.size, sampler.rows, tuple(sampler.samples)))
                offset += sampler.size
        return RunSorted(task.number, tally, tuple(runs), peak_bytes(), distinct.left_out)

    def _search_run(self, task: SearchRun) -> RunSearched:
        offsets = []
        for search in task.searches:
            offsets.append(search.low)
            if search.low < search.high:
                low = task.run_offset + search.low
                size = self._read([Piece(task.runs_path, low, search.high - search.low)])
                for table in tables_of(task.format, self._buffer, size, UNLIMITED):
                    offsets[-1] += int(table.offsets[position_of(table, search)])
        return RunSearched(task.number, tuple(offsets))

    def _sort_bucket(self, task: SortBucket) -> BucketSorted | TaskFailed:
        size = self._read(Piece(path, each.offset, each.size) for path, each in task.places)
        check = OutputCheck()
        distinct = Deduplicator()
        path, begin = task.output_path, task.output_offset
        # Without an offset, begin with an empty file: an earlier attempt may have written more.
        with create_output(path) if begin is None else open_output(path, begin) as target:
            for table in tables_of(task.format, self._buffer, size, UNLIMITED):
                parts = table.sorted()
                for part in distinct.filter(parts) if task.unique else parts:
                    if not check.add(part):
                        return TaskFailed(Reason.DAMAGED, f"bucket {task.number} is not in order")
                    write_all(target, part.data.data)
            begin_sync(target, begin or 0)
        return bucket_sorted(task.number, check, distinct.left_out)

    def _read(self, pieces: Iterable[Piece]) -> int:
        """Read pieces of files one after the other into the buffer. Return the number of bytes."""
        filled = 0
        for piece in pieces:
            end = filled + piece.size
            assert end + len(piece.ending) <= self.budget, "a task is larger than the plan allows"
            if read_into(piece.path, piece.offset, self._buffer[filled:end].data) < piece.size:
                raise FileEndedError(piece.path)
            filled = end
            for octet in piece.ending:
                self._buffer[filled] = octet
                filled += 1
        # Free the rest of the buffer: old data of an earlier task would count as used memory.
        unused = -(-(filled + BLOCK_BYTES) // mmap.PAGESIZE) * mmap.PAGESIZE
        if unused < len(self._memory):
            release_pages(self._memory, unused)
        return filled


def _explain_fault(fault: RowFault, task: Task) -> TaskFailed:
    """Return the answer for an ill-formed row, with its file and offset."""
    if not isinstance(task, SortRun):
        return TaskFailed(Reason.DAMAGED, f"a sorted run is damaged: {fault.reason}")
    offset = fault.offset
    pieces = iter(task.run.pieces)
    # The pieces were read one after the other.
    piece = next(pieces)
    while offset >= (length := piece.size + len(piece.ending)):
        offset -= length
        piece = next(pieces)
    place = place_of(piece.path, piece.offset + offset)
    return TaskFailed(Reason.INPUT, f"{place}: {fault.reason}")


class InlineWorkers:
    """Does all tasks in the caller's process.

    For small inputs, this is faster than starting a process.
    """

    def __init__(self, budget: int) -> None:
        self._worker = Worker(budget)

    def run(self, tasks: Iterable[Task], on_answer: Callable[[Task, Answer], None]) -> None:
        """Do all tasks, and call `on_answer` for each. Raises the same errors as `Pool.run`."""
        for task in tasks:
            answer = self._worker.do(task)
            if isinstance(answer, TaskFailed):
                raise task_error(answer)
            if isinstance(answer, RunSorted | BucketSorted):
                # The memory of the caller's process does not count as memory of the sort.
                answer = msgspec.structs.replace(answer, peak_memory=0)
            on_answer(task, answer)


def main() -> None:
    """Do tasks until the parent closes the connection.

    Arguments: the connection's file descriptor, the parent's process ID, the directories of two
    packages, and whether it will sort columns.
    """
    # Another sort may continue the work at once, and an old worker must not write to its files.
    end_with_parent(int(sys.argv[2]), signal.SIGKILL)
    connection = Connection(int(sys.argv[1]))
    if sys.argv[5]:
        import quorate.sorting.columns.worker  # noqa: F401  so that the first task need not wait
    worker = Worker(0)
    decoder = msgspec.msgpack.Decoder(Assignment)
    encoder = msgspec.msgpack.Encoder()
    try:
        while True:
            budget, task = msgspec.structs.astuple(decoder.decode(connection.recv_bytes()))
            if budget != worker.budget:
                worker = Worker(budget)
            connection.send_bytes(encoder.encode(worker.do(task)))
    except EOFError, ConnectionError:
        return


if __name__ == "__main__":
    main()
