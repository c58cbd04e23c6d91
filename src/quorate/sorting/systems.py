"""Runs the tasks of a sort on Dask, Ray or Spark.

Each system only has to call one function, `run_task`, on its workers. These must see the files of
the sort at the same paths as the caller. They find `run_task` by its import path, so keep that.
"""

from __future__ import annotations

import functools
import importlib
import os
import secrets
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from typing import Final, TypeAlias

import msgspec

from quorate.errors import ConfigurationError, QuorateError, SortFailed
from quorate.sorting.engine import Work
from quorate.sorting.workers.pool import Inbox, TaskProcess, task_error
from quorate.sorting.workers.tasks import Answer, Reason, Task, TaskFailed

Call: TypeAlias = Callable[[bytes], bytes]
"""Calls `run_task` on a worker of the system, and returns the result."""


@contextmanager
def open_system(engine: str, work: Work) -> Iterator[SystemWorkers]:
    """Return the workers of a system, as a context manager."""
    name, _, address = engine.partition("://")
    with SYSTEMS[name](address) as call:
        workers = SystemWorkers(call, work)
        try:
            yield workers
        finally:
            workers.close()


class SystemWorkers:
    """Runs tasks on a system, as many at once as the plan has workers."""

    def __init__(self, call: Call, work: Work) -> None:
        self._call = call
        self._work = work
        self._mark = secrets.token_bytes(16)
        work.workspace.remote_state_path.write_bytes(self._mark)
        self._callers = ThreadPoolExecutor(work.plan.workers, "sort")

    def run(self, tasks: Iterable[Task], on_answer: Callable[[Task, Answer], None]) -> None:
        """Do all tasks, and call `on_answer` for each. Raises the same errors as `Pool.run`."""
        inbox = Inbox[tuple[Task, Answer]](self._work.stop)
        try:
            waiting = 0
            for task in tasks:
                called = self._callers.submit(self._do, task)
                called.add_done_callback(functools.partial(_put_answer, inbox, task))
                waiting += 1
            for _ in range(waiting):
                answered = inbox.get()
                assert answered is not None, "there is no timeout"
                task, answer = answered
                if isinstance(answer, TaskFailed):
                    raise task_error(answer)
                on_answer(task, answer)
        finally:
            inbox.close()

    def close(self) -> None:
        """Start no more tasks, and wait for running ones: they write files that will be deleted."""
        self._callers.shutdown(cancel_futures=True)

    def _do(self, task: Task) -> Answer:
        mark_path = str(self._work.workspace.remote_state_path)
        remote_task = RemoteTask(task, self._work.plan.budget, mark_path, self._mark)
        answer: Answer = msgspec.msgpack.decode(
            self._call(msgspec.msgpack.encode(remote_task)), type=Answer
        )
        return answer


def _put_answer(inbox: Inbox[tuple[Task, Answer]], task: Task, called: Future[Answer]) -> None:
    if called.cancelled():
        return
    error = called.exception()
    if error is None:
        inbox.put((task, called.result()))
    elif isinstance(error, QuorateError):
        inbox.put(error)
    else:
        # Each system has its own errors.
        inbox.put(SortFailed(f"a task failed on a worker: {type(error).__name__}: {error}"))


@contextmanager
def _dask(address: str) -> Iterator[Call]:
    client = _import("dask", "distributed").Client(f"tcp://{address}" if address else None)
    try:
        yield lambda body: client.submit(run_task, body, pure=False).result()
    finally:
        client.close()


@contextmanager
def _ray(address: str) -> Iterator[Call]:
    ray = _import("ray", "ray")
    begun = not ray.is_initialized()
    if begun:
        ray.init(f"ray://{address}" if address else None, log_to_driver=False)
    remote = ray.remote(run_task)
    try:
        yield lambda body: ray.get(remote.remote(body))
    finally:
        if begun:
            ray.shutdown()


@contextmanager
def _spark(address: str) -> Iterator[Call]:
    sql = _import("spark", "pyspark.sql")
    # Run the workers with this Python, unless the user has chosen another.
    os.environ.setdefault("PYSPARK_PYTHON", sys.executable)
    before_ms = int(time.time() * 1000)
    builder = sql.SparkSession.builder.appName("quorate sort")
    session = (builder.master(f"spark://{address}") if address else builder).getOrCreate()
    context = session.sparkContext
    try:
        yield lambda body: context.parallelize([body], 1).map(run_task).collect()[0]
    finally:
        # Stop the session only if it was started here, which only its start time shows.
        if context.startTime >= before_ms:
            session.stop()


def _import(extra: str, name: str) -> ModuleType:
    try:
        return importlib.import_module(name)
    except ImportError as error:
        package = {"dask": "distributed", "ray": "'ray[client]'", "spark": "pyspark"}[extra]
        raise ConfigurationError(f"{name} is not installed: pip install {package}") from error


SYSTEMS: Final = {"dask": _dask, "ray": _ray, "spark": _spark}


# The part that runs on the workers of Dask, Ray and Spark.


class RemoteTask(msgspec.Struct, frozen=True):
    """A task, its memory in bytes, and a marker file.

    A worker that reads `mark` from this file sees the same disk as the caller.
    """

    task: Task
    budget: int
    mark_path: str
    mark: bytes


class _TaskProcesses(threading.local):
    """The processes of each thread, by the memory of their tasks."""

    def __init__(self) -> None:
        self.by_budget: dict[int, TaskProcess] = {}


_processes = _TaskProcesses()


def run_task(body: bytes) -> bytes:
    """Do an encoded `RemoteTask`, and return the encoded answer."""
    remote_task = msgspec.msgpack.decode(body, type=RemoteTask)
    return msgspec.msgpack.encode(_answer(remote_task))


def _answer(remote_task: RemoteTask) -> Answer:
    mark = Path(remote_task.mark_path)
    try:
        seen = mark.read_bytes() == remote_task.mark
    except OSError:
        seen = False
    if not seen:
        return TaskFailed(
            Reason.FILES,
            f"the worker on {socket.gethostname()} does not see {mark.parent}: inputs and output "
            "must be on a disk that all workers share",
        )
    if remote_task.budget not in _processes.by_budget:
        _processes.by_budget[remote_task.budget] = TaskProcess(remote_task.budget)
    return _processes.by_budget[remote_task.budget].do(remote_task.task)
