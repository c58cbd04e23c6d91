"""The connection to the kernel: mounts a directory, reads FUSE requests, writes replies.

libfuse's usual interface names files by path, so a file that replaces another one would get its
inode, with its cached pages. The kernel's own protocol (`linux/fuse.h`) has inodes.
"""

from __future__ import annotations

import asyncio
import errno
import os
import pathlib
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from struct import Struct
from typing import Final, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

from quorate.errors import ConfigurationError
from quorate.files.requests import PIECE_BYTES
from quorate.platforms import fuse
from quorate.runtime.concurrency.tasks import shielded

REQUEST: Final = Struct("=IIQQIII4x")
REPLY: Final = Struct("=IiQ")
INODE_RANGE: Final = Struct("=Qqq")
ENTRY_NAME: Final = Struct("=QI4x")
STORED_RANGE: Final = Struct("=QQI4x")
INVALIDATE_INODE: Final = 2
INVALIDATE_ENTRY: Final = 3
STORE: Final = 4
HEADROOM: Final = 4096
"""What a request may have besides the bytes of a write."""
BATCH: Final = 16
"""How many requests are read in one turn of the event loop."""
THREADS_MAX: Final = 1024
"""Each file or directory in which a call waits for the cluster may keep a thread waiting, too."""

Notice: TypeAlias = tuple[int, bytes]
"""The code and the body of something that the kernel is told unasked."""


class Request(NamedTuple):
    """One call of the kernel."""

    opcode: int
    unique: int
    inode: int
    user: int
    group: int
    thread: int
    body: bytes


class Channel:
    """A mounted directory. Creating it mounts. Raises ConfigurationError."""

    def __init__(self, directory: pathlib.Path, options: Sequence[str]) -> None:
        program = shutil.which("fusermount3")
        if program is None:
            raise ConfigurationError("fusermount3 is missing: apt install fuse3")
        self._program = program
        self._stat = shutil.which("stat")
        self._directory = directory
        self._buffer = memoryview(bytearray(PIECE_BYTES + HEADROOM))
        self._threads = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="mount-invalidate")
        self._notices: set[asyncio.Future[None]] = set()
        """What threads are telling the kernel."""
        self._dropping: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        self._is_mounted = True
        self.ended = asyncio.Event()
        """Set when no more requests are to be served."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                subprocess.run(  # noqa: S603  the system's program, with the user's own directory
                    [program, "-o", ",".join(options), "--", directory],
                    env={**os.environ, "_FUSE_COMMFD": str(theirs.fileno())},
                    pass_fds=[theirs.fileno()],
                    check=False,
                )
            _, devices, _, _ = socket.recv_fds(ours, 1, 1)
        if not devices:
            raise ConfigurationError(f"{directory} can't be mounted: see the line above")
        self._device = devices[0]
        os.set_inheritable(self._device, False)  # noqa: FBT003  it takes no keywords
        os.set_blocking(self._device, False)

    def listen(self, serve: Callable[[Request], None]) -> None:
        """Pass all requests to a function, on the running event loop."""
        asyncio.get_running_loop().add_reader(self._device, self._read, serve)

    def _read(self, serve: Callable[[Request], None]) -> None:
        for _ in range(BATCH):
            try:
                size = os.readv(self._device, [self._buffer])
            except BlockingIOError, FileNotFoundError:  # the latter: the call was withdrawn
                return
            except OSError as trouble:
                self._is_mounted = trouble.errno != errno.ENODEV
                asyncio.get_running_loop().remove_reader(self._device)
                self.ended.set()
                return
            _, opcode, unique, inode, user, group, thread = REQUEST.unpack_from(self._buffer)
            body = bytes(self._buffer[REQUEST.size : size])
            serve(Request(opcode, unique, inode, user, group, thread, body))

    def reply(self, request: Request, body: bytes = b"", error: int = 0) -> None:
        """Answer a request, with a result or the number of an error."""
        self._write(-error, request.unique, body)

    def expire_status(self, inode: int) -> None:
        """Let the kernel ask again for what `stat` shows."""
        self._write(INVALIDATE_INODE, 0, INODE_RANGE.pack(inode, -1, 0))

    async def drop_pages(self, inode: int, start: int = 0) -> None:
        """Let the kernel write back and forget a file's size, and its pages from `start` on.

        It waits for all reads of the file, so each file gets only one thread at a time.
        """
        await self._notify_in_turn(inode, _drop_from(inode, start))

    async def extend(self, inode: int, size: int, last: bytes, old_end: int) -> None:
        """Drop the pages from `old_end` on, and then raise the kernel's size of a file.

        The kernel takes a size unasked only with bytes that end there, so this needs the `last`
        one. It must not stay in the cache: a program may have overwritten it meanwhile.
        """
        stored = STORE, STORED_RANGE.pack(inode, size - 1, 1) + last
        notices = _drop_from(inode, old_end), stored, _drop_from(inode, size - 1)
        await self._notify_in_turn(inode, *notices)

    async def _notify_in_turn(self, inode: int, *notices: Notice) -> None:
        turn = self._dropping.setdefault(inode, asyncio.Lock())
        await turn.acquire()
        told = self._notify(*notices)
        told.add_done_callback(lambda _: turn.release())
        await shielded(told)

    def drop_name(self, directory: int, name: bytes) -> asyncio.Future[None]:
        """Let the kernel look a name up again, soon."""
        body = ENTRY_NAME.pack(directory, len(name)) + name + b"\0"
        return self._notify((INVALIDATE_ENTRY, body))

    async def look_up(self, names: Sequence[str]) -> None:
        """Let the kernel look a path up. Only that tells it of a move, or of a smaller size.

        Another process does it: one that waits for its own answer could not be killed.
        """
        if self._stat is not None and not self.ended.is_set():
            command = [self._stat, str(self._directory.joinpath(*names))]
            run = partial(subprocess.run, command, capture_output=True, check=False)
            with suppress(OSError):
                await asyncio.get_running_loop().run_in_executor(self._threads, run)

    def _notify(self, *notices: Notice) -> asyncio.Future[None]:
        def tell() -> None:
            for code, body in notices:
                self._write(code, 0, body)

        # The kernel may wait for requests that the event loop has yet to answer.
        loop = asyncio.get_running_loop()
        notice = loop.run_in_executor(self._threads, tell)
        self._notices.add(notice)
        notice.add_done_callback(self._notices.discard)
        return shielded(notice)  # its thread goes on if the caller is cancelled

    def _write(self, code: int, unique: int, body: bytes) -> None:
        try:
            os.writev(self._device, [REPLY.pack(REPLY.size + len(body), code, unique), body])
        except OSError as trouble:
            # The kernel has forgotten the call or the inode, or the mount has ended.
            if trouble.errno not in (errno.ENOENT, errno.ENODEV, errno.ENOTDIR, errno.EBADF):
                raise

    def read_far_ahead(self) -> None:
        """Let the kernel ask for as much as possible at a time. Only root may do this."""
        fuse.set_read_ahead(self._directory, PIECE_BYTES)

    async def disconnect(self, unanswered: Iterable[int]) -> None:
        """Let these requests and all further calls of programs fail.

        Closing the device is not enough: a thread that writes to it keeps it open, and the kernel
        may let this thread wait for the answer to a request.
        """
        try:
            for unique in unanswered:
                self._write(-errno.ECONNABORTED, unique, b"")
            self.listen(partial(self.reply, error=errno.ENOTCONN))
            while waiting := [each for each in self._notices if not each.done()]:
                await asyncio.gather(*waiting, return_exceptions=True)
        finally:
            device, self._device = self._device, -1
            asyncio.get_running_loop().remove_reader(device)
            os.close(device)

    def unmount(self) -> None:
        """Give the directory back, unless `umount` has done that."""
        if self._is_mounted:
            command = [self._program, "-u", "-q", "-z", "--", str(self._directory)]
            subprocess.run(command, check=False)  # noqa: S603  as above


def _drop_from(inode: int, start: int) -> Notice:
    return INVALIDATE_INODE, INODE_RANGE.pack(inode, start, 0)
