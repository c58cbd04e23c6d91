"""Encodes ZooKeeper's requests and decodes its responses.

ZooKeeper's encoding is called Jute: numbers are big-endian, and strings and lists begin with their
length.

Source: ZooKeeper's `zookeeper.jute` and `ZooDefs.OpCode` (3.6 and later), and `zookeeper-jute`
(`BinaryOutputArchive`, `BinaryInputArchive`).
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

_INT: Final = struct.Struct(">i")
_LONG: Final = struct.Struct(">q")


class RecordError(ValueError):
    """The bytes are not a valid record of the expected kind."""


def integer(value: int) -> bytes:
    """Encode a 32-bit number."""
    return _INT.pack(value)


def long(value: int) -> bytes:
    """Encode a 64-bit number."""
    return _LONG.pack(value)


def boolean(value: object) -> bytes:
    """Encode a boolean."""
    return b"\x01" if value else b"\x00"


def buffer(value: bytes) -> bytes:
    """Encode bytes."""
    return _INT.pack(len(value)) + value


def text(value: str) -> bytes:
    """Encode text as UTF-8."""
    return buffer(value.encode())


class Reader:
    """Reads the fields of one record in order. Raises RecordError if the bytes don't fit."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def integer(self) -> int:
        """Read a 32-bit number."""
        value: int = self._unpack(_INT)[0]
        return value

    def long(self) -> int:
        """Read a 64-bit number."""
        value: int = self._unpack(_LONG)[0]
        return value

    def boolean(self) -> bool:
        """Read a boolean."""
        return self._take(1) != b"\x00"

    def buffer(self) -> bytes:
        """Read bytes; null becomes empty."""
        size = self.integer()
        return self._take(size) if size > 0 else b""

    def nullable_buffer(self) -> bytes | None:
        """Read bytes; null becomes None."""
        size = self.integer()
        return None if size < 0 else self._take(size)

    def text(self) -> str:
        """Read text."""
        try:
            return self.buffer().decode()
        except UnicodeDecodeError as error:
            raise RecordError(f"a string in a ZooKeeper record is not UTF-8: {error}") from error

    def texts(self) -> list[str]:
        """Read a list of texts."""
        return [self.text() for _ in range(self.integer())]

    def unpack(self, form: struct.Struct) -> tuple[int, ...]:
        """Read several fields of fixed size at once."""
        return self._unpack(form)

    def _unpack(self, form: struct.Struct) -> tuple[int, ...]:
        try:
            values: tuple[int, ...] = form.unpack_from(self._data, self._at)
        except struct.error as error:
            raise RecordError(f"a ZooKeeper record is too short: {error}") from error
        self._at += form.size
        return values

    def _take(self, size: int) -> bytes:
        end = self._at + size
        if end > len(self._data):
            raise RecordError(f"a ZooKeeper record is {end - len(self._data)} bytes too short")
        taken = self._data[self._at : end]
        self._at = end
        return taken


NOTIFICATION: Final = -1
"""The request number of a watch event, which answers no request."""
PING: Final = -2
AUTHENTICATION: Final = -4
ANY_VERSION: Final = -1


class Operation(enum.IntEnum):
    """The type of a request."""

    CREATE = 1
    DELETE = 2
    EXISTS = 3
    GET_DATA = 4
    SET_DATA = 5
    GET_ACL = 6
    SYNC = 9
    PING = 11
    GET_CHILDREN = 12
    """`getChildren2`: also returns the parent's stat."""
    CHECK = 13
    MULTI = 14
    CREATE_WITH_STAT = 15
    REMOVE_WATCHES = 18
    CREATE_CONTAINER = 19
    AUTHENTICATE = 100
    GET_EPHEMERALS = 103
    ADD_WATCH = 106
    CLOSE_SESSION = -11


class CreateMode(enum.IntEnum):
    """The type of a new node."""

    PERSISTENT = 0
    EPHEMERAL = 1
    PERSISTENT_SEQUENTIAL = 2
    EPHEMERAL_SEQUENTIAL = 3
    CONTAINER = 4


class Code(enum.IntEnum):
    """Error codes of the server (`KeeperException.Code`)."""

    OK = 0
    RUNTIME_INCONSISTENCY = -2
    """In a multi: not done because another part of it failed."""
    MARSHALLING = -5
    UNIMPLEMENTED = -6
    BAD_ARGUMENTS = -8
    NO_NODE = -101
    NO_AUTH = -102
    BAD_VERSION = -103
    NO_CHILDREN_FOR_EPHEMERALS = -108
    NODE_EXISTS = -110
    NOT_EMPTY = -111
    SESSION_EXPIRED = -112
    INVALID_ACL = -114
    AUTHENTICATION_FAILED = -115
    SESSION_MOVED = -118
    NO_WATCHER = -121
    RECONFIG_DISABLED = -123
    QUOTA_EXCEEDED = -125
    THROTTLED = -127


class Stat(NamedTuple):
    """The metadata of a node. Times are in milliseconds; a zxid is the number of a transaction."""

    created: int
    """The zxid that created it (czxid)."""
    modified: int
    """The zxid of the last write of its data (mzxid)."""
    created_at: int
    modified_at: int
    version: int
    """The number of writes of its data since it was created."""
    children_version: int
    acl_version: int
    owner: int
    """The session that owns an ephemeral node; 0 for other nodes."""
    size: int
    children: int
    children_modified: int
    """The zxid that last created or deleted a child (pzxid)."""


_STAT: Final = struct.Struct(">qqqqiiiqiiq")


class ReplyHeader(NamedTuple):
    """The start of every response; `zxid` is the last transaction that the server has applied."""

    xid: int
    zxid: int
    code: int


class Notification(NamedTuple):
    """A watch event: its kind, and the path where it happened."""

    kind: int
    path: str


class Session(NamedTuple):
    """A session: id (0: it has expired), timeout in milliseconds, and password."""

    id: int
    timeout: int
    password: bytes


class Acl(NamedTuple):
    """One entry of an access control list; the permissions are bits."""

    permissions: int
    scheme: str
    id: str


ALL_PERMISSIONS: Final = 31
ANYONE: Final = Acl(ALL_PERMISSIONS, "world", "anyone")
CREATOR: Final = Acl(ALL_PERMISSIONS, "auth", "")
"""All users that have authenticated on this connection."""


def connect(last_zxid: int, timeout: int, session: int, password: bytes) -> bytes:
    """Encode the first message of a connection; `session` 0 asks for a new one."""
    return b"".join(
        (integer(0), long(last_zxid), integer(timeout), long(session), buffer(password), b"\x00")
    )


def session(reader: Reader) -> Session:
    """Read the answer to `connect`."""
    reader.integer()
    timeout, identifier = reader.integer(), reader.long()
    return Session(identifier if timeout > 0 else 0, timeout, reader.buffer())


def header(reader: Reader) -> ReplyHeader:
    """Read the start of a response."""
    return ReplyHeader(reader.integer(), reader.long(), reader.integer())


def notification(reader: Reader) -> Notification:
    """Read a watch event."""
    kind = reader.integer()
    reader.integer()
    return Notification(kind, reader.text())


def stat(reader: Reader) -> Stat:
    """Read a stat."""
    return Stat(*reader.unpack(_STAT))


def create(path: str, data: bytes, mode: CreateMode, acl: Acl) -> bytes:
    """Encode a `CREATE` or `CREATE_WITH_STAT`."""
    rights = integer(1) + integer(acl.permissions) + text(acl.scheme) + text(acl.id)
    return text(path) + buffer(data) + rights + integer(mode)


def of_path(path: str) -> bytes:
    """Encode a `SYNC` or `GET_EPHEMERALS`."""
    return text(path)


def read(path: str) -> bytes:
    """Encode an `EXISTS`, `GET_DATA` or `GET_CHILDREN` that sets no watch."""
    return text(path) + boolean(None)


def versioned(path: str, version: int = ANY_VERSION) -> bytes:
    """Encode a `DELETE` or `CHECK`."""
    return text(path) + integer(version)


def set_data(path: str, data: bytes, version: int = ANY_VERSION) -> bytes:
    """Encode a `SET_DATA`."""
    return text(path) + buffer(data) + integer(version)


def add_watch(path: str) -> bytes:
    """Encode an `ADD_WATCH` for a node and all nodes under it; it stays set (3.6 and later)."""
    return text(path) + integer(1)


def remove_watches(path: str) -> bytes:
    """Encode a `REMOVE_WATCHES` for all watches of a node."""
    return text(path) + integer(3)


def authenticate(scheme: str, secret: bytes) -> bytes:
    """Encode an `AUTHENTICATE`."""
    return integer(0) + text(scheme) + buffer(secret)


def multi(parts: Sequence[tuple[Operation, bytes]]) -> bytes:
    """Encode a `MULTI`: several writes and checks that are done atomically."""
    pieces = [_part(operation, done=0) + body for operation, body in parts]
    return b"".join([*pieces, _part(-1, done=1)])


def multi_failure(
    reader: Reader, count: int, stats: list[Stat] | None = None
) -> tuple[int, int] | None:
    """Return the index and the error code of the part that failed; None if all succeeded.

    The result of each `SET_DATA` is appended to `stats`.
    """
    stats = [] if stats is None else stats
    for place in range(count):
        kind, _, code = reader.integer(), reader.boolean(), reader.integer()
        if kind == -1:
            code = reader.integer()
            if code not in (Code.OK, Code.RUNTIME_INCONSISTENCY):
                return place, code
        elif kind == Operation.SET_DATA:
            stats.append(stat(reader))
        elif kind in (Operation.CREATE, Operation.CREATE_WITH_STAT):
            reader.text()
            if kind == Operation.CREATE_WITH_STAT:
                stat(reader)
    return None


def _part(operation: int, *, done: int) -> bytes:
    return integer(operation) + boolean(done) + integer(-1)
