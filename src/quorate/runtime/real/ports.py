"""The real ports: clocks, random numbers and background threads, and all ports together."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from queue import SimpleQueue
from random import Random
from threading import Thread
from typing import NamedTuple

from quorate.platforms.clocks import with_sleep_ns
from quorate.platforms.kernel_sync import KernelSync
from quorate.platforms.processes import lift_small_default
from quorate.runtime.ports import Background, Done, File, Ports, Table
from quorate.runtime.real.files import ReadingFiles, RealFile, RealFiles, RealLocalFiles
from quorate.runtime.real.network import RealDatagrams, RealNetwork


class RealClock:
    """The machine's clocks, in nanoseconds."""

    may_jump = True
    """After the machine has slept, `monotonic` is ahead of the event loop's timers."""

    def monotonic(self) -> int:
        """Return a time that never goes back, and that includes sleep."""
        return with_sleep_ns()

    def wall(self) -> int:
        """Return the Unix time. It may be wrong, so no lease or timeout depends on it."""
        return time.time_ns()


class RealRandomness:
    """Secure random numbers for identifiers, and fast ones for delays."""

    def __init__(self) -> None:
        # The leader needs a random delay for every message: too often for a system call.
        self._generator = Random(secrets.randbits(128))  # noqa: S311  nobody gains by guessing it

    def bits(self, count: int) -> int:
        """Return a number of `count` random bits, which nobody can guess."""
        return secrets.randbits(count)

    def uniform(self, low: float, high: float) -> float:
        """Return a number between `low` and `high`."""
        return self._generator.uniform(low, high)


class _Work(NamedTuple):
    """One call for the background thread, and the callback for its outcome."""

    function: Callable[..., object]
    arguments: tuple[object, ...]
    loop: asyncio.AbstractEventLoop
    done: Done


class ThreadBackground(Background):
    """One thread that runs blocking calls in order.

    If a caller is cancelled, its call still runs: a disk write must not stop in the middle.
    """

    def __init__(self, name: str = "quorate-disk") -> None:
        self._queue: SimpleQueue[_Work | None] = SimpleQueue()
        # A daemon thread, so that a process can exit without `close`. This is safe, since all
        # written data must survive a crash at any point anyway.
        self._thread = Thread(target=_serve, args=(self._queue,), name=name, daemon=True)
        self._thread.start()
        self._closed = False
        self._kernel: KernelSync | None = None
        self._kernel_syncs = True

    def start(self, done: Done, function: Callable[..., object], *arguments: object) -> None:
        """Run `function(*arguments)`, then call `done(result, error)` on the event loop.

        Raises RuntimeError after `close`.
        """
        if self._closed:
            raise RuntimeError("background work was requested after close")
        self._queue.put(_Work(function, arguments, asyncio.get_running_loop(), done))

    def sync(self, done: Done, file: File) -> None:
        """Sync a file, with the kernel's asynchronous I/O if possible, else in the thread.

        Raises RuntimeError after `close`.
        """
        if self._kernel_syncs and not self._closed and isinstance(file, RealFile):
            try:
                if self._kernel is None:
                    self._kernel = KernelSync()
                self._kernel.start(done, file.fileno())
            except OSError:
                self._kernel_syncs = False
            else:
                return
        self.start(done, file.sync)

    def close(self) -> None:
        """Wait for all earlier calls, then end the thread. May be called twice."""
        if not self._closed:
            self._closed = True
            self._queue.put(None)
            if self._kernel is not None:
                self._kernel.close()
        self._thread.join()


def _serve(queue: SimpleQueue[_Work | None]) -> None:
    while (work := queue.get()) is not None:
        _perform(work)
        # Free the arguments and the result: the next call may come hours later.
        del work


def _perform(work: _Work) -> None:
    error: BaseException | None = None
    result: object = None
    try:
        result = work.function(*work.arguments)
    except StopIteration as stop:
        # A future can't have this exception. It becomes a RuntimeError, as in PEP 479.
        error = RuntimeError("background work raised StopIteration")
        error.__cause__ = stop
    except BaseException as raised:  # noqa: BLE001 - whoever asked decides, this thread lives on
        error = raised
    with suppress(RuntimeError):  # the loop was closed: nobody is left to hear the outcome
        work.loop.call_soon_threadsafe(work.done, result, error)


def _open_table(path: str, *, writes: bool = True) -> Table:
    from quorate.runtime.real.lmdb_table import LmdbTable  # clients need no LMDB

    return LmdbTable(path, writes=writes)


def real_ports() -> Ports:
    """Return the ports to this machine's files, network and clocks."""
    lift_small_default()
    return Ports(
        files=RealFiles(),
        network=RealNetwork(),
        datagrams=RealDatagrams(),
        clock=RealClock(),
        randomness=RealRandomness(),
        background=ThreadBackground,
        tables=_open_table,
        processor=time.process_time_ns,
        local=RealLocalFiles(),
    )


def for_reading(ports: Ports) -> Ports:
    """Return ports that need no right to write, and whose tables change no file when they open."""
    if not isinstance(ports.files, RealFiles):
        return ports
    return replace(ports, files=ReadingFiles(), tables=partial(_open_table, writes=False))
