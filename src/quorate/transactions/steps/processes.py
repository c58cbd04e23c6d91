"""Runs users' functions in child processes, so that the worker's leases don't depend on them.

A function may hold the GIL, crash, or hang. The parent keeps renewing its leases, knows which call
was running, and can kill it. A child is a new interpreter and not a fork, since modules open
clients and connections when they are imported.

Parent and child exchange pickles over a socket pair. These are never stored.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.platforms import janitor
from quorate.runtime.concurrency.tasks import TaskScope, logged_by, resolve, shielded, wait_for_one
from quorate.transactions.steps.execution import (
    STOPPED,
    Execution,
    Isolation,
    Job,
    JobThreads,
    LocalExecution,
    Outcome,
)
from quorate.transactions.steps.retries import Cause, Failure

EXTRA_PROCESSES: Final = 20
"""How many children a pool adds for jobs that want one to themselves."""
IDLE_SECONDS: Final = 60.0
"""How long an extra child waits for another job."""
CANCEL_SECONDS: Final = 1.0
"""How long an async function gets to clean up before its process is killed."""
EXIT_SECONDS: Final = 5.0
"""How long an idle child gets for its `atexit` handlers."""
RESTART_SECONDS: Final = 1.0
SLOW_START_SECONDS: Final = 30.0
STARTS_MAX: Final = 3
"""How many children in a row may fail to start before a pool gives up."""

logger: logging.Logger = logging.getLogger("quorate.worker")


def _send(writer: asyncio.StreamWriter, *message: object) -> None:
    if not writer.is_closing():
        data = pickle.dumps(message)
        writer.write(len(data).to_bytes(4) + data)


async def _receive(reader: asyncio.StreamReader) -> Any:
    """Return the next message, or None once the other process has ended."""
    try:
        size = int.from_bytes(await reader.readexactly(4))
        return pickle.loads(await reader.readexactly(size))  # noqa: S301  from our own process
    except asyncio.IncompleteReadError, ConnectionError:
        return None


async def serve_parent(channel: socket.socket) -> None:
    """In a child: run the jobs that the parent sends, until it closes the channel."""
    reader, writer = await asyncio.open_connection(sock=channel)
    asyncio.get_running_loop().set_default_executor(JobThreads(thread_name_prefix="asyncio"))
    scope = TaskScope(logged_by(logger))
    running: dict[int, LocalExecution] = {}

    def report(number: int, outcome: asyncio.Future[Outcome]) -> None:
        del running[number]
        _send(writer, number, outcome.result())

    _send(writer, "ready")
    while (orders := await _receive(reader)) is not None:
        for number, job in orders:
            if job is not None:
                running[number] = LocalExecution(job, scope)
                running[number].outcome.add_done_callback(partial(report, number))
            elif number in running:
                running[number].cancel()
    writer.close()


class _ChildExecution:
    """A job in a child process."""

    def __init__(self, child: _Child, number: int, *, is_async: bool, is_alone: bool) -> None:
        self.outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.is_condemned = False
        """Whether it was killed, and is still running after its time to clean up."""
        self._child = child
        self._number = number
        self._is_async = is_async
        self._is_alone = is_alone
        self._is_killed = False

    def cancel(self) -> None:
        self._child.send(self._number, None)

    def take(self, outcome: Outcome) -> bool:
        """Hand out what the child has answered. Return False if its process must end first."""
        if self._is_killed and self._is_alone and isinstance(outcome, Failure):
            self._condemn()  # a cancelled function may have left threads and subprocesses
            return False
        self.outcome.set_result(outcome)
        return True

    def kill(self) -> None:
        self._is_killed = True
        self.cancel()
        seconds = CANCEL_SECONDS if self._is_async else 0
        asyncio.get_running_loop().call_later(seconds, self._condemn)

    def _condemn(self) -> None:
        if not self.outcome.done():
            self.is_condemned = self._child.is_retired = True
            self._child.review()


class _Child:
    """A child process, and the jobs that it runs."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self._channel, theirs = socket.socketpair()
        with theirs:
            try:
                # In a session of its own, so that what a function has started is killed with it.
                self._process = subprocess.Popen(  # noqa: S603  the worker's own command
                    [*command, str(theirs.fileno()), str(os.getpid())],
                    stdin=subprocess.DEVNULL,
                    env=environment,
                    pass_fds=[theirs.fileno()],
                    start_new_session=True,
                )
            except OSError:
                self._channel.close()
                raise
        self.id = self._process.pid
        self.is_ready: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.running: dict[int, _ChildExecution] = {}
        self.reserved = 0
        """How many jobs wait for it to be ready."""
        self.started = 0
        self.has_ended = False
        self.is_exclusive = False
        self.is_retired = False
        """Whether it takes no more jobs, and ends after those that it has."""
        self._writer: asyncio.StreamWriter | None = None
        self._numbers = itertools.count()
        self._orders: list[tuple[int, Job | None]] = []

    @property
    def load(self) -> int:
        return len(self.running) + self.reserved

    def start(self, job: Job, *, is_alone: bool) -> _ChildExecution:
        number = next(self._numbers)
        self.running[number] = _ChildExecution(
            self, number, is_async=job.is_async, is_alone=is_alone
        )
        self.started += 1
        self.send(number, job)
        return self.running[number]

    def send(self, number: int, job: Job | None) -> None:
        """Send a job, or None to cancel it. Those of one turn of the loop wake the child once."""
        if not self._orders:
            asyncio.get_running_loop().call_soon(self._flush)
        self._orders.append((number, job))

    def _flush(self) -> None:
        orders, self._orders = self._orders, []
        if self._writer is not None:
            _send(self._writer, *orders)

    def review(self) -> None:
        """End a retired child, unless a job that should go on is still running in it."""
        if not self.is_retired or self.reserved:
            return
        if not self.running and self._writer is not None:
            self._writer.close()
        elif all(each.is_condemned for each in self.running.values()):
            janitor.kill_sessions(self._process.pid)

    async def follow(self) -> None:
        """Hand out the outcomes of jobs until the process has ended."""
        watching = asyncio.create_task(self._close_after_exit())
        try:
            reader, self._writer = await asyncio.open_connection(sock=self._channel)
            resolve(self.is_ready, await _receive(reader) is not None)
            while (message := await _receive(reader)) is not None:
                number, outcome = message
                if self.running[number].take(outcome):
                    del self.running[number]
                    self.is_exclusive = False
                    self.review()
            self.is_retired = self.has_ended = True
            await self._exit(within=RESTART_SECONDS if self.running else EXIT_SECONDS)
        finally:
            watching.cancel()
            self._end()

    async def _close_after_exit(self) -> None:
        """A process that a function has forked keeps the channel open after a crash."""
        while self._process.poll() is None:  # noqa: ASYNC110  there is no event
            await asyncio.sleep(RESTART_SECONDS)
        with suppress(OSError):
            self._channel.shutdown(socket.SHUT_RD)

    async def _exit(self, within: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(within):
                while self._process.poll() is None:  # noqa: ASYNC110  there is no event
                    await asyncio.sleep(0.005)

    def _end(self) -> None:
        self.is_retired = self.has_ended = True
        if self.running or self._process.poll() is None:
            janitor.kill_sessions(self._process.pid)
        code = self._process.wait()
        (self._writer or self._channel).close()
        resolve(self.is_ready, False)  # noqa: FBT003  its result
        how = f"was killed by {_signal_name(-code)}" if code < 0 else f"exited with code {code}"
        crash = Failure(Cause.CRASH, f"its process {self._process.pid} {how}")
        while self.running:
            _, each = self.running.popitem()
            each.outcome.set_result(STOPPED if each.is_condemned else crash)


def _signal_name(number: int) -> str:
    return next((each.name for each in signal.Signals if each == number), f"signal {number}")


class PoolOptions(NamedTuple):
    """How many children a pool has, and how it uses them."""

    size: int
    """Beyond so many children, jobs share them."""
    is_shared: bool = True
    """False if there are never more jobs than that."""
    jobs_per_process: int = 0
    """After so many jobs a child is replaced. 0: never."""
    falls_back: bool = False
    """Whether a job runs in this process if no child starts."""


class ProcessPool:
    """Starts children by `command` when jobs need them.

    The command gets the channel's descriptor and the parent's id as further arguments, and must
    call `serve_parent`.
    """

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], options: PoolOptions
    ) -> None:
        self.is_broken = asyncio.Event()
        """Set if one child after the other fails to start, unless the pool falls back."""
        self._command = command
        # The child must find the same modules, also those of a path that the program has added.
        self._environment = {**environment, "PYTHONPATH": os.pathsep.join(sys.path)}
        self._options = options
        self._size = options.size
        self._children: list[_Child] = []
        self._scope = TaskScope(logged_by(logger))
        self._failed_starts = 0
        self._janitor: subprocess.Popen[bytes] | None = None
        self._trimming: asyncio.TimerHandle | None = None

    async def start(self, job: Job, isolation: Isolation = Isolation.SHARED) -> Execution:
        """Start a job. The wait for a process is over when this returns."""
        failures = 0
        while not self._options.falls_back or self._failed_starts < STARTS_MAX:
            child = None
            try:
                child = self._choose(isolation)
            except OSError as error:
                logger.error("can't start a child process, and will try again: %s", error)  # noqa: TRY400  the text says it all
            if child is not None and await self._wait_for(child):
                is_alone = child.is_exclusive or not self._options.is_shared
                execution = child.start(job, is_alone=is_alone)
                child.is_retired |= child.started == self._options.jobs_per_process
                return execution
            failures += child is not None and not child.is_ready.result()
            if failures >= STARTS_MAX and not self._options.falls_back:
                self.is_broken.set()
            await asyncio.sleep(RESTART_SECONDS)
        return LocalExecution(job, self._scope)

    async def close(self) -> None:
        """Let idle children exit, and kill the others."""
        if self._trimming is not None:
            self._trimming.cancel()
        for child in self._children:
            child.is_retired = True
            for each in child.running.values():
                each.is_condemned = True
            child.review()
        until = asyncio.get_running_loop().time() + EXIT_SECONDS
        while self._children and asyncio.get_running_loop().time() < until:  # noqa: ASYNC110  only at the end
            await asyncio.sleep(0.01)
        await self._scope.close()
        if self._janitor is not None:
            self._janitor.communicate(b"\n")

    def _choose(self, isolation: Isolation) -> _Child | None:
        usable = [each for each in self._children if not each.is_retired]
        child = next((each for each in usable if not each.load), None)
        limit = self._size + (0 if isolation is Isolation.SHARED else EXTRA_PROCESSES)
        if child is None and len(usable) < limit:
            child = self._spawn()
        if child is not None:
            child.is_exclusive = isolation is not Isolation.SHARED
            return child
        if isolation is Isolation.REQUIRED:
            return None
        shared = [each for each in usable if not each.is_exclusive]
        return min(shared, key=lambda each: each.load) if shared else self._spawn()

    async def _wait_for(self, child: _Child) -> bool:
        if not child.is_ready.done():
            child.reserved += 1
            try:
                await wait_for_one(SLOW_START_SECONDS, child.is_ready)
                if not child.is_ready.done():
                    logger.warning("the process %d is still importing the program", child.id)
                await shielded(child.is_ready)
            finally:
                child.reserved -= 1
        return child.is_ready.result() and not child.has_ended

    def _spawn(self) -> _Child:
        if self._janitor is None:
            self._janitor = subprocess.Popen(  # noqa: S603  a constant
                janitor.COMMAND, stdin=subprocess.PIPE, bufsize=0, start_new_session=True
            )
            self._scope.spawn(self._send_heartbeats(), name="janitor")
        child = _Child(self._command, self._environment)
        self._children.append(child)
        self._tell_janitor()
        child.is_ready.add_done_callback(lambda ready: self._count_start(is_ready=ready.result()))
        following = self._scope.spawn(child.follow(), name="child-process")
        following.add_done_callback(lambda _: self._forget(child))
        if len(self._children) > self._size and self._trimming is None:
            self._trimming = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._trim)
        return child

    def _count_start(self, *, is_ready: bool) -> None:
        self._failed_starts = 0 if is_ready else self._failed_starts + 1
        if not is_ready and not self._scope.is_closed:
            logger.error("a child process exited while importing the program: see its output")
        if self._options.falls_back and self._failed_starts == STARTS_MAX:
            logger.error(
                "the steps of plans run in the worker itself from now on, where a timeout can't "
                "end a thread. Perhaps a module binds a port when it is imported"
            )

    def _forget(self, child: _Child) -> None:
        self._children.remove(child)
        self._tell_janitor()

    async def _send_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(janitor.HEARTBEAT_SECONDS)
            self._tell_janitor()

    def _tell_janitor(self) -> None:
        if self._janitor is not None and self._janitor.stdin is not None:
            with suppress(OSError, ValueError):  # somebody has killed it, or the pool is closed
                self._janitor.stdin.write(b" ".join(b"%d" % x.id for x in self._children) + b"\n")

    def _trim(self) -> None:
        self._trimming = None
        extra = [each for each in self._children if not each.is_retired][self._size :]
        for child in extra:
            child.is_retired = not child.load
            child.review()
        if extra:
            self._trimming = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._trim)
