"""Runs tasks in worker processes, and replaces workers that die.

Invariant: if a worker dies, another one retries its task. This is safe since each task says which
bytes it writes.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from typing import Final, Generic, Self, TypeVar

import msgspec

from quorate.errors import DiskFull, InvalidRequest, QuorateError, SortFailed
from quorate.platforms.files import wait_until_readable
from quorate.sorting.workers.tasks import Answer, Assignment, Reason, Task, TaskFailed

ATTEMPTS: Final = 3
"""The sort fails if this many workers die of the same task."""
IDLE_SECONDS: Final = 10.0
"""A `TaskProcess` without a task ends after this time."""
MEMORY_SETTINGS: Final = {
    "MALLOC_MMAP_MAX_": "0",
    "MALLOC_TRIM_THRESHOLD_": str(256 << 20),
    "GLIBC_TUNABLES": "glibc.malloc.hugetlb=1",
    "ARROW_DEFAULT_MEMORY_POOL": "system",
    "OPENBLAS_NUM_THREADS": "1",
    "POLARS_MAX_THREADS": "1",
}
"""With these, workers reuse freed memory: getting new memory takes as long as filling it."""
WORKER_CODE: Final = """\
import sys, types
for name, path in zip(("quorate", "quorate.sorting"), sys.argv[3:5]):
    sys.modules[name] = types.ModuleType(name)
    sys.modules[name].__path__ = [path]
class NoPandas:
    def find_spec(name, path, target=None):
        if name == "pandas":
            raise ModuleNotFoundError(name)
sys.meta_path.insert(0, NoPandas)
from quorate.sorting.workers.worker import main
main()
"""
"""Starts a worker with only the imports that it needs.

The `__init__` modules of the packages would import whole clients, and Arrow would import pandas.
This would take half a second for each worker.
"""
PACKAGES: Final = (str(Path(__file__).parents[2]), str(Path(__file__).parents[1]))


class StoppedError(Exception):
    """The caller asked the sort to stop."""


class Pool:
    """Runs tasks on `count` processes, until `stop` is readable (a socket whose peer closes)."""

    def __init__(self, count: int, budget: int, stop: socket.socket | None = None) -> None:
        self._room = budget
        self._stop = stop
        self._workers: dict[Connection, subprocess.Popen[bytes]] = {}
        self._encoder = msgspec.msgpack.Encoder()
        self._decoder = msgspec.msgpack.Decoder(Answer)
        self._count = count
        self._for_columns = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """End all workers."""
        self.close()

    def prepare(self, count: int, budget: int, *, for_columns: bool = False) -> None:
        """Have `count` workers ready for the next tasks, each with `budget` bytes for rows.

        With `for_columns`, new workers import the code for columns before a task needs it.
        """
        self._count, self._room, self._for_columns = count, budget, for_columns
        self._end(list(self._workers)[count:])
        while len(self._workers) < count:
            self._start()

    def close(self) -> None:
        """End all workers at once, also busy ones, and wait for their end.

        Later tasks start new workers.
        """
        self._end(list(self._workers))

    def _end(self, connections: list[Connection]) -> None:
        for connection in connections:
            self._workers[connection].kill()
        for connection in connections:
            self._workers.pop(connection).wait()
            connection.close()

    def run(self, tasks: Iterable[Task], on_answer: Callable[[Task, Answer], None]) -> None:
        """Do all tasks, and call `on_answer` for each.

        Raises SortFailed if a task fails, DiskFull if there is no space left, InvalidRequest for a
        faulty input, and StoppedError.
        """
        for task, answer in self.answers(tasks):
            if isinstance(answer, TaskFailed):
                raise task_error(answer)
            on_answer(task, answer)

    def answers(self, tasks: Iterable[Task]) -> Iterator[tuple[Task, Answer]]:
        """Do all tasks, and yield each with its answer.

        Raises SortFailed if a task ends every worker that tries it, and StoppedError.
        """
        waiting = deque((task, 1) for task in tasks)
        while len(self._workers) < min(self._count, len(waiting)):
            self._start()
        idle = list(self._workers)
        busy: dict[Connection, tuple[Task, int]] = {}

        def hand_out() -> None:
            while waiting and idle:
                connection = idle.pop()
                busy[connection] = waiting.popleft()
                self._send(connection, busy[connection][0])

        hand_out()
        while busy:
            for ready in wait([*busy, *([self._stop] if self._stop else [])]):
                if not isinstance(ready, Connection):
                    raise StoppedError
                task, attempt = busy.pop(ready)
                answer = self._receive(ready)
                if answer is None:
                    self._remove_dead(ready, attempt)
                    waiting.appendleft((task, attempt + 1))
                    idle.append(self._start())
                    hand_out()
                else:
                    idle.append(ready)
                    # Give out the next task before the caller handles this answer.
                    hand_out()
                    yield task, answer

    def wait_for(self, source: int) -> None:
        """Wait until there is something to read. Raises StoppedError if the sort has to stop."""
        stop = [] if self._stop is None else [self._stop.fileno()]
        if any(each in stop for each in wait_until_readable([source, *stop])):
            raise StoppedError

    def _start(self) -> Connection:
        ours, theirs = Pipe()
        with theirs:
            number = theirs.fileno()
            columns = "columns" if self._for_columns else ""
            arguments = [str(number), str(os.getpid()), *PACKAGES, columns]
            # In its own session, the worker does not get Ctrl-C: the caller decides what happens.
            process = subprocess.Popen(  # noqa: S603  the command is our own
                [sys.executable, "-c", WORKER_CODE, *arguments],
                pass_fds=[number],
                stdin=subprocess.DEVNULL,
                start_new_session=True,
                env={**os.environ, **MEMORY_SETTINGS},
            )
        self._workers[ours] = process
        return ours

    def _send(self, connection: Connection, task: Task) -> None:
        try:
            connection.send_bytes(self._encoder.encode(Assignment(self._room, task)))
        except ConnectionError:
            # The worker died while it was idle. This is noticed when its answer is read.
            return

    def _receive(self, connection: Connection) -> Answer | None:
        """Return a worker's answer, or None if the worker died."""
        try:
            answer: Answer = self._decoder.decode(connection.recv_bytes())
        except EOFError, ConnectionError:
            return None
        return answer

    def _remove_dead(self, connection: Connection, attempt: int) -> None:
        process = self._workers.pop(connection)
        # The connection closed because the process ended: its exit code gives the reason.
        code = process.wait()
        connection.close()
        if attempt == ATTEMPTS:
            raise SortFailed(
                f"{attempt} workers died on the same task, the last with exit code {code}; -9 "
                "means that the machine ran out of memory, or that somebody killed the process"
            )


def task_error(answer: TaskFailed) -> QuorateError:
    """Return the exception for a failed task."""
    if answer.reason is Reason.DISK_FULL:
        return DiskFull(f"the disk became full while sorting: {answer.message}")
    if answer.reason is Reason.INPUT:
        return InvalidRequest(answer.message)
    return SortFailed(f"the sort failed: {answer.message}")


class TaskProcess:
    """Does one task at a time in another process.

    Without tasks, the process ends after a while, which frees its memory.
    """

    def __init__(self, budget: int) -> None:
        self._stop, self._stopper = socket.socketpair()
        self._pool = Pool(1, budget, self._stop)
        self._lock = threading.Lock()
        self._idle_timer: threading.Timer | None = None

    def do(self, task: Task) -> Answer:
        """Do a task. Errors are returned as `TaskFailed`. Raises only StoppedError, after `end`."""
        with self._lock:
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            if self._stop.fileno() < 0:
                raise StoppedError
            try:
                ((_, answer),) = self._pool.answers([task])
            except QuorateError as error:
                answer = TaskFailed(Reason.FILES, str(error))
            self._idle_timer = threading.Timer(IDLE_SECONDS, self._end_if_idle)
            self._idle_timer.daemon = True
            self._idle_timer.start()
            return answer

    def _end_if_idle(self) -> None:
        if self._lock.acquire(blocking=False):
            self._pool.close()
            self._lock.release()

    def end(self) -> None:
        """End the process at once and for good, also during a task of another thread."""
        self._stopper.close()
        with self._lock:
            self._pool.close()
            self._stop.close()


Message = TypeVar("Message")


class Inbox(Generic[Message]):
    """Passes messages from any thread to one reader, until `stop` is readable."""

    def __init__(self, stop: socket.socket | None) -> None:
        self._stop = stop
        self._messages: deque[Message | Exception] = deque()
        self._receiver, self._sender = socket.socketpair()

    def put(self, message: Message | Exception) -> None:
        """Add a message. An exception is raised in the reader."""
        self._messages.append(message)
        # After `close`, there is no reader.
        with suppress(OSError):
            self._sender.send(b".")

    def get(self, seconds: float | None = None) -> Message | None:
        """Return the next message, or None after `seconds`. Raises StoppedError."""
        ready = wait([self._receiver, *([self._stop] if self._stop else [])], seconds)
        if not ready:
            return None
        if self._receiver not in ready:
            raise StoppedError
        self._receiver.recv(1)
        message = self._messages.popleft()
        if isinstance(message, Exception):
            raise message
        return message

    def close(self) -> None:
        """Close the inbox. Later messages are ignored."""
        self._receiver.close()
        self._sender.close()
