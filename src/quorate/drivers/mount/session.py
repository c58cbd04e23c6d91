"""Serves a mounted directory: runs each request of the kernel as a task on the client's loop."""

from __future__ import annotations

import asyncio
import copy
import errno
import logging
import mmap
import pathlib
import signal
from collections.abc import Awaitable, Callable
from concurrent import futures
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.drivers.mount import wire
from quorate.drivers.mount.channel import Channel, Request
from quorate.drivers.mount.file_system import DirectoryMoved
from quorate.drivers.mount.locking import Waiter
from quorate.drivers.mount.operations import Operations
from quorate.drivers.mount.outages import Patience, patience_of_call, persist
from quorate.drivers.mount.wire import Opcode
from quorate.drivers.mount.write_back import DELAY_SECONDS
from quorate.errors import (
    Alarmed,
    DirectoryNotEmpty,
    DirectoryQuotaExceeded,
    DiskFull,
    FileChanged,
    InvalidRequest,
    NameTooLong,
    PathExists,
    PathIsDirectory,
    PathMissing,
    PathNotDirectory,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    Refused,
    Unauthenticated,
)
from quorate.files.client.files import Files
from quorate.files.entries import parse_path
from quorate.files.requests import PIECE_BYTES

NUMBERS: Final[dict[type[QuorateError], int]] = {
    PathMissing: errno.ENOENT,
    PathExists: errno.EEXIST,
    PathIsDirectory: errno.EISDIR,
    PathNotDirectory: errno.ENOTDIR,
    DirectoryNotEmpty: errno.ENOTEMPTY,
    DirectoryQuotaExceeded: errno.EDQUOT,
    FileChanged: errno.ESTALE,
    PermissionDenied: errno.EACCES,
    Unauthenticated: errno.EACCES,
    DiskFull: errno.ENOSPC,
    QuotaExceeded: errno.ENOSPC,
    Alarmed: errno.ENOSPC,
    NameTooLong: errno.ENAMETOOLONG,
    InvalidRequest: errno.EINVAL,
}
"""The numbers of errors. All others are EIO."""
FEATURES: Final = (
    wire.ASYNC_READ
    | wire.POSIX_LOCKS
    | wire.BIG_WRITES
    | wire.FLOCK_LOCKS
    | wire.ASYNC_DIO
    | wire.PARALLEL_DIROPS
    | wire.MAX_PAGES
    | wire.MORE_FLAGS
)
"""Not O_TRUNC within an open: the kernel would then leave the setuid bit of the file."""
UNTIMED: Final = frozenset(
    Opcode[name]
    for name in "OPEN READ LSEEK WRITE SETATTR FALLOCATE FSYNC FLUSH RELEASE SETLK SETLKW".split()  # noqa: SIM905  shorter
)
"""Requests that may move many bytes, or wait for a lock. Each of their steps has a timeout."""
HARMLESS: Final = frozenset(
    Opcode[name]
    for name in "LOOKUP GETATTR STATFS GETXATTR LISTXATTR OPENDIR READDIR GETLK".split()  # noqa: SIM905  shorter
)
"""Requests that may fail with EINTR. Programs repeat such a call, so it must change nothing."""
UNREPORTED: Final = frozenset((Opcode.READ, Opcode.FLUSH))
"""Requests whose program may be stopped without a word from the kernel: it reads in the
background, and closes the files of a program that is dead already."""
MOVES_MAX: Final = 100
"""How often a call follows a directory that others move all the time."""
BACKGROUND: Final = 64
"""How many reads ahead and writes of mapped memory the kernel sends at a time."""
LOST_SECONDS: Final = 1.0
"""How long a call waits after one that got no answer."""
SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
SIGNAL_SECONDS: Final = 0.25
"""How often the main thread wakes. Only it runs handlers, but any thread may get the signal."""

logger: logging.Logger = logging.getLogger("quorate.mount")


class Session:
    """Answers the kernel until the channel ends. `ready` is called when all is mounted.

    Without a `timeout`, calls wait through outages.
    """

    def __init__(
        self,
        channel: Channel,
        operations: Operations,
        timeout: float | None,
        ready: Callable[[], object],
    ) -> None:
        self._channel = channel
        self._operations = operations
        self._timeout = self._next_timeout = timeout
        self._ready = ready
        self._methods: dict[int, Callable[[Request], Awaitable[bytes | None]]] = {
            opcode: getattr(operations, opcode.name.lower())
            for opcode in Opcode
            if hasattr(operations, opcode.name.lower())
        }
        self._running: dict[int, asyncio.Task[None]] = {}
        self._patience: dict[int, Patience] = {}

    async def run(self) -> bool:
        """Serve requests. At the end publish what is still open, and return whether that worked."""
        self._channel.listen(self._dispatch)
        try:
            await self._channel.ended.wait()
        finally:
            await self._channel.disconnect(list(self._running))
        for waiter in self._operations.waiters.values():
            waiter.interrupt()
        for patience in self._patience.values():
            patience.end()
        await asyncio.gather(*self._running.values(), return_exceptions=True)
        return await self._operations.end()

    def _dispatch(self, request: Request) -> None:
        if request.opcode in self._methods:
            self._start(request)
        elif request.opcode == Opcode.FORGET:
            self._forget(request.inode, *wire.NUMBER.unpack_from(request.body))
        elif request.opcode == Opcode.BATCH_FORGET:
            for each in wire.FORGET_ONE.iter_unpack(request.body[wire.TWO_WORDS.size :]):
                self._forget(*each)
        elif request.opcode == Opcode.INIT:
            self._begin(request)
        elif request.opcode == Opcode.INTERRUPT:
            self._interrupt(*wire.NUMBER.unpack_from(request.body))
        else:
            self._channel.reply(request, error=errno.ENOSYS)

    def _interrupt(self, unique: int) -> None:
        # Other calls end by themselves, and their outcome would be unknown.
        if waiter := self._operations.waiters.get(unique):
            waiter.interrupt()
        if patience := self._patience.get(unique):
            patience.signalled()

    def _start(self, request: Request) -> None:
        try:
            reply = self._operations.at_once(request)
        except OSError as trouble:
            self._channel.reply(request, error=trouble.errno or errno.EIO)
            return
        if reply is not None:
            self._channel.reply(request, reply)
            return
        if request.opcode == Opcode.SETLKW:
            self._operations.waiters[request.unique] = Waiter()
        if self._timeout is None and request.opcode != Opcode.RELEASE:  # no program waits for that
            patience = self._patience[request.unique] = Patience(request.thread)
            if request.opcode in UNREPORTED:
                patience.watch()
        self._running[request.unique] = asyncio.create_task(self._serve(request))

    def _begin(self, request: Request) -> None:
        _, _, _, offered = wire.FOUR_WORDS.unpack_from(request.body)
        more = 0
        if offered & wire.MORE_FLAGS:
            more, _ = wire.TWO_WORDS.unpack_from(request.body, wire.FOUR_WORDS.size)
        self._operations.maps_direct = bool(more & wire.DIRECT_IO_MMAP)
        reply = wire.INIT_OUT.pack(
            *(*wire.VERSION, PIECE_BYTES, FEATURES & offered, BACKGROUND, BACKGROUND * 3 // 4),
            *(PIECE_BYTES, 1, PIECE_BYTES // mmap.PAGESIZE, more & wire.DIRECT_IO_MMAP),
        )
        self._channel.read_far_ahead()
        self._channel.reply(request, reply)
        self._ready()

    def _forget(self, inode: int, references: int) -> None:
        system = self._operations.system
        system.forget(system.inodes[inode], references)

    async def _call(self, request: Request) -> bytes | None:
        method = self._methods[request.opcode]
        for _ in range(MOVES_MAX):
            with suppress(DirectoryMoved):
                return await method(request)
        return await method(request)

    async def _call_in_time(self, request: Request, patience: Patience | None) -> bytes | None:
        """Raises TimeoutError after the timeout, or when the patience has ended."""
        patience_of_call.set(patience)
        call = partial(persist, partial(self._call, request))
        if request.opcode in UNTIMED:
            return await call()
        async with patience.cancelling() if patience else asyncio.timeout(self._next_timeout):
            reply = await call()
        self._next_timeout = self._timeout
        return reply

    async def _serve(self, request: Request) -> None:
        patience, reply, number = self._patience.get(request.unique), None, errno.EIO
        try:
            reply = await self._call_in_time(request, patience)
            number = 0
        except QuorateError as trouble:
            if isinstance(trouble, Refused):
                self._next_timeout = self._timeout  # this was an answer
            number = _number_of(trouble)
        except TimeoutError:
            if self._timeout is not None:
                # A program makes several calls, and must not wait long for each.
                self._next_timeout = min(self._timeout, LOST_SECONDS)
            elif request.opcode in HARMLESS:
                number = errno.EINTR
        except OSError as trouble:
            number = trouble.errno or errno.EIO
        except Exception:
            logger.exception("the FUSE request %s failed", Opcode(request.opcode).name)
        finally:
            del self._running[request.unique]
            if patience is not None:
                self._patience.pop(request.unique).end()
            self._operations.waiters.pop(request.unique, None)
            self._channel.reply(request, reply or b"", number)


def _number_of(trouble: QuorateError) -> int:
    for kind, number in NUMBERS.items():
        if isinstance(trouble, kind):
            return number
    logger.error("a call on the mount fails with EIO: %s", trouble)
    return errno.EIO


def serve(  # noqa: PLR0913  the arguments of the command
    files: Files,
    path: str,
    directory: pathlib.Path,
    loop: asyncio.AbstractEventLoop,
    timeout: float,
    ready: Callable[[], object],
    *,
    allow_other: bool = False,
    publish_delay: float = DELAY_SECONDS,
    patient: Files | None = None,
) -> bool:
    """Show a directory of the cluster as one of this machine. Return once that was unmounted.

    `loop` runs the client of `files` in another thread. SIGINT, SIGTERM and SIGHUP unmount. Calls
    that only need names fail after `timeout` seconds. Written bytes appear after a pause of
    `publish_delay` seconds, unless that is 0. With `patient`, the same files by a client without a
    timeout, calls wait through outages instead. Returns False if written bytes were lost at the
    end. Raises ConfigurationError.
    """
    root = parse_path(path)
    options = [
        "default_permissions",
        "fsname=quorate",
        "subtype=quorate",
        f"max_read={PIECE_BYTES}",
    ]
    channel = Channel(directory, [*options, *(["allow_other"] if allow_other else [])])

    async def run() -> bool:
        names = files.tree
        await names.read_time()  # the first `touch` must not go by this machine's clock
        if patient is not None:
            names = copy.copy(names)  # both share what is known of names
            names.store = patient.tree.store
        access = files.access._replace(keeps_copies=patient is not None)
        operations = Operations(access, names, root, channel, publish_delay)
        operations.system.is_shared = allow_other
        return await Session(channel, operations, timeout if patient is None else None, ready).run()

    def stop(*_: object) -> None:
        loop.call_soon_threadsafe(channel.ended.set)

    has_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    numbers = [number for number in SIGNALS if not (has_nohup and number == signal.SIGHUP)]
    handlers = {number: signal.signal(number, stop) for number in numbers}
    try:
        running = asyncio.run_coroutine_threadsafe(run(), loop)
        while not running.done():
            futures.wait([running], SIGNAL_SECONDS)
        return running.result()
    finally:
        channel.unmount()
        for number, handler in handlers.items():
            signal.signal(number, handler)
