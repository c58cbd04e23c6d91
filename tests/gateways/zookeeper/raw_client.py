"""A client of ZooKeeper's protocol that sends whatever it is given. It shares no code with ours."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from enum import IntEnum
from typing import NamedTuple

TIMEOUT_SECONDS = 60
PROBE_SECONDS = 5
"""A ZooKeeper that is starting may accept a connection, and never answer it."""
NO_PASSWORD = bytes(16)


class Op(IntEnum):
    CREATE = 1
    DELETE = 2
    EXISTS = 3
    GET_DATA = 4
    SET_DATA = 5
    GET_ACL = 6
    SET_ACL = 7
    GET_CHILDREN = 8
    SYNC = 9
    PING = 11
    GET_CHILDREN2 = 12
    CHECK = 13
    MULTI = 14
    CREATE2 = 15
    RECONFIG = 16
    CHECK_WATCHES = 17
    REMOVE_WATCHES = 18
    CREATE_CONTAINER = 19
    CREATE_TTL = 21
    MULTI_READ = 22
    UNKNOWN = 77
    AUTH = 100
    SET_WATCHES = 101
    GET_EPHEMERALS = 103
    GET_ALL_CHILDREN_NUMBER = 104
    SET_WATCHES2 = 105
    ADD_WATCH = 106
    WHO_AM_I = 107
    CLOSE = -11
    ERROR = -1

    def __repr__(self):
        return f"Op.{self.name}"


NO_NODE, NO_AUTH = -101, -102
EVENT_XID = -1
XIDS = {Op.PING: -2, Op.AUTH: -4, Op.SET_WATCHES: -8, Op.SET_WATCHES2: -8}
CREATES = (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL)
OPEN = [(31, "world", "anyone")]

# The fields of each request and of its reply. A path is a string that tests may replace.
FIELDS = {
    Op.CREATE: ("path buffer acl int", "string"),
    Op.CREATE2: ("path buffer acl int", "string stat"),
    Op.CREATE_CONTAINER: ("path buffer acl int", "string stat"),
    Op.CREATE_TTL: ("path buffer acl int long", "string stat"),
    Op.DELETE: ("path int", ""),
    Op.EXISTS: ("path bool", "stat"),
    Op.GET_DATA: ("path bool", "buffer stat"),
    Op.SET_DATA: ("path buffer int", "stat"),
    Op.GET_ACL: ("path", "acl stat"),
    Op.SET_ACL: ("path acl int", "stat"),
    Op.GET_CHILDREN: ("path bool", "names"),
    Op.GET_CHILDREN2: ("path bool", "names stat"),
    Op.SYNC: ("path", "string"),
    Op.PING: ("", ""),
    Op.CHECK: ("path int", ""),
    Op.MULTI: ("steps", "steps"),
    Op.MULTI_READ: ("steps", "steps"),
    Op.RECONFIG: ("string string string long", "buffer stat"),
    Op.CHECK_WATCHES: ("path int", ""),
    Op.REMOVE_WATCHES: ("path int", ""),
    Op.UNKNOWN: ("", ""),
    Op.AUTH: ("int string buffer", ""),
    Op.SET_WATCHES: ("long paths paths paths", ""),
    Op.SET_WATCHES2: ("long paths paths paths paths paths", ""),
    Op.GET_EPHEMERALS: ("path", "names"),
    Op.GET_ALL_CHILDREN_NUMBER: ("path", "int"),
    Op.ADD_WATCH: ("path int", "int"),
    Op.WHO_AM_I: ("", "identities"),
    Op.CLOSE: ("", ""),
    Op.ERROR: ("", "int"),
}
NUMBERS = {"int": struct.Struct(">i"), "long": struct.Struct(">q"), "bool": struct.Struct(">?")}
STAT = struct.Struct(">qqqqiiiqiiq")
STEP = struct.Struct(">i?i")


class Stat(NamedTuple):
    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    owner: int
    length: int
    children: int
    pzxid: int


class Reply(NamedTuple):
    """The reply to a request, or to a step of a multi, which has no zxid."""

    op: Op
    error: int
    fields: tuple = ()
    zxid: int | None = None


class Event(NamedTuple):
    kind: int
    state: int
    path: str
    zxid: int


class Session(NamedTuple):
    timeout_ms: int
    id: int = 0
    password: bytes = NO_PASSWORD


def encode(kinds, values):
    return b"".join(_encode(*each) for each in zip(kinds.split(), values, strict=True))


def _encode(kind, value):
    if kind in NUMBERS:
        return NUMBERS[kind].pack(value)
    if value is None:
        return _encode("int", -1)
    if kind == "steps":
        steps = (STEP.pack(op, False, -1) + encode(FIELDS[op][0], rest) for op, *rest in value)
        return b"".join(steps) + STEP.pack(-1, True, -1)
    if kind == "acl":
        parts = [encode("int string string", each) for each in value]
    elif kind == "paths":
        parts = [_encode("path", each) for each in value]
    else:
        value = value if kind == "buffer" else value.encode()
        parts = [value]
    return _encode("int", len(value)) + b"".join(parts)


class Frame:
    """Reads the fields of a frame. Lists that have no order in the protocol come sorted."""

    def __init__(self, data):
        self._data, self._at = data, 0

    def read(self, kinds):
        return tuple(
            self._unpack(NUMBERS[kind])[0] if kind in NUMBERS else getattr(self, f"_{kind}")()
            for kind in kinds.split()
        )

    def read_last(self, kinds):
        fields = self.read(kinds)
        assert self._at == len(self._data), f"{self._data!r} does not end after {fields}"
        return fields

    def _unpack(self, layout):
        self._at += layout.size
        return layout.unpack_from(self._data, self._at - layout.size)

    def _buffer(self):
        (length,) = self.read("int")
        return None if length == -1 else self._unpack(struct.Struct(f"{length}s"))[0]

    def _string(self):
        data = self._buffer()
        if data is None:
            return None
        # Jute encodes each half of a surrogate pair alone, when it echoes such an invalid path.
        halves = data.decode(errors="surrogatepass")
        return halves.encode("utf-16", "surrogatepass").decode("utf-16")

    def _list(self, kinds):
        (count,) = self.read("int")
        assert count >= 0, "a list is null"
        return [self.read(kinds) for _ in range(count)]

    def _stat(self):
        return Stat(*self._unpack(STAT))

    def _acl(self):
        return self._list("int string string")

    def _names(self):
        return sorted(name for (name,) in self._list("string"))

    def _identities(self):
        return sorted(self._list("string string"))

    def _steps(self):
        steps = []
        while (header := self._unpack(STEP)) != (-1, True, -1):
            op, _, error = header
            steps.append(Reply(Op(op), error, self.read(FIELDS[op][1])))
        return steps


def _connect(address, seconds):
    host, port = address.rsplit(":", 1)
    connected = socket.create_connection((host, int(port)), seconds)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connected


def four_letters(address, word):
    """Return the answer to a four-letter word; nothing if the server is down."""
    with suppress(OSError), _connect(address, PROBE_SECONDS) as connected:
        connected.sendall(word.encode())
        with connected.makefile("rb") as answer:
            return answer.read().decode()
    return ""


class Connection:
    """One connection, with a new session or a resumed one. A request is `(op, *fields)`."""

    def __init__(self, address, session, last_zxid=0, seconds=TIMEOUT_SECONDS, tls=None):
        self._socket = _connect(address, seconds)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname="127.0.0.1")
        self._input = self._socket.makefile("rb")
        self._xid = 0
        self._waiting = []
        self.last_zxid = last_zxid
        try:
            fields = (0, last_zxid, *session, False)
            self._write([encode("int long int long buffer bool", fields)])
            version, *granted, is_read_only = self._frame().read_last("int int long buffer bool")
        except BaseException:
            self.close()
            raise
        assert (version, is_read_only) == (0, False)
        self.session = Session(*granted)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Drop the connection, and leave the session."""
        self._input.close()
        self._socket.close()

    def send(self, *requests):
        """Send requests in one piece."""
        frames = []
        for op, *fields in requests:
            self._xid += 1
            xid = XIDS.get(op, self._xid)
            self._waiting.append((xid, op))
            frames.append(encode(f"int int {FIELDS[op][0]}", (xid, op, *fields)))
        self._write(frames)

    def receive(self):
        """Return all events and replies up to the last reply that is due, in their order."""
        received = []
        while self._waiting:
            received.append(self.next())
        return received

    def call(self, *request):
        """Return the reply to one request, and drop the events before it."""
        self.send(request)
        return self.receive()[-1]

    def next(self):
        """Return the next event or reply."""
        frame = self._frame()
        xid, zxid, error = frame.read("int long int")
        if xid == EVENT_XID:
            assert error == 0
            return Event(*frame.read_last("int int string"), zxid)
        expected, op = self._waiting.pop(0)
        assert xid == expected, f"the reply to {op!r} is out of order"
        if op not in (Op.AUTH, Op.UNKNOWN):
            assert zxid >= self.last_zxid, f"the zxid fell with the reply to {op!r}"
            self.last_zxid = zxid
        return Reply(op, error, frame.read_last("" if error else FIELDS[op][1]), zxid)

    def events_until_closed(self):
        """Wait until the server ends the connection; return what it still sends."""
        received = []
        with self, suppress(ConnectionError):
            while True:
                received.append(self.next())
        return received

    def _write(self, frames):
        self._socket.sendall(b"".join(_encode("buffer", each) for each in frames))

    def _frame(self):
        header = self._input.read(4)
        if not header:
            raise ConnectionResetError("the server closed the connection")
        return Frame(self._input.read(int.from_bytes(header)))
