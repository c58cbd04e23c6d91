"""Reads and writes ranges of files, on this machine or on another one.

A file on another machine has the name `blocks://HOST:PORT/NAME`. Invariants: a reader gets the
bytes that it asked for, or `BlockLost` with the address of the machine. Writing a range twice
writes the same bytes, so an interrupted write can simply be repeated.
"""

from __future__ import annotations

import io
import os
import socket
import struct
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NoReturn, cast

import msgspec

from quorate.platforms import files, syncs
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import TlsConfig, clear_tls_errors

SCHEME: Final = "blocks://"
ACCESS_VARIABLE: Final = "QUORATE_SORT_ACCESS"
"""The environment variable with a worker's `BlockAccess`, which no command line shows."""
CONNECT_SECONDS: Final = 10.0
ANSWER_SECONDS: Final = 30.0
"""How long another machine may be silent before it counts as lost."""
READ_BYTES_MAX: Final = 1 << 30
"""Linux reads and writes less than 2 GiB at once."""
LENGTH: Final = struct.Struct("!I")
REPLY: Final = struct.Struct("!qq")
"""The number of bytes that follow, or ABSENT, and the total size."""
ABSENT: Final = -1
NOTHING: Final = memoryview(b"")


class Read(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """Asks for a range of a named file."""

    name: str
    offset: int
    size: int


class Write(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """Writes a range of a named file. `size` bytes follow."""

    name: str
    offset: int
    size: int


class Tell(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """Sends a message."""

    body: bytes


Request = Read | Write | Tell


class BlockAccess(msgspec.Struct, frozen=True):
    """What a machine needs to connect to the others: the job's secret, and TLS files."""

    secret: bytes
    tls: TlsConfig | None = None


class BlockLost(Exception):  # noqa: N818  it names a condition
    """Another machine does not answer, or no longer has the file."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"{address} no longer delivers its data: {reason}")
        self.address = address


class BlockConnection:
    """A connection to another machine's `BlockServer`. Use it in one thread only."""

    def __init__(self, address: str, access: BlockAccess) -> None:
        self._address = address
        try:
            self._socket = socket.create_connection(split_address(address), CONNECT_SECONDS)
            if access.tls is not None:
                # The other side may be a client, at any address. It has to know the job's secret.
                context = msgspec.structs.replace(access.tls, node_mark="").client_context()
                context.check_hostname = False
                self._socket = context.wrap_socket(self._socket)
            self._socket.settimeout(ANSWER_SECONDS)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket.sendall(access.secret)
        except OSError as error:
            self._lost(error)

    def read_into(self, name: str, offset: int, buffer: memoryview) -> tuple[int, int]:
        """Fill a buffer. Return how many bytes came, and the total size."""
        count, total = self._ask(Read(name, offset, len(buffer)))
        self._receive(buffer[:count])
        return count, total

    def read(self, name: str) -> bytes:
        """Return the whole content of something small."""
        count, _ = self._ask(Read(name, 0, READ_BYTES_MAX))
        data = bytearray(count)
        self._receive(memoryview(data))
        return bytes(data)

    def write(self, name: str, offset: int, data: memoryview) -> None:
        """Write a range. Returns when it was written."""
        self._ask(Write(name, offset, len(data)), data)

    def tell(self, body: bytes) -> None:
        """Send a message. Returns when the other machine took it."""
        self._ask(Tell(body))

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def _ask(self, request: Request, body: memoryview = NOTHING) -> tuple[int, int]:
        message = msgspec.msgpack.encode(request)
        header = bytearray(REPLY.size)
        try:
            self._socket.sendall(LENGTH.pack(len(message)) + message)
            self._socket.sendall(body)
        except OSError as error:
            self._lost(error)
        self._receive(memoryview(header))
        count, total = REPLY.unpack(header)
        if count == ABSENT:
            raise BlockLost(self._address, "the file no longer exists there")
        return count, total

    def _receive(self, buffer: memoryview) -> None:
        filled = 0
        while filled < len(buffer):
            try:
                count = self._socket.recv_into(buffer[filled:])
            except OSError as error:
                self._lost(error)
            if not count:
                self._lost(ConnectionError("it closed the connection"))
            filled += count

    def _lost(self, error: OSError) -> NoReturn:
        if hasattr(self, "_socket"):
            self._socket.close()
        clear_tls_errors()
        raise BlockLost(self._address, str(error)) from error


class _Peers(threading.local):
    """The connections of one thread."""

    def __init__(self) -> None:
        self.by_address: dict[str, BlockConnection] = {}


_peers = _Peers()


def read_into(path: str, offset: int, buffer: memoryview) -> int:
    """Fill a buffer from a file, starting at `offset`. Return how many bytes were read.

    Raises OSError, and BlockLost for files on other machines.
    """
    if path.startswith(SCHEME):
        return _read_from_peer(path, offset, buffer)[0]
    filled = 0
    with files.opened(path, os.O_RDONLY) as descriptor:
        while filled < len(buffer):
            part = buffer[filled : filled + READ_BYTES_MAX]
            count = files.read_into(descriptor, part, offset + filled)
            if not count:
                break
            filled += count
    return filled


class RemoteFile(io.RawIOBase):
    """A file on another machine, which can be read in any order."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self._path = path
        self._place = 0
        self._size = _read_from_peer(path, 0, memoryview(b""))[1]

    def readable(self) -> bool:
        """Return True."""
        return True

    def seekable(self) -> bool:
        """Return True."""
        return True

    def tell(self) -> int:
        """Return the current position."""
        return self._place

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        """Go to a position, and return it."""
        begin = {os.SEEK_SET: 0, os.SEEK_CUR: self._place, os.SEEK_END: self._size}[whence]
        self._place = begin + offset
        return self._place

    def readinto(self, buffer: object, /) -> int:
        """Fill a buffer, or less at the end of the file. Return how many bytes were read."""
        view = memoryview(cast("bytearray", buffer)).cast("B")
        count, _ = _read_from_peer(self._path, self._place, view)
        self._place += count
        return count


def _read_from_peer(path: str, offset: int, buffer: memoryview) -> tuple[int, int]:
    filled = total = 0
    with peer_of(path) as (peer, name):
        while True:
            part = buffer[filled : filled + READ_BYTES_MAX]
            count, total = peer.read_into(name, offset + filled, part)
            filled += count
            if not count or filled == len(buffer):
                return filled, total


@contextmanager
def peer_of(path: str) -> Iterator[tuple[BlockConnection, str]]:
    """Return this thread's connection to the machine in `path`, and the file's name there."""
    address, _, name = path.removeprefix(SCHEME).partition("/")
    peer = _peers.by_address.get(address)
    if peer is None:
        access = msgspec.json.decode(os.environ[ACCESS_VARIABLE], type=BlockAccess)
        peer = _peers.by_address[address] = BlockConnection(address, access)
    try:
        yield peer, name
    except BlockLost:
        peer.close()
        del _peers.by_address[address]
        raise


class RemoteOutput(io.RawIOBase):
    """An output file on another machine, written from its beginning."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self._path = path
        self._place = 0

    def writable(self) -> bool:
        """Return True."""
        return True

    def tell(self) -> int:
        """Return how many bytes were written."""
        return self._place

    def write(self, data: object, /) -> int:
        """Write all of the data. Raises BlockLost if the other machine does not expect it."""
        view = memoryview(cast("bytes", data)).cast("B")
        with peer_of(self._path) as (peer, name):
            peer.write(name, self._place, view)
        self._place += len(view)
        return len(view)


def create_output(path: str) -> io.RawIOBase:
    """Create an empty file for writing, or replace an existing one."""
    return RemoteOutput(path) if path.startswith(SCHEME) else Path(path).open("wb", buffering=0)


def open_output(path: str, offset: int) -> io.RawIOBase:
    """Open a file that already has its full size, to write from `offset`."""
    file = Path(path).open("r+b", buffering=0)  # noqa: SIM115  the caller closes it
    file.seek(offset)
    return file


def write_all(file: io.RawIOBase, data: memoryview) -> None:
    """Write all of the data, with several system calls if needed."""
    while data:
        data = data[cast("int", file.write(data[:READ_BYTES_MAX])) :]


def begin_sync(file: io.RawIOBase, begin: int) -> None:
    """Start writing the new data to the disk, so that a later sync is short."""
    if isinstance(file, io.FileIO):
        syncs.begin_writeback(file.fileno(), begin, file.tell() - begin)


def join_parts(parts: Sequence[str], target: str, heading: bytes) -> Iterator[int]:
    """Write several files into one, after a heading. Yield the end position of each."""
    with Path(target).open("wb", buffering=0) as out:
        write_all(out, memoryview(heading))
        for part in parts:
            begin = out.tell()
            with Path(part).open("rb") as file:
                files.copy_range(file.fileno(), out.fileno(), 0, file.seek(0, os.SEEK_END))
            end = out.seek(0, os.SEEK_END)
            begin_sync(out, begin)
            yield end
