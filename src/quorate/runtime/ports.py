"""The interfaces ("ports") to files, network, clocks, random numbers and threads.

All code above this module uses the operating system only through these protocols, so that the
simulation can replace it. `real_ports.py` puts the real implementations together.
"""

from __future__ import annotations

import asyncio
import errno
import ssl
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

Done: TypeAlias = Callable[[Any, BaseException | None], None]
"""Called with the result of background work, or with its exception."""

NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
"""The numbers of an `OSError` without space: the disk is full, or the user's quota is used up."""
NO_RESOURCES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
"""Those without a free descriptor or memory. They pass, and say nothing about a disk or a file."""


class File(Protocol):
    """An open file. Its methods block, so call them only through `Background`."""

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write all of `data` at `offset`. Raises OSError."""

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`. Returns fewer only at the end of the file."""

    def size(self) -> int:
        """Return the size in bytes."""

    def truncate(self, size: int) -> None:
        """Cut or extend (with zeros) to `size` bytes."""

    def sync(self) -> None:
        """Make all written data durable. Raises OSError."""

    def close(self) -> None:
        """Close the file without a sync."""


class Space(NamedTuple):
    """The bytes that a disk has, and those that are free."""

    total: int
    free: int


class Files(Protocol):
    """File operations. Paths are strings. The methods block."""

    def open(self, path: str) -> File:
        """Open a file for reading and writing. Raises FileNotFoundError."""

    def create(self, path: str) -> File:
        """Create or empty a file (mode 0600) and open it."""

    def exists(self, path: str) -> bool:
        """Return whether a file or directory exists."""

    def list(self, directory: str) -> Sequence[str]:
        """Return the sorted names in a directory. Empty if the directory does not exist."""

    def make_directory(self, path: str) -> None:
        """Create a directory (mode 0700) with its parents, if it does not exist."""

    def rename(self, source: str, target: str) -> None:
        """Replace `target` by `source` atomically. A directory takes its `LocalFiles` along."""

    def remove(self, path: str) -> None:
        """Remove a file, if it exists."""

    def remove_tree(self, path: str) -> None:
        """Remove a directory with all in it, also its `LocalFiles`, if it exists."""

    def sync_directory(self, path: str) -> None:
        """Make new, renamed and removed files of a directory durable."""

    def space(self, path: str) -> Space:
        """Return how much space the disk of a file or directory has."""

    def allocate(self, path: str, size: int) -> None:
        """Let a file take so much disk space, without content. After an OSError it takes none."""

    def mount_point(self, path: str) -> str:
        """Return where the file system of a directory is mounted."""

    def lock(self, path: str) -> Callable[[], None]:
        """Lock a file exclusively (created if needed), and return a function that unlocks it.

        Raises BlockingIOError if another process has locked it.
        """


Gap: TypeAlias = tuple[bytes, bytes]
"""The keys between two keys."""
PREFIX_BYTES: Final = 2
"""A scan of a table covers keys with the same first bytes, at least this many."""
EVERYTHING: Final[Gap] = (b"", b"\xff" * 511)


class Table(Protocol):
    """An ordered key-value table on disk. Keys have 1 to 510 bytes.

    A damaged table opens all the same. Each call that meets the damage raises TableDamaged. Its
    owner then calls `salvage`, fetches what lay in the `gaps` from other nodes, and closes them.
    """

    may_upgrade: Callable[[], bool] = bool
    """Returns whether the table may change to a format that earlier releases can't read."""

    def get(self, key: bytes) -> bytes | None:
        """Return a value, or None."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, as `get` does."""
        return [self.get(key) for key in keys]

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs with start <= key < end, in order."""

    def write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write values, or delete keys whose value is None.

        All changes are durable when it returns, or none is made. Raises DiskFull if there was no
        space, otherwise StorageFailed. Other threads may read at the same time.
        """

    def check(self, start: bytes) -> bytes | None:  # noqa: ARG002  a table in memory has no damage
        """Verify a piece of the table. Return the next `start` after b"", or None at the end.

        Only the thread that writes may call it.
        """
        return None

    def salvage(self) -> None:
        """Keep only the intact entries, and note the `gaps` durably. Nobody may read meanwhile.

        It makes a copy. Raises DiskFull and StorageFailed.
        """
        return

    @property
    def is_new(self) -> bool:
        """Whether it is known that nothing was ever written to the table's present file."""
        return False

    @property
    def gaps(self) -> Sequence[Gap]:
        """The ranges of keys in which a salvage has lost entries."""
        return ()

    def close_gaps(self) -> None:
        """Note that the lost entries were written again. Raises as `write`."""
        return

    @property
    def size_bytes(self) -> int:
        """The used disk space."""

    @property
    def reusable_bytes(self) -> int:
        """How much of that is free for new pairs."""
        return 0

    def shrink(self) -> None:
        """Give `reusable_bytes` back to the disk, by a copy. Only the thread that writes may.

        Raises DiskFull and StorageFailed. Other threads may read at the same time.
        """
        return

    def close(self) -> None:
        """Close the files."""


class LocalFiles(Protocol):
    """Files that a library opens by itself, as SQLite does. They can't go through `Files`."""

    def directory(self, path: str) -> str:
        """Return the directory on this machine that belongs to a path."""

    def sync(self, path: str) -> None:
        """Make a file or directory durable. Does nothing if it does not exist. Raises OSError."""


class Background(Protocol):
    """Runs blocking calls outside the event loop, one after the other."""

    def start(self, done: Done, function: Callable[..., object], *arguments: object) -> None:
        """Run `function(*arguments)`, then call `done(result, error)` on the event loop.

        Raises RuntimeError after `close`.
        """

    def sync(self, done: Done, file: File) -> None:
        """Sync a file, then call `done(None, error)` on the event loop.

        It may run before earlier calls have ended. Raises RuntimeError after `close`.
        """
        self.start(done, file.sync)

    async def run[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Run `function(*arguments)`, and return its result or raise its exception."""
        outcome: asyncio.Future[Result] = asyncio.get_running_loop().create_future()

        def done(result: Any, error: BaseException | None) -> None:
            if outcome.done():  # its awaiter was cancelled
                return
            if error is None:
                outcome.set_result(result)
            else:
                outcome.set_exception(error)

        self.start(done, function, *arguments)
        return await outcome

    def close(self) -> None:
        """Wait for the running calls, then end."""


class Clock(Protocol):
    """Two clocks, in nanoseconds."""

    def monotonic(self) -> int:
        """Return a time that never goes back, and that includes sleep."""

    def wall(self) -> int:
        """Return the Unix time. It may be wrong, so no lease or timeout depends on it."""


class Randomness(Protocol):
    """Random numbers for identifiers and delays."""

    def bits(self, count: int) -> int:
        """Return a number of `count` random bits."""

    def uniform(self, low: float, high: float) -> float:
        """Return a number between `low` and `high`."""


class Listening(Protocol):
    """A listening socket."""

    @property
    def port(self) -> int:
        """The bound port, also if port 0 was requested."""

    def close(self) -> None:
        """Accept no more connections. The accepted ones stay open."""


class Network(Protocol):
    """Byte streams. The factory creates an `asyncio.Protocol` for each connection.

    A transport must offer `write`, `writelines`, `close`, `abort`, `pause_reading`,
    `resume_reading`, `set_write_buffer_limits`, `get_write_buffer_size` and `get_extra_info`.
    """

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect, and return after `connection_made`. Raises OSError."""

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections. Port 0 means any free port. Raises OSError."""


class DatagramSocket(Protocol):
    """A socket for datagrams, which may be lost, repeated or reordered."""

    @property
    def port(self) -> int:
        """The bound port."""

    def send(self, data: bytes, host: str, port: int) -> None:
        """Send a datagram. It may be lost; this method never waits or raises."""

    async def close(self) -> None:
        """Stop sending and receiving."""


Received: TypeAlias = Callable[[bytes, str, int], None]
"""Called with each datagram, and the host and port to answer to."""


class Datagrams(Protocol):
    """UDP sockets."""

    async def open(self, received: Received, host: str, port: int) -> DatagramSocket:
        """Open a socket. If the port is in use, it gets any free one. Raises OSError."""


@dataclass(frozen=True)
class Ports:
    """All ports of one process."""

    files: Files
    network: Network
    datagrams: Datagrams
    clock: Clock
    randomness: Randomness
    background: Callable[[str], Background]
    """Creates a background worker. The name is for logs and debuggers."""
    tables: Callable[[str], Table]
    """Opens the table in a directory, and creates it if needed. Raises StorageError."""
    processor: Callable[[], int]
    """Returns the CPU time of this process in nanoseconds."""
    local: LocalFiles


class ReplicatedMachine(Protocol):
    """A replicated state machine, as the Raft host uses it.

    Invariant: `apply` must give the same results on every node, so it must not read a clock. Only
    the machine knows the types of submissions and outcomes.
    """

    def pack(self, submissions: Sequence[Any], wall_ms: int) -> bytes:
        """Encode submissions as one log entry. Called on the leader only."""

    def apply(self, index: int, data: bytes) -> Sequence[Any]:
        """Apply one log entry. Return one outcome per submission, in order."""

    def capture(self) -> Iterator[bytes]:
        """Return the current state in parts. Later entries don't change it."""

    def restore(self, chunks: Iterable[bytes]) -> Iterator[None]:
        """Replace the state by a captured one, in short steps. Only the last has an effect."""
